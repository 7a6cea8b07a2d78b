/**
 * The nftables dataplane, which balances with DNAT. It covers kernels and traffic that socket-level
 * BPF cannot. `ruleset.ts` describes the path of a packet through the table.
 *
 * A service change only updates set elements, in transactions of bounded size. The kernel
 * reports external changes, so the elements, which can take seconds to dump, are reread only if
 * they may have changed.
 */

import { EntryCache } from '../../../base/entry-cache.ts'
import { toNavstarError } from '../../../base/errors.ts'
import { writeInBatches } from '../../../base/time-slice.ts'
import type { ConntrackApi } from '../../../kernel/conntrack.ts'
import { mayChangeLinks } from '../../../kernel/host-links.ts'
import type { NetNamespace } from '../../../kernel/namespace.ts'
import type { NftablesApi } from '../../../kernel/nftables.ts'
import { readRejections } from '../../../kernel/nftables-rejections.ts'
import {
  NFT_FAMILIES,
  type NftElements,
  toIntervalSets,
  toSetElements,
} from '../../../kernel/nftables-sets.ts'
import { ManagedNftTable } from '../../../kernel/nftables-table.ts'
import {
  assertApplied,
  type KernelEvent,
  type KernelOutcome,
  toKernelError,
} from '../../../kernel/operation.ts'
import type { RtnetlinkApi } from '../../../kernel/routes.ts'
import type { SysctlApi } from '../../../kernel/sysctls.ts'
import type { CallerCounters } from '../../../model/caller.ts'
import { type Cidr, formatCidr, toHostPrefix } from '../../../model/cidr.ts'
import type { Ip } from '../../../model/ip.ts'
import type { RejectedDestination } from '../../../model/vip.ts'
import { type Backend, parseServiceKey, type Service, type ServiceKey } from '../../../model/vip.ts'
import {
  abortClients,
  backendFilter,
  countFlows,
  deleteStaleFlows,
  HALF_CLOSE_TIMEOUT,
  isHalfCloseTimeoutShort,
  raiseHalfCloseTimeout,
} from '../conntrack.ts'
import {
  type ApplyOutcome,
  type Dataplane,
  type DataplaneOperation,
  isServiceChange,
  type KernelDrift,
  type ServiceBackend,
  type ServiceChange,
  type ServiceStats,
  type UnsupportedVipOption,
} from '../dataplane.ts'
import {
  buildReturnPathElements,
  type HostRanges,
  type HostTopology,
  listClaimedVipPrefixes,
  onVipRangeUseChange,
  readHostTopology,
} from '../return-path.ts'
import { readNftCallers } from './callers.ts'
import {
  fromNftEntries,
  mergeBySet,
  NFT_CACHE_OPTIONS,
  readNftEntries,
  type SetOperation,
  toNftEntries,
  toSetOperations,
} from './entries.ts'
import { BALANCER_TABLE, NFT_TABLE_NAME, SERVICE_SETS } from './ruleset.ts'
import { findUnsupportedByNft } from './selection.ts'
import { NftStatsReader, TCP_ACTIVITY } from './statistics.ts'
import {
  buildVipRangeRoutes,
  createUnroutedVipTest,
  NFTABLES_ROUTE_PROTOCOL,
  planVipRoutes,
  type VipRoutePlan,
} from './vip-routes.ts'

/** The kernel interface of the nftables dataplane. */
export interface NftKernel {
  readonly nftables: NftablesApi
  readonly routes: RtnetlinkApi
  readonly conntrack: ConntrackApi
  readonly sysctls: SysctlApi
  /** Reports external changes to our table, and to routes, addresses and links. */
  watch(listener: (event: KernelEvent) => void): void
  readonly abortSockets?: NetNamespace['abortSockets']
  readonly pollElement?: NetNamespace['pollElement']
  close(): void
}

export interface NftOptions extends HostRanges {
  /** The source address of packets to VIPs. Returns undefined until the node IP is known. */
  readonly nodeIp: () => Ip | undefined
}

