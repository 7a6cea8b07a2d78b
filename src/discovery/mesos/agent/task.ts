/**
 * Converts a Mesos Task message to a task. The phase comes from `Task.state`. Addresses and health
 * come from the task's statuses, of which there may be none. The Docker containerizer reports the
 * agent's address in TASK_STARTING even for bridged tasks, so addresses are used only from
 * TASK_RUNNING on.
 *
 * **Source:** Apache Mesos `src/slave/slave.cpp` (statusUpdate), dcos-net
 * `dcos_net_mesos_listener.erl` (handle_task_status, handle_task_healthy)
 */
import { NavstarError } from '../../../base/errors.ts'
import { type Ip, isLoopback, parseIp } from '../../../model/ip.ts'
import {
  type ContainerRuntime,
  type ReportedPort,
  type ReportedTask,
  selectLabels,
  type TaskHealth,
  type TaskPhase,
  taskKeyOf,
} from '../../../model/task.ts'
import {
  getBooleanAt,
  getObjectAt,
  getObjectsAt,
  getStringAt,
  type JsonObject,
  requireString,
  toJsonObject,
} from '../json.ts'
import { parseTaskPorts, withHostPorts } from './ports.ts'
import { type OnInvalidField, quoteForLog, type SkippedObject } from './skipped.ts'

/** The fields of a Mesos framework that are copied into its tasks. */
export interface MesosFramework {
  readonly schedulerHost?: string
  readonly name: string
}

/** The agent's address and frameworks, which are needed to parse its tasks. */
export interface TaskContext {
  readonly nodeIp: Ip | undefined
  readonly ownAddresses?: ReadonlySet<Ip> | undefined
  /** The Mesos frameworks that the agent reports, keyed by framework id. */
  readonly frameworks: ReadonlyMap<string, MesosFramework>
}

/**
 * Parses one Mesos task. It never throws, so a malformed task does not affect other tasks.
 *
 * @param skipped receives the invalid objects, including a TASK_INVALID entry for a malformed task
 * @returns undefined for a malformed task
 */
export function tryParseTask(
  task: unknown,
  agent: TaskContext,
  skipped: SkippedObject[],
): ReportedTask | undefined {
  try {
    return parseTask(toJsonObject(task, 'the task'), agent, skipped)
  } catch (cause) {
    const owner = describeTask(task)
    const error = new NavstarError('TASK_INVALID', { attempt: `read task ${owner}`, cause })
    const detail = cause instanceof Error ? cause.message : String(cause)
    skipped.push({ reason: 'task_malformed', owner, detail, error })
    return undefined
  }
}

/** @throws FieldError */
function parseTask(task: JsonObject, agent: TaskContext, skipped: SkippedObject[]): ReportedTask {
  const { nodeIp, frameworks } = agent
  const id = requireString(task, ['task_id', 'value'])
  const frameworkId = requireString(task, ['framework_id', 'value'])
  const key = taskKeyOf(frameworkId, id)
  const skip: OnInvalidField = (reason, detail) => skipped.push({ reason, owner: key, detail })
  // Mesos lists statuses in order of arrival. Timestamps are not used, as clocks can step back.
  const newest = getObjectsAt(task, ['statuses']).toReversed()
  const networks = findNetworks(newest)
  const addresses = parseAddresses(networks, skip)
  const ports = parseTaskPorts(task, networks, skip)
  const { name: namespace = frameworkId, schedulerHost } = frameworks.get(frameworkId) ?? {}
  const agentId = getStringAt(task, ['agent_id', 'value'])
  const containerId = newest.map(parseContainerId).find(Boolean)
  return {
    key,
    id,
    source: 'mesos',
    // This is the framework's id if the agent did not list the framework, for example because our
    // Mesos credentials lack the permission to view frameworks.
    namespace,
    mesos: { ...(schedulerHost && { schedulerHost }), ...(agentId !== undefined && { agentId }) },
    ...(containerId && { sandbox: { id: containerId } }),
    name: getStringAt(task, ['discovery', 'name']) ?? getStringAt(task, ['name']) ?? '',
    phase: parsePhase(task),
    health: parseHealth(task, newest),
    ...(getObjectAt(task, ['health_check']) && { hasHealthCheck: true }),
    runtime: parseRuntime(task),
    ...(nodeIp && { nodeIp }),
    ...locateTask(addresses, ports, agent),
    ...selectLabels(listLabels(task)),
  }
}

