/**
 * Splits long computations into short slices and yields to the event loop between them, so that
 * gossip probes and API requests are still answered on time.
 */
import { setImmediate as yieldToEventLoop } from 'node:timers/promises'

/**
 * How long a computation runs before it yields to the event loop. It is short, because several
 * computations and the garbage collector can share one iteration of that loop.
 */
const SLICE_MS = 2
/**
 * The number of loop iterations between checks of the elapsed time. A shorter loop never yields to
 * the event loop, even on a slow machine.
 */
const STEPS_PER_CHECK = 16

/**
 * Tracks how long a computation has run since it last yielded to the event loop. It uses the real
 * clock even in tests, which is safe because yielding does not change any result.
 */
class TimeSlice {
  #startMs = performance.now()
  #steps = 0

  /**
   * Returns true if the computation has used up its time slice. The caller must then yield to the
   * event loop by awaiting {@link next}. Call this once per loop iteration.
   */
  isOver(): boolean {
    return ++this.#steps % STEPS_PER_CHECK === 0 && performance.now() - this.#startMs >= SLICE_MS
  }

  async next(): Promise<void> {
    await yieldToEventLoop()
    this.#startMs = performance.now()
  }
}

/**
 * Calls `step` for each index from 0 to `count - 1`, and yields to the event loop every few
 * milliseconds.
 */
export async function repeatYielding(count: number, step: (index: number) => void): Promise<void> {
  const slice = new TimeSlice()
  for (let index = 0; index < count; index++) {
    step(index)
    if (slice.isOver()) await slice.next()
  }
}

/** Calls `step` for each item, and yields to the event loop every few milliseconds. */
export async function forEachYielding<T>(
  items: Iterable<T>,
  step: (item: T) => void,
): Promise<void> {
  const slice = new TimeSlice()
  for (const item of items) {
    step(item)
    if (slice.isOver()) await slice.next()
  }
}

/**
 * A work queue that never blocks the event loop for long. In each event loop iteration, it does a
 * limited amount of work and then calls the constructor's `publish` callback.
 *
 * Each work item has a key, and a key is queued at most once. Work may start synchronously, inside
 * the call that adds an item.
 */
export class WorkQueue<Key> {
  readonly #stepsOf: (key: Key) => Iterator<number>
  readonly #publish: () => void
  readonly #sliceSize: number
  readonly #waiting = new Map<Key, Iterator<number>>()
  #doneInSlice = 0
  #nextSlice: NodeJS.Immediate | undefined

  /**
   * Creates a queue that does its work in short slices, so that the event loop is not blocked.
   *
   * @param stepsOf a generator that does the work for one queued key in small steps, and yields the
   * cost of each step
   * @param publish called at the end of each slice, before control returns to the event loop
   */
  constructor(stepsOf: (key: Key) => Iterator<number>, publish: () => void, sliceSize: number) {
    this.#stepsOf = stepsOf
    this.#publish = publish
    this.#sliceSize = sliceSize
  }

  get isEmpty(): boolean {
    return this.#waiting.size === 0
  }

  /**
   * Queues one work item per key. If a key is already queued, its work item restarts from the
   * beginning but keeps its position in the queue.
   */
  add(keys: Iterable<Key>): void {
    for (const key of keys) this.#waiting.set(key, this.#stepsOf(key))
    this.#work()
  }

  /** Stops the work queue and discards its unfinished items. */
  close(): void {
    clearImmediate(this.#nextSlice)
  }

  #work(): void {
    if (this.isEmpty) return
    this.#nextSlice ??= setImmediate(() => {
      this.#nextSlice = undefined
      this.#doneInSlice = 0
      this.#work()
    })
    this.#fillSlice()
    this.#publish()
  }

  #fillSlice(): void {
    for (const [key, steps] of this.#waiting) {
      for (;;) {
        if (this.#doneInSlice >= this.#sliceSize) return
        const step = steps.next()
        if (step.done) break
        this.#doneInSlice += step.value
      }
      this.#waiting.delete(key)
    }
  }
}

/** Defines how the size of an item is measured, and how large a batch of items may grow. */
export interface BatchPolicy<T> {
  readonly sizeOf: (item: T) => number
  /** The target size of a batch. Items are added until their total size reaches or exceeds it. */
  readonly batchSize: number
}

/**
 * Passes the items to `write` in batches. The next batch is built while the previous one is
 * written.
 */
export async function writeInBatches<T>(
  items: Iterable<T>,
  batching: BatchPolicy<T>,
  write: (batch: readonly T[]) => Promise<void>,
): Promise<void> {
  const rest = items[Symbol.iterator]()
  let batch = await nextBatch(rest, batching)
  while (batch.length > 0) {
    // Write one batch while building the next. `allSettled` ensures that the write has finished
    // before an error is thrown, so that the caller can safely reread the kernel's state.
    const [written, next] = await Promise.allSettled([write(batch), nextBatch(rest, batching)])
    if (written.status === 'rejected') throw written.reason
    if (next.status === 'rejected') throw next.reason
    batch = next.value
  }
}

async function nextBatch<T>(
  rest: Iterator<T>,
  { sizeOf, batchSize }: BatchPolicy<T>,
): Promise<T[]> {
  const slice = new TimeSlice()
  const batch: T[] = []
  for (let size = 0; size < batchSize; ) {
    const item = rest.next()
    if (item.done) break
    batch.push(item.value)
    size += sizeOf(item.value)
    if (slice.isOver()) await slice.next()
  }
  return batch
}
