/**
 * Starts, stops and finds the `navstar-dns` process. The server is detached and outlives the
 * daemon, so DNS keeps working during a restart. A daemon therefore starts a server only if none
 * answers on the control socket.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { mkdir, open, readdir, readFile, readlink } from 'node:fs/promises'
import { basename, join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import { DNS_SERVER_PATH } from '../../base/paths.ts'
import type { OwnedObjects } from '../../kernel/owned.ts'
import type { DnsServerStatus } from './client.ts'

/**
 * Spawns `navstar-dns` as a detached process, and returns once it is ready for requests.
 *
 * @param directory the directory for the server's state, control socket and log
 * @throws NavstarError `DNS_SERVER_FAILED`
 */
export async function spawnDnsServer(directory: string): Promise<void> {
  const logPath = join(directory, 'dns.log')
  const attempt = `start ${DNS_SERVER_PATH}; see ${logPath}`
  try {
    await mkdir(directory, { recursive: true, mode: 0o700 })
    await using log = await open(logPath, 'w')
    const server = spawn(DNS_SERVER_PATH, ['--directory', directory], {
      env: {}, // The daemon's systemd variables, such as NOTIFY_SOCKET, must not be inherited.
      detached: true,
      stdio: ['ignore', 'pipe', log.fd],
    })
    if (server.stdout === null) throw new Error('the process has no standard output')
    const ended = once(server, 'exit').then(([code]) => {
      throw new Error(`the process exited with code ${code}`)
    })
    await Promise.race([once(server.stdout, 'data'), ended])
    server.stdout.destroy()
    server.unref()
  } catch (cause) {
    throw new NavstarError('DNS_SERVER_FAILED', { attempt, cause })
  }
}

/**
 * Starts `navstar-dns`. If its control socket file is missing, any old `navstar-dns` process is
 * stopped first. The daemon cannot update such a process, so it would occupy the listen addresses
 * and serve outdated records forever.
 *
 * @throws NavstarError `DNS_SERVER_FAILED`, `KERNEL_OPERATION_FAILED`
 */
export async function replaceDnsServer(directory: string, clock: Clock): Promise<void> {
  if (existsSync(join(directory, 'dns.sock'))) return spawnDnsServer(directory)
  for await (const server of findDnsServers(directory, clock)) await server.remove()
  await spawnDnsServer(directory)
}

/** Sends SIGTERM to `navstar-dns`. Its hot standby process then exits too. */
export function stopDnsServer({ pid }: Pick<DnsServerStatus, 'pid'>): void {
  try {
    process.kill(pid)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error // ESRCH: already exited.
  }
}

/**
 * Throws an error which says that the systemd service `navstar-dns` is not running. On hosts where
 * systemd manages the DNS server, the daemon calls this instead of starting the server itself.
 *
 * @throws NavstarError `DNS_SERVER_FAILED`, always
 */
export async function rejectAsDown(directory: string): Promise<void> {
  const hint = 'See systemctl status navstar-dns.'
  throw new NavstarError('DNS_SERVER_FAILED', { attempt: `reach it in ${directory}`, hint })
}

const POLL_MS = 20
const STOP_TIMEOUT_MS = 10_000

/**
 * Finds the `navstar-dns` processes that use `directory` as their state directory, so that the
 * caller can stop them. Processes that systemd manages are skipped.
 *
 * The PIDs are read from `/proc`. Asking the DNS server's control socket would be unsafe: a
 * compromised navstar daemon could fake the reply, and so get any process killed.
 */
export async function* findDnsServers(directory: string, clock: Clock): OwnedObjects {
  let pids = await findServerPids(directory)
  if (pids.length === 0) return
  const name = `navstar-dns (process ${pids.join(', ')})`
  const remove = async () => {
    const deadlineMs = clock.nowMs() + STOP_TIMEOUT_MS
    for (; pids.length > 0; pids = await findServerPids(directory)) {
      if (clock.nowMs() > deadlineMs) {
        const details = { cause: 'it ignores SIGTERM', hint: `Run: kill -9 ${pids.join(' ')}` }
        throw new NavstarError('KERNEL_OPERATION_FAILED', { attempt: `end ${name}`, ...details })
      }
      for (const pid of pids) stopDnsServer({ pid })
      await clock.sleep(POLL_MS, { signal: new AbortController().signal })
    }
  }
  yield { name, remove }
}

async function findServerPids(directory: string): Promise<number[]> {
  const pids: number[] = []
  for (const pid of (await readdir('/proc')).filter((name) => /^\d+$/.test(name))) {
    if (await isServer(pid, directory)) pids.push(Number(pid))
  }
  return pids
}

async function isServer(pid: string, directory: string): Promise<boolean> {
  try {
    const [program = '', ...args] = (await readFile(`/proc/${pid}/cmdline`, 'utf8')).split('\0')
    return (
      basename(program) === 'navstar-dns' &&
      args.includes(directory) &&
      // Compare network namespaces too, because a `navstar-dns` in a container may use the same
      // paths.
      (await readlink(`/proc/${pid}/ns/net`)) === (await readlink('/proc/self/ns/net')) &&
      !(await readFile(`/proc/${pid}/environ`, 'utf8')).includes('NOTIFY_SOCKET=')
    )
  } catch (error) {
    // ENOENT and ESRCH both mean that the process exited while its `/proc` files were being read.
    if (['ENOENT', 'ESRCH'].includes((error as NodeJS.ErrnoException).code ?? '')) return false
    throw error
  }
}
