/**
 * Merges this node's backends with those that peers publish by gossip, into one table for the whole
 * cluster. It also tells the VIP allocator which addresses the peers reserve for named VIPs.
 *
 * A peer's backends are removed only if the peer has left the cluster or was evicted. If probes of
 * the peer's host or of a backend fail, the backend stays in the table with its `reachability` set,
 * and the balancer decides whether its service can do without it.
 *
 * A membership change that affects many backends is applied over several turns of the event loop.
 * All backends of one VIP are updated together, so that the balancer never sees half a change.
 */

import { isDeepStrictEqual } from 'node:util'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import { Table, type TableChange } from '../../base/table.ts'
import { WorkQueue } from '../../base/time-slice.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import { formatTransportEndpoint } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import { MAX_BACKENDS_PER_NODE, MAX_VIPS_PER_NODE } from '../../model/limits.ts'
import {
  type BackendReachability,
  type Member,
  type NodeId,
  visibilityOf,
} from '../../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  parseRecordId,
  RECORD_KINDS,
} from '../../model/record.ts'
import { isSameVipOptions, type Vip } from '../../model/vip.ts'
import { type L4lbMetrics, l4lbMetrics } from '../metrics.ts'
import {
  decodeVipClaim,
  parseClaimKey,
  type VipAllocator,
  type VipClaimChange,
} from '../vips/allocator.ts'
import { MAX_RECORD_BACKENDS, type PeerBackend, parseBackends } from './codec.ts'

/** The part of the gossip component that the load balancer reads. */
export interface L4lbGossip {
  readonly self: NodeId
  /** The gossip records of all nodes, including this node. */
  readonly records: Table<GossipRecordId, ClusterRecord>
  /** The cluster's members. Gossip records from a node that is not listed here are ignored. */
  readonly members: Table<NodeId, Member>
  /** True while all peers appear suspect or dead, which suggests that this node is partitioned. */
  isIsolated(): boolean
  /** Resolves once the first attempt to join the cluster has ended, even without success. */
  readonly whenJoinSettled?: Promise<void>
}

/** In an encrypted cluster, the address at which this node reaches the ports of each node IP. Otherwise empty. */
export type TunnelAddresses = Table<Ip, Ip>

export interface RegistryInputs {
  /** The backends of this node's own tasks. They are read directly, without waiting for gossip. */
  readonly localBackends: Table<BackendRecordKey, BackendRecord>
  readonly gossip: L4lbGossip
  /** Assigns IP addresses to named VIPs, taking into account the addresses that peers reserve. */
  readonly allocator: VipAllocator
  readonly tunnelAddresses?: TunnelAddresses | undefined
}

/** The number of backends processed before yielding to the event loop. Each takes about 10 µs. */
const BACKENDS_PER_SLICE = 200
/**
 * A peer's records are accepted up to this multiple of the quotas that it applies to itself. An
 * update can exceed the quotas briefly, if it adds records before it removes old ones.
 */
const PEER_QUOTA_TOLERANCE = 1.25

