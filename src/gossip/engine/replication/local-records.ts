/**
 * Publishes this node's key-value records to the cluster. Each change gets the next version number.
 * The node then signs a hash of all its records and broadcasts only the changes. After a restart,
 * it first fetches its old records from its peers, so that unchanged records are not sent again. A
 * deleted record leaves a marker (tombstone), which is purged after `retentionMs`.
 */
import type { LocalGossipRecord, LocalGossipRecordId } from '../../../model/record.ts'
import type { SignedRecordSetDigest } from '../../wire/messages.ts'
import type { GossipEngineSharedState } from '../context.ts'
import type { Timer } from '../timers.ts'
import type { NeighbourBroadcaster } from './broadcast.ts'
import { CompactGossipRecord, chooseHashBucketCountLog2, NodeRecordSet } from './record-set.ts'
import type { RecordReplicaStore } from './replicas.ts'

/**
 * A group of deletion markers (tombstones) that were created at about the same time and are purged
 * together. `version` and `sinceMs` belong to the newest marker.
 */
interface TombstoneBatch {
  readonly firstMs: number
  version: number
  sinceMs: number
}

const EMPTY = new Uint8Array()
/**
 * Deletion markers (tombstones) are purged in groups, because every purge costs a broadcast. One
 * group spans this fraction of `retentionMs`, about 86 seconds by default.
 */
const BATCH_FRACTION = 1 / 1000
const NO_KINDS: ReadonlySet<number> = new Set()

interface LocalRecordsDependencies {
  readonly replicas: RecordReplicaStore
  readonly broadcaster: NeighbourBroadcaster
  readonly hasJoined: () => boolean
}

/**
 * Numbers, signs and broadcasts the changes to the records that this node publishes. It also purges
 * old deletion markers (tombstones).
 */
export class LocalRecordPublisher {
  readonly #ctx: GossipEngineSharedState
  readonly #replicas: RecordReplicaStore
  readonly #broadcaster: NeighbourBroadcaster
  readonly #hasJoined: () => boolean
  readonly #desired = new Map<LocalGossipRecordId, LocalGossipRecord>()
  /**
   * The ids of the records to check for changes before the next broadcast. If undefined, all
   * records are checked.
   */
  #pending: Set<LocalGossipRecordId> | undefined
  #isComplete = false
  /**
   * The kinds of records that this node has not finished loading after a restart. Its old records
   * of these kinds stay published until then.
   */
  #openKinds = NO_KINDS
  #hasPublished = false
  /**
   * True if the next broadcast must be sent even if no record changed. This is needed when a peer
   * still has this node's records from before a restart, under a higher version number.
   */
  #mustPublish = false
  /**
   * After a restart, this node fetches its own old records from its peers. This is the version
   * number of that copy, or 0 if none was fetched.
   */
  #adoptedVersion = 0
  #version: number
  #tombstoneHorizon: number
  #committedMs = Number.NEGATIVE_INFINITY
  #commitTimer: Timer | undefined
  /** The deletion markers (tombstones) that await purging, grouped by age, oldest first. */
  readonly #tombstones: TombstoneBatch[] = []

  constructor(
    ctx: GossipEngineSharedState,
    firstVersion: number,
    { replicas, broadcaster, hasJoined }: LocalRecordsDependencies,
  ) {
    this.#ctx = ctx
    this.#replicas = replicas
    this.#broadcaster = broadcaster
    this.#hasJoined = hasJoined
    this.#version = firstVersion - 1
    // Peers that store this node's records from before the restart must fetch all of them again.
    this.#tombstoneHorizon = firstVersion
  }

  /** True once this node has broadcast its own records since the daemon started. */
  get hasPublished(): boolean {
    return this.#hasPublished
  }

  /** True once all sources of this node's records have been loaded and broadcast. */
  get hasPublishedAll(): boolean {
    const isLoaded = this.#isComplete && this.#openKinds.size === 0
    return isLoaded && this.#hasPublished && this.#commitTimer === undefined
  }

  /** True while a source of this node's records is still loading. */
  get isLoading(): boolean {
    return !this.#isComplete || this.#openKinds.size > 0
  }

  /**
   * The version number of the latest change to this node's records. Before the first change, it is
   * one less than the initial version.
   */
  get version(): number {
    return this.#version
  }

