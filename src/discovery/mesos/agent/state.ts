/**
 * Parses the agent's GET_STATE response into tasks and executors, and compares the tasks with those
 * of the previous poll. An invalid task or framework is skipped without failing the response.
 */
import { isDeepStrictEqual } from 'node:util'
import { NavstarError } from '../../../base/errors.ts'
import type { Ip } from '../../../model/ip.ts'
import type { ReportedPort, ReportedTask, TaskKey, VipOptionLabel } from '../../../model/task.ts'
import {
  FieldError,
  getArrayAt,
  getObjectAt,
  getObjectsAt,
  getStringAt,
  getValueAt,
  type JsonObject,
  requireString,
  toJsonObject,
} from '../json.ts'
import type { SkippedObject } from './skipped.ts'
import { type MesosFramework, tryParseTask } from './task.ts'

/** The parsed contents of an agent's GET_STATE response. */
export interface AgentState {
  readonly tasks: ReadonlyMap<TaskKey, ReportedTask>
  readonly skipped: readonly SkippedObject[]
  /** The Mesos executors on this agent. Undefined if their list is missing or malformed. */
  readonly executors: readonly ExecutorIds[] | undefined
}

/**
 * Parses an agent's GET_STATE response. Only launched tasks are read; pending, queued, terminated
 * and completed tasks are ignored.
 *
 * **Source:** Apache Mesos `include/mesos/v1/agent/agent.proto` (Response.GetState)
 *
 * @throws NavstarError MESOS_RESPONSE_INVALID if the text is not a GET_STATE response
 */
export function parseAgentState(
  text: string,
  nodeIp: Ip | undefined,
  ownAddresses?: ReadonlySet<Ip>,
): AgentState {
  const state = parseResponse(text, 'GET_STATE', 'get_state')
  const skipped: SkippedObject[] = []
  try {
    const frameworks = parseFrameworks(state, skipped)
    const tasks = new Map<TaskKey, ReportedTask>()
    for (const entry of taskEntries(state)) {
      const task = tryParseTask(entry, { nodeIp, ownAddresses, frameworks }, skipped)
      if (task !== undefined && !isDeadDuplicate(task, tasks)) tasks.set(task.key, task)
    }
    return { tasks, skipped, executors: parseExecutors(state) }
  } catch (error) {
    if (error instanceof FieldError) throw invalid('GET_STATE', error)
    throw error
  }
}

/**
 * Parses a JSON response of the operator API and returns the message in `field`.
 *
 * @throws NavstarError MESOS_RESPONSE_INVALID for invalid JSON or a response of another `type`
 */
export function parseResponse(text: string, type: string, field: string): JsonObject {
  try {
    const response = toJsonObject(JSON.parse(text), 'the response')
    if (response['type'] !== type) throw new FieldError('type', type)
    const body = getObjectAt(response, [field])
    if (body === undefined) throw new FieldError(field, 'set')
    return body
  } catch (error) {
    throw invalid(type, error)
  }
}

/**
 * Returns the tasks in a GET_STATE response. Mesos agents list them under `launched_tasks` and
 * masters under `tasks`; both are accepted.
 */
function taskEntries(state: JsonObject): readonly unknown[] {
  // Mesos omits empty lists, so a missing task list means that there are no tasks. A missing
  // `get_tasks` message, however, means that the response is invalid.
  if (getObjectAt(state, ['get_tasks']) === undefined) throw new FieldError('get_tasks', 'set')
  const isMasterLike = getValueAt(state, ['get_tasks', 'tasks']) !== undefined
  return getArrayAt(state, ['get_tasks', isMasterLike ? 'tasks' : 'launched_tasks'])
}

/** Returns the running and completed frameworks by id. */
function parseFrameworks(
  state: JsonObject,
  skipped: SkippedObject[],
): ReadonlyMap<string, MesosFramework> {
  const frameworks = new Map<string, MesosFramework>()
  for (const list of ['completed_frameworks', 'frameworks']) {
    for (const framework of getObjectsAt(state, ['get_frameworks', list])) {
      try {
        const id = requireString(framework, ['framework_info', 'id', 'value'])
        frameworks.set(id, parseFramework(framework))
      } catch (cause) {
        const detail = cause instanceof Error ? cause.message : String(cause)
        skipped.push({ reason: 'framework_malformed', owner: list, detail })
      }
    }
  }
  return frameworks
}

