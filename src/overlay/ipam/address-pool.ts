/**
 * Chooses container addresses from this node's subnets, without any I/O. Addresses are tracked by
 * host number, the offset from the start of the subnet. A dual-stack container gets the same host
 * number in its IPv4 and IPv6 subnets whenever possible.
 */
import { NavstarError } from '../../base/errors.ts'
import {
  type AttachedAddress,
  type AttachmentKey,
  type AttachRequest,
  attachmentKeyOf,
} from '../../model/attachment.ts'
import { addressBitsOf, type Cidr, cidrContains, formatCidr } from '../../model/cidr.ts'
import { familyOf, type Ip, ipFromBigint, ipToBigint } from '../../model/ip.ts'
import type { NodeSubnet } from '../../model/network.ts'
import { dockerRangeOf } from '../../model/network.ts'
import type { SubnetUsage } from '../subnets/demand.ts'

/**
 * Tracks which addresses of one subnet are free for containers. The network, gateway and broadcast
 * addresses are never assigned. Addresses that have never been used are assigned first, followed by
 * those that were released longest ago.
 */
export class AddressPool {
  subnet: NodeSubnet
  readonly #end: number
  /**
   * The addresses in use, keyed by their offset from the start of the subnet. The value counts the
   * addresses at that offset. It is 2 if both the IPv4 and the IPv6 address are in use, as is
   * normal for a dual-stack container.
   */
  readonly #used = new Map<number, number>()
  /**
   * Maps the subnet offset of each released address to the time of its release (host uptime in
   * milliseconds). The oldest release comes first.
   */
  readonly #released = new Map<number, number>()
  #unused = FIRST_HOST_NUMBER
  readonly #isShared: () => boolean

  /**
   * Creates the address pool of one subnet. `released` lists previously used addresses, oldest
   * first, each with the host's uptime at its release.
   *
   * @param isShared returns true while the upper half of the subnet is Docker's
   */
  constructor(
    subnet: NodeSubnet,
    used: Iterable<Ip>,
    released: Iterable<readonly [Ip, number]>,
    isShared = () => false,
  ) {
    this.#isShared = isShared
    this.subnet = subnet
    this.#end = hostNumberLimit(subnet)
    for (const [address, atMs] of released) this.release(address, atMs)
    for (const address of used) this.use(address)
  }

  /** Marks an address as assigned. An address outside this subnet is ignored. */
  use(address: Ip): void {
    const number = this.#hostNumberOf(address)
    if (number === undefined) return
    this.#used.set(number, (this.#used.get(number) ?? 0) + 1)
    this.#released.delete(number)
  }

  release(address: Ip, atMs: number): void {
    const number = this.#hostNumberOf(address)
    if (number === undefined) return
    const left = (this.#used.get(number) ?? 1) - 1
    if (left > 0) {
      this.#used.set(number, left)
      return
    }
    this.#used.delete(number)
    this.#released.delete(number)
    if (number < this.#end) this.#released.set(number, atMs)
  }

  /** True if the address is in the part of the subnet from which Docker assigns addresses. */
  isDockers(address: Ip): boolean {
    return this.#isShared() && this.#isInUpperHalf(address)
  }

  #isInUpperHalf(address: Ip): boolean {
    return this.subnet.subnets.some((cidr) => cidrContains(dockerRangeOf(cidr), address))
  }

  /** The offset below which this pool assigns addresses. */
  get #limit(): number {
    const halves = this.subnet.subnets.map((cidr) => countAddresses(dockerRangeOf(cidr)))
    return this.#isShared() ? Math.min(this.#end, ...halves) : this.#end
  }

  get usedCount(): number {
    return this.#used.size
  }

  /**
   * Returns true if the address at offset `number` from the start of the subnet can be given to a
   * new container. In a dual-stack subnet, both the IPv4 and the IPv6 address at that offset must
   * be unused.
   */
  isFree(number: number): boolean {
    return number >= FIRST_HOST_NUMBER && number < this.#limit && !this.#used.has(number)
  }

