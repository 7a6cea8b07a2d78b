import { readdir, readFile } from 'node:fs/promises'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { navstarCommand, spawnOnHost } from '../../../testbed/host/host-process.ts'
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

  it('fails no connection while its daemon is killed and its dataplane is switched', async (ctx) => {
    const cluster = await open(ctx)
    const { host } = cluster
    const loads = startLoad(host, await cluster.webAddress())
    for (const dataplane of DATAPLANES) {
      await switchTo(cluster, dataplane)
      await restart(cluster) // With `--dataplane auto`, the daemon keeps the override.
      expect(await serving(cluster)).toMatchObject({ kind: dataplane })
      expect(await cluster.metric('navstar_l4lb_operations_total'), 'all is adopted').toBe(0)
    }
    await restart(cluster, '--dataplane', 'ebpf')
    const reason = expect.stringContaining('is overridden by')
    expect(await serving(cluster)).toMatchObject({ kind: 'ebpf', reason })

    await restart(cluster, '--dataplane', 'nftables')
    await host.waitFor('/v1/navstar/dataplane', (text) => text.includes('"isRetired":true'))
    const [version = ''] = await readdir(host.sandbox.pinDirectory)
    const pins = await readdir(`${host.sandbox.pinDirectory}/${version}`)
    expect(pins.filter((pin) => /^link-(connect|sendmsg)/.test(pin))).toEqual([])

    for (const load of loads) {
      await load.stop()
      const attempts = load.since(0)
      expect(attempts.filter((attempt) => !isAnswered(attempt))).toEqual([])
      expect([...new Set(attempts.map(({ backend }) => backend))].sort()).toEqual(BACKENDS)
    }
  })

  /**
   * Covers each way in which the daemon detects tampering. The conformance suite covers each kind
   * of tampering.
   */
  describe.each(DATAPLANES)('with dataplane %s, after third-party tampering', (dataplane) => {
    it.for(TAMPERINGS[dataplane])('repairs and reports the drift when $name', async (edit, ctx) => {
      const cluster = await open(ctx)
      const { host } = cluster
      await switchTo(cluster, dataplane)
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

  it('redirects a UDP socket connected by the retired eBPF dataplane when its backend is removed', async (ctx) => {
    const cluster = await open(ctx)
    const { host } = cluster
    const launch = (index: number) =>
      host.launch({
        name: 'log',
        network: 'container',
        addresses: [host.addresses.container(index).ip],
        ports: [{ port: 7000, protocol: 'udp', vips: ['11.9.9.9:514'] }],
      })
    const hear = (index: number) => host.run([process.execPath, '-e', HEAR_ONE], index)
    await switchTo(cluster, 'ebpf')
    const first = await launch(1)
    await host.waitFor('/v1/navstar/vips', (vips) => vips.includes('11.9.9.9'))
    await cluster.untilSync(({ isInSync }) => isInSync)
    const sender = spawnOnHost(host.sandbox, [process.execPath, '-e', KEEP_SENDING])
    ctx.onTestFinished(() => void sender.kill())
    expect(await hear(1)).toContain('line')
    await switchTo(cluster, 'nftables')
    await launch(2)
    await cluster.mesos.kill(first.taskId)
    expect(await hear(2)).toContain('line')
  })
})

const HEAR_ONE = `setTimeout(process.exit, 5000)
dgram.createSocket('udp4', (text) => process.stdout.write(text, () => process.exit())).bind(7000)`

const KEEP_SENDING = `const socket = dgram.createSocket('udp4').on('error', () => {})
socket.connect(514, '11.9.9.9', () => setInterval(() => socket.send('line'), 50))`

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

async function restart({ host }: TestCluster, ...flags: string[]): Promise<void> {
  await host.killDaemon()
  await host.startDaemon(...flags)
}

/** Switches to the dataplane unless it is already active. */
async function switchTo(
  cluster: TestCluster,
  dataplane: (typeof DATAPLANES)[number],
): Promise<void> {
  const { kind } = await serving(cluster)
  if (kind === dataplane) return
  const { drifts } = await cluster.sync()
  const said = await cluster.host.run(navstarCommand('host', 'dataplane', 'switch', dataplane))
  expect(said).toContain(`dataplane ${dataplane} serves now instead of ${kind}`)
  expect(await cluster.metric('navstar_l4lb_dataplane_state')).toBe(1)
  expect(await cluster.metric('navstar_l4lb_dataplane_switches_total')).toBeGreaterThan(0)
  expect(await serving(cluster)).toMatchObject({ kind: dataplane, state: 'serves' })
  await cluster.untilSync(({ isInSync }) => isInSync)
  expect((await cluster.sync()).drifts, 'a switch is no drift').toBe(drifts)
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
