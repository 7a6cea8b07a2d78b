/**
 * Starts the cluster monitor. It reports the health and traffic of the whole cluster from any node,
 * and lets operators drain backends. The daemon creates a `DrainStore` before it starts
 * the load balancer, so that a drained backend is never announced as active. It calls
 * `startMonitor` after all other components have started.
 */

import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { askNodes } from './ask-nodes.ts'
import { ClusterMonitor } from './collector.ts'
import { listDrains, requestDrain, serveDrains } from './drain-requests.ts'
import { DrainStore } from './drains.ts'
import { describeDifferingOptions } from './health/differing-options.ts'
import { toPathProbes } from './health/path-probes.ts'
import type {
  FailureSources,
  MonitorGossip,
  MonitorL4lb,
  PathProbes,
  TaskNameLister,
} from './inputs.ts'
import { monitorMetrics } from './metrics.ts'
import type { LocalStatus } from './node-summary.ts'
import { serviceIdOfBackend } from './service-id.ts'
import { stripDomains } from './service-names.ts'
import type { LocalWorkloads } from './traffic/attribution.ts'
import {
  buildOverview,
  buildServiceMap,
  describeService,
  listServices,
  queryHistory,
} from './views.ts'

export type { ClusterMonitor }
export {
  askNodes,
  buildOverview,
  buildServiceMap,
  DrainStore,
  describeService,
  listDrains,
  listServices,
  queryHistory,
  requestDrain,
  serviceIdOfBackend,
  stripDomains,
  toPathProbes,
}

export interface MonitorInputs {
  readonly gossip: MonitorGossip
  readonly l4lb: MonitorL4lb
  readonly drains: DrainStore
  readonly failures: FailureSources
  readonly paths: PathProbes
  /** Returns this node's name, version and dataplane, to be published by gossip. */
  readonly facts: () => LocalStatus
  /** Returns the local tasks and containers, to which connections are attributed. */
  readonly workloads: () => LocalWorkloads
  readonly listTaskNames: TaskNameLister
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
  { gossip, l4lb, drains, facts, failures, paths, workloads, listTaskNames, read }: MonitorInputs,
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
      listTaskNames,
    }),
  )
  // Records that were restored from disk may be outdated.
  ctx.health.watch(
    'OPTIONS_DIFFER',
    () => gossip.records.snapshot.isComplete && describeDifferingOptions(monitor.inventory),
  )
  serveDrains(monitor, drains)
  const readSchema = v.object({ path: v.string(), query: v.string() })
  gossip.rpc.define('read', readSchema, ({ path, query }) => read(path, query))
  ctx.scope.run((signal) => monitor.run(signal))
  monitorMetrics(ctx.registry, () => buildOverview(monitor))
  return monitor
}
