/**
 * Tracks the subnets and the VTEP address that this node has reserved in the allocation store.
 * Each claim is a store entry with this node's id.
 *
 * The node also has one lease record, which lists all its claims and is renewed periodically.
 * Another node may release those claims only after marking the lease as expired. A modified
 * lease therefore means that claims may have been lost, and this node confirms each of them
 * again. The counter `term` counts these events.
 */

import type { NodeId } from '../../model/node.ts'
import type { VersionedValue } from '../store/store.ts'
import {
  elapsedMsBetween,
  encodeLease,
  encodeOwner,
  type Instant,
  MANIFEST_PATH,
  type NodeLease,
  type PoolPosition,
  parseLease,
  parseOwner,
  RELEASED,
  type Renewal,
  type StoreRequest,
  SUBNETS_PATH,
  type TimedRequest,
  VTEPS_PATH,
} from './schema.ts'

/**
 * The subnets and VTEP addresses in a node's lease. `holds` lists those in use, and `frees` lists
 * those being released. Each is stored as an index into its address range, e.g. 5 for 9.0.5.0/24 in
 * 9.0.0.0/8.
 */
export type LeaseContents = Pick<NodeLease, 'holds' | 'frees'>

const NOTHING: LeaseContents = { holds: new Map(), frees: new Map() }

/**
 * Tracks this node's lease, the record in the allocation store that keeps its subnets and VTEP
 * address reserved. It produces the store requests that create and renew the lease.
 */
export class LocalLease {
  readonly path: string
  /**
   * A counter that increases each time this node finds that another host has modified or deleted
   * its subnet lease. The node may have lost subnets or its VTEP address at that point, so it must
   * confirm each of them again.
   */
  term = 1
  /**
   * This node's last successful write of its subnet lease to the allocation store. Undefined
   * before the first write, or if another host has modified the lease since.
   */
  confirmed: Renewal | undefined
  /**
   * True once this node has loaded its subnet lease, either from the allocation store or from the
   * local file `overlay-claims.json`.
   */
  isRead = false
  readonly #instanceId: string
  readonly #renewMs: number
  #known: VersionedValue | 'absent' | 'unknown' = 'unknown'
  /**
   * A write of this node's lease that failed with an error, but that the store may still have
   * applied.
   */
  #uncertainWrite: TimedRequest | undefined
  /**
   * This node's subnet lease as it was last written by another host with the same node id, such as
   * a cloned VM.
   */
  #cloneLease: VersionedValue | undefined
  #found: LeaseContents = NOTHING

  /**
   * `instanceId` is a random id that changes at each boot. It distinguishes this host's writes from
   * those of a clone with the same node id.
   */
  constructor(path: string, instanceId: string, renewMs: number) {
    this.path = path
    this.#instanceId = instanceId
    this.#renewMs = renewMs
  }

  /**
   * True if another host with the same node id, such as a cloned VM, has overwritten this node's
   * subnet lease. It becomes false again once that host stops renewing the lease.
   */
  get isSuperseded(): boolean {
    return this.#cloneLease !== undefined
  }

  get renewAtMs(): number {
    return (this.confirmed?.since.nowMs ?? 0) + this.#renewMs
  }

  /**
   * Returns the subnets and VTEP addresses that this node's lease listed when it was loaded from
   * the store or from disk. The caller resumes using them. Only the first call after a load
   * returns them; later calls return empty lists.
   */
  takeFound(): LeaseContents {
    const found = this.#found
    this.#found = NOTHING
    return found
  }

  /**
   * Forgets the cached copy of this node's subnet lease. The next store request then reads the
   * lease, to check that it still exists.
   */
  verify(): void {
    this.#known = 'unknown'
  }

  /** Resumes a lease that was saved to disk before the daemon restarted. */
  restore(confirmed: Renewal): void {
    this.#confirm(confirmed)
    // The daemon may have stopped while it was releasing subnets. Only the saved lease lists those
    // subnets, so parse it to recover them.
    this.#found = parseLease(confirmed.claim.value)
  }

