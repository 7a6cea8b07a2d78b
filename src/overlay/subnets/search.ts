/**
 * Chooses the candidates that a node tries when it needs a free subnet or VTEP address.
 *
 * The order is pseudo-random and derived from the node id. Thousands of nodes that start together
 * therefore rarely collide, and a node tends to get its previous subnets back. Each attempt costs
 * two writes to the store, so after a few failures the node reads the list of taken indexes once
 * instead of trying them all.
 */
import { createHash } from 'node:crypto'
import type { NodeId } from '../../model/node.ts'

/** The delay before searching again after all subnets or VTEP addresses were found taken. */
const FULL_MS = 60_000
/** The number of failed attempts after which the search leaves a range of indexes. */
const MAX_ATTEMPTS = 16

/** A run of `count` consecutive subnet or VTEP indexes, starting at `first`. */
export interface IndexRange {
  readonly first: number
  readonly count: number
}

/** The state of the search among the subnets of one network, or among the VTEP addresses. */
export class FreeSubnetOrVtepSearch {
  /** The path in the shared store under which the indexes are claimed, e.g. `vteps`. */
  readonly path: string
  /** True while the network waits for the subnets of a removed network in its range. */
  isClosed = false
  /** True if the store's catalog lacked the network when a claim was last checked against it. */
  isRemoved = false
  /** The time at which a search that found no free index starts again, or Infinity. */
  fullUntilMs: number = Number.POSITIVE_INFINITY
  readonly #ranges: readonly IndexRange[]
  readonly #seed: Buffer
  #candidates: Iterator<number, void> | undefined
  /** The indexes that the store lists as taken, or the progress of the request for that list. */
  #taken: ReadonlySet<number> | 'unread' | 'requested' = 'unread'

  /** @param ranges the indexes to search; a range is used only if the previous ones seem full */
  constructor(path: string, ranges: readonly IndexRange[], node: NodeId) {
    this.path = path
    this.#ranges = ranges.filter(({ count }) => count > 0)
    this.#seed = createHash('sha256').update(`${node}/${path}`).digest()
  }

  /** True if the last search found every subnet or VTEP address already allocated. */
  get isFull(): boolean {
    return this.fullUntilMs < Number.POSITIVE_INFINITY
  }

  /** Restarts the search at this node's first choice. */
  rewind(): void {
    this.#candidates = undefined
    this.#taken = 'unread'
    this.fullUntilMs = Number.POSITIVE_INFINITY
  }

  /** Continues the search with the indexes that the store lists as taken. */
  setTaken(taken: ReadonlySet<number>): void {
    if (this.#taken !== 'requested') return
    this.#taken = taken
    this.#candidates = undefined
  }

  /**
   * Returns the next index to try, or undefined if there is none at present. The result `list` asks
   * the caller to read the taken indexes from the store and to pass them to {@link setTaken}.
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
