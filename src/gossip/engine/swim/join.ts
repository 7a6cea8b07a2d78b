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
import { formatEndpoint } from '../../../model/vip.ts'
import type { AliveMessage, JoinResponse } from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { AntiEntropy } from '../replication/anti-entropy.ts'
import type { LocalRecords } from '../replication/local-records.ts'
import type { RecordFetcher } from '../replication/replicas.ts'
import type { LocalMember } from './local-member.ts'
import type { MemberUpdates } from './updates.ts'

const RETRY_MS = 500
const SEEDS_PER_TRY = 3
/** The interval between join requests while this node cannot reach any peer. */
const LONE_RETRY_MS = 2000
/**
 * After joining the cluster, a node contacts a configured seed address at this interval if no live
 * member has that address. This reconnects the two sides of a network partition.
 */
const SEED_CHECK_MS = 30_000
const SYNC_RETRY_MS = 1500
const SYNC_TIMEOUT_MS = 10_000
/**
 * The longest time for which a starting node delays its first gossip broadcast while local
 * components are still loading the records to publish. The wait must be limited to avoid a
 * deadlock: some components wait for the cluster join to complete, and the join needs that
 * broadcast. A node that has a copy of its records from before a restart does not wait.
 */
const SOURCES_TIMEOUT_MS = 500
const WELCOME_SIZE = 24
const MAX_CANDIDATES = 64

interface JoinDependencies {
  readonly updates: MemberUpdates
  readonly localMember: LocalMember
  readonly antiEntropy: AntiEntropy
  readonly missing: RecordFetcher
  readonly localRecords: LocalRecords
}

/** Sends requests to join the cluster, and answers the join requests of other nodes. */
export class JoinProtocol {
  readonly #ctx: EngineContext
  readonly #updates: MemberUpdates
  readonly #localMember: LocalMember
  readonly #antiEntropy: AntiEntropy
  readonly #missing: RecordFetcher
  readonly #localRecords: LocalRecords
  #seeds: readonly Endpoint[] = []
  #candidates: readonly Endpoint[] = []
  #isWelcomed = false
  #isTrying = false
  /**
   * The result of the last comparison of member lists with a peer (anti-entropy) while joining the
   * cluster. Undefined if a new comparison is needed.
   */
  #exchange: { readonly isPartial: boolean; readonly abandonedCount: number } | undefined
  #isSyncing = false
  #hasTimedOut = false
  #isSettled = false
  #isComplete = false
  /** The SWIM incarnation numbers of the members that were loaded from disk. */
  readonly #savedIncarnations = new Map<NodeId, number>()

  constructor(ctx: EngineContext, dependencies: JoinDependencies) {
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
   * True once this node may broadcast its gossip records. If the node has no copy of the records
   * from its previous run, it also waits briefly until its new records have been loaded. Otherwise
   * a joining peer would mistake a partial first broadcast for the full set.
   */
  get mayPublish(): boolean {
    if (this.#isComplete || this.#hasTimedOut) return true
    const hasOldRecords = this.#ctx.membership.storedVersionOf(this.#ctx.self) > 0
    return this.#isSettled && (hasOldRecords || !this.#localRecords.isLoading)
  }

  /**
   * True if this node knows a member only from the state that it saved before restarting, and has
   * received no newer SWIM alive message for that member.
   */
  isUnconfirmed(node: NodeId): boolean {
    const incarnation = this.#ctx.membership.aliveMessageOf(node)?.incarnation
    return incarnation !== undefined && incarnation === this.#savedIncarnations.get(node)
  }

  /**
   * Starts joining the cluster through the seed addresses and the members that were saved on disk.
   *
   * @param mayHaveUnknownPeers true if the saved member list was lost. The node then does not
   * assume that it is alone, even if it has no address to contact.
   */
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

  /** Replaces the seeds. A node that no peer has answered yet contacts them immediately. */
  setSeeds(seeds: readonly Endpoint[]): void {
    this.#seeds = seeds.filter((seed) => !this.#isOwn(seed))
    if (!this.#isTrying) this.#sendJoins()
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

  /**
   * Starts a state exchange (anti-entropy) with a random peer at intervals, until this node has
   * received the cluster's members and records.
   */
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

  /**
   * Called when a comparison of member lists with a peer (anti-entropy) has ended.
   *
   * @param isPartial true if that peer has not finished joining the cluster itself, so its data may
   * be incomplete
   */
  onSynced(isPartial = false): void {
    this.#exchange = { isPartial, abandonedCount: this.#missing.abandonedCount }
    this.check()
  }

  /**
   * Checks whether this node has finished joining the cluster. It must have compared its member
   * list with a peer's (anti-entropy), and received all records that the peer announced.
   *
   * A peer that has just restarted may lack some records itself. In that case, this node must also
   * have records from every member, and must not have lost its own member list.
   */
  check(): void {
    if (this.#isSettled) this.#keepSyncing()
    if (this.#isComplete || this.#exchange === undefined || this.#missing.size > 0) return
    const { isPartial, abandonedCount } = this.#exchange
    this.#exchange = undefined
    if (abandonedCount !== this.#missing.abandonedCount) return
    if (!isPartial || (this.#hasRecordsOfAllPeers() && !this.#ctx.hasUnknownPeers()))
      this.#complete()
    else if (!this.#isSettled) {
      this.#settle()
      this.#ctx.timers.after(SOURCES_TIMEOUT_MS, () => this.#timeOut())
    }
  }

  /**
   * True if this node has records from the gossip endpoint of every member. A host that has lost
   * its identity is listed twice, and no node may have the records of its former identity.
   */
  #hasRecordsOfAllPeers(): boolean {
    const { membership, self } = this.#ctx
    const members = [...membership.aliveMessages()]
    const covered = new Set(
      members
        .filter(({ node }) => node === self || membership.storedVersionOf(node) > 0)
        .map(({ endpoint }) => formatEndpoint(endpoint)),
    )
    return members.every(
      ({ endpoint, isLeaving }) => isLeaving || covered.has(formatEndpoint(endpoint)),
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

  /** Resumes sending requests to join the cluster, and repeats them until a peer responds. */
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
