/**
 * Builds the API's responses about the cluster's services. Each response combines the services'
 * health with the traffic counters of all nodes. `model/cluster-view.ts` defines the response
 * types.
 */

import { NavstarError } from '../base/errors.ts'
import { backendHostOf } from '../model/backend.ts'
import { rateCluster } from '../model/cluster-health.ts'
import type {
  ClusterEvent,
  HistoryView,
  OverviewView,
  RootCause,
  ServiceMapView,
  ServiceReport,
  ServiceRow,
  ServicesView,
  TrafficStats,
} from '../model/cluster-view.ts'
import { formatEndpoint, formatServiceId, formatVipOptions } from '../model/vip.ts'
import type { ClusterMonitor } from './collector.ts'
import { toSortKey } from './health/assessment.ts'
import { isDaemonDown } from './health/root-cause.ts'
import { TOTAL_ID } from './service-id.ts'
import { resolveServiceName } from './service-names.ts'
import { toServiceCalls, toServiceMap } from './traffic/call-graph.ts'
import {
  estimateQuantile,
  type TrafficCounts,
  toTrafficStats,
  zeroCounts,
} from './traffic/counts.ts'
import { SAMPLE_COUNT, SAMPLE_INTERVAL_MS } from './traffic/history.ts'

const MAX_UNHEALTHY = 50
const MAX_NAMED = 20
const DEFAULT_MAP_EDGES = 50

/**
 * Builds the overview for `navstar status --cluster`: the numbers of nodes, services and backends,
 * the unhealthy services, the likely causes of failures, and recent events.
 */
export async function buildOverview(monitor: ClusterMonitor): Promise<OverviewView> {
  const { peers, inventory, l4lb } = monitor
  const { services, nodes, causes, atMs } = await monitor.assess()
  const unhealthy = services.filter(({ health }) => health !== 'healthy')
  const down = unhealthy.filter(({ health }) => health === 'down').length
  const members = nodes.filter(({ state }) => state !== 'left')
  const alive = members.filter(({ state }) => state === 'alive')
  const unmanaged = members.filter(({ state }) => state === 'unmanaged').length
  const sum = (state: keyof ServiceRow['backends']) =>
    services.reduce((count, { backends }) => count + backends[state], 0)
  const overview = {
    clusterId: peers.clusterId,
    host: inventory.hostOf(),
    isComplete: l4lb.backends.snapshot.isComplete,
    isJoined: peers.clusterId === undefined || peers.joinBlocker === undefined,
    nodes: {
      total: members.length,
      unreachable: members.length - alive.length - unmanaged,
      withProblems:
        alive.filter(({ problems }) => problems.length > 0).length +
        members.filter((node) => isDaemonDown(node, atMs)).length,
    },
    services: { total: services.length, degraded: unhealthy.length - down, down },
    backends: { active: sum('active'), draining: sum('draining'), inactive: sum('inactive') },
    causes: causes.slice(0, MAX_NAMED).map(truncateCause),
    degraded: unhealthy.slice(0, MAX_UNHEALTHY),
    events: inventory.timeline.newest(),
  }
  return { ...overview, verdict: rateCluster(overview) }
}

function truncateCause({ services, hosts, ...cause }: RootCause): RootCause {
  return { ...cause, services: services.slice(0, MAX_NAMED), hosts: hosts.slice(0, MAX_NAMED) }
}

/** The traffic figures by which the service list can be sorted, in descending order. */
const SORT_KEYS = new Map<string, (counts: TrafficCounts) => number | undefined>([
  ['attempts', ({ requests }) => requests],
  ['failures', ({ failures }) => failures],
  ['p99', (counts) => estimateQuantile(counts, 0.99)],
])

/**
 * Returns one page of the cluster's services, with their health and traffic. The URL query may
 * contain a search term `q`, a `sort` order, an `offset` and a `limit`.
 *
 * @throws NavstarError `ADMIN_REQUEST_INVALID`
 */
