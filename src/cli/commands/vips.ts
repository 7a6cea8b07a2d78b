/**
 * `navstar vips` lists the VIPs that a node serves, and `navstar vips show NAME` prints one VIP
 * with per-backend counters. With `--watch`, the command polls the daemon and prints the
 * differences between consecutive responses.
 */
import type {
  VipBackendDescription,
  VipDetails,
  VipDetailsView,
  VipSummary,
  VipsView,
} from '../../api/routes/vips.ts'
import { type Clock, formatWallTime, systemClock } from '../../base/clock.ts'
import { errorMessageOf, type UserFacingError } from '../../base/errors.ts'
import { escapeControlChars } from '../../base/text.ts'
import {
  alignColumns,
  type CliCommand,
  callDaemonApi,
  loadApiAddress,
  type ParsedArgs,
  printUsageError,
} from '../command.ts'
import {
  appendQueryString,
  CLUSTER_FLAG,
  exitOnClosedPipe,
  NODE_FLAG,
  READ_ONLY_COMMAND_FLAGS,
  runFetchAndPrintCommand,
} from '../watch.ts'
import { showClusterServices } from './services.ts'

/** Implements `navstar vips show`. The exit code is 1 if a matching VIP has no active backend. */
async function showVip(args: ParsedArgs, name: string): Promise<number> {
  return runFetchAndPrintCommand(args, {
    fetch: () => callDaemonApi<VipDetailsView>(args, appendQueryString('vips/show', { name })),
    format: formatVipDetails,
    isHealthy: ({ vips }) =>
      vips.every(({ backends }) => backends.some(({ state }) => state === 'active')),
  })
}

/** Formats each VIP as a heading, followed by one row per backend. */
export function formatVipDetails({ dataplane, vips }: VipDetailsView): string {
  return vips.flatMap((vip) => [...headLines(vip, dataplane), ...backendLines(vip)]).join('\n')
}

function headLines(vip: VipDetails, dataplane: string): string[] {
  const { protocol, address, name, state, isPrevious, error, options, unsupported } = vip
  const previous = isPrevious ? ' (its previous address)' : ''
  const reason = error === undefined ? '' : `: ${error.message}`
  const lines = [
    `${protocol} ${address}  ${name ?? '(no name)'}  ${state} by ${dataplane}${previous}${reason}`,
  ]
  if (options !== '') lines.push(`  options: ${options}`)
  lines.push(...unsupported.map((text) => `  unsupported ${text}`))
  if (vip.backends.every((backend) => backend.state !== 'active')) {
    lines.push('  no backend is active: connections are rejected')
  }
  return lines
}

function backendLines({ backends }: VipDetails): string[] {
  const shown = COUNTERS.filter(({ of }) => backends.some((backend) => of(backend) !== undefined))
  const headings = [
    '  backend',
    'state',
    'share',
    'state age',
    ...shown.map(({ head }) => head),
    'reason',
  ]
  const rows = backends.map((backend) => [
    `  ${backend.address}`,
    backend.state,
    `${Math.round(backend.share * 100)} %`,
    backend.forSeconds === undefined ? 'since start' : durationText(backend.forSeconds),
    ...shown.map(({ of }) => of(backend) ?? '-'),
    backend.reason,
  ])
  return backends.length === 0 ? [] : alignColumns([headings, ...rows])
}

interface CounterColumn {
  readonly head: string
  readonly of: (backend: VipBackendDescription) => string | undefined
}

const COUNTERS: readonly CounterColumn[] = [
  { head: 'connections', of: ({ connections }) => connections?.toString() },
  { head: 'open', of: ({ activeConnections }) => activeConnections?.toString() },
  { head: 'failed', of: ({ failures }) => failures?.toString() },
  { head: 'retransmits', of: ({ retransmits }) => retransmits?.toString() },
  { head: 'sent', of: ({ bytesToBackend }) => bytesText(bytesToBackend) },
  { head: 'received', of: ({ bytesFromBackend }) => bytesText(bytesFromBackend) },
  { head: 'connect p50', of: ({ connectTimes }) => formatLatencyPercentile(connectTimes, 0.5) },
  { head: 'p99', of: ({ connectTimes }) => formatLatencyPercentile(connectTimes, 0.99) },
]

