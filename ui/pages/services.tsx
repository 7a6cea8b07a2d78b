import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { ServicesView } from '../../src/model/cluster-view.ts'
import { SERVICE, TRAFFIC } from '../parts/columns.tsx'
import { countText } from '../parts/format.ts'
import { Heading, Missing, Pending } from '../parts/layout.tsx'
import { Filter, LongTable } from '../parts/long-table.tsx'
import type { Column } from '../parts/table.tsx'
import { useLive } from '../state/live.ts'
import { parameter, withQuery } from '../state/route.ts'

const COLUMNS: readonly Column<ServicesView['services'][number]>[] = [
  SERVICE.name,
  SERVICE.health,
  { title: 'Why', class: 'desktop', cell: ({ why }) => <span title={why}>{why}</span> },
  SERVICE.backends,
  TRAFFIC.requests,
  TRAFFIC.failures,
  TRAFFIC.open,
  TRAFFIC.p50,
  TRAFFIC.p99,
]

/** The daemon sends three pages: the one in sight and its neighbours. */
const PAGE_ROWS = 100

/** All services. */
export function ServicesPage(): VNode {
  const [offset, setOffset] = useState(0)
  const q = parameter('q').trim()
  const sort = parameter('sort') || 'health'
  const answer = useLive<ServicesView>(
    withQuery('cluster/services', { q, sort, offset, limit: 3 * PAGE_ROWS }),
  )
  const view = answer.value
  const turnPage = (first: number) =>
    setOffset(Math.max(0, Math.floor(first / PAGE_ROWS) - 1) * PAGE_ROWS)
  return (
    <>
      <Heading title="Services" command={sort === 'requests' ? 'top' : 'vips --cluster'}>
        {view && countText(view.total, q === '' ? 'service' : 'matching service')}
      </Heading>
      <div class="row">
        <Filter label="Filter by name, VIP, backend or host" />
        <Missing nodes={view?.missing} />
      </div>
      {view ? (
        <LongTable
          label="Services"
          columns={COLUMNS}
          rows={view.services}
          offset={view.offset}
          total={view.total}
          sort={sort}
          onScroll={turnPage}
        />
      ) : (
        <Pending answer={answer} />
      )}
    </>
  )
}
