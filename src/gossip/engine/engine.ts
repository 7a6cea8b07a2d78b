/**
 * The gossip protocol of one node as a deterministic state machine. `GossipEngine.handle` takes an
 * input and the time, passes the input to the responsible module, fires due timers and returns
 * effects, such as messages to send. Membership uses SWIM with Lifeguard (`swim/`); records are
 * replicated by Plumtree and anti-entropy (`replication/`). `docs/design/gossip.md` states the
 * protocol's guarantees.
 */
import type { Member, NodeId } from '../../model/node.ts'
import type { ClusterRecord } from '../../model/record.ts'
import type { AliveMessage, MemberDigest, Message } from '../wire/messages.ts'
import { EngineContext, type EngineOptions } from './context.ts'
import type { Effect, EngineInput } from './effects.ts'
import { HintForwarder } from './hints.ts'
import { AntiEntropy } from './replication/anti-entropy.ts'
import { Broadcaster, TreeLinks } from './replication/broadcast.ts'
import { LocalRecords } from './replication/local-records.ts'
import { Plumtree } from './replication/plumtree.ts'
import { RecordFetcher, ReplicaStore } from './replication/replicas.ts'
import { restoreMember, type SavedMember, toSavedMember } from './saved-state.ts'
import { Evictions } from './swim/evictions.ts'
import { FailureDetector, PingRelay } from './swim/failure-detector.ts'
import { JoinProtocol } from './swim/join.ts'
import { LocalHealth } from './swim/lifeguard.ts'
import { LocalMember, StatusExchange } from './swim/local-member.ts'
import { ProbeSchedule } from './swim/probe-schedule.ts'
import { MemberUpdates } from './swim/updates.ts'
import { RejoinTracker, ReportVerifier } from './swim/verifier.ts'

/** The protocol state of one node. It uses no I/O, no system clock and no global random source. */
export class GossipEngine {
  readonly #ctx: EngineContext
  readonly #modules: Protocols
  #wasIsolated = false

  constructor(options: EngineOptions) {
    this.#ctx = new EngineContext(options)
    this.#modules = createProtocols(this.#ctx, options)
  }

  /**
   * The time at which the next protocol timer is due, or Infinity if none is set. The caller must
   * then pass a `tick` input to `handle`.
   */
  get nextDueMs(): number {
    return this.#ctx.timers.nextDueMs
  }

  get incarnation(): number {
    return this.#modules.localMember.aliveMessage.incarnation
  }

  /** The version number of the latest change to this node's gossip records. */
  get version(): number {
    return this.#modules.localRecords.version
  }

  /** True if all other members are suspect or dead, which means that this node is partitioned. */
  get isIsolated(): boolean {
    return this.#ctx.isIsolated
  }

  get digest(): MemberDigest {
    return this.#ctx.membership.digests.root
  }