  /**
   * Picks the next address to assign and returns its offset from the start of the subnet. An
   * address that was never used is preferred. Otherwise the address must have been released at or
   * before `cooldownCutoffMs`. Returns undefined if no address qualifies.
   */
  next(cooldownCutoffMs: number): number | undefined {
    const wasUsed = (number: number) => this.#used.has(number) || this.#released.has(number)
    while (this.#unused < this.#end && wasUsed(this.#unused)) this.#unused++
    const limit = this.#limit
    if (this.#unused < limit) return this.#unused
    for (const [number, atMs] of this.#released)
      if (number < limit) return atMs <= cooldownCutoffMs ? number : undefined
    return undefined
  }

  /**
   * Counts the subnet's used, leaked, recently released and free addresses. `dead` lists addresses
   * whose containers no longer exist, which count as leaked.
   */
  usage(cooldownCutoffMs: number, dead: readonly Ip[] = []): SubnetUsage {
    const resting = [...this.#released].flatMap(([number, atMs]) =>
      atMs > cooldownCutoffMs ? [number] : [],
    )
    const used = this.#used.size
    const leaked = new Set(dead.flatMap((address) => this.#hostNumberOf(address) ?? [])).size
    const free = this.#end - FIRST_HOST_NUMBER - used - resting.length
    const counts = { used, leaked, resting: resting.length, free }
    const limit = this.#limit
    if (limit === this.#end) return counts
    const taken = [...this.#used.keys(), ...resting].filter((number) => number >= limit)
    return { ...counts, reserved: this.#end - limit - taken.length }
  }

  /**
   * Returns the offset of an address from the start of this subnet, or undefined if the address is
   * outside the subnet.
   */
  #hostNumberOf(address: Ip): number | undefined {
    const cidr = this.subnet.subnets.find((each) => cidrContains(each, address))
    // Docker's IPv6 addresses have other offsets than its IPv4 addresses, and would count twice.
    const number = cidr && Number(hostNumberOf(cidr, address))
    const isSecond = cidr !== this.subnet.subnets[0] && (number ?? 0) > this.#end
    return isSecond && this.#isInUpperHalf(address) ? undefined : number
  }
}

/**
 * Containers are given addresses automatically only from the first 65,536 of a subnet. A higher
 * address can still be requested as a static address.
 */
const MAX_AUTOMATIC_ADDRESSES = 65_536

/**
 * The subnet offset of the first container address. Offset 0 is the network address and 1 is the
 * gateway.
 */
const FIRST_HOST_NUMBER = 2

/**
 * Returns the limit for automatically assigned container addresses, as an offset from the start of
 * the subnet. Only lower offsets are assigned. For a /24, the limit is 255.
 */
function hostNumberLimit({ subnets }: Pick<NodeSubnet, 'subnets'>): number {
  return Math.min(MAX_AUTOMATIC_ADDRESSES, ...subnets.map(countAddresses)) - 1
}

function countAddresses({ base, prefixLength }: Cidr): number {
  return 2 ** (addressBitsOf(familyOf(base)) - prefixLength)
}

/**
 * Returns the address at offset `number` in a subnet, with the subnet's prefix length and gateway.
 */
export function addressInSubnet(cidr: Cidr, number: bigint): AttachedAddress {
  const { prefixLength } = cidr
  return { address: addressAt(cidr, number), prefixLength, gateway: addressAt(cidr, 1n) }
}

/** Returns false for the network, gateway and broadcast addresses. */
function isForContainers(cidr: Cidr, address: Ip): boolean {
  const number = hostNumberOf(cidr, address)
  const count = 1n << BigInt(addressBitsOf(familyOf(cidr.base)) - cidr.prefixLength)
  return number >= BigInt(FIRST_HOST_NUMBER) && number < count - 1n
}

/** Returns the offset of an address from the start of its subnet. */
function hostNumberOf(cidr: Cidr, address: Ip): bigint {
  return ipToBigint(address) - ipToBigint(cidr.base)
}

function addressAt({ base }: Cidr, number: bigint): Ip {
  return ipFromBigint(ipToBigint(base) + number, familyOf(base))
}

/**
 * A callback that describes the owner of an address outside this node's subnets, for an error
 * message, e.g. `it belongs to node 10.0.0.3`.
 */
export type DescribeOwner = (address: Ip) => string | undefined

/**
 * Describes which addresses on this node are free, in use or recently released, so that an address
 * can be chosen for a new container.
 */
export interface Availability {
  /** This node's subnets of the requested network from which new containers may get addresses. */
  readonly pools: readonly AddressPool[]
  readonly holders: ReadonlyMap<Ip, AttachmentKey>
  readonly describeOwner: DescribeOwner | undefined
  /**
   * A released address may be reused only if it was released at or before this time, given as host
   * uptime in milliseconds.
   */
  readonly cooldownCutoffMs: number
}

/**
 * Chooses a container's IPv4 and/or IPv6 address, depending on the network's IP families. A
 * requested static address is used as given. In a dual-stack network, the second address gets the
 * same host part as the first if possible.
 *
 * @throws NavstarError `ADDRESSES_EXHAUSTED`, `ADDRESS_TAKEN`, `ADDRESS_OUTSIDE`, or
 *   `ALLOCATION_UNCONFIRMED` if the node has no subnet yet
 */
export function chooseAddresses(
  request: AttachRequest,
  choice: Availability,
): readonly AttachedAddress[] {
  if (choice.pools.length === 0) {
    const cause = 'this node has no subnet of the network yet'
    const attempt = `attach ${attachmentKeyOf(request)}`
    throw new NavstarError('ALLOCATION_UNCONFIRMED', { attempt, cause })
  }
  const requested = request.addresses.map((address) =>
    resolveRequestedAddress(address, request, choice),
  )
  const [first] = requested
  if (first === undefined) return chooseAny(request, choice)
  const { pool, number } = first
  const isSameFree = number <= Number.MAX_SAFE_INTEGER && pool.isFree(Number(number))
  const other = isSameFree ? Number(number) : pool.next(choice.cooldownCutoffMs)
  return pool.subnet.subnets.map((cidr) => {
    const family = familyOf(cidr.base)
    const match = requested.find(({ attached }) => familyOf(attached.address) === family)
    if (match !== undefined) return match.attached
    if (other === undefined)
      throw exhaustedError(request, 'no address of the other IP family is free')
    return addressInSubnet(cidr, BigInt(other))
  })
}

/**
 * Chooses a container's addresses automatically. It prefers the fullest subnet, so that the
 * remaining subnets can become empty and be released.
 */
function chooseAny(request: AttachRequest, choice: Availability): readonly AttachedAddress[] {
  const pools = choice.pools.toSorted((left, right) => right.usedCount - left.usedCount)
  for (const pool of pools) {
    const number = pool.next(choice.cooldownCutoffMs)
    if (number === undefined) continue
    return pool.subnet.subnets.map((cidr) => addressInSubnet(cidr, BigInt(number)))
  }
  throw exhaustedError(request, 'all addresses are in use or were released recently')
}

interface RequestedAddress {
  readonly pool: AddressPool
  readonly number: bigint
  readonly attached: AttachedAddress
}

function resolveRequestedAddress(
  address: Ip,
  request: AttachRequest,
  choice: Availability,
): RequestedAddress {
  const { pools, holders, describeOwner } = choice
  const key = attachmentKeyOf(request)
  const attempt = `attach ${key} as ${address}`
  for (const pool of pools) {
    const cidr = pool.subnet.subnets.find((each) => cidrContains(each, address))
    if (cidr === undefined) continue
    const holder = holders.get(address)
    if (holder !== undefined && holder !== key) {
      throw new NavstarError('ADDRESS_TAKEN', { attempt, cause: `it is assigned to ${holder}` })
    }
    if (!isForContainers(cidr, address)) {
      const cause = `it is the network, gateway or broadcast address of ${formatCidr(cidr)}`
      throw new NavstarError('ADDRESS_TAKEN', { attempt, cause })
    }
    if (holder === undefined && pool.isDockers(address)) {
      const cause = `Docker assigns the addresses in ${formatCidr(dockerRangeOf(cidr))}`
      throw new NavstarError('ADDRESS_TAKEN', { attempt, cause })
    }
    const number = hostNumberOf(cidr, address)
    return { pool, number, attached: addressInSubnet(cidr, number) }
  }
  const own = pools.flatMap(({ subnet }) => subnet.subnets).map(formatCidr)
  const location = describeOwner?.(address) ?? 'it is not in any node’s subnet'
  const cause = `${location}; this node has ${own.join(', ')}`
  throw new NavstarError('ADDRESS_OUTSIDE', { attempt, cause })
}

function exhaustedError(request: AttachRequest, cause: string): NavstarError {
  const attempt = `attach ${attachmentKeyOf(request)}`
  return new NavstarError('ADDRESSES_EXHAUSTED', { attempt, cause })
}
