/** Tests the embedded allocation store with real daemons: its outage, a move, its fence and a restore. */
import { glob, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { backup, DatabaseSync } from 'node:sqlite'
import { afterAll, describe, expect, it, type TestContext, vi } from 'vitest'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import type { StoreView } from '../../../src/api/routes/store.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { OVERLAY_PORT } from '../../../testbed/host/host-overlay.ts'
import { sendRequests } from '../../../testbed/host/host-process.ts'
import { ConnectionStream } from '../../../testbed/load/connection-stream.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

const SOON = { timeout: 30_000, interval: 100 }
const ADD_NETWORK = ['networks', 'add', 'late', '--subnet', '10.201.0.0/16/24']
const BLOCK_GOSSIP = `table inet cut {
  chain input { type filter hook input priority -10; th dport 62501 drop; }
  chain output { type filter hook output priority -10; th dport 62501 drop; }
}`

/** The tests run in order on one cluster, in which a container on h2 keeps calling one on h1. */
describe('three hosts with the store on h1', () => {
  let owned: OwnedSandbox | undefined
  let opening: ReturnType<typeof start> | undefined
  const open = async (ctx: TestContext) => {
    for (const feature of ['root', 'nftables'] as const) await requireFeature(ctx, feature)
    owned ??= await createSandbox(`e${process.pid.toString(36)}`)
    opening ??= start(owned)
    return opening
  }
  afterAll(async () => {
    await (await opening?.catch(() => undefined))?.stream.stop()
    await owned?.close()
  })

  it('let a rebooted host attach containers while the store is down', async (ctx) => {
    const { h1, h2, h3, url, startDaemon, expectNoFailure } = await open(ctx)
    const before = await h3.overlay.attachEmpty('dcos', 'before')
    await h1.killDaemon()
    await reboot(h3)
    await startDaemon(h3)
    const { address, namespace } = await h3.overlay.attachEmpty('dcos', 'after')
    expect(address.replace(/\d+$/, '')).toBe(before.address.replace(/\d+$/, ''))
    await expect
      .poll(
        async () => (await sendRequests(h3.sandbox, namespace, { count: 1, urls: [url] })).failures,
      )
      .toEqual({})
    await expect
      .poll(() => h3.run(['nft', 'list', 'ruleset']))
      .toMatch(/navstar-overlay.*masquerade/s)
    for (const host of [h2, h3]) {
      await untilProblems(host, ['STORE_UNREACHABLE'])
      await host.waitFor('/readyz')
    }
    await expect(h2.navstar(...ADD_NETWORK)).rejects.toThrow('navstar cluster store move')
    await expectNoFailure()
  })

  it('rebuild the lost store on h2, and fence h1 when it returns in a partition', async (ctx) => {
    const { h1, h2, h3, startDaemon, expectNoFailure } = await open(ctx)
    expect(await h3.navstar('cluster', 'store', 'move', h2.ip)).toContain(
      'the nodes rebuild its data',
    )
    await h1.run(['nft', BLOCK_GOSSIP])
    await startDaemon(h1)
    await h1.waitFor('/v1/navstar/store', (text) => text.includes('may have missed a move'))
    await expect(h1.navstar(...ADD_NETWORK)).rejects.toThrow('fenced')
    await h1.run(['nft', 'delete table inet cut'])
    for (const host of [h1, h2, h3]) await untilStoreIsOn(host, h2)
    await h1.navstar(...ADD_NETWORK)
    await h3.waitFor('/v1/navstar/networks', (text) => text.includes('"late"'))
    await h3.overlay.attachEmpty('late', 'late')
    await expectNoFailure()
  })

  it('keep the store on h2 when that host loses its state directory', async (ctx) => {
    const { h1, h2, h3, startDaemon, expectNoFailure } = await open(ctx)
    await h2.killDaemon()
    for await (const path of glob(join(h2.statePath, '!(dns*)')))
      await rm(path, { recursive: true })
    await startDaemon(h2)
    for (const host of [h2, h1, h3]) await untilStoreIsOn(host, h2)
    expect(await h2.navstar('networks')).toContain('late')
    await expectNoFailure()
  })

  it('remove a network that another host uses only with --yes, and a restore does not undo that', async (ctx) => {
    const { h1, h2, h3, expectNoFailure } = await open(ctx)
    const { holder } = JSON.parse(await h2.waitFor('/v1/navstar/store')) as StoreView
    const storePath = holder?.file ?? expect.fail('h2 shows no database file')
    const backupPath = join(h2.statePath, 'claims.bak')
    using store = new DatabaseSync(storePath, { readOnly: true, timeout: 5000 })
    // A copy fails while the daemon holds the database's lock.
    await vi.waitFor(() => backup(store, backupPath), SOON)

    await expect(h1.navstar('networks', 'remove', 'late')).rejects.toThrow('NETWORK_IN_USE')
    await h1.navstar('networks', 'remove', 'late', '--yes')
    await expect.poll(() => h3.run(['ip', 'link']), SOON).not.toContain('m-late')

    using saved = new DatabaseSync(backupPath)
    const query = `SELECT value -> '$.networks.late' AS late FROM claims WHERE path = 'networks'`
    expect(saved.prepare(query).get()).toEqual({ late: expect.any(String) })
    await vi.waitFor(() => backup(saved, storePath), SOON)
    await expect.poll(() => store.prepare(query).get(), SOON).toEqual({ late: null })
    await expectNoFailure()
  })
})

/** Removes the overlay from the kernel, and makes the saved claims those of an earlier boot. */
async function reboot(host: ClusterHost): Promise<void> {
  await host.killDaemon()
  await host.run(['sh', '-ec', 'nft flush ruleset; ip link del m-dcos; ip link del vtep1024'])
  for await (const path of glob(join(host.statePath, '*/overlay-claims.json')))
    await writeFile(path, (await readFile(path, 'utf8')).replace('"boot":"', '"boot":"earlier-'))
}

async function untilProblems(host: ClusterHost, codes: readonly string[]): Promise<void> {
  await host.waitFor('/v1/navstar/status', (text) => {
    const { problems } = JSON.parse(text) as StatusView
    return (
      problems
        .filter(({ part }) => part === 'overlay')
        .map(({ errorCode }) => errorCode)
        .join() === codes.join()
    )
  })
}

async function untilStoreIsOn(host: ClusterHost, holder: ClusterHost): Promise<void> {
  await host.waitFor('/v1/navstar/store', (text) => {
    const { location, nodes, problems } = JSON.parse(text) as StoreView
    return location === `node://${holder.ip}` && nodes === 3 && problems.length === 0
  })
  await untilProblems(host, [])
}

async function start({ sandbox }: OwnedSandbox) {
  const cluster = await Cluster.open({
    sandbox,
    hosts: 3,
    backendsPerHost: 0,
    dataplane: 'nftables',
  })
  const [h1, h2, h3] = [cluster.host('h1'), cluster.host('h2'), cluster.host('h3')]
  const startDaemon = (host: ClusterHost) => cluster.startDaemon(host, { followsMasters: false })
  await startDaemon(h1)
  await h1.overlay.attach('dcos', [])
  await Promise.all([h2, h3].map(startDaemon))
  const { namespace } = await h2.overlay.attachEmpty('dcos', 'client')
  const url = `http://${h1.overlay.containerIn('dcos').address}:${OVERLAY_PORT}/`
  // The timeout is shorter than TCP's first retransmission, so a lost SYN counts as a failure.
  const stream = ConnectionStream.start(h2.sandbox, {
    url,
    namespace,
    perSecond: 20,
    timeoutMs: 950,
  })
  expect(await stream.untilStable(500, 30_000)).toBe(true)
  const sinceMs = stream.since(0).at(-1)?.startedMs ?? 0
  const expectNoFailure = async () => {
    expect(await stream.untilStable(1000, 30_000)).toBe(true)
    expect(stream.since(sinceMs).filter(({ failure }) => failure !== undefined)).toEqual([])
  }
  return { h1, h2, h3, url, stream, startDaemon, expectNoFailure }
}
