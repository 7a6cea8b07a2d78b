/**
 * Computes the writes that bring a key-value table outside this process to its desired state. It is
 * used for BPF maps, routes and IPVS destinations.
 *
 * The desired state is a set of objects, such as load-balanced services. A pure function converts
 * each object to table rows, which are compared with the actual rows. When one object changes, only
 * its rows are compared. After the tables have been read in full, the rows of all objects are
 * compared once.
 */
import { crc32 } from 'node:zlib'
import { forEachYielding } from './time-slice.ts'

/**
 * One row of a table that lives outside this process, such as a BPF map or the routing table. The
 * key and value are strings, so that desired and actual rows are easy to compare.
 */
export interface CacheEntry {
  readonly table: string
  /**
   * The row's key. It must be unique across tables too, because rows of several tables (such as BPF
   * maps) are cached in one map.
   */
  readonly key: string
  readonly value: string
}

/**
 * A row that was read from a table outside this process, such as a BPF map. `owner` identifies the
 * object that the row belongs to, such as a load-balanced service. It is undefined if the row's
 * content does not identify that object.
 */
export type OwnedEntry<Key, E extends CacheEntry = CacheEntry> = E & {
  readonly owner?: Key | undefined
}

/**
 * The rows to write to and delete from external tables, such as BPF maps, for a change to one
 * object. For example, adding a service writes the rows for its VIP and its backends.
 */
export interface TableRowDiff<E extends CacheEntry = CacheEntry> {
  /** The table rows to write. `before` is the existing row that a write replaces. */
  readonly puts: readonly (E & { readonly before?: E })[]
  readonly drops: readonly E[]
}

/** Controls when unused rows are deleted from the cached tables, such as BPF maps. */
export interface CacheOptions {
  /**
   * The names of tables (such as BPF maps) in which several services or nodes can need the same
   * row. Such a row is reference-counted, and deleted when its last user is removed.
   */
  readonly shared?: readonly string[]
  /** The names of tables (such as BPF maps) in which unused rows are kept instead of deleted. */
  readonly retained?: readonly string[]
}

/**
 * Caches the content of external tables, such as BPF maps: the result of the last full read (dump),
 * plus this process's writes since then.
 */
export class EntryCache<Key, Value, E extends CacheEntry = CacheEntry> {
  readonly #entriesOf: (object: Value) => readonly E[]
  readonly #tables: CacheOptions
  /**
   * The last written version of each object, such as a load-balanced service, that this process has
   * installed in the kernel or in the DNS server.
   */
  readonly #programmed = new Map<Key, Value>()
  /**
   * Rows that were read from a table such as a BPF map, and have not yet been compared with the
   * desired state. They are grouped by the service or node that they belong to.
   */
  readonly #observed = new Map<Key, E[]>()
  /** The rows of an external table, such as a BPF map, that belong to no known service or node. */
  readonly #orphans = new Map<string, E>()
  /**
   * Reference counts for table rows that several objects share, such as an nftables set element
   * that two services need. The outer key is the table's name, and the inner key is the row's key.
   * Tables whose rows cannot be shared are omitted.
   */
  readonly #uses: ReadonlyMap<string, Map<string, number>>

  /**
   * @param entriesOf a pure function that converts an object, such as a service, to the rows that
   * represent it in tables such as BPF maps. It must not return duplicates.
   */
  constructor(entriesOf: (object: Value) => readonly E[], tables: CacheOptions = {}) {
    this.#entriesOf = entriesOf
    this.#tables = tables
    this.#uses = new Map(tables.shared?.map((table) => [table, new Map()]))
  }

