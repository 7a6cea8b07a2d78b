import { describe, expect, test } from 'vitest'
import { PingRelay } from '../../../../src/gossip/engine/swim/failure-detector.ts'
import type { NodeId } from '../../../../src/model/node.ts'
import { EngineHarness } from '../harness.ts'
import { nodeOf } from '../nodes.ts'

function open(): {
  harness: EngineHarness
  relay: PingRelay
  requester: NodeId
  subject: NodeId
} {
  const harness = new EngineHarness('self')
  const [requester, subject] = harness.addMembers('requester', 'subject')
  if (requester === undefined || subject === undefined) throw new Error('nodes')
  return {
    harness,
    relay: new PingRelay(harness.ctx, { prober: harness.modules.prober }),
    requester,
    subject,
  }
}

function request({ harness, relay, requester }: ReturnType<typeof open>, subject: NodeId): number {
  harness.call(() => relay.onRequest(requester, { kind: 'ping-request', sequence: 5, subject }))
  return harness.take('ping').at(-1)?.message.sequence ?? -1
}

function reports({ harness }: ReturnType<typeof open>): unknown[] {
  return harness.take('ping-report').map(({ to, message }) => ({ to, ...message }))
}

const DIGEST = { high: 0, low: 0 }

describe('a relay', () => {
  test('pings on behalf of a peer and reports the ack', () => {
    const at = open()
    const sequence = request(at, at.subject)
    expect(reports(at)).toEqual([])
    at.harness.call(() => at.relay.onAck(at.subject, { kind: 'ack', sequence, digest: DIGEST }))
    const report = { to: at.requester, kind: 'ping-report', sequence: 5, isAcked: true }
    expect(reports(at)).toEqual([report])
    at.harness.pass(1000)
    expect(reports(at)).toEqual([])
  })

  test('sends a nack before the requester’s round ends', () => {
    const at = open()
    request(at, at.subject)
    at.harness.pass(79)
    expect(reports(at)).toEqual([])
    at.harness.pass(11)
    const report = { to: at.requester, kind: 'ping-report', sequence: 5, isAcked: false }
    expect(reports(at)).toEqual([report])
  })

  test('accepts an ack only from the target', () => {
    const at = open()
    const sequence = request(at, at.subject)
    at.harness.call(() => at.relay.onAck(at.requester, { kind: 'ack', sequence, digest: DIGEST }))
    at.harness.call(() => at.relay.onAck(at.subject, { kind: 'ack', sequence: 5, digest: DIGEST }))
    expect(reports(at)).toEqual([])
  })

  test('sends a nack immediately for an unknown target', () => {
    const at = open()
    expect(request(at, nodeOf('unknown'))).toBe(-1)
    expect(reports(at)).toMatchObject([{ isAcked: false }])
  })

  test('limits the number of concurrent relayed pings', () => {
    const at = open()
    for (let count = 0; count < 1024; count++) expect(request(at, at.subject)).not.toBe(-1)
    expect(request(at, at.subject)).toBe(-1)
    expect(reports(at)).toMatchObject([{ isAcked: false }])
    at.harness.pass(100)
    expect(reports(at)).toHaveLength(1024)
    expect(request(at, at.subject)).not.toBe(-1)
  })
})
