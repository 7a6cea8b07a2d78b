/** Tests that daemons on a faulty host still serve traffic and report the problem. */
import { existsSync } from 'node:fs'
import { cp, mkdir, readdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, describe, expect, it, onTestFinished, type TestContext } from 'vitest'
import type { DcosRecord } from '../../../src/api/routes/dcos-compat.ts'
import type { NetworkDetails } from '../../../src/api/routes/networks.ts'
import type { MembersView } from '../../../src/api/routes/nodes.ts'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import type { VipSummary, VipsView } from '../../../src/api/routes/vips.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand } from '../../../testbed/host/host-process.ts'
import { setPortState } from '../../../testbed/network/fabric.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'
import { openDocumentedApi } from './documented-api.ts'

/** The tests share one cluster and depend on their order. */
describe('a daemon', () => {
  let owned: OwnedSandbox | undefined
  let opening: Promise<Cluster> | undefined
  const open = async (ctx: TestContext): Promise<Cluster> => {
    for (const feature of ['root', 'ebpf'] as const) await requireFeature(ctx, feature)
    opening ??= createSandbox(`b${process.pid.toString(36)}`).then((sandbox) => {
      owned = sandbox
      return Cluster.open({
        sandbox: sandbox.sandbox,
        hosts: 3,
        backendsPerHost: 1,
        dataplane: 'ebpf',
      })
    })
    return opening
  }
  afterAll(async () => {
    await opening?.catch(() => undefined) // The test that opened it has already failed.
    await owned?.close()
  })

  it('serves on a full disk, reports it, and saves its identity once there is space', async (ctx) => {
    const cluster = await open(ctx)
    const host = cluster.host('h1')
    const full = join(host.statePath, 'full')
    await mkdir(host.statePath)
    await execCommand('mount', ['-t', 'tmpfs', '-o', 'size=1m', 'none', host.statePath])
    await execCommand('sh', ['-c', `! cat /dev/zero 2> /dev/null > ${full}`])
    for (const each of [host, cluster.host('h2')]) await cluster.startDaemon(each)
    await host.waitFor('/v1/navstar/vips', (text) => text.match(/"served"/g)?.length === 2)
    const { problems } = await statusOf(host)
    expect(problems.map(({ errorCode }) => errorCode)).toContain('STATE_WRITE_FAILED')
    // A write request, although no token is on disk.
    await host.run(navstarCommand('dns', 'flush', 'example.com'))
    const id = await idOf(host)
    await rm(full)
    await host.waitFor('/v1/navstar/status', (text) => !text.includes('STATE_WRITE_FAILED'))
    await host.overlay.attach('dcos', ['/in-dcos:80'])
    await host.killDaemon()
    await cluster.startDaemon(host)
    expect(await idOf(host)).toBe(id)
  })

  it('rejects a state directory that another daemon uses, and names that daemon', async (ctx) => {
    const host = (await open(ctx)).host('h1')
    const { daemonPid } = host
    const again = navstarCommand('agent', '--state-directory', host.statePath, '--mesos', 'none')
    const said = await host.run(['sh', '-c', '! "$@" 2>&1', 'sh', ...again])
    expect(said).toContain(`process ${daemonPid} has it`)
    expect(host.daemonPid).toBe(daemonPid)
  })

  it('on a cloned host takes a new identity when it reaches peers, leaving the original unaffected', async (ctx) => {
    const cluster = await open(ctx)
    const [original, copy] = [cluster.host('h1'), cluster.host('h3')]
    const [id, leases] = [await idOf(original), await blocksOf(original)]
    // Members are saved every 10 s. A copy without them looks like a single node that has moved.
    await expect
      .poll(() => readdir(original.statePath), { timeout: 30_000 })
      .toContain('members.json')
    const isFile = (path: string) => !/\.(sock|draft)$/.test(path)
    await cp(original.statePath, copy.statePath, { recursive: true, filter: isFile })
    const setLink = async (state: 'up' | 'down') =>
      owned && setPortState(owned.sandbox, copy.name, state)
    await setLink('down')
    await cluster.startDaemon(copy)
    expect((await statusOf(copy)).gossip.reason).toContain('waiting for a reachable peer')
    await setLink('up')
    await copy.waitFor('/v1/navstar/status', (text) => text.includes(`cloned from ${original.ip}`))
    expect((await statusOf(original)).gossip.reason).toContain(`host ${copy.ip} is a clone`)
    await copy.overlay.attach('dcos', ['/in-dcos:80'])
    expect(await blocksOf(copy)).not.toEqual(leases)
    expect(await blocksOf(original)).toEqual(leases)
    expect(await idOf(original)).toBe(id)
    expect((await statusOf(original)).problems.filter(({ part }) => part === 'overlay')).toEqual([])
    const served = (text: string) => vipIn(text)?.backends.length === 2
    const vip = vipIn(await original.waitFor('/v1/navstar/vips', served))
    const urls = [`http://${vip?.address}/`]
    const { failures, spread } = await original.overlay.sendRequests('dcos', 20, urls)
    expect({ failures, from: Object.keys(spread) }).toEqual({
      failures: {},
      from: ['h1-dcos', 'h3-dcos'],
    })
  })

  it('serves the REST API of dcos-net', async (ctx) => {
    const { ask } = await openDocumentedApi((await open(ctx)).host('h1'))
    const {
      name,
      address,
      backends = [],
    } = vipIn(JSON.stringify(await ask('/v1/navstar/vips'))) ?? {}
    const ip = address?.split(':')[0]
    const rows = backends.map((each) => each.address.split(':'))
    const backend = expect.arrayContaining(rows.map(([ip, port]) => ({ ip, port: Number(port) })))
    expect(await ask('/v1/vips')).toContainEqual({ vip: `${name}:80`, protocol: 'tcp', backend })
    expect(await ask('/v1/hosts/{name}', `name=${name}`)).toEqual([{ host: name, ip }])
    const records = await ask<DcosRecord[]>('/v1/records')
    expect(records).toContainEqual({ name, host: ip, rtype: 'A' })
    const service = records.find(({ name }) => name.startsWith('_web._tcp.'))
    const [host, port] = service?.host.split(':') ?? []
    expect(await ask('/v1/services/{name}', `name=${service?.name}`)).toContainEqual({
      service: service?.name,
      host,
      port: Number(port),
      ip: expect.any(String),
    })
    expect(await ask('/v1/config')).toMatchObject({ dataplane: 'ebpf' })
  })

  it('responds in conformance with its OpenAPI document', async (ctx) => {
    const cluster = await open(ctx)
    const [host, other] = [cluster.host('h1'), cluster.host('h2')]
    const { ask, readable } = await openDocumentedApi(host)
    const queries: Readonly<Record<string, string>> = {
      '/v1/navstar/cluster/services/show': 'name=in-dcos',
      '/v1/navstar/connect': 'target=in-dcos',
      '/v1/navstar/vips/show': 'name=in-dcos',
      '/v1/navstar/networks/show': 'name=dcos',
      '/v1/navstar/mesos/tasks': 'task=web',
    }
    await ask('/v1/navstar/cluster/drains', { target: other.ip, isDrained: true, isForced: true })
    await ask('/v1/navstar/status', `node=${other.ip}`)
    // The routes of the migration answer only on a host with dcos-net.
    for (const path of readable.filter((each) => !each.includes('/migration'))) {
      const isOfName = /\{name\}|dns\/query/.test(path)
      await ask(path, isOfName ? 'name=ready.spartan' : queries[path])
    }
    const name = 'added'
    await ask('/v1/navstar/dns/flush', { name })
    await ask('/v1/navstar/networks/add', { name, subnets: ['10.77.0.0/16/24'] })
    await ask('/v1/navstar/networks/set', { name, fields: { mtu: 1300 } })
    await ask('/v1/navstar/networks/remove', { name, isForced: true })
    await ask('/v1/navstar/leave', {})
  })
})