/** Parses a framework of an agent or a master. @throws FieldError */
export function parseFramework(framework: JsonObject): MesosFramework {
  const name = requireString(framework, ['framework_info', 'name'])
  const schedulerHost = getStringAt(framework, ['framework_info', 'hostname'])
  return { name, ...(schedulerHost && { schedulerHost }) }
}

/**
 * Returns true if `task` is dead and `tasks` already has a live task with the same id. A Mesos
 * agent sometimes lists one task id twice in this way.
 */
function isDeadDuplicate(task: ReportedTask, tasks: ReadonlyMap<TaskKey, ReportedTask>): boolean {
  const known = tasks.get(task.key)
  return known !== undefined && known.phase !== 'other' && task.phase === 'other'
}

function invalid(type: string, cause: unknown): NavstarError {
  return new NavstarError('MESOS_RESPONSE_INVALID', {
    attempt: `parse the ${type} response`,
    cause,
  })
}

/** The ids that identify an executor within its agent. */
export interface ExecutorIds {
  readonly frameworkId: string
  readonly executorId: string
}

/**
 * Parses the executors in a GET_STATE response. A task with a plain command has an executor too.
 *
 * **Source:** Apache Mesos `include/mesos/v1/agent/agent.proto` (Response.GetExecutors)
 *
 * @returns undefined if the list is missing or malformed, which disables the work directory watch
 */
function parseExecutors(state: JsonObject): readonly ExecutorIds[] | undefined {
  try {
    if (getObjectAt(state, ['get_executors']) === undefined) return undefined
    return getObjectsAt(state, ['get_executors', 'executors']).map((executor) => ({
      frameworkId: requireString(executor, ['executor_info', 'framework_id', 'value']),
      executorId: requireString(executor, ['executor_info', 'executor_id', 'value']),
    }))
  } catch (error) {
    if (error instanceof FieldError) return undefined
    throw error
  }
}

/**
 * Returns the tasks in `next`, with each unchanged task replaced by its object from `previous`.
 * Subscribers compare tasks by object identity, so they then see no change.
 */
export function reuseTasks(
  previous: ReadonlyMap<TaskKey, ReportedTask>,
  next: ReadonlyMap<TaskKey, ReportedTask>,
): ReadonlyMap<TaskKey, ReportedTask> {
  const tasks = new Map<TaskKey, ReportedTask>()
  for (const [key, task] of next) {
    const known = previous.get(key)
    tasks.set(key, known !== undefined && isSameTask(known, task) ? known : task)
  }
  return tasks
}

function isSameTask(left: ReportedTask, right: ReportedTask): boolean {
  return (
    left.key === right.key &&
    left.namespace === right.namespace &&
    left.sandbox?.id === right.sandbox?.id &&
    left.mesos?.schedulerHost === right.mesos?.schedulerHost &&
    left.mesos?.agentId === right.mesos?.agentId &&
    left.name === right.name &&
    left.phase === right.phase &&
    left.health === right.health &&
    left.runtime === right.runtime &&
    left.nodeIp === right.nodeIp &&
    isDeepStrictEqual(left.labels, right.labels) &&
    isSameList(left.addresses, right.addresses) &&
    isSameList(left.ports, right.ports, isSamePort)
  )
}

function isSamePort(left: ReportedPort, right: ReportedPort): boolean {
  return (
    left.protocol === right.protocol &&
    left.port === right.port &&
    left.hostPort === right.hostPort &&
    left.name === right.name &&
    isSameList(left.vips, right.vips) &&
    isSameList(left.vipOptions ?? [], right.vipOptions ?? [], isSameOption)
  )
}

function isSameOption(left: VipOptionLabel, right: VipOptionLabel): boolean {
  return left.vip === right.vip && left.option === right.option && left.value === right.value
}

function isSameList<T>(
  left: readonly T[],
  right: readonly T[],
  isSame: (left: T, right: T) => boolean = Object.is,
): boolean {
  return (
    left.length === right.length && left.every((item, index) => isSame(item, right[index] as T))
  )
}
