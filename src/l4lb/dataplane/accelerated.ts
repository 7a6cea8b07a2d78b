/**
 * The dataplane `ebpf`: the socket hooks in front of the nftables dataplane. The hooks translate for
 * local processes. The nftables table serves the same services for forwarded packets, and for
 * sockets that the hooks leave untranslated. A connection takes one of the two paths, because a
 * translated destination is no longer a VIP.
 *
 * The table needs conntrack, so it exists only while the host forwards packets, a service has a
 * retry time, or sockets have recently fallen through. Afterwards it is kept up to date until its last connection has ended.
 * See `docs/design/adr/0026-ebpf-in-front-of-nftables.md`.
 */

import { NavstarError } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import { SerialQueue } from '../../base/state-dir.ts'
import type { CallerCounters } from '../../model/caller.ts'
import type { RejectedDestination } from '../../model/vip.ts'
import { type Backend, formatEndpoint, type Service, type ServiceKey } from '../../model/vip.ts'
import type {
  ApplyOutcome,
  BackendStats,
  Dataplane,
  DataplaneOperation,
  KernelDrift,
  ObservedServices,
  ServiceBackend,
  ServiceStats,
  UnsupportedVipOption,
} from './dataplane.ts'
import { needsNftables } from './dataplane.ts'
import type { EbpfDataplane, NftTableState } from './ebpf/ebpf.ts'

/** The nftables dataplane behind the socket hooks. */
export interface NftablesPart {
  readonly dataplane: Dataplane
  /** Removes the table and its routes, unless a connection needs them. Returns true if it did. */
  sweep(services: Iterable<Service>): Promise<boolean>
}

/** The operations in the host's network namespace that determine whether the table exists. */
export interface AcceleratedHostApi {
  /** True if any link forwards IPv4 or IPv6 packets. */
  isForwarding(): Promise<boolean>
  /** Calls the listener when the result of `isForwarding` may have changed. */
  watchForwarding(listener: () => void): void
  /** True if the kernel has navstar's nftables table. */
  hasTable(): Promise<boolean>
  /** Opens the nftables dataplane, which creates nothing yet. @throws Error if it cannot work */
  openTable(): Promise<NftablesPart>
  /** Adds the open TCP connections to the backends of these services to conntrack. */
  trackOpenConnections(services: readonly Service[]): Promise<unknown>
  close(): void
}

export interface AcceleratedOptions {
  /** True if the hooks translate only in the host's network namespace. */
  readonly isHostOnly: boolean
  readonly log: Log
}

/** The table is kept for this long after the last socket that needed it. */
const COLLISION_RETENTION_MS = 3_600_000

