import { isNavstarHostResolver } from '../../dns/dns.ts'
import type { DaemonComponents } from '../components.ts'
import { describeMesosStatus, describeSource } from './discovery.ts'
import { describeDnsStatus } from './dns.ts'
import { describeOverlayStatus } from './networks.ts'
import { describeGossipStatus } from './nodes.ts'
import type { StatusView } from './status-view.ts'

export async function describeNodeStatus(components: DaemonComponents): Promise<StatusView> {
  const { config, discovery, gossip, l4lb, overlay, dns, state, health } = components
  const { mesos, masters } = discovery
  const [problems, dnsStatus, migration, isResolver] = await Promise.all([
    health.list(),
    describeDnsStatus(dns),
    components.migration?.status(),
    isNavstarHostResolver(config.dns),
  ])
  const { kind, reason } = l4lb.dataplaneSwitch.choice
  const { isInSync, failures, drifts } = l4lb.balancer.status()
  const losses = state.losses()
  const rangeConflicts = components.rangeConflicts?.() ?? []
  return {
    problems,
    dataplane: { kind, reason },
    l4lb: { isInSync, failures, drifts },
    vips: { count: l4lb.services.snapshot.rows.size },
    gossip: describeGossipStatus(gossip),
    ...(overlay && { overlay: describeOverlayStatus(overlay) }),
    mesos: describeMesosStatus(mesos, masters),
    sources: discovery.sources.map(describeSource),
    missing: [
      ...(config.overlay.store === undefined ? (['overlay'] as const) : []),
      // DC/OS writes resolv.conf itself.
      ...(migration || isResolver ? [] : (['resolver'] as const)),
    ],
    lastReloadMs: components.lastReloadMs?.(),
    ...(rangeConflicts.length > 0 && { rangeConflicts }),
    isDrained: components.isHostDrained?.(),
    migration,
    agentIp: mesos.agentIp(),
    dns: dnsStatus,
    state: { directory: config.gossip.stateDirectory, ...(losses.length > 0 && { losses }) },
  }
}
