/** Gives the monitor the counters of failing clients that the load balancer, the overlay and DNS keep. */
import type { DaemonComponents } from '../api/components.ts'
import type { MonitorDependencies } from '../monitor/monitor.ts'

export function toClientFailureSources({
  l4lb,
  overlay,
  dns,
}: DaemonComponents): MonitorDependencies['failures'] {
  const { dataplane, balancer } = l4lb
  return {
    onActivity: (listener) => balancer.onActivity(listener),
    isCutOff: () => balancer.health.isCutOff,
    // IPVS counts no failures per backend. Its failing backends are found by probes.
    statistics: async () => (dataplane.kind === 'ipvs' ? new Map() : dataplane.statistics()),
    rejections: async () => [
      ...(await dataplane.rejections()),
      ...((await overlay?.policy.rejections()) ?? []),
    ],
    watchFailedLookups: (vips, signal) => dns.watchFailedLookups(vips, signal),
  }
}
