/**
 * Collects the state of all components on this node, in two forms. `/v1/navstar/status` is the
 * detailed form for operators. A short form, with at most one message per component, is published
 * to all peers by gossip.
 */

import { hostname } from 'node:os'
import type { UserFacingError } from '../../base/errors.ts'
import { VERSION } from '../../base/paths.ts'
import { isNavstarHostResolver } from '../../dns/dns.ts'
import type { RangeConflict } from '../../model/cidr.ts'
import type { NodeProblem } from '../../model/cluster-view.ts'
import type { LocalNodeStatus } from '../../monitor/monitor.ts'
import type { DaemonComponents } from '../components.ts'
import {
  describeMesosStatus,
  describeNonMesosSources,
  type MesosDiscoveryStatus,
  type TaskDiscoveryStatusJson,
} from './discovery.ts'
import { type DnsStatusView, describeDnsStatus } from './dns.ts'
import { describeOverlayStatus, type OverlayStatusView } from './networks.ts'
import { describeGossipStatus, describeJoinProblem, type GossipStatusResponse } from './nodes.ts'
import { listVipProblems } from './vips.ts'

/** The response of `/v1/navstar/status`. */
export interface StatusView {
  readonly dataplane: { readonly kind: string; readonly reason: string }
  /**
   * Whether the kernel's load balancing rules are up to date, and the last error that occurred
   * while programming them.
   */
  readonly l4lb: {
    readonly isInSync: boolean
    readonly lastError?: UserFacingError
    readonly failures?: number
    readonly drifts?: number
  }
  /** The number of VIPs, and the number of problems that `navstar services list` lists. */
  readonly vips: { readonly count: number; readonly problems: number }
  /** The first unusable label of a local task, with the task's name. Absent if there is none. */
  readonly labelProblem?: string | undefined
  readonly gossip: GossipStatusResponse
  /** Absent unless navstar allocates overlay networks on this node. */
  readonly overlay?: OverlayStatusView
  readonly mesos: MesosDiscoveryStatus
  /** The status of task discovery from Docker, the services file and Nomad. */
  readonly sources: readonly TaskDiscoveryStatusJson[]
  /**
   * The optional features that are not set up on this node. `overlay` means that overlay networks
   * are disabled. `resolver` means that the host does not use navstar as its DNS resolver.
   */
  readonly missing: readonly ('overlay' | 'resolver')[]
  /** The configuration error that made the daemon fall back to its last working configuration. */
  readonly refusedConfig?: UserFacingError | undefined
  /** When the most recent finished reload began, whether or not its configuration was refused. */
  readonly lastReloadMs?: number | undefined
  /** The problems that this node gossips, which include those of its clock, tunnels and clients. */
  readonly reported?: readonly NodeProblem[] | undefined
  /** Set while another process holds a TCP port of the API. */
  readonly apiProblem?: UserFacingError | undefined
  /** The overlaps between navstar's address ranges and the host's addresses. Absent if there is none. */
  readonly rangeConflicts?: readonly RangeConflict[]
  /** True if an operator has drained this host. */
  readonly isDrained?: boolean | undefined
  readonly agentIp?: string | undefined
  readonly dns: DnsStatusView
  /** The state directory, and the errors of state files that could not be written. */
  readonly state: {
    readonly directory: string
    readonly problems: readonly UserFacingError[]
    /** The state files that were lost or damaged when the daemon started. Absent if none was. */
    readonly losses?: readonly UserFacingError[]
  }
}

