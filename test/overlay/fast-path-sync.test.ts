/** Runs the fast path's reconciler on maps in memory, with plain files in place of pins. */
import { existsSync, mkdirSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test, vi } from 'vitest'
import type { loadBpfObject, TcProgramApi } from '../../src/kernel/bpf.ts'
import type { Port } from '../../src/model/port.ts'
import { FastPathSync } from '../../src/overlay/fast-path/sync.ts'
import type { PortBinding } from '../../src/overlay/policy/port-security-rules.ts'
import { FakeBpfContent, FakeBpfMap } from '../../testbed/fakes/bpf-map.ts'
import { testDirectory } from '../context.ts'
import { ip } from '../l4lb/records.ts'
import { cidr, networkOf, nodeIdOf, peerOf } from './cluster.ts'
import { createInputs, createKernel, linkOf, ONE, runRound, tableOf } from './fake-host.ts'

const TWO = networkOf('two', ['9.2.0.0/16 24'])
const CONTAINER: PortBinding = {
  name: 'nv1',
  index: 4,
  mac: peerOf(7).mac,
  addresses: [ip('9.1.1.2')],
}
const PEER_SUBNETS = ['9.1.2.0', '9.2.2.0']
const ALL_ENDPOINTS = ['9.1.1.2', ...PEER_SUBNETS]

function createHost() {
  const directory = join(testDirectory(), 'bpf', 'navstar', 'overlay')
  const mapOf = (keySize: number, valueSize: number, kind: 'hash' | 'array' = 'hash') =>
    new FakeBpfContent({ keySize, valueSize, kind, maxEntries: kind === 'hash' ? 4 : 1 })
  const maps = {
    endpoints: mapOf(24, 24),
    allowed: mapOf(16, 1),
    settings: mapOf(4, 24, 'array'),
    counters: mapOf(4, 8),
    tcp_flows: mapOf(40, 88),
  }
  const object = {
    map: (name: keyof typeof maps) => new FakeBpfMap(maps[name]),
    programId: async () => 1,
    close: () => undefined,
  }
  const bpf = {
    loadBpfObject: async () => {
      mkdirSync(directory, { recursive: true })
      for (const name of Object.keys(maps)) writeFileSync(join(directory, name), '')
      return object as unknown as Awaited<ReturnType<typeof loadBpfObject>>
    },
    areBpfLinksAttached: vi.fn(async () => true),
  }
  const linkPrograms: TcProgramApi = {
    qdiscs: async () => [[4, 'noqueue']],
    attach: async ({ pin }) => {
      writeFileSync(pin, '')
      return true
    },
  }
  const links = [linkOf(2, 'vtep1024'), linkOf(3, 'm-one'), linkOf(4, 'nv1', { masterIndex: 3 })]
  const kernel = { ...createKernel(links), linkPrograms, checksumOffload: async () => true }
  const inputs = { ...createInputs([ONE, TWO]), bindings: tableOf([CONTAINER], ({ name }) => name) }
  const restart = () => new FastPathSync(kernel, inputs, directory, bpf)
  const sync = restart()
  inputs.peers.onChange(({ keys }) => sync.markDirty(keys))
  const endpoints = () =>
    [...maps.endpoints.entries.keys()]
      .map((key) => Buffer.from(key, 'hex').subarray(6, 10).join('.'))
      .sort()
  const pinsOf = (link: number) => readdirSync(directory).filter((pin) => pin.endsWith(`-${link}`))
  return { directory, maps, bpf, kernel, inputs, sync, restart, endpoints, pinsOf }
}

async function configureHost() {
  const host = createHost()
  await runRound(host.sync)
  await runRound(host.sync)
  return host
}

test('adds a container after its programs, and takes only its overlay connections from conntrack', async () => {
  const { maps, kernel, sync, endpoints, pinsOf } = createHost()
  const connections = ['9.1.2.2', '192.0.2.1'].map((address) => ({
    source: { address: ip('9.1.1.2'), port: 40_000 as Port },
    destination: { address: ip(address), port: 80 as Port },
  }))
  vi.spyOn(kernel.conntrack, 'direct').mockResolvedValue(connections)
  const untrack = vi.spyOn(kernel.conntrack, 'untrack')
  await runRound(sync)
  expect([endpoints(), pinsOf(4).length]).toEqual([PEER_SUBNETS, 2])
  await sync.apply(sync.plan())
  expect([endpoints(), await runRound(sync)]).toEqual([ALL_ENDPOINTS, []])
  expect([untrack.mock.calls, maps.tcp_flows.entries.size]).toEqual([
    [[connections.slice(0, 1)]],
    1,
  ])
})

test.for(['networks', 'ownSubnets', 'bindings'] as const)(
  'removes a container only once the table %s is complete',
  async (table) => {
    const { inputs, restart, endpoints, pinsOf } = await configureHost()
    inputs.bindings.replace(new Map())
    inputs[table].update([], false)
    inputs.peers.update([], false)
    const sync = restart()
    expect(await runRound(sync)).toEqual([])
    inputs[table].update([], true)
    await runRound(sync)
    expect([endpoints(), pinsOf(4), pinsOf(2).length]).toEqual([PEER_SUBNETS, [], 2])
  },
)

