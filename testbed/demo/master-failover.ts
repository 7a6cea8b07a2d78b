/** Demo scenario: the leading Mesos master fails, then all masters fail, under load. */
import type { StatusView } from '../../src/api/routes/status-view.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { navstarCommand } from '../host/host-process.ts'
import { ConnectionStream, isAnswered } from '../load/connection-stream.ts'
import { monotonicMs } from '../load/monotonic.ts'
import {
  type CheckFailure,
  checkDuration,
  formatDuration,
  type ScenarioContext,
} from './scenario.ts'

/** A generous limit; the daemon should catch up as soon as a new leader is elected. */
const CURRENT_BOUND_MS = 15_000
const WAIT_TIMEOUT_MS = 30_000
/** The minimum time for which requests continue while no master runs. */
const NO_MASTER_MS = 500
/** Long enough that a slow response is not counted as a failure. */
const CONNECTION_TIMEOUT_MS = 5_000

/** Stops the leading master, then all masters, restarts them and prints the results. */
export async function showMasters(scenario: ScenarioContext): Promise<CheckFailure[]> {
  const { cluster, first, url, print } = scenario
  const { mesos, masters } = cluster
  const stream = ConnectionStream.start(first.sandbox, { url, timeoutMs: CONNECTION_TIMEOUT_MS })
  const startMs = monotonicMs()
  try {
    await stream.until((load) => load.since(startMs).length > 0, WAIT_TIMEOUT_MS)
    const failoverMs = masters.length > 1 ? await loseLeader(scenario) : 0
    for (const { ip } of masters) await mesos.endMaster(ip)
    const aloneMs = monotonicMs()
    await first.waitFor(
      STATUS,
      (text) => findStreamSource(text)?.state === 'stale',
      WAIT_TIMEOUT_MS,
    )
    const stale = await staleLines(first)
    print(`all masters end; navstar status on ${first.name}:`)
    for (const line of stale) print(`  ${line.split(' (')[0]} …`)
    await stream.until((load) => load.since(aloneMs + NO_MASTER_MS).length > 0, WAIT_TIMEOUT_MS)
    const returnMs = monotonicMs()
    await Promise.all(masters.map(({ ip }) => mesos.startMaster(ip)))
    await first.waitFor(STATUS, isCurrent, WAIT_TIMEOUT_MS)
    const currentMs = monotonicMs() - returnMs
    const attempts = stream.since(startMs)
    const failed = attempts.filter((attempt) => !isAnswered(attempt)).length
    print(
      `the masters return: all is current after ${formatDuration(currentMs)}; of ${attempts.length} connections meanwhile ${failed} failed`,
    )
    return [
      checkDuration('following another master', failoverMs, CURRENT_BOUND_MS),
      checkDuration('following masters that returned', currentMs, CURRENT_BOUND_MS),
      failed === 0 ? undefined : `MISSED: ${failed} connections failed while masters were lost`,
      stale.length > 0 ? undefined : 'MISSED: navstar status did not report the lost masters',
    ]
  } finally {
    await stream.stop()
  }
}

/**
 * Stops the leading master and restarts it after the failover.
 *
 * @returns the milliseconds until the first host had subscribed to the new leader
 */
async function loseLeader({ cluster, first, print }: ScenarioContext): Promise<number> {
  const { mesos, masters } = cluster
  const nameOf = (ip: string | undefined) => masters.find((host) => host.ip === ip)?.name ?? 'none'
  const leader = await mesos.leader()
  if (leader === undefined) throw new Error('no master leads')
  const endMs = monotonicMs()
  await mesos.endMaster(leader)
  const isElsewhere = (text: string) =>
    isCurrent(text) && findStreamSource(text)?.from.startsWith(`${leader}:`) === false
  await first.waitFor(STATUS, isElsewhere, WAIT_TIMEOUT_MS)
  const tookMs = monotonicMs() - endMs
  const next = nameOf(await mesos.leader())
  await mesos.startMaster(leader)
  print(
    `the leading master on ${nameOf(leader)} ends: ${first.name} follows that on ${next} after ${formatDuration(tookMs)}`,
  )
  return tookMs
}

const STATUS = '/v1/navstar/status'

function findStreamSource(text: string): StatusView['mesos']['sources'][number] | undefined {
  const { mesos } = JSON.parse(text) as StatusView
  return mesos.sources.find(({ source }) => source === 'stream')
}

/** Returns true if all of the node's Mesos sources are in the state `current`. */
function isCurrent(text: string): boolean {
  const { mesos } = JSON.parse(text) as StatusView
  return mesos.sources.every(({ state }) => state === 'current')
}

/** Returns the lines of `navstar status` about stale sources, ignoring its exit code of 1. */
async function staleLines(host: ClusterHost): Promise<string[]> {
  const text = await host.run(['sh', '-c', '"$@" || true', 'sh', ...navstarCommand('status')])
  return text.split('\n').filter((line) => /^\S+ +(stale|searching|missing|absent) /.test(line))
}
