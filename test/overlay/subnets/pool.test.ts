import { expect, test } from 'vitest'
import { ClaimSearch } from '../../../src/overlay/subnets/search.ts'
import { nodeIdOf } from '../cluster.ts'

test('thousands of nodes that start together rarely collide on a subnet', () => {
  const taken = new Set<number>()
  let tries = 0
  for (let node = 0; node < 5000; node++) {
    const pool = new ClaimSearch('subnets/x', [{ first: 0, count: 65_536 }], nodeIdOf(node))
    const next = () => Number(pool.next(0, () => false))
    let index = next()
    for (tries++; taken.has(index); tries++) index = next()
    taken.add(index)
  }
  expect(taken.size).toBe(5000)
  expect(tries / 5000).toBeLessThan(1.06)
})

test('lists a crowded pool, and tries every free index once before it reports it as full', () => {
  for (const count of [1, 6, 16, 4094]) {
    const pool = new ClaimSearch('vteps', [{ first: 1, count }], nodeIdOf(count))
    const next = (nowMs = 0) => pool.next(nowMs, () => false)
    const [first] = Array.from({ length: Math.min(count, 16) }, () => next())
    expect([next(), next()]).toEqual(['list', undefined])
    pool.setTaken(new Set([1]))
    const tried = Array.from({ length: count - 1 }, () => Number(next()))
    expect(tried.toSorted((left, right) => left - right)).toEqual(
      Array.from({ length: count - 1 }, (_, index) => index + 2),
    )
    expect([next(), pool.isFull]).toEqual([undefined, true])
    expect(next(60_000)).toBe(first)
  }
})
