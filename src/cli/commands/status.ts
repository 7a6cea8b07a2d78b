/**
 * `navstar status` prints one row per component of a node. With `--cluster`, it prints the health
 * of the whole cluster and the likely causes of problems.
 */

import type { MesosConnection } from '../../api/routes/discovery.ts'
import type { OverlayView } from '../../api/routes/networks.ts'
import type { GossipView } from '../../api/routes/nodes.ts'
import type { StatusView } from '../../api/routes/status-view.ts'
import { describeProblem, type Problem } from '../../base/health.ts'
import { toRemoteHint } from '../../base/problem-codes.ts'
import { formatCount } from '../../base/text.ts'
import { isClusterHealthy } from '../../model/cluster-health.ts'
import type { OverviewView } from '../../model/cluster-view.ts'
import { describeMigration, isPassivePhase } from '../../model/migration.ts'
import { alignColumns, type CliCommand, callDaemonApi, type ParsedArgs } from '../command.ts'
import {
  formatBackendCounts,
  formatCauses,
  formatEvents,
  formatSection,
  formatTable,
  formatTime,
} from '../format.ts'
import { CLUSTER_FLAG, NODE_FLAG, runViewCommand, VIEW_FLAGS, withQuery } from '../watch.ts'

/**
 * Formats one line of `navstar status` for the lookup of the
 * leading master, or for the master's event stream. If the source is failing, the line gives the error,
 * its start time, the effect on traffic and the recommended action.
 */
export function formatMesos(view: MesosConnection): string {
  return view.source === 'leader' ? leaderText(view) : streamText(view)
}

function leaderText(view: MesosConnection): string {
  const { from, state, since, leader, problem } = view
  if (state === 'current') return `${leader} (reported by ${from})`
  if (state === 'missing') {
    const impact =
      'VIPs stay and follow each node’s own agent; only the masters’ events are missing.'
    return `no leading master since ${since} (reported by ${from}). ${impact} See whether mesos-master runs and has its quorum.`
  }
  const impact =
    leader === undefined
      ? 'VIPs do not need it, each node polls its own agent; no master is followed.'
      : `VIPs do not need it; the last known leader ${leader} stays in use, a new one would not be noticed.`
  return `${describeFault(view)}. ${impact} ${LEADER_ADVICE[problem?.code ?? ''] ?? adviceFor(view, '')}`
}

const LEADER_ADVICE: Readonly<Record<string, string>> = {
  MASTERS_UNREADABLE: 'Check --masters: a master_list is a JSON array of addresses.',
  MASTER_UNKNOWN: 'Check --masters and that mesos-master runs there.',
  ZOOKEEPER_UNREACHABLE: 'Check --masters and that ZooKeeper has a quorum.',
}

const STREAM_IMPACT =
  'VIPs do not need it, each node polls its own agent; updates take up to one poll longer.'

function streamText(view: MesosConnection): string {
  const { from, state, since, problem, isReceiving } = view
  if (state === 'current') return from
  if (isReceiving) {
    return `subscribed to ${from}, waiting for its initial state; out of date since ${since}. ${STREAM_IMPACT} Wait; if it lasts minutes, see how busy the master is.`
  }
  if (from === 'no leader' && problem === undefined) {
    return `there is no leader to follow since ${since}. ${STREAM_IMPACT} See the line of the leader.`
  }
  return `${describeFault(view)}. ${STREAM_IMPACT} ${adviceFor(view, 'See whether mesos-master runs there.')}`
}

/** Describes the failure of a Mesos agent or master, with its start time and underlying error. */
function describeFault({ from, since, problem, reason }: MesosConnection): string {
  const verb =
    problem === undefined ? 'has not responded yet' : (FAULT_TEXTS[problem.code] ?? 'fails')
  return `${from} ${verb} since ${since}${reason === undefined ? '' : ` (${reason})`}`
}

const FAULT_TEXTS: Readonly<Record<string, string>> = {
  MASTERS_UNREADABLE: 'cannot be read',
  MASTER_TIMEOUT: 'has sent no heartbeat',
  MASTER_UNKNOWN: 'does not report a leader',
  MESOS_FORBIDDEN: 'refuses our credentials',
  MESOS_REDIRECT_LOOP: 'redirects in a loop',
  MESOS_RESPONSE_INVALID: 'sends invalid responses',
  MESOS_RESPONSE_TOO_LARGE: 'sends responses that are too large',
  MESOS_UNAVAILABLE: 'is not ready yet',
  MESOS_UNREACHABLE: 'does not respond',
  MESOS_UNTRUSTED: 'shows a certificate that is not trusted',
  ZOOKEEPER_FORBIDDEN: 'denies read access',
  ZOOKEEPER_UNREACHABLE: 'does not respond',
}