/** A task that has an address of its host uses the host's network, and listens on the host ports. */
function locateTask(
  addresses: readonly Ip[],
  ports: readonly ReportedPort[],
  { nodeIp, ownAddresses }: TaskContext,
): Pick<ReportedTask, 'addresses' | 'ports'> {
  // An agent without `--ip` reports the address of its host name, which is 127.0.1.1 on Debian.
  // Host ports lead to the node's address instead.
  if (nodeIp === undefined && addresses.some(isLoopback)) {
    const mapped = withHostPorts(ports).map((each) => ({
      ...each,
      ...(each.port && { hostPort: each.port }),
    }))
    return { addresses: [], ports: mapped }
  }
  const isOnHost = addresses.some((each) => each === nodeIp || ownAddresses?.has(each))
  return { addresses, ports: isOnHost ? withHostPorts(ports) : ports }
}

/** `parseTaskPorts` reports malformed labels, and the task remains usable. */
function listLabels(task: JsonObject): (readonly [unknown, unknown])[] {
  try {
    return getObjectsAt(task, ['labels', 'labels']).map(({ key, value }) => [key, value])
  } catch {
    return []
  }
}

/** The tasks of a pod run in nested containers, which share the cgroup of their parent. */
function parseContainerId(status: JsonObject): string | undefined {
  const path = ['container_status', 'container_id']
  return (
    getStringAt(status, [...path, 'parent', 'value']) ?? getStringAt(status, [...path, 'value'])
  )
}

function parsePhase(task: JsonObject): TaskPhase {
  const state = requireString(task, ['state'])
  if (state === 'TASK_RUNNING') return 'running'
  return state === 'TASK_KILLING' ? 'killing' : 'other'
}

/** A task without container information runs in the Mesos containerizer. */
function parseRuntime(task: JsonObject): ContainerRuntime {
  const type = getStringAt(task, ['container', 'type']) ?? 'MESOS'
  if (type === 'MESOS') return 'mesos'
  return type === 'DOCKER' ? 'docker' : 'unknown'
}

/** Returns the health from the newest status that has a health check result. */
function parseHealth(task: JsonObject, newest: readonly JsonObject[]): TaskHealth {
  for (const status of newest) {
    const isHealthy = getBooleanAt(status, ['healthy'])
    if (isHealthy !== undefined) return isHealthy ? 'healthy' : 'unhealthy'
  }
  return getObjectAt(task, ['health_check']) === undefined ? 'healthy' : 'unchecked'
}

/**
 * Returns the container's networks from the newest status that lists any, ignoring statuses before
 * TASK_RUNNING. A TASK_KILLING status without networks must not remove a draining task's address.
 */
function findNetworks(newest: readonly JsonObject[]): readonly JsonObject[] {
  for (const status of newest) {
    const state = getStringAt(status, ['state']) ?? 'TASK_STAGING'
    if (state === 'TASK_STAGING' || state === 'TASK_STARTING') continue
    const networks = getObjectsAt(status, ['container_status', 'network_infos'])
    if (networks.length > 0) return networks
  }
  return []
}

/**
 * Returns a task's IP addresses on all of its networks, in the order in which Mesos lists them.
 * Duplicate and invalid addresses are skipped.
 */
function parseAddresses(networks: readonly JsonObject[], skip: OnInvalidField): readonly Ip[] {
  const addresses = new Set<Ip>()
  for (const network of networks) {
    for (const entry of getObjectsAt(network, ['ip_addresses'])) {
      const text = getStringAt(entry, ['ip_address'])
      if (text === undefined) continue
      // `protocol` is ignored, because Mesos writes the default, IPv4, for IPv6 addresses too.
      // The CNI isolator reports an IPv6 address with its prefix length.
      const address = parseIp(text.replace(/\/\d{1,3}$/, ''))
      if (address === undefined) skip('address', `${quoteForLog(text)} is not an IP address`)
      else addresses.add(address)
    }
  }
  return [...addresses]
}

/** Returns `<framework id>/<task id>` of a malformed task, as far as the ids can be read. */
function describeTask(task: unknown): string {
  const ids = ['framework_id', 'task_id'].map((field) => {
    const id = (task as Record<string, { value?: unknown } | undefined> | null)?.[field]?.value
    return typeof id === 'string' ? id : quoteForLog(id)
  })
  return ids.join('/')
}
