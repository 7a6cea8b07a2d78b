/**
 * Computes the writes that bring an external key-value table to its desired state. It is used for
 * BPF map elements, routes, IPVS destinations and DNS records.
 *
 * The desired state is a set of objects, such as services or nodes. A pure function maps each
 * object to the table entries that it needs, and the diff is the desired entries minus the observed
 * ones. When one object changes, only its own entries are compared. After the tables have been
 * dumped (read in full), all objects are compared once.
 */

/**
 * One row of a table that lives outside this process, such as a BPF map or the routing table. The
 * key and value are strings, so that desired and actual rows are easy to compare.
 */
export interface ExternalTableRow {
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
 * service or node for which the row was written, if the row's content reveals that.
 */
export type ObservedTableRow<Key, E extends ExternalTableRow = ExternalTableRow> = E & {
  readonly owner?: Key | undefined
}

/**
 * The rows to write to and delete from tables such as BPF maps, in order to install, update or
 * remove one service, node or similar object.
 */
export interface TableRowDiff<E extends ExternalTableRow = ExternalTableRow> {
  /** The table rows to write. `before` is the existing row that a write replaces. */
  readonly puts: readonly (E & { readonly before?: E })[]
  readonly drops: readonly E[]
}

/** Names the external tables (such as BPF maps) whose rows need special deletion rules. */
export interface ExternalTableCacheOptions {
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
export class ExternalTableCache<Key, Value, E extends ExternalTableRow = ExternalTableRow> {
  readonly #entriesOf: (object: Value) => readonly E[]
  readonly #tables: ExternalTableCacheOptions
  /**
   * The services, nodes or similar objects as this process last wrote them to the kernel or to the
   * DNS server.
   */
  readonly #programmed = new Map<Key, Value>()
  /**
   * Rows that were read from a table such as a BPF map, and have not yet been compared with the
   * desired state. They are grouped by the service or node that they belong to.
   */
  readonly #observed = new Map<Key, Map<string, E>>()
  /**
   * Rows that were read from a table such as a BPF map, and could not be attributed to any service
   * or node.
   */
  readonly #orphans = new Map<string, E>()
  /**
   * Counts how many services or nodes use a table row, by table name and then by row key. Only
   * tables that allow several users per row are included.
   */
  readonly #uses: ReadonlyMap<string, Map<string, number>>

  /**
   * @param entriesOf a pure function that converts an object, such as a service, to the rows that
   * represent it in tables such as BPF maps. It must not return duplicates.
   */
  constructor(entriesOf: (object: Value) => readonly E[], tables: ExternalTableCacheOptions = {}) {
    this.#entriesOf = entriesOf
    this.#tables = tables
    this.#uses = new Map(tables.shared?.map((table) => [table, new Map()]))
  }

  /** Replaces the cache's content with a fresh dump of the real tables, such as BPF maps. */
  loadObserved(found: Iterable<ObservedTableRow<Key, E>>): void {
    for (const each of [...this.#uses.values(), this.#observed, this.#orphans]) each.clear()
    for (const entry of found) {
      const { owner } = entry
      if (owner === undefined) this.#orphans.set(entry.key, entry)
      else {
        const own = this.#observed.get(owner)
        if (own === undefined) this.#observed.set(owner, new Map([[entry.key, entry]]))
        else own.set(entry.key, entry)
      }
    }
    for (const key of this.#programmed.keys())
      if (!this.#observed.has(key)) this.#programmed.delete(key)
  }

  /**
   * Returns the keys of all services, nodes or similar objects that have rows in the cached tables
   * (such as BPF maps).
   */
  keys(): Iterable<Key> {
    return new Set([...this.#programmed.keys(), ...this.#observed.keys()])
  }

  /**
   * Returns a service, node or similar object as this process last wrote it to the cached tables
   * (such as BPF maps). Returns undefined if this process has not written it.
   */
  get(key: Key): Value | undefined {
    return this.#programmed.get(key)
  }

  /**
   * Returns all services, nodes or similar objects that this process has written to the cached
   * tables (such as BPF maps).
   */
  objects(): Iterable<Value> {
    return this.#programmed.values()
  }

  /**
   * Returns true if a table dump (of a BPF map, for example) contained rows for this service or
   * node, and those rows have not been compared with the desired state yet.
   */
  isAwaitingDiff(key: Key): boolean {
    return this.#observed.has(key)
  }

  /** Returns the dumped rows of a service or node that {@link isAwaitingDiff}. */
  observedRows(key: Key): Iterable<E> {
    return this.#observed.get(key)?.values() ?? []
  }

  /** Returns how many services or nodes use each row of a table (such as a BPF map), by row key. */
  referenceCounts(table: string): ReadonlyMap<string, number> {
    return this.#uses.get(table) ?? new Map()
  }

  has(key: Key): boolean {
    return this.#programmed.has(key) || this.#observed.has(key)
  }

  /**
   * Checks whether a service, node or similar object is already installed correctly in the cached
   * tables (such as BPF maps). If so, it is recorded as installed, and true is returned.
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
   * Returns the rows of the cached tables (such as BPF maps) that no service or node uses. Call
   * this only after all desired services or nodes have been compared with the latest table dump.
   * Otherwise, rows that are still needed would be reported as unused.
   *
   * @param coming objects that are about to be written, whose rows are left out of the result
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

  #compare(key: Key, object: Value | undefined): TableRowDiff<E> & { readonly commit: () => void } {
    const old = this.#entriesAt(key)
    const wanted = object === undefined ? [] : this.#entriesOf(object)
    const fresh = old.size === 0 ? wanted : wanted.filter((entry) => !old.has(entry.key))
    // Optimization for the initial bulk load: if no rows exist yet, the loop below skips the lookup
    // of each row's previous value.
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

  /** Returns the rows that the cached tables (such as BPF maps) hold for one service or node. */
  #entriesAt(key: Key): ReadonlyMap<string, E> {
    const found = this.#observed.get(key)
    const object = this.#programmed.get(key)
    if (found !== undefined || object === undefined) return found ?? new Map<string, E>()
    return new Map(this.#entriesOf(object).map((entry) => [entry.key, entry]))
  }

  #usesOf({ table, key }: ExternalTableRow): number {
    return this.#uses.get(table)?.get(key) ?? 0
  }

  #count({ table, key }: ExternalTableRow, change: 1 | -1): void {
    const counts = this.#uses.get(table)
    if (counts === undefined) return
    const uses = (counts.get(key) ?? 0) + change
    if (uses > 0) counts.set(key, uses)
    else counts.delete(key)
  }
}

function without<E extends ExternalTableRow>(
  all: ReadonlyMap<string, E>,
  excluded: readonly E[],
): readonly E[] {
  const keys = new Set(excluded.map(({ key }) => key))
  return [...all.values()].filter(({ key }) => !keys.has(key))
}
