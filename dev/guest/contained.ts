/** Starts programs that cannot outlive this process. */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import type { Readable } from 'node:stream'

const CONSOLE_CHARACTERS = 8192

/** A running program and all its descendants. */
export interface ContainedProcess {
  /** The output of the program's descriptors 3 and 4, both of which are sockets. */
  readonly out: Readable
  readonly err: Readable
  /** Returns the tail of the program's standard output and error. */
  readonly console: () => string
  /** Settles when the program and all its descendants have exited. */
  readonly ended: Promise<void>
  /** Kills the program and its descendants, and waits for them. */
  close(): Promise<void>
}

/**
 * Starts a program as PID 1 of a new PID namespace. When this process exits for any reason, the
 * kernel kills the program and everything in its namespace. User Mode Linux needs this, because the
 * processes that it traces would otherwise keep running untraced.
 */
export function startContained(command: readonly string[]): ContainedProcess {
  const contain = ['--pdeathsig', 'KILL', 'unshare', '--fork', '--pid', '--mount-proc']
  const child = spawn('setpriv', [...contain, '--kill-child', ...command], {
    stdio: ['ignore', 'pipe', 'pipe', 'pipe', 'pipe'],
    detached: true,
  })
  let written = ''
  for (const stream of [child.stdout, child.stderr]) {
    stream?.on('data', (chunk: Buffer) => {
      written = (written + chunk.toString()).slice(-CONSOLE_CHARACTERS)
    })
  }
  // Not 'exit': the pipes close only when their last holder exits, which may be slightly later.
  const ended = endOf(child)
  return {
    out: child.stdio[3] as Readable,
    err: child.stdio[4] as Readable,
    console: () => written,
    ended,
    close: async () => {
      // Just after the fork, --kill-child is not in effect yet, but the process group is.
      const isRunning = child.exitCode === null && child.signalCode === null
      if (isRunning && child.pid !== undefined) process.kill(-child.pid, 'SIGKILL')
      await ended
    },
  }
}

async function endOf(child: ChildProcess): Promise<void> {
  // 'close' is also emitted if the program cannot be started.
  child.once('error', () => undefined)
  await once(child, 'close')
}
