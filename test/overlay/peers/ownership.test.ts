import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test, vi } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { indexReserved, toReservedRange } from '../../../src/l4lb/l4lb.ts'
import { AddressPolicy, type ReservedRanges } from '../../../src/l4lb/vips/address-policy.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { Member, MemberState, NodeId } from '../../../src/model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  localIdOf,
  toRecordId,
} from '../../../src/model/record.ts'
import { OVERLAY_DEFAULTS } from '../../../src/overlay/config.ts'
import { arbitrateByStore, isPlannedSubnet } from '../../../src/overlay/peers/ownership.ts'
import { encodeVtep, type OverlayPeer } from '../../../src/overlay/peers/peer.ts'
import { startPeerTracker } from '../../../src/overlay/peers/peers.ts'
import { encodeOwner, RELEASED } from '../../../src/overlay/subnets/schema.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { waitFor } from '../../wait.ts'
import {
  cidr,
  DCOS,
  networkOf,
  nodeIdOf,
  peerOf,
  seenBlockOf,
  tableOfNetworks,
} from '../cluster.ts'
import { MemoryStore, MemoryTree } from '../memory-store.ts'

const VICTIM = peerOf(2)
const VTEP_RANGES = [OVERLAY_DEFAULTS.vtepRange, OVERLAY_DEFAULTS.vtepRange6]

/** Starts a third node, which watches the victim and the hostile node 3. */
function observe(given: { stateDirectory?: string; hasIndependentFamilies?: boolean } = {}) {
  const { hasIndependentFamilies = false } = given
  const clock = new VirtualClock()
  const ctx = { ...testContext(clock), ...given }
  const records = new Table<GossipRecordId, ClusterRecord>()
  const members = new Table<NodeId, Member>()
  const tracker = startPeerTracker(ctx, { self: nodeIdOf(1), records, members })
  const networks = tableOfNetworks([DCOS])
  tracker.checkAgainst(networks, { vtepRanges: VTEP_RANGES, hasIndependentFamilies })
  const publish = (
    number: number,
    changes: Partial<OverlayPeer> = {},
    state: MemberState = 'alive',
  ) => {
    const { node, nodeIp: address } = peerOf(number)
    members.update([[node, { id: node, state, endpoint: { address, port: 1 } } as Member]])
    const record = { ...encodeVtep(peerOf(number, [DCOS], changes)), node, version: 1 }
    records.update([[toRecordId(node, localIdOf(record)), record]])
  }
  const arbitrate = (tree: MemoryTree) =>
    arbitrateByStore(ctx, OVERLAY_DEFAULTS, { store: new MemoryStore(tree), tracker })
  const routed = (number: number) => tracker.peers.snapshot.rows.get(nodeIdOf(number))
  return { ctx, clock, records, networks, tracker, publish, arbitrate, routed }
}

function blockWith(index: number, ...subnets: string[]): Partial<OverlayPeer> {
  return { leases: [{ ...seenBlockOf(DCOS, index), subnets: subnets.map(cidr) }] }
}

function storeOfVictim(): MemoryTree {
  const tree = new MemoryTree()
  for (const pool of ['vteps', `subnets/${DCOS.id}`])
    tree.create(`${pool}/2`, encodeOwner(VICTIM.node))
  return tree
}

const CLAIMS: readonly (readonly [string, Partial<OverlayPeer>])[] = [
  ['subnet, with a version from the future', { leases: [seenBlockOf(DCOS, 2, 2 ** 50)] }],
  ['subnet under another index', blockWith(3, '9.0.2.0/24', 'fd01:b:0:0:2::/80')],
  ['IPv6 subnet', blockWith(3, '9.0.3.0/24', 'fd01:b:0:0:2::/80')],
  ['IPv4 subnet in part', blockWith(3, '9.0.2.0/25', 'fd01:b:0:0:3::/80')],
  ['IPv6 subnet in part', blockWith(3, '9.0.3.0/24', 'fd01:b:0:0:2::/96')],
  ['IPv4 subnet in a superset', blockWith(3, '9.0.2.0/23', 'fd01:b:0:0:3::/80')],
  ['IPv6 subnet in a superset', blockWith(3, '9.0.3.0/24', 'fd01:b::/64')],
  ['container address as its node IP', { nodeIp: '9.0.2.5' as Ip, leases: [] }],
  ['VTEP address as its node IP', { nodeIp: VICTIM.address }],
  ['VTEP address and subnet', { address: VICTIM.address, leases: VICTIM.leases }],
  ['VTEP address', { address: VICTIM.address }],
  ['IPv6 VTEP address', { address6: VICTIM.address6 as NonNullable<OverlayPeer['address6']> }],
  ['MAC', { mac: VICTIM.mac }],
  ['node IP', { nodeIp: VICTIM.nodeIp }],
  ['whole VTEP', { ...VICTIM, node: nodeIdOf(3) }],
]

