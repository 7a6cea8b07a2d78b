/** Tests service discovery on two hosts without Mesos. The first host runs a real Docker daemon. */
import { readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import type { VipsView } from '../../../src/api/routes/vips.ts'
import { createKeyFile } from '../../../src/gossip/gossip.ts'
import { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand } from '../../../testbed/host/host-process.ts'
import { startMesos } from '../../../testbed/mesos/proxy.ts'
import { addFabric } from '../../../testbed/network/fabric.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'
import { promtool } from '../prometheus/promtool.ts'
import { docker, startDockerd } from './dockerd.ts'

const POLL_OPTIONS = { timeout: 30_000, interval: 100 }
const ZONE = '.l4lb.thisdcos.directory'
/** As PID 1, the server ignores signals for which it has no handler. */
const SERVER = ['busybox', 'busybox', 'httpd', '-f', '-h', '/etc']

async function openHosts() {
  const { sandbox, close } = await createSandbox(`w${process.pid.toString(36)}`)
  onTestFinished(close)
  await addFabric(sandbox)
  const mesos = await startMesos(sandbox)
  const bare = { containers: 0, hasMaster: true, mesos }
  const one = new ClusterHost(sandbox, { ...bare, number: 1, dataplane: 'ebpf' })
  const two = new ClusterHost(sandbox, { ...bare, number: 2, dataplane: 'nftables' })
  const directory = join(sandbox.stateDirectory, 'docker')
  const keys = join(sandbox.stateDirectory, 'keys.json')
  const services = join(sandbox.stateDirectory, 'services.yaml')
  await createKeyFile(keys)
  const clusterFlags = ['--cluster-id', 'blue', '--gossip-key-file', keys, '--gossip-seed', one.ip]
  const start = (host: ClusterHost) =>
    host.startDaemon(
      ...['--mesos', 'auto', '--services-file', services],
      ...(host === one ? ['--docker-host', join(directory, 'docker.sock')] : []),
      ...clusterFlags,
    )
  await Promise.all([one, two].map((host) => host.create().then(() => start(host))))
  return { one, two, directory, services, start, clusterFlags }
}

/** Waits until the VIPs of a host are served with backends in these states. */
async function untilVips(host: ClusterHost, ...wanted: readonly string[]): Promise<void> {
  const look = async () => {
    const { vips, isComplete }: VipsView = JSON.parse(await host.waitFor('/v1/navstar/vips'))
    const lines = vips.map(
      ({ name, backends }) => `${name?.replace(ZONE, '')} ${backends.map(({ state }) => state)}`,
    )
    return isComplete && vips.every(({ state }) => state === 'served') && lines
  }
  await expect.poll(look, POLL_OPTIONS).toEqual(wanted)
}

test('serves containers and file services on all hosts, in any order of starts and stops', async (ctx) => {
  for (const feature of ['root', 'ebpf', 'nftables', 'docker', 'prometheus'] as const)
    await requireFeature(ctx, feature)
  const { one, two, directory, services, start } = await openHosts()
  const navstar = (...args: string[]) => one.run(navstarCommand(...args, '--config', '/dev/null'))
  const client = (...args: string[]) => docker(directory, ...args)
  await untilVips(one)
  expect(await navstar('status')).toMatch(/tasks +absent/)

  const killDocker = await startDockerd(one.sandbox, directory)
  const labels = ['-l', 'VIP_0=/web:80', '-l', 'VIP_0_AFFINITY=5m']
  const launch = (name: string, ...flags: string[]) =>
    client('run', '-d', '--name', name, '-h', name, ...labels, ...flags, ...SERVER)
  await launch('old', '-p', '80')
  const [, port] = /:(\d+)/.exec(await client('port', 'old')) ?? []
  const listed = `name: web, port: 80, backends: [${one.ip}:${port}], health-check: http /hostname`
  await writeFile(services, `services: [{ ${listed} }]`)
  for (const host of [one, two]) {
    await untilVips(host, 'web.docker active', 'web.services active')
    const urls = ['docker', 'services'].map((source) => `http://web.${source}${ZONE}/hostname`)
    await expect.poll(() => host.run(['curl', '-sfm5', ...urls]), POLL_OPTIONS).toBe('old\nold\n')
  }
  expect(await two.ask('/v1/navstar/vips/show?name=web.docker')).toContain('affinitySeconds=300')
  // The other host may have read the file first and published its backends by gossip.
  const hasRead = (text: string) => !text.includes('source_tasks{source="services"} 0')
  const metrics = await one.waitFor('/metrics', hasRead)
  expect(promtool(['check', 'metrics'], metrics)).toBe('')
  expect(metrics).toContain('navstar_cluster_backends{state="active"} 2\n')
  for (const source of ['docker', 'services']) {
    expect(metrics).toContain(`navstar_daemon_source_tasks{source="${source}"} 1\n`)
    expect(metrics).toContain(`navstar_daemon_source_stale_seconds{source="${source}"} 0\n`)
  }
  await rm(services)

  // A second container covers health checks, a port that other hosts cannot reach, and stopping.
  const check = ['--health-cmd', 'true', '--health-interval', '200ms']
  const more = ['-l', 'VIP_1=/db:80', '-l', 'VIP_1_PORT=81', '-p', '127.0.0.1::81']
  await launch('new', '-p', '65000:80', ...more, ...check)
  await untilVips(two, 'web.docker active,draining')
  expect(await navstar('tasks', 'show', 'new')).toMatch(/db:80: .* serves only this host/)
  // The health check needs a shell.
  await client('exec', 'new', 'busybox', 'ln', '-s', 'busybox', '/bin/sh')
  await untilVips(two, 'web.docker active,active')
  await client('kill', '-s', 'HUP', 'old')
  const stopping = client('stop', '-t', '600', 'new')
  await untilVips(two, 'web.docker active,draining')
  await Promise.all([client('kill', 'new'), stopping])
  await untilVips(two, 'web.docker active')

  // Containers count as gone only when Docker reports it. The next daemon loads its tasks from
  // disk, and that write may lag behind gossip.
  const path = join(one.statePath, 'docker-tasks.json')
  const stored = async () => JSON.parse(await readFile(path, 'utf8')).value
  await expect.poll(stored, POLL_OPTIONS).toHaveLength(1)
  await killDocker()
  await one.killDaemon()
  await start(one)
  for (const host of [one, two]) await untilVips(host, 'web.docker active')
  await expect(navstar('status')).rejects.toThrow(/docker +stale/)
  expect(await one.ask('/metrics')).toContain('navstar_daemon_check_state{part="docker"} 1\n')
  expect(await one.ask('/metrics')).toMatch(/source_stale_seconds\{source="docker"\} [\d.]*[1-9]/)
  await Promise.all([startDockerd(one.sandbox, directory), two.startAgent()])
  await two.launch({ name: 'late', ports: [{ port: 8080, vips: ['/late:80'] }] })
  for (const host of [one, two]) await untilVips(host, 'late.marathon active')
})

test('drains a listed backend with the host at its address, whichever hosts list it', async (ctx) => {
  for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
  const { one, two, services, clusterFlags } = await openHosts()
  const drainFirst = navstarCommand('nodes', 'drain', one.ip, '--config', '/dev/null')
  const navstar = (...args: string[]) => two.run(navstarCommand(...args, '--config', '/dev/null'))
  const backends = [one.ip, two.ip, '192.168.77.1'].map((address) => `${address}:8080`)
  await writeFile(services, `services: [{ name: web, port: 80, backends: [${backends}] }]`)
  for (const host of [one, two]) {
    await host.waitFor('/metrics', (text) => text.includes('source_tasks{source="services"} 3'))
    await untilVips(host, 'web.services active,active,active')
  }
  await expect.poll(() => navstar('nodes', 'drain', two.ip), POLL_OPTIONS).toContain('is draining')
  for (const host of [one, two]) await untilVips(host, 'web.services active,draining,active')
  expect(await navstar('nodes', 'drain', two.ip, '--wait')).toContain('no connection is open')
  expect(await navstar('status')).toMatch(/host +drained/)
  const rows = await navstar('services', 'show', 'web')
  for (const { ip } of [one, two]) expect(rows).toMatch(new RegExp(`${ip}:8080 +${ip} `))
  const undrain = navstarCommand('services', 'undrain', `${two.ip}:8080`, '--config', '/dev/null')
  await expect(two.run(['sh', '-c', '"$@" 2>&1', 'sh', ...undrain])).rejects.toThrow(
    `undrain ${two.ip}.`,
  )
  expect(await navstar('services', 'undrain', `${one.ip}:8080`)).toContain('was not drained')
  expect(await navstar('nodes', 'undrain', two.ip)).toContain('ended the drain')
  for (const host of [one, two]) await untilVips(host, 'web.services active,active,active')

  // Only the first host lists the service, and only it knows its secondary address.
  await two.killDaemon()
  await two.startDaemon('--mesos', 'auto', ...clusterFlags)
  await one.run(['ip', 'address', 'add', '192.168.77.2/32', 'dev', 'eth0'])
  const list = async (address: string) => {
    await writeFile(services, `services: [{ name: web, port: 80, backends: [${address}:8080] }]`)
    await two.waitFor('/v1/navstar/vips', (text) => text.includes(`${address}:8080`))
    await untilVips(two, 'web.services active')
  }
  await list('192.168.77.2')
  await expect(two.run(['sh', '-c', '"$@" 2>&1', 'sh', ...drainFirst])).rejects.toThrow(
    'DRAIN_REFUSED',
  )
  await list('192.168.77.3')
  expect(await two.run(drainFirst)).toContain('is draining')
  await untilVips(two, 'web.services active')

  // One service loses its only address to a name that does not resolve, and one never had any.
  const unresolved = ['web', 'new'].map(
    (name) => `{ name: ${name}, port: 80, backends: [${name}.invalid:80] }`,
  )
  await writeFile(services, `services: [${unresolved}]`)
  await untilVips(two)
  for (const name of ['web', 'new'])
    await expect(navstar('connect', `${name}.services${ZONE}:80`)).rejects.toThrow(
      `services file of host ${one.ip} lists the backend ${name}.invalid`,
    )
})
