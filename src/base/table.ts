/**
 * Observable tables, through which components share state. One component writes a table, and
 * readers take immutable snapshots and subscribe to changes. A snapshot is not a copy (see
 * {@link VersionedMap}), so an update costs time in proportion to the changed rows.
 */
import { isDeepStrictEqual } from 'node:util'

/** The immutable content of a table at one revision. */
export interface TableSnapshot<K extends string, V> {
  /** The table's version number, which increases by one with each update. */
  readonly revision: number
  readonly rows: VersionedMap<K, V>
  /**
   * False until the component that writes the table has finished its initial load. Until then,
   * readers must not treat a missing row as deleted.
   */
  readonly isComplete: boolean
}

/** Describes one table update: the rows that changed, and the table's content afterwards. */
export interface TableChange<K extends string, V> extends RowChanges<K, V> {
  readonly snapshot: TableSnapshot<K, V>
}

/** A callback that receives each update of a table, in order. */
export type TableListener<K extends string, V> = (change: TableChange<K, V>) => void

/**
 * A map with immutable snapshots and change notifications. Only one writer may call
 * {@link Table.update}. Listeners are called synchronously.
 */
export class Table<K extends string, V> {
  #snapshot: TableSnapshot<K, V> = {
    revision: 0,
    rows: VersionedMap.empty<K, V>(),
    isComplete: false,
  }
  readonly #listeners = new Set<TableListener<K, V>>()

  get snapshot(): TableSnapshot<K, V> {
    return this.#snapshot
  }

  /**
   * Applies the changes as one revision. A value of `undefined` removes the row. A row that is set
   * to the identical object is not a change, and an update without changes creates no revision.
   *
   * @param isComplete true once the writer has loaded all rows
   */
  update(
    changes: Iterable<readonly [K, V | undefined]>,
    isComplete: boolean = this.#snapshot.isComplete,
  ): void {
    const old = this.#snapshot
    const { rows, ...changed } = old.rows.with(changes)
    if (changed.keys.size === 0 && isComplete === old.isComplete) return
    this.#snapshot = { revision: old.revision + 1, rows, isComplete }
    for (const listener of this.#listeners) listener({ snapshot: this.#snapshot, ...changed })
  }

  /** Replaces all rows in a single update, and marks the table as fully loaded. */
  replace(rows: ReadonlyMap<K, V>): void {
    const removed = [...this.#snapshot.rows.keys()].filter((key) => !rows.has(key))
    this.update([...rows, ...removed.map((key) => [key, undefined] as const)], true)
  }

  /** Subscribes to future changes. Returns a function that unsubscribes. */
  onChange(listener: TableListener<K, V>): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }
}

/** The result of updating an immutable map: the new map, and the rows that changed. */
interface NextVersion<K, V> extends RowChanges<K, V> {
  readonly rows: VersionedMap<K, V>
}

/** The difference between two consecutive versions of a map. */
interface RowChanges<K, V> {
  /** The keys of the rows that were added, replaced or removed. */
  readonly keys: ReadonlySet<K>
  /** The previous values of the replaced and removed rows. */
  readonly before: ReadonlyMap<K, V>
}

/**
 * An immutable map in which an update returns a new version without copying the rows. The newest
 * version holds all rows. Each older version stores only the rows in which it differs from the next
 * version.
 *
 * Do not keep an old version for long, for example in a closure. It prevents the garbage collection
 * of all later changes.
 */
export class VersionedMap<K, V> implements ReadonlyMap<K, V> {
  readonly size: number
  /**
   * The map's rows. An update hands them over to the new version of the map. The old version then
   * stores only its differences from the new one.
   */
  #all: Map<K, V>
  #next: NextVersion<K, V> | undefined

  private constructor(all: Map<K, V>) {
    this.#all = all
    this.size = all.size
  }

  static empty<K, V>(): VersionedMap<K, V> {
    return new VersionedMap(new Map())
  }

  /**
   * Returns a new version with the changes applied. A value of `undefined` removes the row, and an
   * identical object is not a change.
   *
   * @returns the new version and the changed keys; the version is `this` if nothing changed
   */
  with(changes: Iterable<readonly [K, V | undefined]>): NextVersion<K, V> {
    const listed = [...changes] // A lazy iterable could read these rows, or throw, during the update.
    const all = this.#materialize()
    const keys = new Set<K>()
    const before = new Map<K, V>()
    for (const [key, row] of listed) {
      const current = all.get(key)
      if (current === row) continue
      if (current !== undefined && !keys.has(key)) before.set(key, current)
      keys.add(key)
      if (row === undefined) all.delete(key)
      else all.set(key, row)
    }
    if (keys.size === 0) return { rows: this, keys, before }
    this.#next = { rows: new VersionedMap(all), keys, before }
    this.#all = new Map()
    return this.#next
  }

  get(key: K): V | undefined {
    let rows: VersionedMap<K, V> = this
    while (rows.#next !== undefined) {
      if (rows.#next.keys.has(key)) return rows.#next.before.get(key)
      rows = rows.#next.rows
    }
    return rows.#all.get(key)
  }

  has(key: K): boolean {
    return this.get(key) !== undefined
  }

  forEach(callback: (row: V, key: K, map: ReadonlyMap<K, V>) => void): void {
    for (const [key, row] of this) callback(row, key, this)
  }

  keys(): MapIterator<K> {
    return [...this.#materialize().keys()].values()
  }

  values(): MapIterator<V> {
    return [...this.#materialize().values()].values()
  }

  entries(): MapIterator<[K, V]> {
    return [...this.#materialize()].values()
  }

  [Symbol.iterator](): MapIterator<[K, V]> {
    return this.entries()
  }

  /**
   * Returns the rows of this version of the map as a plain `Map`. Only the newest version stores
   * all rows. For an older version, the first call copies the newest rows and undoes the later
   * changes.
   */
  #materialize(): Map<K, V> {
    const changes: RowChanges<K, V>[] = []
    let newest: VersionedMap<K, V> = this
    while (newest.#next !== undefined) {
      changes.push(newest.#next)
      newest = newest.#next.rows
    }
    if (newest === this) return this.#all
    this.#all = new Map(newest.#all)
    for (const { keys, before } of changes.reverse()) {
      for (const key of keys) if (!before.has(key)) this.#all.delete(key)
      for (const [key, row] of before) this.#all.set(key, row)
    }
    this.#next = undefined
    return this.#all
  }
}

/**
 * Replaces all rows of a table. Unlike `Table.replace`, it reports no change for a row whose new
 * value is deeply equal to the old one.
 */
export function syncRows<K extends string, V>(
  table: Table<K, V>,
  rows: ReadonlyMap<K, V>,
  isComplete = true,
): void {
  const before = table.snapshot.rows
  const changed = [...rows].filter(([key, row]) => !isDeepStrictEqual(before.get(key), row))
  const gone = [...before.keys()].filter((key) => !rows.has(key))
  table.update([...changed, ...gone.map((key) => [key, undefined] as const)], isComplete)
}
