/**
 * Handles received broadcasts of record changes, using the Plumtree algorithm. A node pushes
 * changes to some neighbours (eager links) and only announces version numbers to the rest (lazy
 * links). A link that delivers a duplicate becomes lazy (prune). A lazy link becomes eager again
 * when changes are repeatedly missed (graft). The eager links thus converge to a spanning tree.
 *
 * **Source:** Plumtree (Leitão, Pereira, Rodrigues: Epidemic Broadcast Trees, SRDS 2007)
 */
import type { NodeId } from '../../../model/node.ts'
import { messageSize } from '../../wire/codec.ts'
import type {
  DeltaMessage,
  Message,
  RecordRequest,
  SignedDigest,
  VersionNotice,
} from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { Recipient } from '../effects.ts'
import type { Broadcaster, TreeLinks } from './broadcast.ts'
import type { LocalRecords } from './local-records.ts'
import { MAX_UPDATE_AGE_MS, type RecordFetcher, type ReplicaStore } from './replicas.ts'

/**
 * The assumed latency of one network hop. A node adds it to the age of each record change that it
 * forwards, so that receivers can measure the propagation delay.
 */
const HOP_MS = 1

/** One request can ask for the records of at most this many nodes. Further nodes are ignored. */
const MAX_WANT_ENTRIES = 32

/**
 * Plumtree removes (prunes) a neighbour from the broadcast tree when that neighbour delivers a
 * duplicate. A neighbour is exempt for this long after it has delivered a new record change.
 */
const PRUNE_HOLDOFF_MS = 300

interface PlumtreeDependencies {
  readonly links: TreeLinks
  readonly broadcaster: Broadcaster
  readonly replicas: ReplicaStore
  readonly localRecords: LocalRecords
  readonly missing: RecordFetcher
  /** Returns true while this node downloads the state of a large cluster that it is joining. */
  readonly isCatchingUp: () => boolean
}

/**
 * Handles the messages of the Plumtree broadcast algorithm: record changes, announcements of new
 * versions (IHAVE), requests for missed changes (GRAFT), and PRUNE.
 */
export class Plumtree {
  readonly #ctx: EngineContext
  readonly #links: TreeLinks
  readonly #broadcaster: Broadcaster
  readonly #replicas: ReplicaStore
  readonly #localRecords: LocalRecords
  readonly #missing: RecordFetcher
  readonly #isCatchingUp: () => boolean

  constructor(ctx: EngineContext, dependencies: PlumtreeDependencies) {
    this.#ctx = ctx
    this.#links = dependencies.links
    this.#broadcaster = dependencies.broadcaster
    this.#replicas = dependencies.replicas
    this.#localRecords = dependencies.localRecords
    this.#missing = dependencies.missing
    this.#isCatchingUp = dependencies.isCatchingUp
  }

  onDelta(from: NodeId, delta: DeltaMessage): void {
    const { signedDigest, through } = delta
    const { self, membership, step } = this.#ctx
    this.#links.cancelHave(from, signedDigest.node, signedDigest.version)
    if (signedDigest.node === self && this.#localRecords.hasPublished) {
      this.#onOwnDigest(signedDigest)
      return
    }
    const storedVersion = membership.storedVersionOf(signedDigest.node)
    const wasRequested = this.#missing.isRequestedFrom(signedDigest.node, from)
    const outcome = this.#replicas.receive(delta)
    switch (outcome.kind) {
      case 'applied':
        this.#missing.settle(signedDigest.node, from)
        if (signedDigest.node === self) this.#localRecords.onPreviousRun()
        this.#links.recordDelivery(from, step.nowMs)
        step.emit({
          kind: 'delta-applied',
          node: signedDigest.node,
          ageMs: delta.ageMs,
          isFull: outcome.isFull,
        })
        if (wasRequested && this.#isCatchingUp()) this.#broadcaster.advertise(signedDigest, from)
        else this.#forward(delta, storedVersion, from)
        break
      case 'duplicate':
        this.#missing.settle(signedDigest.node, from)
        if (!wasRequested && through === signedDigest.version) this.#prune(from)
        break
      case 'staged':
        this.#missing.note(signedDigest.node, signedDigest.version, from)
        this.#missing.requestNextChunk(signedDigest.node, from)
        break
      case 'gap':
        this.#missing.requestNow(signedDigest.node, signedDigest.version, from)
        break
      case 'rejected':
        step.emit({ kind: 'rejected', from, reason: outcome.reason, message: 'delta' })
        if (outcome.reason === 'too-large') {
          step.emit({ kind: 'over-quota', node: signedDigest.node })
          this.#missing.backOff(signedDigest.node, from)
        } else this.#missing.settle(signedDigest.node, from)
        break
    }
  }

  /**
   * Handles a signed hash of this node's own records that a peer has sent. After a restart, the
   * peer may hold old records with a higher version number than this node's current one. This node
   * then raises its version number above the old one, so that its new records supersede the old
   * records.
   */
  #onOwnDigest(signedDigest: SignedDigest): void {
    const { self, membership, signer } = this.#ctx
    if (
      signedDigest.version <= membership.storedVersionOf(self) ||
      !signer.isValid(signedDigest, signer.publicKey)
    )
      return
    this.#missing.drop(self)
    this.#localRecords.jumpAbove(signedDigest.version)
  }

