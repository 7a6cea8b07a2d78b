/** What all task sources share: a task table and a read status. */
import { isDeepStrictEqual } from 'node:util'
import type { Clock } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import type { Log } from '../base/log.ts'
import { Table } from '../base/table.ts'
import type { ReportedTask, TaskKey, TaskSourceName } from '../model/task.ts'

/**
 * The daemon's clock, logger and other facilities, as service discovery needs them. The state file
 * writer (`state`) is optional, so that the dry run `navstar host plan` writes no files.
 */
export type SourceContext = Omit<DaemonContext, 'state'> & Partial<Pick<DaemonContext, 'state'>>

/**
 * The result of the latest attempt to read the tasks of a source. `searching`
 * means that nothing has been read yet, `absent` that this host does not have the source, and
 * `stale` that reading failed and the last known tasks remain in use.
 */
export type SourceStatus =
  | { readonly state: 'searching' | 'current' | 'absent' }
  | { readonly state: 'stale'; readonly sinceWallMs: number; readonly error: NavstarError }

/** What is known about a source's tasks from before the daemon started. */
export interface SourcePast {
  /** The tasks that the previous daemon saved, if its file is usable. They apply until the source responds. */
  readonly savedTasks?: readonly ReportedTask[] | undefined
}

/** Holds the tasks of one source, and records whether the latest read succeeded. */
export class TaskSource {
  readonly name: TaskSourceName
  readonly tasks: Table<TaskKey, ReportedTask> = new Table()
  /** True once the source has been read successfully. */
  hasResponded = false
  /** Counts how often the source has become readable, as it does after each of its restarts. */
  connectCount = 0
  readonly #clock: Clock
  readonly #log: Log
  readonly #configured: string | undefined
  #status: SourceStatus = { state: 'searching' }

  /** @param configured the source's address or path. Undefined means that it is disabled. */
  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log'>,
    name: TaskSourceName,
    configured: string | undefined,
  ) {
    this.name = name
    this.#clock = ctx.clock
    this.#log = ctx.log.child(name)
    this.#configured = configured
  }

  get isEnabled(): boolean {
    return this.#configured !== undefined
  }

  /** The address or path from which the tasks are read, or `none`. */
  get origin(): string {
    return this.#configured ?? 'none'
  }

  /** True while an empty task list is no evidence that the source has no tasks. */
  get isUnknown(): boolean {
    return !this.hasResponded
  }

  get status(): SourceStatus {
    return this.#status
  }

  /**
   * Replaces all tasks. The existing object of an unchanged task is reused, so that subscribers see
   * no change for it.
   */
  replace(tasks: readonly ReportedTask[]): void {
    const { rows } = this.tasks.snapshot
    const next = tasks.map((task) => {
      const known = rows.get(task.key)
      return [task.key, known && isDeepStrictEqual(known, task) ? known : task] as const
    })
    this.tasks.replace(new Map(next))
  }

  /** Like {@link replace}, but only for the given keys. An undefined task is removed. */
  update(changes: ReadonlyMap<TaskKey, ReportedTask | undefined>): void {
    const { rows } = this.tasks.snapshot
    const changed = [...changes].filter(([key, task]) => {
      const known = rows.get(key)
      return known === undefined || !isDeepStrictEqual(known, task)
    })
    this.tasks.update(changed, true)
  }

  /**
   * Disables this task source, so that it reports an empty task list.
   */
  disable(): this {
    this.replace([])
    this.#status = { state: 'absent' }
    return this
  }

  /**
   * Records that the source was read successfully, or does not exist on this host.
   */
  succeed(state: 'current' | 'absent'): void {
    if (state !== this.#status.state) this.#log.info('task source changed state', { state })
    if (state === 'current' && this.#status.state !== state) this.connectCount++
    this.#status = { state }
    this.hasResponded ||= state === 'current'
  }

  /**
   * Records a failed read, after which the last known tasks stay in use. The error is logged only
   * if it differs from the previous one.
   */
  fail(error: NavstarError): void {
    const before = this.#status.state === 'stale' ? this.#status : undefined
    if (before?.error.message !== error.message)
      this.#log.warn('failed to read task source, keeping last known tasks', { error })
    this.#status = {
      state: 'stale',
      sinceWallMs: before?.sinceWallMs ?? this.#clock.wallMs(),
      error,
    }
  }
}
