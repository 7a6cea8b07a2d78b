/** Rates the cluster's overview. `status --cluster`, `check --cluster`, the UI and the metrics share this rating. */
import type { ClusterVerdict, OverviewView } from './cluster-view.ts'

type Unrated = Omit<OverviewView, 'verdict'>

/** The state of the cluster's services, nodes or likely causes. */
export interface PartHealth {
  readonly name: string
  readonly state: 'ok' | 'warning' | 'critical'
  readonly message: string
}

/** A service that is down and a failure to join are critical. Every other problem is a warning. */
export function evaluateCluster({
  services,
  nodes,
  isJoined,
  causes: [cause],
}: Unrated): PartHealth[] {
  const warningIf = (isWarning: boolean) => (isWarning ? 'warning' : 'ok')
  return [
    {
      name: 'services',
      state: services.down > 0 ? 'critical' : warningIf(services.degraded > 0),
      message: `${services.down} down and ${services.degraded} degraded of ${services.total}`,
    },
    {
      name: 'nodes',
      state:
        isJoined === false ? 'critical' : warningIf(nodes.unreachable + nodes.withProblems > 0),
      message:
        isJoined === false
          ? 'this node has not joined its cluster'
          : `${nodes.unreachable} unreachable and ${nodes.withProblems} with problems of ${nodes.total}`,
    },
    { name: 'causes', state: warningIf(cause !== undefined), message: cause?.title ?? 'none' },
  ]
}

export function rateCluster(view: Unrated): ClusterVerdict {
  const states = evaluateCluster(view).map(({ state }) => state)
  const worst = (['critical', 'warning'] as const).find((state) => states.includes(state))
  if (worst !== undefined) return { state: worst, headline: describeTrouble(view) }
  if (!view.isComplete) return { state: 'unknown', headline: 'This node is starting' }
  const headline = view.services.total === 0 ? 'No services yet' : 'All services are healthy'
  return { state: 'ok', headline }
}

/** True if the responding node knows the whole cluster, and no part of it has a problem. */
export function isClusterHealthy(view: OverviewView): boolean {
  return view.verdict.state === 'ok'
}

function describeTrouble({ services, nodes, isJoined }: Unrated): string {
  const { down, degraded } = services
  const format = (count: number) => count.toLocaleString('en-US')
  const are = (count: number, noun: string) =>
    `${format(count)} ${noun}${count === 1 ? ' is' : 's are'}`
  if (isJoined === false) return 'This node has not joined its cluster'
  if (down > 0 && degraded > 0) return `${are(down, 'service')} down, ${format(degraded)} degraded`
  if (down > 0) return `${are(down, 'service')} down`
  if (degraded > 0) return `${are(degraded, 'service')} degraded`
  if (nodes.unreachable > 0) return `${are(nodes.unreachable, 'node')} unreachable`
  if (nodes.withProblems > 0) return `${are(nodes.withProblems, 'node')} in trouble`
  return 'The cluster needs attention'
}
