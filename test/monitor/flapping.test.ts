import { expect, it } from 'vitest'
import type { BackendRecord } from '../../src/model/backend.ts'
import { buildOverview } from '../../src/monitor/monitor.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { Scene } from './scene.ts'

it('shows a backend that fails again at once as one failure, and a later failure as another', async () => {
  const clock = new VirtualClock()
  const scene = new Scene(3, clock)
  const backend = scene.launch('web', [2])[0] as BackendRecord
  scene.begin()
  for (const pauseMs of [0, 1000, 1000, 60_000]) {
    scene.withdrawFailure(backend, 3)
    clock.leap(pauseMs)
    scene.reportFailure(backend, [3])
  }
  const { events } = await buildOverview(scene.monitor)
  expect(events.map(({ isWarning }) => isWarning)).toEqual([true, false, true])
})
