/**
 * This node's copies of the records of every member. An update (delta) of one member's records may
 * arrive in several chunks, which are buffered until the last one. The update is applied only if
 * the result matches a hash that the member signed, so a forwarding node cannot alter, add or omit
 * records. `RecordFetcher` requests updates that peers announced but did not deliver.
 */
import type { NodeId } from '../../../model/node.ts'
import type { ClusterRecord } from '../../../model/record.ts'
import type { DeltaMessage, DeltaRequest, SignedDigest } from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { RejectReason } from '../effects.ts'
import type { Timer } from '../timers.ts'
import type { TreeLinks } from './broadcast.ts'
import { CompactRecord, NodeRecordSet, quotaBytesOf } from './record-set.ts'

/** A local copy of one node's records, with that node's signed hash of them. */
export interface Replica {
  readonly signedDigest: SignedDigest
  readonly set: NodeRecordSet
  /**
   * The time at which the records' publisher last changed them, expressed in the local node's
   * clock.
   */
  readonly committedMs: number
}

/**
 * The outcome of receiving a record delta, which is an incremental update of one node's records.
 */
export type DeltaOutcome =
  | { readonly kind: 'applied'; readonly isFull: boolean }
  | { readonly kind: 'duplicate' }
  /**
   * One part of a large update was buffered. `next` is the request to send for the following part.
   */
  | { readonly kind: 'staged'; readonly next: DeltaRequest }
  /**
   * The update cannot be applied, because this node has missed earlier updates from the same node.
   */
  | { readonly kind: 'gap' }
  | { readonly kind: 'rejected'; readonly reason: RejectReason }

interface Staging {
  readonly isFull: boolean
  readonly records: CompactRecord[]
  through: number
  bytes: number
}

/**
 * Each update of records carries its age in milliseconds, in a 32-bit field. This is the largest
 * age that fits, about seven weeks.
 */
export const MAX_UPDATE_AGE_MS: number = 2 ** 32 - 1

/** Stores a copy of the gossip records of every node, including this one. */
export class ReplicaStore {
  readonly #ctx: EngineContext
  readonly #replicas = new Map<NodeId, Replica>()
  readonly #staging = new Map<NodeId, Staging>()
  /**
   * The nodes whose records must be fetched again in full. A node is listed if an incremental
   * update left the local copy of its records with a different hash than the node had signed. This
   * can happen if the node restarted before its last changes had spread.
   */
  readonly #needsFullTransfer = new Set<NodeId>()

  constructor(ctx: EngineContext) {
    this.#ctx = ctx
  }

  of(node: NodeId): Replica | undefined {
    return this.#replicas.get(node)
  }

  /** Yields the records of all nodes, except deleted ones. */
  *live(): Iterable<ClusterRecord> {
    for (const { set } of this.#replicas.values()) {
      for (const record of set.entries()) if (!record.isDeleted) yield record
    }
  }

  /** Builds a request for the records of `node` that this node has not received yet. */
  nextRequestFor(node: NodeId): DeltaRequest {
    const staging = this.#staging.get(node)
    if (staging !== undefined) {
      return { node, storedVersion: staging.through, isStaged: staging.isFull }
    }
    const storedVersion = this.#needsFullTransfer.has(node)
      ? 0
      : this.#ctx.membership.storedVersionOf(node)
    return { node, storedVersion, isStaged: false }
  }

  /** Discards the partly received update of a node's records, so that the transfer starts over. */
  unstage(node: NodeId): void {
    this.#staging.delete(node)
  }

  /**
   * Builds the reply to a peer's request for a node's records, up to the message size limit.
   * Returns undefined if this node has nothing newer than the peer.
   */
  chunkFor(
    { node, storedVersion, isStaged }: DeltaRequest,
    maxBytes: number = this.#ctx.settings.chunkBytes,
  ): DeltaMessage | undefined {
    const replica = this.#replicas.get(node)
    if (replica === undefined || replica.signedDigest.version <= storedVersion) return undefined
    const { signedDigest, set, committedMs } = replica
    const { step } = this.#ctx
    const from = isStaged || storedVersion >= signedDigest.tombstoneHorizon ? storedVersion : 0
    const { records, isAll } = set.since(from, maxBytes)
    const through = isAll ? signedDigest.version : (records.at(-1)?.version ?? signedDigest.version)
    const ageMs = Math.min(MAX_UPDATE_AGE_MS, Math.max(0, Math.round(step.nowMs - committedMs)))
    return { kind: 'delta', signedDigest, from, through, ageMs, records }
  }

