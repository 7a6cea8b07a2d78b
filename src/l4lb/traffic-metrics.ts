/**
 * Exports the kernel's per-backend and per-VIP traffic counters to Prometheus. The counters are
 * read once per scrape. A node in a large cluster has more backends than Prometheus can store
 * series for, but uses few of them, so only the most used backends and VIPs get a series.
 */

import { setImmediate as nextEventLoopTurn } from 'node:timers/promises'
import { Counter, Gauge, Histogram, type Registry } from 'prom-client'
import type { Clock } from '../base/clock.ts'
import type { MetricSample } from '../base/metrics.ts'
import { formatEndpoint, parseServiceKey, type ServiceKey } from '../model/vip.ts'
import type { BackendStats, ServiceStats } from './dataplane/dataplane.ts'

const LIMITS: SeriesLimits = { backend: 1_000, vip: 200 }

const VIP_LABELS = ['protocol', 'vip', 'name']

/**
 * Registers the Prometheus traffic metrics. On each scrape, `traffic` returns the source of the
 * dataplane's counters, or undefined if there is none.
 */
export function defineTrafficMetrics(
  registry: Registry,
  traffic: () => CounterSource | undefined,
  limits: SeriesLimits = LIMITS,
): void {
  const registers = [registry]
  const reader = new TrafficReader(traffic, limits)
  for (const { type: Metric, name, help, of } of COLUMNS) {
    const labelNames = [...VIP_LABELS, 'backend']
    readInto(new Metric({ name, help, labelNames, registers }), async () => {
      const { backends } = await reader.read()
      const samples: MetricSample[] = []
      for (const { labels, counters } of backends) {
        const value = counters[0] && of(counters[0])
        if (value !== undefined) samples.push({ labels: NO_LABELS, sharedLabels: labels, value })
      }
      return samples
    })
  }
  const connectTimes = new Histogram({
    name: CONNECT_TIMES,
    help: 'How long connections through a VIP took to be established; the sum is an estimate from counts by powers of two',
    labelNames: VIP_LABELS,
    buckets: BUCKETS.map(bucketToSeconds),
    registers,
  })
  readInto(connectTimes, async () => (await reader.read()).vips.flatMap(buildHistogram))
  new Gauge({
    name: 'navstar_l4lb_traffic_series_dropped',
    help: `Backends and VIPs without a traffic series, by kind: backend (beyond ${limits.backend}), vip (beyond ${limits.vip}); the most used get a series and keep it`,
    labelNames: ['kind'],
    registers,
    async collect() {
      const { dropped } = await reader.read()
      for (const [kind, count] of Object.entries(dropped)) this.set({ kind }, count)
    },
  })
}

/**
 * Makes a prom-client metric read its samples from `values` on each scrape. Setting each labelled
 * value through prom-client would be ten times slower.
 */
function readInto(metric: { get(): Promise<object> }, values: () => Promise<MetricSample[]>): void {
  const blank = metric.get()
  const get = async () => ({ ...(await blank), values: await values() })
  // The prom-client registry calls `getForPromString` instead of `get` for histograms.
  Object.assign(metric, { get, getForPromString: get })
}

interface Column {
  readonly type: typeof Counter | typeof Gauge
  readonly name: string
  readonly help: string
  readonly of: (counters: BackendStats) => number | undefined
}

const COLUMNS: readonly Column[] = [
  {
    type: Counter,
    name: 'navstar_l4lb_backend_connections_total',
    help: 'New TCP connections or UDP flows to a backend through a VIP',
    of: ({ connections }) => connections,
  },
  {
    type: Counter,
    name: 'navstar_l4lb_backend_failures_total',
    help: 'Connections to a backend through a VIP that were never established',
    of: ({ failures }) => failures,
  },
  {
    type: Counter,
    name: 'navstar_l4lb_backend_retransmits_total',
    help: 'TCP segments retransmitted to a backend through a VIP',
    of: ({ retransmits }) => retransmits,
  },
  {
    type: Counter,
    name: 'navstar_l4lb_backend_sent_bytes_total',
    help: 'Bytes sent to a backend through a VIP, counted when a connection closes',
    of: ({ bytesToBackend }) => bytesToBackend,
  },
  {
    type: Counter,
    name: 'navstar_l4lb_backend_received_bytes_total',
    help: 'Bytes received from a backend through a VIP, counted when a connection closes',
    of: ({ bytesFromBackend }) => bytesFromBackend,
  },
  {
    type: Gauge,
    name: 'navstar_l4lb_backend_active_connections',
    help: 'Connections to a backend through a VIP that are open',
    of: ({ activeConnections }) => activeConnections,
  },
  {
    type: Gauge,
    name: 'navstar_l4lb_backend_pending_connections',
    help: 'Connections to a backend through a VIP that wait to be established',
    of: ({ pendingConnections }) => pendingConnections,
  },
]

