/**
 * Sends gossip messages over TCP, with one connection per peer, opened on demand. After an
 * anti-replay handshake, data flows in one direction only. Frames wait in a bounded queue while the
 * socket is busy. After a failure, the queue is discarded, the peer is reported as unreachable, and
 * the next connection attempt is delayed by a backoff.
 */
import { connect, type Socket } from 'node:net'
import { nextBackoffMs } from '../../base/random.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf } from '../../model/ip.ts'
import type { Recipient } from '../engine/effects.ts'
import { deriveSessionKey, type PacketType, parsePacketHeader, readSessionId } from './aead.ts'
import type { TransportContext } from './context.ts'
import { encodeFrameLength, FrameReader, MAX_HANDSHAKE_BYTES } from './framing.ts'
import {
  decodeChallenge,
  destinationKey,
  encodeChallengeResponse,
  type HandshakeChallenge,
  SendSession,
} from './handshake.ts'

/**
 * The timeout for establishing a TCP connection. The peer's first handshake message must then
 * arrive within the same time.
 */
const CONNECT_TIMEOUT_MS = 1000

/** A connection without outgoing data for this long is closed. */
const IDLE_MS = 30_000

/** A connection fails if the peer accepts no data for this long. */
const STALL_TIMEOUT_MS = 10_000

/** The timeout for a graceful close. */
const CLOSE_TIMEOUT_MS = 5000

/**
 * A TCP connection counts as healthy once it has been open with an empty send queue for this long.
 * The reconnect backoff is then reset.
 */
const BACKOFF_RESET_MS = 1000

const BACKOFF = { baseMs: 100, maxMs: 5000 }

/** The maximum size of the queued frames for one peer. */
const MAX_QUEUE_BYTES = 4_194_304

/** The total size of all peers' send queues, and the limit for that total. */
export interface SendQueueByteBudget {
  bytes: number
  readonly maxBytes: number
}

/** The send queue and the current TCP connection to one peer. */
export class OutgoingTcpStream {
  readonly #to: Recipient
  readonly #context: TransportContext
  readonly #queue: FrameQueue
  #connection: OutgoingConnection | undefined
  /** No new connection is attempted before this time. */
  #backoffUntilMs = Number.NEGATIVE_INFINITY
  #failures = 0
  #sentMs: number
  /**
   * True once an overflow of the send queue has been reported. Further overflows are not reported
   * until the queue has been empty.
   */
  #isLossy = false

  constructor(to: Recipient, context: TransportContext, shared: SendQueueByteBudget) {
    this.#to = to
    this.#context = context
    this.#queue = new FrameQueue(shared)
    this.#sentMs = context.clock.nowMs()
  }

  /** True if no TCP connection, queued frame or reconnect backoff remains for this peer. */
  get isDone(): boolean {
    const isBackingOff = this.#context.clock.nowMs() < this.#backoffUntilMs
    return this.#connection === undefined && this.isIdle && !isBackingOff
  }

  /** True if no frames are waiting to be sent to this peer. */
  get isIdle(): boolean {
    return this.#queue.length === 0
  }

  /** True if the kernel has accepted all data, so that closing the stream loses nothing. */
  get isFlushed(): boolean {
    return this.isIdle && this.#connection?.isFlushed !== false
  }

  /** The time at which data was last queued for this peer. */
  get sentMs(): number {
    return this.#sentMs
  }

  /** Queues the content of one frame and writes it as soon as the connection allows. */
  send(content: Uint8Array): void {
    const { clock } = this.#context
    const { events } = this.#context.options
    this.#sentMs = clock.nowMs()
    const dropped = this.#queue.push(content)
    for (let count = 0; count < dropped; count++) events.dropped('queue-full')
    if (dropped > 0 && !this.#isLossy) {
      this.#isLossy = true
      this.#context.options.onUnreachable(this.#to)
    }
    this.#advance()
  }

