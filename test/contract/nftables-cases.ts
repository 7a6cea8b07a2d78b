/** nf_tables transactions and the kernel's result for each of their operations. */
import type { NftOperation } from '../../src/kernel/nftables.ts'
import * as nft from './nftables-steps.ts'

const { deleteTable, flushSet, addPairs, addKeys, deleteKeys, changeIntervals } = nft

/** Each case is the space-separated expected results (`OK` or an errno), then the operations. */
export type TransactionCases = Readonly<Record<string, readonly [string, ...NftOperation[]]>>

export const SCRIPT: string = `table inet ${nft.TABLE} {
  map m { type mark : mark; }
  set s { type mark; }
  set i { type ipv4_addr; flags interval; }
  chain a {
    tcp dport { 80, 443 } accept
  }
}
`

export const PREPARATION: readonly NftOperation[] = [
  addPairs('m', [1, 10], [2, 20]),
  addKeys('s', 1),
  changeIntervals('addElements', [1, 5]),
]

/** Each case starts from a fresh table. */
export const CASES: TransactionCases = {
  'operations on a deleted table': ['OK ENOENT ENOENT', deleteTable, addKeys('s', 2), deleteTable],
  'missing sets': [
    'ENOENT ENOENT ENOENT',
    flushSet('x'),
    addPairs('x', [1, 1]),
    deleteKeys('x', 1),
  ],
  'elements that are already present': ['OK OK', addPairs('m', [1, 10]), addKeys('s', 1)],
  'an element with another value': ['EEXIST', addPairs('m', [3, 30], [1, 11])],
  'an element that is deleted and added with another value': [
    'OK OK',
    deleteKeys('m', 1),
    addPairs('m', [1, 11]),
  ],
  'an element that is added and deleted': ['OK OK', addPairs('m', [9, 9]), deleteKeys('m', 9)],
  'an element that is deleted twice': ['OK ENOENT', deleteKeys('m', 1), deleteKeys('m', 1)],
  'an element that is deleted twice in one step': ['ENOENT', deleteKeys('m', 1, 1)],
  'an element twice with one value': ['OK', addPairs('m', [7, 1], [7, 1])],
  'an element twice with two values': ['EEXIST', addPairs('m', [7, 1], [7, 2])],
  'a missing element among existing ones': ['ENOENT', deleteKeys('m', 1, 9, 2)],
  'elements of another kind': ['EINVAL EINVAL', addKeys('m', 5), addPairs('s', [5, 5])],
  'later steps are tried after a failed one': [
    'ENOENT OK ENOENT',
    deleteKeys('m', 9),
    deleteKeys('m', 2),
    deleteKeys('m', 2),
  ],
  'an interval that is already present, and its neighbours': [
    'OK',
    changeIntervals('addElements', [1, 5], [6, 9], [0, 0]),
  ],
  'an interval that overlaps another': ['EEXIST', changeIntervals('addElements', [3, 9])],
  'a part of an interval': ['ENOENT', changeIntervals('deleteElements', [1, 3])],
  'an interval that is replaced by a larger one': [
    'OK OK',
    changeIntervals('deleteElements', [1, 5]),
    changeIntervals('addElements', [1, 9]),
  ],
}
