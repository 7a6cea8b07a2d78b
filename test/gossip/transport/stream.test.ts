import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { afterEach, describe, expect, test } from 'vitest'
import type { Recipient } from '../../../src/gossip/engine/effects.ts'
import { KeyRing } from '../../../src/gossip/identity/keyring.ts'
import { MAX_TCP_HANDSHAKES_PER_ADDRESS } from '../../../src/gossip/transport/tcp-server.ts'
import type { Endpoint } from '../../../src/model/endpoint.ts'
import { LOOPBACK } from '../../loopback.ts'
import { tickClock } from '../../tick-clock.ts'
import {
  closeAll,
  delta,
  identityOf,
  KEY,
  nodeId,
  OTHER_KEY,
  ping,
  startTransport,
  until,
} from './running-transport.ts'
import { tapStreams } from './wiretap.ts'

const closing: (() => void)[] = []

afterEach(async () => {
  for (const close of closing.splice(0)) close()
  await closeAll()
})

/** A raw TCP client that sends arbitrary bytes. */
async function connectTo(
  { address, port }: Endpoint,
  localAddress: string = LOOPBACK,
): Promise<Socket> {
  const socket = connect({ port, host: address, localAddress })
  socket.on('error', () => undefined)
  // A socket that is not read never reports the end of the stream.
  socket.resume()
  closing.push(() => socket.destroy())
  await once(socket, 'connect')
  return socket
}

/** A raw TCP server with a custom connection handler. */
async function serve(take: (socket: Socket) => void): Promise<Recipient> {
  const server = createServer((socket) => {
    socket.on('error', () => undefined)
    closing.push(() => socket.destroy())
    take(socket)
  })
  server.listen(0, LOOPBACK)
  await once(server, 'listening')
  closing.push(() => server.close())
  const { port } = server.address() as AddressInfo
  return { node: nodeId(99), endpoint: { address: LOOPBACK, port } }
}

