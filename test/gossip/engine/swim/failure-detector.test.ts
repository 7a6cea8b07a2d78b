import { describe, expect, test } from 'vitest'
import { nodeOf, signerOf, suspect } from '../nodes.ts'
import { ProberFixture } from '../prober-fixture.ts'

const ROUND_MS = 100

describe('a probe', () => {
  test('is not started twice', () => {
    const fixture = new ProberFixture(5)
    fixture.probe()
    fixture.probe()
    expect(fixture.harness.take('ping')).toHaveLength(1)
  })

  test('is not started for an unknown node or for this node', () => {
    const fixture = new ProberFixture(1)
    fixture.harness.call(() => fixture.prober.probe(nodeOf('unknown')))
    fixture.harness.call(() => fixture.prober.probe(fixture.harness.ctx.self))
    fixture.harness.pass(5000)
    expect(fixture.harness.sent).toEqual([])
    expect(fixture.suspected).toEqual([])
  })

  test('pings again and uses four relays, never the target, in each later round', () => {
    const fixture = new ProberFixture(9)
    fixture.probe()
    fixture.harness.sent.splice(0)
    fixture.harness.pass(ROUND_MS)
    expect(fixture.harness.take('ping').map(({ to }) => to)).toEqual([fixture.subject])
    const requests = fixture.harness.take('ping-request')
    const asked = new Set(requests.map(({ to }) => to))
    expect(asked.size).toBe(4)
    for (const relay of asked) expect(fixture.relays).toContain(relay)
    for (const { message } of requests) expect(message.subject).toBe(fixture.subject)
  })

  // A missed ack adds 3.91 and an unresponsive relay 3.22. The threshold is 23.
  test.each([
    { relays: 0, behaviour: 'silent', rounds: 6 },
    { relays: 1, behaviour: 'unanswered', rounds: 4 },
    { relays: 1, behaviour: 'silent', rounds: 4 },
    { relays: 2, behaviour: 'unanswered', rounds: 3 },
    { relays: 4, behaviour: 'unanswered', rounds: 3 },
    { relays: 4, behaviour: 'silent', rounds: 3 },
    { relays: 9, behaviour: 'unanswered', rounds: 3 },
  ] as const)(
    'with $relays relays, $behaviour, suspects the target after $rounds rounds',
    ({ relays, behaviour, rounds }) => {
      const fixture = new ProberFixture(relays)
      fixture.probe()
      fixture.pass(rounds * ROUND_MS - 1, behaviour)
      expect(fixture.suspected).toEqual([])
      fixture.pass(1, behaviour)
      expect(fixture.suspected).toEqual([{ node: fixture.subject, atMs: rounds * ROUND_MS }])
      expect(fixture.harness.takeEvents()).toContainEqual({
        kind: 'probe-missed',
        node: fixture.subject,
      })
      expect(fixture.prober.openCount).toBe(0)
      fixture.pass(1000, behaviour)
      expect(fixture.suspected).toHaveLength(1)
    },
  )

  test('does not count the outage of a suspect as packet loss', () => {
    const fixture = new ProberFixture(1)
    const { membership, step } = fixture.harness.ctx
    fixture.harness.call(() =>
      membership.suspect(suspect(signerOf('relay 0'), fixture.subject), step.nowMs),
    )
    for (let cut = 0; cut < 60; cut++) {
      fixture.probe()
      fixture.pass(2 * ROUND_MS + 1, 'unanswered')
      fixture.pass(ROUND_MS, 'answered')
    }
    const sinceMs = fixture.harness.nowMs
    fixture.suspected.splice(0)
    fixture.probe()
    fixture.pass(20 * ROUND_MS, 'unanswered')
    expect(fixture.suspected).toEqual([{ node: fixture.subject, atMs: sinceMs + 4 * ROUND_MS }])
  })

  test('takes longer under packet loss', () => {
    const fixture = new ProberFixture(4)
    for (let lost = 0; lost < 60; lost++) {
      fixture.probe()
      fixture.pass(ROUND_MS + 1, 'answered')
    }
    expect(fixture.suspected).toEqual([])
    fixture.probe()
    fixture.pass(2 * ROUND_MS, 'unanswered')
    expect(fixture.suspected).toEqual([])
    fixture.pass(20 * ROUND_MS, 'unanswered')
    expect(fixture.suspected).toHaveLength(1)
  })

  test('ends with an ack, which measures the round-trip time', () => {
    const fixture = new ProberFixture(4)
    fixture.probe()
    fixture.answerAfter(8)
    expect(fixture.prober.rttOf(fixture.subject)).toBe(8)
    expect(fixture.harness.takeEvents()).toContainEqual({
      kind: 'probe-answered',
      node: fixture.subject,
      rttMs: 8,
    })
    expect(fixture.prober.openCount).toBe(0)
    fixture.pass(5000, 'silent')
    expect(fixture.suspected).toEqual([])
  })

  test('smooths the round-trip time with a weight of one eighth', () => {
    const fixture = new ProberFixture(0)
    for (const rttMs of [8, 16]) {
      fixture.probe()
      fixture.answerAfter(rttMs)
    }
    expect(fixture.prober.rttOf(fixture.subject)).toBe(9)
  })

  test('ignores the one late ack of a daemon that was paused, but follows a slower path', () => {
    const fixture = new ProberFixture(0)
    const estimatesMs = [8, 8, 488, 8, 8, 488, 488].map((rttMs) => {
      fixture.probe()
      fixture.answerAfter(rttMs)
      fixture.harness.sent.splice(0)
      return fixture.prober.rttOf(fixture.subject)
    })
    expect(estimatesMs).toEqual([8, 8, 8, 8, 8, 8, 68])
  })

  test('succeeds on a late ack from any round', () => {
    const fixture = new ProberFixture(0)
    fixture.probe()
    fixture.answerAfter(5.5 * ROUND_MS)
    fixture.harness.pass(5000)
    expect(fixture.suspected).toEqual([])
  })

  test('succeeds on an ack through a relay', () => {
    const fixture = new ProberFixture(4)
    fixture.probe()
    fixture.pass(5000, 'answered')
    expect(fixture.suspected).toEqual([])
    expect(fixture.prober.openCount).toBe(0)
  })

  test.each(['another node', 'a sequence of no ping', 'a relay in place of the subject'] as const)(
    'does not succeed on %s',
    (who) => {
      const fixture = new ProberFixture(1)
      fixture.probe()
      const [ping] = fixture.harness.take('ping')
      const sequence = ping?.message.sequence ?? -1
      if (who === 'another node') fixture.answer(sequence, fixture.relays[0])
      if (who === 'a sequence of no ping') fixture.answer(sequence + 1)
      fixture.harness.pass(ROUND_MS)
      const [request] = fixture.harness.take('ping-request')
      if (who === 'a relay in place of the subject') {
        fixture.answer(request?.message.sequence ?? -1, fixture.relays[0])
      }
      fixture.pass(5000, 'silent')
      expect(fixture.suspected).toHaveLength(1)
    },
  )

  test('ignores a report from the wrong node or for a direct ping', () => {
    const fixture = new ProberFixture(2)
    fixture.probe()
    const [ping] = fixture.harness.take('ping')
    const report = (sequence: number, from = fixture.subject) =>
      fixture.harness.call(() =>
        fixture.prober.onReport(from, { kind: 'ping-report', sequence, isAcked: true }),
      )
    report(ping?.message.sequence ?? -1)
    fixture.harness.pass(ROUND_MS)
    for (const { message } of fixture.harness.take('ping-request')) report(message.sequence)
    fixture.pass(5000, 'silent')
    expect(fixture.suspected).toHaveLength(1)
  })

  test('uses rounds of three round-trip times, at most 500 ms', () => {
    for (const { rttMs, roundMs } of [
      { rttMs: 20, roundMs: 100 },
      { rttMs: 50, roundMs: 150 },
      { rttMs: 400, roundMs: 500 },
    ]) {
      const fixture = new ProberFixture(0)
      fixture.probe()
      fixture.answerAfter(rttMs)
      fixture.harness.sent.splice(0)
      fixture.probe()
      const beganMs = fixture.harness.nowMs
      fixture.harness.pass(1000)
      expect(
        fixture.harness
          .take('ping')
          .map(({ atMs }) => atMs - beganMs)
          .slice(0, 2),
      ).toEqual([0, roundMs])
    }
  })

  test('uses longer rounds while this node is unhealthy', () => {
    const fixture = new ProberFixture(0)
    fixture.health.worsen(0)
    fixture.health.worsen(0)
    fixture.probe()
    fixture.harness.pass(1000)
    expect(fixture.harness.take('ping').map(({ atMs }) => atMs)).toEqual([0, 300, 600, 900])
  })

  test('does not end a round on a late tick, since acks may be unread', () => {
    const fixture = new ProberFixture(0)
    fixture.probe()
    fixture.harness.pass(5.5 * ROUND_MS)
    fixture.harness.stall(1000)
    expect(fixture.suspected).toEqual([])
    fixture.harness.pass(ROUND_MS - 1)
    expect(fixture.suspected).toEqual([])
    fixture.harness.pass(1)
    expect(fixture.suspected).toHaveLength(1)
  })

  test('ends a round on a slightly late tick', () => {
    const fixture = new ProberFixture(0)
    fixture.probe()
    fixture.harness.pass(5.5 * ROUND_MS)
    fixture.harness.stall(ROUND_MS)
    expect(fixture.suspected).toHaveLength(1)
  })

  test('worsens local health if no relay reports, and restores it on acks', () => {
    const fixture = new ProberFixture(4)
    fixture.probe()
    fixture.pass(1000, 'silent')
    expect(fixture.health.score).toBe(1)
    fixture.harness.pass(1000)
    fixture.harness.sent.splice(0)
    fixture.probe()
    fixture.answerAfter(0)
    expect(fixture.health.score).toBe(0)
  })

  test.each([
    { relays: 4, behaviour: 'unanswered' },
    { relays: 0, behaviour: 'silent' },
  ] as const)(
    'does not worsen local health with $relays relays, $behaviour',
    ({ relays, behaviour }) => {
      const fixture = new ProberFixture(relays)
      fixture.probe()
      fixture.pass(1000, behaviour)
      expect(fixture.suspected).toHaveLength(1)
      expect(fixture.health.score).toBe(0)
    },
  )

  test('ends when its target is forgotten', () => {
    const fixture = new ProberFixture(2)
    fixture.probe()
    fixture.harness.pass(ROUND_MS)
    fixture.harness.call(() => fixture.prober.drop(fixture.subject))
    expect(fixture.prober.openCount).toBe(0)
    fixture.pass(5000, 'silent')
    expect(fixture.suspected).toEqual([])
  })

  test('piggybacks the suspect message and pending have messages', () => {
    const fixture = new ProberFixture(2)
    const suspicion = suspect(signerOf('relay 0'), fixture.subject)
    fixture.harness.ctx.membership.suspect(suspicion, 0)
    fixture.news = [{ kind: 'have', entries: [] }]
    fixture.probe()
    expect(fixture.harness.sent.map(({ message }) => message.kind)).toEqual([
      'ping',
      'suspect',
      'have',
    ])
  })

  test('is not started by a single reconnect ping', () => {
    const fixture = new ProberFixture(2)
    fixture.harness.call(() => fixture.prober.pingOnce(fixture.subject))
    expect(fixture.harness.take('ping')).toHaveLength(1)
    fixture.pass(5000, 'silent')
    expect(fixture.suspected).toEqual([])
  })
})
