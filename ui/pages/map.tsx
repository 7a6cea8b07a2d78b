/**
 * The service map: callers on the left, the services that they call on the right, and one line per
 * pair. The daemon selects the failing and the busiest pairs, so the map stays small in any cluster.
 * Selecting a service narrows it to that service's callers and dependencies.
 */
import type { VNode } from 'preact'
import type {
  ServiceMapEdge,
  ServiceMapNode,
  ServiceMapView,
} from '../../src/model/cluster-view.ts'
import { CALL_COLUMNS, describeCalls } from '../components/calls.tsx'
import { formatCountWithNoun, formatNumber, quoteShellArgument } from '../components/format.ts'
import { ServiceLink } from '../components/inline.tsx'
import {
  Card,
  LoadingOrErrorPlaceholder,
  NodesNotReportingWarning,
  PageHeading,
} from '../components/layout.tsx'
import { Table, type TableColumn } from '../components/table.tsx'
import { useLiveApiResource } from '../state/live.ts'
import { buildPageHref, getRouteParameter, withQuery } from '../state/route.ts'

const MAX_EDGES = 40

/** Shows who calls whom in the cluster, or around the service in the URL parameter `name`. */
export function MapPage(): VNode {
  const name = getRouteParameter('name')
  const result = useLiveApiResource<ServiceMapView>(
    withQuery('cluster/map', { name, limit: MAX_EDGES }),
  )
  const view = result.value
  return (
    <>
      <PageHeading
        title={name ? `Map of ${name}` : 'Service map'}
        command={name ? `services show ${quoteShellArgument(name)}` : 'services list'}
      >
        {view && <span>{formatSummary(view)}</span>}
        {name && <a href={buildPageHref('service', { name })}>Details of the service</a>}
        {name && <a href={buildPageHref('map')}>Whole cluster</a>}
      </PageHeading>
      <NodesNotReportingWarning nodes={view?.missing} />
      {view ? <MapCards view={view} /> : <LoadingOrErrorPlaceholder result={result} />}
    </>
  )
}

function formatSummary({ total, failing, edges }: ServiceMapView): string {
  const shown = edges.length < total ? `; showing ${edges.length}, failing ones first` : ''
  return `${formatCountWithNoun(total, 'pair')} of caller and service, ${formatNumber(failing)} failing${shown}`
}

function MapCards({ view: { nodes, edges } }: { view: ServiceMapView }): VNode {
  const nameOf = (id: string) => nodes.find((node) => node.id === id)?.name ?? id
  const columns: readonly TableColumn<ServiceMapEdge>[] = [
    {
      title: 'Caller and service',
      cell: ({ from, to }) => (
        <>
          {nameOf(from)} → <ServiceLink id={nameOf(to)} />
        </>
      ),
    },
    ...CALL_COLUMNS,
  ]
  const legend = <span class="muted">Dashed with ✕: failing. Dotted: idle.</span>
  return (
    <>
      {edges.length > 0 && (
        <Card title="Who calls whom" aside={legend}>
          <Graph nodes={nodes} edges={edges} />
        </Card>
      )}
      <Card title="Calls">
        <Table
          columns={columns}
          rows={edges}
          keyOf={({ from, to }) => `${from} ${to}`}
          empty="No client has connected to a service in the last hour."
        />
      </Card>
    </>
  )
}

/** One unit of the drawing's height is one row of the lists beside it. */
function Graph({ nodes, edges }: Pick<ServiceMapView, 'nodes' | 'edges'>): VNode {
  const failing = edges.filter(({ isFailing }) => isFailing)
  const [callers = [], services = []] = (['from', 'to'] as const).map((end) => {
    const listed = nodes.filter(({ id }) => edges.some((edge) => edge[end] === id))
    const rows = listed.map((node) => {
      return { node, isFailing: failing.some((edge) => edge[end] === node.id) }
    })
    return rows.sort(
      (left, right) =>
        Number(right.isFailing) - Number(left.isFailing) ||
        left.node.id.localeCompare(right.node.id),
    )
  })
  const height = Math.max(callers.length, services.length)
  const centreOf = (rows: readonly GraphRow[], id: string) =>
    (height - rows.length + 1) / 2 + rows.findIndex(({ node }) => node.id === id)
  return (
    <div class="graph">
      <GraphColumn label="Callers" rows={callers} />
      <div>
        <svg viewBox={`0 0 2 ${height}`} preserveAspectRatio="none" aria-hidden="true">
          {edges.toReversed().map((edge) => {
            const [start, end] = [centreOf(callers, edge.from), centreOf(services, edge.to)]
            const curve = `M0 ${start}C1 ${start} 1 ${end} 2 ${end}`
            return <path key={`${edge.from} ${edge.to}`} class={describeCalls(edge)} d={curve} />
          })}
        </svg>
      </div>
      <GraphColumn label="Called services" rows={services} />
    </div>
  )
}

interface GraphRow {
  readonly node: ServiceMapNode
  /** True if a failing edge ends at the node on this side. */
  readonly isFailing: boolean
}

function GraphColumn({ label, rows }: { label: string; rows: readonly GraphRow[] }): VNode {
  return (
    <ul aria-label={label}>
      {rows.map(({ node: { id, kind, name, health = 'removed' }, isFailing }) => (
        <li key={id} class={isFailing ? 'failing' : undefined} title={name}>
          {kind === 'service' ? <a href={buildPageHref('map', { name })}>{name}</a> : <p>{name}</p>}
          <small>
            {isFailing && <span class="critical">✕ calls fail · </span>}
            {kind === 'service' ? health : kind}
          </small>
        </li>
      ))}
    </ul>
  )
}
