/**
 * Keeps the configuration of `navstar-dns` (DNS records, zones, forwarding rules and listen
 * addresses) equal to the desired one. The configuration is a set of key-value entries. All of them
 * are read once; from then on, only changed keys are compared and sent. The server's revision
 * number reveals whether it has restarted or another client has changed it.
 *
 * A large cluster has hundreds of thousands of entries, so the daemon keeps no copy of the server's
 * configuration. It compares the entries while they are read, and remembers only the differences.
 */
import type { ExternalTableRow } from '../../base/entry-cache.ts'
import { NavstarError } from '../../base/errors.ts'
import { PackedStringMap, StringFingerprintSet } from '../../base/packed-map.ts'
import type { ReconcileTarget } from '../../base/reconciler.ts'
import { writeInBatches } from '../../base/time-slice.ts'
import { type DnsConfigUpdate, sendDnsControlRequest, streamControlReplies } from './client.ts'
import { InheritedDnsEntries } from './inherited-entries.ts'

/** One request carries at most 2,000 changes. */
const BATCHES = { sizeOf: () => 1, batchSize: 2000 } as const

const LARGE_ROUND_OPERATIONS = 1000
const PAUSE_AFTER_LARGE_ROUND_MS = 200

/** A placeholder that differs from every valid configuration value. */
const UNKNOWN_VALUE = '?'

/**
 * The order in which the configuration tables of `navstar-dns` are written; removals use the
 * reverse order. DNS records must exist before their zone starts returning NXDOMAIN, and all data
 * must exist before a listener accepts queries.
 */
const WRITE_ORDER: readonly string[] = ['record', 'alias', 'rule', 'zone', 'listen']

/** Sets or removes one key, such as `record web.marathon.mesos A`, in `navstar-dns`. */
export interface DnsConfigOperation {
  readonly kind: 'put' | 'remove'
  readonly key: string
}

/**
 * A part of the desired configuration of `navstar-dns`, keyed by `<table> <key>`. A `Table`
 * implements this interface, but other implementations may change their rows in place, so an
 * iteration must finish before the reader yields to the event loop.
 */
export interface DnsConfigTable {
  readonly snapshot: {
    readonly rows: {
      has(key: string): boolean
      get(key: string): ExternalTableRow | undefined
      keys(): Iterable<string>
      values(): Iterable<ExternalTableRow>
    }
    /** False while rows are still being loaded. */
    readonly isComplete: boolean
  }
  /** Subscribes to the keys of changed rows. Returns a function that unsubscribes. */
  onChange(listener: (change: { readonly keys: Iterable<string> }) => void): () => void
}

/** The desired configuration of `navstar-dns`. Each key occurs in only one of the tables. */
export type DesiredDnsConfig = readonly DnsConfigTable[]

/**
 * Reads the configuration of `navstar-dns`, compares it with the desired one, and applies the
 * difference.
 */
export class DnsConfigReconciler implements ReconcileTarget<DnsConfigOperation> {
  readonly #directory: string
  readonly #desired: DesiredDnsConfig
  readonly #start: (directory: string) => Promise<void>
  /** The configuration keys that may differ from those in `navstar-dns`. */
  #dirtyKeys = new Set<string>()
  /**
   * The entries that `navstar-dns` has, but the desired configuration lacks. They are removed once
   * the desired configuration is fully loaded. A value is {@link UNKNOWN_VALUE} unless it was read
   * from the server.
   */
  readonly #surplus = new PackedStringMap()
  readonly #inherited = new InheritedDnsEntries()
  /** True once the server's configuration has been read in full. */
  #hasRead = false
  #revision = 0

