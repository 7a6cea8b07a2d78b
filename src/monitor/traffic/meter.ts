/**
 * Measures the traffic that this node's clients send to VIPs, by converting the kernel's cumulative
 * counters to rates. Other nodes query these rates to compute the totals for the cluster.
 */

import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import { TtlCache } from '../../base/ttl-cache.ts'
import { isExternalBackend } from '../../model/backend.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { formatEndpoint, formatServiceId, serviceKeyOf } from '../../model/vip.ts'
import { findBackendsByEndpoint, findBackendsOfDrainedHost } from '../drains.ts'
import type { Inventory } from '../health/inventory.ts'
import type { BackendTrafficCounters, MonitorL4lb } from '../inputs.ts'
import { serviceIdOfBackend, TOTAL_ID } from '../service-id.ts'
import type { TrafficQuery } from './aggregate.ts'
import {
  addCounts,
  type CounterMap,
  roundToThousandths,
  type TrafficCounts,
  zeroCounts,
} from './counts.ts'
import { SAMPLE_COUNT, TrafficHistory } from './history.ts'

interface Snapshot {
  readonly atMs: number
  /**
   * The kernel's counters by service and backend. Backends that never had a connection are omitted.
   */
  readonly rows: Map<string, Row>
}

interface Row {
  readonly service: string
  readonly backend: string
  readonly counters: Counters
}

type Counters = Omit<BackendTrafficCounters, 'address' | 'port'>

/** Stands for the backend of the attempts that reached none. */
const NO_BACKEND = 'none'

/** The traffic to one backend of a service. */
interface BackendTraffic {
  readonly service: string
  readonly backend: string
  readonly counts: TrafficCounts
}

/**
 * Traffic rates are differences between two readings of the kernel's counters. The last reading is
 * kept for up to this many removed backends. If such a backend returns, its old connections are
 * then not mistaken for new traffic.
 */
const MAX_REMOVED_BACKENDS = 1_000

/** Computes traffic rates from the kernel's counters, every 10 s and on demand. */
export class TrafficMeter {
  readonly history: TrafficHistory = new TrafficHistory()
  readonly #l4lb: Pick<MonitorL4lb, 'services' | 'dataplane'>
  readonly #clock: Clock
  readonly #listRejected: () => Iterable<[string, number]>
  readonly #cache: TtlCache<Promise<readonly BackendTraffic[]>>
  /** The last two periodic readings of the kernel's counters, oldest first. */
  #snapshots: readonly Snapshot[] = []
  #idleSteps = Number.POSITIVE_INFINITY

  /** @param listRejected returns the attempts so far that reached no backend, by service id */
  constructor(
    l4lb: Pick<MonitorL4lb, 'services' | 'dataplane'>,
    clock: Clock,
    listRejected: () => Iterable<[string, number]> = () => [],
  ) {
    this.#listRejected = listRejected
    this.#l4lb = l4lb
    this.#clock = clock
    this.#cache = new TtlCache(clock)
  }

  /** True if this node's clients have used a VIP in the last hour. */
  get hasTraffic(): boolean {
    return this.#idleSteps < SAMPLE_COUNT
  }

  /**
   * Reads the kernel's counters, and returns the traffic to each service's backends since the previous
   * call. The one-hour traffic history also gets the attempts that reached no backend.
   *
   * @throws NavstarError if the kernel's counters cannot be read
   */
  async step(): Promise<CounterMap> {
    const before = this.#snapshots.at(-1)
    let totals: CounterMap = new Map()
    try {
      const now = await this.#read()
      const traffic = before && trafficBetween(before, now)
      if (traffic) totals = byService(traffic)
      const limit = now.rows.size + MAX_REMOVED_BACKENDS
      for (const [key, row] of before?.rows ?? []) {
        if (!now.rows.has(key) && now.rows.size < limit) now.rows.set(key, row)
      }
      this.#snapshots = [before ?? now, now]
      return traffic ? byService(traffic.filter(({ backend }) => backend !== NO_BACKEND)) : totals
    } finally {
      this.#idleSteps = totals.get(TOTAL_ID)?.requests ? 0 : this.#idleSteps + 1
      this.#cache.sweep()
      this.history.add(totals, totals.has(TOTAL_ID) ? zeroCounts(totals.get(TOTAL_ID)) : undefined)
    }
  }

