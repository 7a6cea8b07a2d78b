/**
 * `navstar nodes drain` and `navstar services drain` stop new connections to a host or a backend on
 * all nodes, and `undrain` allows them again. With `--wait`, the command polls the cluster-wide count of open connections.
 * Operators power off a host when that count is zero, so zero is reported only if it is certain.
 */
import type { MembersView } from '../../api/routes/nodes.ts'
import { systemClock } from '../../base/clock.ts'
import { errorMessageOf } from '../../base/errors.ts'
import { escapeControls } from '../../base/text.ts'
import type { DrainRequest, DrainsView, MissingNode, NodeRow } from '../../model/cluster-view.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { parseIp } from '../../model/ip.ts'
import { formatEndpoint } from '../../model/vip.ts'
import {
  CLIENT_FLAGS,
  type CliCommand,
  type CliFlag,
  callDaemonApi,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { confirmIfRefused, YES_FLAG } from '../confirm.ts'
import { formatBypasses, formatMissing, formatTable, formatTime } from '../format.ts'
import { fetchNode } from '../names.ts'
import { type PollResult, pollDaemon, runViewCommand, VIEW_FLAGS } from '../watch.ts'

/**
 * `navstar nodes drain --wait` exits only after this many consecutive polls show that the drain has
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
 * Implements the wait of `navstar nodes drain --wait`. It reports the number of open connections to the
 * drained backend or host until that number is zero.
 *
 * @returns the last response, or undefined if the drain was cancelled
 */
export async function awaitDrained(
  target: string,
  results: AsyncIterable<PollResult<DrainsView>>,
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

function describeProgress(target: string, result: PollResult<DrainsView>) {
  if ('error' in result) return { text: `open connections: -; ${result.error.message}` }
  const { drains, missing } = result.value
  const drain = drains.find((each) => each.target === target)
  if (drain === undefined) return { text: `${target} is no longer drained`, isFinal: true }
  if (drain.stillActive) return { text: formatIncompleteDrain(drain).join('; ') }
  const open = drain.openConnections
  const notes =
    open === undefined && missing.length === 0
      ? ['not every node can count them']
      : formatMissing(missing)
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
    return `the drain of ${target} is incomplete: ${backend} still gets new connections through the services file of ${hosts}; run navstar services drain '${backend}'`
  })
}

const DRAIN_FLAGS: readonly CliFlag[] = [
  { name: 'wait', help: 'Wait until no connection is open' },
  { ...YES_FLAG, help: 'Drain even if a service is left without backends' },
  ...CLIENT_FLAGS,
]

const DRAIN_HELP = [
  'It applies on all nodes; open connections continue. It needs root or the admin token, and asks first if',
  'a service would be left without a backend. To list what is drained: navstar cluster drains',
  '',
  '--wait counts the open connections through VIPs, and exits with 0 once all nodes report none. It keeps',
  'waiting while a node does not respond or cannot count. It exits with 1 if the drain is cancelled.',
  'Interrupting it leaves the target drained.',
].join('\n')

export const drainNodeCommand: CliCommand = {
  name: 'nodes drain',
  summary: 'Stop new connections to all backends of a node',
  description: `${DRAIN_HELP}\n\n  timeout 600 navstar nodes drain 10.0.0.8 --wait && ssh 10.0.0.8 reboot`,
  operands: ['NODE'],
  flags: DRAIN_FLAGS,
  run: drain,
}

export const undrainNodeCommand: CliCommand = {
  name: 'nodes undrain',
  summary: 'Let a drained node take connections again',
  operands: ['NODE'],
  flags: CLIENT_FLAGS,
  run: undrain,
}

export const drainBackendCommand: CliCommand = {
  name: 'services drain',
  summary: 'Stop new connections to one backend, such as 10.0.0.8:31002',
  description: DRAIN_HELP,
  operands: ['BACKEND'],
  flags: DRAIN_FLAGS,
  run: drain,
}

export const undrainBackendCommand: CliCommand = {
  name: 'services undrain',
  summary: 'Let a drained backend take connections again',
  operands: ['BACKEND'],
  flags: CLIENT_FLAGS,
  run: undrain,
}

