/**
 * Commands for cluster membership. `navstar nodes` lists the members as this node's gossip sees
 * them, or forgets a dead one. `navstar leave` removes this node from the cluster permanently.
 */
import type { ForgetNodeResponse, NodeListResponse, NodeView } from '../../api/routes/nodes.ts'
import type { StoreView } from '../../api/routes/store.ts'
import {
  API_CLIENT_FLAGS,
  alignColumns,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printTextOrJson,
  printUsageError,
} from '../command.ts'
import { formatTime } from '../format.ts'
import { CLUSTER_FLAG, runFetchAndPrintCommand, WATCH_FLAG } from '../watch.ts'
import { showClusterNodes } from './status.ts'

export const nodesCommand: CliCommand = {
  name: 'nodes',
  summary: 'List the nodes of the cluster and their state',
  description: [
    'Queries the running daemon. This node is marked with *. Exits with 1 if all of its peers are',
    'unreachable.',
    '',
    '--cluster shows what each node reports: hostname, zone, version, dataplane and problems. It exits with 1',
    'when a node is unreachable (suspect or dead) or has a problem.',
    '',
    'nodes forget ID removes a lost node and its records from all nodes now, instead of after 24 h.',
    'ID is a node id or a prefix of one. A live node cannot be forgotten; a suspect node is forgotten',
    'once it is declared dead. A forgotten node that comes back rejoins.',
    '',
    'nodes forget unknown removes the backends, names and tunnels of nodes that are not in the member list.',
    'Use it only if navstar status reports such nodes and they are permanently gone.',
  ].join('\n'),
  operands: ['', 'forget ID'],
  flags: [{ ...CLUSTER_FLAG, forms: [''] }, { ...WATCH_FLAG, forms: [''] }, ...API_CLIENT_FLAGS],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const [, node] = args.operands
  if (node === 'unknown') {
    const view = await callDaemonApi<{ readonly isForgotten: boolean }>(
      args,
      'nodes/forget-unknown',
      { body: {} },
    )
    printTextOrJson(args, view, ({ isForgotten }) =>
      isForgotten ? 'the unknown nodes are forgotten' : 'this host has no entries of unknown nodes',
    )
    return 0
  }
  if (node !== undefined) {
    const options = { body: { node } }
    printTextOrJson(
      args,
      await callDaemonApi<ForgetNodeResponse>(args, 'nodes/forget', options),
      forgottenText,
    )
    return 0
  }
  if (args.switches.has('cluster')) return showClusterNodes(args)
  return runFetchAndPrintCommand(args, {
    fetch: () => callDaemonApi<NodeListResponse>(args, 'nodes'),
    format: nodesText,
    isHealthy: ({ isIsolated }) => !isIsolated,
  })
}

export const leaveClusterCommand: CliCommand = {
  name: 'leave',
  summary: 'Remove this node from the cluster permanently',
  description: [
    'Other nodes immediately stop sending connections here, and later forget the node. Stop the daemon',
    'afterwards; starting it again rejoins the cluster. To restart or upgrade, just stop the daemon instead.',
    'If navstar store names this node, first run navstar store move with another node.',
  ].join('\n'),
  flags: [{ name: 'yes', help: 'Confirm that this node should leave' }, ...API_CLIENT_FLAGS],
  run: leave,
}

async function leave(args: ParsedArgs): Promise<number> {
  const store = await callDaemonApi<StoreView>(args, 'store').catch(() => undefined)
  // Only the node that holds the embedded store reports its file.
  if (store?.holder?.file !== undefined && store.nodes > 1)
    console.error(
      'warning: this node has the allocation store, without which no host can join. On another node, run: navstar store move NODE',
    )
  if (!args.switches.has('yes'))
    return printUsageError(
      'The other nodes will drop everything that runs here. Add --yes to confirm.',
    )
  const view = await callDaemonApi<{ readonly left: string }>(args, 'leave', { body: {} })
  printTextOrJson(args, view, ({ left }) => `node ${left} has left; stop the daemon now`)
  return 0
}

function forgottenText({ id, address, state }: ForgetNodeResponse): string {
  const name = `node ${id.slice(0, 8)} at ${address}`
  if (state === 'forgotten') return `${name} is forgotten; all nodes will apply this shortly`
  return `${name} is suspect: it is forgotten once it is dead, unless it responds first`
}

function nodesText({
  clusterId,
  isIsolated,
  isComplete,
  nodes,
  evictions = [],
}: NodeListResponse): string {
  const where =
    clusterId === undefined ? 'no cluster: this node is standalone' : `cluster ${clusterId}`
  const note = isComplete ? '' : ' (still syncing the records of its peers)'
  const alarm = isIsolated
    ? ['PARTITIONED: no peer daemon responds. This node keeps its last known state.']
    : []
  const headings = ['  id', 'address', 'state', 'incarnation', 'rtt ms', 'records', 'unsynced']
  return [
    ...alarm,
    `${where}${note}`,
    ...alignColumns([headings, ...nodes.map(nodeCells)]),
    ...evictions.map(evictionText),
  ].join('\n')
}

function evictionText(eviction: NonNullable<NodeListResponse['evictions']>[number]): string {
  const name = (id: string, address = 'node') => `${address} (${id.slice(0, 8)})`
  const { node, address, issuer, issuerAddress, atMs } = eviction
  return `${formatTime(atMs)}: ${name(node, address)} was evicted by ${name(issuer, issuerAddress)}`
}

function nodeCells(node: NodeView): string[] {
  return [
    `${node.isSelf ? '*' : ' '} ${node.id.slice(0, 8)}`,
    node.address,
    node.isEvicted ? `${node.state}, evicted` : node.state,
    String(node.incarnation),
    node.isSelf ? '-' : (node.rttMs?.toFixed(1) ?? '-'),
    String(node.records),
    formatUnsyncedRecords(node),
  ]
}

function formatUnsyncedRecords({ replicatedVersion, knownVersion }: NodeView): string {
  if (knownVersion <= replicatedVersion) return 'none'
  return replicatedVersion === 0 ? 'all' : 'some'
}
