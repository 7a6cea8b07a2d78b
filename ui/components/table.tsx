import type { ComponentChildren, VNode } from 'preact'
import { useState } from 'preact/hooks'
import { formatNumber } from './format.ts'

/** Defines a table column: its header and how to render a row's cell. */
export interface TableColumn<Row> {
  readonly title: string
  readonly cell: (row: Row) => ComponentChildren
  /** CSS classes for width and visibility, described in `styles/tables.css`. */
  readonly class?: string
  /**
   * The sort key of this column. Clicking the column's header puts it into the URL as
   * `?sort=<key>`. A column without a key is not sortable.
   */
  readonly sort?: string
}

/**
 * Renders one `<td>` per column for a table row. On narrow screens, CSS shows each cell's
 * `data-title` attribute in place of the column header.
 */
export function renderTableRowCells<Row>(columns: readonly TableColumn<Row>[], row: Row): VNode[] {
  return columns.map((column) => (
    <td key={column.title} class={column.class} data-title={column.title}>
      {column.cell(row)}
    </td>
  ))
}

const MORE_ROWS = 100

/**
 * A table that initially shows 12 rows, with a "Show more" button for the rest. On narrow screens,
 * each row is laid out vertically.
 */
export function Table<Row>(props: {
  columns: readonly TableColumn<Row>[]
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
            <tr key={keyOf(row)}>{renderTableRowCells(columns, row)}</tr>
          ))}
        </tbody>
      </table>
      <ShowMoreButton count={rows.length - limit} onClick={() => setLimit(limit + MORE_ROWS)} />
    </div>
  )
}

/**
 * The "show more" button below a list with `count` hidden items. Renders nothing if there are none.
 */
export function ShowMoreButton({
  count,
  onClick,
}: {
  count: number
  onClick: () => void
}): VNode | null {
  if (count <= 0) return null
  return (
    <button type="button" class="more" onClick={onClick}>
      Show more ({formatNumber(count)})
    </button>
  )
}
