/** Builders for the operations of the nf_tables contract tests. */
import type { NftOperation } from '../../src/kernel/nftables.ts'
import { type NftSetSpec, nftSet } from '../../src/kernel/nftables-sets.ts'

export const TABLE = 'nsv-contract'

/** A map and a set of 32-bit numbers. */
export const MAP: NftSetSpec = nftSet('mark : mark')
export const SET: NftSetSpec = nftSet('mark')

export const deleteTable: NftOperation = { kind: 'deleteTable', table: TABLE }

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
export const INTERVALS: NftSetSpec = nftSet('ipv4_addr', 'interval')

/** `[1, 5]` is 0.0.0.1 to 0.0.0.5. */
export function changeIntervals(
  kind: 'addElements' | 'deleteElements',
  ...pairs: readonly (readonly [number, number])[]
): NftOperation {
  const keys = Buffer.alloc(8 * pairs.length)
  for (const [index, number] of pairs.flat().entries()) keys.writeUInt32BE(number, 4 * index)
  return { kind, table: TABLE, set: 'i', setSpec: INTERVALS, keys }
}
