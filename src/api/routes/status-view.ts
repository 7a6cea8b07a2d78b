/** The JSON of a node's detailed status. `status.ts` builds it, and `findings.ts` evaluates it. */
import type { UserFacingError } from '../../base/errors.ts'
import type { RangeConflict } from '../../model/cidr.ts'
import type { NodeProblem } from '../../model/cluster-view.ts'
import type { MigrationStatus } from '../../model/migration.ts'
import type { MesosDiscoveryStatus, TaskDiscoveryStatusJson } from './discovery.ts'
import type { DnsStatusView } from './dns.ts'
import type { OverlayStatusView } from './networks.ts'
import type { GossipStatusResponse } from './nodes.ts'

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
    /** A fault that the dataplane works around. */
    readonly problem?: UserFacingError
    readonly failures?: number
    readonly drifts?: number
  }
  /** The data that this node has not loaded since it started: `tasks` or `zones`. Absent if none. */
  readonly loading?: readonly string[]
  /** The number of VIPs, and the number of problems that `navstar services list` lists. */
  readonly vips: { readonly count: number; readonly problems: number }
  /** The first unusable label of a local task, with the task's name. Absent if there is none. */
  readonly labelProblem?: string | undefined
  /** The first other reason why a VIP is not served as its tasks ask. Absent if there is none. */
  readonly vipProblem?: string | undefined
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
  /** The problems that the monitor evaluates over time, such as those of the clock, tunnels and clients. */
  readonly reported?: readonly NodeProblem[] | undefined
  /** Set while another process holds a TCP port of the API. */
  readonly apiProblem?: UserFacingError | undefined
  /** The overlaps between navstar's address ranges and the host's addresses. Absent if there is none. */
  readonly rangeConflicts?: readonly RangeConflict[]
  /** True if an operator has drained this host. */
  readonly isDrained?: boolean | undefined
  /** Absent on a host that never had dcos-net. */
  readonly migration?: MigrationStatus | undefined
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
