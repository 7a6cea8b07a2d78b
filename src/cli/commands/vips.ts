/**
 * `navstar vips` is a hidden command of earlier releases, whose text and JSON scripts parse. It prints
 * only the kernel's part of `navstar services list` and `navstar services show`. With `--watch`, it
 * polls the daemon and prints the differences between consecutive responses.
 */
import type { VipDetailsView, VipSummary, VipsView } from '../../api/routes/vips.ts'
import { type Clock, formatWallTime, systemClock } from '../../base/clock.ts'
import { errorMessageOf } from '../../base/errors.ts'
import { escapeControlChars, formatCount } from '../../base/text.ts'
import {
  type CliCommand,
  callDaemonApi,
  loadApiAddress,
  type ParsedArgs,
  printUsageError,
} from '../command.ts'
import { formatProblems } from '../format.ts'
import {
  appendQueryString,
  CLUSTER_FLAG,
  exitOnClosedPipe,
  NODE_FLAG,
  READ_ONLY_COMMAND_FLAGS,
  runFetchAndPrintCommand,
} from '../watch.ts'
import { listServicesCommand } from './services.ts'
import { formatVipDetails, formatVipHeading, HOST_LOCAL_NOTE } from './vip-details.ts'

/** Implements `navstar vips show`. The exit code is 1 if a matching VIP has no active backend. */
async function showVip(args: ParsedArgs, name: string): Promise<number> {
  return runFetchAndPrintCommand(args, {
    fetch: () => callDaemonApi<VipDetailsView>(args, appendQueryString('vips/show', { name })),
    format: formatVipDetails,
    isHealthy: ({ vips }) =>
      vips.every(({ backends }) => backends.some(({ state }) => state === 'active')),
  })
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
  summary: 'List the VIPs in this node’s kernel',
  description:
    'Kept for scripts. Use navstar services list and navstar services show SERVICE instead.',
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
  if (args.switches.has('cluster')) return listServicesCommand.run(args)
  if (word !== undefined)
    return printUsageError('Use navstar services show SERVICE, or navstar services list WORD.')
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
  const head = `${formatCount(vips.length, 'VIP')} on dataplane ${dataplane}${note}`
  return [head, ...vips.flatMap(vipLines), ...formatProblems(problems)].join('\n')
}

function vipLines(vip: VipSummary): string[] {
  const { backends } = vip
  const none = backends.some(({ weight }) => weight > 0)
    ? []
    : ['  no active backend: connections are rejected']
  return [formatVipHeading(vip), ...none, ...backends.map(backendLine)]
}

function backendLine({ address, state, isHostLocal }: VipSummary['backends'][number]): string {
  return `  ${address}  ${state}${isHostLocal ? `, ${HOST_LOCAL_NOTE}` : ''}`
}