  /** Replaces the cache's content with a fresh dump of the real tables, such as BPF maps. */
  loadObserved(found: Iterable<OwnedEntry<Key, E>>): void {
    for (const each of [...this.#uses.values(), this.#observed, this.#orphans]) each.clear()
    for (const entry of found) {
      const { owner } = entry
      if (owner === undefined) this.#orphans.set(entry.key, entry)
      else {
        const own = this.#observed.get(owner)
        if (own === undefined) this.#observed.set(owner, [entry])
        else own.push(entry)
      }
    }
    for (const key of this.#programmed.keys())
      if (!this.#observed.has(key)) this.#programmed.delete(key)
  }

  /**
   * Returns the key of every object, such as a load-balanced service, that has rows in the cached
   * tables (for example BPF maps).
   */
  keys(): Iterable<Key> {
    return new Set([...this.#programmed.keys(), ...this.#observed.keys()])
  }

  /**
   * Returns the last value that this process wrote for `key`, such as a service that it wrote to
   * BPF maps. Returns undefined if this process has written no value for that key.
   */
  get(key: Key): Value | undefined {
    return this.#programmed.get(key)
  }

  /**
   * Returns the objects, such as load-balanced services, for which this process has written rows to
   * the cached tables (for example BPF maps).
   */
  objects(): Iterable<Value> {
    return this.#programmed.values()
  }

  /**
   * Returns true if an object, such as a load-balanced service, still has to be compared with its
   * desired state. That is the case if the last full read of the external tables (such as BPF maps)
   * found rows of the object, and they have not been compared since.
   */
  isAwaitingDiff(key: Key): boolean {
    return this.#observed.has(key)
  }

  /**
   * Returns the rows that the last dump of the tables (such as BPF maps) contained for one service
   * or node. The result is empty once those rows have been compared with the desired state.
   */
  observedRows(key: Key): Iterable<E> {
    return this.#observed.get(key)?.values() ?? []
  }

  /**
   * Returns the reference count of each row in a table such as a BPF map, by row key. The count is
   * the number of objects, such as services, that need the row.
   */
  referenceCounts(table: string): ReadonlyMap<string, number> {
    return this.#uses.get(table) ?? new Map()
  }

  has(key: Key): boolean {
    return this.#programmed.has(key) || this.#observed.has(key)
  }

  /**
   * Returns true if the cached tables (for example BPF maps) already contain exactly the rows that
   * `object` needs. In that case, the cache also records `object` as installed.
   */
  isUpToDate(key: Key, object: Value): boolean {
    if (!this.#observed.has(key) && this.#programmed.get(key) === object) return true
    const { puts, drops, commit } = this.#compare(key, object)
    const isSame = puts.length + drops.length === 0
    if (isSame) commit()
    return isSame
  }

  /**
   * Returns the table rows to write and delete in order to install `object`, such as a service. An
   * undefined `object` means removal. The caller must apply the result, because the cache is
   * updated immediately.
   */
  change(key: Key, object: Value | undefined): TableRowDiff<E> {
    const { puts, drops, commit } = this.#compare(key, object)
    commit()
    return { puts, drops }
  }

  /**
   * Returns the leftover rows of the external tables (such as BPF maps): rows that no desired
   * object, such as a load-balanced service, needs. The caller must first compare every desired
   * object with the tables. Otherwise, rows that are still needed would be returned too.
   *
   * @param coming objects that are about to be written; their rows are not returned
   */
  orphans(coming: readonly Value[] = []): readonly E[] {
    const orphans = [...this.#orphans.values()].filter(
      ({ table }) => !this.#tables.retained?.includes(table),
    )
    if (orphans.length === 0) return orphans
    const needed = new Set(coming.flatMap((each) => this.#entriesOf(each).map(({ key }) => key)))
    return orphans.filter(({ key }) => !needed.has(key))
  }

  /**
   * Returns the table rows that no service or node uses, and removes them from this cache. The
   * caller must delete them from the real table, such as a BPF map.
   */
  takeOrphans(): readonly E[] {
    const orphans = this.orphans()
    for (const { key } of orphans) this.#orphans.delete(key)
    return orphans
  }

  /**
   * Returns true if a fresh dump has the cached rows, in any order. It compares checksums, so that a large
   * table neither needs memory nor blocks the event loop. No table may be shared or written meanwhile.
   */
  async matches(found: Iterable<CacheEntry>): Promise<boolean> {
    return (await checksumOf(found)) === (await checksumOf(this.#rows()))
  }

  *#rows(): Generator<E> {
    yield* this.#orphans.values()
    for (const key of this.keys()) yield* this.#rowsAt(key)
  }

  #rowsAt(key: Key): readonly E[] {
    const object = this.#programmed.get(key)
    return this.#observed.get(key) ?? (object === undefined ? [] : this.#entriesOf(object))
  }

  #compare(key: Key, object: Value | undefined): TableRowDiff<E> & { readonly commit: () => void } {
    const old = this.#entriesAt(key)
    const wanted = object === undefined ? [] : this.#entriesOf(object)
    const fresh = old.size === 0 ? wanted : wanted.filter((entry) => !old.has(entry.key))
    // If there are no existing rows to compare with, the loop below need not look up each row's
    // previous value. This speeds up the initial bulk load.
    const isNew = old.size + this.#orphans.size === 0
    const puts: (E & { readonly before?: E })[] = []
    for (const entry of wanted) {
      const before = isNew ? undefined : (old.get(entry.key) ?? this.#orphans.get(entry.key))
      if (before === undefined && this.#usesOf(entry) === 0) puts.push(entry)
      else if (before !== undefined && before.value !== entry.value) puts.push({ ...entry, before })
    }
    const gone = wanted.length - fresh.length === old.size ? [] : without(old, wanted)
    const commit = (): void => {
      if (!isNew) for (const entry of fresh) this.#orphans.delete(entry.key)
      for (const entry of fresh) this.#count(entry, 1)
      for (const entry of gone) this.#count(entry, -1)
      this.#observed.delete(key)
      if (object === undefined) this.#programmed.delete(key)
      else this.#programmed.set(key, object)
    }
    return { puts, drops: gone.filter((each) => this.#usesOf(each) <= 1), commit }
  }

  /**
   * Returns the cached rows, such as BPF map entries, that belong to one object, such as a
   * load-balanced service.
   */
  #entriesAt(key: Key): ReadonlyMap<string, E> {
    const byKey = new Map<string, E>()
    for (const entry of this.#rowsAt(key)) byKey.set(entry.key, entry)
    return byKey
  }

  #usesOf({ table, key }: CacheEntry): number {
    return this.#uses.get(table)?.get(key) ?? 0
  }

  #count({ table, key }: CacheEntry, change: 1 | -1): void {
    const counts = this.#uses.get(table)
    if (counts === undefined) return
    const uses = (counts.get(key) ?? 0) + change
    if (uses > 0) counts.set(key, uses)
    else counts.delete(key)
  }
}

async function checksumOf(rows: Iterable<CacheEntry>): Promise<number> {
  let sum = 0
  await forEachYielding(rows, ({ key, value }) => {
    sum += crc32(key + value)
  })
  return sum
}

function without<E extends CacheEntry>(
  all: ReadonlyMap<string, E>,
  excluded: readonly E[],
): readonly E[] {
  const keys = new Set(excluded.map(({ key }) => key))
  return [...all.values()].filter(({ key }) => !keys.has(key))
}
