/**
 * Builds the backend selection tables of the eBPF and nftables dataplanes. The kernel picks one of
 * a table's N entries (slots) with equal probability, so a backend's share of the slots is its
 * share of the connections. This file also builds Maglev tables for consistent hashing, and has the
 * byte encodings that both dataplanes use for their map entries.
 */
import { type Backend, formatEndpoint } from '../../model/vip.ts'

/**
 * The maximum length of the table from which the kernel picks a backend, in which backends are
 * repeated according to their weights. Larger weights are scaled down to fit. The limit is exceeded
 * only if there are more backends than this, because each needs one entry.
 */
export const MAX_SLOTS = 1024

/**
 * Builds a backend selection table that repeats each backend as often as its weight, after dividing
 * all weights by their greatest common divisor. A backend with weight 0 is omitted, and every other
 * backend appears at least once.
 */
export function buildSlots(backends: readonly Backend[]): Backend[] {
  const active = backends.filter((backend) => backend.weight > 0)
  const divisor = active.reduce((common, { weight }) => greatestCommonDivisor(common, weight), 0)
  const total = active.reduce((sum, { weight }) => sum + weight / divisor, 0)
  const limit = Math.max(MAX_SLOTS, active.length)
  const scale = total > limit ? (limit - active.length) / total : 1
  // Copy the array to save memory: the result of `filter` has spare capacity, and the copy has
  // none.
  if (total === active.length) return [...active]
  return active.flatMap((backend) => {
    const share = backend.weight / divisor
    const count = scale === 1 ? share : 1 + Math.floor(share * scale)
    return Array.from({ length: count }, () => backend)
  })
}

function greatestCommonDivisor(left: number, right: number): number {
  return right === 0 ? left : greatestCommonDivisor(right, left % right)
}

/** With 16 Maglev table entries per backend, traffic shares differ by about 1/16 at most. */
const MAGLEV_SLOTS_PER_BACKEND = 16
const MIN_MAGLEV_SLOTS = 64
const MAX_MAGLEV_SLOTS = 16_384

/** Returns the number of slots in a Maglev table for this many backends: a power of two. */
export function maglevSize(backends: number): number {
  let size = MIN_MAGLEV_SLOTS
  while (size < backends * MAGLEV_SLOTS_PER_BACKEND && size < MAX_MAGLEV_SLOTS) size *= 2
  while (size < backends) size *= 2
  return size
}

/**
 * Builds a Maglev lookup table, in which a client's hash selects a slot. When a backend is added or
 * removed, few slots change beyond the necessary ones. If the table changes size, half of the slots
 * or more change (see `docs/reference/limits.md`).
 *
 * The backends take turns. Each one follows its own permutation of the slots and claims the next
 * free slot, and a backend with a lower weight skips some turns. The paper uses a prime table size
 * so that every step size visits all slots. Here the size is a power of two, which lets BPF
 * programs compute a slot with a mask, so the step sizes must be odd.
 *
 * **Source:** Eisenbud et al., "Maglev: A Fast and Reliable Software Network Load Balancer", NSDI
 * 2016, §3.4
 *
 * @param backends must have positive weights and be sorted by endpoint, so that every node builds
 *   the same table
 */
export function buildMaglev(backends: readonly Backend[]): Backend[] {
  if (backends.length === 0) return []
  const size = maglevSize(backends.length)
  const maxWeight = Math.max(...backends.map(({ weight }) => weight))
  const permutations = backends.map((backend) => createPermutation(backend, size, maxWeight))
  const table: (Backend | undefined)[] = Array.from({ length: size })
  let taken = 0
  while (taken < size) {
    for (const permutation of permutations) {
      permutation.credit += permutation.backend.weight
      if (permutation.credit < maxWeight) continue
      permutation.credit -= maxWeight
      while (table[permutation.slot] !== undefined) advance(permutation, size)
      table[permutation.slot] = permutation.backend
      taken++
      if (taken === size) break
    }
  }
  return table.flatMap((backend) => backend ?? [])
}

