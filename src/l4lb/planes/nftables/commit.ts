/** Carries changes to the kernel in transactions of bounded size. */
import { writeInBatches } from '../../../base/batches.ts'
import type { Nftables } from '../../../kernel/nftables.ts'
import type { OperationResult } from '../../../kernel/operation.ts'
import { type ElementOperation, joinBySet } from './element-operations.ts'

/** The operations of one change; they succeed or fail together. */
export interface Change {
  readonly index: number
  readonly operations: readonly ElementOperation[]
}

/** Bytes of elements per transaction: larger ones hold the kernel's lock for long. */
const TRANSACTION_BYTES = 512 * 1024

/**
 * Commits changes. One that the kernel refuses is taken out, and the others of its transaction
 * are tried again without it.
 *
 * @returns the kernel's refusal by the index of the change
 */
export async function commitChanges(
  nftables: Nftables,
  changes: Iterable<Change>,
): Promise<Map<number, OperationResult>> {
  const refusals = new Map<number, OperationResult>()
  const sizeOf = ({ operations }: Change) =>
    operations.reduce((sum, each) => sum + bytesIn(each), 0)
  await writeInBatches(changes, { sizeOf, batchSize: TRANSACTION_BYTES }, (batch) =>
    commitBatch(nftables, batch, refusals),
  )
  return refusals
}

async function commitBatch(
  nftables: Nftables,
  batch: readonly Change[],
  refusals: Map<number, OperationResult>,
): Promise<void> {
  const all = joinBySet(batch.flatMap(({ operations }) => operations))
  if (all.length === 0) return
  if ((await nftables.transaction(all)).every(({ errno }) => errno === 0)) return
  // Again by change, to learn whose fault it is.
  let rest = batch.filter(({ operations }) => operations.length > 0)
  while (rest.length > 0) {
    const refused = await commit(nftables, rest)
    for (const [index, result] of refused) refusals.set(index, result)
    rest = refused.size === 0 ? [] : rest.filter(({ index }) => !refused.has(index))
  }
}

/** One transaction. @returns the changes that the kernel refused; all when it named none */
async function commit(
  nftables: Nftables,
  changes: readonly Change[],
): Promise<Map<number, OperationResult>> {
  const results = await nftables.transaction(changes.flatMap(({ operations }) => operations))
  const failed = results.find(({ errno }) => errno !== 0)
  if (failed === undefined) return new Map()
  const owners = changes.flatMap(({ index, operations }) => operations.map(() => index))
  const refused = new Map<number, OperationResult>()
  results.forEach((result, position) => {
    const owner = owners[position]
    if (owner !== undefined && result.errno !== 0 && !refused.has(owner)) refused.set(owner, result)
  })
  return refused.size > 0 ? refused : new Map(changes.map(({ index }) => [index, failed]))
}

/** An estimate of the message's size: per element a key, a value and their attributes. */
function bytesIn(operation: ElementOperation): number {
  const { keyLength } = operation.setSpec
  const count = operation.keys.length / keyLength
  return 64 + count * (keyLength + (operation.setSpec.valueLength ?? 16) + 32)
}
