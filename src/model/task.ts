/**
 * Tasks as service discovery reports them. Mesos tasks, Docker containers and entries of the
 * services file all take this form, from which the load balancer and DNS derive backends and names.
 */
import type { Brand } from './brand.ts'
import type { Ip } from './ip.ts'
import type { Port, Protocol } from './port.ts'

/** Identifies a task in the cluster: `<framework id>/<task id>`. */
export type TaskKey = Brand<string, 'TaskKey'>

/** The containerizer that runs the task. It determines how port mappings are implemented. */
export type ContainerRuntime = 'mesos' | 'docker' | 'unknown'

/**
 * Whether a task is running, is being killed, or is in any other of Mesos' task states. A task in
 * the phase `other` is never used as a backend.
 */
export type TaskPhase = 'running' | 'killing' | 'other'

/**
 * A task is `healthy` if it has no health check or the latest check passed, `unhealthy` if the
 * latest check failed, and `unchecked` if its check has no result yet.
 */
export type TaskHealth = 'healthy' | 'unhealthy' | 'unchecked'

/** A task label that sets a load balancing option for a VIP, e.g. `VIP_0_ALGORITHM: maglev`. */
export interface VipOptionLabel {
  /**
   * The VIP to which the option applies, exactly as the task's label specifies it, e.g. `/web:80`.
   */
  readonly vip: string
  /** The option's name, e.g. `ALGORITHM`. */
  readonly option: string
  readonly value: string
}

/**
 * A network port of a task. For a Mesos task, it combines the task's port mappings, port resources
 * and `DiscoveryInfo`.
 */
export interface TaskPort {
  readonly protocol: Protocol
  /** The port on which the process listens inside its network namespace. */
  readonly port?: Port
  /** The host port that is forwarded to the task's port, if there is a port mapping. */
  readonly hostPort?: Port
  /** The host address on which `hostPort` is published, if it is not the Mesos agent's address. */
  readonly hostIp?: Ip
  /**
   * The addresses at which clients on the task's own host reach `port`. Without a `hostPort`, the
   * port serves only that host. With one, the default is the task's addresses.
   */
  readonly localAddresses?: readonly Ip[]
  /** The port at `localAddresses`. The default is `port`. */
  readonly localPort?: Port
  /** The reason why the port cannot be a backend, e.g. `port 80 is not published`. */
  readonly whyUnreachable?: string
  readonly name?: string
  /**
   * The VIPs that this port serves, as written in its labels, e.g. `/web:80`. The list is sorted
   * and has no duplicates.
   */
  readonly vips: readonly string[]
  /**
   * The labels that set options for this port's VIPs, sorted and without duplicates. Absent if
   * there are none.
   */
  readonly vipOptions?: readonly VipOptionLabel[]
}

/**
 * A Mesos task, a Docker container or a statically configured service, with the fields that load
 * balancing and DNS need.
 */
export interface Task {
  readonly key: TaskKey
  readonly id: string
  readonly frameworkId: string
  /**
   * The Mesos framework's name, e.g. `marathon`. It is part of a VIP's DNS name: `web.marathon`.
   */
  readonly frameworkName: string
  /** The address of the framework's scheduler, if the framework reports one. */
  readonly schedulerIp?: Ip
  /** Mesos' id of the agent, e.g. `0c8a…-S12`. */
  readonly agentId?: string
  /**
   * The task's name for service discovery: the name in Mesos' `DiscoveryInfo`, or else the task's
   * own.
   */
  readonly name: string
  /**
   * The suffix that makes the task's DNS label unique. It is set only on a task that was rebuilt
   * from gossip records; otherwise the suffix is derived from `id` and `agentId`.
   */
  readonly dnsSuffix?: string
  /** Set on a task that gets no DNS records, such as one that was rebuilt from a backend alone. */
  readonly isNameless?: true
  readonly phase: TaskPhase
  readonly health: TaskHealth
  readonly runtime: ContainerRuntime
  readonly agentIp: Ip
  /**
   * The task's IP addresses, if any are known. With host networking, this is the host's address.
   */
  readonly addresses: readonly Ip[]
  readonly ports: readonly TaskPort[]
  /** The id of the task's outermost Mesos container, which names its cgroup. */
  readonly mesosContainerId?: string
  /** The Nomad allocation to which the task or the Docker container belongs. */
  readonly nomadAllocationId?: string
  /** A description of each list of the task that was cut to its limit. Absent if none was. */
  readonly exceededLimits?: readonly string[]
}

/**
 * A Docker container or statically configured service, before this node's IP address is added to
 * it.
 */
export type TaskWithoutAgentIp = Omit<Task, 'agentIp'>

/** A backend in the services file whose host name does not resolve. */
export interface UnresolvedBackend {
  /** The name of its VIP without the zone, e.g. `db.services`. */
  readonly vip: string
  readonly hostName: string
  readonly reason: string
  /** True if the addresses of an earlier lookup are still in use. */
  readonly hasAddresses: boolean
}

/** The framework id of all tasks from Nomad, and the framework name of its default namespace. */
export const NOMAD_FRAMEWORK = 'nomad'

export function taskKeyOf(frameworkId: string, taskId: string): TaskKey {
  return `${frameworkId}/${taskId}` as TaskKey
}
