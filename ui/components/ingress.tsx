import type { VNode } from 'preact'
import type { EntryHost, IngressView, Publication } from '../../src/model/ingress.ts'
import { useLiveApiResource } from '../state/live.ts'
import { NodeLink, StatusBadge } from './inline.tsx'
import { Card } from './layout.tsx'
import { Table, type TableColumn } from './table.tsx'

/** Lists the entry hosts and the holders of floating addresses. Renders nothing if there are none. */
export function EntryHostsCard(): VNode | null {
  const view = useLiveApiResource<IngressView>('cluster/ingress').value
  if (!view?.entryHosts.length) return null
  const describeFloating = ({ host }: EntryHost) =>
    view.floating.flatMap(({ address, holder, candidates }) => {
      const state = candidates.find((each) => each.host === host)?.state
      return state ? `${address} (${holder === host ? 'holder' : state})` : []
    })
  const columns: readonly TableColumn<EntryHost>[] = [
    {
      title: 'Host',
      cell: ({ host, nodeIp }) => (
        <>
          <NodeLink host={nodeIp} />
          <small>{host}</small>
        </>
      ),
    },
    { title: 'State', class: 'short', cell: ({ state }) => <StatusBadge word={state} /> },
    { title: 'Ports', cell: ({ ports }) => ports },
    { title: 'Clients', cell: ({ clients }) => clients ?? 'all' },
    { title: 'Floating addresses', class: 'text', cell: (row) => describeFloating(row).join(', ') },
  ]
  const vacant = view.floating.filter(({ holder }) => holder === undefined)
  return (
    <Card title="Entry hosts" aside={vacant.map(({ address }) => `${address} has no holder. `)}>
      <Table columns={columns} rows={view.entryHosts} keyOf={({ node }) => node} empty="" />
    </Card>
  )
}

const PUBLICATION_COLUMNS: readonly TableColumn<Publication>[] = [
  { title: 'Entry host', cell: ({ host }) => host || 'none' },
  { title: 'Addresses', class: 'text', cell: ({ endpoints }) => endpoints.join(', ') || 'none' },
  {
    title: 'Details',
    class: 'text',
    cell: ({ refusal = [], masqueraded }) =>
      [refusal, masqueraded.map(({ backend, reason }) => `${backend} is masqueraded: ${reason}`)]
        .flat()
        .join('; '),
  },
]

/** Shows where a service is published. Renders nothing unless it asks to be. */
export function PublicationsCard({ rows }: { rows: readonly Publication[] }): VNode | null {
  if (rows.length === 0) return null
  return (
    <Card title="Published">
      <Table columns={PUBLICATION_COLUMNS} rows={rows} keyOf={({ host }) => host} empty="" />
    </Card>
  )
}