  /**
   * Verifies and buffers one part of an update of a node's records. The update is applied when its
   * last part arrives. `isVerified` skips the signature check for an update from this node's disk.
   */
  receive(
    delta: DeltaMessage,
    { isVerified = false }: { isVerified?: boolean } = {},
  ): DeltaOutcome {
    const { signedDigest, from } = delta
    const { membership, signer } = this.#ctx
    const publicKey = membership.aliveMessageOf(signedDigest.node)?.publicKey
    if (publicKey === undefined) return { kind: 'rejected', reason: 'unknown-node' }
    const storedVersion = membership.storedVersionOf(signedDigest.node)
    if (signedDigest.version <= storedVersion) return { kind: 'duplicate' }
    const staging = this.#staging.get(signedDigest.node)
    const isNext = staging !== undefined && staging.through === from && from > 0
    if (!isNext && from > storedVersion) return { kind: 'gap' }
    if (!isVerified && !signer.isValid(signedDigest, publicKey))
      return { kind: 'rejected', reason: 'bad-signature' }
    const isFull = isNext ? staging.isFull : from === 0
    return this.#stage(delta, isNext ? staging : { isFull, records: [], through: from, bytes: 0 })
  }

  #stage({ signedDigest, through, records, ageMs }: DeltaMessage, staging: Staging): DeltaOutcome {
    const { node } = signedDigest
    for (const record of records) {
      if (record.version <= staging.through) continue
      staging.bytes += quotaBytesOf(record)
      if (staging.bytes > this.#ctx.settings.memberQuotaBytes) {
        this.#staging.delete(node)
        return { kind: 'rejected', reason: 'too-large' }
      }
      staging.records.push(new CompactRecord(node, record))
      staging.through = record.version
    }
    staging.through = Math.max(staging.through, through)
    if (through < signedDigest.version) {
      this.#staging.set(node, staging)
      return { kind: 'staged', next: this.nextRequestFor(node) }
    }
    this.#staging.delete(node)
    const reason = this.#apply(signedDigest, staging, ageMs)
    if (reason === 'too-large') return { kind: 'rejected', reason }
    if (reason === 'wrong-digest') {
      if (staging.isFull) this.#needsFullTransfer.delete(node)
      else this.#needsFullTransfer.add(node)
      return { kind: 'rejected', reason }
    }
    this.#needsFullTransfer.delete(node)
    return { kind: 'applied', isFull: staging.isFull }
  }

  /**
   * Applies a fully received update of a node's records. If the result does not match the hash that
   * the node signed, or exceeds the node's quota, it undoes the update and returns the reason.
   */
  #apply(
    signedDigest: SignedDigest,
    { isFull, records }: Staging,
    ageMs: number,
  ): 'wrong-digest' | 'too-large' | undefined {
    const before = this.#replicas.get(signedDigest.node)
    const set = isFull || before === undefined ? new NodeRecordSet(signedDigest.node) : before.set
    const storedVersion = isFull ? 0 : (before?.signedDigest.version ?? 0)
    const newer = records.filter(({ version }) => version > storedVersion)
    const undo = set.apply(newer, signedDigest)
    const isAuthentic = Buffer.compare(set.digest(), signedDigest.digest) === 0
    if (!isAuthentic || set.quotaBytes > this.#ctx.settings.memberQuotaBytes) {
      undo()
      return isAuthentic ? 'too-large' : 'wrong-digest'
    }
    if (set !== before?.set && before !== undefined) this.#reportReplaced(before.set, set)
    else for (const record of newer) this.report(record)
    set.shrink()
    this.put(signedDigest.node, { signedDigest, set, committedMs: this.#ctx.step.nowMs - ageMs })
    return undefined
  }

  /**
   * Stores the local copy of a node's gossip records. This does not notify the rest of the daemon,
   * so the caller must call `report` for each changed record.
   */
  put(node: NodeId, replica: Replica): void {
    this.#replicas.set(node, replica)
    this.#ctx.membership.setStoredVersion(node, replica.signedDigest.version)
  }

  /** Deletes the records of a node that was removed from the member list. */
  drop(node: NodeId): void {
    const { step } = this.#ctx
    for (const { rowId, isDeleted } of this.#replicas.get(node)?.set.entries() ?? []) {
      if (!isDeleted) step.changeRecord(rowId, undefined)
    }
    this.#replicas.delete(node)
    this.#staging.delete(node)
    this.#needsFullTransfer.delete(node)
  }

  /** Notifies the rest of the daemon that a record has changed or was deleted. */
  report(record: CompactRecord): void {
    this.#ctx.step.changeRecord(record.rowId, record.isDeleted ? undefined : record)
  }

  #reportReplaced(before: NodeRecordSet, after: NodeRecordSet): void {
    const { step } = this.#ctx
    for (const { id, rowId, isDeleted } of before.entries()) {
      if (!isDeleted && after.get(id) === undefined) step.changeRecord(rowId, undefined)
    }
    for (const record of after.entries()) {
      if (before.get(record.id)?.version !== record.version) this.report(record)
    }
  }
}

