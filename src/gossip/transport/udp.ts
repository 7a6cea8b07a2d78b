/**
 * Gossip over UDP. `PacketReceiver` validates and decrypts each incoming datagram, and returns an
 * action without performing I/O. `DatagramChannel` owns the socket, encrypts outgoing datagrams and
 * carries out those actions.
 */
import type { RemoteInfo, Socket } from 'node:dgram'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, parseIp } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import type { Recipient } from '../engine/effects.ts'
import type { KeyRing } from '../identity/keyring.ts'
import {
  type DecryptedPacket,
  deriveSessionKey,
  type PacketCipher,
  type PacketHeader,
  parsePacketHeader,
  readSessionId,
} from './aead.ts'
import type { PacketRejectionReason, TransportContext } from './context.ts'
import {
  decodeChallenge,
  decodeChallengeResponse,
  encodeChallenge,
  encodeChallengeResponse,
  generateHandshakeNonce,
  type HandshakeChallenge,
  isResponseValid,
  SendSession,
  SendSessions,
} from './handshake.ts'
import { type ReceivedPacket, type ReceiveSession, ReceiveSessions } from './sessions.ts'

/** The maximum number of datagrams queued for a full socket. Further ones are dropped. */
export const MAX_QUEUED_DATAGRAMS = 1024

/** Sends and receives encrypted datagrams on one UDP socket. */
export class DatagramChannel {
  readonly #socket: Socket
  readonly #context: TransportContext
  readonly #sending = new SendSessions()
  readonly #receiver: PacketReceiver
  /** All challenges share one session, because a replayed challenge is harmless. */
  #challenges: SendSession | undefined
  #isOpen = true

  constructor(socket: Socket, context: TransportContext) {
    this.#socket = socket
    this.#context = context
    this.#receiver = new PacketReceiver({
      node: context.options.identity.node,
      keys: context.options.keys,
      sealer: context.sealer,
      randomChallenge: generateHandshakeNonce,
    })
    socket.on('message', (packet, remote) => this.#receive(packet, remote))
    // Send errors go to the send callbacks. Any other socket error is only counted.
    socket.on('error', () => context.options.events.dropped('socket'))
  }

  /** Sends encoded messages in one datagram, or drops it if the queue is full. Never blocks. */
  send(to: Recipient, messages: Uint8Array): void {
    const { sealer, clock, options } = this.#context
    const { keys } = options
    const nowMs = clock.nowMs()
    const key = keys.current
    const session = this.#sending.to(to, key, () => new SendSession(key, sealer, nowMs))
    this.#sendPacket(session.seal('messages', messages, nowMs), to.endpoint)
  }

  /** Sends an empty packet under the current key. A peer that lacks the key then asks for it. */
  announceKey(to: Endpoint): void {
    this.#sendChallenge(new Uint8Array(), to)
  }

  /**
   * Removes expired encryption sessions. Packets that were still waiting for their sender's
   * handshake are counted as rejected.
   */
  expire(nowMs: number): void {
    for (let lost = this.#receiver.expire(nowMs); lost > 0; lost--)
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
    const action = this.#receiver.receive(packet, address, this.#context.clock.nowMs())
    this.#act(action, { address, port: remote.port })
  }

  #act(verdict: DatagramAction, source: Endpoint): void {
    const context = this.#context
    const { address } = source
    switch (verdict.kind) {
      case 'deliver':
        for (const { opened, from } of verdict.packets) context.deliver(opened, from, 'datagram')
        return
      case 'challenge':
        this.#sendChallenge(encodeChallenge(verdict.challenge), verdict.to)
        return
      case 'respond':
        if (!this.#respond(verdict)) context.reject('stray', address)
        return
      case 'rejected':
        context.reject(verdict.reason, address)
        if (verdict.key !== undefined) context.options.onUnknownKey?.(source, verdict.key)
        // No packet is smaller than the reply, so a spoofed source gains no amplification.
        if (verdict.reason === 'former-key' && source.port !== 0) this.announceKey(source)
        return
      case 'nothing':
        return
      default:
        verdict satisfies never
    }
  }

  /**
   * Answers a peer's anti-replay challenge by echoing its random bytes. The answer goes to the node
   * for which this node opened the encryption session, not to the challenge's source address. An
   * attacker that redirects the session's packets to a different node therefore cannot get the
   * handshake completed there.
   */
  #respond({ by, challenge }: DatagramAction & { readonly kind: 'respond' }): boolean {
    const addressed = this.#sending.find(challenge.session)
    if (addressed === undefined) return false
    const { to, session } = addressed
    if (to.node !== undefined && to.node !== by) return false
    const nowMs = this.#context.clock.nowMs()
    const response = { random: challenge.random, freshFrom: session.freshFrom(nowMs) }
    this.#sendPacket(
      session.seal('response', encodeChallengeResponse(response), nowMs),
      to.endpoint,
    )
    return true
  }

  #sendChallenge(content: Uint8Array, to: Endpoint): void {
    const { clock, sealer, options } = this.#context
    const [key, nowMs] = [options.keys.current, clock.nowMs()]
    if (this.#challenges?.key !== key) this.#challenges = new SendSession(key, sealer, nowMs)
    this.#sendPacket(this.#challenges.seal('challenge', content, nowMs), to)
  }

  #sendPacket(packet: Buffer, { address, port }: Recipient['endpoint']): void {
    const { options, listen } = this.#context
    const { events } = options
    if (!this.#isOpen) return
    if (familyOf(address) !== familyOf(listen.address)) events.dropped('wrong-family')
    else if (this.#socket.getSendQueueCount() >= MAX_QUEUED_DATAGRAMS) events.dropped('queue-full')
    else this.#socket.send(packet, port, address, this.#onSent)
  }

  readonly #onSent = (error: Error | null): void => {
    if (error !== null) this.#context.options.events.dropped('socket')
  }
}

