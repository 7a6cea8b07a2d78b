import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { seededRandom } from '../../../../src/base/random.ts'
import type { LeaderTracker } from '../../../../src/discovery/mesos/master/leader.ts'
import { VirtualClock } from '../../../../testbed/fakes/clock.ts'
import { FakeZooKeeper } from './fake-zookeeper.ts'
import { type LeaderFixture, startLeaderFixture } from './leader-fixture.ts'

let clock: VirtualClock
let zookeeper: FakeZooKeeper
let fixture: LeaderFixture
let seen: (string | undefined)[]

beforeEach(() => {
  clock = new VirtualClock()
  zookeeper = new FakeZooKeeper()
  seen = []
})

afterEach(async () => {
  await fixture.close()
  expect(zookeeper.openSessions).toEqual([])
  expect(clock.sleeperCount).toBe(0)
})

/** Starts leader detection and advances the clock by one second. */
async function follow(): Promise<LeaderTracker> {
  const options = { clock, random: seededRandom(1), openSession: zookeeper.open }
  fixture = startLeaderFixture('zk://a,b,c/mesos', options)
  fixture.leader.onChange((leader) => seen.push(leader && new URL(leader).hostname))
  await clock.advance(1000)
  return fixture.leader
}

describe('the leader in ZooKeeper', () => {
  test('is the master with the lowest sequence number, and then its successor', async () => {
    zookeeper.announce(7, '10.0.0.7')
    zookeeper.announce(5, '10.0.0.5')
    const leader = await follow()
    expect(leader.status).toMatchObject({
      state: 'current',
      leader: 'http://10.0.0.5:5050',
      masters: ['http://10.0.0.5:5050', 'http://10.0.0.7:5050'],
    })
    zookeeper.remove(5)
    await clock.advance(1)
    zookeeper.remove(7)
    await clock.advance(1)
    zookeeper.announce(9, '10.0.0.5')
    await clock.advance(1)
    expect(seen).toEqual(['10.0.0.5', '10.0.0.7', undefined, '10.0.0.5'])
    expect(await fixture.counted('leader_changes_total')).toBe(4)
  })

  test('is undefined, without an error, while the path does not exist', async () => {
    const leader = await follow()
    expect(leader.status).toMatchObject({ state: 'current', leader: undefined })
    zookeeper.announce(0, '10.0.0.1')
    await clock.advance(1)
    expect(seen).toEqual(['10.0.0.1'])
  })

  test('is read and reported once for a burst of changes', async () => {
    zookeeper.announce(1, '10.0.0.1')
    await follow()
    const before = zookeeper.readings
    for (let sequence = 2; sequence < 500; sequence++) zookeeper.announce(sequence, '10.0.0.2')
    await clock.advance(1)
    expect(zookeeper.readings - before).toBeLessThanOrEqual(2)
    expect(seen).toEqual(['10.0.0.1'])
  })

  test('is found although znodes are deleted between the listing and the read', async () => {
    zookeeper.announce(1, '10.0.0.1')
    zookeeper.announce(2, '10.0.0.2')
    zookeeper.beforeRead = (name) => {
      if (name.endsWith('1')) zookeeper.remove(1)
    }
    await follow()
    expect(seen).toEqual(['10.0.0.2'])
    expect(await fixture.counted('leader_problems_total')).toBe(0)
  })

  test('is kept if a follower’s znode is deleted during the read', async () => {
    zookeeper.announce(1, '10.0.0.1')
    await follow()
    zookeeper.beforeRead = (name) => {
      if (!name.endsWith('2')) return
      zookeeper.nodes?.delete(name)
      zookeeper.announce(3, '10.0.0.3')
    }
    zookeeper.nodes?.clear()
    zookeeper.announce(2, '10.0.0.2')
    await clock.advance(1)
    expect(seen).toEqual(['10.0.0.1', '10.0.0.3'])
  })

  test('is read again after znodes were deleted during every attempt', async () => {
    zookeeper.announce(1, '10.0.0.1')
    let vanishing = 12
    zookeeper.beforeRead = (name) => {
      if (vanishing-- <= 0) return
      zookeeper.nodes?.delete(name)
      zookeeper.announce(20 - vanishing, '10.0.0.2')
    }
    await follow()
    expect(seen).toEqual(['10.0.0.2'])
  })

  test('is replaced by the next master if its znode is invalid, which is counted once', async () => {
    zookeeper.set(1, 'junk')
    zookeeper.announce(2, '10.0.0.2')
    const leader = await follow()
    leader.refresh()
    await clock.advance(1)
    expect(seen).toEqual(['10.0.0.2'])
    expect(await fixture.counted('leader_skipped_total', { code: 'MASTER_INVALID' })).toBe(1)
    expect([...leader.status.skipped.keys()]).toEqual(['json.info_0000000001'])
    zookeeper.announce(1, '10.0.0.1')
    await clock.advance(1)
    expect(seen).toEqual(['10.0.0.2', '10.0.0.1'])
    expect(leader.status.skipped.size).toBe(0)
  })

  test('is updated even if a watch was lost', async () => {
    zookeeper.announce(1, '10.0.0.1')
    await follow()
    zookeeper.nodes = new Map([...(zookeeper.nodes ?? [])])
    zookeeper.nodes.clear()
    await clock.advance(30_000)
    expect(seen).toEqual(['10.0.0.1'])
    await clock.advance(60_000)
    expect(seen).toEqual(['10.0.0.1', undefined])
  })
})

