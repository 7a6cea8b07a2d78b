/**
 * Collects the state of all components on this node, in two forms. `/v1/navstar/status` is the
 * detailed form for operators. A short form, with at most one message per component, is published
 * to all peers by gossip.
 */

import { hostname } from 'node:os'
import { VERSION } from '../../base/paths.ts'
import { isNavstarHostResolver } from '../../dns/dns.ts'
import type { LocalNodeStatus } from '../../monitor/monitor.ts'
import type { DaemonComponents } from '../components.ts'
import { describeMesosStatus, describeNonMesosSources } from './discovery.ts'
import { describeDnsStatus } from './dns.ts'
import {
  type FindingInputs,
  listFindings,
  ONLY_IN_SUMMARY,
  selectGossipedProblems,
} from './findings.ts'
import { describeOverlayStatus } from './networks.ts'
import { describeGossipStatus } from './nodes.ts'
import type { StatusView } from './status-view.ts'
import { createVipProblemReader, describeVipProblem } from './vip-problems.ts'
import { listVipProblems } from './vips.ts'

export async function describeNodeStatus(components: DaemonComponents): Promise<StatusView> {
  const { config, l4lb, zones } = components
  const { kind, reason } = l4lb.dataplaneSwitch.choice
  return {
    dataplane: { kind, reason },
    vips: {
      count: l4lb.services.snapshot.rows.size,
      problems: listVipProblems({ l4lb, zones }).length,
    },
    vipProblem: describeVipProblem(components),
    ...(await describeOwnStatus(components)),
    missing: [
      ...(config.overlay.store === undefined ? (['overlay'] as const) : []),
      // DC/OS writes resolv.conf itself.
      ...(components.migration || (await isNavstarHostResolver(config.dns))
        ? []
        : (['resolver'] as const)),
    ],
    reported: components.reportedProblems?.()?.filter(({ part }) => ONLY_IN_SUMMARY.includes(part)),
  }
}

/** Returns the part of the status that decides readiness. It performs no I/O. */
export function describeServingStatus({
  l4lb,
  dns,
  overlay,
}: Pick<DaemonComponents, 'l4lb' | 'dns' | 'overlay'>): Pick<
  StatusView,
  'l4lb' | 'overlay' | 'loading'
> &
  Pick<FindingInputs, 'dns'> {
  // A node whose peers are all down never receives the cluster's full list of services. It still
  // counts as ready, because it serves the services that it knows.
  const isWithoutPeers = l4lb.balancer.hasStarted && !l4lb.services.snapshot.isComplete
  const tables = Object.entries({ tasks: l4lb.services, zones: l4lb.names })
  const loading = tables.flatMap(([name, { snapshot }]) =>
    snapshot.isComplete || isWithoutPeers ? [] : name,
  )
  const [problem] = l4lb.dataplane.problems?.() ?? []
  return {
    l4lb: { ...l4lb.balancer.status(), ...(problem && { problem }) },
    ...(overlay && { overlay: describeOverlayStatus(overlay) }),
    ...(loading.length > 0 && { loading }),
    dns: dns.status,
  }
}

/** Returns the part of the status from which the gossiped problems are derived. */
async function describeOwnStatus(
  components: DaemonComponents,
): Promise<Omit<StatusView, 'dataplane' | 'vips' | 'missing'>> {
  const { config, discovery, gossip, dns, state, refusedConfig } = components
  const { mesos, masters } = discovery
  const losses = state.losses()
  const rangeConflicts = components.rangeConflicts?.() ?? []
  return {
    ...describeServingStatus(components),
    labelProblem: describeLabelProblem(components),
    gossip: describeGossipStatus(gossip),
    mesos: describeMesosStatus(mesos.agentUrl(), mesos.status(), masters),
    sources: describeNonMesosSources(discovery, config),
    refusedConfig: refusedConfig?.(),
    lastReloadMs: components.lastReloadMs?.(),
    apiProblem: components.apiProblems?.()[0],
    ...(rangeConflicts.length > 0 && { rangeConflicts }),
    isDrained: components.isHostDrained?.(),
    migration: await components.migration?.status(),
    agentIp: mesos.agentIp(),
    dns: await describeDnsStatus(dns),
    state: {
      directory: config.gossip.stateDirectory,
      problems: state.problems(),
      ...(losses.length > 0 && { losses }),
    },
  }
}

/**
 * After another program modifies navstar's load balancing rules in the kernel, the node's status
 * shows a warning for this long. The daemon repairs the rules within a second, so an operator would
 * otherwise never notice.
 */
const DRIFT_REPORT_MS = 300_000

/**
 * Returns a function that reads this node's hostname, zone, version, dataplane and current
 * problems. The cluster monitor calls it periodically and gossips the result to all peers.
 */
export function createLocalNodeStatusReader(
  components: DaemonComponents,
  udpProblem: () => string | undefined,
): () => Promise<LocalNodeStatus> {
  const { config, clock, l4lb, topology } = components
  const readVipProblem = createVipProblemReader(components)
  let drift = { count: 0, untilMs: 0 }
  return async () => {
    const { drifts } = l4lb.balancer.status()
    if (drifts > drift.count) drift = { count: drifts, untilMs: clock.nowMs() + DRIFT_REPORT_MS }
    const [unreachable] = topology?.tunnel?.unreachablePeers() ?? []
    const hasRecentDrift = clock.nowMs() < drift.untilMs
    const findings = listFindings({
      ...(await describeOwnStatus(components)),
      vipProblem: readVipProblem(),
    })
    return {
      hostname: hostname(),
      zone: config.l4lb.zone,
      version: VERSION,
      // The names of the properties below are part of this node's gossiped status. Other nodes read
      // them, so they must not be renamed.
      plane: l4lb.dataplane.kind,
      reportsClients: true,
      problems: {
        ...selectGossipedProblems(findings),
        drift: hasRecentDrift
          ? 'another program changed the dataplane; navstar repairs it'
          : undefined,
        backends: l4lb.balancer.health.isCutOff
          ? 'most backends that it uses do not answer'
          : undefined,
        udp: udpProblem(),
        tunnel: unreachable && `${unreachable} answers, but not through the tunnel`,
      },
    }
  }
}

function describeLabelProblem({ l4lb }: DaemonComponents): string | undefined {
  const [first, ...rest] = l4lb.labelProblems()
  return rest.length === 0 ? first : `${rest.length + 1} labels are unusable, such as in ${first}`
}
