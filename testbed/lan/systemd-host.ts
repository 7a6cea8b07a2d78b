/** Boots a real systemd in its own namespaces. Its writes are discarded unless it has a disk. */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { type ExecCommand, execCommand } from '../../src/base/exec.ts'
import { SupervisedProcess } from '../host/supervised-process.ts'

const CHECKOUT = join(import.meta.dirname, '../..')
/** The files of the hosts, built by `install.sh`. */
export const HOST_FILES: string = join(CHECKOUT, '.build/systemd')
/** The checkout's `navstar` script reads `BUNDLED_MAIN`. */
const ENVIRONMENT = ['PATH=/usr/sbin:/usr/bin', `BUNDLED_MAIN=${process.env['BUNDLED_MAIN'] ?? ''}`]

/** A boot takes about a second on an idle machine. */
const BOOT_TIMEOUT_MS = 30_000

/** SIGRTMIN+4. **Source:** systemd(1) */
const SIGNAL_POWER_OFF = 38

export interface SystemdHost {
  /** Runs a command on the host. */
  readonly run: ExecCommand
  /** Starts a command on the host. If that runs Node, it has a message channel to this process. */
  spawn(command: readonly string[]): ChildProcess
  /** The PID of its systemd, in the machine's PID namespace. */
  readonly pid: number
  /** Stops all units in order, and waits until the host has stopped. Use it in place of `close`. */
  shutDown(): Promise<void>
  close(): Promise<void>
}

/**
 * @param disk an ext4 image that persists the host's writes; `close` then simulates a power loss
 * @throws Error with the boot output if the boot fails
 */
export async function bootSystemd(disk = ''): Promise<SystemdHost> {
  const boot = join(import.meta.dirname, 'boot.sh')
  const child = spawn(boot, [HOST_FILES, CHECKOUT, disk])
  const closed = once(child, 'close')
  const supervised = new SupervisedProcess('the systemd host', child)
  await supervised.waitForOutput(/^ready/m, BOOT_TIMEOUT_MS).catch((error: unknown) => {
    supervised.expectExit()
    child.stdin.end()
    throw error
  })
  const leader = await findSystemd(child.pid ?? 0)
  if (leader === undefined) throw new Error('the host is ready, but has no systemd process')
  const enter = ['--target', `${leader}`, '--all', '--root', '--wd', 'env', '-i', ...ENVIRONMENT]
  return {
    pid: leader,
    run: (command, args, input) => execCommand('nsenter', [...enter, command, ...args], input),
    spawn: (command) =>
      spawn('nsenter', [...enter, 'NODE_CHANNEL_FD=3', ...command], {
        stdio: ['ignore', 'pipe', 'pipe', 'ipc'],
      }),
    shutDown: async () => {
      supervised.expectExit()
      process.kill(leader, SIGNAL_POWER_OFF)
      await closed
    },
    close: async () => {
      const hasCrashed = supervised.crash !== undefined
      supervised.expectExit()
      child.stdin.end()
      const [code] = await closed
      if (code !== 0 && !hasCrashed) throw await supervised.exit
    },
  }
}

/** Finds the PID of systemd among the descendants of `pid`. */
async function findSystemd(pid: number): Promise<number | undefined> {
  if ((await readFile(`/proc/${pid}/comm`, 'utf8')) === 'systemd\n') return pid
  const children = await readFile(`/proc/${pid}/task/${pid}/children`, 'utf8')
  for (const child of children.split(' ').filter(Boolean)) {
    const found = await findSystemd(Number(child))
    if (found !== undefined) return found
  }
  return undefined
}
