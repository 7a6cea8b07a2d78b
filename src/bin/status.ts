import type { OverlayStatusView } from '../daemon/network-resources.ts'
import type { GossipStatusView } from '../daemon/node-resources.ts'
import type { StatusView } from '../daemon/resources.ts'
import { showOverview } from './cluster/overview.ts'
import { askDaemon, type Command, columns, type Given } from './command.ts'
import { CLUSTER_FLAG, NODE_FLAG, pathOf, READING_FLAGS, show } from './reading.ts'
import { sourceText } from './source-text.ts'

/** `navstar status`: whether the daemon’s data is current. */
export const statusCommand: Command = {
  name: 'status',
  summary: 'Show the state of this node; with --cluster, which services are hurt and why',
  description: [
    'Asks the running daemon. Stale data stays in use, and VIPs stay as they were. Exits with 1 when',
    'something is stale, the node is cut off, or the kernel cannot be programmed.',
    '',
    '--cluster shows the likely causes of trouble with their evidence, the hurt services and recent changes.',
    'It exits with 1 unless all is well.',
  ].join('\n'),
  flags: [CLUSTER_FLAG, NODE_FLAG, ...READING_FLAGS],
  run,
}

async function run(given: Given): Promise<number> {
  if (given.switches.has('cluster')) return showOverview(given)
  const path = pathOf('status', { node: given.values['node'] })
  return show(given, { ask: () => askDaemon<StatusView>(given, path), textOf: statusText, isWell })
}

/** Whether everything is current and as it should be. */
export function isWell(view: StatusView): boolean {
  const { l4lb, gossip, mesos, sources, overlay, dns, state, refusedConfig } = view
  if (refusedConfig !== undefined) return false
  const isCurrent = [...mesos.sources, ...sources].every(
    ({ state }) => state === 'current' || state === 'absent',
  )
  const isServed = l4lb.lastError === undefined && (overlay?.problems.length ?? 0) === 0
  const isWritten = state.problems.length === 0
  return isCurrent && !gossip.isIsolated && isServed && isWritten && nameTrouble(dns) === undefined
}

/** The status as text, a line per part. */
export function statusText(view: StatusView): string {
  const { plane, l4lb, vips, gossip, overlay, dns, state, missing } = view
  const refusal = view.refusedConfig?.message.replaceAll('\n', ' ')
  const kernel = l4lb.lastError?.message ?? (l4lb.isInSync ? 'as it should be' : 'being changed')
  return columns([
    ['plane', l4lb.lastError === undefined ? 'current' : 'failing', `${plane.kind}: ${kernel}`],
    ['vips', vips.problems === 0 ? 'current' : 'partly', vipsText(vips)],
    gossip.clusterId === undefined
      ? NO_CLUSTER
      : ['gossip', gossip.isIsolated ? 'isolated' : 'current', gossipText(gossip)],
    ...(overlay ? [overlayCells(overlay)] : []),
    ...(missing.includes('overlay') ? [NO_OVERLAY] : []),
    ...(dns.addresses.length > 0 || dns.lastError ? [nameCells(view)] : []),
    ...sourceRows(view),
    ...(refusal ? [['config', 'stale', `the last good one is used: ${refusal}`]] : []),
    ...state.problems.map(({ message }) => ['state', 'failing', message]),
  ]).join('\n')
}

const NO_CLUSTER = [
  'gossip',
  'absent',
  'no cluster: to join one, set cluster-id, gossip-key-file and gossip-seed',
]
const NO_OVERLAY = ['overlay', 'absent', 'no container networks: set overlay-store']

/** A row for each source that exists; without any source of tasks, how to get one. */
function sourceRows({ mesos, sources }: StatusView): string[][] {
  const rows = [
    ...mesos.sources.map((view) => [view.source, view.state, sourceText(view)]),
    ...sources.map((view) => [view.source, view.state, taskSourceText(view)]),
  ].filter(([, state]) => state !== 'absent')
  const file = sources.find(({ source, from }) => source === 'services' && from !== 'none')?.from
  const todo = `no source: start Docker or a Mesos agent, or ${file ? `write ${file}` : 'set services'}`
  return rows.length > 0 ? rows : [['tasks', 'absent', todo]]
}

function taskSourceText({
  source,
  from,
  tasks,
  since,
  problem,
}: StatusView['sources'][number]): string {
  if (problem) return `since ${since}: ${problem.message.replaceAll('\n', '; ')}. ${problem.hint}`
  const plural = tasks === 1 ? '' : 's'
  return `${from}: ${tasks} ${source === 'docker' ? `container${plural} with VIP labels` : `backend${plural}`}`
}

function vipsText({ count, problems }: StatusView['vips']): string {
  if (problems === 0) return `${count} served`
  const what = problems === 1 ? '1 problem' : `${problems} problems`
  return `${count} served; ${what}: see navstar vips`
}

function overlayCells({ networks, nodes, problems }: OverlayStatusView): string[] {
  const [first] = problems
  if (first !== undefined) return ['overlay', 'failing', first.message]
  return ['overlay', 'current', `${networks} networks, tunnels to ${nodes} nodes`]
}

function nameCells({ dns, missing }: StatusView): string[] {
  const listening = dns.addresses.filter(({ state }) => state === 'listening')
  const addresses = listening.map(({ address }) => address).join(', ')
  const trouble = nameTrouble(dns)
  const todo = missing.includes('resolver')
    ? '; this host does not ask there: run navstar setup'
    : ''
  return ['names', trouble ? 'failing' : 'current', trouble ?? `answered at ${addresses}${todo}`]
}

/** Why some names are not answered, or not everywhere. */
function nameTrouble({ problems, lastError }: StatusView['dns']): string | undefined {
  return lastError?.message ?? (problems.length > 0 ? problems.join('; ') : undefined)
}

function gossipText(view: GossipStatusView): string {
  const { clusterId, isComplete, members, missingVersions, note } = view
  const states = Object.entries(members).filter(([state, count]) => state === 'alive' || count > 0)
  const counts = states.map(([state, count]) => `${count} ${state}`).join(', ')
  const behind = missingVersions === 0 ? '' : `; newer records known of ${missingVersions}`
  return `cluster ${clusterId}: ${counts}${behind}${isComplete ? '' : '; still learning'}${note ? `; ${note}` : ''}`
}
