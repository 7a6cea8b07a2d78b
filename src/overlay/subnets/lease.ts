/**
 * Tracks this node's reservations of subnets and a VTEP address in the cluster's database. Each
 * reservation (called a claim in the code) is a database record that names this node as the owner.
 *
 * The node also has a lease: one record that lists all its reservations and that it renews
 * periodically. Other nodes may release the reservations only after marking the lease as expired.
 * If the node finds its lease modified, it must therefore confirm each reservation again. The
 * counter `term` increases each time that happens.
 */

import type { NodeId } from '../../model/node.ts'
import type { VersionedValue } from '../store/store.ts'
import {
  computeElapsedMs,
  encodeAllocationOwner,
  encodeLease,
  type KeyValueStoreRequest,
  type LastLeaseRenewal,
  type MonotonicAndWallTime,
  NETWORK_DEFINITIONS_STORE_PATH,
  type NodeSubnetLease,
  parseAllocationOwner,
  parseLease,
  RELEASED_ALLOCATION_MARKER,
  SUBNET_OWNERS_STORE_PATH,
  type SubnetOrVtepId,
  type TimestampedKeyValueRequest,
  VTEP_OWNERS_STORE_PATH,
} from './schema.ts'

/**
 * The subnets and VTEP addresses that a node's lease lists: those that the node uses (`holds`) and
 * those that it is releasing (`frees`). Each is given as an index, e.g. 5 for 9.0.5.0/24 in
 * 9.0.0.0/8.
 */
export type LeasedSubnetAndVtepIndexes = Pick<NodeSubnetLease, 'holds' | 'frees'>

const NOTHING: LeasedSubnetAndVtepIndexes = { holds: new Map(), frees: new Map() }

/**
 * Tracks this node's lease, the record in the cluster's database that keeps its subnets and VTEP
 * address reserved. It produces the database requests that create and renew the lease.
 */
export class LocalSubnetLeaseTracker {
  readonly path: string
  /**
   * A counter that increases each time this node finds that another host has modified or deleted
   * its subnet lease. The node may have lost subnets or its VTEP address at that point, so it must
   * confirm each of them again.
   */
  term = 1
  /**
   * The subnet lease that this node last wrote to the shared database. Undefined before the first
   * write, and after another host has modified the lease.
   */
  confirmed: LastLeaseRenewal | undefined
  /**
   * True once this node has loaded its subnet lease, either from the cluster's database or from the
   * local file `overlay-claims.json`.
   */
  isRead = false
  readonly #instanceId: string
  readonly #renewMs: number
  #known: VersionedValue | 'absent' | 'unknown' = 'unknown'
  /**
   * A write of this node's lease that failed with an error, but that the database may still have
   * applied.
   */
  #uncertainWrite: TimestampedKeyValueRequest | undefined
  /** The lease as last written by another host that uses the same node id, such as a cloned VM. */
  #cloneLease: VersionedValue | undefined
  #found: LeasedSubnetAndVtepIndexes = NOTHING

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
   * Returns the subnets and VTEP addresses listed in a lease that this node has just loaded from
   * the database or from disk, so that it can resume using them. They are returned only once;
   * further calls return empty lists.
   */
  takeFound(): LeasedSubnetAndVtepIndexes {
    const found = this.#found
    this.#found = NOTHING
    return found
  }

  /** Makes the next request a read, which reveals whether the store still has the lease. */
  verify(): void {
    this.#known = 'unknown'
  }

  /** Resumes a lease that was saved to disk before the daemon restarted. */
  restore(confirmed: LastLeaseRenewal): void {
    this.#confirm(confirmed)
    // Parse the saved lease to recover the subnets that this node was releasing when the daemon
    // stopped. They are recorded nowhere else.
    this.#found = parseLease(confirmed.claim.value)
  }