describe('when ZooKeeper servers are unreachable', () => {
  test('the next server is tried almost immediately', async () => {
    zookeeper.announce(1, '10.0.0.1')
    const leader = await follow()
    const [session] = zookeeper.openSessions
    zookeeper.stop(session?.host ?? '')
    zookeeper.announce(0, '10.0.0.9')
    await clock.advance(250)
    expect(leader.status).toMatchObject({ state: 'current', leader: 'http://10.0.0.9:5050' })
    expect(zookeeper.attempts.length).toBeLessThanOrEqual(3)
  })

  test('the last known leader is kept and marked stale until they return', async () => {
    zookeeper.announce(1, '10.0.0.1')
    const leader = await follow()
    const lostWallMs = clock.wallMs()
    for (const host of ['a', 'b', 'c']) zookeeper.stop(host)
    await clock.advance(120_000)
    expect(leader.status).toMatchObject({
      state: 'stale',
      sinceWallMs: lostWallMs,
      leader: 'http://10.0.0.1:5050',
      problem: { code: 'ZOOKEEPER_UNREACHABLE' },
    })
    const code = 'ZOOKEEPER_UNREACHABLE'
    expect(await fixture.counted('leader_problems_total', { code })).toBeGreaterThan(10)
    // Each round tries three servers. At the maximum backoff, a round takes up to 10 s.
    expect(zookeeper.attempts.length).toBeLessThan(90)
    zookeeper.announce(0, '10.0.0.9')
    zookeeper.down.clear()
    await clock.advance(11_000)
    expect(leader.status).toMatchObject({ state: 'current', leader: 'http://10.0.0.9:5050' })
    expect(leader.status).not.toHaveProperty('problem')
    expect(seen).toEqual(['10.0.0.1', '10.0.0.9'])
    expect(await fixture.counted('zookeeper_session_losses_total')).toBe(1)
  })

  test('from the start, the state is searching', async () => {
    for (const host of ['a', 'b', 'c']) zookeeper.down.add(host)
    const leader = await follow()
    await clock.advance(60_000)
    expect(leader.status).toMatchObject({ state: 'searching', leader: undefined })
    expect(new Set(zookeeper.attempts)).toEqual(new Set(['a', 'b', 'c']))
  })
})

test('no listener is called after unsubscribing or closing', async () => {
  zookeeper.announce(1, '10.0.0.1')
  const opened = await follow()
  const late: unknown[] = []
  opened.onChange((leader) => late.push(leader))()
  zookeeper.announce(0, '10.0.0.2')
  await clock.advance(1)
  await fixture.close()
  zookeeper.remove(0)
  await clock.advance(100_000)
  expect(late).toEqual([])
  expect(seen).toEqual(['10.0.0.1', '10.0.0.2'])
})
