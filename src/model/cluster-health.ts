/** Rates the cluster's overview. `status --cluster`, `check --cluster` and the chaos test share this rating. */
import type { ClusterOverviewResponse } from './cluster-view.ts'

/** The state of the cluster's services, nodes or likely causes. */
export interface ClusterPartHealth {
  readonly name: string
  readonly state: 'ok' | 'warning' | 'critical'
  readonly message: string
}

/** A service that is down is critical, and every other problem is a warning. */
export function evaluateCluster({
  services,
  nodes,
  causes: [cause],
}: ClusterOverviewResponse): ClusterPartHealth[] {
  const warningIf = (isWarning: boolean) => (isWarning ? 'warning' : 'ok')
  return [
    {
      name: 'services',
      state: services.down > 0 ? 'critical' : warningIf(services.degraded > 0),
      message: `${services.down} down and ${services.degraded} degraded of ${services.total}`,
    },
    {
      name: 'nodes',
      state: warningIf(nodes.unreachable + nodes.withProblems > 0),
      message: `${nodes.unreachable} unreachable and ${nodes.withProblems} with problems of ${nodes.total}`,
    },
    { name: 'causes', state: warningIf(cause !== undefined), message: cause?.title ?? 'none' },
  ]
}

/** True if the responding node knows the whole cluster, and no part of it has a problem. */
export function isClusterHealthy(view: ClusterOverviewResponse): boolean {
  return (
    view.isComplete &&
    view.isJoined !== false &&
    evaluateCluster(view).every(({ state }) => state === 'ok')
  )
}
