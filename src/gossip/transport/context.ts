/**
 * The options and services that the UDP and TCP channels share. Both pass authenticated packets to
 * `TransportContext.deliver`, which decodes them, and invalid ones to `reject`, which counts
 * them and logs a rate-limited warning if they suggest a misconfigured peer.
 */
import type { Socket } from 'node:net'
import type { Clock } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import type { Log } from '../../base/log.ts'
import type { Random } from '../../base/random.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import type { Channel, Recipient } from '../engine/effects.ts'
import type { KeyRing } from '../identity/keyring.ts'
import { decodeMessages, messageSize } from '../wire/codec.ts'
import type { Message, MessageKind } from '../wire/messages.ts'
import { PacketCipher } from './aead.ts'
import type { TlsIdentity } from './tls.ts'

export interface TransportOptions {
  /** The endpoint to bind. Port 0 selects a port that is free for both UDP and TCP. */
  readonly listen: Endpoint
  readonly identity: TlsIdentity
  readonly clusterId: string
  readonly keys: KeyRing
  /** The maximum UDP payload. Larger packets are sent over TCP. */
  readonly datagramBytes: number
  /**
   * Called with the messages of an authenticated packet. `endpoint` is the sender's gossip address
   * and listening port. Only a stream authenticates `from`: any holder of the cluster key can put
   * another node's id in a datagram.
   */
  onReceived(received: {
    readonly from: NodeId
    readonly endpoint: Endpoint
    readonly messages: readonly Message[]
    readonly channel: Channel
  }): void
  /**
   * Called when messages to `to` may have been lost. The call can happen synchronously inside
   * {@link GossipTransport.send}.
   */
  onUnreachable(to: Recipient): void
  /** Called with the source of a datagram under an unknown key, which may be a newer one. It may be spoofed. */
  onUnknownKey?(source: Endpoint, key: number): void
  /** Takes over a TCP connection whose first bytes, `start`, begin an admission request. */
  onAdmissionRequest?(socket: Socket, start: Buffer): void
  readonly events: TransportMetrics
}

/** The minimum interval between two warnings with the same reason. */
const WARNING_INTERVAL_MS = 60_000

/**
 * The explanation to log when a gossip packet is rejected, by rejection reason. Only reasons that
 * suggest a misconfigured peer are listed.
 */
const EXPLANATIONS: Partial<Record<PacketRejectionReason, string>> = {
  version: 'an unsupported version of navstar, or another program',
  'unknown-key': 'another cluster key',
  forged: 'another cluster id, or an altered packet',
  'own-node': 'this node’s identity, or its own packets sent back',
}

/** The options, cipher and packet handlers that a transport's UDP and TCP channels share. */
export class TransportContext {
  readonly clock: Clock
  readonly random: Random
  readonly log: Log
  readonly options: TransportOptions
  readonly sealer: PacketCipher
  /** The bound endpoint, with the actual port if the options specify port 0. */
  readonly listen: Endpoint
  readonly #warnings = new Map<PacketRejectionReason, { untilMs: number; heldBack: number }>()

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'random' | 'log'>,
    options: TransportOptions,
    listen: Endpoint,
  ) {
    const { clusterId, identity } = options
    this.clock = ctx.clock
    this.random = ctx.random
    this.log = ctx.log
    this.options = options
    this.listen = listen
    this.sealer = new PacketCipher({ clusterId, node: identity.node, port: listen.port })
  }

  /** Decodes and delivers an authenticated packet. An error in the handler is only logged. */
  deliver(
    { sender, content }: { readonly sender: NodeId; readonly content: Buffer },
    endpoint: Endpoint,
    channel: Channel,
  ): void {
    const { events, onReceived } = this.options
    const { messages, unreadable } = decodeMessages(content)
    for (let count = 0; count < unreadable; count++) events.rejected('unreadable')
    for (const message of messages) events.received(message.kind, channel, messageSize(message))
    if (messages.length === 0) return
    try {
      onReceived({ from: sender, endpoint, messages, channel })
    } catch (error) {
      this.log.error('failed to handle a gossip packet', { from: sender, error })
    }
  }

  /** Counts a rejected packet. `address` is its source address, which may be spoofed. */
  reject(reason: PacketRejectionReason, address: Ip): void {
    this.options.events.rejected(reason)
    const meaning = EXPLANATIONS[reason]
    if (meaning === undefined) return
    const nowMs = this.clock.nowMs()
    const last = this.#warnings.get(reason)
    if (last !== undefined && nowMs < last.untilMs) {
      last.heldBack++
      return
    }
    this.#warnings.set(reason, { untilMs: nowMs + WARNING_INTERVAL_MS, heldBack: 0 })
    const heldBack = last?.heldBack ?? 0
    this.log.warn('gossip packets are rejected', { reason, meaning, address, heldBack })
  }
}

/** The reason for rejecting a packet, frame or connection. The values are metric labels. */
export type PacketRejectionReason =
  /** The packet's magic number, type, length or counter is invalid. */
  | 'junk'
  /** The packet has an unknown format version. */
  | 'version'
  /** The packet was encrypted with a cluster key that this node does not have. */
  | 'unknown-key'
  /** The packet was encrypted with a cluster key that a rotation has replaced. */
  | 'former-key'
  /**
   * The packet failed authentication: it was altered or is from another cluster. This also covers a
   * packet whose sender differs from the node that opened its encryption session.
   */
  | 'forged'
  /** The packet's counter was already received or is older than the replay window. */
  | 'replayed'
  /** The sender did not complete the anti-replay handshake in time. */
  | 'unproven'
  /** The packet names this node as its sender. */
  | 'own-node'
  /** The packet is a handshake message, but matches no handshake in progress. */
  | 'stray'
  /** The packet is authentic but contains a malformed message. */
  | 'unreadable'
  /** The frame exceeds the maximum length. */
  | 'too-large'
  /**
   * The packet arrived before its sender completed the anti-replay handshake, and the buffer for
   * such packets is full.
   */
  | 'overflow'
  /** A TCP frame or the handshake on a TCP connection did not complete in time. */
  | 'timeout'
  /** The limit of incoming connections was reached. */
  | 'connection-limit'

/** The reason for dropping outgoing data. The values are metric labels. */
type SendDrop =
  /** The send queue is full. */
  | 'queue-full'
  /** The message exceeds the maximum frame length. */
  | 'too-large'
  /** The destination's address family differs from that of the listen address. */
  | 'wrong-family'
  /** The kernel returned an error for the send. */
  | 'socket'
  /** The TCP connection to the peer could not be established or broke. */
  | 'unreachable'

/**
 * Callbacks that count sent, received and dropped messages. They run for every message, so they
 * must be cheap.
 */
export interface TransportMetrics {
  rejected(reason: PacketRejectionReason): void
  dropped(reason: SendDrop): void
  /** Counts a sent message. `bytes` excludes the packet overhead. */
  sent(kind: MessageKind, channel: Channel, bytes: number): void
  /** Counts a received message. `bytes` excludes the packet overhead. */
  received(kind: MessageKind, channel: Channel, bytes: number): void
}
