/**
 * The folders of an agent's work directory in which it writes when its tasks change.
 *
 * A new executor of any framework gets a sandbox. Status updates, further tasks of an executor and its end are written
 * below `meta/`, but only for frameworks with `checkpoint`, such as Marathon.
 *
 * **Source:** Apache Mesos `src/slave/paths.hpp`
 */
import type { ExecutorIds } from './state/executors.ts'

/** What an agent said last. */
export interface AgentContents {
  readonly agentId: string
  readonly executors: readonly ExecutorIds[]
}

/** Gives the names in a folder, by its path below the work directory; none when it is missing. */
export type ListFolder = (path: string) => Promise<readonly string[]>

/** Sandboxes stay for a week. An agent with more of them is hardly ever at rest. */
const MAX_SANDBOXES = 2048

/**
 * Lists each of these folders, parents first.
 *
 * @returns whether every change of tasks shows in one of them
 * @throws Error when this is not the agent's work directory; what `list` throws
 */
export async function visitAgentFolders(
  { agentId, executors }: AgentContents,
  list: ListFolder,
): Promise<boolean> {
  await list('meta') // an agent that starts writes `boot_id`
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

/** Also those of executors that have ended: one may run again under its id. */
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

/** The agent writes `executor.sentinel` when the run is over. */
async function visitRun(run: string, list: ListFolder): Promise<void> {
  if ((await list(run)).includes('executor.sentinel')) return
  for (const task of await list(`${run}/tasks`)) await list(`${run}/tasks/${task}`)
}
