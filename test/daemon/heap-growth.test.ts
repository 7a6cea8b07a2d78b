import { expect, test } from 'vitest'
import { computeHeapGrowthPercent } from '../../src/daemon/heap-growth.ts'

test('the heap may grow less as it gets larger, but can always grow', () => {
  const percents = [20, 160, 200, 2000].map((mib) => computeHeapGrowthPercent(mib * 2 ** 20))
  expect(percents).toEqual([60, 40, 12, 10])
})
