/**
 * Builders for the nftables expressions that several of our tables share.
 *
 * A rule is a list of expressions for the kernel's register machine. `load…` functions put packet
 * or conntrack fields into registers. `match…` functions end the rule unless a condition holds.
 * Lookup keys start at {@link FIRST_REGISTER}, with each field padded to four bytes.
 */
import { addressBitsOf, type Cidr } from '../model/cidr.ts'
import { familyOf, type Ip, type IpFamily, writeIp } from '../model/ip.ts'
import { protocolToNumber } from '../model/port.ts'
import type { ServiceAddress } from '../model/vip.ts'
import type { NftExpression, NftHook, NftRegister, NftSetSpec } from './nftables.ts'

/** The expressions of one rule, in evaluation order. */
export type NftRule = readonly NftExpression[]

/** A chain with its rules; a hook makes it a base chain. */
export interface NftChain {
  readonly name: string
  readonly hook?: NftHook
  readonly rules: readonly NftRule[]
}

/** The number of the first 32-bit nftables register (NFT_REG32_00). */
export const FIRST_REGISTER: NftRegister = 8

const R0 = FIRST_REGISTER

/** The data type IDs of the `nft` tool. `nft list` needs them to print set elements. */
export const NFT_DATA_TYPES = {
  family: 2,
  ipv4: 7,
  ipv6: 8,
  mac: 9,
  protocol: 12,
  port: 13,
  mark: 19,
  interface: 20,
  interfaceName: 41,
} as const

/** Returns the type ID of a concatenated key or value, which uses six bits per field. */
export function concatNftTypes(...types: readonly number[]): number {
  return types.reduce((packed, type) => (packed << 6) | type, 0)
}

/** The packet header offsets and nftables identifiers that differ between IPv4 and IPv6 rules. */
export interface NftFamily {
  /** The value of `meta nfproto` in hexadecimal: `02` for IPv4 and `0a` for IPv6. */
  readonly nfproto: string
  readonly addressBytes: 4 | 16
  readonly saddrOffset: number
  readonly daddrOffset: number
  /** The `ct` key for the destination address before DNAT. */
  readonly originalDaddr: 'dstIp' | 'dstIp6'
  /** The `ct` key for the source address of replies, which is the destination after DNAT. */
  readonly replySaddr: 'srcIp' | 'srcIp6'
  readonly addressType: number
  readonly dnat: 'ip' | 'ip6'
}

export const NFT_FAMILIES: Readonly<Record<IpFamily, NftFamily>> = {
  4: {
    nfproto: '02',
    addressBytes: 4,
    saddrOffset: 12,
    daddrOffset: 16,
    originalDaddr: 'dstIp',
    replySaddr: 'srcIp',
    addressType: NFT_DATA_TYPES.ipv4,
    dnat: 'ip',
  },
  6: {
    nfproto: '0a',
    addressBytes: 16,
    saddrOffset: 8,
    daddrOffset: 24,
    originalDaddr: 'dstIp6',
    replySaddr: 'srcIp6',
    addressType: NFT_DATA_TYPES.ipv6,
    dnat: 'ip6',
  },
}

/** The ifindex of `lo` (always 1), as a little-endian 32-bit hex string. **Source:** net/flow.h */
export const LOOPBACK_HEX = '01000000'

/** Bits of `ct status` (IPS_…). **Source:** linux/netfilter/nf_conntrack_common.h */
export const CT_STATUS = {
  seenReply: 0x2,
  confirmed: 0x8,
  sourceNat: 0x10,
  destinationNat: 0x20,
  dying: 0x200,
} as const

/** Bits of `ct state` (NF_CT_STATE_…). **Source:** linux/netfilter/nf_conntrack_common.h */
export const CT_STATE = { invalid: 0x1, established: 0x2, related: 0x4, untracked: 0x40 } as const

/**
 * The nftables `reject` codes for ICMP "port unreachable" and "administratively prohibited". They
 * work for both IPv4 and IPv6 (NFT_REJECT_ICMPX_…).
 */
