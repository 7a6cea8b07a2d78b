/**
 * The state machine that reserves a VTEP address, and subnets of each overlay network, for this
 * node in the cluster's database. It performs no I/O: it receives events and the time, and returns
 * actions. `docs/overlay.md` describes the protocol.
 *
 * Each node has a lease, a database record that it renews periodically and that lists its
 * reservations. A subnet or VTEP address is added to the lease before it is reserved.
 *
 * Releasing one takes four steps, in this order. The node stops using it, removes it from
 * `overlay-claims.json`, marks it in the lease as being released, and finally clears the
 * reservation.
 */

import { createHash } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import type { Cidr } from '../../model/cidr.ts'
import { familyOf, type Ipv4, type Ipv6, ipFromBigint, ipToBigint } from '../../model/ip.ts'
import { deriveVtepMac } from '../../model/mac.ts'
import {
  countSubnets,
  type Network,
  type NodeSubnet,
  type SubnetKey,
  subnetCidrsOf,
  subnetKeyOf,
  type Vtep,
} from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import type { VtepRanges } from '../config.ts'
import { NetworkCatalog } from '../networks/registry.ts'
import {
  areSubnetsNearlyFull,
  type SubnetAddressUsage,
  type SubnetWithAddressUsage,
  SurplusSubnetTracker,
} from './demand.ts'
import { LocalSubnetLeaseTracker, SubnetAndVtepReservations } from './lease.ts'
import {
  buildSubnetOwnersStorePath,
  computeElapsedMs,
  type KeyValueStoreRequest,
  type KeyValueStoreResponse,
  type MonotonicAndWallTime,
  NETWORK_DEFINITIONS_STORE_PATH,
  NODE_LEASES_STORE_PATH,
  type SavedLeaseAndAllocations,
  type SavedSubnetOrVtepAllocation,
  SUBNET_OWNERS_STORE_PATH,
  type SubnetAllocatorAction,
  type SubnetAllocatorEvent,
  type TimestampedKeyValueRequest,
  VTEP_OWNERS_STORE_PATH,
} from './schema.ts'

/**
 * The maximum interval at which this node renews the lease on its subnets in the cluster's
 * database. A renewal also reveals whether another host or an operator has modified the lease.
 */
const MAX_RENEW_MS = 300_000
/**
 * If the network definitions in the cluster's database cannot be parsed, they are read again after
 * this delay.
 */
const UNREADABLE_MS = 5000

/**
 * The settings for allocating this node's subnets and VTEP address: the node's id, the lease
 * duration, the delay before releasing an empty subnet, and the number of VTEP addresses.
 */
export interface SubnetAllocationSettings {
  readonly node: NodeId
  readonly instanceId: string
  readonly leaseMs: number
  /** How long a subnet that the node no longer needs must stay empty before it is released. */
  readonly surplusGraceMs: number
  /** The number of allocatable VTEP addresses. Their indexes range from 1 to this value. */
  readonly vtepCount: number
}

/** A subnet or VTEP address that this node has reserved in the shared store. */
export interface AllocatedSubnetOrVtep extends SavedSubnetOrVtepAllocation {
  /**
   * True if the cluster's database has confirmed that this node still owns the subnet. Only then
   * may new containers get addresses from it.
   */
  readonly isOpen: boolean
}

/**
 * Decides which request this node sends to the shared store next, in order to acquire, renew or
 * release its subnets and VTEP address.
 */
export class SubnetAllocationEngine {
  readonly #settings: SubnetAllocationSettings
  readonly #renewMs: number
  readonly #lease: LocalSubnetLeaseTracker
  readonly #claims: SubnetAndVtepReservations
  readonly #surplus: SurplusSubnetTracker
  readonly #pools = new Map<string, FreeSubnetOrVtepSearch>()
  #areNetworksKnown = false
  #usage: ReadonlyMap<SubnetKey, SubnetAddressUsage> = new Map()
  #saved: SavedLeaseAndAllocations | undefined
  #pending: TimestampedKeyValueRequest | undefined
  /**
   * After a failed request to the cluster's database, no further request is sent before this time.
   */
  #backoffUntilMs = 0
  #nowMs = 0

