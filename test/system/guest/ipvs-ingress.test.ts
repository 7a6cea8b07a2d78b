/** Runs `ipvs-ingress-main.ts` in QEMU, because User Mode Linux lacks the nftables family `inet`. */
import { expect, test } from 'vitest'
import { BUNDLED_MAIN } from '../../../dev/build.ts'
import { requireFeature } from '../../feature.ts'
import { compile, formatFailure, runScript } from './run.ts'

const TIMEOUT_MS = 1_800_000

test('an entry host with IPVS keeps the address of outside clients, and a standby answers no ARP request', {
  timeout: TIMEOUT_MS,
}, async (ctx) => {
  await requireFeature(ctx, 'qemu')
  const cache = await compile(`${BUNDLED_MAIN} agent --help`, 'testbed/mesos/main.ts')
  const script = `
    export BUNDLED_MAIN='${BUNDLED_MAIN}' NODE_COMPILE_CACHE='${cache}'
    node test/system/guest/ipvs-ingress-main.ts`
  const options = { memoryMib: 2048, hasVirtualClock: true, timeoutMs: TIMEOUT_MS - 10_000 }
  const result = await runScript('qemu', script, options)
  expect(result.end, formatFailure(result)).toEqual({ kind: 'exited', code: 0 })
})
