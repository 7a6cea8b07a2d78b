/** `navstar config reload` sends SIGHUP to the daemon, and waits for the outcome of the reload. */
import { DAEMON_UNAVAILABLE, fetchApi } from '../api/client.ts'
import type { StatusView } from '../api/routes/status-view.ts'
import { systemClock } from '../base/clock.ts'
import { ignoreError, NavstarError } from '../base/errors.ts'
import { findLockHolder } from '../daemon/state-lock.ts'
import { callDaemonApi, loadConfig, type ParsedArgs, requireRoot } from './command.ts'

/** Less than the time that the systemd unit allows for a start or a reload. */
const TIMEOUT_MS = 170_000
const POLL_MS = 200

/**
 * Reloads the daemon's configuration. Under systemd, `MAINPID` identifies the daemon.
 *
 * @throws NavstarError `CONFIG_INVALID` if the daemon keeps its last good configuration,
 *   `ADMIN_BIND_FAILED` if it cannot open its API port, `ADMIN_UNREACHABLE` if it does not run or does not finish in time
 */
export async function reloadDaemon(args: ParsedArgs): Promise<number> {
  const attempt = 'reload the configuration'
  const { api, gossip } = await loadConfig(args)
  const pid = Number(process.env['MAINPID'] ?? (await findLockHolder(gossip.stateDirectory)))
  if (!(pid > 0)) {
    requireRoot('navstar config reload') // Other users cannot see the lock.
    throw new NavstarError('ADMIN_UNREACHABLE', { attempt, cause: 'no daemon runs' })
  }
  const [sentMs, deadlineMs] = [systemClock.wallMs(), systemClock.nowMs() + TIMEOUT_MS]
  // If the new API address is refused, the daemon does not listen there, but still on its socket.
  const { socketPath } = api
  const readStatus = () =>
    fetchApi<StatusView>('localhost', '/v1/navstar/status', { socketPath }).catch(() =>
      callDaemonApi<StatusView>(args, 'status'),
    )
  process.kill(pid, 'SIGHUP')
  while (systemClock.nowMs() < deadlineMs) {
    await systemClock.sleep(POLL_MS, { signal: new AbortController().signal })
    // The API does not answer while the daemon restarts its components.
    const status = await readStatus().catch(ignoreError(...DAEMON_UNAVAILABLE, 'CONFIG_INVALID'))
    if (status === undefined || (status.lastReloadMs ?? 0) < sentMs) continue
    const refusal = status.problems.find(({ code }) => code === 'CONFIG_REFUSED')
    if (refusal !== undefined) {
      const hint = `The last good configuration stays in use. ${refusal.hint}`
      throw new NavstarError('CONFIG_INVALID', { attempt, cause: refusal.message, hint })
    }
    // The daemon keeps a configuration whose API port is taken, and tries that port again.
    const { message } = status.problems.find(({ code }) => code === 'API_PORT_TAKEN') ?? {}
    if (message === undefined) return 0
    throw new NavstarError('ADMIN_BIND_FAILED', { attempt, message })
  }
  throw new NavstarError('ADMIN_UNREACHABLE', { attempt, cause: 'the reload did not finish' })
}
