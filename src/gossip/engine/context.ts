/**
 * The state and services that all modules of one gossip engine share. `EngineContext`
 * performs no I/O: the time is passed to each call of `GossipEngine.handle`, random numbers come
 * from a seeded generator, and outgoing messages are queued in the outbox.
 */
import { type Random, seededRandom } from '../../base/random.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import type { MemberState, NodeId } from '../../model/node.ts'
import type { ClusterRecord, GossipRecordId } from '../../model/record.ts'
import type { MessageSigner } from '../wire/messages.ts'
import type { Effect, EngineEvent, Recipient } from './effects.ts'
import { MessageOutbox } from './outbox.ts'
import { RingNeighbours } from './rings.ts'
import { ENGINE_DEFAULTS, type EngineSettings } from './settings.ts'
import { MemberList } from './swim/members.ts'
import { TimerQueue } from './timers.ts'

export interface EngineOptions {
  readonly signer: MessageSigner
  /** The endpoint that this node advertises to its peers. */
  readonly endpoint: Endpoint
  /**
   * This node's initial SWIM incarnation number, a counter that orders the announcements of its
   * state. It must be higher than any value that the node used before a restart.
   */
  readonly incarnation: number
  /**
   * Each node numbers the changes to its gossip records with an increasing version. This is the
   * first version to use. It must be higher than any that the node used before a restart.
   */
  readonly firstVersion: number
  /** The seed of the engine's random source. */
  readonly seed: number
  readonly settings?: EngineSettings
  /**
   * Returns true if a node's host is still running although its navstar daemon no longer responds.
   * A dead member is normally removed from the member list after a retention period. A node whose
   * host is running is kept, because its backends are still in use.
   */
  readonly isHostUp?: (node: NodeId) => boolean
  /**
   * Returns true if this host has entries, such as backends or tunnels, of a node that is not in
   * the member list. A peer that has just restarted cannot confirm that such a node is gone.
   */
  readonly hasUnknownPeers?: () => boolean
  /** Returns true if a key rotation has excluded a node, which then cannot become a member. */
  readonly isRevoked?: (node: NodeId, keyProof?: Uint8Array) => boolean
}

/** The node id, settings, timers, outbox and member list that all gossip engine modules share. */
export class EngineContext {
  readonly self: NodeId
  readonly signer: MessageSigner
  readonly settings: EngineSettings
  readonly random: Random
  readonly isHostUp: (node: NodeId) => boolean
  readonly hasUnknownPeers: () => boolean
  readonly isRevoked: (node: NodeId, keyProof?: Uint8Array) => boolean
  readonly step: Outbox = new Outbox()
  readonly timers: TimerQueue = new TimerQueue(() => this.step.nowMs)
  readonly outbox: MessageOutbox
  readonly membership: MemberList
  /**
   * This node's neighbours in the gossip topology, chosen among the alive and suspect members. The
   * failure detector picks its regular ping targets from them.
   */
  readonly probeTargets: RingNeighbours
  /** This node's alive neighbours in the gossip topology, to which it sends broadcasts. */
  readonly peers: RingNeighbours

  constructor(options: EngineOptions) {
    const { signer, seed, settings = ENGINE_DEFAULTS } = options
    this.self = signer.node
    this.signer = signer
    this.settings = settings
    this.isHostUp = options.isHostUp ?? (() => false)
    this.hasUnknownPeers = options.hasUnknownPeers ?? (() => false)
    this.isRevoked = (node, keyProof) =>
      node !== signer.node && options.isRevoked?.(node, keyProof) === true
    this.random = seededRandom(seed)
    this.outbox = new MessageOutbox(settings, this.timers)
    this.membership = new MemberList((node) => this.step.touch(node), settings.maxReporters)
    this.probeTargets = this.#createRings('alive', 'suspect')
    this.peers = this.#createRings('alive')
  }

