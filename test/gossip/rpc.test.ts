import { deflateRawSync } from 'node:zlib'
import * as v from 'valibot'
import { afterEach, beforeEach, expect, test } from 'vitest'
import type { RpcSender } from '../../src/model/node.ts'
import { LOOPBACK } from '../loopback.ts'
import { waitFor } from '../wait.ts'
import { type RunningNode, RunningNodes, seedOf, statesSeenBy } from './running-nodes.ts'
import { closeAll, identityOf, startTransport } from './transport/running-transport.ts'

const DRAIN = { kind: 'drain', target: 'host' }

let nodes: RunningNodes
let receiver: RunningNode
let sender: RunningNode
let senders: RpcSender[]

beforeEach(async () => {
  nodes = await RunningNodes.open()
  receiver = await nodes.start('a')
  sender = await nodes.start('b', { seeds: [seedOf(receiver)] })
  senders = []
  const schema = v.object({ target: v.string() })
  receiver.gossip.rpc.define('drain', schema, (_, from) => senders.push(from), 'logged')
  for (const node of [sender, receiver])
    await waitFor(() => expect(statesSeenBy(node)).toEqual(['alive', 'alive']))
})
afterEach(async () => {
  await closeAll()
  await nodes.close()
})

const call = (request: { kind: string }) =>
  sender.gossip.rpc.call(receiver.gossip.self, request, 50_000)

test('an order is carried out and logged with its sender', async () => {
  await call(DRAIN)
  expect(senders).toEqual([{ node: sender.gossip.self, address: LOOPBACK }])
  expect(receiver.lines.find((line) => line.includes('accepted an order'))).toContain(
    sender.gossip.self,
  )
})

test('an invalid or unknown request is refused', async () => {
  await expect(call({ kind: 'drain' })).rejects.toThrow('target is invalid')
  await expect(call({ kind: 'other' })).rejects.toMatchObject({ code: 'NOT_READY' })
  expect(senders).toEqual([])
})

test.each(['datagram', 'stream'] as const)(
  'a holder of the cluster key cannot give an order in a member’s name, by %s',
  async (channel) => {
    const identity = Object.assign(identityOf(1), { node: sender.gossip.self })
    const forger = await startTransport(1, { identity })
    const request = {
      kind: 'request',
      sequence: 1,
      body: deflateRawSync(JSON.stringify(DRAIN)),
    } as const
    forger.send({ endpoint: seedOf(receiver) }, channel, [request])
    const countRequests = async () => {
      const metric = await receiver.registry.getSingleMetric('navstar_gossip_messages_total')?.get()
      return metric?.values.filter(({ labels }) => labels['kind'] === 'request').length
    }
    await waitFor(async () => expect(await countRequests()).toBe(1))
    expect(senders).toEqual([])
  },
)