test('neither removes nor overwrites the last daemon’s peers until all are known', async () => {
  const { maps, inputs, restart, endpoints } = await configureHost()
  const before = [...maps.endpoints.entries]
  const saved = peerOf(3, [], { leases: [...peerOf(2, [ONE]).leases, ...peerOf(3, [ONE]).leases] })
  inputs.peers.update(
    [
      [nodeIdOf(2), undefined],
      [saved.node, saved],
    ],
    false,
  )
  const sync = restart()
  await runRound(sync)
  expect([...maps.endpoints.entries]).toEqual([...before, expect.anything()])
  inputs.peers.update([], true)
  sync.invalidate()
  await runRound(sync)
  expect(endpoints()).toEqual(['9.1.1.2', '9.1.2.0', '9.1.3.0'])
  expect([...maps.endpoints.entries.values()].join()).not.toContain(
    peerOf(2).mac.replaceAll(':', ''),
  )
})

test('follows a subnet to its new owner, and removes those of absent or unreachable peers', async () => {
  const { inputs, sync, endpoints } = await configureHost()
  const peers = [
    peerOf(3, [], { leases: peerOf(2, [ONE]).leases }),
    peerOf(4, [ONE], { nodeIp: ip('2001:db8::4') }),
  ]
  inputs.peers.replace(new Map(peers.map((peer) => [peer.node, peer])))
  await sync.apply(sync.plan())
  expect(endpoints()).toEqual(['9.1.1.2', '9.1.2.0'])
})

test.for([{ isIsolated: true }, { avoidsFastPath: true }] as const)(
  'unpairs a network with %o',
  async (fields) => {
    const { maps, inputs, sync } = await configureHost()
    expect(maps.allowed.entries.size).toBe(1)
    inputs.networks.update([[TWO.name, { ...TWO, ...fields }]])
    sync.invalidate()
    await runRound(sync)
    expect(maps.allowed.entries.size).toBe(0)
  },
)

test('starts a new generation, in which flows are checked again, after each change and full read', async () => {
  const { maps, inputs, sync, restart } = await configureHost()
  const generationAfter = async (target: FastPathSync) => {
    await runRound(target)
    return Buffer.from(maps.settings.entries.get('00000000') ?? '', 'hex').readUInt32LE()
  }
  const first = await generationAfter(sync)
  inputs.bindings.replace(new Map())
  expect(await generationAfter(sync)).toBe(first + 1)
  sync.invalidate()
  expect([await generationAfter(sync), await generationAfter(restart())]).toEqual([
    first + 2,
    first + 3,
  ])
})

test.for(['ingress', 'clsact'])('does not bypass the filters of a new %s qdisc', async (kind) => {
  const { kernel, sync, endpoints, pinsOf } = await configureHost()
  expect(pinsOf(1)).toHaveLength(2)
  kernel.linkPrograms.qdiscs = async () => [
    [1, kind],
    [4, kind],
  ]
  await runRound(sync)
  expect([pinsOf(1), endpoints()]).toEqual([['link-to_uplink-1'], PEER_SUBNETS])
})

test('removes a peer’s subnet when the host starts to use a part of it', async () => {
  const { inputs, sync, endpoints } = await configureHost()
  inputs.host.rangesInUse.update([
    ['br0', { name: 'br0', kind: 'bridge', cidr: cidr('9.2.2.0/25') }],
  ])
  sync.invalidate()
  await runRound(sync)
  expect(endpoints()).toEqual(['9.1.1.2', '9.1.2.0'])
})

test.for([
  { hasOffload: false, linkIndexes: [1] },
  { hasOffload: true, linkIndexes: [1, 5] },
])('leaves the uplink to the VXLAN device with %o', async ({ hasOffload, linkIndexes }) => {
  const { kernel, sync, pinsOf } = await configureHost()
  kernel.checksumOffload = async () => hasOffload
  kernel.routes.paths = async () => [{ linkIndexes }]
  await runRound(sync)
  expect([pinsOf(1).length, pinsOf(2).length]).toEqual([0, 2])
})

test('undoes another program’s changes to its maps and links', async () => {
  const { maps, bpf, sync } = await configureHost()
  expect(await sync.audit()).toBe(true)
  maps.allowed.put(ONE.id + 'f'.repeat(16), '01')
  expect(await sync.audit()).toBe(false)
  await runRound(sync)
  expect([[...maps.allowed.entries.keys()], await sync.audit()]).toEqual([[ONE.id + TWO.id], true])
  maps.settings.put('00000000', '00'.repeat(maps.settings.shape.valueSize))
  expect([await sync.poll(), await sync.audit()]).toEqual([true, false])
  await runRound(sync)
  bpf.areBpfLinksAttached.mockResolvedValueOnce(false)
  expect(await sync.poll()).toBe(false)
  expect((await runRound(sync)).filter(({ kind }) => kind === 'attach')).toHaveLength(6)
})

test('removes the whole fast path if a map is full, because outdated maps could bypass isolation', async () => {
  const { directory, inputs, sync } = await configureHost()
  inputs.peers.update([[nodeIdOf(3), peerOf(3, [ONE, TWO])]])
  await expect(runRound(sync)).rejects.toMatchObject({ code: 'FAST_PATH_FAILED' })
  expect([existsSync(directory), sync.containerCount]).toEqual([false, 0])
})
