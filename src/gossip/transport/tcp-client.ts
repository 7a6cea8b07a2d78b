/**
 * Sends gossip messages over TLS, with one connection per peer, opened on demand. After the
 * handshake, data flows in one direction only. Frames wait in a bounded queue while the
 * socket is busy. After a failure, the queue is discarded, the peer is reported as unreachable, and
 * the next connection attempt is delayed by a backoff.
 */
import type { TLSSocket } from 'node:tls'
import { nextBackoffMs } from '../../base/random.ts'
import type { Recipient } from '../engine/effects.ts'
import type { ClusterKey } from '../identity/keyring.ts'
import type { TransportContext } from './context.ts'
import { FrameReader, writeFrame } from './framing.ts'
import { destinationKey } from './handshake.ts'
import { HELLO_BYTES, identifyPeer } from './tls.ts'

/** The timeout for each of three steps: the TCP handshake, the TLS handshake and the peer's hello. */
const CONNECT_TIMEOUT_MS = 1500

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

/** The state of an outgoing connection. Messages are sent only while it is `open`. */
export type OutgoingConnectionState = 'connecting' | 'opening' | 'open' | 'ending'

/** The callbacks of an {@link OutgoingConnection}. */
export interface OutgoingConnectionCallbacks {
  /** Called after the handshake, and whenever the socket's write buffer has drained. */
  readonly onWritable: () => void
  /** Called, possibly twice, when the connection has ended. */
  readonly onClosed: () => void
}

/** One outgoing TLS connection. It opens once the peer has proved its id and the cluster key. */
export class OutgoingConnection {
  readonly #socket: TLSSocket
  readonly #to: Recipient
  readonly #context: TransportContext
  readonly #events: OutgoingConnectionCallbacks
  readonly #key: ClusterKey
  readonly #frames = new FrameReader()
  #state: OutgoingConnectionState = 'connecting'
  #sinceMs: number

  constructor(to: Recipient, context: TransportContext, events: OutgoingConnectionCallbacks) {
    const { keys, identity } = context.options
    this.#to = to
    this.#context = context
    this.#events = events
    this.#sinceMs = context.clock.nowMs()
    this.#key = keys.current
    this.#socket = identity.connect(to.endpoint, context.listen.address)
    this.#socket.once('connect', () => this.#setState('opening'))
    this.#socket.once('secureConnect', () => this.#sendHello())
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
    return this.#key === this.#context.options.keys.current
  }

  write(content: Uint8Array): void {
    this.#sinceMs = this.#context.clock.nowMs()
    writeFrame(this.#socket, content)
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

  #sendHello(): void {
    const { options, listen } = this.#context
    const peer = identifyPeer(this.#socket)
    if (peer === undefined || peer !== (this.#to.node ?? peer)) {
      this.destroy()
      return
    }
    const hello = { purpose: 'messages', port: listen.port, key: this.#key.number } as const
    writeFrame(this.#socket, options.identity.encodeHello(this.#socket, 'client', hello, this.#key))
    this.#setState('opening')
  }

  /** The peer sends nothing but its hello. Any other data closes the connection. */
  #onData(chunk: Buffer): void {
    this.#frames.push(chunk)
    const frame = this.#frames.take(HELLO_BYTES)
    if (frame === undefined) return
    const isExpected = this.#state === 'opening' && frame !== 'too-large'
    const { identity } = this.#context.options
    if (isExpected && identity.isProven(this.#socket, 'server', frame, this.#key)) {
      this.#setState('open')
      this.#events.onWritable()
      return
    }
    this.#context.reject(isExpected ? 'forged' : 'junk', this.#to.endpoint.address)
    this.destroy()
  }

  #setState(state: OutgoingConnectionState): void {
    this.#state = state
    this.#sinceMs = this.#context.clock.nowMs()
  }
}
