/** Builders for the operations of the nf_tables contract tests. */
import type { NftExpression, NftHook, NftOperation, NftSetSpec } from '../../src/kernel/nftables.ts'

export const TABLE = 'nsv-contract'

/** The id of nft's 32-bit `mark` data type. */
const MARK = 19

/** A map and a set of 32-bit numbers. */
export const MAP: NftSetSpec = {
  keyLength: 4,
  keyType: MARK,
  valueLength: 4,
  valueType: MARK,
  isMap: true,
}
export const SET: NftSetSpec = { keyLength: 4, keyType: MARK }
export const DYNAMIC: NftSetSpec = { ...SET, isDynamic: true, sizeHint: 16 }

export const HOOK: NftHook = {
  type: 'filter',
  hook: 'input',
  priority: 10,
  policy: 'accept',
}

export const addTable: NftOperation = { kind: 'addTable', table: TABLE }
export const deleteTable: NftOperation = { kind: 'deleteTable', table: TABLE }

export function addChain(chain: string, hook?: NftHook): NftOperation {
  return { kind: 'addChain', table: TABLE, chain, ...(hook && { hook }) }
}

export function deleteChain(chain: string): NftOperation {
  return { kind: 'deleteChain', table: TABLE, chain }
}

export function flushChain(chain: string): NftOperation {
  return { kind: 'flushChain', table: TABLE, chain }
}

export function addRule(chain: string, ...expressions: readonly NftExpression[]): NftOperation {
  return { kind: 'addRule', table: TABLE, chain, expressions }
}

export function goto(chain: string): NftExpression {
  return { expr: 'verdict', code: 'goto', chain }
}

/** Looks up the packet's mark in a map. */
export function lookup(set: string): NftExpression[] {
  return [
    { expr: 'meta', key: 'mark', dreg: 8 },
    { expr: 'lookup', set, sreg: 8, dreg: 9 },
  ]
}

/** Adds the packet's mark to a set. */
export function remember(set: string): NftExpression[] {
  return [
    { expr: 'meta', key: 'mark', dreg: 8 },
    { expr: 'dynset', op: 'update', set, sreg: 8, timeoutMs: 1_000, isCounting: true },
  ]
}

export function addSet(set: string, setSpec: NftSetSpec): NftOperation {
  return { kind: 'addSet', table: TABLE, set, setSpec }
}

export function deleteSet(set: string): NftOperation {
  return { kind: 'deleteSet', table: TABLE, set }
}

export function flushSet(set: string): NftOperation {
  return { kind: 'flushSet', table: TABLE, set }
}

/** Adds to a map; `[1, 2]` is key 1 with value 2. */
export function addPairs(set: string, ...entries: readonly [number, number][]): NftOperation {
  const keys = numbers(...entries.map(([key]) => key))
  const values = numbers(...entries.map(([, value]) => value))
  return { kind: 'addElements', table: TABLE, set, setSpec: MAP, keys, values }
}

export function addKeys(set: string, ...keys: readonly number[]): NftOperation {
  return { kind: 'addElements', table: TABLE, set, setSpec: SET, keys: numbers(...keys) }
}

export function deleteKeys(set: string, ...keys: readonly number[]): NftOperation {
  return { kind: 'deleteElements', table: TABLE, set, setSpec: SET, keys: numbers(...keys) }
}

/** Encodes 32-bit numbers in host byte order. */
export function numbers(...values: readonly number[]): Uint8Array {
  return new Uint8Array(Uint32Array.from(values).buffer)
}

/** An interval set of IPv4 addresses. */
export const INTERVALS: NftSetSpec = { keyLength: 4, keyType: 7, isInterval: true }

/** `[1, 5]` is 0.0.0.1 to 0.0.0.5. */
export function changeIntervals(
  kind: 'addElements' | 'deleteElements',
  ...pairs: readonly (readonly [number, number])[]
): NftOperation {
  const keys = Buffer.alloc(8 * pairs.length)
  for (const [index, number] of pairs.flat().entries()) keys.writeUInt32BE(number, 4 * index)
  return { kind, table: TABLE, set: 'i', setSpec: INTERVALS, keys }
}