const CONNECT_TIMES = 'navstar_l4lb_vip_connect_duration_seconds'
/** The bucket bounds of the connect time histogram. A value n means 2ⁿ µs, from 64 µs to 4 s. */
const BUCKETS = [6, 8, 10, 11, 12, 13, 14, 16, 18, 20, 22] as const
const bucketToSeconds = (power: number): number => 2 ** power / 1e6
const BOUNDS = [
  ...BUCKETS.map((power) => ({ power, labels: { le: bucketToSeconds(power) } })),
  { power: Number.POSITIVE_INFINITY, labels: { le: '+Inf' } },
]
const NO_LABELS = {}

function buildHistogram({ labels: sharedLabels, counters }: Series): MetricSample[] {
  const counts: number[] = []
  for (const { connectTimes = [] } of counters) {
    connectTimes.forEach((count, power) => {
      counts[power] = (counts[power] ?? 0) + count
    })
  }
  const upTo = (last: number) =>
    counts.reduce((sum, count, power) => (power <= last ? sum + count : sum), 0)
  // Estimate the total connect time by assuming the midpoint of each histogram bucket.
  const sum = counts.reduce((all, each, power) => all + each * 0.75 * bucketToSeconds(power), 0)
  const metricName = `${CONNECT_TIMES}_bucket`
  return [
    ...BOUNDS.map(({ power, labels }) => ({
      metricName,
      labels,
      sharedLabels,
      value: upTo(power),
    })),
    { metricName: `${CONNECT_TIMES}_sum`, labels: NO_LABELS, sharedLabels, value: sum },
    {
      metricName: `${CONNECT_TIMES}_count`,
      labels: NO_LABELS,
      sharedLabels,
      value: upTo(counts.length),
    },
  ]
}

/** Provides the dataplane's counters to the traffic metrics. */
export interface CounterSource {
  /** @throws NavstarError `KERNEL_READ_FAILED`, `BPF_MAP_FAILED` */
  readonly statistics: () => Promise<ServiceStats>
  /** Returns the DNS name of a service's VIP without the zone suffix, such as `web.marathon`. */
  readonly nameOf: (key: ServiceKey) => string | undefined
  readonly clock: Clock
}

/** The maximum number of backends, and of VIPs, that get their own Prometheus time series. */
export interface SeriesLimits {
  readonly backend: number
  readonly vip: number
}

/**
 * The Prometheus labels and kernel counters of one backend, or of one VIP with all its backends.
 */
interface Series {
  /**
   * The Prometheus labels, such as `protocol="tcp", vip="11.0.0.1:80", name="web.marathon"`. The
   * series of a single backend also has a `backend` label.
   */
  readonly labels: Readonly<Record<string, string>>
  readonly counters: readonly BackendStats[]
}

/** The time series of one scrape, and how many backends and VIPs exceeded the series limit. */
interface TrafficSnapshot {
  readonly backends: readonly Series[]
  readonly vips: readonly Series[]
  readonly dropped: SeriesLimits
}

interface Candidate {
  readonly key: ServiceKey
  /** The backend that this time series describes, or undefined if it describes a whole VIP. */
  readonly backend: BackendStats | undefined
  readonly counters: readonly BackendStats[]
}

/**
 * The threshold for caching the kernel's traffic counters between Prometheus scrapes. Reading the
 * counters takes about 10 µs per backend, even for a backend that is not exported because of the
 * limit on time series. If more than this many backends are not exported, the counters are cached
 * for a few seconds.
 */
const MANY_BACKENDS = 1000
const REUSE_MS = 5000

/** Reads the kernel's counters once for all metrics of a scrape. */
class TrafficReader {
  readonly #traffic: () => CounterSource | undefined
  readonly #backends: SeriesSelector
  readonly #vips: SeriesSelector
  #reading: Promise<TrafficSnapshot> | undefined
  #reused: { readonly reading: TrafficSnapshot; readonly untilMs: number } | undefined

  constructor(traffic: () => CounterSource | undefined, limits: SeriesLimits) {
    const nameOf = (key: ServiceKey) => traffic()?.nameOf(key)
    this.#traffic = traffic
    this.#backends = new SeriesSelector(limits.backend, nameOf)
    this.#vips = new SeriesSelector(limits.vip, nameOf)
  }

