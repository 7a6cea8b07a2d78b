/** Tests how an uninvolved node reports real traffic, drains and outages. */
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import type {
  HistoryView,
  OverviewView,
  RootCause,
  ServiceReport,
} from '../../../src/model/cluster-view.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { firstLine, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { ConnectionStream } from '../../../testbed/load/connection-stream.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'
import { openDocumentedApi } from './documented-api.ts'

const SOON = { timeout: 90_000, interval: 200 }
const WEB = 'name=web'

/**
 * The tests share one cluster and depend on their order. h1 is the observer, h2 (nftables) and h3
 * are clients, and h3 and h4 are in zone b.
 */
describe('any node of a cluster', () => {
  let owned: OwnedSandbox | undefined
  let opening: ReturnType<typeof start> | undefined
  const streams: ConnectionStream[] = []
  const open = async (ctx: TestContext) => {
    for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
    owned ??= await createSandbox(`o${process.pid.toString(36)}`)
    opening ??= start(owned)
    return opening
  }
  afterAll(async () => {
    await opening?.catch(() => undefined) // The test that opened it has already failed.
    for (const stream of streams) await stream.stop()
    await owned?.close()
  })

  it('drains remote hosts, counts their open connections on every dataplane, and undrains them', async (ctx) => {
    const { cluster, ask, vip, clients } = await open(ctx)
    const order = (name: string, isDrained: boolean) =>
      ask('/drains', { target: cluster.host(name).ip, isDrained })
    for (const name of ['h1', 'h2', 'h3']) await order(name, true)
    await expect(order('h4', true)).rejects.toThrow('DRAIN_REFUSED')
    const hold = `exec 3<>/dev/tcp/${vip.replace(':', '/')}; echo open; exec cat <&3`
    const holders = []
    for (const host of clients) {
      await host.waitFor(
        '/v1/navstar/vips',
        (text) => text.split('"active"').length === 3 && !text.includes('"pending"'),
      )
      const holder = spawnOnHost(host.sandbox, ['bash', '-c', hold], { isClient: true })
      holders.push(holder)
      await firstLine(holder, 'open')
    }
    for (const name of ['h1', 'h2', 'h3']) await order(name, false)
    await order('h4', true)
    const origin = expect.stringMatching(/^[\d.]+ \([0-9a-f]{8}\)/)
    const left = (openConnections: number) => ({
      drains: [{ openConnections, origin }],
      missing: [],
    })
    await expect.poll(() => ask('/drains'), SOON).toMatchObject(left(2))
    for (const holder of holders) holder.kill()
    await expect.poll(() => ask('/drains'), SOON).toMatchObject(left(0))
    expect(await order('h4', false)).toEqual({ drains: [], missing: [] })
  })

  it('rejects the last drain when all hosts request drains concurrently', async (ctx) => {
    const { cluster, ask } = await open(ctx)
    const apis = await Promise.all(cluster.hosts.map(openDocumentedApi))
    // On an overloaded machine a daemon can miss a probe, and then counts as down for a moment.
    const order = async (ip: string, at: number, attempts = 20): Promise<unknown> =>
      apis[at]
        ?.ask('/v1/navstar/cluster/drains', { target: ip, isDrained: true })
        .catch((error: unknown) => {
          if (attempts === 0 || !String(error).includes('NODE_TIMEOUT')) throw error
          return order(ip, at, attempts - 1)
        })
    const orders = cluster.hosts.map(({ ip }, at) => order(ip, at))
    const refusals = (await Promise.allSettled(orders)).flatMap((each) =>
      each.status === 'rejected' ? String(each.reason) : [],
    )
    expect(refusals).toEqual([expect.stringContaining('DRAIN_REFUSED')])
    for (const { ip } of cluster.hosts) await ask('/drains', { target: ip, isDrained: false })
  })

  it('reports a modified kernel table, a dead DNS upstream and a bad deployment', async (ctx) => {
    const { cluster, ask, vip, clients, untilCause } = await open(ctx)
    const [edited, asking] = [cluster.host('h2'), cluster.host('h4')]
    await edited.run(['nft', 'delete', 'table', 'inet', 'navstar'])
    await asking.run(['dig', '@198.51.100.1', 'example.com'])
    for (const { sandbox } of clients)
      streams.push(ConnectionStream.start(sandbox, { url: `http://${vip}/`, perSecond: 30 }))
    for (const host of [edited, asking])
      await host.launch({ name: 'web', ports: [{ port: 9, vips: ['/web:80'] }] })
    await untilCause({ kind: 'deployment', services: ['web.marathon:80'] })
    const events = async () => (await ask<OverviewView>('')).events.map(({ text }) => text).join()
    await expect.poll(events, SOON).toContain(`repaired on host ${edited.ip}: dataplane`)
    await untilCause({
      kind: 'dns',
      title: `The upstream DNS servers do not answer on host ${asking.ip}`,
    })
  })

  it('aggregates current and historical traffic from other hosts', async (ctx) => {
    const { ask, clients } = await open(ctx)
    const isFull = ({ p50Ms }: HistoryView) => p50Ms.some((each) => each !== null)
    await expect.poll(() => ask('/history', WEB), { ...SOON, interval: 1000 }).toSatisfy(isFull)
    const service = await ask<ServiceReport>('/services/show', WEB)
    expect(service.clients.map(({ host }) => host).sort()).toEqual(clients.map(({ ip }) => ip))
    for (const rows of [service.clients, service.backends]) {
      const sum = rows.reduce((all, { traffic }) => all + Number(traffic.attemptsPerSecond), 0)
      expect(sum).toBeGreaterThan(0)
      expect(sum).toBeCloseTo(Number(service.traffic.attemptsPerSecond), 1)
    }
  })

  it('reports a partitioned zone and marks its statistics as missing', async (ctx) => {
    const { cluster, ask, untilCause } = await open(ctx)
    await cluster.cut([
      ['h1', 'h2'],
      ['h3', 'h4'],
    ])
    await untilCause({ kind: 'zone', title: expect.stringContaining('all 2 hosts in zone b') })
    const missing = async () =>
      (await ask<ServiceReport>('/services/show', WEB)).missing.map(({ host }) => host).sort()
    await expect.poll(missing, SOON).toEqual([cluster.host('h3').ip, cluster.host('h4').ip])
  })
})

