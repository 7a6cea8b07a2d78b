/**
 * A three-level hash tree over the member list: the root, 16 ranges by the first hex digit of the
 * node id, and 256 ranges by the first two digits. A range's digest is the XOR of the hashes of its
 * members' states, so an update costs O(1). The hash is not cryptographic: digests only locate
 * differences, and signatures decide which data is accepted.
 */
import type { NodeId } from '../../../model/node.ts'
import type { MemberDigest, MemberSummary } from '../../wire/messages.ts'

/** The number of children of each inner node of the hash tree, one per hex digit of a node id. */
export const TREE_FANOUT = 16

const LEAVES = TREE_FANOUT * TREE_FANOUT

/** The digest of a range of node ids that contains no members. */
export const EMPTY_DIGEST: MemberDigest = { high: 0, low: 0 }

/** A hash tree over the member list that is updated incrementally. */
export class DigestTree {
  /**
   * The hashes of all tree nodes, in this order: 256 leaves, 16 inner nodes, and the root. Each
   * 64-bit hash takes two array elements.
   */
  readonly #words = new Int32Array(2 * (LEAVES + TREE_FANOUT + 1))

  /** XORs a member's hash into the tree, which adds the member or, if present, removes it. */
  toggle(row: MemberSummary): void {
    const { high, low } = rowDigest(row)
    const leaf = leafIndexOf(row.node)
    for (const range of [leaf, LEAVES + (leaf >> 4), LEAVES + TREE_FANOUT]) {
      this.#words[2 * range] = (this.#words[2 * range] ?? 0) ^ high
      this.#words[2 * range + 1] = (this.#words[2 * range + 1] ?? 0) ^ low
    }
  }

  get root(): MemberDigest {
    return this.#at(LEAVES + TREE_FANOUT)
  }

  /**
   * The 16 hashes directly below the root of the member list's hash tree. Each covers the nodes
   * whose ids start with the same hex digit.
   */
  get ranges(): readonly MemberDigest[] {
    return Array.from({ length: TREE_FANOUT }, (_, digit) => this.#at(LEAVES + digit))
  }

  /**
   * Returns 16 hashes that together cover the members whose node id starts with the hex digit
   * `digit`. There is one hash for each possible second digit.
   */
  below(digit: number): readonly MemberDigest[] {
    return Array.from({ length: TREE_FANOUT }, (_, second) =>
      this.#at(digit * TREE_FANOUT + second),
    )
  }

  #at(range: number): MemberDigest {
    return {
      high: (this.#words[2 * range] ?? 0) >>> 0,
      low: (this.#words[2 * range + 1] ?? 0) >>> 0,
    }
  }
}

/** Returns the hash tree leaf (0 to 255) that covers a node: the first byte of its id. */
export function leafIndexOf(node: NodeId): number {
  return Number.parseInt(node.slice(0, 2), 16)
}

export function isSameDigest(
  left: MemberDigest | undefined,
  right: MemberDigest | undefined,
): boolean {
  return left?.high === right?.high && left?.low === right?.low
}

function rowDigest({ node, incarnation, isSuspected, storedVersion }: MemberSummary): MemberDigest {
  const words = [
    Number.parseInt(node.slice(0, 8), 16) | 0,
    Number.parseInt(node.slice(8, 16), 16) | 0,
    incarnation | 0,
    Math.floor(incarnation / 2 ** 32) * 2 + (isSuspected ? 1 : 0),
    storedVersion | 0,
    Math.floor(storedVersion / 2 ** 32),
  ]
  return { high: hashWords(words, 0x9747b28c), low: hashWords(words, 0x1b873593) }
}

/** MurmurHash3 (32 bits) over words. **Source:** Austin Appleby, public domain description */
function hashWords(words: readonly number[], seed: number): number {
  let hash = seed
  for (const word of words) {
    let mixed = Math.imul(word, 0xcc9e2d51)
    mixed = Math.imul((mixed << 15) | (mixed >>> 17), 0x1b873593)
    hash ^= mixed
    hash = Math.imul((hash << 13) | (hash >>> 19), 5) + 0xe6546b64
  }
  hash ^= words.length * 4
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b)
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35)
  return hash ^ (hash >>> 16)
}
