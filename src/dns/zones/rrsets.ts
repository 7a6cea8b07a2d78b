/**
 * Merges the DNS records of all tasks, nodes and VIPs into RRsets (all records with one name and
 * type). Records are reference-counted, because several tasks can contribute the same record.
 *
 * A cluster with 100,000 tasks has more than 400,000 RRsets, so they are stored as text in a
 * {@link PackedMap}. Objects exist only for the RRsets that are being modified or read.
 */

import type { CacheEntry } from '../../base/entry-cache.ts'
import { PackedMap } from '../../base/packed-map.ts'
import { DNS_TTL_SECONDS } from '../../model/dns-name.ts'
import type { DnsConfigTable } from '../server/sync.ts'
import type { ResourceRecord } from './records.ts'

/**
 * Counts how many tasks or nodes contribute each record of an RRset, keyed by the record's RDATA in
 * base64. A key that starts with `-` denotes a record that goes last in DNS answers, such as that
 * of an unhealthy task. A rank other than 0 follows the RDATA, as in `CgAAAQ==~2`.
 */
type Counts = Map<string, number>

const NS_TTL_SECONDS = 3600
/**
 * The prefix of RRset keys in the DNS server's configuration, as in `record web.marathon.mesos A`.
 */
const RECORD_PREFIX = 'record '
/**
 * An RRset with up to this many records is stored as one string, to save memory. A larger RRset,
 * such as that of `slave.mesos`, is stored as a Map, so that changing one record is cheap.
 */
const MAX_PACKED_RECORDS = 64
/**
 * Modified RRsets are held as objects until a flush converts them back to compact strings. If more
 * than this many are held, a flush happens immediately.
 */
const MAX_MODIFIED_SETS = 512

/**
 * The RRsets, zones and aliases for `navstar-dns`, with keys such as `record web.marathon.mesos A`.
 * A change rebuilds only the RRsets that it affects.
 */
export class RrSetTable implements DnsConfigTable {
  /**
   * The RRsets by name and type. Each is stored as one comma-separated string of its records; see
   * {@link packCounts}.
   */
  readonly #packed = new PackedMap()
  /** The RRsets with more than {@link MAX_PACKED_RECORDS} records. */
  readonly #large = new Map<string, Counts>()
  /**
   * The DNS record sets (RRsets) that have changed since this table last notified its subscribers.
   */
  #modified = new Map<string, { readonly before?: string; readonly counts: Counts }>()
  /**
   * The DNS server's configuration entries for zones and domain aliases. DNS records are stored
   * separately.
   */
  readonly #definitions = new Map<string, CacheEntry>()
  readonly #listeners = new Set<(change: { readonly keys: Iterable<string> }) => void>()
  #isComplete = false

