import * as v from 'valibot'
import type { Clock } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { countSchema } from '../base/schema.ts'
import { openStateFile } from '../base/state-files.ts'
import type { Table } from '../base/table.ts'
import type { NodeId } from '../model/node.ts'
import type { ClusterRecord, GossipRecordId } from '../model/record.ts'

/** Stands for the time of a claim that has none, such as a PTR record or a malformed record. */
export const LAST_RANK_MS: number = Number.MAX_SAFE_INTEGER
/** Added to the time of a provisional claim, which puts it behind all final claims. */
const PROVISIONAL_OFFSET_MS = 2 ** 45

/** The request of a label or task name for a DNS name. */
export interface NameClaim {
  /** The DNS name, e.g. `bank.marathon`. */
  readonly name: string
  /** The label or task name as it was written, with its framework, e.g. `/ba/nk@marathon`. */
  readonly claimant: string
}

/** A claim with its Unix time in milliseconds. */
export interface DatedNameClaim extends NameClaim {
  readonly sinceMs: number
}

/** The claims that nodes have published. It must include all peers, and may include this node. */
export interface NameClaims {
  claimantsOf(name: string): Iterable<string>
  /** Returns the earliest published time of each claimant. It is called only for new claims and contested names. */
  earliestTimesOf(name: string): ReadonlyMap<string, number>
}

interface RankedClaimant {
  readonly claimant: string
  readonly sinceMs: number | undefined
}

/** Sorts the senior claim first, and one without a time last. A tie goes to the claimant that sorts first. */
export function compareClaims(left: RankedClaimant, right: RankedClaimant): number {
  if (left.sinceMs === right.sinceMs) return left.claimant < right.claimant ? -1 : 1
  return (left.sinceMs ?? Number.POSITIVE_INFINITY) - (right.sinceMs ?? Number.POSITIVE_INFINITY)
}

interface OwnClaim extends DatedNameClaim {
  sinceMs: number
  /** The number of local tasks or backends that make the claim. It is 0 for a restored claim. */
  useCount: number
}

/** Keeps the times of this node's claims on DNS names. It performs no I/O. */
export class NameSeniority {
  readonly #clock: Pick<Clock, 'wallMs'>
  readonly #claims = new Map<string, readonly OwnClaim[]>()
  readonly #listeners = new Set<(names: ReadonlySet<string>) => void>()
  /** The names whose claims must be compared with the cluster's again. */
  readonly #due = new Set<string>()
  /** The names that the listeners have yet to receive. */
  #changed = new Set<string>()
  #isScheduled = false
  #cluster: NameClaims | undefined
  #areTasksKnown = false

  constructor(clock: Pick<Clock, 'wallMs'>) {
    this.#clock = clock
  }

  /** Returns the time to publish with one of this node's claims, or undefined for any other claim. */
  sinceMsOf(claim: NameClaim): number | undefined {
    return this.#find(claim)?.sinceMs
  }

