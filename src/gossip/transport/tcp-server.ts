/**
 * Receives gossip messages over TLS. A peer must prove the current cluster key before it may send
 * messages, and any invalid frame closes the connection. The number of connections is limited in total,
 * per address and per node. A request for admission or for the current key counts as an unfinished
 * handshake until it closes.
 */
import type { Server, Socket } from 'node:net'
import { setImmediate as nextIteration } from 'node:timers/promises'
import type { TLSSocket } from 'node:tls'
import type { Clock } from '../../base/clock.ts'
import type { Scope } from '../../base/scope.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import { ADMISSION_TIMEOUT_MS, REQUEST_PREFIX } from '../admission/protocol.ts'
import type { ClusterKey } from '../identity/keyring.ts'
import type { PacketRejectionReason, TransportContext } from './context.ts'
import { FrameReader, MAX_FRAME_BYTES, writeFrame } from './framing.ts'
import { answerKeyRequest } from './key-transfer.ts'
import { decodeHello, HELLO_BYTES, identifyPeer, TLS_HANDSHAKE_RECORD } from './tls.ts'

/** A connection that does not complete the handshake within this time is closed. */
const HANDSHAKE_TIMEOUT_MS = 2000

/** A connection is closed if a frame is still incomplete this long after its first byte. */
const FRAME_TIMEOUT_MS = 10_000

/** An idle connection is closed after this time. The sender normally closes it earlier. */
const IDLE_MS = 60_000

/** An authenticated sender, and the cluster key that it has proved. */
interface Peer {
  readonly sender: NodeId
  readonly from: Endpoint
  readonly key: ClusterKey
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
  #stream: TLSSocket | undefined
  #peer: Peer | undefined
  #handshakeTimeoutMs = HANDSHAKE_TIMEOUT_MS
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
    const stream = this.#stream
    if (stream === undefined || stream.destroyed) return 0
    const frame = this.#frames.take(this.#peer ? MAX_FRAME_BYTES : HELLO_BYTES)
    if (frame === undefined) {
      stream.resume()
      return 0
    }
    const rejection = frame === 'too-large' ? frame : this.#handle(stream, frame)
    if (rejection !== undefined) {
      this.reject(rejection)
      return 0
    }
    return Math.max(1, frame.length)
  }

  /** Closes the connection if its handshake, frame or idle timeout has expired. */
  expire(nowMs: number): void {
    const ageMs = nowMs - this.#sinceMs
    if (!this.#peer && ageMs >= this.#handshakeTimeoutMs) this.reject('timeout')
    // A frame must arrive in full within its timeout, unless this node has paused reading from the
    // socket.
    else if (
      this.#frames.waitingBytes > 0 &&
      !this.#stream?.isPaused() &&
      ageMs >= FRAME_TIMEOUT_MS
    )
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
    this.#stream?.destroy()
    this.#socket.destroy()
  }

  #onFirstData(start: Buffer): void {
    const { onAdmissionRequest, identity } = this.#context.options
    if (start[0] === TLS_HANDSHAKE_RECORD) {
      this.#socket.pause().unshift(start)
      identity.accept(this.#socket, (stream) => {
        this.#stream = stream.on('data', (chunk: Buffer) => this.#onData(stream, chunk))
      })
    } else if (onAdmissionRequest && REQUEST_PREFIX.startsWith(start.toString('latin1', 0, 4))) {
      this.#handshakeTimeoutMs = ADMISSION_TIMEOUT_MS
      onAdmissionRequest(this.#socket, start)
    } else this.reject('junk')
  }

  #onData(stream: TLSSocket, chunk: Buffer): void {
    // The frame timeout starts with the frame's first byte, not at the end of the previous frame.
    if (this.#peer && this.#frames.waitingBytes === 0) this.#sinceMs = this.#context.clock.nowMs()
    this.#frames.push(chunk)
    if (!this.#scheduler.add(this)) stream.pause()
  }

  /** Processes one frame. Returns the reason if the frame is rejected. */
  #handle(stream: TLSSocket, frame: Buffer): PacketRejectionReason | undefined {
    const peer = this.#peer
    if (peer === undefined) return this.#authenticate(stream, frame)
    if (peer.key !== this.#context.options.keys.current) return 'former-key'
    this.#sinceMs = this.#context.clock.nowMs()
    this.#context.deliver({ sender: peer.sender, content: frame }, peer.from, 'stream')
    return undefined
  }

  #authenticate(stream: TLSSocket, frame: Buffer): PacketRejectionReason | undefined {
    const { options, listen, clock } = this.#context
    const { identity, keys } = options
    const [hello, sender] = [decodeHello(frame), identifyPeer(stream)]
    if (hello === undefined || sender === undefined || stream.writableEnded) return 'junk'
    const key = keys.find(hello.key)
    if (key && !identity.isProven(stream, 'client', frame, key)) return 'forged'
    const reply = identity.encodeHello(stream, 'server', { ...hello, port: listen.port }, key)
    if (hello.purpose === 'keys') {
      this.#handshakeTimeoutMs = ADMISSION_TIMEOUT_MS
      writeFrame(stream, reply)
      if (key) writeFrame(stream, answerKeyRequest(keys, sender, key))
      stream.end()
      return undefined
    }
    if (key !== keys.current) return key ? 'former-key' : 'unknown-key'
    if (sender === identity.node) return 'own-node'
    if (hello.port === 0) return 'junk'
    writeFrame(stream, reply)
    this.#peer = { sender, key, from: { address: this.address, port: hello.port } }
    this.#sinceMs = clock.nowMs()
    this.#onAuthenticated(sender)
    return undefined
  }
}

/**
 * The maximum number of connections that have not completed the handshake. At the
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
    else if (this.#pending.size >= MAX_TCP_HANDSHAKES) {
      // A flood from some addresses must not evict the handshake of a member at another.
      const groups = [...Map.groupBy(this.#pending, (stream) => stream.address).values()]
      evict(groups.reduce((most, group) => (group.length > most.length ? group : most)))
    }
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