  /**
   * Returns the traffic per backend, averaged over the last 10 to 20 seconds.
   *
   * @throws NavstarError `NOT_READY` before the first sample, or if the counters cannot be read
   */
  async current(): Promise<readonly BackendTraffic[]> {
    const [before] = this.#snapshots
    if (before === undefined) throw new NavstarError('NOT_READY', { attempt: 'measure traffic' })
    // Limit the CPU load of reading the kernel's counters to 1 %. Reading takes about 10 µs per
    // backend, so the result is cached for 1 ms per backend, and for at least 900 ms.
    const ttlMs = Math.max(900, before.rows.size)
    return this.#cache.get('', ttlMs, async () => trafficBetween(before, await this.#read()))
  }

  async #read(): Promise<Snapshot> {
    const { dataplane, services } = this.#l4lb
    const statistics = await dataplane.statistics()
    const atMs = this.#clock.nowMs()
    const rows = new Map<string, Row>()
    for (const [key, all] of statistics) {
      const served = services.snapshot.rows.get(key)
      if (served === undefined) continue
      const service = formatServiceId(served)
      for (const counters of all.filter(({ connections }) => connections)) {
        const backend = formatEndpoint(counters)
        rows.set(`${key} ${backend}`, { service, backend, counters })
      }
    }
    // If the dataplane counts no failures, these would make the other services appear to have none.
    if ([...rows.values()].some(({ counters }) => counters.failures === undefined))
      return { atMs, rows }
    for (const [service, count] of this.#listRejected()) {
      const counters = { connections: count, failures: count }
      rows.set(service, { service, backend: NO_BACKEND, counters })
    }
    return { atMs, rows }
  }
}

/**
 * Sums the traffic by service, with the total under {@link TOTAL_ID}. Idle services
 * are omitted.
 */
function byService(traffic: readonly BackendTraffic[]): CounterMap {
  const totals: CounterMap = new Map([[TOTAL_ID, { requests: 0 }]])
  for (const { service, counts } of traffic) {
    addCounts(totals, TOTAL_ID, counts)
    if (isUsed(counts)) addCounts(totals, service, counts)
  }
  return totals
}

function isUsed({ requests, failures, open }: TrafficCounts): boolean {
  return Boolean(requests || failures || open)
}

function trafficBetween(before: Snapshot, now: Snapshot): BackendTraffic[] {
  const seconds = Math.max(1, (now.atMs - before.atMs) / 1000)
  return [...now.rows].map(([key, { service, backend, counters }]) => {
    const old = before.rows.get(key)?.counters
    const isReset = (old?.connections ?? 0) > (counters.connections ?? 0)
    const counts = countsBetween(isReset ? undefined : old, counters, seconds)
    return { service, backend, counts }
  })
}

function countsBetween(old: Counters | undefined, now: Counters, seconds: number): TrafficCounts {
  const rate = (to: number, from = 0) => roundToThousandths(Math.max(0, to - from) / seconds)
  const times: Record<string, number> = {}
  for (const [power, count] of now.connectTimes?.entries() ?? []) {
    const perSecond = rate(count, old?.connectTimes?.[power])
    if (perSecond > 0) times[power] = perSecond
  }
  return {
    requests: now.connections && rate(now.connections, old?.connections),
    failures: now.failures && rate(now.failures, old?.failures),
    open: now.activeConnections,
    times,
  }
}

interface TrafficSources {
  readonly self: string
  readonly meter: TrafficMeter
  readonly inventory: Inventory
  readonly l4lb: MonitorL4lb
}