/** Programs the same services into the socket hooks and, while it is needed, into nftables. */
export class AcceleratedDataplane implements Dataplane {
  readonly kind = 'ebpf'
  readonly programmed: ObservedServices = combineProgrammed(() => this.#parts())
  readonly #hooks: EbpfDataplane
  readonly #host: AcceleratedHostApi
  readonly #options: AcceleratedOptions
  /** Serializes all work on the table. */
  readonly #tableQueue = new SerialQueue()
  #table: NftablesPart | undefined
  /** Set while the table is needed but the kernel cannot provide it. */
  #tableProblem: NavstarError | undefined
  /** The parts whose last observation found defects that are not repaired yet. */
  readonly #defective = new Set<Dataplane>()
  /** True if the table is about to be created on a host whose hooks already serve connections. */
  #isTableLate = false
  #isForwarding = false
  #hasRecentCollision = false
  /** True if the maps were read, and no write to them has failed since. */
  #areMapsKnown = false
  /** True if a change of the host's links, routes or settings has requested the next observation. */
  #hasHostChanged = false
  #haveHookSettingsChanged = false
  #hasTableTraffic = false
  #isScanningConntrack = false
  #isClosed = false
  #onChange: ((change: KernelDrift) => void) | undefined
  #onTraffic: (() => void) | undefined

  constructor(hooks: EbpfDataplane, host: AcceleratedHostApi, options: AcceleratedOptions) {
    this.#hooks = hooks
    this.#host = host
    this.#options = options
  }

  get isScanningConntrack(): boolean {
    return this.#isScanningConntrack
  }

  problems(): readonly NavstarError[] {
    return this.#tableProblem && this.#isTableNeeded() ? [this.#tableProblem] : []
  }

  /**
   * Returns the options that the hooks ignore. If all containers or the service's retries depend on
   * the table, the options that the table ignores are included.
   */
  unsupported(service: Service): readonly UnsupportedVipOption[] {
    const parts = this.#options.isHostOnly || service.retry ? this.#parts() : [this.#hooks]
    const options = parts.flatMap((part) => part.unsupported(service))
    return [...new Map(options.map((option) => [option.name, option])).values()]
  }

  async statistics(): Promise<ServiceStats> {
    return mergeByService(await this.#inParts((part) => part.statistics()), sumByBackend)
  }

  /**
   * Returns a separate row for each path. The hooks count every outcome of a handshake, whereas
   * the table only reveals unanswered and refused ones, so the rows are judged by different rules.
   */
  async healthCounters(): Promise<ServiceStats> {
    this.#isScanningConntrack = this.#hasTableTraffic
    this.#hasTableTraffic = false
    return mergeByService(await this.#inParts((part) => part.healthCounters()), (rows) => rows)
  }

  async callers(nowMs: number): Promise<readonly CallerCounters[]> {
    return (await this.#inParts(async (part) => (await part.callers?.(nowMs)) ?? [])).flat()
  }

  async rejections(): Promise<readonly RejectedDestination[]> {
    return (await this.#inParts((part) => part.rejections())).flat()
  }

  async observe(): Promise<readonly string[]> {
    const hookDefects = await this.#observeHooks()
    return [...hookDefects, ...(await this.#tableQueue.run(() => this.#observeTable()))]
  }

  /** If the previous daemon used `nftables`, only the table has the services. */
  observedBackends(key: ServiceKey): readonly Backend[] {
    const part = this.#parts().find(({ programmed }) => programmed.has(key))
    return part?.observedBackends?.(key) ?? []
  }

  /** Writes to both parts concurrently. An operation fails if it fails in either part. */
  async apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    const wereMapsKnown = this.#areMapsKnown
    this.#areMapsKnown = false
    const writes = [
      this.#applyTo(this.#hooks, operations),
      this.#tableQueue.run(() => this.#applyToTable(operations)),
    ]
    // The next round must not start while one part is still being written.
    await Promise.allSettled(writes)
    const failed = (await Promise.all(writes)).flat().filter(({ error }) => error !== undefined)
    this.#areMapsKnown = wereMapsKnown && failed.length === 0
    if (operations.some((each) => each.kind === 'put' && needsNftables(each.service)))
      this.#requestTableIfNeeded()
    const failures = new Map(failed.map((outcome) => [outcome.operation, outcome]))
    return operations.map((operation) => failures.get(operation) ?? { operation })
  }

  async connectedBackends(backends: readonly ServiceBackend[]): Promise<readonly ServiceBackend[]> {
    const found = new Set((await this.#inParts((part) => part.connectedBackends(backends))).flat())
    return backends.filter((backend) => found.has(backend))
  }

  async openConnections(backends: readonly ServiceBackend[]): Promise<readonly number[]> {
    const counts = await this.#inParts((part) => part.openConnections(backends))
    return backends.map((_, index) => counts.reduce((sum, part) => sum + (part[index] ?? 0), 0))
  }

  async terminateConnections(backends: readonly ServiceBackend[]): Promise<void> {
    await this.#inParts((part) => part.terminateConnections(backends))
  }

  async terminateStaleFlows(services: readonly Service[]): Promise<void> {
    await this.#inParts((part) => part.terminateStaleFlows(services))
  }

  /** Checks the links of the hooks, and removes the table once it is no longer needed. */
  async poll(): Promise<boolean> {
    await this.#tableQueue.run(async () => {
      await this.#exchangeFallThroughState()
      await this.#attempt('remove unused kernel state', () => this.#cleanUp())
    })
    return this.#hooks.poll()
  }

  async audit(): Promise<boolean> {
    await this.#attempt('sweep failed connections', () => this.#hooks.deleteAbandonedConnections())
    if (!(await this.#hooks.audit())) {
      this.#areMapsKnown = false
      return false
    }
    return this.#tableQueue.run(() => this.#auditTable())
  }

  onChange(listener: (change: KernelDrift) => void): void {
    const isWatching = this.#onChange !== undefined
    this.#onChange = listener
    if (isWatching) return
    if (this.#table) this.#watchTable(this.#table)
    this.#hooks.onChange((change) => {
      this.#haveHookSettingsChanged = true
      this.#onChange?.(change)
    })
    this.#host.watchForwarding(() => this.#inBackground(() => this.#readForwarding()))
  }

  async onTraffic(listener: () => void): Promise<void> {
    this.#onTraffic = listener
    await this.#hooks.onTraffic(() => {
      // The hooks send the same signal when a socket needs the table.
      if (this.#table === undefined) this.#inBackground(() => this.#exchangeFallThroughState())
      listener()
    })
    await this.#tableQueue.run(async () => this.#table && this.#watchTableTraffic(this.#table))
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await this.#tableQueue.run(() => this.#inParts((part) => part.close()))
    this.#host.close()
  }

  #parts(): readonly Dataplane[] {
    return this.#table ? [this.#hooks, this.#table.dataplane] : [this.#hooks]
  }

  #inParts<T>(call: (part: Dataplane) => Promise<T>): Promise<T[]> {
    return Promise.all(this.#parts().map(call))
  }

  #isTableNeeded(): boolean {
    if (this.#isForwarding || this.#hasRecentCollision || this.#options.isHostOnly) return true
    return [...this.#hooks.programmed.objects()].some(needsNftables)
  }

  /**
   * Every new container changes the host's links, which concerns only the table. The maps are then
   * not dumped again, provided that the programs are still attached.
   */
  async #observeHooks(): Promise<readonly string[]> {
    const mayBeSkipped =
      this.#hasHostChanged && this.#areMapsKnown && !this.#haveHookSettingsChanged
    this.#hasHostChanged = false
    this.#haveHookSettingsChanged = false
    if (mayBeSkipped && !this.#defective.has(this.#hooks) && (await this.#hooks.poll())) return []
    this.#areMapsKnown = false
    const defects = await this.#observePart(this.#hooks)
    this.#areMapsKnown = true
    return defects
  }

  async #observePart(part: Dataplane): Promise<readonly string[]> {
    const defects = await part.observe()
    if (defects.length > 0) this.#defective.add(part)
    else this.#defective.delete(part)
    return defects
  }

  async #observeTable(): Promise<readonly string[]> {
    if (this.#table === undefined) await this.#openTableIfNeeded()
    return this.#table ? this.#observePart(this.#table.dataplane) : []
  }

  /** Opens the nftables dataplane if it is needed, or if its table is left from an earlier run. */
  async #openTableIfNeeded(): Promise<void> {
    this.#isForwarding = await this.#host.isForwarding()
    await this.#readCollisions()
    const hasTable = await this.#host.hasTable()
    if (!hasTable && !this.#isTableNeeded()) return
    let table: NftablesPart
    try {
      table = await this.#host.openTable()
    } catch (cause) {
      const attempt = 'serve VIPs with nftables behind the socket hooks'
      const error = new NavstarError('FORWARDED_TRAFFIC_NOT_BALANCED', { attempt, cause })
      if (!this.#tableProblem) this.#options.log.warn('only local sockets are balanced', { error })
      this.#tableProblem = error
      // The hooks must stop leaving sockets to the table. Without a listener, this is a dry run.
      if (this.#onChange) this.#inBackground(() => this.#exchangeFallThroughState())
      return
    }
    this.#table = table
    this.#tableProblem = undefined
    this.#isTableLate = !hasTable && [...this.#hooks.programmed.keys()].length > 0
    if (this.#onChange) this.#watchTable(table)
    await this.#watchTableTraffic(table)
  }

  #watchTable({ dataplane }: NftablesPart): void {
    dataplane.onChange((change) => this.#notify(change))
  }

  async #watchTableTraffic({ dataplane }: NftablesPart): Promise<void> {
    if (this.#onTraffic === undefined) return
    await dataplane.onTraffic?.(() => {
      this.#hasTableTraffic = true
      this.#onTraffic?.()
    })
  }

  #notify(change: KernelDrift): void {
    if (!change.isOwn) this.#hasHostChanged = true
    this.#onChange?.(change)
  }

  /** Applies the operations to one part. A repair is passed on only if that part has defects. */
  async #applyTo(
    part: Dataplane,
    operations: readonly DataplaneOperation[],
  ): Promise<readonly ApplyOutcome[]> {
    const isDefective = this.#defective.has(part)
    const outcomes = await part.apply(
      isDefective ? operations : operations.filter(({ kind }) => kind !== 'repair'),
    )
    if (outcomes.some(({ operation, error }) => operation.kind === 'repair' && !error))
      this.#defective.delete(part)
    return outcomes
  }

  async #applyToTable(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    const table = this.#table?.dataplane
    const puts = this.#isTableLate ? operations.filter((each) => each.kind === 'put') : []
    this.#isTableLate = false
    // Conntrack may not know the hooks' connections, and NAT could then reuse their 5-tuples.
    if (puts.length > 0) {
      await this.#attempt('add open connections to conntrack', () =>
        this.#host.trackOpenConnections(puts.map(({ service }) => service)),
      )
    }
    const outcomes = table ? await this.#applyTo(table, operations) : []
    // Conntrack keeps a flow untranslated if it started before the table existed.
    if (table && puts.length > 0) {
      await this.#attempt('delete untranslated flows', () =>
        table.terminateConnections(puts.map(({ key, service }) => ({ key, backend: service }))),
      )
    }
    if (operations.some(({ kind }) => kind === 'repair'))
      await this.#attempt('update the socket hooks', () => this.#exchangeFallThroughState())
    return outcomes
  }

  async #auditTable(): Promise<boolean> {
    // A saved ruleset may have brought a table back, which must not serve outdated backends.
    if (this.#table === undefined && !this.#tableProblem && (await this.#host.hasTable()))
      this.#notify({ subject: 'nftables table', isOwn: false })
    return this.#table?.dataplane.audit() ?? true
  }

  /** Removes a redundant table, once the hooks have all of its services. */
  async #cleanUp(): Promise<void> {
    if (this.#defective.size > 0 || this.#isClosed) return
    const [hooks, table] = [this.#hooks, this.#table]
    if (!table || this.#isTableNeeded()) return
    this.#isForwarding = await this.#host.isForwarding()
    if (this.#isForwarding || !hasAllServices(hooks, table.dataplane)) return
    if (!(await table.sweep(table.dataplane.programmed.objects()))) return
    this.#table = undefined
    await table.dataplane.close()
    await this.#exchangeFallThroughState()
    this.#options.log.info('removed the nftables table, because this host does not forward')
  }

  async #readForwarding(): Promise<void> {
    this.#isForwarding = await this.#host.isForwarding()
    this.#requestTableIfNeeded()
  }

  /** Returns the state of the table that the hooks currently assume. */
  async #readCollisions(): Promise<NftTableState> {
    const { table, collisionAgeMs } = await this.#hooks.readFallThroughState()
    this.#hasRecentCollision = collisionAgeMs < COLLISION_RETENTION_MS
    return table
  }

  /** Reads whether a socket needs the table, and informs the hooks whether the table serves. */
  async #exchangeFallThroughState(): Promise<void> {
    const assumed = await this.#readCollisions()
    this.#requestTableIfNeeded()
    // The state stays unchanged during a repair, so that flows do not change their path twice.
    if (this.#table && this.#defective.has(this.#table.dataplane)) return
    const absent = this.#tableProblem ? 'unavailable' : 'on request'
    const actual = this.#table ? 'serving' : absent
    if (actual !== assumed) await this.#hooks.writeTableState(actual)
  }

  #requestTableIfNeeded(): void {
    if (this.#table === undefined && !this.#tableProblem && this.#isTableNeeded())
      this.#notify({ subject: 'need for the nftables table', isOwn: false })
  }

  #inBackground(work: () => Promise<void>): void {
    void this.#tableQueue.run(async () => {
      if (!this.#isClosed) await this.#attempt('check whether nftables is needed', work)
    })
  }

  /** Runs work whose failure must not fail the programming of services. */
  async #attempt(attempt: string, work: () => Promise<unknown>): Promise<void> {
    await work().catch((error: unknown) =>
      this.#options.log.warn(`failed to ${attempt}`, { error }),
    )
  }
}

