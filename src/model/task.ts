/**
 * The tasks of all sources. A source reports a {@link ReportedTask}, whose labels are still text.
 * Discovery parses them once, and the other components see only the resulting {@link Task}.
 */
import type { Brand } from './brand.ts'
import type { Ip } from './ip.ts'
import type { Port, Protocol } from './port.ts'
import type { Vip, VipOptions } from './vip.ts'

export const SOURCE_NAMES = ['mesos', 'nomad', 'docker', 'services'] as const

/** `services` is the services file. */
export type TaskSourceName = (typeof SOURCE_NAMES)[number]

/**
 * Identifies a task in the cluster: `<source>/<task id>`, for Mesos `<framework id>/<task id>`, and for a
 * container `docker/<name>.<id>`.
 */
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
export interface ReportedPort {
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
  /** Set if no label names the port. An image often exposes ports that its program does not use. */
  readonly isOptional?: true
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

/** The reason why a label or an option is unusable. */
export interface LabelFault {
  readonly code: 'LABEL_INVALID' | 'VIP_OPTION_INVALID'
  readonly attempt: string
  readonly cause: string
  readonly hint?: string
}

/** A VIP and the port that clients use on it. */
export interface VipLabel {
  readonly vip: Vip
  readonly port: Port
}

/** A parsed VIP label. A label that serves several namespaces has one binding for each. */
export interface VipBinding {
  /** The label's value, e.g. `/web:80`. */
  readonly label: string
  readonly namespace: string
  /** Absent if the label is invalid. */
  readonly target?: VipLabel
  readonly options?: VipOptions
  readonly faults?: readonly LabelFault[]
}

export interface TaskPort extends Omit<ReportedPort, 'vips' | 'vipOptions'> {
  readonly vips: readonly VipBinding[]
}

/**
 * A Mesos task, a Docker container or a statically configured service, with the fields that load
 * balancing and DNS need.
 */
export interface Task {
  readonly key: TaskKey
  readonly id: string
  readonly source: TaskSourceName
  /**
   * The scope of the task's names, as in `web.marathon`: a Mesos framework, a Compose project,
   * `docker`, or a namespace of Nomad or of the services file.
   */
  readonly namespace: string
  /** Absent for an entry of the services file, and while the runtime has not named it. */
  readonly sandbox?: {
    /** The Mesos container, Nomad allocation or Docker container. The task's cgroup contains this id. */
    readonly id: string
    /** The Nomad allocation to which a Docker container belongs. */
    readonly parentId?: string
  }
  readonly mesos?: {
    /** The host name or address of the framework's scheduler, if the framework reports one. */
    readonly schedulerHost?: string
    /** E.g. `0c8a…-S12`. */
    readonly agentId?: string
  }
  /**
   * The task's name for service discovery: the name in Mesos' `DiscoveryInfo`, or else the task's
   * own.
   */
  readonly name: string
  /** Set on a container of a Compose project. */
  readonly compose?: ComposeNames
  /** The names of its VIPs that Docker's resolver answers with the container's own address, e.g. `web`. */
  readonly shadowedVips?: readonly string[]
  readonly phase: TaskPhase
  readonly health: TaskHealth
  readonly hasHealthCheck?: true
  readonly runtime: ContainerRuntime
  readonly nodeIp: Ip
  /**
   * The task's IP addresses, if any are known. With host networking, this is the host's address.
   */
  readonly addresses: readonly Ip[]
  /**
   * Its addresses on the network that has its default route. Absent if that is its only network, and
   * empty if it has no such route, or replies from its other addresses cannot return that way.
   */
  readonly primaryAddresses?: readonly Ip[]
  readonly ports: readonly TaskPort[]
  /** Its labels for Traefik and Prometheus, which can hold secrets. Absent if it has none. */
  readonly labels?: TaskLabels
  /** The keys of the labels that have no effect, because they come from its image. */
  readonly ignoredLabels?: readonly string[]
  /** A description of each list of the task that was cut to its limit. Absent if none was. */
  readonly exceededLimits?: readonly string[]
}

export type TaskLabels = Readonly<Record<string, string>>

/** The prefixes of the labels that the sources read for the catalog. */
export const CATALOG_PREFIXES: readonly string[] = ['traefik.', 'prometheus.']

/** Returns the labels that have one of the prefixes, in a form to spread into a task. */
export function selectLabels(
  pairs: readonly (readonly [key: unknown, value: unknown])[],
  prefixes: readonly string[] = CATALOG_PREFIXES,
): Pick<Task, 'labels'> {
  const selected = pairs.filter(
    ([key, value]) =>
      typeof key === 'string' &&
      typeof value === 'string' &&
      prefixes.some((prefix) => key.startsWith(prefix)),
  )
  return selected.length > 0 ? { labels: Object.fromEntries(selected) } : {}
}

/** The names of a container within its Compose project. */
export interface ComposeNames {
  /** Its service, aliases, host name and container name, in lower case and otherwise verbatim. */
  readonly names: readonly string[]
  /** True on a network of `navstar compose init`. Only its `shared` names are then cluster-wide. */
  readonly isIsolated: boolean
  /** Its names and addresses on an `external` overlay network, where other projects may call it. */
  readonly shared?: { readonly names: readonly string[]; readonly addresses: readonly Ip[] }
}

/** The namespaces that navstar and the usual frameworks use. A Compose project must not join their VIPs. */
export const RESERVED_NAMESPACES: readonly string[] = [
  ...['docker', 'services', 'nomad', 'marathon', 'metronome'],
  ...['search', 'slave', 'leader', 'master'],
]

export interface ReportedTask extends Omit<Task, 'nodeIp' | 'ports'> {
  /** Only Mesos reports the address of its host. */
  readonly nodeIp?: Ip
  readonly ports: readonly ReportedPort[]
}

/** A backend in the services file whose host name does not resolve. */
export interface UnresolvedBackend {
  /** The name of its VIP without the zone, e.g. `db.services`. */
  readonly vip: string
  readonly hostName: string
  readonly reason: string
  /** True if the addresses of an earlier lookup are still in use. */
  readonly hasAddresses: boolean
}

/** @param scope the source's name, or the id of a Mesos framework */
export function taskKeyOf(scope: string, taskId: string): TaskKey {
  return `${scope}/${taskId}` as TaskKey
}

export function sourceOfTaskKey(key: string): TaskSourceName {
  return SOURCE_NAMES.find((name) => key.startsWith(`${name}/`)) ?? 'mesos'
}

/** Splits off a task's id, and the name by which its users know it. Only a container's differ. */
export function parseTaskKey(key: string): { readonly id: string; readonly name: string } {
  const rest = key.slice(key.indexOf('/') + 1)
  const [, name = rest, id = rest] = /^docker\/(.+)\.([\da-f]{12})$/.exec(key) ?? []
  return { id, name }
}

/** The end of a container whose exit code was not 0. */
export interface TaskExit {
  readonly key: string
  readonly code: number
  readonly atMs: number
}
