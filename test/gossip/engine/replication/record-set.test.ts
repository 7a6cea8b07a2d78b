import { createHash } from 'node:crypto'
import { queryObjects } from 'node:v8'
import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import {
  chooseBucketBits,
  NodeRecordSet,
} from '../../../../src/gossip/engine/replication/record-set.ts'
import { encodeRecord } from '../../../../src/gossip/wire/codec.ts'
import type { VersionedRecord } from '../../../../src/gossip/wire/messages.ts'
import { nodeOf } from '../nodes.ts'
import { contentsOf, hashed, hexOf, recordOf, setOf } from './record-sets.ts'

/** One commit of an owner: puts and deletions, a tombstone horizon and a number of buckets. */
interface Step {
  readonly changes: readonly { readonly key: string; readonly value: string | undefined }[]
  readonly floorBack: number
  readonly bucketBits: number
  readonly isUndone: boolean
}

const anyStep: fc.Arbitrary<Step> = fc.record({
  changes: fc.array(
    fc.record({
      key: fc.constantFrom('a', 'b', 'c', 'd', 'e', 'f', 'ü', 'g/h'),
      value: fc.option(fc.string({ maxLength: 4 }), { nil: undefined }),
    }),
    { maxLength: 4 },
  ),
  floorBack: fc.nat(8),
  bucketBits: fc.constantFrom(0, 0, 1, 3),
  isUndone: fc.boolean(),
})
const anySteps = fc.array(anyStep, { maxLength: 15 })

/** A record set with a reference model, which maps each key to its latest record. */
class SetAndModel {
  readonly set: NodeRecordSet = new NodeRecordSet(nodeOf('owner'))
  model = new Map<string, VersionedRecord>()
  version = 0
  tombstoneHorizon = 0
  bucketBits = 0

  take({ changes, floorBack, bucketBits, isUndone }: Step): void {
    let { version } = this
    const records = changes.map(({ key, value }) => recordOf(key, ++version, value))
    const tombstoneHorizon = Math.max(this.tombstoneHorizon, version - floorBack)
    const undo = this.set.apply(hashed(...records), { tombstoneHorizon, bucketBits })
    if (isUndone) {
      undo()
      return
    }
    Object.assign(this, { version, tombstoneHorizon, bucketBits })
    for (const record of records) this.model.set(record.key, record)
    for (const [key, { isDeleted, version: at }] of this.model) {
      if (isDeleted && at <= tombstoneHorizon) this.model.delete(key)
    }
  }

  /** Returns the records in version order. */
  get records(): VersionedRecord[] {
    return [...this.model.values()].sort((left, right) => left.version - right.version)
  }
}

/** Computes the digest from scratch, as `docs/design/gossip.md` specifies it. */
function digestOf(records: readonly VersionedRecord[], bucketBits: number): string {
  const buckets = Array.from({ length: 2 ** bucketBits }, (): string[] => [])
  for (const record of records) {
    const text = Buffer.from(`${record.kind}/${record.key}`)
    const fnv = text.reduce(
      (sum, byte) => ((sum ^ BigInt(byte)) * 16777619n) & 0xffffffffn,
      2166136261n,
    )
    const bucket = Number(fnv >> BigInt(32 - bucketBits))
    const hash = createHash('sha256').update(encodeRecord(record)).digest('hex').slice(0, 32)
    buckets[bucket]?.push(hash)
  }
  const whole = createHash('sha256')
  for (const hashes of buckets) {
    whole.update(
      createHash('sha256')
        .update(Buffer.from(hashes.sort().join(''), 'hex'))
        .digest(),
    )
  }
  return whole.digest('hex')
}

