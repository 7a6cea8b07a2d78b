import type { VNode } from 'preact'
import { type BackendRow, BYPASS_HINT, type ServiceReport } from '../../src/model/cluster-view.ts'
import { CallerAndDependencyCards } from '../components/calls.tsx'
import { RootCauseList } from '../components/causes.tsx'
import { TrafficCharts } from '../components/charts.tsx'
import { TRAFFIC_COLUMNS } from '../components/columns.tsx'
import { DrainButton, DrainingBackendsAndHostsCard } from '../components/drains.tsx'
import { quoteShellArgument } from '../components/format.ts'
import { PublicationsCard } from '../components/ingress.tsx'
import {
  CountsByStateLabel,
  NodeLink,
  SinceTimestampLabel,
  StatusBadge,
} from '../components/inline.tsx'
import {
  Card,
  CopyableCliCommand,
  LoadingOrErrorPlaceholder,
  PageHeading,
} from '../components/layout.tsx'
import { Table, type TableColumn } from '../components/table.tsx'
import { EventTimeline } from '../components/timeline.tsx'
import { useLiveApiResource } from '../state/live.ts'
import { buildPageHref } from '../state/route.ts'

const HOST_COLUMN: TableColumn<ServiceReport['clients'][number]> = {
  title: 'Host',
  cell: ({ host, zone }) => (
    <>
      <NodeLink host={host} />
      {zone && <small>zone {zone}</small>}
    </>
  ),
}

const BACKEND_COLUMNS: readonly TableColumn<BackendRow>[] = [
  {
    title: 'Backend',
    cell: ({ address, task }) => (
      <>
        {address}
        <small title={task}>{task}</small>
      </>
    ),
  },
  { title: 'State', class: 'short', cell: ({ state }) => <StatusBadge word={state} /> },
  {
    title: 'Reason',
    class: 'text',
    cell: ({ reason, sinceMs }) => (
      <>
        {reason}
        <small>
          <SinceTimestampLabel atMs={sinceMs} />
        </small>
      </>
    ),
  },
  HOST_COLUMN,
  ...Object.values(TRAFFIC_COLUMNS),
  {
    title: 'Action',
    class: 'action',
    cell: ({ address, host, drained }) => (
      <DrainButton
        target={drained === 'host' ? host : address}
        isDrained={drained !== undefined}
        isHost={drained === 'host'}
      />
    ),
  },
]

const STATE_ORDER = ['inactive', 'draining', 'active'] as const

/** Shows one service with its traffic, its backends (inactive ones first) and its clients. */
export function ServicePage({ name }: { name: string }): VNode {
  const result = useLiveApiResource<ServiceReport>(
    `cluster/services/show?name=${encodeURIComponent(name)}`,
  )
  const command = `services show ${quoteShellArgument(name)}`
  const view = result.value
  if (view === undefined)
    return (
      <>
        <PageHeading title={name} command={command} />
        <LoadingOrErrorPlaceholder result={result} />
      </>
    )
  const { service, backends } = view
  const state = (
    <>
      <StatusBadge word={service.health} />
      {service.reason}
      <SinceTimestampLabel atMs={service.sinceMs} />
    </>
  )
  const isFailing = service.health !== 'healthy' || view.callers.some((each) => each.isFailing)
  const sortedBackends = STATE_ORDER.flatMap((word) =>
    backends.filter(({ state }) => state === word),
  )
  return (
    <>
      <PageHeading title={service.id} command={command} state={state}>
        {view.name && <a href={buildPageHref('names', { name: view.name })}>{view.name}</a>}
        {[...view.addresses, view.options].map((fact) => fact && <span key={fact}>{fact}</span>)}
      </PageHeading>
      {isFailing && (
        <p class="row">
          Find out why clients fail:
          <CopyableCliCommand text={`connect ${quoteShellArgument(service.id)}`} />
        </p>
      )}
      <RootCauseList causes={view.causes} />
      {view.bypasses.length > 0 && <p>{[...view.bypasses, BYPASS_HINT].join(' ')}</p>}
      <TrafficCharts name={service.id} now={view} />
      <DrainingBackendsAndHostsCard
        targets={backends.flatMap(({ address, host }) => [address, host])}
      />
      <Card title="Backends" aside={<CountsByStateLabel counts={service.backends} />}>
        <Table
          columns={BACKEND_COLUMNS}
          rows={sortedBackends}
          keyOf={({ address }) => address}
          empty="This service has no backends."
        />
      </Card>
      <PublicationsCard rows={view.published} />
      <CallerAndDependencyCards view={view} />
      <div class="pair">
        <Card title="Client hosts">
          <Table
            columns={[HOST_COLUMN, ...Object.values(TRAFFIC_COLUMNS)]}
            rows={view.clients}
            keyOf={({ host }) => host}
            empty="No host reports that it uses this service."
          />
        </Card>
        <EventTimeline events={view.events} about={service.id} />
      </div>
    </>
  )
}
