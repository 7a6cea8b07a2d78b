import { beforeEach, describe, expect, test } from 'vitest'
import { encodeRecord } from '../../../../testbed/mesos/api.ts'
import { frame } from '../fixtures.ts'
import {
  agentRemovedEvent,
  ScriptedMaster,
  SUBSCRIBED,
  taskAddedEvent,
  taskUpdatedEvent,
} from './scripted-master.ts'
import { StreamFixture } from './stream-fixture.ts'

const HEARTBEAT = { type: 'HEARTBEAT' }
const MIB = 1024 * 1024
let fixture: StreamFixture
let master: ScriptedMaster

beforeEach(async () => {
  fixture = new StreamFixture()
  master = await ScriptedMaster.open()
  fixture.start(master.url)
  await fixture.subscribed(master)
})

const skipped = () => fixture.counted('malformed_total')

describe('the stream of the leading master', () => {
  test('becomes current after the snapshot, and reports changed and removed agents', async () => {
    await expect.poll(() => fixture.stream.state).toBe('receiving')
    expect(fixture.stream).toMatchObject({ wasCurrent: false, staleSinceWallMs: 1.7e12 })
    master.stream.send([SUBSCRIBED, HEARTBEAT, taskAddedEvent('S2'), agentRemovedEvent()])
    await expect.poll(() => fixture.agentEvents).toEqual(['S2', 'S1 is gone'])
    expect(fixture.stream).toEqual({
      state: 'current',
      leader: master.url,
      wasCurrent: true,
      staleSinceWallMs: undefined,
      lastError: undefined,
      lastEventWallMs: 1.7e12,
    })
    expect(await fixture.counted('events_total')).toBe(3)
    expect(await fixture.counted('agents_gone_total')).toBe(1)
  })

  test('discards an initial snapshot of any size', async () => {
    const before = process.memoryUsage().rss
    const part = 'x'.repeat(MIB)
    void master.stream.raw(`${300 * MIB}\n`)
    for (let count = 0; count < 300; count++) await master.stream.raw(part)
    master.stream.send([taskAddedEvent()])
    await expect.poll(() => fixture.agentEvents).toEqual(['S1'])
    expect(process.memoryUsage().rss - before).toBeLessThan(150 * MIB)
    expect(await skipped()).toBe(0)
  })

  test('skips and counts malformed and oversized events', async () => {
    await fixture.begins(master)
    const bad = ['{', '', '{"type":"TASK_ADDED"}', 'x'.repeat(2 * MIB)]
    void master.stream.raw(frame(bad.map((text) => Buffer.from(text))))
    master.stream.send([{ type: 'SOMETHING_NEW' }, taskAddedEvent()])
    await expect.poll(() => fixture.agentEvents).toEqual(['S1'])
    expect(await skipped()).toBe(4)
  })

  test('reports a removed agent once, although each of its tasks has an event', async () => {
    const gone = taskUpdatedEvent('TASK_GONE_BY_OPERATOR')
    await fixture.begins(master, gone, gone, gone, agentRemovedEvent('S2'))
    await expect.poll(() => fixture.agentEvents).toEqual(['S1 is gone', 'S2 is gone'])
  })

  test.each(['last chunk', 'FIN', 'RST'] as const)('that ends by %s begins anew', async (how) => {
    await fixture.begins(master)
    void master.stream.raw(encodeRecord(taskAddedEvent()).slice(0, 40))
    master.stream.end(how)
    await fixture.lost('MESOS_UNREACHABLE')
    expect(fixture.stream.staleSinceWallMs).toBe(1.7e12)
    // This would wait forever unless a leader refresh was requested.
    await fixture.leader.untilDue(1_000, fixture.scope.signal)
    await fixture.clock.advance(600)
    await fixture.subscribed(master, 2)
    await fixture.begins(master, taskAddedEvent())
    await expect.poll(() => fixture.agentEvents).toEqual(['S1'])
    expect(fixture.stream.staleSinceWallMs).toBeUndefined()
  })

  test('ends on an invalid record length', async () => {
    await fixture.begins(master)
    void master.stream.raw('-1\n')
    await fixture.lost('MESOS_RESPONSE_INVALID')
    await expect.poll(() => master.stream.hasEnded).toBe(true)
  })

  test('ends with the scope', async () => {
    await fixture.begins(master)
    await fixture.scope.close()
    await expect.poll(() => master.stream.hasEnded).toBe(true)
  })
})

describe('the heartbeat timeout', () => {
  test('ends the stream after three missed heartbeats, and no earlier', async () => {
    await fixture.begins(master, HEARTBEAT)
    for (let beat = 2; beat <= 4; beat++) {
      await fixture.clock.advance(44_000)
      master.stream.send([HEARTBEAT])
      await expect.poll(() => fixture.heartbeats()).toBe(beat)
    }
    expect(fixture.stream.state).toBe('current')
    await fixture.clock.advance(45_000)
    await fixture.lost('MASTER_TIMEOUT')
    await expect.poll(() => master.stream.hasEnded).toBe(true)
  })

  test('also applies while the snapshot is in transit', async () => {
    await expect.poll(() => fixture.stream.state).toBe('receiving')
    await fixture.clock.advance(45_000)
    await fixture.lost('MASTER_TIMEOUT')
  })

  test('does not apply to a master that has never sent a heartbeat', async () => {
    await fixture.begins(master)
    await fixture.clock.advance(600_000)
    master.stream.send([taskAddedEvent()])
    await expect.poll(() => fixture.agentEvents).toEqual(['S1'])
  })
})
