import fc from 'fast-check'
import { expect, test } from 'vitest'
import { seededRandom } from '../../../../src/base/random.ts'
import { DigestTree } from '../../../../src/gossip/engine/replication/digest-tree.ts'
import { MemberList } from '../../../../src/gossip/engine/swim/members.ts'
import type { NodeId } from '../../../../src/model/node.ts'
import { announce, nodeOf, signerOf, suspect } from '../nodes.ts'

const anyName = fc.constantFrom('a', 'b', 'c', 'd', 'e')
const KINDS = [
  'announce',
  'announce',
  'suspect',
  'suspect',
  'hold',
  'dead',
  'forget',
  'lose',
] as const

/** An operation on a member. Not every kind uses every field. */
const anyStep = fc.record({
  kind: fc.constantFrom(...KINDS),
  name: anyName,
  reporter: anyName,
  incarnation: fc.integer({ min: 1, max: 4 }),
  isLeaving: fc.boolean(),
  version: fc.nat(9),
})

/** Applies an operation as the engine would: a message only if it is new. */
function take(
  membership: MemberList,
  step: typeof anyStep extends fc.Arbitrary<infer S> ? S : never,
): void {
  const node = nodeOf(step.name)
  const aliveMessage = announce(signerOf(step.name), step)
  const suspectMessage = suspect(signerOf(step.reporter), node, step.incarnation)
  switch (step.kind) {
    case 'announce':
      if (membership.classifyAlive(aliveMessage) === 'new') membership.announce(aliveMessage)
      break
    case 'suspect':
      if (membership.classifySuspect(suspectMessage) === 'new')
        membership.suspect(suspectMessage, 0)
      break
    case 'hold':
      if (membership.stateOf(node) !== undefined) membership.setStoredVersion(node, step.version)
      break
    case 'dead':
      membership.declareDead(node)
      break
    case 'forget':
    case 'lose':
      membership.forget(node, step.kind === 'lose' ? undefined : 1000)
  }
}

test('digests, counts and random selection stay consistent after any operations', () => {
  fc.assert(
    fc.property(fc.array(anyStep, { maxLength: 60 }), (steps) => {
      const membership = new MemberList(() => undefined, 4)
      for (const step of steps) take(membership, step)
      const tree = new DigestTree()
      for (const node of membership.nodes()) {
        const row = membership.rowOf(node)
        if (row !== undefined) tree.toggle(row)
      }
      expect(membership.digests.root).toEqual(tree.root)
      expect(membership.digests.ranges).toEqual(tree.ranges)
      const states = [...membership.nodes()].map((node) => membership.stateOf(node))
      const countOf = (...of: typeof states) => states.filter((state) => of.includes(state)).length
      expect(membership.size).toBe(states.length)
      expect(membership.leftCount).toBe(countOf('left'))
      expect(membership.suspicionCount).toBe(countOf('suspect', 'dead'))
      const random = seededRandom(1)
      const drawn = new Set(Array.from({ length: 200 }, () => membership.pickRandom(random)))
      drawn.delete(undefined)
      expect(drawn).toEqual(new Set(membership.nodes()))
    }),
  )
})

test('the incarnation of a member never decreases, and is higher after it was forgotten', () => {
  fc.assert(
    fc.property(fc.array(anyStep, { maxLength: 60 }), (steps) => {
      const membership = new MemberList(() => undefined, 4)
      const highest = new Map<NodeId, number>()
      for (const step of steps) {
        const node = nodeOf(step.name)
        const wasKnown = membership.stateOf(node) !== undefined
        take(membership, step)
        if (step.kind === 'lose') highest.delete(node)
        const before = highest.get(node)
        const least = before === undefined ? 0 : before + Number(!wasKnown)
        const { incarnation } = membership.aliveMessageOf(node) ?? {}
        expect(incarnation ?? least).toBeGreaterThanOrEqual(least)
        if (incarnation !== undefined) highest.set(node, incarnation)
      }
    }),
  )
})