/** Balances VIP traffic with DNAT rules in table `inet navstar`. */
export class NftablesDataplane implements Dataplane {
  readonly kind = 'nftables'
  readonly programmed: EntryCache<ServiceKey, Service> = new EntryCache(
    toNftEntries,
    NFT_CACHE_OPTIONS,
  )
  readonly #kernel: NftKernel
  readonly #options: NftOptions
  readonly #table: ManagedNftTable
  readonly #reader: NftStatsReader
  /** The desired elements that describe the host, and the defects, as of the last inspection. */
  #hostElements: NftElements = new Map()
  #defects: readonly string[] = []
  #routePlan: VipRoutePlan = { defects: [], operations: [] }
  /** Whether the cached nftables set elements may be out of date and must be dumped again. */
  #areElementsStale = true
  /**
   * True if another program has changed chains in navstar's nftables table. Such a change alone
   * does not require dumping the set elements again.
   */
  #haveChainsChanged = false
  #onChange: ((change: KernelDrift) => void) | undefined
  /** The host's links and routes, and the claimed VIP prefixes, as of the last inspection. */
  #host: HostTopology | undefined
  #claimed: readonly Cidr[] = []
  #isUnrouted: ((vip: Ip) => boolean) | undefined
  /** The destinations of the routes that the dataplane needs. */
  #routed: ReadonlySet<string> = new Set()
  #unsubscribe: (() => void) | undefined

  constructor(kernel: NftKernel, options: NftOptions) {
    this.#kernel = kernel
    this.#options = options
    this.#table = new ManagedNftTable(kernel.nftables, BALANCER_TABLE)
    this.#reader = new NftStatsReader(kernel, this.programmed, () => this.#table.sets)
  }

  unsupported({ options }: Service): readonly UnsupportedVipOption[] {
    return findUnsupportedByNft(options)
  }

  statistics(): Promise<ServiceStats> {
    return this.#reader.statistics()
  }

