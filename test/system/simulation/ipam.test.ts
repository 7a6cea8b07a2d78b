import { expect, test } from 'vitest'
import type { VersionedValue } from '../../../src/overlay/store/store.ts'
import { MemoryTree } from '../../overlay/memory-store.ts'
import { drawRun, playIpam } from '../../sim/ipam/run.ts'
import { shrinkRun } from '../../sim/shrink.ts'

const SEEDS = [1, 2, 3, 4, 5, 6, 7, 8]

test.for(SEEDS)('no subnet or address has two owners under random faults (seed %i)', (seed) => {
  expect(playIpam(drawRun(seed, 400))).toBeUndefined()
})

test.for(SEEDS)('the same holds for the embedded store and its outages (seed %i)', (seed) => {
  expect(playIpam(drawRun(seed, 400, true))).toBeUndefined()
})

/** A faulty store in which `create` overwrites an existing value. */
class OverwritingTree extends MemoryTree {
  override create(path: string, value: string): VersionedValue | undefined {
    const there = this.read(path)
    return there === undefined
      ? super.create(path, value)
      : super.replace(path, value, there.version)
  }
}

test('detects a faulty store and shrinks the scenario to the relevant steps', () => {
  const runs = SEEDS.map((seed) => {
    return { ...drawRun(seed, 400), openTree: () => new OverwritingTree() }
  })
  const failed = runs.find((run) => playIpam(run) !== undefined)
  if (failed === undefined) throw new Error('none fails')
  expect(playIpam(failed)).toMatch(/^Violation: /)
  expect(shrinkRun(failed, playIpam).steps.length).toBeLessThan(40)
})
