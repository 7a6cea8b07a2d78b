/**
 * Keeps the configuration of `navstar-dns` (DNS records, zones, forwarding rules and listen
 * addresses) equal to the desired one. The configuration is a set of key-value entries. All of them
 * are read once; from then on, only changed keys are compared and sent. The server's revision
 * number reveals whether it has restarted or another client has changed it.
 */
import { ExternalTableCache, type ExternalTableRow } from '../../base/entry-cache.ts'
import { NavstarError } from '../../base/errors.ts'
import type { ReconcileTarget } from '../../base/reconciler.ts'
import type { Table } from '../../base/table.ts'
import { type DnsConfigUpdate, sendDnsControlRequest, streamControlReplies } from './client.ts'

const MAX_CHANGES_PER_REQUEST = 2000

/**
 * The order in which the configuration tables of `navstar-dns` are written; removals use the
 * reverse order. DNS records must exist before their zone starts returning NXDOMAIN, and all data
 * must exist before a listener accepts queries.
 */
const WRITE_ORDER: readonly string[] = ['record', 'alias', 'rule', 'zone', 'listen']

/** Sets one key in the configuration of `navstar-dns`, or removes it if `entry` is undefined. */
export interface DnsConfigOperation {
  readonly key: string
  readonly entry: ExternalTableRow | undefined
}

/**
 * The desired configuration of the `navstar-dns` server, split over several key-value tables. Each
 * key, such as `record web.marathon.mesos A`, occurs in only one of them.
 */
export type DesiredDnsConfig = readonly Table<string, ExternalTableRow>[]

/**
 * Reads the configuration of `navstar-dns`, compares it with the desired one, and applies the
 * difference.
 */
export class DnsConfigReconciler implements ReconcileTarget<DnsConfigOperation> {
  readonly #directory: string
  readonly #desired: DesiredDnsConfig
  readonly #start: (directory: string) => Promise<void>
  readonly #observed = new ExternalTableCache<string, ExternalTableRow>((entry) => [entry])
  /**
   * The configuration keys that may differ from those in `navstar-dns`. Undefined means that all
   * keys must be compared.
   */
  #dirtyKeys: Set<string> | undefined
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
    for (const key of keys) this.#dirtyKeys?.add(key)
  }

  async observe(): Promise<void> {
    const entries = await this.#readAll().catch(async (error: unknown) => {
      emptyIfNotRunning(error)
      await this.#start(this.#directory)
      return this.#readAll()
    })
    this.#observed.loadObserved(entries)
    this.#dirtyKeys = undefined
  }

  plan(): readonly DnsConfigOperation[] {
    const isComplete = this.#desired.every(({ snapshot }) => snapshot.isComplete)
    const all = () => [
      ...this.#desired.flatMap(({ snapshot }) => [...snapshot.rows.keys()]),
      ...this.#observed.keys(),
    ]
    const operations: DnsConfigOperation[] = []
    for (const key of this.#dirtyKeys ?? new Set(all())) {
      const entry = this.#desired.map(({ snapshot }) => snapshot.rows.get(key)).find(Boolean)
      const isDue =
        entry === undefined ? this.#observed.has(key) : !this.#observed.isUpToDate(key, entry)
      if (isDue && (entry !== undefined || isComplete)) operations.push({ key, entry })
    }
    // Nothing is removed from `navstar-dns` until the desired configuration is fully loaded. Until
    // then, every reconciliation compares all configuration keys instead of only the changed ones.
    this.#dirtyKeys = isComplete ? new Set() : undefined
    return operations
  }

  async apply(operations: readonly DnsConfigOperation[]): Promise<readonly NavstarError[]> {
    const changes = operations.map(({ key, entry }) => this.#observed.change(key, entry))
    const puts = sortByTable(changes.flatMap((change) => change.puts))
    const drops = sortByTable(changes.flatMap((change) => change.drops)).reverse()
    const all: readonly DnsConfigUpdate[] = [
      ...puts,
      ...drops.map(({ table, key }) => ({ table, key })),
    ]
    const errors: NavstarError[] = []
    for (let start = 0; start < all.length; start += MAX_CHANGES_PER_REQUEST) {
      const some = all.slice(start, start + MAX_CHANGES_PER_REQUEST)
      const { results = [], revision = 0 } = await sendDnsControlRequest(this.#directory, {
        apply: some,
      })
      this.#revision = revision
      for (const [index, cause] of results.entries()) {
        const attempt = `write ${some[index]?.table} ${some[index]?.key}`
        if (cause !== null) errors.push(new NavstarError('DNS_ENTRY_REFUSED', { attempt, cause }))
      }
    }
    return errors
  }

  /**
   * Returns one line per configuration change that has not been sent to `navstar-dns` yet. If the
   * server is not running, its whole configuration is listed.
   */
  async preview(): Promise<readonly string[]> {
    const fresh = new DnsConfigReconciler(this.#directory, this.#desired, this.#start)
    fresh.#observed.loadObserved(await fresh.#readAll().catch(emptyIfNotRunning))
    return fresh.plan().map(({ key, entry }) => `${entry ? 'put' : 'remove'} ${key}`)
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

  async #readAll(): Promise<readonly (ExternalTableRow & { readonly owner: string })[]> {
    const found: (ExternalTableRow & { readonly owner: string })[] = []
    for await (const { entries = [], revision } of streamControlReplies(this.#directory, 'read')) {
      for (const entry of entries) found.push({ ...entry, owner: `${entry.table} ${entry.key}` })
      this.#revision = revision ?? this.#revision
    }
    return found
  }
}

/**
 * Returns an empty list if the error means that `navstar-dns` is not running, and else rethrows it.
 */
function emptyIfNotRunning(error: unknown): readonly [] {
  const { code } = error as NodeJS.ErrnoException
  if (code !== 'ENOENT' && code !== 'ECONNREFUSED') throw error
  return []
}

function sortByTable(entries: readonly ExternalTableRow[]): ExternalTableRow[] {
  const ranks = new Map(WRITE_ORDER.map((table, rank) => [table, rank]))
  return entries.toSorted(
    (left, right) => (ranks.get(left.table) ?? 0) - (ranks.get(right.table) ?? 0),
  )
}
