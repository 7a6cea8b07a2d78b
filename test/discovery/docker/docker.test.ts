/** Tests how the task source follows an engine that loses events, fails or stops. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { watchDocker } from '../../../src/discovery/docker/docker.ts'
import type { ContainerTask } from '../../../src/discovery/docker/engine.ts'
import { identifyContainerProcess } from '../../../src/discovery/docker/processes.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { FakeEngine, runningContainer } from './fake-engine.ts'

function open(savedTasks: readonly ContainerTask[] = []) {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const socketPath = join(ctx.stateDirectory, 'docker.sock')
  const source = watchDocker(ctx, socketPath, { savedTasks })
  const tasks = () => [...source.tasks.snapshot.rows.values()]
  const phases = () => tasks().map(({ name, phase }) => `${name} ${phase}`)
  /** Polls while virtual time passes. */
  const eventually = <T>(read: () => T) =>
    expect.poll(async () => {
      await clock.advance(2000)
      return read()
    })
  return { source, socketPath, tasks, phases, eventually }
}

test('finds changes for which no event arrives', async () => {
  const { socketPath, phases, eventually } = open()
  const engine = await new FakeEngine().listen(socketPath)
  engine.containers = [runningContainer('a')]
  await eventually(phases).toEqual(['a running'])
  engine.containers = [runningContainer('b')]
  await eventually(phases).toEqual(['b running'])
})

test.for(['die', 'died'])('drains a container from its stop signal until %s', async (action) => {
  const { socketPath, phases, eventually } = open()
  const [engine, web] = [await new FakeEngine().listen(socketPath), runningContainer('web')]
  engine.containers = [web]
  await eventually(phases).toEqual(['web running'])
  engine.emit('kill', web, { signal: '15' })
  await expect.poll(phases).toEqual(['web killing'])
  engine.containers = []
  engine.emit(action, web)
  await expect.poll(phases).toEqual([])
})

test('reports a labelled container that exits before it can be inspected', async () => {
  const { source, socketPath, eventually } = open()
  const engine = await new FakeEngine().listen(socketPath)
  await eventually(() => source.status.state).toBe('current')
  engine.emit('die', runningContainer('a', { Config: {} }), { name: 'plain', exitCode: '1' })
  engine.emit('die', runningContainer('b'), { name: 'traefik', exitCode: '2' })
  await expect
    .poll(() => source.exits)
    .toMatchObject([{ key: 'docker/traefik.b00000000000', code: 2 }])
})

test('reports the exit of a task although an inspection has overtaken the event', async () => {
  const { source, socketPath, phases, eventually } = open()
  const engine = await new FakeEngine().listen(socketPath)
  const Networks = { overlay: { IPAddress: '9.0.0.2' } }
  const db = runningContainer('db', { Config: {}, NetworkSettings: { Networks } })
  engine.networks.push({ Id: 'overlay', Name: 'overlay', Driver: 'navstar-cni' })
  engine.containers = [db]
  await eventually(phases).toEqual(['db running'])
  engine.containers = []
  engine.emit('kill', db, { signal: '9' })
  await expect.poll(phases).toEqual([])
  engine.emit('die', db, { name: 'db', exitCode: '137' })
  await expect
    .poll(() => source.exits)
    .toMatchObject([{ key: 'docker/db.db0000000000', code: 137 }])
})

test('a container that has restarted unnoticed stops draining', async () => {
  const { socketPath, phases, eventually } = open()
  const [engine, web] = [await new FakeEngine().listen(socketPath), runningContainer('web')]
  engine.containers = [web]
  await eventually(phases).toEqual(['web running'])
  engine.emit('kill', web, { signal: '15' })
  await eventually(phases).toEqual(['web killing'])
  engine.containers = [{ ...web, State: { Status: 'running', StartedAt: 'later' } }]
  await eventually(phases).toEqual(['web running'])
})

test('takes the address of a container from the one whose network it shares', async () => {
  const { socketPath, tasks, eventually } = open()
  const engine = await new FakeEngine().listen(socketPath)
  engine.containers = [
    runningContainer('app', { HostConfig: { NetworkMode: 'container:vpn' }, NetworkSettings: {} }),
    runningContainer('vpn', { Config: {} }),
  ]
  await eventually(tasks).toMatchObject([
    { name: 'app', ports: [{ localAddresses: ['172.17.0.2'] }] },
  ])
})

test('reports a container that cannot be inspected, and serves the others', async () => {
  const { source, socketPath, phases, eventually } = open()
  const engine = new FakeEngine()
  engine.containers = [runningContainer('a'), runningContainer('b')]
  engine.broken.add(runningContainer('a').Id)
  await engine.listen(socketPath)
  await eventually(() => [phases(), source.status.state]).toEqual([['b running'], 'stale'])
  engine.broken.clear()
  await eventually(() => [phases().length, source.status.state]).toEqual([2, 'current'])
})

test('a container whose inspection hangs still drains, and delays no other container', async () => {
  const { socketPath, tasks, eventually } = open()
  const engine = await new FakeEngine().listen(socketPath)
  const [stuck, other] = [runningContainer('stuck'), runningContainer('other')]
  const health = () =>
    tasks()
      .map(({ name, health }) => `${name} ${health}`)
      .sort()
  engine.containers = [stuck]
  await eventually(health).toEqual(['stuck healthy'])
  engine.hanging.add(stuck.Id)
  engine.containers = [stuck, other]
  engine.emit('pause', stuck)
  engine.emit('start', other)
  await expect.poll(health).toEqual(['other healthy', 'stuck unhealthy'])
})

test('keeps the saved task of a running container that cannot be inspected', async () => {
  const first = open()
  const engine = await new FakeEngine().listen(first.socketPath)
  engine.containers = [runningContainer('a')]
  await first.eventually(first.tasks).toHaveLength(1)
  const { socketPath, phases, eventually } = open(first.tasks())
  const next = new FakeEngine()
  next.containers = [runningContainer('a'), runningContainer('b')]
  next.broken.add(runningContainer('a').Id)
  await next.listen(socketPath)
  await eventually(() => phases().sort()).toEqual(['a running', 'b running'])
})

test('while the engine is down, keeps each task until its process has ended', async () => {
  const child = spawn('sleep', ['600'])
  onTestFinished(() => void child.kill())
  const pid = child.pid ?? 0
  expect(identifyContainerProcess('f'.repeat(64), pid)).toBeUndefined()
  const process = identifyContainerProcess('/', pid) ?? expect.unreachable()
  const first = open()
  const engine = await new FakeEngine().listen(first.socketPath)
  engine.containers = [runningContainer('known'), runningContainer('unknown')]
  await first.eventually(first.tasks).toHaveLength(2)

  const saved = first.tasks().map((task) => (task.name === 'known' ? { ...task, process } : task))
  const { source, phases, eventually } = open(saved)
  await eventually(() => source.status.state).toBe('stale')
  expect(phases()).toEqual(['known running', 'unknown running'])
  child.kill()
  await once(child, 'exit')
  await eventually(phases).toEqual(['unknown running'])
})
