import { beforeEach, describe, expect, test } from 'vitest'
import { createLog } from '../../src/base/log.ts'
import { Table } from '../../src/base/table.ts'
import { createMessageSigner, generateNodeKeyPair } from '../../src/gossip/identity/signer.ts'
import { OrderEndpoint } from '../../src/gossip/orders.ts'
import { RpcEndpoint } from '../../src/gossip/rpc.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { Member, NodeId, OrderOrigin } from '../../src/model/node.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'

const DRAIN = { kind: 'drain', target: 'host' }
const REFUSED = { code: 'ORDER_REFUSED' }

let clock: VirtualClock
let members: Table<NodeId, Member>
let nodes: Map<NodeId | undefined, TestNode>
let sender: TestNode
let receiver: TestNode

/** A member whose RPC messages are delivered at once. */
class TestNode {
  readonly signer = createMessageSigner({
    privateKey: generateNodeKeyPair().privateKeyPem,
    clusterId: 'blue',
  })
  readonly id = this.signer.node
  /** The sender id and source address of this node's requests, which a test can forge. */
  source: { id: NodeId; address: Ip }
  readonly origins: OrderOrigin[] = []
  readonly lines: string[] = []
  readonly rpc: RpcEndpoint

  constructor(address: string) {
    this.source = { id: this.id, address: address as Ip }
    const member = { id: this.id, state: 'alive', endpoint: { address, port: 62_501 } } as Member
    members.update([[this.id, member]])
    nodes.set(this.id, this)
    this.rpc = new RpcEndpoint(members, clock, ({ node }, message) => {
      // An attacker on the path also reads the responses, so all nodes receive them.
      const receivers = message.kind === 'response' ? [...nodes.values()] : [nodes.get(node)]
      for (const each of receivers)
        each?.rpc.receive(this.source.id, [message], this.source.address)
    })
  }

  /** Starts or restarts the order endpoint. `rpc` replaces the endpoint's RPC client. */
  start(call = this.rpc.call.bind(this.rpc)): OrderEndpoint {
    const log = createLog('info', { write: (line) => void this.lines.push(line) })
    const rpc = { call, handleKind: this.rpc.handleKind.bind(this.rpc) }
    const publicKeyOf = (node: NodeId) => nodes.get(node)?.signer.publicKey
    const orders = new OrderEndpoint(
      { clock, log },
      { rpc, signer: this.signer, members, publicKeyOf },
    )
    orders.handle('drain', (_, origin) => void this.origins.push(origin))
    return orders
  }

  call(target: TestNode, request: unknown): Promise<unknown> {
    return this.rpc.call(target.id, request, 1000)
  }
}

beforeEach(() => {
  clock = new VirtualClock()
  members = new Table()
  nodes = new Map()
  sender = new TestNode('fd00::1')
  receiver = new TestNode('fd00::2')
  receiver.start()
})

/** Returns a signed order from `sender` to `receiver` that has not been delivered. */
async function interceptOrder(): Promise<object> {
  let envelope = {}
  const orders = sender.start(async (_, request) => {
    if ((request as { kind: string }).kind !== 'order') return sender.call(receiver, request)
    envelope = request as object
    return undefined
  })
  await orders.send(receiver.id, DRAIN, 1000)
  return envelope
}

describe('a signed order', () => {
  test('is carried out and logged with its sender', async () => {
    const orders = sender.start()
    await Promise.all([1, 2].map(() => orders.send(receiver.id, DRAIN, 1000)))
    const origin = { node: sender.id, address: 'fd00::1' }
    expect(receiver.origins).toEqual([origin, origin])
    expect(receiver.lines[0]).toContain(sender.id)
  })

  test('is attributed to its source address, not to the announced address', async () => {
    sender.source = { id: sender.id, address: 'fd00::9' as Ip }
    await sender.start().send(receiver.id, DRAIN, 1000)
    expect(receiver.origins).toMatchObject([{ address: 'fd00::9' }])
  })

  test('is logged with its action and target', async () => {
    await sender
      .start()
      .send(receiver.id, { kind: 'drain', target: 'web:80', isDrained: false }, 1000)
    expect(receiver.lines[0]).toMatch(/undrain.*web:80/)
  })

  test('is refused in the name of another member', async () => {
    const attacker = new TestNode('fd00::3')
    attacker.source = sender.source
    await expect(attacker.start().send(receiver.id, DRAIN, 1000)).rejects.toMatchObject(REFUSED)
    expect(receiver.origins).toEqual([])
  })

  test('is refused if its content was altered', async () => {
    const altered = { ...(await interceptOrder()), body: '{"kind":"drain","target":"other"}' }
    await expect(sender.call(receiver, altered)).rejects.toMatchObject(REFUSED)
  })

  test('cannot be replayed: not at once, later, after a restart or at another node', async () => {
    const envelope = await interceptOrder()
    await sender.call(receiver, envelope)
    const other = new TestNode('fd00::3')
    other.start()
    await expect(sender.call(other, envelope)).rejects.toMatchObject(REFUSED)
    await expect(sender.call(receiver, envelope)).rejects.toMatchObject(REFUSED)
    receiver.start()
    await expect(sender.call(receiver, envelope)).rejects.toMatchObject(REFUSED)
    const second = await interceptOrder()
    await sender.call(receiver, second)
    await clock.advance(10_000)
    await expect(sender.call(receiver, second)).rejects.toMatchObject(REFUSED)
    expect(receiver.origins).toHaveLength(2)
  })
})

test('an unsigned order is refused', async () => {
  await expect(sender.call(receiver, DRAIN)).rejects.toThrow()
  expect(receiver.origins).toEqual([])
})
