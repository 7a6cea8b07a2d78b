/**
 * The JSON of the cluster-wide API under `/v1/navstar/cluster`, which any node serves and which the
 * UI and CLI display. The comments here become the descriptions in `docs/reference/openapi.json`.
 *
 * Times are milliseconds since 1970 on the responding node's clock. An absent number means that the
 * value is unknown, not that it is zero.
 */

import type { Publication } from './ingress.ts'
import type { MemberState } from './node.ts'
import type { TaskHealth, TaskPhase } from './task.ts'

/** Client traffic to a service or backend over the last 10 to 20 seconds. */
export interface TrafficStats {
  /** TCP connection attempts or new UDP flows per second. */
  readonly attemptsPerSecond?: number | undefined
  /** Connection attempts per second that did not fail. */
  readonly connectionsPerSecond?: number | undefined
  readonly failuresPerSecond?: number | undefined
  readonly openConnections?: number | undefined
  /** The median time to establish a TCP connection. Only the `ebpf` dataplane measures it. */
  readonly p50Ms?: number | undefined
  readonly p99Ms?: number | undefined
}

/** A node whose traffic counters could not be included in a cluster-wide API response. */
export interface MissingNode {
  /** The node's address, e.g. `10.0.0.8`. */
  readonly host: string
  /** Explains why this node's traffic counters are absent from the cluster totals. */
  readonly reason: string
}

/**
 * The health of one load-balanced service: a VIP with its port and protocol, over IPv4 and IPv6.
 */
export interface ServiceRow {
  /** Identifies the service, e.g. `web.marathon:80` or `10.1.2.3:53/udp`. */
  readonly id: string
  /**
   * `degraded` means that some backends or connections fail, and `down` that no backend
   * accepts connections.
   */
  readonly health: 'healthy' | 'degraded' | 'down'
  /**
   * Describes why the service is unhealthy, e.g. `2 of 5 backends are inactive`. Absent for a
   * healthy service.
   */
  readonly reason?: string | undefined
  /** When the service became unhealthy. Absent if that was before this daemon started. */
  readonly sinceMs?: number | undefined
  readonly backends: {
    readonly active: number
    readonly draining: number
    readonly inactive: number
  }
  /** The tasks that last served a service that has no backend any more, at most five. */
  readonly lastTasks?: readonly string[] | undefined
  /** A lower bound on the connections and lookups that have failed since the last backend ended. */
  readonly refusedConnections?: number | undefined
}

/** A likely root cause of current failures. */
export interface RootCause {
  readonly kind: 'host' | 'zone' | 'clients' | 'deployment' | 'dns' | 'kernel' | 'clock' | 'node'
  /** The likely cause in one sentence. It does not mention when the problem began. */
  readonly title: string
  readonly sinceMs?: number | undefined
  /** The observations that support this cause, one sentence each. */
  readonly evidence: readonly string[]
  /** The recommended next step for the operator. */
  readonly hint: string
  /** The services that this root cause affects, at most 20. */
  readonly services: readonly string[]
  readonly hosts: readonly string[]
}

/** The state of the whole cluster. It is `unknown` while the responding node is still syncing. */
export interface ClusterVerdict {
  readonly state: 'ok' | 'unknown' | 'warning' | 'critical'
  /** The most important fact, e.g. `2 services are down`. */
  readonly headline: string
}

/** An entry in the cluster's timeline of changes. */
export interface ClusterEvent {
  readonly atMs: number
  /** Describes the event, e.g. `backend 10.0.0.8:31002 was added`. */
  readonly text: string
  readonly isWarning: boolean
  readonly service?: string | undefined
  readonly host?: string | undefined
  readonly backend?: string | undefined
  /** The name of a task that has ended. */
  readonly task?: string | undefined
}

/** The response of `/v1/navstar/cluster`. It is built without querying other nodes. */
export interface OverviewView {
  /** The cluster id. Absent on a standalone node. */
  readonly clusterId?: string | undefined
  /** The address of the responding node. */
  readonly host: string
  /** False until the responding node has finished its initial sync with the cluster. */
  readonly isComplete: boolean
  /** False while the responding node has seeds but has not joined their cluster. */
  readonly isJoined?: boolean
  readonly nodes: {
    readonly total: number
    readonly unreachable: number
    readonly withProblems: number
  }
  readonly services: { readonly total: number; readonly degraded: number; readonly down: number }
  readonly backends: ServiceRow['backends']
  /** The one rating of everything below. */
  readonly verdict: ClusterVerdict
  /** The likely causes of current failures, most likely first. Empty if the cluster is healthy. */
  readonly causes: readonly RootCause[]
  /** The 50 least healthy services. */
  readonly degraded: readonly ServiceRow[]
  /** The 50 most recent events, newest first. */
  readonly events: readonly ClusterEvent[]
}

