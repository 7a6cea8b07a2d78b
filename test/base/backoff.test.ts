import { expect, test } from 'vitest'
import { nextBackoffMs, seededRandom } from '../../src/base/random.ts'

const policy = { baseMs: 100, maxMs: 1000 }

test.for([
  [0, 100],
  [1, 200],
  [2, 400],
  [3, 800],
  [4, 1000],
  [5000, 1000],
] as const)('after %i failures the delay is at most %i ms', ([failures, ceilingMs]) => {
  expect(nextBackoffMs(policy, failures, { next: () => 0 })).toBe(ceilingMs / 2)
  expect(nextBackoffMs(policy, failures, { next: () => 0.999 })).toBeCloseTo(ceilingMs, -1)
})

test('a seeded random source is repeatable, depends on its seed, and stays in range', () => {
  const rolls = (seed: number) => {
    const random = seededRandom(seed)
    return Array.from({ length: 1000 }, () => random.next())
  }
  expect(rolls(7)).toEqual(rolls(7))
  expect(rolls(7)).not.toEqual(rolls(8))
  expect(rolls(7).every((roll) => roll >= 0 && roll < 1)).toBe(true)
  const mean = rolls(7).reduce((sum, roll) => sum + roll, 0) / 1000
  expect(mean).toBeCloseTo(0.5, 1)
})
