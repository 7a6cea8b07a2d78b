/**
 * Allocates this node's subnets and VTEP address in the shared store (ZooKeeper or SQLite).
 * `SubnetAllocator` performs the I/O for the state machine `LeaseEngine`: it sends
 * requests to the store, runs timers, saves the allocations to disk and exposes them to the rest of
 * the overlay.
 */

import * as v from 'valibot'
import type { Clock } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError, toNavstarError } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import { nextBackoffMs, type Random } from '../../base/random.ts'
import { openStateFile, type StateContext, type StateFile } from '../../base/state-files.ts'
import { syncRows, Table } from '../../base/table.ts'
import {
  addressAt,
  type Cidr,
  cidrContains,
  countAddresses,
  offsetOf,
  type RangeInUse,
} from '../../model/cidr.ts'
import type { Ipv4, Ipv6 } from '../../model/ip.ts'
import { deriveVtepMac, type Mac } from '../../model/mac.ts'
import {
  countSubnets,
  findByBridge,
  type Network,
  type NetworkName,
  type NodeSubnet,
  type SubnetKey,
  type Vtep,
} from '../../model/network.ts'
import type { Member, NodeId } from '../../model/node.ts'
import { type OverlayOptions, type VtepRanges, widenVtepRange } from '../config.ts'
import type { BootClock, RepairLog } from '../context.ts'
import { type OverlayMetrics, overlayMetrics } from '../metrics.ts'
import type { PeerTracker } from '../peers/conflicts.ts'
import type { KernelOverlay } from '../recovery.ts'
import type { KeyValueStore } from '../store/store.ts'
import type { SubnetUsage } from './demand.ts'
import { LeaseEngine, toSubnets } from './engine.ts'
import { LeaseCollector } from './lease-gc.ts'
import {
  executeRequest,
  type Instant,
  type KernelClaim,
  type LeaseAction,
  type LeaseEvent,
  type PoolPosition,
  parseLease,
  RELEASED,
  type SavedLease,
  type StoreRequest,
  type StoreResponse,
  SUBNETS_PATH,
  subnetsPathOf,
  VTEPS_PATH,
} from './schema.ts'
import type { IndexRange } from './search.ts'

interface AllocatorDependencies {
  readonly gossip: {
    readonly self: NodeId
    /**
     * True while gossip is checking whether another host, such as a cloned VM, uses the same node
     * id. No subnet is reserved or released during the check, because two hosts with one node id
     * would both consider the subnet their own.
     */
    readonly isCloneCheckPending: boolean
    /**
     * The cluster members and their health according to gossip. A node keeps its subnets while it
     * is `alive`, `suspect` or `unmanaged` (its daemon is down, but its host still responds).
     */
    readonly members: Table<NodeId, Member>
  }
  readonly store: KeyValueStore
  /** Returns true if the node keeps assigning addresses from its saved subnets without the store. */
  readonly mayBridgeOutage?: () => boolean
  readonly networks: Table<NetworkName, Network>
  /**
   * The used and free addresses of each subnet, which determine when to lease another subnet or
   * release an empty one.
   */
  readonly usage: Table<SubnetKey, SubnetUsage>
  /** The address ranges that this host uses for other purposes. */
  readonly rangesInUse?: Table<string, RangeInUse> | undefined
  readonly boot: BootClock
  /**
   * The VTEP and the subnets that were already configured in the Linux kernel when the daemon
   * started.
   */
  readonly kernel: KernelOverlay
  readonly peers: Pick<
    PeerTracker,
    | 'advertisersOfSubnet'
    | 'advertisersOfAddress'
    | 'advertisersOfMac'
    | 'isPredecessor'
    | 'onAdvertisement'
  >
  /**
   * Resolves once this node has learned by gossip which subnets and VTEP addresses other nodes use,
   * or after a timeout.
   */
  readonly peersLoaded: Promise<void>
  readonly repairs: RepairLog
}

const RETRY = { baseMs: 100, maxMs: 15_000 } as const
/**
 * The delay before retrying a postponed request to the allocation store. A request is postponed,
 * for example, while the daemon checks whether another host uses the same node id.
 */
