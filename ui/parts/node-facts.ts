import type { NodeRow } from '../../src/model/cluster-view.ts'

/** The one word that matters most about a node, e.g. `silent`. */
export function nodeState({ state, problems, isDrained }: NodeRow): string {
  if (state === 'left') return state
  if (state !== 'alive') return 'silent'
  if (problems.length > 0) return 'troubled'
  return isDrained ? 'drained' : state
}

/** The nodes that have the text in their address, name, zone, version, plane or state. */
export function matchingNodes(nodes: readonly NodeRow[], text: string): readonly NodeRow[] {
  const wanted = text.trim().toLowerCase()
  return nodes.filter((node) => {
    const words = [node.host, node.hostname, node.zone, node.version, node.plane, nodeState(node)]
    return words.join(' ').toLowerCase().includes(wanted)
  })
}
