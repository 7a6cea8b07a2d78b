/**
 * Keeps the configuration of `navstar-dns` (DNS records, zones, forwarding rules and listen
 * addresses) equal to the desired one. The configuration is a set of key-value entries. All of them
 * are read once; from then on, only changed keys are compared and sent. The server's revision
 * number reveals whether it has restarted or another client has changed it.
 *
 * A large cluster has hundreds of thousands of entries, so the daemon keeps no copy of the server's
 * configuration. It compares the entries while they are read, and remembers only the differences.
 */
import type { CacheEntry } from '../../base/entry-cache.ts'
import { NavstarError } from '../../base/errors.ts'
import { FingerprintSet, PackedMap } from '../../base/packed-map.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import { writeInBatches } from '../../base/time-slice.ts'
import { type DnsUpdate, sendControl, streamControl } from './client.ts'
import { InheritedEntries } from './inherited-entries.ts'

/** Limits each request to `navstar-dns` to 2,000 configuration changes. */
const BATCHES = { sizeOf: () => 1, batchSize: 2000 } as const

/**
 * A placeholder for a configuration value that `navstar-dns` has, but that the daemon has not read.
 * It never equals a valid value.
 */
const UNKNOWN_VALUE = '?'

/**
 * The order in which the configuration tables of `navstar-dns` are written; removals use the
 * reverse order. DNS records must exist before their zone starts returning NXDOMAIN, and all data
 * must exist before a listener accepts queries.
 */
const WRITE_ORDER: readonly string[] = [
  'record',
  'alias',
  'timeout',
  'view',
  'scope',
  'search',
  'rule',
  'zone',
  'listen',
]

/** Sets or removes one key, such as `record web.marathon.mesos A`, in `navstar-dns`. */
export interface DnsChange {
  readonly kind: 'put' | 'remove'
  readonly key: string
}

/**
 * A table with part of the desired configuration of the DNS server. A key has the form `record
 * web.marathon.mesos A`. Some implementations modify their rows in place, so do not yield to the
 * event loop while iterating over the rows.
 */
export interface DnsConfigTable {
  readonly snapshot: {
    readonly rows: {
      has(key: string): boolean
      get(key: string): CacheEntry | undefined
      keys(): Iterable<string>
      values(): Iterable<CacheEntry>
    }
    /** False until the initial load of this DNS configuration table has finished. */
    readonly isComplete: boolean
  }
  /**
   * Calls `listener` with the keys of the changed rows whenever this table changes. Returns a
   * function that unsubscribes.
   */
  onChange(listener: (change: { readonly keys: Iterable<string> }) => void): () => void
}

/**
 * The desired configuration of `navstar-dns`, split into several tables. No key appears in more
 * than one table.
 */
export type DesiredDns = readonly DnsConfigTable[]

/**
 * Reads the configuration of `navstar-dns`, compares it with the desired one, and applies the
 * difference.
 */
export class DnsSync implements Reconcilable<DnsChange> {
  readonly #directory: string
  readonly #desired: DesiredDns
  readonly #start: (directory: string) => Promise<void>
  /** The keys of the DNS configuration entries whose value in `navstar-dns` may be out of date. */
  #dirtyKeys = new Set<string>()
  /**
   * The configuration entries that are present in `navstar-dns` but not in the desired
   * configuration. They are removed from `navstar-dns` once the desired configuration is fully
   * loaded. If the daemon has not read an entry's value, the map holds {@link UNKNOWN_VALUE}
   * instead.
   */
  readonly #surplus = new PackedMap()
  readonly #inherited = new InheritedEntries()
  /** True once the daemon has read the entire current configuration from `navstar-dns`. */
  #hasRead = false
  #revision = 0

  /** @param start starts `navstar-dns`; it is called if no server answers on the control socket */
  constructor(directory: string, wanted: DesiredDns, start: (directory: string) => Promise<void>) {
    this.#start = start
    this.#directory = directory
    this.#desired = wanted
  }

  /**
   * Marks configuration keys whose desired value may have changed, so that they are compared again.
   */
  markDirty(keys: Iterable<string>): void {
    for (const key of keys) this.#dirtyKeys.add(key)
  }

  /**
   * Notes that this node's first attempt to join the cluster has ended. From now on, outdated
   * entries that `navstar-dns` kept from before the daemon's restart may be changed or removed.
   */
  markJoinSettled(): void {
    this.#inherited.isSettled = true
    this.markDirty(this.#inherited.keys())
    this.markDirty(this.#surplus.keys())
  }

  async observe(): Promise<void> {
    await this.#compareAll().catch(async (error: unknown) => {
      throwUnlessNotRunning(error)
      await this.#start(this.#directory)
      await this.#compareAll()
    })
  }

  plan(): readonly DnsChange[] {
    const isComplete = this.#isComplete()
    if (isComplete) {
      this.markDirty(this.#inherited.keys())
      this.#inherited.clear()
    }
    const operations: DnsChange[] = []
    for (const key of this.#dirtyKeys) {
      const operation = this.#planKey(key)
      if (operation !== undefined) operations.push(operation)
    }
    this.#dirtyKeys = new Set()
    // Remove unwanted entries from the DNS server only after the desired configuration is fully
    // loaded. Before that, an entry from the daemon's previous run may still be needed.
    if (isComplete) {
      for (const key of this.#surplus.keys()) operations.push({ kind: 'remove', key })
      this.#surplus.clear()
    }
    return operations
  }

  #planKey(key: string): DnsChange | undefined {
    const served = this.#surplus.get(key)
    // Fast path: a desired key must always be written if no existing value of the DNS server is
    // known for it. That decision does not require building the RRset.
    const isPlain = served === undefined && !this.#inherited.has(key)
    if (isPlain && this.#desired.some(({ snapshot }) => snapshot.rows.has(key)))
      return { kind: 'put', key }
    const desired = this.#desiredEntry(key)
    const entry = this.#inherited.merge(key, desired)
    const isWithdrawn = entry === undefined && this.#inherited.isSettled
    if (desired !== undefined || isWithdrawn) this.#surplus.delete(key)
    else this.#surplus.set(key, entry?.value ?? served ?? UNKNOWN_VALUE)
    if (isWithdrawn) return { kind: 'remove', key }
    return entry !== undefined && entry.value !== served ? { kind: 'put', key } : undefined
  }

  #isComplete(): boolean {
    return this.#desired.every(({ snapshot }) => snapshot.isComplete)
  }

  #entryToServe(key: string): CacheEntry | undefined {
    return this.#inherited.merge(key, this.#desiredEntry(key))
  }

