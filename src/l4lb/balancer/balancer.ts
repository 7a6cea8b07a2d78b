/**
 * Turns backend records into services in the kernel, and publishes the DNS names of those services.
 *
 * `DesiredState` groups the records into services, `WeightCalculator` adjusts
 * their weights for health, locality and slow start, and a reconciler programs the result into the
 * dataplane. A DNS name is published only after its service is programmed, and it outlives the
 * service for as long as the VIP's address is claimed. The names of a Compose project do not wait: with
 * `depends_on`, a program such as nginx starts right after its upstream, and exits if it cannot resolve it.
 */

import { pollUntil, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import {
  createReconciler,
  type Reconciler,
  type ReconcilerSettings,
  type ReconcileStatus,
} from '../../base/reconciler.ts'
import { Table, type TableSnapshot } from '../../base/table.ts'
import { kernelHasIpv6 } from '../../kernel/procfs.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import type { VipDnsName } from '../../model/dns-name.ts'
import type { Alias } from '../../model/ingress.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { LocalityZone, NodeId } from '../../model/node.ts'
import { formatEndpoint, type Service, type ServiceKey, serviceKeyOf } from '../../model/vip.ts'
import { type BackendChanges, toBackendRecordChanges } from '../backends/registry.ts'
import type { L4lbOptions } from '../config.ts'
import type { Dataplane, DataplaneOperation } from '../dataplane/dataplane.ts'
import type { FailureReports } from '../health/failure-reports.ts'
import { HealthMonitor } from '../health/monitor.ts'
import type { Ejection } from '../health/outlier-detector.ts'
import { type L4lbMetrics, l4lbMetrics } from '../metrics.ts'
import type { AddressPolicy } from '../vips/address-policy.ts'
import type { VipQuarantine } from '../vips/address-quarantine.ts'
import type { VipAllocator } from '../vips/allocator.ts'
import type { VipNameOwners } from '../vips/name-owners.ts'
import { ServiceAliases } from './aliases.ts'
import { DesiredState, type ServiceChanges, type UpdateOptions } from './desired-state.ts'
import type { InheritedServices } from './inherited-services.ts'
import { RetryWindows } from './retry-windows.ts'
import { ServiceSync } from './sync.ts'
import { type BackendStatus, listBackendStatuses, WeightCalculator } from './weights.ts'

type BalancerContext = Pick<
  DaemonContext,
  'clock' | 'random' | 'log' | 'health' | 'registry' | 'scope'
>
type BalancerOptions = Pick<L4lbOptions, 'addressDrainMs' | 'zone'>

export interface BalancerInputs {
  readonly dataplane: Dataplane
  readonly allocator: VipAllocator
  readonly policy: AddressPolicy
  /** The backend records of all nodes. */
  readonly records: Table<BackendRecordKey, BackendRecord>
  /**
   * Returns configuration errors that other parts of the load balancer found, such as invalid task
   * labels. They are used only to compute a Prometheus gauge.
   */
  readonly problems: () => readonly NavstarError[]
  /** Returns this node's IP address, or undefined while it is not yet known. */
  readonly nodeIp: () => Ip | undefined
  /**
   * Called with a peer's node id when one of that peer's backends fails health checks. Such a
   * failure may mean that the whole peer is down.
   */
  readonly onRemoteFailure?: (node: NodeId) => void
  readonly failureReports?: Pick<FailureReports, 'reportedByPeers' | 'publish' | 'onChange'>
  readonly quarantine?: VipQuarantine
  /** The published ports of this host. The services are incomplete until this table is complete. */
  readonly aliases?: Table<ServiceKey, Alias>
  /** Returns the Compose projects, as DNS labels. */
  readonly listProjects?: (() => ReadonlySet<string>) | undefined
  readonly nameOwners?: Pick<VipNameOwners, 'labelTimesOf' | 'onChange'>
  readonly startup?: {
    /** The services that an earlier daemon left in the kernel. */
    readonly inherited: InheritedServices
    /** Resolves once the first attempt to join the cluster has ended. */
    readonly whenJoinSettled: Promise<void> | undefined
    readonly areLocalTasksKnown: () => boolean
    /** Subscribes to changes of the local tasks. Returns a function that unsubscribes. */
    readonly onLocalChange?: (listener: () => void) => () => void
  }
}

/** A service as it should be in the kernel, and whether programming it succeeded. */
export interface SyncStatus {
  readonly service: Service
  readonly isServed: boolean
  readonly error?: NavstarError
}

const MAX_BACKOFF_MS = 30_000
/** The minimum interval between two weight increases during slow start. */
const MIN_SLOW_START_STEP_MS = 250

/** Runs a balancer until the scope closes. */
export function startBalancer(
  ctx: BalancerContext,
  options: BalancerOptions,
  dependencies: BalancerInputs,
): Balancer {
  const balancer = ctx.scope.own(new Balancer(ctx, options, dependencies))
  ctx.scope.run((signal) => balancer.run(signal))
  return balancer
}

/**
 * Keeps the kernel's dataplane in sync with the backend records. Services stay programmed in the
 * kernel after the balancer is closed.
 */
export class Balancer {
  readonly dataplane: Dataplane
  /** The services to program into the kernel, with their final backend weights. */
  readonly services: Table<ServiceKey, Service> = new Table()
  readonly #clock: DaemonContext['clock']
  readonly #zone: LocalityZone | undefined
  readonly #hasIpv6 = kernelHasIpv6()
  readonly #records: BalancerInputs['records']
  readonly #readNodeIp: BalancerInputs['nodeIp']
  readonly #namePublisher: VipNames
  readonly #aliasTable: BalancerInputs['aliases']
  readonly #aliases = new ServiceAliases()
  readonly #retries = new RetryWindows()
  readonly #desired: DesiredState
  readonly #sync: ServiceSync
  readonly #reconciler: Reconciler<DataplaneOperation>
  readonly #unsubscribers: readonly (() => void)[]
  readonly #timer = new Wakeup()
  readonly #weights = new WeightCalculator()
  readonly #health: HealthMonitor
  readonly #startup: BalancerInputs['startup']
  #isJoinSettled = false
  #nodeIp: Ip | undefined

  constructor(ctx: BalancerContext, options: BalancerOptions, dependencies: BalancerInputs) {
    const { dataplane, allocator, policy, records, failureReports, onRemoteFailure } = dependencies
    const { clock, health } = ctx
    const { services } = this
    const log = ctx.log.child('l4lb')
    const metrics = l4lbMetrics(ctx.registry)
    this.#clock = clock
    this.#zone = options.zone
    this.#records = records
    this.#aliasTable = dependencies.aliases
    this.#readNodeIp = dependencies.nodeIp
    this.dataplane = dataplane
    this.#desired = new DesiredState(
      allocator,
      policy,
      options.addressDrainMs,
      dependencies.quarantine,
    )
    this.#desired.nameOwners = dependencies.nameOwners
    this.#namePublisher = new VipNames(this.#desired.idleAddresses)
    allocator.onReleased = (moved) => this.#applyChanges([], { moved })
    this.#startup = dependencies.startup
    this.#sync = new ServiceSync(
      { clock, log },
      {
        dataplane,
        services,
        onServed: (keys, isAllApplied) => {
          const isComplete = isAllApplied || this.names.snapshot.isComplete
          this.#namePublisher.publish(keys, { rows: services.snapshot.rows, isComplete })
        },
        checkNodeIp: () => this.#checkNodeIp(),
      },
    )
    this.#reconciler = createReconciler(
      { ...ctx, log },
      this.#sync,
      reconcilerSettings(log, metrics),
    )
    this.#health = new HealthMonitor(
      { clock, log, health },
      {
        dataplane,
        records,
        failureReports,
        onRemoteFailure,
        onChange: (ejected) => this.#publish(this.#weights.setFailing(ejected, clock.nowMs())),
      },
    )
    this.#unsubscribers = [
      this.#sync.subscribe(this.#reconciler),
      services.onChange(({ keys }) =>
        this.#publishProjectNames(keys, dependencies.listProjects?.()),
      ),
      records.onChange((change) => this.#applyChanges(toBackendRecordChanges(change))),
      allocator.onMoved(
        (names, cause) => cause === 'claims' && this.#applyChanges([], { moved: names }),
      ),
      dependencies.nameOwners?.onChange((names) => {
        const moved = [...names].filter((name) => this.#desired.isContested(name))
        if (moved.length > 0) this.#applyChanges([], { moved })
      }) ?? (() => undefined),
      this.#startup?.onLocalChange?.(() => this.#onLocalChange()) ?? (() => undefined),
      this.#aliasTable?.onChange(() => this.#applyChanges([])) ?? (() => undefined),
      policy.onChange((isPolicyChanged) => this.#applyChanges([], { isPolicyChanged })),
      policy.onRangeConflictChange(() => this.#applyChanges([], { isEverythingStale: true })),
    ]
    const all = [...records.snapshot.rows.values()].map((record) => [record, true] as const)
    this.#applyChanges(all, { moved: allocator.listReleased() })
    metrics.dataplane.set({ dataplane: dataplane.kind }, 1)
    metrics.watch({
      services: () => services.snapshot.rows.values(),
      problems: () => [...dependencies.problems(), ...this.problems()],
      retries: () => this.#readRetries(),
      traffic: {
        clock,
        statistics: () => dataplane.statistics(),
        nameOf: (key) => services.snapshot.rows.get(key)?.name,
      },
    })
  }

  /** The DNS names of the VIPs that are programmed in the kernel, with their addresses. */
  get names(): Table<string, VipDnsName> {
    return this.#namePublisher.names
  }

  /**
   * The backends that this node has stopped using because connections to them fail, with keys such
   * as `tcp/10.0.0.1:8080`. `isCutOff` is true if most backends fail, which suggests a local fault.
   */
  get health(): {
    readonly ejected: ReadonlyMap<string, Ejection>
    readonly isCutOff: boolean
    hasFailed(backend: string): boolean
  } {
    return this.#health.detector
  }

  /**
   * True once the load balancer has finished starting. Normally it then has the services of the
   * whole cluster. If all peers are down, it is enough that the attempt to join has ended and the
   * local tasks are known. The node then serves those tasks and the services from before its
   * restart.
   */
  get hasStarted(): boolean {
    const areLocalTasksKnown = this.#startup?.areLocalTasksKnown() === true
    return this.#records.snapshot.isComplete || (this.#isJoinSettled && areLocalTasksKnown)
  }

  async run(signal: AbortSignal): Promise<void> {
    void this.#startup?.whenJoinSettled?.then(() => {
      this.#isJoinSettled = true
      this.#timer.wake()
    })
    await Promise.all([
      this.#reconciler.run(signal),
      this.#health.run(signal),
      this.#runTimers(signal),
      this.#watchNodeIp(signal),
    ])
  }

  /** Returns an error for each VIP that cannot be served as specified in its task labels. */
  problems(): readonly NavstarError[] {
    const unserved = this.dataplane.problems?.() ?? []
    return [...unserved, ...this.#desired.problems, ...this.#unsupportedOptions()]
  }

  /** Describes each service that the kernel has rejected, with its name. */
  describeRejectedServices(): readonly string[] {
    return [...this.#sync.failed].map(([key, { message }]) => {
      const { name = key } = this.services.snapshot.rows.get(key) ?? {}
      return `${name}: ${message}`
    })
  }

  /** Sets the listener that is called several times per second while clients use VIPs. */
  onActivity(listener: () => void): void {
    this.#health.onActivity = listener
  }

  status(): ReconcileStatus {
    return this.#reconciler.status
  }

  /** Waits until the reconciler has applied the desired services to the kernel. */
  applied(): Promise<void> {
    return this.#reconciler.waitUntilApplied()
  }

  /** Like {@link applied}, but leaves a failure to the health registry. */
  waitForRound(): Promise<void> {
    return this.#reconciler.waitForRound()
  }

  /** Returns a service's status, or undefined if no backend record belongs to the service. */
  statusOf(key: ServiceKey): SyncStatus | undefined {
    const service = this.services.snapshot.rows.get(key)
    if (service === undefined) return undefined
    const error = this.#sync.failed.get(key)
    const isServed = this.#sync.isServed(key)
    return error === undefined ? { service, isServed } : { service, isServed, error }
  }

  /** Returns the state of each backend of a service, or an empty list for an unknown service. */
  backendsOf(key: ServiceKey): readonly BackendStatus[] {
    const weighted = this.#weights.get(key)
    return weighted === undefined ? [] : listBackendStatuses(weighted, this.#health.detector)
  }

  async close(): Promise<void> {
    for (const stop of this.#unsubscribers) stop()
    await this.#sync.close()
    await this.dataplane.close()
  }

  #publishProjectNames(keys: Iterable<ServiceKey>, projects?: ReadonlySet<string>): void {
    if (!projects?.size) return
    const { rows } = this.services.snapshot
    const own = [...keys].filter((key) =>
      projects.has(rows.get(key)?.name?.split('.').at(-1) ?? ''),
    )
    this.#namePublisher.publish(own, { rows, isComplete: this.names.snapshot.isComplete })
  }

  /** Removes inherited backends of ended local tasks, even if no backend record has changed. */
  #onLocalChange(): void {
    if (!this.#records.snapshot.isComplete) this.#timer.wake()
  }

  #applyChanges(changes: BackendChanges, inputs: Omit<UpdateOptions, 'nodeIp'> = {}): void {
    this.#update(changes, inputs)
    if (this.#nextTimerInMs() < Number.POSITIVE_INFINITY) this.#timer.wake()
  }

  #publish(weighted: ServiceChanges, isComplete?: boolean): void {
    const aliases = this.#aliasTable?.snapshot
    const all = this.#aliases.update(weighted, aliases?.rows)
    const changes = this.#retries.update(all, this.#clock.nowMs(), this.hasStarted)
    this.services.update(changes, isComplete && aliases?.isComplete !== false)
  }

  #update(changes: BackendChanges, inputs: Omit<UpdateOptions, 'nodeIp'>): void {
    const { isComplete } = this.#records.snapshot
    const nodeIp = this.#readNodeIp()
    // The kernel routes to VIPs contain this node's IP, so they must be checked when it changes.
    if (nodeIp !== this.#nodeIp) this.#reconciler.refresh()
    this.#nodeIp = nodeIp
    const nowMs = this.#clock.nowMs()
    const moment = { nodeIp, zone: this.#zone, hasIpv6: this.#hasIpv6, nowMs, isComplete }
    const desired = this.#desired.update(changes, { ...inputs, ...moment })
    const merged = this.#startup?.inherited.merge(desired, {
      isSettled: this.#isJoinSettled,
      isComplete,
      areLocalTasksKnown: this.#startup.areLocalTasksKnown(),
    })
    this.#publish(this.#weights.update(merged ?? desired, nowMs), isComplete)
    if (isComplete) this.#weights.finishInitialSync()
  }

  async #readRetries() {
    // A scrape must not fail. The monitor reports the same read as `COUNTER_READ_FAILED`.
    const all = await this.dataplane.rejections().catch(() => [])
    const { rows } = this.services.snapshot
    return all.flatMap((each) =>
      each.cause === 'retry' ? { ...each, name: rows.get(serviceKeyOf(each))?.name ?? '' } : [],
    )
  }

  #unsupportedOptions(): readonly NavstarError[] {
    const { dataplane } = this
    return [...this.services.snapshot.rows.values()].flatMap((service) => {
      if (service.options === undefined || service.aliasOf) return []
      return dataplane.unsupported(service).map(({ name, reason }) => {
        const attempt = `give ${service.name ?? formatEndpoint(service)} ${name}=${service.options?.[name]}`
        const cause = `dataplane ${dataplane.kind}: ${reason}`
        return new NavstarError('VIP_OPTION_UNSUPPORTED', { attempt, cause })
      })
    })
  }

  /**
   * Checks whether this node's IP address has changed. If so, recomputes the load-balanced services
   * and returns true.
   */
  #checkNodeIp(): boolean {
    const hasChanged = this.#readNodeIp() !== this.#nodeIp
    if (hasChanged) this.#applyChanges([])
    return hasChanged
  }

  /** Polls this node's address once a second until the signal aborts. */
  async #watchNodeIp(signal: AbortSignal): Promise<void> {
    const ticks = { clock: this.#clock, periodMs: 1000, signal }
    try {
      for (;;) await pollUntil(() => this.#checkNodeIp(), ticks)
    } catch (error) {
      if (!signal.aborted) throw error
    }
  }

  /**
   * Returns the time until the balancer must next recompute its services. That is when a named
   * VIP's old address stops being served, when connects stop waiting, or when a new backend's weight is raised.
   */
  #nextTimerInMs(): number {
    const dueMs = Math.min(this.#desired.nextDueMs, this.#retries.nextDueMs)
    return Math.min(
      dueMs - this.#clock.nowMs(),
      Math.max(this.#weights.tickMs, MIN_SLOW_START_STEP_MS),
    )
  }

  /**
   * Runs the balancer's timers until the signal aborts. One stops serving a named VIP's old address
   * some time after an address change. The other gradually raises the weights of new backends.
   */
  async #runTimers(signal: AbortSignal): Promise<void> {
    const clock = this.#clock
    try {
      for (;;) {
        const timeoutMs = this.#nextTimerInMs()
        const limit = timeoutMs < Number.POSITIVE_INFINITY && { limit: { clock, timeoutMs } }
        await this.#timer.wait({ signal, ...limit })
        this.#update([], {})
        this.#publish(this.#weights.tick(clock.nowMs()))
      }
    } catch (error) {
      if (!signal.aborted) throw error
    }
  }
}