  members(): Iterable<Member> {
    return [...this.#ctx.membership.nodes()].flatMap((node) => this.member(node) ?? [])
  }

  member(node: NodeId): Member | undefined {
    const { membership, self } = this.#ctx
    const aliveMessage = membership.aliveMessageOf(node)
    const state = membership.stateOf(node)
    if (aliveMessage === undefined || state === undefined) return undefined
    const { endpoint, incarnation } = aliveMessage
    const rttMs = this.#modules.prober.rttOf(node)
    const replicatedVersion = membership.storedVersionOf(node)
    return {
      id: node,
      endpoint,
      state,
      incarnation,
      isSelf: node === self,
      ...(this.#modules.evictions.isEvicted(node) && { isEvicted: true }),
      ...(rttMs !== undefined && { rttMs }),
      replicatedVersion,
      knownVersion: Math.max(replicatedVersion, this.#modules.missing.versionOf(node) ?? 0),
      recordCount: this.#modules.replicas.of(node)?.set.liveCount ?? 0,
    }
  }

  publicKeyOf(node: NodeId): Uint8Array | undefined {
    return this.#ctx.membership.aliveMessageOf(node)?.publicKey
  }

  /** Returns the key-value records that all members have published, except deleted ones. */
  records(): Iterable<ClusterRecord> {
    return this.#modules.replicas.live()
  }

  /**
   * Returns the SWIM alive message of each alive peer, to be saved for rejoining after a restart.
   */
  aliveMessages(): readonly AliveMessage[] {
    const { membership, self } = this.#ctx
    return membership.aliveMembers().filter(({ node }) => node !== self)
  }

  /**
   * Returns the ids of the nodes whose gossip state must be saved to disk. These are the current
   * cluster members and the nodes that were removed from the member list.
   */
  savedNodes(): readonly NodeId[] {
    const { membership } = this.#ctx
    return [...membership.nodes(), ...membership.forgottenNodes()]
  }

  /**
   * Returns the gossip state of one node, to be saved to disk. Of that node's records, only changes
   * newer than `savedVersion` are included. Pass 0 to include all records.
   */
  exportNode(node: NodeId, savedVersion: number): SavedMember {
    return toSavedMember(this.#ctx, this.#modules, node, savedVersion)
  }

  /**
   * Loads the state that an earlier run exported. Call it before the `start` input, whose effects
   * then include the restored members and records.
   */
  restore(entries: Iterable<SavedMember>, nowMs: number): void {
    this.#ctx.step.begin(nowMs)
    for (const entry of entries) restoreMember(this.#ctx, this.#modules, entry)
    this.#removeRevoked()
    this.#ctx.step.discardEvents()
  }

  /**
   * Processes one input and fires all due timers.
   *
   * @param nowMs a monotonic time
   * @returns the effects, such as messages to send, which the caller must perform in order
   */
  handle(input: EngineInput, nowMs: number): readonly Effect[] {
    const { step, timers } = this.#ctx
    step.begin(nowMs)
    this.#handleStall(nowMs - timers.nextDueMs)
    this.#applyInput(input)
    timers.fire()
    return this.#finish()
  }

  #applyInput(input: EngineInput): void {
    switch (input.kind) {
      case 'start':
        this.#start(input)
        break
      case 'seeds':
        this.#modules.joining.setSeeds(input.seeds)
        break
      case 'tick':
        break
      case 'received':
        for (const message of input.messages) dispatchMessage(this.#modules, input, message)
        break
      case 'publish':
        this.#modules.localRecords.publish(input.changes, input.isComplete, input.openKinds)
        break
      case 'traffic':
        this.#modules.schedule.setIdle(input.isIdle)
        break
      case 'report':
        this.#modules.prober.probe(input.node)
        break
      case 'hint':
        this.#modules.hints.send(input.node)
        break
      case 'forget':
        this.#modules.evictions.issue(input.node)
        break
      case 'revocations-changed':
        this.#removeRevoked()
        break
      case 'unreachable':
        if (input.to.node !== undefined) this.#modules.prober.probe(input.to.node)
        break
      case 'moved':
        this.#modules.localMember.move(input.endpoint)
        this.#modules.joining.rejoin()
        break
      case 'leave':
        this.#modules.localMember.leave()
        break
    }
  }

  #start({
    seeds,
    members,
    mayHaveUnknownPeers = false,
  }: Extract<EngineInput, { kind: 'start' }>): void {
    this.#removeRevoked()
    this.#modules.localMember.start()
    for (const member of members) this.#modules.updates.onAlive(this.#ctx.self, member)
    this.#modules.schedule.start()
    this.#modules.joining.start(seeds, mayHaveUnknownPeers)
    this.#expireForgotten()
  }

  #removeRevoked(): void {
    const { membership, isRevoked, step } = this.#ctx
    for (const { node, keyProof } of [...membership.aliveMessages()]) {
      if (!isRevoked(node, keyProof)) continue
      step.emit({ kind: 'revoked', node })
      this.#modules.forget(node, false)
    }
  }

  #expireForgotten(): void {
    const { timers, membership, step, settings } = this.#ctx
    timers.after(settings.retentionMs, () => {
      membership.expireForgotten(step.nowMs)
      this.#modules.evictions.expire()
      this.#expireForgotten()
    })
  }

  /**
   * Detects that this process was paused or overloaded, from a timer that is `lateMs` overdue.
   * After a pause longer than `retentionMs` (a day), the member list is obsolete. The node then
   * discards it and joins the cluster again.
   */
  #handleStall(lateMs: number): void {
    const { settings, step, membership } = this.#ctx
    if (lateMs < settings.stallMs) return
    step.emit({ kind: 'stalled', lateMs })
    this.#modules.health.recordStall(step.nowMs)
    if (lateMs < settings.retentionMs) return
    for (const node of [...membership.nodes()]) {
      if (node !== this.#ctx.self) this.#modules.forget(node, false)
    }
    this.#modules.joining.restart()
  }

  #finish(): readonly Effect[] {
    const { step, outbox } = this.#ctx
    this.#modules.evictions.evictPredecessors(this.#modules.localRecords.hasPublishedAll)
    this.#ctx.updateRings()
    if (step.touched.size > 0) this.#modules.schedule.refresh()
    this.#reportIsolation()
    this.#modules.joining.check()
    outbox.flush((effect) => step.effect(effect))
    const changes = [...step.touched].map((node) => [node, this.member(node)] as const)
    return step.end(changes.length > 0 ? { kind: 'members', changes } : undefined)
  }

