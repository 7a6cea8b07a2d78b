/**
 * Watches the real counters of a network namespace with one link, while sending bursts to loopback
 * and over the link and then reading some datagrams. Prints each change between idle and busy.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { silentLog as log } from '../../../src/base/log.ts'
import { Scope } from '../../../src/base/scope.ts'
import { IdleDetector, watchIdle } from '../../../src/gossip/idle-detector.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'

const BURST_PACKETS = 190

const clock = new VirtualClock()
const scope = new Scope(console.log)
const socket = createSocket('udp4')
watchIdle({ clock, log, scope }, new IdleDetector(), {
  handle: (input) =>
    console.log(clock.nowMs(), 'isIdle' in input && input.isIdle ? 'idle' : 'busy'),
})
for (const to of ['127.0.0.1', '192.0.2.2']) {
  await clock.advance(5000)
  for (let count = 0; count < BURST_PACKETS; count++) {
    await new Promise((sent) => socket.send('', 9, to, sent))
  }
}
await clock.advance(30_000)
for (const [type, to] of [
  ['udp4', '127.0.0.1'],
  ['udp6', '::1'],
] as const) {
  const sink = createSocket(type)
  await once(sink.bind(8125), 'listening')
  for (let count = 0; count < BURST_PACKETS; count++) {
    sink.send('', 8125, to)
    await once(sink, 'message')
  }
  await clock.advance(30_000)
  sink.close()
}
socket.close()
