/**
 * IPv4 and IPv6 prefixes in CIDR notation, and the special-purpose ranges that IANA defines.
 *
 * Sizes come from `ip-num`. Its range classes take 35 to 400 µs per operation, which is too slow for
 * functions that run for every backend, peer or container start (ADR 2).
 */
import { IPv4Prefix, IPv6Prefix } from 'ip-num'
import { familyOf, type Ip, type IpFamily, ipFromBigint, ipToBigint, parseIp } from './ip.ts'

/** An address prefix, e.g. `11.0.0.0/8`. */
export interface Cidr {
  /** The network address, in which all host bits are zero. */
  readonly base: Ip
  /** From 0 to 32 for IPv4, and from 0 to 128 for IPv6. */
  readonly prefixLength: number
}

/**
 * Parses `address/length`. Host bits in the address are cleared.
 *
 * @returns undefined if the text is not valid CIDR notation
 */
export function parseCidr(text: string): Cidr | undefined {
  const slash = text.indexOf('/')
  const ip = parseIp(text.slice(0, slash))
  if (slash < 0 || ip === undefined || !/^\d{1,3}$/.test(text.slice(slash + 1))) return undefined
  const prefixLength = Number(text.slice(slash + 1))
  if (prefixLength > addressBitsOf(familyOf(ip))) return undefined
  const value = ipToBigint(ip)
  const base = ipFromBigint(
    value - (value % countAddresses({ base: ip, prefixLength })),
    familyOf(ip),
  )
  return { base, prefixLength }
}

/** Returns CIDR notation, e.g. `11.0.0.0/8`. */
export function formatCidr(cidr: Cidr): string {
  return `${cidr.base}/${cidr.prefixLength}`
}

/** Returns the size of a prefix, including its network and broadcast addresses. */
export function countAddresses({ base, prefixLength }: Cidr): bigint {
  const Prefix = familyOf(base) === 4 ? IPv4Prefix : IPv6Prefix
  return new Prefix(BigInt(prefixLength)).toRangeSize()
}

/** Returns the address at an offset from the start of a prefix. It may lie beyond the prefix. */
export function addressAt({ base }: Cidr, offset: bigint): Ip {
  return ipFromBigint(ipToBigint(base) + offset, familyOf(base))
}

/** The inverse of {@link addressAt}. */
export function offsetOf({ base }: Cidr, ip: Ip): bigint {
  return ipToBigint(ip) - ipToBigint(base)
}

/** Returns the highest address of the prefix, which for IPv4 is the broadcast address. */
export function lastAddressOf(cidr: Cidr): Ip {
  return addressAt(cidr, countAddresses(cidr) - 1n)
}

/** Returns true if the prefix contains the address. Different families never match. */
export function cidrContains(cidr: Cidr, ip: Ip): boolean {
  if (familyOf(cidr.base) !== familyOf(ip)) return false
  const hostBits = BigInt(addressBitsOf(familyOf(ip)) - cidr.prefixLength)
  return ipToBigint(ip) >> hostBits === ipToBigint(cidr.base) >> hostBits
}

/** Returns the length of an address in bits. */
export function addressBitsOf(family: IpFamily): 32 | 128 {
  return family === 4 ? 32 : 128
}

/** Returns true if the prefixes share an address. Different families never overlap. */
export function cidrsOverlap(left: Cidr, right: Cidr): boolean {
  return cidrContains(left, right.base) || cidrContains(right, left.base)
}

/** Returns true if one of these prefixes, in CIDR notation, overlaps one of the ranges. */
export function anyPrefixOverlaps(prefixes: Iterable<string>, ranges: readonly Cidr[]): boolean {
  return [...prefixes].some((text) => {
    const prefix = parseCidr(text)
    return prefix !== undefined && ranges.some((range) => cidrsOverlap(range, prefix))
  })
}

/** Returns the prefix that contains only this address. */
export function toHostPrefix(address: Ip): Cidr {
  return { base: address, prefixLength: addressBitsOf(familyOf(address)) }
}

/** Returns the fewest prefixes that have exactly these addresses, in order (RFC 4632, aggregation). */
export function aggregateCidrs(prefixes: readonly Cidr[]): readonly Cidr[] {
  const sorted = prefixes.toSorted(
    (left, right) =>
      familyOf(left.base) - familyOf(right.base) ||
      Number(offsetOf(right, left.base)) ||
      left.prefixLength - right.prefixLength,
  )
  const result: Cidr[] = []
  for (let prefix of sorted) {
    let last = result.at(-1)
    if (last && cidrContains(last, prefix.base)) continue
    for (; last?.prefixLength === prefix.prefixLength; last = result.at(-1)) {
      const parent = parseCidr(`${last.base}/${last.prefixLength - 1}`)
      if (parent === undefined || !cidrContains(parent, prefix.base)) break
      result.pop()
      prefix = parent
    }
    result.push(prefix)
  }
  return result
}

/** Returns the fewest prefixes that cover `range` without any address of `holes`. */
export function subtractCidrs(range: Cidr, holes: readonly Cidr[]): readonly Cidr[] {
  const inside = holes.filter((hole) => cidrsOverlap(hole, range))
  if (inside.length === 0) return [range]
  if (inside.some(({ prefixLength }) => prefixLength <= range.prefixLength)) return []
  const prefixLength = range.prefixLength + 1
  return [range.base, addressAt(range, countAddresses(range) / 2n)].flatMap((base) =>
    subtractCidrs({ base, prefixLength }, inside),
  )
}

