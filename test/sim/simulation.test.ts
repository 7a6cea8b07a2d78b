import { expect, test } from 'vitest'
import type { Channel, Effect, EngineInput } from '../../src/gossip/engine/effects.ts'
import { GossipEngine } from '../../src/gossip/engine/engine.ts'
import { ENGINE_DEFAULTS } from '../../src/gossip/engine/settings.ts'
import { LAN, type NetworkSettings } from './network.ts'
import { Simulation } from './simulation.ts'

const SEQUENCES = Array.from({ length: 200 }, (_, index) => index)

/** An engine that records its inputs and sends the messages that a test queues. */
class Recorder extends GossipEngine {
  readonly inputs: EngineInput[] = []
  readonly waiting: Effect[] = []
  dueMs: number = Number.POSITIVE_INFINITY

  override get nextDueMs(): number {
    return this.dueMs
  }

  override handle(input: EngineInput): readonly Effect[] {
    this.inputs.push(input)
    if (input.kind === 'tick') this.dueMs = Number.POSITIVE_INFINITY
    return this.waiting.splice(0)
  }
}

/** Creates two hosts, of which the first sends to the second. */
function openPair(network: Partial<NetworkSettings> = {}) {
  const engines: Recorder[] = []
  const simulation = new Simulation({
    seed: 1,
    engineSettings: ENGINE_DEFAULTS,
    network: { ...LAN, ...network },
    openEngine: (options) => {
      const engine = new Recorder(options)
      engines.push(engine)
      return engine
    },
  })
  const [from, to] = [simulation.addHost(), simulation.addHost()]
  for (const host of [from, to]) simulation.start(host)
  const [sender, receiver] = engines
  if (sender === undefined || receiver === undefined) throw new Error('engines')
  const send = (channel: Channel, sequences: readonly number[]) => {
    for (const sequence of sequences) {
      const ping = { kind: 'ping', sequence, digest: { high: 0, low: 0 } } as const
      sender.waiting.push({
        kind: 'send',
        to: { endpoint: to.endpoint },
        channel,
        messages: [ping],
      })
    }
    simulation.input(from, { kind: 'leave' })
  }
  return { simulation, from, to, sender, receiver, send }
}

/** Returns the sequence numbers received since the last call. */
function takeHeard({ inputs }: Recorder): number[] {
  return inputs
    .splice(0)
    .flatMap((input) => (input.kind === 'received' ? input.messages : []))
    .map((message) => (message.kind === 'ping' ? message.sequence : -1))
}

test('the simulated network loses, duplicates and reorders datagrams, but not stream frames', () => {
  const network = { lossRate: 0.3, duplicateRate: 0.2, reorderRate: 0.2 }
  const { simulation, receiver, send } = openPair(network)
  send('datagram', SEQUENCES)
  simulation.runFor(100)
  const heard = takeHeard(receiver)
  expect(new Set(heard).size).toBeLessThan(200)
  expect(heard.length).toBeGreaterThan(new Set(heard).size)
  expect(heard).not.toEqual(heard.toSorted((left, right) => left - right))
  send('stream', SEQUENCES)
  simulation.runFor(60_000)
  expect(takeHeard(receiver)).toEqual(SEQUENCES)
})

test('a one-way partition leaves the other direction open', () => {
  const { simulation, from, to, receiver, send } = openPair()
  const heal = simulation.network.cut([from], [to])
  simulation.network.cut([to], [from])
  send('datagram', [1])
  simulation.runFor(10)
  heal()
  send('datagram', [2])
  simulation.runFor(10)
  expect(takeHeard(receiver)).toEqual([2])
})

test('the sender is notified once when a simulated stream breaks', () => {
  const { simulation, to, sender, send } = openPair()
  simulation.crash(to, { keepsDisk: true })
  send('stream', [1, 2, 3])
  simulation.runFor(5000)
  expect(sender.inputs.filter(({ kind }) => kind === 'unreachable')).toHaveLength(1)
})

test('a stalled host resumes with a late tick, then receives the contents of its socket buffer', () => {
  const { simulation, to, receiver, send } = openPair({ socketBufferDatagrams: 10, jitterMs: 0 })
  receiver.dueMs = to.clockOffsetMs + 50
  simulation.pause(to, 1000)
  send('datagram', SEQUENCES)
  simulation.runFor(999)
  expect(receiver.inputs.splice(0)).toHaveLength(1)
  simulation.runFor(2)
  expect(receiver.inputs.map(({ kind }) => kind)).toEqual(['tick', ...Array(10).fill('received')])
})
