/**
 * Allows one daemon per state directory, because two daemons would share one node identity. The
 * lock is a flock on the directory itself, so it works on a full or read-only disk and is released
 * when the process exits.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdir, open, readdir, readFile, readlink, realpath, stat } from 'node:fs/promises'
import type { DaemonContext } from '../base/context.ts'
import { fallBack, ignoreError, NavstarError } from '../base/errors.ts'
import { PROCESS_UNAVAILABLE } from '../kernel/procfs.ts'

/**
 * The exit code of `flock` if the lock is already held.
 *
 * **Source:** flock(1), `--conflict-exit-code`
 */
const IN_USE = 1

/**
 * Locks a state directory until the scope closes. Continues without a lock if the directory cannot
 * be opened.
 *
 * @throws NavstarError `STATE_IN_USE`
 */
export async function lockStateDirectory(
  { log, scope }: Pick<DaemonContext, 'log' | 'scope'>,
  path: string,
): Promise<void> {
  try {
    await mkdir(path, { recursive: true, mode: 0o700 })
    const directory = await open(path)
    scope.defer(() => directory.close())
    // The lock belongs to the daemon's open file description, so it outlives the `flock` child
    // process.
    const stdio = ['ignore', 'ignore', 'ignore', directory.fd] as const
    const [code] = await once(spawn('flock', ['-n', '3'], { stdio: [...stdio] }), 'exit')
    if (code !== IN_USE) return
  } catch (error) {
    log.debug('failed to lock the state directory', { path, error })
    return
  }
  const pid = await findLockHolder(path)
  const cause = `process ${pid ?? 'of another container'} has it`
  throw new NavstarError('STATE_IN_USE', { attempt: `use ${path}`, cause })
}

/**
 * Returns the PID that has locked a state directory. Returns undefined if there is none, or if it is
 * in another PID namespace.
 *
 * **Source:** proc_pid_fdinfo(5)
 */
export async function findLockHolder(directory: string): Promise<string | undefined> {
  const path = await realpath(directory).catch(fallBack(directory, 'ENOENT', 'EACCES'))
  for (const pid of (await readdir('/proc')).filter((name) => /^\d+$/.test(name))) {
    for (const fd of await readdir(`/proc/${pid}/fd`).catch(fallBack([], ...PROCESS_UNAVAILABLE))) {
      const target = await readlink(`/proc/${pid}/fd/${fd}`).catch(
        ignoreError(...PROCESS_UNAVAILABLE),
      )
      if (target !== path) continue
      const details = await readFile(`/proc/${pid}/fdinfo/${fd}`, 'utf8').catch(
        fallBack('', ...PROCESS_UNAVAILABLE),
      )
      // In another mount namespace, the same path can name another directory.
      if (details.includes('lock:') && (await isSameFile(`/proc/${pid}/fd/${fd}`, path))) return pid
    }
  }
  return undefined
}

function isSameFile(left: string, right: string): Promise<boolean> {
  return Promise.all([stat(left), stat(right)]).then(
    ([first, second]) => first.dev === second.dev && first.ino === second.ino,
    () => false,
  )
}