  /**
   * Updates the records that this node should publish and schedules their broadcast. The `publish`
   * case of `GossipEngineInput` describes the parameters.
   */
  publish(
    changes: Iterable<readonly [LocalGossipRecordId, LocalGossipRecord | undefined]>,
    isComplete: boolean,
    openKinds: ReadonlySet<number> = NO_KINDS,
  ): void {
    for (const [id, record] of changes) {
      if (record === undefined) this.#desired.delete(id)
      else this.#desired.set(id, record)
      this.#pending?.add(id)
    }
    this.#isComplete ||= isComplete
    this.#openKinds = openKinds
    this.#schedule()
  }

  /**
   * Schedules a broadcast of this node's changed records. It is called when the node has joined the
   * cluster, and when a peer has sent it a copy of its own records from before a restart.
   */
  onPreviousRun(): void {
    this.#schedule()
  }

  /**
   * Makes this node number its next record changes above `version`. A peer still has that version
   * from before this node restarted, and would ignore lower ones.
   */
  jumpAbove(version: number): void {
    if (version <= this.#version) return
    this.#version = version
    this.#tombstoneHorizon = version + 1
    this.#pending = undefined
    this.#mustPublish = this.#hasPublished
    this.#schedule()
  }

  #schedule(): void {
    const { timers, settings, step } = this.#ctx
    if (!this.#hasJoined()) return
    // Wait at least 1 ms, so that records that change in quick succession share one broadcast.
    const delayMs = Math.max(1, this.#committedMs + settings.flushMs / 2 - step.nowMs)
    this.#commitTimer ??= timers.after(delayMs, () => {
      this.#commitTimer = undefined
      this.#committedMs = step.nowMs
      this.#commit()
    })
  }

