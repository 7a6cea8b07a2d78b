/**
 * The state machine that reserves a VTEP address, and subnets of each overlay network, for this
 * node in the allocation store. It performs no I/O: it receives events and the time, and returns
 * actions. `docs/design/overlay.md` describes the protocol.
 *
 * Each node has a lease, a store entry that it renews periodically and that lists its
 * claims. A subnet or VTEP address is added to the lease before it is reserved.
 *
 * Releasing one takes four steps, in this order. The node stops using it, removes it from
 * `overlay-claims.json`, marks it in the lease as being released, and finally clears the
 * claim.
 *
 * The store can lose data, so gossip and the kernel serve as second sources. The node never claims
 * a subnet that a peer advertises, rereads its claims in each new session, and writes back those
 * that the store has lost (`docs/design/adr/0021-store-repair.md`).
 *
 * The embedded store has no replica, so its outages can be long. During one, a node keeps assigning
 * addresses from every subnet of its own that no peer advertises, whatever the age of its lease
 * (`docs/design/adr/0030-embedded-store.md`).
 */

import { isDeepStrictEqual } from 'node:util'
import { cidrsOverlap, findUsedParts, type RangeInUse } from '../../model/cidr.ts'
import {
  countSubnets,
  type Network,
  type NodeSubnet,
  type SubnetKey,
  subnetCidrsOf,
  subnetKeyOf,
} from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import { Manifest } from '../networks/registry.ts'
import { areNearlyFull, type SubnetUsage, SurplusTracker, type UsedSubnet } from './demand.ts'
import { type Claim, Claims, LocalLease } from './lease.ts'
import {
  elapsedMsBetween,
  type Instant,
  type KernelClaim,
  LEASES_PATH,
  type LeaseAction,
  type LeaseEvent,
  MANIFEST_PATH,
  type PeerClaims,
  parseLease,
  parseOwner,
  type SavedClaim,
  type SavedLease,
  type StoreRequest,
  type StoreResponse,
  SUBNETS_PATH,
  subnetsPathOf,
  type TimedRequest,
  VTEPS_PATH,
} from './schema.ts'
import { ClaimSearch, type IndexRange } from './search.ts'

/**
 * The maximum interval at which this node renews the lease on its subnets in the allocation
 * store. A renewal also reveals whether another host or an operator has modified the lease.
 */
const MAX_RENEW_MS = 300_000
/**
 * If the network definitions in the allocation store cannot be parsed, they are read again after
 * this delay.
 */
const UNREADABLE_MS = 5000
/**
 * If a peer announces a subnet or VTEP address that this node has reserved, this node rereads its
 * claims from the allocation store at this interval.
 */
const CONFLICT_CHECK_MS = 5000

/**
 * The settings for allocating this node's subnets and VTEP address: the node's id, the lease
 * duration, the delay before releasing an empty subnet, and the available VTEP addresses.
 */
export interface LeaseSettings {
  readonly node: NodeId
  readonly instanceId: string
  readonly leaseMs: number
  /** How long a subnet that the node no longer needs must stay empty before it is released. */
  readonly surplusGraceMs: number
  /**
   * The VTEP addresses that may be allocated, as ranges of offsets from the start of the VTEP
   * address range. Earlier ranges are preferred.
   */
  readonly vtepIndexes: readonly IndexRange[]
}

/** A subnet or VTEP address that this node has reserved in the shared store. */
export interface HeldClaim extends SavedClaim {
  /**
   * True if the allocation store has confirmed that this node still owns the subnet. Only then
   * may new containers get addresses from it.
   */
  readonly isOpen: boolean
}

/**
 * Decides which request this node sends to the shared store next, in order to acquire, renew or
 * release its subnets and VTEP address.
 */
