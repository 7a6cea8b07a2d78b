import type { Socket } from 'node:dgram'
import { EventEmitter } from 'node:events'
import { expect, onTestFinished, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import { seededRandom } from '../../../src/base/random.ts'
import { KeyRing } from '../../../src/gossip/identity/keyring.ts'
import { TransportContext } from '../../../src/gossip/transport/context.ts'
import { DatagramChannel, MAX_QUEUED_DATAGRAMS } from '../../../src/gossip/transport/udp.ts'
import { LOOPBACK } from '../../loopback.ts'
import { tickClock } from '../../tick-clock.ts'
import {
  closeAll,
  identityOf,
  KEY,
  nodeId,
  ping,
  startTransport,
  until,
} from './running-transport.ts'

/** A fake socket whose send queue never drains, since a loopback socket is never full. */
class FullSocket extends EventEmitter {
  readonly sent: Uint8Array[] = []

  getSendQueueCount(): number {
    return this.sent.length
  }

  send(packet: Uint8Array): void {
    this.sent.push(packet)
  }
}

test('datagrams beyond the queue of a full socket are dropped and counted', () => {
  const socket = new FullSocket()
  const dropped: string[] = []
  const listen = { address: LOOPBACK, port: 1 }
  const options = {
    listen,
    identity: identityOf(1),
    clusterId: 'blue',
    keys: new KeyRing({ keys: [KEY] }),
    datagramBytes: 1400,
    onReceived: () => undefined,
    onUnreachable: () => undefined,
    events: {
      rejected: () => undefined,
      dropped: (reason: string) => dropped.push(reason),
      sent: () => undefined,
      received: () => undefined,
    },
  }
  const ctx = { clock: tickClock, random: seededRandom(1), log: silentLog }
  const context = new TransportContext(ctx, options, listen)
  const channel = new DatagramChannel(socket as unknown as Socket, context)
  const to = { endpoint: { address: LOOPBACK, port: 2 } }
  for (let count = 0; count < MAX_QUEUED_DATAGRAMS + 10; count++) channel.send(to, Buffer.alloc(8))
  expect(socket.sent).toHaveLength(MAX_QUEUED_DATAGRAMS)
  expect(dropped).toEqual(Array.from({ length: 10 }, () => 'queue-full'))
  socket.sent.pop()
  channel.send(to, Buffer.alloc(8))
  expect(dropped).toHaveLength(10)
})

test('a sender completes no handshake with another node at its recipient’s endpoint', async () => {
  onTestFinished(closeAll)
  const [left, right] = [await startTransport(1), await startTransport(2)]
  left.send({ node: nodeId(7), endpoint: right.endpoint }, 'datagram', [ping(1)])
  left.send(right.destination, 'datagram', [ping(2)])
  await until(() => right.sequences().includes(2))
  expect(right.sequences()).toEqual([2])
})
