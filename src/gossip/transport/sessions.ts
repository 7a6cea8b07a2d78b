/**
 * The encryption sessions in which peers send UDP packets to this node. To rule out a replay, the
 * sender of a new session must echo random bytes (the handshake), and its packets are buffered
 * until then. After that, a sliding window rejects repeated packet counters. All tables are
 * bounded. If a session is evicted, its sender simply repeats the handshake.
 */
import type { KeyObject } from 'node:crypto'
import type { Endpoint } from '../../model/endpoint.ts'
import type { NodeId } from '../../model/node.ts'
import type { DecryptedPacket } from './aead.ts'

/**
 * The maximum number of packets to buffer for one sender until it completes the anti-replay
 * handshake.
 */
const MAX_WAITING_PACKETS = 16

/**
 * The maximum total size of the packets that are buffered until their senders complete the
 * handshake.
 */
const MAX_WAITING_BYTES = 1 << 22

/** The maximum number of unauthenticated sessions. Beyond it the oldest is evicted. */
export const MAX_UNAUTHENTICATED_SESSIONS = 1024

/** The maximum number of authenticated sessions. Beyond it the least recently used is evicted. */
const MAX_AUTHENTICATED_SESSIONS = 4096

/**
 * The time that a sender has to complete the anti-replay handshake. An overloaded node can take
 * seconds.
 */
const HANDSHAKE_TIMEOUT_MS = 10_000

/** An authenticated session that is idle for this long must repeat the handshake. */
export const SESSION_IDLE_TIMEOUT_MS = 120_000

/**
 * The limit of incoming UDP sessions per peer. A peer opens one to join the cluster, when it knows
 * only this node's address, and another once it knows this node's id.
 */
const MAX_PER_NODE = 2

/** A decrypted packet with its source endpoint and its packet counter. */
export interface ReceivedPacket {
  readonly opened: DecryptedPacket
  readonly from: Endpoint
  readonly counter: number
}

/** The state of one incoming UDP session: its key, replay window and handshake progress. */
export interface ReceiveSession {
  readonly id: string
  readonly node: NodeId
  readonly subkey: KeyObject
  readonly window: ReplayWindow
  isAuthenticated: boolean
  /** The lowest packet counter to accept. The sender states it in the anti-replay handshake. */
  freshFrom: number
  /**
   * The arrival time of the session's latest packet. Until the handshake has completed, it stays at
   * the arrival time of the first packet.
   */
  usedMs: number
  challenge: Buffer | undefined
  challengedMs: number
  waiting: ReceivedPacket[]
}

/** The table of all incoming sessions, authenticated or not. */
export class ReceiveSessions {
  readonly #authenticated = new Map<string, ReceiveSession>()
  readonly #authenticatedByNode = new Map<NodeId, ReceiveSession[]>()
  /** The sessions that have not completed the handshake, oldest first. */
  readonly #pending = new Map<string, ReceiveSession>()
  #waitingBytes = 0
  /** The number of buffered packets discarded since the last call of {@link expire}. */
  #lost = 0

  /** The number of sessions in each state and the size of the buffered packets. */
  get sizes(): {
    readonly authenticated: number
    readonly pending: number
    readonly waitingBytes: number
  } {
    return {
      authenticated: this.#authenticated.size,
      pending: this.#pending.size,
      waitingBytes: this.#waitingBytes,
    }
  }

  /** Returns a session, or undefined if it is unknown or has expired. */
  find(id: string, nowMs: number): ReceiveSession | undefined {
    const authenticated = this.#authenticated.get(id)
    if (authenticated !== undefined) {
      if (nowMs - authenticated.usedMs < SESSION_IDLE_TIMEOUT_MS) return authenticated
      this.#forget(authenticated)
    }
    const pending = this.#pending.get(id)
    if (pending === undefined || nowMs - pending.usedMs < HANDSHAKE_TIMEOUT_MS) return pending
    this.#discard(pending)
    return undefined
  }

