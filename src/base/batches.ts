import { Turn } from './turns.ts'

/** How items are divided. */
export interface Batching<T> {
  readonly sizeOf: (item: T) => number
  /** A batch ends with the item that makes it so large. */
  readonly batchSize: number
}

/** Gives items to `write` in batches; the next batch is made while one is written. */
export async function writeInBatches<T>(
  items: Iterable<T>,
  batching: Batching<T>,
  write: (batch: readonly T[]) => Promise<void>,
): Promise<void> {
  const rest = items[Symbol.iterator]()
  let batch = await nextBatch(rest, batching)
  while (batch.length > 0) {
    // Both end before either fails: the caller may read the kernel next.
    const [written, next] = await Promise.allSettled([write(batch), nextBatch(rest, batching)])
    if (written.status === 'rejected') throw written.reason
    if (next.status === 'rejected') throw next.reason
    batch = next.value
  }
}

async function nextBatch<T>(rest: Iterator<T>, { sizeOf, batchSize }: Batching<T>): Promise<T[]> {
  const turn = new Turn()
  const batch: T[] = []
  for (let size = 0; size < batchSize; ) {
    const item = rest.next()
    if (item.done) break
    batch.push(item.value)
    size += sizeOf(item.value)
    if (turn.isOver()) await turn.next()
  }
  return batch
}
