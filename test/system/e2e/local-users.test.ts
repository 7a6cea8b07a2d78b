/** Tests what a tenant, or an unprivileged user of a host, cannot do to the daemon and the host. */
import { readFile, writeFile } from 'node:fs/promises'
import type { ListenOptions } from 'node:net'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

const SOON = { timeout: 45_000, interval: 200 }
const NOBODY = 65534
const TOKEN = '5e'.repeat(16)

/** The tests share one cluster. h1 uses eBPF and h2 uses nftables. */
describe('on a cluster', () => {
  let owned: OwnedSandbox | undefined
  let opening: Promise<Cluster> | undefined
  const open = async (ctx: TestContext) => {
    for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
    owned ??= await createSandbox(`u${process.pid.toString(36)}`)
    opening ??= openCluster(owned)
    const cluster = await opening
    return { cluster, h1: cluster.host('h1'), h2: cluster.host('h2') }
  }
  afterAll(async () => {
    await opening?.catch(() => undefined) // The test that opened it has already failed.
    await owned?.close()
  })

  it('a task cannot lead a VIP to loopback, a metadata server or another machine', async (ctx) => {
    const { h1, h2 } = await open(ctx)
    const neighbour = h2.ip.replace(/\d+$/, '200')
    const forged = ['127.0.0.1', '::1', '169.254.169.254', h1.ip, neighbour]
    const ports = [{ port: 8080, vips: ['/web:80'] }]
    await h2.launch({ name: 'forger', network: 'container', addresses: forged, ports })
    await h2.launch({ name: 'taker', ports: [{ port: 8080, vips: [`${neighbour}:80`] }] })
    const vips = await h2.waitFor('/v1/navstar/vips', (text) =>
      ['VIP_ADDRESS_REFUSED', 'BACKEND_ADDRESS_REFUSED'].every((code) => text.includes(code)),
    )
    for (const address of forged) expect(vips).toContain(`use ${address} as the address of forger`)
    for (const host of [h1, h2]) expect(await callWeb(host)).toEqual(['h1-web-1', 'h2-web-1'])
  })

  it('a port mapping cannot take a port of the host or of navstar', async (ctx) => {
    const { h1, h2 } = await open(ctx)
    await using _ = await listenAs(0, h2, { host: '::', port: 2222 })
    const map = (name: string, mapping: object) =>
      h2.overlay.attachEmpty('dcos', name, [{ containerPort: 80, protocol: 'tcp', ...mapping }])
    await expect(map('a', { hostPort: 2222 })).rejects.toThrow('a process of user 0 listens')
    await expect(map('b', { hostPort: 62080 })).rejects.toThrow('navstar uses that port')
    await expect(map('c', { hostPort: 64001, protocol: 'udp' })).rejects.toThrow('navstar uses')
    await expect(map('d', { hostPort: 80, hostIP: h1.ip })).rejects.toThrow(`node ${h1.ip}`)
    await map('e', { hostPort: 2222, protocol: 'udp' })
  })

  it('a user cannot use up the connections of the API', async (ctx) => {
    const { h2 } = await open(ctx)
    await using _ = await runAs(
      NOBODY,
      h2,
      `let closed = 0
      for (let count = 0; count < 200; count++) {
        const socket = net.connect(62080, '127.0.0.1').on('error', () => {}).resume()
        socket.write('GET /v1/navstar/events HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n')
        socket.on('close', () => ++closed === 200 - 64 && console.log('ready'))
      }`,
    )
    expect(await h2.ask('/healthz')).toContain('isAlive')
  })

  it('a user on the API port gets no token and does not stop the daemon', async (ctx) => {
    const { cluster, h1, h2 } = await open(ctx)
    const config = `${h2.statePath}.yaml`
    await writeFile(config, `admin-token: ${TOKEN}\nstate-directory: ${h2.statePath}\n`, {
      mode: 0o600,
    })
    const cli = (...words: string[]) =>
      h2.run(['sh', '-c', '"$@" 2>&1; true', 'sh', ...navstarCommand(...words, '--config', config)])
    await h2.killDaemon('SIGTERM')
    {
      await using impostor = await listenAs(NOBODY, h2, { host: '127.0.0.1', port: 62080 })
      expect(await cli('nodes', 'undrain', h2.ip)).toContain(`belongs to user ${NOBODY}`)
      await startDaemon(cluster, h2)
      expect(await cli('status')).toMatch(/api +degraded .*EADDRINUSE/)
      await h2.startBackend(2, { name: 'web', ports: [{ port: 8080, vips: ['/web:80'] }] })
      await expect.poll(() => callWeb(h1), SOON).toContain('h2-web-2')
      expect(impostor.received()).toBe('')
    }
    expect(await h2.waitFor('/v1/navstar/status')).not.toContain('EADDRINUSE')
  })

  it('a user on the same port of another address does not disqualify the agent', async (ctx) => {
    const { cluster, h1, h2 } = await open(ctx)
    await using _ = await listenAs(NOBODY, h2, { host: '::', port: 5051, ipv6Only: true })
    await h2.killDaemon()
    await startDaemon(cluster, h2)
    await h2.startBackend(3, { name: 'web', ports: [{ port: 8080, vips: ['/web:80'] }] })
    await expect.poll(() => callWeb(h1), SOON).toContain('h2-web-3')
  })

  it.for([
    ['http://127.0.0.1:5099', '127.0.0.1'],
    ['http://[::1]:5099', '::'],
  ] as const)('a user at %s is no Mesos agent unless configured', async ([url, host], ctx) => {
    const { cluster, h2 } = await open(ctx)
    await using impostor = await listenAs(NOBODY, h2, { host, port: 5099 })
    const flags = ['--mesos', url, '--mesos-credential', 'navstar:secret']
    await h2.killDaemon()
    await startDaemon(cluster, h2, flags)
    await h2.waitFor('/v1/navstar/status', (text) => text.includes('set --mesos-user'))
    expect(impostor.received()).toBe('')
    await h2.killDaemon()
    await startDaemon(cluster, h2, [...flags, '--mesos-user', 'nobody'])
    await expect.poll(() => impostor.received(), SOON).toContain('authorization: Basic')
  })

  it('a user on Nomad’s port is no Nomad client unless configured', async (ctx) => {
    const { cluster, h2 } = await open(ctx)
    await using impostor = await listenAs(NOBODY, h2, { host: '::', port: 4646 })
    await h2.killDaemon()
    await startDaemon(cluster, h2, ['--nomad-token', TOKEN])
    const readLog = () => readFile(h2.logPath, 'utf8')
    await expect.poll(readLog, SOON).toContain('ignoring listener on the nomad port')
    await h2.waitFor('/metrics', (text) => text.includes('{source="nomad",state="absent"} 1'))
    expect(impostor.received()).toBe('')
    await h2.killDaemon()
    await startDaemon(cluster, h2, ['--nomad-token', TOKEN, '--nomad-user', 'nobody'])
    await expect.poll(() => impostor.received(), SOON).toContain('GET /v1/agent/health')
    expect(impostor.received()).not.toContain(TOKEN)
  })
})

