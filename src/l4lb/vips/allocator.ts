/**
 * Allocates IP addresses to named VIPs. Nodes announce the addresses in use by gossip, as
 * timestamped claims. This file also encodes those claims.
 *
 * A VIP prefers the address to which DC/OS would hash its name (phash2 for IPv4, SHA-1 for IPv6).
 * If that is taken, it gets the next free address, wrapping at the end of the range. The result
 * depends only on the claims, the VIP names and the range, so all nodes agree:
 *
 * First, only the oldest claim of each VIP counts; a tie goes to the lower node id. Second,
 * if several VIPs reserve one address, the oldest claim wins; a tie is decided by name.
 * Third, each remaining VIP takes the first free address from its preferred one onwards. VIPs that
 * lost their reserved address go first, oldest first, and the rest follow alphabetically.
 *
 * A node that reserves a VIP's allocated address, and keeps the timestamp of the VIP's oldest
 * claim, therefore never changes the address of any VIP.
 *
 * **Source:** dcos-net `apps/dcos_l4lb/src/dcos_l4lb_lashup_vip_listener.erl`
 */

import { FieldReader, FieldWriter } from '../../base/bytes.ts'
import { NavstarError } from '../../base/errors.ts'
import { toDnsName } from '../../model/dns-name.ts'
import { familyOf, type Ip, type IpFamily, isIpv4 } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import { type ClusterRecord, type LocalRecord, RECORD_KINDS } from '../../model/record.ts'
import {
  addressAtOffset,
  hashToOffset,
  type NumericRange,
  offsetInRange,
  toNumericRange,
  type VipRange,
} from './address-space.ts'

/**
 * A change in the address that a node reserves for a named VIP. `claim` is undefined if the node
 * has withdrawn its claim.
 */
export interface VipClaimChange extends VipClaimKey {
  readonly node: NodeId
  readonly claim: VipClaim | undefined
}

/** Indicates that a named VIP now needs, or no longer needs, an IPv4 or IPv6 address. */
export interface VipDemand extends VipClaimKey {
  readonly isWanted: boolean
}

/**
 * A callback that receives the names of the VIPs whose IP address has changed. `cause` gives the
 * reason:
 *
 * - `claims`: a node reserved or released an address.
 * - `names`: a VIP gained its first backend or lost its last backend.
 */
export type VipListener = (names: ReadonlySet<string>, cause: 'claims' | 'names') => void

/**
 * Allocates IPv4 and IPv6 addresses to named VIPs. The allocation is deterministic, so nodes with
 * the same inputs agree.
 */
export class VipAllocator {
  /** Receives the names for which {@link isReleased} may have become true. */
  onReleased: ((names: readonly string[]) => void) | undefined
  readonly #allocators: ReadonlyMap<IpFamily, FamilyAllocator>
  readonly #listeners = new Set<VipListener>()