describe('a record set', () => {
  test('matches a map of the latest records after every commit and rollback', () => {
    fc.assert(
      fc.property(anySteps, (steps) => {
        const pair = new SetAndModel()
        for (const step of steps) {
          pair.take(step)
          const { records } = pair
          expect(contentsOf(pair.set)).toEqual(contentsOf(setOf(records)))
          expect(pair.set.size).toBe(records.length)
          expect(pair.set.liveCount).toBe(records.filter(({ isDeleted }) => !isDeleted).length)
          expect(hexOf(pair.set.digest())).toBe(digestOf(records, pair.bucketBits))
        }
      }),
    )
  })

  test('returns chunks that cover all records and exceed the limit only with a single record', () => {
    fc.assert(
      fc.property(anySteps, fc.integer({ min: 1, max: 100 }), (steps, maxBytes) => {
        const pair = new SetAndModel()
        for (const step of steps) pair.take(step)
        const given: VersionedRecord[] = []
        for (let isAll = false; !isAll; ) {
          const part = pair.set.since(given.at(-1)?.version ?? 0, maxBytes)
          const bytes = part.records.map((record) => encodeRecord(record).length)
          const sum = bytes.reduce((total, size) => total + size, 0)
          expect(sum <= maxBytes || part.records.length === 1).toBe(true)
          expect(part.isAll || part.records.length > 0).toBe(true)
          given.push(...part.records)
          isAll = part.isAll
        }
        expect(given).toEqual(pair.records)
      }),
    )
  })

  test('fills a chunk exactly to its limit', () => {
    const size = encodeRecord(recordOf('a', 1, 'x')).length
    const set = setOf([recordOf('a', 1, 'x'), recordOf('b', 2, 'x'), recordOf('c', 3, 'x')])
    expect(set.since(0, 2 * size).records.map(({ key }) => key)).toEqual(['a', 'b'])
    expect(set.since(0, 2 * size - 1).records.map(({ key }) => key)).toEqual(['a'])
    expect(set.since(0, 3 * size)).toMatchObject({ isAll: true })
    expect(set.since(2, 1)).toMatchObject({ records: [{ key: 'c' }], isAll: true })
  })

  test('releases overwritten records even if it is never read', () => {
    class Value extends Uint8Array {}
    const set = new NodeRecordSet(nodeOf('owner'))
    for (let version = 1; version <= 10_000; version++) {
      const record = { ...recordOf('a', version, 'x'), value: new Value(1) }
      set.apply(hashed(record), { tombstoneHorizon: 0, bucketBits: 0 })
    }
    expect(queryObjects(Value, { format: 'count' })).toBeLessThan(100)
    expect(set.since(0, 1000)).toMatchObject({ records: [{ version: 10_000 }], isAll: true })
  })

  test('restores the old records when a large commit is rolled back', () => {
    const from = (first: number) =>
      Array.from({ length: 200 }, (_, at) => recordOf(`k${at}`, first + at, 'x'))
    const set = setOf(from(1))
    const undo = set.apply(hashed(...from(201)), { tombstoneHorizon: 0, bucketBits: 0 })
    undo()
    expect(set.since(0, 1e6).records).toEqual(from(1))
  })
})

describe('the number of buckets', () => {
  test.each([
    { size: 0, before: 0, bits: 0 },
    { size: 128, before: 0, bits: 0 },
    { size: 129, before: 0, bits: 2 },
    { size: 1000, before: 0, bits: 4 },
    { size: 1000, before: 3, bits: 3 },
    { size: 1000, before: 4, bits: 4 },
    { size: 1000, before: 5, bits: 4 },
    { size: 1024, before: 3, bits: 3 },
    { size: 1025, before: 3, bits: 5 },
    { size: 0, before: 5, bits: 0 },
    { size: 64, before: 1, bits: 1 },
    { size: 63, before: 1, bits: 0 },
    { size: 100_000_000, before: 0, bits: 16 },
  ])('for $size records in 2^$before buckets is 2^$bits', ({ size, before, bits }) => {
    expect(chooseBucketBits(size, before)).toBe(bits)
  })

  test('is stable after it was chosen', () => {
    fc.assert(
      fc.property(fc.nat(2_000_000), fc.nat(16), (size, before) => {
        const bits = chooseBucketBits(size, before)
        expect(chooseBucketBits(size, bits)).toBe(bits)
        if (size > 128) expect(size / 2 ** bits).toBeLessThanOrEqual(128)
      }),
    )
  })
})