export const REJECT_CODES = { portUnreachable: 1, prohibited: 3 } as const

/** Builds an nftables `goto`, which continues in another chain without returning. */
export function gotoChain(chain: string): NftExpression {
  return { expr: 'verdict', code: 'goto', chain }
}

/** Builds an nftables `jump`, which returns to the calling chain unless a verdict is issued. */
export function jumpToChain(chain: string): NftExpression {
  return { expr: 'verdict', code: 'jump', chain }
}

/** The verdict that lets a packet pass the current base chain. */
export const ACCEPT: NftExpression = { expr: 'verdict', code: 'accept' }

/** Drops a packet, and counts it for `nft list`. */
export const COUNT_AND_DROP: NftRule = [{ expr: 'counter' }, { expr: 'verdict', code: 'drop' }]

/** Returns the hook of a filter chain that accepts packets by default. */
export function filterHook(hook: NftHook['hook'], priority: number): NftHook {
  return { type: 'filter', hook, priority, policy: 'accept' }
}

/** Looks up the key in the first registers. For a map, `dreg` receives the value. */
export function lookupInSet(
  set: string,
  dreg?: NftRegister,
): Extract<NftExpression, { expr: 'lookup' }> {
  return { expr: 'lookup', set, sreg: R0, ...(dreg !== undefined && { dreg }) }
}

/** The size of an interface name in an nftables register (IFNAMSIZ). */
export const IFNAME_BYTES = 16

/** Encodes an interface name as it appears in a register, padded with zeroes. */
export function ifnameToHex(name: string): string {
  return Buffer.from(name)
    .toString('hex')
    .padEnd(2 * IFNAME_BYTES, '0')
}

/** Matches the name of the input or output interface, or the input interface's kind. */
export function matchIfname(key: 'iifname' | 'oifname' | 'iifkind', name: string): NftExpression[] {
  return [
    { expr: 'meta', key, dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: ifnameToHex(name) },
  ]
}

/** Matches packets that arrive on an interface whose name starts with `prefix`. */
export function matchIifPrefix(prefix: string): NftExpression[] {
  return [
    { expr: 'meta', key: 'iifname', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: Buffer.from(prefix).toString('hex') },
  ]
}

/** Equivalent to `meta nfproto ipv4` or `meta nfproto ipv6`. */
export function matchFamily(family: IpFamily): NftExpression[] {
  return [
    { expr: 'meta', key: 'nfproto', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: NFT_FAMILIES[family].nfproto },
  ]
}

/**
 * Compares one to four aligned bytes of a header, after applying `mask`, before the rule has checked
 * the packet's IP version or protocol. The kernel evaluates this test without a function call, unlike
 * `meta`, `ct` and set lookups. It therefore comes first in rules that every packet passes, and the
 * exact match follows it. A mask must have four bytes to be as cheap. `nft list` prints it as `@nh,…` or `@th,…`.
 *
 * **Source:** `nft_do_chain` in `net/netfilter/nf_tables_core.c`
 */
export function prefilterHeader(
  base: 'network' | 'transport',
  offset: number,
  bytes: string,
  mask?: string,
): NftExpression[] {
  const length = bytes.length / 2
  const xor = '00'.repeat(length)
  return [
    { expr: 'payload', base, offset, length, dreg: R0 },
    ...(mask === undefined ? [] : [{ expr: 'bitwise', sreg: R0, dreg: R0, mask, xor } as const]),
    { expr: 'cmp', op: 'eq', sreg: R0, bytes },
  ]
}

/**
 * Matches if an address of the packet is in `range`. Most other packets fail a
 * {@link prefilterHeader} on some bytes of the prefix.
 */
