/** The tables of a service's callers and dependencies, and the columns that the map shares with them. */
import type { VNode } from 'preact'
import type {
  CallerRow,
  CallTraffic,
  DependencyRow,
  ServiceReport,
} from '../../src/model/cluster-view.ts'
import { buildPageHref } from '../state/route.ts'
import { formatNumber } from './format.ts'
import { NodeLink, ServiceLink, StatusBadge } from './inline.tsx'
import { Card } from './layout.tsx'
import { Table, type TableColumn } from './table.tsx'

/** The state and the rates of calls. */
export const CALL_COLUMNS: readonly TableColumn<CallTraffic>[] = [
  { title: 'Calls', class: 'short', cell: (row) => <StatusBadge word={describeCalls(row)} /> },
  { title: 'Attempts/s', class: 'number', cell: (row) => formatNumber(row.attemptsPerSecond) },
  {
    title: 'Failures/s',
    class: 'number',
    cell: ({ failuresPerSecond: rate }) => (
      <span class={rate ? 'critical' : 'muted'}>{formatNumber(rate)}</span>
    ),
  },
  { title: 'Total', class: 'number', cell: ({ attempts }) => formatNumber(attempts) },
]

/** Calls are `idle` if the last interval had no new connection. */
export function describeCalls(traffic: CallTraffic): 'failing' | 'ok' | 'idle' {
  if (traffic.isFailing) return 'failing'
  return traffic.attemptsPerSecond > 0 ? 'ok' : 'idle'
}

const CALLER_COLUMNS: readonly TableColumn<CallerRow>[] = [
  {
    title: 'Caller',
    cell: ({ name, kind, task = kind }) => (
      <>
        {name}
        <small title={task}>{task}</small>
      </>
    ),
  },
  ...CALL_COLUMNS,
  { title: 'Host', cell: ({ host }) => <NodeLink host={host} /> },
]

const DEPENDENCY_COLUMNS: readonly TableColumn<DependencyRow>[] = [
  { title: 'Service', cell: ({ service }) => <ServiceLink id={service} /> },
  ...CALL_COLUMNS,
  { title: 'Health', cell: ({ health = 'removed' }) => <StatusBadge word={health} /> },
]

/** Shows who calls a service, and which services its backends call. */
export function CallerAndDependencyCards({ view }: { view: ServiceReport }): VNode {
  const map = <a href={buildPageHref('map', { name: view.service.id })}>Show on the map</a>
  return (
    <>
      <Card title="Callers" aside={map}>
        <Table
          columns={CALLER_COLUMNS}
          rows={view.callers}
          keyOf={({ host, kind, name, task }) => [host, kind, name, task].join()}
          empty="No client has connected in the last hour."
        />
      </Card>
      <Card title="Dependencies">
        <Table
          columns={DEPENDENCY_COLUMNS}
          rows={view.dependencies}
          keyOf={({ service }) => service}
          empty="No backend has connected to a service in the last hour."
        />
      </Card>
    </>
  )
}
