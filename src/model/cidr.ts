/** IPv4 and IPv6 prefixes in CIDR notation, and the special-purpose ranges that IANA defines. */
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
  const bits = addressBitsOf(familyOf(ip))
  if (prefixLength > bits) return undefined
  const hostBits = BigInt(bits - prefixLength)
  const base = ipFromBigint((ipToBigint(ip) >> hostBits) << hostBits, familyOf(ip))
  return { base, prefixLength }
}

/** Returns CIDR notation, e.g. `11.0.0.0/8`. */
export function formatCidr(cidr: Cidr): string {
  return `${cidr.base}/${cidr.prefixLength}`
}

/** Returns the highest address of the prefix, which for IPv4 is the broadcast address. */
export function lastAddressOf(cidr: Cidr): Ip {
  const hostBits = BigInt(addressBitsOf(familyOf(cidr.base)) - cidr.prefixLength)
  return ipFromBigint(ipToBigint(cidr.base) + (1n << hostBits) - 1n, familyOf(cidr.base))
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

/** A prefix that is already in use or has a special purpose. */
export interface UnavailableIpRange {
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
export const NON_UNICAST_RANGES: readonly UnavailableIpRange[] = parseRanges([
  ['unspecified addresses', '0.0.0.0/8'],
  ['loopback', '127.0.0.0/8'],
  ['link-local addresses', '169.254.0.0/16'],
  ['multicast and reserved addresses', '224.0.0.0/3'],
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
  return first === 0 || first === 127 || first >= 224 || address.startsWith('169.254.')
}

/**
 * Ranges that are used within an organisation and never routed on the Internet.
 *
 * **Source:** IANA Special-Purpose Address Registries, "Globally Reachable: False"
 */
export const PRIVATE_RANGES: readonly UnavailableIpRange[] = parseRanges([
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

function parseRanges(
  texts: readonly (readonly [name: string, cidr: string])[],
): UnavailableIpRange[] {
  return texts.flatMap(([name, text]) => {
    const cidr = parseCidr(text)
    return cidr === undefined ? [] : [{ name, cidr }]
  })
}