interface MissingVersion {
  version: number
  readonly sources: NodeId[]
  requestedFrom: NodeId | undefined
  attempts: number
  timer: Timer | undefined
}

/**
 * When a peer announces newer records, the broadcast with those records may still be in flight.
 * This node waits this long for it before it requests them.
 */
const GRACE_MS = 100
/** The timeout of the first request for missing records. It grows linearly with each attempt. */
const REQUEST_TIMEOUT_MS = 250
/**
 * The minimum timeout while many requests are queued, as during a join. This node is busy then, and
 * a shorter timeout would repeat requests whose responses are only waiting to be read.
 */
const BACKLOG_TIMEOUT_MS = 1000
const MAX_ATTEMPTS = 6
/**
 * Two missed gossip broadcasts within this time indicate that the broadcast tree is broken. This
 * node then asks a peer to push future broadcasts to it (Plumtree's GRAFT). Misses less than
 * `SAME_MISS_MS` apart count as one.
 */
const REPEATED_MISS_MS = 60_000
const SAME_MISS_MS = 200
const MAX_REQUESTS = 32
/**
 * Once `MAX_REQUESTS` is reached, further requests wait until this many can start together. They
 * then share one packet, and so do the responses.
 */
const REQUESTS_PER_BATCH = 16
const MAX_SOURCES = 4
/** After a peer has sent more records of a member than its quota allows, that peer is not asked for them for this long. */
const OVER_QUOTA_BACKOFF_MS = 30_000

/** Requests record changes that peers have announced but that no broadcast has delivered. */
export class RecordFetcher {
  /** The number of requests that were given up because no peer delivered the records. */
  abandonedCount = 0
  readonly #ctx: EngineContext
  readonly #replicas: ReplicaStore
  readonly #links: TreeLinks
  readonly #entries = new Map<NodeId, MissingVersion>()
  readonly #queue = new Set<NodeId>()
  /**
   * The transfers that exceeded a member's quota, as `<member> <peer>`. The peer is part of the key
   * because an unfinished transfer cannot be verified, so the peer may have forged it.
   */
  readonly #overQuota = new Set<string>()
  #requestCount = 0
  /** True from reaching `MAX_REQUESTS` until there is room for a batch of requests. */
  #isSaturated = false
  #missedMs = Number.NEGATIVE_INFINITY

  constructor(
    ctx: EngineContext,
    { replicas, links }: { readonly replicas: ReplicaStore; readonly links: TreeLinks },
  ) {
    this.#ctx = ctx
    this.#replicas = replicas
    this.#links = links
  }

  /**
   * The number of nodes whose latest gossip records have been announced to this node but have not
   * arrived yet.
   */
  get size(): number {
    return this.#entries.size
  }

  /**
   * Returns the newest version of `node`'s records that a peer has announced, or undefined if this
   * node is not waiting for any.
   */
  versionOf(node: NodeId): number | undefined {
    return this.#entries.get(node)?.version
  }

  isRequestedFrom(node: NodeId, peer: NodeId): boolean {
    return this.#entries.get(node)?.requestedFrom === peer
  }

