import type { NftOperation } from '../../../kernel/nftables.ts'
import { specOf, TABLE } from './ruleset.ts'

/** Elements to add: packed keys, and packed values or the target chains of a verdict map. */
export interface AddedElements {
  readonly keys: Uint8Array
  readonly values?: Uint8Array
  readonly chains?: readonly string[]
}

/** Adds elements to a set of our table. */
export function addElements(set: string, elements: AddedElements): ElementOperation {
  return { kind: 'addElements', table: TABLE, set, setSpec: specOf(set), ...elements }
}

/** Deletes the elements with these packed keys from a set of our table. */
export function deleteElements(set: string, keys: Uint8Array): ElementOperation {
  return { kind: 'deleteElements', table: TABLE, set, setSpec: specOf(set), keys }
}

/** Adds or deletes elements of one set. */
export type ElementOperation = Extract<
  NftOperation,
  { readonly set: string; readonly keys: Uint8Array }
>

/**
 * The changes of distinct services in fewer steps, since a step costs more than an element. Deletions go first: a
 * service may add what another has deleted, but none deletes what another has added.
 */
export function joinBySet(operations: readonly ElementOperation[]): readonly ElementOperation[] {
  return ['deleteElements', 'addElements'].flatMap((kind) => {
    const ofKind = operations.filter((each) => each.kind === kind)
    return [...Map.groupBy(ofKind, ({ set }) => set).values()].flatMap(join)
  })
}

function join(operations: readonly ElementOperation[]): readonly ElementOperation[] {
  const [first, ...rest] = operations
  if (first === undefined || rest.length === 0) return operations
  const keys = Buffer.concat(operations.map((each) => each.keys))
  const values = operations.flatMap((each) => each.values ?? [])
  return [{ ...first, keys, ...(values.length > 0 && { values: Buffer.concat(values) }) }]
}
