/** Tests which nodes report a problem. */

import { expect, it } from 'vitest'
import { SkewDetector } from '../../src/monitor/clock-skew.ts'
import { StatusPublisher } from '../../src/monitor/node-summary.ts'
import { StatusReporter } from '../../src/monitor/status-reporter.ts'
import { testContext } from '../context.ts'
import { Scene } from './scene.ts'

it('omits a problem of VIPs while 16 live peers report it', async () => {
  const ctx = testContext()
  ctx.health.watch('VIPS_NOT_SERVED', () => 'conflict')
  const scene = new Scene(17, ctx.clock)
  const problems = [{ code: 'VIPS_NOT_SERVED', part: 'vips', message: 'conflict', sinceMs: 0 }]
  for (let host = 2; host <= 17; host++) scene.publishSummary(host, { problems })
  const summary = new StatusPublisher()
  const reporter = new StatusReporter(ctx, {
    inventory: scene.monitor.inventory,
    summary,
    skew: new SkewDetector(scene.monitor.peers.rpc, ctx.clock, ctx.random),
    facts: () => ({}),
  })
  await reporter.publish()
  expect(summary.published.problems).toEqual([])
  scene.turn(17, 'dead')
  await reporter.publish()
  expect(summary.published.problems).toMatchObject([{ part: 'vips', message: 'conflict' }])

  // The cause of a refused configuration may quote a secret, and a start is no news.
  ctx.health.watch('CONFIG_REFUSED', () => 'password')
  ctx.health.watch('SERVICES_LOADING', () => 'loading')
  await reporter.publish()
  expect(summary.published.problems.map(({ message }) => message)).toEqual([
    'conflict',
    'The last good configuration is used',
  ])
})
