/**
 * Makes the services in one kernel dataplane (eBPF, nftables or IPVS) match the desired services.
 * The daemon's generic reconciliation loop calls this code to read, compare and write.
 *
 * Normally only the services that changed are compared. After the kernel's state has been reread,
 * all services are. A service that an earlier daemon left in the kernel is not removed until all
 * backends are known, so a restarting daemon does not interrupt traffic.
 */
import type { DaemonContext } from '../../base/context.ts'
import type { NavstarError } from '../../base/errors.ts'
import type { Reconcilable, Reconciler } from '../../base/reconciler.ts'
import type { Table } from '../../base/table.ts'
import { forEachYielding } from '../../base/time-slice.ts'
import type { Service, ServiceKey } from '../../model/vip.ts'
import { type Dataplane, type DataplaneOperation, isServiceChange } from '../dataplane/dataplane.ts'
import { diffServices } from '../dataplane/diff.ts'
import { ConnectionTerminator } from './connection-terminator.ts'

export interface SyncInputs {
  readonly dataplane: Omit<
    Dataplane,
    | 'kind'
    | 'unsupported'
    | 'statistics'
    | 'rejections'
    | 'healthCounters'
    | 'openConnections'
    | 'close'
  >
  readonly services: Table<ServiceKey, Service>
  /** Rereads this node's IP address, and returns true if it has changed. */
  readonly checkNodeIp?: () => boolean
  /**
   * Called with the keys of the services that are now programmed correctly in the kernel.
   * `isAllApplied` is true if every desired service has been applied.
   *
   * The callback is not called while a required BPF program, nftables chain or route is missing.
   */
  readonly onServed?: (keys: Iterable<ServiceKey>, isAllApplied: boolean) => void
}

