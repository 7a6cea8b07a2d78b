/** `navstar-dns` as a process: it outlives the daemon, so whoever needs it looks for one that runs first. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdir, open } from 'node:fs/promises'
import { join } from 'node:path'
import { NavstarError } from '../../base/error.ts'
import { DNS_PATH } from '../../base/program-files.ts'
import type { ServerStatus } from './control.ts'

/**
 * Starts a server that stays when this process ends.
 *
 * @param directory its state, its socket and its log
 * @returns once it answers
 * @throws NavstarError `DNS_SERVER_FAILED`
 */
export async function startServer(directory: string): Promise<void> {
  const logPath = join(directory, 'dns.log')
  const attempt = `start ${DNS_PATH}; see ${logPath}`
  try {
    await mkdir(directory, { recursive: true, mode: 0o700 })
    await using log = await open(logPath, 'w')
    const server = spawn(DNS_PATH, ['--directory', directory], {
      env: {}, // what systemd tells the daemon is not for this one
      detached: true,
      stdio: ['ignore', 'pipe', log.fd],
    })
    if (server.stdout === null) throw new Error('it has no output')
    const ended = once(server, 'exit').then(([code]) => {
      throw new Error(`it ended with code ${code}`)
    })
    await Promise.race([once(server.stdout, 'data'), ended])
    ended.catch(() => undefined)
    server.stdout.destroy()
    server.unref()
  } catch (cause) {
    throw new NavstarError('DNS_SERVER_FAILED', { attempt, cause })
  }
}

/** Ends a server, and with it the process that would follow it. */
export function endServer({ pid }: Pick<ServerStatus, 'pid'>): void {
  try {
    process.kill(pid)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error // it has ended already
  }
}

/** In place of {@link startServer} where systemd starts it. @throws NavstarError `DNS_SERVER_FAILED`, always */
export async function reportMissingService(directory: string): Promise<void> {
  const hint = 'See systemctl status navstar-dns.'
  throw new NavstarError('DNS_SERVER_FAILED', { attempt: `reach it in ${directory}`, hint })
}