async function statusOf(host: ClusterHost): Promise<StatusView> {
  return JSON.parse(await host.waitFor('/v1/navstar/status')) as StatusView
}

/** Returns the host's subnets in the network `dcos`. */
async function blocksOf(host: ClusterHost): Promise<readonly string[]> {
  const text = await host.waitFor('/v1/navstar/networks/show?name=dcos')
  const { nodes } = JSON.parse(text) as NetworkDetails
  return nodes
    .flatMap(({ isSelf, leases }) => (isSelf ? leases : []))
    .map(({ subnets }) => subnets[0] ?? '')
}

function vipIn(text: string): VipSummary | undefined {
  const { vips } = JSON.parse(text) as VipsView
  return vips.find(({ name, address }) => name?.startsWith('in-dcos.') && address.startsWith('11.'))
}

async function idOf(host: ClusterHost): Promise<string> {
  return (JSON.parse(await host.waitFor('/v1/navstar/nodes')) as MembersView).self
}

it('a daemon that cannot load its dataplane exits before it creates the overlay', async (ctx) => {
  for (const feature of ['root', 'ebpf'] as const) await requireFeature(ctx, feature)
  const { sandbox, close } = await createSandbox(`l${process.pid.toString(36)}`)
  onTestFinished(close)
  const cluster = await Cluster.open({
    sandbox,
    hosts: 1,
    backendsPerHost: 0,
    dataplane: 'ebpf',
    hasFileStore: true,
  })
  const host = cluster.host('h1')
  // The probe still passes, but the loader cannot pin a map where a directory exists.
  await mkdir(join(host.sandbox.pinDirectory, LAYOUT_VERSION, 'vips'), { recursive: true })
  await expect(cluster.startDaemon(host)).rejects.toThrow('BPF_LOAD_FAILED')
  expect(await readdir(sandbox.stateDirectory)).not.toContain('claims.db')
  expect(await host.run(['ip', 'link'])).not.toContain('vtep')
})

it('a daemon that cannot reach its attached BPF programs does not start with another dataplane', async (ctx) => {
  for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
  const { sandbox, close } = await createSandbox(`p${process.pid.toString(36)}`)
  onTestFinished(close)
  const cluster = await Cluster.open({ sandbox, hosts: 1, backendsPerHost: 1, dataplane: 'ebpf' })
  const host = cluster.host('h1')
  const restart = async (...flags: string[]) => {
    await host.killDaemon()
    await cluster.startDaemon(host, { flags })
  }
  // As under `ip netns exec`, the pin directory is not on a BPF file system.
  const withoutPins = ['--dataplane', 'nftables', '--bpf-pin-directory', '/sys/fs/no-bpf/navstar']
  const record = join(host.statePath, 'bpf-attached.json')
  await cluster.startDaemon(host)
  await expect(restart(...withoutPins)).rejects.toThrow('BPF programs of an earlier daemon')
  const recorded = await readFile(record)
  await rm(record) // As after a lost state directory.
  await expect(restart(...withoutPins)).rejects.toThrow('BPF programs of an earlier daemon')
  await writeFile(record, recorded)

  await restart('--dataplane', 'nftables')
  await expect.poll(() => existsSync(record), { timeout: 60_000 }).toBe(false)
  await restart(...withoutPins)

  await writeFile(record, JSON.stringify({ boot: 'an earlier boot' }))
  await restart(...withoutPins)
})