/**
 * The response of `/v1/navstar/cluster/services?q=web&sort=health&offset=0&limit=100`. `q` matches
 * part of an id, or the address of a VIP, backend or host. `sort` is `health`, `name`, `attempts`,
 * `failures` or `p99`. Without `limit`, all services are returned.
 */
export interface ServicesView {
  /** The number of services that match the search parameter `q`. */
  readonly total: number
  readonly offset: number
  readonly services: readonly (ServiceRow & { readonly traffic: TrafficStats })[]
  /** The total traffic of all services. */
  readonly traffic: TrafficStats
  readonly missing: readonly MissingNode[]
}

/** A backend of a service. */
export interface BackendRow {
  /** The backend's address and port. */
  readonly address: string
  readonly host: string
  readonly zone?: string | undefined
  readonly task: string
  readonly state: 'active' | 'draining' | 'inactive'
  /** A short phrase that explains the state of the backend. */
  readonly reason: string
  readonly sinceMs?: number | undefined
  /** Whether an operator drained this backend itself or its whole host. Absent if neither. */
  readonly drained?: 'backend' | 'host' | undefined
  readonly traffic: TrafficStats
}

/**
 * The response of `/v1/navstar/cluster/services/show?name=web`. The `name` parameter is a service
 * id such as `web.marathon:80`, or a prefix that matches only one service id.
 */
export interface ServiceReport {
  readonly service: ServiceRow
  /** The service's fully qualified DNS name. Absent if its VIP was specified as an IP address. */
  readonly name?: string | undefined
  /** The virtual addresses and ports to which clients connect, e.g. `11.0.0.37:80`. */
  readonly addresses: readonly string[]
  /**
   * The service's load balancing options, e.g. `algorithm=maglev`, or an empty string if it has
   * none.
   */
  readonly options: string
  /** One row per entry host, if the service asks to be published. */
  readonly published: readonly Publication[]
  readonly traffic: TrafficStats
  readonly backends: readonly BackendRow[]
  /** The hosts that send traffic to the service. */
  readonly clients: readonly {
    readonly host: string
    readonly zone?: string | undefined
    readonly traffic: TrafficStats
  }[]
  /** The 200 most important callers: failing ones first, then the busiest. */
  readonly callers: readonly CallerRow[]
  /** The services that this service's backends call, in the same order. */
  readonly dependencies: readonly DependencyRow[]
  readonly causes: readonly RootCause[]
  /** Describes each host on which Docker answers the service's short name, so that clients bypass the VIP. */
  readonly bypasses: readonly string[]
  /** The service's recent events, newest first. */
  readonly events: readonly ClusterEvent[]
  readonly missing: readonly MissingNode[]
}

/**
 * The connections of one or more callers to a service. Rates cover the last 10 s interval. A caller
 * stays listed for an hour after its last new connection, so that connection pools appear too.
 */
export interface CallTraffic {
  /** TCP connection attempts or new UDP flows per second. */
  readonly attemptsPerSecond: number
  /** Attempts per second that were refused or timed out. Absent if the dataplane does not count them. */
  readonly failuresPerSecond?: number | undefined
  /** All attempts since the caller was first listed. */
  readonly attempts: number
  /** True if attempts fail, or if they are made while the service is down. */
  readonly isFailing: boolean
}

/** A client of a service. */
export interface CallerRow extends CallTraffic {
  /**
   * A `container` runs on the host but is no task. An `address` belongs to neither, such as that of
   * a virtual machine. `host` stands for the host's own processes and all unidentified clients.
   */
  readonly kind: 'task' | 'container' | 'address' | 'host'
  /** The name of the task with its framework, e.g. `web.marathon`, that of the container, or an address. */
  readonly name: string
  /** The task's id, if the caller is a task. */
  readonly task?: string | undefined
  readonly host: string
}

/** A service that the backends of another service call. */
export interface DependencyRow extends CallTraffic {
  readonly service: string
  /** Absent if the service no longer exists. */
  readonly health?: ServiceRow['health'] | undefined
}

/** A service or a group of callers in the service map. */
export interface ServiceMapNode {
  /** The kind and the name, e.g. `service web.marathon:80`. */
  readonly id: string
  /** A task that is a backend appears as its service. Other callers are grouped by name. */
  readonly kind: 'service' | CallerRow['kind']
  readonly name: string
  readonly health?: ServiceRow['health'] | undefined
}

/** The calls from one node of the service map to a service. Both ends are node ids. */
export interface ServiceMapEdge extends CallTraffic {
  readonly from: string
  readonly to: string
}

/**
 * The response of `/v1/navstar/cluster/map?name=web&limit=50`. With `name`, only the callers and
 * dependencies of that service are returned. Each node contributes at most 250 edges.
 */
export interface ServiceMapView {
  /** The number of edges before `limit` was applied. */
  readonly total: number
  /** The number of those edges that are failing. */
  readonly failing: number
  readonly nodes: readonly ServiceMapNode[]
  /** Failing edges first, then the busiest. */
  readonly edges: readonly ServiceMapEdge[]
  readonly missing: readonly MissingNode[]
}

