import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { ServicesView } from '../../src/model/cluster-view.ts'
import { SERVICE_COLUMNS, TRAFFIC_COLUMNS } from '../components/columns.tsx'
import { formatCountWithNoun } from '../components/format.ts'
import {
  LoadingOrErrorPlaceholder,
  NodesNotReportingWarning,
  PageHeading,
} from '../components/layout.tsx'
import type { TableColumn } from '../components/table.tsx'
import { TableFilterInput, VirtualTable } from '../components/virtual-table.tsx'
import { useLiveApiResource } from '../state/live.ts'
import { getRouteParameter, withQuery } from '../state/route.ts'

const COLUMNS: readonly TableColumn<ServicesView['services'][number]>[] = [
  SERVICE_COLUMNS.name,
  SERVICE_COLUMNS.health,
  { title: 'Reason', class: 'desktop', cell: ({ reason }) => <span title={reason}>{reason}</span> },
  SERVICE_COLUMNS.backends,
  TRAFFIC_COLUMNS.requests,
  TRAFFIC_COLUMNS.failures,
  TRAFFIC_COLUMNS.open,
  TRAFFIC_COLUMNS.p50,
  TRAFFIC_COLUMNS.p99,
]

/**
 * The service list is loaded from the API in pages of this many rows. Each request fetches the
 * visible page and the pages before and after it.
 */
const PAGE_ROWS = 100

/** Lists all services. The daemon filters, sorts and paginates the list. */
export function ServicesPage(): VNode {
  const [offset, setOffset] = useState(0)
  const q = getRouteParameter('q').trim()
  const sort = getRouteParameter('sort') || 'health'
  const result = useLiveApiResource<ServicesView>(
    withQuery('cluster/services', { q, sort, offset, limit: 3 * PAGE_ROWS }),
  )
  const view = result.value
  const turnPage = (first: number) =>
    setOffset(Math.max(0, Math.floor(first / PAGE_ROWS) - 1) * PAGE_ROWS)
  return (
    <>
      <PageHeading title="Services" command={sort === 'attempts' ? 'top' : 'services list'}>
        {view && formatCountWithNoun(view.total, q === '' ? 'service' : 'matching service')}
      </PageHeading>
      <div class="row">
        <TableFilterInput label="Filter by name, VIP, backend or host" />
        <NodesNotReportingWarning nodes={view?.missing} />
      </div>
      {view ? (
        <VirtualTable
          label="Services"
          columns={COLUMNS}
          rows={view.services}
          offset={view.offset}
          total={view.total}
          sort={sort}
          onScroll={turnPage}
        />
      ) : (
        <LoadingOrErrorPlaceholder result={result} />
      )}
    </>
  )
}