  /**
   * Closes the connection if it has timed out, and reconnects once the backoff delay has passed.
   */
  expire(nowMs: number): void {
    const connection = this.#connection
    if (connection === undefined) this.#advance()
    else if (connection.state === 'open') this.#expireOpen(connection, nowMs)
    else {
      const limitMs = connection.state === 'ending' ? CLOSE_TIMEOUT_MS : CONNECT_TIMEOUT_MS
      if (nowMs - connection.sinceMs >= limitMs) this.#fail()
    }
  }

  /** Closes the connection immediately and discards the queue. */
  destroy(): void {
    this.#queue.clear()
    const connection = this.#connection
    this.#connection = undefined
    connection?.destroy()
  }

  #expireOpen(connection: OutgoingConnection, nowMs: number): void {
    const ageMs = nowMs - connection.sinceMs
    if (!this.isIdle || !connection.isFlushed) {
      if (ageMs >= STALL_TIMEOUT_MS) this.#fail()
      return
    }
    if (ageMs >= BACKOFF_RESET_MS) this.#failures = 0
    if (nowMs - this.#sentMs >= IDLE_MS) connection.end()
  }

  #advance(): void {
    if (this.#connection !== undefined) this.#flush(this.#connection)
    else if (!this.isIdle && this.#context.clock.nowMs() >= this.#backoffUntilMs) this.#connect()
  }

  #connect(): void {
    const connection = new OutgoingConnection(this.#to, this.#context, {
      onWritable: () => this.#flush(connection),
      onClosed: () => this.#onClosed(connection),
    })
    this.#connection = connection
  }

  /**
   * Writes queued frames until the socket's buffer is full. If the encryption key has been rotated,
   * it closes the connection instead, so that a new one is opened with the new key.
   */
  #flush(connection: OutgoingConnection): void {
    while (!this.isIdle && connection === this.#connection && connection.isWritable) {
      if (!connection.hasCurrentKey) {
        connection.end()
        return
      }
      const content = this.#queue.shift()
      if (content !== undefined) connection.write(content)
    }
    if (this.isIdle) this.#isLossy = false
  }

  /** Handles a closed connection, which is a failure unless this node initiated the close. */
  #onClosed(connection: OutgoingConnection): void {
    if (connection !== this.#connection) return
    if (connection.state !== 'ending') {
      this.#fail()
      return
    }
    this.#connection = undefined
    connection.destroy()
    this.#advance()
  }

  /**
   * Handles a failed TCP connection to the peer. Discards all queued and in-flight frames, delays
   * the next connection attempt, and reports the peer as unreachable.
   */
  #fail(): void {
    const { clock, random } = this.#context
    const { events } = this.#context.options
    this.#backoffUntilMs = clock.nowMs() + nextBackoffMs(BACKOFF, this.#failures++, random)
    this.destroy()
    events.dropped('unreachable')
    this.#context.options.onUnreachable(this.#to)
  }
}

/**
 * A bounded queue of frames. On overflow the oldest frame is dropped, as newer data supersedes it.
 */
class FrameQueue {
  readonly #shared: SendQueueByteBudget
  #frames: Uint8Array[] = []
  #bytes = 0

  constructor(shared: SendQueueByteBudget) {
    this.#shared = shared
  }

  get length(): number {
    return this.#frames.length
  }

  /** Appends a frame and returns the number of older frames dropped to make room. */
  push(frame: Uint8Array): number {
    this.#frames.push(frame)
    this.#count(frame.length)
    let dropped = 0
    for (; this.#frames.length > 1 && this.#isOverLimit(); dropped++) this.shift()
    return dropped
  }

  shift(): Uint8Array | undefined {
    const frame = this.#frames.shift()
    if (frame !== undefined) this.#count(-frame.length)
    return frame
  }

  clear(): void {
    this.#count(-this.#bytes)
    this.#frames = []
  }

  #isOverLimit(): boolean {
    return this.#bytes > MAX_QUEUE_BYTES || this.#shared.bytes > this.#shared.maxBytes
  }

