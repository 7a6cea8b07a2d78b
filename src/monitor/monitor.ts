/**
 * Starts the cluster monitor. It reports the health and traffic of the whole cluster from any node,
 * and lets operators drain backends. The daemon creates a `DrainedBackendStore` before it starts
 * the load balancer, so that a drained backend is never announced as active. It calls
 * `startMonitor` after all other components have started.
 */

import type { DaemonContext } from '../base/context.ts'
import { askNodes } from './ask-nodes.ts'
import { ClusterMonitor } from './collector.ts'
import {
  listDrainedHostsAndBackends,
  registerDrainRpcHandlers,
  requestDrain,
} from './drain-requests.ts'
import { DrainedBackendStore } from './drains.ts'
import { toPathProbes } from './health/path-probes.ts'
import type {
  ClientFailureSources,
  GossipApiForMonitor,
  LoadBalancerApiForMonitor,
  PathProbes,
} from './inputs.ts'
import { monitorMetrics } from './metrics.ts'
import type { LocalNodeStatus } from './node-summary.ts'
import { formatServiceId, serviceIdOfBackend } from './service-id.ts'
import { stripDomains } from './service-names.ts'
import type { LocalWorkloads } from './traffic/attribution.ts'
import {
  buildClusterOverview,
  buildServiceMap,
  describeService,
  listServices,
  queryTrafficHistory,
} from './views.ts'

export type { ClusterMonitor }
export {
  askNodes,
  buildClusterOverview,
  buildServiceMap,
  DrainedBackendStore,
  describeService,
  formatServiceId,
  listDrainedHostsAndBackends,
  listServices,
  queryTrafficHistory,
  requestDrain,
  serviceIdOfBackend,
  stripDomains,
  toPathProbes,
}

export interface MonitorDependencies {
  readonly gossip: GossipApiForMonitor
  readonly l4lb: LoadBalancerApiForMonitor
  readonly drains: DrainedBackendStore
  readonly failures: ClientFailureSources
  readonly paths: PathProbes
  /** Returns this node's name, version and dataplane, to be published by gossip. */
  readonly facts: () => LocalNodeStatus
  /** Returns the local tasks and containers, to which connections are attributed. */
  readonly workloads: () => LocalWorkloads
  /**
   * Serves a GET request that a peer forwards to this node's API, as in `navstar nodes show`.
   */
  readonly read: (path: string, query: string) => unknown
}

/**
 * Starts the cluster monitor, which measures this node's traffic, gossips its status and answers
 * queries from peers.
 */
export function startMonitor(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'registry' | 'scope'>,
  { gossip, l4lb, drains, facts, failures, paths, workloads, read }: MonitorDependencies,
): ClusterMonitor {
  const monitor = ctx.scope.own(
    new ClusterMonitor(ctx, {
      peers: gossip,
      l4lb,
      summary: drains.summary,
      facts,
      failures,
      paths,
      workloads,
    }),
  )
  registerDrainRpcHandlers(monitor, drains)
  monitor.handle('read', ({ path, query }) => read(String(path), String(query)))
  ctx.scope.run((signal) => monitor.run(signal))
  monitorMetrics(ctx.registry, () => buildClusterOverview(monitor))
  return monitor
}
