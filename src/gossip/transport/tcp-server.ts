/**
 * Receives gossip messages over TCP. To rule out a replay, a connecting peer must echo random bytes
 * before it may send messages. Frame counters must be consecutive, and any invalid frame closes the
 * connection. The number of connections is limited in total, per address and per node. A connection
 * with an admission request is handed over, and counts as an unfinished handshake until it closes.
 */
import type { KeyObject } from 'node:crypto'
import type { Server, Socket } from 'node:net'
import { setImmediate as nextIteration } from 'node:timers/promises'
import type { Clock } from '../../base/clock.ts'
import type { Scope } from '../../base/scope.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import { ADMISSION_TIMEOUT_MS, REQUEST_PREFIX } from '../admission/protocol.ts'
import { type DecryptedPacket, deriveSessionKey, parsePacketHeader, readSessionId } from './aead.ts'
import type { PacketRejectionReason, TransportContext } from './context.ts'
import { encodeFrameLength, FrameReader, MAX_FRAME_BYTES, MAX_HANDSHAKE_BYTES } from './framing.ts'
import { decodeChallengeResponse, generateHandshakeNonce, isResponseValid } from './handshake.ts'

/** A connection that does not complete the handshake within this time is closed. */
const HANDSHAKE_TIMEOUT_MS = 2000

/** A connection is closed if a frame is still incomplete this long after its first byte. */
const FRAME_TIMEOUT_MS = 10_000

/** An idle connection is closed after this time. The sender normally closes it earlier. */
const IDLE_MS = 60_000

interface StreamSession {
  readonly id: string
  readonly sender: NodeId
  readonly from: Endpoint
  readonly subkey: KeyObject
  readonly challenge: Buffer
}

interface IncomingStreamDependencies {
  readonly scheduler: FrameScheduler
  readonly onAuthenticated: (sender: NodeId) => void
  readonly onClosed: () => void
}

/** One accepted connection: it performs the handshake and then delivers frames in order. */
export class IncomingTcpConnection implements FrameSource {
  readonly address: Ip
  readonly #socket: Socket
  readonly #context: TransportContext
  readonly #scheduler: FrameScheduler
  readonly #onAuthenticated: (sender: NodeId) => void
  readonly #frames = new FrameReader()
  #session: StreamSession | undefined
  #isAuthenticated = false
  #handshakeTimeoutMs = HANDSHAKE_TIMEOUT_MS
  #nextCounter = 0
  /**
   * The time at which this connection's current timeout (handshake, partial frame or idle) began.
   */
  #sinceMs: number

