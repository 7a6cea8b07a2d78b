import fc from 'fast-check'
import { expect, test } from 'vitest'
import {
  DigestTree,
  EMPTY_DIGEST,
  isSameDigest,
  TREE_FANOUT,
} from '../../../../src/gossip/engine/replication/digest-tree.ts'
import type { MemberDigest, MemberSummary } from '../../../../src/gossip/wire/messages.ts'
import { anyNode } from '../../wire/any-message.ts'
import { idOf } from '../nodes.ts'

const anyVersion = fc.integer({ min: 0, max: 2 ** 31 - 1 })
const anyRow: fc.Arbitrary<MemberSummary> = fc.record({
  node: anyNode,
  incarnation: anyVersion,
  isSuspected: fc.boolean(),
  storedVersion: anyVersion,
})
const anyRows = fc.uniqueArray(anyRow, { selector: ({ node }) => node, maxLength: 30 })

function treeOf(rows: readonly MemberSummary[]): DigestTree {
  const tree = new DigestTree()
  for (const row of rows) tree.toggle(row)
  return tree
}

/** Returns the digests of the 256 leaf ranges. */
function leavesOf(tree: DigestTree): MemberDigest[] {
  return Array.from({ length: TREE_FANOUT }, (_, digit) => tree.below(digit)).flat()
}

function differences(left: readonly MemberDigest[], right: readonly MemberDigest[]): number[] {
  return left.flatMap((digest, index) => (isSameDigest(digest, right[index]) ? [] : [index]))
}

test.each<[string, (row: MemberSummary) => Partial<MemberSummary>]>([
  ['incarnation', ({ incarnation }) => ({ incarnation: incarnation ^ 1 })],
  ['high bits of the incarnation', ({ incarnation }) => ({ incarnation: incarnation + 2 ** 40 })],
  ['suspect', ({ isSuspected }) => ({ isSuspected: !isSuspected })],
  ['held version', ({ storedVersion }) => ({ storedVersion: storedVersion ^ 1 })],
  [
    'high bits of the stored version',
    ({ storedVersion }) => ({ storedVersion: storedVersion + 2 ** 40 }),
  ],
])('a row with another %s changes the root and exactly the ranges of its node', (_, change) => {
  fc.assert(
    fc.property(anyRows, anyRow, (rows, row) => {
      const others = rows.filter(({ node }) => node !== row.node)
      const before = treeOf([...others, row])
      const after = treeOf([{ ...row, ...change(row) }, ...others])
      expect(isSameDigest(before.root, after.root)).toBe(false)
      const range = Number.parseInt(row.node.slice(0, 2), 16)
      expect(differences(before.ranges, after.ranges)).toEqual([range >> 4])
      expect(differences(leavesOf(before), leavesOf(after))).toEqual([range])
    }),
  )
})

test('each range has the XOR of the ranges below it', () => {
  fc.assert(
    fc.property(anyRows, (rows) => {
      const tree = treeOf(rows)
      const xor = (digests: readonly MemberDigest[]) =>
        digests.reduce(
          (sum, { high, low }) => ({ high: (sum.high ^ high) >>> 0, low: (sum.low ^ low) >>> 0 }),
          EMPTY_DIGEST,
        )
      expect(xor(tree.ranges)).toEqual(tree.root)
      expect(tree.ranges.map((_, digit) => xor(tree.below(digit)))).toEqual(tree.ranges)
    }),
  )
})

test('distinguishes nodes that share the first half of their ids', () => {
  const row = { incarnation: 1, isSuspected: false, storedVersion: 1 }
  const one = treeOf([{ ...row, node: idOf('00000000') }])
  const other = treeOf([{ ...row, node: idOf('0000000000000001') }])
  expect(one.root).not.toEqual(other.root)
})
