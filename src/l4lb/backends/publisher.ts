/**
 * Produces the gossip records that this node's load balancer publishes. There are two kinds. A
 * backend list describes the local backends of one VIP and port. An address claim reserves an IPv4
 * or IPv6 address for a named VIP.
 *
 * All changes within one turn of the event loop are published together. Address claims are held
 * back until this node has tried to join the cluster. They are also saved to disk, so that they
 * survive a restart.
 */

import { timeToNextPeriodMs, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import type { NavstarError } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import { Table } from '../../base/table.ts'
import type { NameSeniority } from '../../cluster/name-seniority.ts'
import {
  type BackendRecord,
  type BackendRecordKey,
  type VipKey,
  vipKeyOf,
} from '../../model/backend.ts'
import { familyOf } from '../../model/ip.ts'
import {
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { L4lbOptions } from '../config.ts'
import { l4lbMetrics } from '../metrics.ts'
import { decodeVipClaim, type VipAllocator } from '../vips/allocator.ts'
import { type ClaimFile, LocalVipClaims } from '../vips/claims.ts'
import { toNameClaim } from '../vips/name-owners.ts'
import { encodeBackends } from './codec.ts'
import type { L4lbGossip } from './registry.ts'

type PublisherContext = Pick<DaemonContext, 'clock' | 'log' | 'registry' | 'scope'>
type PublisherOptions = Pick<L4lbOptions, 'addressCoolDownMs'>

export interface PublisherInputs {
  readonly localBackends: Table<BackendRecordKey, BackendRecord>
  readonly gossip: Pick<L4lbGossip, 'self' | 'records' | 'whenJoinSettled'>
  readonly allocator: VipAllocator
  readonly file: Pick<ClaimFile, 'take' | 'saveSoon'>
  /** The times of the labels' claims on their DNS names. Without it, backends are published undated. */
  readonly seniority?: Pick<NameSeniority, 'sinceMsOf' | 'onChange'>
}

const COOL_DOWN_CHECK_MS = 10_000

/** Keeps the gossip records that announce this node's backends and VIP addresses up to date. */
export class BackendPublisher {
  /**
   * The gossip records that this node publishes: its backends for each VIP, and the IP addresses
   * that it reserves for named VIPs. `isComplete` on this table becomes true once the local
   * backends and the peers' gossip records have been loaded.
   */
  readonly records: Table<LocalRecordId, LocalRecord> = new Table()
  readonly #ctx: PublisherContext
  readonly #localBackends: PublisherInputs['localBackends']
  readonly #gossip: PublisherInputs['gossip']
  readonly #file: PublisherInputs['file']
  readonly #log: Log
  /** This node's backends as of the previous change notification, used to compute differences. */
  #lastBackends: ReadonlyMap<BackendRecordKey, BackendRecord> = new Map()
  readonly #sets: LocalBackendSets
  readonly #claims: LocalVipClaims
  readonly #wakeup = new Wakeup()
  readonly #unsubscribers: readonly (() => void)[]
  #isJoinSettled = false
  #isReady = false

  private constructor(
    ctx: PublisherContext,
    options: PublisherOptions,
    { localBackends, gossip, allocator, file, seniority }: PublisherInputs,
  ) {
    const metrics = l4lbMetrics(ctx.registry)
    this.#ctx = ctx
    this.#localBackends = localBackends
    this.#gossip = gossip
    this.#file = file
    this.#sets = new LocalBackendSets(seniority)
    this.#log = ctx.log.child('l4lb')
    this.#claims = new LocalVipClaims({
      self: gossip.self,
      addresses: allocator,
      coolDownMs: options.addressCoolDownMs,
      onMoved: (move) => {
        metrics.addressMoves.inc()
        this.#log.warn('VIP address changed', { ...move })
      },
    })
    this.#unsubscribers = [
      localBackends.onChange(({ keys }) => this.#onBackendsChanged(keys)),
      gossip.records.onChange(({ snapshot }) => {
        if (snapshot.isComplete && !this.#isReady) this.#wakeup.wake()
      }),
      allocator.onMoved((names) => {
        this.#claims.markMoved(names)
        this.#wakeup.wake()
      }),
      seniority?.onChange((names) => {
        this.#sets.markNamesChanged(names)
        this.#wakeup.wake()
      }) ?? (() => undefined),
    ]
  }

  /**
   * Restores this node's VIP address claims from disk, and starts a publisher that runs until
   * `ctx.scope` closes.
   */
  static start(
    ctx: PublisherContext,
    options: PublisherOptions,
    dependencies: PublisherInputs,
  ): BackendPublisher {
    const claims = new Map(dependencies.file.take())
    const publisher = new BackendPublisher(ctx, options, dependencies)
    publisher.#claims.restore(
      claims.size > 0 ? claims : new Map(findOwnClaims(dependencies.gossip)),
    )
    publisher.#onBackendsChanged(dependencies.localBackends.snapshot.rows.keys())
    // Peers trust a restarted node's backends as soon as it publishes any record, so the first
    // publication must already replace the old backends.
    publisher.#flush()
    ctx.scope.own(publisher)
    ctx.scope.run((signal) => publisher.#run(signal))
    return publisher
  }

  /** Returns an error for each VIP with too many backends for one gossip record. */
  problems(): readonly NavstarError[] {
    return [...this.#sets.problems]
  }

  /** Publishes changed gossip records and expires unused VIP address claims until aborted. */
  async #run(signal: AbortSignal): Promise<void> {
    void this.#gossip.whenJoinSettled?.then(() => {
      this.#isJoinSettled = true
      this.#wakeup.wake()
    })
    const { clock } = this.#ctx
    for (;;) {
      const timeoutMs = timeToNextPeriodMs(clock, COOL_DOWN_CHECK_MS)
      await this.#wakeup.wait({ signal, limit: { clock, timeoutMs } })
      this.#flush()
    }
  }

  close(): void {
    for (const stop of this.#unsubscribers) stop()
  }

  #onBackendsChanged(keys: Iterable<BackendRecordKey>): void {
    const { rows } = this.#localBackends.snapshot
    for (const key of keys) {
      const [before, after] = [this.#lastBackends.get(key), rows.get(key)]
      if (after !== undefined) this.#count(after, 1)
      if (before !== undefined) this.#count(before, -1)
      // The VIP of a host-local backend still claims its address, so that all nodes agree on it.
      const backend = after ?? before
      if (backend !== undefined) this.#sets.change(backend, !!after && !after.isHostLocal)
    }
    this.#lastBackends = rows
    this.#wakeup.wake()
  }

  #count({ vip, address }: BackendRecord, change: 1 | -1): void {
    if (vip.kind === 'named')
      this.#claims.count({ name: vip.name, family: familyOf(address) }, change)
  }

  #flush(): void {
    const { clock } = this.#ctx
    const isOwnComplete = this.#localBackends.snapshot.isComplete
    const isReady = this.#gossip.records.snapshot.isComplete || this.#isJoinSettled
    const isFirst = isReady && !this.#isReady
    this.#isReady = isReady
    if (isFirst) this.#claims.deferToPeers()
    const changed = isReady ? this.#claims.flush({ wallMs: clock.wallMs(), isOwnComplete }) : []
    if (changed.length > 0) this.#file.saveSoon(() => [...this.#claims.claims])
    const claims = isFirst ? this.#claims.records() : changed
    this.records.update([...this.#sets.flush(), ...claims], isOwnComplete && isReady)
  }
}