  constructor(
    context: TransportContext,
    socket: Socket,
    address: Ip,
    { scheduler, onAuthenticated, onClosed }: IncomingStreamDependencies,
  ) {
    this.address = address
    this.#socket = socket
    this.#context = context
    this.#scheduler = scheduler
    this.#onAuthenticated = onAuthenticated
    this.#sinceMs = context.clock.nowMs()
    socket.once('data', (chunk: Buffer) => this.#onFirstData(chunk))
    // Ignore socket errors such as a TCP reset. The 'close' event that follows cleans up.
    socket.on('error', () => undefined)
    socket.once('close', () => {
      scheduler.remove(this)
      onClosed()
    })
  }

  /** The time of this connection's last activity, for LRU eviction. */
  get sinceMs(): number {
    return this.#sinceMs
  }

  handleFrame(): number {
    if (this.#socket.destroyed) return 0
    const frame = this.#frames.take(this.#isAuthenticated ? MAX_FRAME_BYTES : MAX_HANDSHAKE_BYTES)
    if (frame === undefined) {
      this.#socket.resume()
      return 0
    }
    const rejection = frame === 'too-large' ? frame : this.#handle(frame)
    if (rejection !== undefined) {
      this.reject(rejection)
      return 0
    }
    return frame.length
  }

  /** Closes the connection if its handshake, frame or idle timeout has expired. */
  expire(nowMs: number): void {
    const ageMs = nowMs - this.#sinceMs
    if (!this.#isAuthenticated && ageMs >= this.#handshakeTimeoutMs) this.reject('timeout')
    // A frame must arrive in full within its timeout, unless this node has paused reading from the
    // socket.
    else if (this.#frames.waitingBytes > 0 && !this.#socket.isPaused() && ageMs >= FRAME_TIMEOUT_MS)
      this.reject('timeout')
    else if (ageMs >= IDLE_MS) this.close()
  }

  /** Counts a rejection and closes the connection. */
  reject(reason: PacketRejectionReason): void {
    this.#context.reject(reason, this.address)
    this.close()
  }

  close(): void {
    this.#scheduler.remove(this)
    this.#socket.destroy()
  }

  #onFirstData(start: Buffer): void {
    const { onAdmissionRequest } = this.#context.options
    if (onAdmissionRequest && REQUEST_PREFIX.startsWith(start.toString('latin1', 0, 4))) {
      this.#handshakeTimeoutMs = ADMISSION_TIMEOUT_MS
      onAdmissionRequest(this.#socket, start)
      return
    }
    this.#socket.on('data', (chunk: Buffer) => this.#onData(chunk))
    this.#onData(start)
  }

  #onData(chunk: Buffer): void {
    // The frame timeout starts with the frame's first byte, not at the end of the previous frame.
    if (this.#isAuthenticated && this.#frames.waitingBytes === 0)
      this.#sinceMs = this.#context.clock.nowMs()
    this.#frames.push(chunk)
    if (!this.#scheduler.add(this)) this.#socket.pause()
  }

  /** Processes one frame. Returns the reason if the frame is rejected. */
  #handle(frame: Buffer): PacketRejectionReason | undefined {
    const header = parsePacketHeader(frame)
    if (typeof header === 'string') return header
    const { sealer, options } = this.#context
    const key = options.keys.find(header.key)
    if (key === undefined) return 'unknown-key'
    const session = this.#session
    if (session !== undefined && session.id !== header.sessionId) return 'forged'
    if (header.counter !== this.#nextCounter) return 'replayed'
    const subkey = session?.subkey ?? deriveSessionKey(key, readSessionId(frame))
    const opened = sealer.open(frame, subkey)
    if (opened === undefined) return 'forged'
    this.#nextCounter++
    if (session === undefined) {
      if (header.type !== 'open-stream') return 'junk'
      return this.#challenge(opened, {
        subkey,
        id: header.sessionId,
        session: readSessionId(frame),
      })
    }
    if (opened.sender !== session.sender) return 'forged'
    if (!this.#isAuthenticated)
      return header.type === 'response' ? this.#authenticate(opened, session) : 'unproven'
    if (header.type !== 'messages') return 'junk'
    this.#sinceMs = this.#context.clock.nowMs()
    this.#context.deliver(opened, session.from, 'stream')
    return undefined
  }

  #challenge(
    { sender, port }: DecryptedPacket,
    { subkey, id, session }: { subkey: KeyObject; id: string; session: Buffer },
  ): PacketRejectionReason | undefined {
    if (sender === this.#context.options.node) return 'own-node'
    if (port === 0) return 'junk'
    const challenge = generateHandshakeNonce()
    this.#session = { id, sender, from: { address: this.address, port }, subkey, challenge }
    const packet = this.#context.challenge({ random: challenge, session })
    this.#socket.write(Buffer.concat([encodeFrameLength(packet), packet]))
    return undefined
  }

  #authenticate(
    { content }: DecryptedPacket,
    { challenge, sender }: StreamSession,
  ): PacketRejectionReason | undefined {
    const response = decodeChallengeResponse(content)
    if (response === undefined || !isResponseValid(response, challenge)) return 'stray'
    this.#isAuthenticated = true
    this.#sinceMs = this.#context.clock.nowMs()
    this.#onAuthenticated(sender)
    return undefined
  }
}

/**
 * The maximum number of connections that have not completed the anti-replay handshake. At the
 * limit, the oldest is closed.
 */
const MAX_TCP_HANDSHAKES = 128
export const MAX_TCP_HANDSHAKES_PER_ADDRESS = 32

/** The maximum number of authenticated connections, with LRU eviction. */
const MAX_AUTHENTICATED_STREAMS = 512

/**
 * The limit of incoming connections per peer. A peer needs one, but its old and new connection can
 * overlap after a key rotation or restart.
 */
const MAX_STREAMS_PER_NODE = 2

/** Accepts connections and enforces the connection limits. */
export class TcpConnectionAcceptor {
  readonly #server: Server
  readonly #context: TransportContext
  readonly #scheduler: FrameScheduler
  readonly #pending = new Set<IncomingTcpConnection>()
  readonly #authenticated = new Map<IncomingTcpConnection, NodeId>()

  constructor(server: Server, context: TransportContext, scheduler: FrameScheduler) {
    this.#server = server
    this.#context = context
    this.#scheduler = scheduler
    server.on('connection', (socket) => this.#adopt(socket))
    // accept() can fail for lack of file descriptors or after an early reset. Keep listening.
    server.on('error', () => context.reject('connection-limit', context.listen.address))
  }

  get count(): number {
    return this.#pending.size + this.#authenticated.size
  }

  expire(nowMs: number): void {
    for (const stream of this.#pending) stream.expire(nowMs)
    for (const stream of this.#authenticated.keys()) stream.expire(nowMs)
  }

  close(): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#server.close(() => resolve())
    for (const stream of [...this.#pending, ...this.#authenticated.keys()]) stream.close()
    return promise
  }

  #adopt(socket: Socket): void {
    const address = parseIp(socket.remoteAddress ?? '')
    if (address === undefined) {
      socket.destroy()
      return
    }
    const ofAddress = [...this.#pending].filter((stream) => stream.address === address)
    if (ofAddress.length >= MAX_TCP_HANDSHAKES_PER_ADDRESS) evict(ofAddress)
    else if (this.#pending.size >= MAX_TCP_HANDSHAKES) evict(this.#pending)
    const stream: IncomingTcpConnection = new IncomingTcpConnection(
      this.#context,
      socket,
      address,
      {
        scheduler: this.#scheduler,
        onAuthenticated: (sender) => this.#promote(stream, sender),
        onClosed: () => this.#remove(stream),
      },
    )
    this.#pending.add(stream)
  }

  #remove(stream: IncomingTcpConnection): void {
    this.#pending.delete(stream)
    this.#authenticated.delete(stream)
  }

  /**
   * Registers a connection that completed the handshake, and evicts another if a limit is reached.
   */
  #promote(stream: IncomingTcpConnection, sender: NodeId): void {
    this.#pending.delete(stream)
    const ofNode = [...this.#authenticated]
      .filter(([, node]) => node === sender)
      .map(([other]) => other)
    if (ofNode.length >= MAX_STREAMS_PER_NODE) evict(ofNode)
    else if (this.#authenticated.size >= MAX_AUTHENTICATED_STREAMS)
      evict(this.#authenticated.keys())
    this.#authenticated.set(stream, sender)
  }
}

/** Closes the connection that has been idle for the longest time. */
function evict(streams: Iterable<IncomingTcpConnection>): void {
  let oldest: IncomingTcpConnection | undefined
  for (const stream of streams)
    if (oldest === undefined || stream.sinceMs < oldest.sinceMs) oldest = stream
  oldest?.reject('connection-limit')
}

/**
 * The number of received TCP bytes to process before yielding to the event loop. A frame is never
 * split, so the total can be higher.
 */
const BUDGET_BYTES = 262_144
const BUDGET_MS = 5

/** A TCP connection that may have complete frames in its receive buffer. */
export interface FrameSource {
  /** Processes one frame and returns its size, or 0 if no complete frame is buffered. */
  handleFrame(): number
}

/**
 * Processes the received frames of all TCP connections round-robin. It yields to the event loop
 * regularly, so that a large transfer does not delay UDP packets and timers.
 */
export class FrameScheduler {
  readonly #clock: Clock
  readonly #scope: Scope
  readonly #ready = new Set<FrameSource>()
  #isRunning = false

  constructor(clock: Clock, scope: Scope) {
    this.#clock = clock
    this.#scope = scope
  }

  /**
   * Queues a TCP connection so that its received frames get processed. Returns true if all of its
   * frames were processed immediately, and false if some must wait.
   */
  add(source: FrameSource): boolean {
    this.#ready.add(source)
    if (!this.#isRunning) {
      this.#isRunning = true
      this.#scope.run(() => this.#run())
    }
    return !this.#ready.has(source)
  }

  remove(source: FrameSource): void {
    this.#ready.delete(source)
  }

  async #run(): Promise<void> {
    try {
      do {
        this.#handleSome()
        await nextIteration()
      } while (this.#ready.size > 0 && !this.#scope.signal.aborted)
    } finally {
      this.#isRunning = false
    }
  }

  /** Processes one frame per connection, round-robin, until `BUDGET_BYTES` is used up. */
  #handleSome(): void {
    const startMs = this.#clock.nowMs()
    let bytes = 0
    for (const source of this.#ready) {
      this.#ready.delete(source)
      const handled = source.handleFrame()
      // A connection that had a frame may have more. Add it back at the end of the set, so that
      // this loop returns to it after the other connections.
      if (handled > 0) this.#ready.add(source)
      bytes += handled
      if (bytes >= BUDGET_BYTES || this.#clock.nowMs() - startMs >= BUDGET_MS) return
    }
  }
}