export const drainsCommand: CliCommand = {
  name: 'cluster drains',
  summary: 'List the drained nodes and backends, with their open connections',
  flags: VIEW_FLAGS,
  run: (args) => runViewCommand(args, { fetch: () => fetchDrains(args), format: formatDrains }),
}

function fetchDrains(args: ParsedArgs): Promise<DrainsView> {
  return callDaemonApi(args, 'cluster/drains')
}

async function drain(args: ParsedArgs): Promise<number> {
  const { noun, target, id } = await resolveTarget(args)
  const view = await confirmIfRefused(args, 'DRAIN_REFUSED', (isForced) =>
    send(args, { target: id, isDrained: true, isForced }),
  )
  const head = `${target} is draining; to cancel: navstar ${noun} undrain ${target.includes('[') ? `'${target}'` : target}`
  if (!args.switches.has('wait')) {
    printView(args, view, () => `${head}\n${formatDrains(view)}`)
    return view.drains.some((each) => each.target === target && each.stillActive) ? 1 : 0
  }
  const log = args.switches.has('json') ? console.error : console.log
  const report = (text: string) =>
    log(escapeControls(`${formatTime(systemClock.wallMs())}  ${text}`))
  report(head)
  for (const line of view.drains.filter((each) => each.target === target).flatMap(formatBypasses))
    report(line)
  const last = await awaitDrained(
    target,
    pollDaemon(() => fetchDrains(args), systemClock),
    report,
  )
  if (last === undefined) return 1
  printView(args, last, () => `${target} is drained: no connection is open`)
  return 0
}

/**
 * Drains a node, even if that leaves a service without backends, and waits for its connections to end.
 * A failure or a timeout is only a warning.
 */
export async function drainNode(
  args: ParsedArgs,
  { id, host }: Pick<NodeRow, 'id' | 'host'>,
  timeoutMs: number,
): Promise<void> {
  const deadlineMs = systemClock.nowMs() + timeoutMs
  const poll = () => {
    if (systemClock.nowMs() < deadlineMs) return fetchDrains(args)
    throw new Error('the time is up')
  }
  await send(args, { target: id, isDrained: true, isForced: true })
    .then(() => awaitDrained(host, pollDaemon(poll, systemClock), console.log))
    .catch((error) => console.error(`warning: connections may break: ${errorMessageOf(error)}`))
}

async function undrain(args: ParsedArgs): Promise<number> {
  const { target, id } = await resolveTarget(args)
  const { drains } = await fetchDrains(args)
  const view = await send(args, { target: id, isDrained: false })
  printView(args, view, () =>
    drains.some((each) => each.target === target)
      ? `ended the drain of ${target}: it may get new connections again`
      : `${target} was not drained; nothing changed`,
  )
  return 0
}

/** The daemon can wait 4 s for the coordinator, 2 s for gossip and 4 s for a slow node's counters. */
const DRAIN_TIMEOUT_MS = 15_000

function send(args: ParsedArgs, body: DrainRequest): Promise<DrainsView> {
  return callDaemonApi(args, 'cluster/drains', { body, timeoutMs: DRAIN_TIMEOUT_MS })
}

/** The node or backend that the argument of a drain names. */
interface DrainTarget {
  readonly noun: 'nodes' | 'services'
  /** As in the list of drains: the node's address, or the backend's `address:port`. */
  readonly target: string
  /** As in the request: the node's id, or the backend's `address:port`. */
  readonly id: string
}

/** An address with a port is a backend, unless it is the gossip endpoint of a node. */
async function resolveTarget(args: ParsedArgs): Promise<DrainTarget> {
  const [name = ''] = args.operands
  const endpoint = parseIp(name) === undefined ? parseEndpoint(name) : undefined
  if (endpoint !== undefined) {
    const target = formatEndpoint(endpoint)
    const { nodes } = await callDaemonApi<MembersView>(args, 'nodes')
    if (!nodes.some(({ address }) => address === target))
      return { noun: 'services', target, id: target }
  }
  const { host, id } = await fetchNode(args, name)
  return { noun: 'nodes', target: host, id }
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
    ...drains.flatMap(formatBypasses),
    ...formatMissing(missing),
  ].join('\n')
}
