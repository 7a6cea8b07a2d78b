/**
 * Code that Nomad, Docker and the services file share as task sources: a task table and a read status.
 */
import { isDeepStrictEqual } from 'node:util'
import type { Clock } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import type { Log } from '../base/log.ts'
import { Table } from '../base/table.ts'
import type { TaskKey, TaskWithoutAgentIp, UnresolvedBackend } from '../model/task.ts'

/**
 * The daemon's clock, logger and other facilities, as service discovery needs them. The state file
 * writer (`state`) is optional, so that the dry run `navstar host plan` writes no files.
 */
export type DiscoveryContext = Omit<DaemonContext, 'state'> & Partial<Pick<DaemonContext, 'state'>>

/**
 * The result of the latest attempt to read the tasks of a source. `searching`
 * means that nothing has been read yet, `absent` that this host does not have the source, and
 * `stale` that reading failed and the last known tasks remain in use.
 */
export type TaskSourceStatus =
  | { readonly state: 'searching' | 'current' | 'absent' }
  | { readonly state: 'stale'; readonly sinceWallMs: number; readonly error: NavstarError }

/**
 * Holds the tasks from one discovery source other than Mesos. It also
 * records whether the latest read of that source succeeded.
 */
export class TaskSource {
  readonly tasks: Table<TaskKey, TaskWithoutAgentIp> = new Table()
  readonly #clock: Clock
  readonly #log: Log
  /** The sockets from which the tasks are read, if the source finds them itself. */
  connectedSockets: readonly string[] = []
  /** True once the source has been read successfully. */
  hasResponded = false
  /** True if the source could not be read at start-up, and no saved copy was available either. */
  isCopyMissing = false
  /** Lists the backends whose host name does not resolve. Only the services file has such backends. */
  listUnresolved: () => readonly UnresolvedBackend[] = () => []
  #status: TaskSourceStatus = { state: 'searching' }

  constructor(clock: Clock, log: Log) {
    this.#clock = clock
    this.#log = log
  }

  get status(): TaskSourceStatus {
    return this.#status
  }

  /**
   * Replaces all tasks. The existing object of an unchanged task is reused, so that subscribers see
   * no change for it.
   */
  replace(tasks: readonly TaskWithoutAgentIp[]): void {
    const { rows } = this.tasks.snapshot
    const next = tasks.map((task) => {
      const known = rows.get(task.key)
      return [task.key, known && isDeepStrictEqual(known, task) ? known : task] as const
    })
    this.tasks.replace(new Map(next))
  }

  /** Like {@link replace}, but only for the given keys. An undefined task is removed. */
  update(changes: ReadonlyMap<TaskKey, TaskWithoutAgentIp | undefined>): void {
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
