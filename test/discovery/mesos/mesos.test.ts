import { Registry } from 'prom-client'
import { describe, expect, onTestFinished, test } from 'vitest'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { Scope } from '../../../src/base/scope.ts'
import { MESOS_DEFAULTS, parseMasters } from '../../../src/discovery/config.ts'
import { watchAgent, watchLeader } from '../../../src/discovery/mesos/mesos.ts'
import { discoveryMetrics } from '../../../src/discovery/metrics.ts'
import { sumMetric } from '../../metrics.ts'
import { tickClock } from '../../tick-clock.ts'
import { AGENT_IP } from './fixtures.ts'
import { HOST, openMesos } from './simulated-mesos.ts'

const createContext = (scope: Scope, registry = new Registry()) =>
  withHealth({ clock: tickClock, random: systemRandom, log: silentLog, registry, scope })

describe('startMesos', () => {
  test('tracks a task from launch to termination, and stops with its scope', async () => {
    const errors: unknown[] = []
    const scope = new Scope((error) => errors.push(error))
    const { mesos, agentUrl } = await openMesos()
    const node = watchAgent(createContext(scope), {
      ...MESOS_DEFAULTS,
      agentUrl,
      agentIp: AGENT_IP,
      pollIntervalMs: 5,
    })
    const rows = () => [...node.tasks.snapshot.rows.values()]
    await expect.poll(() => node.tasks.snapshot.isComplete).toBe(true)

    const { taskId } = await mesos.launch(HOST, {
      name: 'web',
      network: 'bridge',
      addresses: ['172.17.0.2'],
      ports: [{ port: 80, hostPort: 31000, vips: ['/web:80'] }],
      hasHealthCheck: true,
    })
    await expect.poll(rows).toMatchObject([
      {
        name: 'web',
        namespace: 'marathon',
        runtime: 'mesos',
        phase: 'running',
        health: 'unchecked',
        nodeIp: HOST,
        addresses: ['172.17.0.2'],
        ports: [{ protocol: 'tcp', port: 80, hostPort: 31000, vips: ['/web:80'] }],
      },
    ])
    await mesos.report(taskId, { state: 'TASK_RUNNING', isHealthy: true })
    await expect.poll(rows).toMatchObject([{ health: 'healthy' }])
    await mesos.report(taskId, { state: 'TASK_RUNNING', isHealthy: false })
    await expect.poll(rows).toMatchObject([{ health: 'unhealthy' }])
    await mesos.report(taskId, { state: 'TASK_KILLING' })
    await expect.poll(rows).toMatchObject([{ phase: 'killing', addresses: ['172.17.0.2'] }])
    await mesos.kill(taskId)
    await expect.poll(rows).toEqual([])
    expect(node.status).toEqual({ state: 'current' })

    await scope.close()
    expect(errors).toEqual([])
  })

  test('detects task changes and the agent’s exit without polling if the work directory is watched', async () => {
    const scope = new Scope(() => undefined)
    onTestFinished(() => scope.close())
    const { mesos, agentUrl } = await openMesos()
    const node = watchAgent(createContext(scope), {
      ...MESOS_DEFAULTS,
      agentUrl,
      pollIntervalMs: 600_000,
    })
    const rows = () => [...node.tasks.snapshot.rows.values()]
    await expect.poll(() => node.tasks.snapshot.isComplete).toBe(true)
    const { taskId } = await mesos.launch(HOST, { name: 'web', hasHealthCheck: true })
    await expect.poll(rows).toMatchObject([{ phase: 'running' }])
    await mesos.report(taskId, { state: 'TASK_RUNNING', isHealthy: false })
    await expect.poll(rows).toMatchObject([{ health: 'unhealthy' }])
    await mesos.power(HOST, 'off')
    await expect.poll(() => node.status).toMatchObject({ error: { code: 'MESOS_UNREACHABLE' } })
  })
})

test('reports an empty, complete table at once on a node without an agent', () => {
  const node = watchAgent(createContext(new Scope(() => undefined)), {
    ...MESOS_DEFAULTS,
    agentUrl: undefined,
  })
  expect(node.tasks.snapshot).toMatchObject({ isComplete: true })
  expect(node.tasks.snapshot.rows.size).toBe(0)
  expect(node.agentIp()).toBeUndefined()
  expect(node.status).toEqual({ state: 'absent' })
})

describe('watchLeader', () => {
  test('detects the leader, reports its agent events, and stops with its scope', async () => {
    const errors: unknown[] = []
    const scope = new Scope((error) => errors.push(error))
    const { mesos, agentUrl, masterUrl } = await openMesos()

    // Two nodes poll the same agent. One relies on hints, and the other receives none.
    const nodeThatPolls = (pollIntervalMs: number) => {
      const options = { ...MESOS_DEFAULTS, agentUrl, pollIntervalMs, workDirectory: undefined }
      return watchAgent(createContext(scope), options)
    }
    const [hinted, deaf] = [nodeThatPolls(600_000), nodeThatPolls(20)]
    await expect.poll(() => hinted.tasks.snapshot.isComplete).toBe(true)
    const registry = new Registry()
    const options = { ...MESOS_DEFAULTS, masters: parseMasters(masterUrl) }
    const masters =
      watchLeader(createContext(scope, registry), options, ({ agentId }) => {
        expect(agentId).toMatch(/-S0$/)
        hinted.pollSoon()
      }) ?? expect.unreachable()
    discoveryMetrics(registry, {
      masters,
      sources: [],
      clock: tickClock,
    })
    await expect
      .poll(() => masters.status())
      .toMatchObject({ leader: { state: 'current' }, stream: { state: 'current' } })
    await mesos.launch(HOST, { name: 'web' })
    for (const { tasks } of [hinted, deaf]) {
      const rows = () => [...tasks.snapshot.rows.values()]
      await expect.poll(rows).toMatchObject([{ name: 'web', phase: 'running' }])
    }

    await mesos.endMaster(HOST)
    await expect.poll(() => masters.status().stream.staleSinceWallMs).toBeDefined()
    const stale = await registry.getSingleMetricAsString('navstar_mesos_stale_seconds')
    expect(stale).toMatch(/\{source="stream"\} 0\.\d+$/m)
    expect(await sumMetric(registry, 'navstar_mesos_leader_changes_total')).toBe(1)
    expect(await sumMetric(registry, 'navstar_mesos_master_silence_seconds')).toBeLessThan(20)
    await scope.close()
    expect(errors).toEqual([])
  })
})