  /** @param ranges at most one VIP range per address family; other families get no addresses */
  constructor(ranges: readonly VipRange[]) {
    this.#allocators = new Map(
      ranges.map((range) => [familyOf(range.first), new FamilyAllocator(range)]),
    )
  }

  get families(): Iterable<IpFamily> {
    return this.#allocators.keys()
  }

  get problems(): readonly NavstarError[] {
    const unallocated = [...this.#allocators.values()].flatMap((allocator) => allocator.unallocated)
    return unallocated.map(
      (name) => new NavstarError('ADDRESS_RANGE_FULL', { attempt: `place ${name}` }),
    )
  }

  /** Returns the address allocated to a named VIP in an address family, or undefined if none. */
  addressOf(name: string, family: IpFamily): Ip | undefined {
    return this.#allocators.get(family)?.addressOf(name)
  }

  addressesOf(name: string): readonly Ip[] {
    const allocators = [...this.#allocators.values()]
    return allocators.map((each) => each.addressOf(name)).filter((address) => address !== undefined)
  }

  /**
   * Several nodes can reserve an IP address for the same named VIP. Returns the oldest of these
   * claims, ignoring any made by the node `except`.
   */
  claimOf({ name, family }: VipClaimKey, except?: NodeId): VipClaim | undefined {
    return this.#allocators.get(family)?.claimOf(name, except)
  }

  /** Lists the names for which {@link isReleased} is true in any family. */
  listReleased(): readonly string[] {
    return [...this.#allocators.values()].flatMap((each) => each.listReleased())
  }

  /** True if a node that has lost its backends of this VIP still reserves its address. */
  isReleased({ name, family }: VipClaimKey): boolean {
    return this.#allocators.get(family)?.isReleased(name) ?? false
  }

  /** True if the address reserved for this named VIP is also reserved for another VIP. */
  hasConflict({ name, family }: VipClaimKey): boolean {
    return this.#allocators.get(family)?.hasConflict(name) ?? false
  }

  /** True if the address is allocated to a named VIP that has backends. */
  isNeeded(address: Ip): boolean {
    return this.#allocators.get(familyOf(address))?.isNeeded(address) ?? false
  }

  /** Applies changed address claims, and returns the names of VIPs whose address changed. */
  claim(changes: Iterable<VipClaimChange>): ReadonlySet<string> {
    const released: string[] = []
    for (const { family, name, node, claim } of changes) {
      this.#allocators.get(family)?.claim(name, node, claim)
      if (claim?.releasedAtMs !== undefined) released.push(name)
    }
    const moved = this.#settle('claims')
    if (released.length > 0) this.onReleased?.(released)
    return moved
  }

  /** Updates which named VIPs need an address, and returns the VIP names whose address changed. */
  want(changes: Iterable<VipDemand>): ReadonlySet<string> {
    for (const { family, name, isWanted } of changes) {
      this.#allocators.get(family)?.want(name, isWanted)
    }
    return this.#settle('names')
  }

  /** Calls the listener when a named VIP's address changes. Returns an unsubscribe function. */
  onMoved(listener: VipListener): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  #settle(cause: 'claims' | 'names'): ReadonlySet<string> {
    const allocators = [...this.#allocators.values()]
    const moved = new Set(allocators.flatMap((allocator) => allocator.settle()))
    if (moved.size > 0) for (const listener of this.#listeners) listener(moved, cause)
    return moved
  }
}

/**
 * One node's claim of an IP address for a named VIP. The address is stored as its offset from
 * the start of the VIP address range.
 */
interface Bid {
  readonly node: NodeId
  readonly offset: bigint
  readonly claimedAtMs: number
  readonly isReleased: boolean
}

/**
 * The IP address allocated to a named VIP. `isClaimed` is true if the address comes from a
 * claim that some node published for this VIP.
 */
interface Allocation {
  readonly offset: bigint
  readonly address: Ip
  readonly isClaimed: boolean
}

/**
 * Allocates addresses to the named VIPs of one address family. An update takes constant time unless
 * addresses collide.
 *
 * Each VIP tries one address after another. If an address is taken, the VIP with the higher
 * priority keeps it and the other moves on. The result does not depend on the order of attempts
 * (Gale and Shapley, "College admissions and the stability of marriage", 1962).
 */
export class FamilyAllocator {
  readonly #space: NumericRange
  /** For each VIP name, the addresses that nodes have reserved for it, oldest claim first. */
  readonly #bids = new Map<string, readonly Bid[]>()
  readonly #wanted = new Set<string>()
  readonly #allocations = new Map<string, Allocation>()
  readonly #occupants = new Map<bigint, string>()
  /**
   * The named VIPs whose preferred address is taken by another VIP. They may move when an address
   * becomes free. The key is the VIP's name. The value is the hash of that name, as an offset into
   * the VIP address range.
   */
  readonly #displaced = new Map<string, bigint>()
  /**
   * The names of the VIPs that are queued for address allocation, which {@link settle} performs.
   */
  readonly #waiting = new Set<string>()
  #freed: bigint[] = []
  /**
   * The address that each named VIP had before it was queued for reallocation. It is compared with
   * the new address to report which VIPs moved.
   */
  readonly #before = new Map<string, Ip | undefined>()

  constructor(range: VipRange) {
    this.#space = toNumericRange(range)
  }

  addressOf(name: string): Ip | undefined {
    return this.#allocations.get(name)?.address
  }

  get unallocated(): readonly string[] {
    return [...this.#displaced.keys()].filter((name) => !this.#allocations.has(name))
  }

  /** Sets whether a named VIP needs an address. It takes effect when {@link settle} is called. */
  want(name: string, isWanted: boolean): void {
    if (isWanted === this.#wanted.has(name)) return
    if (isWanted) this.#wanted.add(name)
    else this.#wanted.delete(name)
    if (!this.#bids.has(name)) this.#reallocate(name)
  }

  /**
   * Sets or withdraws a node's claim of an address for a named VIP. It takes effect when
   * {@link settle} is called. An address outside the VIP range is ignored.
   */
  claim(name: string, node: NodeId, claim: VipClaim | undefined): void {
    const before = this.#bids.get(name) ?? []
    const claimed = claim && offsetInRange(claim.address, this.#space)
    // Nearly all claims of a name are for one address, so they share one bigint in memory.
    const offset = claimed === before[0]?.offset ? before[0]?.offset : claimed
    const isReleased = claim?.releasedAtMs !== undefined
    const own =
      claim && offset !== undefined
        ? [{ node, offset, claimedAtMs: claim.claimedAtMs, isReleased }]
        : []
    // Use `concat` to save memory. `push` would allocate spare array capacity, which adds up over
    // many VIPs.
    const bids = before
      .filter((bid) => bid.node !== node)
      .concat(own)
      .sort(compareBids)
    if (bids.length === 0) this.#bids.delete(name)
    else this.#bids.set(name, bids)
    const [old, now] = [before[0], bids[0]]
    if (old?.offset !== now?.offset || old?.claimedAtMs !== now?.claimedAtMs) this.#reallocate(name)
  }

  /** True if the address is allocated to a named VIP that has backends. */
  isNeeded(address: Ip): boolean {
    const offset = offsetInRange(address, this.#space)
    const name = offset === undefined ? undefined : this.#occupants.get(offset)
    return name !== undefined && this.#wanted.has(name)
  }

  /**
   * Several nodes can reserve an IP address for the same named VIP. Returns the oldest of these
   * claims, ignoring any made by the node `except`.
   */
  claimOf(name: string, except?: NodeId): VipClaim | undefined {
    const bid = this.#bids.get(name)?.find(({ node }) => node !== except)
    return (
      bid && {
        address: addressAtOffset(bid.offset, this.#space),
        claimedAtMs: bid.claimedAtMs,
      }
    )
  }

  listReleased(): readonly string[] {
    return [...this.#bids.keys()].filter((name) => this.isReleased(name))
  }

  isReleased(name: string): boolean {
    return this.#bids.get(name)?.some((bid) => bid.isReleased) ?? false
  }

  /** True if the address reserved for this named VIP is also reserved for another VIP. */
  hasConflict(name: string): boolean {
    const offset = this.#bids.get(name)?.[0]?.offset
    if (offset === undefined) return false
    return [...this.#displaced.keys()].some((each) => this.#bids.get(each)?.[0]?.offset === offset)
  }

  /**
   * Allocates an IP address to each named VIP that is waiting for one. Returns the names of the
   * VIPs whose address changed.
   */
  settle(): readonly string[] {
    for (const offset of this.#freed) {
      for (const name of this.#displaced.keys())
        if (this.#prefers(name, offset)) this.#reallocate(name)
    }
    this.#freed = []
    for (const name of this.#waiting) {
      this.#waiting.delete(name)
      this.#allocate(name)
    }
    const moved = [...this.#before].filter(([name, old]) => this.addressOf(name) !== old)
    this.#before.clear()
    return moved.map(([name]) => name)
  }

  /**
   * True if the address at `offset` in the VIP range is a better choice for a named VIP than its
   * current address. The best choice is the address reserved for the VIP. Other addresses rank by
   * how soon they follow the offset to which the VIP's name hashes.
   */
  #prefers(name: string, offset: bigint): boolean {
    const allocation = this.#allocations.get(name)
    if (allocation === undefined || this.#bids.get(name)?.[0]?.offset === offset) return true
    const { size } = this.#space
    const candidate = this.#displaced.get(name) ?? 0n
    return (offset - candidate + size) % size < (allocation.offset - candidate + size) % size
  }

  /**
   * Takes away a named VIP's address and queues the VIP to be assigned one again. Other VIPs may
   * move to the freed address.
   */
  #reallocate(name: string): void {
    const allocation = this.#allocations.get(name)
    if (allocation !== undefined) this.#freed.push(allocation.offset)
    this.#evict(name)
  }

  /** Removes a named VIP's address and queues the VIP for reallocation. */
  #evict(name: string): void {
    const allocation = this.#allocations.get(name)
    if (!this.#before.has(name)) this.#before.set(name, allocation?.address)
    if (allocation !== undefined) this.#occupants.delete(allocation.offset)
    this.#allocations.delete(name)
    this.#displaced.delete(name)
    this.#waiting.add(name)
  }

  #allocate(name: string): void {
    const bid = this.#bids.get(name)?.[0]
    if (bid === undefined && !this.#wanted.has(name)) return
    if (bid !== undefined && this.#take(name, bid.offset, true)) return
    const { size } = this.#space
    const candidate = hashToOffset(name, this.#space)
    let probe = 0n
    while (probe < size && !this.#take(name, (candidate + probe) % size, false)) probe++
    if (probe > 0n || bid !== undefined) this.#displaced.set(name, candidate)
  }

  /**
   * Allocates the address at `offset` to a named VIP, if it is free or held by a VIP with lower
   * priority. Returns false otherwise.
   */
  #take(name: string, offset: bigint, isClaimed: boolean): boolean {
    const rival = this.#occupants.get(offset)
    if (rival !== undefined) {
      const isRivalClaimed = this.#allocations.get(rival)?.isClaimed
      const isFirst = isClaimed === isRivalClaimed ? this.#isBefore(name, rival) : isClaimed
      if (!isFirst) return false
      this.#evict(rival)
    }
    this.#occupants.set(offset, name)
    this.#allocations.set(name, {
      offset,
      address: addressAtOffset(offset, this.#space),
      isClaimed,
    })
    return true
  }

  /**
   * True if VIP `left` has priority over VIP `right` for an address. The older claim wins, a
   * VIP without a claim comes last, and ties are broken alphabetically.
   */
  #isBefore(left: string, right: string): boolean {
    const timeOf = (name: string) =>
      this.#bids.get(name)?.[0]?.claimedAtMs ?? Number.POSITIVE_INFINITY
    const [time, otherTime] = [timeOf(left), timeOf(right)]
    return time === otherTime ? left < right : time < otherTime
  }
}

function compareBids(left: Bid, right: Bid): number {
  if (left.claimedAtMs !== right.claimedAtMs) return left.claimedAtMs - right.claimedAtMs
  return left.node < right.node ? -1 : 1
}

/** The format version of gossip records that reserve VIP addresses. Other versions are rejected. */
const ADDRESS_CLAIM_SCHEMA = 1

/** The maximum length of a DNS name. **Source:** RFC 1035 §2.3.4 */
const MAX_NAME_LENGTH = 255

/**
 * A node's claim of an IP address for a named VIP. The property names are part of the format
 * of `address-claims.json`.
 */
export interface VipClaim {
  readonly address: Ip
  /**
   * When this VIP's address was first reserved by any node, in milliseconds since 1970. If two VIPs
   * reserve the same address, the older claim wins.
   */
  readonly claimedAtMs: number
  /** When the node's last backend for this VIP was removed. Absent while it still has a backend. */
  readonly releasedAtMs?: number
}

/** Identifies a named VIP in one address family, IPv4 or IPv6. */
export interface VipClaimKey {
  readonly family: IpFamily
  /** The VIP's DNS name without the zone suffix, for example `web.marathon`. */
  readonly name: string
}

/**
 * Formats the gossip key of a VIP's address claim as IP version and name: `4/web.marathon`.
 */
export function formatClaimKey({ family, name }: VipClaimKey): string {
  return `${family}/${name}`
}

/**
 * Parses a gossip key such as `4/web.marathon`. Returns undefined if the IP version or the VIP name
 * is invalid.
 */
export function parseClaimKey(key: string): VipClaimKey | undefined {
  const [, family, name = ''] = /^([46])\/(.+)$/su.exec(key) ?? []
  if (family === undefined || name.length > MAX_NAME_LENGTH) return undefined
  if (toDnsName(name) !== name) return undefined
  return { family: family === '4' ? 4 : 6, name }
}

/**
 * Encodes a VIP's address claim as a gossip record: the address length (1 byte, 4 or 16), the
 * address, the claim time (8 bytes) and the release time (8 bytes, 0 while in use). Newer
 * versions may append fields.
 *
 * @param key the result of {@link formatClaimKey}
 */
export function encodeVipClaim(key: string, claim: VipClaim): LocalRecord {
  const writer = new FieldWriter()
  writer.u8(isIpv4(claim.address) ? 4 : 16)
  writer.ip(claim.address)
  writer.u53(Math.floor(claim.claimedAtMs))
  writer.u53(Math.floor(claim.releasedAtMs ?? 0))
  const { addressClaim: kind } = RECORD_KINDS
  return { kind, schema: ADDRESS_CLAIM_SCHEMA, key, value: writer.finish() }
}

/** Decodes a peer's VIP address claim. Invalid input is reported in `problem`, not thrown. */
export function decodeVipClaim(record: Pick<ClusterRecord, 'node' | 'key' | 'schema' | 'value'>): {
  readonly claim?: VipClaim
  readonly problem?: NavstarError
} {
  const subject = parseClaimKey(record.key)
  const reader = new FieldReader(record.value)
  const address = reader.ip(reader.u8() === 4 ? 4 : 6)
  const claimedAtMs = reader.u53()
  const releasedAtMs = reader.u53()
  const isReadable = record.schema === ADDRESS_CLAIM_SCHEMA && !reader.hasFailed
  if (isReadable && familyOf(address) === subject?.family) {
    return { claim: { address, claimedAtMs, ...(releasedAtMs > 0 && { releasedAtMs }) } }
  }
  const attempt = `read the address claim ${record.key.slice(0, 120)} of ${record.node}`
  return { problem: new NavstarError('RECORD_INVALID', { attempt }) }
}
