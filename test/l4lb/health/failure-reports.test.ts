import { beforeEach, expect, test } from 'vitest'
import { FailureReports } from '../../../src/l4lb/health/failure-reports.ts'
import { type EndpointKey, toEndpointKey } from '../../../src/l4lb/health/outlier-detector.ts'
import { ip, nodeId, port } from '../records.ts'
import { FakeGossip } from '../vips/cluster-nodes.ts'

const WEB = toEndpointKey('tcp', { address: ip('10.0.0.1'), port: port(8080) })
const other = nodeId(2)

let gossip: FakeGossip
let reports: FailureReports

beforeEach(() => {
  gossip = new FakeGossip(nodeId(1))
  reports = new FailureReports(gossip)
  return () => reports.close()
})

/** Returns the records that a node publishes for these failing backends. */
function published(...keys: readonly EndpointKey[]) {
  const own = new FailureReports(new FakeGossip(other))
  own.publish(new Set(keys))
  own.close()
  return new Map(own.records.snapshot.rows)
}

test('applies a peer’s failure report until it is withdrawn', () => {
  gossip.receiveRecords(other, published(WEB))
  expect([...reports.reportedByPeers()]).toEqual([WEB])
  gossip.receiveRecords(other, published())
  expect([...reports.reportedByPeers()]).toEqual([])
})

test.each(['suspect', 'dead', 'left', undefined] as const)(
  'ignores the reports of a node that is %s',
  (state) => {
    gossip.receiveRecords(other, published(WEB))
    gossip.setState(other, state)
    expect([...reports.reportedByPeers()]).toEqual([])
    gossip.setState(other, 'alive')
    expect([...reports.reportedByPeers()]).toEqual([WEB])
  },
)

test('ignores this node’s own reports', () => {
  gossip.receiveRecords(gossip.self, published(WEB))
  expect([...reports.reportedByPeers()]).toEqual([])
})

test('calls the listener when a peer publishes or withdraws a report', () => {
  const counts: number[] = []
  reports.onChange(() => counts.push(reports.reportedByPeers().size))
  gossip.receiveRecords(other, published(WEB))
  gossip.receiveRecords(other, published())
  expect(counts).toEqual([1, 0])
})

test('does not republish unchanged reports', () => {
  let changes = 0
  reports.records.onChange(() => changes++)
  reports.publish(new Set([WEB]))
  reports.publish(new Set([WEB]))
  expect(changes).toBe(1)
  reports.publish(new Set())
  expect(reports.records.snapshot.rows.size).toBe(0)
})
