/**
 * The sending side of Plumtree broadcasts. The link to each neighbour is either eager (it carries
 * record changes) or lazy (it only advertises their versions). `TreeLinks` stores each
 * link's mode, and `Broadcaster` sends over the links. `plumtree.ts` handles received
 * messages and switches the modes.
 */
import type { NodeId } from '../../../model/node.ts'
import type {
  AliveMessage,
  DeltaMessage,
  EvictionMessage,
  SuspectMessage,
  VersionNotice,
} from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { RingNeighbours } from '../rings.ts'

/** Sends a broadcast message to this node's neighbours in the gossip topology. */
export class Broadcaster {
  readonly #ctx: EngineContext
  readonly #links: TreeLinks

  constructor(ctx: EngineContext, { links }: { readonly links: TreeLinks }) {
    this.#ctx = ctx
    this.#links = links
  }

  /** Sends a membership message to all neighbours except `source`, the peer that delivered it. */
  flood(signedMessage: AliveMessage | SuspectMessage | EvictionMessage, source?: NodeId): void {
    for (const peer of this.#links.peers) {
      const to = peer === source ? undefined : this.#ctx.destinationOf(peer)
      if (to !== undefined) this.#ctx.outbox.deferred(to, signedMessage)
    }
  }

  /**
   * Broadcasts changed records to this node's neighbours. Neighbours in the broadcast tree
   * (Plumtree's eager peers) get the records. The remaining neighbours get only the new version
   * number, so that they can request changes that they missed.
   */
  broadcast(delta: DeltaMessage, source?: NodeId): void {
    const { node, version } = delta.signedDigest
    const isPartial = delta.through < version
    for (const peer of this.#links.peers) {
      if (peer === source) continue
      const to = this.#ctx.destinationOf(peer)
      if (to === undefined) continue
      if (!this.#links.isEager(peer)) this.#links.queueHave(peer, node, version)
      else if (!isPartial) this.#ctx.outbox.urgent(to, delta)
      else this.#ctx.outbox.urgent(to, { kind: 'have', entries: [{ node, version }] })
    }
  }

  /** Advertises a version of a node's records to all neighbours, without sending the records. */
  advertise({ node, version }: DeltaMessage['signedDigest'], source: NodeId): void {
    for (const peer of this.#links.peers)
      if (peer !== source) this.#links.queueHave(peer, node, version)
  }
}

interface Link {
  isEager: boolean
  /** The last time that this peer was the first to deliver a record change to this node. */
  lastDeliveryMs: number
  /**
   * The latest version of each listed node's gossip records that this node has. These versions are
   * sent with the next ping or ack to this peer, so that the peer can detect missed updates.
   */
  readonly pendingHaves: Map<NodeId, number>
}

const MAX_HAVE_ENTRIES = 40
const MAX_STALE_LINKS = 64

/**
 * Stores which neighbours are in the broadcast tree. In Plumtree's terms, an eager neighbour is
 * sent every record change, and a lazy one only version numbers. New neighbours are eager.
 */
export class TreeLinks {
  readonly #rings: RingNeighbours
  readonly #links = new Map<NodeId, Link>()

  constructor(rings: RingNeighbours) {
    this.#rings = rings
  }

  /** The neighbours with which this node exchanges broadcasts. */
  get peers(): ReadonlySet<NodeId> {
    return this.#rings.all
  }

  /**
   * True if this node pushes gossip record changes to at least one neighbour, and is thus part of
   * the broadcast tree.
   */
  get hasEager(): boolean {
    for (const peer of this.peers) if (this.isEager(peer)) return true
    return false
  }

  isEager(peer: NodeId): boolean {
    return this.#links.get(peer)?.isEager ?? true
  }

  setEager(peer: NodeId, isEager: boolean): void {
    this.#linkTo(peer).isEager = isEager
  }

  /**
   * Records the time at which `peer` delivered a gossip record change that this node had not
   * received before.
   */
  recordDelivery(peer: NodeId, nowMs: number): void {
    this.#linkTo(peer).lastDeliveryMs = nowMs
  }

  lastDeliveryMsOf(peer: NodeId): number {
    return this.#links.get(peer)?.lastDeliveryMs ?? Number.NEGATIVE_INFINITY
  }

  /**
   * Queues a Plumtree IHAVE message, which tells `peer` that this node has the given version of
   * `node`'s records. IHAVE messages are piggybacked on pings, so nothing is queued unless this
   * node pings `peer` regularly.
   */
  queueHave(peer: NodeId, node: NodeId, version: number): void {
    if (this.#rings.successors.has(peer)) this.#linkTo(peer).pendingHaves.set(node, version)
  }

  /**
   * Cancels a queued announcement (Plumtree's IHAVE) of a version of `node`'s records, because
   * `peer` already has that version.
   */
  cancelHave(peer: NodeId, node: NodeId, version: number): void {
    const pendingHaves = this.#links.get(peer)?.pendingHaves
    if ((pendingHaves?.get(node) ?? Number.POSITIVE_INFINITY) <= version) pendingHaves?.delete(node)
  }

  /**
   * Removes and returns the announcements of new record versions (Plumtree's IHAVE) that are queued
   * for a peer. The caller attaches them to a ping or ack.
   */
  takeHave(peer: NodeId): readonly VersionNotice[] {
    const pendingHaves = this.#links.get(peer)?.pendingHaves
    if (pendingHaves === undefined || pendingHaves.size === 0) return []
    const entries: { node: NodeId; version: number }[] = []
    for (const [node, version] of pendingHaves) {
      if (entries.length === MAX_HAVE_ENTRIES) break
      entries.push({ node, version })
      pendingHaves.delete(node)
    }
    return [{ kind: 'have', entries }]
  }

  #linkTo(peer: NodeId): Link {
    const known = this.#links.get(peer)
    if (known !== undefined) return known
    if (this.#links.size > this.peers.size + MAX_STALE_LINKS) this.#dropStaleLinks()
    const link: Link = {
      isEager: true,
      lastDeliveryMs: Number.NEGATIVE_INFINITY,
      pendingHaves: new Map(),
    }
    this.#links.set(peer, link)
    return link
  }

  #dropStaleLinks(): void {
    for (const peer of this.#links.keys()) if (!this.peers.has(peer)) this.#links.delete(peer)
  }
}
