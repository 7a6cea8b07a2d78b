/**
 * `navstar drain` stops new connections to a backend or host on all nodes, and `navstar undrain`
 * allows them again. With `--wait`, the command polls the cluster-wide count of open connections.
 * Operators power off a host when that count is zero, so zero is reported only if it is certain.
 */
import { systemClock } from '../../base/clock.ts'
import { escapeControlChars } from '../../base/text.ts'
import type {
  ClusterNodesView,
  DrainRequest,
  DrainsView,
  MissingNode,
} from '../../model/cluster-view.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { parseIp } from '../../model/ip.ts'
import { formatEndpoint } from '../../model/vip.ts'
import {
  API_CLIENT_FLAGS,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printTextOrJson,
} from '../command.ts'
import { formatNonReportingNodes, formatTable, formatTime } from '../format.ts'
import { type DaemonPollResult, pollDaemon, runFetchAndPrintCommand, WATCH_FLAG } from '../watch.ts'

/**
 * `navstar drain --wait` exits only after this many consecutive polls show that the drain has
 * finished or was cancelled. One poll is not enough, because the drain request takes time to reach
 * all nodes.
 */
const FINAL_REPEATS = 3

/**
 * Formats the number of open connections. If some nodes did not report, the number is a lower
 * bound: it is shown as `at least 3`, or as `-` instead of zero.
 */
function formatOpenCount(open: number | undefined, missing: readonly MissingNode[]): string {
  if (missing.length === 0) return String(open ?? '-')
  return open ? `at least ${open}` : '-'
}

/**
 * Implements the wait of `navstar drain --wait`. It reports the number of open connections to the
 * drained backend or host until that number is zero.
 *
 * @returns the last response, or undefined if the drain was cancelled
 */
export async function waitUntilConnectionsDrained(
  target: string,
  results: AsyncIterable<DaemonPollResult<DrainsView>>,
  report: (text: string) => void,
): Promise<DrainsView | undefined> {
  let last = ''
  let repeats = 0
  for await (const result of results) {
    const { text, isFinal, drained } = describeProgress(target, result)
    repeats = text === last ? repeats + 1 : 1
    if (text !== last) report(text)
    last = text
    if (isFinal && repeats >= FINAL_REPEATS) return drained
  }
  return undefined
}

function describeProgress(target: string, result: DaemonPollResult<DrainsView>) {
  if ('error' in result) return { text: `open connections: -; ${result.error.message}` }
  const { drains, missing } = result.value
  const drain = drains.find((each) => each.target === target)
  if (drain === undefined) return { text: `${target} is no longer drained`, isFinal: true }
  if (drain.stillActive) return { text: formatIncompleteDrain(drain).join('; ') }
  const open = drain.openConnections
  const notes =
    open === undefined && missing.length === 0
      ? ['not every node can count them']
      : formatNonReportingNodes(missing)
  const text = [`open connections: ${formatOpenCount(open, missing)}`, ...notes].join('; ')
  return { text, isFinal: open === 0 && missing.length === 0, drained: result.value }
}

/** Returns one line for each backend that still gets new connections despite the drain. */
function formatIncompleteDrain({
  target,
  stillActive = [],
}: DrainsView['drains'][number]): string[] {
  return [...Map.groupBy(stillActive, ({ backend }) => backend)].map(([backend, listings]) => {
    const hosts = listings.map(({ listedBy }) => listedBy).join(', ')
    return `the drain of ${target} is incomplete: ${backend} still gets new connections through the services file of ${hosts}; run navstar drain '${backend}'`
  })
}

export const drainCommand: CliCommand = {
  name: 'drain',
  summary: 'Stop new connections to a backend or host, or list the drained targets',
  description: [
    'TARGET is a backend (10.0.0.8:31002), or a host by address or hostname. It applies on all nodes; open',
    'connections continue. It needs root or the admin token. Without TARGET it lists what is drained.',
    '',
    '--wait counts the open connections through VIPs, and exits with 0 once all nodes report none. It keeps',
    'waiting while a node does not respond or cannot count. It exits with 1 if the drain is cancelled.',
    'Interrupting it leaves the target drained. For a node that is gone for good, see navstar nodes forget.',
    '',
    '  timeout 600 navstar drain 10.0.0.8 --wait && ssh 10.0.0.8 reboot',
  ].join('\n'),
  operands: ['', 'TARGET'],
  flags: [
    { name: 'force', help: 'Drain even if a service is left without backends', forms: ['TARGET'] },
    { name: 'wait', help: 'Wait until no connection is open', forms: ['TARGET'] },
    { ...WATCH_FLAG, forms: [''] },
    ...API_CLIENT_FLAGS,
  ],
  run: drain,
}

