import { expect, test } from 'vitest'
import { FailureWatcher } from '../../src/monitor/health/client-failures.ts'
import { LostServices } from '../../src/monitor/health/lost-services.ts'
import type { FailureSources } from '../../src/monitor/inputs.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { ip, port } from '../l4lb/records.ts'
import { Scene } from './scene.ts'

test('a host on which each sample takes a second still reports its failing clients', async () => {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const { signal } = ctx.scope
  const destination = { address: ip('11.0.0.1'), port: port(80), protocol: 'tcp' } as const
  let count = 1
  const sources: FailureSources = {
    onActivity: (wake) => wake(),
    isCutOff: () => false,
    statistics: () => clock.sleep(1000, { signal }).then(() => new Map()),
    rejections: async () => [
      { ...destination, cause: 'no-backend', count },
      // A lasting failure elsewhere keeps the watcher awake.
      { ...destination, port: port(81), cause: 'no-backend', count: clock.nowMs() },
    ],
    watchFailedLookups: () => clock.sleep(3_600_000, { signal }).then(() => new Map()),
  }
  let failing: string[] = []
  const watcher = new FailureWatcher(ctx, {
    l4lb: new Scene(1, clock).monitor.l4lb,
    sources,
    lost: new LostServices(),
    onSample: (reports) => (failing = reports.map(({ service }) => service)),
  })
  ctx.scope.run((each) => watcher.run(each))
  await clock.advance(10_000)
  expect(failing).toEqual(['11.0.0.1:81'])
  count += 10
  await clock.advance(10_000)
  expect(failing).toContain('11.0.0.1:80')
})