export async function listServices(
  monitor: ClusterMonitor,
  query: URLSearchParams,
): Promise<ServicesView> {
  const sort = query.get('sort') ?? 'health'
  const offset = Number(query.get('offset') ?? 0)
  const limit = Number(query.get('limit') ?? Number.MAX_SAFE_INTEGER)
  const sorts = ['health', 'name', ...SORT_KEYS.keys()]
  if (
    !sorts.includes(sort) ||
    ![offset, limit].every((each) => Number.isInteger(each) && each >= 0)
  ) {
    const cause = `sort is one of ${sorts.join(', ')}; offset and limit are whole numbers`
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'list services', cause })
  }
  const { totals, missing } = await monitor.queryTraffic('services', TOTAL_ID)
  const rows = await searchServices(monitor, (query.get('q') ?? '').trim().toLowerCase())
  const measure = SORT_KEYS.get(sort)
  if (sort === 'name') rows.sort((left, right) => (left.id < right.id ? -1 : 1))
  if (measure !== undefined) {
    const values = new Map([...totals].map(([id, counts]) => [id, measure(counts)]))
    rows.sort((left, right) => (values.get(right.id) ?? 0) - (values.get(left.id) ?? 0))
  }
  const none = zeroCounts(totals.get(TOTAL_ID))
  const page = rows.slice(offset, offset + limit)
  const services = page.map((row) => ({
    ...row,
    traffic: serviceTraffic(row, totals.get(row.id) ?? none),
  }))
  return {
    total: rows.length,
    offset,
    services,
    traffic: toTrafficStats(totals.get(TOTAL_ID)),
    missing,
  }
}

/** Not every dataplane counts failures, so a service that is down without any has unknown rates. */
function serviceTraffic({ health }: ServiceRow, counts: TrafficCounts = {}): TrafficStats {
  return toTrafficStats(health === 'down' && !counts.failures ? { open: counts.open } : counts)
}

async function searchServices(monitor: ClusterMonitor, word: string): Promise<ServiceRow[]> {
  const assessment = await monitor.assess()
  const isAddress = /^[\d.:]{7,}$|:.*:/.test(word)
  if (!isAddress) return assessment.services.filter(({ id }) => id.includes(withoutZone(word)))
  const served = findIdsByAddress(monitor, word)
  const hasBackend = (id: string) =>
    assessment.recordsOf(id).some((each) => backendHostOf(each) === word || isAt(each, word))
  return assessment.services.filter(
    ({ id }) => id.includes(word) || served.has(id) || hasBackend(id),
  )
}

function isAt(endpoint: Parameters<typeof formatEndpoint>[0], word: string): boolean {
  return (
    word.includes(endpoint.address) && [endpoint.address, formatEndpoint(endpoint)].includes(word)
  )
}

function findIdsByAddress({ l4lb }: ClusterMonitor, address: string): Set<string> {
  const services = [...l4lb.services.snapshot.rows.values()]
  return new Set(services.filter((each) => isAt(each, address)).map(formatServiceId))
}

/** Shortens `web.marathon.l4lb.thisdcos.directory:80` to `web.marathon:80`. */
function withoutZone(name: string): string {
  return name.replace(/\.l4lb\.[a-z.]*/, '')
}

/**
 * Finds a service by its id, or by a name or address that matches only one service.
 *
 * @throws NavstarError `VIP_UNKNOWN`
 */
async function findService(monitor: ClusterMonitor, text: string): Promise<ServiceRow> {
  const { services } = await monitor.assess()
  const ids = services.map(({ id }) => id)
  const findIdsAt = (address: string) => findIdsByAddress(monitor, address)
  return services[ids.indexOf(resolveServiceName(text, { ids, findIdsAt }))] as ServiceRow
}

/**
 * Returns the details of one service: its backends, client nodes, traffic and recent events, and
 * the likely causes of any failures.
 *
 * @param zone the DNS zone of named VIPs
 * @throws NavstarError `VIP_UNKNOWN`
 */