export function matchRareRange(end: 'source' | 'destination', range: Cidr): NftExpression[] {
  const family = familyOf(range.base)
  const { saddrOffset, daddrOffset } = NFT_FAMILIES[family]
  const length = [4, 2, 1].find((bytes) => 8 * bytes <= range.prefixLength) ?? 0
  const start = length === 4 ? 4 * Math.floor(range.prefixLength / 32) - 4 : 0
  const offset = start + (end === 'source' ? saddrOffset : daddrOffset)
  const bytes = addressToHex(range.base).slice(2 * start, 2 * (start + length))
  return [
    ...(length > 0 ? prefilterHeader('network', offset, bytes) : []),
    ...matchFamily(family),
    loadIp(family, end),
    ...matchCidr(range),
  ]
}

/** Matches the transport protocol, in hexadecimal: `01` ICMP, `06` TCP, `11` UDP or `3a` ICMPv6. */
export function matchProtocol(protocol: '01' | '06' | '11' | '3a'): NftExpression[] {
  return [
    { expr: 'meta', key: 'l4proto', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: protocol },
  ]
}

/** Matches if any bit of `mask` is set in `ct state` or `ct status`. */
export function matchAnyCtBit(key: 'state' | 'status', mask: number): NftExpression[] {
  return [...loadBits(key, mask), { expr: 'cmp', op: 'neq', sreg: R0, bytes: uint32ToHex(0) }]
}

/** Matches if `ct state` or `ct status`, masked with `mask`, equals `bits`. */
export function matchCtBits(key: 'state' | 'status', mask: number, bits: number): NftExpression[] {
  return [...loadBits(key, mask), { expr: 'cmp', op: 'eq', sreg: R0, bytes: uint32ToHex(bits) }]
}

function loadBits(key: 'state' | 'status', mask: number): NftExpression[] {
  return [
    { expr: 'ct', key, dreg: R0 },
    { expr: 'bitwise', sreg: R0, dreg: R0, mask: uint32ToHex(mask), xor: uint32ToHex(0) },
  ]
}

/** Encodes a 32-bit number in host byte order: 32 becomes `20000000`. */
export function uint32ToHex(word: number): string {
  return Buffer.from(Uint32Array.of(word).buffer).toString('hex')
}

/**
 * Builds the nftables expression that loads a packet's source or destination IP into a register.
 */
export function loadIp(
  family: IpFamily,
  end: 'source' | 'destination',
  dreg: NftRegister = R0,
): NftExpression {
  const { addressBytes: length, saddrOffset, daddrOffset } = NFT_FAMILIES[family]
  const offset = end === 'source' ? saddrOffset : daddrOffset
  return { expr: 'payload', base: 'network', offset, length, dreg }
}

/**
 * Builds nftables expressions that load a packet's destination address, protocol and port into
 * consecutive registers, for use as a set lookup key. Also returns the first unused register.
 */
export function loadServiceKey(family: IpFamily): {
  key: NftExpression[]
  next: NftRegister
} {
  const protocol = R0 + NFT_FAMILIES[family].addressBytes / 4
  const key: NftExpression[] = [
    ...matchFamily(family),
    loadIp(family, 'destination'),
    { expr: 'meta', key: 'l4proto', dreg: protocol },
    { expr: 'payload', base: 'transport', offset: 2, length: 2, dreg: protocol + 1 },
  ]
  return { key, next: protocol + 2 }
}

/**
 * Builds nftables expressions that match only DNATed connections. They load the original
 * destination address, protocol and port (before DNAT) into registers, for use as a set lookup key.
 */
export function loadOriginalDestination(family: IpFamily): {
  key: NftExpression[]
  next: NftRegister
} {
  const { addressBytes, originalDaddr } = NFT_FAMILIES[family]
  const protocol = R0 + addressBytes / 4
  const key: NftExpression[] = [
    ...matchAnyCtBit('status', CT_STATUS.destinationNat),
    ...matchFamily(family),
    { expr: 'ct', key: originalDaddr, direction: 'original', dreg: R0 },
    { expr: 'meta', key: 'l4proto', dreg: protocol },
    { expr: 'ct', key: 'protoDst', direction: 'original', dreg: protocol + 1 },
  ]
  return { key, next: protocol + 2 }
}

