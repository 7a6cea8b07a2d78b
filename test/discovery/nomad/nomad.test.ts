import { rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { composeConfig, toDiscoveryOptions } from '../../../src/config/config.ts'
import { startDiscovery } from '../../../src/discovery/discovery.ts'
import { decodePayload } from '../../../src/dns/dns.ts'
import { publishDnsRecords } from '../../../src/dns/zones/publisher.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
import { vipKeyOf } from '../../../src/model/backend.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../../context.ts'
import { port, RULES, reportedTask } from '../../l4lb/records.ts'
import { allocationOf, CHECKED, startFakeNomad } from './fake-nomad.ts'

const WEB = allocationOf({ service: CHECKED })
const SERVING = ['tcp/named:/web@nomad:80 1']

async function start(nomad: string, flags: object = {}, stateDirectory = testDirectory()) {
  const clock = new VirtualClock()
  const ctx = { ...testContext(clock), stateDirectory }
  const others = { mesos: 'none', 'docker-host': 'none', 'services-file': 'none', ip: '10.0.0.1' }
  const all = { ...others, nomad, 'nomad-token': 'secret', ...flags }
  const config = composeConfig({ flags: all, environment: {} })
  const node = await startDiscovery(ctx, toDiscoveryOptions(config))
  const soon = <T>(look: () => T) => expect.poll(() => clock.advance(500).then(look))
  const built = () =>
    [...node.tasks.snapshot.rows.values()].map((each) => buildTaskBackends(each, { rules: RULES }))
  const backends = () =>
    built().flatMap(({ records }) => records.map((each) => `${vipKeyOf(each)} ${each.weight}`))
  const problems = () => built().flatMap((each) => each.problems.map(({ message }) => message))
  const state = () => {
    const { status } = node.nomad
    return status.state === 'stale' ? status.error.code : status.state
  }
  return { ...node, soon, backends, problems, state, stop: () => ctx.scope.close() }
}

async function startServing(stateDirectory?: string) {
  const nomad = await startFakeNomad({ allocations: [WEB], checks: { a1: 'success' } })
  const node = await start(nomad.url, {}, stateDirectory)
  await node.soon(node.backends).toEqual(SERVING)
  return { nomad, node }
}

test('follows the checks, also while the servers are down, and removes an ended allocation', async () => {
  const { nomad, node } = await startServing()
  nomad.update({ hasServers: false, checks: { a1: 'failure' } })
  await node.soon(node.backends).toEqual(['tcp/named:/web@nomad:80 0'])
  await node.soon(node.state).toBe('NOMAD_UNREACHABLE')
  nomad.update({ hasServers: true, allocations: [], checks: {} })
  await node.soon(() => [node.state(), node.backends()]).toEqual(['current', []])
})

test('drains an allocation whose checks end while the servers are down', async () => {
  const { nomad, node } = await startServing()
  nomad.update({ hasServers: false, checks: {} })
  await node.soon(node.backends).toEqual(['tcp/named:/web@nomad:80 0'])
  nomad.update({ checks: { a1: 'success' } })
  await node.soon(node.backends).toEqual(SERVING)
})

test('drains a stopped allocation before it reads the checks of its successor', async () => {
  const { nomad, node } = await startServing()
  const seen: string[][] = []
  node.tasks.onChange(() => void seen.push(node.backends()))
  const allocations = [
    { ...WEB, DesiredStatus: 'stop' },
    { ...WEB, ID: 'a2' },
  ]
  nomad.update({ allocations, checks: { a1: 'success', a2: 'success' } })
  await node.soon(node.backends).toHaveLength(2)
  expect(seen).toContainEqual(['tcp/named:/web@nomad:80 0'])
})

test.for([
  ['the token is revoked', { token: 'new' }, 'NOMAD_FORBIDDEN'],
  ['the token loses all namespaces', { allocations: [], namespaces: [] }, 'NOMAD_FORBIDDEN'],
  ['the token loses one namespace', { allocations: [], checks: { a1: 403 } }, 'NOMAD_FORBIDDEN'],
  ['only the servers apply a narrower policy', { allocations: [] }, 'NOMAD_FORBIDDEN'],
  ['the checks cannot be read', { checks: { a1: 500 } }, 'NOMAD_UNREACHABLE'],
  ['an allocation is malformed', { allocations: [{ ...WEB, Job: 5 }] }, 'NOMAD_UNREACHABLE'],
] as const)('keeps the backends and reports it if %s', async ([, fault, code]) => {
  const { nomad, node } = await startServing()
  nomad.update(fault)
  await node.soon(node.state).toBe(code)
  expect(node.backends()).toEqual(SERVING)
  nomad.update({ token: 'secret', allocations: [WEB], checks: { a1: 'success' } })
  await node.soon(node.state).toBe('current')
})

test('keeps the backends across a restart while Nomad is down, and while its checks start again', async () => {
  const directory = testDirectory()
  const { nomad, node } = await startServing(directory)
  await node.stop()
  nomad.stop()
  const second = await start(nomad.url, {}, directory)
  await second.soon(second.state).toBe('NOMAD_UNREACHABLE')
  expect(second.backends()).toEqual(SERVING)
  await second.stop()
  const restarted = await startFakeNomad({ allocations: [WEB], checks: { a1: 'pending' } })
  const third = await start(restarted.url, {}, directory)
  await third.soon(third.state).toBe('current')
  expect(third.backends()).toEqual(SERVING)
})

test('reports a token that hides all allocations from the start', async () => {
  const nomad = await startFakeNomad({ mayReadJobs: false })
  const node = await start(nomad.url)
  await node.soon(node.state).toBe('NOMAD_FORBIDDEN')
  nomad.update({ mayReadJobs: true })
  await node.soon(node.state).toBe('current')
})

test('reports a configured URL at which only a Nomad server runs', async () => {
  const node = await start((await startFakeNomad({ isClient: false })).url)
  await node.soon(node.state).toBe('NOMAD_UNREACHABLE')
})

test('a malformed allocation does not hide the others', async () => {
  const allocations = [{ ID: 'a0', ClientStatus: 'running' }, allocationOf()]
  const node = await start((await startFakeNomad({ allocations })).url)
  await node.soon(node.backends).toEqual(SERVING)
})

test('a Docker container of an allocation counts once', async () => {
  const nomad = await startFakeNomad({ allocations: [allocationOf()] })
  const node = await start(nomad.url)
  const ports = [{ protocol: 'tcp', port: port(80), vips: ['/web:80'] }] as const
  const fields = {
    source: 'docker',
    namespace: 'docker',
    sandbox: { id: 'c', parentId: 'a1' },
  } as const
  node.docker.replace([reportedTask({ ...fields, ports })])
  await node.soon(node.backends).toEqual(SERVING)
  nomad.update({ allocations: [allocationOf({ service: { Tags: [] } })] })
  await node.soon(node.backends).toEqual(['tcp/named:/web@docker:80 1'])
})

const SHARED = ['VIP_0=/web:80', 'VIP_0_FRAMEWORK=marathon']

test('a task serves the VIP of another framework only if the operator lists that framework', async () => {
  const nomad = await startFakeNomad({ allocations: [allocationOf({ service: { Tags: SHARED } })] })
  const closed = await start(nomad.url, { 'vip-frameworks': 'kafka' })
  await closed.soon(closed.backends).toEqual(SERVING)
  expect(closed.problems()).toEqual([
    expect.stringContaining("vip-frameworks does not list 'marathon'"),
  ])
  const open = await start(nomad.url, { 'vip-frameworks': 'marathon' })
  await open.soon(open.backends).toEqual(['tcp/named:/web@marathon:80 1'])
  nomad.update({
    allocations: [allocationOf({ service: { Tags: [SHARED[0], `${SHARED[1]}, nomad`] } })],
  })
  await open
    .soon(() => open.backends().sort())
    .toEqual(['tcp/named:/web@marathon:80 1', ...SERVING])
  expect(open.problems()).toEqual([])
  nomad.update({ allocations: [] })
  await open.soon(() => open.tasks.snapshot.rows.size).toBe(0)
})

test.for(['web', 'shop-front-server'])(
  'the task %s does not compete with its shared VIP for the short name',
  async (name) => {
    const service = { Tags: [`VIP_0=/${name}:80`, SHARED[1]] }
    const nomad = await startFakeNomad({ allocations: [allocationOf({ service })] })
    const node = await start(nomad.url, { 'vip-frameworks': 'marathon' })
    await node.soon(node.backends).toEqual([`tcp/named:/${name}@marathon:80 1`])
    const unset = () => undefined
    const sources = { nodeIp: unset, agentPort: unset, masters: unset, addressPolicy: RULES }
    const { snapshot } = publishDnsRecords(testContext(), {
      ...sources,
      tasks: node.tasks,
      hostName: 'h',
    })
    const named = [...snapshot.rows.values()].map(decodePayload)
    expect(named).toContainEqual(expect.objectContaining({ namespace: 'marathon' }))
    expect(named).not.toContainEqual(expect.objectContaining({ name, namespace: 'nomad' }))
  },
)

test('all four sources serve one VIP under the key of Marathon’s own tasks', async () => {
  const services = join(testDirectory(), 'services.yaml')
  await writeFile(
    services,
    'services: [{name: web, framework: marathon, port: 80, backends: [10.0.0.5:80]}]',
  )
  const nomad = await startFakeNomad({ allocations: [allocationOf({ service: { Tags: SHARED } })] })
  const node = await start(nomad.url, { 'services-file': services, 'vip-frameworks': 'marathon' })
  const vipOptions = [{ vip: '/web:80', option: 'FRAMEWORK', value: 'marathon' }]
  const own = { protocol: 'tcp', port: port(80), vips: ['/web:80'] } as const
  const ports = [{ ...own, vipOptions }]
  node.docker.replace([reportedTask({ source: 'docker', namespace: 'docker', ports })])
  const mesos = [
    reportedTask({ ports: [own] }),
    reportedTask({ id: 'other', namespace: 'aurora', ports }),
  ]
  node.mesos.tasks.replace(new Map(mesos.map((each) => [each.key, each])))
  await node.soon(node.backends).toEqual(Array(5).fill('tcp/named:/web@marathon:80 1'))
  await rm(services)
  await node.soon(node.backends).toHaveLength(4)
})
