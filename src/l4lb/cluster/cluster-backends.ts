/** The backends of the whole cluster: this node's own, and those that others publish. */
import type { Registry } from 'prom-client'
import { Backlog } from '../../base/backlog.ts'
import { NavstarError } from '../../base/error.ts'
import type { Log } from '../../base/log.ts'
import { Table, type TableChange } from '../../base/table.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend-record.ts'
import { type Member, type MemberView, viewOf } from '../../model/member.ts'
import type { NodeId } from '../../model/node-id.ts'
import {
  type ClusterRecord,
  type ClusterRecordId,
  parseClusterRecordId,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { Vip } from '../../model/vip.ts'
import { isSameOptions } from '../../model/vip-options.ts'
import type { AddressBook, ClaimChange } from '../addresses/address-book.ts'
import { decodeAddressClaim, parseClaimKey } from '../addresses/address-claim.ts'
import { type L4lbMetrics, l4lbMetrics } from '../metrics.ts'
import { decodeBackendSet } from './backend-set.ts'
import { isStatedSet, type StatedSet, StatedSets } from './stated-sets.ts'

/** What l4lb takes of gossip. */
export interface GossipView {
  readonly self: NodeId
  /** The records of all nodes, this one included. */
  readonly records: Table<ClusterRecordId, ClusterRecord>
  /** Every node; one that is not in it has no records that count. */
  readonly members: Table<NodeId, Member>
  /** Everyone else looks doubted or dead. */
  isIsolated(): boolean
}

/** What {@link ClusterBackends} works with. */
export interface ClusterBackendsParts {
  /** This node's own backends, which count without a detour over gossip. */
  readonly own: Table<BackendRecordKey, BackendRecord>
  readonly gossip: GossipView
  /** Receives the claims of other nodes. */
  readonly addresses: AddressBook
  readonly log: Log
  readonly registry: Registry
}

/** All readers of the table together take about 10 µs for each. */
const BACKENDS_PER_TURN = 200
const PROBLEM_LIMIT = 100

/**
 * Joins own backends, the sets of other nodes, and the state of those nodes: the records of nodes that
 * are dead or left are gone, of doubted ones marked. When everyone else looks gone this node is the
 * one that is cut off: then all records stay, unmarked, but those of nodes that said that they leave.
 *
 * When the state of nodes changes for many backends, the table follows VIP by VIP, over many turns of the event loop.
 * Each VIP changes in one revision to all that is known of it: none is served or removed by half of a change.
 */
export class ClusterBackends {
  /** Complete when own and foreign records are. */
  readonly records: Table<BackendRecordKey, BackendRecord> = new Table()
  readonly addresses: AddressBook
  readonly #parts: ClusterBackendsParts
  readonly #log: Log
  readonly #metrics: L4lbMetrics
  readonly #sets = new StatedSets()
  /** Nodes whose state is not yet published for all their backends. */
  readonly #backlog = new Backlog<NodeId>(
    (node) => this.#catchUpNode(node),
    () => this.#publish(),
    BACKENDS_PER_TURN,
  )
  /** The next revision, and the nodes whose state is a cause of it. */
  readonly #changes = new Map<BackendRecordKey, BackendRecord | undefined>()
  readonly #turning = new Set<NodeId>()
  /** Absent: hidden. */
  readonly #views = new Map<NodeId, MemberView>()
  readonly #problems = new Map<ClusterRecordId, NavstarError>()
  readonly #stops: readonly (() => void)[]
  #isIsolated = false

  constructor(parts: ClusterBackendsParts) {
    const { own, gossip, registry } = parts
    this.#parts = parts
    this.addresses = parts.addresses
    this.#log = parts.log.child('l4lb')
    this.#metrics = l4lbMetrics(registry)
    this.#followMembers(gossip.members.snapshot.rows.keys())
    this.#followRecords(gossip.records.snapshot.rows.keys())
    this.records.update(own.snapshot.rows)
    this.#stops = [
      gossip.members.onChange(({ keys }) => this.#followMembers(keys)),
      gossip.records.onChange(({ keys }) => this.#followRecords(keys)),
      own.onChange((change) => this.#followOwn(change)),
    ]
  }

  /** Whether this node is cut off, and what of others cannot be used. */
  problems(): readonly NavstarError[] {
    const attempt = `hear of ${this.#parts.gossip.members.snapshot.rows.size - 1} other nodes`
    const isolation = this.#isIsolated ? [new NavstarError('CLUSTER_ISOLATED', { attempt })] : []
    return [...isolation, ...this.#problems.values()]
  }

  /** The backends that a node states, whatever its state. */
  statedBy(node: NodeId): readonly BackendRecord[] {
    const { own, gossip } = this.#parts
    if (node === gossip.self) return [...own.snapshot.rows.values()]
    return [...this.#sets.ofNode(node).values()].flat()
  }

  /** How many these are. */
  countStatedBy(node: NodeId): number {
    const { own, gossip } = this.#parts
    return node === gossip.self ? own.snapshot.rows.size : this.#sets.countOf(node)
  }

  /** For listeners of the records: whether this revision follows a change of the node's state. */
  isTurning(node: NodeId): boolean {
    return this.#turning.has(node)
  }

  close(): void {
    for (const stop of this.#stops) stop()
    this.#backlog.close()
  }

  #followOwn({ snapshot, keys, before }: TableChange<BackendRecordKey, BackendRecord>): void {
    for (const key of keys) {
      const record = snapshot.rows.get(key)
      const vip = (record ?? before.get(key))?.vip
      if (vip !== undefined) this.#catchUpVip(vip)
      this.#changes.set(key, record)
    }
    this.#publish()
  }

  /** Claims go first: names shall have their address before they are served. */
  #followRecords(ids: Iterable<ClusterRecordId>): void {
    const { gossip, addresses } = this.#parts
    const { rows } = gossip.records.snapshot
    const claims: ClaimChange[] = []
    for (const id of ids) {
      const { node, kind, key } = parseClusterRecordId(id)
      if (node === gossip.self) continue
      const record = rows.get(id)
      if (kind === RECORD_KINDS.backends) this.#exchange(id, record)
      if (kind !== RECORD_KINDS.addressClaim) continue
      const read = record && decodeAddressClaim(record)
      this.#note(id, read?.problem)
      const subject = parseClaimKey(key)
      if (subject !== undefined) claims.push({ ...subject, node, claim: read?.claim })
    }
    if (claims.length > 0) addresses.claim(claims)
    this.#publish()
  }

  /** Replaces the backends of one set; those that are as before stay the same objects. */
  #exchange(id: ClusterRecordId, record: ClusterRecord | undefined): void {
    const { node } = record ?? parseClusterRecordId(id)
    const old = this.#sets.ofNode(node).get(id)
    const known = new Map(old?.map((each) => [each.key, each] as const))
    const read = record && decodeBackendSet(record)
    this.#note(id, read?.problem)
    const backends = this.#sets.sharing(node, read?.backends ?? []).map((backend) => {
      const before = known.get(backend.key)
      known.delete(backend.key)
      return before !== undefined && isSame(before, backend) ? before : backend
    })
    const vip = (backends[0] ?? old?.[0])?.vip
    if (vip === undefined) return
    this.#catchUpVip(vip)
    for (const key of known.keys()) this.#changes.set(key, undefined)
    if (old !== undefined) this.#sets.delete(id, old)
    if (isStatedSet(backends)) this.#sets.add(id, backends)
    this.#show(backends, this.#viewOf(node))
  }

  #followMembers(keys: Iterable<NodeId>): void {
    const { gossip } = this.#parts
    const { rows } = gossip.members.snapshot
    const isIsolated = gossip.isIsolated()
    const isTurned = isIsolated !== this.#isIsolated
    this.#isIsolated = isIsolated
    const turned: NodeId[] = []
    for (const node of isTurned ? [...keys, ...rows.keys()] : keys) {
      const member = rows.get(node)
      const view = viewOf(member, isIsolated)
      if (view === this.#viewOf(node)) continue
      if (view === 'hidden') this.#views.delete(node)
      else this.#views.set(node, view)
      if (this.#sets.ofNode(node).size > 0) turned.push(node)
    }
    this.#backlog.add(turned)
    if (isTurned) this.#reportIsolation(rows.size - 1)
  }

  #reportIsolation(others: number): void {
    this.#metrics.isolation.set(this.#isIsolated ? 1 : 0)
    if (this.#isIsolated) {
      this.#log.warn('EVERY other node looks gone: all backends are kept', { others })
    } else this.#log.warn('other nodes are heard again: backends follow them', { others })
  }

  #viewOf(node: NodeId): MemberView {
    return this.#views.get(node) ?? 'hidden'
  }

  /** Whether the next revision shows the set in the state of its node. */
  #isCaughtUp([{ key, node }]: StatedSet): boolean {
    const row = (this.#changes.has(key) ? this.#changes : this.records.snapshot.rows).get(key)
    const view = this.#viewOf(node)
    return row === undefined ? view === 'hidden' : view === (row.isDoubted ? 'doubted' : 'shown')
  }

  *#catchUpNode(node: NodeId): Generator<number> {
    for (const set of this.#sets.ofNode(node).values()) {
      yield this.#isCaughtUp(set) ? 1 : this.#catchUpVip(set[0].vip)
    }
  }

  /** Gives all backends of a VIP the state of their nodes. @returns how many it looked at */
  #catchUpVip(vip: Vip): number {
    if (this.#backlog.isEmpty) return 0
    let count = 0
    for (const set of this.#sets.ofVip(vip)) {
      count += set.length
      if (this.#isCaughtUp(set)) continue
      const [{ node }] = set
      this.#turning.add(node)
      this.#show(set, this.#viewOf(node))
    }
    return count
  }

  #show(backends: readonly BackendRecord[], view: MemberView): void {
    for (const backend of backends) {
      if (view === 'hidden') this.#changes.set(backend.key, undefined)
      else
        this.#changes.set(backend.key, view === 'shown' ? backend : { isDoubted: true, ...backend })
    }
  }

  /** The table does not become complete while it lags: VIPs that are still missing would be pruned. */
  #publish(): void {
    const { own, gossip } = this.#parts
    const isKnown = own.snapshot.isComplete && gossip.records.snapshot.isComplete
    const isComplete = isKnown && (this.#backlog.isEmpty || this.records.snapshot.isComplete)
    const changes = [...this.#changes]
    this.#changes.clear()
    this.records.update(changes, isComplete)
    this.#turning.clear()
  }

  #note(id: ClusterRecordId, problem: NavstarError | undefined): void {
    if (problem === undefined) {
      this.#problems.delete(id)
      return
    }
    const isClaim = parseClusterRecordId(id).kind === RECORD_KINDS.addressClaim
    this.#metrics.recordsRefused.inc({ kind: isClaim ? 'addressClaim' : 'backends' })
    this.#log.debug('a record of another node cannot be used', { error: problem })
    if (this.#problems.size < PROBLEM_LIMIT) this.#problems.set(id, problem)
  }
}

/** Equal keys mean equal endpoints and tasks. */
function isSame(one: BackendRecord, other: BackendRecord): boolean {
  return (
    one.weight === other.weight &&
    one.nodeIp === other.nodeIp &&
    one.drainReason === other.drainReason &&
    one.zone === other.zone &&
    isSameOptions(one.options, other.options)
  )
}
