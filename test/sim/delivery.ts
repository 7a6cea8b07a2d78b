/** Delivers the engines' messages over simulated datagrams and streams. */
import type { Effect } from '../../src/gossip/engine/effects.ts'
import { roundTrip } from './codec-round-trip.ts'
import type { Host } from './host.ts'
import type { Simulation } from './simulation.ts'
import { type Packet, Streams } from './streams.ts'

export type SendEffect = Extract<Effect, { kind: 'send' }>

/** Applies the network's loss, delay and partitions to each packet. */
export class Delivery {
  readonly #simulation: Simulation
  readonly #streams: Streams

  constructor(simulation: Simulation) {
    this.#simulation = simulation
    this.#streams = new Streams(simulation.network)
  }

  /** Sends a datagram or frame. `to` is undefined if no host has the destination address. */
  send(from: Host, to: Host | undefined, effect: SendEffect): void {
    const { options, traffic, network } = this.#simulation
    const { tamperer } = options
    const isAltered = from.isByzantine && tamperer !== undefined
    const messages = isAltered ? tamperer.alter(effect.messages) : effect.messages
    const sizeBytes = traffic.count(effect.channel, messages)
    if (to === undefined || from.signer === undefined) return
    const packet: Packet = {
      from,
      fromNode: from.signer.node,
      fromLife: from.life,
      to,
      messages,
      destination: effect.to,
      stream: undefined,
    }
    if (effect.channel === 'stream') this.#sendFrame(packet, sizeBytes)
    else if (!network.isCut(from, to)) this.#sendDatagram(packet)
  }

  #sendFrame(packet: Packet, sizeBytes: number): void {
    const { from, to } = packet
    const nowMs = this.#simulation.nowMs
    const [stream, arrivesMs] = this.#streams.send(from, to, { sizeBytes, nowMs })
    this.#simulation.at(arrivesMs, () => this.#arrive({ ...packet, stream }))
  }

  #sendDatagram(packet: Packet): void {
    const { network } = this.#simulation
    for (let copies = network.isDuplicated() ? 2 : 1; copies > 0; copies--) {
      if (network.isLost()) continue
      const delayMs = network.delayMs(packet.from, packet.to)
      this.#simulation.at(this.#simulation.nowMs + delayMs, () => this.#arrive(packet))
    }
  }

  /** Handles a packet that has reached its destination. */
  #arrive(packet: Packet): void {
    const { to, from, messages } = packet
    const arrival = this.#streams.arrive(packet)
    if (arrival.kind === 'broken') {
      this.#tellBroken(packet, arrival.afterMs)
      return
    }
    if (!to.isUp || (packet.stream === undefined && this.#overflows(to))) return
    this.#simulation.input(to, {
      kind: 'received',
      from: packet.fromNode,
      endpoint: from.endpoint,
      messages: this.#simulation.options.isCoded
        ? roundTrip(messages, !from.isByzantine)
        : messages,
    })
  }

  /** True if the socket buffer of a stalled host is full. */
  #overflows(to: Host): boolean {
    if (to.pausedUntilMs <= this.#simulation.nowMs) return false
    return ++to.inboxDatagrams > this.#simulation.network.settings.socketBufferDatagrams
  }

  #tellBroken({ from, fromLife, destination }: Packet, afterMs: number | undefined): void {
    if (afterMs === undefined) return
    this.#simulation.at(this.#simulation.nowMs + afterMs, () => {
      if (from.life === fromLife) {
        this.#simulation.input(from, { kind: 'unreachable', to: destination })
      }
    })
  }
}
