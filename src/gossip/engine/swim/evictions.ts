/**
 * Evictions. A dead member normally stays in the member list for a day. An eviction is a signed
 * message that removes it sooner, because an operator or Mesos has declared it permanently gone. It
 * cannot remove a working member: each node applies it only once it sees the member as dead or
 * departed, and an alive member refutes it. The exception is a member that a restarted node knows
 * only from its disk, which is removed at once.
 *
 * A node also evicts its predecessors, the silent members that have this node's gossip endpoint.
 * They result from a reinstalled host or a lost identity key.
 */
import { isSameEndpoint } from '../../../model/endpoint.ts'
import type { NodeId } from '../../../model/node.ts'
import type { EvictionMessage } from '../../wire/messages.ts'
import type { GossipEngineSharedState } from '../context.ts'
import type { NeighbourBroadcaster } from '../replication/broadcast.ts'
import type { SwimFailureDetector } from './failure-detector.ts'
import type { LocalMemberAnnouncer, MemberStateRequestHandler } from './local-member.ts'
import type { SuspicionAndEvictionVerifier } from './verifier.ts'

/** A verified order to remove a member (an eviction). It is kept after the member is removed. */
interface StoredEviction {
  readonly incarnation: number
  readonly sinceMs: number
  /** The last time that the member was notified of its own eviction, for rate limiting. */
  forwardedMs: number
  /** A cached eviction message, signed by this node, for peers that still list the evicted node. */
  reply?: EvictionMessage
}

/** The minimum interval between two notices to a node that it is being evicted from the cluster. */
const FORWARD_INTERVAL_MS = 1000

interface EvictionsDependencies {
  readonly verifier: SuspicionAndEvictionVerifier
  readonly broadcaster: NeighbourBroadcaster
  readonly localMember: LocalMemberAnnouncer
  readonly memberRequests: MemberStateRequestHandler
  readonly prober: SwimFailureDetector
  readonly forget: (node: NodeId) => void
  /** Returns true if a member is known only from this node's disk. */
  readonly isUnconfirmed?: (node: NodeId) => boolean
}

/** Issues, verifies and stores evictions, which remove dead members from all member lists early. */
export class MemberEvictionProtocol {
  readonly #ctx: GossipEngineSharedState
  readonly #verifier: SuspicionAndEvictionVerifier
  readonly #broadcaster: NeighbourBroadcaster
  readonly #localMember: LocalMemberAnnouncer
  readonly #memberRequests: MemberStateRequestHandler
  readonly #prober: SwimFailureDetector
  readonly #forget: (node: NodeId) => void
  /**
   * The latest order to remove (evict) each node from the member list. It is kept after the
   * removal.
   */
  readonly #evictions = new Map<NodeId, StoredEviction>()
  readonly #isUnconfirmed: EvictionsDependencies['isUnconfirmed']
  /** The other members that have announced this node's gossip endpoint. */
  readonly #predecessors = new Set<NodeId>()

  constructor(ctx: GossipEngineSharedState, dependencies: EvictionsDependencies) {
    this.#ctx = ctx
    this.#verifier = dependencies.verifier
    this.#broadcaster = dependencies.broadcaster
    this.#localMember = dependencies.localMember
    this.#memberRequests = dependencies.memberRequests
    this.#prober = dependencies.prober
    this.#forget = dependencies.forget
    this.#isUnconfirmed = dependencies.isUnconfirmed
  }

  /** Returns the SWIM incarnation number in which a node was last evicted, if it was. */
  evictedIncarnationOf(node: NodeId): number | undefined {
    return this.#evictions.get(node)?.incarnation
  }

  /** Stores an eviction that this node verified before its restart. */
  restore(node: NodeId, incarnation: number): void {
    const { nowMs } = this.#ctx.step
    this.#evictions.set(node, { incarnation, sinceMs: nowMs, forwardedMs: nowMs })
  }

  /**
   * Evicts the silent members that have this node's gossip endpoint.
   *
   * @param hasPublishedAll whether this node has broadcast all of its own records. Until then, the
   * records of a predecessor keep the tasks on this host in service.
   */
  evictPredecessors(hasPublishedAll: boolean): void {
    const { membership, step, self } = this.#ctx
    const isPredecessor = (node: NodeId) => {
      const endpoint = membership.aliveMessageOf(node)?.endpoint
      const own = this.#localMember.aliveMessage.endpoint
      return node !== self && endpoint !== undefined && isSameEndpoint(endpoint, own)
    }
    for (const node of step.touched) if (isPredecessor(node)) this.#predecessors.add(node)
    for (const node of hasPublishedAll ? this.#predecessors : []) {
      if (!isPredecessor(node)) this.#predecessors.delete(node)
      else if (!this.isEvicted(node)) this.issue(node)
    }
  }

  /**
   * True if the member was declared permanently gone. It is then removed from the member list as
   * soon as it is dead or has left.
   */
  isEvicted(node: NodeId): boolean {
    const incarnation = this.#ctx.membership.aliveMessageOf(node)?.incarnation
    return incarnation !== undefined && this.#findApplicable(node, incarnation) !== undefined
  }