  constructor(settings: SubnetAllocationSettings) {
    const { node, instanceId, leaseMs, surplusGraceMs, vtepCount } = settings
    this.#settings = settings
    this.#renewMs = Math.min(MAX_RENEW_MS, leaseMs / 12)
    this.#lease = new LocalSubnetLeaseTracker(
      `${NODE_LEASES_STORE_PATH}/${node}`,
      instanceId,
      this.#renewMs,
    )
    this.#claims = new SubnetAndVtepReservations(node)
    this.#surplus = new SurplusSubnetTracker(surplusGraceMs)
    this.#pools.set(
      VTEP_OWNERS_STORE_PATH,
      new FreeSubnetOrVtepSearch(
        { path: VTEP_OWNERS_STORE_PATH, first: 1, count: vtepCount },
        node,
      ),
    )
  }

  claimedIndexes(): readonly AllocatedSubnetOrVtep[] {
    const { term, confirmed } = this.#lease
    return this.#claims.all.flatMap((claim) => {
      const { pool, index, version } = claim
      const isOpen = confirmed !== undefined && claim.isConfirmedIn(term)
      return version === undefined ? [] : [{ pool, index, version, isOpen }]
    })
  }

  /**
   * Returns true if this node has renewed the lease on its subnets recently enough to assign new
   * container addresses. It stops assigning when 75% of the lease duration has passed without a
   * renewal. That leaves a margin before other nodes may take over its subnets.
   */
  isFresh(at: MonotonicAndWallTime): boolean {
    const since = this.#lease.confirmed?.since
    return since !== undefined && computeElapsedMs(since, at) < this.#settings.leaseMs * 0.75
  }

  /**
   * True once this node knows which subnets and VTEP address it owns. After a daemon restart, each
   * earlier allocation must first be either confirmed or given up.
   */
  get isSettled(): boolean {
    if (this.#lease.confirmed === undefined || !this.#areNetworksKnown) return false
    return this.#claims.all.every(({ version, isToBeFreed }) => {
      return version !== undefined || isToBeFreed
    })
  }

  get isSuperseded(): boolean {
    return this.#lease.isSuperseded
  }

  get nextDueMs(): number {
    const isBackingOff = this.#nowMs < this.#backoffUntilMs
    const requestMs = isBackingOff ? this.#backoffUntilMs : this.#lease.renewAtMs
    return Math.min(
      this.#pending === undefined ? requestMs : Number.POSITIVE_INFINITY,
      this.#surplus.dueMs,
      ...[...this.#pools.values()].map(({ fullUntilMs }) => fullUntilMs),
    )
  }

  handle(input: SubnetAllocatorEvent, at: MonotonicAndWallTime): readonly SubnetAllocatorAction[] {
    this.#nowMs = at.nowMs
    this.#apply(input)
    this.#claims.adopt(this.#lease.takeFound())
    const gone = this.#claims.dropGone(this.#pending?.request.path)
    const lost = gone.map((number) => ({ kind: 'lost', number }) as const)
    const full = this.#lease.isRead ? this.#updateClaims() : []
    return [...lost, ...full, ...this.#save(), ...this.#nextRequest(at)]
  }

  #apply(input: SubnetAllocatorEvent): void {
    switch (input.kind) {
      case 'tick': {
        this.#usage = input.usage
        const networks = [...this.#pools.keys()]
          .filter(isSubnetPool)
          .map((path) => this.#used(path))
        const surplus = this.#claims.get(this.#surplus.findReleasable(networks, this.#nowMs) ?? '')
        if (surplus !== undefined) surplus.isToBeFreed = true
        return
      }
      case 'restored': {
        const { lease, held } = input.saved
        this.#lease.restore(lease)
        for (const number of held)
          this.#claims.add(number).restore(number.version, this.#lease.term)
        return
      }
      case 'networks':
        this.#setNetworks(input.networks)
        return
      case 'response':
        this.#onResponse(input.request, input.response)
        return
    }
  }

  /**
   * Processes the store's response to the request in flight. A response to any other request is
   * ignored.
   */
  #onResponse(request: KeyValueStoreRequest, response: KeyValueStoreResponse): void {
    const pending = this.#pending
    if (request !== pending?.request) return
    this.#pending = undefined
    const isOfLease = request.path === this.#lease.path
    if (response.kind === 'failed') {
      this.#backoffUntilMs = this.#nowMs + response.retryMs
      if (isOfLease) this.#lease.onFailure(pending)
      else this.#claims.postpone(request.path)
    } else if (isOfLease) {
      this.#lease.onResponse(pending, response.claim)
      if (this.isSuperseded) this.#backoffUntilMs = this.#nowMs + 2 * this.#renewMs
    } else if (request.path === NETWORK_DEFINITIONS_STORE_PATH)
      this.#checkNetworks(response.claim?.value)
    else this.#claims.onResponse(request, response.claim, this.#lease.term)
  }

  #checkNetworks(networks: string | undefined): void {
    try {
      this.#claims.checkNetworks(NetworkCatalog.parse(networks).ids)
    } catch {
      this.#backoffUntilMs = this.#nowMs + UNREADABLE_MS
      this.#claims.postpone(NETWORK_DEFINITIONS_STORE_PATH)
    }
  }

  #used(pool: string): readonly SubnetWithAddressUsage[] {
    return this.#claims.inPool(pool).map(({ path }) => {
      return {
        path,
        usage: this.#usage.get(path.slice(SUBNET_OWNERS_STORE_PATH.length + 1) as SubnetKey),
      }
    })
  }

  #setNetworks(networks: readonly Network[]): void {
    const ready = networks.filter(({ awaits }) => awaits === undefined)
    const counts = new Map(
      ready.map((network) => [buildSubnetOwnersStorePath(network.id), countSubnets(network)]),
    )
    for (const path of this.#pools.keys()) {
      if (isSubnetPool(path) && !counts.has(path)) this.#pools.delete(path)
    }
    for (const [path, count] of counts) {
      const pool =
        this.#pools.get(path) ??
        new FreeSubnetOrVtepSearch({ path, first: 0, count }, this.#settings.node)
      pool.isClosed = false
      this.#pools.set(path, pool)
    }
    this.#areNetworksKnown = true
  }

  /**
   * Starts acquiring the subnets and VTEP address that this node lacks, and starts releasing
   * subnets whose network no longer exists.
   */
  #updateClaims(): readonly SubnetAllocatorAction[] {
    if (this.#areNetworksKnown) {
      for (const claim of this.#claims.all) {
        const pool = this.#pools.get(claim.pool)
        if (pool === undefined) claim.isToBeFreed = true
        else if (claim.isNetworkGone) pool.isClosed = true
      }
    }
    return [...this.#pools.values()].flatMap((pool) => this.#claimFrom(pool))
  }

  #claimFrom(pool: FreeSubnetOrVtepSearch): readonly SubnetAllocatorAction[] {
    const claims = this.#claims.inPool(pool.path)
    const isMissing =
      claims.length === 0 ||
      (isSubnetPool(pool.path) && areSubnetsNearlyFull(this.#used(pool.path)))
    if (!isMissing) {
      // This node needs no further subnet or VTEP address here, so reset the search for a free one.
      // Do so only once the database has confirmed every reservation: a pending one can still fail,
      // and the search would then repeat candidates that are known to be taken.
      if (claims.every(({ version }) => version !== undefined)) pool.rewind()
      return []
    }
    const wasFull = pool.isFull
    let index = pool.next(this.#nowMs)
    while (index !== undefined && this.#claims.get(`${pool.path}/${index}`) !== undefined) {
      index = pool.next(this.#nowMs)
    }
    if (index !== undefined) this.#claims.add({ pool: pool.path, index })
    return pool.isFull && !wasFull ? [{ kind: 'full', pool: pool.path }] : []
  }

  /**
   * Returns an action that saves this node's subnets and VTEP address to disk, or no action if they
   * are unchanged. The file is written before a subnet is released in the cluster's database. A
   * restarted daemon therefore never restores a subnet that it has given up.
   */
  #save(): readonly SubnetAllocatorAction[] {
    const lease = this.#lease.confirmed
    const held = this.claimedIndexes().filter(({ isOpen }) => isOpen)
    const saved = lease && { lease, held: held.map(({ isOpen: _, ...number }) => number) }
    if (isDeepStrictEqual(saved, this.#saved)) return []
    this.#saved = saved
    return [{ kind: 'save', saved }]
  }

  #nextRequest(at: MonotonicAndWallTime): readonly SubnetAllocatorAction[] {
    if (this.#pending !== undefined || at.nowMs < this.#backoffUntilMs) return []
    // Send any pending update of this node's lease first. The lease lists the node's subnets and
    // VTEP address, and each must appear in that list before it is reserved in the database.
    const request = this.#lease.next(this.#claims.all, at) ?? this.#claims.next(this.#lease.term)
    if (request === undefined) return []
    this.#pending = { request, sentAt: at }
    return [{ kind: 'request', request }]
  }
}

function isSubnetPool(pool: string): boolean {
  return pool !== VTEP_OWNERS_STORE_PATH
}

/**
 * The delay before searching again for a free subnet or VTEP address after all were found taken.
 */
const FULL_MS = 60_000

/**
 * Produces the candidates that a node tries when it searches for a free subnet or VTEP address. The
 * order is pseudo-random and derived from the node id. Thousands of nodes that start together
 * therefore rarely collide, and a node tends to get its previous subnets back.
 */
export class FreeSubnetOrVtepSearch {
  /**
   * The path in the shared store under which these subnets or VTEP addresses are allocated, e.g.
   * `vteps`.
   */
  readonly path: string
  /**
   * True if the overlay network has been removed, so that no more of its subnets may be allocated.
   */
  isClosed = false
  /**
   * The time at which to search again after all subnets or VTEP addresses were found taken.
   * Infinity if no such retry is pending.
   */
  fullUntilMs: number = Number.POSITIVE_INFINITY
  readonly #first: number
  readonly #count: number
  readonly #start: number
  readonly #stride: number
  #tried = 0

  /**
   * Creates a search over `count` subnets or VTEP addresses, which are numbered consecutively
   * starting at `first`.
   */
  constructor(
    {
      path,
      first,
      count,
    }: { readonly path: string; readonly first: number; readonly count: number },
    node: NodeId,
  ) {
    this.path = path
    this.#first = first
    this.#count = count
    const seed = createHash('sha256').update(`${node}/${path}`).digest()
    this.#start = seed.readUInt32BE(0) % count
    this.#stride = coprimeFrom(1 + (seed.readUInt32BE(4) % count), count)
  }

  /** True if the last search found every subnet or VTEP address already allocated. */
  get isFull(): boolean {
    return this.fullUntilMs < Number.POSITIVE_INFINITY
  }

  /**
   * Restarts the search for a free subnet or VTEP address at this node's first choice, which is
   * derived from its node id.
   */
  rewind(): void {
    this.#tried = 0
    this.fullUntilMs = Number.POSITIVE_INFINITY
  }

  /**
   * Returns the index of the next subnet or VTEP address to try. Returns undefined if the network
   * was removed, or if all candidates were recently found taken.
   */
  next(nowMs: number): number | undefined {
    if (this.isClosed) return undefined
    if (nowMs >= this.fullUntilMs) this.rewind()
    if (this.#tried === this.#count) {
      if (!this.isFull) this.fullUntilMs = nowMs + FULL_MS
      return undefined
    }
    return this.#first + ((this.#start + this.#tried++ * this.#stride) % this.#count)
  }
}

/**
 * Returns the smallest integer of at least `least` that is coprime to `count`. Stepping by it
 * modulo `count` visits every index once.
 */
function coprimeFrom(least: number, count: number): number {
  let stride = least
  while (commonDivisor(stride, count) !== 1) stride++
  return stride
}

function commonDivisor(left: number, right: number): number {
  return right === 0 ? left : commonDivisor(right, left % right)
}

/**
 * Converts this node's allocations to subnets with their CIDR prefixes. The VTEP allocation and
 * subnets of unknown networks are skipped.
 */
export function convertAllocationsToSubnets(
  held: readonly AllocatedSubnetOrVtep[],
  networks: Iterable<Network>,
): ReadonlyMap<SubnetKey, NodeSubnet> {
  const byPool = new Map(
    [...networks].map((network) => [buildSubnetOwnersStorePath(network.id), network]),
  )
  const ownSubnets = held.flatMap(({ pool, index, version, isOpen }): NodeSubnet[] => {
    const network = byPool.get(pool)
    if (network === undefined) return []
    const { name, id: networkId } = network
    const subnets = subnetCidrsOf(network, index)
    return [{ network: name, networkId, index, version, subnets, isOpen }]
  })
  return new Map(ownSubnets.map((subnet) => [subnetKeyOf(subnet), subnet]))
}

/**
 * Returns the IP addresses and MAC of a node's VTEP. `index` is the offset within the VTEP address
 * ranges and starts at 1.
 */
export function buildVtep(node: NodeId, index: number, ranges: VtepRanges): Vtep {
  return {
    address: addressAt(ranges.vtepRange, index) as Ipv4,
    address6: addressAt(ranges.vtepRange6, index) as Ipv6,
    mac: deriveVtepMac(node),
  }
}

/** Returns the number of VTEP addresses, excluding the IPv4 network and broadcast addresses. */
export function countVtepAddresses({ vtepRange }: VtepRanges): number {
  return 2 ** (32 - vtepRange.prefixLength) - 2
}

function addressAt({ base }: Cidr, index: number): string {
  return ipFromBigint(ipToBigint(base) + BigInt(index), familyOf(base))
}