const DEFERRED_RETRY_MS = 1000
/** Changes in the subnets' address usage that occur within this interval are processed together. */
const USAGE_DEBOUNCE_MS = 20

/**
 * Leases one VTEP address, and subnets of every overlay network, for this node. They stay leased
 * when the daemon stops.
 */
export class SubnetAllocator {
  /**
   * The subnets leased to this node. After a daemon restart, the table is marked as still loading
   * until the node has recovered its subnets from the allocation store or from disk. During that
   * time, no subnet may be removed from the kernel merely because it is missing here.
   */
  readonly ownSubnets: Table<SubnetKey, NodeSubnet> = new Table()
  /**
   * This node's VTEP. The table is empty until a VTEP address has been allocated, and then has one
   * row.
   */
  readonly vteps: Table<NodeId, Vtep> = new Table()
  readonly #ctx: DaemonContext
  readonly #options: OverlayOptions
  readonly #deps: AllocatorDependencies
  readonly #engine: LeaseEngine
  readonly #file: LeaseFile
  /** False while `overlay-claims.json` on disk does not reflect this node's current allocations. */
  #isSaved = true
  readonly #log: Log
  readonly #metrics: OverlayMetrics
  /**
   * The address ranges in which this node found no free subnet or VTEP address. Each range is
   * identified by its path in the allocation store: `vteps` for VTEP addresses, or
   * `subnets/<network id>` for an overlay network's subnets.
   */
  readonly #full = new Set<string>()
  #cancelTick: (() => void) | undefined
  #cancelDebounce: (() => void) | undefined
  #failures = 0
  #hasResumed = false

