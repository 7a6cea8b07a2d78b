import { describe, expect, test } from 'vitest'
import type { EvictionMessage } from '../../../../src/gossip/wire/messages.ts'
import { announce, evictionOf, nodeOf, signerOf } from '../nodes.ts'
import { MembershipFixture, RETENTION_MS } from './membership-fixture.ts'

function isEvicted({ modules }: MembershipFixture, name: string): boolean {
  return modules.evictions.isEvicted(nodeOf(name))
}

describe('an eviction', () => {
  test.each([
    { what: 'dead', incarnation: 1, turn: (fixture: MembershipFixture) => fixture.kill('b') },
    { what: 'left', incarnation: 2, turn: (fixture: MembershipFixture) => fixture.leave('b') },
  ])('of a node that is $what removes it immediately and is flooded', (given) => {
    const fixture = new MembershipFixture('a', 'b')
    given.turn(fixture)
    fixture.receive('a', evictionOf('a', 'b', given.incarnation))
    expect(fixture.forgotten).toEqual([nodeOf('b')])
    expect(fixture.flooded).toEqual([{ kind: 'eviction', source: nodeOf('a') }])
    const node = nodeOf('b')
    const evicted = { kind: 'evicted', node, issuer: nodeOf('a'), isPending: false }
    expect(fixture.harness.takeEvents()).toEqual([evicted])
  })

  test.each([
    { what: 'alive', turn: () => undefined },
    { what: 'suspect', turn: (fixture: MembershipFixture) => fixture.markSuspect('b') },
  ])('of a node that is $what stays pending and is flooded once', ({ turn }) => {
    const fixture = new MembershipFixture('a', 'b')
    turn(fixture)
    fixture.receive('a', evictionOf('a', 'b'))
    fixture.receive('b', evictionOf('a', 'b'))
    expect(fixture.forgotten).toEqual([])
    expect(isEvicted(fixture, 'b')).toBe(true)
    expect(fixture.flooded).toHaveLength(1)
    expect(fixture.harness.takeEvents()).toMatchObject([{ kind: 'evicted', isPending: true }])
  })

  test('is void once the node has a higher incarnation', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', evictionOf('a', 'b'))
    fixture.ctx.membership.announce(announce(signerOf('b'), { incarnation: 2 }))
    expect(isEvicted(fixture, 'b')).toBe(false)
    fixture.receive('a', evictionOf('a', 'b'))
    expect(fixture.flooded).toHaveLength(1)
    fixture.receive('a', evictionOf('a', 'b', 2))
    expect(isEvicted(fixture, 'b')).toBe(true)
  })

  test('of a future incarnation does not apply to a running node when it later fails', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', evictionOf('a', 'b', 2 ** 50))
    expect(fixture.flooded).toEqual([])
    fixture.kill('b')
    expect(isEvicted(fixture, 'b')).toBe(false)
  })

  test('of a future incarnation does not apply to a dead node after it has returned', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.kill('b')
    fixture.receive('a', evictionOf('a', 'b', 2 ** 50))
    fixture.ctx.membership.announce(announce(signerOf('b'), { incarnation: 2 }))
    expect(isEvicted(fixture, 'b')).toBe(false)
  })

  test('of a future incarnation does not remove a dead node', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.kill('b')
    fixture.receive('a', evictionOf('a', 'b', 2 ** 50))
    expect([fixture.forgotten, fixture.flooded]).toEqual([[], []])
  })

  test('expires after the retention period', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', evictionOf('a', 'b'))
    fixture.harness.pass(RETENTION_MS - 1)
    fixture.modules.evictions.expire()
    expect(isEvicted(fixture, 'b')).toBe(true)
    fixture.harness.pass(1)
    expect(isEvicted(fixture, 'b')).toBe(false)
    fixture.modules.evictions.expire()
    fixture.receive('a', evictionOf('a', 'b'))
    expect(isEvicted(fixture, 'b')).toBe(true)
  })

  const forgeries: readonly (readonly [string, EvictionMessage])[] = [
    ['another issuer', { ...evictionOf('b', 'b'), issuer: nodeOf('a') }],
    ['another incarnation', { ...evictionOf('a', 'b', 9), incarnation: 1 }],
    ['another subject', { ...evictionOf('a', 'c'), subject: nodeOf('b') }],
  ]
  test.each(forgeries)('of %s than was signed is rejected', (_, forged) => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.kill('b')
    fixture.receive('a', forged)
    expect([fixture.forgotten, fixture.flooded]).toEqual([[], []])
    expect(fixture.harness.takeEvents()).toMatchObject([{ reason: 'bad-signature' }])
  })

  test('by an unknown issuer is ignored, and the issuer is requested', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.kill('b')
    fixture.receive('a', evictionOf('unknown', 'b'))
    expect(fixture.forgotten).toEqual([])
    expect(fixture.wanted).toEqual([[nodeOf('a'), nodeOf('unknown')]])
  })

  test('of an unknown node is not stored, so the node can still join', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', evictionOf('a', 'new'))
    expect(fixture.flooded).toEqual([])
    fixture.ctx.membership.announce(announce(signerOf('new')))
    expect(isEvicted(fixture, 'new')).toBe(false)
  })

  test('that is repeated for an alive node is forwarded to it and starts a probe', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', evictionOf('a', 'b'))
    fixture.harness.pass(999)
    fixture.receive('a', evictionOf('a', 'b'))
    fixture.harness.pass(100)
    expect(fixture.harness.sent).toEqual([])
    fixture.receive('a', evictionOf('a', 'b'))
    fixture.receive('a', evictionOf('a', 'b'))
    fixture.harness.pass(100)
    expect(fixture.harness.take('eviction').map(({ to }) => to)).toEqual([nodeOf('b')])
    expect(fixture.probed).toEqual([nodeOf('b')])
  })
})

