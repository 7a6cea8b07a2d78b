/**
 * Declares nftables sets, and encodes their elements for netlink as hexadecimal strings. Each field
 * of a concatenation is padded to four bytes.
 */
import { type Cidr, lastAddressOf } from '../model/cidr.ts'
import type { Endpoint } from '../model/endpoint.ts'
import { familyOf, type Ip, type IpFamily, writeIp } from '../model/ip.ts'
import { type Protocol, protocolToNumber } from '../model/port.ts'
import type { NftSetLayout } from './nftables.ts'
import type { NftText } from './nftables-text.ts'

/** The ID and the size in bytes of nft's data types. **Source:** `nft describe`, `include/datatype.h` */
const DATA_TYPES: Readonly<Record<string, readonly [id: number, bytes: number]>> = {
  nf_proto: [2, 1],
  ipv4_addr: [7, 4],
  ipv6_addr: [8, 16],
  ether_addr: [9, 6],
  inet_proto: [12, 1],
  inet_service: [13, 2],
  mark: [19, 4],
  classid: [23, 4],
  ct_dir: [27, 1],
  ifname: [41, 16],
}

export interface NftSetSpec extends NftSetLayout {
  readonly declaration: NftText
}

/** Declarations by the name of the set. */
export type NftSets = Readonly<Record<string, NftSetSpec>>

/** The elements of a set or map, from key to value. In a plain set, the values are empty. */
export type NftSetContents = ReadonlyMap<string, string>

/** The elements of each set, by its name. A set that is not listed is empty. */
export type NftElements = ReadonlyMap<string, NftSetContents>

/**
 * Declares a set or map. A release that changes the type or the flags of a set must rename it, or else
 * the upgrade recreates the whole table.
 *
 * @param type in nft's syntax, such as `ipv4_addr . inet_service` or `ifname : ipv4_addr`
 * @param size the maximum number of elements, for a set that the rules fill
 * @throws Error for an unknown data type
 */
export function nftSet(
  type: string,
  flags?: 'interval' | 'timeout' | 'dynamic,timeout',
  size?: number,
): NftSetSpec {
  const [key = '', value] = type.split(' : ')
  const clauses = [`type ${type};`, flags && `flags ${flags};`, size && `size ${size};`]
  return {
    declaration: { text: clauses.filter(Boolean).join(' ') },
    keyType: describeType(key).id,
    keyLength: describeType(key).bytes,
    ...(value && { valueLength: describeType(value).bytes }),
    isInterval: flags === 'interval',
    isDynamic: flags === 'dynamic,timeout',
    hasTimeouts: flags?.endsWith('timeout') === true,
  }
}

function describeType(type: string): { readonly id: number; readonly bytes: number } {
  const names = type.split(' . ')
  const total = { id: 0, bytes: 0 }
  for (const name of names) {
    const field = DATA_TYPES[name]
    if (field === undefined) throw new Error(`unknown nftables type ${name}`)
    const [id, bytes] = field
    total.id = (total.id << 6) | id
    total.bytes += names.length > 1 ? 4 * Math.ceil(bytes / 4) : bytes
  }
  return total
}

/** Returns nft's types for an IP address, and for the key that {@link encodeEndpoint} encodes. */
export function setTypes(family: IpFamily): Record<'address' | 'endpoint', string> {
  const address = `ipv${family}_addr`
  return { address, endpoint: `${address} . inet_proto . inet_service` }
}

/** Declares each set twice, and appends the IP version to its name. */
export function setsPerFamily(declare: (types: ReturnType<typeof setTypes>) => NftSets): NftSets {
  return Object.fromEntries(
    ([4, 6] as const).flatMap((family) =>
      Object.entries(declare(setTypes(family))).map(([name, set]) => [`${name}${family}`, set]),
    ),
  )
}

/** The encoded `nf_proto`, and the size of an address. */
export const NFT_FAMILIES = {
  4: { nfproto: '02', addressBytes: 4 },
  6: { nfproto: '0a', addressBytes: 16 },
} as const

export function toSetElements(keys: readonly string[]): NftSetContents {
  return new Map(keys.map((key) => [key, '']))
}

/** Returns the elements of the interval sets `${name}4` and `${name}6`. The prefixes must not overlap. */
export function toIntervalSets(name: string, prefixes: readonly Cidr[]): NftElements {
  const bySet = Map.groupBy(prefixes, ({ base }) => `${name}${familyOf(base)}`)
  return new Map([...bySet].map(([set, all]) => [set, toSetElements(all.map(encodeInterval))]))
}

/** An interval is its first key, followed by its last key. */
export function encodeInterval(prefix: Cidr): string {
  return addressToHex(prefix.base) + addressToHex(lastAddressOf(prefix))
}

/** Pads the name with zeroes to IFNAMSIZ. */
export function ifnameToHex(name: string): string {
  return Buffer.from(name).toString('hex').padEnd(32, '0')
}

/** Encodes a 32-bit number in host byte order: 32 becomes `20000000`. */
export function uint32ToHex(word: number): string {
  return Buffer.from(Uint32Array.of(word).buffer).toString('hex')
}

const addressScratch = Buffer.alloc(16)

/** Encodes an address in network byte order: 11.0.0.1 becomes `0b000001`. */
export function addressToHex(address: Ip): string {
  writeIp(address, addressScratch, 0)
  return addressScratch.toString('hex', 0, NFT_FAMILIES[familyOf(address)].addressBytes)
}

/** Encodes `address . inet_proto . inet_service`. */
export function encodeEndpoint({
  address,
  protocol,
  port,
}: Endpoint & { readonly protocol: Protocol }): string {
  const protocolHex = protocolToNumber(protocol).toString(16).padStart(2, '0')
  return `${addressToHex(address)}${protocolHex}000000${port.toString(16).padStart(4, '0')}0000`
}

/** Encodes `address . inet_service`. */
export function encodeAddressAndPort({ address, port }: Endpoint): string {
  return `${addressToHex(address)}${port.toString(16).padStart(4, '0')}0000`
}
