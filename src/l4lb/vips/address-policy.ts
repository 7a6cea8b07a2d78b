/**
 * Decides which IP addresses a task label may use as a VIP, as in `10.1.2.3:80`. A VIP captures
 * traffic to its address on every node, and any user able to start tasks can set such a label. The
 * policy therefore rejects the addresses of nodes, gateways and resolvers, special-purpose
 * addresses, and public addresses that the operator has not allowed.
 */
import type { Table } from '../../base/table.ts'
import {
  addressBitsOf,
  type Cidr,
  cidrContains,
  formatCidr,
  NON_UNICAST_RANGES,
  PRIVATE_RANGES,
  type UnavailableIpRange,
} from '../../model/cidr.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { L4lbOptions } from '../config.ts'

/**
 * The address ranges that VIPs must not use, keyed by CIDR such as `10.0.0.7/32`. Each value
 * describes the range's owner, such as `node 10.0.0.7`.
 */
export type RangesForbiddenForVipsTable = Table<string, UnavailableIpRange>

type AddressOptions = Pick<L4lbOptions, 'ranges' | 'allowed'> & { readonly gossipPort?: number }

/**
 * Decides whether a VIP label may use a given IP address, based on the configured and reserved
 * ranges.
 */
export class FixedVipAddressPolicy {
  readonly #options: AddressOptions
  readonly #reserved: RangesForbiddenForVipsTable
  /**
   * A cached list of the subnets that VIPs must not use. Checking an address requires a linear
   * search of this list. Single forbidden addresses (/32 and /128) are left out to keep it short,
   * because they can be looked up directly.
   */
  #wide: { readonly revision: number; readonly ranges: readonly UnavailableIpRange[] }

  constructor(options: AddressOptions, reserved: RangesForbiddenForVipsTable) {
    this.#options = options
    this.#reserved = reserved
    this.#wide = { revision: -1, ranges: [] }
  }

  /** Returns the reason why the address is not allowed as a VIP, or undefined if it is. */
  refusalOf(address: Ip, port?: number): string | undefined {
    // Forbid VIPs on the gossip port. Such a VIP would intercept gossip to a future node with the
    // same IP address, so that node could not join.
    if (port !== undefined && port === this.#options.gossipPort)
      return `nodes gossip on port ${port}`
    const has = ({ cidr }: UnavailableIpRange) => cidrContains(cidr, address)
    const unusable = NON_UNICAST_RANGES.find(has)
    if (unusable !== undefined) return `${formatCidr(unusable.cidr)} is for ${unusable.name}`
    const host = formatHostRange(address)
    const reserved = this.#reserved.snapshot.rows.get(host) ?? this.#reservedSubnets().find(has)
    if (reserved !== undefined) return `it belongs to ${reserved.name}`
    const { ranges, allowed } = this.#options
    if ([...ranges, ...allowed].some((range) => cidrContains(range, address))) return undefined
    if (!PRIVATE_RANGES.some(has))
      return `it is a public address; to allow it, start all nodes with --vip-allow ${host}`
    const isNarrowed = allowed.some(
      (range) => familyOf(range.base) === familyOf(address) && isPrivate(range),
    )
    return isNarrowed ? '--vip-allow names other private addresses, but not this one' : undefined
  }

  /**
   * Calls `listener` whenever the address ranges that VIPs must not use change. The listener
   * receives a function that tells whether the change may affect a given address. Returns a
   * function that unsubscribes.
   */
  onChange(listener: (isAffected: (address: Ip) => boolean) => void): () => void {
    return this.#reserved.onChange(({ keys }) => {
      const isWide = [...keys].some((key) => !isHostRange(key))
      listener((address) => isWide || keys.has(formatHostRange(address)))
    })
  }

  #reservedSubnets(): readonly UnavailableIpRange[] {
    const { revision, rows } = this.#reserved.snapshot
    if (revision !== this.#wide.revision) {
      const wide = [...rows].filter(([key]) => !isHostRange(key))
      this.#wide = { revision, ranges: wide.map(([, range]) => range) }
    }
    return this.#wide.ranges
  }
}

function isPrivate({ base }: Cidr): boolean {
  return PRIVATE_RANGES.some(({ cidr }) => cidrContains(cidr, base))
}

/** Formats an address as a /32 or /128 range. */
function formatHostRange(address: Ip): string {
  return `${address}/${addressBitsOf(familyOf(address))}`
}

function isHostRange(text: string): boolean {
  return text.endsWith(text.includes(':') ? '/128' : '/32')
}