/** Holds the backends of all nodes, except nodes that have left the cluster. */
export class BackendRegistry {
  /**
   * The backends of all nodes. `isComplete` on this table becomes true once the local backends and
   * the peers' gossip records have been loaded.
   */
  readonly records: Table<BackendRecordKey, BackendRecord> = new Table()
  readonly #allocator: VipAllocator
  readonly #localBackends: RegistryInputs['localBackends']
  readonly #gossip: L4lbGossip
  readonly #tunnelAddresses: TunnelAddresses
  readonly #log: Log
  readonly #metrics: L4lbMetrics
  readonly #sets = new RemoteBackendIndex()
  /**
   * A queue of nodes whose gossip state changed, for example from alive to dead, and whose backends
   * have not been updated accordingly yet.
   */
  readonly #backlog = new WorkQueue<NodeId>(
    (node) => this.#catchUpNode(node),
    () => this.#publish(),
    BACKENDS_PER_SLICE,
  )
  /**
   * Backend changes that have not been written to the cluster-wide backend table yet. A value of
   * undefined means that the backend is to be removed.
   */
  readonly #changes = new Map<BackendRecordKey, BackendRecord | undefined>()
  /**
   * The nodes whose health (alive, suspect or dead) has changed since the table of all backends was
   * last updated. The next update applies that change to their backends.
   */
  readonly #changingNodes = new Set<NodeId>()
  readonly #guard: RecordGuard
  readonly #unsubscribers: readonly (() => void)[]
  readonly #nameListeners = new Set<(names: ReadonlySet<string>) => void>()
  #isIsolated = false
  /** The overlay can report a change of the tunnels before this class has seen the same records. */
  #hasAllRecords = false

  constructor(
    ctx: Pick<DaemonContext, 'log' | 'registry'>,
    { localBackends, gossip, allocator, tunnelAddresses = new Table() }: RegistryInputs,
  ) {
    this.#allocator = allocator
    this.#localBackends = localBackends
    this.#gossip = gossip
    this.#tunnelAddresses = tunnelAddresses
    this.#log = ctx.log.child('l4lb')
    this.#guard = RecordGuard.logging(this.#log)
    this.#metrics = l4lbMetrics(ctx.registry)
    this.#onMembersChanged([], new Map())
    this.#onRecordsChanged(gossip.records.snapshot.rows.keys())
    this.records.update(
      [...localBackends.snapshot.rows].map(([key, row]) => [key, this.#route(row)]),
    )
    this.#unsubscribers = [
      gossip.members.onChange(({ keys, before }) => this.#onMembersChanged(keys, before)),
      gossip.records.onChange(({ keys }) => this.#onRecordsChanged(keys)),
      localBackends.onChange((change) => this.#onLocalChanged(change)),
      tunnelAddresses.onChange(() => this.#onTunnelsChanged()),
    ]
  }

  /** Returns an error if this node is partitioned, and one for each invalid record of a peer. */
  problems(): readonly NavstarError[] {
    const attempt = `reach ${this.#gossip.members.snapshot.rows.size - 1} other nodes`
    const isolation = this.#isIsolated ? [new NavstarError('CLUSTER_ISOLATED', { attempt })] : []
    return [...isolation, ...this.#guard.problems]
  }

  /** Returns the backends that a node has published, even if the node is dead. */
  publishedBy(node: NodeId): readonly BackendRecord[] {
    if (node === this.#gossip.self) return [...this.#localBackends.snapshot.rows.values()]
    return [...this.#sets.ofNode(node).values()].flat().map((each) => this.#route(each))
  }

  /** Returns the lists of backends that peers have published for the labels of a VIP's DNS name. */
  peerSetsOfName(name: string): readonly PeerBackends[] {
    return this.#sets.ofName(name)
  }

  /**
   * Calls `listener` after each update of the gossip records, with the DNS names of the VIPs whose
   * records have changed. Returns a function that unsubscribes.
   */
  onPeerNamesChanged(listener: (names: ReadonlySet<string>) => void): () => void {
    this.#nameListeners.add(listener)
    return () => this.#nameListeners.delete(listener)
  }

  /** Counts the backends that a node has published, even if the node is dead. */
  countPublishedBy(node: NodeId): number {
    if (node === this.#gossip.self) return this.#localBackends.snapshot.rows.size
    return this.#sets.countOf(node)
  }

  /**
   * True if the backends of `node` are changing because its gossip state changed, for example from
   * alive to suspect. Call it only from a change listener of the cluster-wide backend table.
   */
  isStateChanging(node: NodeId): boolean {
    return this.#changingNodes.has(node)
  }

  close(): void {
    for (const stop of this.#unsubscribers) stop()
    this.#backlog.close()
  }

  #onLocalChanged({ snapshot, keys, before }: TableChange<BackendRecordKey, BackendRecord>): void {
    for (const key of keys) {
      const record = snapshot.rows.get(key)
      const vip = (record ?? before.get(key))?.vip
      if (vip !== undefined) this.#catchUpVip(vip)
      this.#changes.set(key, record && this.#route(record))
    }
    this.#publish()
  }

  /** The services file of any node can list a backend at the address of another. */
  #onTunnelsChanged(): void {
    for (const [key, record] of this.#localBackends.snapshot.rows) {
      const routed = this.#route(record)
      if (routed.local?.address !== this.records.snapshot.rows.get(key)?.local?.address)
        this.#changes.set(key, routed)
    }
    this.#backlog.add([...this.#gossip.members.snapshot.rows.keys()])
    if (this.#changes.size > 0) this.#publish()
  }

  /** Addresses a backend on another node's host port through the tunnel, if the cluster is encrypted. */
  #route(backend: BackendRecord): BackendRecord {
    const address = this.#tunnelAddresses.snapshot.rows.get(backend.address) ?? backend.address
    return address === backend.address
      ? backend
      : { ...backend, local: { address, port: backend.port } }
  }

  /**
   * Handles changed gossip records. VIP address claims are applied before backends, so that a
   * named VIP already has its final address when it is first served.
   */
  #onRecordsChanged(ids: Iterable<GossipRecordId>): void {
    const gossip = this.#gossip
    const { rows } = gossip.records.snapshot
    const claims: VipClaimChange[] = []
    const names = new Set<string>()
    for (const id of ids) {
      const { node, kind, key } = parseRecordId(id)
      if (node === gossip.self) continue
      const record = rows.get(id)
      if (kind === RECORD_KINDS.backends) this.#replaceSet(id, record, names)
      if (kind !== RECORD_KINDS.addressClaim) continue
      const decoded = this.#guard.decode(id, record, decodeVipClaim)
      if (decoded?.problem) this.#metrics.recordsRefused.inc({ kind: 'addressClaim' })
      const subject = parseClaimKey(key)
      if (subject !== undefined)
        claims.push({ ...subject, node: record?.node ?? node, claim: decoded?.claim })
    }
    if (claims.length > 0) this.#allocator.claim(claims)
    this.#hasAllRecords = gossip.records.snapshot.isComplete
    this.#publish()
    for (const listener of this.#nameListeners) listener(names)
  }

  /** Replaces the backends that one peer has published for one port of a VIP, and adds the VIP's DNS name to `names`. */
  #replaceSet(id: GossipRecordId, record: ClusterRecord | undefined, names: Set<string>): void {
    const { node } = record ?? parseRecordId(id)
    const old = this.#sets.ofNode(node).get(id)
    const known = new Map(old?.map((each) => [each.key, each] as const))
    const decoded = this.#guard.decode(id, record, (each) => this.#decodeWithinQuota(each, old))
    if (record && (!decoded || decoded.problem))
      this.#metrics.recordsRefused.inc({ kind: 'backends' })
    const backends = this.#sets.intern(node, decoded?.backends ?? []).map((backend) => {
      const before = known.get(backend.key)
      known.delete(backend.key)
      return before !== undefined && isSame(before, backend) ? before : backend
    })
    const vip = (backends[0] ?? old?.[0])?.vip
    if (vip === undefined) return
    if (vip.kind === 'named') names.add(vip.name)
    this.#catchUpVip(vip)
    for (const key of known.keys()) this.#changes.set(key, undefined)
    if (old !== undefined) this.#sets.delete(id, old)
    if (isNonEmpty(backends)) this.#sets.add(id, backends)
    this.#stage(backends)
  }

  /**
   * @param old the backends from the previous version of the record
   * @throws NavstarError `QUOTA_EXCEEDED` if the record's node has too many VIPs or backends
   */
  #decodeWithinQuota(record: ClusterRecord, old: readonly PeerBackend[] = []) {
    const { node } = record
    const room =
      PEER_QUOTA_TOLERANCE * MAX_BACKENDS_PER_NODE - this.#sets.countOf(node) + old.length
    const hasVipRoom =
      old.length > 0 || this.#sets.ofNode(node).size < PEER_QUOTA_TOLERANCE * MAX_VIPS_PER_NODE
    if (room > 0 && hasVipRoom) return parseBackends(record, Math.min(room, MAX_RECORD_BACKENDS))
    const attempt = `read the backends of ${record.key.slice(0, 120)} on ${node}`
    const cause = `that node publishes too many ${hasVipRoom ? 'backends' : 'VIPs'}`
    throw new NavstarError('QUOTA_EXCEEDED', { attempt, cause })
  }

  #onMembersChanged(keys: Iterable<NodeId>, before: ReadonlyMap<NodeId, Member>): void {
    const gossip = this.#gossip
    const { rows } = gossip.members.snapshot
    const hasIsolationChanged = gossip.isIsolated() !== this.#isIsolated
    this.#isIsolated = gossip.isIsolated()
    const isAffected = (node: NodeId) =>
      this.#sets.ofNode(node).size > 0 && !hasSameReachability(before.get(node), rows.get(node))
    this.#backlog.add([...keys].filter(isAffected))
    if (hasIsolationChanged) this.#reportIsolation(rows.size - 1)
  }

  #reportIsolation(peers: number): void {
    if (this.#isIsolated) {
      this.#log.warn('no peer daemon responds, probing their hosts', { peers })
    } else this.#log.warn('peer daemons respond again', { peers })
  }

  /**
   * Returns the health of a peer's backend, based on gossip and probe results. Undefined means that
   * the backend is usable. `hidden` means that the backend must be left out of the table of all
   * backends.
   */
  #reachabilityOf(backend: PeerBackend): BackendReachability | 'hidden' | undefined {
    const member = this.#gossip.members.snapshot.rows.get(backend.node)
    const visibility = visibilityOf(member)
    const { rows: tunnels } = this.#tunnelAddresses.snapshot
    const lacksTunnel =
      tunnels.size > 0 && backend.address === backend.nodeIp && !tunnels.has(backend.address)
    if (visibility === 'hidden' || lacksTunnel) return 'hidden'
    const verdict = member?.backendVerdicts?.get(formatTransportEndpoint(backend))
    if (verdict === 'answering') return undefined
    return visibility === 'shown' || verdict === 'closed' || verdict === 'dead'
      ? verdict
      : visibility
  }

  /**
   * True if the cluster-wide backend table already shows the current reachability of each of these
   * backends. The backends belong to one peer.
   */
  #isCaughtUp(backends: PeerBackends): boolean {
    return backends.every((backend) => {
      const { key } = backend
      const row = (this.#changes.has(key) ? this.#changes : this.records.snapshot.rows).get(key)
      if (row && row.local?.address !== this.#route(backend).local?.address) return false
      return (row === undefined ? 'hidden' : row.reachability) === this.#reachabilityOf(backend)
    })
  }

  *#catchUpNode(node: NodeId): Generator<number> {
    for (const set of this.#sets.ofNode(node).values()) {
      yield this.#isCaughtUp(set) ? 1 : this.#catchUpVip(set[0].vip)
    }
  }

  /**
   * Updates a VIP's backends to reflect whether the nodes that host them are alive. For example,
   * the backends on a dead node are flagged. Returns the number of backends examined.
   */
  #catchUpVip(vip: Vip): number {
    if (this.#backlog.isEmpty) return 0
    let count = 0
    for (const set of this.#sets.ofVip(vip)) {
      count += set.length
      if (this.#isCaughtUp(set)) continue
      const [{ node }] = set
      this.#changingNodes.add(node)
      this.#stage(set)
    }
    return count
  }

  #stage(backends: readonly PeerBackend[]): void {
    for (const backend of backends) {
      const reachability = this.#reachabilityOf(backend)
      if (reachability === 'hidden') this.#changes.set(backend.key, undefined)
      else
        this.#changes.set(
          backend.key,
          this.#route(reachability ? { reachability, ...backend } : backend),
        )
    }
  }

  /**
   * Writes the collected changes to the cluster-wide backend table. At start-up, the table is
   * reported as fully loaded only after every peer's backends have been added. Otherwise the
   * balancer would take a VIP for unused and delete it from the kernel.
   */
  #publish(): void {
    const areInputsComplete = this.#localBackends.snapshot.isComplete && this.#hasAllRecords
    const isComplete =
      areInputsComplete && (this.#backlog.isEmpty || this.records.snapshot.isComplete)
    const changes = [...this.#changes]
    this.#changes.clear()
    this.records.update(changes, isComplete)
    this.#changingNodes.clear()
  }
}

