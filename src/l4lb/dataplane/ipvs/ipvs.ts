/**
 * The IPVS dataplane, which balances with the kernel's built-in load balancer in NAT mode.
 *
 * IPVS has no change notifications, so every poll dumps all services. The poll also deletes
 * removed services and backends once their last connection has closed. `host-setup.ts` maintains
 * the routes, sysctls and nftables rules that the services depend on.
 */

import { systemClock } from '../../../base/clock.ts'
import { EntryCache } from '../../../base/entry-cache.ts'
import { ignoreError, type NavstarError, toNavstarError } from '../../../base/errors.ts'
import { SerialQueue } from '../../../base/state-dir.ts'
import { forEachYielding } from '../../../base/time-slice.ts'
import { mayChangeLinks } from '../../../kernel/host-links.ts'
import type { IpvsApi, IpvsOperation } from '../../../kernel/ipvs.ts'
import { readRejections } from '../../../kernel/nftables-rejections.ts'
import { NETFILTER_UNSUPPORTED, toKernelError } from '../../../kernel/operation.ts'
import { type Cidr, cidrContains, formatCidr } from '../../../model/cidr.ts'
import type { Ip } from '../../../model/ip.ts'
import type { RejectedDestination } from '../../../model/vip.ts'
import { type Backend, parseServiceKey, type Service, type ServiceKey } from '../../../model/vip.ts'
import { abortClients, addUnanswered, deleteStaleFlows, UnansweredReader } from '../conntrack.ts'
import {
  type ApplyOutcome,
  type BackendStats,
  type Dataplane,
  type DataplaneOperation,
  isServiceChange,
  type KernelDrift,
  type ServiceBackend,
  type ServiceChange,
  type ServiceStats,
  type UnsupportedVipOption,
} from '../dataplane.ts'
import { HandshakeReader } from '../nftables/statistics.ts'
import { listClaimedVipPrefixes, onVipRangeUseChange } from '../return-path.ts'
import { findUnsupportedOptions } from '../unsupported-options.ts'
import {
  applyDeletions,
  countConnectionsPerBackend,
  EXPIRY_WAIT_MS,
  planDestinationDeletion,
  planReadd,
  planStaleDeletions,
} from './connections.ts'
import {
  fromIpvsEntries,
  type IpvsPlan,
  isAlreadyGone,
  listOwnIpvsServices,
  parseIpvsDump,
  planDrainedDeletions,
  planServiceRemoval,
  planServiceUpdate,
  ServiceCache,
  toIpvsEntries,
} from './entries.ts'
import {
  type IpvsHostPlan,
  IpvsHostSetup,
  type IpvsKernelApi,
  type IpvsOptions,
} from './host-setup.ts'
import { IPVS_TABLE } from './nft-rules.ts'
import { IPVS_ALGORITHMS } from './service.ts'
import { RefusalDetector, toBackendStats } from './statistics.ts'

/** Balances VIP traffic with IPVS. Each VIP, port and protocol becomes one IPVS virtual service. */
export class IpvsDataplane implements Dataplane {
  readonly kind = 'ipvs'
  readonly isPollConcurrent = true
  readonly #kernel: IpvsKernelApi
  readonly #options: IpvsOptions
  readonly programmed: EntryCache<ServiceKey, Service> = new EntryCache(toIpvsEntries)
  readonly #serial = new SerialQueue()
  /** Ensures that only one full dump of the IPVS services runs at a time. */
  readonly #dumps = new SerialQueue()
  readonly #hostSetup: IpvsHostSetup
  readonly #handshakes: HandshakeReader
  readonly #pending: UnansweredReader
  readonly #refusals = new RefusalDetector()
  readonly #cache = new ServiceCache()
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