/**
 * The response of `/v1/navstar/cluster/history?name=web`: the traffic of one service, or of all
 * services if no name is given. It covers the last hour in 360 intervals, oldest first. An interval
 * without data is `null`.
 */
export interface HistoryView {
  /** The end time of the most recent interval. */
  readonly endMs: number
  readonly stepMs: number
  readonly attemptsPerSecond: readonly (number | null)[]
  readonly failuresPerSecond: readonly (number | null)[]
  /**
   * The median TCP connect time in each interval. It is an estimate, computed from the median and
   * 99th percentile that each client host reports.
   */
  readonly p50Ms: readonly (number | null)[]
  readonly p99Ms: readonly (number | null)[]
  readonly missing: readonly MissingNode[]
}

/** A problem that a node reports about itself. */
export interface NodeProblem {
  /** One of the codes in `docs/reference/problems.md`. */
  readonly code: string
  /** The affected component, as `navstar check` names it. */
  readonly part: string
  readonly message: string
  readonly sinceMs: number
}

/** A node of the cluster. Fields that the node has not published are absent. */
export interface NodeRow {
  readonly id: string
  /**
   * The node's IP address. To query this node through another node's API, pass the address as
   * `?node=` to `/v1/navstar/status`, `/plan`, `/vips` or `/dns/query`.
   */
  readonly host: string
  readonly hostname?: string | undefined
  readonly zone?: string | undefined
  readonly version?: string | undefined
  readonly dataplane?: string | undefined
  readonly isSelf: boolean
  readonly state: MemberState
  /** When the node became unreachable. */
  readonly sinceMs?: number | undefined
  readonly isDrained: boolean
  readonly backends: number
  /** The problems that the node last published. */
  readonly problems: readonly NodeProblem[]
}

/**
 * The response of `/v1/navstar/cluster/nodes`, unhealthy nodes first. It is built without querying
 * other nodes.
 */
export interface NodesView {
  readonly nodes: readonly NodeRow[]
}

/** The body of `POST /v1/navstar/cluster/drains`. The response is a {@link DrainsView}. */
export interface DrainRequest {
  /** The backend (`10.0.0.8:31002`) or host (IP address or hostname) to drain. */
  readonly target: string
  /** True drains the backend or host, and false undoes an earlier drain. */
  readonly isDrained: boolean
  /**
   * Allows a drain that leaves a service without backends, which otherwise fails with
   * `DRAIN_REFUSED`.
   */
  readonly isForced?: boolean
}

/** The response of `/v1/navstar/cluster/drains`. */
export interface DrainsView {
  readonly drains: readonly {
    /** The drained host's address, or the drained backend's address and port. */
    readonly target: string
    readonly kind: 'backend' | 'host'
    readonly sinceMs: number
    /**
     * The node that signed the order, e.g. `10.0.0.2 (3f9a01c2)`, followed by `relaying a request from`
     * and another node if it acted for that one.
     */
    readonly origin?: string | undefined
    /**
     * The number of load-balanced connections that are still open to the drained backend or host,
     * summed over the nodes that responded.
     */
    readonly openConnections?: number | undefined
    /**
     * The target's backends that a services file still publishes as active. If there are any, the
     * drain is incomplete, and `openConnections` is absent.
     */
    readonly stillActive?: readonly { readonly backend: string; readonly listedBy: string }[]
    /** Describes the clients that bypass the target's VIPs. They are neither drained nor counted. */
    readonly bypasses?: readonly string[]
  }[]
  readonly missing: readonly MissingNode[]
}

/** A task, or a container that has an overlay address but belongs to no task. */
export interface TaskRow {
  /** `mesos`, `nomad` or `docker`. Absent for a container that no source reports. */
  readonly source?: string | undefined
  readonly id: string
  readonly name: string
  /** E.g. `marathon`, `docker` or `nomad`. It is `cni` for a container that belongs to no task. */
  readonly framework: string
  /** The names of a container within its Compose project. */
  readonly aliases?: readonly string[] | undefined
  /** The address of the node that runs the task. */
  readonly host: string
  readonly phase: TaskPhase
  readonly health: TaskHealth
  readonly addresses: readonly string[]
  /** The names of the overlay networks in which the task has an address. */
  readonly networks: readonly string[]
  /** The ids of the services of which the task is a backend. */
  readonly services: readonly string[]
}

/**
 * The response of `/v1/navstar/cluster/tasks?q=web&network=blue&host=10.0.0.8&limit=100`, sorted by
 * name. `q` matches part of an id, a name or an address. The default limit is 1,000.
 */
export interface TaskList {
  /** The number of matching tasks on the nodes that responded. */
  readonly total: number
  readonly tasks: readonly TaskRow[]
  readonly missing: readonly MissingNode[]
}

/** The remedy for the `bypasses` of a service or a drain. */
export const BYPASS_HINT =
  'Give those clients the full name of the service, or run `navstar compose init` for their project.'
