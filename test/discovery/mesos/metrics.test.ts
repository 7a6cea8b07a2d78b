import { Registry } from 'prom-client'
import { expect, test } from 'vitest'
import type { MasterWatcher } from '../../../src/discovery/discovery.ts'
import { discoveryMetrics } from '../../../src/discovery/metrics.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'

const MASTER = 'http://10.0.0.9:5050'
type Status = ReturnType<MasterWatcher['status']>

async function linesOf(registry: Registry): Promise<readonly string[]> {
  const text = await registry.metrics()
  return text.split('\n').filter((line) => line.startsWith('navstar_'))
}

test('staleness grows while a master is unreachable, and is zero while it is current', async () => {
  const clock = new VirtualClock()
  const registry = new Registry()
  const startMs = clock.wallMs()
  const leader = {
    state: 'current',
    leader: MASTER as string | undefined,
    sinceWallMs: startMs,
    leaderSinceWallMs: startMs + 1500,
  }
  const stream = { staleSinceWallMs: startMs, lastEventWallMs: undefined as number | undefined }
  discoveryMetrics(registry, {
    sources: [],
    masters: { status: () => ({ leader, stream }) as Status },
    clock,
  })
  await clock.advance(2500)
  expect(await linesOf(registry)).toEqual([
    'navstar_mesos_stale_seconds{source="leader"} 0',
    'navstar_mesos_stale_seconds{source="stream"} 2.5',
    'navstar_mesos_master_silence_seconds 2.5',
  ])
  leader.state = 'stale'
  stream.lastEventWallMs = startMs + 2000
  expect(await linesOf(registry)).toEqual([
    'navstar_mesos_stale_seconds{source="leader"} 2.5',
    'navstar_mesos_stale_seconds{source="stream"} 2.5',
    'navstar_mesos_master_silence_seconds 0.5',
  ])
  Object.assign(leader, { state: 'current', leader: undefined })
  expect(await linesOf(registry)).toContain('navstar_mesos_stale_seconds{source="leader"} 1')
})
