/**
 * The IPVS dataplane, which balances with the kernel's built-in load balancer in NAT mode.
 *
 * IPVS has no change notifications, so every audit dumps all services. The audit also deletes
 * removed services and backends once their last connection has closed. `host-setup.ts` maintains
 * the routes, sysctls and nftables rules that the services depend on.
 */

import { systemClock } from '../../../base/clock.ts'
import { KernelOrDnsTableCache } from '../../../base/entry-cache.ts'
import { type NavstarError, toNavstarError } from '../../../base/errors.ts'
import { SequentialAsyncTaskQueue } from '../../../base/state-dir.ts'
import { forEachInTimeSlices } from '../../../base/time-slice.ts'
import type { IpvsApi, IpvsOperation } from '../../../kernel/ipvs.ts'
import { readNftRejections } from '../../../kernel/nftables-rejections.ts'
import { toKernelError } from '../../../kernel/operation.ts'
import { type Cidr, cidrContains, formatCidr } from '../../../model/cidr.ts'
import type { Ip } from '../../../model/ip.ts'
import type { RejectedDestination } from '../../../model/vip.ts'
import {
  type Backend,
  parseServiceKey,
  type Service,
  type ServiceKey,
  type VipOptions,
} from '../../../model/vip.ts'
import {
  addUnansweredConnectionCounts,
  deleteStaleFlows,
  UnansweredConnectionReader,
} from '../conntrack.ts'
import {
  type BackendStatistics,
  type BackendStatisticsByService,
  type Dataplane,
  type DataplaneOperation,
  type DataplaneOperationOutcome,
  type ExternalKernelChange,
  isPutOrRemoveServiceOperation,
  type PutOrRemoveServiceOperation,
  type ServiceKeyAndBackend,
  type UnsupportedVipOption,
} from '../dataplane.ts'
import { listClaimedVipPrefixes, onVipRangeUseChange } from '../return-path.ts'
import { findUnsupportedOptions } from '../unsupported-options.ts'
import {
  applyIpvsDeletions,
  countConnectionsPerBackend,
  IPVS_CONNECTION_EXPIRY_WAIT_MS,
  planDestinationDeletion,
  planReaddingIpvsDestination,
  planStaleDestinationDeletions,
} from './connections.ts'
import {
  decodeBackendsFromIpvsRows,
  IpvsServiceCache,
  type IpvsServiceChangePlan,
  ipvsDumpToRowsForDiffing,
  isAlreadyDeletedError,
  listOwnIpvsServices,
  planDrainedIpvsObjectDeletions,
  planServiceRemoval,
  planServiceUpdate,
  serviceToIpvsRowsForDiffing,
} from './entries.ts'
import {
  type IpvsDataplaneOptions,
  IpvsHostConfigurator,
  type IpvsHostRepairPlan,
  type IpvsKernelApi,
} from './host-setup.ts'
import { IPVS_NFT_TABLE_NAME } from './nft-rules.ts'
import { IPVS_ALGORITHMS } from './service.ts'
import { ConnectionRefusalDetector, toBackendStatistics } from './statistics.ts'

/** Balances VIP traffic with IPVS. Each VIP, port and protocol becomes one IPVS virtual service. */
export class IpvsDataplane implements Dataplane {
  readonly kind = 'ipvs'
  readonly isAuditConcurrent = true
  readonly #kernel: IpvsKernelApi
  readonly #options: IpvsDataplaneOptions
  readonly programmed: KernelOrDnsTableCache<ServiceKey, Service> = new KernelOrDnsTableCache(
    serviceToIpvsRowsForDiffing,
  )
  readonly #serial = new SequentialAsyncTaskQueue()
  /** Ensures that only one full dump of the IPVS services runs at a time. */
  readonly #dumps = new SequentialAsyncTaskQueue()
  readonly #hostSetup: IpvsHostConfigurator
  readonly #pending: UnansweredConnectionReader
  readonly #refusals = new ConnectionRefusalDetector()
  readonly #cache = new IpvsServiceCache()
  /**
   * The IPVS services that another program deleted, with their former position in the kernel's
   * list. The position determines the fastest order in which to recreate them.
   */
  #deletedExternally: ReadonlyMap<ServiceKey, number> = new Map()
  /**
   * Maps each VIP to true if it lies outside the configured VIP ranges, and therefore needs its own
   * route. The result is cached because the periodic check of the host's routes needs it for every
   * VIP.
   */
  readonly #literals = new Map<Ip, boolean>()
  #claimed: readonly Cidr[]
  readonly #subscriptions: (() => void)[] = []

