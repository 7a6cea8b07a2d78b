/**
 * Connects the parts of gossip on this node: the node's identity, the protocol state machine
 * (engine) and the UDP and TCP transport. It gives other components access to the cluster's members
 * and records.
 *
 * The gossip node is created before its IP address is known. The first call of `listen` supplies
 * the address and starts the engine. A later call with a new address replaces only the transport.
 */
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import type { LostState } from '../base/lost-state.ts'
import { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { type Endpoint, isSameEndpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId, SubkeyDeriver } from '../model/node.ts'
import { type ClusterRecord, type GossipRecordId, RECORD_KINDS } from '../model/record.ts'
import { AdmissionServer } from './admission/server.ts'
import type { GossipOptions } from './config.ts'
import type { Effect, EngineEvent } from './engine/effects.ts'
import type { GossipEngine } from './engine/engine.ts'
import { HostProber } from './host-probes/host-prober.ts'
import type { ProbedBackend } from './host-probes/host-watch.ts'
import { tcpProbes } from './host-probes/probe.ts'
import { ClusterJournal, saveStandaloneJournal } from './identity/cluster-journal.ts'
import { loadIdentity, type NodeIdentity, retryCloneCheck } from './identity/identity.ts'
import type { Rotation } from './identity/keyring.ts'
import type { SignatureVerifier } from './identity/signer.ts'
import { IdleDetector, watchIdle } from './idle-detector.ts'
import { type GossipMetrics, gossipMetrics } from './metrics.ts'
import { KeyRotation, type Unconfirmed } from './rotation.ts'
import { RpcEndpoint } from './rpc.ts'
import {
  createEngine,
  EngineRunner,
  type EvictionResult,
  evictMember,
  GossipTables,
  logEngineEvent,
  publishSources,
  QuotaProblems,
  RecentEvictions,
} from './runner.ts'
import { GossipTransport } from './transport/transport.ts'

/**
 * The daemon services that gossip uses, such as the clock and the log. Closing `scope` stops gossip
 * without notice, so call {@link GossipNode.announceStop} or {@link GossipNode.leave} first.
 */
export type GossipRuntime = Omit<DaemonContext, 'stateDirectory'>

/** The gossip protocol engine and the sockets of a node that has started. */
interface Running {
  readonly engine: GossipEngine
  readonly runner: EngineRunner
  /** The IP address advertised to peers. It is undefined while gossip rebinds to a new address. */
  address: Ip | undefined
  transport: GossipTransport | undefined
}

/**
 * The time to wait for this node's leave message to spread, at about 10 ms per hop. Peers that miss
 * the message receive it through anti-entropy.
 */
const LEAVE_MS = 1000
/**
 * How long a stopping daemon waits, so that its shutdown announcement can reach its gossip
 * neighbours.
 */
const STOP_MS = 50
const AGENT_GONE_TIMEOUT_MS = 4000
const agentGoneSchema = v.object({ agent: v.pipe(v.string(), v.regex(/^[!-~]{1,255}$/)) })

/** The local member of the gossip cluster. It starts gossiping with {@link GossipNode.listen}. */
export class GossipNode {
  readonly self: NodeId
  /** The name of the cluster, or undefined on a standalone node. */
  readonly clusterId: string | undefined
  /** The reason why the node has not joined the cluster yet, for operators. */
  joinBlocker: string | undefined
  /** Sends requests to individual members and handles their requests. */
  readonly rpc: RpcEndpoint
  readonly quotaProblems: QuotaProblems
  readonly evictions: RecentEvictions
  /** Gives the cluster's credentials to the hosts that present a join token. */
  readonly admission: AdmissionServer
  /** The cluster key by its id, from which other components derive theirs. Empty on a standalone node. */
  readonly secrets: Table<string, SubkeyDeriver>
  readonly #rotation: KeyRotation | undefined
  readonly #ctx: GossipRuntime
  readonly #options: GossipOptions
  readonly #identity: NodeIdentity
  readonly #metrics: GossipMetrics
  readonly #tables: GossipTables
  readonly #hostProber: HostProber
  readonly #idleDetector = new IdleDetector()
  #sources: readonly RecordSource[] = []
  readonly #hintListeners = new Set<() => void>()
  readonly #goneListeners = new Set<(agent: string, from: NodeId) => void>()
  readonly #journal: ClusterJournal | undefined
  /** While this returns true, the host may have entries of nodes that are missing from the member list. */
  #isStateLost = (): boolean => false
  /** Unlike {@link whenJoinSettled}, this stays pending until the node is on the network. */
  readonly #joinAttempt = Promise.withResolvers<void>()
  #seeds: readonly Endpoint[]
  #running: Running | undefined

  private constructor(ctx: GossipRuntime, options: GossipOptions, identity: NodeIdentity) {
    this.self = identity.signer.node
    this.clusterId = options.clusterId
    this.#ctx = ctx
    this.#options = options
    this.#identity = identity
    this.#seeds = options.seeds
    this.admission = new AdmissionServer(ctx, options, identity.keys)
    this.quotaProblems = new QuotaProblems(ctx.log)
    this.#tables = new GossipTables(ctx.scope)
    this.#hostProber = new HostProber(ctx, {
      self: this.self,
      swimMembers: this.#tables.members,
      records: this.#tables.records,
      isIsolated: () => this.isIsolated(),
      network: tcpProbes,
    })
    const { clusterId, stateDirectory } = options
    if (clusterId !== undefined) this.#journal = new ClusterJournal(ctx, stateDirectory, clusterId)
    this.rpc = new RpcEndpoint(ctx, {
      self: this.self,
      members: this.members,
      send: (to, message) => this.#running?.transport?.send(to, 'stream', [message]),
    })
    const onAgentGone = ({ agent }: { agent: string }, { node }: { node: NodeId }): void => {
      for (const listener of this.#goneListeners) listener(agent, node)
    }
    this.rpc.define('agent-gone', agentGoneSchema, onAgentGone, 'logged')
    this.evictions = new RecentEvictions(ctx.clock, this.members)
    const { keys, tls } = identity
    this.secrets = keys?.secrets ?? new Table()
    if (keys === undefined) this.secrets.replace(new Map())
    this.secrets.onChange(() => this.#running?.runner.handle({ kind: 'revocations-changed' }))
    if (keys !== undefined && tls !== undefined)
      this.#rotation = new KeyRotation(ctx, {
        keys,
        tls,
        rpc: this.rpc,
        members: this.members,
        saved: identity.state.members.saved,
        announce: (to) => this.#running?.transport?.announceKey(to),
      })
    // This node must not join the cluster until a peer has helped it check that no other host uses
    // its private key. Reaching a peer may take long. Report the first join attempt as finished, so
    // that other components start serving the local tasks meanwhile.
    if (identity.isCloneCheckPending) this.#tables.markSettled()
    this.#metrics = gossipMetrics(ctx.registry, this)
  }

  /** Loads the node's identity. `address` is this host's address, if it is known already. */
  static async open(
    ctx: GossipRuntime,
    options: GossipOptions,
    address: Ip | undefined,
    verifySignature?: SignatureVerifier,
  ): Promise<GossipNode> {
    return new GossipNode(ctx, options, await loadIdentity(ctx, options, address, verifySignature))
  }

  /**
   * A message for operators: why this node has not joined the cluster, or that two hosts were found
   * with the same private key.
   */
  get note(): string | undefined {
    return this.joinBlocker ?? this.#identity.note
  }

  /**
   * True until this host has confirmed that no other host uses its node id, e.g. after a disk was
   * cloned. Callers must not modify cluster-wide state while it is true.
   */
  get isCloneCheckPending(): boolean {
    return this.#identity.isCloneCheckPending
  }

  /** The nodes that the last key rotation kept, and those that all rotations have revoked. */
  get lastRotation(): Rotation {
    const { members = [], removed = [] } = this.#identity.keys?.file ?? {}
    return { members, removed }
  }

  /** This node's view of all members, including itself. */
  get members(): Table<NodeId, Member> {
    return this.#hostProber.members
  }

  /**
   * The key-value records that all nodes have published by gossip. After a restart, the table first
   * holds the records that were saved on disk. It is marked as fully loaded once this node has
   * fetched the current records from its peers, or knows that it has no peers.
   */
  get records(): Table<GossipRecordId, ClusterRecord> {
    return this.#tables.records
  }

  /**
   * Resolves once the first attempt to join the cluster has ended, even if no peer has answered.
   * The member and record tables may then remain incomplete for a long time.
   */
  get whenJoinSettled(): Promise<void> {
    return this.#tables.whenSettled
  }

  /**
   * Lets a node that finds no peers conclude that it is the only node, and mark its member list and
   * gossip records as fully loaded. If its journal is lost, it first waits for `lostState`.
   */
  completeWhenAlone(lostState: LostState | undefined): void {
    const journal = this.#journal
    if (lostState !== undefined && journal !== undefined) {
      const isKnown = () =>
        journal.wasComplete || journal.wasStandalone || this.records.snapshot.isComplete
      this.#isStateLost = lostState.watch('a peer that knows all nodes', () => !isKnown())
    }
    void this.#joinAttempt.promise.then(async () => {
      if (this.#isStateLost()) await lostState?.whenReleased
      const check = (): void => {
        const { rows, isComplete } = this.#tables.members.snapshot
        if (isComplete) stop()
        else if (rows.size <= 1) this.#markComplete()
      }
      const stop = this.#tables.members.onChange(check)
      check()
    })
  }

  /** Returns the members with up-to-date RTTs. The RTTs in the `members` table can be stale. */
  currentMembers(): readonly Member[] {
    const { rows } = this.members.snapshot
    return [...(this.#running?.engine.members() ?? [])].map((member) => {
      const { state, incarnation } = rows.get(member.id) ?? member
      return incarnation === member.incarnation ? { ...member, state } : member
    })
  }

  /** Returns the endpoint that peers use, or undefined before binding and on a standalone node. */
  endpoint(): Endpoint | undefined {
    const { address, transport } = this.#running ?? {}
    return address && transport && { address, port: transport.endpoint.port }
  }

  /** True if all other members are suspect or dead, which means that this node is partitioned. */
  isIsolated(): boolean {
    return this.#running?.engine.isIsolated ?? false
  }

  /** True if this host has had traffic other than gossip in the last seconds. */
  isHostBusy(): boolean {
    return this.#idleDetector.isBusy
  }

  /** True if this node has finished its attempt to join the cluster without finding another member. */
  isAlone(): boolean {
    const { clusterId, records, members } = this
    return (
      clusterId !== undefined && records.snapshot.isComplete && members.snapshot.rows.size === 1
    )
  }

  /** Returns the number of the key with which this node encrypts, or undefined if it is standalone. */
  sendingKey(): number | undefined {
    return this.#identity.keys?.current.number
  }

  /** Replaces the addresses of the seeds. */
  setSeeds(seeds: readonly Endpoint[]): void {
    this.#seeds = seeds
    this.#running?.runner.handle({ kind: 'seeds', seeds })
  }

  /**
   * Publishes the records in the tables `sources` to all nodes by gossip, including later changes.
   * Call it only once, with all tables. After a restart, a table's records from the previous run
   * stay published until that table has finished loading.
   */
  publish(sources: readonly RecordSource[]): void {
    const hostProbes = { kinds: [RECORD_KINDS.hostProbe], records: this.#hostProber.records }
    this.#sources = this.clusterId === undefined ? sources : [...sources, hostProbes]
    if (this.#running !== undefined)
      publishSources(this.#sources, this.#running.runner, this.#ctx.scope)
  }

  /** Supplies each node's backends, which are probed while that node's daemon is down. */
  probeBackendsFrom(backendsOf: (node: NodeId) => readonly ProbedBackend[]): void {
    this.#hostProber.backendsOf = backendsOf
  }

  /**
   * Announces that this daemon stops while its host keeps running, and waits briefly for the
   * message to be sent. Peers then list this node as unmanaged and keep using its backends.
   */
  async announceStop(): Promise<void> {
    const { clock, scope } = this.#ctx
    if (this.#running?.transport === undefined) return
    this.#hostProber.announceStop(this.#running.engine.incarnation)
    await clock.sleep(STOP_MS, { signal: scope.signal })
  }

  /**
   * Probes a node immediately. The load balancer calls this when connections to the node's backends
   * fail, or when it cannot tell whether its traffic arrives, as with UDP.
   */
  report(node: NodeId): void {
    const state = this.members.snapshot.rows.get(node)?.state
    if (state === 'alive') this.#hostProber.expectAck(node)
    if (state === 'unmanaged') this.#hostProber.checkPath(node)
    else this.#running?.runner.handle({ kind: 'report', node })
  }

  /** Prompts an alive member to poll its Mesos agent, because a master reported a task change. */
  hint(node: NodeId): void {
    this.#running?.runner.handle({ kind: 'hint', node })
  }

  /**
   * Registers a callback that runs when a peer reports that the Mesos tasks on this node have
   * changed. Returns a function that unregisters the callback.
   */
  onHint(listener: () => void): () => void {
    this.#hintListeners.add(listener)
    return () => void this.#hintListeners.delete(listener)
  }

  /**
   * Handles a Mesos master's report that the Mesos agent on `node` was permanently removed. If
   * `node` is still alive, the report is forwarded to it. Otherwise `node` is removed from the
   * member lists of all nodes; see {@link forget}.
   *
   * @param agent the Mesos agent id
   */
  agentGone(node: NodeId, agent: string): void {
    if (this.#running?.engine.member(node)?.state === 'alive')
      this.rpc
        .call(node, { kind: 'agent-gone', agent }, AGENT_GONE_TIMEOUT_MS)
        .catch((error) => this.#ctx.log.warn('failed to report a removed agent', { node, error }))
    this.#running?.runner.handle({ kind: 'forget', node })
  }

  /**
   * Calls `listener` when a peer reports that a Mesos agent was permanently removed from the
   * cluster. The report may concern this host's own agent. Returns a function that unsubscribes.
   */
  onAgentGone(listener: (agent: string, from: NodeId) => void): () => void {
    this.#goneListeners.add(listener)
    return () => void this.#goneListeners.delete(listener)
  }

  /**
   * Removes a failed member from the member lists of all nodes, which would otherwise keep it for
   * 24 hours. A member that is only suspect is removed once it is declared dead, and stays if it
   * recovers.
   *
   * @throws NavstarError `GOSSIP_MEMBER_UNKNOWN`, `GOSSIP_MEMBER_ALIVE`
   */
  forget(node: NodeId): EvictionResult {
    return evictMember(this.#running, node)
  }

  /**
   * Replaces the cluster key. Only the given members can obtain the new one.
   *
   * @throws NavstarError `NOT_READY` if this node may not know all members
   */
  async rotateKey(rotation: Rotation): Promise<Unconfirmed> {
    const knowsMembers = this.records.snapshot.isComplete || this.#journal?.wasComplete
    const cause = this.joinBlocker
    if (this.#rotation && knowsMembers && cause === undefined)
      return this.#rotation.rotate(rotation)
    throw new NavstarError('NOT_READY', {
      attempt: 'replace the cluster key',
      cause: cause ?? (this.#rotation ? 'it does not know all members yet' : 'it is standalone'),
    })
  }

  /** Announces that this node leaves permanently, and waits for the message to spread. */
  async leave(): Promise<void> {
    const { clock, scope } = this.#ctx
    this.#running?.runner.handle({ kind: 'leave' })
    if (this.#running?.transport !== undefined)
      await clock.sleep(LEAVE_MS, { signal: scope.signal })
  }

  /**
   * Fetches a newer cluster key, and repeats the start-up check for another host with this node's private
   * key (a cloned disk) if that has had no result yet. Returns true if this node may start gossiping.
   *
   * @throws NavstarError `NODE_CLONED`
   */
  async prepare(address: Ip): Promise<boolean> {
    if (this.#running !== undefined) return true
    if ((await this.#rotation?.catchUp(this.#options.listen.address ?? address)) === false) {
      this.#tables.markSettled()
      return false
    }
    return retryCloneCheck(
      this.#ctx,
      { ...this.#options, seeds: this.#seeds },
      this.#identity,
      address,
    )
  }

  /** Accepts an operator's statement that this host is no clone, in place of a peer's answer. */
  confirmIdentity(): void {
    this.#identity.isConfirmed = true
  }

  /** Binds gossip to this address, or rebinds it. @throws NavstarError `GOSSIP_BIND_FAILED` */
  async listen(address: Ip): Promise<void> {
    const running = this.#running
    if (running === undefined) return this.#start(address)
    if (running.address === address) return
    const { transport: before } = running
    running.address = undefined
    running.transport = undefined
    await before?.close()
    const transport = await this.#openTransport(address)
    running.address = address
    running.transport = transport
    this.#saveAddress(address)
    const endpoint = { address, port: transport?.endpoint.port ?? this.#options.listen.port }
    running.runner.handle({ kind: 'moved', endpoint })
    this.#ctx.log.info('gossip moved to a new node address', endpoint)
  }

  /**
   * A standalone node has no peers for the clone check. It keeps its first address on disk, so that
   * the check runs when it joins a cluster.
   */
  #saveAddress(address: Ip): void {
    const { counters } = this.#identity.state
    if (this.#options.clusterId !== undefined || counters.address === undefined)
      counters.moveTo(
        address,
        this.#seeds.some((seed) =>
          isSameEndpoint(seed, { address, port: this.#options.listen.port }),
        ),
      )
  }

  /** The address by which the seeds name this node, even if the node has moved since. */
  get seedAddress(): string | undefined {
    return this.#identity.state.counters.seedAddress
  }

  async #start(address: Ip): Promise<void> {
    const { clock, scope, log } = this.#ctx
    const options = this.#options
    const { members } = this.#identity.state
    const saved = (await this.#journal?.read()) ?? []
    if (this.clusterId === undefined) await saveStandaloneJournal(this.#ctx, options.stateDirectory)
    const cached = members.saved
    const transport = await this.#openTransport(address).catch((error: unknown) => {
      this.#tables.markSettled() // The local tasks are served while the network is late.
      throw error
    })
    const endpoint = { address, port: transport?.endpoint.port ?? options.listen.port }
    this.#saveAddress(address)
    const engine = createEngine(this.#ctx, options, this.#identity, {
      endpoint,
      isHostUp: (node) => this.members.snapshot.rows.get(node)?.state === 'unmanaged',
      hasUnknownPeers: () => this.#isStateLost(),
    })
    engine.restore(saved, clock.nowMs())
    const restoredNodes = new Set(engine.savedNodes())
    const runner = new EngineRunner(clock, {
      engine,
      onHandled: () => this.#identity.state.counters.reserve(engine),
      perform: (effect) => this.#perform(effect),
    })
    this.#running = { engine, runner, address, transport }
    scope.defer(() => this.#running?.transport?.close())
    const hasJournal = this.#journal?.wasComplete === true
    const mayHaveUnknownPeers = this.#isStateLost()
    const known = hasJournal ? [] : cached
    runner.handle({ kind: 'start', seeds: this.#seeds, members: known, mayHaveUnknownPeers })
    restoredNodes.delete(this.self)
    this.#journal?.startSaving(engine, restoredNodes)
    publishSources(this.#sources, runner, scope)
    if (transport === undefined) this.#tables.markComplete()
    watchIdle(this.#ctx, transport && this.#idleDetector, runner)
    scope.run((signal) => runner.run(signal))
    members.savePeriodically(this.#ctx, engine)
    log.info('gossip started', { self: this.self, clusterId: this.clusterId, ...endpoint })
  }

  async #openTransport(address: Ip): Promise<GossipTransport | undefined> {
    const { keys, tls } = this.#identity
    const { clusterId, listen, datagramBytes } = this.#options
    if (clusterId === undefined || keys === undefined || tls === undefined) return undefined
    return GossipTransport.open(this.#ctx, {
      listen: { address: listen.address ?? address, port: listen.port },
      identity: tls,
      clusterId,
      keys,
      datagramBytes,
      onReceived: ({ from, endpoint, messages, channel }) => {
        if (keys.isRevoked(from)) return
        this.#running?.runner.handle({ kind: 'received', from, endpoint, messages })
        if (channel === 'stream') this.rpc.receive(from, messages, endpoint.address)
      },
      onUnreachable: (to) => this.#running?.runner.handle({ kind: 'unreachable', to }),
      onUnknownKey: (source, key) => this.#rotation?.onUnknownKey(source, key),
      onAdmissionRequest: (socket, start) => void this.admission.serve(socket, start),
      events: this.#metrics,
    })
  }

  #perform(effect: Effect): void {
    if (effect.kind === 'send') {
      this.#idleDetector.countGossipPacket()
      this.#running?.transport?.send(effect.to, effect.channel, effect.messages)
    } else if (effect.kind === 'records') this.#tables.updateRecords(effect.changes)
    else if (effect.kind === 'members') {
      this.#tables.updateMembers(effect.changes)
      for (const [node] of effect.changes) this.#journal?.markChanged(node)
    } else if (effect.kind === 'settled') {
      this.#tables.markSettled()
      this.#joinAttempt.resolve()
    } else if (effect.kind === 'complete') this.#markComplete()
    else this.#onEvent(effect.event)
  }

  #markComplete(): void {
    this.#tables.markComplete()
    this.#journal?.markComplete()
  }

  #onEvent(event: EngineEvent): void {
    if (event.kind === 'hinted') for (const listener of this.#hintListeners) listener()
    if (event.kind === 'probe-overdue') this.#hostProber.checkSilentDaemon(event.node)
    if (event.kind === 'probe-relayed') this.#hostProber.checkPath(event.node)
    if (event.kind === 'probe-answered') this.#hostProber.onDirectAck(event.node, event.rttMs)
    this.#metrics.onEvent(event)
    this.quotaProblems.onEvent(event)
    if (event.kind === 'cloned') this.#reportClone(event.endpoint)
    else if (event.kind === 'evicted')
      this.#ctx.log.info('member evicted by an operator or another node', {
        ...this.evictions.add(event),
        isPending: event.isPending,
      })
    else logEngineEvent(this.#ctx.log, event)
  }

  #reportClone({ address }: Endpoint): void {
    const note = `host ${address} is a clone of this host and now has its own identity`
    if (note !== this.#identity.note)
      this.#ctx.log.warn('another host is a clone of this host', { address })
    this.#identity.note = note
  }
}
