/** `navstar dns` lists navstar's own names, traces a query or flushes the cache, through the daemon. */
import type { DnsRecordsView } from '../../api/routes/dns.ts'
import { formatCount } from '../../base/text.ts'
import type { NameExplanation } from '../../dns/dns.ts'
import {
  alignColumns,
  CLIENT_FLAGS,
  type CliGroup,
  callDaemonApi,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { formatListedCount } from '../format.ts'
import { NODE_FLAG, runViewCommand, VIEW_FLAGS, withQuery } from '../watch.ts'

export const dnsGroup: CliGroup = {
  name: 'dns',
  summary: 'List the cluster’s names, explain an answer, or flush the cache',
  commands: [
    {
      name: 'dns list',
      summary: 'List the records of navstar’s own zones',
      description: 'WORD is part of a name, or an address.',
      operands: ['', 'WORD'],
      flags: VIEW_FLAGS,
      run: (args) =>
        runViewCommand(args, {
          fetch: () =>
            callDaemonApi<DnsRecordsView>(args, withQuery('dns/records', { q: args.operands[0] })),
          format: ({ total, records }) =>
            [
              formatListedCount(total, records.length, 'record'),
              ...alignColumns(records.map(({ name, type, value }) => [name, type, value])),
            ].join('\n'),
        }),
    },
    {
      name: 'dns show',
      summary: 'Resolve a name as this node’s clients do, and explain the answer',
      description: [
        'Shows the answer, the matching zone or rule, and the servers queried. Exits with 1 if the name does',
        'not exist or no server answered. An address gets a reverse lookup.',
      ].join('\n'),
      operands: ['NAME', 'NAME TYPE'],
      flags: [NODE_FLAG, ...VIEW_FLAGS],
      run: show,
    },
    {
      name: 'dns flush',
      summary: 'Remove a name and its subdomains from this node’s cache',
      description: 'The name . flushes everything.',
      operands: ['NAME'],
      flags: CLIENT_FLAGS,
      run: flush,
    },
  ],
}

async function flush(args: ParsedArgs): Promise<number> {
  const [name] = args.operands
  const view = await callDaemonApi<{ flushed: number }>(args, 'dns/flush', { body: { name } })
  printView(args, view, ({ flushed }) => `flushed ${formatCount(flushed, 'cached answer')}`)
  return 0
}

function show(args: ParsedArgs): Promise<number> {
  const [name = '', type = ''] = args.operands
  const path = withQuery('dns/query', {
    name,
    type: type.toUpperCase(),
    node: args.values['node'],
  })
  return runViewCommand(args, {
    fetch: () => callDaemonApi<NameExplanation>(args, path, { timeoutMs: 10_000 }),
    format: formatTrace,
    isHealthy: ({ rcode }) => rcode === 'NOERROR',
  })
}

const CACHE_TEXTS = {
  fresh: ', from the cache',
  stale: ', from the cache: expired, but no upstream returned a newer answer',
  miss: '',
} as const

function formatTrace({ rcode, answers, matchedRule, cache, upstreams }: NameExplanation): string {
  const by =
    matchedRule === null ? 'no zone and no rule' : `${matchedRule.kind} ${matchedRule.suffix}`
  const rows = (upstreams ?? []).map(({ server, durationMs, outcome }) => [
    ...['upstream', server, `${durationMs} ms`, outcome ?? 'slower'],
  ])
  return [
    `${rcode}, by ${by}${cache === null ? '' : CACHE_TEXTS[cache]}`,
    ...(answers.length > 0 ? answers : ['no records']),
    ...alignColumns(rows),
  ].join('\n')
}