  #count(bytes: number): void {
    this.#bytes += bytes
    this.#shared.bytes += bytes
  }
}

/**
 * The maximum number of peers with an outgoing TCP connection. At the limit, the least recently
 * used connection without unsent data is closed.
 */
const MAX_STREAMS = 256

/** The maximum size of the queued frames for all peers together. */
const MAX_TOTAL_BYTES = 33_554_432

/** The outgoing TCP connections and their send queues, one per peer. */
export class OutgoingTcpStreamPool {
  readonly #context: TransportContext
  readonly #streams = new Map<string, OutgoingTcpStream>()
  readonly #shared: SendQueueByteBudget = { bytes: 0, maxBytes: MAX_TOTAL_BYTES }

  constructor(context: TransportContext) {
    this.#context = context
  }

  get count(): number {
    return this.#streams.size
  }

  /** True if no stream has unsent data. */
  get isFlushed(): boolean {
    return [...this.#streams.values()].every(({ isFlushed }) => isFlushed)
  }

  /** Queues one frame for a peer, and opens a TCP connection to it if necessary. */
  send(to: Recipient, content: Uint8Array): void {
    const key = destinationKey(to)
    const known = this.#streams.get(key)
    if (known !== undefined) {
      known.send(content)
      return
    }
    if (this.#streams.size >= MAX_STREAMS && !this.#evict()) {
      this.#context.options.events.dropped('queue-full')
      this.#context.options.onUnreachable(to)
      return
    }
    const stream = new OutgoingTcpStream(to, this.#context, this.#shared)
    this.#streams.set(key, stream)
    stream.send(content)
  }

  expire(nowMs: number): void {
    for (const [key, stream] of this.#streams) {
      stream.expire(nowMs)
      if (stream.isDone) this.#streams.delete(key)
    }
  }

  close(): void {
    for (const stream of this.#streams.values()) stream.destroy()
    this.#streams.clear()
  }

  /** Closes the least recently used stream without unsent data. Returns false if there is none. */
  #evict(): boolean {
    const flushed = [...this.#streams].filter(([, stream]) => stream.isFlushed)
    const [oldest] = flushed.sort(([, left], [, right]) => left.sentMs - right.sentMs)
    if (oldest === undefined) return false
    const [key, stream] = oldest
    stream.destroy()
    this.#streams.delete(key)
    return true
  }
}

/**
 * The state of an outgoing TCP connection. `opening` is the challenge-response handshake, and
 * messages are sent only while `open`.
 */
export type OutgoingConnectionState = 'connecting' | 'opening' | 'open' | 'ending'

/** The callbacks of an {@link OutgoingConnection}. */
export interface OutgoingConnectionCallbacks {
  /** Called after the handshake, and whenever the socket's write buffer has drained. */
  readonly onWritable: () => void
  /** Called, possibly twice, when the connection has ended. */
  readonly onClosed: () => void
}

/** One outgoing TCP connection to a peer, with its own session key and anti-replay handshake. */
export class OutgoingConnection {
  readonly #socket: Socket
  readonly #to: Recipient
  readonly #context: TransportContext
  readonly #events: OutgoingConnectionCallbacks
  readonly #session: SendSession
  readonly #frames = new FrameReader()
  #state: OutgoingConnectionState = 'connecting'
  #sinceMs: number

  constructor(to: Recipient, context: TransportContext, events: OutgoingConnectionCallbacks) {
    const { clock } = context
    const { keys } = context.options
    this.#to = to
    this.#context = context
    this.#events = events
    this.#sinceMs = clock.nowMs()
    this.#session = new SendSession(keys.sending, context.sealer, this.#sinceMs)
    this.#socket = connectTo(to.endpoint, context.listen)
    this.#socket.on('error', () => undefined)
    this.#socket.once('connect', () => {
      this.#setState('opening')
      this.#write('open-stream', new Uint8Array())
    })
    this.#socket.on('data', (chunk: Buffer) => this.#onData(chunk))
    this.#socket.on('drain', () => this.#onDrain())
    this.#socket.once('end', () => events.onClosed())
    this.#socket.once('close', () => events.onClosed())
  }

  get state(): OutgoingConnectionState {
    return this.#state
  }

  /**
   * The time of this connection's last state change or successful write. Timeouts are measured from
   * it.
   */
  get sinceMs(): number {
    return this.#sinceMs
  }

  /** True if the handshake is complete and the socket's write buffer has room. */
  get isWritable(): boolean {
    return this.#state === 'open' && !this.#socket.writableNeedDrain
  }

  /** True if the kernel has accepted all written data. */
  get isFlushed(): boolean {
    return this.#socket.writableLength === 0
  }

  /** False if the cluster's encryption key has been rotated since this connection was opened. */
  get hasCurrentKey(): boolean {
    return this.#session.key.id === this.#context.options.keys.sending.id
  }

  /** Encrypts and writes one frame of encoded messages. */
  write(content: Uint8Array): void {
    this.#sinceMs = this.#context.clock.nowMs()
    this.#write('messages', content)
  }

  /** Closes the connection gracefully, after all written data. */
  end(): void {
    this.#setState('ending')
    this.#socket.end()
  }

  destroy(): void {
    this.#socket.destroy()
  }

  #onDrain(): void {
    if (this.#state !== 'open') return
    this.#sinceMs = this.#context.clock.nowMs()
    this.#events.onWritable()
  }

  /**
   * Handles data from the peer. The only valid data is one anti-replay challenge (random bytes),
   * which this node echoes. Any other data closes the connection.
   */
  #onData(chunk: Buffer): void {
    this.#frames.push(chunk)
    const frame = this.#frames.take(MAX_HANDSHAKE_BYTES)
    if (frame === undefined) return
    const isExpected = this.#state === 'opening' && frame !== 'too-large'
    const challenge = isExpected ? this.#openChallenge(frame) : undefined
    if (challenge === undefined) {
      this.#context.reject(isExpected ? 'forged' : 'junk', this.#to.endpoint.address)
      this.destroy()
      return
    }
    this.#write('response', encodeChallengeResponse({ random: challenge.random, freshFrom: 0 }))
    this.#setState('open')
    this.#events.onWritable()
  }