export class LeaseEngine {
  readonly #settings: LeaseSettings
  readonly #renewMs: number
  readonly #lease: LocalLease
  readonly #claims: Claims
  readonly #surplus: SurplusTracker
  readonly #pools = new Map<string, ClaimSearch>()
  #areNetworksKnown = false
  #networksByPool: ReadonlyMap<string, Network> = new Map()
  #rangesInUse: readonly RangeInUse[] = []
  /** For each subnet pool, the parts of its network that this host uses for other purposes. */
  readonly #usedParts = new Map<string, readonly RangeInUse[]>()
  #peers: PeerClaims | undefined
  #isVerificationDue = false
  #renewedAt: Instant | undefined
  #conflictCheckMs = Number.POSITIVE_INFINITY
  /**
   * True if this node's subnet lease may have expired at some point. The subnets that are
   * configured in this host's kernel may then have been given to other nodes.
   */
  #wasExpired = false
  #usage: ReadonlyMap<SubnetKey, SubnetUsage> = new Map()
  #saved: SavedLease | undefined
  #pending: TimedRequest | undefined
  /**
   * After a failed request to the allocation store, no further request is sent before this time.
   */
  #backoffUntilMs = 0
  #nowMs = 0
  /** True if the last request failed, and the node may work without the store meanwhile. */
  #isOutage = false
  #heldBeforeReboot: readonly SavedClaim[] = []

  constructor(settings: LeaseSettings) {
    const { node, instanceId, leaseMs, surplusGraceMs, vtepIndexes } = settings
    this.#settings = settings
    this.#renewMs = Math.min(MAX_RENEW_MS, leaseMs / 12)
    this.#lease = new LocalLease(`${LEASES_PATH}/${node}`, instanceId, this.#renewMs)
    this.#claims = new Claims(node)
    this.#surplus = new SurplusTracker(surplusGraceMs)
    this.#pools.set(VTEPS_PATH, new ClaimSearch(VTEPS_PATH, vtepIndexes, node))
  }

  claimedIndexes(): readonly HeldClaim[] {
    return this.#claims.all.flatMap((claim) => {
      const { pool, index, version } = claim
      return version === undefined ? [] : [{ pool, index, version, isOpen: this.#isOpen(claim) }]
    })
  }

