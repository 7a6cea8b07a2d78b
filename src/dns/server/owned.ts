/** A `navstar-dns` that a daemon started and left running. */
import { readdir, readFile, readlink } from 'node:fs/promises'
import { basename } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/error.ts'
import type { Search } from '../../kernel/owned.ts'
import { endServer } from './process.ts'

const POLL_MS = 20
const END_MS = 10_000

/**
 * Finds the server of a directory and its standby. One that systemd runs is left to systemd. The socket is not asked
 * for the process id: the daemon can replace it, and name any process.
 */
export async function* ownedServer(directory: string, clock: Clock): Search {
  let pids = await serverPids(directory)
  if (pids.length === 0) return
  const name = `navstar-dns (process ${pids.join(', ')})`
  const remove = async () => {
    const deadlineMs = clock.nowMs() + END_MS
    for (; pids.length > 0; pids = await serverPids(directory)) {
      if (clock.nowMs() > deadlineMs) {
        const details = { cause: 'it ignores SIGTERM', hint: `Run: kill -9 ${pids.join(' ')}` }
        throw new NavstarError('KERNEL_OPERATION_FAILED', { attempt: `end ${name}`, ...details })
      }
      for (const pid of pids) endServer({ pid })
      await clock.sleep(POLL_MS, { signal: new AbortController().signal })
    }
  }
  yield { name, remove }
}

async function serverPids(directory: string): Promise<number[]> {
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
      // A container may have the same paths.
      (await readlink(`/proc/${pid}/ns/net`)) === (await readlink('/proc/self/ns/net')) &&
      !(await readFile(`/proc/${pid}/environ`, 'utf8')).includes('NOTIFY_SOCKET=')
    )
  } catch (error) {
    if (['ENOENT', 'ESRCH'].includes((error as NodeJS.ErrnoException).code ?? '')) return false // it has ended
    throw error
  }
}
