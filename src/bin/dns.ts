import type { NameExplanation } from '../dns/dns.ts'
import { ADMIN_FLAGS, askDaemon, type Command, columns, type Given, print } from './command.ts'
import { NODE_FLAG, pathOf, show, WATCH_FLAG } from './reading.ts'

const QUERIES = ['query NAME', 'query NAME TYPE']

/** `navstar dns`: how this node answers a name. */
export const dnsCommand: Command = {
  name: 'dns',
  summary: 'Resolve a name as clients of this node do, and tell why it is answered so',
  description: [
    'query NAME [TYPE]  The answer, the zone or rule that decides, and which servers were asked. Exits with 1',
    '                   when the name does not exist or nobody could answer. An address is looked up as its name.',
    'flush NAME         Forgets what other servers said of the name and of all below it; `.` is everything.',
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
