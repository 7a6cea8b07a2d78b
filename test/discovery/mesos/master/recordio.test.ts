import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { RecordioDecoder } from '../../../../src/discovery/mesos/master/events.ts'
import { frame } from '../fixtures.ts'

const MIB = 1024 * 1024

/** Decodes a stream from these chunks and returns its records in hex. */
function recordsOf(chunks: readonly Uint8Array[], maxRecordBytes = MIB): (string | undefined)[] {
  const decoder = new RecordioDecoder(maxRecordBytes)
  return chunks.flatMap((chunk) => decoder.push(chunk).map((record) => record?.toString('hex')))
}

describe('RecordIO', () => {
  test('decodes any records from any chunking, with undefined for oversized ones', () => {
    const records = fc.array(fc.uint8Array({ maxLength: 12 }), { maxLength: 8 })
    const cuts = fc.array(fc.nat(100), { maxLength: 20 })
    fc.assert(
      fc.property(records, cuts, (list, places) => {
        const stream = frame(list)
        const ends = [...places.map((at) => at % (stream.length + 1)), stream.length]
        ends.sort((left, right) => left - right)
        const chunks = ends.map((end, index) => stream.subarray(ends[index - 1] ?? 0, end))
        const expected = list.map((each) =>
          each.length > 6 ? undefined : Buffer.from(each).toString('hex'),
        )
        expect(recordsOf(chunks, 6)).toEqual(expected)
      }),
    )
  })

  test.for([
    ['an empty record', '0\n', ['']],
    ['leading zeros', '0003\nabc', ['616263']],
    ['bytes, not characters', '4\nüé', ['c3bcc3a9']],
    ['a line feed inside of a record', '3\n1\n2', ['310a32']],
  ] as const)('%s is read', ([, text, records]) => {
    expect(recordsOf([Buffer.from(text)])).toEqual(records)
  })

  test.for([
    ['a sign', '-1\n'],
    ['hexadecimal', '0x10\n'],
    ['an empty line', '\n3\nabc'],
    ['carriage return', '3\r\nabc'],
    ['JSON', '{"type":"HEARTBEAT"}'],
    ['a length beyond all numbers', '9'.repeat(16)],
  ] as const)('%s ends the stream', ([, text]) => {
    const decoder = new RecordioDecoder(MIB)
    expect(decoder.push(Buffer.from('1\na'))).toHaveLength(1)
    const invalid = expect.objectContaining({ code: 'MESOS_RESPONSE_INVALID' })
    expect(() => decoder.push(Buffer.from(text))).toThrow(invalid)
  })
})
