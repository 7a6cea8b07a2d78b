import { beforeEach, expect, test } from 'vitest'
import { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import type { AgentEvent, MasterWatcher } from '../../../src/discovery/discovery.ts'
import { buildAgentRecord } from '../../../src/discovery/mesos/agent/agent-ids.ts'
import { forwardHints } from '../../../src/discovery/mesos/hints.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { type ClusterRecord, type GossipRecordId, toRecordId } from '../../../src/model/record.ts'

const [SELF, OTHER, TWIN] = ['a', 'b', 'c'].map((digit) => digit.repeat(32) as NodeId)

let scope: Scope
let records: Table<GossipRecordId, ClusterRecord>
let calls: string[]
let mesos: Parameters<typeof forwardHints>[1]['mesos']

/**
 * Publishes a node's Mesos agent id as a gossip record, or removes the record if the id is
 * undefined.
 */
function publishAgentId(node: NodeId | undefined, agentId: string | undefined): void {
  const [[id, record] = []] = buildAgentRecord(agentId ?? '')
  if (node === undefined || id === undefined || record === undefined) throw new Error('no record')
  const published = agentId === undefined ? undefined : { ...record, node, version: 1 }
  records.update([[toRecordId(node, id), published]])
}

type FakeGossip = Parameters<typeof forwardHints>[2]

function fakeGossip(): FakeGossip {
  return {
    self: SELF as NodeId,
    records,
    hint: (node: NodeId) => void calls.push(`hint ${node[0]}`),
    agentGone: (node: NodeId, agent: string) => void calls.push(`${agent} of ${node[0]} is gone`),
    onHint: () => () => undefined,
    onAgentGone: () => () => undefined,
  }
}

/**
 * Starts forwarding Mesos master events to nodes, and returns a function that emits such an event.
 */
function forward(): (event: AgentEvent) => void {
  let emit: (event: AgentEvent) => void = () => expect.unreachable()
  const onAgentEvent = (listener: typeof emit) => {
    emit = listener
  }
  const masters = {} as MasterWatcher
  forwardHints({ scope }, { mesos, masters, onAgentEvent }, fakeGossip())
  return emit
}

beforeEach(() => {
  scope = new Scope((error) => calls.push(String(error)))
  records = new Table()
  calls = []
  mesos = {
    pollSoon: () => void calls.push('poll'),
    agentGone: ({ agent, by }) => void calls.push(`own ${agent} is gone, says ${by}`),
  }
})

test('forwards an event to the node that published the agent id, before or after startup', () => {
  publishAgentId(SELF, 'S1')
  const emit = forward()
  publishAgentId(OTHER, 'S2')
  for (const agentId of ['S2', 'S1', 'S3']) emit({ agentId, isGone: false })
  for (const agentId of ['S2', 'S1', 'S3']) emit({ agentId, isGone: true })
  expect(calls).toEqual([
    'hint b',
    'poll',
    'S2 of b is gone',
    'own S1 is gone, says the leading master',
  ])
})

test('stops forwarding to a node whose agent id changed or whose record was removed', () => {
  const emit = forward()
  for (const node of [OTHER, TWIN]) publishAgentId(node, 'S2')
  emit({ agentId: 'S2', isGone: false })
  publishAgentId(OTHER, 'S9')
  publishAgentId(TWIN, undefined)
  for (const agentId of ['S2', 'S9']) emit({ agentId, isGone: false })
  expect(calls).toEqual(['hint b', 'hint c', 'hint b'])
})

test('passes hints from peers to the poller until the scope closes', async () => {
  const hints = new Set<() => void>()
  const gone = new Set<(agent: string, from: NodeId) => void>()
  const gossip: FakeGossip = {
    ...fakeGossip(),
    onHint: (listener) => {
      hints.add(listener)
      return () => void hints.delete(listener)
    },
    onAgentGone: (listener) => {
      gone.add(listener)
      return () => void gone.delete(listener)
    },
  }
  forwardHints({ scope }, { mesos, masters: undefined, onAgentEvent: () => undefined }, gossip)
  for (const listener of hints) listener()
  for (const listener of gone) listener('S1', OTHER as NodeId)
  expect(calls).toEqual(['poll', `own S1 is gone, says node ${OTHER}`])
  await scope.close()
  expect(hints.size + gone.size).toBe(0)
})
