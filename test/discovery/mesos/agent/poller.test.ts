import { describe, expect, test } from 'vitest'
import { NavstarError } from '../../../../src/base/errors.ts'
import { sumMetric } from '../../../metrics.ts'
import { stateOf, statusMessage, taskMessage } from '../fixtures.ts'
import { setUp, unreachable } from '../polled-agent.ts'

const web = taskMessage()
const api = taskMessage({ task_id: { value: 'api.1' } })

describe('polling', () => {
  test('repeats at the interval with 10 % jitter', async () => {
    const { agent, start } = setUp()
    const stop = start()
    await agent.clock.advance(59_000)
    expect(agent.waitsMs.length).toBeGreaterThan(220)
    expect(Math.min(...agent.waitsMs)).toBeGreaterThanOrEqual(225)
    expect(Math.max(...agent.waitsMs)).toBeLessThanOrEqual(275)
    expect(new Set(agent.waitsMs).size).toBeGreaterThan(100)
    await stop()
    expect(agent.clock.sleeperCount).toBe(0)
  })

  test('slows down after a minute without changes, until the next change', async () => {
    const { agent, start } = setUp()
    start()
    const waitsOf = async (durationMs: number) => {
      const before = agent.waitsMs.length
      await agent.clock.advance(durationMs)
      return agent.waitsMs.slice(before)
    }
    await waitsOf(70_000)
    const quiet = await waitsOf(30_000)
    expect(Math.min(...quiet)).toBeGreaterThanOrEqual(900)
    expect(Math.max(...quiet)).toBeLessThanOrEqual(1_100)
    agent.state = stateOf(web)
    await waitsOf(1_100)
    expect(Math.max(...(await waitsOf(50_000)))).toBeLessThanOrEqual(275)
  })

  test.for([
    {
      name: 'a second where it fails at once, as while the agent starts',
      answerMs: 0,
      mostMs: 1_000,
    },
    { name: 'a minute where nobody answers', answerMs: 10_000, mostMs: 60_000 },
  ])('backs off up to $name, and resets after a success', async ({ answerMs, mostMs }) => {
    const { agent, poller, start } = setUp()
    Object.assign(agent, { state: unreachable(), answerMs })
    start()
    await agent.clock.advance(900_000)
    const waitsMs = agent.waitsMs.map((waitMs) => waitMs - 2 * answerMs) // Each poll makes two calls.
    const ceilings = waitsMs.map((_, index) => Math.min(mostMs, 250 * 2 ** (index + 1)))
    waitsMs.forEach((waitMs, index) => {
      expect(waitMs).toBeLessThanOrEqual(ceilings[index] ?? 0)
      expect(waitMs).toBeGreaterThanOrEqual((ceilings[index] ?? 0) / 2)
    })
    expect(Math.max(...waitsMs)).toBeGreaterThan(mostMs / 2)
    Object.assign(agent, { state: stateOf(), answerMs: 0 })
    await agent.clock.advance(mostMs + 1_000)
    expect(agent.waitsMs.at(-1)).toBeLessThanOrEqual(275)
    expect(poller.status).toEqual({ state: 'current' })
  })
})