  /**
   * Returns the next store request that reads, creates or renews this node's lease. The lease is
   * a record that lists the node's subnets and VTEP address. Returns undefined if that list already
   * matches `claims` and no renewal is due.
   */
  next(claims: Iterable<Claim>, at: Instant): StoreRequest | undefined {
    const { path, confirmed } = this
    if (this.#known === 'unknown') return { kind: 'read', path }
    const value = encodeLease({
      ...toLeaseContent(claims),
      instanceId: this.#instanceId,
      isExpired: false,
    })
    if (this.#known === 'absent') return { kind: 'create', path, value }
    const isCurrent =
      value === this.#known.value &&
      confirmed &&
      elapsedMsBetween(confirmed.since, at) < this.#renewMs
    if (isCurrent) return undefined
    return { kind: 'replace', path, value, version: this.#known.version }
  }

  /**
   * Handles a failed store request for this node's lease. A failed write may still have been
   * applied, so the lease must be reread.
   */
  onFailure(sent: TimedRequest): void {
    if (sent.request.kind !== 'read') this.#uncertainWrite = sent
    this.#known = 'unknown'
  }

  /**
   * Handles the store's response to a read or write of this node's lease. `stored` is undefined
   * if the lease does not exist or a compare-and-set failed.
   */
  onResponse({ request, sentAt }: TimedRequest, stored: VersionedValue | undefined): void {
    if (request.kind === 'read') this.#read(stored)
    else if (stored === undefined) this.#known = 'unknown'
    else this.#confirm({ claim: stored, since: sentAt })
  }

  #read(stored: VersionedValue | undefined): void {
    const uncertainWrite = this.#uncertainWrite
    this.isRead = true
    this.#uncertainWrite = undefined
    this.#known = stored ?? 'absent'
    if (isSame(stored, this.confirmed?.claim)) return
    if (
      stored !== undefined &&
      uncertainWrite !== undefined &&
      isResultOf(uncertainWrite.request, stored)
    ) {
      this.#confirm({ claim: stored, since: uncertainWrite.sentAt })
      return
    }
    if (this.#isFromClone(stored)) {
      this.#cloneLease = stored
      this.#known = 'unknown'
    } else {
      this.#cloneLease = undefined
      this.#found = stored === undefined ? NOTHING : parseLease(stored.value)
    }
    if (this.confirmed !== undefined) this.term++
    this.confirmed = undefined
  }

  /**
   * Returns true if another host with the same node id has overwritten the lease and may still be
   * running.
   */
  #isFromClone(stored: VersionedValue | undefined): boolean {
    if (stored === undefined || isSame(stored, this.#cloneLease)) return false
    // If a cloned host had overwritten this node's lease, the lease's version would have increased.
    // A lower version means instead that the store was restored from a backup.
    if (stored.version < (this.confirmed?.claim.version ?? 0)) return false
    const { instanceId, isExpired } = parseLease(stored.value)
    const wasHeldHere = this.confirmed !== undefined || this.#cloneLease !== undefined
    return wasHeldHere && !isExpired && instanceId !== this.#instanceId
  }

  #confirm(confirmed: Renewal): void {
    this.#uncertainWrite = undefined
    this.isRead = true
    this.#known = confirmed.claim
    this.confirmed = confirmed
  }
}

function toLeaseContent(claims: Iterable<Claim>): LeaseContents {
  const all = [...claims]
  const numbersOf = (isToBeFreed: boolean) => {
    const listed = all.filter((claim) => claim.isToBeFreed === isToBeFreed)
    const byPool = Map.groupBy(listed, ({ pool }) => pool)
    return new Map([...byPool].map(([pool, each]) => [pool, each.map(({ index }) => index)]))
  }
  return { holds: numbersOf(false), frees: numbersOf(true) }
}

/**
 * Returns true if a store entry is the result of the given write request. The record must have
 * the value that the request writes, and the version number that the write would produce.
 */
function isResultOf(request: StoreRequest, stored: VersionedValue): boolean {
  if (!('value' in request) || request.value !== stored.value) return false
  return stored.version === (request.kind === 'replace' ? request.version + 1 : 0)
}

function isSame(left: VersionedValue | undefined, right: VersionedValue | undefined): boolean {
  return left !== undefined && left.version === right?.version && left.value === right.value
}

/**
 * Tracks this node's claim of one subnet or VTEP address, from the first attempt to acquire
 * it until its release.
 *
 * Each subnet and VTEP address has a record in the allocation store. The node confirms its
 * claim by writing its node id to that record. A peer that is about to release the
 * claim as expired then fails, because it uses compare-and-set.
 *
 * After confirming a subnet, the node checks that the overlay network still exists. This keeps a
 * removed network from gaining new subnets.
 */
export class Claim implements PoolPosition {
  readonly pool: string
  readonly index: number
  readonly path: string
  /**
   * True once this node has stopped using the subnet or VTEP address and is about to release it.
   */
  isToBeFreed = false
  /** True if the overlay network to which this subnet belongs has been removed. */
  isNetworkGone = false
  /**
   * Set if this subnet or VTEP address was already configured in the kernel when the daemon
   * started. `isUsed` is true if containers depended on it.
   */
  inKernel: { readonly isUsed: boolean } | undefined
  /**
   * True while this node's lease is certain not to have expired, so that no other node can
   * rightfully own this subnet or VTEP address. If the allocation store names another owner
   * during that time, the store must have lost data.
   */
  isProtected = false
  /**
   * True if the store lists another node as the owner of this subnet or VTEP address, and this
   * node's next write will overwrite that entry.
   */
  isTakingOver = false
  /**
   * True if the store should name this node as the owner of the subnet or VTEP address, but the
   * record is missing or names another node. It becomes false once this node has written the record
   * again.
   */
  needsRepair = false
  /**
   * The value that this node writes to the store to mark itself as the owner of the subnet or VTEP
   * address.
   */
  readonly #own: string
  /**
   * The store keeps one record per subnet or VTEP address, which names its owner. This field is
   * the last known content of that record. `untried` means that the record has not been accessed
   * yet and is assumed not to exist. `unknown` means that it must be read again.
   */
  #known: VersionedValue | 'absent' | 'untried' | 'unknown' = 'untried'
  /**
   * Set while this node's claim of the subnet is written but not yet confirmed. After writing
   * itself into the store as the owner, the node checks that the subnet's overlay network still
   * exists. If it does, this value moves to `#accepted`.
   */
  #written: { readonly version: number; readonly term: number } | undefined
  /**
   * Set once the store has confirmed that this node owns the subnet or VTEP address. `version`
   * is the version of the ownership record, for compare-and-set writes. `term` is the value of
   * {@link LocalLease.term} at the time of the write. If that counter has increased
   * since, ownership must be confirmed again.
   */
  #accepted: { readonly version: number; readonly term: number } | undefined

  constructor({ pool, index }: PoolPosition, node: NodeId) {
    this.pool = pool
    this.index = index
    this.path = `${pool}/${index}`
    this.#own = encodeOwner(node)
  }

  /**
   * The version number of the store entry that names this node as the owner of the subnet or
   * VTEP address, as of this node's last successful write. Undefined if this node is not the owner
   * yet, or is releasing the subnet or address.
   */
  get version(): number | undefined {
    return this.isToBeFreed ? undefined : this.#accepted?.version
  }

  /**
   * Returns true if the allocation store has confirmed that this node owns the subnet or VTEP
   * address, and that confirmation is still valid.
   *
   * @param term a counter that increases whenever another host modifies this node's lease; each
   * increase invalidates all earlier confirmations
   */
  isConfirmedIn(term: number): boolean {
    return !this.isToBeFreed && this.#accepted?.term === term
  }

  /**
   * True once this node has released the subnet or VTEP address, or has lost it to another node.
   * The claim then needs no further store requests.
   */
  get isGone(): boolean {
    if (typeof this.#known !== 'object') return this.#known === 'absent' && this.isToBeFreed
    const { value } = this.#known
    if (value === this.#own) return false
    return this.isToBeFreed || (value !== RELEASED && !this.isTakingOver)
  }

  /**
   * The node that the allocation store lists as the owner of this subnet or VTEP address, if it
   * is not this node. `isOlder` is true if the store entry has a lower version than the one
   * that this node wrote. That proves that the store has reverted to an older state.
   */
  get rival(): { readonly node: string; readonly isOlder: boolean } | undefined {
    if (typeof this.#known !== 'object' || this.#known.value === this.#own) return undefined
    const node = parseOwner(this.#known.value)
    const isOlder = this.#known.version < (this.#accepted?.version ?? 0)
    return node === undefined ? undefined : { node, isOlder }
  }

  /**
   * Schedules a read of the store, to check that this node still owns the subnet or VTEP
   * address. The node keeps using the subnet or address unless the store entry has changed.
   */
  verify(): void {
    if (this.#known !== 'untried') this.#known = 'unknown'
    this.isNetworkGone = false
  }

  get needsNetworkCheck(): boolean {
    return this.#written !== undefined && !this.isToBeFreed
  }

  /**
   * Marks this subnet or VTEP address as owned by this node again after a daemon restart, based on
   * the state that was saved to disk.
   */
  restore(version: number, term: number): void {
    this.#known = { value: this.#own, version }
    this.#accepted = { version, term }
  }

  next(term: number): StoreRequest | undefined {
    const { path, isToBeFreed } = this
    if (this.isGone || this.needsNetworkCheck) return undefined
    if (this.isConfirmedIn(term))
      return this.#known === 'unknown' ? { kind: 'read', path } : undefined
    if (this.isNetworkGone && !isToBeFreed) return undefined
    const value = isToBeFreed ? RELEASED : this.#own
    if (typeof this.#known === 'object') {
      return { kind: 'replace', path, value, version: this.#known.version }
    }
    const isToBeMade = this.#known !== 'unknown' && !isToBeFreed
    return isToBeMade ? { kind: 'create', path, value } : { kind: 'read', path }
  }

  /**
   * Called when a store request for this subnet or VTEP address has failed. The request may
   * still have been applied, so the owner must be read from the store again.
   */
  onFailure(): void {
    this.#known = 'unknown'
  }

  /**
   * Handles the store's response to a request that reads, reserves or releases this subnet or
   * VTEP address.
   *
   * @param term a counter that increases whenever another host has modified or deleted this node's
   * lease ({@link LocalLease.term}). It is saved with a successful claim, which
   * must be confirmed again if the counter changes.
   */
  onResponse(request: StoreRequest, stored: VersionedValue | undefined, term: number): void {
    this.#known = stored ?? (request.kind === 'read' ? 'absent' : 'unknown')
    this.isTakingOver = false
    const accepted = this.#accepted
    const isIntact = accepted && isSame(stored, { value: this.#own, version: accepted.version })
    if (request.kind === 'read' && accepted !== undefined && !isIntact) {
      this.#accepted = { version: accepted.version, term: 0 }
      this.needsRepair = stored?.value !== this.#own
    }
    if (stored === undefined || this.isToBeFreed || request.kind === 'read') return
    if (request.kind === 'create' && this.inKernel !== undefined) this.needsRepair = true
    this.#written = { version: stored.version, term }
    if (this.pool === VTEPS_PATH) this.#accept()
  }

  /**
   * Completes the claim of a subnet by checking that its overlay network still exists.
   * `networks` holds the ids of all existing networks. If the network is gone, the claim is
   * not confirmed.
   */
  checkNetwork(networks: ReadonlySet<string>): void {
    if (networks.has(this.pool.slice(SUBNETS_PATH.length + 1))) {
      this.#accept()
      return
    }
    this.isNetworkGone = true
    this.#written = undefined
    // The subnet's overlay network has been removed. If the subnet was only just reserved, it has
    // no containers, so release it now. Otherwise it is released when this node next updates its
    // list of networks.
    if (this.#accepted === undefined && this.inKernel === undefined) this.isToBeFreed = true
  }

  #accept(): void {
    this.#accepted = this.#written
    this.#written = undefined
  }
}

/**
 * All subnets and VTEP addresses that this node holds, is acquiring or is releasing in the shared
 * store.
 */
export class Claims {
  readonly #node: NodeId
  readonly #byPath = new Map<string, Claim>()
  /**
   * The store paths of the subnets and VTEP addresses whose last request failed. Requests for
   * all other paths are sent first, so that one repeated failure cannot block them.
   */
  readonly #postponed = new Set<string>()

  constructor(node: NodeId) {
    this.#node = node
  }

  get all(): readonly Claim[] {
    return [...this.#byPath.values()]
  }

  get(path: string): Claim | undefined {
    return this.#byPath.get(path)
  }

  /**
   * Returns the subnets or VTEP addresses that this node has reserved, except those being released.
   *
   * @param pool `subnets/<network id>` for the subnets of one network, or `vteps` for VTEP addresses
   */
  inPool(pool: string): readonly Claim[] {
    return this.all.filter((claim) => claim.pool === pool && !claim.isToBeFreed)
  }

  /**
   * Starts acquiring a subnet or VTEP address, unless it is already tracked. Returns the object
   * that tracks it.
   */
  add(id: PoolPosition): Claim {
    const claim = new Claim(id, this.#node)
    const known = this.#byPath.get(claim.path) ?? claim
    this.#byPath.set(claim.path, known)
    return known
  }

  /**
   * Restores this node's claims of subnets and VTEP addresses after a daemon restart. They
   * are taken from the node's lease record in the allocation store.
   */
  adopt({ holds, frees }: LeaseContents): void {
    for (const [pool, indexes] of holds) for (const index of indexes) this.add({ pool, index })
    for (const [pool, indexes] of frees) {
      for (const index of indexes) {
        const isKnown = this.#byPath.has(`${pool}/${index}`)
        if (!isKnown) this.add({ pool, index }).isToBeFreed = true
      }
    }
  }

  /**
   * Stops tracking the subnets and VTEP addresses that this node no longer owns.
   *
   * @param pendingPath the store path of the request in flight, if any. The subnet or address at
   * that path stays tracked, because the request may still succeed.
   * @returns the subnets and addresses that another node took over while this node was still using
   * them
   */
  dropGone(pendingPath: string | undefined): readonly PoolPosition[] {
    const gone = this.all.filter(({ isGone, path }) => isGone && path !== pendingPath)
    for (const { path } of gone) this.#byPath.delete(path)
    return gone.filter(({ version, inKernel, isToBeFreed }) => {
      return version !== undefined || (inKernel?.isUsed === true && !isToBeFreed)
    })
  }

  /**
   * Confirms newly reserved subnets whose network still exists, and rejects the rest. `ids` holds
   * the ids of all existing networks.
   */
  checkNetworks(ids: ReadonlySet<string>): void {
    for (const claim of this.all) if (claim.needsNetworkCheck) claim.checkNetwork(ids)
  }

  /**
   * Passes a response from the store to the claim of the subnet or VTEP address that the
   * request was for.
   */
  onResponse(request: StoreRequest, stored: VersionedValue | undefined, term: number): void {
    this.#postponed.clear()
    this.#byPath.get(request.path)?.onResponse(request, stored, term)
  }

  /**
   * Moves a failed store request to the back of the queue. `path` identifies the request's
   * subnet or VTEP address. The request is retried after the pending requests for all other paths.
   */
  postpone(path: string): void {
    this.#postponed.add(path)
    this.#byPath.get(path)?.onFailure()
  }

  /**
   * Returns the next store request that reserves or releases a subnet or VTEP address for this
   * node, or undefined if none is needed. Before calling this, the caller must write all of those
   * subnets and addresses to the node's lease record.
   */
  next(term: number): StoreRequest | undefined {
    const requests: StoreRequest[] = this.all.flatMap((claim) => claim.next(term) ?? [])
    // A newly reserved subnet becomes usable only after the node has reread the network definitions
    // and found that its network still exists. Send that read first, so that it does not wait
    // behind a long search for a free subnet in another network.
    if (this.all.some(({ needsNetworkCheck: isUnjudged }) => isUnjudged)) {
      requests.unshift({ kind: 'read', path: MANIFEST_PATH })
    }
    const next = requests.find(({ path }) => !this.#postponed.has(path))
    if (next === undefined) this.#postponed.clear()
    return next ?? requests[0]
  }
}