export async function describeService(
  monitor: ClusterMonitor,
  name: string,
  zone: string,
): Promise<Omit<ServiceReport, 'published'>> {
  const { inventory, l4lb } = monitor
  const { id } = await findService(monitor, name)
  const [{ totals, missing }, calls] = await Promise.all([
    monitor.queryTraffic('service', id),
    monitor.queryTraffic('callers', id),
  ])
  const assessment = await monitor.assess()
  const vip = assessment.recordsOf(id)[0]?.vip
  const served = [...l4lb.services.snapshot.rows.values()].filter(
    (each) =>
      !each.aliasOf && id.includes(each.name ?? each.address) && formatServiceId(each) === id,
  )
  const backends = assessment.backendsOf(id).map((backend) => {
    const { address, host, zone, task, state, reason, sinceMs, drained } = backend
    const traffic = toTrafficStats(totals.get(address) ?? zeroCounts(totals.get(TOTAL_ID)))
    return { address, host, zone, task, state, reason, sinceMs, drained, traffic }
  })
  const orderOf = (row: (typeof backends)[number]) =>
    `${row.state === 'inactive' ? 0 : 1} ${toSortKey(row.address)}`
  const clients = assessment.nodes.filter((node) => totals.has(node.id))
  const addresses = new Set(backends.flatMap(({ address, host }) => [address, host]))
  const service = await findService(monitor, id)
  const tasks = new Set([...backends.map(({ task }) => task), ...(service.lastTasks ?? [])])
  const isRelated = ({ service: own, task, backend, host = '' }: ClusterEvent) => {
    if (task !== undefined) return tasks.has(task)
    return own === undefined ? addresses.has(backend ?? host) : own === id
  }
  return {
    service,
    name: vip?.kind === 'named' ? `${vip.name}.${zone}` : undefined,
    addresses: served.map(formatEndpoint).sort(),
    options: formatVipOptions(served[0]?.options),
    traffic: serviceTraffic(service, totals.get(TOTAL_ID)),
    backends: backends.sort((left, right) => (orderOf(left) < orderOf(right) ? -1 : 1)),
    clients: clients.map(({ id, host, zone }) => ({
      host,
      zone,
      traffic: toTrafficStats(totals.get(id)),
    })),
    ...toServiceCalls(calls.totals, service, assessment.services),
    causes: assessment.causes.filter(({ services }) => services.includes(id)).map(truncateCause),
    bypasses: inventory.listBypasses(assessment.recordsOf(id)),
    events: inventory.timeline.newest(isRelated),
    missing,
  }
}

/**
 * Returns who calls whom. The URL query may contain a `limit` on the number of edges, and the `name`
 * of a service whose callers and dependencies are wanted.
 *
 * @throws NavstarError `VIP_UNKNOWN`, `ADMIN_REQUEST_INVALID`
 */
export async function buildServiceMap(
  monitor: ClusterMonitor,
  query: URLSearchParams,
): Promise<ServiceMapView> {
  const [name, limit] = [query.get('name'), Number(query.get('limit') ?? DEFAULT_MAP_EDGES)]
  if (!Number.isInteger(limit) || limit < 0) {
    const cause = 'limit is a whole number'
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'build the service map', cause })
  }
  const id = name ? (await findService(monitor, name)).id : ''
  const { totals, missing } = await monitor.queryTraffic('map', id)
  return { ...toServiceMap(totals, (await monitor.assess()).services, limit), missing }
}

/**
 * Returns the last hour of traffic for a service, or for all services if the name is empty.
 *
 * @throws NavstarError `VIP_UNKNOWN`
 */
export async function queryHistory(monitor: ClusterMonitor, name: string): Promise<HistoryView> {
  const id = name === TOTAL_ID ? TOTAL_ID : (await findService(monitor, name)).id
  const { totals, missing, atMs } = await monitor.queryTraffic('history', id)
  const steps = Array.from({ length: SAMPLE_COUNT }, (_, at) =>
    toTrafficStats(totals.get(String(SAMPLE_COUNT - 1 - at))),
  )
  const series = (measure: keyof TrafficStats) => steps.map((step) => step[measure] ?? null)
  return {
    endMs: atMs,
    stepMs: SAMPLE_INTERVAL_MS,
    missing,
    attemptsPerSecond: series('attemptsPerSecond'),
    failuresPerSecond: series('failuresPerSecond'),
    p50Ms: series('p50Ms'),
    p99Ms: series('p99Ms'),
  }
}