async function openCluster({ sandbox }: OwnedSandbox): Promise<Cluster> {
  const options = { hosts: 2, backendsPerHost: 1, containersPerHost: 3, dataplane: 'ebpf' } as const
  const cluster = await Cluster.open({ sandbox, ...options })
  await Promise.all(cluster.hosts.map((host) => startDaemon(cluster, host)))
  for (const host of cluster.hosts)
    await expect.poll(() => callWeb(host), SOON).toEqual(['h1-web-1', 'h2-web-1'])
  return cluster
}

function startDaemon(
  cluster: Cluster,
  host: ClusterHost,
  extraFlags: readonly string[] = [],
): Promise<void> {
  const flags = [...(host.name === 'h2' ? ['--dataplane', 'nftables'] : []), ...extraFlags]
  return cluster.startDaemon(host, { seedsAll: true, followsMasters: false, flags })
}

/** Returns the backends of `web` that answered, and any errors. */
async function callWeb(host: ClusterHost): Promise<string[]> {
  const url = 'http://web.marathon.l4lb.thisdcos.directory/'
  const { spread, failures } = await host.sendRequests(80, [url])
  return [...Object.keys(spread), ...Object.keys(failures)].sort()
}

/** Starts a TCP server that never responds, and prints all bytes that it receives. */
function listenAs(uid: number, host: ClusterHost, at: ListenOptions) {
  return runAs(
    uid,
    host,
    `net.createServer((socket) => socket.on('error', () => {}).on('data', (data) => process.stdout.write(data)))
      .listen(${JSON.stringify(at)}, () => console.log('ready'))`,
  )
}

/** Runs a script as a user, and waits until it prints `ready`. */
async function runAs(uid: number, host: ClusterHost, script: string) {
  const command = [process.execPath, '--eval', `process.setuid(${uid}); ${script}`]
  const child = spawnOnHost(host.sandbox, command, { stdio: 'capture' })
  let output = ''
  child.stdout?.on('data', (data) => {
    output += data
  })
  const supervised = new SupervisedProcess(`a process of user ${uid}`, child)
  await supervised.waitForOutput(/^ready/m)
  return {
    received: () => output.replace('ready\n', ''),
    [Symbol.asyncDispose]: async () => void (await supervised.stop()),
  }
}
