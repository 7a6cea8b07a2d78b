/** The decisions of the MTU prober. `test/system/timing/incidents.test.ts` narrows a real path. */
import { setImmediate } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { MtuProber } from '../../src/monitor/health/large-packets.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { ip, nodeId } from '../l4lb/records.ts'

function open(path: { maxBytes: number; peerBytes: number }) {
  const clock = new VirtualClock()
  const pings: number[] = []
  const prober = new MtuProber(clock, {
    paths: {
      find: async () => ({ address: ip('10.0.0.2'), packetBytes: 9000 }),
      ping: async (_, bytes) => {
        pings.push(bytes)
        return bytes <= path.maxBytes ? 'answered' : 'lost'
      },
    },
    peers: () => [nodeId(2)],
    hostOf: () => '10.0.0.2',
    askPacketBytes: async () => path.peerBytes,
    onChange: async () => undefined,
  })
  return { clock, prober, pings }
}

it.each([
  ['answers no ping', { maxBytes: 0, peerBytes: 9000 }],
  ['has a smaller MTU', { maxBytes: 1500, peerBytes: 1500 }],
])('does not report a peer that %s', async (_, path) => {
  const { prober } = open(path)
  await prober.probeNow()
  expect(prober.problem).toBeUndefined()
})

it('pings in the background only while the host has traffic', async () => {
  const { prober, pings } = open({ maxBytes: 1400, peerBytes: 1500 })
  prober.step(false)
  await setImmediate()
  expect(pings).toEqual([])
  prober.step(true)
  await setImmediate()
  expect(prober.problem).toMatch(/1500 bytes/)
})

it('reports a black hole to the first request, and until it is repaired', async () => {
  const path = { maxBytes: 1400, peerBytes: 1500 }
  const { clock, prober } = open(path)
  await prober.probeNow()
  expect(prober.problem).toMatch(/1500 bytes to 10\.0\.0\.2/)
  path.maxBytes = 1500
  clock.leap(2000)
  await prober.probeNow()
  expect(prober.problem).toBeUndefined()
})