/**
 * Formats a latency percentile as the upper bound of the histogram bucket that contains it. Bucket
 * n ends at 2ⁿ µs.
 */
export function formatLatencyPercentile(
  counts: readonly number[] | undefined,
  share: number,
): string | undefined {
  if (counts === undefined) return undefined
  const total = counts.reduce((sum, count) => sum + count, 0)
  let left = total * share
  const bucket = counts.findIndex((count) => {
    left -= count
    return count > 0 && left <= 0
  })
  if (bucket < 0) return undefined
  const microseconds = 2 ** bucket
  if (microseconds < 1000) return `≤ ${microseconds} µs`
  return `≤ ${(microseconds / 1000).toPrecision(3)} ms`
}

function bytesText(bytes: number | undefined): string | undefined {
  if (bytes === undefined) return undefined
  const step = [1e9, 1e6, 1e3].findIndex((size) => bytes >= size)
  if (step < 0) return `${bytes} B`
  return `${(bytes / 10 ** (9 - 3 * step)).toFixed(1)} ${['GB', 'MB', 'kB'][step]}`
}

function durationText(seconds: number): string {
  if (seconds < 120) return `${seconds} s`
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`
}

/** An event of `navstar vips --watch`: either a change, or the reason why a poll failed. */
type VipEvent = { readonly time: string } & (VipChange | { readonly reason: string })

interface VipChange {
  readonly change: 'added' | 'removed' | 'changed'
  /**
   * The VIP, backend or problem that changed, e.g. `tcp 11.0.0.37:80 web.marathon… backend
   * 10.0.0.1:31000`.
   */
  readonly what: string
  /**
   * The new state of the VIP or backend, such as `served` or `active`. If it was removed, this is
   * its last state.
   */
  readonly state: string
}

/** The polling interval of `navstar vips --watch`. Faster updates would not be noticeable. */
const INTERVAL_MS = 100

/**
 * Polls the daemon and yields an event for each change of a VIP, backend or problem. The initial
 * state is yielded as additions. Polling continues across daemon restarts.
 */
export async function* watchVips(
  fetch: () => Promise<VipsView>,
  clock: Clock,
): AsyncGenerator<VipEvent> {
  const { signal } = new AbortController()
  let states: ReadonlyMap<string, string> = new Map()
  let lastFailure: string | undefined
  for (;;) {
    const time = formatWallTime(clock.wallMs())
    try {
      const next = snapshotStates(await fetch())
      for (const change of changesBetween(states, next)) yield { time, ...change }
      states = next
      lastFailure = undefined
    } catch (error) {
      const reason = errorMessageOf(error)
      if (reason !== lastFailure) yield { time, reason }
      lastFailure = reason
    }
    await clock.sleep(INTERVAL_MS, { signal })
  }
}

/**
 * Flattens the VIP list into a map for change detection. Each key describes one VIP, backend or
 * problem, and the value is its current state.
 */
function snapshotStates({ vips, problems }: VipsView): ReadonlyMap<string, string> {
  const states = new Map<string, string>()
  for (const { protocol, address, name, state, error, backends } of vips) {
    const vip = `${protocol} ${address} ${name ?? '(no name)'}`
    states.set(vip, error === undefined ? state : `${state}: ${error.message}`)
    for (const backend of backends) states.set(`${vip} backend ${backend.address}`, backend.state)
  }
  for (const { code, message } of problems) states.set(`problem ${code}: ${message}`, 'lasts')
  return states
}

/** Compares two snapshots of the VIPs. Additions and changes come first, followed by removals. */
function changesBetween(
  before: ReadonlyMap<string, string>,
  after: ReadonlyMap<string, string>,
): readonly VipChange[] {
  const changes: VipChange[] = []
  for (const [what, state] of after) {
    const known = before.get(what)
    if (known === undefined) changes.push({ change: 'added', what, state })
    else if (known !== state) changes.push({ change: 'changed', what, state })
  }
  for (const [what, state] of before) {
    if (!after.has(what)) changes.push({ change: 'removed', what, state })
  }
  return changes
}

const SIGNS = { added: '+', removed: '-', changed: '~' } as const

/** Formats an event, e.g. `2026-01-31T12:00:00.000Z + tcp 11.0.0.37:80 web.marathon…  served`. */
export function formatVipEvent(event: VipEvent): string {
  if ('reason' in event) return `${event.time} ! ${event.reason}`
  const { time, change, what, state } = event
  return `${time} ${SIGNS[change]} ${what}  ${state}`
}

export const vipsCommand: CliCommand = {
  name: 'vips',
  summary: 'List the VIPs of this node; with --cluster, all services with health and traffic',
  description: [
    'Queries the running daemon. Exits with 1 if a VIP is not served correctly. With --watch it prints',
    'the current VIPs and then each change until interrupted: + added, - removed, ~ changed.',
    '',
    'vips show NAME shows which backends of a VIP are active, inactive or draining, why and since when, and',
    'their kernel counters. NAME is web, web.marathon, the full name, or an address.',
    '',
    'vips --cluster [WORD] lists services, the worst first, and exits with 1 if one is not healthy. WORD is',
    'part of a name, or the address of a VIP, backend or host. navstar backends --help explains the columns.',
  ].join('\n'),
  operands: ['', 'WORD', 'show NAME'],
  flags: [
    { ...CLUSTER_FLAG, forms: ['', 'WORD'] },
    { ...NODE_FLAG, forms: [''] },
    ...READ_ONLY_COMMAND_FLAGS,
  ],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const [word, name] = args.operands
  if (name !== undefined) return showVip(args, name)
  if (args.switches.has('cluster')) return showClusterServices(args, word)
  if (word !== undefined)
    return printUsageError('Use navstar vips show NAME, or navstar vips --cluster WORD.')
  const fetch = () =>
    callDaemonApi<VipsView>(args, appendQueryString('vips', { node: args.values['node'] }))
  if (args.switches.has('watch')) return watch(args, fetch)
  const isHealthy = ({ vips }: VipsView) => vips.every(({ state }) => state === 'served')
  return runFetchAndPrintCommand(args, { fetch: fetch, format: vipsText, isHealthy: isHealthy })
}

/** Implements `navstar vips --watch`: prints VIP changes until the process is interrupted. */
async function watch(args: ParsedArgs, fetch: () => Promise<VipsView>): Promise<number> {
  await loadApiAddress(args) // Fails now on an invalid configuration, which the loop would retry forever.
  exitOnClosedPipe()
  for await (const event of watchVips(fetch, systemClock)) {
    console.log(
      escapeControlChars(args.switches.has('json') ? JSON.stringify(event) : formatVipEvent(event)),
    )
  }
  return 0
}

/** Formats the output of `navstar vips`: one line per VIP and per backend, then any errors. */
function vipsText({ dataplane, isComplete, vips, problems }: VipsView): string {
  const note = isComplete
    ? ''
    : ' (still syncing: a source of tasks or the cluster has not responded yet)'
  const head = `${vips.length} VIPs on dataplane ${dataplane}${note}`
  return [head, ...vips.flatMap(vipLines), ...problems.map(problemLine)].join('\n')
}

function vipLines({ backends, error, ...vip }: VipSummary): string[] {
  const { name, protocol, address, state, isPrevious } = vip
  const previous = isPrevious ? ' (its previous address)' : ''
  const reason = error === undefined ? '' : `: ${error.message}`
  const head = `${protocol} ${address}  ${name ?? '(no name)'}  ${state}${previous}${reason}`
  const none = backends.some(({ weight }) => weight > 0)
    ? []
    : ['  no active backend: connections are rejected']
  return [head, ...none, ...backends.map(backendLine)]
}

function backendLine({ address, state, isHostLocal }: VipSummary['backends'][number]): string {
  const scope = ', for this host only: publish its port or use an overlay network'
  return `  ${address}  ${state}${isHostLocal ? scope : ''}`
}

function problemLine({ code, message, hint }: UserFacingError): string {
  return `problem ${code}: ${message}\n  hint: ${hint}`
}
