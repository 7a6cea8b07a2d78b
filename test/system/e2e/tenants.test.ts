/** Tests that a hostile task on one host does not affect the clients of a service on another host. */
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import type { VipsView } from '../../../src/api/routes/vips.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

const SOON = { timeout: 45_000, interval: 200 }

/** The tests share one cluster. */
describe('a hostile task', () => {
  let owned: OwnedSandbox | undefined
  let opening: Promise<Cluster> | undefined
  const open = async (ctx: TestContext) => {
    for (const feature of ['root', 'nftables'] as const) await requireFeature(ctx, feature)
    owned ??= await createSandbox(`t${process.pid.toString(36)}`)
    opening ??= openCluster(owned)
    const cluster = await opening
    return { cluster, h1: cluster.host('h1'), h2: cluster.host('h2') }
  }
  afterAll(async () => {
    await opening?.catch(() => undefined) // The test that opened it has already failed.
    await owned?.close()
  })

  it('does not take the name of a running service, also after all daemons restart', async (ctx) => {
    const { cluster, h1, h2 } = await open(ctx)
    await launch(h1, 2, 'bank', ['/bank:80'])
    await expect.poll(() => backendsOf(h2, 'bank'), SOON).toEqual(['h1-bank-2'])
    await launch(h2, 2, '!bank', ['/ba/nk:80'])
    const expectSeniorOwnsName = async () => {
      for (const host of cluster.hosts) {
        await expect
          .poll(() => problemsOf(host), SOON)
          .toEqual(expect.arrayContaining(['LABEL_COLLISION', 'NAME_COLLISION']))
        expect(await backendsOf(host, 'bank')).toEqual(['h1-bank-2'])
        const resolve = () => host.run(['getent', 'ahostsv4', 'bank.marathon.mesos'])
        expect(await resolve()).toContain(h1.ip)
        expect(await resolve()).not.toContain(h2.ip)
      }
    }
    await expectSeniorOwnsName()
    await Promise.all(cluster.hosts.map((host) => host.killDaemon()))
    await startUntilReady(cluster)
    await expectSeniorOwnsName()
  })

  it('with overlong and too many labels does not affect other tasks of its host', async (ctx) => {
    const { h1, h2 } = await open(ctx)
    const many = Array.from({ length: 3000 }, (_, at) => `/many:${at + 1}`)
    await launch(h1, 3, 'hostile', [`/${'b.'.repeat(3000)}b:80`, ...many])
    await expect
      .poll(() => problemsOf(h1), SOON)
      .toEqual(expect.arrayContaining(['LABEL_INVALID', 'QUOTA_EXCEEDED']))
    await launch(h1, 4, 'fair', ['/fair:80'])
    await expect.poll(() => backendsOf(h2, 'fair'), SOON).toEqual(['h1-fair-4'])
    expect(await problemsOf(h2)).not.toContain('RECORD_INVALID')
  })
})

async function openCluster({ sandbox }: OwnedSandbox): Promise<Cluster> {
  const options = {
    hosts: 2,
    backendsPerHost: 1,
    containersPerHost: 4,
    dataplane: 'nftables',
  } as const
  const cluster = await Cluster.open({ sandbox, ...options })
  await startUntilReady(cluster)
  return cluster
}

async function startUntilReady(cluster: Cluster): Promise<void> {
  await cluster.startDaemons({ seedsAll: true, followsMasters: false })
  for (const host of cluster.hosts) await host.waitFor('/readyz')
}

function launch(host: ClusterHost, container: number, name: string, vips: readonly string[]) {
  return host.startBackend(container, { name, ports: [{ port: 8080, vips }] })
}

/** Calls a VIP by its DNS name, and returns the backends that answered and any errors. */
async function backendsOf(host: ClusterHost, name: string): Promise<string[]> {
  const url = `http://${name}.marathon.l4lb.thisdcos.directory/`
  const { spread, failures } = await host.sendRequests(20, [url])
  return [...Object.keys(spread), ...Object.keys(failures)].sort()
}

async function problemsOf(host: ClusterHost): Promise<string[]> {
  const { problems } = JSON.parse(await host.waitFor('/v1/navstar/vips')) as VipsView
  return problems.map(({ code }) => code)
}