/**
 * Compares two snapshots of a cluster member. Returns true if each of the member's backends is
 * equally reachable in both.
 */
function hasSameReachability(before: Member | undefined, after: Member | undefined): boolean {
  return (
    visibilityOf(before) === visibilityOf(after) &&
    isDeepStrictEqual(before?.backendVerdicts, after?.backendVerdicts)
  )
}

/**
 * True if two versions of the same backend have equal weight, node, drain reason, zone and options.
 */
function isSame(one: BackendRecord, other: BackendRecord): boolean {
  return (
    one.weight === other.weight &&
    one.nodeIp === other.nodeIp &&
    one.drainReason === other.drainReason &&
    one.zone === other.zone &&
    isSameVipOptions(one.options, other.options)
  )
}

/** The non-empty list of backends that one peer has published for one port of a VIP. */
export type PeerBackends = readonly [PeerBackend, ...PeerBackend[]]

function isNonEmpty(backends: readonly PeerBackend[]): backends is PeerBackends {
  return backends.length > 0
}

const NONE: ReadonlyMap<GossipRecordId, PeerBackends> = new Map()

/** Indexes the backends that peers have published, by node and by VIP. */
class RemoteBackendIndex {
  readonly #byNode = new Map<NodeId, Map<GossipRecordId, PeerBackends>>()
  readonly #byVip = new Map<string, readonly PeerBackends[]>()
  readonly #counts = new Map<NodeId, number>()

