/**
 * Publishes this node's key-value records to the cluster. Each change gets the next version number.
 * The node then signs a hash of all its records and broadcasts only the changes. After a restart,
 * it first fetches its old records from its peers, so that unchanged records are not sent again. A
 * deleted record leaves a marker (tombstone), which is purged after `retentionMs`.
 *
 * Peers accept an update only as a whole, so one unacceptable record would block all the rest. A
 * record that the wire format cannot carry, or that exceeds this node's quota, is therefore withheld.
 */
import {
  type LocalRecord,
  type LocalRecordId,
  MAX_RECORD_KEY_BYTES,
  MAX_RECORD_VALUE_BYTES,
  RECORD_KINDS,
} from '../../../model/record.ts'
import type { SignedDigest } from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { Timer } from '../timers.ts'
import type { Broadcaster } from './broadcast.ts'
import { CompactRecord, chooseBucketBits, NodeRecordSet, quotaBytesOf } from './record-set.ts'
import type { ReplicaStore } from './replicas.ts'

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
 * Deletion markers (tombstones) are purged in batches, because every purge costs a broadcast.
 * Markers share a batch if they were created within this fraction of their retention time. By
 * default that is about 86 seconds.
 */
const BATCH_FRACTION = 1 / 1000
const NO_KINDS: ReadonlySet<number> = new Set()

/** The share of this node's quota that its records may fill. The rest is left for tombstones. */
const LIVE_SHARE = 3 / 4
/** The records that describe tasks get a smaller share, which leaves room for the node's own state. */
const TASK_SHARE = 11 / 16
const TASK_KINDS: readonly number[] = [
  RECORD_KINDS.backends,
  RECORD_KINDS.names,
  RECORD_KINDS.addressClaim,
]

interface LocalRecordsDependencies {
  readonly replicas: ReplicaStore
  readonly broadcaster: Broadcaster
  readonly hasJoined: () => boolean
}

/**
 * Numbers, signs and broadcasts the changes to the records that this node publishes. It also purges
 * old deletion markers (tombstones).
 */
export class LocalRecords {
  readonly #ctx: EngineContext
  readonly #replicas: ReplicaStore
  readonly #broadcaster: Broadcaster
  readonly #hasJoined: () => boolean
  readonly #desired = new Map<LocalRecordId, LocalRecord>()
  #desiredBytes = 0
  /** The records that cannot be published. They are tried again when other records shrink. */
  readonly #withheld = new Map<LocalRecordId, LocalRecord>()
  /**
   * The ids of the records to check for changes before the next broadcast. If undefined, all
   * records are checked.
   */
  #pending: Set<LocalRecordId> | undefined
  #isComplete = false
  /**
   * The kinds of gossip records whose local data is still loading after a restart. Until a kind has
   * loaded, the records of that kind from before the restart stay published.
   */
  #openKinds = NO_KINDS
  #hasPublished = false
  /**
   * True if this node must broadcast a new version of its records even though none has changed.
   * This is needed after a restart if a peer still holds the old records under a higher version
   * number.
   */
  #mustPublish = false
  /**
   * The version of this node's own gossip records that peers sent back to it after a restart. It is
   * 0 if the node has not fetched its old records from a peer.
   */
  #adoptedVersion = 0
  #version: number
  #tombstoneHorizon: number
  #committedMs = Number.NEGATIVE_INFINITY
  #commitTimer: Timer | undefined
  /** The deletion markers (tombstones) that await purging, grouped by age, oldest first. */
  readonly #tombstones: TombstoneBatch[] = []

  constructor(
    ctx: EngineContext,
    firstVersion: number,
    { replicas, broadcaster, hasJoined }: LocalRecordsDependencies,
  ) {
    this.#ctx = ctx
    this.#replicas = replicas
    this.#broadcaster = broadcaster
    this.#hasJoined = hasJoined
    this.#version = firstVersion - 1
    // Make peers discard their copy of this node's records from before the restart. A peer fetches
    // all records again if its copy has a version below `#tombstoneHorizon`.
    this.#tombstoneHorizon = firstVersion
  }

  /** True once this node has broadcast its own records since the daemon started. */
  get hasPublished(): boolean {
    return this.#hasPublished
  }

  /**
   * True once every component has supplied its initial gossip records and this node has broadcast
   * them all.
   */
  get hasPublishedAll(): boolean {
    const isLoaded = this.#isComplete && this.#openKinds.size === 0
    return isLoaded && this.#hasPublished && this.#commitTimer === undefined
  }

