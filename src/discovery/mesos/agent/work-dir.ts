/**
 * Watches the Mesos agent's work directory with inotify, so that task changes are noticed at once
 * and the agent can be polled rarely.
 *
 * The agent creates a sandbox directory for every new executor. It writes later events (status
 * updates, additional tasks and the executor's exit) under `meta/`, but only for frameworks that
 * enable `checkpoint`, such as Marathon. The watch therefore sees every task change only while all
 * executors belong to such frameworks.
 *
 * **Source:** Apache Mesos `src/slave/paths.hpp`
 */

import { join } from 'node:path'
import type { DaemonContext } from '../../../base/context.ts'
import { errorMessageOf } from '../../../base/errors.ts'
import { DirectoryWatcher } from '../../../base/files.ts'
import type { Closeable } from '../../../base/scope.ts'
import type { MesosOptions } from '../../config.ts'
import { type AgentCaller, decodeBody } from '../client.ts'
import { getObjectsAt, getStringAt } from '../json.ts'
import { type ExecutorIds, parseResponse } from './state.ts'

/**
 * The delay before a failed attempt to watch the work directory is retried, for example if the
 * Mesos agent denies access to its flags.
 */
const RETRY_MS = 60_000

/**
 * Watches the Mesos agent's work directory with inotify to detect task changes. If watching fails,
 * `isComplete` becomes false and changes are detected by polling alone.
 */
export class WorkDirWatcher implements Closeable {
  readonly #call: AgentCaller
  readonly #ctx: Pick<DaemonContext, 'clock' | 'log'>
  readonly #options: MesosOptions
  readonly #folders: DirectoryWatcher
  #directory: string | undefined
  /**
   * The Mesos agent id and executors whose directories are currently watched with inotify. It is
   * cleared when one of those directories changes, so that they are scanned again.
   */
  #watched: AgentExecutors | undefined
  #isComplete = false
  #retryMs: number | undefined

  /** `onWrite` is called when a watched directory changes, which may mean that a task changed. */
  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log'>,
    options: MesosOptions,
    { call, onWrite }: { readonly call: AgentCaller; readonly onWrite: () => void },
  ) {
    this.#call = call
    this.#ctx = ctx
    this.#options = options
    this.#folders = new DirectoryWatcher(() => {
      this.#watched = undefined
      onWrite()
    })
  }

  /**
   * True if inotify covers all of the Mesos agent's tasks, so that no task change can be missed.
   */
  get isComplete(): boolean {
    return this.#isComplete
  }

  /**
   * Updates the inotify watches so that they cover the directories of the Mesos agent's current
   * executors. It does nothing if neither `contents` nor any watched directory has changed.
   *
   * @param contents undefined if the agent's state is unknown, which removes all watches
   *
   * @throws the signal's reason
   */
  async update(contents: AgentExecutors | undefined, signal: AbortSignal): Promise<void> {
    const { clock, log } = this.#ctx
    const { workDirectory } = this.#options
    if (contents === undefined || workDirectory === undefined) return this.close()
    if (contents === this.#watched || clock.nowMs() < (this.#retryMs ?? 0)) return
    this.#watched = contents
    try {
      this.#directory ??=
        workDirectory === 'auto' ? await this.#fetchWorkDirectory(signal) : workDirectory
      this.#isComplete = await this.#visit(this.#directory, contents)
      this.#retryMs = undefined
    } catch (error) {
      signal.throwIfAborted()
      const fields = { cause: errorMessageOf(error), hint: 'set mesos-work-directory' }
      if (this.#retryMs === undefined)
        log.info('failed to watch mesos agent work directory', fields)
      this.close()
      this.#retryMs = clock.nowMs() + RETRY_MS
    }
  }

  /** Removes all watches. The next call of {@link update} recreates them. */
  close(): void {
    this.#folders.close()
    this.#directory = undefined
    this.#watched = undefined
    this.#isComplete = false
  }

  async #visit(directory: string, contents: AgentExecutors): Promise<boolean> {
    const visited = new Set<string>()
    const isComplete = await visitAgentFolders(contents, (below) => {
      const path = join(directory, below)
      visited.add(path)
      return this.#folders.list(path)
    })
    this.#folders.keepOnly(visited)
    return isComplete
  }

  async #fetchWorkDirectory(signal: AbortSignal): Promise<string> {
    const directory = await fetchAgentFlag(this.#call, 'work_dir', { ...this.#options, signal })
    if (directory?.startsWith('/')) return directory
    throw new Error('the agent’s flags have no absolute work_dir')
  }
}

