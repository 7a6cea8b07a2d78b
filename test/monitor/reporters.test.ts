/** Tests which nodes report a problem, and what the overview says about nodes that cannot. */

import { expect, it } from 'vitest'
import { ClockSkewDetector } from '../../src/monitor/clock-skew.ts'
import { buildClusterOverview } from '../../src/monitor/monitor.ts'
import { NodeStatusPublisher } from '../../src/monitor/node-summary.ts'
import { StatusReporter } from '../../src/monitor/status-reporter.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { navstar, serveRoutes } from '../cli/run-navstar.ts'
import { testContext } from '../context.ts'
import { Scene } from './scene.ts'

it('names the hosts of the previous version, without calling the upgrade a fault', async () => {
  const clock = new VirtualClock()
  const scene = new Scene(3, clock)
  for (const host of [1, 2]) scene.publishSummary(host, { version: '2', reportsClients: true })
  scene.publishSummary(3, { version: '1' })
  scene.begin()
  const api = await serveRoutes({
    '/v1/navstar/cluster': () => buildClusterOverview(scene.monitor),
  })
  for (const command of ['status', 'check']) {
    const { status, stdout } = await navstar(command, '--cluster', api)
    expect(stdout).toMatch(/older navstar: 10\.0\.0\.3$/m)
    expect(stdout).not.toContain('all is well')
    expect(status).toBe(0)
  }
  scene.publishSummary(3, { version: '2', reportsClients: true })
  clock.leap(10_000)
  expect((await navstar('status', '--cluster', api)).stdout).toContain('all is well')
})

it('omits a problem of VIPs while 16 live peers report it', async () => {
  const ctx = testContext()
  ctx.health.watch('VIPS_NOT_SERVED', () => 'conflict')
  const scene = new Scene(17, ctx.clock)
  const problems = [{ code: 'VIPS_NOT_SERVED', part: 'vips', message: 'conflict', sinceMs: 0 }]
  for (let host = 2; host <= 17; host++) scene.publishSummary(host, { problems })
  const summary = new NodeStatusPublisher()
  const reporter = new StatusReporter(ctx, {
    inventory: scene.monitor.inventory,
    summary,
    skew: new ClockSkewDetector(scene.monitor.peers.rpc, ctx.clock, ctx.random),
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
