import type { RemoteInfo, Socket } from 'node:dgram'
import { familyOf, type Ip, parseIp } from '../../model/ip.ts'
import type { Destination } from '../engine/effects.ts'
import { drawChallenge, writeResponse } from './challenge.ts'
import type { TransportContext } from './context.ts'
import { Reception, type Verdict } from './reception.ts'
import { SendingSession, SendingSessions } from './sending-session.ts'

/** Datagrams that wait in the process for a full socket; further ones are dropped and counted. */
export const SEND_QUEUE_LIMIT = 1024

/** Datagrams of both directions. */
export class DatagramChannel {
  readonly #socket: Socket
  readonly #context: TransportContext
  readonly #sending = new SendingSessions()
  readonly #reception: Reception
  #isOpen = true

  constructor(socket: Socket, context: TransportContext) {
    this.#socket = socket
    this.#context = context
    this.#reception = new Reception({
      ...context.options,
      sealer: context.sealer,
      draw: drawChallenge,
    })
    socket.on('message', (packet, remote) => this.#receive(packet, remote))
    // Errors of single sends come to their callbacks; what is left is of no consequence here.
    socket.on('error', () => context.options.events.dropped('socket'))
  }

  /** Sends messages, or drops them when too much waits. Never blocks. */
  send(to: Destination, messages: Uint8Array): void {
    const { sealer, options } = this.#context
    const { keys, clock } = options
    const nowMs = clock.nowMs()
    const key = keys.sending
    const session = this.#sending.to(to, key, () => new SendingSession(key, sealer, nowMs))
    this.#put(session.seal('messages', messages, nowMs), to.endpoint)
  }

  /** Forgets what waited too long for proof. */
  expire(nowMs: number): void {
    for (let lost = this.#reception.expire(nowMs); lost > 0; lost--)
      this.#context.reject('unproven', this.#context.listen.address)
  }

  close(): Promise<void> {
    this.#isOpen = false
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#socket.close(resolve)
    return promise
  }

  #receive(packet: Buffer, remote: RemoteInfo): void {
    const address = parseIp(remote.address)
    if (address === undefined || !this.#isOpen) return
    this.#act(
      this.#reception.receive(packet, address, this.#context.options.clock.nowMs()),
      address,
    )
  }

  #act(verdict: Verdict, address: Ip): void {
    const context = this.#context
    switch (verdict.kind) {
      case 'deliver':
        for (const { opened, from } of verdict.packets) context.deliver(opened, from, 'datagram')
        return
      case 'challenge':
        this.#put(context.challenge(verdict.challenge), verdict.to)
        return
      case 'asked':
        if (!this.#answer(verdict)) context.reject('stray', address)
        return
      case 'rejected':
        context.reject(verdict.reason, address)
        return
      case 'nothing':
        return
      default:
        verdict satisfies never
    }
  }

  /**
   * Answers a challenge in the session that it names, to where that session goes: who shows a
   * packet to another node than it was meant for gets no proof for it.
   */
  #answer({ by, challenge }: Verdict & { readonly kind: 'asked' }): boolean {
    const directed = this.#sending.find(challenge.session)
    if (directed === undefined) return false
    const { to, session } = directed
    if (to.node !== undefined && to.node !== by) return false
    const nowMs = this.#context.options.clock.nowMs()
    const response = { random: challenge.random, freshFrom: session.freshFrom(nowMs) }
    this.#put(session.seal('response', writeResponse(response), nowMs), to.endpoint)
    return true
  }

  #put(packet: Buffer, { address, port }: Destination['endpoint']): void {
    const { options, listen } = this.#context
    const { events } = options
    if (!this.#isOpen) return
    if (familyOf(address) !== familyOf(listen.address)) events.dropped('wrong-family')
    else if (this.#socket.getSendQueueCount() >= SEND_QUEUE_LIMIT) events.dropped('queue-full')
    else this.#socket.send(packet, port, address, this.#onSent)
  }

  readonly #onSent = (error: Error | null): void => {
    if (error !== null) this.#context.options.events.dropped('socket')
  }
}
