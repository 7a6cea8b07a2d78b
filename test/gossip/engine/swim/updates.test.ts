import { describe, expect, test } from 'vitest'
import type { AliveMessage } from '../../../../src/gossip/wire/messages.ts'
import { EngineHarness } from '../harness.ts'
import { announce, endpointOf, evictionOf, nodeOf, signerOf, suspect } from '../nodes.ts'
import { MembershipFixture, RETENTION_MS } from './membership-fixture.ts'

describe('an alive message', () => {
  test('that is new is applied, flooded except to its source, and reported', () => {
    const fixture = new MembershipFixture('a')
    fixture.receive('a', announce(signerOf('new')))
    expect(fixture.stateOf('new')).toBe('alive')
    expect(fixture.flooded).toEqual([{ kind: 'alive', source: nodeOf('a') }])
    expect(fixture.takeEvents()).toEqual(['joined'])
  })

  test('that is known is not flooded again', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', announce(signerOf('b')))
    expect(fixture.flooded).toEqual([])
    expect(fixture.takeEvents()).toEqual([])
  })

  const forgeries: readonly (readonly [string, (real: AliveMessage) => AliveMessage])[] = [
    ['of another address', (real) => ({ ...real, endpoint: endpointOf(66) })],
    ['of another incarnation', (real) => ({ ...real, incarnation: 9 })],
    ['of leaving', (real) => ({ ...real, isLeaving: true })],
    ['with another key', (real) => ({ ...real, publicKey: signerOf('liar').publicKey })],
    [
      'of another node',
      (real) => ({ ...announce(signerOf('liar')), node: real.node, incarnation: 2 }),
    ],
  ]
  test.each(forgeries)('%s is rejected if the signature does not match', (_, forge) => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', forge(announce(signerOf('b'), { incarnation: 2 })))
    expect(fixture.ctx.membership.aliveMessageOf(nodeOf('b'))?.incarnation).toBe(1)
    expect(fixture.flooded).toEqual([])
    expect(fixture.takeEvents()).toEqual(['rejected bad-signature'])
  })

  test('clears a suspicion and cancels its timeout', () => {
    const fixture = new MembershipFixture('a', 'b', 'c')
    fixture.receive('a', suspect(signerOf('a'), nodeOf('b')))
    expect(fixture.stateOf('b')).toBe('suspect')
    fixture.receive('b', announce(signerOf('b'), { incarnation: 2 }))
    expect(fixture.stateOf('b')).toBe('alive')
    fixture.harness.pass(RETENTION_MS - 1)
    expect(fixture.stateOf('b')).toBe('alive')
    expect(fixture.takeEvents()).toEqual(['suspected', 'refuted'])
    expect(fixture.harness.take('sync-open')).toEqual([])
    fixture.harness.pass(2 * RETENTION_MS)
    expect(fixture.forgotten).toEqual([])
  })

  test.each([
    { from: 'b', back: [nodeOf('b')] },
    { from: 'a', back: [] },
  ])('of a dead node, received from $from, starts a sync: $back', ({ from, back }) => {
    const fixture = new MembershipFixture('a', 'b', 'c')
    fixture.receive('a', suspect(signerOf('a'), nodeOf('b')))
    fixture.harness.pass(40_000)
    expect(fixture.stateOf('b')).toBe('dead')
    fixture.receive(from, announce(signerOf('b'), { incarnation: 2 }))
    expect(fixture.harness.take('sync-open').map(({ to }) => to)).toEqual(back)
    fixture.harness.pass(2 * RETENTION_MS)
    expect(fixture.forgotten).toEqual([])
  })

  test('with the leave flag marks the node as left and forgets it after the retention period', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', announce(signerOf('b'), { incarnation: 2, isLeaving: true }))
    expect(fixture.stateOf('b')).toBe('left')
    expect(fixture.takeEvents()).toEqual(['left'])
    fixture.harness.pass(RETENTION_MS - 1)
    expect(fixture.forgotten).toEqual([])
    fixture.harness.pass(1)
    expect(fixture.forgotten).toEqual([nodeOf('b')])
  })

  test('of a forgotten incarnation is rejected, and the node is prompted to raise it', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', announce(signerOf('b'), { incarnation: 2, isLeaving: true }))
    fixture.harness.pass(RETENTION_MS)
    fixture.takeEvents()
    fixture.receive('a', announce(signerOf('b'), { incarnation: 2 }))
    expect(fixture.takeEvents()).toEqual(['rejected forgotten-node'])
    expect(fixture.harness.sent).toEqual([])
    fixture.receive('b', announce(signerOf('b'), { incarnation: 2, isLeaving: true }))
    expect(fixture.harness.sent).toEqual([])
    fixture.receive('b', announce(signerOf('b'), { incarnation: 2, endpoint: endpointOf(40) }))
    expect(fixture.stateOf('b')).toBeUndefined()
    expect(fixture.harness.sent).toMatchObject([
      { to: nodeOf('b'), message: { kind: 'alive', node: fixture.ctx.self } },
      { to: nodeOf('b'), message: { kind: 'suspect', subject: nodeOf('b'), incarnation: 2 } },
    ])
    fixture.receive('b', announce(signerOf('b'), { incarnation: 2, endpoint: endpointOf(40) }))
    expect(fixture.harness.sent).toHaveLength(2)
    fixture.receive('b', announce(signerOf('b'), { incarnation: 3 }))
    expect(fixture.stateOf('b')).toBe('alive')
  })

  test('of a node that was forgotten long ago is accepted in any incarnation', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', announce(signerOf('b'), { incarnation: 2, isLeaving: true }))
    fixture.harness.pass(RETENTION_MS)
    for (const { afterMs, state } of [
      { afterMs: 7 * RETENTION_MS - 1, state: undefined },
      { afterMs: 7 * RETENTION_MS, state: 'alive' },
    ]) {
      fixture.ctx.membership.expireForgotten(fixture.harness.nowMs + afterMs)
      fixture.receive('a', announce(signerOf('b'), { incarnation: 1 }))
      expect(fixture.stateOf('b')).toBe(state)
    }
  })
})

