import { describe, expect, test } from 'vitest'
import {
  MESOS_POLL_REQUEST_COOLDOWN_MS,
  MesosEventForwarder,
} from '../../../src/gossip/engine/hints.ts'
import { EngineHarness } from './harness.ts'
import { nodeOf, signerOf, suspect } from './nodes.ts'

function open(): { harness: EngineHarness; hints: MesosEventForwarder } {
  const harness = new EngineHarness('self')
  harness.addMembers('a', 'b', 'suspect')
  harness.ctx.membership.suspect(suspect(signerOf('a'), nodeOf('suspect')), 0)
  return { harness, hints: new MesosEventForwarder(harness.ctx) }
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
    harness.pass(MESOS_POLL_REQUEST_COOLDOWN_MS)
    expect(harness.take('hint').map(({ atMs }) => atMs)).toEqual([MESOS_POLL_REQUEST_COOLDOWN_MS])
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

  test.for(['b', 'suspect', 'unknown', 'self'])(
    'that an agent is gone is sent over the stream, to alive members only: %s',
    (name) => {
      const { harness, hints } = open()
      harness.call(() => hints.sendAgentGone(nodeOf(name), 'a-S1'))
      const isAdvertised = name === 'b'
      const message = { kind: 'agent-gone', agent: 'a-S1' }
      expect(harness.sent).toMatchObject(
        isAdvertised ? [{ to: nodeOf('b'), channel: 'stream', message }] : [],
      )
    },
  )

  test('is not sent with an invalid agent id', () => {
    const { harness, hints } = open()
    for (const agent of ['', 'a b', '\u001b[2J', 'x'.repeat(256)]) {
      harness.call(() => hints.sendAgentGone(nodeOf('b'), agent))
    }
    expect(harness.sent).toEqual([])
  })

  test.each(['hint', 'agent-gone'] as const)(
    'of kind %s emits an event from a member and is rejected from an unknown node',
    (message) => {
      const { harness, hints } = open()
      const receive = (from: string) =>
        harness.call(() => {
          if (message === 'hint') hints.onHint(nodeOf(from))
          else hints.onAgentGone(nodeOf(from), { kind: message, agent: 'a-S1' })
        })
      for (const from of ['a', 'unknown']) receive(from)
      const event = message === 'hint' ? { kind: 'hinted' } : { kind: message, agent: 'a-S1' }
      const from = nodeOf('unknown')
      expect(harness.takeEvents()).toEqual([
        { ...event, from: nodeOf('a') },
        { kind: 'rejected', from, reason: 'unknown-node', message },
      ])
    },
  )
})
