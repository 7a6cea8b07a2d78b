/** Demo scenario: a new host joins the cluster. */
import { backendAddresses, untilServed } from '../cluster/convergence.ts'
import { navstarCommand } from '../host/host-process.ts'
import { ConnectionStream } from '../load/connection-stream.ts'
import { monotonicMs } from '../load/monotonic.ts'
import { untilAnsweredBy } from './host-failure.ts'
import {
  type CheckFailure,
  checkDuration,
  formatCounts,
  formatDuration,
  type ScenarioContext,
} from './scenario.ts'

/** A generous limit; the target is two seconds. */
const JOIN_BOUND_MS = 10_000

/** Adds a host while the first host generates load, and prints how long the join took. */
export async function showJoin({
  cluster,
  first,
  url,
  print,
}: ScenarioContext): Promise<CheckFailure[]> {
  const stream = ConnectionStream.start(first.sandbox, { url })
  try {
    const host = await cluster.add()
    const { token } = JSON.parse(await first.navstar('cluster', 'tokens', 'create', '--json')) as {
      token: string
    }
    const command = navstarCommand('join', '--dry-run', token)
    const plan = await host.run(command)
    print(
      `a preview of the join on ${host.name}, with a token from ${first.name}, would write ${/cluster-id: .*/.exec(plan)?.[0]} and the key`,
    )
    const wanted = backendAddresses(cluster.running)
    const startMs = monotonicMs()
    await cluster.startDaemon(host)
    const isServed = (await untilServed([host], wanted, 20_000)) !== undefined
    const servesMs = isServed ? monotonicMs() - startMs : undefined
    const usedMs = await untilAnsweredBy(stream, [host], startMs)
    await stream.stop()
    if (servesMs !== undefined && usedMs !== undefined) {
      const { spread, failures } = await host.sendRequests(200, [url])
      const answers = formatCounts(byHost(spread))
      const failed = formatCounts(Object.entries(failures))
      print(
        `${host.name} joins with one seed and the key: it serves every VIP after ${formatDuration(servesMs)},`,
      )
      print(
        `  ${first.name} uses it after ${formatDuration(usedMs)}; 200 requests from it: ${answers}; failed: ${failed}`,
      )
    }
    const size = cluster.running.length
    return [
      checkDuration(`the join of ${host.name} to a cluster of ${size}`, servesMs, JOIN_BOUND_MS),
      checkDuration(`the use of ${host.name} by ${first.name}`, usedMs, JOIN_BOUND_MS),
    ]
  } finally {
    await stream.stop()
  }
}

function byHost(spread: Readonly<Record<string, number>>): ReadonlyMap<string, number> {
  const counts = new Map<string, number>()
  for (const [backend, count] of Object.entries(spread)) {
    const host = backend.split('-')[0] ?? ''
    counts.set(host, (counts.get(host) ?? 0) + count)
  }
  return counts
}