/**
 * Returns the VIP addresses that this node has reserved, according to the gossip records that it
 * published earlier. They are used if the local file of these claims has been lost.
 */
function findOwnClaims({ self, records }: PublisherInputs['gossip']) {
  return [...records.snapshot.rows.values()].flatMap((record) => {
    if (record.node !== self || record.kind !== RECORD_KINDS.addressClaim) return []
    const { claim } = decodeVipClaim(record)
    return claim === undefined ? [] : [[record.key, claim] as const]
  })
}

interface LocalSet {
  readonly backends: Map<BackendRecordKey, BackendRecord>
  record?: LocalRecord | undefined
  problem?: NavstarError | undefined
}

/** Groups this node's backends by VIP and port, and encodes each group as one gossip record. */
class LocalBackendSets {
  readonly #sets = new Map<VipKey, LocalSet>()
  readonly #changed = new Set<VipKey>()
  /** For each DNS name, the keys of its VIPs in `#sets`. */
  readonly #keysByName = new Map<string, readonly VipKey[]>()
  readonly #seniority: PublisherInputs['seniority']

  constructor(seniority: PublisherInputs['seniority']) {
    this.#seniority = seniority
  }

  /** Makes the next flush encode the records of these DNS names again. */
  markNamesChanged(names: Iterable<string>): void {
    for (const name of names)
      for (const key of this.#keysByName.get(name) ?? []) this.#changed.add(key)
  }

  /** An error for each VIP whose backends do not all fit into one gossip record. */
  get problems(): readonly NavstarError[] {
    return [...this.#sets.values()].flatMap(({ problem }) => problem ?? [])
  }

  change(backend: BackendRecord, isPresent: boolean): void {
    const vip = vipKeyOf(backend)
    const set = this.#sets.get(vip) ?? { backends: new Map() }
    if (isPresent) set.backends.set(backend.key, backend)
    else set.backends.delete(backend.key)
    const isFirstOrLast = set.backends.size === (isPresent ? 1 : 0)
    if (isFirstOrLast && backend.vip.kind === 'named') this.#index(backend.vip.name, vip, isPresent)
    this.#sets.set(vip, set)
    this.#changed.add(vip)
  }

  #index(name: string, vip: VipKey, isPresent: boolean): void {
    const rest = this.#keysByName.get(name)?.filter((each) => each !== vip) ?? []
    const keys = isPresent ? rest.concat(vip) : rest
    if (keys.length > 0) this.#keysByName.set(name, keys)
    else this.#keysByName.delete(name)
  }

  /**
   * Encodes a gossip record for each VIP whose backends changed since the last call. If the encoded
   * bytes are the same as before, the old record object is returned, so that gossip does not send
   * it again.
   */
  flush(): readonly (readonly [LocalRecordId, LocalRecord | undefined])[] {
    const vips = [...this.#changed]
    this.#changed.clear()
    return vips.map((vip) => {
      const set: LocalSet = this.#sets.get(vip) ?? { backends: new Map() }
      const backends = [...set.backends.values()]
      const claim = backends[0] && toNameClaim(backends[0].vip)
      const sinceMs = claim && this.#seniority?.sinceMsOf(claim)
      const { record, problem } = encodeBackends(backends, sinceMs)
      const isSame = record && set.record && Buffer.compare(record.value, set.record.value) === 0
      if (!isSame) set.record = record
      set.problem = problem
      if (set.backends.size === 0) this.#sets.delete(vip)
      return [localIdOf({ kind: RECORD_KINDS.backends, key: vip }), set.record] as const
    })
  }
}
