import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { ENGINE_DEFAULTS } from '../../../src/gossip/engine/settings.ts'
import { decodeMessages, encodeMessages } from '../../../src/gossip/wire/codec.ts'
import type { Message } from '../../../src/gossip/wire/messages.ts'
import { MAX_RECORD_VALUE_BYTES } from '../../../src/model/record.ts'
import { Cluster, recordsOf, three } from './cluster.ts'

const QUOTA_BYTES = 200_000
const VALUE = 'x'.repeat(10_000)

function numbered(prefix: string, count: number, value: string | undefined) {
  return Object.fromEntries(Array.from({ length: count }, (_, at) => [`${prefix}${at}`, value]))
}

describe('a publishing node', () => {
  test('sends only records that its peers decode, and withholds no other record', () => {
    const unit = fc.constantFrom('a', 'é', '😀', '\ud800', '\udfff', '\ufffd', '/')
    const anyKey = fc.string({ unit, maxLength: 400, size: 'max' })
    const anySize = fc.constantFrom(0, 1, 100, MAX_RECORD_VALUE_BYTES + 1)
    const anyKeyOrShort = fc.oneof(anyKey, fc.string({ unit, maxLength: 2 }))
    const property = fc.property(fc.dictionary(anyKeyOrShort, anySize), (sizes) => {
      const { cluster, a, c } = three()
      const values = Object.entries(sizes).map(([key, size]) => [key, 'x'.repeat(size)] as const)
      cluster.state(c, { ...Object.fromEntries(values), good: '1' })
      cluster.runFor(500)
      const deltas = cluster.sent.filter(({ kind }) => kind === 'delta')
      const { messages, unreadable } = decodeMessages(encodeMessages(deltas))
      const recordsIn = (all: readonly Message[]) =>
        all.flatMap((each) => (each.kind === 'delta' ? each.records : []))
      expect(unreadable).toBe(0)
      expect(recordsIn(messages)).toEqual(recordsIn(deltas))
      expect(recordsOf(a)).toEqual({ ...recordsOf(c), good: '1' })
    })
    fc.assert(property, { numRuns: 30 })
  })

  test('withholds the records beyond its quota until there is room', () => {
    const { cluster, a, c } = three({ memberQuotaBytes: QUOTA_BYTES })
    cluster.state(c, numbered('k', 20, VALUE))
    cluster.runFor(1000)
    expect(Object.keys(recordsOf(a))).toHaveLength(13)
    expect(cluster.eventsOf(c, 'withheld')).toHaveLength(1)
    cluster.state(c, numbered('k', 10, undefined))
    cluster.runFor(1000)
    expect(Object.keys(recordsOf(a))).toHaveLength(10)
    expect(cluster.eventsOf(a, 'over-quota')).toEqual([])
  })

  test('purges its tombstones before they exceed its quota', () => {
    const { cluster, a, c } = three({ memberQuotaBytes: QUOTA_BYTES })
    for (let round = 0; round < 20; round++) {
      cluster.state(c, {
        ...numbered(`${round}/`, 100, ''),
        ...numbered(`${round - 1}/`, 100, undefined),
      })
      cluster.runFor(200)
    }
    expect(recordsOf(a)).toEqual(numbered('19/', 100, ''))
    expect(cluster.eventsOf(a, 'over-quota')).toEqual([])
  })
})

describe('a member that ignores the quota', () => {
  function start() {
    const settings = { ...ENGINE_DEFAULTS, memberQuotaBytes: QUOTA_BYTES }
    const cluster = new Cluster(settings)
    const [a, b] = [cluster.join(), cluster.join()]
    // Each engine keeps the settings with which it was started.
    const join = (memberQuotaBytes: number) => {
      Object.assign(cluster.options, { engineSettings: { ...settings, memberQuotaBytes } })
      return cluster.join()
    }
    const hostile = join(100 * QUOTA_BYTES)
    cluster.state(hostile, { old: '1' })
    cluster.runFor(1000)
    return { cluster, a, b, hostile, join }
  }

  test.for([
    ['at once', 1, 100],
    ['in small steps', 100, 1],
  ] as const)('cannot fill the memory of its peers %s', ([, steps, count]) => {
    const { cluster, a, b, hostile } = start()
    for (let step = 0; step < steps; step++) {
      cluster.state(hostile, numbered(`${step}/`, count, VALUE))
      cluster.runFor(50)
    }
    cluster.state(b, { fair: '1' })
    cluster.runFor(1000)
    expect(Object.values(recordsOf(a)).join('').length).toBeLessThan(QUOTA_BYTES)
    expect(recordsOf(a)).toMatchObject({ old: '1', fair: '1' })
    expect(cluster.eventsOf(a, 'over-quota').length).toBeOneOf([1, 2, 3])
  })

  test('does not keep a new node from joining, and is accepted again once it fits', () => {
    const { cluster, hostile, join } = start()
    cluster.state(hostile, numbered('k', 100, VALUE))
    cluster.runFor(1000)
    const late = join(QUOTA_BYTES)
    expect(cluster.runUntilTrue(() => cluster.eventsOf(late, 'complete').length > 0, 5000)).toBe(
      true,
    )
    cluster.state(hostile, { ...numbered('k', 100, undefined), old: '2' })
    expect(cluster.runUntilTrue(() => recordsOf(late)['old'] === '2', 60_000)).toBe(true)
  })
})