describe('a stream', () => {
  test('delivers small and large messages in order', async () => {
    const [left, right] = [await startTransport(1), await startTransport(2)]
    left.send(right.destination, 'stream', [ping(1), delta(1_048_576), ping(2)])
    left.send(right.destination, 'stream', [ping(3)])
    await until(() => right.sequences().length === 4)
    expect(right.sequences('stream')).toEqual([1, -1, 2, 3])
    expect(right.received[0]).toMatchObject({ from: left.node, endpoint: left.endpoint })
    left.send(right.destination, 'stream', [delta(1_060_000)])
    expect(left.dropped.get('too-large')).toBe(1)
    expect([...right.rejected, ...left.unreachable]).toEqual([])
  })

  test('is shared by all messages to one peer', async () => {
    const [left, right] = [await startTransport(1), await startTransport(2)]
    const tap = await tapStreams(right.endpoint)
    closing.push(tap.close)
    const to = { node: right.node, endpoint: tap.endpoint }
    for (let sequence = 0; sequence < 20; sequence++) {
      left.send(to, 'stream', [ping(sequence)])
      await until(() => right.sequences().length === sequence + 1)
    }
    expect(tap.recorded()).toHaveLength(1)
  })

  test('that is replayed is rejected', async () => {
    const [left, right] = [await startTransport(1), await startTransport(2)]
    const tap = await tapStreams(right.endpoint)
    closing.push(tap.close)
    left.send({ node: right.node, endpoint: tap.endpoint }, 'stream', [ping(1)])
    await until(() => right.sequences().length === 1)
    const [recording = Buffer.alloc(0)] = tap.recorded()
    const replay = await connectTo(right.endpoint)
    replay.write(recording)
    await once(replay, 'close')
    expect(right.sequences()).toEqual([1])
  })

  test('to the wrong node sends no messages', async () => {
    const [left, right] = [await startTransport(1), await startTransport(2)]
    left.send({ node: nodeId(7), endpoint: right.endpoint }, 'stream', [ping(1)])
    await until(() => left.unreachable.length === 1)
    expect(left.unreachable[0]?.node).toBe(nodeId(7))
    expect(right.received).toEqual([])
  })

  test('that is altered is closed at that frame', async () => {
    const [left, right] = [await startTransport(1), await startTransport(2)]
    const relay = await serve((socket) => {
      const outgoing = connect(right.endpoint.port, right.endpoint.address)
      outgoing.on('error', () => undefined)
      closing.push(() => outgoing.destroy())
      outgoing.on('close', () => socket.destroy())
      socket.on('data', (chunk: Buffer) => {
        // Only the frame with the messages is this large.
        if (chunk.length > 2000) chunk[1500] = (chunk[1500] ?? 0) ^ 1
        outgoing.write(chunk)
      })
      outgoing.pipe(socket)
    })
    left.send({ node: right.node, endpoint: relay.endpoint }, 'stream', [ping(1), delta(4000)])
    await until(() => left.unreachable.length === 1)
    expect(right.received).toEqual([])
  })

  test('that cannot connect is reported as unreachable and retried later', async () => {
    const left = await startTransport(1)
    const gone = await startTransport(2)
    await gone.close()
    left.send(gone.destination, 'stream', [ping(1)])
    await until(() => left.unreachable.length === 1)
    expect(left.unreachable).toEqual([gone.destination])
    left.send(gone.destination, 'stream', [ping(2)])
    const back = await startTransport(2, { listen: gone.endpoint })
    await until(() => back.sequences().length === 1)
    expect(back.sequences()).toEqual([2])
  })

  test('breaks when the receiver restarts, and the next one works', async () => {
    const [left, right] = [await startTransport(1), await startTransport(2)]
    left.send(right.destination, 'stream', [ping(1)])
    await until(() => right.sequences().length === 1)
    await right.close()
    await until(() => left.unreachable.length === 1)
    const back = await startTransport(2, { listen: right.endpoint })
    left.send(right.destination, 'stream', [ping(2)])
    await until(() => back.sequences().length === 1)
  })

  test('to a peer that never answers the handshake fails after a second', async () => {
    const left = await startTransport(1)
    const silent = await serve(() => undefined)
    const startMs = tickClock.nowMs()
    left.send(silent, 'stream', [ping(1)])
    await until(() => left.unreachable.length === 1)
    expect(tickClock.nowMs() - startMs).toBeGreaterThan(900)
    expect(tickClock.nowMs() - startMs).toBeLessThan(4000)
  })

  test('to a peer that never reads drops the oldest frames and reports that once', async () => {
    const [left, right] = [await startTransport(1), await startTransport(2)]
    const proven = Promise.withResolvers<Socket>()
    // Pass the handshake through, then stop reading until the test resumes.
    const lazy = await serve((socket) => {
      const outgoing = connect(right.endpoint.port, right.endpoint.address)
      outgoing.on('error', () => undefined)
      closing.push(() => outgoing.destroy())
      outgoing.pipe(socket)
      socket.on('data', (chunk: Buffer) => outgoing.write(chunk))
      proven.resolve(socket)
    })
    const to = { node: right.node, endpoint: lazy.endpoint }
    left.send(to, 'stream', [ping(1)])
    await until(() => right.sequences().length === 1)
    ;(await proven.promise).pause()
    for (let count = 0; count < 60; count++) left.send(to, 'stream', [delta(500_000)])
    await until(() => (left.dropped.get('queue-full') ?? 0) > 0)
    expect(left.unreachable).toEqual([to])
    // Only the newest frames that fit the queue remain.
    left.send(to, 'stream', [ping(2)])
    ;(await proven.promise).resume()
    await until(() => right.sequences().includes(2))
    expect(right.received.length).toBeLessThan(55)
    expect(right.sequences()[0]).toBe(1)
    expect(right.sequences().at(-1)).toBe(2)
  })
})