  /** @param start starts `navstar-dns`; it is called if no server answers on the control socket */
  constructor(
    directory: string,
    wanted: DesiredDnsConfig,
    start: (directory: string) => Promise<void>,
  ) {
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

  /** Notes that the first attempt to join the cluster has ended, so that changes are now applied. */
  markJoinSettled(): void {
    this.#inherited.isSettled = true
    this.markDirty(this.#inherited.keys())
    this.markDirty(this.#surplus.keys())
  }

  /** True if the server has records from before the daemon's start that are not desired. */
  hasUnexplainedRecords(): boolean {
    for (const key of this.#inherited.keys()) {
      if (key.startsWith('record ') && this.#desiredEntry(key) === undefined) return true
    }
    return false
  }

  async observe(): Promise<void> {
    await this.#compareAll().catch(async (error: unknown) => {
      throwUnlessNotRunning(error)
      await this.#start(this.#directory)
      await this.#compareAll()
    })
  }

  plan(): readonly DnsConfigOperation[] {
    const isComplete = this.#isComplete()
    if (isComplete) {
      this.markDirty(this.#inherited.keys())
      this.#inherited.clear()
    }
    const operations = [...this.#dirtyKeys].flatMap((key) => this.#planKey(key) ?? [])
    this.#dirtyKeys = new Set()
    // Inherited entries are not removed until the desired configuration is fully loaded.
    if (isComplete) {
      for (const key of this.#surplus.keys()) operations.push({ kind: 'remove', key })
      this.#surplus.clear()
    }
    return operations
  }

  #planKey(key: string): DnsConfigOperation | undefined {
    const served = this.#surplus.get(key)
    // Skip building the RRset if its value cannot affect the outcome.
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

  /**
   * While many nodes join, nearly every round rewrites RRsets that list all nodes, such as that of
   * `slave.mesos`. A short pause after a large round makes such rounds rarer.
   */
  pauseAfterRoundMs({ operations }: { readonly operations: number }): number {
    return operations > LARGE_ROUND_OPERATIONS ? PAUSE_AFTER_LARGE_ROUND_MS : 0
  }

  #isComplete(): boolean {
    return this.#desired.every(({ snapshot }) => snapshot.isComplete)
  }

  #entryToServe(key: string): ExternalTableRow | undefined {
    return this.#inherited.merge(key, this.#desiredEntry(key))
  }

  async apply(operations: readonly DnsConfigOperation[]): Promise<readonly NavstarError[]> {
    const errors: NavstarError[] = []
    await writeInBatches(this.#toUpdates(operations), BATCHES, async (apply) => {
      const { results = [], revision = 0 } = await sendDnsControlRequest(this.#directory, { apply })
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
   * Yields the updates in {@link WRITE_ORDER}. To bound memory, an RRset is looked up only when its
   * turn comes. All other entries are looked up at the start: a zone that becomes complete in the
   * meantime must wait for the next round, which also writes the rest of its records.
   */
  *#toUpdates(operations: readonly DnsConfigOperation[]): Generator<DnsConfigUpdate> {
    const keysOf = (wanted: DnsConfigOperation['kind'], table: string) =>
      operations
        .filter(({ kind, key }) => kind === wanted && key.startsWith(`${table} `))
        .map(({ key }) => key)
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
    const fresh = new DnsConfigReconciler(this.#directory, this.#desired, this.#start)
    // This copy is not notified of changes that happen while it reads, so it subscribes itself.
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
    // Errors are ignored here, because the next read of the configuration reports them. Older
    // versions of `navstar-dns` reject the `watch` request, so the daemon falls back to polling
    // them.
    await sendDnsControlRequest(this.#directory, { watch: this.#revision }, signal).catch(
      () => undefined,
    )
  }

  async audit(): Promise<boolean> {
    return (await sendDnsControlRequest(this.#directory, 'status')).revision === this.#revision
  }

  #desiredEntry(key: string): ExternalTableRow | undefined {
    for (const { snapshot } of this.#desired) {
      const entry = snapshot.rows.get(key)
      if (entry !== undefined) return entry
    }
    return undefined
  }

  /** Reads the server's whole configuration and notes each difference from the desired one. */
  async #compareAll(): Promise<void> {
    this.#dirtyKeys = new Set()
    this.#surplus.clear()
    const matching = new StringFingerprintSet()
    for await (const { entries = [], revision } of streamControlReplies(this.#directory, 'read')) {
      for (const entry of entries) this.#compare(entry, matching)
      this.#revision = revision ?? this.#revision
    }
    for (const { snapshot } of this.#desired) {
      for (const key of snapshot.rows.keys()) if (!matching.has(key)) this.#dirtyKeys.add(key)
    }
    this.#hasRead = true
  }

  #compare(served: ExternalTableRow, matching: StringFingerprintSet): void {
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