describe.each(CLAIMS)('a member cannot claim another node’s %s', (_, claim) => {
  const expectNoEffect = ({ routed }: ReturnType<typeof observe>) => {
    expect(routed(2)).toEqual(VICTIM)
    expect(routed(3)?.address).not.toBe(VICTIM.address)
    expect(routed(3)?.leases ?? []).toEqual([])
    expect(routed(3)?.nodeIp).not.toBe(claim.nodeIp ?? VICTIM.nodeIp)
  }

  test.each([false, true])(
    'without a store, while the owner’s daemon is down (DC/OS: %s)',
    (hasIndependentFamilies) => {
      const node = observe({ hasIndependentFamilies })
      node.publish(2)
      node.publish(3, claim)
      node.publish(2, {}, 'unmanaged')
      expectNoEffect(node)
    },
  )

  test('before this node knows the network', () => {
    const node = observe()
    node.networks.replace(new Map())
    node.publish(2)
    node.publish(3, claim)
    node.networks.replace(new Map([[DCOS.name, DCOS]]))
    expectNoEffect(node)
  })

  test('by advertising it first', async () => {
    const node = observe()
    await node.arbitrate(storeOfVictim())
    node.publish(3, claim)
    node.publish(2)
    await waitFor(() => expectNoEffect(node))
  })
})

test('a member cannot divert the traffic to a server by advertising its address', () => {
  const node = observe()
  const reserved: ReservedRanges = new Table()
  node.tracker.protectServers(new AddressPolicy({ ranges: [], allowed: [] }, reserved))
  const master = '10.200.0.1' as Ip
  node.publish(2)
  node.publish(3, { nodeIp: master })
  expect(node.routed(3)).not.toHaveProperty('hasUnverifiedNodeIp')

  const masters = [master, VICTIM.nodeIp].map((each) => toReservedRange('master', each))
  reserved.replace(indexReserved(masters))
  expect(node.routed(3)).toMatchObject({ nodeIp: master, hasUnverifiedNodeIp: true })
  // A master that is itself a member gossips from its address.
  node.publish(2)
  expect(node.routed(2)).toEqual(VICTIM)
})

test('a contested subnet follows its claim in the store, and keeps its owner across a restart', async () => {
  const [node, tree] = [observe(), storeOfVictim()]
  const claim = { leases: [seenBlockOf(DCOS, 2)] }
  await node.arbitrate(tree)
  node.publish(2)
  node.publish(3, claim)
  const { stateDirectory } = node.ctx
  await expect.poll(() => existsSync(join(stateDirectory, 'subnet-owners.json'))).toBe(true)

  const restarted = observe({ stateDirectory })
  restarted.publish(3, claim)
  restarted.publish(2)
  await restarted.arbitrate(new MemoryTree())
  expect(restarted.routed(2)).toEqual(VICTIM)

  tree.replace(`subnets/${DCOS.id}/2`, encodeOwner(nodeIdOf(3)), 0)
  await expect
    .poll(() => node.clock.advance(1000).then(() => node.routed(3)?.leases))
    .toHaveLength(1)
  expect(node.routed(2)?.leases).toEqual([])
})

test('a VTEP that is relayed for a Mesos agent takes nothing from a navstar node', () => {
  const { tracker, publish } = observe({ hasIndependentFamilies: true })
  publish(2)
  expect(tracker.mayRelay(peerOf(3, [DCOS], blockWith(3, '9.0.3.0/24', 'fd01:b:0:0:7::/80')))).toBe(
    true,
  )
  for (const [, claim] of CLAIMS) expect(tracker.mayRelay(peerOf(3, [DCOS], claim))).toBe(false)
})

test('a server is protected from a member that advertised its address earlier', () => {
  const node = observe()
  node.publish(3, { nodeIp: '10.200.0.1' as Ip })
  node.tracker.protectServers({ serverAt: () => 'master', onChange: () => () => undefined })
  expect(node.routed(3)).toHaveProperty('hasUnverifiedNodeIp')
})

test.for([false, true])(
  'a subnet must have its network’s name and lie in its range (DC/OS: %s)',
  (hasIndependentFamilies) => {
    const web = networkOf('web', ['10.7.0.0/16 24'])
    const plan = { networks: [DCOS, web], vtepRanges: [], hasIndependentFamilies }
    expect(isPlannedSubnet(seenBlockOf(web, 255), plan)).toBe(true)
    expect(isPlannedSubnet(seenBlockOf(web, 256), plan)).toBe(false)
    expect(isPlannedSubnet({ ...seenBlockOf(web, 1), network: DCOS.name }, plan)).toBe(false)
    expect(isPlannedSubnet({ ...seenBlockOf(web, 1), index: 2 }, plan)).toBe(false)
  },
)

