/**
 * Stages incidents on a real cluster. For each, `navstar status --cluster` must fail within 5 s of the
 * first failed request and name the incident, and `navstar connect` must name its cause.
 *
 * By default, the incidents alternate between two dataplanes and do not wait for the cluster to
 * recover. `AT_REST=1` stages each on both dataplanes, and starts each from a healthy cluster.
 */
import { afterAll, afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { TaskList } from '../../../src/model/cluster-view.ts'
import { monotonicMs } from '../../../testbed/load/monotonic.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'
import { INCIDENTS, type Incident, type Scene } from './incidents/incidents.ts'
import { type Container, runNavstar, SOON, Stage, ZONE } from './incidents/stage.ts'

const IS_AT_REST = process.env['AT_REST'] === '1'
const DATAPLANES = ['ebpf', 'nftables']
const DETECTION_MS = 5000
const NOBODY = 65_534

let stage: Stage
let close: (() => Promise<void>) | undefined
let services = 0

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
  if (close !== undefined) return
  const created = await createSandbox(`in${process.pid.toString(36)}`)
  close = created.close
  stage = await Stage.open(created.sandbox)
})
let repairedMs = 0
afterEach(async () => {
  await stage?.repair()
  repairedMs = monotonicMs()
})
afterAll(() => close?.())

function clientOn(dataplane: string): Container {
  return stage.clients.get(dataplane) as Container
}

/** Starts a service, and waits until the client's calls succeed. */
async function startService(
  client: Container,
  { protocol, isOnSpareHost }: Partial<Incident> = {},
) {
  const name = `svc${++services}`
  const host = isOnSpareHost ? await stage.cluster.add() : stage.cluster.host('h2')
  if (isOnSpareHost) await stage.cluster.startDaemon(host)
  const ports = [{ port: 8080, protocol: protocol ?? 'tcp', vips: [`/${name}:80`] }] as const
  const backend = await stage.launch({ name, ports }, { host: host.name })
  const server = await stage.serve(backend, { mode: protocol ?? 'tcp' })
  const target = `${name}.${ZONE}:80${protocol ? '/udp' : ''}`
  await client.host.waitFor(`/v1/navstar/dns/query?name=${name}.${ZONE}`, (text) =>
    text.includes(' A '),
  )
  const scene: Scene = { stage, name, client, backend, server }
  return { scene, target }
}

describe('a healthy cluster', () => {
  it('reports every step of a connection from a task on another node', async () => {
    const client = clientOn('nftables')
    const { scene, target } = await startService(client)
    await stage.call(client, target)('ok')
    const { code, output } = await runNavstar(stage.operator, [
      'connect',
      target,
      '--from',
      'client-nftables',
    ])
    const steps = [...output.matchAll(/^ok +(\w+) +[\d.]+ ms /gm)].map(([, kind]) => kind)
    expect(steps, output).toEqual([
      'client',
      'name',
      'vip',
      'policy',
      'route',
      'connect',
      'backend',
      'mtu',
    ])
    expect(output).toContain(`task ${client.taskId} on host 10.99.0.3`)
    expect(output).toContain(`with source address ${client.address}`)
    expect(output).toContain(
      `${scene.backend.address}:8080 (${scene.backend.taskId} on 10.99.0.2): connected`,
    )
    expect(code).toBe(0)
    expect(await runNavstar(stage.operator, ['status', '--cluster'])).toMatchObject({ code: 0 })
  })

  it('lists the tasks of all nodes', async () => {
    const { scene } = await startService(clientOn('ebpf'))
    const path = `/v1/navstar/cluster/tasks?q=${scene.name}&network=dcos`
    const { tasks } = JSON.parse(await stage.operator.waitFor(path)) as TaskList
    const { taskId: id, address } = scene.backend
    expect(tasks).toMatchObject([
      {
        id,
        host: '10.99.0.2',
        addresses: [address],
        networks: ['dcos'],
        services: [`${scene.name}.marathon:80`],
      },
    ])
  })

  it('lets a user without the token test services from this host, and nothing else', async () => {
    const { scene } = await startService(clientOn('ebpf'))
    const report = await stage.connect(stage.operator, [scene.name], NOBODY)
    expect(report).toMatchObject({
      isSuccess: true,
      causes: [{ code: 'short-name', isWarning: true }],
    })
    for (const args of [[scene.name, '--from', '10.99.0.3'], ['127.0.0.1:62080']]) {
      const { code, output } = await runNavstar(stage.operator, ['connect', ...args], NOBODY)
      expect(output).toMatch(/ADMIN_TOKEN_NEEDED.*root/s)
      expect(code).toBe(1)
    }
  })
})

const cases = INCIDENTS.flatMap((incident, index) =>
  DATAPLANES.filter((_, at) => IS_AT_REST || index % 2 === at).map(
    (dataplane) => [incident.title, dataplane, incident] as const,
  ),
)

it.for(cases)('%s, with a client on %s', async ([, dataplane, incident]) => {
  const status = (host = stage.operator) => runNavstar(host, ['status', '--cluster'])
  const client = clientOn(dataplane)
  // The last failures of the previous incident may be reported until its detection time has passed.
  const isAtRest = async () =>
    monotonicMs() - repairedMs > DETECTION_MS && (await status()).code === 0
  if (IS_AT_REST) await expect.poll(isAtRest, { timeout: 120_000, interval: 1000 }).toBe(true)
  const { scene, target } = await startService(client, incident)
  const untilResult = stage.call(client, target)
  await untilResult('ok')
  if (IS_AT_REST) {
    const { code, output } = await status()
    expect(code, output).toBe(0)
  }

  const change = await incident.strike(scene)
  const failing = change?.target ?? target
  await (change === undefined ? untilResult : stage.call(change.client ?? client, failing))(
    'failed',
  )
  const failedMs = monotonicMs()
  const operator = change?.client?.host ?? stage.operator
  const output = expect.stringMatching(incident.status ?? `${scene.name}\\.marathon`)
  await expect.poll(() => status(operator), SOON).toEqual({ code: 1, output })
  expect(monotonicMs() - failedMs).toBeLessThan(DETECTION_MS)

  const from = change?.client === undefined ? ['--from', client.taskId] : []
  const report = await stage.connect(operator, [failing, ...from])
  const causes = report.causes.filter(({ isWarning }) => !isWarning)
  expect(
    causes.map(({ code }) => code),
    JSON.stringify(report, null, 1),
  ).toEqual([incident.code])
  expect(`${causes[0]?.message} ${causes[0]?.fix}`).toMatch(incident.says)
})
