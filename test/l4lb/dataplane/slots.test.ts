import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { buildSlots, MAX_SLOTS } from '../../../src/l4lb/dataplane/slots.ts'
import type { Backend } from '../../../src/model/vip.ts'
import { ip, port } from '../records.ts'

function backends(...weights: readonly number[]): Backend[] {
  return weights.map((weight, index) => ({
    address: ip('10.0.0.1'),
    port: port(index + 1),
    weight,
  }))
}

/** Counts the slots of each backend. */
function counts(...weights: readonly number[]): number[] {
  const slots = buildSlots(backends(...weights))
  return weights.map((_, index) => slots.filter((slot) => slot.port === index + 1).length)
}

describe('slots', () => {
  test.each([
    ['0 0', '0 0'],
    ['7', '1'],
    ['1 1 1', '1 1 1'],
    ['2 4 6', '1 2 3'],
    ['3 5', '3 5'],
    ['2 0 2', '1 0 1'],
    ['1 1023', '1 1023'],
    ['1 1000000', '1 1022'], // Scaled to 1024 slots, of which a light backend keeps one.
  ])('of weights %s are %s', (weights, expected) => {
    expect(counts(...weights.split(' ').map(Number)).join(' ')).toBe(expected)
  })

  test('give every backend one slot if there are more backends than the limit', () => {
    const many = Array.from({ length: MAX_SLOTS + 100 }, (_, index) => 1 + (index % 3))
    expect(counts(...many)).toEqual(many.map(() => 1))
  })

  test('are proportional and within the limit, with at least one for each positive weight', () => {
    const weight = fc.oneof(fc.integer({ min: 0, max: 5 }), fc.integer({ min: 0, max: 1_000_000 }))
    fc.assert(
      fc.property(fc.array(weight, { maxLength: 50 }), (weights) => {
        const shares = counts(...weights)
        const total = shares.reduce((sum, share) => sum + share, 0)
        expect(total).toBeLessThanOrEqual(Math.max(MAX_SLOTS, weights.length))
        weights.forEach((each, index) => {
          const share = shares[index] ?? 0
          expect(share > 0).toBe(each > 0)
          const lighter = weights.findIndex(
            (other, at) => other < each && (shares[at] ?? 0) > share,
          )
          expect(lighter).toBe(-1)
        })
      }),
      { numRuns: 200 },
    )
  })
})
