/** Runs the IPVS cases that `ipvs.test.ts` leaves out, because they are slow or need nf_tables. */
import { expect, test } from 'vitest'
import { requireFeature } from '../../feature.ts'
import { compile, formatFailure, runScript } from './run.ts'

/** All runs together must stay below the limit in dev/suites.ts. */
const TIMEOUT_MS = 1_150_000

test.for([
  {
    name: 'the conformance cases',
    guest: 'uml',
    args: "--project inside-guest dataplane-ipvs -t '^(?!.*on a bridge with )'",
    minPassed: 150,
  },
  // These need another fixture than the one that the cases above share.
  {
    name: 'the cases with bridge netfilter',
    guest: 'uml',
    args: "--project conformance conformance/reach -t 'ipvs dataplane on a bridge with '",
    minPassed: 10,
  },
  {
    name: 'the paths from clients to VIPs',
    guest: 'uml',
    args: "--project e2e e2e/matrix -t 'dataplane ipvs'",
    minPassed: 150,
  },
  {
    name: 'routed clients',
    guest: 'qemu',
    args: '--project conformance --maxWorkers 1 routed-clients -t ipvs',
    minPassed: 2,
  },
  {
    name: 'retries and unanswered connects',
    guest: 'qemu',
    args: "--project conformance --maxWorkers 1 conformance/retry conformance/ipvs -t 'retries on ipvs|pending'",
    minPassed: 5,
  },
  {
    name: 'the changes of the dataplane',
    guest: 'qemu',
    args: '--project e2e dataplane-change -t ipvs',
    minPassed: 1,
  },
] as const)('$name pass on IPVS', { timeout: TIMEOUT_MS }, async (run, ctx) => {
  await requireFeature(ctx, run.guest)
  const cache = await compile(
    'test/system/conformance/dataplane-main.ts',
    'test/system/conformance/traffic-main.ts',
    'src/cli/main.ts agent --help',
  )
  const script = `
    modprobe -a ipv6 nf_conntrack && sysctl -qw net.netfilter.nf_conntrack_max=262144
    export NO_COLOR=1 REQUIRE_FEATURES=root,ipvs ALL_IPVS=1 NODE_COMPILE_CACHE='${cache}'
    vitest run --reporter verbose ${run.args}`
  const result = await runScript(run.guest, script, {
    memoryMib: 3072,
    timeoutMs: TIMEOUT_MS - 10_000,
    hasVirtualClock: run.guest === 'qemu',
  })
  expect(result.end, formatFailure(result)).toEqual({ kind: 'exited', code: 0 })
  const [, passed] = /Tests +(\d+) passed/.exec(result.stdout) ?? []
  expect(Number(passed), result.stdout).toBeGreaterThanOrEqual(run.minPassed)
})
