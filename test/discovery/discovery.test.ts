import { mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { replaceFile } from '../../src/base/files.ts'
import { LostState } from '../../src/base/lost-state.ts'
import { composeConfig, toDiscoveryOptions } from '../../src/config/config.ts'
import type { DiscoveryOptions } from '../../src/discovery/config.ts'
import { type LossInputs, startDiscovery } from '../../src/discovery/discovery.ts'
import type { TaskSourceName } from '../../src/model/task.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../context.ts'
import { FakeEngine, runningContainer } from './docker/fake-engine.ts'
import { HOST, openMesos } from './mesos/simulated-mesos.ts'

const DOWN = 'http://127.0.0.1:1'
const fileOf = (name: string) => `services: [{ name: ${name}, port: 80, backends: [10.0.0.5:80] }]`

/** Starts discovery with all of its files in one directory. */
async function start(
  directory: string,
  mesos = 'none',
  loss?: LossInputs,
  overrides: Partial<DiscoveryOptions> = {},
) {
  const clock = new VirtualClock()
  const ctx = { ...testContext(clock), stateDirectory: directory }
  const flags = {
    mesos,
    nomad: 'none',
    ip: HOST,
    'state-directory': directory,
    'docker-host': join(directory, 'docker.sock'),
    'services-file': join(directory, 'etc/services.yaml'),
  }
  const node = await startDiscovery(
    ctx,
    { ...toDiscoveryOptions(composeConfig({ flags, environment: {} })), ...overrides },
    loss,
  )
  const soon = <T>(look: () => T) => expect.poll(() => clock.advance(200).then(look))
  const names = () => {
    const { rows, isComplete } = node.tasks.snapshot
    return isComplete ? [...rows.values()].map(({ name }) => name).sort() : 'incomplete'
  }
  return { ...node, soon, names, file: flags['services-file'], stop: () => ctx.scope.close() }
}

test('tracks the services file, and keeps the last valid version after an error and a restart', async () => {
  const directory = testDirectory()
  const first = await start(directory)
  await first.soon(first.names).toEqual([])
  expect([first.docker.status.state, first.services.status.state]).toEqual(['absent', 'absent'])
  await mkdir(join(directory, 'etc'))
  for (const name of ['web', 'db']) {
    await replaceFile(first.file, fileOf(name))
    await first.soon(first.names).toEqual([name])
  }
  await writeFile(first.file, '\nservices: 5')
  const stale = { error: { message: expect.stringContaining(`${first.file}:2: `) } }
  await first.soon(() => first.services.status).toMatchObject(stale)
  expect(first.names()).toEqual(['db'])
  await first.stop()

  const second = await start(directory)
  await second.soon(second.names).not.toBe('incomplete')
  expect([second.names(), second.services.status]).toMatchObject([['db'], stale])
  await rm(second.file)
  await second.soon(second.names).toEqual([])
})

test('an agent that is down at the start keeps its tasks, unless the host rebooted', async () => {
  const directory = testDirectory()
  const { mesos, agentUrl } = await openMesos()
  await mesos.launch(HOST, { name: 'web' })
  for (const url of [agentUrl, DOWN]) {
    const node = await start(directory, url)
    await node.soon(node.names).toEqual(['web'])
    await node.stop()
  }
  const path = join(directory, 'mesos-tasks.json')
  await writeFile(path, (await readFile(path, 'utf8')).replace('"boot":"', '$&other'))
  const rebooted = await start(directory, DOWN)
  await rebooted.soon(rebooted.names).toEqual([])
})

test('leaves the tasks incomplete if a configured agent has never responded', async () => {
  const node = await start(testDirectory(), DOWN)
  await node.soon(() => node.services.tasks.snapshot.isComplete).toBe(true)
  await node.soon(() => node.mesos.status.state).toBe('stale')
  expect(node.names()).toBe('incomplete')
})

/** Starts discovery without state files, on a host whose kernel has VIPs. */
async function startAfterLoss(directory: string, { mesos = 'none', isStandalone = false } = {}) {
  const lostState = new LostState()
  const peers: { published?: ReadonlySet<TaskSourceName> } = {}
  const { nodeIp } = toDiscoveryOptions(composeConfig({ flags: { ip: HOST }, environment: {} }))
  const loss = { lostState, listPublishedSources: () => peers.published }
  const node = await start(directory, mesos, loss, { nodeIp: { ...nodeIp, isStandalone } })
  await node.soon(() => node.sources.every(({ status }) => status.state !== 'searching')).toBe(true)
  return { ...node, lostState, peers }
}

test('lost tasks stay unknown, also across a restart, until their source responds', async () => {
  const directory = testDirectory()
  await (await startAfterLoss(directory)).stop()
  const node = await startAfterLoss(directory)
  node.peers.published = new Set(['docker'])
  expect([node.names(), node.lostState.list()]).toEqual(['incomplete', ['the tasks of docker']])
  await new FakeEngine().listen(join(directory, 'docker.sock'))
  await node.soon(node.names).toEqual([])
})

test('a silent source counts as empty once the peers list no task of it', async () => {
  const directory = testDirectory()
  const node = await startAfterLoss(directory)
  expect(node.names()).toBe('incomplete')
  node.peers.published = new Set(['mesos'])
  await node.soon(node.names).toEqual([])
  await node.stop()
  expect((await startAfterLoss(directory)).lostState.list()).toEqual([])
})

test('an operator can declare that the tasks of all unreadable sources are gone', async () => {
  const directory = testDirectory()
  await mkdir(join(directory, 'etc'))
  await writeFile(join(directory, 'etc/services.yaml'), 'services: 5')
  const node = await startAfterLoss(directory, { mesos: DOWN })
  const subjects = ['mesos', 'docker', 'services'].map((name) => `the tasks of ${name}`)
  expect(node.lostState.release('confirmed')).toEqual(subjects)
  await node.soon(node.names).toEqual([])
})

test('a standalone host waits for an absent source only until another one has tasks', async () => {
  const directory = testDirectory()
  await mkdir(join(directory, 'etc'))
  const node = await startAfterLoss(directory, { isStandalone: true })
  expect(node.names()).toBe('incomplete')
  await replaceFile(node.file, fileOf('web'))
  await node.soon(node.names).toEqual(['web'])
  await replaceFile(node.file, 'services: []')
  await node.soon(node.names).toEqual([])
})

/** Starts discovery on a host with one container, and waits until every source has responded. */
async function startWithContainer(directory: string, overrides: Partial<DiscoveryOptions>) {
  const engine = await new FakeEngine().listen(join(directory, 'docker.sock'))
  const Labels = { VIP_0: '/web:80', 'traefik.password': 'swordfish', 'prometheus.io/port': '80' }
  engine.containers = [runningContainer('web', { Config: { Labels } })]
  const node = await start(directory, 'none', undefined, overrides)
  await node.soon(() => node.docker.tasks.snapshot.rows.size).toBe(1)
  await node.soon(() => node.sources.every(({ tasks }) => tasks.snapshot.isComplete)).toBe(true)
  return node
}

test('leaves the tasks incomplete while the node has no address', async () => {
  const flags = { mesos: 'none', 'gossip-listen': '203.0.113.77:0' }
  const { mesos, nodeIp } = toDiscoveryOptions(composeConfig({ flags, environment: {} }))
  const unbound = { mesos, nodeIp: { ...nodeIp, configured: undefined, isStandalone: false } }
  expect((await startWithContainer(testDirectory(), unbound)).names()).toBe('incomplete')
})

test('neither passes on nor saves a label that the operator has not listed', async () => {
  const directory = testDirectory()
  const node = await startWithContainer(directory, { labelPrefixes: ['prometheus.'] })
  expect([...node.tasks.snapshot.rows.values()].map(({ labels }) => labels)).toEqual([
    { 'prometheus.io/port': '80' },
  ])
  await node.stop()
  expect(await readFile(join(directory, 'docker-tasks.json'), 'utf8')).not.toContain('swordfish')
})
