/** Runs `ipvs-tutorial-main.ts` in QEMU, because User Mode Linux lacks the nftables family `inet`. */
import { expect, test } from 'vitest'
import { requireFeature } from '../../feature.ts'
import { formatFailure, runScript } from './run.ts'

const TIMEOUT_MS = 3_500_000

test('the tutorial works with Docker on the ipvs dataplane', {
  timeout: TIMEOUT_MS,
}, async (ctx) => {
  for (const feature of ['qemu', 'systemd'] as const) await requireFeature(ctx, feature)
  // The hosts cannot load modules themselves.
  const script = `
    modprobe -a loop ip_vs br_netfilter vxlan dummy
    node test/system/guest/ipvs-tutorial-main.ts`
  const options = { memoryMib: 6144, hasVirtualClock: true, timeoutMs: TIMEOUT_MS - 10_000 }
  const result = await runScript('qemu', script, options)
  expect(result.end, formatFailure(result)).toEqual({ kind: 'exited', code: 0 })
})
