import { readFile } from 'node:fs/promises'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { isAnswered } from '../../../testbed/load/connection-stream.ts'
import type { SimulatedTask } from '../../../testbed/mesos/task.ts'
import { requireFeature } from '../../feature.ts'
import { openCluster, startBackends, startLoad, type TestCluster } from './cluster.ts'
import { addForeign, readForeign, TAMPERINGS } from './tampering.ts'

const DATAPLANES = ['ebpf', 'nftables'] as const
const BACKENDS = ['h1-web-1', 'h1-web-2', 'h1-web-3']

/** The tests share one host and its daemon, and depend on their order. */
describe('a host', () => {
  let opening: Promise<TestCluster> | undefined
  const open = async (ctx: TestContext): Promise<TestCluster> => {
    for (const feature of ['root', ...DATAPLANES] as const) await requireFeature(ctx, feature)
    opening ??= openHost()
    return opening
  }
  afterAll(async () => (await opening?.catch(() => undefined))?.close())

  it.for(DATAPLANES)(
    'keeps %s with the option auto, and fails no connection while its daemon is killed',
    async (dataplane, ctx) => {
      const cluster = await open(ctx)
      const { host } = cluster
      await serveBy(cluster, dataplane)
      const loads = startLoad(host, await cluster.webAddress())
      await host.killDaemon()
      await host.setDataplane('auto')
      await host.startDaemon()
      expect(await serving(cluster)).toMatchObject({
        kind: dataplane,
        reason: 'it was already in the kernel',
      })
      expect(await cluster.metric('navstar_l4lb_operations_total'), 'all is adopted').toBe(0)
      for (const load of loads) {
        await load.stop()
        const attempts = load.since(0)
        expect(attempts.filter((attempt) => !isAnswered(attempt))).toEqual([])
        expect([...new Set(attempts.map(({ backend }) => backend))].sort()).toEqual(BACKENDS)
      }
    },
  )

  /**
   * Covers each way in which the daemon detects tampering. The conformance suite covers each kind
   * of tampering.
   */
  describe.each(DATAPLANES)('with dataplane %s, after third-party tampering', (dataplane) => {
    it.for(TAMPERINGS[dataplane])('repairs and reports the drift when $name', async (edit, ctx) => {
      const cluster = await open(ctx)
      const { host } = cluster
      await serveBy(cluster, dataplane)
      const foreign = await readForeign(host)
      const { drifts } = await cluster.sync()
      const logged = await driftLines(cluster)
      await edit.make(cluster)
      await cluster.untilSync((sync) => sync.isInSync && sync.drifts > drifts)
      expect(await cluster.metric('navstar_l4lb_drifts_total')).toBeGreaterThan(drifts)
      expect(await driftLines(cluster)).toBeGreaterThan(logged)
      expect(await readForeign(host)).toEqual(foreign)
      const url = `http://${await cluster.webAddress()}/`
      const { failures, spread } = await host.sendRequests(60, [url])
      expect(failures).toEqual({})
      expect(Object.keys(spread)).toEqual(BACKENDS)
    })
  })

  it('counts and skips invalid tasks, and serves the valid ones', async (ctx) => {
    const cluster = await open(ctx)
    const { host } = cluster
    for (const task of JUNK) await host.launch(task)
    // Just after start-up, the daemon first learns its node's addresses from its links.
    const reasons = TAKEN.map(([, name]) => `it belongs to ${name}`)
    const text = await host.waitFor('/v1/navstar/vips', (vips) =>
      ['"nested.', ...reasons].every((part) => vips.includes(part)),
    )
    const { problems } = JSON.parse(text) as { problems: { code: string }[] }
    expect(problems.map(({ code }) => code)).toEqual([
      'LABEL_INVALID',
      'LABEL_INVALID',
      'LABEL_INVALID',
      'LABEL_INVALID',
      'VIP_ADDRESS_REFUSED',
      'VIP_ADDRESS_REFUSED',
      'VIP_ADDRESS_REFUSED',
      'VIP_ADDRESS_REFUSED',
      'BACKEND_FAMILY_MISMATCH',
    ])
    const names = (await cluster.vips()).map(({ name }) => name?.split('.')[0])
    expect([...new Set(names)]).toEqual(['nested', 'web'])
    expect(await cluster.metric('navstar_mesos_invalid_objects')).toBe(2)
  })
})

/** Reserved addresses that a VIP label must not take, with their owners. */
const TAKEN: readonly (readonly [address: string, name: string])[] = [
  ['10.99.0.1', 'node 10.99.0.1'],
  ['10.99.0.254', 'a gateway'],
  ['198.51.100.1', 'a resolver'],
  ['172.31.1.1', 'c0 of this host'],
]

/** The last task is valid, so a daemon that serves it has processed all of them. */
const JUNK: readonly SimulatedTask[] = [
  { name: 'no-port', ports: [{ port: 9001, vips: ['/web'] }] },
  { name: 'word-port', ports: [{ port: 9002, vips: ['invalid-port::1234x'] }] },
  { name: 'zero-port', ports: [{ port: 9003, vips: ['/zero:0'] }] },
  { name: 'no-name', ports: [{ port: 9004, vips: ['///:80'] }] },
  {
    name: 'bad-scope',
    ports: [{ port: 9005, vips: ['/scope:80'], labels: { 'network-scope': 'moon' } }],
  },
  { name: 'taken', ports: [{ port: 9009, vips: TAKEN.map(([address]) => `${address}:22`) }] },
  { name: 'no-address', network: 'container', ports: [{ port: 9006, vips: ['/nowhere:80'] }] },
  {
    name: 'protocol',
    ports: [{ port: 9007, protocol: 'client' as 'tcp', vips: ['/client:80'] }],
  },
  {
    name: 'nested',
    labels: { deep: '['.repeat(1_000_000) },
    ports: [{ port: 9008, vips: ['/nested:80'] }],
  },
]

async function openHost(): Promise<TestCluster> {
  const cluster = await openCluster({ containers: 3, dataplane: 'auto' })
  await addForeign(cluster.host)
  await startBackends(cluster, 3)
  // As Docker does: drop all forwarded packets, except those that the daemon's rules accept.
  const inHost = (command: string) =>
    execCommand('ip', ['netns', 'exec', cluster.host.sandbox.namespace, ...command.split(' ')])
  await inHost('iptables -P FORWARD DROP')
  await expect.poll(() => inHost('iptables -S FORWARD'), { timeout: 10_000 }).toContain('NAVSTAR')
  return cluster
}

async function serveBy(
  cluster: TestCluster,
  dataplane: (typeof DATAPLANES)[number],
): Promise<void> {
  if ((await serving(cluster)).kind === dataplane) return
  await cluster.host.setDataplane(dataplane)
  expect(await serving(cluster)).toMatchObject({ kind: dataplane, state: 'serves' })
  expect((await cluster.sync()).drifts, 'a change of the option is no drift').toBe(0)
}

async function serving({
  host,
}: TestCluster): Promise<{ readonly kind: string; readonly reason: string }> {
  const view = JSON.parse(await host.waitFor('/v1/navstar/dataplane')) as {
    readonly kind: string
    readonly reason: string
    readonly dataplanes: readonly { readonly kind: string; readonly state: string }[]
  }
  return {
    ...view,
    ...view.dataplanes.find(({ state }) => state === 'serves'),
    reason: view.reason,
  }
}

async function driftLines({ host }: TestCluster): Promise<number> {
  const log = await readFile(host.logPath, 'utf8')
  return log.split('dataplane was changed by another program').length - 1
}