export const undrainCommand: CliCommand = {
  name: 'undrain',
  summary: 'Let a drained backend or host take connections again',
  description:
    'TARGET is an entry in the list of navstar drain, or a hostname. It needs root or the admin token.',
  operands: ['TARGET'],
  flags: API_CLIENT_FLAGS,
  run: undrain,
}

async function drain(args: ParsedArgs): Promise<number> {
  const [target] = args.operands
  const fetch = () => callDaemonApi<DrainsView>(args, 'cluster/drains')
  if (target === undefined)
    return runFetchAndPrintCommand(args, { fetch: fetch, format: formatDrains })
  const view = await send(args, { target, isDrained: true, isForced: args.switches.has('force') })
  const head = `${target} is draining; to cancel: navstar undrain ${target}`
  if (!args.switches.has('wait')) {
    printTextOrJson(args, view, () => `${head}\n${formatDrains(view)}`)
    const incomplete = view.drains.filter(({ stillActive }) => stillActive)
    if (incomplete.length === 0) return 0
    const name = await normalizeTarget(args, target)
    return incomplete.some((each) => each.target === name) ? 1 : 0
  }
  const log = args.switches.has('json') ? console.error : console.log
  const report = (text: string) =>
    log(escapeControlChars(`${formatTime(systemClock.wallMs())}  ${text}`))
  report(head)
  const last = await waitUntilConnectionsDrained(
    await normalizeTarget(args, target),
    pollDaemon(fetch, systemClock),
    report,
  )
  if (last === undefined) return 1
  printTextOrJson(args, last, () => `${target} is drained: no connection is open`)
  return 0
}

async function undrain(args: ParsedArgs): Promise<number> {
  const [target = ''] = args.operands
  const { drains } = await callDaemonApi<DrainsView>(args, 'cluster/drains')
  const view = await send(args, { target, isDrained: false })
  const name = await normalizeTarget(args, target)
  printTextOrJson(args, view, () =>
    drains.some((each) => each.target === name)
      ? `ended the drain of ${target}: it may get new connections again`
      : `${target} was not drained; nothing changed`,
  )
  return 0
}

function send(args: ParsedArgs, body: DrainRequest): Promise<DrainsView> {
  return callDaemonApi(args, 'cluster/drains', { body })
}

/**
 * Normalizes the argument of `navstar drain` to the form that the daemon uses: an IP address for a
 * host, or `address:port` for a backend. A hostname or node id is resolved to the node's address.
 */
async function normalizeTarget(args: ParsedArgs, target: string): Promise<string> {
  const endpoint = parseEndpoint(target)
  const address = parseIp(target) ?? (endpoint && formatEndpoint(endpoint))
  if (address !== undefined) return address
  const { nodes } = await callDaemonApi<ClusterNodesView>(args, 'cluster/nodes')
  const named = nodes.filter(({ id, hostname }) => [id, hostname].includes(target))
  // Only live nodes are matched by hostname. After a host is replaced, its dead predecessor can
  // still be in the member list under the same hostname.
  return named.find(({ state }) => state === 'alive')?.host ?? target
}

function formatDrains({ drains, missing }: DrainsView): string {
  if (drains.length === 0) return 'nothing is drained'
  const rows = drains.map(({ target, kind, sinceMs, openConnections, origin = '-' }) => [
    target,
    kind,
    formatTime(sinceMs),
    formatOpenCount(openConnections, missing),
    origin,
  ])
  return [
    ...formatTable(['target', 'kind', 'since', 'open connections', 'ordered by'], rows),
    ...drains.flatMap(formatIncompleteDrain),
    ...formatNonReportingNodes(missing),
  ].join('\n')
}
