import { expect, test } from 'vitest'
import { FreeSubnetOrVtepSearch } from '../../../src/overlay/subnets/engine.ts'
import { nodeIdOf } from '../cluster.ts'

test('thousands of nodes that start together rarely collide on a subnet', () => {
  const taken = new Set<number>()
  let tries = 0
  for (let node = 0; node < 5000; node++) {
    const pool = new FreeSubnetOrVtepSearch(
      { path: 'blocks/x', first: 0, count: 65_536 },
      nodeIdOf(node),
    )
    let index = pool.next(0)
    for (tries++; index !== undefined && taken.has(index); tries++) index = pool.next(0)
    taken.add(index ?? -1)
  }
  expect(taken.size).toBe(5000)
  expect(tries / 5000).toBeLessThan(1.06)
})

test('tries every index once before it reports the pool as full', () => {
  for (const count of [1, 6, 16, 4094]) {
    const pool = new FreeSubnetOrVtepSearch({ path: 'vteps', first: 1, count }, nodeIdOf(count))
    const tried = Array.from({ length: count }, () => pool.next(0) ?? 0)
    expect(tried.toSorted((left, right) => left - right)).toEqual(
      Array.from({ length: count }, (_, index) => index + 1),
    )
    expect([pool.next(0), pool.isFull]).toEqual([undefined, true])
    expect(pool.next(60_000)).toBe(tried[0])
  }
})
