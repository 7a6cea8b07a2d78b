import type { VNode } from 'preact'
import type {
  LeasesView,
  NetworkDetails,
  NetworksView,
  NetworkView,
} from '../../src/api/routes/networks.ts'
import {
  formatNumber,
  quoteShellArgument,
  UNKNOWN_VALUE_PLACEHOLDER,
} from '../components/format.ts'
import { NodeLink, StackedBar, StatusBadge } from '../components/inline.tsx'
import {
  Card,
  CopyableCliCommand,
  ErrorNotice,
  LoadingOrErrorPlaceholder,
  PageHeading,
} from '../components/layout.tsx'
import { Table, type TableColumn } from '../components/table.tsx'
import { TableFilterInput } from '../components/virtual-table.tsx'
import { useLiveApiResource } from '../state/live.ts'
import { buildPageHref, getRouteParameter, withQuery } from '../state/route.ts'
import { TaskCard } from './tasks.tsx'

const NETWORK_COLUMNS: readonly TableColumn<NetworkView>[] = [
  {
    title: 'Subnets',
    class: 'text',
    cell: ({ subnets }) =>
      subnets.map((subnet) => subnet.replace(/\/\d+$/, ' in subnets of $&')).join(', '),
  },
  { title: 'Policy', cell: formatPolicy },
  { title: 'Nodes', class: 'number', cell: ({ nodes }) => formatNumber(nodes) },
  { title: 'Used', class: 'number', cell: ({ used }) => formatNumber(used) },
]

const SUBNET_COLUMNS: readonly TableColumn<LeasesView & LeasesView['leases'][number]>[] = [
  { title: 'Subnet', cell: ({ subnets }) => subnets.join(', ') },
  {
    title: 'Route',
    class: 'short',
    cell: ({ isProgrammed }) => <StatusBadge word={isProgrammed ? 'programmed' : 'pending'} />,
  },
  { title: 'Node', cell: ({ address, id }) => (address ? <NodeLink host={address} /> : id) },
  { title: 'VTEP', cell: ({ vtep }) => vtep ?? UNKNOWN_VALUE_PLACEHOLDER },
  {
    title: 'Used',
    class: 'medium',
    cell: ({ used, free }) => (
      <>
        <StackedBar shares={{ calm: used ?? 0, paused: free ?? 0 }} />
        {formatNumber(used)}
      </>
    ),
  },
  { title: 'Free', class: 'number', cell: ({ free }) => formatNumber(free) },
  {
    title: 'Leaked',
    class: 'number',
    cell: ({ leaked }) => <span class={leaked ? 'warning' : 'muted'}>{formatNumber(leaked)}</span>,
  },
]

/** Lists the overlay networks and, for the selected one, each node's subnets and their usage. */
export function NetworksPage(): VNode {
  const result = useLiveApiResource<NetworksView>('networks')
  const view = result.value
  const selected = getRouteParameter('name') || view?.networks[0]?.name
  const nameColumn: TableColumn<NetworkView> = {
    title: 'Network',
    cell: ({ name }) => (
      <a href={buildPageHref('networks', { name })} aria-current={name === selected}>
        {name}
      </a>
    ),
  }
  const placeholder =
    result.error?.code === 'ADMIN_NOT_FOUND' ? (
      <p class="empty">{result.error.hint}</p>
    ) : (
      <LoadingOrErrorPlaceholder result={result} />
    )
  return (
    <>
      <PageHeading title="Networks" command="networks list">
        <span>Which node has which container addresses</span>
        {view?.isComplete === false && (
          <span class="warning">as last known: the store has not responded yet</span>
        )}
      </PageHeading>
      {view?.problems.map((problem) => (
        <ErrorNotice key={problem.message} problem={problem} />
      ))}
      <Card title="Overlay networks">
        {view ? (
          <Table
            columns={[nameColumn, ...NETWORK_COLUMNS]}
            rows={view.networks}
            keyOf={({ id }) => id}
            empty="None yet. Add one with navstar networks add."
          />
        ) : (
          placeholder
        )}
      </Card>
      {selected && <NodeSubnets key={selected} name={selected} />}
      {selected && (
        <TaskCard
          key={`tasks ${selected}`}
          title={`Containers in ${selected}`}
          filter={{ network: selected }}
        />
      )}
    </>
  )
}

function formatPolicy({ isolated, allow = [] }: NetworkView): string {
  const words = [isolated ? 'isolated' : 'open', ...allow.map((other) => `allows ${other}`)]
  return words.join(', ')
}

function NodeSubnets({ name }: { name: string }): VNode {
  const result = useLiveApiResource<NetworkDetails>(withQuery('networks/show', { name }))
  const rows = result.value?.nodes
    .flatMap((node) => node.leases.map((lease) => ({ ...node, ...lease })))
    .filter(({ address, subnets }) =>
      `${address} ${subnets}`.includes(getRouteParameter('q').trim()),
    )
  const tools = (
    <div class="row">
      <TableFilterInput label="Filter by subnet or node" />
      <CopyableCliCommand text={`networks show ${quoteShellArgument(name)}`} />
    </div>
  )
  return (
    <Card title={`Addresses of ${name}`} aside={tools}>
      {rows ? (
        <Table
          columns={SUBNET_COLUMNS}
          rows={rows}
          keyOf={({ subnets }) => subnets.join()}
          empty="No subnets."
        />
      ) : (
        <LoadingOrErrorPlaceholder result={result} />
      )}
    </Card>
  )
}