interface Permutation {
  readonly backend: Backend
  readonly step: number
  slot: number
  /**
   * A counter that gives each backend a share of the Maglev table in proportion to its weight. In
   * each round of filling the table, the counter grows by the backend's weight. When it reaches the
   * largest weight of all backends, the backend gets one table entry, and the counter is reduced by
   * that largest weight.
   */
  credit: number
}

function createPermutation(backend: Backend, size: number, maxWeight: number): Permutation {
  const text = formatEndpoint(backend)
  const slot = hashString(text, 0x811c_9dc5) & (size - 1)
  return {
    backend,
    slot,
    step: hashString(text, 0x2545_f491) | 1,
    credit: maxWeight - backend.weight,
  }
}

function advance(permutation: Permutation, size: number): void {
  permutation.slot = (permutation.slot + permutation.step) & (size - 1)
}

/** A seeded 32-bit hash: FNV-1a followed by the finalizer of MurmurHash3. */
export function hashString(text: string, seed: number): number {
  let state = seed
  for (let index = 0; index < text.length; index++) {
    state = Math.imul(state ^ text.charCodeAt(index), 0x0100_0193)
  }
  state = Math.imul(state ^ (state >>> 16), 0x85eb_ca6b)
  state = Math.imul(state ^ (state >>> 13), 0xc2b2_ae35)
  return (state ^ (state >>> 16)) >>> 0
}

/**
 * Reads a 32-bit number in host byte order, which is little-endian on all supported machines. It
 * reads single bytes, because creating a `DataView` on a small array is slow in V8.
 */
/** Writes a 32-bit number in host byte order. */
function writeUint32(value: number, bytes: Uint8Array, offset: number): void {
  bytes[offset] = value
  bytes[offset + 1] = value >>> 8
  bytes[offset + 2] = value >>> 16
  bytes[offset + 3] = value >>> 24
}

/** Packs 32-bit numbers back to back, in host byte order. */
export function packUint32s(values: readonly number[]): Uint8Array {
  const bytes = new Uint8Array(values.length * 4)
  for (let index = 0; index < values.length; index++)
    writeUint32(values[index] ?? 0, bytes, index * 4)
  return bytes
}

/**
 * V8 stores typed arrays up to this size inside its heap, and accessing `.buffer` forces it to move
 * them out. For such small arrays, copying the bytes is faster.
 */
const MAX_BYTES_IN_HEAP = 64

/** Returns a string with one character per byte, which can be compared and used as a map key. */
export function toBinaryString(bytes: Uint8Array): string {
  if (bytes.length <= MAX_BYTES_IN_HEAP) return Buffer.from(bytes).toString('latin1')
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1')
}

/**
 * Splits a buffer into fixed-size chunks and returns each as a string with one character per byte.
 * This is much faster than converting the chunks one by one.
 */
export function splitIntoBinaryStrings(bytes: Uint8Array, sizeBytes: number): string[] {
  const all = toBinaryString(bytes)
  const texts: string[] = []
  for (let at = 0; at < all.length; at += sizeBytes) texts.push(all.slice(at, at + sizeBytes))
  return texts
}

/** Concatenates binary strings and converts them back to bytes. */
export function binaryStringsToBytes(texts: readonly string[]): Uint8Array {
  return Buffer.from(texts.join(''), 'latin1')
}

/**
 * Encodes a 32-bit number as a string with one character per byte. Results are cached, because few
 * distinct values occur.
 */
export function uint32ToBinaryString(value: number): string {
  const known = UINT32_STRINGS[value]
  if (known !== undefined) return known
  const text = toBinaryString(packUint32s([value]))
  if (value < MAX_CACHED_UINT32) UINT32_STRINGS[value] = text
  return text
}

const UINT32_STRINGS: string[] = []
const MAX_CACHED_UINT32 = 65_536