describe('a suspect message', () => {
  test('is accepted from at most four reporters', () => {
    const fixture = new MembershipFixture('a', 'b', 'c', 'd', 'e', 'f')
    for (const name of ['a', 'c', 'd', 'e', 'f'])
      fixture.receive(name, suspect(signerOf(name), nodeOf('b')))
    expect(fixture.flooded.map(({ source }) => source)).toEqual(['a', 'c', 'd', 'e'].map(nodeOf))
  })

  test('that is new is applied, flooded except to its source, and reported once', () => {
    const fixture = new MembershipFixture('a', 'b', 'c')
    fixture.receive('a', suspect(signerOf('c'), nodeOf('b')))
    fixture.receive('c', suspect(signerOf('c'), nodeOf('b')))
    fixture.receive('c', suspect(signerOf('a'), nodeOf('b')))
    expect(fixture.flooded).toEqual([
      { kind: 'suspect', source: nodeOf('a') },
      { kind: 'suspect', source: nodeOf('c') },
    ])
    expect(fixture.takeEvents()).toEqual(['suspected'])
  })

  test.each([
    { reporters: ['a'], deadMs: 30_000 },
    { reporters: ['a', 'c'], deadMs: 17_381 },
    { reporters: ['a', 'c', 'd', 'e'], deadMs: 5000 },
  ])(
    'from $reporters.length of eight nodes makes the suspect dead after $deadMs ms',
    ({ reporters, deadMs }) => {
      const fixture = new MembershipFixture('a', 'b', 'c', 'd', 'e', 'f', 'g')
      fixture.harness.pass(100)
      for (const reporter of reporters)
        fixture.receive(reporter, suspect(signerOf(reporter), nodeOf('b')))
      fixture.harness.pass(Math.floor(deadMs * 0.99))
      expect(fixture.stateOf('b')).toBe('suspect')
      fixture.harness.pass(Math.ceil(deadMs * 0.02))
      expect(fixture.stateOf('b')).toBe('dead')
      expect(fixture.takeEvents()).toEqual(['suspected', 'dead'])
    },
  )

  test('that arrives late shortens the timeout, measured from the first report', () => {
    const fixture = new MembershipFixture('a', 'b', 'c', 'd', 'e', 'f', 'g')
    fixture.receive('a', suspect(signerOf('a'), nodeOf('b')))
    fixture.harness.pass(10_000)
    for (const reporter of ['c', 'd', 'e'])
      fixture.receive(reporter, suspect(signerOf(reporter), nodeOf('b')))
    expect(fixture.stateOf('b')).toBe('dead')
  })

  test('about a dead node does not change when it is forgotten', () => {
    const fixture = new MembershipFixture('a', 'b', 'c')
    fixture.receive('a', suspect(signerOf('a'), nodeOf('b')))
    fixture.harness.pass(31_000)
    fixture.receive('c', suspect(signerOf('c'), nodeOf('b')))
    expect(fixture.takeEvents()).toEqual(['suspected', 'dead'])
    fixture.harness.pass(RETENTION_MS - 500)
    expect(fixture.forgotten).toEqual([nodeOf('b')])
  })

  test.each([1, 3])('for incarnation %i is ignored when the current one is 2', (incarnation) => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('b', announce(signerOf('b'), { incarnation: 2 }))
    fixture.receive('a', suspect(signerOf('a'), nodeOf('b'), incarnation))
    expect(fixture.stateOf('b')).toBe('alive')
  })

  test('that its reporter did not sign is rejected', () => {
    const fixture = new MembershipFixture('a', 'b', 'c')
    fixture.receive('a', { ...suspect(signerOf('a'), nodeOf('b')), reporter: nodeOf('c') })
    expect(fixture.stateOf('b')).toBe('alive')
    expect(fixture.flooded).toEqual([])
    expect(fixture.takeEvents()).toEqual(['rejected bad-signature'])
  })

  test.each([
    { of: 'an unknown subject', reporter: 'a', subject: 'x', asked: 'x' },
    { of: 'an unknown reporter', reporter: 'x', subject: 'b', asked: 'x' },
  ])('of $of is ignored, and the missing node is requested', ({ reporter, subject, asked }) => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', suspect(signerOf(reporter), nodeOf(subject)))
    expect(fixture.wanted).toEqual([[nodeOf('a'), nodeOf(asked)]])
    expect(fixture.flooded).toEqual([])
    expect(fixture.stateOf('b')).toBe('alive')
  })

  test('by this node is signed, applied and flooded once per incarnation', () => {
    const fixture = new MembershipFixture('a', 'b')
    for (let time = 0; time < 2; time++)
      fixture.harness.call(() => fixture.modules.updates.suspect(nodeOf('b')))
    expect(fixture.stateOf('b')).toBe('suspect')
    expect(fixture.flooded).toHaveLength(1)
    fixture.receive('b', announce(signerOf('b'), { incarnation: 2 }))
    fixture.harness.call(() => fixture.modules.updates.suspect(nodeOf('b')))
    expect(fixture.stateOf('b')).toBe('suspect')
  })
})

