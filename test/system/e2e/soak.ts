/**
 * `npm run soak -- --kills 200 [--dataplane ebpf|nftables|ipvs] [--names 100]`
 *
 * First kills the daemon under load for each dataplane, on average after one second and also during
 * start-up. For IPVS, only the dataplane runs, in a guest. Then
 * keeps stopping the daemon and `navstar-dns`, for `--names`
 * seconds each, under DNS load. Exits with 1 if a request failed or a query was
 * lost.
 */
import '../../../src/cli/node-version.ts'
import { spawnSync } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import type { Attempt } from '../../../testbed/load/attempt.ts'
import { isAnswered } from '../../../testbed/load/connection-stream.ts'
import { percentile } from '../../../testbed/load/load-report.ts'
import { killIpvs } from '../guest/kill-ipvs.ts'
import { openCluster, startBackends, startLoad } from './cluster.ts'

const { values } = parseArgs({
  options: {
    kills: { type: 'string', default: '200' },
    dataplane: { type: 'string' },
    names: { type: 'string', default: '100' },
  },
})
if (!['ebpf', 'nftables', 'ipvs', undefined].includes(values.dataplane))
  throw new Error(`there is no dataplane ${values.dataplane}: ebpf, nftables or ipvs`)
if (![values.kills, values.names].every((count) => /^\d+$/.test(count)))
  throw new Error('--kills and --names take whole numbers')
const dataplanes = (['ebpf', 'nftables'] as const).filter(
  (dataplane) => values.kills !== '0' && (values.dataplane ?? dataplane) === dataplane,
)

const LONGEST_LIFE_MS = 2_000

for (const dataplane of dataplanes) {
  const attempts = await killUnderLoad(dataplane, Number(values.kills))
  const failed = attempts.filter((attempt) => !isAnswered(attempt))
  const timesMs = attempts.map(({ startedMs, endedMs }) => endedMs - startedMs)
  const worstMs = percentile(timesMs, 0.9999).toFixed(1)
  const reasons = [...new Set(failed.map(({ failure }) => failure))].join(' ')
  console.log(
    `${dataplane}: ${values.kills} kills, ${attempts.length} connections, p99.99 ${worstMs} ms, ${failed.length} failed ${reasons}`,
  )
  if (failed.length > 0) process.exitCode = 1
}

if ((values.dataplane ?? 'ipvs') === 'ipvs' && values.kills !== '0') {
  const kills = Number(values.kills)
  const { end, stdout, stderr } = await killIpvs({ kills, timeoutMs: 120_000 + kills * 20_000 })
  console.log(`${stdout}\n${stderr}`)
  if (end.kind !== 'exited' || end.code !== 0) process.exitCode = 1
}

for (const name of values.names === '0' ? [] : ['daemon', 'killed server'])
  runTest({ KILL_SECONDS: values.names }, ['dns', 'test/system/dns/kills.test.ts', '-t', name])

/**
 * Runs the long form of a system test.
 *
 * @param words the Vitest project, the file and further arguments
 */
function runTest(length: Readonly<Record<string, string>>, words: readonly string[]): void {
  const env = { ...process.env, ...length }
  const { status } = spawnSync('vitest', ['run', '--project', ...words], { stdio: 'inherit', env })
  if (status !== 0) process.exitCode = 1
}

/** Kills each daemon at a random time in its first seconds, and returns the clients' attempts. */
async function killUnderLoad(
  dataplane: 'ebpf' | 'nftables',
  kills: number,
): Promise<readonly Attempt[]> {
  const cluster = await openCluster({ containers: 3, dataplane })
  const { host } = cluster
  try {
    const loads = startLoad(host, await startBackends(cluster, 3))
    for (let count = 0; count < kills; count++) {
      await host.killDaemon()
      const starting = host.startDaemon().catch(() => undefined) // Usually killed during start-up.
      await sleep(Math.random() * LONGEST_LIFE_MS)
      await host.killDaemon()
      await starting
    }
    await host.startDaemon() // The daemon must still be able to start.
    for (const load of loads) await load.stop()
    return loads.flatMap((load) => load.since(0))
  } finally {
    await cluster.close()
  }
}
