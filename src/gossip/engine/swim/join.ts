/**
 * Joins the cluster at startup and after losing contact with it. The node sends join requests to
 * the configured seed addresses and to members saved before its restart. It then fetches the member
 * list and all records from the first peer that replies (anti-entropy).
 *
 * The join has two milestones. It is *settled* when the first attempt has ended, possibly with a
 * timeout; the node then publishes its own records. It is *complete* only when the cluster's
 * current state has arrived. A timeout never completes it, because a complete state allows other
 * components to delete kernel entries.
 */
import { type Endpoint, isSameEndpoint } from '../../../model/endpoint.ts'
import type { NodeId } from '../../../model/node.ts'
import type { AliveMessage, JoinResponse } from '../../wire/messages.ts'
import type { GossipEngineSharedState } from '../context.ts'
import type { AntiEntropyProtocol } from '../replication/anti-entropy.ts'
import type { LocalRecordPublisher } from '../replication/local-records.ts'
import type { MissingRecordFetcher } from '../replication/replicas.ts'
import type { LocalMemberAnnouncer } from './local-member.ts'
import type { MembershipUpdateHandler } from './updates.ts'

const RETRY_MS = 500
const SEEDS_PER_TRY = 3
/** The interval between join requests while this node cannot reach any peer. */
const LONE_RETRY_MS = 2000
/**
 * How often a node that has joined contacts a configured seed address at which it knows no alive
 * member. This reconnects the two sides of a partition.
 */
const SEED_CHECK_MS = 30_000
const SYNC_RETRY_MS = 1500
const SYNC_TIMEOUT_MS = 10_000
/**
 * How long a node without a copy of its old records delays its first broadcast for sources that are
 * still loading. Some sources wait for the join to complete, which in turn needs that broadcast.
 */
const SOURCES_TIMEOUT_MS = 500
const WELCOME_SIZE = 24
const MAX_CANDIDATES = 64

interface JoinDependencies {
  readonly updates: MembershipUpdateHandler
  readonly localMember: LocalMemberAnnouncer
  readonly antiEntropy: AntiEntropyProtocol
  readonly missing: MissingRecordFetcher
  readonly localRecords: LocalRecordPublisher
}

/** Sends requests to join the cluster, and answers the join requests of other nodes. */
export class JoinProtocol {
  readonly #ctx: GossipEngineSharedState
  readonly #updates: MembershipUpdateHandler
  readonly #localMember: LocalMemberAnnouncer
  readonly #antiEntropy: AntiEntropyProtocol
  readonly #missing: MissingRecordFetcher
  readonly #localRecords: LocalRecordPublisher
  #seeds: readonly Endpoint[] = []
  #candidates: readonly Endpoint[] = []
  #isWelcomed = false
  #isTrying = false
  /** The latest finished exchange with a peer. It is undefined while another one is needed. */
  #exchange: { readonly isPartial: boolean; readonly abandonedCount: number } | undefined
  #isSyncing = false
  #hasTimedOut = false
  #isSettled = false
  #isComplete = false
  /** The SWIM incarnation numbers of the members that were loaded from disk. */
  readonly #savedIncarnations = new Map<NodeId, number>()

  constructor(ctx: GossipEngineSharedState, dependencies: JoinDependencies) {
    this.#ctx = ctx
    this.#updates = dependencies.updates
    this.#localMember = dependencies.localMember
    this.#antiEntropy = dependencies.antiEntropy
    this.#missing = dependencies.missing
    this.#localRecords = dependencies.localRecords
  }

  /** True once this node has fetched the cluster's state after startup. */
  get isComplete(): boolean {
    return this.#isComplete
  }