  /**
   * Returns the next database request needed to read, create or renew this node's subnet lease.
   * Returns undefined if no renewal is due and the lease already lists the given subnets and VTEP
   * address.
   */
  next(
    claims: Iterable<SubnetOrVtepReservation>,
    at: MonotonicAndWallTime,
  ): KeyValueStoreRequest | undefined {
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
      computeElapsedMs(confirmed.since, at) < this.#renewMs
    if (isCurrent) return undefined
    return { kind: 'replace', path, value, version: this.#known.version }
  }

  /**
   * Handles a failed database request for this node's lease. A failed write may still have been
   * applied, so the lease must be reread.
   */
  onFailure(sent: TimestampedKeyValueRequest): void {
    if (sent.request.kind !== 'read') this.#uncertainWrite = sent
    this.#known = 'unknown'
  }

  /**
   * Handles the database's response to a read or write of this node's lease. `stored` is undefined
   * if the lease does not exist or a compare-and-set failed.
   */
  onResponse(
    { request, sentAt }: TimestampedKeyValueRequest,
    stored: VersionedValue | undefined,
  ): void {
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
    // A clone increases the version. A lower one means that the store was restored from a backup.
    if (stored.version < (this.confirmed?.claim.version ?? 0)) return false
    const { instanceId, isExpired } = parseLease(stored.value)
    const wasHeldHere = this.confirmed !== undefined || this.#cloneLease !== undefined
    return wasHeldHere && !isExpired && instanceId !== this.#instanceId
  }

  #confirm(confirmed: LastLeaseRenewal): void {
    this.#uncertainWrite = undefined
    this.isRead = true
    this.#known = confirmed.claim
    this.confirmed = confirmed
  }
}

function toLeaseContent(claims: Iterable<SubnetOrVtepReservation>): LeasedSubnetAndVtepIndexes {
  const all = [...claims]
  const numbersOf = (isToBeFreed: boolean) => {
    const listed = all.filter((claim) => claim.isToBeFreed === isToBeFreed)
    const byPool = Map.groupBy(listed, ({ pool }) => pool)
    return new Map([...byPool].map(([pool, each]) => [pool, each.map(({ index }) => index)]))
  }
  return { holds: numbersOf(false), frees: numbersOf(true) }
}

/**
 * Returns true if the stored value and version are exactly those that the given write request would
 * have produced.
 */
function isResultOf(request: KeyValueStoreRequest, stored: VersionedValue): boolean {
  if (!('value' in request) || request.value !== stored.value) return false
  return stored.version === (request.kind === 'replace' ? request.version + 1 : 0)
}

function isSame(left: VersionedValue | undefined, right: VersionedValue | undefined): boolean {
  return left !== undefined && left.version === right?.version && left.value === right.value
}

/**
 * Tracks this node's reservation of one subnet or VTEP address in the cluster's database, from the
 * first attempt to acquire it until its release.
 *
 * The node confirms a reservation by writing its node id to the record of the subnet or VTEP
 * address. If another node is about to release the record as expired, this write makes its
 * compare-and-set fail. For a subnet, the node then also checks that the overlay network still
 * exists, so that a removed network gains no new subnets.
 */
export class SubnetOrVtepReservation implements SubnetOrVtepId {
  readonly pool: string
  readonly index: number
  readonly path: string
  /**
   * True once this node has stopped using the subnet or VTEP address and is about to release it.
   */
  isToBeFreed = false
  /** True if the overlay network to which this subnet belongs has been removed. */
  isNetworkGone = false
  /** Set if the subnet or VTEP address was configured in the kernel when the daemon started. */
  inKernel: { readonly isUsed: boolean } | undefined
  /**
   * True while no other node can have acquired the subnet or VTEP address legitimately, because
   * this node's lease cannot have expired. Another owner in the store then means lost data.
   */
  isProtected = false
  /** True if the next write replaces the claim of another node. */
  isTakingOver = false
  /** True from finding the claim missing in the store until it has been written again. */
  needsRepair = false
  /**
   * The value that this node writes to the store to mark itself as the owner of the subnet or VTEP
   * address.
   */
  readonly #own: string
  /**
   * The database keeps one record per subnet or VTEP address, which names its owner. This field is
   * the last known content of that record. `untried` means that the record has not been accessed
   * yet and is assumed not to exist. `unknown` means that it must be read again.
   */
  #known: VersionedValue | 'absent' | 'untried' | 'unknown' = 'untried'
  /**
   * Set after this node has recorded itself as the subnet's owner in the database, until it has
   * checked that the subnet's overlay network still exists. The value then moves to `#accepted`.
   */
  #written: { readonly version: number; readonly term: number } | undefined
  /**
   * Set once this node's ownership of the subnet or VTEP address is confirmed. `version` is the
   * compare-and-set version of the database record that names the owner. `term` is the value of
   * {@link LocalSubnetLeaseTracker.term} when that record was written.
   */
  #accepted: { readonly version: number; readonly term: number } | undefined

