import type { VNode } from 'preact'
import type { NodeRow, NodesView } from '../../src/model/cluster-view.ts'
import {
  formatCountWithNoun,
  formatNumber,
  UNKNOWN_VALUE_PLACEHOLDER,
} from '../components/format.ts'
import { EntryHostsCard } from '../components/ingress.tsx'
import { NodeLink, SinceTimestampLabel, StatusBadge } from '../components/inline.tsx'
import { LoadingOrErrorPlaceholder, PageHeading } from '../components/layout.tsx'
import { filterNodes, summarizeNodeState } from '../components/node-state.ts'
import type { TableColumn } from '../components/table.tsx'
import { TableFilterInput, VirtualTable } from '../components/virtual-table.tsx'
import { useLiveApiResource } from '../state/live.ts'
import { getRouteParameter } from '../state/route.ts'

const NODE_COLUMNS: readonly TableColumn<NodeRow>[] = [
  {
    title: 'Node',
    cell: ({ host, isSelf }) => (
      <>
        <NodeLink host={host} /> {isSelf && <span class="tag">this node</span>}
      </>
    ),
  },
  {
    title: 'State',
    class: 'short',
    cell: (node) => <StatusBadge word={summarizeNodeState(node)} />,
  },
  {
    title: 'Details',
    class: 'tablet',
    cell: ({ sinceMs, problems }) => (
      <>
        <SinceTimestampLabel atMs={sinceMs} /> {problems.map(({ message }) => message).join('; ')}
      </>
    ),
  },
  {
    title: 'Hostname',
    class: 'desktop',
    cell: ({ hostname }) => hostname ?? UNKNOWN_VALUE_PLACEHOLDER,
  },
  { title: 'Zone', class: 'short tablet', cell: ({ zone }) => zone ?? UNKNOWN_VALUE_PLACEHOLDER },
  {
    title: 'Dataplane',
    class: 'short desktop',
    cell: ({ dataplane }) => dataplane ?? UNKNOWN_VALUE_PLACEHOLDER,
  },
  {
    title: 'Version',
    class: 'medium desktop',
    cell: ({ version }) => version ?? UNKNOWN_VALUE_PLACEHOLDER,
  },
  { title: 'Backends', class: 'number', cell: ({ backends }) => formatNumber(backends) },
]

/** The page that lists all nodes, starting with those that have problems. */
export function NodesPage(): VNode {
  const result = useLiveApiResource<NodesView>('cluster/nodes')
  const q = getRouteParameter('q')
  const nodes = result.value && filterNodes(result.value.nodes, q)
  return (
    <>
      <PageHeading title="Nodes" command="nodes list">
        {nodes && formatCountWithNoun(nodes.length, q === '' ? 'node' : 'matching node')}
      </PageHeading>
      <EntryHostsCard />
      <TableFilterInput label="Filter by address, name, zone, version or state" />
      {nodes ? (
        <VirtualTable label="Nodes" columns={NODE_COLUMNS} rows={nodes} />
      ) : (
        <LoadingOrErrorPlaceholder result={result} />
      )}
    </>
  )
}