test('a valid subnet does not cover for an invalid one in the same record', () => {
  const { networks, tracker, publish, routed } = observe()
  const leases = [seenBlockOf(DCOS, 3), { ...seenBlockOf(DCOS, 4), index: 5 }]
  expect(tracker.mayRelay(peerOf(3, [], { leases }))).toBe(false)
  networks.replace(new Map())
  publish(3, { leases })
  expect(routed(3)?.leases, 'an unknown network cannot be checked').toEqual(leases)
  networks.replace(new Map([[DCOS.name, DCOS]]))
  expect(routed(3)).toEqual(peerOf(3))
})

describe('without a store, a contested subnet', () => {
  test.for([
    ['suspect', 2],
    ['dead', 3],
  ] as const)('of a %s node is routed to node %i', ([state, winner]) => {
    const { publish, routed } = observe()
    publish(2, {}, state)
    publish(3, { leases: VICTIM.leases })
    expect([2, 3].filter((number) => routed(number)?.leases.length)).toEqual([winner])
  })

  test('passes to the second advertiser when the first withdraws it', () => {
    const { tracker, publish, routed } = observe()
    publish(2)
    publish(3, { leases: VICTIM.leases })
    expect([...tracker.contested]).toEqual([`subnet ${DCOS.id}/2`])
    publish(2, { leases: [] })
    expect([routed(3)?.leases, tracker.contested.size]).toEqual([VICTIM.leases, 0])
    const agent = peerOf(4, [], { leases: VICTIM.leases })
    expect(tracker.mayRelay(agent)).toBe(false)
    publish(3)
    expect(tracker.mayRelay(agent)).toBe(true)
  })

  test('is not lost to a node IP that was advertised earlier', () => {
    const { publish, routed } = observe()
    publish(3, { nodeIp: '9.0.2.5' as Ip })
    publish(2)
    expect([routed(2), routed(3)]).toEqual([VICTIM, undefined])
  })

  test.for([
    ['unmanaged', 1],
    ['alive', 0],
  ] as const)(
    'passes to a new machine at the node IP of a node that is %s: %i',
    ([state, count]) => {
      const { publish, routed } = observe()
      publish(2, { nodeIp: peerOf(3).nodeIp }, state)
      publish(3, { leases: VICTIM.leases })
      expect(routed(3)?.leases).toHaveLength(count)
    },
  )
})

describe('the owner according to the store', () => {
  /** Node 3 advertises the victim's subnet first, so only the store speaks for the victim. */
  async function startConflict() {
    const [node, tree] = [observe(), storeOfVictim()]
    node.publish(3, { leases: VICTIM.leases })
    node.publish(2)
    await node.arbitrate(tree)
    const runRounds = async () => {
      for (let round = 0; round < 3; round++) {
        await node.clock.advance(60_000)
        await node.ctx.state.write('pending writes', () => undefined)
      }
    }
    await runRounds()
    tree.replace(`subnets/${DCOS.id}/2`, RELEASED, 0)
    return { ...node, runRounds }
  }

  test('stays while the conflict lasts, even if the store loses the claim', async () => {
    const { records, routed, runRounds } = await startConflict()
    records.update([], true)
    await runRounds()
    expect(routed(2)).toEqual(VICTIM)
  })

  test.for([true, false])(
    'is forgotten after the conflict only if all records are known (%s)',
    async (isComplete) => {
      const { records, publish, routed, runRounds } = await startConflict()
      records.update([], isComplete)
      publish(2, { leases: [] })
      await runRounds()
      publish(2)
      expect(routed(2)?.leases).toEqual(isComplete ? [] : VICTIM.leases)
    },
  )

  test('is read for 32 conflicts per second, until all are read', async () => {
    const [node, tree] = [observe(), new MemoryTree()]
    const read = vi.spyOn(tree, 'read')
    const leases = Array.from({ length: 40 }, (_, index) => seenBlockOf(DCOS, index))
    for (const number of [2, 3]) node.publish(number, { leases, mac: VICTIM.mac })
    await node.arbitrate(tree)
    await node.clock.advance(0)
    await node.ctx.state.write('pending writes', () => undefined)
    await node.clock.advance(999)
    expect(read).toHaveBeenCalledTimes(32)
    await node.clock.advance(1)
    expect(read).toHaveBeenCalledTimes(40)
  })
})
