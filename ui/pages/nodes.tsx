import type { VNode } from 'preact'
import type { ClusterNodesView, NodeRow } from '../../src/model/cluster-view.ts'
import { countText, numberText, UNKNOWN } from '../parts/format.ts'
import { Heading, Pending } from '../parts/layout.tsx'
import { Filter, LongTable } from '../parts/long-table.tsx'
import { NodeLink, Since, State } from '../parts/marks.tsx'
import { matchingNodes, nodeState } from '../parts/node-facts.ts'
import type { Column } from '../parts/table.tsx'
import { useLive } from '../state/live.ts'
import { parameter } from '../state/route.ts'

const COLUMNS: readonly Column<NodeRow>[] = [
  {
    title: 'Node',
    cell: ({ host, isSelf }) => (
      <>
        <NodeLink host={host} /> {isSelf && <span class="tag">this node</span>}
      </>
    ),
  },
  { title: 'State', class: 'short', cell: (node) => <State word={nodeState(node)} /> },
  {
    title: 'Details',
    class: 'tablet',
    cell: ({ sinceMs, problems }) => (
      <>
        <Since atMs={sinceMs} /> {problems.map(({ message }) => message).join('; ')}
      </>
    ),
  },
  { title: 'Hostname', class: 'desktop', cell: ({ hostname }) => hostname ?? UNKNOWN },
  { title: 'Zone', class: 'short tablet', cell: ({ zone }) => zone ?? UNKNOWN },
  { title: 'Plane', class: 'short desktop', cell: ({ plane }) => plane ?? UNKNOWN },
  { title: 'Version', class: 'medium desktop', cell: ({ version }) => version ?? UNKNOWN },
  { title: 'Backends', class: 'number', cell: ({ backends }) => numberText(backends) },
]

/** All nodes, trouble first. */
export function NodesPage(): VNode {
  const answer = useLive<ClusterNodesView>('cluster/nodes')
  const q = parameter('q')
  const nodes = answer.value && matchingNodes(answer.value.nodes, q)
  return (
    <>
      <Heading title="Nodes" command="nodes --cluster">
        {nodes && countText(nodes.length, q === '' ? 'node' : 'matching node')}
      </Heading>
      <Filter label="Filter by address, name, zone, version or state" />
      {nodes ? (
        <LongTable label="Nodes" columns={COLUMNS} rows={nodes} />
      ) : (
        <Pending answer={answer} />
      )}
    </>
  )
}