  /**
   * Notes that the peer `source` has announced a newer version of the records that `node`
   * publishes. If no broadcast delivers that version within `GRACE_MS`, this node requests it.
   */
  note(node: NodeId, version: number, source: NodeId): void {
    const { membership, timers } = this.#ctx
    if (membership.storedVersionOf(node) >= version || this.#ctx.isRevoked(node)) return
    if (this.#overQuota.size > 0 && this.#overQuota.has(`${node} ${source}`)) return
    const known = this.#entries.get(node)
    if (known !== undefined) {
      known.version = Math.max(known.version, version)
      if (!known.sources.includes(source)) known.sources.push(source)
      if (known.sources.length > MAX_SOURCES) known.sources.shift()
      return
    }
    const timer = timers.after(GRACE_MS, () => this.#enqueue(node))
    const entry = { version, sources: [source], requestedFrom: undefined, attempts: 0, timer }
    this.#entries.set(node, entry)
  }

  /**
   * Requests the records that `node` has published, without first waiting for a broadcast to
   * deliver them. It is called when a received update shows that this node has missed earlier
   * updates.
   */
  requestNow(node: NodeId, version: number, source: NodeId): void {
    this.note(node, version, source)
    const entry = this.#entries.get(node)
    if (entry === undefined || entry.requestedFrom !== undefined) return
    entry.timer?.cancel()
    this.#enqueue(node)
  }

  /** Continues a multi-chunk transfer of `node`'s records from the peer `source`. */
  requestNextChunk(node: NodeId, source: NodeId): void {
    const entry = this.#entries.get(node)
    if (entry?.requestedFrom !== source) return
    entry.attempts = 1
    this.#request(node, entry, source)
  }

  /**
   * Decides whether to keep fetching the gossip records of `node`. Fetching stops if the local copy
   * is now up to date.
   *
   * @param failedSource a peer that failed to supply the records. If the current request went to
   * that peer, another peer is asked.
   */
  settle(node: NodeId, failedSource?: NodeId): void {
    const entry = this.#entries.get(node)
    if (entry === undefined) return
    const isHeld = this.#ctx.membership.storedVersionOf(node) >= entry.version
    if (isHeld) this.#remove(node, entry)
    else if (failedSource !== undefined && entry.requestedFrom === failedSource)
      this.#tryNextSource(node, entry)
  }

  /**
   * Stops fetching the records of `node` from the peer `source` for a while, because they exceed the
   * quota. This does not count as an abandoned request, so it does not prevent this node from joining.
   */
  backOff(node: NodeId, source: NodeId): void {
    const key = `${node} ${source}`
    if (!this.#overQuota.has(key))
      this.#ctx.timers.after(OVER_QUOTA_BACKOFF_MS, () => void this.#overQuota.delete(key))
    this.#overQuota.add(key)
    const entry = this.#entries.get(node)
    if (entry === undefined) return
    if (entry.sources.includes(source)) entry.sources.splice(entry.sources.indexOf(source), 1)
    if (entry.requestedFrom !== undefined && entry.requestedFrom !== source) return
    if (entry.sources.length === 0) this.#remove(node, entry)
    else this.settle(node, source)
  }

  /** Stops trying to fetch the missing gossip records of `node`. */
  drop(node: NodeId): void {
    const entry = this.#entries.get(node)
    if (entry !== undefined) this.#remove(node, entry)
  }

  #enqueue(node: NodeId): void {
    this.#queue.add(node)
    this.#startRequests()
  }

  #startRequests(): void {
    if (this.#isSaturated && this.#requestCount > MAX_REQUESTS - REQUESTS_PER_BATCH) return
    this.#isSaturated = false
    for (const node of this.#queue) {
      this.#isSaturated = this.#requestCount >= MAX_REQUESTS
      if (this.#isSaturated) return
      this.#queue.delete(node)
      const entry = this.#entries.get(node)
      if (entry === undefined || entry.requestedFrom !== undefined) continue
      this.#requestCount++
      this.#tryNextSource(node, entry)
    }
  }

  /**
   * Requests the missing gossip records of `node` from the next peer that claims to have them.
   * Gives up if no such peer remains or the retry limit is reached. The periodic state comparison
   * between peers (anti-entropy) then fetches the records later.
   */
  #tryNextSource(node: NodeId, entry: MissingVersion): void {
    const source = entry.sources.shift()
    if (source !== undefined && entry.attempts++ < MAX_ATTEMPTS) this.#request(node, entry, source)
    else {
      this.abandonedCount++
      this.#replicas.unstage(node)
      this.#remove(node, entry)
    }
  }

  #request(node: NodeId, entry: MissingVersion, source: NodeId): void {
    const to = this.#ctx.destinationOf(source)
    entry.requestedFrom = source
    entry.timer?.cancel()
    const entries = [this.#replicas.nextRequestFor(node)]
    const isGraft = this.#isGraft()
    // If this node has repeatedly missed broadcasts, make the peer `source` its neighbour in the
    // broadcast tree (a Plumtree graft). The two nodes then push record changes to each other.
    if (isGraft) this.#links.setEager(source, true)
    if (to !== undefined) this.#ctx.outbox.urgent(to, { kind: 'want', isGraft, entries })
    const minTimeoutMs = this.#queue.size > MAX_REQUESTS ? BACKLOG_TIMEOUT_MS : 0
    const timeoutMs = Math.max(minTimeoutMs, REQUEST_TIMEOUT_MS * entry.attempts)
    entry.timer = this.#ctx.timers.after(timeoutMs, () => {
      // The request timed out. A packet may simply have been lost, so put this peer back on the
      // list of peers to ask.
      entry.sources.push(source)
      this.#tryNextSource(node, entry)
    })
  }

  /**
   * Called after a missed gossip broadcast. Returns true if this node should ask a peer to push
   * future broadcasts to it (Plumtree's GRAFT). A single miss may be packet loss, so this is done
   * only after a second miss within a minute.
   */
  #isGraft(): boolean {
    const { nowMs } = this.#ctx.step
    const sinceMs = nowMs - this.#missedMs
    if (sinceMs > SAME_MISS_MS) this.#missedMs = nowMs
    return sinceMs > SAME_MISS_MS && sinceMs < REPEATED_MISS_MS
  }

  #remove(node: NodeId, entry: MissingVersion): void {
    entry.timer?.cancel()
    this.#entries.delete(node)
    if (entry.requestedFrom !== undefined) this.#requestCount--
    this.#queue.delete(node)
    this.#ctx.step.touch(node)
    this.#startRequests()
  }
}