  #isOpen(claim: Claim): boolean {
    const isConfirmed = this.#isConfirmed(claim)
    if (!this.isBridgingOutage) return isConfirmed
    return (isConfirmed && claim.isProtected) || this.#peers?.advertisersOf(claim).length === 0
  }

  #isConfirmed(claim: Claim): boolean {
    return this.#lease.confirmed !== undefined && claim.isConfirmedIn(this.#lease.term)
  }

  /** True while the store is unreachable and this node works with the subnets that it has. */
  get isBridgingOutage(): boolean {
    if (!this.#isOutage || this.isSuperseded || this.#peers === undefined) return false
    return this.#claims.inPool(VTEPS_PATH).some(({ version }) => version !== undefined)
  }

  /** Takes the allocations from before a reboot back into use, except those that a peer advertises. */
  #resumeAfterReboot(peers: PeerClaims): void {
    const free = this.#heldBeforeReboot.filter((each) => peers.advertisersOf(each).length === 0)
    this.#heldBeforeReboot = []
    if (free.every(({ pool }) => isSubnetPool(pool))) return
    // Term 0 precedes all terms, so each claim is confirmed again once the store answers.
    for (const each of free) this.#claims.add(each).restore(each.version, 0)
  }

  /**
   * Returns true if this node has renewed the lease on its subnets recently enough to assign new
   * container addresses. It stops assigning when 75% of the lease duration has passed without a
   * renewal. That leaves a margin before other nodes may take over its subnets.
   */
  isFresh(at: Instant): boolean {
    if (this.isBridgingOutage) return true
    const since = this.#lease.confirmed?.since
    return since !== undefined && elapsedMsBetween(since, at) < this.#settings.leaseMs * 0.75
  }

  /**
   * True once this node knows which subnets and VTEP address it owns. After a daemon restart, this
   * stays false until each one that the node had before has been either confirmed as its own or
   * given up.
   */
  get isSettled(): boolean {
    const hasLease = this.#lease.confirmed !== undefined || this.isBridgingOutage
    if (!hasLease || !this.#areNetworksKnown) return false
    // A new subnet cannot be confirmed during an outage, and the other subnets must not wait for it.
    if (this.isBridgingOutage) return !this.isRecovering
    const isPending = ({ version, isToBeFreed }: Claim) => version === undefined && !isToBeFreed
    return !this.#claims.all.some(isPending)
  }

  /**
   * True while the allocation store has not yet confirmed that this node owns a subnet or VTEP
   * address that was already configured in the kernel at start-up.
   */
  get isRecovering(): boolean {
    return this.#claims.all.some(({ inKernel, version, isToBeFreed }) => {
      return inKernel !== undefined && version === undefined && !isToBeFreed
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
      this.#conflictCheckMs,
      ...[...this.#pools.values()].map(({ fullUntilMs }) => fullUntilMs),
    )
  }

  handle(input: LeaseEvent, at: Instant): readonly LeaseAction[] {
    this.#nowMs = at.nowMs
    this.#updateProtection(at)
    this.#apply(input)
    if (this.#isOutage && this.#peers !== undefined) this.#resumeAfterReboot(this.#peers)
    this.#claims.adopt(this.#lease.takeFound())
    this.#updateProtection(at)
    if (this.#peers !== undefined) this.#resolveConflicts(this.#peers)
    const gone = this.#claims.dropGone(this.#pending?.request.path)
    const lost = gone.map(({ pool, index }) => ({ kind: 'lost', number: { pool, index } }) as const)
    const searches = this.#lease.isRead ? this.#updateClaims() : []
    return [...lost, ...this.#takeRepairs(), ...searches, ...this.#save(), ...this.#nextRequest(at)]
  }

  /**
   * Updates `isProtected` on this node's subnets and VTEP address. The flag means that no other
   * node can have acquired them legitimately. It is set on each confirmed claim while this
   * node's lease is certainly valid. It is cleared on all claims once the lease may have
   * expired.
   */
  #updateProtection(at: Instant): void {
    if (this.#lease.confirmed !== undefined) this.#renewedAt = this.#lease.confirmed.since
    const ageMs = this.#renewedAt === undefined ? 0 : elapsedMsBetween(this.#renewedAt, at)
    const mayHaveExpired = this.isSuperseded || ageMs >= this.#settings.leaseMs * 0.75
    this.#wasExpired ||= mayHaveExpired
    for (const claim of this.#claims.all) {
      if (mayHaveExpired) claim.isProtected = false
      else if (claim.isConfirmedIn(this.#lease.term)) claim.isProtected = true
    }
  }

  /**
   * Resolves the conflicts in which another node also claims one of this node's subnets or its VTEP
   * address. While a conflict persists, the owners are periodically reread from the allocation
   * store.
   */
  #resolveConflicts(peers: PeerClaims): void {
    for (const claim of this.#claims.all)
      if (!claim.isToBeFreed) this.#resolveConflict(claim, peers)
    const hasConflict = this.#claims.all.some(
      (claim) => !claim.isToBeFreed && peers.advertisersOf(claim).length > 0,
    )
    if (!hasConflict) this.#conflictCheckMs = Number.POSITIVE_INFINITY
    else if (this.#nowMs >= this.#conflictCheckMs || !Number.isFinite(this.#conflictCheckMs)) {
      this.#conflictCheckMs = this.#nowMs + CONFLICT_CHECK_MS
      this.#isVerificationDue = true
    }
  }

  /**
   * Decides which node keeps a subnet or VTEP address when the store or gossip shows that
   * another node also holds it. If only one of the two nodes has containers that use it, that node
   * keeps it. Otherwise, the owner recorded in the store keeps it.
   *
   * An advertisement alone never makes this node release a confirmed claim, because any member can
   * advertise anything. The node with the containers must take the claim over in the store.
   */
  #resolveConflict(claim: Claim, peers: PeerClaims): void {
    const { rival, version, inKernel } = claim
    const advertisers = peers.advertisersOf(claim)
    const isUsedHere = this.#isUsed(claim)
    const users = advertisers.filter(({ isUsed }) => isUsed).map(({ node }) => node)
    const isNew = version === undefined && inKernel === undefined
    claim.isToBeFreed = isNew && advertisers.length > 0
    if (claim.isToBeFreed || rival === undefined) return
    const isEntitled = (claim.isProtected || rival.isOlder) && isUsedHere
    claim.isTakingOver =
      peers.isPredecessor(rival.node) || (isEntitled && !users.includes(rival.node))
    claim.needsRepair ||= claim.isTakingOver
  }

  /**
   * Returns true if containers may be using the given subnet. For a VTEP address, returns true if
   * containers may be using any of this node's subnets.
   */
  #isUsed(claim: Claim): boolean {
    if (claim.version === undefined) return claim.inKernel?.isUsed === true
    if (isSubnetPool(claim.pool)) return this.#usageOf(claim.path)?.used !== 0
    return this.#claims.all.some((each) => isSubnetPool(each.pool) && this.#isUsed(each))
  }

  #takeRepairs(): readonly LeaseAction[] {
    const { term } = this.#lease
    const repaired = this.#claims.all.filter(
      (claim) => claim.needsRepair && claim.isConfirmedIn(term),
    )
    for (const claim of repaired) claim.needsRepair = false
    return repaired.map(({ path }) => ({ kind: 'repaired', path }))
  }

  /**
   * Starts reserving for this node the subnets and the VTEP address that were already configured in
   * the kernel when the daemon started.
   */
  #resume(inKernel: readonly KernelClaim[]): void {
    for (const { pool, index, isUsed } of inKernel) {
      const claim = this.#claims.add({ pool, index })
      claim.inKernel = { isUsed }
      claim.isProtected ||= !this.#wasExpired
    }
  }

  #apply(input: LeaseEvent): void {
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
        // The store may have been replaced meanwhile, so the lease is read before it is renewed.
        this.#isVerificationDue = true
        for (const number of held)
          this.#claims.add(number).restore(number.version, this.#lease.term)
        return
      }
      case 'rebooted':
        this.#heldBeforeReboot = input.held
        return
      case 'networks':
        this.#setNetworks(input.networks)
        this.#resume(input.inKernel ?? [])
        return
      case 'host':
        this.#rangesInUse = input.rangesInUse
        this.#usedParts.clear()
        return
      case 'peers':
        this.#peers = input.peers
        return
      case 'verify':
        this.#isVerificationDue = true
        // The embedded store sends this event when it is available again.
        if (this.#isOutage) this.#backoffUntilMs = 0
        return
      case 'listed': {
        const taken = [...input.claims].filter(([, { value }]) => {
          const owner = parseOwner(value)
          const isOurs = owner === this.#settings.node || this.#peers?.isPredecessor(owner ?? '')
          return owner !== undefined && !isOurs
        })
        this.#pools.get(input.pool)?.setTaken(new Set(taken.map(([index]) => Number(index))))
        return
      }
      case 'response':
        this.#onResponse(input.request, input.response)
        return
    }
  }

  /**
   * Processes a response from the store. The response is ignored unless it belongs to the
   * one request that is currently pending.
   */
  #onResponse(request: StoreRequest, response: StoreResponse): void {
    const pending = this.#pending
    if (request !== pending?.request) return
    this.#pending = undefined
    this.#isOutage = response.kind === 'failed' && response.isOutage === true
    if (response.kind === 'done') this.#heldBeforeReboot = []
    const isOfLease = request.path === this.#lease.path
    if (response.kind === 'failed') {
      this.#backoffUntilMs = this.#nowMs + response.retryMs
      if (isOfLease) this.#lease.onFailure(pending)
      else this.#claims.postpone(request.path)
    } else if (isOfLease) {
      this.#lease.onResponse(pending, response.claim)
      this.#wasExpired ||= parseLease(response.claim?.value ?? '').isExpired
      if (this.isSuperseded) this.#backoffUntilMs = this.#nowMs + 2 * this.#renewMs
    } else if (request.path === MANIFEST_PATH) this.#checkNetworks(response.claim?.value)
    else this.#claims.onResponse(request, response.claim, this.#lease.term)
  }

  #checkNetworks(networks: string | undefined): void {
    try {
      this.#claims.checkNetworks(Manifest.parse(networks).ids)
    } catch {
      this.#backoffUntilMs = this.#nowMs + UNREADABLE_MS
      this.#claims.postpone(MANIFEST_PATH)
    }
  }

  #used(pool: string): readonly UsedSubnet[] {
    return this.#claims.inPool(pool).map(({ path }) => ({ path, usage: this.#usageOf(path) }))
  }

  #usageOf(path: string): SubnetUsage | undefined {
    return this.#usage.get(path.slice(SUBNETS_PATH.length + 1) as SubnetKey)
  }

  #setNetworks(networks: readonly Network[]): void {
    const byPool = new Map(networks.map((each) => [subnetsPathOf(each.id), each]))
    for (const path of this.#pools.keys()) {
      if (isSubnetPool(path) && !byPool.has(path)) this.#pools.delete(path)
    }
    for (const [path, network] of byPool) {
      const indexes = [{ first: 0, count: countSubnets(network) }]
      const pool = this.#pools.get(path) ?? new ClaimSearch(path, indexes, this.#settings.node)
      // Allocate no new subnets in a network that overlaps still-leased subnets of a deleted or
      // redefined network. Subnets that are already allocated are kept.
      pool.isClosed = network.awaits !== undefined
      this.#pools.set(path, pool)
    }
    this.#networksByPool = byPool
    this.#usedParts.clear()
    this.#areNetworksKnown = true
  }

  #overlapsHostNetwork(pool: string, index: number): boolean {
    const network = this.#networksByPool.get(pool)
    if (network === undefined) return false
    const used =
      this.#usedParts.get(pool) ??
      network.ranges.flatMap(({ cidr }) => findUsedParts(cidr, this.#rangesInUse))
    this.#usedParts.set(pool, used)
    if (used.length === 0) return false
    return subnetCidrsOf(network, index).some((subnet) =>
      used.some(({ cidr }) => cidrsOverlap(cidr, subnet)),
    )
  }

  /**
   * Starts acquiring the subnets and VTEP address that this node lacks, and starts releasing
   * subnets whose network no longer exists.
   */
  #updateClaims(): readonly LeaseAction[] {
    // Allocate nothing until the overlay networks are known, not even the VTEP address. The event
    // that delivers the networks also reports which subnets and VTEP address are already configured
    // in the kernel.
    if (!this.#areNetworksKnown) return []
    for (const claim of this.#claims.all) if (!this.#pools.has(claim.pool)) claim.isToBeFreed = true
    // A node needs only one VTEP address, but an outdated store entry can list a second one.
    // Keep the address that is configured in the kernel, and release the rest.
    const vteps = this.#claims.inPool(VTEPS_PATH)
    const kept = vteps.find(({ inKernel }) => inKernel !== undefined) ?? vteps[0]
    for (const claim of vteps) if (claim !== kept) claim.isToBeFreed = true
    const peers = this.#peers
    return peers ? [...this.#pools.values()].flatMap((pool) => this.#claimFrom(pool, peers)) : []
  }

  #claimFrom(pool: ClaimSearch, peers: PeerClaims): readonly LeaseAction[] {
    const claims = this.#claims.inPool(pool.path)
    const isMissing =
      claims.length === 0 || (isSubnetPool(pool.path) && areNearlyFull(this.#used(pool.path)))
    if (!isMissing) {
      // This node needs no further subnet or VTEP address from this pool, so reset the search for a
      // free one. Wait until the store has confirmed all claims, though. If one failed
      // after the reset, the search would retry candidates that are known to be taken.
      if (claims.every(({ version }) => version !== undefined)) pool.rewind()
      return []
    }
    const isGone = this.#claims.all.some((claim) => claim.pool === pool.path && claim.isNetworkGone)
    if (isGone) pool.isRemoved = true
    const wasFull = pool.isFull
    const isExcluded = (index: number) =>
      this.#claims.get(`${pool.path}/${index}`) !== undefined ||
      peers.advertisersOf({ pool: pool.path, index }).length > 0 ||
      this.#overlapsHostNetwork(pool.path, index)
    const index = pool.next(this.#nowMs, isExcluded)
    if (index === 'list') return [{ kind: 'list', pool: pool.path }]
    if (index !== undefined) this.#claims.add({ pool: pool.path, index })
    return pool.isFull && !wasFull ? [{ kind: 'full', pool: pool.path }] : []
  }

  /**
   * Returns an action that saves this node's subnets and VTEP address to disk. Returns an empty
   * list if they have not changed since the last save.
   *
   * A subnet is removed from the file before it is released in the allocation store. A restarted
   * daemon therefore never loads a subnet that it has already released.
   */
  #save(): readonly LeaseAction[] {
    const lease = this.#lease.confirmed
    const confirmed = this.#claims.all.filter((claim) => this.#isConfirmed(claim))
    const held = confirmed.map(({ pool, index, version = 0 }) => ({ pool, index, version }))
    const saved = lease && { lease, held }
    if (isDeepStrictEqual(saved, this.#saved)) return []
    this.#saved = saved
    return [{ kind: 'save', saved }]
  }

  #nextRequest(at: Instant): readonly LeaseAction[] {
    if (this.#pending !== undefined || at.nowMs < this.#backoffUntilMs) return []
    // Recheck this node's lease, subnets and VTEP address against the store. Start only while no
    // request is in flight, so that a late response from an earlier store session is not
    // mistaken for the result of the recheck.
    if (this.#isVerificationDue) {
      this.#isVerificationDue = false
      this.#lease.verify()
      for (const claim of this.#claims.all) claim.verify()
      for (const pool of this.#pools.values()) pool.isRemoved = false
    }
    // Send any pending update of this node's lease first. The lease lists the node's subnets and
    // VTEP address, and each must appear in that list before it is reserved in the store.
    const request =
      this.#lease.next(this.#claims.all, at) ?? (this.#peers && this.#claims.next(this.#lease.term))
    if (request === undefined) return []
    this.#pending = { request, sentAt: at }
    return [{ kind: 'request', request }]
  }
}

function isSubnetPool(pool: string): boolean {
  return pool !== VTEPS_PATH
}

/**
 * Converts this node's allocations to subnets with their CIDR prefixes. The VTEP allocation and
 * subnets of unknown networks are skipped.
 */
export function toSubnets(
  held: readonly HeldClaim[],
  networks: Iterable<Network>,
): ReadonlyMap<SubnetKey, NodeSubnet> {
  const byPool = new Map([...networks].map((network) => [subnetsPathOf(network.id), network]))
  const ownSubnets = held.flatMap(({ pool, index, version, isOpen }): NodeSubnet[] => {
    const network = byPool.get(pool)
    if (network === undefined) return []
    const { name, id: networkId } = network
    const subnets = subnetCidrsOf(network, index)
    return [{ network: name, networkId, index, version, subnets, isOpen }]
  })
  return new Map(ownSubnets.map((subnet) => [subnetKeyOf(subnet), subnet]))
}
