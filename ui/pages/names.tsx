/** The DNS lookup page. The query is stored in the URL, so a lookup can be shared as a link. */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { NameExplanation } from '../../src/dns/dns.ts'
import { formatMilliseconds, quoteShellArgument } from '../components/format.ts'
import { Card, LoadingOrErrorPlaceholder, PageHeading } from '../components/layout.tsx'
import { Table, type TableColumn } from '../components/table.tsx'
import { useApiFetch } from '../state/api.ts'
import { buildPageHref, getRouteParameter, withQuery } from '../state/route.ts'

const TYPES = ['A', 'AAAA', 'SRV', 'TXT', 'PTR', 'CNAME', 'MX', 'NS', 'SOA']

const RCODE_TEXTS: Readonly<Record<string, string>> = {
  NOERROR: 'The name exists.',
  NXDOMAIN: 'The name does not exist.',
  SERVFAIL: 'No server could answer.',
  REFUSED: 'The query was refused.',
}
const MATCH_TEXTS = {
  zone: 'The node answers from its own DNS records, in zone',
  alias: 'The node answers by the alias',
  rule: 'The node forwards it to upstream servers, by the rule for',
}
const CACHE_TEXTS = {
  fresh: 'The answer comes from the cache.',
  stale: 'The answer comes from the cache: expired, but no upstream returned a newer one.',
  miss: 'The cache has no answer.',
}

/** The columns of the answer table. Each row is a zone file line, split into its fields. */
const RECORD_COLUMNS: readonly TableColumn<readonly string[]>[] = [
  { title: 'Name', class: 'text', cell: ([name]) => name },
  { title: 'Value', class: 'text', cell: (words) => <code>{words.slice(3).join(' ')}</code> },
  { title: 'Type', cell: ([, , type]) => type },
  { title: 'TTL', class: 'number', cell: ([, ttlSeconds]) => `${ttlSeconds} s` },
]

/** The page that resolves a DNS name as a client on a node would, and explains the answer. */
export function DnsLookupPage(): VNode {
  const [refreshCount, setRefreshCount] = useState(0)
  const [name, type, node] = [
    getRouteParameter('name'),
    getRouteParameter('type'),
    getRouteParameter('node'),
  ]
  const words = [name || 'NAME', type, node && '--node', node]
    .filter(Boolean)
    .map(quoteShellArgument)
  const path = withQuery('dns/query', { name, type: type.toUpperCase(), node })
  const resolve = (event: Event & { currentTarget: HTMLFormElement }) => {
    event.preventDefault()
    const fields = [...new FormData(event.currentTarget)].map(([key, text]) => [
      key,
      String(text).trim(),
    ])
    const link = buildPageHref('names', Object.fromEntries(fields))
    if (link === location.hash) setRefreshCount(refreshCount + 1)
    else location.hash = link
  }
  return (
    <>
      <PageHeading title="DNS" command={`dns show ${words.join(' ')}`}>
        Resolve a name as clients do, and see why
      </PageHeading>
      <form key={path} class="card lookup" onSubmit={resolve}>
        <label class="field">
          Name or address
          <input
            name="name"
            defaultValue={name}
            required
            autocapitalize="off"
            spellcheck={false}
            placeholder="web.marathon.l4lb.thisdcos.directory"
          />
        </label>
        <label class="field">
          Type
          <input name="type" defaultValue={type} list="types" placeholder="automatic" />
        </label>
        <datalist id="types">
          {TYPES.map((each) => (
            <option key={each} value={each} />
          ))}
        </datalist>
        <label class="field">
          On node
          <input name="node" defaultValue={node} placeholder="this node" />
        </label>
        <button type="submit" class="button primary">
          Resolve
        </button>
      </form>
      {name !== '' && <LookupResult path={path} refreshCount={refreshCount} />}
    </>
  )
}

function LookupResult({ path, refreshCount }: { path: string; refreshCount: number }): VNode {
  const result = useApiFetch<NameExplanation>(path, refreshCount)
  if (result.value === undefined) return <LoadingOrErrorPlaceholder result={result} />
  const { rcode, answers, matchedRule, cache, upstreams } = result.value
  return (
    <div class="pair">
      <Card
        title="Answer"
        aside={<span class={`state ${rcode === 'NOERROR' ? 'calm' : 'critical'}`}>{rcode}</span>}
      >
        <Table
          columns={RECORD_COLUMNS}
          rows={answers.map((line) => line.split(' '))}
          keyOf={String}
          empty="No records."
        />
      </Card>
      <Card title="Why">
        <ol class="steps">
          {matchedRule ? (
            <li>
              {MATCH_TEXTS[matchedRule.kind]}{' '}
              {matchedRule.suffix === '.' ? 'all other names.' : <code>{matchedRule.suffix}</code>}
            </li>
          ) : (
            <li>No zone and no rule covers the name.</li>
          )}
          {cache && <li>{CACHE_TEXTS[cache]}</li>}
          {upstreams?.map(({ server, durationMs, outcome }) => (
            <li key={server}>
              Asked <code>{server}</code>: {outcome ?? 'another was faster'}, after{' '}
              {formatMilliseconds(durationMs)}.
            </li>
          ))}
          <li>{RCODE_TEXTS[rcode] ?? rcode}</li>
        </ol>
      </Card>
    </div>
  )
}
