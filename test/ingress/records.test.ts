import { expect, test } from 'vitest'
import { type BackendsRecord, type EntryRecord, IngressRecords } from '../../src/ingress/records.ts'
import { testContext } from '../context.ts'
import { nodeId } from '../l4lb/records.ts'
import { FakeGossip } from '../l4lb/vips/cluster-nodes.ts'

const ENTRY: EntryRecord = {
  ports: [[80, 80]],
  addresses: [],
  claims: [],
  floating: [],
  isEligible: true,
  macs: [],
}
const BACKENDS: BackendsRecord = {
  returnsTo: [],
  prefixes: [],
  paths: [['tcp/9.0.2.2/80', 'overlay']],
}

test('follows the records of peers, and ignores its own and those with an unknown schema', () => {
  const peer = new IngressRecords(testContext(), new FakeGossip(nodeId(2)))
  peer.publish(ENTRY, BACKENDS)
  const { rows } = peer.own.snapshot
  const gossip = new FakeGossip(nodeId(1))
  for (const node of [1, 2]) gossip.receiveRecords(nodeId(node), rows)
  gossip.receiveRecords(
    nodeId(3),
    new Map([...rows].map(([id, each]) => [id, { ...each, schema: 2 }])),
  )
  const { entries, backends } = new IngressRecords(testContext(), gossip)
  expect([...entries.snapshot.rows]).toEqual([[nodeId(2), ENTRY]])

  peer.publish(undefined, BACKENDS)
  gossip.receiveRecords(nodeId(2), peer.own.snapshot.rows)
  expect([...entries.snapshot.rows]).toEqual([])
  expect([...backends.snapshot.rows]).toEqual([[nodeId(2), BACKENDS]])
})
