import { isNavstarHostResolver } from '../../dns/dns.ts'
import type { Components } from '../components.ts'
import { describeMesos, describeSource } from './discovery.ts'
import { describeDns } from './dns.ts'
import { describeOverlay } from './networks.ts'
import { describeGossip } from './nodes.ts'
import type { StatusView } from './status-view.ts'

export async function describeStatus(components: Components): Promise<StatusView> {
  const { config, discovery, gossip, l4lb, overlay, dns, state, health } = components
  const { mesos, masters } = discovery
  const [problems, dnsStatus, migration, isResolver] = await Promise.all([
    health.list(),
    describeDns(dns),
    components.migration?.status(),
    isNavstarHostResolver(config.dns),
  ])
  const { kind, reason } = l4lb.selection.choice
  const { isInSync, failures, drifts } = l4lb.balancer.status()
  const losses = state.losses()
  const rangeConflicts = components.rangeConflicts?.() ?? []
  return {
    problems,
    dataplane: { kind, reason },
    l4lb: { isInSync, failures, drifts },
    vips: {
      count: [...l4lb.services.snapshot.rows.values()].filter(({ aliasOf }) => !aliasOf).length,
    },
    gossip: describeGossip(gossip),
    ...(overlay && { overlay: describeOverlay(overlay) }),
    mesos: describeMesos(mesos, masters),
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
