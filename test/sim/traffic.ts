/** Counts the simulated traffic in bytes at the IP layer. */
import type { Channel } from '../../src/gossip/engine/effects.ts'
import { PACKET_OVERHEAD_BYTES } from '../../src/gossip/transport/aead.ts'
import { messageSize } from '../../src/gossip/wire/codec.ts'
import type { Message } from '../../src/gossip/wire/messages.ts'

const IP_UDP_BYTES = 28
const STREAM_FRAME_BYTES = 4
/** The TCP payload per segment with IPv4 and timestamps. Every second segment causes a pure ack. */
const SEGMENT_BYTES = 1448
const SEGMENT_OVERHEAD_BYTES = 52 + 26

/** Counters since the last {@link Traffic.reset}. */
export class Traffic {
  packets = 0
  bytes = 0

  reset(): void {
    this.packets = 0
    this.bytes = 0
  }

  /** Counts one datagram or frame and returns the size of its messages. */
  count(channel: Channel, messages: readonly Message[]): number {
    const sizeBytes = messages.reduce((sum, message) => sum + messageSize(message), 0)
    this.packets++
    this.bytes += sizeBytes + PACKET_OVERHEAD_BYTES + framing(channel, sizeBytes)
    return sizeBytes
  }
}

function framing(channel: Channel, sizeBytes: number): number {
  if (channel === 'datagram') return IP_UDP_BYTES
  const segments = Math.ceil(
    (sizeBytes + PACKET_OVERHEAD_BYTES + STREAM_FRAME_BYTES) / SEGMENT_BYTES,
  )
  return STREAM_FRAME_BYTES + segments * SEGMENT_OVERHEAD_BYTES
}
