/**
 * Work that follows from changes and is published in slices, one per turn of the event loop. A small change is
 * published at once. A key waits at most once, which bounds the queue.
 */
export class Backlog<Key> {
  readonly #stepsOf: (key: Key) => Iterator<number>
  readonly #publish: () => void
  readonly #sliceSize: number
  readonly #waiting = new Map<Key, Iterator<number>>()
  #doneInTurn = 0
  #nextTurn: NodeJS.Immediate | undefined

  /**
   * @param stepsOf does the work of a key, and yields the size of each step; a step is never divided
   * @param publish called after each slice
   */
  constructor(stepsOf: (key: Key) => Iterator<number>, publish: () => void, sliceSize: number) {
    this.#stepsOf = stepsOf
    this.#publish = publish
    this.#sliceSize = sliceSize
  }

  get isEmpty(): boolean {
    return this.#waiting.size === 0
  }

  /** A key that waits already keeps its place, and its work starts again. */
  add(keys: Iterable<Key>): void {
    for (const key of keys) this.#waiting.set(key, this.#stepsOf(key))
    this.#work()
  }

  /** Drops the remaining work. */
  close(): void {
    clearImmediate(this.#nextTurn)
  }

  #work(): void {
    if (this.isEmpty) return
    this.#nextTurn ??= setImmediate(() => {
      this.#nextTurn = undefined
      this.#doneInTurn = 0
      this.#work()
    })
    this.#fillSlice()
    this.#publish()
  }

  #fillSlice(): void {
    for (const [key, steps] of this.#waiting) {
      for (;;) {
        if (this.#doneInTurn >= this.#sliceSize) return
        const step = steps.next()
        if (step.done) break
        this.#doneInTurn += step.value
      }
      this.#waiting.delete(key)
    }
  }
}
