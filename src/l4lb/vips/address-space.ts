/**
 * Represents the addresses of a VIP range as numeric offsets from its first address, and hashes a
 * VIP's name to such an offset in the same way as DC/OS.
 */
import { createHash } from 'node:crypto'
import { type Cidr, lastAddressOf } from '../../model/cidr.ts'
import { familyOf, type Ip, type IpFamily, ipFromBigint, ipToBigint } from '../../model/ip.ts'

/** The addresses available to named VIPs of one family. Both ends are inclusive. */
export interface VipRange {
  readonly first: Ip
  readonly last: Ip
}

export function cidrToVipRange(cidr: Cidr): VipRange {
  return { first: cidr.base, last: lastAddressOf(cidr) }
}

/** A VIP range as its first address and its size. Addresses are offsets from `base`. */
export interface NumericRange {
  readonly family: IpFamily
  readonly base: bigint
  readonly size: bigint
}

export function toNumericRange({ first, last }: VipRange): NumericRange {
  const base = ipToBigint(first)
  return { family: familyOf(first), base, size: ipToBigint(last) - base + 1n }
}

export function addressAtOffset(offset: bigint, { base, family }: NumericRange): Ip {
  return ipFromBigint(base + offset, family)
}

/** Returns an address's offset from the start of the VIP range, or undefined if it is outside. */
export function offsetInRange(
  address: Ip,
  { base, family, size }: NumericRange,
): bigint | undefined {
  if (familyOf(address) !== family) return undefined
  const offset = ipToBigint(address) - base
  return offset >= 0n && offset < size ? offset : undefined
}

/**
 * Hashes a VIP's name to an offset in the VIP range, which gives the address that the VIP gets
 * unless another VIP has it. For compatibility with DC/OS, the range's last address is never
 * returned.
 *
 * **Source:** dcos-net `apps/dcos_l4lb/src/dcos_l4lb_lashup_vip_listener.erl`
 */
export function hashToOffset(name: string, { family, size }: NumericRange): bigint {
  const modulus = size - 1n
  if (modulus === 0n) return 0n
  if (family === 4) return BigInt(erlangPhash2(Buffer.from(name), Number(modulus)))
  return BigInt(`0x${createHash('sha1').update(name).digest('hex')}`) % modulus
}

const GOLDEN_RATIO = 0x9e3779b9
const BINARY_SEED = 0x08d12e65
const BLOCK_BYTES = 12

/**
 * Hashes bytes to 0…range − 1 like Erlang's `phash2` of a binary, which is Bob Jenkins' lookup2
 * with a type-specific seed. DC/OS derives the addresses of named VIPs from it, so a cluster that
 * migrates to navstar keeps its addresses.
 *
 * **Source:** erlang/otp `erts/emulator/beam/utils.c` (make_hash2, block_hash);
 * Bob Jenkins, "Hash functions for hash table lookup" (lookup2)
 *
 * @param range 1 to 2^32
 */
export function erlangPhash2(bytes: Uint8Array, range: number): number {
  const lastAt = bytes.length - (bytes.length % BLOCK_BYTES)
  const [head, tail] = [bytes.subarray(0, lastAt + 8), bytes.subarray(lastAt + 8)]
  // lookup2 pads the last 12-byte block with zeros, and reserves the low byte of its third 32-bit
  // word for the input length.
  const blocks = Buffer.concat([head, Uint8Array.of(0), tail], lastAt + BLOCK_BYTES)
  let [a, b, c] = [GOLDEN_RATIO, GOLDEN_RATIO, BINARY_SEED]
  for (let at = 0; at < blocks.length; at += BLOCK_BYTES) {
    a += blocks.readUInt32LE(at)
    b += blocks.readUInt32LE(at + 4)
    c += blocks.readUInt32LE(at + 8) + (at === lastAt ? bytes.length : 0)
    a = (a - b - c) ^ (c >>> 13)
    b = (b - c - a) ^ (a << 8)
    c = (c - a - b) ^ (b >>> 13)
    a = (a - b - c) ^ (c >>> 12)
    b = (b - c - a) ^ (a << 16)
    c = (c - a - b) ^ (b >>> 5)
    a = (a - b - c) ^ (c >>> 3)
    b = (b - c - a) ^ (a << 10)
    c = (c - a - b) ^ (b >>> 15)
  }
  return (c >>> 0) % range
}