  onHave(from: NodeId, { entries }: VersionNotice): void {
    const { membership } = this.#ctx
    for (const { node, version } of entries) {
      this.#links.cancelHave(from, node, version)
      // If the peer announces a newer version of a member's records, request that version, even if
      // the member is this node itself. The announcement is unsigned, so the version is trusted
      // only once the signed records arrive.
      if (membership.aliveMessageOf(node) !== undefined) {
        this.#missing.note(node, version, from)
      }
    }
  }

  onWant(from: NodeId, { isGraft, entries }: RecordRequest): void {
    const to = this.#ctx.destinationOf(from)
    if (to === undefined) return
    if (isGraft) this.#links.setEager(from, true)
    const accepted = entries.slice(0, MAX_WANT_ENTRIES)
    const chunks = accepted.map((entry) => this.#replicas.chunkFor(entry))
    for (const delta of chunks) if (delta !== undefined) this.#sendChunk(to, delta)
  }

  /**
   * Handles Plumtree's PRUNE message, with which a peer asks this node to stop pushing record
   * changes to it. The request is refused if that peer is this node's only remaining neighbour in
   * the broadcast tree.
   */
  onPrune(from: NodeId): void {
    this.#links.setEager(from, false)
    const to = this.#ctx.destinationOf(from)
    if (to === undefined || this.#links.hasEager) return
    this.#links.setEager(from, true)
    this.#ctx.outbox.deferred(to, { kind: 'want', isGraft: true, entries: [] })
  }

  #sendChunk(to: Recipient, message: Message): void {
    const { outbox, settings } = this.#ctx
    if (messageSize(message) > settings.datagramBytes) outbox.bulk(to, message)
    else outbox.urgent(to, message)
  }

  /**
   * Forwards received record changes to the other neighbours. The message is rebuilt from this
   * node's verified copy of the records, so that unverified data is never passed on.
   */
  #forward(delta: DeltaMessage, previousVersion: number, source: NodeId): void {
    const { node, tombstoneHorizon } = delta.signedDigest
    const isWider = delta.from < previousVersion && delta.from >= Math.max(tombstoneHorizon, 1)
    const storedVersion = isWider ? delta.from : previousVersion
    const chunk = this.#replicas.chunkFor({ node, storedVersion, isStaged: false })
    if (chunk === undefined) return
    this.#broadcaster.broadcast(
      { ...chunk, ageMs: Math.min(MAX_UPDATE_AGE_MS, chunk.ageMs + HOP_MS) },
      source,
    )
  }

  #prune(peer: NodeId): void {
    const to = this.#ctx.destinationOf(peer)
    if (to === undefined || !this.#links.peers.has(peer)) return
    // Keep the link to this peer in the broadcast tree if the peer recently delivered new records.
    // A single tree carries the broadcasts of all nodes, so this link may be the only path for some
    // of them.
    if (this.#ctx.step.nowMs - this.#links.lastDeliveryMsOf(peer) < PRUNE_HOLDOFF_MS) return
    this.#links.setEager(peer, false)
    if (this.#links.hasEager) this.#ctx.outbox.deferred(to, { kind: 'prune' })
    else this.#links.setEager(peer, true)
  }
}
