/**
 * The running components from which the API builds its responses. The daemon supplies them, and
 * each route picks the ones that it uses, so the API never imports the daemon.
 */

import type { Clock } from '../base/clock.ts'
import type { HealthRegistry } from '../base/health.ts'
import type { LostState } from '../base/lost-state.ts'
import type { StateWriter } from '../base/state-dir.ts'
import type { Table } from '../base/table.ts'
import type { CniFileWatcher } from '../cni/cni.ts'
import type { DaemonConfig } from '../config/config.ts'
import type { OptionValue } from '../config/load.ts'
import type { Discovery, NetworkKeeper } from '../discovery/discovery.ts'
import type { DnsComponent } from '../dns/dns.ts'
import type { Gossip } from '../gossip/gossip.ts'
import type { Ingress } from '../ingress/ingress.ts'
import type { AddressPolicy, LoadBalancer } from '../l4lb/l4lb.ts'
import type { RunningMigration } from '../migration/migration.ts'
import type { RangeConflict } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import type { Network, NetworkName, NodeSubnet, SubnetKey, Vtep } from '../model/network.ts'
import type { NodeId } from '../model/node.ts'
import type { Overlay } from '../overlay/overlay.ts'

/** The daemon's running components and its configuration, as the API routes use them. */
export interface Components {
  readonly clock: Clock
  readonly health: HealthRegistry
  readonly state: StateWriter
  readonly config: DaemonConfig
  /** The effective configuration options, written as on the command line, with secrets redacted. */
  readonly settings?: readonly OptionValue[] | undefined
  /** Returns the wall time at which the most recent finished reload began. */
  readonly lastReloadMs?: (() => number | undefined) | undefined
  /** Returns true if an operator has drained this host. */
  readonly isHostDrained?: () => boolean
  readonly discovery: Discovery
  readonly lostState: LostState
  readonly gossip: Gossip
  readonly ingress: Pick<Ingress, 'describe'>
  readonly l4lb: LoadBalancer
  /** Decides which addresses a task may use, as a literal VIP or as a backend. */
  readonly addressPolicy: AddressPolicy
  /** Returns the overlaps between navstar's address ranges and the addresses that the host uses. */
  readonly rangeConflicts?: () => readonly RangeConflict[]
  readonly dns: DnsComponent
  /**
   * The DNS records that this node serves, and the errors found in DNS data received from peers.
   */
  readonly zones: DnsComponent['zones']
  /**
   * The overlay network component. Undefined if overlay networks are disabled, or if DC/OS' Mesos
   * modules manage them instead of navstar.
   */
  readonly overlay: Overlay | undefined
  /** The overlay's networks, subnets and VTEPs. Undefined if overlay networks are disabled. */
  readonly topology: OverlayTopology | undefined
  /** Present whenever `overlay` is. */
  readonly dockerNetworks?: NetworkKeeper | undefined
  readonly cniFiles?: CniFileWatcher | undefined
  /** Absent on a host that never had dcos-net. */
  readonly migration?: RunningMigration | undefined
}

/** The overlay's networks, subnets and VTEPs, whether navstar or DC/OS' modules allocate them. */
export interface OverlayTopology {
  readonly networks: Table<NetworkName, Network>
  /** The overlay subnets that are leased to this node. */
  readonly leases: Table<SubnetKey, NodeSubnet>
  readonly vteps: Table<NodeId, Vtep>
  /** Returns all other nodes of the overlay, with their VTEPs and subnets. */
  readonly others: () => Iterable<OverlayNode>
  /** Undefined while dcos-net programs the tunnels. */
  readonly tunnel?: Overlay['tunnel'] | undefined
}

/** A node of the overlay, with its VTEP, its underlay address and its subnets. */
export interface OverlayNode extends Vtep {
  readonly nodeIp: Ip
  readonly leases: readonly NodeSubnet[]
}
