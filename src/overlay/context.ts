import { uptime } from 'node:os'
import { formatWallTime } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { readBootId } from '../base/state-files.ts'
import type { Table } from '../base/table.ts'
import type { Cidr, RangeInUse } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import type { Network, NetworkName, NodeSubnet, SubnetKey, Vtep } from '../model/network.ts'
import type { NodeId } from '../model/node.ts'
import { overlayMetrics } from './metrics.ts'
import type { NodeEncryption, OverlayPeer } from './peers/peer.ts'

/** The daemon's shared services, such as its clock and logger, without access to state files. */
export type OverlayContext = Omit<DaemonContext, 'state' | 'stateDirectory'>

/**
 * The networks, subnets, VTEPs and peers from which this node's VXLAN, nftables and WireGuard
 * configuration is computed. The tables load gradually at start-up, and nothing is deleted from the
 * kernel until they have loaded.
 */
export interface OverlayTables {
  /** Returns the MTU that DC/OS prescribes for the VXLAN device, if it does. */
  readonly maxTunnelMtu?: () => number | undefined
  readonly networks: Table<NetworkName, Network>
  /** The subnets leased to this node. */
  readonly ownSubnets: Table<SubnetKey, NodeSubnet>
  /**
   * This node's VTEP, as a table with at most one row. It is empty until the node has been
   * allocated a VTEP address.
   */
  readonly vteps: Table<NodeId, Vtep>
  /** This node's public key and stage, as a table that is empty while the node does not encrypt. */
  readonly encryption?: Table<NodeId, NodeEncryption>
  /** The VTEPs and subnets of all nodes except this one. */
  readonly peers: Table<NodeId, OverlayPeer>
  /** Returns this node's underlay address, or undefined until it is known. It can change. */
  readonly nodeIp: () => Ip | undefined
  /** True if the node's IP may be on none of the host's links. */
  readonly mayBeBehindNat?: boolean
  readonly host?: HostConstraints | undefined
}

/** The parts of the host's own configuration that the overlay must not disturb. */
export interface HostConstraints {
  /** The addresses that the host needs. The overlay's routes and rules leave them out. */
  readonly rangesInUse: Table<string, RangeInUse>
  /**
   * The row `udp` is true if a firewall of the host treats untracked UDP packets differently from new
   * ones. The table is incomplete until the firewalls have been read.
   */
  readonly trackingNeeds: Table<'udp', boolean>
  readonly usesIpvs?: boolean
  readonly boundary?: BoundaryInputs
}

export interface BoundaryInputs {
  /** Undefined if all machines may route to containers and VIPs. */
  readonly routedClients: readonly Cidr[] | undefined
  /** Saves the nft script for the next boot, and reports a failure itself. */
  save(script: string): void
}

/** Identifies the host's current boot, to detect state that was saved before a reboot. */
export interface BootClock {
  /** The kernel's boot id, e.g. `1bc56cb8-7d6d-4a2e-9974-09f3610e581c`. */
  readonly id: string
  /** Returns the time since boot, including suspend. All processes see the same value. */
  uptimeMs(): number
}

export function readBootClock(): BootClock {
  return { id: readBootId(), uptimeMs: () => uptime() * 1000 }
}

/**
 * Summarizes how often this daemon has restored lost overlay data since it started, for example
 * network definitions that were missing from the allocation store.
 */
export interface RepairSummary {
  readonly count: number
  /** The time of the last repair, in ISO 8601 format. */
  readonly lastAt: string
  /**
   * A description of the last repair, e.g. `the store had lost changes to web`, where `web` is an
   * overlay network.
   */
  readonly last: string
}

/**
 * Logs and counts the occasions on which the daemon restored lost overlay data, either in the
 * allocation store or in a local file. `navstar status` shows the result.
 */
export class RepairLog {
  summary: RepairSummary | undefined
  readonly #ctx: Pick<DaemonContext, 'clock' | 'log' | 'registry'>

  constructor(ctx: Pick<DaemonContext, 'clock' | 'log' | 'registry'>) {
    this.#ctx = ctx
  }

  add(kind: 'network' | 'claim' | 'address' | 'file', description: string): void {
    const { clock, log, registry } = this.#ctx
    const count = (this.summary?.count ?? 0) + 1
    this.summary = { count, lastAt: formatWallTime(clock.wallMs()), last: description }
    overlayMetrics(registry).repairs.inc({ kind })
    log.child('overlay').warn('repaired lost overlay state', { kind, description })
  }
}

/** Delays the deletion of objects until they have been unused for `durationMs` without a break. */
export class GracePeriod<Name extends string> {
  readonly #durationMs: number
  readonly #unusedSinceMs = new Map<Name, number>()

  constructor(durationMs: number) {
    this.#durationMs = durationMs
  }

  /**
   * True if at least one unused object is waiting for its grace period to end, after which it may
   * be deleted.
   */
  get isWaiting(): boolean {
    return this.#unusedSinceMs.size > 0
  }

  /**
   * Returns the objects that have been unused for the whole grace period and may now be deleted.
   *
   * @param unused all objects that are currently unused. An object that is missing from this list
   * is in use again, so its grace period is cancelled.
   */
  findExpired(unused: Iterable<Name>, nowMs: number): readonly Name[] {
    const names = new Set(unused)
    for (const name of this.#unusedSinceMs.keys())
      if (!names.has(name)) this.#unusedSinceMs.delete(name)
    return [...names].filter((name) => {
      const sinceMs = this.#unusedSinceMs.get(name) ?? nowMs
      this.#unusedSinceMs.set(name, sinceMs)
      return nowMs - sinceMs >= this.#durationMs
    })
  }
}
