import { Counter, Histogram, type Registry } from 'prom-client'

/**
 * Prometheus metrics for the number and duration of CNI commands. The label `verb` is the name of
 * the command, such as ADD or DEL.
 */
export interface CniMetrics {
  readonly calls: Counter<'verb' | 'outcome'>
  readonly seconds: Histogram<'verb'>
}

/** Registers the metrics of the CNI server. */
export function cniMetrics(registry: Registry): CniMetrics {
  const registers = [registry]
  return {
    calls: new Counter({
      name: 'navstar_cni_calls_total',
      help: 'CNI commands by verb (ADD, DEL, …) and outcome: done, or the error code.',
      labelNames: ['verb', 'outcome'] as const,
      registers,
    }),
    seconds: new Histogram({
      name: 'navstar_cni_call_duration_seconds',
      help: 'Time that the daemon spent on a CNI command, excluding the set-up of the veth pair.',
      labelNames: ['verb'] as const,
      buckets: [0.001, 0.0025, 0.005, 0.01, 0.05, 0.25, 1, 5, 30],
      registers,
    }),
  }
}
