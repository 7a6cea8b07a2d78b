/**
 * The challenge-response handshake that prevents replay attacks, and this node's outgoing sessions.
 * A receiver challenges each new session with random bytes, which the sender must return encrypted
 * in that same session. An attacker that replays captured packets cannot do so.
 */
import { randomBytes, timingSafeEqual } from 'node:crypto'
import type { Recipient } from '../engine/effects.ts'
import type { ClusterKey } from '../identity/keyring.ts'
import { deriveSessionKey, type PacketCipher, type PacketType, SESSION_ID_BYTES } from './aead.ts'

const RANDOM_BYTES = 16

/** A handshake challenge: random bytes that a session's sender must echo to rule out a replay. */
export interface HandshakeChallenge {
  readonly random: Buffer
  /** The id of the encryption session that this anti-replay challenge verifies. */
  readonly session: Buffer
}

/**
 * The response to an anti-replay challenge. The receiver of a UDP session sends random bytes, and
 * the sender echoes them to prove that its packets are not a replay.
 */
export interface HandshakeChallengeResponse {
  readonly random: Buffer
  /**
   * The lowest packet counter that the receiver may accept in this session. Packets with a lower
   * counter are old and could be replayed by an attacker.
   */
  readonly freshFrom: number
}

/** Generates the random bytes that a peer must echo in the anti-replay handshake. */
export function generateHandshakeNonce(): Buffer {
  return randomBytes(RANDOM_BYTES)
}

export function encodeChallenge({ random, session }: HandshakeChallenge): Buffer {
  return Buffer.concat([random, session])
}

/** Decodes a handshake challenge. Returns undefined if the content is too short. */
export function decodeChallenge(content: Buffer): HandshakeChallenge | undefined {
  if (content.length < RANDOM_BYTES + SESSION_ID_BYTES) return undefined
  return {
    random: content.subarray(0, RANDOM_BYTES),
    session: content.subarray(RANDOM_BYTES, RANDOM_BYTES + SESSION_ID_BYTES),
  }
}

export function encodeChallengeResponse({ random, freshFrom }: HandshakeChallengeResponse): Buffer {
  const content = Buffer.alloc(RANDOM_BYTES + 8)
  content.set(random)
  content.writeBigUInt64BE(BigInt(freshFrom), RANDOM_BYTES)
  return content
}

/** Decodes the response to a handshake challenge. Returns undefined if the content is too short. */
export function decodeChallengeResponse(content: Buffer): HandshakeChallengeResponse | undefined {
  if (content.length < RANDOM_BYTES + 8) return undefined
  return {
    random: content.subarray(0, RANDOM_BYTES),
    freshFrom: Number(content.readBigUInt64BE(RANDOM_BYTES)),
  }
}

/** Compares a response with the challenge's random bytes in constant time. */
export function isResponseValid(
  { random }: HandshakeChallengeResponse,
  challenge: Uint8Array,
): boolean {
  return timingSafeEqual(random, challenge)
}

/** The maximum number of outgoing UDP sessions, with LRU eviction. They are recreated on demand. */
const MAX_SESSIONS = 4096

/**
 * A receiver buffers the packets that arrive before the anti-replay handshake completes. It may
 * discard a buffered packet that was sent more than this many milliseconds before the handshake.
 */
const FRESH_MS = 2000

/**
 * The sender's state for encrypting packets: a random session id, an AES key derived from it, and a
 * packet counter that serves as the nonce.
 */
export class SendSession {
  readonly key: ClusterKey
  readonly id: Uint8Array
  readonly #sealer: PacketCipher
  readonly #subkey: ReturnType<typeof deriveSessionKey>
  #counter = 0
  /**
   * Two samples of the packet counter, for replay protection. Time is divided into periods of
   * `FRESH_MS`. `counter` was sampled at the start of the current period, and `earlier` at the
   * start of the previous one. During a handshake, the sender tells the receiver to reject packets
   * numbered below `earlier`.
   */
  #fresh: { readonly atMs: number; readonly counter: number; readonly earlier: number }

  constructor(key: ClusterKey, sealer: PacketCipher, nowMs: number) {
    this.key = key
    this.id = randomBytes(SESSION_ID_BYTES)
    this.#sealer = sealer
    this.#subkey = deriveSessionKey(key, this.id)
    this.#fresh = { atMs: nowMs, counter: 0, earlier: 0 }
  }

  /** Encrypts a packet with the session's next packet counter. */
  seal(type: PacketType, content: Uint8Array, nowMs: number): Buffer {
    this.#age(nowMs)
    return this.#sealer.seal({
      type,
      key: this.key,
      subkey: this.#subkey,
      session: this.id,
      counter: this.#counter++,
      content,
    })
  }

  /**
   * Returns the lowest packet counter that the receiver should accept in this session. The value is
   * sent in the anti-replay handshake. Packets with a lower counter are too old: they were sent
   * more than {@link FRESH_MS} ago.
   */
  freshFrom(nowMs: number): number {
    this.#age(nowMs)
    return this.#fresh.earlier
  }

  #age(nowMs: number): void {
    const { atMs, counter } = this.#fresh
    const ageMs = nowMs - atMs
    if (ageMs < FRESH_MS) return
    const earlier = ageMs < 2 * FRESH_MS ? counter : this.#counter
    this.#fresh = { atMs: nowMs, counter: this.#counter, earlier }
  }
}

/** An outgoing UDP encryption session and the peer to which it sends. */
export interface RoutedSession {
  readonly to: Recipient
  readonly session: SendSession
}

/**
 * The encryption sessions for outgoing UDP packets. Each destination has its own session, so that
 * an attacker cannot replay a captured packet to a different node. That node would require a
 * handshake for the packet's session, and the handshake would fail.
 */
export class SendSessions {
  readonly #byDestination = new Map<string, RoutedSession>()
  readonly #byId = new Map<string, RoutedSession>()

  /**
   * Returns the encryption session for a destination. Creates a new one if there is none, or if the
   * existing one uses a key other than `key`.
   */
  to(to: Recipient, key: ClusterKey, create: () => SendSession): SendSession {
    const name = destinationKey(to)
    const known = this.#byDestination.get(name)
    this.#byDestination.delete(name)
    if (known?.session.key.id === key.id) {
      this.#byDestination.set(name, known)
      return known.session
    }
    const created = { to, session: create() }
    if (known !== undefined) this.#byId.delete(textOf(known.session.id))
    this.#byDestination.set(name, created)
    this.#byId.set(textOf(created.session.id), created)
    if (this.#byDestination.size > MAX_SESSIONS) this.#evict()
    return created.session
  }

  find(id: Uint8Array): RoutedSession | undefined {
    return this.#byId.get(textOf(id))
  }

  #evict(): void {
    const name = firstOf(this.#byDestination)
    const addressed = this.#byDestination.get(name)
    this.#byDestination.delete(name)
    if (addressed !== undefined) this.#byId.delete(textOf(addressed.session.id))
  }
}

function firstOf(map: ReadonlyMap<string, unknown>): string {
  for (const key of map.keys()) return key
  return ''
}

/** Formats a destination for use as a map key. */
export function destinationKey({ node, endpoint: { address, port } }: Recipient): string {
  return `${address} ${port} ${node ?? ''}`
}

function textOf(id: Uint8Array): string {
  return Buffer.from(id.buffer, id.byteOffset, id.length).toString('latin1')
}