/** Returns the recommended action for a Mesos error. The default is the error's own hint. */
function adviceFor({ problem }: MesosConnection, ifUnreachable: string): string {
  if (problem === undefined) return 'A request is pending.'
  switch (problem.code) {
    case 'MESOS_UNREACHABLE':
      return ifUnreachable
    case 'MESOS_UNAVAILABLE':
      return 'It recovers, or has no leader; if that takes minutes, read the master’s log.'
    case 'MESOS_RESPONSE_INVALID':
      return 'Is it a Mesos master (port 5050), and is the scheme (http or https) correct?'
    default:
      return problem.hint
  }
}

export const statusCommand: CliCommand = {
  name: 'status',
  summary: 'Show the state of this node; with --cluster, which services are degraded and why',
  description: [
    'Queries the running daemon. Stale data stays in use, and VIPs stay as they were. Exits with 1 if',
    'navstar check would report a warning or worse, e.g. if this node has not joined or its clients fail.',
    '',
    'A component is current if it works, failing if traffic may fail, degraded for any other problem, stale',
    'if it uses its last known data, and absent if it is not set up. leader and event-stream refer to',
    'the leading Mesos master and the subscription to its events.',
    '',
    '--cluster shows the likely causes of trouble with their evidence, the degraded services and recent changes.',
    'It exits with 1 if a problem is known.',
  ].join('\n'),
  flags: [CLUSTER_FLAG, NODE_FLAG, ...VIEW_FLAGS],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  if (args.switches.has('cluster')) return showOverview(args)
  const path = withQuery('status', { node: args.values['node'] })
  return runViewCommand(args, {
    fetch: () => callDaemonApi<StatusView>(args, path),
    format: (view) => formatStatus(view, args.values['node']),
    isHealthy: isNodeHealthy,
  })
}

/** Decides the exit code of `navstar status`. */
export function isNodeHealthy({ problems }: StatusView): boolean {
  return problems.length === 0
}

/**
 * Formats the node status as one row per component. A component's problems take the place of its row.
 *
 * @param node the node's address or id, unless the command runs on that node
 */
export function formatStatus(view: StatusView, node?: string): string {
  // The rows of the task sources already explain their problems.
  const sources = new Set<string>(
    [...view.mesos.sources, ...view.sources].flatMap(({ source, state }) =>
      state === 'current' || state === 'absent' ? [] : source,
    ),
  )
  const problems = Map.groupBy(
    view.problems.filter(({ part }) => !sources.has(part)),
    ({ part }) => part,
  )
  const rows = Map.groupBy(componentRows(view), ([part = '']) => part)
  for (const [part, all] of problems) rows.set(part, problemRows(all, node))
  // The other rows would advise `navstar init`, which is wrong next to dcos-net.
  const shown =
    view.migration?.phase === 'blocked' ? migrationRows(view) : [...rows.values()].flat()
  return alignColumns(shown).join('\n')
}

function problemRows(problems: readonly Problem[], node: string | undefined): string[][] {
  return problems.flatMap((problem, index) => {
    const { part, severity, hint } = problem
    const row = [part, severity === 'critical' ? 'failing' : 'degraded', describeProblem(problem)]
    if (hint === problems[index + 1]?.hint) return [row]
    return [row, ['', '', `hint: ${node === undefined ? hint : toRemoteHint(hint, node)}`]]
  })
}

function componentRows(view: StatusView): string[][] {
  const { gossip, overlay, dns, state, missing, rangeConflicts = [] } = view
  return [
    ...migrationRows(view),
    ...(isPassivePhase(view.migration?.phase) ? [] : balancerRows(view)),
    gossip.clusterId === undefined ? NO_CLUSTER : ['gossip', 'current', gossipText(gossip)],
    ...drainRows(view),
    ...(overlay
      ? [
          view.problems.some(({ code }) => code === 'NOT_JOINED')
            ? OVERLAY_WAITING
            : overlayCells(overlay),
        ]
      : []),
    ...(missing.includes('overlay') ? [NO_OVERLAY] : []),
    ...(dns.addresses.length > 0 ? [dnsCells(view)] : []),
    ...sourceRows(view),
    ...rangeConflicts.map(({ message }) => [
      'ranges',
      'reduced',
      `${message}; navstar leaves those addresses to the host`,
    ]),
    ...(state.losses ?? []).map(({ message }) => ['state', 'recovered', message]),
  ]
}

function balancerRows({ dataplane, l4lb, vips }: StatusView): string[][] {
  return [
    ['dataplane', 'current', `${dataplane.kind}: ${l4lb.isInSync ? 'in sync' : 'updating'}`],
    ['vips', 'current', `${vips.count} served`],
  ]
}

function migrationRows({ migration }: StatusView): string[][] {
  if (migration === undefined || migration.isCleanedUp) return []
  return [['migration', migration.phase, describeMigration(migration)]]
}

function drainRows({ isDrained }: StatusView): string[][] {
  return isDrained ? [HOST_DRAINED] : []
}

const NO_CLUSTER = [
  'gossip',
  'absent',
  'no cluster: run navstar init or navstar join, or set cluster-id and gossip-seed',
]
const HOST_DRAINED = [
  'host',
  'drained',
  'an operator drained this host: see navstar cluster drains and navstar nodes undrain',
]
const OVERLAY_WAITING = ['overlay', 'waiting', 'this node must join its cluster first']
const NO_OVERLAY = [
  'overlay',
  'absent',
  'no container networks: run navstar init, or set overlay-store',
]

