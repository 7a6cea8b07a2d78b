/**
 * `navstar nodes list` lists, shows and removes the members of the cluster. Each view joins this node's
 * gossip state of a member with what that member publishes about itself.
 */

import type { ForgetResult, MembersView, NodeView } from '../../api/routes/nodes.ts'
import type { StatusView } from '../../api/routes/status-view.ts'
import { toNavstarError, type UserFacingError } from '../../base/errors.ts'
import { formatCount } from '../../base/text.ts'
import { resolveNodeName, shortenNodeId } from '../../cluster/node-names.ts'
import type { NodeRow, NodesView } from '../../model/cluster-view.ts'
import { parseNodeId } from '../../model/node.ts'
import {
  alignColumns,
  CLIENT_FLAGS,
  type CliCommand,
  type CliGroup,
  callDaemonApi,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { formatSection, formatSince, formatTable, formatTime } from '../format.ts'
import { fetchNode } from '../names.ts'
import { CLUSTER_FLAG, runViewCommand, VIEW_FLAGS, withQuery } from '../watch.ts'
import { drainNodeCommand, undrainNodeCommand } from './drain.ts'
import { ingressCommand } from './ingress.ts'
import { removeNodeCommand } from './remove.ts'
import { formatStatus, isNodeHealthy } from './status.ts'

const listNodesCommand: CliCommand = {
  name: 'nodes list',
  summary: 'List the nodes with their state and problems, the worst first',
  description:
    'This node is marked with *. Exits with 1 if a node is unreachable or has a problem.',
  flags: VIEW_FLAGS,
  run: (args) => list(args, ({ nodes }) => nodes.every(isWell)),
}

export const nodesGroup: CliGroup = {
  name: 'nodes',
  summary: 'List, show, drain or remove the nodes of the cluster',
  description:
    'NODE is the address, the hostname or the id of a node, or at least four digits of its id.',
  // Scripts rely on `navstar nodes list` succeeding while a peer is down, unless they give `--cluster`.
  defaultCommand: {
    ...listNodesCommand,
    flags: [CLUSTER_FLAG, ...VIEW_FLAGS],
    run: (args) =>
      args.switches.has('cluster')
        ? listNodesCommand.run(args)
        : list(args, ({ isIsolated }) => !isIsolated),
  },
  commands: [
    listNodesCommand,
    {
      name: 'nodes show',
      summary: 'Show a node, by default this one, with the state of its components',
      description: 'Exits with 1 if the node is unreachable or has a problem.',
      operands: ['', 'NODE'],
      flags: VIEW_FLAGS,
      run: (args) =>
        runViewCommand(args, {
          fetch: () => fetchDetails(args),
          format: detailsText,
          isHealthy: ({ node, status }) =>
            isWell(node) && status !== undefined && isNodeHealthy(status),
        }),
    },
    ingressCommand,
    drainNodeCommand,
    undrainNodeCommand,
    removeNodeCommand,
    {
      name: 'nodes forget',
      summary: 'Drop a lost node and its records from all nodes now, instead of after 24 h',
      description: [
        'A live node cannot be forgotten; a suspect node is forgotten once it is declared dead. A forgotten',
        'node that comes back rejoins; navstar nodes remove locks it out.',
      ].join('\n'),
      operands: ['NODE'],
      flags: CLIENT_FLAGS,
      run: forget,
    },
  ],
}

/** A member. The gossip fields are absent if it was removed between the two requests. */
type Node = NodeRow & Partial<NodeView>

interface NodeList extends Omit<MembersView, 'nodes'> {
  readonly nodes: readonly Node[]
}

interface NodeDetails {
  readonly node: Node
  /** The status that the node reports now. If it is absent, `error` gives the reason. */
  readonly status?: StatusView
  readonly error?: UserFacingError
}

function isWell({ state, problems }: Node): boolean {
  return state === 'left' || (state === 'alive' && problems.length === 0)
}

async function fetchNodes(args: ParsedArgs): Promise<NodeList> {
  const [gossip, { nodes }] = await Promise.all([
    callDaemonApi<MembersView>(args, 'nodes'),
    callDaemonApi<NodesView>(args, 'cluster/nodes'),
  ])
  const members = new Map(gossip.nodes.map((member) => [member.id, member]))
  return { ...gossip, nodes: nodes.map((row) => ({ ...members.get(row.id), ...row })) }
}

function list(args: ParsedArgs, isHealthy: (view: NodeList) => boolean): Promise<number> {
  return runViewCommand(args, {
    fetch: () => fetchNodes(args),
    format: listText,
    isHealthy,
  })
}

async function fetchDetails(args: ParsedArgs): Promise<NodeDetails> {
  const { self, nodes } = await fetchNodes(args)
  const node = resolveNodeName(nodes, args.operands[0] ?? self)
  const path = withQuery('status', { node: node.isSelf ? undefined : node.id })
  try {
    return { node, status: await callDaemonApi<StatusView>(args, path) }
  } catch (error) {
    return { node, error: toNavstarError(error, 'read the status').toJSON() }
  }
}

async function forget(args: ParsedArgs): Promise<number> {
  const [name = ''] = args.operands
  const node = parseNodeId(name) ?? (await fetchNode(args, name, 'lost')).id
  const view = await callDaemonApi<ForgetResult>(args, 'nodes/forget', { body: { node } })
  printView(args, view, forgottenText)
  return 0
}

function forgottenText({ id, address, state }: ForgetResult): string {
  const name = `node ${shortenNodeId(id)} at ${address}`
  if (state === 'forgotten') return `${name} is forgotten; all nodes will apply this shortly`
  return `${name} is suspect: it is forgotten once it is dead, unless it responds first`
}

function listText({ clusterId, isIsolated, isComplete, nodes, evictions = [] }: NodeList): string {
  const where =
    clusterId === undefined ? 'no cluster: this node is standalone' : `cluster ${clusterId}`
  const note = isComplete ? '' : ' (still syncing the records of its peers)'
  const alarm = isIsolated
    ? ['PARTITIONED: no peer daemon responds. This node keeps its last known state.']
    : []
  const headings = [
    '  id',
    'address',
    'hostname',
    'zone',
    'version',
    'dataplane',
    'backends',
    'rtt ms',
    'state',
  ]
  const problems = nodes.flatMap(({ host, problems }) =>
    problems.map(({ part, sinceMs, message }) => [host, part, formatTime(sinceMs), message]),
  )
  return [
    ...alarm,
    `${where}${note}`,
    ...formatTable(headings, nodes.map(nodeCells)),
    ...evictions.map(evictionText),
    ...formatSection('Problems', formatTable(['node', 'part', 'since', 'problem'], problems)),
  ].join('\n')
}

function evictionText(eviction: NonNullable<MembersView['evictions']>[number]): string {
  const name = (id: string, address = 'node') => `${address} (${shortenNodeId(id)})`
  const { node, address, issuer, issuerAddress, atMs } = eviction
  const outcome =
    address !== undefined && address === issuerAddress
      ? `was replaced by ${shortenNodeId(issuer)}, a new node at the same address`
      : `was evicted by ${name(issuer, issuerAddress)}`
  return `${formatTime(atMs)}: ${name(node, address)} ${outcome}`
}

function nodeCells(node: Node): string[] {
  return [
    `${node.isSelf ? '*' : ' '} ${shortenNodeId(node.id)}`,
    ...[node.host, node.hostname, node.zone, node.version, node.dataplane].map(
      (text) => text ?? '-',
    ),
    String(node.backends),
    node.isSelf ? '-' : (node.rttMs?.toFixed(1) ?? '-'),
    formatState(node),
  ]
}

function formatState(node: Node): string {
  const { state, sinceMs, isEvicted, isDrained, replicatedVersion = 0, knownVersion = 0 } = node
  const unsynced = `${replicatedVersion === 0 ? 'all' : 'some'} records unsynced`
  return [
    `${state}${formatSince(sinceMs)}`,
    isEvicted && 'evicted',
    isDrained && 'drained',
    state !== 'left' && knownVersion > replicatedVersion && unsynced,
  ]
    .filter(Boolean)
    .join(', ')
}

function detailsText({ node, status, error }: NodeDetails): string {
  const { id, host, hostname, zone, version, backends, address, incarnation, records, rttMs } = node
  const rtt = node.isSelf || rttMs === undefined ? '' : `, rtt ${rttMs.toFixed(1)} ms`
  const gossip =
    address &&
    `${address}, incarnation ${incarnation}, ${formatCount(records ?? 0, 'record')}${rtt}`
  const facts = Object.entries({ id, hostname, zone, version, backends, gossip })
  const problems = node.problems.map(({ part, sinceMs, message }) => [
    part,
    formatTime(sinceMs),
    message,
  ])
  return [
    `node ${host} is ${formatState(node)}`,
    ...alignColumns(
      facts.flatMap(([name, value]) => (value === undefined ? [] : [[name, String(value)]])),
    ),
    ...formatSection('Problems', formatTable(['part', 'since', 'problem'], problems)),
    ...formatSection(
      node.isSelf ? 'Components' : `Components (run commands without --node on ${host})`,
      status === undefined
        ? [`unknown: ${error?.message}`]
        : formatStatus(status, node.isSelf ? undefined : host).split('\n'),
    ),
  ].join('\n')
}
