import type { VNode } from 'preact'
import type {
  OverviewView,
  ServiceRow,
  ServicesView,
  TrafficStats,
} from '../../src/model/cluster-view.ts'
import { RootCauseList } from '../components/causes.tsx'
import { TrafficCharts } from '../components/charts.tsx'
import { SERVICE_COLUMNS, TRAFFIC_COLUMNS } from '../components/columns.tsx'
import { DrainingBackendsAndHostsCard } from '../components/drains.tsx'
import { formatNumber } from '../components/format.ts'
import { CountsByStateLabel, SinceTimestampLabel } from '../components/inline.tsx'
import {
  Card,
  CopyableCliCommand,
  LabelledValue,
  LoadingOrErrorPlaceholder,
  PageHeading,
} from '../components/layout.tsx'
import { Table, type TableColumn } from '../components/table.tsx'
import { EventTimeline } from '../components/timeline.tsx'
import { useLiveApiResource } from '../state/live.ts'
import { buildPageHref } from '../state/route.ts'

const DEGRADED_COLUMNS: readonly TableColumn<ServiceRow>[] = [
  SERVICE_COLUMNS.name,
  SERVICE_COLUMNS.health,
  SERVICE_COLUMNS.backends,
  { title: 'How much', class: 'text', cell: ({ reason }) => reason },
  {
    title: 'Since when',
    class: 'text',
    cell: ({ sinceMs }) =>
      sinceMs ? <SinceTimestampLabel atMs={sinceMs} /> : 'before this daemon started',
  },
]
const BUSIEST_COLUMNS: readonly TableColumn<ServicesView['services'][number]>[] = [
  SERVICE_COLUMNS.name,
  SERVICE_COLUMNS.health,
  TRAFFIC_COLUMNS.requests,
  TRAFFIC_COLUMNS.failures,
  TRAFFIC_COLUMNS.p99,
]

/** The landing page: degraded services and their likely causes, then the cluster's traffic. */
export function OverviewPage({ view }: { view: OverviewView }): VNode {
  const busiest = useLiveApiResource<ServicesView>('cluster/services?sort=attempts&limit=8')
  return (
    <>
      <PageHeading title={view.verdict.headline} command="status --cluster">
        <span>{view.clusterId ? `Cluster ${view.clusterId}` : 'Standalone node'}</span>
        {!view.isComplete && (
          <span class="warning">still syncing: some services may be missing</span>
        )}
      </PageHeading>
      <RootCauseList causes={view.causes} />
      {view.degraded.length > 0 && (
        <Card
          title="Degraded services"
          aside={<a href={buildPageHref('services')}>All services</a>}
        >
          <Table columns={DEGRADED_COLUMNS} rows={view.degraded} keyOf={({ id }) => id} empty="" />
        </Card>
      )}
      <ClusterStats view={view} traffic={busiest.value?.traffic} />
      <TrafficCharts now={busiest.value} />
      <DrainingBackendsAndHostsCard />
      <div class="pair">
        <Card title="Busiest services" aside={<CopyableCliCommand text="top" />}>
          {busiest.value ? (
            <Table
              columns={BUSIEST_COLUMNS}
              rows={busiest.value.services}
              keyOf={({ id }) => id}
              empty="Give a task or a container the label VIP_0=/web:80, and it appears here."
            />
          ) : (
            <LoadingOrErrorPlaceholder result={busiest} />
          )}
        </Card>
        <EventTimeline events={view.events} />
      </div>
    </>
  )
}

function ClusterStats({
  view,
  traffic,
}: {
  view: OverviewView
  traffic: TrafficStats | undefined
}): VNode {
  const { services, backends, nodes } = view
  const { total, down, degraded } = services
  return (
    <dl class="card figures">
      <LabelledValue label="Services" value={formatNumber(total)}>
        <CountsByStateLabel counts={{ down, degraded, healthy: total - degraded - down }} />
      </LabelledValue>
      <LabelledValue
        label="Backends"
        value={formatNumber(backends.active + backends.draining + backends.inactive)}
      >
        <CountsByStateLabel counts={backends} />
      </LabelledValue>
      <LabelledValue label="Nodes" value={formatNumber(nodes.total)}>
        <CountsByStateLabel
          counts={{
            unreachable: nodes.unreachable,
            troubled: nodes.withProblems,
            alive: nodes.total - nodes.unreachable,
          }}
        />
      </LabelledValue>
      <LabelledValue label="Open connections" value={formatNumber(traffic?.openConnections)}>
        {formatNumber(traffic?.connectionsPerSecond)} new per second
      </LabelledValue>
    </dl>
  )
}
