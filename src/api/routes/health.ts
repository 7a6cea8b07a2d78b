/**
 * Reduces the node status to one verdict per component (ok, warning or critical), for
 * `navstar check` and external monitoring.
 */
import { PROBLEMS } from '../../base/problem-codes.ts'
import { formatCount } from '../../base/text.ts'
import type { StatusView } from './status-view.ts'

const NO_PROBLEM = 'no problem is known'
const WORST_FIRST = ['critical', 'warning', 'ok'] as const

/** The health of one component. Components that are not configured are omitted. */
interface ComponentHealth {
  /** One of the parts in `docs/reference/problems.md`, or a task source such as `agent` or `docker`. */
  readonly name: string
  /**
   * The severity of the component's condition. `critical` means that traffic may fail. `warning`
   * means that the node still works, but possibly with outdated or incomplete data.
   */
  readonly state: (typeof WORST_FIRST)[number]
  readonly message: string
}

/** The response of `/v1/navstar/health`. */
export interface HealthView {
  /** The worst state among the components. */
  readonly state: ComponentHealth['state']
  readonly parts: readonly ComponentHealth[]
}

/**
 * Rates each component of the daemon by its first problem. A component that is still applying an
 * update counts as ok.
 */
export function evaluateNodeHealth(status: StatusView): HealthView {
  const parts = new Map<string, ComponentHealth>()
  for (const [name, message] of Object.entries(describeHealthyParts(status)))
    if (message) parts.set(name, { name, state: 'ok', message })
  for (const { part: name, severity: state, message } of status.problems.toReversed())
    parts.set(name, { name, state, message })
  const all = [...parts.values()]
  const worst = WORST_FIRST.find((level) => all.some((each) => each.state === level))
  return { state: worst ?? 'ok', parts: all }
}

/** Returns the text that each configured component shows while it has no problem. */
function describeHealthyParts(status: StatusView): Record<string, string | false | undefined> {
  const { dataplane, vips, gossip, overlay, dns, mesos, sources, state } = status
  const listening = dns.addresses.flatMap((each) =>
    each.state === 'listening' ? each.address : [],
  )
  const present = [...mesos.sources, ...sources].filter((each) => each.state !== 'absent')
  const described = {
    dataplane: dataplane.kind,
    vips: `${vips.count} served`,
    gossip: gossip.clusterId && `cluster ${gossip.clusterId}: ${gossip.members.alive} alive`,
    overlay:
      overlay &&
      `${formatCount(overlay.networks, 'network')}, tunnels to ${formatCount(overlay.nodes, 'node')}`,
    dns: listening.length > 0 && `answered at ${listening.join(', ')}`,
    ...Object.fromEntries(present.map(({ source, from }) => [source, from])),
    config: 'in use',
    state: state.directory,
    tunnel: overlay && NO_PROBLEM,
    migration: status.migration?.phase,
  }
  const others = Object.values(PROBLEMS).flatMap(({ part }) =>
    part && !(part in described) ? part : [],
  )
  return { ...described, ...Object.fromEntries(others.map((part) => [part, NO_PROBLEM])) }
}