describe('the table of tasks', () => {
  test('is complete after the first success, and the status reports since when it is stale', async () => {
    const { agent, poller, poll } = setUp()
    const startMs = agent.clock.wallMs()
    agent.state = unreachable()
    await poll()
    expect(poller.tasks.snapshot.isComplete).toBe(false)
    expect(poller).toMatchObject({ hasResponded: false, status: { sinceWallMs: startMs } })
    agent.state = stateOf()
    await poll()
    expect(poller.tasks.snapshot.isComplete).toBe(true)
    expect(poller).toMatchObject({ hasResponded: true, status: { state: 'current' } })
    agent.state = unreachable()
    for (let failure = 0; failure < 2; failure++) {
      await agent.clock.advance(1000)
      await poll()
      expect(poller.status).toMatchObject({ sinceWallMs: startMs + 1000 })
    }
  })

  test.for([
    { name: 'the agent is gone', state: unreachable() },
    { name: 'the agent recovers', state: unreachable('MESOS_UNAVAILABLE') },
    { name: 'the answer is no JSON', state: '<html>' },
    { name: 'the answer has no tasks message', state: '{"type":"GET_STATE","get_state":{}}' },
  ])('keeps the last known tasks when $name', async ({ state }) => {
    const { agent, poller, poll } = setUp()
    agent.state = stateOf(web, api)
    await poll()
    const before = poller.tasks.snapshot
    agent.state = state
    await poll()
    expect(poller.tasks.snapshot).toBe(before)
    expect(poller.status.state).toBe('stale')
  })

  test('does not change for an identical response, which is not parsed, or an equivalent one', async () => {
    const { agent, poller, registry, poll } = setUp()
    agent.state = stateOf(web, api)
    await poll()
    const before = poller.tasks.snapshot
    await poll()
    agent.state = unreachable()
    await poll()
    agent.state = stateOf(web, api)
    await poll()
    expect(poller.status).toEqual({ state: 'current' })
    const polls = (result: string) => sumMetric(registry, 'navstar_mesos_polls_total', { result })
    expect([await polls('changed'), await polls('unchanged')]).toEqual([1, 2])
    agent.state = stateOf(api, { ...web, status_update_uuid: 'AAAA' })
    await poll()
    expect(poller.tasks.snapshot).toBe(before)
  })

  test.for([
    { name: 'state', fields: { state: 'TASK_KILLING' } },
    { name: 'health', fields: { statuses: [statusMessage({ healthy: false })] } },
    { name: 'address', fields: { statuses: [statusMessage({}, ['9.0.0.6'])] } },
    { name: 'name', fields: { discovery: { name: 'other' } } },
    { name: 'runtime', fields: { container: { type: 'DOCKER' } } },
    {
      name: 'ports',
      fields: { discovery: { ports: { ports: [{ number: 1, protocol: 'tcp' }] } } },
    },
  ])('updates one row in one revision when $name changes', async ({ fields }) => {
    const { agent, poller, poll } = setUp()
    agent.state = stateOf(web, api)
    await poll()
    const { revision, rows } = poller.tasks.snapshot
    const changed: string[] = []
    poller.tasks.onChange(({ keys }) => changed.push(...keys))
    agent.state = stateOf({ ...web, ...fields }, api)
    await poll()
    expect(changed).toEqual(['f-0001/web.1'])
    expect(poller.tasks.snapshot.revision).toBe(revision + 1)
    const [untouched] = [...rows.values()].filter((task) => task.id === 'api.1')
    expect([...poller.tasks.snapshot.rows.values()]).toContain(untouched)
  })
})

describe('the agent’s address', () => {
  test('is updated when the agent restarts on another address between two polls', async () => {
    const { agent, poller, poll } = setUp({})
    agent.state = stateOf(web)
    await poll()
    agent.hostname = '10.0.0.2'
    await agent.clock.advance(5000)
    await poll()
    expect(poller.agentIp()).toBe('10.0.0.2')
    expect([...poller.tasks.snapshot.rows.values()]).toMatchObject([{ nodeIp: '10.0.0.2' }])
  })

  test('is requested once, and again after a failure', async () => {
    const { agent, poller, poll } = setUp({})
    agent.state = stateOf(web)
    expect(poller.agentIp()).toBeUndefined()
    await poll()
    await poll()
    expect(agent.calls).toEqual(['GET_AGENT', 'GET_STATE', 'GET_STATE'])
    expect(poller.agentIp()).toBe('10.0.0.1')
    agent.state = unreachable()
    await poll()
    // The agent restarted with the same state on another address.
    agent.state = stateOf(web)
    agent.hostname = '10.0.0.2'
    await poll()
    const rows = [...poller.tasks.snapshot.rows.values()]
    expect(rows).toMatchObject([{ nodeIp: '10.0.0.2' }])
    // A host name gives no address, so the tasks get the node's.
    agent.state = unreachable()
    await poll()
    agent.state = stateOf(web, api)
    agent.hostname = 'agent.invalid'
    await poll()
    expect(poller.agentIp()).toBeUndefined()
    expect(poller.tasks.snapshot.rows.size).toBe(2)
  })
})

