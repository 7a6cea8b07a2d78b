import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { evictMember } from '../../src/gossip/runner.ts'
import type { Member } from '../../src/model/node.ts'
import { LOOPBACK } from '../loopback.ts'
import { waitFor } from '../wait.ts'
import {
  fact,
  metricOf,
  RunningNodes,
  recordsStoredBy,
  startThree,
  statesSeenBy,
} from './running-nodes.ts'

let nodes: RunningNodes

beforeEach(async () => {
  nodes = await RunningNodes.open()
})
afterEach(() => nodes.close())

test('reports the eviction of a suspect node as pending', () => {
  const member = { id: 'b'.repeat(32), state: 'suspect', isSelf: false } as Member
  const handle = vi.fn()
  const running = { engine: { member: () => member }, runner: { handle } }
  expect(evictMember(running, member.id)).toEqual({ member, isPending: true })
  expect(handle).toHaveBeenCalledWith({ kind: 'forget', node: member.id })
})

describe('a node that is permanently gone', () => {
  test('is forgotten by all nodes after one evicts it, unless it is alive', async () => {
    const [first, second, third] = await startThree(nodes)
    third.own.update([fact('name', 'x')], true)
    await waitFor(() => expect(recordsStoredBy(first)).toHaveLength(1))
    const { self } = third.gossip
    expect(() => first.gossip.forget(self)).toThrow(
      expect.objectContaining({ code: 'GOSSIP_MEMBER_ALIVE' }),
    )
    await third.gossip.leave()
    await third.stop()
    await waitFor(() => expect(statesSeenBy(first)).toContain('left'))
    expect(first.gossip.forget(self)).toMatchObject({ member: { id: self }, isPending: false })
    for (const node of [first, second]) {
      await waitFor(() => expect(statesSeenBy(node)).toEqual(['alive', 'alive']))
      expect(recordsStoredBy(node)).toEqual([])
    }
    expect(() => first.gossip.forget(self)).toThrow(
      expect.objectContaining({ code: 'GOSSIP_MEMBER_UNKNOWN' }),
    )
    expect(await metricOf(second, 'navstar_gossip_evictions_total')).toBe(1)
    const origin = { node: self, issuer: first.gossip.self, issuerAddress: LOOPBACK }
    expect(second.gossip.evictions.all).toMatchObject([origin])
    expect(second.lines.find((line) => line.includes('evicted'))).toContain(first.gossip.self)
    const again = await nodes.start('c')
    await waitFor(() => expect(statesSeenBy(first)).toHaveLength(3))
    expect(again.gossip.self).toBe(self)
  })

  test('according to a master is notified if alive and forgotten if dead', async () => {
    const [first, second, third] = await startThree(nodes)
    await waitFor(() => expect(statesSeenBy(first)).toEqual(['alive', 'alive', 'alive']))
    const heard: string[] = []
    second.gossip.onAgentGone((agent, from) => heard.push(`${agent} ${from}`))
    await third.gossip.leave()
    await waitFor(() => expect(statesSeenBy(first)).toContain('left'))
    first.gossip.agentGone(second.gossip.self, 'a-S1')
    first.gossip.agentGone(third.gossip.self, 'a-S2')
    await waitFor(() => expect(heard).toEqual([`a-S1 ${first.gossip.self}`]))
    await waitFor(() => expect(statesSeenBy(first)).toEqual(['alive', 'alive']))
  })
})
