/**
 * Reduces the node status to one verdict per component (ok, warning or critical), for
 * `navstar status`, `navstar check` and external monitoring.
 */
import { formatCount } from '../../base/text.ts'
import { listFindings, ONLY_IN_SUMMARY } from './findings.ts'
import type { StatusView } from './status-view.ts'

const WORST_FIRST = ['critical', 'warning', 'ok'] as const

/** The health of one component. Components that are not configured are omitted. */
interface ComponentHealth {
  /**
   * The name of the checked component or condition: `dataplane`, `vips`, `gossip`, `overlay`,
   * `dns`, `docker`, `config`, `api`, `agent` (Mesos agent), `leader` (Mesos leader lookup), `stream`
   * (Mesos master's events), `services` (services file), `state` (state directory), `backends`
   * (their reachability), `clients` (failing connections), `ranges`, `clock` (clock skew), `drift` (kernel changes by other programs),
   * `udp` (closed ports of backends), `mtu` (lost large packets), `migration` (from dcos-net) or `tunnel` (VXLAN connectivity).
   */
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
 * Rates each component of the daemon by its first finding. A component that is still applying an
 * update counts as ok.
 */
export function evaluateNodeHealth(status: StatusView): HealthView {
  const parts = new Map<string, ComponentHealth>()
  for (const [name, message] of Object.entries(describeHealthyParts(status)))
    if (message) parts.set(name, { name, state: 'ok', message })
  for (const { part: name, state, message } of listFindings(status).toReversed())
    parts.set(name, { name, state, message })
  const all = [...parts.values()]
  const worst = WORST_FIRST.find((level) => all.some((each) => each.state === level))
  return { state: worst ?? 'ok', parts: all }
}

/** Returns the text that each configured component shows while it has no finding. */
function describeHealthyParts(status: StatusView): Record<string, string | false | undefined> {
  const { dataplane, vips, gossip, overlay, dns, mesos, sources, state } = status
  const listening = dns.addresses.flatMap((each) =>
    each.state === 'listening' ? each.address : [],
  )
  const present = [...mesos.sources, ...sources].filter((each) => each.state !== 'absent')
  const monitored = ONLY_IN_SUMMARY.filter((name) => name !== 'tunnel' || overlay)
  return {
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
    ...Object.fromEntries(monitored.map((name) => [name, 'no problem is known'])),
  }
}
