/**
 * The tasks of a source, kept for the next daemon. If the source is down when that starts, it uses these: their
 * backends stay, and the other sources need not wait. No task outlives a reboot.
 */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import type { Log } from '../base/log.ts'
import { readOptionalFile } from '../base/optional-file.ts'
import { replaceFile } from '../base/replace-file.ts'
import type { Scope } from '../base/scope.ts'
import type { StateWriter } from '../base/state-writer.ts'
import type { Table } from '../base/table.ts'
import type { TaskKey } from '../model/task.ts'

const VERSION = 1

interface Surroundings {
  readonly stateDirectory: string
  /** Absent in a dry run. */
  readonly state?: StateWriter
  readonly log: Log
  readonly scope: Scope
}

/** Starts a source with the tasks that it had last, if they are known, and keeps its tasks from now on. */
export async function withLastTasks<T, Source extends { readonly tasks: Table<TaskKey, T> }>(
  name: string,
  { stateDirectory, state, log, scope }: Surroundings,
  start: (lastTasks: readonly T[] | undefined) => Source,
): Promise<Source> {
  const path = join(stateDirectory, name)
  const bootId = (await readFile('/proc/sys/kernel/random/boot_id', 'utf8')).trim()
  let lastTasks: readonly T[] | undefined
  try {
    const kept = JSON.parse((await readOptionalFile(path)) ?? '{}')
    if (kept.version === VERSION) lastTasks = kept.bootId === bootId ? [...kept.tasks] : []
  } catch (error) {
    log.warn('the last known tasks cannot be read', { path, error })
  }
  const source = start(lastTasks)
  const keep = () =>
    scope.run(async () => {
      const { rows, isComplete } = source.tasks.snapshot
      const text = () => JSON.stringify({ version: VERSION, bootId, tasks: [...rows.values()] })
      if (isComplete) await state?.write(name, () => replaceFile(path, text()))
    })
  keep()
  scope.defer(source.tasks.onChange(keep))
  return source
}
