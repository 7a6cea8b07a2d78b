import { Counter, Histogram, type Registry } from 'prom-client'

/** What is counted of container runtimes. */
export interface CniMetrics {
  readonly calls: Counter<'verb' | 'outcome'>
  readonly seconds: Histogram<'verb'>
}

/** Defines the metrics of this capability on `registry`. */
export function cniMetrics(registry: Registry): CniMetrics {
  const registers = [registry]
  return {
    calls: new Counter({
      name: 'navstar_cni_calls_total',
      help: 'Calls of container runtimes by verb (ADD, DEL, …) and outcome: done, or the code of the error.',
      labelNames: ['verb', 'outcome'] as const,
      registers,
    }),
    seconds: new Histogram({
      name: 'navstar_cni_call_duration_seconds',
      help: 'How long the daemon took for a call of a container runtime; the wiring comes on top.',
      labelNames: ['verb'] as const,
      buckets: [0.001, 0.0025, 0.005, 0.01, 0.05, 0.25, 1, 5, 30],
      registers,
    }),
  }
}
