/**
 * The interfaces through which the cluster monitor uses gossip and the load balancer. The monitor
 * declares them itself, so that it does not have to import those components.
 */
import type { Table } from '../base/table.ts'
import type { Ping } from '../kernel/path-mtu.ts'
import type { BackendRecord, BackendRecordKey } from '../model/backend.ts'
import type { CallerCounters } from '../model/caller.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId, Rpc } from '../model/node.ts'
import type { ClusterRecord, GossipRecordId } from '../model/record.ts'
import type { Backend, RejectedDestination, Service, ServiceKey } from '../model/vip.ts'

/** The gossip features that the cluster monitor uses: membership, replicated data and RPC. */
export interface MonitorGossip {
  readonly self: NodeId
  readonly clusterId: string | undefined
  readonly members: Table<NodeId, Member>
  readonly records: Table<GossipRecordId, ClusterRecord>
  isIsolated(): boolean
  /** True if this host has had traffic other than gossip in the last seconds. */
  isHostBusy(): boolean
  /** Why this node cannot join its cluster. */
  readonly joinBlocker?: string | undefined
  readonly rpc: Rpc
}

/** Returns the names of a node's tasks, such as `db.shop`, including those without a VIP. */
export type TaskNameLister = (node: NodeId) => readonly string[]

type BackendAddress = Pick<Backend, 'address' | 'port'>

/** The kernel's connection counters for one backend. */
export interface BackendTrafficCounters extends BackendAddress {
  readonly connections?: number
  readonly activeConnections?: number
  readonly failures?: number
  /** The TCP handshakes that are waiting for an answer. */
  readonly pendingConnections?: number
  readonly connectTimes?: readonly number[]
}

/** The part of the load balancer that the monitor uses. */
export interface MonitorL4lb {
  /** The backends of all nodes that are not dead. */
  readonly backends: Table<BackendRecordKey, BackendRecord>
  readonly services: Table<ServiceKey, Service>
  readonly registry: {
    /** Returns the backends that a node has published, even if the node is dead. */
    publishedBy(node: NodeId): readonly BackendRecord[]
    countPublishedBy(node: NodeId): number
    /**
     * Returns true if the current update of a node's backends was caused by that node failing or
     * recovering. Returns false for other causes, such as tasks starting or stopping. Call it only
     * from a change listener of the `backends` table.
     */
    isStateChanging(node: NodeId): boolean
  }
  /**
   * True if this node has stopped sending new connections to a backend because connections to it
   * fail. The backend is given as in `tcp/10.0.0.1:8080`.
   */
  isEjected(backend: string): boolean
  /** True once the load balancer has loaded all backends and programmed all VIPs in the kernel. */
  isInSync(): boolean
  /** Returns true if the backend accepts a TCP connection. */
  isAccepting(backend: BackendAddress): Promise<boolean>
  readonly dataplane: {
    statistics(): Promise<ReadonlyMap<ServiceKey, readonly BackendTrafficCounters[]>>
    callers?(nowMs: number): Promise<readonly CallerCounters[]>
    openConnections(
      members: readonly { readonly key: ServiceKey; readonly backend: BackendAddress }[],
    ): Promise<readonly number[]>
  }
}

/** The counters and events that reveal failing clients. */
export interface FailureSources {
  /** Registers the listener for traffic to VIPs. */
  onActivity(listener: () => void): void
  /** True if most of the backends that this node uses fail. */
  isCutOff(): boolean
  /** Reads the backends' counters. The result may be empty if the dataplane counts no failures. */
  statistics(): Promise<ReadonlyMap<ServiceKey, readonly BackendTrafficCounters[]>>
  rejections(): Promise<readonly RejectedDestination[]>
  /** Waits for failed lookups of these VIP names or of nonexistent ones, and returns their number per name. */
  watchFailedLookups(
    vips: readonly string[],
    signal: AbortSignal,
  ): Promise<ReadonlyMap<string, number>>
}

/** Pings to peers, on the path that the traffic of tasks takes. */
export interface PathProbes {
  /** Returns the address to ping and the size of a full IP packet, or undefined without a route. */
  find(
    node: NodeId,
    host: string,
  ): Promise<{ readonly address: Ip; readonly packetBytes: number } | undefined>
  ping(address: Ip, packetBytes: number): ReturnType<Ping>
}