  constructor(ctx: DaemonContext, options: OverlayOptions, deps: AllocatorDependencies) {
    const { random, scope } = ctx
    const { gossip, store, networks, usage, boot, peers, peersLoaded } = deps
    const { self, members } = gossip
    this.#ctx = ctx
    this.#options = options
    this.#deps = deps
    this.#log = ctx.log.child('overlay')
    this.#metrics = overlayMetrics(ctx.registry)
    this.#metrics.gauges.areClaimsConfirmed = () => this.isFresh()
    this.#file = new LeaseFile(ctx, boot)
    const { saved } = this.#file
    this.#engine = new LeaseEngine({
      node: self,
      instanceId:
        saved === undefined
          ? generateInstanceId(random)
          : parseLease(saved.lease.claim.value).instanceId,
      leaseMs: options.leaseMs,
      surplusGraceMs: options.blockRestMs,
      vtepIndexes: listVtepIndexes(options),
    })
    if (saved !== undefined) this.#handle({ kind: 'restored', saved })
    else this.#handle({ kind: 'rebooted', held: this.#file.held })
    const { rangesInUse } = deps
    if (rangesInUse !== undefined) {
      const report = () =>
        this.#handle({ kind: 'host', rangesInUse: [...rangesInUse.snapshot.rows.values()] })
      scope.defer(rangesInUse.onChange(report))
      report()
    }
    scope.defer(networks.onChange(() => this.#onNetworksChanged()))
    scope.defer(usage.onChange(() => this.#tickSoon()))
    scope.defer(peers.onAdvertisement(() => this.#tickSoon()))
    // Check this node's claims against the store whenever this callback fires. It fires at
    // the start of each store session, and when the stored overlay network definitions are
    // changed or repaired.
    scope.defer(store.watch('', () => this.#handle({ kind: 'verify' })))
    void peersLoaded.then(() => {
      const advertisersOf = (id: PoolPosition) => this.#findAdvertisers(id)
      const isPredecessor = (node: string) => peers.isPredecessor(node as NodeId)
      this.#handle({ kind: 'peers', peers: { advertisersOf, isPredecessor } })
    })
    scope.defer(() => {
      this.#cancelTick?.()
      this.#cancelDebounce?.()
    })
    this.#onNetworksChanged()
    this.#tick()
    ctx.health.watch('ALLOCATION_FAILED', () => this.problems())
    new LeaseCollector(ctx, options, { self, members, store, networks }).start()
  }

  /**
   * Returns true if this node has renewed its subnet lease recently enough to assign new container
   * addresses.
   */
  isFresh(): boolean {
    const isFresh = this.#engine.isFresh(this.#now())
    // If this node's subnet lease was last renewed too long ago, trigger a renewal now. The regular
    // renewal timer may be late, because it does not notice jumps of the wall clock.
    if (!isFresh) this.#tickSoon()
    return isFresh
  }

  /**
   * Returns the current allocation errors: `ALLOCATION_UNCONFIRMED`, `SUBNETS_EXHAUSTED` or
   * `NODE_ID_DUPLICATE`.
   */
  problems(): readonly NavstarError[] {
    const { isSuperseded } = this.#engine
    const code = isSuperseded ? 'NODE_ID_DUPLICATE' : 'ALLOCATION_UNCONFIRMED'
    const isConfirmed = !isSuperseded && this.isFresh()
    return [
      ...(isConfirmed ? [] : [new NavstarError(code, { attempt: 'renew the lease' })]),
      ...[...this.#full].map(
        (pool) =>
          new NavstarError('SUBNETS_EXHAUSTED', { attempt: `claim a free index in ${pool}` }),
      ),
    ]
  }

  #onNetworksChanged(): void {
    const { rows, isComplete } = this.#deps.networks.snapshot
    if (!isComplete) return
    const networks = [...rows.values()]
    const inKernel = this.#hasResumed
      ? []
      : listKernelAllocations(this.#deps.kernel, networks, this.#options)
    this.#hasResumed = true
    this.#handle({ kind: 'networks', networks, inKernel })
  }

  /**
   * The MAC address of this node's VTEP. An existing MAC in the kernel is reused, so that neighbour
   * caches remain valid. If there is none, or if another host advertises the same MAC (for example
   * after cloning), the MAC is derived from the node id.
   */
  get #mac(): Mac {
    const { kernel, peers, gossip } = this.#deps
    const mac = kernel.vtep?.mac
    return mac && peers.advertisersOfMac(mac).length === 0 ? mac : deriveVtepMac(gossip.self)
  }

  #findAdvertisers({ pool, index }: PoolPosition) {
    const { peers } = this.#deps
    if (pool === VTEPS_PATH)
      return peers.advertisersOfAddress(buildVtep(this.#mac, index, this.#options).address)
    const networkId = pool.slice(SUBNETS_PATH.length + 1)
    return peers.advertisersOfSubnet(`${networkId}/${index}` as SubnetKey)
  }

  #tick(): void {
    this.#handle({ kind: 'tick', usage: this.#deps.usage.snapshot.rows })
  }

  /**
   * Schedules a run of the subnet allocator after {@link USAGE_DEBOUNCE_MS}, so that a burst of
   * changes is processed together.
   */
  #tickSoon(): void {
    this.#cancelDebounce ??= this.#ctx.clock.after(USAGE_DEBOUNCE_MS, () => {
      this.#cancelDebounce = undefined
      this.#tick()
    })
  }

  #handle(input: LeaseEvent): void {
    if (this.#ctx.scope.signal.aborted) return
    const effects = this.#engine.handle(input, this.#now())
    this.#publish()
    for (const effect of effects) this.#perform(effect)
    this.#cancelTick?.()
    const { clock } = this.#ctx
    const waitMs = Math.max(1, this.#engine.nextDueMs - clock.nowMs())
    this.#cancelTick = waitMs < 2 ** 31 ? clock.after(waitMs, () => this.#tick()) : undefined
  }

  #publish(): void {
    const { networks } = this.#deps
    const { self } = this.#deps.gossip
    const held = this.#engine.claimedIndexes()
    const isComplete = this.ownSubnets.snapshot.isComplete || this.#engine.isSettled
    const subnets = toSubnets(held, networks.snapshot.rows.values())
    syncRows(this.ownSubnets, subnets, isComplete)
    // Do not advertise this node's VTEP until all subnets that were found in the kernel at startup
    // are confirmed. The advertisement also lists the node's subnets, and peers would delete their
    // routes to any subnet that is missing from it.
    const isWhole = this.#hasResumed ? !this.#engine.isRecovering : subnets.size === held.length - 1
    const vtep = held.find(({ pool }) => pool === VTEPS_PATH)
    if (isWhole || isComplete) {
      const rows = new Map(vtep && [[self, buildVtep(this.#mac, vtep.index, this.#options)]])
      syncRows(this.vteps, rows, isComplete)
    }
    for (const { pool } of held) this.#full.delete(pool)
  }

  #perform(effect: LeaseAction): void {
    switch (effect.kind) {
      case 'save':
        this.#save(effect.saved)
        return
      case 'request':
        void this.#send(effect.request).then((response) =>
          this.#handle({ kind: 'response', request: effect.request, response }),
        )
        return
      case 'lost':
        this.#metrics.lostClaims.inc()
        this.#log.error('lost a subnet or VTEP address to another node', {
          ...effect.number,
        })
        return
      case 'list':
        this.#list(effect.pool)
        return
      case 'repaired':
        this.#deps.repairs.add(
          'claim',
          `the store did not list this node as owner of ${effect.path}`,
        )
        return
      case 'full':
        this.#full.add(effect.pool)
        this.#log.error('no free subnet or VTEP address', { pool: effect.pool })
        return
    }
  }

  #list(pool: string): void {
    const { clock, scope } = this.#ctx
    if (scope.signal.aborted) return
    this.#deps.store.readAll(pool).then(
      (claims) => this.#handle({ kind: 'listed', pool, claims }),
      () => {
        this.#metrics.storeFailures.inc()
        clock.sleep(RETRY.maxMs, { signal: scope.signal }).then(
          () => this.#list(pool),
          () => undefined, // The daemon is shutting down.
        )
      },
    )
  }

  #save(saved: SavedLease | undefined): void {
    this.#isSaved = false
    this.#file.save(saved, () => {
      this.#isSaved = true
    })
  }

  async #send(request: StoreRequest): Promise<StoreResponse> {
    const { random } = this.#ctx
    const { store, gossip } = this.#deps
    // Postpone the request in two cases:
    //
    // - Another host may be using this node's id.
    // - The request releases a subnet or VTEP address, but the local state file
    //   (`overlay-claims.json`) is out of date. After a restart, the daemon would otherwise restore
    //   the released allocation from that file.
    const isRelease = request.kind === 'replace' && request.value === RELEASED
    const isEarly = isRelease && !this.#isSaved
    if (isEarly) return { kind: 'failed', retryMs: DEFERRED_RETRY_MS }
    if (gossip.isCloneCheckPending) return this.#unanswered(DEFERRED_RETRY_MS)
    try {
      const claim = await executeRequest(request, store)
      this.#failures = 0
      return { kind: 'done', claim }
    } catch (thrown) {
      const error = toNavstarError(thrown, `${request.kind} ${request.path}`)
      this.#metrics.storeFailures.inc()
      this.#log.debug('store request failed', { error })
      return this.#unanswered(nextBackoffMs(RETRY, this.#failures++, random))
    }
  }

  #unanswered(retryMs: number): StoreResponse {
    return { kind: 'failed', retryMs, isOutage: this.#deps.mayBridgeOutage?.() === true }
  }

  #now(): Instant {
    const { clock } = this.#ctx
    return { nowMs: clock.nowMs(), wallMs: clock.wallMs() }
  }
}

