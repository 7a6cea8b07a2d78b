/** Tests that containers stay connected while the allocation store or a node's files are lost or forged. */
import { readdir, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, describe, expect, it, onTestFinished, type TestContext } from 'vitest'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { OVERLAY_PORT } from '../../../testbed/host/host-overlay.ts'
import { firstLine, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { ConnectionStream } from '../../../testbed/load/connection-stream.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

const SOON = { timeout: 30_000, interval: 200 }

/** The tests share one cluster, in which a container on h1 keeps calling a container on h2. */
describe('containers on two hosts', () => {
  let owned: OwnedSandbox | undefined
  let opening: ReturnType<typeof start> | undefined
  const open = async (ctx: TestContext) => {
    for (const feature of ['root', 'nftables'] as const) await requireFeature(ctx, feature)
    owned ??= await createSandbox(`l${process.pid.toString(36)}`)
    opening ??= start(owned)
    return opening
  }
  afterAll(async () => {
    await (await opening?.catch(() => undefined))?.stream.stop()
    await owned?.close()
  })

  it('stay connected while the store is emptied, and the nodes report the repair', async (ctx) => {
    const { cluster, storePath, expectNoFailure } = await open(ctx)
    using store = new DatabaseSync(storePath, { timeout: 5000 })
    const claims = store.prepare(`SELECT path, value FROM claims WHERE value LIKE '{"node"%'`)
    const before = claims.all()
    store.exec('DELETE FROM claims')
    await expect.poll(() => claims.all(), SOON).toEqual(before)
    for (const host of cluster.hosts) await untilRepaired(host)
    await expectNoFailure()
  })

  it.for(['zero-filled', 'deleted'])(
    'stay connected when a node’s files are %s',
    async (damage, ctx) => {
      const { cluster, server, address, expectNoFailure } = await open(ctx)
      await server.killDaemon()
      for (const name of await readdir(server.statePath, { recursive: true })) {
        const path = join(server.statePath, name)
        if (damage === 'deleted' && !name.startsWith('dns'))
          await rm(path, { recursive: true, force: true })
        else if (/^[0-9a-f]{32}\//.test(name)) await writeFile(path, Buffer.alloc(4096))
      }
      await cluster.startDaemon(server)
      await untilRepaired(server)
      const used = /navstar_overlay_addresses\{network="dcos",state="used"\} 1\n/
      await server.waitFor('/metrics', (text) => used.test(text))
      expect(await server.run(['ip', '-4', 'address', 'show', 'm-dcos'])).toContain(
        address.replace(/\d+$/, '1/24'),
      )
      const isSettled = (text: string) =>
        (JSON.parse(text) as StatusView).gossip.members.alive === 2
      await cluster.host('h1').waitFor('/v1/navstar/status', isSettled)
      await expectNoFailure()
    },
  )

  it('stay connected when a writer without the cluster key removes their network', async (ctx) => {
    const { storePath, expectNoFailure } = await open(ctx)
    using store = new DatabaseSync(storePath, { timeout: 5000 })
    const manifest = store.prepare(
      `SELECT json_extract(value, '$.networks') FROM claims WHERE path = 'networks'`,
    )
    const before = manifest.get()
    store.exec(
      `UPDATE claims SET value = json_remove(value, '$.networks.dcos'), version = version + 1 WHERE path = 'networks'`,
    )
    expect(manifest.get()).not.toEqual(before)
    await expect.poll(() => manifest.get(), SOON).toEqual(before)
    await expectNoFailure()
  })

  it('stay connected when a member claims their subnet', async (ctx) => {
    const { cluster, server, directory, expectNoFailure } = await open(ctx)
    const client = cluster.host('h1')
    const routes = () => client.run(['ip', '-6', 'route', 'show', 'dev', 'vtep1024'])
    const before = await routes()
    const program = join(import.meta.dirname, 'hostile-member-main.ts')
    const files = [join(directory, 'cluster.key'), join(directory, 'hostile')]
    const hostile = spawnOnHost(client.sandbox, [
      process.execPath,
      program,
      cluster.id,
      ...files,
      client.ip,
      server.ip,
    ])
    onTestFinished(() => void hostile.kill())
    await firstLine(hostile, 'published')
    await client.waitFor('/v1/navstar/status', (text) => text.includes('PEER_CONFLICT'))
    await expectNoFailure()
    expect(await routes()).toBe(before)
  })
})

async function untilRepaired(host: ClusterHost): Promise<void> {
  await host.waitFor('/v1/navstar/status', (text) => {
    const { overlay, problems } = JSON.parse(text) as StatusView
    return overlay?.repairs !== undefined && problems.every(({ part }) => part !== 'overlay')
  })
}

async function start({ sandbox }: OwnedSandbox) {
  const cluster = await Cluster.open({
    sandbox,
    hosts: 2,
    backendsPerHost: 1,
    dataplane: 'nftables',
    hasFileStore: true,
  })
  await cluster.startDaemons()
  for (const host of cluster.hosts) await host.overlay.attach('dcos', [])
  const [client, server] = [cluster.host('h1'), cluster.host('h2')]
  const { address } = server.overlay.containerIn('dcos')
  // The timeout is shorter than TCP's first retransmission, so a lost SYN counts as a failure.
  const stream = ConnectionStream.start(client.sandbox, {
    url: `http://${address}:${OVERLAY_PORT}/`,
    namespace: client.overlay.containerIn('dcos').namespace,
    perSecond: 50,
    timeoutMs: 950,
  })
  expect(await stream.untilStable(500, SOON.timeout)).toBe(true)
  const sinceMs = stream.since(0).at(-1)?.startedMs ?? 0
  return {
    cluster,
    server,
    address,
    stream,
    directory: sandbox.stateDirectory,
    storePath: join(sandbox.stateDirectory, 'claims.db'),
    expectNoFailure: async () => {
      expect(await stream.untilStable(2000, SOON.timeout)).toBe(true)
      expect(stream.since(sinceMs).filter(({ failure }) => failure !== undefined)).toEqual([])
    },
  }
}
