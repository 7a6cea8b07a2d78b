import { expect, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { NodeAllocation } from '../../../src/model/network.ts'
import type { Member, NodeId } from '../../../src/model/node.ts'
import { type ClusterRecord, type GossipRecordId, toRecordId } from '../../../src/model/record.ts'
import type { OverlayPeer } from '../../../src/overlay/peers/peer.ts'
import { advertiseAgentVteps, type VtepAdvertiser } from '../../../src/overlay/peers/peers.ts'
import { testScope } from '../../context.ts'
import { nodeIdOf, peerOf } from '../cluster.ts'

/** Builds an agent's allocation as the DC/OS overlay module reports it. */
function agentAllocation(number: number): [Ip, NodeAllocation] {
  const { nodeIp, address, mac, leases } = peerOf(number)
  return [nodeIp, { nodeIp, networks: [], leases, vtep: { address, mac } }]
}

/** Starts two navstar nodes list. Only node 1 watches the master. */
function start() {
  const all = new Table<Ip, NodeAllocation>()
  const records = new Table<GossipRecordId, ClusterRecord>()
  const members = new Table<NodeId, Member>()
  const begin = (
    number: number,
    other: number,
  ): { agents: VtepAdvertiser; peers: Table<NodeId, OverlayPeer> } => {
    const peers = new Table<NodeId, OverlayPeer>()
    peers.replace(new Map([[nodeIdOf(other), peerOf(other)]]))
    const agents = advertiseAgentVteps(
      { log: silentLog, scope: testScope() },
      {
        gossip: { self: nodeIdOf(number), records, members },
        peers,
        allAgents: number === 1 ? all : undefined,
        nodeIp: () => peerOf(number).nodeIp,
        mayRelay: () => true,
      },
    )
    return { agents, peers }
  }
  const [first, second] = [begin(1, 2), begin(2, 1)]
  first.agents.records.onChange(({ snapshot, keys }) => {
    const node = nodeIdOf(1)
    records.update(
      [...keys].map((id) => {
        const record = snapshot.rows.get(id)
        return [toRecordId(node, id), record && { ...record, node, version: 1 }]
      }),
    )
  })
  const seenBy = ({ agents }: { readonly agents: VtepAdvertiser }) =>
    [...agents.peers.snapshot.rows.values()].map(({ nodeIp }) => nodeIp).sort()
  return { all, first, second, seenBy }
}

test('a node that watches the master relays agents without navstar to all peers', () => {
  const { all, first, second, seenBy } = start()
  all.replace(new Map([agentAllocation(1), agentAllocation(2), agentAllocation(9)]))
  expect(seenBy(first)).toEqual(['10.99.0.2', '10.99.0.9'])
  expect(seenBy(second)).toEqual(['10.99.0.1', '10.99.0.9'])
  const agent = [...second.agents.peers.snapshot.rows.values()].find(
    ({ nodeIp }) => nodeIp === '10.99.0.9',
  )
  expect(agent).toMatchObject({ address: '44.128.0.9', leases: [{ index: 9 }] })

  all.replace(new Map([agentAllocation(1), agentAllocation(2)]))
  expect(seenBy(second)).toEqual(['10.99.0.1'])
})

test('an agent’s own record replaces the relayed one once it runs navstar', () => {
  const { all, second, seenBy } = start()
  all.replace(new Map([agentAllocation(1), agentAllocation(2), agentAllocation(9)]))
  second.peers.update([[nodeIdOf(9), peerOf(9)]])
  expect(seenBy(second)).toEqual(['10.99.0.1', '10.99.0.9'])
  expect(second.agents.peers.snapshot.rows.get(nodeIdOf(9))).toEqual(peerOf(9))
})
