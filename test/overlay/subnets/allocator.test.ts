import { mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test, vi } from 'vitest'
import { seededRandom } from '../../../src/base/random.ts'
import type { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import { type Cidr, formatCidr, type RangeInUse, subtractCidrs } from '../../../src/model/cidr.ts'
import type { SubnetKey } from '../../../src/model/network.ts'
import { OVERLAY_DEFAULTS } from '../../../src/overlay/config.ts'
import { RepairLog } from '../../../src/overlay/context.ts'
import type { KernelOverlay } from '../../../src/overlay/recovery.ts'
import { SubnetAllocator } from '../../../src/overlay/subnets/allocator.ts'
import type { SubnetUsage } from '../../../src/overlay/subnets/demand.ts'
import type { PeerClaim } from '../../../src/overlay/subnets/schema.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../../context.ts'
import { cidr, DCOS, documentOf, networkOf, nodeIdOf, peerOf, tableOfNetworks } from '../cluster.ts'
import { MemoryStore, MemoryTree } from '../memory-store.ts'

const HOUR_MS = 3_600_000

let runs = 0

/** A host with a state directory that survives daemon restarts. */
class Machine {
  readonly directory: string = testDirectory()
  readonly networks = tableOfNetworks([DCOS])
  readonly usage = new Table<SubnetKey, SubnetUsage>()
  readonly rangesInUse = new Table<string, RangeInUse>()
  readonly #index: number
  readonly #tree: MemoryTree
  readonly #clock: VirtualClock
  #boots = 0
  leaseMs: number = OVERLAY_DEFAULTS.leaseMs
  #scope: Scope | undefined
  store: MemoryStore
  kernel: KernelOverlay = { bridges: [], containers: [] }
  advertisers: (key: SubnetKey) => readonly PeerClaim[] = () => []
  isStoreEmbedded = false
  isCloneCheckPending = false
  /** The VTEP addresses and MACs that another host advertises. */
  takenByPeer: readonly string[] = []
  predecessor: string | undefined
  repairs: RepairLog | undefined

  constructor(index: number, tree: MemoryTree, clock: VirtualClock) {
    this.#index = index
    this.#tree = tree
    this.#clock = clock
    this.store = new MemoryStore(tree)
    tree.create('networks', documentOf([DCOS]).text)
  }

  async start(isReachable = true): Promise<SubnetAllocator> {
    await this.#scope?.close()
    const ctx = {
      ...testContext(this.#clock),
      random: seededRandom(runs++),
      stateDirectory: this.directory,
    }
    this.#scope = ctx.scope
    this.store = new MemoryStore(this.#tree)
    this.store.isReachable = isReachable
    const options = { ...OVERLAY_DEFAULTS, leaseMs: this.leaseMs }
    this.repairs = new RepairLog(ctx)
    const advertisersOfVtep = (key: string) =>
      this.takenByPeer.includes(key) ? [{ node: nodeIdOf(9), isUsed: true }] : []
    const allocation = new SubnetAllocator(ctx, options, {
      kernel: this.kernel,
      peers: {
        advertisersOfSubnet: (key) => this.advertisers(key),
        advertisersOfAddress: advertisersOfVtep,
        advertisersOfMac: advertisersOfVtep,
        isPredecessor: (node) => node === this.predecessor,
        onAdvertisement: () => () => undefined,
      },
      peersLoaded: Promise.resolve(),
      repairs: this.repairs,
      gossip: {
        self: nodeIdOf(this.#index),
        members: new Table(),
        isCloneCheckPending: this.isCloneCheckPending,
      },
      store: this.store,
      mayBridgeOutage: () => this.isStoreEmbedded,
      networks: this.networks,
      usage: this.usage,
      rangesInUse: this.rangesInUse,
      boot: { id: `boot ${this.#boots}`, uptimeMs: () => this.#clock.nowMs() },
    })
    await this.#clock.advance(1000)
    return allocation
  }

  reboot(): void {
    this.#boots++
  }

  async stop(): Promise<void> {
    await this.#scope?.close()
  }
}

/** A clock whose wall time can be shifted. */
class SetClock extends VirtualClock {
  aheadMs = 0

  override wallMs(): number {
    return super.wallMs() + this.aheadMs
  }
}

test('recovers from a wall clock jump of years with one lease renewal', async () => {
  const clock = new SetClock()
  const machine = new Machine(0, new MemoryTree(), clock)
  let allocation = await machine.start()
  const leases = [...allocation.ownSubnets.snapshot.rows.keys()]
  for (const years of [10, -30, 80]) {
    clock.aheadMs = years * 365 * 24 * HOUR_MS
    allocation.isFresh()
    await clock.advance(100)
    expect(allocation.isFresh()).toBe(true)
    allocation = await machine.start()
    expect(allocation.isFresh()).toBe(true)
    expect([...allocation.ownSubnets.snapshot.rows.keys()]).toEqual(leases)
  }
  await machine.stop()
})

test('claims no subnet that its host uses, but keeps a subnet that it already has', async () => {
  const machine = new Machine(0, new MemoryTree(), new VirtualClock())
  const use = (kind: RangeInUse['kind'], ranges: readonly Cidr[]) =>
    machine.rangesInUse.update(
      ranges.map((each) => [formatCidr(each), { name: kind, kind, cidr: each }]),
    )
  const start = async () =>
    [...(await machine.start()).ownSubnets.snapshot.rows.values()].map(({ subnets }) =>
      subnets.map(formatCidr),
    )
  const free = cidr('9.7.7.0/24')
  use('bridge', subtractCidrs(cidr('9.0.0.0/8'), [free]))
  use('route', [cidr('9.0.0.0/8')]) // A route to the whole network is no conflict.
  const expected = [['9.7.7.0/24', expect.any(String)]]
  expect(await start()).toEqual(expected)
  use('uplink', [free])
  expect(await start()).toEqual(expected)
  await machine.stop()
})

describe('a node', () => {
  const clock = new VirtualClock()
  let count = 0
  const machineIn = (tree: MemoryTree) => new Machine(count++, tree, clock)

  test('claims a unique VTEP and a unique subnet of each network within a second', async () => {
    const tree = new MemoryTree()
    const allocations = [await machineIn(tree).start(), await machineIn(tree).start()]
    const leases = allocations.flatMap(({ ownSubnets: leases }) => [
      ...leases.snapshot.rows.values(),
    ])
    expect(leases).toHaveLength(2)
    expect(leases.every(({ isOpen, subnets }) => isOpen && subnets.length === 2)).toBe(true)
    expect(new Set(leases.map(({ subnets }) => subnets.map(formatCidr).join())).size).toBe(2)
    const vteps = allocations.flatMap(({ vteps }) => [...vteps.snapshot.rows.values()])
    expect(new Set(vteps.map(({ address }) => address)).size).toBe(2)
    expect(new Set(vteps.map(({ mac }) => mac)).size).toBe(2)
    expect(allocations.flatMap((allocation) => allocation.problems())).toEqual([])
  })

  test('gets the same claims after a reboot', async () => {
    const machine = machineIn(new MemoryTree())
    const before = heldBy(await machine.start())
    machine.reboot()
    expect(heldBy(await machine.start())).toEqual(before)
  })

  test('assigns addresses without the store for most of a lease, even after a daemon restart', async () => {
    const machine = machineIn(new MemoryTree())
    await machine.start()
    const allocation = await machine.start(false)
    expect(heldBy(allocation).leases).toHaveLength(1)
    expect(allocation.isFresh()).toBe(true)
    clock.leap(19 * HOUR_MS)
    expect(allocation.isFresh()).toBe(false)
    expect(allocation.problems()).toMatchObject([{ code: 'ALLOCATION_UNCONFIRMED' }])
    expect(heldBy(allocation).leases).toHaveLength(1)
    machine.store.isReachable = true
    await clock.advance(60_000)
    expect(allocation.isFresh()).toBe(true)
  })

  test('assigns no address after a reboot until the store responds', async () => {
    const machine = machineIn(new MemoryTree())
    await machine.start()
    machine.reboot()
    const allocation = await machine.start(false)
    expect(allocation.isFresh()).toBe(false)
    expect(allocation.ownSubnets.snapshot).toMatchObject({ isComplete: false })
    expect(heldBy(allocation).leases).toEqual([])
  })

  test('claims another subnet when nearly full, and releases it after it has been empty', async () => {
    const machine = machineIn(new MemoryTree())
    const allocation = await machine.start()
    const keys = () => [...allocation.ownSubnets.snapshot.rows.keys()]
    const use = (counts: readonly number[]) =>
      machine.usage.replace(
        new Map(keys().map((key, at) => [key, usageOf(counts[at] ?? 0)] as const)),
      )
    use([230])
    await clock.advance(1000)
    expect(keys()).toHaveLength(2)
    use([230, 0])
    await clock.advance(HOUR_MS)
    expect(keys()).toHaveLength(2)
    use([100, 0])
    await clock.advance(HOUR_MS)
    expect(keys()).toHaveLength(1)
  })

  test('stops assigning addresses when a clone takes over its lease', async () => {
    const tree = new MemoryTree()
    const original = await machineIn(tree).start()
    const copy = new Machine(count - 1, tree, clock)
    const later = await copy.start()
    await clock.advance(301_000)
    expect([original.isFresh(), later.isFresh()]).toEqual([false, true])
    expect(original.problems()).toMatchObject([{ code: 'NODE_ID_DUPLICATE' }])
    expect(later.problems()).toEqual([])
  })

  test('frees the claims of a node that was unreachable for a whole lease', async () => {
    const tree = new MemoryTree()
    const [lost, other] = [machineIn(tree), machineIn(tree)]
    for (const machine of [lost, other]) machine.leaseMs = 240_000
    const { leases } = heldBy(await lost.start())
    await lost.stop()
    await other.start()
    await clock.advance(400_000)
    expect(tree.read(`subnets/${leases[0]}`)?.value).toBe('{}')
    expect(tree.readAll('nodes').size).toBe(1)
  })

  test('releases the subnets of a removed network', async () => {
    const machine = machineIn(new MemoryTree())
    const allocation = await machine.start()
    machine.networks.replace(new Map())
    await clock.advance(1000)
    expect(allocation.ownSubnets.snapshot.rows.size).toBe(0)
    const values = [...(await machine.store.readAll(`subnets/${DCOS.id}`)).values()]
    expect(values.map(({ value }) => value)).toEqual(['{}'])
  })
})

describe('after data is lost, a node', () => {
  const owner = (index: number) => `{"node":"${nodeIdOf(index)}"}`
  const setUp = async (used = 1) => {
    const [tree, clock] = [new MemoryTree(), new VirtualClock()]
    const machine = new Machine(0, tree, clock)
    const restore = tree.backUp()
    const allocation = await machine.start()
    const held = heldBy(allocation)
    machine.usage.replace(new Map(held.leases.map((key) => [key, usageOf(used)])))
    await clock.advance(100)
    return { tree, clock, machine, restore, allocation, held, path: `subnets/${held.leases[0]}` }
  }

  test('writes its claims back within a second and reports the repair', async () => {
    const { tree, clock, machine, restore, allocation, held, path } = await setUp()
    restore()
    await clock.advance(1000)
    expect(tree.read(path)?.value).toBe(owner(0))
    expect(heldBy(allocation)).toEqual(held)
    expect(machine.repairs?.summary?.count).toBe(2)
  })

  test('only reads in a new session if the store is intact', async () => {
    const { tree, clock, machine } = await setUp()
    const onWrite = vi.fn()
    tree.onChange(onWrite)
    machine.store.isReachable = true
    await clock.advance(1000)
    expect(onWrite).not.toHaveBeenCalled()
  })

  test('does not mistake its lease from an earlier boot for a clone', async () => {
    const { tree, clock, machine } = await setUp()
    const restore = tree.backUp()
    machine.reboot()
    const allocation = await machine.start()
    restore()
    await clock.advance(1000)
    expect(allocation.problems()).toEqual([])
  })

  test.each([
    { used: 1, isUsed: false, winner: 0 },
    { used: 0, isUsed: false, winner: 1 },
    { used: 1, isUsed: true, winner: 1 },
  ])('resolves a claim that names another owner: %o', async ({ used, isUsed, winner }) => {
    const { tree, clock, machine, restore, held, path } = await setUp(used)
    machine.advertisers = (key) => (key === held.leases[0] ? [{ node: nodeIdOf(1), isUsed }] : [])
    restore()
    tree.create(path, owner(1))
    await clock.advance(1000)
    expect(tree.read(path)?.value).toBe(owner(winner))
  })

  test('never claims a subnet that a peer advertises', async () => {
    const machine = new Machine(0, new MemoryTree(), new VirtualClock())
    const free: SubnetKey = `${DCOS.id}/77`
    machine.advertisers = (key) => (key === free ? [] : [{ node: nodeIdOf(1), isUsed: false }])
    expect(heldBy(await machine.start()).leases).toEqual([free])
  })

  test('takes over the subnet, VTEP and MAC of its previous identity from the kernel', async () => {
    const { tree, clock, machine, allocation, held, path } = await setUp()
    await machine.stop()
    const [vtep] = allocation.vteps.snapshot.rows.values()
    const subnets = [...allocation.ownSubnets.snapshot.rows.values()].flatMap(
      (each) => each.subnets,
    )
    const successor = new Machine(1, tree, clock)
    successor.predecessor = nodeIdOf(0)
    const bridges = [{ network: DCOS.name, subnets, portCount: 0 }]
    successor.kernel = { ...(vtep && { vtep }), bridges, containers: [] }
    const after = await successor.start()
    expect(heldBy(after)).toEqual(held)
    expect([...after.vteps.snapshot.rows.values()]).toEqual([vtep])
    expect(tree.read(path)?.value).toBe(owner(1))
  })

  test('does not release a subnet while its claims file is outdated', async () => {
    const { tree, clock, machine, path } = await setUp()
    const file = join(machine.directory, 'overlay-claims.json')
    rmSync(file)
    mkdirSync(file)
    machine.networks.replace(new Map())
    await clock.advance(5000)
    expect(tree.read(path)?.value).toBe(owner(0))
    rmSync(file, { recursive: true })
    await clock.advance(15_000)
    expect(tree.read(path)?.value).toBe('{}')
  })
})

test.each([
  { taken: 4094, vteps: [expect.stringMatching(/^44\.128\.(1[6-9]|2\d|3[01])\./)] },
  { taken: 16_384, vteps: [] },
])('makes few writes when $taken VTEP addresses are taken', async ({ taken, vteps }) => {
  const [tree, clock, onWrite] = [new MemoryTree(), new VirtualClock(), vi.fn()]
  for (let index = 1; index <= taken; index++) tree.create(`vteps/${index}`, '{"node":"a"}')
  tree.onChange(onWrite)
  const allocation = await new Machine(0, tree, clock).start()
  await clock.advance(19_000)
  expect(heldBy(allocation).vteps).toEqual(vteps)
  expect(onWrite.mock.calls.length).toBeLessThan(80)
})

function heldBy({ ownSubnets: leases, vteps }: SubnetAllocator) {
  return {
    leases: [...leases.snapshot.rows.keys()],
    vteps: [...vteps.snapshot.rows.values()].map(({ address }) => address),
  }
}

function usageOf(used: number): SubnetUsage {
  return { used, leaked: 0, resting: 0, free: 253 - used }
}

describe('while the embedded store is down, a node', () => {
  async function startEmbedded() {
    const clock = new VirtualClock()
    const tree = new MemoryTree()
    const machine = new Machine(0, tree, clock)
    machine.isStoreEmbedded = true
    const allocation = await machine.start()
    return { clock, tree, machine, allocation, subnets: listOpenSubnets(allocation) }
  }
  const listOpenSubnets = ({ ownSubnets }: SubnetAllocator) =>
    [...ownSubnets.snapshot.rows].filter(([, { isOpen }]) => isOpen).map(([key]) => key)

  test('assigns addresses after its lease has run out, unless a peer has its subnet', async () => {
    const { clock, machine, allocation, subnets } = await startEmbedded()
    machine.store.isReachable = false
    clock.leap(48 * HOUR_MS)
    await clock.advance(1000)
    expect([allocation.isFresh(), listOpenSubnets(allocation)]).toEqual([true, subnets])
    machine.advertisers = () => [{ node: nodeIdOf(1), isUsed: true }]
    await clock.advance(20_000)
    expect(listOpenSubnets(allocation)).toEqual([])
  })

  test('uses its subnets after each reboot, and confirms them when the store returns', async () => {
    const { clock, tree, machine, subnets } = await startEmbedded()
    machine.reboot()
    await machine.start(false)
    machine.reboot()
    const allocation = await machine.start(false)
    expect([allocation.problems(), listOpenSubnets(allocation)]).toEqual([[], subnets])
    expect(allocation.ownSubnets.snapshot.isComplete).toBe(true)
    const version = tree.read(`subnets/${subnets[0]}`)?.version ?? 0
    machine.store.isReachable = true
    await clock.advance(100)
    expect(tree.read(`subnets/${subnets[0]}`)?.version).toBeGreaterThan(version)
    expect([allocation.problems(), listOpenSubnets(allocation)]).toEqual([[], subnets])
  })

  test('does not take back a subnet that a peer advertises after a reboot', async () => {
    const { machine } = await startEmbedded()
    machine.reboot()
    machine.advertisers = () => [{ node: nodeIdOf(1), isUsed: false }]
    expect((await machine.start(false)).ownSubnets.snapshot.rows.size).toBe(0)
  })

  test('finishes loading after a restart although a further subnet has to wait', async () => {
    const { machine } = await startEmbedded()
    const web = networkOf('web', ['10.7.0.0/16 24'])
    machine.store.isReachable = false
    machine.networks.update([[web.name, web]])
    expect((await machine.start(false)).ownSubnets.snapshot.isComplete).toBe(true)
  })
})

describe('a starting node', () => {
  const VTEP = peerOf(9)
  const SUBNET: SubnetKey = `${DCOS.id}/7`
  const bridgeWith = (portCount: number, subnet = '9.0.7.0/24') => ({
    network: DCOS.name,
    subnets: [cidr(subnet)],
    portCount,
  })

  function machineWith(kernel: Partial<KernelOverlay>) {
    const [tree, clock] = [new MemoryTree(), new VirtualClock()]
    const machine = new Machine(0, tree, clock)
    machine.kernel = { ...machine.kernel, ...kernel }
    return { tree, clock, machine }
  }

  test('writes nothing while another host may have its node id', async () => {
    const { tree, machine } = machineWith({})
    machine.isCloneCheckPending = true
    await machine.start()
    expect([...tree.readAll('').keys()]).toEqual(['networks'])
  })

  test('releases no subnet and advertises no VTEP while its network is still loading', async () => {
    const { tree, clock, machine } = machineWith({ bridges: [bridgeWith(0)] })
    await machine.start()
    machine.networks.update([[DCOS.name, undefined]], false)
    const allocation = await machine.start()
    expect([tree.read(`subnets/${SUBNET}`)?.value, heldBy(allocation).vteps]).toEqual([
      `{"node":"${nodeIdOf(0)}"}`,
      [],
    ])
    machine.networks.update([], true)
    await clock.advance(1000)
    expect(tree.read(`subnets/${SUBNET}`)?.value).toBe('{}')
  })

  test('advertises its saved VTEP at once if it knows the networks of all its subnets', async () => {
    const { machine } = machineWith({})
    const before = heldBy(await machine.start())
    machine.networks.update([], false)
    expect(heldBy(await machine.start(false))).toEqual(before)
  })

  test('reports a network whose subnets are all taken or used by the host, until one is free', async () => {
    const { tree, clock, machine } = machineWith({})
    const tiny = networkOf('dcos', ['9.0.0.0/23 24'])
    machine.networks.update([[tiny.name, tiny]])
    tree.create(`subnets/${tiny.id}/0`, '{"node":"a"}')
    machine.rangesInUse.update([['br0', { name: 'br0', kind: 'bridge', cidr: cidr('9.0.1.0/24') }]])
    const allocation = await machine.start()
    expect(allocation.problems()).toMatchObject([{ code: 'SUBNETS_EXHAUSTED' }])
    machine.rangesInUse.replace(new Map())
    await clock.advance(60_000)
    expect([heldBy(allocation).leases, allocation.problems()]).toEqual([[`${tiny.id}/1`], []])
  })

  test('does not return to a subnet that it found in the kernel and has released since', async () => {
    const { clock, machine } = machineWith({ bridges: [bridgeWith(1)] })
    const allocation = await machine.start()
    for (const network of [undefined, DCOS]) {
      machine.networks.update([[DCOS.name, network]])
      expect(allocation.ownSubnets.snapshot.isComplete).toBe(true)
      await clock.advance(1000)
    }
    expect(heldBy(allocation).leases).toEqual([expect.not.stringMatching(/\/7$/)])
  })

  test('advertises its VTEP only together with the subnets in its kernel', async () => {
    const { clock, machine } = machineWith({ vtep: VTEP, bridges: [bridgeWith(1)] })
    const allocation = await machine.start(false)
    const seen: unknown[] = []
    allocation.vteps.onChange(() => seen.push(heldBy(allocation)))
    machine.store.isReachable = true
    await clock.advance(15_000)
    expect(seen).toEqual([{ leases: [SUBNET], vteps: [VTEP.address] }])
  })

  test.for<[string, Partial<KernelOverlay>, boolean]>([
    [
      'with containers wins',
      { vtep: VTEP, bridges: [bridgeWith(1), bridgeWith(0, '9.0.8.0/24')] },
      true,
    ],
    ['without containers loses', { vtep: VTEP, bridges: [bridgeWith(0)] }, false],
    ['on a cloned host loses', { bridges: [bridgeWith(1)] }, false],
  ])('%s the claims in its kernel against their owner in the store', async ([, kernel, wins]) => {
    const { tree, machine } = machineWith(kernel)
    for (const path of [`subnets/${SUBNET}`, 'vteps/9']) tree.create(path, '{"node":"a"}')
    const { leases, vteps } = heldBy(await machine.start())
    expect([leases.includes(SUBNET), vteps.includes(VTEP.address)]).toEqual([wins, wins])
  })

  test('ignores addresses in its kernel that are not part of the address plan', async () => {
    const bridges = [
      bridgeWith(1, '9.0.7.0/25'),
      bridgeWith(1, '10.0.7.0/24'),
      { ...bridgeWith(1), network: networkOf('gone', []).name },
    ]
    const { machine } = machineWith({ vtep: { ...VTEP, address: VTEP.nodeIp }, bridges })
    expect(heldBy(await machine.start())).toEqual(heldBy(await machineWith({}).machine.start()))
  })

  test('gives up the VTEP address and MAC in its kernel if another host uses them', async () => {
    const { tree, machine } = machineWith({ vtep: VTEP, bridges: [bridgeWith(1)] })
    tree.create('vteps/9', `{"node":"${VTEP.node}"}`)
    machine.takenByPeer = [VTEP.address, VTEP.mac]
    const [vtep] = (await machine.start()).vteps.snapshot.rows.values()
    expect(vtep?.mac).toBe(peerOf(0).mac)
    expect(vtep?.address).not.toBe(VTEP.address)
  })
})