function hasAllServices(successor: Dataplane, predecessor: Dataplane): boolean {
  return [...predecessor.programmed.keys()].every((key) => successor.programmed.has(key))
}

/** A service is present if any part has it, and up to date if it is up to date in every part. */
function combineProgrammed(parts: () => readonly Dataplane[]): ObservedServices {
  const caches = () => parts().map(({ programmed }) => programmed)
  return {
    keys: () => new Set(caches().flatMap((cache) => [...cache.keys()])),
    objects: () => caches()[0]?.objects() ?? [],
    has: (key) => caches().some((cache) => cache.has(key)),
    isUpToDate: (key, service) => caches().every((cache) => cache.isUpToDate(key, service)),
    orphans: (coming) => caches().flatMap((cache) => cache.orphans(coming)),
  }
}

/** Merges the parts' counters. `combine` receives the rows of a service that both parts counted. */
function mergeByService(
  [first = new Map(), second]: readonly ServiceStats[],
  combine: (rows: readonly BackendStats[]) => readonly BackendStats[],
): ServiceStats {
  if (!second?.size) return first
  const merged = new Map(first)
  for (const [key, rows] of second) {
    const known = merged.get(key)
    merged.set(key, known ? combine([...known, ...rows]) : rows)
  }
  return merged
}

/** The counters that both parts have. All other counters exist in one part only. */
const SHARED_COUNTERS = ['connections', 'failures', 'pendingConnections'] as const

function sumByBackend(rows: readonly BackendStats[]): readonly BackendStats[] {
  const sums = new Map<string, BackendStats>()
  for (const row of rows) {
    const known = sums.get(formatEndpoint(row))
    const sum = { ...known, ...row }
    for (const counter of SHARED_COUNTERS) {
      if (known?.[counter] !== undefined) sum[counter] = known[counter] + (row[counter] ?? 0)
    }
    sums.set(formatEndpoint(row), sum)
  }
  return [...sums.values()]
}