/** Addresses that a host needs to reach, and that navstar's ranges must therefore not capture. */
export interface RangeInUse {
  /** A description for operators, e.g. `the subnet of eth0`. */
  readonly name: string
  readonly cidr: Cidr
  /**
   * `uplink` is the subnet of a link to other machines, and `bridge` that of local containers. `node`
   * is this node's address or a seed. `server` is any other single address.
   */
  readonly kind: 'uplink' | 'bridge' | 'route' | 'node' | 'server'
  /** True for a route of type `local`, which makes a whole prefix the host's own. */
  readonly isLocal?: boolean
}

/** True for a route, a netmask or a server, which any neighbour can announce by DHCP or a router advertisement. */
export function mayComeFromDhcp({ kind }: RangeInUse): boolean {
  return kind !== 'bridge' && kind !== 'node'
}

/** An overlap between one of navstar's ranges and addresses that the host uses. */
export interface RangeConflict {
  readonly message: string
  /** True if navstar leaves the addresses to the host. Otherwise it may capture their traffic. */
  readonly isExcluded: boolean
}

/**
 * Returns the entries of `inUse` that conflict with one of navstar's ranges. A route to the whole
 * range, or to more, is no conflict: operators add such routes to reach VIPs and containers.
 */
export function findUsedParts(range: Cidr, inUse: Iterable<RangeInUse>): readonly RangeInUse[] {
  return [...inUse].filter(
    ({ cidr, kind }) =>
      (kind !== 'route' || cidr.prefixLength > range.prefixLength) && cidrsOverlap(cidr, range),
  )
}

/** Each prefix costs a route or a rule, so a range is not split into more than this many. */
export const MAX_PREFIXES_PER_RANGE = 128

/**
 * Returns the parts of a range in which a host may reject all addresses that navstar does not serve.
 * There are none if the site's own machines are numbered from the range, because more of them are
 * then likely to be behind the default route.
 */
export function listUnusedPrefixes(range: Cidr, inUse: Iterable<RangeInUse>): readonly Cidr[] {
  const used = findUsedParts(range, inUse)
  if (used.some(({ kind }) => kind === 'uplink' || kind === 'node')) return []
  const unused = subtractCidrs(
    range,
    used.map(({ cidr }) => cidr),
  )
  return unused.length > MAX_PREFIXES_PER_RANGE ? [] : unused
}

/** A prefix that is already in use or has a special purpose. */
export interface ReservedRange {
  /** A name for the address range in error messages, e.g. `loopback` or `the VIP range`. */
  readonly name: string
  readonly cidr: Cidr
  /**
   * The purpose of a subnet that is not reserved for one server. `containers` is a container
   * network. `uplink` is a subnet that this host shares with other machines, and `link` is the subnet
   * of any other link of this host.
   */
  readonly use?: 'containers' | 'uplink' | 'link'
  /** For an overlay network, the prefix length of each node's subnet. */
  readonly nodePrefixLength?: number
}

/**
 * Ranges whose addresses cannot be used for unicast traffic between hosts.
 *
 * **Source:** IANA IPv4 and IPv6 Special-Purpose Address Registries
 */
export const NON_UNICAST_RANGES: readonly ReservedRange[] = parseRanges([
  ['unspecified addresses', '0.0.0.0/8'],
  ['loopback', '127.0.0.0/8'],
  ['link-local addresses', '169.254.0.0/16'],
  ['multicast addresses', '224.0.0.0/4'],
  ['reserved and broadcast addresses', '255.0.0.0/8'],
  ['loopback and mapped addresses', '::/8'],
  ['link-local addresses', 'fe80::/10'],
  ['multicast addresses', 'ff00::/8'],
])

/**
 * The metadata servers of Alibaba Cloud, AWS and Google Cloud. The usual 169.254.169.254 is not
 * listed, because it is a link-local address.
 */
export const METADATA_SERVERS: readonly string[] = [
  '100.100.100.200',
  'fd00:ec2::254',
  'fd20:ce::254',
]

/**
 * Returns true for an address that means something different on each host, or no host at all: those
 * of {@link NON_UNICAST_RANGES} and {@link METADATA_SERVERS}. It compares text, which is fast
 * enough for every backend of a cluster.
 */
export function isHostDependentAddress(address: Ip): boolean {
  if (METADATA_SERVERS.includes(address)) return true
  if (address.includes(':'))
    return /^(?::|[\da-f]{1,2}:|fe[89ab][\da-f]:|ff[\da-f]{2}:)/.test(address)
  const first = Number.parseInt(address, 10)
  const isMulticast = first >= 224 && first < 240
  return [0, 127, 255].includes(first) || isMulticast || address.startsWith('169.254.')
}

/**
 * Ranges that are used within an organisation and never routed on the Internet.
 *
 * **Source:** IANA Special-Purpose Address Registries, "Globally Reachable: False"
 */
export const PRIVATE_RANGES: readonly ReservedRange[] = parseRanges([
  ['private addresses', '10.0.0.0/8'],
  ['private addresses', '172.16.0.0/12'],
  ['private addresses', '192.168.0.0/16'],
  ['shared addresses', '100.64.0.0/10'],
  ['benchmarking addresses', '198.18.0.0/15'],
  ['documentation addresses', '192.0.2.0/24'],
  ['documentation addresses', '198.51.100.0/24'],
  ['documentation addresses', '203.0.113.0/24'],
  ['private addresses', 'fc00::/7'],
  ['documentation addresses', '2001:db8::/32'],
])

function parseRanges(texts: readonly (readonly [name: string, cidr: string])[]): ReservedRange[] {
  return texts.flatMap(([name, text]) => {
    const cidr = parseCidr(text)
    return cidr === undefined ? [] : [{ name, cidr }]
  })
}

/** The name of a master's address among the unavailable ranges. */
export const MESOS_MASTER_NAME = 'a Mesos master'
