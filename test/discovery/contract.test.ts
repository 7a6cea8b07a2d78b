/** The behaviour that every task source has, tested through discovery as the daemon starts it. */
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { replaceFile } from '../../src/base/files.ts'
import { composeConfig, toDiscoveryOptions } from '../../src/config/config.ts'
import { startDiscovery } from '../../src/discovery/discovery.ts'
import { SOURCE_NAMES, type TaskSourceName } from '../../src/model/task.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../context.ts'
import { FakeEngine, runningContainer } from './docker/fake-engine.ts'
import { HOST, openMesos } from './mesos/simulated-mesos.ts'
import { allocationOf, startFakeNomad } from './nomad/fake-nomad.ts'

const LABELS = { 'traefik.enable': 'true', 'prometheus.io/scrape': 'true' }

/** A source that runs one task with the label `/web:80`, and with {@link LABELS}. */
interface Fixture {
  readonly flags: Readonly<Record<string, string>>
  readonly namespace: string
  endTask(): unknown
  makeUnreadable(): unknown
}

const FIXTURES: Record<TaskSourceName, (directory: string) => Promise<Fixture>> = {
  mesos: async () => {
    const { mesos, agentUrl } = await openMesos()
    const { taskId: id } = await mesos.launch(HOST, {
      name: 'web',
      labels: LABELS,
      ports: [{ port: 80, vips: ['/web:80'] }],
    })
    return {
      flags: { mesos: agentUrl },
      namespace: 'marathon',
      endTask: () => mesos.kill(id),
      makeUnreadable: () => mesos.power(HOST, 'off'),
    }
  },
  nomad: async () => {
    const Tags = ['VIP_0=/web:80', ...Object.entries(LABELS).map((pair) => pair.join('='))]
    const nomad = await startFakeNomad({ allocations: [allocationOf({ service: { Tags } })] })
    return {
      flags: { nomad: nomad.url, 'nomad-token': 'secret' },
      namespace: 'nomad',
      endTask: () => nomad.update({ allocations: [] }),
      makeUnreadable: nomad.stop,
    }
  },
  docker: async (directory) => {
    const path = join(directory, 'docker.sock')
    const engine = await new FakeEngine().listen(path)
    engine.containers = [
      runningContainer('web', { Config: { Labels: { VIP_0: '/web:80', ...LABELS } } }),
    ]
    return {
      flags: { 'docker-host': path },
      namespace: 'docker',
      endTask: () => engine.containers.pop(),
      makeUnreadable: () => engine.stop(),
    }
  },
  services: async (directory) => {
    const path = join(directory, 'services.yaml')
    const labels = 'labels: { traefik.enable: true, prometheus.io/scrape: true }'
    await replaceFile(
      path,
      `services: [{ name: web, port: 80, backends: [10.0.0.5:80], ${labels} }]`,
    )
    return {
      flags: { 'services-file': path },
      namespace: 'services',
      endTask: () => replaceFile(path, 'services: []'),
      makeUnreadable: () => replaceFile(path, 'services: 5'),
    }
  },
}

async function start(stateDirectory: string, { flags }: Fixture) {
  const clock = new VirtualClock()
  const ctx = { ...testContext(clock), stateDirectory }
  const none = { mesos: 'none', nomad: 'none', 'docker-host': 'none', 'services-file': 'none' }
  const config = composeConfig({
    flags: { ...none, ip: HOST, 'catalog-labels': 'traefik.', ...flags },
    environment: {},
  })
  const { tasks } = await startDiscovery(ctx, toDiscoveryOptions(config))
  const soon = <T>(read: () => T) => expect.poll(() => clock.advance(200).then(read))
  const withVips = () =>
    [...tasks.snapshot.rows.values()].filter(({ ports }) =>
      ports.some(({ vips }) => vips.length > 0),
    )
  const count = () => (tasks.snapshot.isComplete ? withVips().length : 'incomplete')
  const problems = async () => (await ctx.health.list()).map(({ code, part }) => `${code} ${part}`)
  await soon(count).toBe(1)
  return { ctx, soon, withVips, count, problems }
}

describe.for(SOURCE_NAMES)('the source %s', (source) => {
  async function open() {
    const directory = testDirectory()
    const fixture = await FIXTURES[source](directory)
    return { directory, fixture, node: await start(directory, fixture) }
  }

  test('reports a task with its namespace and a parsed VIP, until the task ends', async () => {
    const { fixture, node } = await open()
    const { namespace } = fixture
    const target = { vip: { name: `web.${namespace}` }, port: 80 }
    const ports = [{ vips: [{ namespace, target }] }]
    expect(node.withVips()).toMatchObject([{ source, namespace, nodeIp: HOST, ports }])
    expect(await node.problems()).toEqual([])
    await fixture.endTask()
    await node.soon(node.count).toBe(0)
  })

  test('reports only the labels that catalog-labels lists', async () => {
    const { node } = await open()
    expect(node.withVips()[0]?.labels).toEqual({ 'traefik.enable': 'true' })
  })

  test('keeps its task while it is unreadable, also across a restart, and is a problem', async () => {
    const { directory, fixture, node } = await open()
    await fixture.makeUnreadable()
    await node.soon(node.problems).toEqual([`SOURCE_FAILED ${source}`])
    expect(node.count()).toBe(1)
    expect(await node.ctx.registry.metrics()).toContain(`{source="${source}",state="stale"} 1`)
    await node.ctx.scope.close()
    const next = await start(directory, fixture)
    await next.soon(next.problems).toEqual([`SOURCE_FAILED ${source}`])
    expect(next.withVips()).toMatchObject([{ labels: { 'traefik.enable': 'true' } }])
  })
})