/** The minimum interval between retransmissions of an anti-replay challenge to the same sender. */
const CHALLENGE_INTERVAL_MS = 100

/** The action that the UDP channel must take for a received datagram. */
export type DatagramAction =
  | { readonly kind: 'deliver'; readonly packets: readonly ReceivedPacket[] }
  /**
   * Send an anti-replay challenge of random bytes to the address `to`. The peer there must echo the
   * bytes, which proves that its packets are not a replayed recording.
   */
  | { readonly kind: 'challenge'; readonly to: Endpoint; readonly challenge: HandshakeChallenge }
  /**
   * Send the random bytes in `challenge` back to the peer (`by`) that sent them. This proves to the
   * peer that this node's packets are not replayed.
   */
  | { readonly kind: 'respond'; readonly by: NodeId; readonly challenge: HandshakeChallenge }
  /** `key` is the number of the packet's cluster key, if that is unknown. */
  | { readonly kind: 'rejected'; readonly reason: PacketRejectionReason; readonly key?: number }
  | { readonly kind: 'nothing' }

export interface PacketReceiverOptions {
  readonly node: NodeId
  readonly keys: KeyRing
  readonly sealer: PacketCipher
  /** Generates the random bytes that a sender must echo in the anti-replay handshake. */
  readonly randomChallenge: () => Buffer
}

/** A packet that was decrypted successfully. */
interface Arrival {
  readonly header: PacketHeader
  readonly opened: DecryptedPacket
  readonly packet: Buffer
  readonly from: Endpoint
  readonly nowMs: number
}

const NOTHING: DatagramAction = { kind: 'nothing' }

/**
 * Validates and decrypts incoming datagrams, with the cheap checks first. To prevent replay
 * attacks, a new sender must echo random bytes, and its packets are buffered until it does. The
 * buffer is bounded and holds only packets that were decrypted successfully.
 */
