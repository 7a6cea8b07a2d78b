import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { NameExplanation } from '../../src/dns/dns.ts'
import { millisecondsText, shellWord } from '../parts/format.ts'
import { Card, Heading, Pending } from '../parts/layout.tsx'
import { type Column, Table } from '../parts/table.tsx'
import { useAsked } from '../state/api.ts'
import { linkTo, parameter, withQuery } from '../state/route.ts'

const TYPES = ['A', 'AAAA', 'SRV', 'TXT', 'PTR', 'CNAME', 'MX', 'NS', 'SOA']

const OUTCOMES: Readonly<Record<string, string>> = {
  NOERROR: 'The name exists.',
  NXDOMAIN: 'The name does not exist.',
  SERVFAIL: 'Nobody could answer.',
  REFUSED: 'The query was refused.',
}
const DECIDERS = {
  zone: 'The node answers from its own records, of zone',
  alias: 'The node answers by the alias',
  rule: 'The node forwards it to other servers, by the rule for',
}
const CACHE = {
  fresh: 'The answer comes from the cache.',
  stale: 'The answer comes from the cache: outdated, but nobody has a newer one.',
  miss: 'The cache has no answer.',
}

/** Of the words of a line in a zone file. */
const RECORDS: readonly Column<readonly string[]>[] = [
  { title: 'Name', class: 'text', cell: ([name]) => name },
  { title: 'Value', class: 'text', cell: (words) => <code>{words.slice(3).join(' ')}</code> },
  { title: 'Type', cell: ([, , type]) => type },
  { title: 'TTL', class: 'number', cell: ([, ttlSeconds]) => `${ttlSeconds} s` },
]

/** Resolves a name as the clients of a node do, and explains the answer. */
export function NamesPage(): VNode {
  const [round, setRound] = useState(0)
  const [name, type, node] = [parameter('name'), parameter('type'), parameter('node')]
  const words = [name || 'NAME', type, node && '--node', node].filter(Boolean).map(shellWord)
  const path = withQuery('dns/query', { name, type: type.toUpperCase(), node })
  const resolve = (event: Event & { currentTarget: HTMLFormElement }) => {
    event.preventDefault()
    const fields = [...new FormData(event.currentTarget)].map(([key, text]) => [
      key,
      String(text).trim(),
    ])
    const link = linkTo('names', Object.fromEntries(fields))
    if (link === location.hash) setRound(round + 1)
    else location.hash = link
  }
  return (
    <>
      <Heading title="Names" command={`dns query ${words.join(' ')}`}>
        Resolve a name as clients do, and see why
      </Heading>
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
      {name !== '' && <Explanation path={path} round={round} />}
    </>
  )
}

function Explanation({ path, round }: { path: string; round: number }): VNode {
  const answer = useAsked<NameExplanation>(path, round)
  if (answer.value === undefined) return <Pending answer={answer} />
  const { rcode, answers, decider, cache, asked } = answer.value
  return (
    <div class="pair">
      <Card
        title="Answer"
        aside={<span class={`state ${rcode === 'NOERROR' ? 'calm' : 'critical'}`}>{rcode}</span>}
      >
        <Table
          columns={RECORDS}
          rows={answers.map((line) => line.split(' '))}
          keyOf={String}
          empty="No records."
        />
      </Card>
      <Card title="Why">
        <ol class="steps">
          {decider ? (
            <li>
              {DECIDERS[decider.kind]}{' '}
              {decider.suffix === '.' ? 'all other names.' : <code>{decider.suffix}</code>}
            </li>
          ) : (
            <li>No zone and no rule covers the name.</li>
          )}
          {cache && <li>{CACHE[cache]}</li>}
          {asked?.map(({ server, tookMs, outcome }) => (
            <li key={server}>
              Asked <code>{server}</code>: {outcome ?? 'another was faster'}, after{' '}
              {millisecondsText(tookMs)}.
            </li>
          ))}
          <li>{OUTCOMES[rcode] ?? rcode}</li>
        </ol>
      </Card>
    </div>
  )
}
