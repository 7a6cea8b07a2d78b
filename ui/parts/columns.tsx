/** Columns that several tables have. */
import type { ServiceRow, Traffic } from '../../src/model/cluster-view.ts'
import { millisecondsText, numberText } from './format.ts'
import { Bar, ServiceLink, State } from './marks.tsx'
import type { Column } from './table.tsx'

type TrafficColumn = Column<{ readonly traffic: Traffic }>

/** Of anything that has traffic. */
export const TRAFFIC: Readonly<
  Record<'requests' | 'failures' | 'connections' | 'open' | 'p50' | 'p99', TrafficColumn>
> = {
  requests: {
    title: 'Requests/s',
    class: 'number',
    sort: 'requests',
    cell: ({ traffic }) => numberText(traffic.requestsPerSecond),
  },
  failures: {
    title: 'Failures/s',
    class: 'number tablet',
    sort: 'failures',
    cell: ({ traffic: { failuresPerSecond: rate } }) => (
      <span class={rate ? 'critical' : 'muted'}>{numberText(rate)}</span>
    ),
  },
  connections: {
    title: 'New conn./s',
    class: 'number desktop',
    cell: ({ traffic }) => numberText(traffic.connectionsPerSecond),
  },
  open: {
    title: 'Open',
    class: 'number desktop',
    cell: ({ traffic }) => numberText(traffic.openConnections),
  },
  p50: {
    title: 'p50',
    class: 'number desktop',
    cell: ({ traffic }) => millisecondsText(traffic.p50Ms),
  },
  p99: {
    title: 'p99',
    class: 'number tablet',
    sort: 'p99',
    cell: ({ traffic }) => millisecondsText(traffic.p99Ms),
  },
}

/** Of services. */
export const SERVICE: Readonly<Record<'name' | 'health' | 'backends', Column<ServiceRow>>> = {
  name: { title: 'Service', sort: 'name', cell: ({ id }) => <ServiceLink id={id} /> },
  health: {
    title: 'Health',
    class: 'short',
    sort: 'health',
    cell: ({ health }) => <State word={health} />,
  },
  backends: {
    title: 'Backends in',
    class: 'medium tablet',
    cell: ({ backends }) => (
      <>
        <Bar shares={{ calm: backends.in, paused: backends.draining, critical: backends.out }} />
        {backends.in} <span class="muted">of {backends.in + backends.draining + backends.out}</span>
      </>
    ),
  },
}
