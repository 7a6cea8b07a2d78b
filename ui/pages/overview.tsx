import type { VNode } from 'preact'
import type {
  OverviewView,
  ServiceRow,
  ServicesView,
  Traffic,
} from '../../src/model/cluster-view.ts'
import { Causes } from '../parts/causes.tsx'
import { Charts } from '../parts/charts.tsx'
import { SERVICE, TRAFFIC } from '../parts/columns.tsx'
import { Drains } from '../parts/drains.tsx'
import { countText, numberText } from '../parts/format.ts'
import { Card, Command, Figure, Heading, Pending } from '../parts/layout.tsx'
import { Since, Tally } from '../parts/marks.tsx'
import { type Column, Table } from '../parts/table.tsx'
import { Timeline } from '../parts/timeline.tsx'
import { useLive } from '../state/live.ts'
import { linkTo } from '../state/route.ts'

const HURT: readonly Column<ServiceRow>[] = [
  SERVICE.name,
  SERVICE.health,
  SERVICE.backends,
  { title: 'How much', class: 'text', cell: ({ why }) => why },
  {
    title: 'Since when',
    class: 'text',
    cell: ({ sinceMs }) => (sinceMs ? <Since atMs={sinceMs} /> : 'before this daemon started'),
  },
]
const BUSIEST: readonly Column<ServicesView['services'][number]>[] = [
  SERVICE.name,
  SERVICE.health,
  TRAFFIC.requests,
  TRAFFIC.failures,
  TRAFFIC.p99,
]

/** What is hurt, since when, how much, and why. */
export function OverviewPage({ view }: { view: OverviewView }): VNode {
  const busiest = useLive<ServicesView>('cluster/services?sort=requests&limit=8')
  return (
    <>
      <Heading title={verdictOf(view)} command="status --cluster">
        <span>{view.clusterId ? `Cluster ${view.clusterId}` : 'This node stands alone'}</span>
        {!view.isComplete && (
          <span class="warning">still learning: some services may be missing</span>
        )}
      </Heading>
      <Causes causes={view.causes} />
      {view.hurt.length > 0 && (
        <Card title="Hurt services" aside={<a href={linkTo('services')}>All services</a>}>
          <Table columns={HURT} rows={view.hurt} keyOf={({ id }) => id} empty="" />
        </Card>
      )}
      <Figures view={view} traffic={busiest.value?.traffic} />
      <Charts now={busiest.value} />
      <Drains />
      <div class="pair">
        <Card title="Busiest services" aside={<Command text="top" />}>
          {busiest.value ? (
            <Table
              columns={BUSIEST}
              rows={busiest.value.services}
              keyOf={({ id }) => id}
              empty="Give a task or a container the label VIP_0=/web:80, and it appears here."
            />
          ) : (
            <Pending answer={busiest} />
          )}
        </Card>
        <Timeline events={view.events} />
      </div>
    </>
  )
}

function verdictOf({ services, nodes, causes, isComplete }: OverviewView): string {
  const { down, hurt, total } = services
  const are = (count: number, noun: string) =>
    `${countText(count, noun)} ${count === 1 ? 'is' : 'are'}`
  if (down > 0 && hurt > 0) return `${are(down, 'service')} down, ${numberText(hurt)} hurt`
  if (down > 0) return `${are(down, 'service')} down`
  if (hurt > 0) return `${are(hurt, 'service')} hurt`
  if (nodes.silent > 0) return `${are(nodes.silent, 'node')} silent`
  if (nodes.withProblems > 0) return `${are(nodes.withProblems, 'node')} in trouble`
  if (causes.length > 0) return 'The cluster needs attention'
  if (!isComplete) return 'This node is starting'
  return total === 0 ? 'No services yet' : 'All services are healthy'
}

function Figures({ view, traffic }: { view: OverviewView; traffic: Traffic | undefined }): VNode {
  const { services, backends, nodes } = view
  const { total, down, hurt } = services
  return (
    <dl class="card figures">
      <Figure label="Services" value={numberText(total)}>
        <Tally counts={{ down, hurt, healthy: total - hurt - down }} />
      </Figure>
      <Figure label="Backends" value={numberText(backends.in + backends.draining + backends.out)}>
        <Tally counts={backends} />
      </Figure>
      <Figure label="Nodes" value={numberText(nodes.total)}>
        <Tally
          counts={{
            silent: nodes.silent,
            troubled: nodes.withProblems,
            alive: nodes.total - nodes.silent,
          }}
        />
      </Figure>
      <Figure label="Open connections" value={numberText(traffic?.openConnections)}>
        {numberText(traffic?.connectionsPerSecond)} new per second
      </Figure>
    </dl>
  )
}
