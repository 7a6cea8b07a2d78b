/** Column definitions that several pages share. */
import type { ServiceRow, TrafficStats } from '../../src/model/cluster-view.ts'
import { formatMilliseconds, formatNumber } from './format.ts'
import { ServiceLink, StackedBar, StatusBadge } from './inline.tsx'
import type { TableColumn } from './table.tsx'

type TrafficColumn = TableColumn<{ readonly traffic: TrafficStats }>

/** Columns for any row with traffic statistics: a service, a backend or a client. */
export const TRAFFIC_COLUMNS: Readonly<
  Record<'requests' | 'failures' | 'connections' | 'open' | 'p50' | 'p99', TrafficColumn>
> = {
  requests: {
    title: 'Attempts/s',
    class: 'number',
    sort: 'attempts',
    cell: ({ traffic }) => formatNumber(traffic.attemptsPerSecond),
  },
  failures: {
    title: 'Failures/s',
    class: 'number tablet',
    sort: 'failures',
    cell: ({ traffic: { failuresPerSecond: rate } }) => (
      <span class={rate ? 'critical' : 'muted'}>{formatNumber(rate)}</span>
    ),
  },
  connections: {
    title: 'New conn./s',
    class: 'number desktop',
    cell: ({ traffic }) => formatNumber(traffic.connectionsPerSecond),
  },
  open: {
    title: 'Open',
    class: 'number desktop',
    cell: ({ traffic }) => formatNumber(traffic.openConnections),
  },
  p50: {
    title: 'p50',
    class: 'number desktop',
    cell: ({ traffic }) => formatMilliseconds(traffic.p50Ms),
  },
  p99: {
    title: 'p99',
    class: 'number tablet',
    sort: 'p99',
    cell: ({ traffic }) => formatMilliseconds(traffic.p99Ms),
  },
}

/** Columns for a service's name, health and backend counts. */
export const SERVICE_COLUMNS: Readonly<
  Record<'name' | 'health' | 'backends', TableColumn<ServiceRow>>
> = {
  name: { title: 'Service', sort: 'name', cell: ({ id }) => <ServiceLink id={id} /> },
  health: {
    title: 'Health',
    class: 'short',
    sort: 'health',
    cell: ({ health }) => <StatusBadge word={health} />,
  },
  backends: {
    title: 'Active backends',
    class: 'medium tablet',
    cell: ({ backends }) => (
      <>
        <StackedBar
          shares={{
            calm: backends.active,
            paused: backends.draining,
            critical: backends.inactive,
          }}
        />
        {backends.active}{' '}
        <span class="muted">of {backends.active + backends.draining + backends.inactive}</span>
      </>
    ),
  },
}