  #reportIsolation(): void {
    const { isIsolated } = this
    if (isIsolated === this.#wasIsolated) return
    this.#wasIsolated = isIsolated
    this.#ctx.step.emit({ kind: 'isolated', isIsolated })
  }
}

/** Routes one message from a peer to the modules that handle its kind. */
export function dispatchMessage(
  modules: Protocols,
  { from, endpoint }: Extract<EngineInput, { kind: 'received' }>,
  message: Message,
): void {
  const {
    prober,
    relay,
    schedule,
    plumtree,
    antiEntropy,
    updates,
    joining,
    memberRequests,
    hints,
    evictions,
  } = modules
  switch (message.kind) {
    case 'ping':
      prober.onPing(from, endpoint, message)
      antiEntropy.onDigest(from, message.digest)
      schedule.onPingOrAck(from, message)
      break
    case 'ack':
      prober.onAck(from, message)
      relay.onAck(from, message)
      antiEntropy.onDigest(from, message.digest)
      schedule.onPingOrAck(from, message)
      break
    case 'ping-request':
      relay.onRequest(from, message)
      break
    case 'ping-report':
      prober.onReport(from, message)
      break
    case 'alive':
      updates.onAlive(from, message)
      break
    case 'suspect':
      updates.onSuspect(from, message)
      break
    case 'delta':
      plumtree.onDelta(from, message)
      break
    case 'have':
      plumtree.onHave(from, message)
      break
    case 'want':
      plumtree.onWant(from, message)
      break
    case 'want-members':
      memberRequests.onWant(from, message, { node: from, endpoint })
      break
    case 'clone-query':
      memberRequests.onCloneQuery(message, { node: from, endpoint })
      break
    case 'prune':
      plumtree.onPrune(from)
      break
    case 'sync-open':
      antiEntropy.onOpen(from, message)
      break
    case 'sync-ranges':
      antiEntropy.onRanges(from, message)
      break
    case 'sync-rows':
      antiEntropy.onRows(from, message)
      break
    case 'sync-end':
      joining.onSynced(message.isPartial)
      break
    case 'join':
      joining.onJoin(from, message.aliveMessage)
      break
    case 'welcome':
      joining.onWelcome(from, message)
      break
    case 'hint':
      hints.onHint(from)
      break
    case 'request':
    case 'response':
      break
    case 'eviction':
      evictions.onEviction(from, message)
      break
  }
}

/**
 * How long old messages about a removed member are rejected, as a multiple of `retentionMs` (one
 * day by default). Without this, such a message could add the member again.
 */
const FORGOTTEN_RETENTIONS = 7

