/**
 * Defines the load balancer's Prometheus metrics. Counters are incremented where the event occurs.
 * Gauges for services and problems are computed during each scrape, by
 * callbacks registered with `watch`.
 */
import { Counter, Gauge, Histogram, type Registry } from 'prom-client'
import type { ErrorCode } from '../base/error-codes.ts'
import { formatEndpoint, type RejectedDestination, type Service } from '../model/vip.ts'
import type { CounterSource } from './traffic-metrics.ts'
import { defineTrafficMetrics } from './traffic-metrics.ts'

/** The load balancer's Prometheus counters, gauges and histograms. */
export interface L4lbMetrics {
  readonly dataplane: Gauge
  readonly applyDuration: Histogram
  readonly operations: Counter
  readonly drifts: Counter
  readonly failures: Counter
  readonly recordsRefused: Counter
  readonly addressMoves: Counter
  /** Registers the callbacks that supply gauge values on each Prometheus scrape. */
  readonly watch: (sources: Partial<MetricSources>) => void
}

/** The callbacks that supply metric values during a Prometheus scrape. */
interface MetricSources {
  readonly services: () => Iterable<Service>
  /** Returns the errors for task labels, backends and VIP names that cannot be served. */
  readonly problems: () => Iterable<{ readonly code: ErrorCode }>
  /** The source of the dataplane's traffic counters. If absent, no traffic metrics are exported. */
  readonly traffic?: CounterSource
  /** Returns the connects so far that had to wait for a backend, by service. */
  readonly retries?: () => Promise<readonly (RejectedDestination & Pick<Service, 'name'>)[]>
}

const DURATION_BUCKETS = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5]

const defined = new WeakMap<Registry, L4lbMetrics>()

/** Returns the load balancer's Prometheus metrics, registering them on the first call. */
export function l4lbMetrics(registry: Registry): L4lbMetrics {
  const metrics = defined.get(registry) ?? defineMetrics(registry)
  defined.set(registry, metrics)
  return metrics
}

function defineMetrics(registry: Registry): L4lbMetrics {
  const registers = [registry]
  let sources: MetricSources = {
    services: () => [],
    problems: () => [],
  }
  const dataplane = new Gauge({
    name: 'navstar_l4lb_dataplane_state',
    help: '1 for the dataplane that serves VIPs on this node',
    labelNames: ['dataplane'],
    registers,
  })
  defineServiceGauges(registry, () => sources)
  const rounds = defineReconcilerMetrics(registry)
  defineTrafficMetrics(registry, () => sources.traffic)
  return {
    dataplane,
    ...rounds,
    ...defineClusterMetrics(registry),
    watch: (source) => {
      sources = { ...sources, ...source }
    },
  }
}

function defineClusterMetrics(registry: Registry) {
  const registers = [registry]
  const recordsRefused = new Counter({
    name: 'navstar_l4lb_records_refused_total',
    help: 'Records from peers that were wholly or partly invalid, by kind: backends, addressClaim',
    labelNames: ['kind'],
    registers,
  })
  const addressMoves = new Counter({
    name: 'navstar_l4lb_address_moves_total',
    help: 'Address changes of named VIPs that have backends on this node',
    registers,
  })
  return { recordsRefused, addressMoves }
}

function defineServiceGauges(registry: Registry, sources: () => MetricSources): void {
  const registers = [registry]
  new Counter({
    name: 'navstar_l4lb_retried_connects_total',
    help: 'TCP connects that waited for a backend instead of being refused, for VIPs with a retry time',
    labelNames: ['vip', 'name'],
    registers,
    async collect() {
      const retries = (await sources().retries?.()) ?? []
      this.reset()
      for (const each of retries)
        this.inc({ vip: formatEndpoint(each), name: each.name ?? '' }, each.count)
    },
  })
  new Gauge({
    name: 'navstar_l4lb_vips',
    help: 'Desired services (address, port, protocol) on this node',
    registers,
    collect() {
      this.set([...sources().services()].length)
    },
  })
  new Gauge({
    name: 'navstar_l4lb_backends',
    help: 'Backends of all services by state: active, draining',
    labelNames: ['state'],
    registers,
    collect() {
      const counts = { active: 0, draining: 0 }
      for (const { backends } of sources().services()) {
        for (const { weight } of backends) counts[weight > 0 ? 'active' : 'draining']++
      }
      for (const [state, count] of Object.entries(counts)) this.set({ state }, count)
    },
  })
  new Gauge({
    name: 'navstar_l4lb_problems',
    help: 'Labels, endpoints and names that cannot be served now, by error code',
    labelNames: ['code'],
    registers,
    collect() {
      this.reset()
      for (const { code } of sources().problems()) this.inc({ code })
    },
  })
}

function defineReconcilerMetrics(registry: Registry) {
  const registers = [registry]
  return {
    applyDuration: new Histogram({
      name: 'navstar_l4lb_apply_duration_seconds',
      help: 'Duration of applying a plan to the kernel',
      buckets: DURATION_BUCKETS,
      registers,
    }),
    operations: new Counter({
      name: 'navstar_l4lb_operations_total',
      help: 'Applied operations by kind: repair, put, remove',
      labelNames: ['kind'],
      registers,
    }),
    drifts: new Counter({
      name: 'navstar_l4lb_drifts_total',
      help: 'Times that another program was found to have changed the dataplane',
      registers,
    }),
    failures: new Counter({
      name: 'navstar_l4lb_failures_total',
      help: 'Failed operations by error code',
      labelNames: ['code'],
      registers,
    }),
  }
}