/** Plans and applies the operations that make one dataplane match the desired services. */
export class ServiceSync implements Reconcilable<DataplaneOperation> {
  hasLostObjects = false
  readonly #dataplane: SyncInputs['dataplane']
  readonly #services: SyncInputs['services']
  readonly #checkNodeIp: SyncInputs['checkNodeIp']
  readonly #onServed: SyncInputs['onServed']
  readonly #terminator: ConnectionTerminator
  #defects: readonly string[] = []
  /**
   * The services that must be compared with the kernel's state in the next reconciliation. If
   * undefined, all services are compared.
   */
  #dirty: Set<ServiceKey> | undefined
  /**
   * True if the list of desired services was fully loaded at the time of the last reconciliation.
   * When the list first becomes fully loaded, all services are compared with the kernel, so that
   * stale ones are removed.
   */
  #wasComplete = false
  /** The keys of services that needed no change in the kernel in the last reconciliation. */
  #upToDate: readonly ServiceKey[] = []
  /** The services that the current reconciliation is about to change in the kernel. */
  #pending: ReadonlySet<ServiceKey> = new Set()
  /** The services that have changed and are not yet confirmed as programmed in the kernel. */
  readonly #unreported = new Set<ServiceKey>()
  /**
   * The services that were explicitly removed while the list of desired services was still loading.
   * During loading, only these may be deleted from the kernel. Any other missing service may simply
   * not have been loaded yet.
   */
  readonly #withdrawn = new Set<ServiceKey>()
  readonly #failed = new Map<ServiceKey, NavstarError>()

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log'>,
    { dataplane, services, checkNodeIp, onServed }: SyncInputs,
  ) {
    this.#dataplane = dataplane
    this.#services = services
    this.#checkNodeIp = checkNodeIp
    this.#onServed = onServed
    this.#terminator = new ConnectionTerminator(ctx, dataplane)
  }

  /** The services that the kernel rejected in the last reconciliation, with their errors. */
  get failed(): ReadonlyMap<ServiceKey, NavstarError> {
    return this.#failed
  }

  /** True if the service is programmed exactly as desired. */
  isServed(key: ServiceKey): boolean {
    const service = this.#services.snapshot.rows.get(key)
    const isProgrammed =
      service !== undefined && this.#dataplane.programmed.isUpToDate(key, service)
    return isProgrammed && !this.#pending.has(key) && !this.#failed.has(key)
  }

  /**
   * Wakes the reconciler when the services or the kernel change. Returns an unsubscribe function.
   */
  subscribe(reconciler: Reconciler<DataplaneOperation>): () => void {
    this.#dataplane.onChange(({ subject, isOwn }) => {
      if (isOwn) reconciler.invalidate(subject)
      else reconciler.refresh()
    })
    return this.#services.onChange(({ keys, snapshot }) => {
      if (snapshot.isComplete) this.#withdrawn.clear()
      for (const key of keys) {
        if (!snapshot.isComplete && !snapshot.rows.has(key)) this.#withdrawn.add(key)
        this.#dirty?.add(key)
        this.#unreported.add(key)
      }
      reconciler.wake()
    })
  }

  async observe(): Promise<void> {
    const before = [...this.#dataplane.programmed.keys()]
    this.#defects = await this.#dataplane.observe()
    const { programmed } = this.#dataplane
    this.hasLostObjects = before.some((key) => !programmed.has(key) && !this.#failed.has(key))
    this.#dirty = undefined
  }

  plan(): readonly DataplaneOperation[] {
    const { rows, isComplete } = this.#services.snapshot
    // Once the desired services are fully loaded, compare all of them with the kernel, so that
    // stale services are removed.
    const keys = isComplete && !this.#wasComplete ? undefined : this.#dirty
    const operations = diffServices({
      desired: rows,
      programmed: this.#dataplane.programmed,
      defects: this.#defects,
      keys,
      mayPrune: isComplete,
      withdrawn: this.#withdrawn,
    })
    const pending = new Set(operations.filter(isServiceChange).map(({ key }) => key))
    const compared = new Set([...this.#unreported, ...(keys === undefined ? rows.keys() : [])])
    this.#pending = pending
    this.#upToDate = [...compared].filter((key) => !pending.has(key))
    for (const key of this.#failed.keys()) if (!pending.has(key)) this.#failed.delete(key)
    this.#dirty = new Set()
    this.#wasComplete = isComplete
    for (const key of this.#upToDate) this.#markProgrammed(key)
    this.#report(this.#upToDate)
    return operations
  }

  apply(operations: readonly DataplaneOperation[]): Promise<readonly NavstarError[]> {
    return this.#terminator.pauseDuring(() => this.#apply(operations))
  }

  async #apply(operations: readonly DataplaneOperation[]): Promise<readonly NavstarError[]> {
    const errors: NavstarError[] = []
    const served = [...this.#upToDate]
    for (const { operation, error } of await this.#dataplane.apply(operations)) {
      if (error !== undefined) {
        errors.push(error)
        if ('key' in operation) this.#failed.set(operation.key, error)
      } else if (operation.kind === 'repair') this.#defects = []
      else if ('key' in operation) {
        this.#failed.delete(operation.key)
        served.push(operation.key)
      }
    }
    this.#pending = new Set()
    await forEachYielding(served, (key) => this.#markProgrammed(key))
    this.#report(served)
    return errors
  }

  get isPollConcurrent(): boolean {
    return this.#dataplane.isPollConcurrent === true
  }

  async poll(): Promise<boolean> {
    return (await this.#dataplane.poll?.()) !== false || this.#hasNewNodeIp()
  }

  async audit(): Promise<boolean> {
    return (await this.#dataplane.audit()) || this.#hasNewNodeIp()
  }

  /** The routes to VIPs then contain the old address, which is not the work of another program. */
  #hasNewNodeIp(): boolean {
    return this.#checkNodeIp?.() === true
  }

  /**
   * Stops terminating connections: terminations that are almost due run immediately, and the rest
   * are cancelled. The load-balanced services stay in the kernel and keep working.
   */
  close(): Promise<void> {
    return this.#terminator.close()
  }

  #markProgrammed(key: ServiceKey): void {
    if (this.#defects.length > 0) return
    const { rows } = this.#services.snapshot
    this.#unreported.delete(key)
    // After a daemon restart, the kernel can hold a service whose backends this daemon has not
    // loaded yet. Do not treat that service as deleted, which would terminate its connections.
    const awaitsPruning = !rows.has(key) && this.#dataplane.programmed.has(key)
    if (!awaitsPruning) this.#terminator.onProgrammed(key, rows.get(key))
  }

  #report(keys: readonly ServiceKey[]): void {
    if (this.#defects.length === 0)
      this.#onServed?.(keys, this.#wasComplete && this.#pending.size === 0)
  }
}