/**
 * Builds a DNAT expression that takes the new address and port from consecutive registers, starting
 * at `register`.
 */
export function buildDnat(family: IpFamily, register: NftRegister): NftExpression {
  const { dnat, addressBytes } = NFT_FAMILIES[family]
  return {
    expr: 'nat',
    type: 'dnat',
    family: dnat,
    addressRegister: register,
    portRegister: register + addressBytes / 4,
  }
}

/** Builds nftables expressions that match if the IP address in the first register is in `range`. */
export function matchCidr(range: Cidr): NftExpression[] {
  const xor = '00'.repeat(NFT_FAMILIES[familyOf(range.base)].addressBytes)
  return [
    { expr: 'bitwise', sreg: R0, dreg: R0, mask: netmaskToHex(range), xor },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: addressToHex(range.base) },
  ]
}

const addressScratch = Buffer.alloc(16)

/** Encodes an address in network byte order: 11.0.0.1 becomes `0b000001`. */
export function addressToHex(address: Ip): string {
  writeIp(address, addressScratch, 0)
  return addressScratch.toString('hex', 0, NFT_FAMILIES[familyOf(address)].addressBytes)
}

function netmaskToHex({ base, prefixLength }: Cidr): string {
  const bits = addressBitsOf(familyOf(base))
  const mask = ((1n << BigInt(prefixLength)) - 1n) << BigInt(bits - prefixLength)
  return mask.toString(16).padStart(bits / 4, '0')
}

/** Loads the address and port of both ends of a packet, in the given order, as a set key. */
export function loadFlow(
  family: IpFamily,
  ends: readonly ('source' | 'destination')[],
): NftExpression[] {
  const addressRegisters = NFT_FAMILIES[family].addressBytes / 4
  return ends.flatMap((end, position): NftExpression[] => {
    const first = R0 + position * (addressRegisters + 1)
    const offset = end === 'source' ? 0 : 2
    return [
      loadIp(family, end, first),
      { expr: 'payload', base: 'transport', offset, length: 2, dreg: first + addressRegisters },
    ]
  })
}

/** Returns the type of a set whose keys {@link loadFlow} loads. */
export function flowSetSpec(family: IpFamily): NftSetSpec {
  const { addressBytes, addressType } = NFT_FAMILIES[family]
  const endpoint = [addressType, NFT_DATA_TYPES.port]
  return { keyLength: 2 * (addressBytes + 4), keyType: concatNftTypes(...endpoint, ...endpoint) }
}

/** Encodes the key that {@link loadServiceKey} loads, whose fields are padded to four bytes. */
export function encodeEndpoint({ address, protocol, port }: ServiceAddress): string {
  const protocolHex = protocolToNumber(protocol).toString(16).padStart(2, '0')
  return `${addressToHex(address)}${protocolHex}000000${port.toString(16).padStart(4, '0')}0000`
}

/** Returns the type of a set whose keys come from {@link encodeEndpoint}. */
export function declareEndpointSet(family: IpFamily): NftSetSpec {
  const { addressBytes, addressType } = NFT_FAMILIES[family]
  const keyType = concatNftTypes(addressType, NFT_DATA_TYPES.protocol, NFT_DATA_TYPES.port)
  return { keyLength: addressBytes + 8, keyType }
}

/** Lowers the MSS of a TCP SYN, so that the segments in the other direction fit into `mtu` bytes. */
export function clampMss(family: IpFamily, mtu: number): NftRule {
  const mss = mtu - (family === 4 ? 40 : 60)
  return [
    ...matchFamily(family),
    ...matchProtocol('06'),
    { expr: 'payload', base: 'transport', offset: 13, length: 1, dreg: R0 },
    { expr: 'bitwise', sreg: R0, dreg: R0, mask: '02', xor: '00' },
    { expr: 'cmp', op: 'neq', sreg: R0, bytes: '00' },
    { expr: 'immediate', dreg: R0, bytes: mss.toString(16).padStart(4, '0') },
    { expr: 'setmss', sreg: R0 },
  ]
}
