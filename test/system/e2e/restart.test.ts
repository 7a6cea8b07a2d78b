/** Tests restarts with outdated, lost and damaged state files, and the reuse of a VIP address. */
import { cp, readdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import type { VipsView } from '../../../src/api/routes/vips.ts'
import { STATE_FILES } from '../../../src/base/state-files.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand } from '../../../testbed/host/host-process.ts'
import { healFabric, partitionFabric } from '../../../testbed/network/fabric.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

const SOON = { timeout: 45_000, interval: 200 }

/** The tests share one cluster and depend on their order. h1 uses eBPF and h2 uses nftables. */
describe('a restarted daemon', () => {
  let owned: OwnedSandbox | undefined
  let opening: Promise<Cluster> | undefined
  const open = async (ctx: TestContext) => {
    for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
    owned ??= await createSandbox(`r${process.pid.toString(36)}`)
    opening ??= openCluster(owned)
    const cluster = await opening
    return { sandbox: owned.sandbox, cluster, h1: cluster.host('h1'), h2: cluster.host('h2') }
  }
  afterAll(async () => {
    await opening?.catch(() => undefined) // The test that opened it has already failed.
    await owned?.close()
  })

  it('keeps entries that are newer than its journal while its peer is down', async (ctx) => {
    const { cluster, h1, h2 } = await open(ctx)
    const journal = join(h1.statePath, 'cluster.journal')
    await cp(journal, `${journal}.old`)
    await launch(h2, 2, 'db')
    await launch(h2, 3, 'web')
    await expect
      .poll(() => backendsOf(h1, 'web'), SOON)
      .toEqual(['h1-web-1', 'h2-web-1', 'h2-web-3'])
    await expect.poll(() => backendsOf(h1, 'db'), SOON).toEqual(['h2-db-2'])
    await Promise.all([h1.killDaemon(), h2.killDaemon()])
    await cp(`${journal}.old`, journal)
    await startUntilReady(cluster, h1)
    expect(await backendsOf(h1, 'web')).toEqual(['h1-web-1', 'h2-web-1', 'h2-web-3'])
    expect(await backendsOf(h1, 'db')).toEqual(['h2-db-2'])
    expect((await statusOf(h1)).gossip.isComplete).toBe(false)
  })

  it('is not needed for doctor to recognise navstar-dns on port 53', async (ctx) => {
    const { cluster, h1 } = await open(ctx)
    await h1.killDaemon()
    const doctor = navstarCommand(
      'doctor',
      '--config',
      '/dev/null',
      '--state-directory',
      h1.statePath,
    )
    const report = await h1.run(['sh', '-c', '"$@"; true', 'sh', ...doctor])
    expect(report).toContain('answered by navstar-dns')
    expect(report).not.toContain('EADDRINUSE')
    await startUntilReady(cluster, h1)
  })

  it.for(['h1', 'h2'])(
    'on %s prunes nothing without gossip files, and serves local changes',
    async (name, ctx) => {
      const { cluster, h1, h2 } = await open(ctx)
      const [host, peer] = name === 'h1' ? [h1, h2] : [h2, h1]
      await Promise.all([h1.killDaemon(), h2.killDaemon()])
      for (const file of ['cluster.journal', 'members.json', 'address-claims.json'])
        await rm(join(host.statePath, file), { force: true })
      const before = await backendsOf(host, 'web')
      await startUntilReady(cluster, host)
      const taskId = await launch(host, 4, 'web')
      await expect
        .poll(() => backendsOf(host, 'web'), SOON)
        .toEqual([...before, `${name}-web-4`].sort())
      await cluster.mesos.kill(taskId)
      await expect.poll(() => backendsOf(host, 'web'), SOON).toEqual(before)
      expect(before).toContain(`${peer.name}-web-1`)
      const url = `http://${peer.overlay.containerIn('dcos').address}:8080/`
      expect((await host.overlay.sendRequests('dcos', 2, [url])).failures).toEqual({})
      const agents = await host.run([
        'getent',
        'ahostsv4',
        'web.marathon.agentip.dcos.thisdcos.directory',
      ])
      expect(agents).toContain(peer.ip)
      expect(JSON.stringify(await statusOf(host))).toContain('navstar host prune')
      await startUntilReady(cluster, peer)
      await expect.poll(async () => (await statusOf(host)).gossip.isComplete, SOON).toBe(true)
    },
  )

  it('starts with zero-filled files, reports them and replaces its former identity', async (ctx) => {
    const { cluster, h1, h2 } = await open(ctx)
    const before = await backendsOf(h1, 'web')
    await h2.killDaemon()
    for (const entry of await readdir(h2.statePath, { withFileTypes: true })) {
      if (entry.isFile()) await writeFile(join(h2.statePath, entry.name), Buffer.alloc(100))
    }
    const declared = Object.entries(STATE_FILES).filter(([, { isOfNode }]) => !isOfNode)
    for (const [name] of declared) await writeFile(join(h2.statePath, name), Buffer.alloc(100))
    await rm(join(h2.statePath, 'dns'), { recursive: true })
    await startUntilReady(cluster, h2)
    const losses = JSON.stringify((await statusOf(h2)).state.losses)
    for (const file of ['identity.pem', 'cluster.journal', 'counters.json', 'vip-owners.json'])
      expect(losses).toContain(file)
    const seen = new Set<string>()
    const countMembers = async () => {
      seen.add((await backendsOf(h1, 'web')).join())
      const { members } = (await statusOf(h1)).gossip
      return [members.alive, Object.values(members).reduce((sum, count) => sum + count)]
    }
    await expect.poll(countMembers, SOON).toEqual([2, 2])
    await countMembers()
    expect([...seen]).toEqual([before.join()])
  })

  it('starts with zero-filled files of the overlay, and reports them', async (ctx) => {
    const { cluster, h1, h2 } = await open(ctx)
    const { self: id } = (await statusOf(h1)).gossip
    const names = Object.entries(STATE_FILES).flatMap(([name, { isOfNode }]) =>
      isOfNode ? name : [],
    )
    await h1.killDaemon()
    for (const name of names) await writeFile(join(h1.statePath, id, name), Buffer.alloc(100))
    await startUntilReady(cluster, h1)
    const losses = JSON.stringify((await statusOf(h1)).state.losses)
    for (const name of names) expect(losses).toContain(name)
    const url = `http://${h1.overlay.containerIn('dcos').address}:8080/`
    expect((await h2.overlay.sendRequests('dcos', 2, [url])).failures).toEqual({})
  })

  it('refuses the state directory of a later version, and leaves it intact', async (ctx) => {
    const { cluster, h1 } = await open(ctx)
    const [path, text] = [join(h1.statePath, 'drains.json'), '{"schema":3}']
    await h1.killDaemon()
    await writeFile(path, text)
    const agent = navstarCommand('agent', '--config=/dev/null', '--state-directory', h1.statePath)
    expect(await h1.run(['sh', '-c', '! "$@" 2>&1', 'sh', ...agent])).toContain('STATE_UNSUPPORTED')
    expect(await readFile(path, 'utf8')).toBe(text)
    await rm(path)
    await startUntilReady(cluster, h1)
  })

  it('keeps the services of an unreadable source after a loss of all files, until an operator confirms', async (ctx) => {
    const { cluster, h1, h2 } = await open(ctx)
    const file = `${h2.statePath}.services.yaml`
    const { vips } = JSON.parse(await h2.waitFor('/v1/navstar/vips')) as VipsView
    const backend = vips.find(({ name }) => name?.startsWith('db.'))?.backends[0]?.address
    await writeFile(file, `services: [{ name: static, port: 80, backends: ['${backend}'] }]`)
    await h2.killDaemon()
    await startUntilReady(cluster, h2, ['--services-file', file])
    const call = () => backendsOf(h1, 'static', 'services')
    await expect.poll(call, SOON).toEqual(['h2-db-2'])
    await h2.killDaemon()
    await writeFile(file, 'services: 5')
    for (const name of await readdir(h2.statePath))
      if (name !== 'dns') await rm(join(h2.statePath, name), { recursive: true })
    await startDaemon(cluster, h2, ['--services-file', file])
    await h2.waitFor('/v1/navstar/status', (text) =>
      /waiting for the tasks of services".*navstar host prune/.test(text),
    )
    // A new task shows that h2 has published all that it knows.
    const taskId = await launch(h2, 6, 'marker')
    await expect.poll(() => addressOf(h1, 'marker'), SOON).toBeDefined()
    await cluster.mesos.kill(taskId)
    for (const host of [h1, h2])
      expect(await backendsOf(host, 'static', 'services')).toEqual(['h2-db-2'])
    expect(await h2.navstar('host', 'prune')).toBe('no longer waiting for the tasks of services\n')
    for (const name of ['static', 'marker'])
      await expect.poll(() => addressOf(h1, name), SOON).toBeUndefined()
    await h2.waitFor('/readyz')
  })

  it('refuses connections to a contested address, even across a restart', async (ctx) => {
    const { sandbox, cluster, h1, h2 } = await open(ctx)
    // The simulated Mesos stays connected, so that it can launch tasks on both sides.
    const sides = [['h1'], ['h2']]
    await partitionFabric(sandbox, sides)
    // Both names hash to the same IPv4 address. The older claim wins it after the partition.
    await launch(h1, 5, 's355')
    await expect.poll(() => backendsOf(h1, 's355'), SOON).toEqual(['h1-s355-5'])
    await launch(h2, 5, 's3012')
    await expect.poll(() => backendsOf(h2, 's3012'), SOON).toEqual(['h2-s3012-5'])
    const address = await addressOf(h2, 's3012')
    await healFabric(sandbox, sides)
    await expect.poll(() => addressOf(h2, 's355'), SOON).toBe(address)
    const call = async () => Object.keys((await h2.sendRequests(2, [`http://${address}/`])).spread)
    await expect.poll(call, SOON).not.toContain('h2-s3012-5')
    expect(await call()).toEqual([])
    await h2.killDaemon()
    await startUntilReady(cluster, h2)
    expect(await call()).toEqual([])
    await expect.poll(call, SOON).toEqual(['h1-s355-5'])
    expect(await backendsOf(h2, 's3012')).toEqual(['h2-s3012-5'])
  })
})

async function openCluster({ sandbox }: OwnedSandbox): Promise<Cluster> {
  const options = { hosts: 2, backendsPerHost: 1, containersPerHost: 6, dataplane: 'ebpf' } as const
  const cluster = await Cluster.open({ sandbox, ...options })
  await Promise.all(cluster.hosts.map((host) => startUntilReady(cluster, host)))
  for (const host of cluster.hosts) await host.overlay.attach('dcos', [])
  for (const host of cluster.hosts)
    await expect.poll(() => backendsOf(host, 'web'), SOON).toEqual(['h1-web-1', 'h2-web-1'])
  return cluster
}

async function startDaemon(
  cluster: Cluster,
  host: ClusterHost,
  extraFlags: readonly string[] = [],
): Promise<void> {
  const flags = [...(host.name === 'h2' ? ['--dataplane', 'nftables'] : []), ...extraFlags]
  await cluster.startDaemon(host, { seedsAll: true, followsMasters: false, flags })
}

async function startUntilReady(
  cluster: Cluster,
  host: ClusterHost,
  flags?: readonly string[],
): Promise<void> {
  await startDaemon(cluster, host, flags)
  await host.waitFor('/readyz')
}

function launch(host: ClusterHost, container: number, name: string): Promise<string> {
  return host.startBackend(container, { name, ports: [{ port: 8080, vips: [`/${name}:80`] }] })
}

/** Calls a VIP by its DNS name, and returns the backends that answered and any errors. */
async function backendsOf(
  host: ClusterHost,
  name: string,
  framework = 'marathon',
): Promise<string[]> {
  const url = `http://${name}.${framework}.l4lb.thisdcos.directory/`
  const { spread, failures } = await host.sendRequests(80, [url])
  return [...Object.keys(spread), ...Object.keys(failures)].sort()
}

async function statusOf(host: ClusterHost): Promise<StatusView> {
  return JSON.parse(await host.waitFor('/v1/navstar/status')) as StatusView
}

/** Returns a VIP's current IPv4 address and port in one host's view. */
async function addressOf(host: ClusterHost, name: string): Promise<string | undefined> {
  const { vips } = JSON.parse(await host.waitFor('/v1/navstar/vips')) as VipsView
  return vips.find((vip) => vip.name?.startsWith(`${name}.`) && vip.address.startsWith('11.'))
    ?.address
}