describe('a node that receives its own eviction', () => {
  test.each([
    { incarnation: 1, refuted: [1], wanted: 0 },
    { incarnation: 0, refuted: [], wanted: 0 },
    { incarnation: 2, refuted: [], wanted: 1 },
  ])('at incarnation $incarnation of 1 refutes $refuted', ({ incarnation, refuted, wanted }) => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', evictionOf('a', 'self', incarnation))
    expect(fixture.refuted).toEqual(refuted)
    expect(fixture.wanted).toHaveLength(wanted)
    expect([fixture.forgotten, fixture.flooded]).toEqual([[], []])
  })

  test('ignores it after leaving', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.leave('self')
    fixture.receive('a', evictionOf('a', 'self', 2))
    expect(fixture.refuted).toEqual([])
  })

  test('rejects a forged one', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('b', { ...evictionOf('b', 'self'), issuer: nodeOf('a') })
    expect(fixture.refuted).toEqual([])
  })
})

describe('issuing an eviction', () => {
  test.each([
    { what: 'alive', turn: () => undefined, isForgotten: false, isPending: false },
    {
      what: 'suspect',
      turn: (h: MembershipFixture) => h.markSuspect('b'),
      isForgotten: false,
      isPending: true,
    },
    {
      what: 'dead',
      turn: (h: MembershipFixture) => h.kill('b'),
      isForgotten: true,
      isPending: false,
    },
  ])('for a node that is $what', ({ turn, isForgotten, isPending }) => {
    const fixture = new MembershipFixture('a', 'b')
    turn(fixture)
    fixture.harness.call(() => fixture.modules.evictions.issue(nodeOf('b')))
    expect(fixture.forgotten.length > 0).toBe(isForgotten)
    expect(isEvicted(fixture, 'b')).toBe(isPending)
    expect(fixture.flooded).toHaveLength(isForgotten || isPending ? 1 : 0)
  })

  test('a second time floods it again', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.markSuspect('b')
    for (let time = 0; time < 2; time++) fixture.modules.evictions.issue(nodeOf('b'))
    expect(fixture.flooded).toHaveLength(2)
  })
})

describe('a peer that still lists an evicted node', () => {
  const answersTo = (
    fixture: MembershipFixture,
    incarnation: number,
  ): readonly EvictionMessage[] => {
    fixture.receive('a', announce(signerOf('b'), { incarnation }))
    fixture.harness.pass(100)
    return fixture.harness.take('eviction').map(({ message }) => message)
  }

  test('receives an eviction of the forgotten incarnation, signed by the responder', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.kill('b')
    fixture.receive('a', evictionOf('a', 'b'))
    const issuer = fixture.ctx.self
    expect(answersTo(fixture, 1)).toEqual([evictionOf('self', 'b', 1)])
    expect(answersTo(fixture, 1)).toMatchObject([{ incarnation: 1, issuer }])
    expect(fixture.modules.evictions.notifyStalePeer(nodeOf('a'), nodeOf('b'), 2)).toBe(false)
  })

  test('receives an eviction of its own incarnation if it is behind', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.leave('b')
    fixture.receive('a', evictionOf('a', 'b', 2))
    expect(answersTo(fixture, 1)).toEqual([evictionOf('self', 'b', 1)])
  })

  test('receives nothing for a node that was forgotten without an eviction', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.kill('b')
    fixture.ctx.membership.forget(nodeOf('b'), RETENTION_MS)
    expect(answersTo(fixture, 1)).toEqual([])
  })

  test('receives nothing once the forgotten entry has expired', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.kill('b')
    fixture.receive('a', evictionOf('a', 'b'))
    fixture.modules.evictions.expire()
    expect(answersTo(fixture, 1)).toHaveLength(1)
    fixture.ctx.membership.expireForgotten(8 * RETENTION_MS)
    fixture.modules.evictions.expire()
    expect(answersTo(fixture, 1)).toEqual([])
  })
})

test('a replayed eviction does not remove a member that refuted it and failed later', () => {
  const fixture = new MembershipFixture('a', 'b')
  fixture.receive('b', announce(signerOf('b'), { incarnation: 2 }))
  fixture.kill('b')
  fixture.receive('a', evictionOf('a', 'b', 1))
  expect(fixture.stateOf('b')).toBe('dead')
  fixture.receive('a', evictionOf('a', 'b', 2))
  expect(fixture.stateOf('b')).toBeUndefined()
})

test('a refuted eviction is not passed on after the member has been forgotten', () => {
  const fixture = new MembershipFixture('a', 'b', 'c')
  const isPassedOn = (name: string) =>
    fixture.modules.evictions.notifyStalePeer(nodeOf('a'), nodeOf(name), 1)
  fixture.receive('a', evictionOf('a', 'b'), evictionOf('a', 'c'))
  expect(isPassedOn('b')).toBe(false)
  fixture.receive('b', announce(signerOf('b'), { incarnation: 2 }))
  for (const name of ['b', 'c']) fixture.modules.forget(nodeOf(name))
  fixture.harness.pass(1)
  expect(['b', 'c'].map(isPassedOn)).toEqual([false, true])
})

test('an eviction of a future incarnation requests the member’s state, and probes it unless it is dead', () => {
  const fixture = new MembershipFixture('a', 'b', 'c')
  fixture.kill('c')
  fixture.receive('a', evictionOf('a', 'b', 2), evictionOf('a', 'c', 2))
  expect(fixture.wanted.map(([, node]) => node)).toEqual(['b', 'c'].map(nodeOf))
  expect(fixture.probed).toEqual([nodeOf('b')])
})