export class PacketReceiver {
  readonly #options: PacketReceiverOptions
  readonly #sessions = new ReceiveSessions()

  constructor(options: PacketReceiverOptions) {
    this.#options = options
  }

  /**
   * Validates and decrypts a datagram from the source `address`, and returns the action to take.
   */
  receive(packet: Buffer, address: Endpoint['address'], nowMs: number): DatagramAction {
    const header = parsePacketHeader(packet)
    if (typeof header === 'string') return rejected(header)
    const key = this.#options.keys.current
    if (header.key !== key.number) {
      if (this.#options.keys.find(header.key) === undefined)
        return { kind: 'rejected', reason: 'unknown-key', key: header.key }
      return header.type === 'challenge' ? NOTHING : rejected('former-key')
    }
    const session = this.#sessions.find(header.sessionId, nowMs)
    if (session?.window.isFresh(header.counter) === false) return rejected('replayed')
    const subkey = session?.subkey ?? deriveSessionKey(key, readSessionId(packet))
    const opened = this.#options.sealer.open(packet, subkey)
    if (opened === undefined) return rejected('forged')
    if (opened.sender === this.#options.node) return rejected('own-node')
    if (opened.port === 0) return rejected('junk')
    const from = { address, port: opened.port }
    const arrival = { header, opened, packet, from, nowMs }
    if (header.type === 'challenge') return handleChallenge(arrival)
    if (session !== undefined) return this.#receiveInSession(session, arrival)
    if (header.type === 'response') return rejected('stray')
    return this.#buffer(
      this.#sessions.open(header.sessionId, { subkey, node: opened.sender, nowMs }),
      arrival,
    )
  }

  /** Removes expired sessions and returns the number of buffered packets that were discarded. */
  expire(nowMs: number): number {
    return this.#sessions.expire(nowMs)
  }

  #receiveInSession(session: ReceiveSession, arrival: Arrival): DatagramAction {
    const { header, opened, from, nowMs } = arrival
    if (opened.sender !== session.node) return rejected('forged')
    if (!session.isAuthenticated) {
      if (header.type === 'response') return this.#authenticate(session, arrival)
      return this.#buffer(session, arrival)
    }
    session.usedMs = nowMs
    session.window.take(header.counter)
    if (header.type === 'response') return NOTHING
    if (header.counter < session.freshFrom) return rejected('replayed')
    return { kind: 'deliver', packets: [{ opened, from, counter: header.counter }] }
  }

  #buffer(
    session: ReceiveSession,
    { header, opened, packet, from, nowMs }: Arrival,
  ): DatagramAction {
    session.window.take(header.counter)
    if (!this.#sessions.buffer(session, { opened, from, counter: header.counter }))
      return rejected('overflow')
    if (nowMs < session.challengedMs + CHALLENGE_INTERVAL_MS) return NOTHING
    session.challengedMs = nowMs
    session.challenge ??= this.#options.randomChallenge()
    const challenge = { random: session.challenge, session: readSessionId(packet) }
    return { kind: 'challenge', to: from, challenge }
  }

  #authenticate(session: ReceiveSession, { header, opened, nowMs }: Arrival): DatagramAction {
    const response = decodeChallengeResponse(opened.content)
    if (response === undefined || session.challenge === undefined) return rejected('stray')
    if (!isResponseValid(response, session.challenge)) return rejected('stray')
    session.window.take(header.counter)
    const packets = this.#sessions.authenticate(session, { freshFrom: response.freshFrom, nowMs })
    return packets.length > 0 ? { kind: 'deliver', packets } : NOTHING
  }
}

function handleChallenge({ opened }: Arrival): DatagramAction {
  if (opened.content.length === 0) return NOTHING
  const challenge = decodeChallenge(opened.content)
  return challenge === undefined
    ? rejected('junk')
    : { kind: 'respond', by: opened.sender, challenge }
}

function rejected(reason: PacketRejectionReason): DatagramAction {
  return { kind: 'rejected', reason }
}
