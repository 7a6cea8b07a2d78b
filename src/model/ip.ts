/**
 * IP addresses as strings in canonical form, so that they can be compared with `===` and used as
 * map keys. This file parses them and converts them to and from integers and bytes.
 */
import { IPv4, IPv6 } from 'ip-num'
import type { Brand } from './brand.ts'

/** An IPv4 address in dotted-quad form, e.g. `11.0.0.37`. */
export type Ipv4 = Brand<string, 'Ipv4'>

/** An IPv6 address in the canonical text of RFC 5952, e.g. `fd01:c::5`; never v4-mapped. */
export type Ipv6 = Brand<string, 'Ipv6'>

/** An address of either family. Equal addresses are equal strings. */
export type Ip = Ipv4 | Ipv6

/** The version number of an address family. */
export type IpFamily = 4 | 6

const MAPPED_PREFIX = 0xffffn << 32n
const CANONICAL_IPV4 = /^(?:(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)(?:\.(?!$)|$)){4}$/
const IPV4_SCRATCH = new Uint8Array(4)
const IPV4_SCRATCH_VIEW = new DataView(IPV4_SCRATCH.buffer)

/**
 * Caches parsed addresses, because the `ip-num` library takes up to 0.3 ms per address and an idle
 * daemon parses the same few again and again.
 */
const RECENT = new Map<string, Ip>()
const MAX_RECENT = 4096

/**
 * Parses a strict IP literal: no zone, no brackets, no leading zeros in octets.
 * A v4-mapped IPv6 literal (`::ffff:1.2.3.4`) is the IPv4 address it carries.
 *
 * @returns the canonical address, or undefined if the text is not an IP literal
 */
export function parseIp(text: string): Ip | undefined {
  const known = RECENT.get(text)
  if (known !== undefined) return known
  const address = parseUncached(text)
  if (RECENT.size >= MAX_RECENT) RECENT.clear()
  if (address !== undefined) RECENT.set(text, address)
  return address
}

function parseUncached(text: string): Ip | undefined {
  // The address is rebuilt, because a substring would keep the whole source text in memory.
  if (CANONICAL_IPV4.test(text)) {
    writeIpv4(text, IPV4_SCRATCH, 0)
    return readIp(IPV4_SCRATCH, 0, 4)
  }
  const isIpv6 = text.includes(':')
  // Most inputs are host names. This check rejects them faster than the `ip-num` library would.
  if (text.length > 45 || !(isIpv6 ? /^[\da-f:.]+$/i : /^[\d.]+$/).test(text)) return undefined
  // An IPv6 address has at least two colons, whereas `10.0.0.1:80` has one.
  if (isIpv6 && text.indexOf(':') === text.lastIndexOf(':')) return undefined
  try {
    const value = isIpv6
      ? IPv6.fromString(text.toLowerCase()).getValue()
      : IPv4.fromString(text).getValue()
    if (!isIpv6) return ipFromBigint(value, 4)
    return value >> 32n === 0xffffn
      ? ipFromBigint(value - MAPPED_PREFIX, 4)
      : ipFromBigint(value, 6)
  } catch {
    return undefined
  }
}

export function isIpv4(ip: Ip): ip is Ipv4 {
  return !ip.includes(':')
}

export function familyOf(ip: Ip): IpFamily {
  return isIpv4(ip) ? 4 : 6
}

/** Returns the address as an integer, e.g. `11.0.0.1` → 184549377n. */
export function ipToBigint(ip: Ip): bigint {
  if (!isIpv4(ip)) return ipv6ToBigint(ip)
  // Converting by hand is ten times faster than the `ip-num` library, which matters because
  // this runs for every address of a subnet.
  writeIpv4(ip, IPV4_SCRATCH, 0)
  return BigInt(IPV4_SCRATCH_VIEW.getUint32(0))
}

function ipv6ToBigint(ip: Ipv6): bigint {
  const [head = '', tail = ''] = ip.split('::').map((groups) =>
    groups
      .split(':')
      .map((group) => group.padStart(4, '0'))
      .join(''),
  )
  return BigInt(`0x${head}${tail.padStart(32 - head.length, '0')}`)
}

