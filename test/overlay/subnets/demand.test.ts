import { expect, test } from 'vitest'
import {
  areNearlyFull,
  type SubnetUsage,
  SurplusTracker,
  type UsedSubnet,
} from '../../../src/overlay/subnets/demand.ts'

/** Builds a subnet of 64 addresses. */
function subnetOf(
  path: string,
  { used = 0, resting = 0, reserved = 0 }: Partial<SubnetUsage> = {},
): UsedSubnet {
  return { path, usage: { used, resting, reserved, leaked: 0, free: 64 - used - resting } }
}

const UNCOUNTED = { path: 'uncounted', usage: undefined }
const [EMPTY, BUSY] = [subnetOf('empty'), subnetOf('busy', { used: 48 })]

test('a node needs another subnet when less than an eighth of its addresses are free', () => {
  expect(areNearlyFull([subnetOf('a', { used: 56 })])).toBe(false)
  expect(areNearlyFull([subnetOf('a', { used: 57 })])).toBe(true)
  expect(areNearlyFull([subnetOf('a', { used: 32, reserved: 32 })])).toBe(true)
  expect(areNearlyFull([subnetOf('a', { used: 57 }), UNCOUNTED])).toBe(false)
})

test.for<[string, UsedSubnet[]]>([
  ['its only subnet', [EMPTY]],
  ['a subnet with a container', [BUSY, subnetOf('a', { used: 1 })]],
  ['a subnet with a recently released address', [BUSY, subnetOf('a', { resting: 1 })]],
  ['all subnets while one is not counted', [BUSY, UNCOUNTED, EMPTY]],
  [
    'an empty subnet if less than a quarter of the rest is free',
    [subnetOf('a', { used: 49 }), EMPTY],
  ],
])('a node keeps %s', ([, subnets]) => {
  const tracker = new SurplusTracker(100)
  tracker.findReleasable([subnets], 0)
  expect(tracker.findReleasable([subnets], 100)).toBeUndefined()
})

test('a node releases a subnet that was empty for a whole grace period without a break', () => {
  const tracker = new SurplusTracker(100)
  const findAt = (nowMs: number, subnet = EMPTY) => tracker.findReleasable([[BUSY, subnet]], nowMs)
  findAt(0)
  findAt(50, subnetOf('empty', { used: 1 }))
  expect([findAt(60), findAt(159), findAt(160), findAt(260)]).toEqual([
    undefined,
    undefined,
    'empty',
    undefined,
  ])
  expect(findAt(360, subnetOf('another'))).toBeUndefined()
})
