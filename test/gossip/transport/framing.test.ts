import { PassThrough } from 'node:stream'
import fc from 'fast-check'
import { expect, test } from 'vitest'
import { FrameReader, writeFrame } from '../../../src/gossip/transport/framing.ts'

test('reassembles frames however the stream is split', () => {
  const frames = fc.array(fc.uint8Array({ maxLength: 50 }), { maxLength: 8 })
  const cuts = fc.array(fc.integer({ min: 1, max: 30 }), { minLength: 1, maxLength: 20 })
  fc.assert(
    fc.property(frames, cuts, (sent, sizes) => {
      const stream = new PassThrough()
      for (const frame of sent) writeFrame(stream, frame)
      const bytes: Buffer = stream.read() ?? Buffer.alloc(0)
      const reader = new FrameReader()
      const taken: Uint8Array[] = []
      for (let at = 0, turn = 0; at < bytes.length; turn++) {
        const size = sizes[turn % sizes.length] ?? 1
        reader.push(bytes.subarray(at, at + size))
        at += size
        for (let frame = reader.take(50); frame !== undefined; frame = reader.take(50)) {
          if (frame === 'too-large') throw new Error('no frame is too large')
          taken.push(new Uint8Array(frame))
        }
      }
      expect(taken).toEqual(sent)
      expect(reader.waitingBytes).toBe(0)
    }),
  )
})