async function start({ sandbox }: OwnedSandbox) {
  const cluster = await Cluster.open({ sandbox, hosts: 4, backendsPerHost: 1, dataplane: 'ebpf' })
  const startDaemon = (host: ClusterHost) => {
    const flags = ['--zone', host.number > 2 ? 'b' : 'a', '--dns-upstream', '127.0.0.1:9']
    if (host.name === 'h2') flags.push('--dataplane', 'nftables')
    return cluster.startDaemon(host, { flags })
  }
  await Promise.all(cluster.hosts.map(startDaemon))
  const api = await openDocumentedApi(cluster.host('h1'))
  const ask = <View>(path: string, given?: string | object) =>
    api.ask<View>(`/v1/navstar/cluster${path}`, given)
  const web = () => ask<ServiceReport>('/services/show', WEB)
  const whole = { service: { backends: { active: 4 } }, missing: [] }
  await expect.poll(web, SOON).toMatchObject(whole)
  // Tasks that h1 saw start would be attributed to any deployment in the next ten seconds. A
  // restarted daemon treats all existing tasks as old.
  await cluster.host('h1').killDaemon()
  await startDaemon(cluster.host('h1'))
  await expect.poll(web, SOON).toMatchObject(whole)
  const causes = async () => (await ask<OverviewView>('')).causes
  await expect.poll(causes, SOON).toEqual([])
  return {
    cluster,
    ask,
    vip: (await web()).addresses[0] ?? '',
    clients: [cluster.host('h2'), cluster.host('h3')],
    untilCause: async (cause: Partial<RootCause>) => {
      await expect.poll(causes, SOON).toContainEqual(expect.objectContaining(cause))
    },
  }
}