/**
 * Converts an integer to an address in canonical form.
 *
 * @param value 0 to 2^32 − 1 for family 4, 0 to 2^128 − 1 for family 6
 */
export function ipFromBigint(value: bigint, family: IpFamily): Ip {
  if (family === 4) {
    const number = Number(value)
    const octets = [number >>> 24, (number >>> 16) & 255, (number >>> 8) & 255, number & 255]
    return octets.join('.') as Ipv4
  }
  const groups = value.toString(16).padStart(32, '0').match(/.{4}/g) ?? []
  return compress(groups.map((group) => Number.parseInt(group, 16).toString(16))) as Ipv6
}

/** Replaces the longest run of two or more zero groups by `::` (RFC 5952 §4.2). */
function compress(groups: readonly string[]): string {
  let best = { start: 0, length: 1 }
  let run = { start: 0, length: 0 }
  groups.forEach((group, index) => {
    run =
      group === '0'
        ? { start: run.length > 0 ? run.start : index, length: run.length + 1 }
        : { start: 0, length: 0 }
    if (run.length > best.length) best = { ...run }
  })
  if (best.length < 2) return groups.join(':')
  const head = groups.slice(0, best.start).join(':')
  return `${head}::${groups.slice(best.start + best.length).join(':')}`
}

/** Returns true for 127.0.0.0/8 and `::1`. */
export function isLoopback(ip: Ip): boolean {
  return ip.startsWith('127.') || ip === '::1'
}

/** Returns true for `0.0.0.0` and `::`, which stand for all addresses of a host. */
export function isWildcard(ip: Ip): boolean {
  return ip === '0.0.0.0' || ip === '::'
}

/**
 * Writes the address as 16 bytes in network order, IPv4 as v4-mapped IPv6 (`::ffff:a.b.c.d`).
 *
 * **Source:** RFC 4291 §2.5.5.2
 */
export function writeIp16(ip: Ip, target: Uint8Array, offset: number): void {
  if (!isIpv4(ip)) {
    writeIpv6(ip, target, offset)
    return
  }
  target.fill(0, offset, offset + 10)
  target.fill(0xff, offset + 10, offset + 12)
  writeIpv4(ip, target, offset + 12)
}

/** Writes the address in network byte order: 4 bytes for IPv4, 16 for IPv6. */
export function writeIp(ip: Ip, target: Uint8Array, offset: number): void {
  if (isIpv4(ip)) writeIpv4(ip, target, offset)
  else writeIpv6(ip, target, offset)
}

/** Reads an address from 16 bytes. An IPv4-mapped IPv6 address is returned as IPv4. */
export function readIp16(source: Uint8Array, offset: number): Ip {
  return isMapped(source, offset) ? readIp(source, offset + 12, 4) : readIp(source, offset, 16)
}

/** Reads an address of 4 or 16 bytes in network order. */
export function readIp(source: Uint8Array, offset: number, sizeBytes: 4 | 16): Ip {
  if (sizeBytes === 4) {
    const at = offset
    // `join` makes V8 store one flat string. A string built with `+` would use 30 bytes more memory
    // per address.
    return [source[at], source[at + 1], source[at + 2], source[at + 3]].join('.') as Ip
  }
  const view = new DataView(source.buffer, source.byteOffset + offset, sizeBytes)
  return ipFromBigint((view.getBigUint64(0) << 64n) | view.getBigUint64(8), 6)
}

function isMapped(source: Uint8Array, offset: number): boolean {
  for (let index = 0; index < 10; index++) if (source[offset + index] !== 0) return false
  return source[offset + 10] === 0xff && source[offset + 11] === 0xff
}

function writeIpv4(ip: string, target: Uint8Array, offset: number): void {
  let octet = 0
  let at = offset
  for (let index = 0; index < ip.length; index++) {
    const code = ip.charCodeAt(index)
    if (code === 46) {
      target[at++] = octet
      octet = 0
    } else octet = octet * 10 + code - 48
  }
  target[at] = octet
}

function writeIpv6(ip: Ip, target: Uint8Array, offset: number): void {
  const view = new DataView(target.buffer, target.byteOffset + offset, 16)
  const value = ipToBigint(ip)
  view.setBigUint64(0, value >> 64n)
  view.setBigUint64(8, value)
}