  constructor({ pool, index }: SubnetOrVtepId, node: NodeId) {
    this.pool = pool
    this.index = index
    this.path = `${pool}/${index}`
    this.#own = encodeAllocationOwner(node)
  }

  /**
   * The cluster's database has a record that names the owner of this subnet or VTEP address, and
   * counts the writes to it. This is that count as of this node's last successful write. Undefined
   * if this node does not own the subnet or address yet, or is releasing it.
   */
  get version(): number | undefined {
    return this.isToBeFreed ? undefined : this.#accepted?.version
  }

  /**
   * Returns true if this node's ownership of the subnet or VTEP address is confirmed and needs no
   * recheck. `term` is a counter that increases whenever another host modifies this node's lease. A
   * confirmation from before the last increase does not count.
   */
  isConfirmedIn(term: number): boolean {
    return !this.isToBeFreed && this.#accepted?.term === term
  }

  /**
   * True once the subnet or VTEP address is released or owned by another node. No further store
   * request is needed.
   */
  get isGone(): boolean {
    if (typeof this.#known !== 'object') return this.#known === 'absent' && this.isToBeFreed
    const { value } = this.#known
    if (value === this.#own) return false
    return this.isToBeFreed || (value !== RELEASED_ALLOCATION_MARKER && !this.isTakingOver)
  }

  /**
   * The other node that the store names as the owner, if any. `isOlder` is true if that claim has a
   * lower version than this node's, which proves that the store has gone back in time.
   */
  get rival(): { readonly node: string; readonly isOlder: boolean } | undefined {
    if (typeof this.#known !== 'object' || this.#known.value === this.#own) return undefined
    const node = parseAllocationOwner(this.#known.value)
    const isOlder = this.#known.version < (this.#accepted?.version ?? 0)
    return node === undefined ? undefined : { node, isOlder }
  }

  /** Rereads the claim from the store. It stays usable unless the store's value differs. */
  verify(): void {
    if (this.#known !== 'untried') this.#known = 'unknown'
    this.isNetworkGone = false
  }

  get needsNetworkCheck(): boolean {
    return this.#written !== undefined && !this.isToBeFreed
  }

  /**
   * Restores ownership of a subnet or VTEP address from the state saved before the daemon
   * restarted.
   */
  restore(version: number, term: number): void {
    this.#known = { value: this.#own, version }
    this.#accepted = { version, term }
  }

  next(term: number): KeyValueStoreRequest | undefined {
    const { path, isToBeFreed } = this
    if (this.isGone || this.needsNetworkCheck) return undefined
    if (this.isConfirmedIn(term))
      return this.#known === 'unknown' ? { kind: 'read', path } : undefined
    if (this.isNetworkGone && !isToBeFreed) return undefined
    const value = isToBeFreed ? RELEASED_ALLOCATION_MARKER : this.#own
    if (typeof this.#known === 'object') {
      return { kind: 'replace', path, value, version: this.#known.version }
    }
    const isToBeMade = this.#known !== 'unknown' && !isToBeFreed
    return isToBeMade ? { kind: 'create', path, value } : { kind: 'read', path }
  }

  /**
   * Called when a database request for this subnet or VTEP address has failed. The request may
   * still have been applied, so the owner must be read from the database again.
   */
  onFailure(): void {
    this.#known = 'unknown'
  }

  /**
   * Handles the database's response to a request that reads, reserves or releases this subnet or
   * VTEP address.
   *
   * @param term the current value of {@link LocalSubnetLeaseTracker.term}, which is saved with a
   *   successful reservation
   */
  onResponse(
    request: KeyValueStoreRequest,
    stored: VersionedValue | undefined,
    term: number,
  ): void {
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
    if (this.pool === VTEP_OWNERS_STORE_PATH) this.#accept()
  }

  /**
   * Completes the reservation of a subnet by checking that its overlay network still exists.
   * `networks` holds the ids of all existing networks. If the network is gone, the reservation is
   * not confirmed.
   */
  checkNetwork(networks: ReadonlySet<string>): void {
    if (networks.has(this.pool.slice(SUBNET_OWNERS_STORE_PATH.length + 1))) {
      this.#accept()
      return
    }
    this.isNetworkGone = true
    this.#written = undefined
    // The subnet's overlay network has been removed. A newly reserved subnet has no containers, so
    // release it now. A subnet that was already in use is released later, when this node's list of
    // networks is updated.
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
export class SubnetAndVtepReservations {
  readonly #node: NodeId
  readonly #byPath = new Map<string, SubnetOrVtepReservation>()
  /**
   * The database paths of the subnets and VTEP addresses whose last request failed. Requests for
   * all other paths are sent first, so that one repeated failure cannot block them.
   */
  readonly #postponed = new Set<string>()

  constructor(node: NodeId) {
    this.#node = node
  }

  get all(): readonly SubnetOrVtepReservation[] {
    return [...this.#byPath.values()]
  }

  get(path: string): SubnetOrVtepReservation | undefined {
    return this.#byPath.get(path)
  }

  /**
   * Returns this node's reservations of one network's subnets, or of VTEP addresses. `pool` selects
   * which: `blocks/<network id>` or `vteps`. Reservations that are being released are omitted.
   */
  inPool(pool: string): readonly SubnetOrVtepReservation[] {
    return this.all.filter((claim) => claim.pool === pool && !claim.isToBeFreed)
  }

  /**
   * Starts acquiring a subnet or VTEP address, unless it is already tracked. Returns the object
   * that tracks it.
   */
  add(id: SubnetOrVtepId): SubnetOrVtepReservation {
    const claim = new SubnetOrVtepReservation(id, this.#node)
    const known = this.#byPath.get(claim.path) ?? claim
    this.#byPath.set(claim.path, known)
    return known
  }

  /**
   * Starts tracking the subnets and VTEP addresses that this node's stored lease lists. This is how
   * a restarted daemon resumes its earlier reservations.
   */
  adopt({ holds, frees }: LeasedSubnetAndVtepIndexes): void {
    for (const [pool, indexes] of holds) for (const index of indexes) this.add({ pool, index })
    for (const [pool, indexes] of frees) {
      for (const index of indexes) {
        const isKnown = this.#byPath.has(`${pool}/${index}`)
        if (!isKnown) this.add({ pool, index }).isToBeFreed = true
      }
    }
  }

  /**
   * Stops tracking the subnets and VTEP addresses that this node has released or that another node
   * now owns. Returns those that were lost to another node while still in use here.
   *
   * @param pendingPath the database path of a request that still awaits its response. That subnet
   * or VTEP address stays tracked, because the request may succeed.
   */
  dropGone(pendingPath: string | undefined): readonly SubnetOrVtepId[] {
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
   * Passes a response from the database to the reservation of the subnet or VTEP address that the
   * request was for.
   */
  onResponse(
    request: KeyValueStoreRequest,
    stored: VersionedValue | undefined,
    term: number,
  ): void {
    this.#postponed.clear()
    this.#byPath.get(request.path)?.onResponse(request, stored, term)
  }

  /**
   * Called when a database request for a subnet or VTEP address has failed. The request for that
   * path is retried only after the pending requests for all other paths.
   */
  postpone(path: string): void {
    this.#postponed.add(path)
    this.#byPath.get(path)?.onFailure()
  }

  /**
   * Returns the next database request needed to reserve or release one of this node's subnets or
   * VTEP addresses, or undefined if there is nothing to do. The caller must first have listed them
   * all in the node's lease.
   */
  next(term: number): KeyValueStoreRequest | undefined {
    const requests: KeyValueStoreRequest[] = this.all.flatMap((claim) => claim.next(term) ?? [])
    // A newly reserved subnet becomes usable only after the node has reread the network definitions
    // and found that its network still exists. Send that read first, so that it does not wait
    // behind a long search for a free subnet in another network.
    if (this.all.some(({ needsNetworkCheck: isUnjudged }) => isUnjudged)) {
      requests.unshift({ kind: 'read', path: NETWORK_DEFINITIONS_STORE_PATH })
    }
    const next = requests.find(({ path }) => !this.#postponed.has(path))
    if (next === undefined) this.#postponed.clear()
    return next ?? requests[0]
  }
}
