/**
 * What the kernel counted of VIPs and backends, for Prometheus: read when it asks. As many series as a
 * server bears: a node of a large cluster serves more backends than that, and uses few of them.
 */
import { Counter, Gauge, Histogram, type Registry } from 'prom-client'
import type { Sample } from '../base/metric-family.ts'
import type { BackendStatistics } from './plane.ts'
import { type Series, type Traffic, type TrafficLimits, TrafficReader } from './traffic-reading.ts'

/** How much has series of its own. */
const LIMITS: TrafficLimits = { backend: 1_000, vip: 200 }

const VIP_LABELS = ['protocol', 'vip', 'name']

/** Defines the metrics. @param traffic asked for at each scrape */
export function defineTraffic(
  registry: Registry,
  traffic: () => Traffic | undefined,
  limits: TrafficLimits = LIMITS,
): void {
  const registers = [registry]
  const reader = new TrafficReader(traffic, limits)
  for (const { type: Metric, name, help, of } of COLUMNS) {
    const labelNames = [...VIP_LABELS, 'backend']
    readInto(new Metric({ name, help, labelNames, registers }), async () => {
      const { backends } = await reader.read()
      const samples: Sample[] = []
      for (const { labels, counted } of backends) {
        const value = counted[0] && of(counted[0])
        if (value !== undefined) samples.push({ labels, value })
      }
      return samples
    })
  }
  const connectTimes = new Histogram({
    name: CONNECT_TIMES,
    help: 'How long connections through a VIP took to be established; the sum is an estimate from counts by powers of two',
    labelNames: VIP_LABELS,
    buckets: BUCKETS.map(secondsOf),
    registers,
  })
  readInto(connectTimes, async () => (await reader.read()).vips.flatMap(histogramOf))
  new Gauge({
    name: 'navstar_l4lb_traffic_left_out',
    help: `What the kernel counted and has no series of its own, by kind: backend (beyond ${limits.backend}), vip (beyond ${limits.vip}); those that are used most have one, and keep it`,
    labelNames: ['kind'],
    registers,
    async collect() {
      const { leftOut } = await reader.read()
      for (const [kind, count] of Object.entries(leftOut)) this.set({ kind }, count)
    },
  })
}

/** Gives a metric values that are read, not counted here: kept by label they would cost ten times as much. */
function readInto(metric: { get(): Promise<object> }, values: () => Promise<Sample[]>): void {
  const blank = metric.get()
  const get = async () => ({ ...(await blank), values: await values() })
  Object.assign(metric, { get, getForPromString: get }) // the registry asks a histogram for the latter
}

interface Column {
  readonly type: typeof Counter | typeof Gauge
  readonly name: string
  readonly help: string
  readonly of: (counted: BackendStatistics) => number | undefined
}

const COLUMNS: readonly Column[] = [
  {
    type: Counter,
    name: 'navstar_l4lb_backend_connections_total',
    help: 'New connections to a backend through a VIP, or flows of UDP',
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
    help: 'Segments that were sent again to a backend through a VIP',
    of: ({ retransmits }) => retransmits,
  },
  {
    type: Counter,
    name: 'navstar_l4lb_backend_sent_bytes_total',
    help: 'Bytes to a backend through a VIP, of connections that ended',
    of: ({ bytesToBackend }) => bytesToBackend,
  },
  {
    type: Counter,
    name: 'navstar_l4lb_backend_received_bytes_total',
    help: 'Bytes from a backend through a VIP, of connections that ended',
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
/** Of the kernel's counts by powers of two of a microsecond, from 64 µs to 4 s. */
const BUCKETS = [6, 8, 10, 11, 12, 13, 14, 16, 18, 20, 22] as const
const secondsOf = (power: number): number => 2 ** power / 1e6
const BOUNDS = [
  ...BUCKETS.map((power) => ({ power, labels: { le: secondsOf(power) } })),
  { power: Number.POSITIVE_INFINITY, labels: { le: '+Inf' } },
]
const NO_LABELS = {}
/** Native buckets end at powers of two of a second. The nearest to 1 µs is 2⁻²⁰ s, so each bound reads 4.6 % low. */
const MICROSECOND_POWER = -20

function histogramOf({ labels: sharedLabels, counted }: Series): Sample[] {
  const counts: number[] = []
  for (const { connectTimes = [] } of counted) {
    connectTimes.forEach((count, power) => {
      counts[power] = (counts[power] ?? 0) + count
    })
  }
  const upTo = (last: number) =>
    counts.reduce((sum, count, power) => (power <= last ? sum + count : sum), 0)
  // In the middle of each bucket.
  const sum = counts.reduce((all, each, power) => all + each * 0.75 * secondsOf(power), 0)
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
      native: { lowestPower: MICROSECOND_POWER, counts },
    },
  ]
}
