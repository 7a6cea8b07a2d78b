import { expect, test } from 'vitest'
import { seededRandom } from '../../../src/base/random.ts'
import { requireFeature } from '../../feature.ts'
import { runCycles } from './cni-cycles.ts'

/** `npm run soak:cni` runs thousands. */
const CYCLES = 60

test('containers leak nothing, however they are terminated', async (ctx) => {
  await requireFeature(ctx, 'root')
  const report = await runCycles(CYCLES, seededRandom(6))
  expect(report.leftovers).toEqual([])
  expect(Object.keys(report.terminations)).toHaveLength(6)
  expect(report.interrupted).toBeGreaterThan(2)
}, 600_000)