  constructor(kernel: IpvsKernelApi, options: IpvsDataplaneOptions) {
    this.#kernel = kernel
    this.#options = options
    this.#hostSetup = new IpvsHostConfigurator(kernel, options)
    this.#claimed = listClaimedVipPrefixes(options)
    this.#onRangesChange(() => {
      this.#claimed = listClaimedVipPrefixes(options)
      this.#literals.clear()
    })
    this.#pending = new UnansweredConnectionReader(kernel.conntrack)
  }

  unsupported({ options }: Service): readonly UnsupportedVipOption[] {
    return unsupportedByIpvs(options)
  }

  async statistics(): Promise<BackendStatisticsByService> {
    return this.#withPending(toBackendStatistics(await this.#kernel.ipvs.observe()))
  }

  rejections(): Promise<readonly RejectedDestination[]> {
    return readNftRejections(this.#kernel.nftables, IPVS_NFT_TABLE_NAME, 'no-backend')
  }

  async healthCounters(): Promise<BackendStatisticsByService> {
    const observed = await this.#kernel.ipvs.observe()
    return this.#refusals.mark(await this.#withPending(toBackendStatistics(observed)), observed)
  }

  async #withPending(counted: BackendStatisticsByService): Promise<BackendStatisticsByService> {
    // IPVS updates its totals only every 2 s, which is too late where another backend could take over.
    const isUnused = ([first, second]: readonly BackendStatistics[]) =>
      !second && !first?.connections
    if ([...counted.values()].every(isUnused)) return counted
    // Ignore a failed conntrack dump, which some kernels do not support, and report the IPVS
    // counters.
    const pending = await this.#pending.read().catch(() => undefined)
    const rows = [...counted].map(([key, backends]) => {
      return [key, addUnansweredConnectionCounts(backends, pending?.get(key))] as const
    })
    return new Map(rows)
  }

  observe(): Promise<readonly string[]> {
    return this.#dumps.run(() => this.#serial.run(() => this.#observe()))
  }

  observedBackends(key: ServiceKey): readonly Backend[] {
    return decodeBackendsFromIpvsRows(key, this.programmed.observedRows(key))
  }

  async #observe(): Promise<readonly string[]> {
    const before = [...this.#cache.keys]
    this.#cache.beginDump()
    const observed = this.#cache.read(await listOwnIpvsServices(this.#kernel.ipvs))
    const lost = before.filter((key) => !this.#cache.keys.has(key))
    this.#deletedExternally = new Map(lost.map((key, at) => [key, at]))
    this.programmed.loadObserved(ipvsDumpToRowsForDiffing(observed))
    return (await this.#inspect()).defects
  }

  apply(operations: readonly DataplaneOperation[]): Promise<readonly DataplaneOperationOutcome[]> {
    return this.#serial.run(() => this.#apply(operations))
  }

  /**
   * Applies operations, starting with repairs of the host configuration. A VIP outside the VIP
   * ranges needs its own route, which is added before its service and removed after it.
   */
  async #apply(
    operations: readonly DataplaneOperation[],
  ): Promise<readonly DataplaneOperationOutcome[]> {
    const outcomes: DataplaneOperationOutcome[] = []
    for (const operation of operations) {
      if (operation.kind !== 'repair') continue
      const error = await this.#repairHost()
      outcomes.push(error === undefined ? { operation } : { operation, error })
    }
    const changes = operations.filter(isPutOrRemoveServiceOperation)
    const literal = new Set(changes.filter((change) => this.#isLiteral(addressOf(change))))
    const arriving = [...literal].filter(({ kind }) => kind === 'put').map(addressOf)
    const setupError = arriving.length > 0 ? await this.#repairHost(arriving) : undefined
    const isBlocked = (each: PutOrRemoveServiceOperation) =>
      setupError !== undefined && literal.has(each)
    for (const operation of changes.filter(isBlocked)) {
      outcomes.push({ operation, ...(setupError && { error: setupError }) })
    }
    outcomes.push(...(await this.#applyServices(changes.filter((each) => !isBlocked(each)))))
    // Ignore a failed route update. The next periodic check of the kernel's state finds and fixes
    // it.
    if (literal.size > 0) await this.#repairHost()
    return outcomes
  }

  /**
   * Returns those of `backends` that have an established connection. This includes removed
   * backends, whose IPVS destinations stay until they are idle.
   */
  async connectedBackends(
    backends: readonly ServiceKeyAndBackend[],
  ): Promise<readonly ServiceKeyAndBackend[]> {
    const counts = await this.openConnections(backends)
    return backends.filter((_, index) => counts[index] !== 0)
  }

  async openConnections(backends: readonly ServiceKeyAndBackend[]): Promise<readonly number[]> {
    return countConnectionsPerBackend(backends, await listOwnIpvsServices(this.#kernel.ipvs))
  }

  terminateConnections(backends: readonly ServiceKeyAndBackend[]): Promise<void> {
    return this.#serial.run(async () => {
      const { clock = systemClock } = this.#options
      const draining = backends.flatMap((each) =>
        planReaddingIpvsDestination(each, this.programmed.get(each.key)),
      )
      try {
        await this.#applyDeletions(backends.map(planDestinationDeletion))
      } finally {
        if (draining.length > 0) {
          await new Promise<void>((resolve) => clock.after(IPVS_CONNECTION_EXPIRY_WAIT_MS, resolve))
          await this.#applyDeletions(draining)
        }
      }
    })
  }

  terminateStaleFlows(services: readonly Service[]): Promise<void> {
    return this.#serial.run(async () => {
      await this.#applyDeletions(
        planStaleDestinationDeletions(services, await listOwnIpvsServices(this.#kernel.ipvs)),
      )
      await deleteStaleFlows(this.#kernel.conntrack, services)
    })
  }

  audit(): Promise<boolean> {
    return this.#dumps.run(async () => {
      await this.#serial.run(async () => this.#cache.beginDump())
      const observed = await listOwnIpvsServices(this.#kernel.ipvs)
      if (!(await this.#cache.matches(observed, this.programmed))) return false
      return this.#serial.run(async () => {
        const sweep = planDrainedIpvsObjectDeletions(this.#cache.read(observed))
        await this.#applyDeletions(sweep)
        if (sweep.some(({ kind }) => kind === 'deleteService')) await this.#repairHost()
        return (await this.#inspect()).defects.length === 0
      })
    })
  }

  onChange(listener: (change: ExternalKernelChange) => void): void {
    this.#onRangesChange(() => listener({ subject: 'ranges in use', isOwn: false }))
    this.#kernel.watch(({ kind, subject }) => {
      const isOwn = kind === 'route' && this.#claimed.some((each) => formatCidr(each) === subject)
      if (kind === 'nftables' || (kind === 'route' && !isOwn && !subject.endsWith('/0'))) return
      listener({ subject: `${kind} ${subject}`, isOwn })
    })
  }

  close(): Promise<void> {
    for (const unsubscribe of this.#subscriptions.splice(0)) unsubscribe()
    return this.#dumps.run(() => this.#serial.run(async () => this.#kernel.close()))
  }

  #onRangesChange(listener: () => void): void {
    this.#subscriptions.push(onVipRangeUseChange(this.#options, listener))
  }

  #applyDeletions(operations: readonly IpvsOperation[]): Promise<void> {
    for (const operation of operations) this.#cache.record(operation)
    return applyIpvsDeletions(this.#kernel.ipvs, operations)
  }

  #isLiteral(address: Ip): boolean {
    const known = this.#literals.get(address)
    if (known !== undefined) return known
    const isLiteral = !this.#claimed.some((range) => cidrContains(range, address))
    if (this.#literals.size >= MAX_CACHED_ADDRESSES) this.#literals.clear()
    this.#literals.set(address, isLiteral)
    return isLiteral
  }

  /**
   * Computes the sysctl, route and nftables changes that the current IPVS services need.
   *
   * @param arriving the VIPs of services that are about to be created
   */
  #inspect(arriving: readonly Ip[] = []): Promise<IpvsHostRepairPlan> {
    const all = [...this.#cache.keys].map((key) => parseServiceKey(key).address)
    const literal = all.filter((address) => this.#isLiteral(address))
    return this.#hostSetup.plan(new Set([...literal, ...arriving]))
  }

  /**
   * Repairs the sysctls, routes and nftables rules that IPVS needs. Returns the error on failure.
   */
  async #repairHost(arriving: readonly Ip[] = []): Promise<NavstarError | undefined> {
    try {
      await this.#hostSetup.repair(await this.#inspect(arriving))
      return undefined
    } catch (error) {
      return toNavstarError(error, 'repair the host setup for IPVS')
    }
  }

  async #applyServices(
    changes: readonly PutOrRemoveServiceOperation[],
  ): Promise<DataplaneOperationOutcome[]> {
    const planned: PlannedChange[] = []
    await forEachInTimeSlices(this.#inOrderOfAddition(changes), (operation) => {
      planned.push({ operation, ...this.#planChange(operation) })
    })
    const errors = await applyChanges(this.#kernel.ipvs, planned)
    return planned.map(({ operation }) => {
      const error = errors.get(operation)
      return { operation, ...(error && { error }) }
    })
  }

  /**
   * Computes the IPVS operations for one service change. The daemon's cached view of IPVS is
   * updated immediately, on the assumption that they will succeed.
   */
  #planChange(operation: PutOrRemoveServiceOperation): IpvsServiceChangePlan {
    const { key } = operation
    const service = operation.kind === 'put' ? operation.service : undefined
    const change = this.programmed.change(key, service)
    const planned = service
      ? planServiceUpdate(service, change, this.#cache.leaving)
      : planServiceRemoval(key, change, this.#cache.leaving)
    for (const each of [...planned.service, ...planned.destinations]) this.#cache.record(each)
    return planned
  }

  /**
   * Sorts IPVS services that another program deleted into the order in which they are fastest to
   * recreate. The kernel keeps deleted destinations in a trash list, newest first, and searches it
   * on each addition. Recreating them in reverse order of deletion finds each one at the front.
   *
   * **Source:** `net/netfilter/ipvs/ip_vs_ctl.c` (`ip_vs_trash_get_dest`)
   */
  #inOrderOfAddition(
    changes: readonly PutOrRemoveServiceOperation[],
  ): readonly PutOrRemoveServiceOperation[] {
    if (this.#deletedExternally.size === 0) return changes
    const positionOf = ({ key }: PutOrRemoveServiceOperation) =>
      this.#deletedExternally.get(key) ?? Number.POSITIVE_INFINITY
    return changes.toSorted((left, right) => positionOf(right) - positionOf(left) || 0)
  }
}

const MAX_CACHED_ADDRESSES = 100_000

function addressOf({ key }: PutOrRemoveServiceOperation): Ip {
  return parseServiceKey(key).address
}

/**
 * Why IPVS does not support connection limits: its thresholds also count recently closed
 * connections, so a busy backend would appear to be full.
 */
const LIMIT_REASON = 'IPVS counts connections for two minutes after they close'

function unsupportedByIpvs(options: VipOptions | undefined): readonly UnsupportedVipOption[] {
  const supported = {
    algorithms: IPVS_ALGORITHMS,
    optionNames: ['affinitySeconds', 'drain'],
  } as const
  return findUnsupportedOptions(options, supported).map((option) =>
    option.name === 'connectionLimit' ? { ...option, reason: LIMIT_REASON } : option,
  )
}

type PlannedChange = IpvsServiceChangePlan & { readonly operation: PutOrRemoveServiceOperation }

/** Limits a batch of IPVS operations, so that it does not block other kernel requests for long. */
const OPERATIONS_PER_BATCH = 1000

/**
 * Applies IPVS changes in batches, writing virtual services before their destinations.
 *
 * @returns the error of each failed change
 */
async function applyChanges(
  ipvs: Pick<IpvsApi, 'apply'>,
  planned: readonly PlannedChange[],
): Promise<ReadonlyMap<PutOrRemoveServiceOperation, NavstarError>> {
  const errors = new Map<PutOrRemoveServiceOperation, NavstarError>()
  for (const step of ['service', 'destinations'] as const) {
    const steps = planned
      .filter(({ operation }) => !errors.has(operation))
      .flatMap((change) =>
        change[step].map((operation) => ({ owner: change.operation, operation })),
      )
    for (let at = 0; at < steps.length; at += OPERATIONS_PER_BATCH) {
      const batch = steps.slice(at, at + OPERATIONS_PER_BATCH)
      const results = await ipvs.apply(batch.map(({ operation }) => operation))
      for (const [index, { owner, operation }] of batch.entries()) {
        const result = results[index]
        if (result === undefined || result.errno === 0 || isAlreadyDeletedError(operation, result))
          continue
        if (!errors.has(owner))
          errors.set(owner, toKernelError(`${owner.kind} ${owner.key}`, result))
      }
    }
  }
  return errors
}