  constructor(kernel: IpvsKernelApi, options: IpvsOptions) {
    this.#kernel = kernel
    this.#options = options
    this.#hostSetup = new IpvsHostSetup(kernel, options)
    this.#claimed = listClaimedVipPrefixes(options)
    this.#onRangesChange(() => {
      this.#claimed = listClaimedVipPrefixes(options)
      this.#literals.clear()
    })
    this.#handshakes = new HandshakeReader(kernel.nftables, IPVS_TABLE, () => this.#hostSetup.sets)
    this.#pending = new UnansweredReader(kernel.conntrack)
  }

  unsupported({ options }: Service): readonly UnsupportedVipOption[] {
    const retry = this.#hostSetup.lacksNftables ? [] : (['retrySeconds'] as const)
    return findUnsupportedOptions(options, {
      algorithms: IPVS_ALGORITHMS,
      optionNames: ['affinitySeconds', 'drain', ...retry],
    })
  }

  async statistics(): Promise<ServiceStats> {
    return this.#withPending(toBackendStats(await this.#kernel.ipvs.observe()))
  }

  async rejections(): Promise<readonly RejectedDestination[]> {
    const read = (cause: 'no-backend' | 'retry') =>
      readRejections(this.#kernel.nftables, IPVS_TABLE, cause)
    return [...(await read('no-backend')), ...(await read('retry'))]
  }

  async healthCounters(): Promise<ServiceStats> {
    const observed = await this.#kernel.ipvs.observe()
    return this.#refusals.mark(await this.#withPending(toBackendStats(observed)), observed)
  }

  async #withPending(counted: ServiceStats): Promise<ServiceStats> {
    // IPVS updates its totals only every 2 s, which is too late where another backend could take over.
    const isUnused = ([first, second]: readonly BackendStats[]) => !second && !first?.connections
    if ([...counted.values()].every(isUnused)) return counted
    // Ignore a failed conntrack dump, which some kernels do not support, and report the IPVS
    // counters.
    const reader = this.#hostSetup.lacksNftables ? this.#pending : this.#handshakes
    const pending = await reader.read().catch(ignoreError(...NETFILTER_UNSUPPORTED))
    const rows = [...counted].map(([key, backends]) => {
      return [key, addUnanswered(backends, pending?.get(key))] as const
    })
    return new Map(rows)
  }

  observe(): Promise<readonly string[]> {
    return this.#dumps.run(() => this.#serial.run(() => this.#observe()))
  }

  observedBackends(key: ServiceKey): readonly Backend[] {
    return fromIpvsEntries(key, this.programmed.observedRows(key))
  }

  async #observe(): Promise<readonly string[]> {
    const before = [...this.#cache.keys]
    this.#cache.beginDump()
    const observed = this.#cache.read(await listOwnIpvsServices(this.#kernel.ipvs))
    const lost = before.filter((key) => !this.#cache.keys.has(key))
    this.#deletedExternally = new Map(lost.map((key, at) => [key, at]))
    this.programmed.loadObserved(parseIpvsDump(observed))
    return (await this.#inspect()).defects
  }

  apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    return this.#serial.run(() => this.#apply(operations))
  }

  /**
   * Applies operations, starting with repairs of the host configuration. A VIP outside the VIP
   * ranges needs its own route, which is added before its service and removed after it.
   */
  async #apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    const outcomes: ApplyOutcome[] = []
    for (const operation of operations) {
      if (operation.kind !== 'repair') continue
      const error = await this.#repairHost()
      outcomes.push(error === undefined ? { operation } : { operation, error })
    }
    const changes = operations.filter(isServiceChange)
    const literal = new Set(changes.filter((change) => this.#isLiteral(addressOf(change))))
    const arriving = [...literal].filter(({ kind }) => kind === 'put').map(addressOf)
    const setupError = arriving.length > 0 ? await this.#repairHost(arriving) : undefined
    const isBlocked = (each: ServiceChange) => setupError !== undefined && literal.has(each)
    for (const operation of changes.filter(isBlocked)) {
      outcomes.push({ operation, ...(setupError && { error: setupError }) })
    }
    const changesRetries = changes.some(
      (each) =>
        retryTimeOf(this.programmed.get(each.key)) !==
        retryTimeOf('service' in each ? each.service : undefined),
    )
    outcomes.push(...(await this.#applyServices(changes.filter((each) => !isBlocked(each)))))
    // Ignore a failed route update. The next periodic check of the kernel's state finds and fixes
    // it.
    if (literal.size > 0 || changesRetries) await this.#repairHost()
    return outcomes
  }

  /**
   * Returns those of `backends` that have an established connection. This includes removed
   * backends, whose IPVS destinations stay until they are idle.
   */
  async connectedBackends(backends: readonly ServiceBackend[]): Promise<readonly ServiceBackend[]> {
    const counts = await this.openConnections(backends)
    return backends.filter((_, index) => counts[index] !== 0)
  }

  async openConnections(backends: readonly ServiceBackend[]): Promise<readonly number[]> {
    return countConnectionsPerBackend(backends, await listOwnIpvsServices(this.#kernel.ipvs))
  }

  terminateConnections(backends: readonly ServiceBackend[]): Promise<void> {
    return this.#serial.run(async () => {
      const { clock = systemClock } = this.#options
      await abortClients(this.#kernel, backends).catch(ignoreError(...NETFILTER_UNSUPPORTED))
      const draining = backends.flatMap((each) => planReadd(each, this.programmed.get(each.key)))
      try {
        await this.#applyDeletions(backends.map(planDestinationDeletion))
      } finally {
        if (draining.length > 0) {
          await new Promise<void>((resolve) => clock.after(EXPIRY_WAIT_MS, resolve))
          await this.#applyDeletions(draining)
        }
      }
    })
  }

  terminateStaleFlows(services: readonly Service[]): Promise<void> {
    return this.#serial.run(async () => {
      await this.#applyDeletions(
        planStaleDeletions(services, await listOwnIpvsServices(this.#kernel.ipvs)),
      )
      await deleteStaleFlows(this.#kernel.conntrack, services)
    })
  }

  audit(): Promise<boolean> {
    return this.poll()
  }

  poll(): Promise<boolean> {
    return this.#dumps.run(async () => {
      await this.#serial.run(async () => this.#cache.beginDump())
      const observed = await listOwnIpvsServices(this.#kernel.ipvs)
      if (!(await this.#cache.matches(observed, this.programmed))) return false
      return this.#serial.run(async () => {
        const sweep = planDrainedDeletions(this.#cache.read(observed))
        await this.#applyDeletions(sweep)
        if (sweep.some(({ kind }) => kind === 'deleteService')) await this.#repairHost()
        return (await this.#inspect()).defects.length === 0
      })
    })
  }

  onChange(listener: (change: KernelDrift) => void): void {
    this.#onRangesChange(() => listener({ subject: 'ranges in use', isOwn: false }))
    this.#kernel.watch((event) => {
      const { kind, subject } = event
      const isOwnRoute =
        kind === 'route' && this.#claimed.some((each) => formatCidr(each) === subject)
      const isOwn = isOwnRoute || kind === 'nftables' || kind === 'chains'
      if (isOwn || mayChangeLinks(event)) listener({ subject: `${kind} ${subject}`, isOwn })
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
    return applyDeletions(this.#kernel.ipvs, operations)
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
  #inspect(arriving: readonly Ip[] = []): Promise<IpvsHostPlan> {
    const all = [...this.#cache.keys].map((key) => parseServiceKey(key).address)
    const literal = all.filter((address) => this.#isLiteral(address))
    const services = new Map(
      [...this.programmed.keys()].map((key) => [key, this.programmed.get(key)]),
    )
    return this.#hostSetup.plan(new Set([...literal, ...arriving]), services)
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

  async #applyServices(changes: readonly ServiceChange[]): Promise<ApplyOutcome[]> {
    const planned: PlannedChange[] = []
    await forEachYielding(this.#inOrderOfAddition(changes), (operation) => {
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
  #planChange(operation: ServiceChange): IpvsPlan {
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
  #inOrderOfAddition(changes: readonly ServiceChange[]): readonly ServiceChange[] {
    if (this.#deletedExternally.size === 0) return changes
    const positionOf = ({ key }: ServiceChange) =>
      this.#deletedExternally.get(key) ?? Number.POSITIVE_INFINITY
    return changes.toSorted((left, right) => positionOf(right) - positionOf(left) || 0)
  }
}

const MAX_CACHED_ADDRESSES = 100_000

function addressOf({ key }: ServiceChange): Ip {
  return parseServiceKey(key).address
}

function retryTimeOf(service: Service | undefined): number | undefined {
  return service?.retry && service.options?.retrySeconds
}

type PlannedChange = IpvsPlan & { readonly operation: ServiceChange }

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
): Promise<ReadonlyMap<ServiceChange, NavstarError>> {
  const errors = new Map<ServiceChange, NavstarError>()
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
        if (result === undefined || result.errno === 0 || isAlreadyGone(operation, result)) continue
        if (!errors.has(owner))
          errors.set(owner, toKernelError(`${owner.kind} ${owner.key}`, result))
      }
    }
  }
  return errors
}