  /**
   * Decrypts a handshake challenge. Returns undefined unless it is from the intended node and for
   * this connection's session.
   */
  #openChallenge(frame: Buffer): HandshakeChallenge | undefined {
    const { sealer, options } = this.#context
    const { keys, node } = options
    const header = parsePacketHeader(frame)
    if (typeof header === 'string' || header.type !== 'challenge') return undefined
    const key = keys.find(header.key)
    const opened = key && sealer.open(frame, deriveSessionKey(key, readSessionId(frame)))
    if (opened === undefined || opened.sender === node) return undefined
    if (this.#to.node !== undefined && opened.sender !== this.#to.node) return undefined
    const challenge = decodeChallenge(opened.content)
    return challenge?.session.equals(this.#session.id) ? challenge : undefined
  }

  #setState(state: OutgoingConnectionState): void {
    this.#state = state
    this.#sinceMs = this.#context.clock.nowMs()
  }

  #write(type: PacketType, content: Uint8Array): void {
    const packet = this.#session.seal(type, content, this.#sinceMs)
    this.#socket.cork()
    this.#socket.write(encodeFrameLength(packet))
    this.#socket.write(packet)
    this.#socket.uncork()
  }
}

/**
 * Connects from the gossip listen address, because peers identify this node's endpoint by the
 * source address.
 */
function connectTo({ address, port }: Endpoint, listen: Endpoint): Socket {
  const isOwn = !['0.0.0.0', '::'].includes(listen.address)
  const localAddress = isOwn && familyOf(listen.address) === familyOf(address)
  return connect({
    host: address,
    port,
    noDelay: true,
    ...(localAddress && { localAddress: listen.address }),
  })
}
