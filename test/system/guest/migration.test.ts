/** Migrates a cluster from a stand-in for dcos-net under load, in a kernel with IPVS and nf_tables. */
import { describe, expect, it } from 'vitest'
import { requireFeature } from '../../feature.ts'
import { STEPS } from './migration/steps.ts'
import { compile, formatFailure, type GuestResult, runScript } from './run.ts'

/** Must be below the suite's limit for one file. */
const TIMEOUT_MS = 880_000
const MAIN = 'test/system/guest/migration/main.ts'

describe('without a failed request or a broken connection', () => {
  let running: Promise<GuestResult> | undefined

  it.for(Object.keys(STEPS))('%s', { timeout: TIMEOUT_MS }, async (name, ctx) => {
    await requireFeature(ctx, 'qemu')
    running ??= migrate()
    const result = await running
    const line = result.stdout.split('\n').find((each) => each.includes(name))
    expect(line, formatFailure(result)).toBeDefined()
    const { counts } = JSON.parse(line ?? '')
    console.log(counts)
    for (const kind of [
      'tcp vip',
      'udp vip',
      'tcp dns',
      'udp dns',
      'open tcp vip',
      'open udp overlay',
    ])
      expect(counts[kind], kind).toBeGreaterThan(10)
  })
})

async function migrate(): Promise<GuestResult> {
  const cache = await compile(MAIN, 'testbed/mesos/main.ts')
  const script = `NODE_COMPILE_CACHE='${cache}' node ${MAIN} run`
  return runScript('qemu', script, { memoryMib: 3072, timeoutMs: TIMEOUT_MS - 10_000 })
}