describe('a peer', () => {
  test.each([
    ['another key', { keys: new KeyRing({ keys: [OTHER_KEY] }) }, 'unknown-key'],
    ['another cluster id', { clusterId: 'green' }, 'forged'],
    [
      'the key’s number alone',
      { keys: new KeyRing({ keys: [{ ...OTHER_KEY, number: KEY.number }] }) },
      'forged',
    ],
  ])('with %s neither sends nor receives', async (_name, options, reason) => {
    const [left, right] = [await startTransport(1, options), await startTransport(2)]
    left.send(right.destination, 'stream', [ping(1)])
    right.send(left.destination, 'stream', [ping(2)])
    await until(() => left.unreachable.length + right.unreachable.length === 2)
    expect(right.rejected.get(reason)).toBe(1)
    expect([...left.received, ...right.received]).toEqual([])
  })

  test('cannot relay the hello that a member has sent to it', async () => {
    const [left, right, thief] = [await startTransport(1), await startTransport(2), identityOf(3)]
    const hello = Promise.withResolvers<Buffer>()
    const { endpoint } = await serve((socket) =>
      thief.accept(socket, (stream) => stream.once('data', hello.resolve)),
    )
    left.send({ endpoint }, 'stream', [ping(1)])
    const stream = thief.connect(right.endpoint, undefined)
    stream.resume().write(await hello.promise)
    await until(() => stream.destroyed)
    expect([...right.rejected]).toEqual([['forged', 1]])
  })

  test('gets no message for reflecting a hello', async () => {
    const left = await startTransport(1)
    const frames: Buffer[] = []
    const { endpoint } = await serve((socket) => {
      identityOf(3).accept(socket, (stream) =>
        stream.on('data', (chunk: Buffer) => frames.push(chunk) && stream.write(chunk)),
      )
    })
    left.send({ endpoint }, 'stream', [ping(1)])
    await until(() => left.unreachable.length === 1)
    expect([frames.length, left.rejected.get('forged')]).toEqual([1, 1])
  })

  test('is cut off on its open stream by a rotation', async () => {
    const keys = new KeyRing({ keys: [KEY] })
    const [left, right] = [await startTransport(1), await startTransport(2, { keys })]
    left.send(right.destination, 'stream', [ping(1)])
    await until(() => right.sequences().length === 1)
    keys.adopt(keys.next({ members: [right.node], removed: [] }))
    for (const channel of ['stream', 'datagram'] as const)
      left.send(right.destination, channel, [ping(2)])
    await until(() => right.rejected.get('former-key') === 2)
    expect(right.sequences()).toEqual([1])
  })
})

describe('unauthenticated connections', () => {
  test.each([
    ['another protocol', Buffer.from('GET / HTTP/1.1\r\nHost: navstar\r\n\r\n'), 'junk'],
    ['zeros', Buffer.alloc(100), 'junk'],
  ])('are closed immediately for %s', async (_name, bytes, reason) => {
    const right = await startTransport(2)
    const socket = await connectTo(right.endpoint)
    socket.write(bytes)
    await once(socket, 'close')
    expect(right.rejected.get(reason)).toBe(1)
  })

  test('that send little or nothing are closed after two seconds', async () => {
    const right = await startTransport(2)
    const silent = await connectTo(right.endpoint)
    const slow = await connectTo(right.endpoint)
    slow.write(Buffer.from([22, 3]))
    await Promise.all([once(silent, 'close'), once(slow, 'close')])
    expect(right.rejected.get('timeout')).toBe(2)
  })

  test('from several addresses do not evict a slow handshake from another', async () => {
    const right = await startTransport(2)
    const slow = await connectTo(right.endpoint)
    await Promise.all(
      Array.from({ length: 127 }, (_, n) => connectTo(right.endpoint, `127.0.1.${1 + (n % 8)}`)),
    )
    await connectTo(right.endpoint, '127.0.1.1')
    await until(() => right.rejected.get('connection-limit') === 1)
    slow.write('junk')
    await until(() => right.rejected.get('junk') === 1)
    expect(right.rejected.get('timeout')).toBeUndefined()
  })

  test('cannot lock members out, however many there are', async () => {
    const [left, right] = [await startTransport(1), await startTransport(2)]
    const outsiders = await Promise.all(
      Array.from({ length: MAX_TCP_HANDSHAKES_PER_ADDRESS + 24 }, () => connectTo(right.endpoint)),
    )
    await until(() => right.rejected.get('connection-limit') === 24)
    left.send(right.destination, 'stream', [ping(1)])
    await until(() => right.sequences().length === 1)
    expect(outsiders.filter((socket) => !socket.destroyed).length).toBeLessThanOrEqual(
      MAX_TCP_HANDSHAKES_PER_ADDRESS,
    )
  })
})

test('a stream that was opened before a rotation carries no later message to the removed peer', async () => {
  const keys = new KeyRing({ keys: [KEY] })
  const [left, right] = [await startTransport(1, { keys }), await startTransport(2)]
  left.send(right.destination, 'stream', [ping(1)])
  await until(() => right.sequences().length === 1)
  keys.adopt(keys.next({ members: [left.node], removed: [{ id: right.node }] }))
  left.send(right.destination, 'stream', [ping(2)])
  await until(() => left.unreachable.length + right.sequences().length === 2)
  expect(right.sequences()).toEqual([1])
})
