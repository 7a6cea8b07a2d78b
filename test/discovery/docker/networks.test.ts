import { join } from 'node:path'
import { expect, test } from 'vitest'
import {
  applyNetworkChange,
  type OverlayBridge,
  planDockerNetworks,
  readDocker,
} from '../../../src/discovery/docker/networks.ts'
import { parseCidr } from '../../../src/model/cidr.ts'
import type { NetworkName } from '../../../src/model/network.ts'
import { testDirectory } from '../../context.ts'
import { ip } from '../../l4lb/records.ts'
import { FakeEngine } from './fake-engine.ts'

function bridge(subnets: readonly string[], mtu = 1450): OverlayBridge {
  const leases = subnets.map((text) => text.split(' ').flatMap((each) => parseCidr(each) ?? []))
  return { network: 'lab' as NetworkName, subnets: leases, mtu }
}

const FIRST = bridge(['10.200.1.0/24'])

async function open(version: string) {
  const socketPath = join(testDirectory(), 'docker.sock')
  const engine = await Object.assign(new FakeEngine(), { version }).listen(socketPath)
  const read = async () => (await readDocker(socketPath)) ?? expect.fail('the engine is down')
  /** Applies the plan, and returns the kinds of its changes. */
  const sync = async (...bridges: OverlayBridge[]) => {
    const snapshot = await read()
    const changes = planDockerNetworks(snapshot, bridges)
    for (const change of changes) await applyNetworkChange(snapshot, change)
    return changes.map(({ kind }) => kind).join()
  }
  return { engine, read, sync }
}

test.for<[string, OverlayBridge[], string]>([
  ['nothing has changed', [FIRST], 'keep'],
  ['the node has a further subnet', [bridge(['10.200.7.0/24', '10.200.1.0/24'])], 'keep'],
  ['the MTU has grown', [bridge(['10.200.1.0/24'], 8950)], 'keep'],
  ['the node has no subnet', [bridge([])], 'wait'],
  ['the node has another subnet', [bridge(['10.200.7.0/24'])], 'replace'],
  ['the MTU has shrunk', [bridge(['10.200.1.0/24'], 1300)], 'replace'],
  ['the overlay network is gone', [], 'remove'],
])('plans the right change if %s', async ([, bridges, expected]) => {
  const { sync } = await open('28.5.2')
  expect(await sync(FIRST)).toBe('create')
  expect(await sync(...bridges)).toBe(expected)
  expect(await sync(...bridges)).toMatch(/^(keep|wait|)$/)
})

test('gives a network the MTU of an encrypted tunnel only once it is idle', async () => {
  const { read, sync } = await open('28.5.2')
  await sync(FIRST)
  const user = { Id: 'a', NetworkSettings: { Networks: { lab: {} } } }
  const plan = async (running: (typeof user)[]) =>
    planDockerNetworks({ ...(await read()), running }, [bridge(['10.200.1.0/24'], 1390)])
  expect(await plan([user])).toMatchObject([{ kind: 'keep' }])
  expect(await plan([])).toMatchObject([{ kind: 'replace' }])
})

test('replaces a network after an upgrade to Docker 28, once no container uses it', async () => {
  const { engine, sync } = await open('20.10.24')
  await sync(FIRST)
  engine.version = '28.0.0'
  const unused = engine.networks
  engine.networks = unused.map((each) => ({ ...each, Containers: { id: { Name: 'db' } } }))
  await expect(sync(FIRST)).rejects.toThrow(/nat-unprotected, but it is in use by db/)
  engine.networks = unused
  expect([await sync(FIRST), await sync(FIRST)]).toEqual(['replace', 'keep'])
})

test('gives Docker the upper half of a subnet that it shares with CNI, and all of a project’s', async () => {
  const { engine, sync } = await open('28.5.2')
  const readPools = () => engine.networks.at(-1)?.IPAM?.Config
  const whole = { Subnet: '10.200.1.0/24', Gateway: '10.200.1.1' }
  await sync({ ...FIRST, project: 'shop' })
  expect(readPools()).toEqual([whole])
  expect(await sync({ ...FIRST, taken: [ip('10.200.1.7'), ip('10.200.1.130')] })).toBe('replace')
  expect(readPools()).toEqual([
    { ...whole, IPRange: '10.200.1.128/25', AuxiliaryAddresses: { cni0: '10.200.1.130' } },
  ])
  await sync(bridge(['fd01::/80']))
  expect(readPools()).toMatchObject([{ IPRange: 'fd01::80:0/105' }])
})

test('never changes a network that the operator has created', async () => {
  const { engine, sync } = await open('28.5.2')
  await sync(FIRST)
  engine.networks = engine.networks.map((each) => ({ ...each, Labels: {} }))
  expect([await sync(FIRST), await sync()]).toEqual(['keep', ''])
  await expect(sync(bridge(['10.200.7.0/24']))).rejects.toThrow('navstar did not create')
})

test.for([{ Options: {} }, { IPAM: { Driver: 'other' } }])(
  'does not use an operator’s network of the same name with %j',
  async (fields) => {
    const { engine, sync } = await open('28.5.2')
    await sync(FIRST)
    engine.networks = engine.networks.map((each) => ({ ...each, ...fields, Labels: {} }))
    await expect(sync(FIRST)).rejects.toThrow('does not use navstar’s bridge')
  },
)

test('keeps the idle network of a project on Docker 20, under any name', async () => {
  const { engine, read, sync } = await open('20.10.24')
  const ofProject = { ...FIRST, project: 'shop' }
  await sync(ofProject)
  engine.networks = engine.networks
    .slice(1)
    .map((each) => ({ ...each, Name: 'renamed', Labels: {} }))
  expect(planDockerNetworks({ ...(await read()), running: [] }, [ofProject])).toEqual([
    { kind: 'keep', name: 'renamed' },
  ])
})

test.for([
  ['20.10.24', '10.200.1.0/24 fd01::/80', 'create'],
  ['20.10.24', 'fd01::/80', 'skip'],
  ['28.5.2', 'fd01::/80', 'create'],
] as const)('Docker %s with subnets %s: %s', async ([version, subnets, expected]) => {
  expect(await (await open(version)).sync(bridge([subnets]))).toBe(expected)
})

test('does not replace the operator’s network even while it is idle', async () => {
  const { engine, read, sync } = await open('28.5.2')
  await sync(FIRST)
  engine.networks = engine.networks.map((each) => ({ ...each, Labels: {} }))
  const idle = { ...(await read()), running: [] }
  expect(planDockerNetworks(idle, [bridge(['10.200.7.0/24'])])).toMatchObject([
    { kind: 'conflict' },
  ])
})
