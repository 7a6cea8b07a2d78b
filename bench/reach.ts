/**
 * Measures the time from a task's `TASK_RUNNING` state to the first response on another node, with
 * polling alone and with the notifications that let a daemon react sooner.
 */

import type { StatusView } from '../src/api/routes/status-view.ts'
import { seededRandom } from '../src/base/random.ts'
import { isNodeHealthy } from '../src/cli/commands/status.ts'
import { Cluster, type DaemonOptions } from '../testbed/cluster/cluster.ts'
import { backendAddresses, untilServed } from '../testbed/cluster/convergence.ts'
import { measureReachTimes } from '../testbed/demo/task-startup.ts'
import { percentile } from '../testbed/load/load-report.ts'
import { DATAPLANES } from './dataplanes.ts'
import { describeLoad } from './machine.ts'
import { digits } from './numbers.ts'
import { type BenchSandbox, resetSandbox } from './places.ts'
import type { Settings } from './settings.ts'
import type { Row } from './table.ts'

const HOSTS = 4
const TASKS = 120
const POLL_INTERVAL_MS = 250
const START_MS = 60_000

const UNWATCHED = ['--mesos-work-directory', 'none']
const WAYS: Readonly<Record<string, DaemonOptions>> = {
  'masters followed': { flags: UNWATCHED },
  'work directory watched': { followsMasters: false },
  both: {},
}

export async function measureReach(sandbox: BenchSandbox, settings: Settings): Promise<Row[]> {
  const rows: Row[] = []
  for (const dataplane of DATAPLANES) {
    settings.say(`${dataplane}, ${describeLoad()}`)
    const options = { sandbox, hosts: HOSTS, backendsPerHost: 1, dataplane }
    const cluster = await Cluster.open(options)
    const polled = await measure(cluster, '11.200.0', { followsMasters: false, flags: UNWATCHED })
    for (const [index, [way, daemons]] of Object.entries(WAYS).entries()) {
      const times = await measure(cluster, `11.200.${index + 1}`, daemons)
      rows.push({
        measure: `RUNNING to first answer from another of ${HOSTS} hosts, ms`,
        subject: `${dataplane}, ${way}, ${describeLoad()}`,
        value: spreadText(times),
        baseline: `${spreadText(polled)} with polls each ${POLL_INTERVAL_MS} ms`,
        ratio: (percentile(times, 0.5) / percentile(polled, 0.5)).toFixed(2),
        target: 'p99 ≤ 50 ms',
      })
    }
    await resetSandbox(sandbox)
  }
  return rows
}

/**
 * Restarts the daemons and measures once they have converged. The client's daemon does not
 * subscribe to the masters.
 */
async function measure(
  cluster: Cluster,
  prefix: string,
  daemons: DaemonOptions,
): Promise<number[]> {
  await Promise.all(cluster.hosts.map((host) => host.killDaemon()))
  await cluster.startDaemons(daemons)
  const wanted = backendAddresses(cluster.hosts)
  if ((await untilServed(cluster.hosts, wanted, START_MS)) === undefined) {
    throw new Error('the daemons do not serve the backends of all hosts')
  }
  const isCurrent = (text: string) => isNodeHealthy(JSON.parse(text) as StatusView)
  for (const host of cluster.hosts) await host.waitFor('/v1/navstar/status', isCurrent, START_MS)
  const from = cluster.hosts.at(-1) ?? cluster.host('h1')
  const random = seededRandom(1)
  return measureReachTimes(cluster, {
    count: TASKS,
    prefix,
    from,
    pauseMs: POLL_INTERVAL_MS,
    random,
  })
}

function spreadText(times: readonly number[]): string {
  const shares = [0.5, 0.9, 0.99].map((share) => digits(percentile(times, share)))
  return `p50 ${shares[0]}, p90 ${shares[1]}, p99 ${shares[2]}`
}
