import { appendFileSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import { silentLog } from '../../../../src/base/log.ts'
import { MESOS_DEFAULTS } from '../../../../src/discovery/config.ts'
import { WorkDirWatcher } from '../../../../src/discovery/mesos/agent/work-dir.ts'
import { VirtualClock } from '../../../../testbed/fakes/clock.ts'
import { AGENT_IP } from '../fixtures.ts'
import { setUp as setUpPoller, unreachable } from '../polled-agent.ts'

const SANDBOXES = 'slaves/S1/frameworks'
const RUN = `meta/${SANDBOXES}/F/executors/web/runs/c1`
const CONTENTS = { agentId: 'S1', executors: [{ frameworkId: 'F', executorId: 'web' }] }
const { signal } = new AbortController()

/** Creates the work directory of an agent with one running and one terminated task. */
function setUp(workDirectory?: string) {
  const top = mkdtempSync(join(tmpdir(), 'navstar-agent-'))
  const write = (path: string) => {
    mkdirSync(dirname(join(top, path)), { recursive: true })
    appendFileSync(join(top, path), '.')
  }
  write(`${RUN}/tasks/web/task.updates`)
  for (const executor of ['web', 'old'])
    write(`${SANDBOXES}/F/executors/${executor}/runs/c1/stdout`)
  const seen = { writes: 0, calls: 0, lines: 0 }
  const call = async () => {
    seen.calls++
    throw unreachable()
  }
  const clock = new VirtualClock()
  const watch = new WorkDirWatcher(
    { clock, log: { ...silentLog, info: () => void seen.lines++ } },
    { ...MESOS_DEFAULTS, workDirectory: workDirectory ?? top },
    { call, onWrite: () => seen.writes++ },
  )
  onTestFinished(() => {
    watch.close()
    rmSync(top, { recursive: true })
  })
  /** Performs an action and waits until the watch reports it. */
  const hear = async (act: () => void) => {
    await watch.update(CONTENTS, signal)
    seen.writes = 0
    act()
    await expect.poll(() => seen.writes).toBeGreaterThan(0)
  }
  return { top, write, watch, seen, clock, hear }
}

describe('a watch of the work directory', () => {
  test.for([
    ['a status update', `${RUN}/tasks/web/task.updates`],
    ['a further task of an executor', `${RUN}/tasks/second/task.info`],
    ['the end of an executor', `${RUN}/executor.sentinel`],
    ['a new framework', `${SANDBOXES}/G/executors/new/runs/c1/stdout`],
    ['a new executor', `${SANDBOXES}/F/executors/new/runs/c1/stdout`],
    ['an executor that runs again', `${SANDBOXES}/F/executors/old/runs/c2/stdout`],
    ['a start of the agent', 'meta/boot_id'],
  ] as const)('detects %s', async ([, path]) => {
    const { write, watch, hear } = setUp()
    await hear(() => write(path))
    expect(watch.isComplete).toBe(true)
  })

  test('detects status updates of a task that was launched later', async () => {
    const { write, hear } = setUp()
    await hear(() => write(`${RUN}/tasks/second/task.info`))
    await hear(() => write(`${RUN}/tasks/second/task.updates`))
  })

  test('watches a directory that was removed and recreated', async () => {
    const { top, write, watch, hear } = setUp()
    const old = `${SANDBOXES}/F/executors/old`
    await hear(() => {
      rmSync(join(top, old), { recursive: true })
      write(`${old}/runs/c2/stdout`)
    })
    await hear(() => write(`${old}/runs/c3/stdout`))
    expect(watch.isComplete).toBe(true)
  })

  test('ignores files that tasks write', async () => {
    const { write, seen, hear } = setUp()
    await hear(() => {
      write(`${SANDBOXES}/F/executors/web/runs/c1/stdout`)
      write(`${RUN}/tasks/web/task.updates`) // Events arrive in order.
    })
    expect(seen.writes).toBe(1)
  })

  test('requests a poll after adding a watch, but not while nothing changes', async () => {
    const { watch, seen } = setUp()
    await watch.update(CONTENTS, signal)
    expect(seen.writes).toBeGreaterThan(0)
    seen.writes = 0
    await watch.update({ ...CONTENTS }, signal)
    expect(seen.writes).toBe(0)
  })

  test.for([
    [
      'an executor without checkpoints',
      { ...CONTENTS, executors: [{ frameworkId: 'F', executorId: 'old' }] },
    ],
    ['the directory of another agent', { agentId: 'S2', executors: [] }],
    ['an agent that does not tell its executors', undefined],
  ] as const)('is not complete with %s', async ([, contents]) => {
    const { watch } = setUp()
    await watch.update(CONTENTS, signal)
    await watch.update(contents, signal)
    expect(watch.isComplete).toBe(false)
  })

  test('retries a denied GET_FLAGS once a minute, and logs the failure once', async () => {
    const { watch, seen, clock } = setUp('auto')
    for (let second = 0; second < 150; second += 10) {
      await watch.update(CONTENTS, signal)
      await clock.advance(10_000)
    }
    expect([watch.isComplete, seen.calls, seen.lines]).toEqual([false, 3, 1])
  })
})

test('an agent whose work directory shows every change is polled every 10 s', async () => {
  const { top, write } = setUp()
  const { agent, start } = setUpPoller({ agentIp: AGENT_IP, workDirectory: top })
  write(`meta/slaves/${agent.agentId}/slave.info`)
  const get_state = { get_tasks: {}, get_executors: {} }
  agent.state = JSON.stringify({ type: 'GET_STATE', get_state })
  start()
  const lastWaitsMs = async () => {
    await agent.clock.advance(30_000)
    return agent.waitsMs.slice(-2).map((waitMs) => Math.abs(waitMs - 10_000) <= 1000)
  }
  await expect.poll(lastWaitsMs).toEqual([true, true])
})
