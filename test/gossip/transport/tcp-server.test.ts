/** What the server does with TLS clients that do not follow the protocol, or exceed a limit. */
import { once } from 'node:events'
import { buffer } from 'node:stream/consumers'
import { connect, type TLSSocket } from 'node:tls'
import { afterEach, expect, test } from 'vitest'
import { type KeyFile, KeyRing } from '../../../src/gossip/identity/keyring.ts'
import { writeFrame } from '../../../src/gossip/transport/framing.ts'
import { HELLO_BYTES, type Hello } from '../../../src/gossip/transport/tls.ts'
import { encodeMessages } from '../../../src/gossip/wire/codec.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import {
  closeAll,
  identityOf,
  KEY,
  nodeId,
  OTHER_KEY,
  ping,
  startTransport,
  until,
} from './running-transport.ts'

const SERVER = 9
const HELLO: Hello = { purpose: 'messages', port: 7, key: KEY.number }

afterEach(closeAll)

async function startServer(file: KeyFile = { keys: [KEY] }) {
  const clock = new VirtualClock()
  const server = await startTransport(SERVER, { clock, keys: new KeyRing(file) })
  const open = async (node: number) => {
    const stream = identityOf(node).connect(server.endpoint, undefined)
    await once(stream, 'secureConnect')
    return stream
  }
  const authenticate = async (node: number) => {
    const stream = await open(node)
    expect(await isAnswered(stream, helloFor(stream))).toBe(true)
    return stream
  }
  const expectDelivery = async (...streams: readonly TLSSocket[]) => {
    const count = server.received.length + streams.length
    for (const stream of streams) writeFrame(stream, encodeMessages([ping(1)]))
    await until(() => server.received.length === count)
  }
  return { ...server, clock, open, authenticate, expectDelivery }
}

function helloFor(stream: TLSSocket, fields: Partial<Hello> = {}): Buffer {
  return identityOf(1).encodeHello(stream, 'client', { ...HELLO, ...fields }, KEY)
}

/** Sends a frame, and returns false if the server closes the connection instead of answering. */
function isAnswered(stream: TLSSocket, frame: Buffer): Promise<boolean> {
  writeFrame(stream, frame)
  return new Promise((resolve) =>
    stream.on('data', () => resolve(true)).on('close', () => resolve(false)),
  )
}

test.each<[string, number, (stream: TLSSocket) => Buffer, string]>([
  ['with the server’s own identity', SERVER, helloFor, 'own-node'],
  ['without a gossip port', 1, (stream) => helloFor(stream, { port: 0 }), 'junk'],
  ['with an unknown purpose', 1, (stream) => helloFor(stream).fill(2, 0, 1), 'junk'],
  ['with a port that was not proved', 1, (stream) => helloFor(stream).fill(2, 1, 2), 'forged'],
  ['that is cut off', 1, (stream) => helloFor(stream).subarray(0, -1), 'junk'],
  ['that is too long', 1, () => Buffer.alloc(HELLO_BYTES + 1), 'too-large'],
])('rejects a hello %s', async (_, node, frameFor, reason) => {
  const server = await startServer()
  const stream = await server.open(node)
  expect(await isAnswered(stream, frameFor(stream))).toBe(false)
  expect([...server.rejected]).toEqual([[reason, 1]])
})

test('rejects a holder of the cluster key that presents no identity', async () => {
  const { endpoint, rejected } = await startServer()
  const stream = connect({ host: endpoint.address, port: endpoint.port, rejectUnauthorized: false })
  await once(
    stream.on('error', () => undefined),
    'secureConnect',
  )
  expect(await isAnswered(stream, helloFor(stream))).toBe(false)
  expect([...rejected]).toEqual([['junk', 1]])
})

test('accepts no messages under a former key, even from a listed member', async () => {
  const server = await startServer({ keys: [OTHER_KEY, KEY], members: [nodeId(1)] })
  const stream = await server.open(1)
  expect(await isAnswered(stream, helloFor(stream))).toBe(false)
  expect([...server.rejected]).toEqual([['former-key', 1]])
})

test('sends only a hello to a listed member that asks for keys under an unknown one', async () => {
  const server = await startServer({ keys: [OTHER_KEY], members: [nodeId(1)] })
  const stream = await server.open(1)
  writeFrame(stream, helloFor(stream, { purpose: 'keys' }))
  expect(await buffer(stream)).toHaveLength(4 + HELLO_BYTES)
})

test('closes the least recently used of a node’s three streams, and none of another node', async () => {
  const { authenticate, expectDelivery, clock, rejected } = await startServer()
  const [other, busy, idle] = [await authenticate(2), await authenticate(1), await authenticate(1)]
  clock.leap(1)
  await expectDelivery(busy)
  const third = await authenticate(1)
  expect([...rejected]).toEqual([['connection-limit', 1]])
  await expectDelivery(other, busy, third)
  await until(() => idle.closed)
})

test('allows two seconds for a hello, ten for a frame, and a minute of silence', async () => {
  const { open, authenticate, expectDelivery, clock, rejected } = await startServer()
  const [, slow, idle] = [await open(1), await authenticate(2), await authenticate(3)]
  await new Promise((resolve) => slow.write(Buffer.alloc(1), resolve))
  await expectDelivery(idle)
  const timeouts = []
  for (const atMs of [1000, 2000, 9000, 10_000, 59_000]) {
    await clock.advance(atMs - clock.nowMs())
    timeouts.push(rejected.get('timeout') ?? 0)
  }
  expect(timeouts).toEqual([0, 1, 1, 2, 2])
  await expectDelivery(idle)
  await clock.advance(60_000)
  await until(() => idle.closed)
})

test('a client cannot extend a timeout by sending single bytes', async () => {
  const { open, authenticate, expectDelivery, clock, rejected } = await startServer()
  const [stranger, member, witness] = [await open(1), await authenticate(2), await authenticate(3)]
  const timeoutsAfter = async (sender: TLSSocket, durationMs: number) => {
    await new Promise((resolve) => sender.write(Buffer.alloc(1), resolve))
    await expectDelivery(witness)
    await clock.advance(durationMs)
    return rejected.get('timeout') ?? 0
  }
  expect([await timeoutsAfter(stranger, 1000), await timeoutsAfter(stranger, 1000)]).toEqual([0, 1])
  expect([await timeoutsAfter(member, 9000), await timeoutsAfter(member, 1000)]).toEqual([1, 2])
})