  /**
   * True if this node has at least two peers and all are suspect or dead, which indicates that this
   * node is partitioned. With a single peer, a partition cannot be distinguished from that peer's
   * failure, so the peer is treated as failed.
   */
  get isIsolated(): boolean {
    const { size, leftCount, suspicionCount } = this.membership
    const peerCount = size - 1 - leftCount
    return peerCount > 1 && suspicionCount >= peerCount
  }

  /** Returns a member's node id and gossip endpoint, or undefined for an unknown node. */
  destinationOf(node: NodeId): Recipient | undefined {
    const aliveMessage = this.membership.aliveMessageOf(node)
    return aliveMessage && { node, endpoint: aliveMessage.endpoint }
  }

  /**
   * Updates this node's gossip neighbours after the member list has changed. Call it only after the
   * current message or timer has been fully handled. That way, a neighbour that was just declared
   * failed still receives the broadcast about its failure, and can reply that it is alive.
   */
  updateRings(): void {
    for (const node of this.step.touched) {
      this.probeTargets.note(node)
      this.peers.note(node)
    }
  }

  #createRings(...states: readonly MemberState[]): RingNeighbours {
    const { self, membership } = this
    return new RingNeighbours(self, {
      nodes: () => membership.nodes(),
      isEligible: (node) => states.some((state) => state === membership.stateOf(node)),
    })
  }

  /** Returns `meanMs` ± 25 %, so that the timers of different nodes do not synchronize. */
  jitter(meanMs: number): number {
    return meanMs * (0.75 + 0.5 * this.random.next())
  }

  /** Picks up to `count` distinct items at random. */
  pickRandom<T>(items: readonly T[], count: number): T[] {
    const pool = [...items]
    const picked: T[] = []
    while (picked.length < count && pool.length > 0) {
      picked.push(...pool.splice(Math.floor(this.random.next() * pool.length), 1))
    }
    return picked
  }
}

/**
 * Collects the outputs (effects) of one `GossipEngine.handle` call, such as messages to send and
 * changed records. It also holds the time that was passed to that call.
 */
export class Outbox {
  #nowMs = 0
  #effects: Effect[] = []
  #members = new Set<NodeId>()
  #records: (readonly [GossipRecordId, ClusterRecord | undefined])[] = []

  /** The monotonic time that was passed to the current `GossipEngine.handle` call. */
  get nowMs(): number {
    return this.#nowMs
  }

  begin(nowMs: number): void {
    this.#nowMs = nowMs
  }

  emit(event: EngineEvent): void {
    this.#effects.push({ kind: 'event', event })
  }

  effect(effect: Effect): void {
    this.#effects.push(effect)
  }

  /** Drops the collected events, so that restoring saved state does not log old events again. */
  discardEvents(): void {
    this.#effects = this.#effects.filter(({ kind }) => kind !== 'event')
  }

  /** Marks a member as changed during the current `GossipEngine.handle` call. */
  touch(node: NodeId): void {
    this.#members.add(node)
  }

  /**
   * Notes a changed gossip record, to be returned by `GossipEngine.handle`. An undefined `record`
   * means that it was deleted.
   */
  changeRecord(id: GossipRecordId, record: ClusterRecord | undefined): void {
    this.#records.push([id, record])
  }

  /** The members that changed during the current `GossipEngine.handle` call. */
  get touched(): ReadonlySet<NodeId> {
    return this.#members
  }

  /**
   * Returns and clears the outputs collected during one `GossipEngine.handle` call. Changes to
   * records come first, then changes to members, then all other outputs.
   */
  end(memberEffect: Effect | undefined): readonly Effect[] {
    const effects = this.#effects
    if (memberEffect !== undefined) effects.unshift(memberEffect)
    if (this.#records.length > 0) effects.unshift({ kind: 'records', changes: this.#records })
    this.#effects = []
    if (this.#records.length > 0) this.#records = []
    if (this.#members.size > 0) this.#members = new Set()
    return effects
  }
}
