/** Builds the Task messages of the Mesos API from a task's definition and its status updates. */

/** **Source:** Apache Mesos `include/mesos/v1/mesos.proto` (TaskState) */
type TaskState = 'TASK_STAGING' | 'TASK_RUNNING' | 'TASK_KILLING' | 'TASK_KILLED'

interface SimulatedPort {
  /** The port on which the process listens. */
  readonly port: number
  /** The mapped port on the agent, for bridge and container networks. */
  readonly hostPort?: number
  readonly protocol?: 'tcp' | 'udp'
  /** Values of the labels `VIP_0`, `VIP_1`, …, e.g. `/web:80`. */
  readonly vips?: readonly string[]
  /** Additional port labels. */
  readonly labels?: Readonly<Record<string, string>>
}

/** The definition of a simulated task. */
export interface SimulatedTask {
  readonly name: string
  /** The executor id of the task's group. All tasks of a group share one container's networks. */
  readonly pod?: string
  /** `host` (the default) uses the agent's network. The other modes use a separate namespace. */
  readonly network?: 'host' | 'bridge' | 'container'
  /** The CNI network of the mode `container`. Defaults to `dcos`. */
  readonly networkName?: string
  /** Whether the Docker containerizer runs the task, on Docker's default bridge. */
  readonly isDocker?: boolean
  /** The container's addresses. Defaults to the agent's in `host` mode, and otherwise to none. */
  readonly addresses?: readonly string[]
  readonly ports?: readonly SimulatedPort[]
  /** The id of the task's container, which a real agent also uses for the cgroup. */
  readonly containerId?: string
  /** Task-level labels. */
  readonly labels?: Readonly<Record<string, string>>
  /** Whether the task has a health check. Its result is unknown until a status update sets it. */
  readonly hasHealthCheck?: boolean
}

export interface TaskIds {
  readonly taskId: string
  readonly frameworkId: string
  readonly agentId: string
}

/** A status update from an executor. */
export interface StatusUpdate {
  readonly state: TaskState
  /** The result of the health check, if the task has one. */
  readonly isHealthy?: boolean
}

/** A Task message. **Source:** Apache Mesos `include/mesos/v1/mesos.proto` (Task) */
export interface TaskMessage {
  readonly task_id: { readonly value: string }
  readonly framework_id: { readonly value: string }
  readonly agent_id: { readonly value: string }
  readonly state: TaskState
  readonly statuses: readonly StatusMessage[]
}

interface StatusMessage {
  readonly state: TaskState
  readonly agent_id: { readonly value: string }
}

/** Builds the TaskInfo that a framework submits. The agent's responses repeat all of its fields. */
export function taskInfo(task: SimulatedTask): object {
  const { name, pod, ports = [], labels = {}, hasHealthCheck } = task
  const discoveryPorts = ports.map((port) => discoveryPort(task, port))
  return {
    name,
    resources: [
      { name: 'cpus', type: 'SCALAR', scalar: { value: 0.1 } },
      { name: 'mem', type: 'SCALAR', scalar: { value: 64 } },
    ],
    labels: labelsMessage(labels),
    discovery: { visibility: 'FRAMEWORK', name, ports: { ports: discoveryPorts } },
    // A task group uses the networks of its executor's container.
    container: task.isDocker
      ? {
          type: 'DOCKER',
          docker: { image: name, network: 'BRIDGE', port_mappings: portMappings(ports) },
        }
      : { type: 'MESOS', network_infos: pod === undefined ? networks(task) : undefined },
    health_check:
      hasHealthCheck === true ? { type: 'COMMAND', command: { value: 'true' } } : undefined,
  }
}

/** Builds the message for a task that has been launched but has no status update yet. */
export function launchedTask(task: SimulatedTask, ids: TaskIds): TaskMessage {
  return {
    ...taskInfo(task),
    task_id: { value: ids.taskId },
    framework_id: { value: ids.frameworkId },
    ...(task.pod !== undefined && { executor_id: { value: task.pod } }),
    agent_id: { value: ids.agentId },
    state: 'TASK_STAGING',
    statuses: [],
  }
}

/**
 * Applies a status update. Of consecutive updates with the same state, the agent keeps the newest.
 *
 * **Source:** Apache Mesos `src/slave/slave.cpp` (Executor::updateTaskState)
 */
export function applyStatusUpdate(
  message: TaskMessage,
  { state, isHealthy }: StatusUpdate,
  { task, agentIp }: { readonly task: SimulatedTask; readonly agentIp: string },
): TaskMessage {
  const { statuses, task_id, agent_id } = message
  const isRepeat = statuses.at(-1)?.state === state
  const { network: kind = 'host', addresses = kind === 'host' ? [agentIp] : [] } = task
  const ip_addresses = addresses.map((ip_address) => {
    if (!ip_address.includes(':')) return { protocol: 'IPv4', ip_address }
    // The CNI isolator strips the prefix length only from IPv4 addresses.
    const suffix = task.isDocker || kind === 'host' ? '' : '/80'
    return { protocol: 'IPv6', ip_address: ip_address + suffix }
  })
  const [network] = networks(task)
  const status = {
    task_id,
    state,
    agent_id,
    source: 'SOURCE_EXECUTOR',
    healthy: isHealthy,
    container_status: {
      ...(task.containerId && { container_id: { value: task.containerId } }),
      network_infos: [{ ...network, ip_addresses }],
    },
  }
  return { ...message, state, statuses: [...(isRepeat ? statuses.slice(0, -1) : statuses), status] }
}

/** Builds the requested NetworkInfo messages. Host networking has none. */
export function networks(task: SimulatedTask): readonly object[] {
  const { network = 'host', ports = [] } = task
  if (network === 'host') return []
  return [{ name: networkNameOf(task), port_mappings: portMappings(ports) }]
}

function portMappings(ports: readonly SimulatedPort[]): readonly object[] {
  return ports.flatMap(({ port, hostPort, protocol = 'tcp' }) =>
    hostPort === undefined ? [] : [{ host_port: hostPort, container_port: port, protocol }],
  )
}

/**
 * Builds a port as Marathon does: a mapped port has the host port's number and the scope `host`.
 */
function discoveryPort(task: SimulatedTask, port: SimulatedPort): object {
  const { network = 'host' } = task
  const { hostPort, protocol = 'tcp', vips = [], labels = {} } = port
  const isMapped = network !== 'host' && hostPort !== undefined
  const scope = isMapped
    ? { 'network-scope': 'host' }
    : { 'network-scope': 'container', 'network-name': networkNameOf(task) }
  return {
    number: isMapped ? hostPort : port.port,
    protocol,
    labels: labelsMessage({
      ...Object.fromEntries(vips.map((vip, index) => [`VIP_${index}`, vip])),
      ...(network !== 'host' && scope),
      ...labels,
    }),
  }
}

function labelsMessage(labels: Readonly<Record<string, string>>): object {
  return { labels: Object.entries(labels).map(([key, value]) => ({ key, value })) }
}

function networkNameOf({ network, networkName = 'dcos' }: SimulatedTask): string {
  return network === 'bridge' ? 'mesos-bridge' : networkName
}