describe('the agent’s id', () => {
  test('is requested until the agent has registered, and again after a failure', async () => {
    const { agent, poller, poll } = setUp()
    agent.agentId = undefined
    await poll()
    await poll()
    agent.agentId = 'a-S1'
    await poll()
    await poll()
    const asked = agent.calls.filter((call) => call === 'GET_AGENT')
    expect(asked).toHaveLength(3)
    expect(poller.records.snapshot).toMatchObject({ revision: 1, isComplete: true })
    agent.state = unreachable()
    await poll()
    agent.state = stateOf()
    agent.agentId = 'a-S2'
    await poll()
    expect([...poller.records.snapshot.rows.values()].map(({ value }) => String(value))).toEqual([
      'a-S2',
    ])
  })

  test('is requested every second until the agent has registered, whatever the interval', async () => {
    const { agent, poller, start } = setUp({ pollIntervalMs: 60_000 })
    agent.agentId = undefined
    start()
    await agent.clock.advance(5_000)
    agent.agentId = 'a-S1'
    await agent.clock.advance(1_100)
    expect(poller.records.snapshot.rows.size).toBe(1)
    const polls = agent.askedAtMs.length
    await agent.clock.advance(50_000)
    expect(agent.askedAtMs).toHaveLength(polls)
  })

  test('is optional if the address is configured, as agents before Mesos 1.4 do not report it', async () => {
    const { agent, poller, poll } = setUp()
    const { call } = agent
    agent.call = async (type) => {
      if (type === 'GET_AGENT') throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt: type })
      return await call.call(agent, type)
    }
    agent.state = stateOf(web)
    await poll()
    expect(poller.tasks.snapshot.rows.size).toBe(1)
    expect(poller.records.snapshot.isComplete).toBe(false)
  })
})

describe('an invalid object', () => {
  test('is logged once per identity, counted, and shown in the status', async () => {
    const { agent, poller, registry, lines, poll } = setUp()
    const bad = taskMessage({ task_id: { value: 'bad.1' }, state: 7 })
    agent.state = stateOf(web, bad)
    await poll()
    agent.state = stateOf(web, bad, api)
    await poll()
    expect(lines).toMatchObject([
      {
        message: 'skipped invalid object in mesos agent state',
        fields: { owner: 'f-0001/bad.1', error: { code: 'TASK_INVALID' } },
      },
      { message: 'task source changed state' },
    ])
    expect(poller.skipped).toHaveLength(1)
    expect(poller.tasks.snapshot.rows.size).toBe(2)
    const reason = 'task_malformed'
    const skippedNow = () => sumMetric(registry, 'navstar_mesos_invalid_objects', { reason })
    expect(await skippedNow()).toBe(1)
    expect(await sumMetric(registry, 'navstar_mesos_invalid_objects_total', { reason })).toBe(1)
    expect(await sumMetric(registry, 'navstar_mesos_tasks', { phase: 'running' })).toBe(2)
    agent.state = stateOf(web)
    await poll()
    expect(poller.skipped).toEqual([])
    expect(await skippedNow()).toBe(0)
  })

  test('failures are logged once per cause and counted each time', async () => {
    const { agent, registry, lines, poll } = setUp()
    agent.state = unreachable()
    for (let index = 0; index < 3; index++) await poll()
    agent.state = unreachable('MESOS_UNAVAILABLE')
    await poll()
    agent.state = stateOf()
    await poll()
    expect(lines.map(({ message }) => message)).toEqual([
      'failed to read task source, keeping last known tasks',
      'failed to read task source, keeping last known tasks',
      'task source changed state',
    ])
    const code = 'MESOS_UNREACHABLE'
    expect(await sumMetric(registry, 'navstar_mesos_errors_total', { code })).toBe(3)
    expect(await sumMetric(registry, 'navstar_mesos_polls_total', { result: 'failed' })).toBe(4)
  })
})
