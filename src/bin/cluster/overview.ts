/** `navstar status --cluster` and `navstar nodes --cluster`. */
import type { ClusterNodesView, NodeRow, OverviewView } from '../../model/cluster-view.ts'
import { askDaemon, columns, type Given } from '../command.ts'
import { show } from '../reading.ts'
import {
  backendsText,
  causeLines,
  eventLines,
  section,
  sinceText,
  table,
  timeText,
} from './text.ts'

/** Prints what is hurt and why. @returns the exit code */
export function showOverview(given: Given): Promise<number> {
  return show(given, {
    ask: () => askDaemon<OverviewView>(given, 'cluster'),
    textOf: overviewText,
    isWell,
  })
}

/** Prints all nodes with their problems. @returns the exit code */
export function showClusterNodes(given: Given): Promise<number> {
  return show(given, {
    ask: () => askDaemon<ClusterNodesView>(given, 'cluster/nodes'),
    textOf: nodesText,
    isWell: ({ nodes }) =>
      nodes.every(
        ({ state, problems }) => state === 'left' || (state === 'alive' && problems.length === 0),
      ),
  })
}

function isWell({ isComplete, services, nodes, causes }: OverviewView): boolean {
  const troubles = services.hurt + services.down + nodes.silent + nodes.withProblems + causes.length
  return isComplete && troubles === 0
}

function overviewText(view: OverviewView): string {
  const { clusterId, host, isComplete, services, nodes, hurt } = view
  const where =
    clusterId === undefined
      ? `node ${host}, in no cluster`
      : `cluster ${clusterId}, seen from ${host}`
  const note = isComplete ? '' : ' (still learning: this may not be all)'
  const rows = hurt.map(({ id, health, sinceMs, why = '' }) => [id, health, timeText(sinceMs), why])
  const more = services.hurt + services.down - hurt.length
  return [
    `${where}${isWell(view) ? ': all is well' : note}`,
    ...columns([
      ['services', `${services.total}: ${services.down} down, ${services.hurt} hurt`],
      ['nodes', `${nodes.total}: ${nodes.silent} silent, ${nodes.withProblems} with problems`],
      ['backends', backendsText(view.backends)],
    ]),
    ...causeLines(view.causes),
    ...section('Hurt services', [
      ...table(['service', 'health', 'since', 'why'], rows),
      ...(more > 0 ? [`and ${more} more: see navstar vips --cluster`] : []),
    ]),
    ...section('Recent changes', eventLines(view.events)),
  ].join('\n')
}

function nodesText({ nodes }: ClusterNodesView): string {
  const heads = ['  host', 'hostname', 'zone', 'version', 'plane', 'backends', 'state']
  const problems = nodes.flatMap(({ host, problems }) =>
    problems.map(({ part, sinceMs, message }) => [host, part, timeText(sinceMs), message]),
  )
  return [
    ...table(heads, nodes.map(nodeCells)),
    ...section('Problems', table(['host', 'part', 'since', 'problem'], problems)),
  ].join('\n')
}

function nodeCells(node: NodeRow): string[] {
  const state = node.state === 'doubted' || node.state === 'dead' ? 'silent' : node.state
  return [
    `${node.isSelf ? '*' : ' '} ${node.host}`,
    ...[node.hostname, node.zone, node.version, node.plane].map((text) => text ?? '-'),
    String(node.backends),
    `${state}${sinceText(node.sinceMs)}${node.isDrained ? ', drained' : ''}`,
  ]
}