  /**
   * Broadcasts a signed order to remove a member from all member lists, unless the member is alive.
   * A repeated call repeats the broadcast.
   */
  issue(node: NodeId): void {
    const { membership, self } = this.#ctx
    const incarnation = membership.aliveMessageOf(node)?.incarnation
    if (incarnation === undefined || node === self || membership.stateOf(node) === 'alive') return
    const eviction = this.#sign(node, incarnation)
    if (this.isEvicted(node)) this.#broadcaster.flood(eviction)
    else this.onEviction(self, eviction)
  }

  onEviction(from: NodeId, eviction: EvictionMessage): void {
    const { membership, self, step } = this.#ctx
    const { subject, incarnation, issuer } = eviction
    if (subject === self) {
      this.#onOwnEviction(from, eviction)
      return
    }
    const known = membership.aliveMessageOf(subject)
    if (known === undefined || incarnation < known.incarnation) return
    const stored = this.#findApplicable(subject, incarnation)
    if (stored !== undefined) {
      this.#forwardToEvicted(stored, eviction)
      return
    }
    if (!this.#verifier.isSigned(from, eviction)) return
    const state = membership.stateOf(subject)
    const isPending = (state === 'alive' || state === 'suspect') && !this.#isUnconfirmed?.(subject)
    this.#evictions.set(subject, { incarnation, sinceMs: step.nowMs, forwardedMs: step.nowMs })
    this.#broadcaster.flood(eviction, from)
    step.emit({ kind: 'evicted', node: subject, issuer, isPending })
    if (isPending) step.touch(subject)
    else this.#forget(subject)
  }

  /**
   * Handles a peer that still lists a node that was evicted from the cluster, by sending the peer
   * an order to remove that node.
   *
   * @param incarnation the node's incarnation in the peer's view
   * @returns whether the node was evicted in that incarnation or a later one
   */
  notifyStalePeer(peer: NodeId, node: NodeId, incarnation: number): boolean {
    const { membership, outbox } = this.#ctx
    const stored = this.#evictions.get(node)
    const forgotten = membership.forgottenIncarnationOf(node)
    if (stored === undefined || forgotten === undefined) return false
    if (incarnation > forgotten || stored.incarnation < forgotten) return false
    // Sign the eviction with this node's key. The peer may not know the public key of the node that
    // first ordered it.
    if (stored.reply?.incarnation !== forgotten) stored.reply = this.#sign(node, forgotten)
    const to = this.#ctx.destinationOf(peer)
    if (to !== undefined) outbox.deferred(to, stored.reply)
    return true
  }

  /** Deletes the stored evictions (orders to remove a member) that no longer have any effect. */
  expire(): void {
    const { membership } = this.#ctx
    for (const [node, { incarnation }] of this.#evictions) {
      const isMember = membership.aliveMessageOf(node) !== undefined
      const isNeeded = isMember
        ? this.#findApplicable(node, incarnation) !== undefined
        : membership.forgottenIncarnationOf(node) !== undefined
      if (!isNeeded) this.#evictions.delete(node)
    }
  }

  /**
   * Returns the stored order to remove a member, unless it has expired or the member has refuted it
   * with a higher SWIM incarnation number.
   */
  #findApplicable(node: NodeId, incarnation: number): StoredEviction | undefined {
    const { step, settings } = this.#ctx
    const stored = this.#evictions.get(node)
    if (stored === undefined || stored.incarnation < incarnation) return undefined
    return step.nowMs - stored.sinceMs < settings.retentionMs ? stored : undefined
  }

  /**
   * Notifies a member that it is being evicted from the cluster, and pings it. If the member is
   * alive, it refutes the eviction. If not, the ping fails and the member is declared dead.
   */
  #forwardToEvicted(stored: StoredEviction, eviction: EvictionMessage): void {
    const { step, outbox } = this.#ctx
    const to = this.#ctx.destinationOf(eviction.subject)
    if (to === undefined || step.nowMs - stored.forwardedMs < FORWARD_INTERVAL_MS) return
    stored.forwardedMs = step.nowMs
    this.#prober.probe(eviction.subject)
    outbox.deferred(to, eviction)
  }

  #onOwnEviction(from: NodeId, eviction: EvictionMessage): void {
    const { membership, self } = this.#ctx
    const own = membership.aliveMessageOf(self)
    const { incarnation, issuer } = eviction
    if (own === undefined || own.isLeaving || incarnation < own.incarnation) return
    // The eviction names a SWIM incarnation number that this node has not reached. It may date from
    // before a restart, so ask the sender for this node's signed alive message with that number.
    if (incarnation > own.incarnation) this.#memberRequests.want(from, self)
    else if (this.#verifier.isSigned(from, eviction)) this.#localMember.refute(incarnation, issuer)
  }

  #sign(subject: NodeId, incarnation: number): EvictionMessage {
    const { signer, self } = this.#ctx
    return signer.sign<EvictionMessage>({ kind: 'eviction', subject, incarnation, issuer: self })
  }
}
