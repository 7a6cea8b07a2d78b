import type { ComponentChildren, VNode } from 'preact'
import { useState } from 'preact/hooks'
import { numberText } from './format.ts'

/** A column of a table. */
export interface Column<Row> {
  readonly title: string
  readonly cell: (row: Row) => ComponentChildren
  /** See `styles/tables.css`. */
  readonly class?: string
  /** The value of the parameter `sort` that orders by it. */
  readonly sort?: string
}

/** The cells of a row. */
export function cellsOf<Row>(columns: readonly Column<Row>[], row: Row): VNode[] {
  return columns.map((column) => (
    <td key={column.title} class={column.class} data-title={column.title}>
      {column.cell(row)}
    </td>
  ))
}

const MORE_ROWS = 100

/** A table that shows its first rows, and more on request. On a phone each row is a block. */
export function Table<Row>(props: {
  columns: readonly Column<Row>[]
  rows: readonly Row[]
  keyOf: (row: Row) => string
  empty: string
}): VNode {
  const { columns, rows, keyOf } = props
  const [limit, setLimit] = useState(12)
  if (rows.length === 0) return <p class="empty">{props.empty}</p>
  return (
    <div class="table">
      <table>
        <thead>
          <tr>
            {columns.map((column) => (
              <th key={column.title} class={column.class}>
                {column.title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.slice(0, limit).map((row) => (
            <tr key={keyOf(row)}>{cellsOf(columns, row)}</tr>
          ))}
        </tbody>
      </table>
      <More count={rows.length - limit} onClick={() => setLimit(limit + MORE_ROWS)} />
    </div>
  )
}

/** Ends a list of which `count` entries are not shown. */
export function More({ count, onClick }: { count: number; onClick: () => void }): VNode | null {
  if (count <= 0) return null
  return (
    <button type="button" class="more" onClick={onClick}>
      Show more ({numberText(count)})
    </button>
  )
}