describe('about this node', () => {
  const self = nodeOf('self')

  test.each([
    { incarnation: 0, refuted: [], wanted: [] },
    { incarnation: 1, refuted: [1], wanted: [] },
    { incarnation: 2, refuted: [], wanted: [[nodeOf('a'), self]] },
    { incarnation: 2 ** 53 - 1, refuted: [], wanted: [[nodeOf('a'), self]] },
  ])(
    'a suspicion of incarnation $incarnation, at incarnation 1, causes refutations $refuted',
    (row) => {
      const fixture = new MembershipFixture('a', 'b')
      fixture.receive('a', suspect(signerOf('b'), self, row.incarnation))
      expect(fixture.refuted).toEqual(row.refuted)
      expect(fixture.wanted).toEqual(row.wanted)
      expect(fixture.stateOf('self')).toBe('alive')
    },
  )

  test('a forged suspicion is not refuted', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', { ...suspect(signerOf('a'), self), reporter: nodeOf('b') })
    expect(fixture.refuted).toEqual([])
  })

  test.each([
    { incarnation: 0, endpoint: endpointOf(1), refuted: [] },
    { incarnation: 1, endpoint: endpointOf(1), refuted: [] },
    { incarnation: 1, endpoint: endpointOf(9), refuted: [1] },
    { incarnation: 7, endpoint: endpointOf(1), refuted: [7] },
  ])('an alive message of $incarnation at $endpoint.address causes refutations $refuted', (row) => {
    const fixture = new MembershipFixture('a')
    fixture.receive('a', announce(signerOf('self'), row))
    expect(fixture.refuted).toEqual(row.refuted)
    expect(fixture.flooded).toEqual([])
  })

  test('a forged alive message is not refuted', () => {
    const fixture = new MembershipFixture('a')
    fixture.receive('a', { ...announce(signerOf('self')), incarnation: 7 })
    expect(fixture.refuted).toEqual([])
  })

  test('a suspicion from a forgotten node is refuted, after both sides forgot each other', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.receive('a', announce(signerOf('b'), { incarnation: 2, isLeaving: true }))
    fixture.harness.pass(RETENTION_MS)
    fixture.receive('b', announce(signerOf('b'), { incarnation: 2, endpoint: endpointOf(40) }))
    fixture.harness.sent.splice(0)
    fixture.receive('b', suspect(signerOf('b'), self))
    expect(fixture.refuted).toEqual([1])
    expect(fixture.harness.sent).toMatchObject([
      { to: nodeOf('b'), message: { kind: 'alive', node: self } },
    ])
  })
})

