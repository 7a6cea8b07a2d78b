/**
 * Chooses the order in which a node tries subnets or VTEP addresses when it needs a free one.
 *
 * The order is pseudo-random and derived from the node id. Thousands of nodes that start together
 * therefore rarely collide, and a node tends to get its previous subnets back. Each attempt costs
 * two writes to the allocation store. After a few failed attempts, the node therefore reads the
 * list of all taken subnets or addresses, and skips those.
 */
import { createHash } from 'node:crypto'
import type { NodeId } from '../../model/node.ts'

/** The delay before searching again after all subnets or VTEP addresses were found taken. */
const FULL_MS = 60_000
/**
 * The maximum number of subnets or VTEP addresses that a node tries per address range before it has
 * read the list of taken ones from the allocation store.
 */
const MAX_ATTEMPTS = 16

/** A run of `count` consecutive subnet or VTEP indexes, starting at `first`. */
export interface IndexRange {
  readonly first: number
  readonly count: number
}

/**
 * Searches for an unallocated subnet in one overlay network, or for an unallocated VTEP address.
 */
export class ClaimSearch {
  /**
   * The path in the allocation store under which nodes reserve these subnets or VTEP addresses,
   * e.g. `vteps`.
   */
  readonly path: string
  /**
   * True while no subnet of this overlay network may be allocated, because nodes still hold
   * overlapping subnets of a removed network.
   */
  isClosed = false
  /**
   * True if this overlay network was missing from the allocation store when this node last
   * verified one of its subnets. The search for a free subnet is then suspended.
   */
  isRemoved = false
  /**
   * If the last search found no free subnet or VTEP address, the time at which to search again.
   * Otherwise Infinity.
   */
  fullUntilMs: number = Number.POSITIVE_INFINITY
  readonly #ranges: readonly IndexRange[]
  readonly #seed: Buffer
  #candidates: Iterator<number, void> | undefined
  /**
   * The indexes of the subnets or VTEP addresses that are already reserved, according to the
   * store. The value is `unread` before this node asks for that list, and `requested` while it
   * awaits the response.
   */
  #taken: ReadonlySet<number> | 'unread' | 'requested' = 'unread'

  /**
   * @param ranges the ranges of subnet or VTEP numbers to search, in order. The search moves to the
   * next range only when the current one appears to be full.
   */
  constructor(path: string, ranges: readonly IndexRange[], node: NodeId) {
    this.path = path
    this.#ranges = ranges.filter(({ count }) => count > 0)
    this.#seed = createHash('sha256').update(`${node}/${path}`).digest()
  }

  /** True if the last search found every subnet or VTEP address already allocated. */
  get isFull(): boolean {
    return this.fullUntilMs < Number.POSITIVE_INFINITY
  }

  /** Restarts the search for a free subnet or VTEP address from the first candidate. */
  rewind(): void {
    this.#candidates = undefined
    this.#taken = 'unread'
    this.fullUntilMs = Number.POSITIVE_INFINITY
  }

  /**
   * Supplies the indexes of the subnets or VTEP addresses that the allocation store lists as
   * taken. The search for a free index then continues and skips them.
   */
  setTaken(taken: ReadonlySet<number>): void {
    if (this.#taken !== 'requested') return
    this.#taken = taken
    this.#candidates = undefined
  }

  /**
   * Returns the index of the next subnet or VTEP address that this node should try to reserve, or
   * undefined if there is currently none.
   *
   * Returns `list` if the search first needs to know which indexes are taken. The caller must then
   * read them from the allocation store and pass them to {@link setTaken}.
   *
   * @param isExcluded returns true for an index that is known to be in use
   */
  next(nowMs: number, isExcluded: (index: number) => boolean): number | 'list' | undefined {
    if (nowMs >= this.fullUntilMs) this.rewind()
    if (this.isClosed || this.isRemoved || this.isFull || this.#taken === 'requested')
      return undefined
    this.#candidates ??= this.#generate(isExcluded)
    const candidate = this.#candidates.next()
    if (candidate.done !== true) return candidate.value
    if (this.#taken === 'unread') {
      this.#taken = 'requested'
      return 'list'
    }
    this.fullUntilMs = nowMs + FULL_MS
    return undefined
  }

  *#generate(isExcluded: (index: number) => boolean): Generator<number, void> {
    const taken = typeof this.#taken === 'string' ? undefined : this.#taken
    for (const { first, count } of this.#ranges) {
      const start = this.#seed.readUInt32BE(0) % count
      const stride = coprimeFrom(1 + (this.#seed.readUInt32BE(4) % count), count)
      let attemptsLeft = taken === undefined ? MAX_ATTEMPTS : count
      for (let step = 0; step < count && attemptsLeft > 0; step++) {
        const index = first + ((start + step * stride) % count)
        if (taken?.has(index) || isExcluded(index)) continue
        attemptsLeft--
        yield index
      }
    }
  }
}

/**
 * Returns the smallest integer of at least `least` that is coprime to `count`. Stepping by it
 * modulo `count` visits every index once.
 */
function coprimeFrom(least: number, count: number): number {
  let stride = least
  while (commonDivisor(stride, count) !== 1) stride++
  return stride
}

function commonDivisor(left: number, right: number): number {
  return right === 0 ? left : commonDivisor(right, left % right)
}
