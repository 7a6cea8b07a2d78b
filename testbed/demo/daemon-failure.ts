/** Demo scenario: a host's daemon is killed while another host keeps calling that host's backends. */
import type { MembersView } from '../../src/api/routes/nodes.ts'
import { countByHost } from '../load/attempt.ts'
import { ConnectionStream, isAnswered } from '../load/connection-stream.ts'
import { monotonicMs } from '../load/monotonic.ts'
import { untilAnsweredBy } from './host-failure.ts'
import { type CheckFailure, formatCounts, type ScenarioContext } from './scenario.ts'

/** Kills the daemon of the last host, shows that its backends stay in use, and restarts it. */
export async function showDaemonFailure({
  cluster,
  first,
  url,
  print,
}: ScenarioContext): Promise<CheckFailure[]> {
  const victim = cluster.running.at(-1) ?? first
  const stream = ConnectionStream.start(first.sandbox, { url })
  try {
    await untilAnsweredBy(stream, cluster.running, 0)
    const killedMs = monotonicMs()
    await victim.killDaemon()
    await first.waitFor('/v1/navstar/nodes', (text) =>
      (JSON.parse(text) as MembersView).nodes.some(({ state }) => state === 'unmanaged'),
    )
    const usedMs = await untilAnsweredBy(stream, [victim], monotonicMs())
    await cluster.startDaemon(victim)
    const attempts = stream.since(killedMs)
    const failed = attempts.filter((attempt) => !isAnswered(attempt)).length
    print(`the daemon of ${victim.name} is killed, and ${first.name} lists that host as unmanaged:`)
    print(`  until it ran again, ${formatCounts(countByHost(attempts))} answered; ${failed} failed`)
    return [
      usedMs === undefined
        ? `MISSED: ${victim.name} got no connections without a daemon`
        : undefined,
      failed > 0 ? 'MISSED: connections failed while a daemon was down' : undefined,
    ]
  } finally {
    await stream.stop()
  }
}