/**
 * Reads a flag of the running Mesos agent, such as `work_dir`. Returns undefined if it is not set.
 *
 * **Source:** Apache Mesos `include/mesos/v1/agent/agent.proto` (Response.GetFlags)
 *
 * @throws if the agent does not answer, or denies access to its flags
 */
export async function fetchAgentFlag(
  call: AgentCaller,
  name: string,
  { signal, maxStateBytes }: { readonly signal: AbortSignal; readonly maxStateBytes: number },
): Promise<string | undefined> {
  const text = await decodeBody(await call('GET_FLAGS', { signal }), maxStateBytes)
  const flags = getObjectsAt(parseResponse(text, 'GET_FLAGS', 'get_flags'), ['flags'])
  const flag = flags.find((each) => getStringAt(each, ['name']) === name)
  return flag && getStringAt(flag, ['value'])
}

/** The agent's id and current executors, which determine the directories to watch. */
export interface AgentExecutors {
  readonly agentId: string
  readonly executors: readonly ExecutorIds[]
}

/** Lists a subdirectory of the Mesos agent's work directory. A missing one counts as empty. */
type ListFolder = (path: string) => Promise<readonly string[]>

/**
 * The maximum number of Mesos sandbox directories to watch with inotify. The watches exist so that
 * the Mesos agent can be polled less often. An agent with more sandboxes starts tasks so often that
 * it would be polled frequently anyway.
 */
const MAX_SANDBOXES = 2048

/**
 * Walks the Mesos agent's work directory, parents first. Calls `list` for each subdirectory in
 * which the agent writes files when a task changes.
 *
 * @returns true if watching these subdirectories is enough to notice every task change
 * @throws Error if the work directory belongs to another agent, or if `list` throws
 */
async function visitAgentFolders(
  { agentId, executors }: AgentExecutors,
  list: ListFolder,
): Promise<boolean> {
  await list('meta') // The agent writes `meta/boot_id` when it starts.
  const agents = await list('meta/slaves')
  if (!agents.includes(agentId)) throw new Error(`it has no meta/slaves/${agentId}`)
  let isComplete = await visitSandboxes(agentId, list)
  for (const { frameworkId, executorId } of executors) {
    const runs = `meta/slaves/${agentId}/frameworks/${frameworkId}/executors/${executorId}/runs`
    const names = await list(runs)
    if (names.length === 0) isComplete = false
    for (const run of names) if (run !== 'latest') await visitRun(`${runs}/${run}`, list)
  }
  return isComplete
}

/**
 * Calls `list` for each directory that leads to the sandboxes of the Mesos agent's executors.
 * Terminated executors are included, because Mesos can reuse an executor id. Returns false if there
 * are too many sandboxes to watch.
 */
async function visitSandboxes(agentId: string, list: ListFolder): Promise<boolean> {
  for (const parent of ['.', 'slaves', `slaves/${agentId}`]) await list(parent)
  const frameworks = `slaves/${agentId}/frameworks`
  const sandboxes: string[] = []
  for (const framework of await list(frameworks)) {
    const executors = `${frameworks}/${framework}/executors`
    await list(`${frameworks}/${framework}`)
    for (const executor of await list(executors)) sandboxes.push(`${executors}/${executor}/runs`)
  }
  if (sandboxes.length > MAX_SANDBOXES) return false
  for (const runs of sandboxes) await list(runs)
  return true
}

/**
 * Calls `list` for the directories of one run of a Mesos executor. If the run has finished, which
 * the agent marks with the file `executor.sentinel`, its task directories are skipped.
 */
async function visitRun(run: string, list: ListFolder): Promise<void> {
  if ((await list(run)).includes('executor.sentinel')) return
  for (const task of await list(`${run}/tasks`)) await list(`${run}/tasks/${task}`)
}