  async rejections(): Promise<readonly RejectedDestination[]> {
    const causes = ['no-backend', 'retry'] as const
    const reads = causes.map((each) => readRejections(this.#kernel.nftables, NFT_TABLE_NAME, each))
    return (await Promise.all(reads)).flat()
  }

  healthCounters(): Promise<ServiceStats> {
    return this.#reader.healthCounters()
  }

  callers(): Promise<readonly CallerCounters[]> {
    return readNftCallers(this.#kernel.nftables, NFT_TABLE_NAME, this.#table.sets)
  }

  async observe(): Promise<readonly string[]> {
    await this.#inspect()
    if (this.#areElementsStale) {
      await this.#readElements()
      if (this.#isUnrouted) await this.#planRoutes()
    }
    this.#haveChainsChanged = false
    return [...this.#defects, ...this.#routePlan.defects]
  }

  observedBackends(key: ServiceKey): readonly Backend[] {
    return fromNftEntries(this.programmed.observedRows(key))
  }

  async #readElements(): Promise<void> {
    // Mark the cached nftables set elements as up to date before reading them, not afterwards. A
    // kernel event during the read can then mark them as stale again.
    this.#areElementsStale = false
    try {
      this.programmed.loadObserved(await readNftEntries(this.#kernel.nftables, this.#table.sets))
    } catch (error) {
      this.#areElementsStale = true
      throw error
    }
  }

  async apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    try {
      return await this.#apply(operations)
    } catch (error) {
      // After an error it is unknown which writes took effect, so the sets must be dumped again.
      this.#areElementsStale = true
      throw error
    }
  }

  /**
   * Writes to the kernel in three stages: it repairs the nftables table, updates services, and
   * deletes set elements that belong to no service. Deletion comes last, because an updated service
   * may reuse such an element.
   */
  async #apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    const outcomes: ApplyOutcome[] = []
    const repair = operations.find(({ kind }) => kind === 'repair')
    const started = repair && (await toOutcome(repair, this.#repair()))
    const changes = operations.filter(isServiceChange)
    const written = await this.#applyServices(changes)
    if (started)
      outcomes.push(started.error ? started : await toOutcome(repair, this.#finishRepair()))
    outcomes.push(...written)
    if (changes.some((change) => this.#needsRouteChange(change))) {
      await this.#planRoutes()
      const results = await this.#kernel.routes.applyRoutes(this.#routePlan.operations)
      // The next round then repairs the routes, or reports why it cannot.
      if (results.some(({ errno }) => errno !== 0))
        this.#onChange?.({ subject: 'routes', isOwn: false })
      this.#routePlan = { defects: [], operations: [] }
    }
    for (const operation of operations) {
      if (operation.kind === 'sweep') outcomes.push(await toOutcome(operation, this.#sweep()))
    }
    if (outcomes.some(({ error }) => error !== undefined)) this.#areElementsStale = true
    return outcomes
  }

  /**
   * Returns those of `backends` that have a conntrack entry. This includes backends whose
   * connections closed in the last two minutes.
   */
  async connectedBackends(backends: readonly ServiceBackend[]): Promise<readonly ServiceBackend[]> {
    const entries = await this.#kernel.conntrack.entries(backends.map(backendFilter))
    const counts = countFlows(backends, entries)
    return backends.filter((_, index) => counts[index] !== 0)
  }

  async openConnections(backends: readonly ServiceBackend[]): Promise<readonly number[]> {
    const entries = await this.#kernel.conntrack.entries(backends.map(backendFilter))
    return countFlows(
      backends,
      entries.filter(({ isOver }) => !isOver),
    )
  }

  /**
   * Closes the local sockets, and deletes the conntrack entries. The next packet of a client on another
   * machine is balanced again, and for TCP the new backend answers it with a reset.
   */
  async terminateConnections(backends: readonly ServiceBackend[]): Promise<void> {
    await abortClients(this.#kernel, backends)
    await this.#kernel.conntrack.delete(backends.map(backendFilter))
  }

  async terminateStaleFlows(services: readonly Service[]): Promise<void> {
    await deleteStaleFlows(this.#kernel.conntrack, services)
  }

  /** The set elements are not dumped, because the kernel reports each change and each lost event. */
  async audit(): Promise<boolean> {
    await this.#inspect()
    return this.#defects.length === 0 && this.#routePlan.defects.length === 0
  }

  onChange(listener: (change: KernelDrift) => void): void {
    this.#onChange = listener
    this.#unsubscribe = onVipRangeUseChange(this.#options, () => {
      listener({ subject: 'ranges in use', isOwn: false })
    })
    this.#kernel.watch((event) => {
      const { kind, subject } = event
      if (!OWN_EVENTS.has(kind) && !mayChangeLinks(event)) return
      if (kind === 'route' && !this.#routed.has(subject)) {
        if (!this.#isAffectedByRoute(subject)) return
        return listener({ subject: `route ${subject}`, isOwn: false })
      }
      if (kind === 'nftables' || kind === 'overflow') this.#areElementsStale = true
      if (kind === 'chains') this.#haveChainsChanged = true
      listener({ subject: `${kind} ${subject}`, isOwn: OWN_EVENTS.has(kind) })
    })
  }

  async onTraffic(listener: () => void): Promise<void> {
    await this.#kernel.pollElement?.(TCP_ACTIVITY, {
      intervalMs: TRAFFIC_INTERVAL_MS,
      listener,
    })
  }

  /** Default routes classify links. Other routes matter if they may cover a VIP without a route. */
  #isAffectedByRoute(destination: string): boolean {
    if (destination.endsWith('/0')) return true
    return this.#isUnrouted !== undefined && !/\/(32|128)$|^f[ef]/.test(destination)
  }

  async close(): Promise<void> {
    this.#unsubscribe?.()
    this.#kernel.close()
  }

  async #inspect(): Promise<void> {
    const table = this.#table
    await table.read()
    const areElementsUnaffected = this.#haveChainsChanged && this.#hasServiceSets
    if (!table.isIntact && !areElementsUnaffected) this.#areElementsStale = true
    const host = await readHostTopology(this.#kernel.routes, this.#options.nodeIp())
    this.#host = host
    this.#claimed = listClaimedVipPrefixes(this.#options)
    this.#isUnrouted = createUnroutedVipTest(this.#claimed, host)
    this.#hostElements = new Map([
      ...buildReturnPathElements(host),
      ...toIntervalSets('ranges', this.#claimed),
    ])
    const defects = table.plan(this.#hostElements).flatMap((change) => change.defects)
    if (await isHalfCloseTimeoutShort(this.#kernel.sysctls))
      defects.push(`net/${HALF_CLOSE_TIMEOUT.name} is below ${HALF_CLOSE_TIMEOUT.value}`)
    this.#defects = defects
    await this.#planRoutes()
  }

  get #hasServiceSets(): boolean {
    return SERVICE_SETS.every((set) => this.#table.sets.has(set))
  }

  /** Plans the routes to the VIP ranges and to unrouted VIPs, once the node IP is known. */
  async #planRoutes(): Promise<void> {
    const [host, isUnrouted] = [this.#host, this.#isUnrouted]
    if (host?.nodeIp === undefined) {
      this.#routePlan = { defects: [], operations: [] }
      return
    }
    const keys = isUnrouted ? [...this.programmed.keys()] : []
    const vips = new Set(keys.map((key) => parseServiceKey(key).address))
    const prefixes = [
      ...this.#claimed,
      ...[...vips].filter((vip) => isUnrouted?.(vip)).map(toHostPrefix),
    ]
    this.#routed = new Set(prefixes.map(formatCidr))
    const own = await this.#kernel.routes.routes(NFTABLES_ROUTE_PROTOCOL)
    this.#routePlan = planVipRoutes(buildVipRangeRoutes(prefixes, host), [...own, ...host.routes])
  }

  #needsRouteChange({ kind, key }: ServiceChange): boolean {
    if (this.#isUnrouted === undefined) return false
    const { address } = parseServiceKey(key)
    if (!this.#isUnrouted(address)) return false
    return kind === 'remove' || !this.#routed.has(formatCidr(toHostPrefix(address)))
  }

  async #repair(): Promise<void> {
    const { routes, sysctls } = this.#kernel
    const elements = new Map(this.#hostElements)
    if (!this.#hasServiceSets) elements.set('loading', BOTH_FAMILIES)
    const { operations } = this.#routePlan
    try {
      await this.#table.commit(...this.#table.plan(elements))
    } finally {
      // If `nft` has failed, the earlier rules still serve, and need their routes.
      if (operations.length > 0)
        assertApplied('route to VIPs', await routes.applyRoutes(operations))
    }
    await raiseHalfCloseTimeout(sysctls)
  }

  /** Lets a new table refuse connections, now that it has its services. */
  #finishRepair(): Promise<void> {
    return this.#table.commit(...this.#table.plan(this.#hostElements))
  }

  async #sweep(): Promise<void> {
    const operations = toSetOperations({ puts: [], drops: this.programmed.takeOrphans() })
    assertApplied('sweep the table', await this.#kernel.nftables.transaction(operations))
  }

  async #applyServices(operations: readonly ServiceChange[]): Promise<ApplyOutcome[]> {
    const failures = await commitChanges(this.#kernel.nftables, this.#computeChanges(operations))
    return operations.map((operation, index) => {
      const failure = failures.get(index)
      const error = failure && toKernelError(`${operation.kind} ${operation.key}`, failure)
      return { operation, ...(error && { error }) }
    })
  }

  /**
   * Yields the set element changes for each service. It is lazy, because there may be very many.
   */
  *#computeChanges(changes: readonly ServiceChange[]): Generator<SetChanges> {
    for (const [index, operation] of changes.entries()) {
      const service = operation.kind === 'put' ? operation.service : undefined
      const operations = toSetOperations(this.programmed.change(operation.key, service))
      yield { index, operations }
    }
  }
}

function toOutcome(operation: DataplaneOperation, work: Promise<void>): Promise<ApplyOutcome> {
  return work.then(
    () => ({ operation }),
    (error: unknown) => ({
      operation,
      error: toNavstarError(error, `${operation.kind} the table`),
    }),
  )
}

const BOTH_FAMILIES = toSetElements(Object.values(NFT_FAMILIES).map(({ nfproto }) => nfproto))

/** The kinds of kernel events that concern navstar's own nftables table, chains and routes. */
const OWN_EVENTS: ReadonlySet<KernelEvent['kind']> = new Set(['nftables', 'chains', 'route'])

const TRAFFIC_INTERVAL_MS = 250

/** The changes to nftables set elements for one service. They succeed or fail together. */
export interface SetChanges {
  readonly index: number
  readonly operations: readonly SetOperation[]
}

/**
 * Limits the size of an nftables transaction, because the kernel holds a lock while it commits one.
 */
const TRANSACTION_BYTES = 512 * 1024

/**
 * Commits changes in transactions of bounded size. If the kernel rejects a change, the rest of its
 * transaction is retried without it.
 *
 * @returns the failed result of each rejected change, by its index
 */
async function commitChanges(
  nftables: NftablesApi,
  changes: Iterable<SetChanges>,
): Promise<Map<number, KernelOutcome>> {
  const failures = new Map<number, KernelOutcome>()
  const sizeOf = ({ operations }: SetChanges) =>
    operations.reduce((sum, each) => sum + estimateBytes(each), 0)
  await writeInBatches(changes, { sizeOf, batchSize: TRANSACTION_BYTES }, (batch) =>
    commitBatch(nftables, batch, failures),
  )
  return failures
}

async function commitBatch(
  nftables: NftablesApi,
  batch: readonly SetChanges[],
  failures: Map<number, KernelOutcome>,
): Promise<void> {
  const all = mergeBySet(batch.flatMap(({ operations }) => operations))
  if (all.length === 0) return
  if ((await nftables.transaction(all)).every(({ errno }) => errno === 0)) return
  // The combined nftables transaction for all services failed. Retry with separate operations per
  // service, to find out which service caused the error.
  let rest = batch.filter(({ operations }) => operations.length > 0)
  while (rest.length > 0) {
    const rejected = await commit(nftables, rest)
    for (const [index, result] of rejected) failures.set(index, result)
    rest = rejected.size === 0 ? [] : rest.filter(({ index }) => !rejected.has(index))
  }
}

/**
 * Commits several services' changes in one nftables transaction.
 *
 * @returns the error of each rejected change, by its index; empty if the transaction succeeded
 */
async function commit(
  nftables: NftablesApi,
  changes: readonly SetChanges[],
): Promise<Map<number, KernelOutcome>> {
  const results = await nftables.transaction(changes.flatMap(({ operations }) => operations))
  const failed = results.find(({ errno }) => errno !== 0)
  if (failed === undefined) return new Map()
  const owners = changes.flatMap(({ index, operations }) => operations.map(() => index))
  const rejected = new Map<number, KernelOutcome>()
  results.forEach((result, position) => {
    const owner = owners[position]
    if (owner !== undefined && result.errno !== 0 && !rejected.has(owner))
      rejected.set(owner, result)
  })
  return rejected.size > 0 ? rejected : new Map(changes.map(({ index }) => [index, failed]))
}

/** Estimates the netlink message size: a key, a value and attribute headers for each element. */
function estimateBytes(operation: SetOperation): number {
  const { keyLength } = operation.setSpec
  const count = operation.keys.length / keyLength
  return 64 + count * (keyLength + (operation.setSpec.valueLength ?? 16) + 32)
}