describe('with the default settings, a member whose daemon is dead', () => {
  const DAY_MS = 86_400_000

  function declareDead() {
    const harness = new EngineHarness()
    harness.addMembers('a')
    const state = () => harness.ctx.membership.stateOf(nodeOf('a'))
    harness.call(() => harness.modules.updates.suspect(nodeOf('a')))
    harness.pass(30_000)
    return { harness, state }
  }

  test('is forgotten after 24 hours', () => {
    const { harness, state } = declareDead()
    harness.pass(DAY_MS - 1)
    expect(state()).toBe('dead')
    harness.pass(1)
    expect(state()).toBeUndefined()
  })

  test('is kept for as long as its host is up', () => {
    const { harness, state } = declareDead()
    harness.runningHosts.add(nodeOf('a'))
    harness.pass(10 * DAY_MS)
    expect(state()).toBe('dead')
    harness.runningHosts.clear()
    harness.pass(DAY_MS)
    expect(state()).toBeUndefined()
  })
})

test('a member that refuted several reporters gets the full timeout when it is suspected again', () => {
  const fixture = new MembershipFixture('a', 'b', 'c')
  fixture.receive('a', suspect(signerOf('a'), nodeOf('b')), suspect(signerOf('c'), nodeOf('b')))
  fixture.receive('b', announce(signerOf('b'), { incarnation: 2 }))
  fixture.harness.pass(20_000)
  fixture.receive('a', suspect(signerOf('a'), nodeOf('b'), 2))
  fixture.harness.pass(29_999)
  expect(fixture.stateOf('b')).toBe('suspect')
})

test('an alive message that another node signed in this node’s name does not raise its incarnation', () => {
  const fixture = new MembershipFixture('a')
  fixture.receive('a', { ...announce(signerOf('a'), { incarnation: 9 }), node: nodeOf('self') })
  fixture.receive('a', announce(signerOf('self'), { incarnation: 5 }))
  expect(fixture.refuted).toEqual([5])
})

test.each([
  { from: 'a', refuted: [1] },
  { from: 'stranger', refuted: [] },
])(
  'a suspicion by an unknown reporter is refuted only if a member holds it: $from',
  ({ from, refuted }) => {
    const fixture = new MembershipFixture('a')
    fixture.receive(from, suspect(signerOf('removed'), nodeOf('self')))
    expect(fixture.refuted).toEqual(refuted)
  },
)

describe('a forgotten node', () => {
  test('can neither suspect nor evict a member until it has rejoined', () => {
    const fixture = new MembershipFixture('a', 'b')
    const accusations = [
      suspect(signerOf('b'), nodeOf('a')),
      evictionOf('b', 'a'),
      evictionOf('b', 'self'),
    ]
    fixture.modules.forget(nodeOf('b'))
    fixture.receive('b', announce(signerOf('b')), ...accusations)
    expect([fixture.stateOf('a'), fixture.flooded, fixture.refuted]).toEqual(['alive', [], []])
    fixture.receive('b', announce(signerOf('b'), { incarnation: 2 }), ...accusations)
    expect([fixture.stateOf('a'), fixture.refuted]).toEqual(['suspect', [1]])
  })

  test('is not requested from a peer that still suspects it', () => {
    const fixture = new MembershipFixture('a', 'b')
    fixture.modules.forget(nodeOf('b'))
    fixture.receive('a', suspect(signerOf('a'), nodeOf('b')), suspect(signerOf('a'), nodeOf('new')))
    expect(fixture.wanted).toEqual([[nodeOf('a'), nodeOf('new')]])
  })
})
