import { expect, test } from 'vitest'
import {
  buildAgentRecord,
  indexByAgentId,
} from '../../../../src/discovery/mesos/agent/agent-ids.ts'
import { localIdOf } from '../../../../src/model/record.ts'
import { testScope } from '../../../context.ts'
import { nodeId } from '../../../l4lb/records.ts'
import { FakeGossip } from '../../../l4lb/vips/cluster-nodes.ts'

test('the removal of an agent concerns only the nodes that currently publish its id', () => {
  const gossip = new FakeGossip(nodeId(1))
  gossip.receiveRecords(nodeId(2), buildAgentRecord('S1'))
  const nodesOf = indexByAgentId(gossip.records, testScope())
  gossip.receiveRecords(nodeId(3), buildAgentRecord('S1'))
  expect(nodesOf('S1')).toEqual([nodeId(2), nodeId(3)])

  gossip.receiveRecords(nodeId(2), buildAgentRecord('S2'))
  expect([nodesOf('S1'), nodesOf('S2')]).toEqual([[nodeId(3)], [nodeId(2)]])

  const unrelated = [...buildAgentRecord('S1').values()].flatMap((each) => [
    { ...each, schema: 2 },
    { ...each, key: 'other' },
    { ...each, kind: 99 },
  ])
  gossip.receiveRecords(nodeId(3), new Map(unrelated.map((each) => [localIdOf(each), each])))
  expect(nodesOf('S1')).toEqual([])
})