/**
 * A joining node that still lacks the records of more nodes than this does not forward the members
 * and records that it downloads. Its neighbours are members already, so they have that state.
 */
const MAX_MISSING_WHILE_FORWARDING = 64

/**
 * The parts of the gossip protocol, such as the failure detector and anti-entropy, as one object.
 */
export type Protocols = ReturnType<typeof createProtocols>

/**
 * Creates and connects the parts of the gossip protocol. Circular dependencies between them use
 * callbacks, which are not called until all parts exist.
 */
export function createProtocols(ctx: EngineContext, options: EngineOptions) {
  const health = new LocalHealth()
  const links = new TreeLinks(ctx.peers)
  const broadcaster = new Broadcaster(ctx, { links })

  const prober: FailureDetector = new FailureDetector(ctx, {
    health,
    links,
    isIdle: () => schedule.isIdle,
    onProbeFailed: (node) => updates.suspect(node),
  })
  const relay = new PingRelay(ctx, { prober })
  const schedule = new ProbeSchedule(ctx, { prober, health })

  const replicas = new ReplicaStore(ctx)
  const localRecords: LocalRecords = new LocalRecords(ctx, options.firstVersion, {
    replicas,
    broadcaster,
    hasJoined: () => joining.mayPublish,
  })
  const missing = new RecordFetcher(ctx, { replicas, links })
  const isCatchingUp = (): boolean =>
    !joining.isComplete && missing.size > MAX_MISSING_WHILE_FORWARDING
  const plumtree = new Plumtree(ctx, {
    isCatchingUp,
    links,
    broadcaster,
    replicas,
    localRecords,
    missing,
  })

  const localMember = new LocalMember(ctx, options, { health, broadcaster })
  const memberRequests = new StatusExchange(ctx, { localMember })
  const forgottenMembers = new RejoinTracker(ctx)
  const verifier = new ReportVerifier(ctx, { memberRequests, forgottenMembers })
  const forget = (node: NodeId): void => modules.forget(node)
  const evictions: Evictions = new Evictions(ctx, {
    verifier,
    broadcaster,
    localMember,
    memberRequests,
    prober,
    forget,
    isUnconfirmed: (node) => joining.isUnconfirmed(node),
  })
  const antiEntropy: AntiEntropy = new AntiEntropy(ctx, {
    evictions,
    missing,
    isComplete: () => joining.isComplete,
  })
  const updates = new MemberUpdates(ctx, {
    verifier,
    broadcaster,
    localMember,
    memberRequests,
    forgottenMembers,
    evictions,
    antiEntropy,
    forget,
    isCatchingUp,
  })
  const joining = new JoinProtocol(ctx, {
    updates,
    localMember,
    antiEntropy,
    missing,
    localRecords,
  })
  const hints = new HintForwarder(ctx)

  const rejoinBlockMs = FORGOTTEN_RETENTIONS * ctx.settings.retentionMs
  const modules = {
    health,
    links,
    broadcaster,
    prober,
    relay,
    schedule,
    replicas,
    localRecords,
    missing,
    plumtree,
    localMember,
    memberRequests,
    evictions,
    antiEntropy,
    updates,
    joining,
    hints,
    /**
     * Removes a node from the member list and from every other part of the gossip engine.
     *
     * @param blocksRejoin if true, the node can rejoin only with a higher SWIM incarnation number,
     * for a limited time
     */
    forget(node: NodeId, blocksRejoin = true): void {
      for (const module of [updates, prober, replicas, missing, ctx.outbox]) module.drop(node)
      ctx.membership.forget(node, blocksRejoin ? ctx.step.nowMs + rejoinBlockMs : undefined)
      ctx.step.emit({ kind: 'forgotten', node })
    },
    /**
     * Keeps old gossip messages from adding a removed node to the member list again. It is used for
     * nodes that were removed before this daemon restarted.
     */
    blockRejoin(node: NodeId, incarnation: number): void {
      ctx.membership.blockRejoin(node, incarnation, ctx.step.nowMs + rejoinBlockMs)
    },
  }
  return modules
}
