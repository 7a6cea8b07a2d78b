/**
 * Evidence from /proc about an engine and its containers, for the time in which its API is down.
 *
 * A closed socket says nothing about the containers. They end with `systemctl stop docker`, but
 * survive a crash of dockerd, a restart with `live-restore`, and any stop of Podman's service. A
 * container therefore stays a task until its main process is gone.
 *
 * **Source:** proc_pid_stat(5)
 */
import { readFileSync } from 'node:fs'

/** Identifies a process within one boot. The start time distinguishes processes with the same id. */
export interface ProcessId {
  readonly pid: number
  readonly startTicks: string
}

/** The index of `starttime` among the fields that follow the command's name in /proc/PID/stat. */
const START_TIME_FIELD = 19

/**
 * Identifies a container's main process. Returns undefined unless the process with that id provably
 * is the container's, because the engine may run in another PID namespace.
 */
export function identifyContainerProcess(containerId: string, pid: number): ProcessId | undefined {
  try {
    // Without cgroups, the container's id still appears in the paths of its bind mounts.
    const isOfContainer = ['cgroup', 'mountinfo'].some((file) =>
      readFileSync(`/proc/${pid}/${file}`, 'latin1').includes(containerId),
    )
    const startTicks = isOfContainer ? readStartTicks(pid) : undefined
    return startTicks === undefined ? undefined : { pid, startTicks }
  } catch {
    return undefined
  }
}

/** Identifies the process that a file such as /run/docker.pid names, if it runs. */
export function identifyProcessInFile(path: string): ProcessId | undefined {
  try {
    const pid = Number(readFileSync(path, 'latin1'))
    const startTicks = readStartTicks(pid)
    return startTicks === undefined ? undefined : { pid, startTicks }
  } catch {
    return undefined
  }
}

/** True only on positive evidence. An unknown or unreadable process counts as running. */
export function hasProcessEnded(identity: ProcessId | undefined): boolean {
  try {
    return identity !== undefined && readStartTicks(identity.pid) !== identity.startTicks
  } catch (error) {
    return ['ENOENT', 'ESRCH'].includes((error as NodeJS.ErrnoException).code ?? '')
  }
}

/** Returns undefined for a zombie without running threads. @throws Error if there is no such process */
function readStartTicks(pid: number): string | undefined {
  const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  const [state, threadCount] = [fields[0], fields[START_TIME_FIELD - 2]]
  return state === 'Z' && threadCount === '1' ? undefined : fields[START_TIME_FIELD]
}
