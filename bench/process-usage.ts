/** What a process uses of the machine. */
import { readdir, readFile } from 'node:fs/promises'

/** USER_HZ: the unit of the times in /proc, the same on every machine. */
const TICKS_PER_SECOND = 100

/** Seconds of user and system time. **Source:** proc(5), `/proc/[pid]/stat`, fields 14 and 15 */
export async function cpuSeconds(pid: number | undefined): Promise<number> {
  const text = await readFile(`/proc/${pid}/stat`, 'utf8')
  const fields = text.slice(text.lastIndexOf(')') + 2).split(' ')
  return (Number(fields[11]) + Number(fields[12])) / TICKS_PER_SECOND
}

/** Resident memory. **Source:** proc(5), `/proc/[pid]/status` */
export async function rssMib(pid: number | undefined): Promise<number> {
  const text = await readFile(`/proc/${pid}/status`, 'utf8')
  return Number(/VmRSS:\s+(\d+)/.exec(text)?.[1]) / 1024
}

/** Resident memory that no file backs, such as the program's. **Source:** proc(5), `/proc/[pid]/status` */
export async function anonymousMib(pid: number | undefined): Promise<number> {
  const text = await readFile(`/proc/${pid}/status`, 'utf8')
  return Number(/RssAnon:\s+(\d+)/.exec(text)?.[1]) / 1024
}

/** How long and how often its living threads ran. **Source:** `Documentation/scheduler/sched-stats.rst` */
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

/** Resident memory of this process without garbage: without `last-resort`, V8 keeps half-empty pages until memory is short. */
export function neededBytes(): number {
  for (let round = 0; round < 2; round++) {
    globalThis.gc?.({ type: 'major', execution: 'sync', flavor: 'last-resort' })
  }
  return process.memoryUsage.rss()
}
