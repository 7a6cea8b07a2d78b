/** Migrates a cluster from a stand-in for dcos-net under load, in a kernel with IPVS and nf_tables. */
import { expect, test } from 'vitest'
import { VERSION } from '../../../src/base/paths.ts'
import { makeTree } from '../../../testbed/lan/releases.ts'
import { STEPS } from '../../../testbed/migration/steps.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'
import { compile, formatFailure, runScript } from './run.ts'

/** Must be below the suite's limit for one file. */
const TIMEOUT_MS = 3_400_000
const MAIN = 'testbed/migration/main.ts'

test('a cluster leaves IPVS without a failed request or a broken connection', {
  timeout: TIMEOUT_MS,
}, async (ctx) => {
  await requireFeature(ctx, 'qemu')
  const cache = await compile(MAIN, 'testbed/mesos/main.ts')
  // On an emulated CPU, the packaged program starts five times faster than the sources.
  const tree = await makeTree(testDirectory(), VERSION)
  const script = `ln -sf ${tree}/bin/navstar navstar && NODE_COMPILE_CACHE='${cache}' node ${MAIN} run`
  const result = await runScript('qemu', script, {
    memoryMib: 3072,
    hasVirtualClock: true,
    timeoutMs: TIMEOUT_MS - 10_000,
  })
  expect(result.end, formatFailure(result)).toEqual({ kind: 'exited', code: 0 })
  const steps = result.stdout
    .trim()
    .split('\n')
    .map((line) => JSON.parse(line))
  expect(steps.map(({ name }) => name)).toEqual(Object.keys(STEPS))
  console.log('requests:', steps.at(-1).counts)
})
