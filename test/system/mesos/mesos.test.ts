/** Runs the same tests against real Mesos and the simulator, which must behave identically. */
import { writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import { navstarCommand } from '../../../testbed/host/host-process.ts'
import { MASTER_PORT } from '../../../testbed/mesos/mesos.ts'
import { type MesosProxy, startMesos } from '../../../testbed/mesos/proxy.ts'
import type { SimulatedTask } from '../../../testbed/mesos/task.ts'
import type { Sandbox } from '../../../testbed/sandbox/layout.ts'
import { removeCgroups } from '../../../testbed/sandbox/processes.ts'
import { FREEZER, requireFeature } from '../../feature.ts'
import { openCluster, type TestCluster } from '../e2e/cluster.ts'

const KINDS = ['simulated', 'real'] as const
type Kind = (typeof KINDS)[number]

const WEB: SimulatedTask = { name: 'web', ports: [{ port: 31_000, vips: ['/web:80'] }] }
/** The task's listening address on the only host. */
const WEB_ADDRESS = '10.99.0.1:31000'

const opened = new Map<Kind, Promise<TestCluster>>()
const cgroups: string[] = []

async function open(kind: Kind, ctx: TestContext): Promise<TestCluster> {
  for (const feature of ['root', 'ebpf', 'mesos'] as const) await requireFeature(ctx, feature)
  const opening = opened.get(kind) ?? openKind(kind)
  opened.set(kind, opening)
  return opening
}

afterAll(async () => {
  for (const opening of opened.values()) await (await opening.catch(() => undefined))?.close()
  for (const name of cgroups) await removeCgroups(join(FREEZER, name))
})

function startReal(demo: Sandbox): Promise<MesosProxy> {
  const cgroup = `navstar-test-${demo.id}`
  cgroups.push(cgroup)
  const main = join(import.meta.dirname, 'main.ts')
  return startMesos(demo, [process.execPath, main, join(demo.stateDirectory, 'mesos'), cgroup])
}

async function openKind(kind: Kind): Promise<TestCluster> {
  const start = kind === 'real' ? startReal : startMesos
  const cluster = await openCluster({ containers: 0, dataplane: 'ebpf' }, start)
  const { host } = cluster
  const state = dirname(host.logPath)
  const networks = [{ name: 'dcos', subnets: ['9.0.0.0/8/24'] }]
  await writeFile(join(state, 'networks.json'), JSON.stringify(networks))
  await startHinted(cluster)
  if (kind === 'real') {
    const directories = [
      ...['--config-directory', join(state, 'mesos/cni')],
      ...['--binary-directory', join(state, 'mesos/bin')],
      ...['--state-directory', join(state, `${host.name}.state`)],
    ]
    const socket = host.overlay.daemonOptions.slice(-2) // --cni-socket
    await host.run(navstarCommand('host', 'cni', 'install', ...directories, ...socket))
  }
  return cluster
}

/** Starts a daemon with a very long polling interval. */
function startDaemon({ host }: TestCluster, ...flags: readonly string[]): Promise<void> {
  const rarely = ['--mesos-poll-interval-ms', '60000']
  return host.startDaemon('--ip', host.ip, ...rarely, ...flags, ...host.overlay.daemonOptions)
}

/** Starts a daemon that can learn of changes only from the master's event stream. */
function startHinted(cluster: TestCluster): Promise<void> {
  const masters = `http://${cluster.host.ip}:${MASTER_PORT}`
  return startDaemon(cluster, '--masters', masters, '--mesos-work-directory', 'none')
}

/** Waits until new connections to the VIP `web` go to this backend, or to none. */
async function untilServed({ vips }: TestCluster, ...wanted: readonly string[]): Promise<void> {
  const active = async (): Promise<readonly string[]> => {
    const web = (await vips()).find(
      ({ name, address }) => name?.startsWith('web.') && address.includes('.'),
    )
    const backends = web?.backends ?? []
    return backends.filter(({ state }) => state === 'active').map(({ address }) => address)
  }
  await expect.poll(active, { timeout: 10_000 }).toEqual(wanted)
}

async function untilMesosIs(cluster: TestCluster, wanted: 'current' | 'stale'): Promise<void> {
  await cluster.host.waitFor('/v1/navstar/status', (text) => {
    const status = JSON.parse(text) as StatusView
    const agent = status.sources.filter(({ source }) => source === 'mesos')
    const sources = [...agent, ...status.mesos.sources]
    return sources.every(({ state }) => state === 'current') === (wanted === 'current')
  })
}

/** The paths of all fields that are set, e.g. `get_tasks.launched_tasks.state`. */
function fieldsOf(value: unknown, path = ''): readonly string[] {
  if (Array.isArray(value)) return value.flatMap((item) => fieldsOf(item, path))
  if (typeof value !== 'object' || value === null) return [path]
  return Object.entries(value).flatMap(([name, item]) => fieldsOf(item, `${path}.${name}`))
}

async function agentAnswers({ host }: TestCluster): Promise<readonly string[]> {
  const answers = ['GET_STATE', 'GET_AGENT', 'GET_FLAGS'].map(async (type) => {
    const call = ['curl', '-sf', '-H', 'content-type: application/json', '-d', `{"type":"${type}"}`]
    return fieldsOf(JSON.parse(await host.run([...call, 'http://127.0.0.1:5051/api/v1'])))
  })
  return [...new Set((await Promise.all(answers)).flat())]
}

async function followTask(cluster: TestCluster): Promise<void> {
  const { host, mesos } = cluster
  await untilMesosIs(cluster, 'current')
  const { taskId } = await host.launch(WEB)
  await untilServed(cluster, WEB_ADDRESS)
  await mesos.report(taskId, { state: 'TASK_RUNNING', isHealthy: false })
  await untilServed(cluster)
  await mesos.report(taskId, { state: 'TASK_RUNNING', isHealthy: true })
  await untilServed(cluster, WEB_ADDRESS)
  await mesos.kill(taskId)
  await untilServed(cluster)
}

describe.for(KINDS)('with a %s Mesos', (kind) => {
  it('a VIP tracks its task through launch, health changes and termination', async (ctx) => {
    await followTask(await open(kind, ctx))
  })

  it("a VIP tracks its task without masters, by watching the agent's work directory", async (ctx) => {
    const cluster = await open(kind, ctx)
    await cluster.host.killDaemon()
    await startDaemon(cluster)
    await followTask(cluster)
    await cluster.host.killDaemon()
    await startHinted(cluster)
  })

  it('a VIP is served while the master is down (with real Mesos, the agent too)', async (ctx) => {
    const cluster = await open(kind, ctx)
    const { host, mesos } = cluster
    const { taskId } = await host.launch(WEB)
    await untilServed(cluster, WEB_ADDRESS)
    await mesos.endMaster(host.ip)
    await untilMesosIs(cluster, 'stale')
    await untilServed(cluster, WEB_ADDRESS)
    await mesos.startMaster(host.ip)
    await untilMesosIs(cluster, 'current')
    await untilServed(cluster, WEB_ADDRESS)
    await mesos.kill(taskId)
    await untilServed(cluster)
  })
})

it('a real agent attaches a container to an overlay network, where its VIP reaches it', async (ctx) => {
  const cluster = await open('real', ctx)
  const { host, mesos } = cluster
  const ports = [{ port: 8080, vips: ['/inside:80'] }]
  const { taskId } = await host.launch({ name: 'inside', network: 'container', ports })
  const named = (text: string) => text.includes('"inside.') && text.includes('"active"')
  await host.waitFor('/v1/navstar/vips', named)
  const url = 'http://inside.marathon.l4lb.thisdcos.directory/'
  // The process may still be starting.
  const ask = () => host.run(['curl', '-s', url]).catch(String)
  await expect.poll(ask, { timeout: 10_000 }).toMatch(/^hello from inside, you are /)
  // The accept rules themselves are tested in test/system/kernel/firewall.test.ts.
  await host.run(['iptables', '-P', 'FORWARD', 'DROP'])
  const rules = () => host.run(['iptables', '-S'])
  await expect.poll(rules, { timeout: 10_000 }).toContain('-A NAVSTAR -i m-+ -j ACCEPT')
  await mesos.kill(taskId)
})

it('the simulated agent returns no field that a real agent does not', async (ctx) => {
  const clusters = await Promise.all(KINDS.map((kind) => open(kind, ctx)))
  const ids = await Promise.all(
    clusters.map(async ({ host, mesos }) => {
      const labels = { a: 'b' }
      const { taskId } = await host.launch({ ...WEB, labels, hasHealthCheck: true })
      await mesos.report(taskId, { state: 'TASK_RUNNING', isHealthy: true })
      const inside = { name: 'inside', network: 'container', addresses: ['9.0.0.9'] } as const
      return [taskId, (await host.launch(inside)).taskId]
    }),
  )
  const [simulated = [], real = []] = await Promise.all(clusters.map(agentAnswers))
  expect(simulated.filter((field) => !real.includes(field))).toEqual([])
  expect(simulated.length).toBeGreaterThan(20)
  for (const [index, { mesos }] of clusters.entries()) {
    for (const taskId of ids[index] ?? []) await mesos.kill(taskId)
  }
})
