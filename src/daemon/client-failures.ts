/** Gives the monitor the counters of failing clients that the load balancer, the overlay and DNS keep. */
import type { Components } from '../api/components.ts'
import type { MonitorInputs } from '../monitor/monitor.ts'

export function toFailureSources({ l4lb, overlay, dns }: Components): MonitorInputs['failures'] {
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
