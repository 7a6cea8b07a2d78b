/**
 * Removes failed nodes from the member list early. A dead member normally stays listed for a day.
 * An eviction is a signed message that removes it sooner, because an operator or Mesos has declared
 * it permanently gone.
 *
 * An eviction cannot remove a working member. Each node applies the eviction only once it considers
 * the member dead or departed, and a live member refutes it. There is one exception: a restarted
 * node removes the member at once if it knows the member only from its saved state.
 *
 * A node also evicts unresponsive members that have the same gossip address and port as itself.
 * Such entries are left behind when a host is reinstalled or loses its identity key.
 */
import { isSameEndpoint } from '../../../model/endpoint.ts'
import type { NodeId } from '../../../model/node.ts'
import type { EvictionMessage } from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { Broadcaster } from '../replication/broadcast.ts'
import type { FailureDetector } from './failure-detector.ts'
import type { LocalMember, StatusExchange } from './local-member.ts'
import type { ReportVerifier } from './verifier.ts'

/**
 * A verified eviction, which is a signed request to remove a member from the cluster. It stays
 * stored after the member has been removed.
 */
interface StoredEviction {
  readonly incarnation: number
  readonly sinceMs: number
  /** The last time that the member was notified of its own eviction, for rate limiting. */
  forwardedMs: number
  /**
   * A signed order from this node to remove the member from the member list. It is cached here, and
   * sent to peers that still list the member.
   */
  reply?: EvictionMessage
}

/**
 * A node is notified when it is being evicted (removed from the cluster). This is the minimum
 * interval between two such notifications.
 */
const FORWARD_INTERVAL_MS = 1000

interface EvictionsDependencies {
  readonly verifier: ReportVerifier
  readonly broadcaster: Broadcaster
  readonly localMember: LocalMember
  readonly memberRequests: StatusExchange
  readonly prober: FailureDetector
  readonly forget: (node: NodeId) => void
  /**
   * Returns true if a member was loaded from this node's saved member list, and no newer
   * information about it has arrived by gossip.
   */
  readonly isUnconfirmed?: (node: NodeId) => boolean
}

/** Issues, verifies and stores evictions, which remove dead members from all member lists early. */
export class Evictions {
  readonly #ctx: EngineContext
  readonly #verifier: ReportVerifier
  readonly #broadcaster: Broadcaster
  readonly #localMember: LocalMember
  readonly #memberRequests: StatusExchange
  readonly #prober: FailureDetector
  readonly #forget: (node: NodeId) => void
  /**
   * The latest eviction of each node. An eviction is a gossip message that removes a node from the
   * member list. The entry stays in this map after the node has been removed.
   */
  readonly #evictions = new Map<NodeId, StoredEviction>()
  readonly #isUnconfirmed: EvictionsDependencies['isUnconfirmed']
  /**
   * The other members that have announced the same gossip address and port as this node. They are
   * presumably earlier identities of this host.
   */
  readonly #predecessors = new Set<NodeId>()

  constructor(ctx: EngineContext, dependencies: EvictionsDependencies) {
    this.#ctx = ctx
    this.#verifier = dependencies.verifier
    this.#broadcaster = dependencies.broadcaster
    this.#localMember = dependencies.localMember
    this.#memberRequests = dependencies.memberRequests
    this.#prober = dependencies.prober
    this.#forget = dependencies.forget
    this.#isUnconfirmed = dependencies.isUnconfirmed
  }

  /**
   * Returns the SWIM incarnation number that a node had when it was last evicted from the cluster.
   * Returns undefined if no eviction is known.
   */
  evictedIncarnationOf(node: NodeId): number | undefined {
    return this.#evictions.get(node)?.incarnation
  }

  /**
   * Restores a saved order to remove `node` from the member list (an eviction). The order needs no
   * verification, because this daemon verified it before restarting.
   */
  restore(node: NodeId, incarnation: number): void {
    const { nowMs } = this.#ctx.step
    this.#evictions.set(node, { incarnation, sinceMs: nowMs, forwardedMs: nowMs })
  }

  /**
   * Evicts unresponsive members that have the same gossip address and port as this node. Such a
   * member is typically this host under an earlier node id.
   *
   * @param hasPublishedAll whether this node has broadcast all of its own records. Eviction waits
   * until then, because the old member's records keep this host's tasks reachable in the meantime.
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
   * Returns true if some node has ordered the permanent removal (eviction) of this member. Such a
   * member is removed from the member list as soon as it is dead or has left the cluster.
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
    const state = membership.stateOf(subject)
    const isPending = (state === 'alive' || state === 'suspect') && !this.#isUnconfirmed?.(subject)
    if (incarnation > known.incarnation) {
      // The member could not refute an incarnation that it has never used, so the eviction could
      // be replayed whenever its daemon stops. If this node is merely behind, anti-entropy delivers
      // an eviction of the incarnation that this node lists.
      this.#memberRequests.want(from, subject)
      if (isPending) this.#prober.probe(subject)
      return
    }
    const stored = this.#findApplicable(subject, incarnation)
    if (stored !== undefined) {
      this.#forwardToEvicted(stored, eviction)
      return
    }
    if (!this.#verifier.isSigned(from, eviction)) return
    const { nowMs } = step
    this.#evictions.set(subject, {
      incarnation: known.incarnation,
      sinceMs: nowMs,
      forwardedMs: nowMs,
    })
    this.#broadcaster.flood(eviction, from)
    step.emit({ kind: 'evicted', node: subject, issuer, isPending })
    if (isPending) step.touch(subject)
    else this.#forget(subject)
  }

  /**
   * Tells `peer` to remove `node` from its member list, if `node` has been evicted from the
   * cluster.
   *
   * @param incarnation the SWIM incarnation number that `peer` lists for `node`
   * @returns true if `node` was evicted with that incarnation number or a higher one
   */
  notifyStalePeer(peer: NodeId, node: NodeId, incarnation: number): boolean {
    const { membership, outbox } = this.#ctx
    const stored = this.#evictions.get(node)
    const forgotten = membership.forgottenIncarnationOf(node)
    if (stored === undefined || forgotten === undefined) return false
    if (incarnation > forgotten || stored.incarnation < forgotten) return false
    // Sign the order to remove the member with this node's own key. The original order may have
    // come from another node, whose public key the receiving peer may not know.
    if (stored.reply?.incarnation !== incarnation) stored.reply = this.#sign(node, incarnation)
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
   * Returns the stored order to remove `node` from the member list, if that order is still valid.
   * It becomes invalid when it expires, or when the node proves to be alive by announcing a higher
   * SWIM incarnation number.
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
    // A peer is evicting this node under a higher SWIM incarnation number than the node's current
    // one. The node may have used that number before a restart. To find out, ask the peer for its
    // copy of this node's signed alive message.
    if (incarnation > own.incarnation) this.#memberRequests.want(from, self)
    else if (this.#verifier.isSigned(from, eviction)) this.#localMember.refute(incarnation, issuer)
  }

  #sign(subject: NodeId, incarnation: number): EvictionMessage {
    const { signer, self } = this.#ctx
    return signer.sign<EvictionMessage>({ kind: 'eviction', subject, incarnation, issuer: self })
  }
}