/**
 * Returns this node's traffic counters. The query's `topic` selects the data:
 *
 * - `services`: the traffic of each service.
 * - `service`: the traffic of the service named in `subject`, by backend. The sum is also returned,
 *   with this node's id as its key.
 * - `history`: past traffic samples of the service named in `subject`, keyed by their age.
 * - `open`: the number of open connections to each host or backend in `subject`, which is a
 *   space-separated list.
 *
 * @throws NavstarError `ADMIN_NOT_FOUND` for an unknown topic, or if the counters cannot be read
 */
export async function countLocalTraffic(
  sources: TrafficSources,
  { topic, subject }: TrafficQuery,
): Promise<CounterMap> {
  if (topic === 'services') return byService(await sources.meter.current())
  if (topic === 'service') return countService(sources, subject)
  if (topic === 'history') return sources.meter.history.of(subject)
  if (topic === 'open') return countOpen(sources, subject.split(' '))
  throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `count ${topic}` })
}

async function countService(
  { self, meter, inventory }: TrafficSources,
  id: string,
): Promise<CounterMap> {
  const totals: CounterMap = new Map([[TOTAL_ID, { requests: 0 }]])
  // A local container with a port mapping has two addresses. This node connects to the container's
  // own address, while peers use the host's address and mapped port. Report its traffic under the
  // latter, so that the counters of all nodes add up.
  const mapped = new Map<string, string>()
  for (const record of inventory.services.get(id)?.records ?? []) {
    if (record.local) mapped.set(formatEndpoint(record.local), formatEndpoint(record))
  }
  for (const { service, backend, counts } of await meter.current()) {
    if (service !== id) continue
    if (!isUsed(counts)) addCounts(totals, TOTAL_ID, zeroCounts(counts))
    else
      for (const key of [TOTAL_ID, self, mapped.get(backend) ?? backend])
        addCounts(totals, key, counts)
  }
  return totals
}

async function countOpen(
  { l4lb, inventory }: TrafficSources,
  targets: readonly string[],
): Promise<CounterMap> {
  const attempt = 'count open connections'
  if (!l4lb.backends.snapshot.isComplete) throw new NavstarError('NOT_READY', { attempt })
  // Count connections to all TCP backends, not only those marked as drained. The news that a
  // backend is drained may not have reached this node by gossip yet.
  const all = [...l4lb.backends.snapshot.rows.values()].filter(({ protocol }) => protocol === 'tcp')
  const byPublisher = Map.groupBy(all, ({ nodeIp }): string => nodeIp)
  const externalByAddress = Map.groupBy(
    all.filter(isExternalBackend),
    ({ address }): string => address,
  )
  const byPort = Map.groupBy(all, ({ port }): number | undefined => port)
  const served = Map.groupBy(l4lb.services.snapshot.rows.values(), formatServiceId)
  const members = targets.flatMap((target) => {
    const port = parseEndpoint(target)?.port
    const candidates = [byPublisher, externalByAddress].flatMap((each) => each.get(target) ?? [])
    const matching =
      port === undefined
        ? findBackendsOfDrainedHost(target, candidates, inventory)
        : findBackendsByEndpoint(target, byPort.get(port) ?? [])
    return [...Map.groupBy(matching, serviceIdOfBackend)].flatMap(([id, records]) => {
      const endpoints = new Set(records.map((each) => formatEndpoint(each.local ?? each)))
      return (served.get(id) ?? []).flatMap((service) => {
        const backends = service.backends.filter((each) => endpoints.has(formatEndpoint(each)))
        return backends.map((backend) => ({ key: serviceKeyOf(service), backend, target }))
      })
    })
  })
  const counts = members.length === 0 ? [] : await l4lb.dataplane.openConnections(members)
  const totals: CounterMap = new Map(targets.map((target) => [target, { open: 0 }]))
  for (const [index, { target }] of members.entries())
    addCounts(totals, target, { open: counts[index] })
  return totals
}