  /**
   * Creates the state for a new incoming UDP encryption session. The session counts as
   * unauthenticated until its sender completes the anti-replay handshake.
   */
  open(
    id: string,
    { subkey, node, nowMs }: { subkey: KeyObject; node: NodeId; nowMs: number },
  ): ReceiveSession {
    const session: ReceiveSession = {
      id,
      node,
      subkey,
      window: new ReplayWindow(),
      isAuthenticated: false,
      freshFrom: 0,
      usedMs: nowMs,
      challenge: undefined,
      challengedMs: Number.NEGATIVE_INFINITY,
      waiting: [],
    }
    this.#pending.set(id, session)
    if (this.#pending.size > MAX_UNAUTHENTICATED_SESSIONS) this.#discard(oldestOf(this.#pending))
    return session
  }

  /**
   * Buffers a packet until its sender completes the anti-replay handshake. Returns false if the
   * buffer is full.
   */
  buffer(session: ReceiveSession, packet: ReceivedPacket): boolean {
    const bytes = packet.opened.content.length
    if (session.waiting.length >= MAX_WAITING_PACKETS) return false
    if (this.#waitingBytes + bytes > MAX_WAITING_BYTES) return false
    session.waiting.push(packet)
    this.#waitingBytes += bytes
    return true
  }

  /**
   * Marks a UDP session as authenticated after its anti-replay handshake. Returns the packets that
   * were buffered during the handshake. Packets with a sequence number (`counter`) below
   * `freshFrom` are dropped, because an attacker may have replayed them.
   */
  authenticate(
    session: ReceiveSession,
    { freshFrom, nowMs }: { freshFrom: number; nowMs: number },
  ): readonly ReceivedPacket[] {
    const waiting = this.#release(session)
    session.isAuthenticated = true
    session.freshFrom = freshFrom
    session.usedMs = nowMs
    session.challenge = undefined
    this.#authenticated.set(session.id, session)
    const ofNode = [...(this.#authenticatedByNode.get(session.node) ?? []), session]
    this.#authenticatedByNode.set(session.node, ofNode)
    if (ofNode.length > MAX_PER_NODE) this.#forget(leastUsedOf(ofNode))
    if (this.#authenticated.size > MAX_AUTHENTICATED_SESSIONS)
      this.#forget(leastUsedOf(this.#authenticated.values()))
    const fresh = waiting.filter(({ counter }) => counter >= freshFrom)
    this.#lost += waiting.length - fresh.length
    return fresh
  }

  /**
   * Removes expired UDP sessions. Packets are buffered while a session's handshake is unfinished.
   * Returns how many such packets were discarded since the last call.
   */
  expire(nowMs: number): number {
    for (const session of this.#pending.values()) {
      if (nowMs - session.usedMs < HANDSHAKE_TIMEOUT_MS) break
      this.#discard(session)
    }
    for (const session of this.#authenticated.values())
      if (nowMs - session.usedMs >= SESSION_IDLE_TIMEOUT_MS) this.#forget(session)
    const lost = this.#lost
    this.#lost = 0
    return lost
  }

  #discard(session: ReceiveSession | undefined): void {
    if (session !== undefined) this.#lost += this.#release(session).length
  }

  /**
   * Removes a UDP session from the list of sessions that await their handshake. Returns the packets
   * that were buffered during the wait.
   */
  #release(session: ReceiveSession): readonly ReceivedPacket[] {
    const { waiting } = session
    this.#pending.delete(session.id)
    session.waiting = []
    for (const { opened } of waiting) this.#waitingBytes -= opened.content.length
    return waiting
  }

  #forget(session: ReceiveSession | undefined): void {
    if (session === undefined) return
    this.#authenticated.delete(session.id)
    const remaining =
      this.#authenticatedByNode.get(session.node)?.filter((other) => other !== session) ?? []
    if (remaining.length > 0) this.#authenticatedByNode.set(session.node, remaining)
    else this.#authenticatedByNode.delete(session.node)
  }
}

function oldestOf(sessions: ReadonlyMap<string, ReceiveSession>): ReceiveSession | undefined {
  for (const session of sessions.values()) return session
  return undefined
}

function leastUsedOf(sessions: Iterable<ReceiveSession>): ReceiveSession | undefined {
  let least: ReceiveSession | undefined
  for (const session of sessions)
    if (least === undefined || session.usedMs < least.usedMs) least = session
  return least
}

/** The size of the replay window: the amount of reordering that is tolerated, in packets. */
export const REPLAY_WINDOW_PACKETS = 1024

/**
 * A sliding window of the counters received in a session. A counter below the window is rejected.
 *
 * **Source:** RFC 4303 §3.4.3
 */
export class ReplayWindow {
  readonly #taken: Uint32Array = new Uint32Array(REPLAY_WINDOW_PACKETS / 32)
  /** The highest packet counter received so far, plus one. */
  #next = 0

  /** True if a packet counter is neither a duplicate nor older than the replay window. */
  isFresh(counter: number): boolean {
    if (counter >= this.#next) return true
    if (counter < this.#next - REPLAY_WINDOW_PACKETS) return false
    return ((this.#taken[wordOf(counter)] ?? 0) & bitOf(counter)) === 0
  }

  /** Marks a packet counter as received. Returns false if it is a duplicate or too old. */
  take(counter: number): boolean {
    if (!this.isFresh(counter)) return false
    if (counter >= this.#next) this.#advance(counter + 1)
    this.#taken[wordOf(counter)] = (this.#taken[wordOf(counter)] ?? 0) | bitOf(counter)
    return true
  }

  #advance(next: number): void {
    if (next - this.#next >= REPLAY_WINDOW_PACKETS) this.#taken.fill(0)
    else
      for (let counter = this.#next; counter < next; counter++)
        this.#taken[wordOf(counter)] = (this.#taken[wordOf(counter)] ?? 0) & ~bitOf(counter)
    this.#next = next
  }
}

function wordOf(counter: number): number {
  return Math.floor((counter % REPLAY_WINDOW_PACKETS) / 32)
}

function bitOf(counter: number): number {
  return 1 << (counter % 32)
}
