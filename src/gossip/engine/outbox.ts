/**
 * Queues outgoing gossip messages per peer and packs them into packets. There are three classes.
 * Urgent messages are sent over UDP without delay. Deferred messages wait for up to `flushMs`, or
 * for an urgent message to the same peer, so that several share a datagram. Bulk messages use TCP.
 */
import type { Endpoint } from '../../model/endpoint.ts'
import type { NodeId } from '../../model/node.ts'
import { messageSize } from '../wire/codec.ts'
import type { Message } from '../wire/messages.ts'
import type { Channel, Effect, Recipient } from './effects.ts'
import type { EngineSettings } from './settings.ts'
import type { Timer, TimerQueue } from './timers.ts'

interface PeerQueue {
  readonly to: Recipient
  readonly urgent: Message[]
  readonly deferred: Message[]
  readonly bulk: Message[]
}

/**
 * The most UDP datagrams to send to one peer at once. If the queued messages need more, one
 * datagram is sent and the remaining messages go over TCP.
 */
const MAX_BURST = 8
/**
 * The limit of messages per peer that wait to be batched. On overflow the oldest is dropped, and
 * anti-entropy repairs the loss.
 */
const MAX_DEFERRED = 4096

/** The per-peer queues of outgoing messages. */
export class MessageOutbox {
  readonly #queues = new Map<string, PeerQueue>()
  readonly #settings: EngineSettings
  readonly #timers: TimerQueue
  #flushTimer: Timer | undefined
  #isUrgent = false

  constructor(settings: EngineSettings, timers: TimerQueue) {
    this.#settings = settings
    this.#timers = timers
  }

  /** Sends messages over UDP as soon as the gossip engine has handled its current input. */
  urgent(to: Recipient, ...messages: readonly Message[]): void {
    this.#queueFor(to).urgent.push(...messages)
    this.#isUrgent = true
  }

  /**
   * Queues a message that is not urgent, so that it can share a packet with other messages to the
   * same peer. It is sent after at most `flushMs` milliseconds.
   */
  deferred(to: Recipient, message: Message): void {
    const { deferred } = this.#queueFor(to)
    deferred.push(message)
    if (deferred.length > MAX_DEFERRED) deferred.shift()
    this.#flushTimer ??= this.#timers.after(this.#settings.flushMs, () => {
      this.#flushTimer = undefined
      this.#isUrgent = true
      for (const queue of this.#queues.values()) {
        queue.urgent.push(...queue.deferred.splice(0))
      }
    })
  }

  /** Sends messages in order over TCP once the gossip engine has handled its current input. */
  bulk(to: Recipient, ...messages: readonly Message[]): void {
    this.#queueFor(to).bulk.push(...messages)
    this.#isUrgent = true
  }

  /**
   * Packs the messages that are due into packets, and passes each packet to the `effect` callback
   * for sending.
   */
  flush(effect: (effect: Effect) => void): void {
    if (!this.#isUrgent) return
    this.#isUrgent = false
    for (const [key, queue] of this.#queues) {
      if (queue.urgent.length + queue.bulk.length === 0) continue
      this.#queues.delete(key)
      this.#send(queue, effect)
    }
  }

  #send({ to, urgent, deferred, bulk }: PeerQueue, effect: (effect: Effect) => void): void {
    const { datagramBytes, chunkBytes } = this.#settings
    const datagram = [...urgent, ...deferred].map(withSize)
    const fits = datagram.filter(({ bytes }) => bytes <= datagramBytes)
    const oversized = datagram.filter(({ bytes }) => bytes > datagramBytes)
    const packets = packMessages(fits, datagramBytes)
    const overflow = packets.length > MAX_BURST ? packets.splice(1).flat() : []
    const frames = packMessages([...oversized, ...overflow, ...bulk.map(withSize)], chunkBytes)
    const send = (channel: Channel, packet: readonly SizedMessage[]) =>
      effect({ kind: 'send', to, channel, messages: packet.map(({ message }) => message) })
    for (const packet of packets) send('datagram', packet)
    for (const frame of frames) send('stream', frame)
  }

  #queueFor(to: Recipient): PeerQueue {
    const key = to.node ?? keyOf(to.endpoint)
    const known = this.#queues.get(key)
    if (known !== undefined) return known
    const queue: PeerQueue = { to, urgent: [], deferred: [], bulk: [] }
    this.#queues.set(key, queue)
    return queue
  }

  /** Discards the queued messages for a node that was removed from the member list. */
  drop(node: NodeId): void {
    this.#queues.delete(node)
  }
}

function keyOf({ address, port }: Endpoint): string {
  return `${address} ${port}`
}

interface SizedMessage {
  readonly message: Message
  readonly bytes: number
}

function withSize(message: Message): SizedMessage {
  return { message, bytes: messageSize(message) }
}

/**
 * Packs messages in order into packets of up to `maxBytes`. A message that exceeds this size gets a
 * packet of its own.
 */
function packMessages(messages: readonly SizedMessage[], maxBytes: number): SizedMessage[][] {
  const packets: SizedMessage[][] = []
  let freeBytes = 0
  for (const message of messages) {
    const packet = message.bytes <= freeBytes ? packets.at(-1) : undefined
    if (packet === undefined) {
      packets.push([message])
      freeBytes = maxBytes
    } else packet.push(message)
    freeBytes -= message.bytes
  }
  return packets
}
