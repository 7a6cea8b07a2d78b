import { describe, expect, test } from 'vitest'
import { HINT_COOLDOWN_MS, HintForwarder } from '../../../src/gossip/engine/hints.ts'
import { EngineHarness } from './harness.ts'
import { nodeOf, signerOf, suspect } from './nodes.ts'

function open(): { harness: EngineHarness; hints: HintForwarder } {
  const harness = new EngineHarness('self')
  harness.addMembers('a', 'b', 'suspect')
  harness.ctx.membership.suspect(suspect(signerOf('a'), nodeOf('suspect')), 0)
  return { harness, hints: new HintForwarder(harness.ctx) }
}

describe('a hint', () => {
  test('is sent by datagram in the same step', () => {
    const { harness, hints } = open()
    harness.call(() => hints.send(nodeOf('a')))
    expect(harness.sent).toEqual([
      { atMs: 0, to: nodeOf('a'), channel: 'datagram', message: { kind: 'hint' } },
    ])
  })

  test.for(['suspect', 'unknown', 'self'])('is not sent to: %s', (name) => {
    const { harness, hints } = open()
    harness.call(() => hints.send(nodeOf(name)))
    harness.pass(1000)
    expect(harness.sent).toEqual([])
  })

  test('is repeated once after the cooldown, however many were requested', () => {
    const { harness, hints } = open()
    for (let hint = 0; hint < 10; hint++) harness.call(() => hints.send(nodeOf('a')))
    expect(harness.take('hint')).toHaveLength(1)
    harness.pass(HINT_COOLDOWN_MS)
    expect(harness.take('hint').map(({ atMs }) => atMs)).toEqual([HINT_COOLDOWN_MS])
    harness.pass(1000)
    expect(harness.take('hint')).toEqual([])
    expect(harness.ctx.timers.nextDueMs).toBe(Number.POSITIVE_INFINITY)
  })

  test('has a separate cooldown for each node', () => {
    const { harness, hints } = open()
    harness.call(() => hints.send(nodeOf('a')))
    harness.call(() => hints.send(nodeOf('b')))
    expect(harness.sent.map(({ to }) => to)).toEqual([nodeOf('a'), nodeOf('b')])
  })

  test('emits an event from a member and is rejected from an unknown node', () => {
    const { harness, hints } = open()
    for (const from of ['a', 'unknown']) harness.call(() => hints.onHint(nodeOf(from)))
    expect(harness.takeEvents()).toEqual([
      { kind: 'hinted', from: nodeOf('a') },
      { kind: 'rejected', from: nodeOf('unknown'), reason: 'unknown-node', message: 'hint' },
    ])
  })
})
