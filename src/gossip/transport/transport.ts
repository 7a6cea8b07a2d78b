/**
 * Carries gossip messages between nodes: UDP for small, time-critical messages and TCP for large or
 * ordered ones. Both use the same port. Datagrams are encrypted with the cluster key, and streams use
 * mutual TLS.
 */

import { createSocket, type Socket } from 'node:dgram'
import { createServer, type Server } from 'node:net'
import { setImmediate as nextIteration } from 'node:timers/promises'
import { type Clock, nextPeriodMs, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { Scope } from '../../base/scope.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, isIpv4 } from '../../model/ip.ts'
import type { Channel, Recipient } from '../engine/effects.ts'
import { encodeMessages, messageSize } from '../wire/codec.ts'
import type { Message } from '../wire/messages.ts'
import { PACKET_OVERHEAD_BYTES } from './aead.ts'
import { TransportContext, type TransportOptions } from './context.ts'
import { MAX_BATCHED_FRAME_BYTES, MAX_FRAME_BYTES } from './framing.ts'
import { OutgoingTcpStreamPool } from './tcp-client.ts'
import { FrameScheduler, TcpConnectionAcceptor } from './tcp-server.ts'
import { DatagramChannel } from './udp.ts'

/** The interval at which the timeouts of streams, frames and handshakes are checked. */
const EXPIRE_MS = 1000
/** How often timeouts are checked while a TCP connection has unsent data. */
const SENDING_EXPIRE_MS = 100

/** The bound UDP and TCP sockets of one node. */
export class GossipTransport {
  /** The local address and port on which gossip listens. */
  readonly endpoint: Endpoint
  readonly #options: TransportOptions
  readonly #scope: Scope
  readonly #datagrams: DatagramChannel
  readonly #incoming: TcpConnectionAcceptor
  readonly #outgoing: OutgoingTcpStreamPool
  readonly #sending = new Wakeup()

  private constructor(
    ctx: Pick<DaemonContext, 'clock' | 'random' | 'log'>,
    options: TransportOptions,
    { datagrams, streams, endpoint }: BoundSockets,
  ) {
    this.#options = options
    this.endpoint = endpoint
    const { log, clock } = ctx
    this.#scope = new Scope((error) => log.error('gossip transport task failed', { error }))
    const context = new TransportContext(ctx, options, endpoint)
    this.#datagrams = new DatagramChannel(datagrams, context)
    this.#incoming = new TcpConnectionAcceptor(
      streams,
      context,
      new FrameScheduler(clock, this.#scope),
    )
    this.#outgoing = new OutgoingTcpStreamPool(context)
    this.#scope.run((signal) => this.#expire(clock, signal))
  }

  /** Binds the UDP and TCP sockets. @throws NavstarError `GOSSIP_BIND_FAILED` */
  static async open(
    ctx: Pick<DaemonContext, 'clock' | 'random' | 'log'>,
    options: TransportOptions,
  ): Promise<GossipTransport> {
    return new GossipTransport(ctx, options, await bindSockets(options.listen))
  }

  /**
   * Sends messages without blocking. UDP loss goes unnoticed; TCP failures call `onUnreachable`.
   */
  send(to: Recipient, channel: Channel, messages: readonly Message[]): void {
    const { events, datagramBytes } = this.#options
    if (messages.length === 0 || this.#scope.signal.aborted) return
    const sizes = messages.map(messageSize)
    const sizeBytes = sizes.reduce((sum, size) => sum + size, PACKET_OVERHEAD_BYTES)
    const usedChannel = channel === 'datagram' && sizeBytes <= datagramBytes ? 'datagram' : 'stream'
    messages.forEach(({ kind }, index) => {
      events.sent(kind, usedChannel, sizes[index] ?? 0)
    })
    if (usedChannel === 'datagram') this.#datagrams.send(to, encodeMessages(messages))
    else this.#stream(to, messages, sizes)
  }

  /** Makes a peer that still has a former cluster key ask for the current one. */
  announceKey(to: Endpoint): void {
    this.#datagrams.announceKey(to)
  }

  async close(): Promise<void> {
    await this.#scope.close()
    this.#outgoing.close()
    await Promise.all([this.#datagrams.close(), this.#incoming.close()])
  }

  /** Packs messages into frames in order. Small messages share a frame. */
  #stream(to: Recipient, messages: readonly Message[], sizes: readonly number[]): void {
    let frame: Message[] = []
    let frameBytes = 0
    const flush = () => {
      if (frame.length > 0) this.#outgoing.send(to, encodeMessages(frame))
      frame = []
      frameBytes = 0
    }
    messages.forEach((message, index) => {
      const bytes = sizes[index] ?? 0
      if (bytes > MAX_FRAME_BYTES) {
        this.#options.events.dropped('too-large')
        return
      }
      if (frameBytes + bytes > MAX_BATCHED_FRAME_BYTES) flush()
      frame.push(message)
      frameBytes += bytes
    })
    flush()
    this.#sending.wake()
  }

  async #expire(clock: Clock, signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const tickMs = nextPeriodMs(clock, EXPIRE_MS)
      const limit = { clock, timeoutMs: tickMs - clock.nowMs() }
      if (this.#outgoing.isFlushed) await this.#sending.wait({ signal, limit })
      if (clock.nowMs() < tickMs) await clock.sleep(SENDING_EXPIRE_MS, { signal })
      // Let the event loop read the sockets before checking timeouts. If this process was paused,
      // the awaited data may already have arrived.
      await nextIteration()
      const nowMs = clock.nowMs()
      this.#datagrams.expire(nowMs)
      this.#incoming.expire(nowMs)
      this.#outgoing.expire(nowMs)
    }
  }
}

/** The UDP receive buffer size, which absorbs bursts. The kernel may grant a smaller buffer. */
const RECEIVE_BUFFER_BYTES = 4_194_304
const SEND_BUFFER_BYTES = 1_048_576

/** The length of the TCP accept queue. */
const BACKLOG = 128

/**
 * The number of attempts to find a port that is free for both UDP and TCP, if port 0 is requested.
 */
const MAX_BIND_ATTEMPTS = 16

/** A UDP socket and a TCP listener on the same port. */
export interface BoundSockets {
  readonly datagrams: Socket
  readonly streams: Server
  /** The bound endpoint, with the port that the kernel chose if port 0 was requested. */
  readonly endpoint: Endpoint
}

/** Binds UDP and TCP to the same port. @throws NavstarError `GOSSIP_BIND_FAILED` */
async function bindSockets(listen: Endpoint): Promise<BoundSockets> {
  for (let attemptCount = 1; ; attemptCount++) {
    try {
      return await bindOnce(listen)
    } catch (cause) {
      const isTaken = (cause as NodeJS.ErrnoException).code === 'EADDRINUSE'
      if (listen.port === 0 && isTaken && attemptCount < MAX_BIND_ATTEMPTS) continue
      const attempt = `listen on ${listen.address} port ${listen.port}`
      throw new NavstarError('GOSSIP_BIND_FAILED', { attempt, cause })
    }
  }
}

async function bindOnce(listen: Endpoint): Promise<BoundSockets> {
  const datagrams = await bindDatagrams(listen)
  const endpoint = { address: listen.address, port: datagrams.address().port }
  try {
    return { datagrams, streams: await bindStreams(endpoint), endpoint }
  } catch (error) {
    datagrams.close()
    throw error
  }
}

function bindDatagrams({ address, port }: Endpoint): Promise<Socket> {
  const { promise, resolve, reject } = Promise.withResolvers<Socket>()
  const socket = createSocket({
    ...(isIpv4(address) ? { type: 'udp4' } : { type: 'udp6', ipv6Only: true }),
    recvBufferSize: RECEIVE_BUFFER_BYTES,
    sendBufferSize: SEND_BUFFER_BYTES,
    // Destinations are IP literals, so skip the DNS lookup and the delay that it adds to a send.
    lookup: (literal, _options, callback) => callback(null, literal, familyOf(address)),
  })
  const onError = (error: Error) => {
    socket.close()
    reject(error)
  }
  socket.once('error', onError)
  socket.bind({ address, port, exclusive: true }, () => {
    socket.off('error', onError)
    resolve(socket)
  })
  return promise
}

function bindStreams({ address, port }: Endpoint): Promise<Server> {
  const { promise, resolve, reject } = Promise.withResolvers<Server>()
  const server = createServer({ noDelay: true })
  server.once('error', reject)
  const options = { host: address, port, exclusive: true, ipv6Only: !isIpv4(address) }
  server.listen({ ...options, backlog: BACKLOG }, () => {
    server.off('error', reject)
    resolve(server)
  })
  return promise
}
