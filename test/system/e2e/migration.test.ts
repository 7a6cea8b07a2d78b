/**
 * Migrates a cluster from a stand-in for dcos-net under load. `guest/migration.test.ts` runs the same
 * steps with IPVS, which takes twenty minutes.
 */
import { afterAll, describe, expect, it } from 'vitest'
import { openStage, runStep, STEPS, type Stage } from '../../../testbed/migration/steps.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

describe('without a failed request or a broken connection', () => {
  let owned: OwnedSandbox | undefined
  let stage: Stage | undefined
  let passed = 0
  afterAll(() => owned?.close())

  it.for(Object.keys(STEPS))('%s', { timeout: 300_000 }, async (name, ctx) => {
    for (const feature of ['root', 'nftables', 'conntrack'] as const)
      await requireFeature(ctx, feature)
    expect(Object.keys(STEPS)[passed], 'an earlier step has failed').toBe(name)
    owned ??= await createSandbox(`m${process.pid.toString(36)}`)
    stage ??= await openStage(owned.sandbox, { hasIpvs: false })
    expect((await runStep(stage, name))['open tcp vip']).toBeGreaterThan(10)
    passed++
  })
})