  /** Returns the number of backends that a node has published. */
  countOf(node: NodeId): number {
    return this.#counts.get(node) ?? 0
  }

  ofNode(node: NodeId): ReadonlyMap<GossipRecordId, PeerBackends> {
    return this.#byNode.get(node) ?? NONE
  }

  /**
   * Returns the backends that peers have published for any port of a VIP. Named VIPs with the same
   * DNS name, such as those from the labels `/web` and `web`, count as one VIP here.
   */
  ofVip(vip: Vip): readonly PeerBackends[] {
    return this.ofName(nameOf(vip))
  }

  ofName(name: string): readonly PeerBackends[] {
    return this.#byVip.get(name) ?? []
  }

  /**
   * Returns copies of the given backends that use about half as much memory. Instead of having
   * their own VIP object and node address, the copies share those of backends that are already
   * stored.
   */
  intern(node: NodeId, backends: readonly PeerBackend[]): readonly PeerBackend[] {
    const own = backends[0]?.vip
    if (own === undefined) return backends
    const ofVip = this.ofVip(own)[0]?.[0].vip
    const [ofNode] = this.ofNode(node).values()
    const vip = ofVip && isDeepStrictEqual(ofVip, own) ? ofVip : own
    const known = ofNode?.[0].nodeIp
    const shared = (ip: Ip) => (ip === known ? known : ip)
    return backends.map((each) => {
      return { ...each, vip, address: shared(each.address), nodeIp: shared(each.nodeIp) }
    })
  }

