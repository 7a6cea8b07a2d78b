import type { NodeRow } from '../../src/model/cluster-view.ts'

/**
 * Returns the one-word status shown for a node. The first of these that applies is used: `left`
 * (removed from the cluster), `unreachable`, `troubled` (reports problems), `drained`, `alive`.
 */
export function summarizeNodeState({ state, problems, isDrained }: NodeRow): string {
  if (state !== 'alive') return state
  if (problems.length > 0) return 'troubled'
  return isDrained ? 'drained' : state
}

/**
 * Filters the node list by a search text. The text is matched, ignoring case, against each node's
 * IP address, hostname, zone, navstar version, load balancer dataplane and status.
 */
export function filterNodes(nodes: readonly NodeRow[], text: string): readonly NodeRow[] {
  const wanted = text.trim().toLowerCase()
  return nodes.filter((node) => {
    const words = [
      node.host,
      node.hostname,
      node.zone,
      node.version,
      node.dataplane,
      summarizeNodeState(node),
    ]
    return words.join(' ').toLowerCase().includes(wanted)
  })
}
