/**
 * Removes sandboxes, including partial ones and those whose owner process has died.
 *
 * The file `owner` in the state directory contains the owner's PID and start time, e.g. `4711
 * 88211`. The start time is needed because PIDs are reused.
 */
import { mkdir, readdir, readFile, rename, rm, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { execCommand } from '../../src/base/exec.ts'
import { removeNamespaces } from '../network/ip-command.ts'
import type { Sandbox } from './layout.ts'
import { killProcesses, removeCgroups } from './processes.ts'

const OWNER = 'owner'

/** Kills a sandbox's processes and removes its namespaces, cgroups, BPF pins and files. */
export async function cleanUp(demo: Sandbox): Promise<void> {
  await killProcesses(demo.cgroup)
  const own = (await list('/run/netns')).filter((name) => name.startsWith(demo.namespacePrefix))
  await removeNamespaces(own)
  for (const name of own) await rm(`/etc/netns/${name}`, { recursive: true, force: true })
  await rm(demo.pinDirectory, { recursive: true, force: true })
  await removeCgroups(demo.cgroup)
  await unmountBelow(demo.stateDirectory)
  await rm(demo.stateDirectory, { recursive: true, force: true })
}

/** Some tests mount a separate file system for a host. */
async function unmountBelow(directory: string): Promise<void> {
  const mounts = (await readFile('/proc/self/mounts', 'utf8')).split('\n')
  const paths = mounts.map((line) => line.split(' ')[1] ?? '')
  const own = paths.filter((path) => path.startsWith(`${directory}/`))
  if (own.length > 0) await execCommand('umount', ['--lazy', ...own])
}

/** Removes the sandboxes below `stateRoot` whose owner has died, and returns their ids. */
export async function sweep(
  stateRoot: string,
  layoutOf: (id: string) => Sandbox,
): Promise<string[]> {
  const swept: string[] = []
  for (const id of await list(stateRoot)) {
    const isHidden = id.startsWith('.')
    if (isHidden || (await hasOwner(join(stateRoot, id)))) continue
    await cleanUp(layoutOf(id))
    swept.push(id)
  }
  return swept
}

async function list(path: string): Promise<string[]> {
  return readdir(path).catch(() => [])
}

/**
 * Creates a state directory owned by this process. It is renamed into place, so that a concurrent
 * sweep never sees it without its `owner` file.
 */
export async function createOwnedDirectory(stateDirectory: string): Promise<void> {
  const root = dirname(stateDirectory)
  const hidden = join(root, `.${process.pid}`)
  await mkdir(hidden, { recursive: true })
  await writeFile(join(hidden, OWNER), `${process.pid} ${await readStartTime(String(process.pid))}`)
  await rename(hidden, stateDirectory)
}

/** Returns true if the process that created the state directory is still running. */
async function hasOwner(stateDirectory: string): Promise<boolean> {
  const text = await readFile(join(stateDirectory, OWNER), 'utf8').catch(() => '')
  const [pid = '', start] = text.split(' ')
  return pid !== '' && start !== undefined && (await readStartTime(pid)) === start
}

/**
 * Returns a process's start time in clock ticks since boot, or undefined if it has exited.
 *
 * **Source:** proc_pid_stat(5), field 22; the name in field 2 may contain spaces and parentheses
 */
async function readStartTime(pid: string): Promise<string | undefined> {
  const stat = await readFile(`/proc/${pid}/stat`, 'utf8').catch(() => '')
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  const isZombie = fields[0] === 'Z'
  return isZombie ? undefined : fields[19]
}
