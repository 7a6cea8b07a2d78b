/** Tables of any length: only the rows in sight exist. Filter and order are parameters of the address. */
import { signal } from '@preact/signals'
import type { VNode } from 'preact'
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks'
import { parameter, setParameters } from '../state/route.ts'
import { type Column, cellsOf } from './table.tsx'

/** As in `styles/tables.css`. */
const ROW_PX = 38
/** Rows above and below those in sight. Rows change in steps of as many, so most frames draw nothing new. */
const SPARE_ROWS = 8

const windowPx = signal(innerHeight)
addEventListener('resize', () => {
  windowPx.value = innerHeight
})

/** `rows` are those from `offset` on; `onScroll` gets the index of the first row that is wanted. */
export function LongTable<Row>(props: {
  label: string
  columns: readonly Column<Row>[]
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
  }, [sort, parameter('q')])
  const onScroll = () => {
    const steps = Math.round((box.current?.scrollTop ?? 0) / ROW_PX / SPARE_ROWS)
    const index = Math.max(0, steps - 1) * SPARE_ROWS
    setScrolled(index)
    props.onScroll?.(index)
  }
  const length = Math.min(total, Math.ceil(windowPx.value / ROW_PX) + 2 * SPARE_ROWS)
  const first = Math.min(scrolled, total - length)
  const indexes = Array.from({ length }, (_, index) => first + index)
  return (
    <section class="card long-table" aria-label={props.label} ref={box} onScroll={onScroll}>
      <div style={{ height: `${(total + 1) * ROW_PX}px`, paddingTop: `${first * ROW_PX}px` }}>
        <table aria-rowcount={total + 1}>
          <thead>
            <tr aria-rowindex={1}>{columns.map((column) => headOf(column, sort))}</tr>
          </thead>
          <tbody>
            {indexes.map((index) => (
              <Line key={index} index={index} columns={columns} row={rows[index - offset]} />
            ))}
          </tbody>
        </table>
      </div>
      {total === 0 && (
        <p class="empty">
          {parameter('q') ? 'Nothing matches the filter.' : 'There are none yet.'}
        </p>
      )}
    </section>
  )
}

/** Not rendered again while it scrolls. Without a `row`, that is still on its way. */
function Line<Row>(props: {
  index: number
  columns: readonly Column<Row>[]
  row: Row | undefined
}): VNode {
  const { index, columns, row } = props
  const cells = useMemo(() => (row ? cellsOf(columns, row) : undefined), [columns, row])
  return <tr aria-rowindex={index + 2}>{cells ?? <td class="muted">…</td>}</tr>
}

function headOf<Row>(column: Column<Row>, current: string | undefined): VNode {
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
      <button type="button" onClick={() => setParameters({ sort })}>
        {title}
      </button>
    </th>
  )
}

/** Edits the parameter `q`. */
export function Filter({ label }: { label: string }): VNode {
  return (
    <input
      type="search"
      class="filter"
      aria-label={label}
      placeholder={label}
      value={parameter('q')}
      onInput={(event) => setParameters({ q: event.currentTarget.value })}
    />
  )
}
