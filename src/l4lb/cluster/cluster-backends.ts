/** The backends of the whole cluster: this node's own, and those that others publish. */
import type { Registry } from 'prom-client'
import { NavstarError } from '../../base/error.ts'
import type { Log } from '../../base/log.ts'
import { Table } from '../../base/table.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend-record.ts'
import { type Member, type MemberView, viewOf } from '../../model/member.ts'
import type { NodeId } from '../../model/node-id.ts'
import {
  type ClusterRecord,
  type ClusterRecordId,
  parseClusterRecordId,
  RECORD_KINDS,
} from '../../model/record.ts'
import { isSameOptions } from '../../model/vip-options.ts'
import type { AddressBook, ClaimChange } from '../addresses/address-book.ts'
import { decodeAddressClaim, parseClaimKey } from '../addresses/address-claim.ts'
import { type L4lbMetrics, l4lbMetrics } from '../metrics.ts'
import { decodeBackendSet } from './backend-set.ts'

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

type Changes = Map<BackendRecordKey, BackendRecord | undefined>

const PROBLEM_LIMIT = 100

/**
 * Joins own backends, the sets of other nodes, and the state of those nodes: the records of nodes that
 * are dead or left are gone, of doubted ones marked. When everyone else looks gone this node is the
 * one that is cut off: then all records stay, unmarked, but those of nodes that said that they leave.
 */
export class ClusterBackends {
  /** Complete when own and foreign records are. */
  readonly records: Table<BackendRecordKey, BackendRecord> = new Table()
  readonly addresses: AddressBook
  readonly #parts: ClusterBackendsParts
  readonly #log: Log
  readonly #metrics: L4lbMetrics
  /** What other nodes state, without marks. */
  readonly #sets = new Map<NodeId, Map<ClusterRecordId, readonly BackendRecord[]>>()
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
    this.#update(own.snapshot.rows)
    this.#stops = [
      gossip.members.onChange(({ keys }) => this.#followMembers(keys)),
      gossip.records.onChange(({ keys }) => this.#followRecords(keys)),
      own.onChange(({ snapshot, keys }) =>
        this.#update([...keys].map((key) => [key, snapshot.rows.get(key)] as const)),
      ),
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
    return [...(this.#sets.get(node)?.values() ?? [])].flat()
  }

  close(): void {
    for (const stop of this.#stops) stop()
  }

  /** Claims go first: names shall have their address before they are served. */
  #followRecords(ids: Iterable<ClusterRecordId>): void {
    const { gossip, addresses } = this.#parts
    const { rows } = gossip.records.snapshot
    const claims: ClaimChange[] = []
    const changes: Changes = new Map()
    for (const id of ids) {
      const { node, kind, key } = parseClusterRecordId(id)
      if (node === gossip.self) continue
      const record = rows.get(id)
      if (kind === RECORD_KINDS.backends) this.#exchange(id, record, changes)
      if (kind !== RECORD_KINDS.addressClaim) continue
      const read = record && decodeAddressClaim(record)
      this.#note(id, read?.problem)
      const subject = parseClaimKey(key)
      if (subject !== undefined) claims.push({ ...subject, node, claim: read?.claim })
    }
    if (claims.length > 0) addresses.claim(claims)
    this.#update(changes)
  }

  /** Replaces the backends of one set; those that are as before stay the same objects. */
  #exchange(id: ClusterRecordId, record: ClusterRecord | undefined, changes: Changes): void {
    const { node } = parseClusterRecordId(id)
    const sets = this.#sets.get(node) ?? new Map<ClusterRecordId, readonly BackendRecord[]>()
    const known = new Map(sets.get(id)?.map((each) => [each.key, each] as const))
    const read = record && decodeBackendSet(record)
    this.#note(id, read?.problem)
    const backends = (read?.backends ?? []).map((backend) => {
      const before = known.get(backend.key)
      known.delete(backend.key)
      return before !== undefined && isSame(before, backend) ? before : backend
    })
    for (const key of known.keys()) changes.set(key, undefined)
    this.#show(node, backends, changes)
    if (backends.length > 0) sets.set(id, backends)
    else sets.delete(id)
    if (sets.size > 0) this.#sets.set(node, sets)
    else this.#sets.delete(node)
  }

  #followMembers(keys: Iterable<NodeId>): void {
    const { gossip } = this.#parts
    const { rows } = gossip.members.snapshot
    const isIsolated = gossip.isIsolated()
    const isTurned = isIsolated !== this.#isIsolated
    this.#isIsolated = isIsolated
    const changes: Changes = new Map()
    for (const node of isTurned ? [...keys, ...rows.keys()] : keys) {
      const member = rows.get(node)
      const view = viewOf(member, isIsolated)
      if (view === (this.#views.get(node) ?? 'hidden')) continue
      if (view === 'hidden') this.#views.delete(node)
      else this.#views.set(node, view)
      for (const set of this.#sets.get(node)?.values() ?? []) this.#show(node, set, changes)
    }
    this.#update(changes)
    if (isTurned) this.#reportIsolation(rows.size - 1)
  }

  #reportIsolation(others: number): void {
    this.#metrics.isolation.set(this.#isIsolated ? 1 : 0)
    if (this.#isIsolated) {
      this.#log.warn('EVERY other node looks gone: all backends are kept', { others })
    } else this.#log.warn('other nodes are heard again: backends follow them', { others })
  }

  /** Adds the backends of a node, as its state says. */
  #show(node: NodeId, backends: readonly BackendRecord[], changes: Changes): void {
    const view = this.#views.get(node) ?? 'hidden'
    for (const backend of backends) {
      if (view === 'hidden') changes.set(backend.key, undefined)
      else changes.set(backend.key, view === 'shown' ? backend : { ...backend, isDoubted: true })
    }
  }

  #update(changes: Iterable<readonly [BackendRecordKey, BackendRecord | undefined]>): void {
    const { own, gossip } = this.#parts
    const isComplete = own.snapshot.isComplete && gossip.records.snapshot.isComplete
    this.records.update(changes, isComplete)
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
