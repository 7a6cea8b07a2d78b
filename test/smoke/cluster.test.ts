/**
 * Three real daemons on this machine's kernel, each on a host made of network namespaces.
 * Every client runs on a different host than the backends that it has to reach.
 */
import { afterAll, beforeEach, expect, test } from 'vitest'
import type { MembersView } from '../../src/api/routes/nodes.ts'
import type { StatusView } from '../../src/api/routes/status-view.ts'
import { Cluster } from '../../testbed/cluster/cluster.ts'
import { backendAddresses, untilServed } from '../../testbed/cluster/convergence.ts'
import { OVERLAY_PORT } from '../../testbed/host/host-overlay.ts'
import { createSandbox, type OwnedSandbox } from '../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../feature.ts'

const NAME = 'web.marathon.l4lb.thisdcos.directory'
const API_NAME = 'api.marathon.l4lb.thisdcos.directory'
const POLLING = { timeout: 30_000, interval: 100 } as const

let owned: OwnedSandbox | undefined
let starting: Promise<Cluster> | undefined
let cluster: Cluster

beforeEach(async (ctx) => {
  await requireFeature(ctx, 'root')
  starting ??= startCluster()
  cluster = await starting
})
afterAll(() => owned?.close())

async function startCluster(): Promise<Cluster> {
  owned = await createSandbox(`s${process.pid.toString(36)}`)
  const { sandbox } = owned
  const started = await Cluster.open({ sandbox, hosts: 3, backendsPerHost: 1, dataplane: 'auto' })
  await started.startDaemons()
  const { hosts } = started
  const servedMs = await untilServed(hosts, backendAddresses(hosts), POLLING.timeout)
  expect(servedMs, 'every daemon programs the backends of all hosts').toBeDefined()
  return started
}

async function resolve(host: string, name: string, type: 'A' | 'AAAA'): Promise<string> {
  return (await cluster.host(host).run(['dig', '+short', name, type])).trim()
}

test('every node sees three live members', async () => {
  for (const host of cluster.hosts) {
    const states = async () => {
      const { nodes }: MembersView = JSON.parse(await host.waitFor('/v1/navstar/nodes'))
      return nodes.map(({ state }) => state)
    }
    await expect.poll(states, POLLING).toEqual(['alive', 'alive', 'alive'])
  }
})

test('every daemon chooses the eBPF dataplane where the kernel supports it', async (ctx) => {
  await requireFeature(ctx, 'ebpf')
  for (const host of cluster.hosts) {
    const { dataplane }: StatusView = JSON.parse(await host.waitFor('/v1/navstar/status'))
    expect(dataplane.kind).toBe('ebpf')
  }
})

test('the name of a VIP resolves to the same addresses on every host', async () => {
  for (const [type, range] of [
    ['A', /^11\.[\d.]+$/],
    ['AAAA', /^fd01:c::[\da-f:]+$/],
  ] as const) {
    await expect.poll(() => resolve('h1', NAME, type), POLLING).toMatch(range)
    const address = await resolve('h1', NAME, type)
    for (const host of ['h2', 'h3']) {
      await expect.poll(() => resolve(host, NAME, type), POLLING).toBe(address)
    }
  }
})

test.for([
  ['a host', undefined],
  ['a container', 1],
] as const)('a VIP spreads the requests of %s over all hosts', async ([, container]) => {
  await expect.poll(() => resolve('h1', NAME, 'A'), POLLING).not.toBe('')
  const report = await cluster.host('h1').sendRequests(90, [`http://${NAME}/`], container)
  expect(report.failures).toEqual({})
  expect(Object.keys(report.spread)).toEqual(['h1-web-1', 'h2-web-1', 'h3-web-1'])
})

test('a container reaches one on another host by its overlay address and by a new VIP', async () => {
  const [client, server] = [cluster.host('h1').overlay, cluster.host('h3').overlay]
  await Promise.all([client.attach('dcos', []), server.attach('dcos', ['/api:80'])])
  const { address } = server.containerIn('dcos')
  for (const target of [`${address}:${OVERLAY_PORT}`, API_NAME]) {
    const request = async () => (await client.sendRequests('dcos', 1, [`http://${target}/`])).spread
    await expect.poll(request, POLLING).toEqual({ 'h3-dcos': 1 })
  }
})

test('by default, the fast path carries a VIP connection between those containers', async (ctx) => {
  for (const feature of ['ebpf', 'tcx'] as const) await requireFeature(ctx, feature)
  const client = cluster.host('h1')
  const countSent = async () => {
    const metrics = await client.waitFor('/metrics')
    const rows = metrics.matchAll(/fast_path_packets_total\{path="sent_\w+"\} (\d+)/g)
    return [...rows].reduce((sum, [, count]) => sum + Number(count), 0)
  }
  const before = await countSent()
  const send = () => client.overlay.sendRequests('dcos', 10, [`http://${API_NAME}/`])
  await expect.poll(() => send().then(countSent), POLLING).toBeGreaterThan(before + 20)
})
