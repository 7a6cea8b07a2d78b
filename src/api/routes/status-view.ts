/** The JSON of a node's detailed status. `status.ts` builds it. */

import type { UserFacingError } from '../../base/errors.ts'
import type { Problem } from '../../base/health.ts'
import type { RangeConflict } from '../../model/cidr.ts'
import type { MigrationStatus } from '../../model/migration.ts'
import type { DiscoveryView, MesosView } from './discovery.ts'
import type { DnsStatusView } from './dns.ts'
import type { OverlayView } from './networks.ts'
import type { GossipView } from './nodes.ts'

/** The response of `/v1/navstar/status`. */
export interface StatusView {
  /** Everything that is wrong with the node, the most harmful first. Empty if it is healthy. */
  readonly problems: readonly Problem[]
  readonly dataplane: { readonly kind: string; readonly reason: string }
  /** Whether the kernel's load balancing rules are up to date. */
  readonly l4lb: {
    readonly isInSync: boolean
    readonly failures?: number
    readonly drifts?: number
  }
  readonly vips: { readonly count: number }
  readonly gossip: GossipView
  /** Absent unless navstar allocates overlay networks on this node. */
  readonly overlay?: OverlayView
  readonly mesos: MesosView
  readonly sources: readonly DiscoveryView[]
  /**
   * The optional features that are not set up on this node. `overlay` means that overlay networks
   * are disabled. `resolver` means that the host does not use navstar as its DNS resolver.
   */
  readonly missing: readonly ('overlay' | 'resolver')[]
  /** When the most recent finished reload began, whether or not its configuration was refused. */
  readonly lastReloadMs?: number | undefined
  /** The overlaps between navstar's address ranges and the host's addresses. Absent if there is none. */
  readonly rangeConflicts?: readonly RangeConflict[]
  /** True if an operator has drained this host. */
  readonly isDrained?: boolean | undefined
  /** Absent on a host that never had dcos-net. */
  readonly migration?: MigrationStatus | undefined
  readonly agentIp?: string | undefined
  readonly dns: DnsStatusView
  readonly state: {
    readonly directory: string
    /** The state files that were lost or damaged when the daemon started. Absent if none was. */
    readonly losses?: readonly UserFacingError[]
  }
}