/**
 * Returns the settings of the loop that programs services into the kernel: its timing, its log
 * messages and the callbacks that update its metrics.
 */
function reconcilerSettings(
  log: Log,
  metrics: L4lbMetrics,
): ReconcilerSettings<DataplaneOperation> {
  return {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'DATAPLANE_SYNC_FAILED',
    driftMessage: 'dataplane was changed by another program',
    metrics,
    onApplied: (operations, durationMs) => {
      metrics.applyDuration.observe(durationMs / 1000)
      for (const operation of operations) {
        if (operation.kind !== 'repair') continue
        // Every new container link needs such a repair. A change by another program is logged as drift.
        log.debug('repairing the dataplane', { defects: operation.defects })
      }
      log.debug('applied a plan', { operations: operations.length, durationMs })
    },
  }
}

/**
 * Maintains the DNS names of VIPs. A name is listed once its service is programmed in the kernel.
 */
export class VipNames {
  readonly names: Table<string, VipDnsName> = new Table()
  readonly #services = new Map<ServiceKey, Service>()
  /** Maps each VIP's DNS name to the keys of its services, usually only one or two. */
  readonly #byName = new Map<string, readonly ServiceKey[]>()
  readonly #idle: Table<string, readonly Ip[]>

  /** @param idle the addresses to which a name leads while it has no service */
  constructor(idle: Table<string, readonly Ip[]> = new Table()) {
    this.#idle = idle
    idle.onChange(({ keys }) =>
      this.names.update([...keys].map((name) => [name, this.#buildRecord(name)])),
    )
  }

  /**
   * Updates the VIPs' DNS names after the services in `keys` were added to or removed from the
   * kernel. `isComplete` says that all services are known, so DNS may answer NXDOMAIN for other
   * names.
   */
  publish(
    keys: Iterable<ServiceKey>,
    { rows, isComplete }: Pick<TableSnapshot<ServiceKey, Service>, 'rows' | 'isComplete'>,
  ): void {
    const names = new Map<string, VipDnsName | undefined>()
    for (const key of keys) {
      const [before, row] = [this.#services.get(key), rows.get(key)]
      const after = row?.isQuarantined ? undefined : row
      if (after === undefined) this.#services.delete(key)
      else this.#services.set(key, after)
      if (before?.name === after?.name && before?.isPrevious === after?.isPrevious) continue
      if (before?.name !== undefined) {
        this.#byName.set(
          before.name,
          this.#keysOf(before.name).filter((each) => each !== key),
        )
      }
      if (after?.name !== undefined)
        this.#byName.set(after.name, this.#keysOf(after.name).concat(key))
      for (const name of [before?.name, after?.name]) if (name) names.set(name, undefined)
    }
    for (const name of names.keys()) names.set(name, this.#buildRecord(name))
    this.names.update(names, isComplete)
  }

  #keysOf(name: string): readonly ServiceKey[] {
    return this.#byName.get(name) ?? []
  }

  #buildRecord(name: string): VipDnsName | undefined {
    const services = this.#keysOf(name).flatMap((key) => this.#services.get(key) ?? [])
    const addresses = [...selectAddresses(services, 4), ...selectAddresses(services, 6)]
    if (addresses.length > 0) return { name, addresses }
    this.#byName.delete(name)
    const idle = this.#idle.snapshot.rows.get(name)
    return idle && { name, addresses: idle, isIdle: true }
  }
}

/**
 * Selects the IPv4 or IPv6 addresses to publish in DNS for a named VIP. If the VIP has moved to a
 * new address, its old address is selected until the new one is programmed in the kernel.
 */
function selectAddresses(services: readonly Service[], family: number): readonly Ip[] {
  const inFamily = services.filter(({ address }) => familyOf(address) === family)
  const current = inFamily.filter(({ isPrevious }) => isPrevious !== true)
  const served = current.length > 0 ? current : inFamily
  return [...new Set(served.map(({ address }) => address))].sort()
}
