/** Which requests and responses an RPC endpoint accepts. The tests deliver its messages by hand. */
import { deflateRawSync } from 'node:zlib'
import * as v from 'valibot'
import { expect, test } from 'vitest'
import { silentLog } from '../../src/base/log.ts'
import { Table } from '../../src/base/table.ts'
import { RpcEndpoint } from '../../src/gossip/rpc.ts'
import type { Message } from '../../src/gossip/wire/messages.ts'
import type { Member, NodeId } from '../../src/model/node.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { memberOf, nodeOf } from './engine/nodes.ts'

const [PEER, OTHER] = [nodeOf('peer'), nodeOf('other')]

function messageOf(kind: 'request' | 'response', body: unknown, sequence = 0): Message {
  return { kind, sequence, body: deflateRawSync(JSON.stringify(body), { level: 1 }) }
}

function open() {
  const clock = new VirtualClock()
  const sequences: number[] = []
  const handled: string[] = []
  const members = new Table<NodeId, Member>()
  members.update([PEER, OTHER].map((id) => [id, memberOf(id)]))
  const rpc = new RpcEndpoint(
    { clock, log: silentLog },
    {
      self: nodeOf('self'),
      members,
      send: (_, message) => message.kind === 'request' && sequences.push(message.sequence),
    },
  )
  for (const kind of ['read', 'lock-key', 'offer-key', 'confirm-key'])
    rpc.define(kind, v.unknown(), () => handled.push(kind))
  return { rpc, clock, sequences, handled }
}

test('a call accepts only the response of its recipient to that request', async () => {
  const { rpc, clock, sequences } = open()
  const calls = Promise.allSettled([1, 2].map(() => rpc.call(PEER, { kind: 'read' }, 1000)))
  rpc.receive(OTHER, [messageOf('response', { value: 'forged' }, sequences[0])])
  rpc.receive(PEER, [
    messageOf('request', { value: 'unrelated' }, sequences[0]),
    messageOf('response', { value: 'real' }, sequences[0]),
  ])
  clock.leap(1000)
  expect(await calls).toMatchObject([{ value: 'real' }, { reason: { code: 'NODE_TIMEOUT' } }])
})

test('a call to a node that is not a member sends nothing', async () => {
  const { rpc, sequences } = open()
  const call = rpc.call(nodeOf('stranger'), { kind: 'read' }, 1000)
  expect(sequences).toEqual([])
  await expect(call).rejects.toMatchObject({ code: 'NODE_TIMEOUT' })
})

test('beyond 64 concurrent requests, only those that replace the cluster key are handled', async () => {
  const { rpc, clock, handled } = open()
  const kinds = [...Array(65).fill('read'), 'lock-key', 'offer-key', 'confirm-key']
  rpc.receive(
    PEER,
    kinds.map((kind) => messageOf('request', { kind })),
  )
  expect(handled.splice(0)).toEqual([...Array(64).fill('read'), 'offer-key', 'confirm-key'])
  await clock.advance(0)
  rpc.receive(PEER, [messageOf('request', { kind: 'read' })])
  expect(handled).toEqual(['read'])
})

test('a request that inflates to more than 16 MiB is not handled', () => {
  const { rpc, handled } = open()
  rpc.receive(
    PEER,
    [2 ** 20, 16 * 2 ** 20].map((length) =>
      messageOf('request', { kind: 'read', padding: ' '.repeat(length) }),
    ),
  )
  expect(handled).toEqual(['read'])
})