  async apply(operations: readonly DnsChange[]): Promise<readonly NavstarError[]> {
    const errors: NavstarError[] = []
    await writeInBatches(this.#toUpdates(operations), BATCHES, async (apply) => {
      const { results = [], revision = 0 } = await sendControl(this.#directory, { apply })
      this.#revision = revision
      for (const [index, cause] of results.entries()) {
        if (cause === null) continue
        const attempt = `write ${apply[index]?.table} ${apply[index]?.key}`
        errors.push(new NavstarError('DNS_ENTRY_REFUSED', { attempt, cause }))
      }
    })
    return errors
  }

  /**
   * Yields the updates for `navstar-dns` in {@link WRITE_ORDER}.
   *
   * RRsets are looked up one at a time, to limit memory use. All other entries, such as zones, are
   * looked up before the first RRset. A zone that finishes loading during this round is therefore
   * sent in the next round, together with its remaining records.
   */
  *#toUpdates(operations: readonly DnsChange[]): Generator<DnsUpdate> {
    const byTable = Map.groupBy(operations, ({ key }) => key.slice(0, key.indexOf(' ')))
    const keysOf = (wanted: DnsChange['kind'], table: string) =>
      (byTable.get(table) ?? []).filter(({ kind }) => kind === wanted).map(({ key }) => key)
    const settings = WRITE_ORDER.filter((table) => table !== 'record')
      .flatMap((table) => keysOf('put', table))
      .flatMap((key) => this.#entryToServe(key) ?? [])
    for (const key of keysOf('put', 'record')) {
      const entry = this.#entryToServe(key)
      if (entry !== undefined) yield entry
    }
    yield* settings
    for (const table of WRITE_ORDER.toReversed()) {
      for (const key of keysOf('remove', table)) yield { table, key: key.slice(table.length + 1) }
    }
  }

  /**
   * Returns one line per configuration change that has not been sent to `navstar-dns` yet. If the
   * server is not running, its whole configuration is listed.
   */
  async preview(): Promise<readonly string[]> {
    const fresh = new DnsSync(this.#directory, this.#desired, this.#start)
    // The temporary reconciler `fresh` must learn of changes to the desired configuration that
    // happen while it reads from the DNS server. It gets no notifications otherwise, so subscribe
    // it here.
    const stops = this.#desired.map((table) => table.onChange(({ keys }) => fresh.markDirty(keys)))
    try {
      await fresh.#compareAll()
    } catch (error) {
      throwUnlessNotRunning(error)
      for (const { snapshot } of this.#desired) fresh.markDirty(snapshot.rows.keys())
    } finally {
      for (const stop of stops) stop()
    }
    return fresh.plan().map(({ kind, key }) => `${kind} ${key}`)
  }

  /**
   * Waits until the configuration of `navstar-dns` changes, the server exits, or a minute has
   * passed.
   */
  async waitForChange(signal: AbortSignal): Promise<void> {
    // Errors are ignored here, because the next read of the configuration reports them.
    await sendControl(this.#directory, { watch: this.#revision }, signal).catch(() => undefined)
  }

  async audit(): Promise<boolean> {
    return (await sendControl(this.#directory, 'status')).revision === this.#revision
  }

  #desiredEntry(key: string): CacheEntry | undefined {
    for (const { snapshot } of this.#desired) {
      const entry = snapshot.rows.get(key)
      if (entry !== undefined) return entry
    }
    return undefined
  }

  /**
   * Reads the whole configuration from `navstar-dns`, and marks each entry that differs from the
   * desired configuration for an update.
   */
  async #compareAll(): Promise<void> {
    this.#dirtyKeys = new Set()
    this.#surplus.clear()
    const matching = new FingerprintSet()
    for await (const { entries = [], revision } of streamControl(this.#directory, 'read')) {
      for (const entry of entries) this.#compare(entry, matching)
      this.#revision = revision ?? this.#revision
    }
    for (const { snapshot } of this.#desired) {
      for (const key of snapshot.rows.keys()) if (!matching.has(key)) this.#dirtyKeys.add(key)
    }
    this.#hasRead = true
  }

  #compare(served: CacheEntry, matching: FingerprintSet): void {
    const key = `${served.table} ${served.key}`
    const entry = this.#desiredEntry(key)
    if (entry === undefined) this.#surplus.set(key, served.value)
    if (entry?.value === served.value) matching.add(key)
    else if (!this.#hasRead && !this.#isComplete()) this.#inherited.add(key, served.value)
  }
}

/** Rethrows an error, unless it means that `navstar-dns` is not running. */
function throwUnlessNotRunning(error: unknown): void {
  const { code } = error as NodeJS.ErrnoException
  if (code !== 'ENOENT' && code !== 'ECONNREFUSED') throw error
}