export async function describeNodeStatus(components: DaemonComponents): Promise<StatusView> {
  const { config, discovery, gossip, l4lb, dns, zones, overlay, state, refusedConfig } = components
  const { mesos, masters } = discovery
  const { kind, reason } = l4lb.dataplaneSwitch.choice
  const losses = state.losses()
  const rangeConflicts = components.rangeConflicts?.() ?? []
  return {
    dataplane: { kind, reason },
    l4lb: l4lb.balancer.status(),
    vips: {
      count: l4lb.services.snapshot.rows.size,
      problems: listVipProblems({ l4lb, zones }).length,
    },
    labelProblem: describeLabelProblem(components),
    gossip: describeGossipStatus(gossip),
    ...(overlay && { overlay: describeOverlayStatus(overlay) }),
    mesos: describeMesosStatus(mesos.agentUrl(), mesos.status(), masters),
    sources: describeNonMesosSources(discovery, config),
    missing: [
      ...(config.overlay.store === undefined ? (['overlay'] as const) : []),
      ...((await isNavstarHostResolver(config.dns)) ? [] : (['resolver'] as const)),
    ],
    refusedConfig: refusedConfig?.(),
    lastReloadMs: components.lastReloadMs?.(),
    reported: components.reportedProblems?.(),
    apiProblem: components.apiProblems?.()[0],
    ...(rangeConflicts.length > 0 && { rangeConflicts }),
    isDrained: components.isHostDrained?.(),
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
): () => Promise<LocalNodeStatus> {
  const { config, clock, discovery, l4lb, dns, overlay, state } = components
  const { mesos } = discovery
  let drift = { count: 0, untilMs: 0 }
  return async () => {
    const { drifts } = l4lb.balancer.status()
    if (drifts > drift.count) drift = { count: drifts, untilMs: clock.nowMs() + DRIFT_REPORT_MS }
    const [unreachable] = overlay?.tunnel.unreachablePeers() ?? []
    const hasRecentDrift = clock.nowMs() < drift.untilMs
    const { addresses, problems } = await dns.inspect()
    const isListening =
      addresses.some((each) => each.state === 'listening') &&
      addresses.every((each) => each.state !== 'failed')
    const { sources } = describeMesosStatus(mesos.agentUrl(), mesos.status(), undefined)
    const stale = [...sources, ...describeNonMesosSources(discovery, config)].find(
      ({ state, problem }) => problem && state !== 'absent',
    )
    return {
      hostname: hostname(),
      zone: config.l4lb.zone,
      version: VERSION,
      // The names of the properties below are part of this node's gossiped status. Other nodes read
      // them, so they must not be renamed.
      plane: l4lb.dataplane.kind,
      problems: {
        plane: describeDataplaneProblem(components),
        drift: hasRecentDrift
          ? 'another program changed the dataplane; navstar repairs it'
          : undefined,
        backends: l4lb.balancer.health.isCutOff
          ? 'most backends that it uses do not answer'
          : undefined,
        labels: describeLabelProblem(components),
        gossip: describeJoinProblem(components.gossip),
        tasks: stale?.problem?.message,
        names: dns.status.lastError?.message ?? (isListening ? undefined : problems[0]),
        upstream: isListening ? problems[0] : undefined,
        overlay: overlay?.problems()[0]?.message,
        tunnel: unreachable && `${unreachable} answers, but not through the tunnel`,
        records: components.gossip.quotaProblems.list()[0]?.message,
        state: state.problems()[0]?.message,
        config: describeConfigProblem(components) ?? components.gossip.revocationProblem?.message,
      },
    }
  }
}

function describeDataplaneProblem({ l4lb }: DaemonComponents): string | undefined {
  return (l4lb.balancer.status().lastError ?? l4lb.dataplane.problems?.()[0])?.message
}

function describeConfigProblem({
  refusedConfig,
  apiProblems,
  rangeConflicts,
}: DaemonComponents): string | undefined {
  if (refusedConfig?.()) return 'the last good configuration is used'
  return (apiProblems?.()[0] ?? rangeConflicts?.().find(({ isExcluded }) => !isExcluded))?.message
}

function describeLabelProblem({ l4lb }: DaemonComponents): string | undefined {
  const [first, ...rest] = l4lb.labelProblems()
  return rest.length === 0 ? first : `${rest.length + 1} labels are unusable, such as in ${first}`
}