  /** Returns the earliest time of each claimant of a name, on this node or on any peer. */
  earliestTimesOf(name: string, cluster: NameClaims): ReadonlyMap<string, number> {
    const times = new Map(cluster.earliestTimesOf(name))
    for (const { claimant, sinceMs } of this.#claims.get(name) ?? [])
      times.set(claimant, Math.min(sinceMs, times.get(claimant) ?? sinceMs))
    return times
  }

  list(): readonly DatedNameClaim[] {
    return [...this.#claims.values()].flat()
  }

  /**
   * Calls `listener`, in a later microtask, with the names whose claims on this node were added,
   * removed or given another time. Returns a function that unsubscribes.
   */
  onChange(listener: (names: ReadonlySet<string>) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** Adopts the times of the claims that this node made before it restarted. */
  restore(claims: Iterable<DatedNameClaim>): void {
    for (const claim of claims) {
      const own = this.#find(claim)
      if (own === undefined && !this.#areTasksKnown) this.#add(claim, claim.sinceMs)
      else if (own !== undefined && claim.sinceMs < own.sinceMs) this.#redate(own, claim.sinceMs)
    }
  }

  /**
   * Counts the claims of the local tasks that started and ended. New claims are dated immediately.
   *
   * @param areTasksKnown true once all local tasks are loaded. Restored claims that no task makes
   * are then dropped.
   */
  update(added: readonly NameClaim[], removed: readonly NameClaim[], areTasksKnown: boolean): void {
    const nowMs = Math.floor(this.#clock.wallMs())
    const newNames = new Set(added.filter((each) => !this.#find(each)).map(({ name }) => name))
    const timesMs = new Map([...newNames].map((name) => [name, this.#provisionalMsOf(name, nowMs)]))
    for (const claim of added)
      (this.#find(claim) ?? this.#add(claim, timesMs.get(claim.name) ?? 0)).useCount++
    for (const own of removed.flatMap((claim) => this.#find(claim) ?? [])) {
      if (--own.useCount === 0) this.#remove(own)
    }
    if (areTasksKnown && !this.#areTasksKnown) {
      this.#areTasksKnown = true
      for (const own of [...this.#claims.values()].flat()) if (own.useCount === 0) this.#remove(own)
    }
    for (const name of newNames) this.#dateClaims(name)
  }

  /** Supplies the cluster's claims, once all of them have arrived. Later calls have no effect. */
  compareWith(cluster: NameClaims): void {
    if (this.#cluster !== undefined) return
    this.#cluster = cluster
    for (const name of this.#claims.keys()) this.review(name)
  }

  /** Reports that the cluster's claims on a name have changed. */
  review(name: string): void {
    if (!this.#claims.has(name)) return
    this.#due.add(name)
    this.#schedule()
  }

  /** Returns the provisional time of a new claim, which follows all provisional claims on the name. */
  #provisionalMsOf(name: string, nowMs: number): number {
    let provisionalMs = PROVISIONAL_OFFSET_MS + nowMs
    for (const sinceMs of this.#cluster ? this.earliestTimesOf(name, this.#cluster).values() : []) {
      // A peer can publish any time, so leave out those that would push the result out of range.
      if (sinceMs < 2 * PROVISIONAL_OFFSET_MS - 1)
        provisionalMs = Math.max(provisionalMs, sinceMs + 1)
    }
    return provisionalMs
  }

  #dateClaims(name: string): void {
    const cluster = this.#cluster
    if (cluster === undefined) return
    const own = this.#claims.get(name) ?? []
    const claimants = new Set([...cluster.claimantsOf(name), ...own.map((each) => each.claimant)])
    const earliestMs =
      claimants.size > 1 ? new Map(this.earliestTimesOf(name, cluster)) : new Map<string, number>()
    for (const claim of own.toSorted(compareClaims)) {
      const finalMs = toFinalTimeMs(claim, earliestMs)
      // Without a rival, a time in the future can only do harm, so it is corrected.
      const limitMs = earliestMs.get(claim.claimant) ?? this.#clock.wallMs()
      const sinceMs = Math.min(finalMs, Math.floor(limitMs))
      if (sinceMs !== claim.sinceMs) this.#redate(claim, sinceMs)
      if (claimants.size > 1) earliestMs.set(claim.claimant, sinceMs)
    }
  }

  #find({ name, claimant }: NameClaim): OwnClaim | undefined {
    return this.#claims.get(name)?.find((each) => each.claimant === claimant)
  }

  #add({ name, claimant }: NameClaim, sinceMs: number): OwnClaim {
    const own = { name, claimant, sinceMs, useCount: 0 }
    this.#claims.set(name, (this.#claims.get(name) ?? []).concat(own))
    this.#markChanged(name)
    return own
  }

  #remove(own: OwnClaim): void {
    const remaining = this.#claims.get(own.name)?.filter((each) => each !== own) ?? []
    if (remaining.length > 0) this.#claims.set(own.name, remaining)
    else this.#claims.delete(own.name)
    this.#markChanged(own.name)
  }

  #redate(own: OwnClaim, sinceMs: number): void {
    own.sinceMs = sinceMs
    this.#markChanged(own.name)
  }

  #markChanged(name: string): void {
    this.#changed.add(name)
    this.#schedule()
  }

  /** Callers are table listeners, so the work is deferred until their update has finished. */
  #schedule(): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    queueMicrotask(() => {
      for (const name of this.#due) this.#dateClaims(name)
      this.#due.clear()
      this.#isScheduled = false
      const names = this.#changed
      this.#changed = new Set()
      if (names.size > 0) for (const listener of this.#listeners) listener(names)
    })
  }
}

/**
 * Converts the time of a provisional claim to one that follows the final claims of all rivals. The
 * claim stays provisional while a rival has an earlier provisional claim.
 *
 * @param earliestMs the earliest time of each claimant of the name
 */
function toFinalTimeMs(
  { claimant, sinceMs }: DatedNameClaim,
  earliestMs: ReadonlyMap<string, number>,
): number {
  if (sinceMs < PROVISIONAL_OFFSET_MS) return sinceMs
  let finalMs = sinceMs - PROVISIONAL_OFFSET_MS
  for (const [rival, rivalMs] of earliestMs) {
    const isFinal = rivalMs < PROVISIONAL_OFFSET_MS - 1
    if (rival === claimant) continue
    if (isFinal) finalMs = Math.max(finalMs, rivalMs + 1)
    else if (compareClaims({ claimant: rival, sinceMs: rivalMs }, { claimant, sinceMs }) < 0)
      return sinceMs
  }
  return finalMs
}

/** The state file holds a list of `[name, claimant, sinceMs]`. */
const fileSchema = v.array(v.tuple([v.string(), v.string(), countSchema]))

interface NameSeniorityDependencies {
  readonly gossip: {
    readonly self: NodeId
    readonly records: Table<GossipRecordId, ClusterRecord>
  }
  /** The kind of the gossip records that carry the claims. */
  readonly kind: number
  readonly claimsIn: (record: ClusterRecord) => readonly DatedNameClaim[]
}

/**
 * Restores this node's claims from a state file and from its earlier gossip records, and keeps the
 * file up to date until `ctx.scope` closes. Call it before the node publishes new records.
 */
export function openSeniority(
  ctx: Pick<DaemonContext, 'clock' | 'scope' | 'state' | 'stateDirectory'>,
  fileName: 'task-names.json' | 'vip-names.json',
  dependencies: NameSeniorityDependencies,
): NameSeniority {
  const seniority = new NameSeniority(ctx.clock)
  const file = openStateFile(ctx, fileName, fileSchema)
  const saved = file.take() ?? []
  seniority.restore(saved.map(([name, claimant, sinceMs]) => ({ name, claimant, sinceMs })))
  ctx.scope.defer(restoreFromOwnRecords(seniority, dependencies))
  const encode = () =>
    seniority.list().map(({ name, claimant, sinceMs }) => [name, claimant, sinceMs])
  seniority.onChange(() => file.saveSoon(encode))
  return seniority
}

/**
 * Restores the claims in this node's earlier records, which arrive from the journal or from a peer
 * until the gossip records are complete. Returns a function that stops waiting for them.
 */
function restoreFromOwnRecords(
  seniority: NameSeniority,
  { gossip: { self, records }, kind, claimsIn }: NameSeniorityDependencies,
): () => void {
  const prefix = `${self}/${kind}/`
  const restore = (ids: Iterable<GossipRecordId>): void => {
    const { rows, isComplete } = records.snapshot
    for (const id of ids) {
      const record = id.startsWith(prefix) ? rows.get(id) : undefined
      if (record !== undefined) seniority.restore(claimsIn(record))
    }
    if (isComplete) stop()
  }
  const stop = records.onChange(({ keys }) => restore(keys))
  restore(records.snapshot.rows.keys())
  return stop
}