  /**
   * True while some component of the daemon is still loading the records that this node publishes
   * by gossip.
   */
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
   * Updates the gossip records that this node publishes, and schedules their broadcast.
   *
   * @param changes the changed records; an undefined value deletes a record
   * @param isComplete true once this node has loaded its records after a restart; deletions are
   * postponed until then
   * @param openKinds the kinds of records that are still loading; old records of these kinds stay
   * published
   */
  publish(
    changes: Iterable<readonly [LocalRecordId, LocalRecord | undefined]>,
    isComplete: boolean,
    openKinds: ReadonlySet<number> = NO_KINDS,
  ): void {
    const before = { bytes: this.#desiredBytes, withheld: this.#withheld.size }
    for (const [id, record] of changes) this.#setDesired(id, record)
    if (this.#desiredBytes < before.bytes)
      for (const [id, record] of [...this.#withheld]) this.#setDesired(id, record)
    if (this.#withheld.size !== before.withheld) {
      const [id = ''] = this.#withheld.keys()
      this.#ctx.step.emit({
        kind: 'withheld',
        count: this.#withheld.size,
        example: id.slice(0, 120),
      })
    }
    this.#isComplete ||= isComplete
    this.#openKinds = openKinds
    this.#schedule()
  }

  /** Accepts a change, or withholds it. The previous version of a withheld record stays published. */
  #setDesired(id: LocalRecordId, record: LocalRecord | undefined): void {
    const old = this.#desired.get(id)
    const growthBytes = (record ? quotaBytesOf(record) : 0) - (old ? quotaBytesOf(old) : 0)
    if (record !== undefined && !(fitsWireFormat(record) && this.#hasRoom(record, growthBytes))) {
      this.#withheld.set(id, record)
      return
    }
    this.#withheld.delete(id)
    if (record === undefined) this.#desired.delete(id)
    else this.#desired.set(id, record)
    this.#desiredBytes += growthBytes
    this.#pending?.add(id)
  }

  #hasRoom({ kind }: LocalRecord, growthBytes: number): boolean {
    const share = TASK_KINDS.includes(kind) ? TASK_SHARE : LIVE_SHARE
    const limitBytes = share * this.#ctx.settings.memberQuotaBytes
    return growthBytes <= 0 || this.#desiredBytes + growthBytes <= limitBytes
  }

  /**
   * Schedules a broadcast of this node's changed records. It is called in two cases: this node has
   * joined the cluster, or a peer has sent back the records that this node published before
   * restarting.
   */
  onPreviousRun(): void {
    this.#schedule()
  }

  /**
   * Raises this node's record version counter, so that its next record changes get versions above
   * `version`. A peer has seen that version before this node restarted, and would ignore changes
   * with lower versions.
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
      // This node has published nothing since its restart, so a peer may still send back the
      // records from before the restart. Any of those could be outdated. Check all records for
      // changes before the next broadcast.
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
   * After a restart, continues from the gossip records that this node published earlier, once a
   * peer has sent them back. New version numbers will be higher than the old ones. Old deletion
   * markers (tombstones) are scheduled to be purged.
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
  #changes(set: NodeRecordSet): CompactRecord[] {
    const candidates = this.#pending ?? this.#allIds(set)
    let version = this.#version
    const entries: CompactRecord[] = []
    const deferredDeletions = new Set<LocalRecordId>()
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
      entries.push(new CompactRecord(this.#ctx.self, { ...record, version: ++version }))
      if (isDeleted) this.#addTombstone(version)
    }
    this.#pending = deferredDeletions
    return entries
  }

  #mayRemove(published: LocalRecord | undefined): boolean {
    return this.#isComplete && !(published !== undefined && this.#openKinds.has(published.kind))
  }

  #allIds(set: NodeRecordSet): Set<LocalRecordId> {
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
  #signAndBroadcast(set: NodeRecordSet, entries: readonly CompactRecord[], from: number): void {
    const { self, signer, step } = this.#ctx
    const bucketBits = chooseBucketBits(set.size + entries.length, set.bucketBits)
    set.apply(entries, { tombstoneHorizon: this.#tombstoneHorizon, bucketBits })
    if (set.quotaBytes > this.#ctx.settings.memberQuotaBytes) {
      // Purge all tombstones early to stay within the quota. Peers then fetch all records again.
      this.#tombstoneHorizon = this.#version
      set.apply([], { tombstoneHorizon: this.#version, bucketBits })
    }
    const tombstoneHorizon = this.#tombstoneHorizon
    const unsigned = {
      kind: 'digest',
      node: self,
      version: this.#version,
      tombstoneHorizon,
      bucketBits,
    } as const
    const signedDigest = signer.sign<SignedDigest>({
      ...unsigned,
      digest: set.digest(),
    })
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
    // Treat a deletion marker (tombstone) as expired 1 ms early. Otherwise rounding errors could
    // make it look unexpired at the moment when its purge timer fires.
    const isOld = ({ sinceMs }: { readonly sinceMs: number }) =>
      step.nowMs - sinceMs > settings.retentionMs - 1
    const tombstoneHorizon = this.#tombstoneHorizon
    while (this.#tombstones[0] !== undefined && isOld(this.#tombstones[0])) {
      this.#tombstoneHorizon = Math.max(
        this.#tombstoneHorizon,
        this.#tombstones.shift()?.version ?? 0,
      )
    }
    // Stop if no deletion marker (tombstone) has expired yet. Markers are purged in groups, and
    // adding a marker to a group postpones the group's expiry. The purge timer can therefore fire
    // too early.
    if (replica === undefined || this.#tombstoneHorizon === tombstoneHorizon) return
    const from = replica.signedDigest.version
    this.#version = Math.max(this.#version, from) + 1
    this.#hasPublished = true
    this.#signAndBroadcast(replica.set, [], from)
  }
}

/** True if a peer decodes the record to the same key and value. A lone surrogate has no UTF-8 form. */
function fitsWireFormat({ key, value }: LocalRecord): boolean {
  const isKeyValid = key.isWellFormed() && Buffer.byteLength(key) <= MAX_RECORD_KEY_BYTES
  return isKeyValid && value.length <= MAX_RECORD_VALUE_BYTES
}

const EMPTY_RECORD = { kind: 0, schema: 0, key: '', value: EMPTY } as const

function isPublished(
  desired: LocalRecord | undefined,
  published: (LocalRecord & { readonly isDeleted: boolean }) | undefined,
): boolean {
  if (desired === undefined) return published === undefined || published.isDeleted
  if (published === undefined || published.isDeleted || desired.schema !== published.schema)
    return false
  return Buffer.compare(desired.value, published.value) === 0
}
