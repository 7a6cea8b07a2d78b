import type { NodeRow } from '../../src/model/cluster-view.ts'

/**
 * Returns the single most important status of a node, given its membership state, its problems and
 * whether it is drained.
 */
export function summarizeNodeState({ state, problems, isDrained }: NodeRow): string {
  if (state !== 'alive') return state
  if (problems.length > 0) return 'troubled'
  return isDrained ? 'drained' : state
}

/** Returns the nodes whose address, name, zone, version, dataplane or state contains `text`. */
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
