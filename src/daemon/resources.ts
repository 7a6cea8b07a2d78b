/** The daemon's state over HTTP; the CLI prints the same. */
import type { Resources } from '../admin/admin.ts'
import type { Clock } from '../base/clock.ts'
import type { Entry } from '../base/entries.ts'
import type { NavstarError, Problem } from '../base/error.ts'
import type { StateWriter } from '../base/state-writer.ts'
import type { Table } from '../base/table.ts'
import type { DaemonConfig } from '../config/config.ts'
import type { ShownSetting } from '../config/settings.ts'
import { type Dns, isHostPointed } from '../dns/dns.ts'
import type { Gossip } from '../gossip/gossip.ts'
import { type AddressRules, type L4lb, type PlaneSwitch, planServices } from '../l4lb/l4lb.ts'
import type { FollowedMasters } from '../mesos/mesos.ts'
import type { BackendRecord, BackendRecordKey } from '../model/backend-record.ts'
import type { Overlay } from '../overlay/overlay.ts'
import { dcosResources } from './dcos-resources.ts'
import { type MesosStatusView, mesosStatusView } from './mesos-status.ts'
import { type NameStatusView, nameResources, nameStatusView } from './name-resources.ts'
import { networkResources, type OverlayStatusView, overlayStatusView } from './network-resources.ts'
import { type GossipStatusView, gossipStatusView, nodeResources } from './node-resources.ts'
import type { NodeTasks } from './node-tasks.ts'
import { type OverlayFacts, overlayModuleResources } from './overlay-module-resources.ts'
import { packetResources } from './packet-explanations.ts'
import { type PlanReport, problemText } from './plan-report.ts'
import { planeResources } from './plane-resources.ts'
import { readinessResources } from './readiness.ts'
import { type TaskSourceView, taskSourceViews } from './source-status.ts'
import { explanationResources } from './task-explanations.ts'
import { vipResources } from './vip-resources.ts'

/** The answer of `/v1/navstar/status`. */
export interface StatusView {
  readonly plane: { readonly kind: string; readonly reason: string }
  /** Whether the kernel is as it should be, and what stands in the way. */
  readonly l4lb: {
    readonly isInSync: boolean
    readonly lastError?: Problem
    readonly failures?: number
    readonly drifts?: number
  }
  /** How many VIPs there are, and how many problems `navstar vips` lists beside them. */
  readonly vips: { readonly count: number; readonly problems: number }
  readonly gossip: GossipStatusView
  /** Absent where this node allocates no overlay networks. */
  readonly overlay?: OverlayStatusView
  readonly mesos: MesosStatusView
  /** Docker and the services file. */
  readonly sources: readonly TaskSourceView[]
  /** What is not set up: a store for overlay networks; the host's resolver. Neither is a failure. */
  readonly missing: readonly ('overlay' | 'resolver')[]
  /** Why the last good configuration is used in place of the newest. */
  readonly refusedConfig?: Problem | undefined
  readonly agentIp?: string | undefined
  readonly dns: NameStatusView
  /** What the next start needs to know, and why it is not written. */
  readonly state: { readonly directory: string; readonly problems: readonly Problem[] }
}

/** The parts of a running daemon. */
export interface RunningDaemon extends NodeTasks {
  readonly config: DaemonConfig
  /** The same as it was given, without secrets. */
  readonly settings?: readonly ShownSetting[]
  /** Why a newer configuration is not in use. */
  readonly refusedConfig?: () => Problem | undefined
  /** Undefined without `--masters`. */
  readonly masters: FollowedMasters | undefined
  readonly gossip: Gossip
  readonly l4lb: L4lb
  /** Which addresses literal VIPs may have. */
  readonly rules: AddressRules
  readonly dns: Dns
  /** All that DNS answers from. */
  readonly zoneEntries: Table<string, Entry>
  /** Undefined without overlay networks. */
  readonly overlay: Overlay | undefined
  /** The same where DC/OS' modules allocate. */
  readonly overlayFacts: OverlayFacts | undefined
  /** Of all nodes. */
  readonly backends: Table<BackendRecordKey, BackendRecord>
  /** What of this node's tasks or of others' records cannot be used. */
  readonly problems: () => readonly NavstarError[]
  readonly planeSwitch: PlaneSwitch
  readonly clock: Clock
  readonly state: StateWriter
}

/** The resources of the admin server. */
export function daemonResources(parts: RunningDaemon): Resources {
  return {
    ...vipResources(parts),
    '/v1/navstar/status': () => statusView(parts),
    '/v1/navstar/plan': () => planReport(parts),
    ...planeResources(parts.config, parts.planeSwitch),
    ...nameResources(parts),
    ...nodeResources(parts.gossip),
    ...networkResources(parts),
    ...overlayModuleResources(parts),
    ...explanationResources(parts),
    ...packetResources(parts),
    ...dcosResources(parts),
    ...readinessResources(parts),
  }
}

/** What the daemon wants against what the kernel and `navstar-dns` have now; empty while all is well. */
async function planReport(parts: RunningDaemon): Promise<PlanReport> {
  const { config, nodeIp, l4lb, overlay, dns, planeSwitch, problems } = parts
  const { kind, reason } = planeSwitch.choice
  const services = new Map(l4lb.services.snapshot.rows)
  const plan = await planServices(kind, { options: config.l4lb, nodeIp, services })
  const all = [...problems(), ...l4lb.problems(), ...(overlay?.problems() ?? [])]
  const tunnels = (await overlay?.tunnel.preview()) ?? []
  const operations = [...plan.operations, ...tunnels, ...(await dns.preview())]
  return { plane: { kind, reason }, ...plan, operations, problems: all.map(problemText) }
}

/** The status of this node. */
export async function statusView(parts: RunningDaemon): Promise<StatusView> {
  const { config, mesos, masters, gossip, l4lb, dns, overlay, planeSwitch, problems, state } = parts
  const { kind, reason } = planeSwitch.choice
  return {
    plane: { kind, reason },
    l4lb: l4lb.status(),
    vips: {
      count: l4lb.services.snapshot.rows.size,
      problems: problems().length + l4lb.problems().length,
    },
    gossip: gossipStatusView(gossip),
    ...(overlay && { overlay: overlayStatusView(overlay) }),
    mesos: mesosStatusView(mesos.agentUrl(), mesos.status(), masters),
    sources: taskSourceViews(parts),
    missing: [
      ...(config.overlay.store === undefined ? (['overlay'] as const) : []),
      ...((await isHostPointed(config.dns)) ? [] : (['resolver'] as const)),
    ],
    refusedConfig: parts.refusedConfig?.(),
    agentIp: mesos.agentIp(),
    dns: await nameStatusView(dns),
    state: { directory: config.gossip.stateDirectory, problems: state.problems() },
  }
}
