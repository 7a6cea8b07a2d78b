/**
 * Stores the key-value records that one node has published, including deletion markers
 * (tombstones). That node signs a hash of all its records. To keep this hash cheap to update, the
 * records are divided into buckets, and a change rehashes only its own bucket. A list ordered by
 * version finds the changes that a peer lacks. `docs/design/gossip.md` defines the hash.
 */
import { hash } from 'node:crypto'
import type { NodeId } from '../../../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  toRecordId,
} from '../../../model/record.ts'
import { encodeRecord, hashRecord } from '../../wire/codec.ts'
import type { VersionedRecord } from '../../wire/messages.ts'

/**
 * The parameters for hashing a node's gossip records. Two copies of the records have the same hash
 * only if these parameters match. Markers of deleted records (tombstones) up to version
 * `tombstoneHorizon` are left out, and the records are divided into 2^`bucketBits` hash buckets.
 */
export interface DigestParams {
  readonly tombstoneHorizon: number
  readonly bucketBits: number
}

/** The encoded size of a record without its key and value. */
const EMPTY_RECORD_BYTES = encodeRecord({
  kind: 0,
  schema: 0,
  isDeleted: false,
  version: 0,
  key: '',
  value: new Uint8Array(),
}).length
/** The approximate memory that a stored record takes in addition to its key and value. */
const RECORD_OVERHEAD_BYTES = 256
const RECORDS_PER_BUCKET = 64
const MAX_BUCKET_BITS = 16
/**
 * The change log keeps old versions of overwritten records until it is compacted. It is compacted
 * when the number of old versions exceeds this fraction of the number of current records.
 */
const STALE_SHARE = 1 / 8
/** The change log is also compacted when its old versions take this many bytes. */
const MAX_STALE_BYTES = 2 * 2 ** 20

/** Returns the size with which a record counts against its node's quota. */
export function quotaBytesOf({ key, value }: LocalRecord): number {
  return RECORD_OVERHEAD_BYTES + key.length + value.length
}

/**
 * Returns log2 of the number of hash buckets to use for `size` records. The target is 64 records
 * per bucket. The current value, `presentBits`, is kept while it gives 32 to 128 records per
 * bucket.
 */
export function chooseBucketBits(size: number, presentBits: number): number {
  const perBucket = size / 2 ** presentBits
  const isFine = perBucket <= 2 * RECORDS_PER_BUCKET && perBucket >= RECORDS_PER_BUCKET / 2
  if (isFine || (presentBits === 0 && size <= 2 * RECORDS_PER_BUCKET)) return presentBits
  const bits = Math.ceil(Math.log2(Math.max(1, size / RECORDS_PER_BUCKET)))
  return Math.min(MAX_BUCKET_BITS, bits)
}

/** All gossip records that one node has published, with a hash over them. */
export class NodeRecordSet {
  readonly #node: NodeId
  /**
   * The records, divided into buckets that are hashed separately. Undefined after {@link shrink},
   * when the log contains exactly the current records.
   */
  #index: Map<GossipRecordId, CompactRecord>[] | undefined
  /**
   * The cached SHA-256 of each bucket of records, as a Latin-1 string. An element is undefined if
   * its bucket has changed and must be hashed again.
   */
  #bucketDigests: (string | undefined)[] = [undefined]
  #bucketBits = 0
  #size = 0
  #liveCount = 0
  #quotaBytes = 0
  #staleBytes = 0
  /**
   * The gossip records, sorted by version. A record that has been replaced by a newer version stays
   * in this array until the array is compacted.
   */
  #log: CompactRecord[] = []

  constructor(node: NodeId) {
    this.#node = node
  }