/**
 * Lists the VTEP address and the bridge subnets that are configured in the kernel. Each is
 * identified by its position in its address range, e.g. index 5 for `9.0.5.0/24` in `9.0.0.0/8`.
 */
function listKernelAllocations(
  { vtep, bridges }: KernelOverlay,
  networks: readonly Network[],
  options: OverlayOptions,
): readonly KernelClaim[] {
  const subnets = bridges.flatMap(({ network: name, subnets: onBridge, portCount }) => {
    const network = findByBridge(networks, name)
    if (network === undefined) return []
    const pool = subnetsPathOf(network.id)
    const indexes = onBridge.flatMap((subnet) => findSubnetIndex(network, subnet) ?? [])
    // A node with containers in a subnet can win it back from another owner in the store. A
    // cloned VM also finds containers there, so the subnet counts as in use only if the VTEP in the
    // kernel belongs to this host.
    return indexes.map((index) => ({ pool, index, isUsed: portCount > 0 && vtep !== undefined }))
  })
  const range = widenVtepRange(options)
  if (vtep === undefined || !cidrContains(range, vtep.address)) return subnets
  const index = Number(offsetOf(range, vtep.address))
  const isUsed = subnets.some((subnet) => subnet.isUsed)
  return [{ pool: VTEPS_PATH, index, isUsed }, ...subnets]
}

