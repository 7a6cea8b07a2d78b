/** Runs the IPVS tests, which the host's kernel may not support, in one guest. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import { CARGO_FLAGS, CARGO_TEST_TARGETS } from '../../../dev/build.ts'
import { requireFeature } from '../../feature.ts'
import { compile, formatFailure, runScript } from './run.ts'

/** The run takes three minutes on an idle machine. Must be below the limit in dev/suites.ts. */
const TIMEOUT_MS = 1_150_000

/** The programs that the tests start in the guest. */
const PROGRAMS = [
  'test/system/conformance/dataplane-main.ts',
  'test/system/conformance/traffic-main.ts',
  'src/cli/main.ts agent --help',
  'testbed/host/backend-main.ts',
  'testbed/mesos/main.ts',
]

test('IPVS, its dataplane and the BPF programs pass in User Mode Linux', {
  timeout: TIMEOUT_MS,
}, async (ctx) => {
  await requireFeature(ctx, 'uml')
  const cache = await compile(...PROGRAMS)
  const script = `
    modprobe -a ipv6 nf_conntrack && sysctl -qw net.netfilter.nf_conntrack_max=262144
    ${await nativeTests()} ipvs::tests::kernel --nocapture --test-threads 1 || exit
    export NO_COLOR=1 REQUIRE_FEATURES=root,ipvs KILLS=2 NODE_COMPILE_CACHE='${cache}'
    vitest run --project inside-guest --reporter verbose`
  const options = { memoryMib: 2048, timeoutMs: TIMEOUT_MS - 10_000 }
  const result = await runScript('uml', script, options)
  expect(result.end, formatFailure(result)).toEqual({ kind: 'exited', code: 0 })
  const { stdout } = result
  expect(stdout.match(/SKIPPED \w+/g)).toEqual(['SKIPPED reports_a_kernel_without_ipvs'])
  expect(stdout).toMatch(/Test Files +3 passed \(3\)/)
  // Cases are selected by name, so check the count: a rename must not silently deselect them.
  const [, passed] = /Tests +(\d+) passed/.exec(stdout) ?? []
  expect(Number(passed), stdout).toBeGreaterThanOrEqual(150)
})

/** Builds the native crate's test executable if necessary, and returns its path. */
async function nativeTests(): Promise<string> {
  const args = ['build', ...CARGO_FLAGS, ...CARGO_TEST_TARGETS, '--message-format=json']
  const { stdout } = await promisify(execFile)('cargo', args, { maxBuffer: 64 << 20 })
  const [, path] = /"executable":"([^"]+\/navstar_kernel-[^"]+)"/.exec(stdout) ?? []
  if (path === undefined) throw new Error(`cargo names no executable: ${stdout.slice(0, 1000)}`)
  return path
}