/**
 * Returns one row per task source in use. If there is none, a single
 * row explains how to add one.
 */
function sourceRows({ mesos, sources }: StatusView): string[][] {
  const rows = [
    ...sources.map((view) => [view.source, view.state, taskSourceText(view)]),
    ...mesos.sources.map((view) => [
      view.source === 'stream' ? 'event-stream' : view.source,
      view.state,
      formatMesos(view),
    ]),
  ].filter(([, state]) => state !== 'absent')
  const file = sources.find(({ source, from }) => source === 'services' && from !== 'none')?.from
  const advice = `no source: start Docker, Nomad or a Mesos agent, or ${file ? `write ${file}` : 'set services-file'}`
  return rows.length > 0 ? rows : [['tasks', 'absent', advice]]
}

function taskSourceText({
  source,
  from,
  state,
  tasks,
  since,
  problem,
}: StatusView['sources'][number]): string {
  if (problem) return `since ${since}: ${problem.message.replaceAll('\n', '; ')}. ${problem.hint}`
  if (state === 'searching') return `${from} has not responded yet`
  const plural = tasks === 1 ? '' : 's'
  if (source === 'mesos' || source === 'nomad') return `${from}: ${tasks} task${plural}`
  return `${from}: ${tasks} ${source === 'docker' ? `container${plural} with VIP labels or overlay addresses` : `backend${plural}`}`
}

function overlayCells({ networks, nodes, repairs, fastPath, encryption }: OverlayView): string[] {
  const repaired = repairs
    ? `; ${repairs.count} repairs, last at ${repairs.lastAt}: ${repairs.last}`
    : ''
  const detail = fastPath?.reason === undefined ? '' : ` (${fastPath.reason})`
  const path = fastPath ? `, fast path ${fastPath.state}${detail}` : ''
  return [
    'overlay',
    'current',
    `${formatCount(networks, 'network')}, tunnels to ${formatCount(nodes, 'node')}${describeEncryption(encryption)}${path}${repaired}`,
  ]
}

function describeEncryption(encryption: OverlayView['encryption']): string {
  if (encryption === undefined) return ''
  if (encryption.state === 'off') return ', not encrypted'
  if (encryption.state === 'starting') return ', not encrypted yet'
  const { implementation } = encryption
  return implementation ? `, encrypted by ${implementation}` : ', blocked for lack of WireGuard'
}

function dnsCells({ dns, missing }: StatusView): string[] {
  const listening = dns.addresses.filter(({ state }) => state === 'listening')
  const addresses = listening.map(({ address }) => address).join(', ')
  const advice = missing.includes('resolver')
    ? '; this host does not use it: run navstar setup'
    : ''
  return ['dns', 'current', `listening on ${addresses}${advice}`]
}

function gossipText(view: GossipView): string {
  const { clusterId, members, missingVersions, reason } = view
  const states = Object.entries(members).filter(([state, count]) => state === 'alive' || count > 0)
  const counts = states.map(([state, count]) => `${count} ${state}`).join(', ')
  const behind =
    missingVersions === 0 ? '' : `; nodes with records still to replicate: ${missingVersions}`
  return `cluster ${clusterId}: ${counts}${behind}${reason ? `; ${reason}` : ''}`
}

/** Implements `navstar status --cluster`, and returns the exit code. */
function showOverview(args: ParsedArgs): Promise<number> {
  return runViewCommand(args, {
    fetch: () => callDaemonApi<OverviewView>(args, 'cluster'),
    format: overviewText,
    isHealthy: isClusterHealthy,
  })
}

function overviewText(view: OverviewView): string {
  const { clusterId, host, isComplete, services, nodes, degraded } = view
  const where =
    clusterId === undefined
      ? `node ${host}, in no cluster`
      : `cluster ${clusterId}, seen from ${host}`
  const note = isComplete ? '' : ' (still syncing: this may not be all)'
  const rows = degraded.map(({ id, health, sinceMs, reason = '' }) => [
    id,
    health,
    formatTime(sinceMs),
    reason,
  ])
  const more = services.degraded + services.down - degraded.length
  return [
    `${where}${isClusterHealthy(view) ? ': all is well' : note}`,
    ...alignColumns([
      ['services', `${services.total}: ${services.down} down, ${services.degraded} degraded`],
      [
        'nodes',
        `${nodes.total}: ${nodes.unreachable} unreachable, ${nodes.withProblems} with problems`,
      ],
      ['backends', formatBackendCounts(view.backends)],
    ]),
    ...formatCauses(view.causes),
    ...formatSection('Degraded services', [
      ...formatTable(['service', 'health', 'since', 'reason'], rows),
      ...(more > 0 ? [`and ${more} more: see navstar services list`] : []),
    ]),
    ...formatSection('Recent changes', formatEvents(view.events)),
  ].join('\n')
}