  get #buckets(): Map<GossipRecordId, CompactRecord>[] {
    this.#index ??= [new Map(this.#log.map((entry) => [entry.rowId, entry]))]
    return this.#index
  }

  /** The number of records, including markers for deleted records (tombstones). */
  get size(): number {
    return this.#size
  }

  get liveCount(): number {
    return this.#liveCount
  }

  /** The size with which all records, including tombstones, count against their node's quota. */
  get quotaBytes(): number {
    return this.#quotaBytes
  }

  get bucketBits(): number {
    return this.#bucketBits
  }

  get(id: LocalRecordId): CompactRecord | undefined {
    const rowId = toRecordId(this.#node, id)
    return this.#buckets[this.#bucketOf(rowId)]?.get(rowId)
  }

  /** Yields all records, including markers for deleted records (tombstones). */
  *entries(): Iterable<CompactRecord> {
    if (this.#index === undefined) yield* this.#log
    else for (const bucket of this.#index) yield* bucket.values()
  }

  /**
   * Frees the index of a set that has only one bucket, which is the usual case and saves 1 KiB per
   * node. The index is rebuilt when it is needed. Earlier changes can no longer be rolled back.
   */
  shrink(): void {
    if (this.#bucketBits > 0 || this.#size > 2 * RECORDS_PER_BUCKET) return
    // The copy has no spare capacity.
    this.#log = this.#log.filter((entry) => this.#isPresent(entry)).slice()
    this.#staleBytes = 0
    this.#index = undefined
  }

  /**
   * Applies records, which must be in version order and newer than all stored records.
   *
   * @returns a function that rolls the change back
   */
  apply(
    records: readonly CompactRecord[],
    { tombstoneHorizon, bucketBits }: DigestParams,
  ): () => void {
    const before = { bits: this.#bucketBits, log: this.#log, length: this.#log.length }
    const staleBytesBefore = this.#staleBytes
    this.#rebucket(bucketBits)
    const replaced: (readonly [GossipRecordId, CompactRecord | undefined])[] = []
    for (const entry of records) {
      replaced.push([entry.rowId, this.#put(entry.rowId, entry)])
      this.#log.push(entry)
    }
    for (const { rowId } of this.#expired(tombstoneHorizon))
      replaced.push([rowId, this.#put(rowId, undefined)])
    this.#cleanLog()
    return () => {
      for (const [id, entry] of replaced.reverse()) this.#put(id, entry)
      this.#staleBytes = staleBytesBefore
      this.#log = before.log
      this.#log.length = before.length
      this.#rebucket(before.bits)
    }
  }

  /** Returns a hash of all records: the SHA-256 of the concatenated hashes of their buckets. */
  digest(): Uint8Array {
    const digests = this.#buckets.map((bucket, index) => {
      const known = this.#bucketDigests[index]
      if (known !== undefined) return known
      const digest = bucketDigest(bucket)
      this.#bucketDigests[index] = digest
      return digest
    })
    return hash('sha256', Buffer.from(digests.join(''), 'binary'), 'buffer')
  }

  /**
   * Returns the records newer than `version`, in version order.
   *
   * @param maxBytes the size limit of the result, which the first record may exceed
   */
  since(
    version: number,
    maxBytes: number,
  ): { readonly records: readonly VersionedRecord[]; readonly isAll: boolean } {
    const records: VersionedRecord[] = []
    let bytes = 0
    for (let index = this.#firstAfter(version); index < this.#log.length; index++) {
      const entry = this.#log[index]
      if (entry === undefined || !this.#isPresent(entry)) continue
      const record = entry.unpack()
      bytes += EMPTY_RECORD_BYTES + Buffer.byteLength(record.key) + record.value.length
      if (records.length > 0 && bytes > maxBytes) return { records, isAll: false }
      records.push(record)
    }
    return { records, isAll: true }
  }

  #isPresent(entry: CompactRecord): boolean {
    if (this.#index === undefined) return true
    return this.#buckets[this.#bucketOf(entry.rowId)]?.get(entry.rowId) === entry
  }

  #firstAfter(version: number): number {
    let low = 0
    let high = this.#log.length
    while (low < high) {
      const middle = (low + high) >> 1
      if ((this.#log[middle]?.version ?? 0) > version) high = middle
      else low = middle + 1
    }
    return low
  }

  #cleanLog(): void {
    const hasFewStale =
      this.#log.length - this.#size <= STALE_SHARE * this.#size + RECORDS_PER_BUCKET
    if (hasFewStale && this.#staleBytes <= MAX_STALE_BYTES) return
    this.#staleBytes = 0
    this.#log = this.#log.filter((entry) => this.#isPresent(entry))
  }

  /** Returns the deletion markers that may be purged: those up to version `tombstoneHorizon`. */
  #expired(tombstoneHorizon: number): readonly CompactRecord[] {
    if (this.#size === this.#liveCount) return []
    const expired: CompactRecord[] = []
    for (const entry of this.entries()) {
      if (entry.isDeleted && entry.version <= tombstoneHorizon) expired.push(entry)
    }
    return expired
  }

  #put(id: GossipRecordId, entry: CompactRecord | undefined): CompactRecord | undefined {
    const index = this.#bucketOf(id)
    const bucket = this.#buckets[index]
    const previous = bucket?.get(id)
    if (entry === undefined) bucket?.delete(id)
    else bucket?.set(id, entry)
    this.#bucketDigests[index] = undefined
    this.#size += (entry ? 1 : 0) - (previous ? 1 : 0)
    this.#liveCount += liveness(entry) - liveness(previous)
    this.#quotaBytes += (entry?.quotaBytes ?? 0) - (previous?.quotaBytes ?? 0)
    this.#staleBytes += previous?.quotaBytes ?? 0
    return previous
  }

  #rebucket(bits: number): void {
    if (bits === this.#bucketBits) return
    const entries = [...this.entries()]
    this.#bucketBits = bits
    this.#index = Array.from({ length: 2 ** bits }, () => new Map())
    this.#bucketDigests = this.#buckets.map(() => undefined)
    for (const entry of entries) this.#buckets[this.#bucketOf(entry.rowId)]?.set(entry.rowId, entry)
  }

  #bucketOf(rowId: GossipRecordId): number {
    if (this.#bucketBits === 0) return 0
    return fnv1a(rowId.slice(this.#node.length + 1)) >>> (32 - this.#bucketBits)
  }
}

function liveness(entry: CompactRecord | undefined): number {
  return entry === undefined || entry.isDeleted ? 0 : 1
}

function bucketDigest(bucket: ReadonlyMap<GossipRecordId, CompactRecord>): string {
  const hashes = [...bucket.values()].map((entry) => entry.hash).sort()
  return hash('sha256', Buffer.from(hashes.join(''), 'binary'), 'binary')
}

/** Returns the 32-bit FNV-1a hash of the text's UTF-8 bytes. **Source:** Fowler, Noll, Vo */
function fnv1a(text: string): number {
  let value = 0x811c9dc5
  for (const byte of Buffer.from(text)) value = Math.imul(value ^ byte, 0x01000193)
  return value >>> 0
}

/**
 * The layout of a packed record: its hash, then the kind (2 bytes), the schema (2), the deletion
 * flag (1) and the version (7) in big-endian order, and finally the value.
 */
const HASH_BYTES = 16
const KIND_AT = HASH_BYTES
const SCHEMA_AT = KIND_AT + 2
const DELETED_AT = SCHEMA_AT + 2
const VERSION_AT = DELETED_AT + 1
const VALUE_AT = VERSION_AT + 7

/**
 * A replicated record in memory. The representation is compact, because every node stores three
 * records for each task in the cluster.
 */
export class CompactRecord implements ClusterRecord {
  readonly node: NodeId
  readonly rowId: GossipRecordId
  /**
   * All other fields, packed into a Latin-1 string. This saves 330 bytes of memory compared with
   * separate fields and a `Uint8Array`.
   */
  readonly packed: string

  constructor(node: NodeId, record: VersionedRecord) {
    const bytes = Buffer.allocUnsafe(VALUE_AT + record.value.length)
    bytes.write(hashRecord(record), 0, HASH_BYTES, 'latin1')
    bytes.writeUInt16BE(record.kind, KIND_AT)
    bytes.writeUInt16BE(record.schema, SCHEMA_AT)
    bytes.writeUInt8(record.isDeleted ? 1 : 0, DELETED_AT)
    bytes.writeUIntBE(Math.floor(record.version / 2 ** 32), VERSION_AT, 3)
    bytes.writeUInt32BE(record.version >>> 0, VERSION_AT + 3)
    bytes.set(record.value, VALUE_AT)
    this.node = node
    this.rowId = toRecordId(node, localIdOf(record))
    this.packed = bytes.toString('latin1')
  }

  get kind(): number {
    return readInteger(this.packed, KIND_AT, SCHEMA_AT)
  }

  get schema(): number {
    return readInteger(this.packed, SCHEMA_AT, DELETED_AT)
  }

  get isDeleted(): boolean {
    return this.packed.charCodeAt(DELETED_AT) === 1
  }

  get version(): number {
    return readInteger(this.packed, VERSION_AT, VALUE_AT)
  }

  get id(): LocalRecordId {
    return this.rowId.slice(this.node.length + 1) as LocalRecordId
  }

  get key(): string {
    return this.rowId.slice(this.rowId.indexOf('/', this.node.length + 1) + 1)
  }

  /**
   * The record's value, decoded anew on every access. The bytes lie in Node.js's shared buffer
   * pool, so copy them before storing them for long.
   */
  get value(): Uint8Array {
    const { buffer, byteOffset, length } = Buffer.from(this.packed, 'latin1')
    return new Uint8Array(buffer, byteOffset + VALUE_AT, length - VALUE_AT)
  }

  /** The result of {@link quotaBytesOf}, computed without unpacking the record. */
  get quotaBytes(): number {
    const keyLength = this.rowId.length - this.rowId.indexOf('/', this.node.length + 1) - 1
    return RECORD_OVERHEAD_BYTES + keyLength + this.packed.length - VALUE_AT
  }

  /** The record's truncated SHA-256 as a Latin-1 string, which sorts like the raw bytes. */
  get hash(): string {
    return this.packed.slice(0, HASH_BYTES)
  }

  /** Returns the record in its wire representation. */
  unpack(): VersionedRecord {
    const { kind, schema, key, version, isDeleted, value } = this
    return { kind, schema, key, version, isDeleted, value }
  }
}

/** Reads a big-endian integer from a Latin-1 string. */
function readInteger(packed: string, start: number, end: number): number {
  let value = 0
  for (let at = start; at < end; at++) value = value * 256 + packed.charCodeAt(at)
  return value
}