  get snapshot(): DnsConfigTable['snapshot'] {
    return { rows: this, isComplete: this.#isComplete }
  }

  has(row: string): boolean {
    if (!row.startsWith(RECORD_PREFIX)) return this.#definitions.has(row)
    const key = row.slice(RECORD_PREFIX.length)
    return this.#large.has(key) || this.#packed.has(key)
  }

  get(row: string): CacheEntry | undefined {
    if (!row.startsWith(RECORD_PREFIX)) return this.#definitions.get(row)
    const key = row.slice(RECORD_PREFIX.length)
    const large = this.#large.get(key)
    const records = large ? formatRecords(large) : formatPackedRecords(this.#packed.get(key))
    if (records === undefined) return undefined
    const ttlSeconds = key.endsWith(' NS') ? NS_TTL_SECONDS : DNS_TTL_SECONDS
    return { table: 'record', key, value: `${ttlSeconds} ${records}` }
  }

  *keys(): Generator<string> {
    yield* this.#definitions.keys()
    for (const sets of [this.#large, this.#packed])
      for (const key of sets.keys()) yield RECORD_PREFIX + key
  }

  *values(): Generator<CacheEntry> {
    for (const row of this.keys()) {
      const entry = this.get(row)
      if (entry !== undefined) yield entry
    }
  }

  onChange(listener: (change: { readonly keys: Iterable<string> }) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** Adds DNS records. The caller must call {@link flush} before it yields to the event loop. */
  put(records: readonly ResourceRecord[]): void {
    for (const record of records) this.#count(record, 1)
    if (this.#modified.size > MAX_MODIFIED_SETS) this.flush([], this.#isComplete)
  }

  /** Withdraws DNS records that were added with {@link put}. */
  drop(records: readonly ResourceRecord[]): void {
    for (const record of records) this.#count(record, -1)
  }

  /**
   * Stores all modified RRsets and notifies the change listeners, which send the changes to
   * `navstar-dns`. `definitions` lists DNS zones and domain aliases to include in the same
   * notification.
   */
  flush(definitions: readonly CacheEntry[], isComplete: boolean): void {
    const keys: string[] = []
    for (const [key, { before, counts }] of this.#modified) {
      if (this.#store(key, counts, before)) keys.push(RECORD_PREFIX + key)
    }
    // After `clear`, V8 would keep the old entries alive until the next full garbage collection.
    this.#modified = new Map()
    for (const entry of definitions) {
      const row = `${entry.table} ${entry.key}`
      if (this.#definitions.get(row)?.value === entry.value) continue
      this.#definitions.set(row, entry)
      keys.push(row)
    }
    if (keys.length === 0 && isComplete === this.#isComplete) return
    this.#isComplete = isComplete
    for (const listener of this.#listeners) listener({ keys })
  }

  #count({ key, data, isLastResort, rank }: ResourceRecord, change: 1 | -1): void {
    const { counts } = this.#modified.get(key) ?? this.#unpack(key)
    const ranked = rank ? `${data}~${rank}` : data
    const text = isLastResort ? `-${ranked}` : ranked
    const count = (counts.get(text) ?? 0) + change
    if (count === 0) counts.delete(text)
    else counts.set(text, count)
  }

  #unpack(key: string): { readonly counts: Counts } {
    const before = this.#packed.get(key)
    const set =
      before === undefined
        ? { counts: this.#large.get(key) ?? new Map() }
        : { before, counts: unpackCounts(before) }
    this.#modified.set(key, set)
    return set
  }

  /** Stores a modified RRset. Returns true if the modification may change DNS answers. */
  #store(key: string, counts: Counts, before: string | undefined): boolean {
    if (counts.size > MAX_PACKED_RECORDS) {
      this.#large.set(key, counts)
      this.#packed.delete(key)
      return true
    }
    const wasLarge = this.#large.delete(key)
    const after = counts.size === 0 ? undefined : packCounts(counts)
    if (after === before) return wasLarge
    if (after === undefined) this.#packed.delete(key)
    else this.#packed.set(key, after)
    return before === undefined || formatPackedRecords(before) !== formatPackedRecords(after)
  }
}

/**
 * Encodes an RRset as a sorted, comma-separated list of its base64-encoded records. If several
 * tasks or nodes publish the same record, `*` and their number are appended, as in `CgAAAQ==*2`. A
 * leading `-` marks a record that goes last in DNS answers. Neither character occurs in base64.
 */
function packCounts(counts: Counts): string {
  const texts: string[] = []
  for (const [text, count] of counts) texts.push(count === 1 ? text : `${text}*${count}`)
  return texts.sort().join()
}

function unpackCounts(packed: string): Counts {
  const counts: Counts = new Map()
  for (const text of packed.split(',')) {
    const countAt = text.indexOf('*')
    if (countAt < 0) counts.set(text, 1)
    else counts.set(text.slice(0, countAt), Number(text.slice(countAt + 1)))
  }
  return counts
}

function formatPackedRecords(packed: string | undefined): string | undefined {
  if (packed?.includes('-') || packed?.includes('~')) return formatRecords(unpackCounts(packed))
  // The order stays sorted, because `*` sorts before every character of base64.
  return packed?.includes('*') ? packed.replaceAll(/\*\d+/g, '') : packed
}

/** Returns the records of an RRset that have the lowest rank, with the rank removed from their keys. */
function selectLowestRank(counts: Counts): Counts {
  if (![...counts.keys()].some((text) => text.includes('~'))) return counts
  const selected: Counts = new Map()
  let lowest = Number.POSITIVE_INFINITY
  for (const [text, count] of counts) {
    const rankAt = text.indexOf('~')
    const rank = rankAt < 0 ? 0 : Number(text.slice(rankAt + 1))
    if (rank > lowest) continue
    if (rank < lowest) selected.clear()
    lowest = rank
    selected.set(rankAt < 0 ? text : text.slice(0, rankAt), count)
  }
  return selected
}

/**
 * Encodes an RRset for `navstar-dns` as up to two fields: the preferred records, and the records
 * that go last in answers (such as those of unhealthy tasks).
 */
function formatRecords(all: Counts): string {
  const counts = selectLowestRank(all)
  const first: string[] = []
  const last: string[] = []
  for (const text of counts.keys()) {
    if (!text.startsWith('-')) first.push(text)
    else if (!counts.has(text.slice(1))) last.push(text.slice(1))
  }
  const lists = [first, last].filter(({ length }) => length > 0)
  return lists.map((list) => list.sort().join()).join(' ')
}
