import { beforeEach, describe, expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { NodeAllocation, Vtep } from '../../../src/model/network.ts'
import { type NodeSubnet, type SubnetKey, subnetKeyOf } from '../../../src/model/network.ts'
import type { Member, MemberState, NodeId } from '../../../src/model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  localIdOf,
  RECORD_KINDS,
  toRecordId,
} from '../../../src/model/record.ts'
import type { NodeEncryption, OverlayPeer } from '../../../src/overlay/peers/peer.ts'
import { decodeVtep, encodeVtep } from '../../../src/overlay/peers/peer.ts'
import {
  advertiseAgentVteps,
  exchangeVteps,
  startPeerTracker,
  type VtepGossip,
} from '../../../src/overlay/peers/peers.ts'
import type { SubnetUsage } from '../../../src/overlay/subnets/demand.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { DCOS, nodeIdOf, peerOf, seenBlockOf } from '../cluster.ts'

const self = nodeIdOf(1)

describe('peers', () => {
  let records: Table<GossipRecordId, ClusterRecord>
  let members: Table<NodeId, Member>
  let vteps: Table<NodeId, Vtep>
  let leases: Table<SubnetKey, NodeSubnet>
  let nodeIp: Ip | undefined
  let clock: VirtualClock
  let peers: VtepGossip
  let errorCodes: () => Promise<unknown[]>

  beforeEach(() => {
    records = new Table()
    members = new Table()
    vteps = new Table()
    leases = new Table()
    nodeIp = peerOf(1).nodeIp
    clock = new VirtualClock()
    const gossip = { self, records, members }
    const ctx = testContext(clock)
    errorCodes = async () => (await ctx.health.list()).map(({ errorCode }) => errorCode)
    peers = exchangeVteps(ctx, {
      gossip,
      vteps,
      ownSubnets: leases,
      nodeIp: () => nodeIp,
    })
  })

  function publish(published: OverlayPeer, version = 1): void {
    const record = { ...encodeVtep(published), node: published.node, version }
    records.update([[toRecordId(published.node, localIdOf(record)), record]], true)
  }

  function setState(number: number, state: MemberState | undefined): void {
    const id = nodeIdOf(number)
    members.update([[id, state && ({ id, state } as Member)]])
  }

  const found = () => [...peers.peers.snapshot.rows.values()]

  test('stay while suspect or dead, and are removed when they leave or are forgotten', () => {
    publish(peerOf(2))
    expect(found()).toEqual([])
    setState(2, 'alive')
    expect(found()).toEqual([peerOf(2)])
    const { revision } = peers.peers.snapshot
    for (const state of ['suspect', 'dead'] as const) setState(2, state)
    expect(peers.peers.snapshot.revision).toBe(revision)
    setState(2, undefined)
    expect(found()).toEqual([])
    setState(2, 'alive')
    setState(2, 'left')
    expect(found()).toEqual([])
  })

  test('are not affected by another peer’s invalid record', async () => {
    for (const number of [2, 3]) setState(number, 'alive')
    publish(peerOf(2))
    const record = {
      ...encodeVtep(peerOf(3)),
      value: Buffer.from('{'),
      node: nodeIdOf(3),
      version: 1,
    }
    records.update([[toRecordId(nodeIdOf(3), localIdOf(record)), record]])
    expect(found()).toEqual([peerOf(2)])
    expect(await errorCodes()).toEqual(['RECORD_INVALID'])
    publish(peerOf(3))
    expect(await errorCodes()).toEqual([])
  })

  test.each([
    [2, 3],
    [3, 2],
  ])(
    'that advertise the same subnet lose it to the earlier advertiser, whatever their versions (%i, %i)',
    async (one, other) => {
      for (const number of [one, other]) {
        setState(number, 'alive')
        publish(
          peerOf(number, [DCOS], {
            leases: [seenBlockOf(DCOS, 7, number), seenBlockOf(DCOS, number)],
          }),
        )
      }
      const blocksOf = (number: number) =>
        peers.peers.snapshot.rows.get(nodeIdOf(number))?.leases.map(({ index }) => index)
      expect([blocksOf(one), blocksOf(other)]).toEqual([[7, one], [other]])
      expect(await errorCodes()).toEqual(['PEER_CONFLICT'])
      setState(one, 'left')
      expect(blocksOf(other)).toEqual([7, other])
      expect(await errorCodes()).toEqual([])
    },
  )

  test('that advertise the same address lose it to the alive member', () => {
    setState(2, 'dead')
    setState(3, 'alive')
    publish(peerOf(2))
    publish(peerOf(3, [DCOS], { nodeIp: peerOf(2).nodeIp }))
    expect(found().map(({ node }) => node)).toEqual([nodeIdOf(3)])
  })

  test('that are one host under two node ids never lose its subnet', async () => {
    for (const [old, successor] of [
      [2, 3],
      [5, 4],
    ] as const) {
      for (const number of [old, successor]) setState(number, 'alive')
      publish(peerOf(old))
      publish({ ...peerOf(old), node: nodeIdOf(successor), leases: [seenBlockOf(DCOS, old, 2)] })
    }
    expect(found().flatMap(({ leases }) => leases.map(({ index }) => index))).toEqual([2, 5])
    expect(await errorCodes()).toEqual([])
  })

  test('count as this host’s predecessor at its address, but not as the original of a clone', () => {
    const { mac: inheritedMac, node } = peerOf(2)
    const host = { nodeIp: () => nodeIp, inheritedMac }
    const tracker = startPeerTracker(testContext(clock), { self, records, members }, host)
    setState(2, 'alive')
    publish(peerOf(2))
    expect(tracker.isPredecessor(node)).toBe(false)
    expect(tracker.advertisersOfMac(inheritedMac)).toMatchObject([{ node }])
    publish(peerOf(2, [DCOS], { nodeIp: peerOf(1).nodeIp }))
    expect(tracker.isPredecessor(node)).toBe(true)
    expect(tracker.advertisersOfMac(inheritedMac)).toEqual([])
  })

  test('lose every conflict with this node', async () => {
    setState(2, 'alive')
    leases.update([[subnetKeyOf(seenBlockOf(DCOS, 1)), seenBlockOf(DCOS, 1, 1)]], true)
    vteps.update([[self, peerOf(1)]])
    setState(1, 'alive')
    publish(peerOf(2, [DCOS], { leases: [seenBlockOf(DCOS, 1, 99), seenBlockOf(DCOS, 2)] }))
    expect(found()).toEqual([peerOf(2)])
    publish(peerOf(2, [DCOS], { address: peerOf(1).address }))
    expect(found()).toEqual([])
    expect(await errorCodes()).toHaveLength(1)
  })

  test('are sent this node’s record once it has a VTEP, and again when its IP changes', async () => {
    leases.update([[subnetKeyOf(seenBlockOf(DCOS, 1)), seenBlockOf(DCOS, 1)]], true)
    expect(peers.records.snapshot.rows.size).toBe(0)
    const { address, address6, mac } = peerOf(1)
    vteps.update([[self, { address, mac, ...(address6 && { address6 }) }]])
    const published = () =>
      [...peers.records.snapshot.rows.values()].map(
        (record) => decodeVtep({ ...record, node: self }).peer,
      )
    expect(published()).toEqual([peerOf(1)])
    expect(peers.records.snapshot.isComplete).toBe(true)
    nodeIp = '10.99.0.77' as Ip
    await clock.advance(1000)
    expect(published()).toEqual([peerOf(1, [DCOS], { nodeIp })])
  })

  test('are removed with their VTEP record, and not by a record of another kind', () => {
    setState(2, 'alive')
    publish(peerOf(2))
    const other = {
      ...encodeVtep(peerOf(3)),
      kind: RECORD_KINDS.store,
      node: nodeIdOf(2),
      version: 2,
    }
    records.update([[toRecordId(other.node, localIdOf(other)), other]])
    expect(found()).toEqual([peerOf(2)])
    records.replace(new Map())
    expect(found()).toEqual([])
  })

  test('do not conflict for lack of an IPv6 address', () => {
    for (const number of [2, 3]) {
      const { address6: _, ...peer } = peerOf(number)
      setState(number, 'alive')
      publish(peer)
    }
    expect(found()).toHaveLength(2)
  })

  test('and this node’s record are incomplete until their sources are complete', () => {
    setState(2, 'alive')
    vteps.update([[self, peerOf(1)]])
    const completeness = () =>
      [peers.peers, peers.records].map(({ snapshot }) => snapshot.isComplete)
    expect(completeness()).toEqual([false, false])
    records.update([], true)
    leases.update([], true)
    expect(completeness()).toEqual([true, true])
  })

  /** Starts a tracker on a host whose VXLAN device has the MAC of node `number`. */
  function trackWithMacOf(number?: number) {
    const inheritedMac = number === undefined ? undefined : peerOf(number).mac
    return startPeerTracker(
      testContext(clock),
      { self, records, members },
      { nodeIp: () => nodeIp, inheritedMac },
    )
  }

  test('use a subnet if it has containers, and a VTEP address if any subnet has', () => {
    const [busy, empty] = [
      { ...seenBlockOf(DCOS, 7), usage: { used: 1, leaked: 0, free: 9 } },
      seenBlockOf(DCOS, 8),
    ]
    const peer = peerOf(2, [], { leases: [busy, empty] })
    setState(2, 'alive')
    publish(peer)
    const tracker = trackWithMacOf()
    tracker.setOwn(peerOf(1, [], { leases: [busy] }))
    expect(tracker.advertisersOfSubnet(subnetKeyOf(busy))).toEqual([
      { node: peer.node, isUsed: true },
    ])
    expect(tracker.advertisersOfSubnet(subnetKeyOf(empty))).toMatchObject([{ isUsed: false }])
    expect(tracker.advertisersOfAddress(peer.address)).toMatchObject([{ isUsed: true }])
    nodeIp = peer.nodeIp
    expect(tracker.advertisersOfAddress(peer.address)).toEqual([])
  })

  test('with another MAC are predecessors only while they are down at this host’s address', () => {
    const tracker = trackWithMacOf(9)
    setState(2, 'alive')
    publish(peerOf(2, [], { nodeIp: peerOf(1).nodeIp }))
    expect(tracker.isPredecessor(nodeIdOf(2))).toBe(false)
    setState(2, 'dead')
    expect([tracker.isPredecessor(nodeIdOf(2)), tracker.inherited]).toEqual([true, undefined])
    publish(peerOf(2))
    expect(tracker.isPredecessor(nodeIdOf(2))).toBe(false)
  })

  test('do not include this node’s own record, which is no predecessor either', () => {
    publish(peerOf(1))
    expect([found(), trackWithMacOf(1).inherited]).toEqual([[], undefined])
  })

  test('without a record are predecessors only if this host has their MAC', () => {
    const tracker = trackWithMacOf(2)
    expect([2, 3].filter((number) => tracker.isPredecessor(nodeIdOf(number)))).toEqual([2])
    expect(trackWithMacOf().isPredecessor('a damaged claim' as NodeId)).toBe(false)
  })

  const advertisedBy = ({ records }: VtepGossip) =>
    [...records.snapshot.rows.values()].map((record) => decodeVtep({ ...record, node: self }).peer)

  test('keep their routes to this host’s previous id until the new id has a VTEP and an IP', () => {
    nodeIp = undefined
    const tracker = trackWithMacOf(2)
    const own = exchangeVteps(testContext(clock), {
      gossip: { self, records, members },
      vteps,
      ownSubnets: leases,
      nodeIp: () => nodeIp,
      tracker,
    })
    vteps.update([[self, peerOf(1)]])
    for (const number of [3, 2]) {
      setState(number, 'dead')
      publish(peerOf(number))
    }
    expect(advertisedBy(own)).toEqual([{ ...peerOf(2), node: self }])
    expect(
      [2, 3].filter((number) => tracker.advertisersOfAddress(peerOf(number).address).length),
    ).toEqual([3])
  })

  test('learn at once of this node’s key, its first container and the loss of its last', async () => {
    const [usage, encryption] = [
      new Table<SubnetKey, SubnetUsage>(),
      new Table<NodeId, NodeEncryption>(),
    ]
    const subnet = seenBlockOf(DCOS, 1)
    leases.update([[subnetKeyOf(subnet), subnet]], true)
    vteps.update([[self, peerOf(1)]])
    const own = exchangeVteps(testContext(clock), {
      gossip: { self, records, members },
      vteps,
      ownSubnets: leases,
      nodeIp: () => nodeIp,
      usage,
      encryption,
    })
    expect(advertisedBy(own)).toEqual([peerOf(1)])
    const key = { publicKey: '11'.repeat(32), stage: 'sending' } as const
    encryption.update([[self, key]])
    expect(advertisedBy(own)).toMatchObject([{ encryption: key }])
    const advertisedAfter = (used: number) => {
      usage.update([[subnetKeyOf(subnet), { used, leaked: 0, resting: 0, free: 9 }]])
      return advertisedBy(own)[0]?.leases[0]?.usage?.used
    }
    expect([1, 2].map(advertisedAfter)).toEqual([1, 1])
    await clock.advance(60_000)
    expect([2, 0].map(advertisedAfter)).toEqual([2, 0])
  })

  test('include only the Mesos agents that may be relayed, and no former member', () => {
    const agentOf = (vtep: OverlayPeer) =>
      [vtep.nodeIp, { nodeIp: vtep.nodeIp, networks: [DCOS], leases: vtep.leases, vtep }] as const
    const allAgents = new Table<Ip, NodeAllocation>()
    allAgents.update([agentOf(peerOf(2)), agentOf(peerOf(3))])
    publish(peerOf(4))
    const relay = advertiseAgentVteps(testContext(clock), {
      gossip: { self, records, members },
      peers: peers.peers,
      allAgents,
      nodeIp: () => nodeIp,
      mayRelay: ({ mac }) => mac !== peerOf(3).mac,
    })
    expect([...relay.peers.snapshot.rows.values()]).toMatchObject([{ nodeIp: peerOf(2).nodeIp }])
    allAgents.replace(new Map())
    expect(relay.peers.snapshot.rows.size).toBe(0)
  })
})
