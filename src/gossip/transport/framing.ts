/** Framing inside a TLS stream: each frame is a big-endian u32 length followed by its content. */
import type { Writable } from 'node:stream'

/** The maximum payload of a TCP frame: a 1 MiB record plus room for the enclosing message. */
export const MAX_FRAME_BYTES: number = 1_048_576 + 4096

/**
 * Small messages are batched into frames of up to this size, so that the receiver can alternate
 * fairly between TCP connections.
 */
export const MAX_BATCHED_FRAME_BYTES = 16_384

const LENGTH_BYTES = 4

/** Reassembles frames from the chunks that a socket delivers. */
export class FrameReader {
  readonly #chunks: Buffer[] = []
  #sizeBytes = 0

  /** The number of buffered bytes that {@link take} has not returned yet. */
  get waitingBytes(): number {
    return this.#sizeBytes
  }

  push(chunk: Buffer): void {
    this.#chunks.push(chunk)
    this.#sizeBytes += chunk.length
  }

  /**
   * Removes and returns the next frame.
   *
   * @returns undefined if the frame is incomplete, or `too-large` as soon as its length is known
   */
  take(limitBytes: number): Buffer | 'too-large' | undefined {
    if (this.#sizeBytes < LENGTH_BYTES) return undefined
    const lengthBytes = this.#first(LENGTH_BYTES).readUInt32BE(0)
    if (lengthBytes > limitBytes) return 'too-large'
    const endAt = LENGTH_BYTES + lengthBytes
    if (this.#sizeBytes < endAt) return undefined
    const first = this.#first(endAt)
    if (first.length > endAt) this.#chunks[0] = first.subarray(endAt)
    else this.#chunks.shift()
    this.#sizeBytes -= endAt
    return first.subarray(LENGTH_BYTES, endAt)
  }

  /** Merges leading chunks until the first one has at least `bytes` bytes, and returns it. */
  #first(bytes: number): Buffer {
    let count = 0
    for (let joined = 0; joined < bytes; count++) joined += this.#chunks[count]?.length ?? bytes
    if (count > 1) this.#chunks.splice(0, count, Buffer.concat(this.#chunks.slice(0, count)))
    return this.#chunks[0] ?? Buffer.alloc(0)
  }
}

export function writeFrame(socket: Writable, frame: Uint8Array): void {
  const prefix = Buffer.allocUnsafe(LENGTH_BYTES)
  prefix.writeUInt32BE(frame.length)
  socket.write(Buffer.concat([prefix, frame]))
}