  /**
   * True once this node may broadcast its records. A node without a copy of its old records also
   * waits briefly for its sources, because a joining peer treats the first broadcast as complete.
   */
  get mayPublish(): boolean {
    if (this.#isComplete || this.#hasTimedOut) return true
    const hasOldRecords = this.#ctx.membership.storedVersionOf(this.#ctx.self) > 0
    return this.#isSettled && (hasOldRecords || !this.#localRecords.isLoading)
  }

  /** True if a member was loaded from disk, and no newer information about it has arrived. */
  isUnconfirmed(node: NodeId): boolean {
    const incarnation = this.#ctx.membership.aliveMessageOf(node)?.incarnation
    return incarnation !== undefined && incarnation === this.#savedIncarnations.get(node)
  }

  /** @param mayHaveUnknownPeers see the `start` case of `GossipEngineInput` */
  start(seeds: readonly Endpoint[], mayHaveUnknownPeers: boolean): void {
    const { membership, timers, settings, self } = this.#ctx
    const peers = [...membership.aliveMessages()].filter(({ node }) => node !== self)
    for (const { node, incarnation } of peers) this.#savedIncarnations.set(node, incarnation)
    const reachable = peers.filter(
      ({ isLeaving, endpoint }) => !isLeaving && !this.#isOwn(endpoint),
    )
    const alive = reachable.filter(({ node }) => membership.stateOf(node) === 'alive')
    this.#seeds = seeds.filter((seed) => !this.#isOwn(seed))
    this.#candidates = this.#ctx
      .pickRandom(alive.length > 0 ? alive : reachable, MAX_CANDIDATES)
      .map(({ endpoint }) => endpoint)
    if (this.#seeds.length + this.#candidates.length > 0) {
      this.#sendJoins()
      timers.after(settings.joinTimeoutMs, () => {
        if (!this.#isWelcomed) this.#timeOut()
      })
    } else if (mayHaveUnknownPeers) this.#timeOut()
    else this.#complete()
    this.#watchSeeds()
  }

  onJoin(from: NodeId, aliveMessage: AliveMessage): void {
    if (aliveMessage.node !== from) return
    this.#updates.onAlive(from, aliveMessage)
    this.#ctx.outbox.bulk({ node: from, endpoint: aliveMessage.endpoint }, this.welcome())
  }

  /**
   * Builds the reply to a join request, which lists this node and a random sample of its alive
   * peers.
   */
  welcome(): JoinResponse {
    const { membership, self } = this.#ctx
    const peers = membership.aliveMembers().filter(({ node }) => node !== self)
    const sample = this.#ctx.pickRandom(peers, WELCOME_SIZE - 1)
    return { kind: 'welcome', aliveMessages: [this.#localMember.aliveMessage, ...sample] }
  }

  onWelcome(from: NodeId, { aliveMessages }: JoinResponse): void {
    for (const aliveMessage of aliveMessages) this.#updates.onAlive(from, aliveMessage)
    if (this.#isWelcomed || this.#ctx.membership.aliveMessageOf(from) === undefined) return
    this.#isWelcomed = true
    this.#antiEntropy.open(from)
    this.#keepSyncing(from)
    this.#ctx.timers.after(SYNC_TIMEOUT_MS, () => this.#timeOut())
  }

  /** Repeats the exchange (anti-entropy) with random peers until the join is complete. */
  #keepSyncing(firstPeer?: NodeId): void {
    const { timers, membership, self } = this.#ctx
    if (this.#isSyncing || this.#isComplete || membership.size <= 1) return
    this.#isSyncing = true
    timers.after(this.#ctx.jitter(SYNC_RETRY_MS), () => {
      this.#isSyncing = false
      if (this.#isComplete) return
      const aliveMembers = membership.aliveMembers().filter(({ node }) => node !== self)
      const peer = this.#ctx.pickRandom(aliveMembers, 1)[0]?.node ?? firstPeer
      if (peer !== undefined && this.#exchange === undefined) this.#antiEntropy.open(peer)
      this.#keepSyncing(firstPeer)
    })
  }

  /** @param isPartial true if the peer has not completed its own join */
  onSynced(isPartial = false): void {
    this.#exchange = { isPartial, abandonedCount: this.#missing.abandonedCount }
    this.check()
  }

  /**
   * Completes the join once an exchange with a peer has ended and all records that it announced
   * have arrived. If that peer has just restarted too, both nodes may lack a member's records, so
   * this node must also have records of every member.
   */
  check(): void {
    if (this.#isSettled) this.#keepSyncing()
    if (this.#isComplete || this.#exchange === undefined || this.#missing.size > 0) return
    const { isPartial, abandonedCount } = this.#exchange
    this.#exchange = undefined
    if (abandonedCount !== this.#missing.abandonedCount) return
    if (!isPartial || this.#hasRecordsOfAllPeers()) this.#complete()
    else if (!this.#isSettled) {
      this.#settle()
      this.#ctx.timers.after(SOURCES_TIMEOUT_MS, () => this.#timeOut())
    }
  }

  #hasRecordsOfAllPeers(): boolean {
    const { membership, self } = this.#ctx
    return [...membership.aliveMessages()].every(
      ({ node, isLeaving }) => node === self || isLeaving || membership.storedVersionOf(node) > 0,
    )
  }

  /**
   * Joins again after this node's address changed. Dead members are contacted too, because the
   * change may have made all peers appear dead.
   */
  rejoin(): void {
    const { membership, self } = this.#ctx
    const peers = [...membership.aliveMessages()].filter(({ node }) => node !== self)
    this.#candidates = this.#ctx.pickRandom(peers, MAX_CANDIDATES).map(({ endpoint }) => endpoint)
    this.restart()
  }

  /** Sends join requests again until a peer responds. */
  restart(): void {
    this.#isWelcomed = false
    if (!this.#isTrying) this.#sendJoins()
  }

  #sendJoins(): void {
    this.#isTrying = !this.#isWelcomed && this.#seeds.length + this.#candidates.length > 0
    if (!this.#isTrying) return
    const aliveMessage = this.#localMember.aliveMessage
    const { outbox, timers } = this.#ctx
    const endpoints = [
      ...this.#ctx.pickRandom(this.#seeds, SEEDS_PER_TRY),
      ...this.#ctx.pickRandom(this.#candidates, SEEDS_PER_TRY),
    ]
    for (const endpoint of endpoints) outbox.urgent({ endpoint }, { kind: 'join', aliveMessage })
    const retryMs = this.#isSettled ? LONE_RETRY_MS : RETRY_MS
    timers.after(retryMs, () => this.#sendJoins())
  }

  /**
   * Periodically sends a join request to a configured seed address at which no alive member is
   * known. This reconnects the two sides of a network partition.
   */
  #watchSeeds(): void {
    const { membership, timers, outbox } = this.#ctx
    const delayMs = this.#ctx.isIsolated ? LONE_RETRY_MS : SEED_CHECK_MS
    timers.after(delayMs, () => {
      const aliveMembers = membership.aliveMembers()
      const isAlive = (seed: Endpoint) =>
        aliveMembers.some(({ endpoint }) => isSameEndpoint(endpoint, seed))
      const lost = this.#seeds.filter((seed) => !isAlive(seed))
      const aliveMessage = this.#localMember.aliveMessage
      for (const endpoint of this.#ctx.pickRandom(lost, 1)) {
        outbox.urgent({ endpoint }, { kind: 'join', aliveMessage })
      }
      this.#watchSeeds()
    })
  }

  #isOwn(endpoint: Endpoint): boolean {
    return isSameEndpoint(endpoint, this.#localMember.aliveMessage.endpoint)
  }

  #timeOut(): void {
    this.#hasTimedOut = true
    this.#settle()
  }

  #complete(): void {
    this.#isComplete = true
    this.#savedIncarnations.clear()
    this.#ctx.step.effect({ kind: 'complete' })
    this.#settle()
  }

  #settle(): void {
    if (!this.#isSettled && !this.#isComplete) this.#ctx.step.effect({ kind: 'settled' })
    this.#isSettled = true
    this.#localRecords.onPreviousRun()
  }
}