function findSubnetIndex(network: Network, { base, prefixLength }: Cidr): number | undefined {
  const range = network.ranges.find(({ cidr }) => cidrContains(cidr, base))
  if (range?.blockLength !== prefixLength) return undefined
  const index = Number(offsetOf(range.cidr, base) / countAddresses({ base, prefixLength }))
  return index < countSubnets(network) ? index : undefined
}

function generateInstanceId(random: Random): string {
  return Array.from({ length: 4 }, () => Math.floor(random.next() * 2 ** 32).toString(36)).join('')
}

/**
 * The schema of `overlay-claims.json`, in which this node saves its lease, subnets and VTEP
 * address. `since.nowMs` is the time of the last lease renewal, in milliseconds since the host
 * booted.
 */
const claimsFileSchema = v.object({
  boot: v.string(),
  lease: v.object({
    claim: v.object({ value: v.string(), version: v.number() }),
    since: v.object({ nowMs: v.number(), wallMs: v.number() }),
  }),
  held: v.array(v.object({ pool: v.string(), index: v.number(), version: v.number() })),
})

/**
 * Saves this node's subnet and VTEP allocations in `overlay-claims.json`, so that a restarted
 * daemon can keep using them while the store is unreachable. After a reboot, its lease is void.
 */
export class LeaseFile {
  /** The previous run's allocations, unless the host has rebooted since. */
  readonly saved: SavedLease | undefined
  /** The subnets and the VTEP address that were last saved, in any boot. */
  readonly held: SavedLease['held']
  readonly #file: StateFile<v.InferOutput<typeof claimsFileSchema>>
  readonly #boot: BootClock
  readonly #clock: Clock

  constructor(ctx: StateContext & { readonly clock: Clock }, boot: BootClock) {
    this.#file = openStateFile(ctx, 'overlay-claims.json', claimsFileSchema)
    this.#boot = boot
    this.#clock = ctx.clock
    const found = this.#file.take()
    this.held = found?.held ?? []
    if (found?.boot === boot.id) this.saved = shiftClock(found, ctx.clock.nowMs() - boot.uptimeMs())
  }

  save(saved: SavedLease | undefined, onSaved?: () => void): void {
    const shifted = saved && shiftClock(saved, this.#boot.uptimeMs() - this.#clock.nowMs())
    this.#file.saveSync(shifted && { boot: this.#boot.id, ...shifted }, onSaved)
  }
}

function shiftClock({ lease, held }: SavedLease, byMs: number): SavedLease {
  const { nowMs, wallMs } = lease.since
  return { lease: { ...lease, since: { nowMs: nowMs + byMs, wallMs } }, held }
}

/**
 * Returns the IP addresses and MAC of a node's VTEP. `index` is the offset within the VTEP address
 * ranges and starts at 1.
 */
function buildVtep(mac: Mac, index: number, ranges: VtepRanges): Vtep {
  return {
    address: addressAt(ranges.vtepRange, BigInt(index)) as Ipv4,
    address6: addressAt(ranges.vtepRange6, BigInt(index)) as Ipv6,
    mac,
  }
}

/**
 * Returns the offsets of all assignable VTEP addresses, without network and broadcast addresses.
 * The default /20 range is extended to a /18 for large clusters. The configured range is listed
 * first, because older navstar versions and DC/OS nodes have no route to the additional addresses.
 */
function listVtepIndexes(ranges: VtepRanges): readonly IndexRange[] {
  const size = Number(countAddresses(ranges.vtepRange))
  const length = Number(countAddresses(widenVtepRange(ranges))) / size
  return Array.from({ length }, (_, part) => ({ first: part * size + 1, count: size - 2 }))
}