  #commit(): void {
    if (!this.#hasPublished) this.#adopt()
    const { self } = this.#ctx
    const set = this.#replicas.of(self)?.set ?? new NodeRecordSet(self)
    const entries = this.#changes(set)
    if (entries.length === 0 && !this.#mustPublish) {
      // A peer may still send this node's records from before its restart. Any of them could be
      // outdated, so check all records for changes next time.
      if (!this.#hasPublished) this.#pending = undefined
      return
    }
    const from = this.#replicas.of(self)?.signedDigest.version ?? 0
    this.#version = entries.at(-1)?.version ?? this.#version + 1
    this.#signAndBroadcast(set, entries, from)
    this.#hasPublished = true
    this.#mustPublish = false
  }

  /**
   * After a restart, takes over the copy of this node's old records that a peer has sent. Version
   * numbers continue above that copy, and its deletion markers are scheduled for purging.
   */
  #adopt(): void {
    const replica = this.#replicas.of(this.#ctx.self)
    if (replica === undefined || replica.signedDigest.version === this.#adoptedVersion) return
    const deleted = [...replica.set.entries()]
      .filter((record) => record.isDeleted && record.version > this.#adoptedVersion)
      .map((record) => record.version)
    this.#adoptedVersion = replica.signedDigest.version
    this.#tombstoneHorizon = replica.signedDigest.tombstoneHorizon
    this.#version = Math.max(this.#version, replica.signedDigest.version)
    for (const version of deleted.sort((left, right) => left - right)) this.#addTombstone(version)
  }

  /**
   * Compares the records that this node should publish with those already published. Returns the
   * new and changed records, and a deletion marker for each removed one.
   */
  #changes(set: NodeRecordSet): CompactGossipRecord[] {
    const candidates = this.#pending ?? this.#allIds(set)
    let version = this.#version
    const entries: CompactGossipRecord[] = []
    const deferredDeletions = new Set<LocalGossipRecordId>()
    for (const id of candidates) {
      const desired = this.#desired.get(id)
      const published = set.get(id)
      if (desired === undefined && !this.#mayRemove(published)) {
        deferredDeletions.add(id)
        continue
      }
      if (isPublished(desired, published)) continue
      const isDeleted = desired === undefined
      const { kind, schema, key, value } = desired ?? published ?? EMPTY_RECORD
      const record = { kind, schema, key, isDeleted, value: isDeleted ? EMPTY : value }
      entries.push(new CompactGossipRecord(this.#ctx.self, { ...record, version: ++version }))
      if (isDeleted) this.#addTombstone(version)
    }
    this.#pending = deferredDeletions
    return entries
  }

  #mayRemove(published: LocalGossipRecord | undefined): boolean {
    return this.#isComplete && !(published !== undefined && this.#openKinds.has(published.kind))
  }

  #allIds(set: NodeRecordSet): Set<LocalGossipRecordId> {
    return new Set([...this.#desired.keys(), ...[...set.entries()].map(({ id }) => id)])
  }

  #addTombstone(version: number): void {
    const { step, settings } = this.#ctx
    const latest = this.#tombstones.at(-1)
    const batchMs = settings.retentionMs * BATCH_FRACTION
    if (latest !== undefined && step.nowMs - latest.firstMs < batchMs) {
      latest.version = version
      latest.sinceMs = step.nowMs
    } else {
      this.#tombstones.push({ version, firstMs: step.nowMs, sinceMs: step.nowMs })
    }
    this.#schedulePurge()
  }

  /**
   * Stores changed records, signs a hash of all of this node's records and broadcasts the changes.
   */
  #signAndBroadcast(
    set: NodeRecordSet,
    entries: readonly CompactGossipRecord[],
    from: number,
  ): void {
    const { self, signer, step } = this.#ctx
    const bucketBits = chooseHashBucketCountLog2(set.size + entries.length, set.bucketBits)
    const tombstoneHorizon = this.#tombstoneHorizon
    set.apply(entries, { tombstoneHorizon, bucketBits })
    const unsigned = {
      kind: 'head',
      node: self,
      version: this.#version,
      tombstoneHorizon,
      bucketBits,
    } as const
    const signedDigest = signer.sign<SignedRecordSetDigest>({ ...unsigned, digest: set.digest() })
    for (const record of entries) this.#replicas.report(record)
    this.#replicas.put(self, { signedDigest, set, committedMs: step.nowMs })
    const chunk = this.#replicas.chunkFor({ node: self, storedVersion: from, isStaged: false })
    if (chunk !== undefined) this.#broadcaster.broadcast(chunk)
  }

  #purgeTimer: Timer | undefined

  /** Sets a timer to purge the oldest group of deletion markers (tombstones) when it expires. */
  #schedulePurge(): void {
    const [oldest] = this.#tombstones
    if (oldest === undefined || this.#purgeTimer !== undefined) return
    const { timers, step, settings } = this.#ctx
    const dueMs = oldest.sinceMs + settings.retentionMs
    // Wait at least 1 ms, or a rounding error could make the timer fire in an endless loop.
    this.#purgeTimer = timers.after(Math.max(1, dueMs - step.nowMs), () => {
      this.#purgeTimer = undefined
      this.#purgeTombstones()
      this.#schedulePurge()
    })
  }

  #purgeTombstones(): void {
    const { step, settings, self } = this.#ctx
    const replica = this.#replicas.of(self)
    // Allow 1 ms for rounding errors. Otherwise the deletion markers for which the purge timer
    // fired might not count as expired yet.
    const isOld = ({ sinceMs }: { readonly sinceMs: number }) =>
      step.nowMs - sinceMs > settings.retentionMs - 1
    const tombstoneHorizon = this.#tombstoneHorizon
    while (this.#tombstones[0] !== undefined && isOld(this.#tombstones[0])) {
      this.#tombstoneHorizon = Math.max(
        this.#tombstoneHorizon,
        this.#tombstones.shift()?.version ?? 0,
      )
    }
    // There may be nothing to purge. A group of deletion markers expires with its newest marker,
    // which may have been added after the timer was set.
    if (replica === undefined || this.#tombstoneHorizon === tombstoneHorizon) return
    const from = replica.signedDigest.version
    this.#version = Math.max(this.#version, from) + 1
    this.#hasPublished = true
    this.#signAndBroadcast(replica.set, [], from)
  }
}

const EMPTY_RECORD = { kind: 0, schema: 0, key: '', value: EMPTY } as const

function isPublished(
  desired: LocalGossipRecord | undefined,
  published: (LocalGossipRecord & { readonly isDeleted: boolean }) | undefined,
): boolean {
  if (desired === undefined) return published === undefined || published.isDeleted
  if (published === undefined || published.isDeleted || desired.schema !== published.schema)
    return false
  return Buffer.compare(desired.value, published.value) === 0
}
