/** Reads the CPU and memory usage of processes. */
import { readdir, readFile } from 'node:fs/promises'

/** USER_HZ, the unit of times in /proc, which is the same on every machine. */
const TICKS_PER_SECOND = 100

/** Seconds of user and system time. **Source:** proc(5), `/proc/[pid]/stat`, fields 14 and 15 */
export function cpuSeconds(pid: number | undefined): Promise<number> {
  return sumTimeFields(pid, 14)
}

/** The same for the children that have exited. **Source:** proc(5), fields 16 and 17 */
export function childCpuSeconds(pid: number | undefined): Promise<number> {
  return sumTimeFields(pid, 16)
}

async function sumTimeFields(pid: number | undefined, first: number): Promise<number> {
  const text = await readFile(`/proc/${pid}/stat`, 'utf8')
  const [user, system] = text
    .slice(text.lastIndexOf(')') + 2)
    .split(' ')
    .slice(first - 3)
  return (Number(user) + Number(system)) / TICKS_PER_SECOND
}

/** Resident memory. **Source:** proc(5), `/proc/[pid]/status` */
export async function rssMib(pid: number | undefined): Promise<number> {
  const text = await readFile(`/proc/${pid}/status`, 'utf8')
  return Number(/VmRSS:\s+(\d+)/.exec(text)?.[1]) / 1024
}

/** The highest resident memory since the process started. **Source:** proc(5), `VmHWM` */
export async function peakRssMib(pid: number | undefined): Promise<number> {
  const text = await readFile(`/proc/${pid}/status`, 'utf8')
  return Number(/VmHWM:\s+(\d+)/.exec(text)?.[1]) / 1024
}

/**
 * Anonymous resident memory, which excludes the executable.
 *
 * **Source:** proc(5), `/proc/[pid]/status`
 */
export async function anonymousMib(pid: number | undefined): Promise<number> {
  const text = await readFile(`/proc/${pid}/status`, 'utf8')
  return Number(/RssAnon:\s+(\d+)/.exec(text)?.[1]) / 1024
}

/**
 * Returns the total run time and number of time slices of the process's live threads.
 *
 * **Source:** `Documentation/scheduler/sched-stats.rst`
 */
export async function runsOf(pid: number | undefined): Promise<{ ms: number; count: number }> {
  const runs = { ms: 0, count: 0 }
  for (const thread of await readdir(`/proc/${pid}/task`)) {
    const text = await readFile(`/proc/${pid}/task/${thread}/schedstat`, 'utf8')
    const [ns = 0, , count = 0] = text.split(' ').map(Number)
    runs.ms += ns / 1e6
    runs.count += count
  }
  return runs
}

/**
 * Returns this process's resident memory after garbage collection. Without `last-resort`, V8 keeps
 * half-empty pages until memory runs low.
 */
export function rssAfterGcBytes(): number {
  for (let round = 0; round < 2; round++) {
    globalThis.gc?.({ type: 'major', execution: 'sync', flavor: 'last-resort' })
  }
  return process.memoryUsage.rss()
}
