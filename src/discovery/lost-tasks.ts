/**
 * Keeps a node's tasks in service if their source cannot be
 * read at start-up and the saved copy of its tasks is lost too. Such a source looks the same as one
 * that the host never had, so the daemon consults the gossip records that the host published before
 * the restart. Tasks that are rebuilt from those records stand in until the source responds.
 */
import { pollUntil } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import type { Task, TaskKey, TaskSourceName } from '../model/task.ts'
import type { TaskSource } from './source.ts'

/** The evidence of the tasks that ran on this host before the daemon started. */
export interface TaskHistory {
  /** Returns the previously published tasks, or undefined while no copy of them is available. */
  publishedTasks(): readonly Task[] | undefined
  /** True if the kernel has a backend on this host that belongs to no known task. */
  hasUnexplainedLocalBackends(): boolean
}

const POLL_MS = 100

/** Decides for each unreadable source whether it has no tasks, stand-in tasks or unknown tasks. */
export class TaskRecovery {
  /** The stand-in tasks of each source. Undefined means that the source's tasks are not known. */
  readonly #standIns = new Map<TaskSourceName, ReadonlyMap<TaskKey, Task> | undefined>()
  readonly #expected = new Set<TaskSourceName>()

  /** True if there is evidence that a source had tasks, so that its absence is a fault. */
  isExpected(name: TaskSourceName): boolean {
    return this.#expected.has(name)
  }

  /** False while a source's empty task list must not be taken as complete. */
  isDecided(name: TaskSourceName): boolean {
    return !this.#standIns.has(name) || this.#standIns.get(name) !== undefined
  }

  /** True if a source's own task list is the whole truth, so that it may be saved. */
  isResolved(name: TaskSourceName): boolean {
    return !this.#standIns.has(name)
  }

  standInFor(key: TaskKey): Task | undefined {
    for (const tasks of this.#standIns.values()) if (tasks?.has(key)) return tasks.get(key)
    return undefined
  }

  /** Withholds the verdict on a source until {@link start} has examined the evidence. */
  suspend(name: TaskSourceName): void {
    this.#standIns.set(name, undefined)
  }

  /**
   * Examines the suspended sources until each has responded or is known to have had no tasks.
   * `onChange` receives the keys of the stand-in tasks that were added or removed.
   */
  start(
    { clock, scope }: Pick<DaemonContext, 'clock' | 'scope'>,
    sources: readonly TaskSource[],
    { history, onChange }: { history: Promise<TaskHistory>; onChange(keys: TaskKey[]): void },
  ): void {
    let evidence: TaskHistory | undefined
    const update = (): boolean => {
      for (const { name, isUnknown } of sources.filter(({ name }) => this.#standIns.has(name))) {
        const before = this.#standIns.get(name)
        if (isUnknown && before !== undefined) continue
        const tasks = isUnknown ? evidence && this.#findTasks(name, sources, evidence) : []
        if (tasks === undefined) continue
        this.#setStandIns(name, tasks)
        onChange([...(before?.keys() ?? []), ...tasks.map(({ key }) => key)])
      }
      return this.#standIns.size === 0
    }
    void history.then((found) => {
      evidence = found
      update()
    })
    scope.run(async (signal) => {
      if (!update()) await pollUntil(update, { clock, periodMs: POLL_MS, signal })
    })
  }

  #setStandIns(name: TaskSourceName, tasks: readonly Task[]): void {
    if (tasks.length === 0) {
      this.#standIns.delete(name)
      this.#expected.delete(name)
    } else {
      this.#standIns.set(name, new Map(tasks.map((task) => [task.key, task])))
      this.#expected.add(name)
    }
  }

  #findTasks(
    name: TaskSourceName,
    sources: readonly TaskSource[],
    history: TaskHistory,
  ): readonly Task[] | undefined {
    const published = history.publishedTasks()
    if (published !== undefined) return published.filter(({ source }) => source === name)
    if (!sources.every(({ tasks }) => tasks.snapshot.isComplete)) return undefined
    // Only the kernel is left as evidence, and it does not show the source of a backend. A local
    // backend is attributed to Mesos, Nomad or Docker if it cannot be an ended task of another source. An
    // invalid services file certainly exists, and its backends can have any address.
    const isAttributed = sources.some((each) => each.name !== 'services' && each.hasResponded)
    if (name !== 'services' && (isAttributed || !history.hasUnexplainedLocalBackends())) return []
    this.#expected.add(name)
    return undefined
  }
}
