import type { NameExplanation } from '../dns/dns.ts'
import { ADMIN_FLAGS, askDaemon, type Command, columns, type Given, print } from './command.ts'
import { NODE_FLAG, pathOf, show, WATCH_FLAG } from './reading.ts'

const QUERIES = ['query NAME', 'query NAME TYPE']

/** `navstar dns`: how this node answers a name. */
export const dnsCommand: Command = {
  name: 'dns',
  summary: 'Resolve a name as this node’s clients do, and explain the answer',
  description: [
    'query NAME [TYPE]  Shows the answer, the matching zone or rule, and the servers queried. Exits with 1 if the',
    '                   name does not exist or no server answered. An address gets a reverse lookup.',
    'flush NAME         Removes the name and its subdomains from the cache; `.` flushes everything.',
  ].join('\n'),
  operands: [...QUERIES, 'flush NAME'],
  flags: [{ ...NODE_FLAG, forms: QUERIES }, { ...WATCH_FLAG, forms: QUERIES }, ...ADMIN_FLAGS],
  run,
}

async function run(given: Given): Promise<number> {
  const [verb, name = '', type = ''] = given.operands
  if (verb === 'flush') {
    const view = await askDaemon<{ flushed: number }>(given, 'dns/flush', { body: { name } })
    print(given, view, ({ flushed }) => `forgot ${flushed} answers`)
    return 0
  }
  const path = pathOf('dns/query', { name, type: type.toUpperCase(), node: given.values['node'] })
  return show(given, {
    ask: () => askDaemon<NameExplanation>(given, path, { timeoutMs: 10_000 }),
    textOf: explanationText,
    isWell: ({ rcode }) => rcode === 'NOERROR',
  })
}

const CACHE_TEXTS = {
  fresh: ', from the cache',
  stale: ', from the cache: outdated, but nobody has a newer answer',
  miss: '',
} as const

function explanationText({ rcode, answers, decider, cache, asked }: NameExplanation): string {
  const by = decider === null ? 'no zone and no rule' : `${decider.kind} ${decider.suffix}`
  const rows = (asked ?? []).map(({ server, tookMs, outcome }) => [
    ...['asked', server, `${tookMs} ms`, outcome ?? 'slower'],
  ])
  return [
    `${rcode}, by ${by}${cache === null ? '' : CACHE_TEXTS[cache]}`,
    ...(answers.length > 0 ? answers : ['no records']),
    ...columns(rows),
  ].join('\n')
}