  /** Reads the kernel's traffic counters. Concurrent callers share one read. */
  read(): Promise<TrafficSnapshot> {
    this.#reading ??= this.#readNow().finally(() => {
      this.#reading = undefined
    })
    return this.#reading
  }

  async #readNow(): Promise<TrafficSnapshot> {
    const traffic = this.#traffic()
    const nowMs = traffic?.clock.nowMs() ?? 0
    if (this.#reused && nowMs < this.#reused.untilMs) return this.#reused.reading
    // Do not fail the whole scrape if the kernel cannot be read. The health monitor logs the error.
    const statistics: ServiceStats =
      (await traffic?.statistics().catch(() => undefined)) ?? new Map()
    const backends = this.#backends.choose(statistics, (key, rows) =>
      rows.map((backend) => ({ key, backend, counters: [backend] })),
    )
    await nextEventLoopTurn()
    const vips = this.#vips.choose(statistics, (key, counters) =>
      isTimed(counters) ? [{ key, backend: undefined, counters }] : [],
    )
    const dropped = { backend: 0, vip: 0 }
    for (const rows of statistics.values()) {
      dropped.backend += rows.length
      if (isTimed(rows)) dropped.vip++
    }
    dropped.backend -= backends.length
    dropped.vip -= vips.length
    const reading = { backends, vips, dropped }
    this.#reused =
      dropped.backend > MANY_BACKENDS ? { reading, untilMs: nowMs + REUSE_MS } : undefined
    return reading
  }
}

/**
 * Limits the number of backends or VIPs that get a Prometheus time series. A backend or VIP that
 * already has a series and has had traffic keeps it, to avoid gaps in graphs. The remaining series
 * go to the backends or VIPs with the most connections.
 */
class SeriesSelector {
  readonly #limit: number
  readonly #nameOf: CounterSource['nameOf']
  /**
   * The Prometheus labels of the time series that have had traffic, keyed by service and then by
   * backend. These series are exported again in the next scrape. Reusing their label objects avoids
   * encoding the labels on every scrape.
   */
  #retained = new Map<ServiceKey, Map<string, Series['labels']>>()

  constructor(limit: number, nameOf: CounterSource['nameOf']) {
    this.#limit = limit
    this.#nameOf = nameOf
  }

  choose(
    statistics: ServiceStats,
    candidatesOf: (key: ServiceKey, rows: readonly BackendStats[]) => readonly Candidate[],
  ): readonly Series[] {
    const before = this.#retained
    const retainedLabels = (each: Candidate) => before.get(each.key)?.get(endpointOf(each))
    const old = [...before.keys()]
      .flatMap((key) => candidatesOf(key, statistics.get(key) ?? []))
      .filter(retainedLabels)
    const fresh: Candidate[] = []
    if (old.length < this.#limit) {
      for (const [key, rows] of statistics)
        fresh.push(...candidatesOf(key, rows).filter((each) => !retainedLabels(each)))
    }
    this.#retained = new Map()
    return [...old, ...mostUsed(fresh, this.#limit - old.length)].map((each) => {
      const { key, counters } = each
      const name = this.#nameOf(key) ?? ''
      const known = retainedLabels(each)
      const labels = known?.['name'] === name ? known : buildLabels(each, name)
      if (countUses(each) > 0)
        this.#retained.set(
          key,
          (this.#retained.get(key) ?? new Map()).set(endpointOf(each), labels),
        )
      return { labels, counters }
    })
  }
}

/**
 * Returns the `count` backends or VIPs with the most connections. It groups them by connection
 * count and sorts only the groups, which is faster than sorting them all.
 */
function mostUsed(candidates: readonly Candidate[], count: number): readonly Candidate[] {
  const chosen: Candidate[] = []
  for (const [, group] of [...Map.groupBy(candidates, countUses)].sort(
    ([left], [right]) => right - left,
  ))
    chosen.push(...group.slice(0, count - chosen.length))
  return chosen
}

function buildLabels({ key, backend }: Candidate, name: string): Series['labels'] {
  const service = parseServiceKey(key)
  const labels = { protocol: service.protocol, vip: formatEndpoint(service), name }
  return backend ? { ...labels, backend: formatEndpoint(backend) } : labels
}

function endpointOf({ backend }: Candidate): string {
  return backend ? formatEndpoint(backend) : ''
}

function isTimed(rows: readonly BackendStats[]): boolean {
  return rows.some(({ connectTimes }) => connectTimes)
}

function countUses({ counters }: Candidate): number {
  return counters.reduce((sum, row) => sum + (row.connections ?? row.activeConnections ?? 0), 0)
}
