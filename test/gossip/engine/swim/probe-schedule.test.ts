import { describe, expect, test } from 'vitest'
import type { RingNeighbours } from '../../../../src/gossip/engine/rings.ts'
import type { ProbeSchedule } from '../../../../src/gossip/engine/swim/probe-schedule.ts'
import type { NodeId } from '../../../../src/model/node.ts'
import { announce, signerOf, suspect } from '../nodes.ts'
import { ProberFixture } from '../prober-fixture.ts'

/** A node whose peers all acknowledge immediately. It counts the pings to each. */
class Round {
  readonly fixture: ProberFixture
  readonly rings: RingNeighbours
  readonly schedule: ProbeSchedule

  constructor(others: number) {
    this.fixture = new ProberFixture(others - 1)
    const { probeTargets } = this.fixture.harness.ctx
    const { schedule } = this.fixture.harness.modules
    this.rings = probeTargets
    this.schedule = schedule
  }

  start(): void {
    this.fixture.harness.call(() => {
      this.schedule.start()
      this.schedule.refresh()
    })
  }

  pass(durationMs: number): Map<string, number> {
    const counts = new Map<string, number>()
    for (let ms = 0; ms < durationMs; ms += 5) {
      this.fixture.harness.pass(5)
      for (const { to, message } of this.fixture.harness.take('ping')) {
        counts.set(to, (counts.get(to) ?? 0) + 1)
        this.fixture.answer(message.sequence, to as NodeId)
      }
    }
    return counts
  }
}

describe('the probe schedule', () => {
  test('pings less often while this node is unhealthy', () => {
    const round = new Round(1)
    for (let time = 0; time < 3; time++) round.fixture.health.worsen(0)
    const steady = Math.floor(10_000 / (150 * 4))
    round.fixture.health.improve = () => undefined
    round.start()
    const count = round.pass(10_000).get(round.fixture.subject) ?? 0
    // The random probes add one ping per second to the only peer.
    expect(count).toBeGreaterThan(steady - 4)
    expect(count).toBeLessThan(steady + 14)
  })

  test('pings each target about every 600 ms and a random member about every second', () => {
    const round = new Round(30)
    round.start()
    const counts = round.pass(20_000)
    const { successors } = round.rings
    let others = 0
    for (const [node, count] of counts) {
      if (!successors.has(node as NodeId)) others += count
      else expect(count).toBeGreaterThan(26)
      if (successors.has(node as NodeId)) expect(count).toBeLessThan(44)
    }
    expect(others).toBeGreaterThan(10)
    expect(others).toBeLessThan(28)
  })

  test('switches to the new successor when the old one leaves', () => {
    const round = new Round(6)
    round.start()
    round.pass(1000)
    const [gone] = round.rings.successors
    if (gone === undefined) throw new Error('no subject')
    const name =
      round.fixture.subject === gone ? 'subject' : `relay ${round.fixture.relays.indexOf(gone)}`
    const { membership } = round.fixture.harness.ctx
    membership.announce(announce(signerOf(name), { incarnation: 2, isLeaving: true }))
    round.fixture.harness.ctx.updateRings()
    round.fixture.harness.call(() => round.schedule.refresh())
    const counts = round.pass(5000)
    expect(counts.get(gone) ?? 0).toBe(0)
    for (const node of round.rings.successors) expect(counts.get(node)).toBeGreaterThan(5)
  })

  test('pings a dead node occasionally and no longer probes it', () => {
    const round = new Round(3)
    const { membership } = round.fixture.harness.ctx
    membership.suspect(suspect(signerOf('relay 0'), round.fixture.subject), 0)
    membership.declareDead(round.fixture.subject)
    round.start()
    const { harness, subject } = round.fixture
    harness.pass(20_000)
    const knocks = harness.take('ping').filter(({ to }) => to === subject)
    expect(knocks.length).toBeGreaterThan(6)
    expect(knocks.length).toBeLessThan(15)
    expect(round.fixture.suspected.map(({ node }) => node)).not.toContain(subject)
  })
})
