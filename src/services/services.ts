/**
 * The services of a YAML file, as tasks: one for each backend. The file is looked at every second, which also
 * follows renames, links and folders that appear later.
 */
import { join } from 'node:path'
import { type Clock, untilTrue } from '../base/clock.ts'
import { messageOf, NavstarError } from '../base/error.ts'
import { fileChanges } from '../base/file-changes.ts'
import type { Log } from '../base/log.ts'
import { readOptionalFile } from '../base/optional-file.ts'
import { replaceFile } from '../base/replace-file.ts'
import type { Scope } from '../base/scope.ts'
import type { StateWriter } from '../base/state-writer.ts'
import { TaskSource } from '../base/task-source.ts'
import { Wakeup } from '../base/wakeup.ts'
import { HealthChecks } from './checks.ts'
import { type ListedBackend, parseServices } from './file.ts'

interface Surroundings {
  readonly stateDirectory: string
  /** Absent in a dry run. */
  readonly state?: StateWriter
  readonly clock: Clock
  readonly log: Log
  readonly scope: Scope
}

/** A copy in the state directory, for a daemon that starts while the file has a mistake. */
const LAST_GOOD = 'last-good-services.yaml'
const READ_INTERVAL_MS = 1000
/** A change counts once it lasts so long: editors empty or remove a file before they write it. */
const SETTLE_MS = 200
const CHECK_INTERVAL_MS = 2000

/** Starts to follow a services file; ends with the scope. @param path undefined: turned off */
export function startServices(path: string | undefined, world: Surroundings): TaskSource {
  const { clock, scope } = world
  const log = world.log.child('services')
  const source = new TaskSource(clock, log)
  if (path === undefined) return source.turnOff()
  const checks = new HealthChecks(log)
  const changed = new Wakeup()
  let backends: readonly ListedBackend[] = []
  scope.run(async () => {
    for await (backends of versionsOf(path, source, { ...world, log })) changed.wake()
  })
  // Tasks appear with their first result: a restart must not drain what is healthy.
  scope.run(async (signal) => {
    const limit = { clock, timeoutMs: CHECK_INTERVAL_MS }
    for (;;) {
      await changed.wait({ signal, ...(backends.some(({ check }) => check) && { limit }) })
      source.replace(await checks.round(backends, signal))
    }
  })
  return source
}

/** The problems of a services file, each with its line; undefined: the file is missing. */
export async function checkServices(path: string): Promise<readonly string[] | undefined> {
  try {
    const text = await readOptionalFile(path)
    if (text === undefined) return undefined
    await parseServices(text, path)
    return []
  } catch (error) {
    const lines = messageOf(error).split('\n')
    return lines.map((line) => (line.startsWith(path) ? line : `${path}: ${line}`))
  }
}

/** The backends of each good version of the file. */
async function* versionsOf(
  path: string,
  source: TaskSource,
  { stateDirectory, state, clock, log, scope }: Surroundings,
): AsyncGenerator<readonly ListedBackend[]> {
  const copy = join(stateDirectory, LAST_GOOD)
  for await (const text of contentsOf(path, clock, scope.signal)) {
    try {
      if (text instanceof Error) throw text
      const backends = text ? await parseServices(text, path) : []
      await state?.write(LAST_GOOD, () => replaceFile(copy, text ?? ''))
      source.succeed(text === undefined ? 'absent' : 'current')
      yield backends
    } catch (cause) {
      const isFirst = source.status.state === 'searching'
      source.fail(new NavstarError('SERVICES_INVALID', { attempt: `read ${path}`, cause }))
      if (isFirst) yield* lastGood(copy, log)
    }
  }
}

/** Gives nothing when the copy is unreadable: the tasks stay incomplete, so nothing is pruned. */
async function* lastGood(copy: string, log: Log): AsyncGenerator<readonly ListedBackend[]> {
  try {
    yield await parseServices((await readOptionalFile(copy)) ?? '', copy)
  } catch (error) {
    log.warn('the last good services cannot be read', { error })
  }
}

/** What the file has, now and after each change: its text, undefined when missing, or why it is unreadable. */
async function* contentsOf(
  path: string,
  clock: Clock,
  signal: AbortSignal,
): AsyncGenerator<string | undefined | Error> {
  const read = () => readOptionalFile(path).catch((error: Error) => error)
  let known = await read()
  yield known
  const hasChanged = fileChanges(path)
  const isDue = () => hasChanged() || known instanceof Error
  for (;;) {
    await untilTrue(isDue, { clock, periodMs: READ_INTERVAL_MS, signal })
    const content = await read()
    if (content?.toString() === known?.toString()) continue
    await clock.sleep(SETTLE_MS, { signal })
    if (content?.toString() !== (await read())?.toString()) continue
    known = content
    yield known
  }
}
