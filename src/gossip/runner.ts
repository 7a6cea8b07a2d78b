/**
 * Connects the I/O-free gossip engine to the process. `EngineRunner` feeds it inputs in
 * order, performs its effects and drives its timers from the clock. `GossipTables`
 * publishes the member and record changes to other components, and `logEngineEvent` logs the
 * engine's events.
 */

import { setImmediate as nextIteration } from 'node:timers/promises'
import type { Clock } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import type { Log } from '../base/log.ts'
import type { Scope } from '../base/scope.ts'
import { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import type { Member, NodeId } from '../model/node.ts'
import type { ClusterRecord, GossipRecordId, LocalRecord, LocalRecordId } from '../model/record.ts'
import type { GossipOptions } from './config.ts'
import type { EngineOptions } from './engine/context.ts'
import type { Effect, EngineEvent, EngineInput } from './engine/effects.ts'
import { GossipEngine } from './engine/engine.ts'
import { ENGINE_DEFAULTS } from './engine/settings.ts'
import type { NodeIdentity } from './identity/identity.ts'
import { PACKET_OVERHEAD_BYTES } from './transport/aead.ts'

export interface RunnerInputs {
  readonly engine: Pick<GossipEngine, 'handle' | 'nextDueMs'>
  /** Called after the engine has processed an input, and before any resulting message is sent. */
  readonly onHandled: () => void
  readonly perform: (effect: Effect) => void
}

/** Passes inputs to the gossip engine one at a time, and wakes it when its next timer is due. */
export class EngineRunner {
  readonly #clock: Clock
  readonly #engine: RunnerInputs['engine']
  readonly #onHandled: () => void
  readonly #perform: (effect: Effect) => void
  readonly #inbox: EngineInput[] = []
  #isHandling = false
  /** Makes {@link run} reject with an error. It is undefined while `run` is not active. */
  #fail: ((error: unknown) => void) | undefined
  #timer: { readonly dueMs: number; cancel(): void } | undefined

  constructor(clock: Clock, { engine, onHandled, perform }: RunnerInputs) {
    this.#clock = clock
    this.#engine = engine
    this.#onHandled = onHandled
    this.#perform = perform
  }

  /**
   * Passes an input, such as a received message, to the gossip engine synchronously. If the engine
   * is already handling an input, the new one is queued and handled right afterwards.
   */
  handle(input: EngineInput): void {
    this.#inbox.push(input)
    if (this.#isHandling) return
    this.#isHandling = true
    try {
      for (let next = this.#inbox.shift(); next !== undefined; next = this.#inbox.shift()) {
        this.#handleOne(next)
      }
    } finally {
      this.#isHandling = false
    }
    if (this.#engine.nextDueMs !== this.#timer?.dueMs) this.#setTimer()
  }

  /** Drives the engine's timers until the signal aborts. Rejects if a timer callback throws. */
  async run(signal: AbortSignal): Promise<void> {
    if (signal.aborted) return
    const { promise, resolve, reject } = Promise.withResolvers<void>()
    signal.addEventListener('abort', () => resolve(), { once: true })
    this.#fail = reject
    this.#setTimer()
    try {
      await promise
    } finally {
      this.#fail = undefined
      this.#timer?.cancel()
    }
  }

  #handleOne(input: EngineInput): void {
    const effects = this.#engine.handle(input, this.#clock.nowMs())
    this.#onHandled()
    for (const effect of effects) this.#perform(effect)
  }

  /**
   * Sets the system timer to the gossip engine's next deadline, even if that is later than before.
   * Otherwise the cancelled timeout of every answered ping would wake the process needlessly.
   */
  #setTimer(): void {
    if (this.#fail === undefined) return
    const dueMs = this.#engine.nextDueMs
    const delayMs = Math.min(MAX_SLEEP_MS, Math.max(0, dueMs - this.#clock.nowMs()))
    this.#timer?.cancel()
    this.#timer = { dueMs, cancel: this.#clock.after(delayMs, () => this.#tick()) }
  }

  #tick(): void {
    this.#timer = undefined
    try {
      if (this.#clock.nowMs() >= this.#engine.nextDueMs) this.handle({ kind: 'tick' })
      else this.#setTimer()
    } catch (error) {
      this.#fail?.(error)
    }
  }
}

/**
 * The longest delay of a single timer. A longer wait uses several timers in a row, because Node.js
 * timers overflow at 2^31 ms.
 */
const MAX_SLEEP_MS = 3_600_000

/**
 * The cluster's members and gossip records, as tables that other components can watch. All changes
 * from one iteration of the event loop are applied together.
 */
export class GossipTables {
  readonly members: Table<NodeId, Member> = new Table()
  /**
   * The records of all nodes. The table is marked as complete once this node has fetched them from
   * a peer after startup.
   */
  readonly records: Table<GossipRecordId, ClusterRecord> = new Table()
  readonly #scope: Scope
  readonly #members = new Map<NodeId, Member | undefined>()
  readonly #records = new Map<GossipRecordId, ClusterRecord | undefined>()
  readonly #settled = Promise.withResolvers<void>()
  /**
   * Resolves once this node's first attempt to join the cluster has ended, and the members and
   * gossip records that it received have been added to the tables.
   */
  readonly whenSettled: Promise<void> = this.#settled.promise
  #isSettled = false
  #isComplete = false
  #isScheduled = false

  constructor(scope: Scope) {
    this.#scope = scope
  }

  /** Queues changes to the member table. An undefined value removes the member. */
  updateMembers(changes: Iterable<readonly [NodeId, Member | undefined]>): void {
    for (const [id, member] of changes) this.#members.set(id, member)
    this.#schedule()
  }

  /** Queues changes to the record table. An undefined value deletes the record. */
  updateRecords(changes: Iterable<readonly [GossipRecordId, ClusterRecord | undefined]>): void {
    for (const [id, record] of changes) this.#records.set(id, record)
    this.#schedule()
  }

  /**
   * Marks the member and record tables as fully loaded. Readers may then assume that a member or
   * record that is not listed does not exist.
   */
  markComplete(): void {
    this.#isComplete = true
    this.markSettled()
  }

  /**
   * Notes that this node's first attempt to join the cluster has ended, successfully or not. The
   * member and record tables may still lack data from other nodes.
   */
  markSettled(): void {
    this.#isSettled = true
    this.#schedule()
  }

  #schedule(): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    this.#scope.run(async () => {
      await nextIteration()
      this.#publish()
    })
  }

  /**
   * Applies the queued changes to both tables. Members come first, because code that reacts to a
   * changed record looks up the member that published it.
   */
  #publish(): void {
    this.#isScheduled = false
    const [members, records] = [[...this.#members], [...this.#records]]
    this.#members.clear()
    this.#records.clear()
    this.members.update(members, this.#isComplete)
    this.records.update(records, this.#isComplete)
    if (this.#isSettled) this.#settled.resolve()
  }
}

/** The events that are logged. Frequent events are only counted in metrics. */
const LOGGED_EVENTS: Partial<
  Record<EngineEvent['kind'], readonly ['info' | 'warn' | 'debug', string]>
> = {
  joined: ['info', 'member joined'],
  left: ['info', 'member left'],
  suspected: ['info', 'member is suspect'],
  refuted: ['info', 'member refuted a suspicion and is alive'],
  dead: ['warn', 'member declared dead'],
  forgotten: ['info', 'member removed from the member list'],
  revoked: ['warn', 'member removed by a key rotation'],
  'self-refuted': ['warn', 'refuted a suspicion about this node'],
  rejected: ['debug', 'rejected a gossip message'],
}

/** Logs an engine event if it is of interest to an operator. */
export function logEngineEvent(log: Log, event: EngineEvent): void {
  if (event.kind === 'isolated') {
    if (event.isIsolated) log.error('all peers unreachable, keeping last known state')
    else log.info('peers are reachable again')
    return
  }
  const line = LOGGED_EVENTS[event.kind]
  if (line === undefined) return
  const [level, message] = line
  const { kind: _, ...fields } = event
  log[level](message, fields)
}

/** The outcome of a request to remove a failed member from the cluster. */
export interface EvictionResult {
  /** The member's state before the eviction. */
  readonly member: Member
  /**
   * True if the removal is deferred because the member is only suspected of having failed. The
   * member is removed when it is declared dead, and stays if it recovers first.
   */
  readonly isPending: boolean
}

/**
 * Evicts a member on all nodes, because an operator declared that it will not return.
 *
 * @throws NavstarError `GOSSIP_MEMBER_UNKNOWN`, `GOSSIP_MEMBER_ALIVE`
 */
export function evictMember(
  running:
    | {
        readonly engine: Pick<GossipEngine, 'member'>
        readonly runner: Pick<EngineRunner, 'handle'>
      }
    | undefined,
  node: NodeId,
): EvictionResult {
  const attempt = `forget node ${node}`
  const member = running?.engine.member(node)
  if (running === undefined || member === undefined) {
    throw new NavstarError('GOSSIP_MEMBER_UNKNOWN', { attempt })
  }
  if (member.isSelf) {
    throw new NavstarError('GOSSIP_MEMBER_ALIVE', {
      attempt,
      cause: 'it is the node that received the request',
    })
  }
  if (member.state === 'alive') throw new NavstarError('GOSSIP_MEMBER_ALIVE', { attempt })
  running.runner.handle({ kind: 'forget', node })
  return { member, isPending: running.engine.member(node) !== undefined }
}

/** An eviction that this node has received or issued. An address is absent if it was not known. */
export interface ObservedEviction {
  readonly node: string
  readonly address?: string | undefined
  /** The node that signed the eviction. */
  readonly issuer: string
  readonly issuerAddress?: string | undefined
  readonly atMs: number
}

const MAX_RECENT_EVICTIONS = 20

/** Keeps the latest evictions with their issuers for `navstar nodes list`. The oldest is dropped first. */
export class RecentEvictions {
  readonly all: ObservedEviction[] = []
  readonly #clock: Clock
  readonly #members: Table<NodeId, Member>

  constructor(clock: Clock, members: Table<NodeId, Member>) {
    this.#clock = clock
    this.#members = members
  }

  add({ node, issuer }: Extract<EngineEvent, { kind: 'evicted' }>): ObservedEviction {
    const addressOf = (id: NodeId) => this.#members.snapshot.rows.get(id)?.endpoint.address
    const atMs = Math.floor(this.#clock.wallMs())
    const eviction = {
      node,
      address: addressOf(node),
      issuer,
      issuerAddress: addressOf(issuer),
      atMs,
    }
    if (this.all.push(eviction) > MAX_RECENT_EVICTIONS) this.all.shift()
    return eviction
  }
}

/** Tracks the records that do not replicate because they exceed a limit, for the node's status. */
export class QuotaProblems {
  readonly #log: Log
  readonly #ofPeers = new Map<NodeId, NavstarError>()
  #own: NavstarError | undefined

  constructor(log: Log) {
    this.#log = log
  }

  list(): readonly NavstarError[] {
    return [...(this.#own ? [this.#own] : []), ...this.#ofPeers.values()]
  }

  onEvent(event: EngineEvent): void {
    if (event.kind === 'delta-applied' || event.kind === 'forgotten')
      this.#ofPeers.delete(event.node)
    else if (event.kind === 'over-quota' && !this.#ofPeers.has(event.node)) {
      const attempt = `store the records of node ${event.node}`
      const cause = 'they are too large, so its earlier records stay in use'
      const error = new NavstarError('QUOTA_EXCEEDED', { attempt, cause })
      this.#ofPeers.set(event.node, error)
      this.#log.warn('refusing the records of a member', { error })
    } else if (event.kind === 'withheld') {
      const attempt = `publish ${event.count} records, such as ${event.example}`
      const cause = 'they are too large, or this node has too many records'
      const error =
        event.count > 0 ? new NavstarError('QUOTA_EXCEEDED', { attempt, cause }) : undefined
      if (error && !this.#own) this.#log.warn('withholding records of this node', { error })
      this.#own = error
    }
  }
}

/**
 * Creates the gossip protocol's state machine. Its counters (SWIM incarnation and record version)
 * start above all values that this node used before a restart.
 */
export function createEngine(
  { clock, random }: Pick<DaemonContext, 'clock' | 'random'>,
  options: GossipOptions,
  { state, signer, keys }: NodeIdentity,
  {
    endpoint,
    isHostUp,
    hasUnknownPeers,
  }: Required<Pick<EngineOptions, 'endpoint' | 'isHostUp' | 'hasUnknownPeers'>>,
): GossipEngine {
  const { incarnation, version } = state.counters.first(clock.wallMs())
  const { probeIntervalMs, idleProbeIntervalMs } = options
  const stretch = probeIntervalMs / ENGINE_DEFAULTS.probeIntervalMs
  return new GossipEngine({
    signer,
    endpoint,
    isHostUp,
    hasUnknownPeers,
    isRevoked: (node, keyProof) => keys?.isRevoked(node, keyProof) === true,
    incarnation,
    firstVersion: version,
    seed: Math.floor(random.next() * 2 ** 32),
    settings: {
      ...ENGINE_DEFAULTS,
      probeIntervalMs,
      idleProbeIntervalMs,
      randomProbeIntervalMs: ENGINE_DEFAULTS.randomProbeIntervalMs * stretch,
      datagramBytes: options.datagramBytes - PACKET_OVERHEAD_BYTES,
    },
  })
}

/**
 * Passes this node's records, and all later changes, to the gossip engine for publishing. Records
 * from before a restart are deleted if no component publishes records of their kind any more.
 */
export function publishSources(
  sources: readonly RecordSource[],
  runner: EngineRunner,
  scope: Scope,
): void {
  const publish = (changes: Iterable<readonly [LocalRecordId, LocalRecord | undefined]>): void => {
    const open = sources.filter(({ records }) => !records.snapshot.isComplete)
    const openKinds = new Set(open.flatMap(({ kinds }) => kinds))
    runner.handle({ kind: 'publish', changes, isComplete: true, openKinds })
  }
  if (sources.length === 0) return
  publish(sources.flatMap(({ records }) => [...records.snapshot.rows]))
  for (const { records } of sources) {
    const stop = records.onChange(({ snapshot, keys }) =>
      publish([...keys].map((key) => [key, snapshot.rows.get(key)] as const)),
    )
    scope.defer(stop)
  }
}
