/** The executors that an agent runs. */
import { FieldError, type JsonObject, objectAt, objectsAt, requiredTextAt } from './json-fields.ts'

/** Names an executor within its agent. */
export interface ExecutorIds {
  readonly frameworkId: string
  readonly executorId: string
}

/**
 * Reads them from the body of GET_STATE; a task with a plain command has one, too.
 *
 * **Source:** Apache Mesos `include/mesos/v1/agent/agent.proto` (Response.GetExecutors)
 *
 * @returns undefined when the answer does not tell them all: the agent is then polled as if it wrote no files
 */
export function executorsIn(state: JsonObject): readonly ExecutorIds[] | undefined {
  try {
    if (objectAt(state, ['get_executors']) === undefined) return undefined
    return objectsAt(state, ['get_executors', 'executors']).map((executor) => ({
      frameworkId: requiredTextAt(executor, ['executor_info', 'framework_id', 'value']),
      executorId: requiredTextAt(executor, ['executor_info', 'executor_id', 'value']),
    }))
  } catch (error) {
    if (error instanceof FieldError) return undefined
    throw error
  }
}
