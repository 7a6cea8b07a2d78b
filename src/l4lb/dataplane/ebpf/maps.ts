/**
 * Encodes and decodes the keys and values of the BPF maps. The layouts must match the C structs in
 * `native/bpf/src/layout.h`, where a "member" is one backend of one VIP.
 *
 * Addresses take 16 bytes, with IPv4 addresses in IPv4-mapped form. Ports are big-endian. Other
 * numbers are in host byte order, which is little-endian on all supported machines.
 */

import { addressBitsOf, type Cidr } from '../../../model/cidr.ts'
import { familyOf, type Ip, readIp16, writeIp16 } from '../../../model/ip.ts'
import { type Port, protocolFromNumber, protocolToNumber } from '../../../model/port.ts'
import type { Algorithm, ServiceAddress } from '../../../model/vip.ts'
import { serviceKeyOf } from '../../../model/vip.ts'
import type { ServiceBackend } from '../dataplane.ts'
import { packUint32s } from '../slots.ts'

/** The sizes of the structs in `layout.h`, in bytes. */
export const STRUCT_SIZES = {
  vipKey: 20,
  vipValue: 24,
  slotKey: 24,
  endpoint: 20,
  memberKey: 40,
  memberValue: 4,
  rangeKey: 4,
  rangeValue: 40,
  cursor: 8,
  measure: 304,
  rejectionKey: 24,
} as const

/** An address and port of a backend. */
export interface Endpoint {
  readonly address: Ip
  readonly port: Port
}

/** A value of the BPF map `vips`: the size of a VIP's backend selection table, and its options. */
export interface VipBpfMapValue {
  /**
   * The size of the VIP's backend selection table. Each new connection picks one of its entries.
   */
  readonly slots: number
  readonly algorithm: Algorithm
  /**
   * The index in the VIP's backend selection table at which a list of its active backends starts.
   * The list has `heads` entries and contains each backend once, whereas the table as a whole may
   * repeat backends to weight them. Algorithms such as least connections iterate over this list.
   */
  readonly firstHead: number
  readonly heads: number
  readonly affinitySeconds: number
  /** Leaves the connects to the nftables table, if the host has one. */
  readonly isForNftables?: boolean
}

/** The index of each algorithm is its value in the C `enum algorithm`. */
const ALGORITHM_NUMBERS: readonly Algorithm[] = ['random', 'rr', 'least-conn', 'p2c-ewma', 'maglev']

/** Encodes a VIP's address, port and protocol as a BPF map key (`struct vip_key`). */
export function encodeVipKey({ address, port, protocol }: ServiceAddress): Uint8Array {
  const bytes = new Uint8Array(STRUCT_SIZES.vipKey)
  writeIp16(address, bytes, 0)
  writePort(port, bytes, 16)
  bytes[18] = protocolToNumber(protocol)
  return bytes
}

/**
 * Decodes a VIP's address, port and protocol from a BPF map key (`struct vip_key`). Returns
 * undefined unless the protocol is TCP or UDP.
 */
export function decodeVipKey(bytes: Uint8Array, offset: number): ServiceAddress | undefined {
  const protocol = protocolFromNumber(bytes[offset + 18] ?? 0)
  return (
    protocol && {
      address: readIp16(bytes, offset),
      port: readPort(bytes, offset + 16),
      protocol,
    }
  )
}

/** Encodes a VIP's balancing settings as a value of the BPF map `vips` (`struct vip`). */
export function encodeVipValue(value: VipBpfMapValue): Uint8Array {
  const { slots, firstHead, heads, affinitySeconds } = value
  const algorithm = ALGORITHM_NUMBERS.indexOf(value.algorithm)
  const settings = [affinitySeconds, Number(value.isForNftables === true)]
  return packUint32s([slots, algorithm, firstHead, heads, ...settings])
}

/** Encodes IP addresses and ports for a BPF map, as an array of the C `struct endpoint`. */
export function encodeEndpoints(endpoints: readonly Endpoint[]): Uint8Array {
  const bytes = new Uint8Array(endpoints.length * STRUCT_SIZES.endpoint)
  let at = 0
  for (const { address, port } of endpoints) {
    writeIp16(address, bytes, at)
    writePort(port, bytes, at + 16)
    at += STRUCT_SIZES.endpoint
  }
  return bytes
}

/** Encodes an IP address and port for a BPF map, as the C `struct endpoint`. */
export function encodeEndpoint(endpoint: Endpoint): Uint8Array {
  return encodeEndpoints([endpoint])
}

/** Decodes an IP address and port from the C `struct endpoint` in a BPF map entry. */
export function decodeEndpoint(bytes: Uint8Array, offset: number): Endpoint {
  return { address: readIp16(bytes, offset), port: readPort(bytes, offset + 16) }
}

/**
 * Encodes a VIP and one of its backends as a key of the per-backend BPF maps (`struct member_key`).
 */
export function encodeVipBackendKey(vipKey: Uint8Array, endpoint: Endpoint): Uint8Array {
  const bytes = new Uint8Array(STRUCT_SIZES.memberKey)
  bytes.set(vipKey, 0)
  bytes.set(encodeEndpoint(endpoint), STRUCT_SIZES.vipKey)
  return bytes
}

/** The maximum number of VIP address ranges, which is the capacity of the BPF map `ranges`. */
export const MAX_VIP_RANGES = 8

/**
 * Encodes a VIP address range as a value of the BPF map `ranges`: base address, mask and in-use
 * flag. If `cidr` is undefined, the value is marked as unused.
 */
export function encodeVipRange(cidr: Cidr | undefined): Uint8Array {
  const bytes = new Uint8Array(STRUCT_SIZES.rangeValue)
  if (cidr === undefined) return bytes
  writeIp16(cidr.base, bytes, 0)
  const maskBits = 128 - addressBitsOf(familyOf(cidr.base)) + cidr.prefixLength
  for (let bit = 0; bit < maskBits; bit++) {
    const at = 16 + (bit >> 3)
    bytes[at] = (bytes[at] ?? 0) | (0x80 >> (bit & 7))
  }
  bytes[32] = 1
  return bytes
}

/** Checks that a dump of the `ranges` map contains exactly these ranges, in this order. */
export function bpfMapMatchesVipRanges(values: Uint8Array, cidrs: readonly Cidr[]): boolean {
  const wanted = Array.from({ length: MAX_VIP_RANGES }, (_, index) => encodeVipRange(cidrs[index]))
  return Buffer.concat(wanted).equals(values)
}

function writePort(port: number, bytes: Uint8Array, offset: number): void {
  bytes[offset] = port >>> 8
  bytes[offset + 1] = port & 255
}

function readPort(bytes: Uint8Array, offset: number): Port {
  return (((bytes[offset] ?? 0) << 8) | (bytes[offset + 1] ?? 0)) as Port
}

/**
 * Decodes the VIP and backend in a `struct member_key`. Returns undefined unless it is TCP or UDP.
 */
export function decodeVipBackendKey(bytes: Uint8Array): ServiceBackend | undefined {
  const vip = decodeVipKey(bytes, 0)
  return vip && { key: serviceKeyOf(vip), backend: decodeEndpoint(bytes, STRUCT_SIZES.vipKey) }
}
