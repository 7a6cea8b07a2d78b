/**
 * Finds the sockets of a task with host networking, among those of all programs on the host. A
 * process belongs to the task if its cgroup has the id of the task's container or allocation. Mesos and
 * Nomad can also run tasks without cgroups; the id is then in a variable that the processes inherit.
 * A local user can forge that variable, which only makes a diagnosis name a wrong port.
 *
 * **Source:** proc_pid_fd(5), proc_pid_environ(5), cgroups(7)
 */
import { readdir, readFile, readlink } from 'node:fs/promises'
import { fallBack } from '../base/errors.ts'
import { PROCESS_UNAVAILABLE } from '../kernel/procfs.ts'
import type { Task } from '../model/task.ts'

/** Servers open their listeners early, so only this many descriptors of each process are read. */
const MAX_DESCRIPTORS = 1024
const MAX_PROCESSES = 64
const ID_VARIABLES = /(?<=^|\0)(?:MESOS_SANDBOX|NOMAD_ALLOC_ID)=[^\0]*/g

/** Returns the inodes of the task's sockets. The set is empty if no process is known to be the task's. */
export async function listTaskSockets(task: Task): Promise<ReadonlySet<number>> {
  const inodes = new Set<number>()
  for (const pid of await listProcesses(task)) {
    const descriptors = (
      await readdir(`/proc/${pid}/fd`).catch(fallBack([], ...PROCESS_UNAVAILABLE))
    ).map(Number)
    for (const descriptor of descriptors
      .sort((left, right) => left - right)
      .slice(0, MAX_DESCRIPTORS)) {
      const link = await readlink(`/proc/${pid}/fd/${descriptor}`).catch(
        fallBack('', ...PROCESS_UNAVAILABLE),
      )
      if (link.startsWith('socket:[')) inodes.add(Number.parseInt(link.slice(8), 10))
    }
  }
  return inodes
}

async function listProcesses(task: Task): Promise<string[]> {
  const id = task.sandbox?.id
  if (!id) return []
  const found: string[] = []
  for (const pid of (await readdir('/proc')).filter((name) => /^\d+$/.test(name))) {
    // A process may end at any time.
    const read = (file: string) =>
      readFile(`/proc/${pid}/${file}`, 'latin1').catch(fallBack('', ...PROCESS_UNAVAILABLE))
    const isOfTask =
      (await read('cgroup')).includes(id) ||
      (await read('environ')).match(ID_VARIABLES)?.some((each) => each.includes(id))
    // The executors of Mesos run in the task's container, and listen on a port of their own.
    if (isOfTask && !(await read('comm')).startsWith('mesos-')) found.push(pid)
    if (found.length === MAX_PROCESSES) break
  }
  return found
}
