/**
 * Joins the cluster at startup and after losing contact with it. The node sends join requests to
 * the configured seed addresses and to members saved before its restart. It then fetches the member
 * list and all records from the first peer that replies (anti-entropy). The join is complete when
 * they have arrived, or after a timeout.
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
  #isSynced = false
  #isComplete = false

  constructor(ctx: GossipEngineSharedState, dependencies: JoinDependencies) {
    this.#ctx = ctx
    this.#updates = dependencies.updates
    this.#localMember = dependencies.localMember
    this.#antiEntropy = dependencies.antiEntropy
    this.#missing = dependencies.missing
    this.#localRecords = dependencies.localRecords
  }

  /** True once this node has fetched the cluster's state after startup, or has given up waiting. */
  get isComplete(): boolean {
    return this.#isComplete
  }

  start(seeds: readonly Endpoint[], members: readonly AliveMessage[]): void {
    this.#seeds = seeds.filter((seed) => !this.#isOwn(seed))
    this.#candidates = members.slice(0, MAX_CANDIDATES).map(({ endpoint }) => endpoint)
    if (this.#seeds.length + this.#candidates.length === 0) {
      this.#complete()
    } else {
      this.#sendJoins()
      this.#ctx.timers.after(this.#ctx.settings.joinTimeoutMs, () => {
        if (!this.#isWelcomed) this.#complete()
      })
    }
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
    this.#syncWith(from)
    this.#ctx.timers.after(SYNC_TIMEOUT_MS, () => this.#complete())
  }

  /**
   * Fetches the cluster's state from a peer (anti-entropy). Retries with a random peer until one
   * exchange finishes.
   */
  #syncWith(peer: NodeId): void {
    this.#antiEntropy.open(peer)
    const { timers, membership, self } = this.#ctx
    timers.after(this.#ctx.jitter(SYNC_RETRY_MS), () => {
      if (this.#isSynced || this.#isComplete) return
      const aliveMembers = membership.aliveMembers().filter(({ node }) => node !== self)
      const [next] = this.#ctx.pickRandom(aliveMembers, 1)
      this.#syncWith(next?.node ?? peer)
    })
  }

  onSynced(): void {
    this.#isSynced = true
    this.check()
  }

  /**
   * Marks the join as complete once this node has synchronized with a peer and no record is
   * missing.
   */
  check(): void {
    if (!this.#isComplete && this.#isSynced && this.#missing.size === 0) this.#complete()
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
    const retryMs = this.#isComplete ? LONE_RETRY_MS : RETRY_MS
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

  #complete(): void {
    if (this.#isComplete) return
    this.#isComplete = true
    this.#ctx.step.effect({ kind: 'complete' })
    this.#localRecords.onPreviousRun()
  }
}