  add(id: GossipRecordId, set: PeerBackends): void {
    const [{ node, vip }] = set
    this.#counts.set(node, this.countOf(node) + set.length)
    this.#byNode.set(node, (this.#byNode.get(node) ?? new Map()).set(id, set))
    this.#byVip.set(nameOf(vip), this.ofVip(vip).concat([set]))
  }

  /**
   * Removes the backends of one gossip record from this index. `set` must be the same array that
   * was passed to `add` with this record `id`.
   */
  delete(id: GossipRecordId, set: PeerBackends): void {
    const [{ node, vip }] = set
    const ofNode = this.#byNode.get(node)
    const ofVip = this.ofVip(vip)
    this.#counts.set(node, this.countOf(node) - set.length)
    if (ofNode?.delete(id) && ofNode.size === 0) {
      this.#byNode.delete(node)
      this.#counts.delete(node)
    }
    if (ofVip.length === 1) this.#byVip.delete(nameOf(vip))
    else this.#byVip.set(nameOf(vip), ofVip.toSpliced(ofVip.indexOf(set), 1))
  }
}

function nameOf(vip: Vip): string {
  return vip.kind === 'named' ? vip.name : vip.address
}

/** The backend records that changed. A removed record appears with `isPresent` set to false. */
export type BackendChanges = Iterable<readonly [record: BackendRecord, isPresent: boolean]>

/** Converts a change notification from the backend table to a list of changed backend records. */
export function* toBackendRecordChanges({
  snapshot: { rows },
  keys,
  before,
}: TableChange<BackendRecordKey, BackendRecord>): Generator<readonly [BackendRecord, boolean]> {
  for (const key of keys) {
    const record = rows.get(key)
    const latest = record ?? before.get(key)
    if (latest !== undefined) yield [latest, record !== undefined]
  }
}
