/**
 * A table with virtual scrolling: only the visible rows are in the DOM. The filter and the sort
 * order are stored in the URL parameters `q` and `sort`.
 */
import { signal } from '@preact/signals'
import type { VNode } from 'preact'
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks'
import { getRouteParameter, setRouteParameters } from '../state/route.ts'
import { renderTableRowCells, type TableColumn } from './table.tsx'

/** The height of a table row in pixels. It must match the height in `styles/tables.css`. */
const ROW_PX = 38
/**
 * The number of extra rows rendered above and below the visible ones. The rendered range also moves
 * in multiples of this number, so most scroll events need no rendering.
 */
const OVERSCAN_ROWS = 8

const windowPx = signal(innerHeight)
addEventListener('resize', () => {
  windowPx.value = innerHeight
})

/**
 * A scrollable table of `total` rows that renders only the visible ones. The caller may supply only
 * a part of the data: `rows` then starts at row number `offset`. `onScroll` reports the first
 * rendered row number, so that the caller can load that part.
 */
export function VirtualTable<Row>(props: {
  label: string
  columns: readonly TableColumn<Row>[]
  rows: readonly Row[]
  offset?: number
  total?: number
  sort?: string
  onScroll?: (first: number) => void
}): VNode {
  const { columns, rows, offset = 0, total = rows.length, sort } = props
  const box = useRef<HTMLElement>(null)
  const [scrolled, setScrolled] = useState(0)
  useLayoutEffect(() => {
    box.current?.scrollTo(0, 0)
  }, [sort, getRouteParameter('q')])
  const onScroll = () => {
    const steps = Math.round((box.current?.scrollTop ?? 0) / ROW_PX / OVERSCAN_ROWS)
    const index = Math.max(0, steps - 1) * OVERSCAN_ROWS
    setScrolled(index)
    props.onScroll?.(index)
  }
  const length = Math.min(total, Math.ceil(windowPx.value / ROW_PX) + 2 * OVERSCAN_ROWS)
  const first = Math.min(scrolled, total - length)
  const indexes = Array.from({ length }, (_, index) => first + index)
  return (
    <section class="card long-table" aria-label={props.label} ref={box} onScroll={onScroll}>
      <div style={{ height: `${(total + 1) * ROW_PX}px`, paddingTop: `${first * ROW_PX}px` }}>
        <table aria-rowcount={total + 1}>
          <thead>
            <tr aria-rowindex={1}>{columns.map((column) => renderHeader(column, sort))}</tr>
          </thead>
          <tbody>
            {indexes.map((index) => (
              <VirtualRow key={index} index={index} columns={columns} row={rows[index - offset]} />
            ))}
          </tbody>
        </table>
      </div>
      {total === 0 && (
        <p class="empty">
          {getRouteParameter('q') ? 'Nothing matches the filter.' : 'There are none yet.'}
        </p>
      )}
    </section>
  )
}

/**
 * A table row that memoizes its cells, so scrolling does not rebuild them. `row` is undefined while
 * it is loading.
 */
function VirtualRow<Row>(props: {
  index: number
  columns: readonly TableColumn<Row>[]
  row: Row | undefined
}): VNode {
  const { index, columns, row } = props
  const cells = useMemo(() => (row ? renderTableRowCells(columns, row) : undefined), [columns, row])
  return <tr aria-rowindex={index + 2}>{cells ?? <td class="muted">…</td>}</tr>
}

function renderHeader<Row>(column: TableColumn<Row>, current: string | undefined): VNode {
  const { title, sort } = column
  if (sort === undefined)
    return (
      <th key={title} class={column.class}>
        {title}
      </th>
    )
  const direction = sort === 'name' ? 'ascending' : 'descending'
  return (
    <th key={title} class={column.class} aria-sort={sort === current ? direction : undefined}>
      <button type="button" onClick={() => setRouteParameters({ sort })}>
        {title}
      </button>
    </th>
  )
}

/** A search field bound to the URL parameter `q`. */
export function TableFilterInput({ label }: { label: string }): VNode {
  return (
    <input
      type="search"
      class="filter"
      aria-label={label}
      placeholder={label}
      value={getRouteParameter('q')}
      onInput={(event) => setRouteParameters({ q: event.currentTarget.value })}
    />
  )
}
