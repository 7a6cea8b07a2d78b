/**
 * Every API operation as a type, from which `document.ts` generates `docs/reference/openapi.json`.
 */

import type { ApiAccess } from '../../src/api/client.ts'
import type { DataplaneView } from '../../src/api/routes/dataplane.ts'
import type {
  DcosHost,
  DcosRecord,
  DcosSrvResult,
  DcosVip,
} from '../../src/api/routes/dcos-compat.ts'
import type { DnsRecordsView } from '../../src/api/routes/dns.ts'
import type { ExplainTaskResponse } from '../../src/api/routes/explain-task.ts'
import type { HealthView } from '../../src/api/routes/health.ts'
import type {
  NetworkDetails,
  NetworksView,
  NetworkView,
  ProjectView,
} from '../../src/api/routes/networks.ts'
import type {
  ForgetResult,
  KeysView,
  MembersView,
  RotationResult,
} from '../../src/api/routes/nodes.ts'
import type { KernelPlan } from '../../src/api/routes/plan.ts'
import type { ReadinessView } from '../../src/api/routes/ready.ts'
import type { StatusView } from '../../src/api/routes/status-view.ts'
import type { StoreView } from '../../src/api/routes/store.ts'
import type { VipDetailsView, VipsView } from '../../src/api/routes/vips.ts'
import type { CniFilesView } from '../../src/cni/cni.ts'
import type { DockerNetworksView } from '../../src/discovery/discovery.ts'
import type { NameExplanation } from '../../src/dns/dns.ts'
import type * as cluster from '../../src/model/cluster-view.ts'
import type { ConnectReport, ConnectRequest } from '../../src/model/connect-view.ts'
import type { IngressView } from '../../src/model/ingress.ts'
import type { MigrationCheck, MigrationView } from '../../src/model/migration.ts'
import type { NetworkJson } from '../../src/overlay/config.ts'
import type { MoveResult, ProjectRequest } from '../../src/overlay/overlay.ts'

interface OfNode {
  /** The address of another node to which the request is forwarded. */
  node?: string
}

interface Named {
  name: string
}

interface TaskFilter {
  q?: string
  network?: string
  limit?: number
}

type NetworkFields = {
  [Field in Exclude<keyof NetworkJson, 'name'>]?: NetworkJson[Field] | null
}

/**
 * Keyed like `Resources`. Each operation has either a JSON `answer` or another `media` type, and
 * optionally a `query` and a `body`.
 */
export interface Operations {
  /** The unhealthy services and the likely causes. */
  '/v1/navstar/cluster': { answer: cluster.OverviewView }
  /** All services with their traffic. */
  '/v1/navstar/cluster/services': {
    query: {
      q?: string
      sort?: 'health' | 'name' | 'attempts' | 'failures' | 'p99'
      offset?: number
      limit?: number
    }
    answer: cluster.ServicesView
  }
  /** A service by backend and by client host. */
  '/v1/navstar/cluster/services/show': { query: Named; answer: cluster.ServiceReport }
  /** Who calls whom, in the whole cluster or around one service. */
  '/v1/navstar/cluster/map': {
    query: Partial<Named> & { limit?: number }
    answer: cluster.ServiceMapView
  }
  /** The last hour of traffic for one service or for all services. */
  '/v1/navstar/cluster/history': { query: Partial<Named>; answer: cluster.HistoryView }
  /** All nodes with their problems. */
  '/v1/navstar/cluster/nodes': { answer: cluster.NodesView }
  /** The entry hosts, the floating addresses and the published services. */
  '/v1/navstar/cluster/ingress': { answer: IngressView }
  /** The tasks and containers of all nodes, or of one. */
  '/v1/navstar/cluster/tasks': {
    query: TaskFilter & { host?: string }
    answer: cluster.TaskList
  }
  /** The drained backends and hosts. */
  '/v1/navstar/cluster/drains': { answer: cluster.DrainsView }
  /** Drains or undrains a backend or a host. */
  'POST /v1/navstar/cluster/drains': { body: cluster.DrainRequest; answer: cluster.DrainsView }

  /** Tests a connection to a service from this host. */
  '/v1/navstar/connect': { query: Pick<ConnectRequest, 'target'>; answer: ConnectReport }
  /** Tests a connection to any destination, from any task, container or node. */
  'POST /v1/navstar/connect': { body: ConnectRequest; answer: ConnectReport }

  /** The status of a node. */
  '/v1/navstar/status': { query: OfNode; answer: StatusView }
  /** The health of each component of this node. The HTTP status is always 200. */
  '/v1/navstar/health': { answer: HealthView }
  /** The tasks and containers of a node. */
  '/v1/navstar/tasks': { query: TaskFilter & OfNode; answer: cluster.TaskList }
  /** The readiness of each component. */
  '/v1/navstar/ready': { answer: ReadinessView }
  /** The changes that a node has yet to program. */
  '/v1/navstar/plan': { query: OfNode; answer: KernelPlan }
  /** The desired VIPs of a node, and whether each is served. */
  '/v1/navstar/vips': { query: OfNode; answer: VipsView }
  /** A VIP with the counters of this node. */
  '/v1/navstar/vips/show': { query: Named; answer: VipDetailsView }
  /** The active dataplane and the available alternatives. */
  '/v1/navstar/dataplane': { answer: DataplaneView }
  /** Resolves a name and explains the answer. */
  '/v1/navstar/dns/query': { query: OfNode & Named & { type?: string }; answer: NameExplanation }
  /** The records of navstar's own zones. */
  '/v1/navstar/dns/records': { query: { q?: string }; answer: DnsRecordsView }
  /** Removes a name and its subdomains from the cache. */
  'POST /v1/navstar/dns/flush': { body: Named; answer: { flushed: number } }
  /** The cluster's members according to gossip. */
  '/v1/navstar/nodes': { answer: MembersView }
  /** Ends the wait after a loss of state files. `pruned` lists what the node had waited for. */
  'POST /v1/navstar/prune': { answer: { pruned: readonly string[] } }
  /** Forgets a node that has been permanently removed. */
  'POST /v1/navstar/nodes/forget': { body: { node: string }; answer: ForgetResult }
  /** The id of the cluster key, the members of the last rotation, and the revoked nodes. */
  '/v1/navstar/keys': { answer: KeysView }
  /** Replaces the cluster key, revokes the removed nodes, and gives the new key only to the members. */
  'POST /v1/navstar/keys/rotate': { body: Omit<KeysView, 'keyId'>; answer: RotationResult }
  /** Removes this node from the cluster. */
  'POST /v1/navstar/leave': { body: object; answer: { left: string } }
  /** Lets a node with a new address start although no peer answers its clone check. */
  'POST /v1/navstar/confirm-identity': { body: object; answer: { self: string } }
  /** The overlay networks. */
  '/v1/navstar/networks': { answer: NetworksView }
  /** A network with the subnets of each node. */
  '/v1/navstar/networks/show': { query: Named; answer: NetworkDetails }
  /** Adds a network. */
  'POST /v1/navstar/networks/add': { body: NetworkJson; answer: NetworkView }
  /** Changes fields of a network; null resets one. */
  'POST /v1/navstar/networks/set': { body: Named & { fields: NetworkFields }; answer: NetworkView }
  /** Sets or removes the networks of a Compose project, as `navstar compose` does. */
  'POST /v1/navstar/networks/project': { body: ProjectRequest; answer: ProjectView }
  /** Removes a network. */
  'POST /v1/navstar/networks/remove': {
    body: Named & { isForced?: boolean }
    answer: { removed: string }
  }
  /** The state of this host's Docker networks, with the changes that are due. */
  '/v1/navstar/docker/networks': { answer: DockerNetworksView }
  /** Makes the daemon maintain the Docker networks, and applies the changes that are due. */
  'POST /v1/navstar/docker/networks': { body: object; answer: DockerNetworksView }
  /** The state of the CNI configurations that navstar maintains for Mesos and Nomad on this host. */
  '/v1/navstar/cni': { answer: CniFilesView }
  /** The phases of this node and its peers in the migration from dcos-net. */
  '/v1/navstar/migration': { answer: MigrationView }
  /** The differences between navstar and the dcos-net of this host. */
  '/v1/navstar/migration/check': { answer: MigrationCheck }
  /** The allocation store that this node uses. */
  '/v1/navstar/store': { answer: StoreView }
  /** Moves the allocation store to a node or to ZooKeeper, or rebuilds it there if it is lost. */
  'POST /v1/navstar/store/move': { body: { target: string }; answer: MoveResult }
  /** Explains why a task is or is not a backend. */
  '/v1/navstar/mesos/tasks': { query: { task: string }; answer: ExplainTaskResponse }
  /**
   * Streams the responses of up to 8 paths on each change, as `{path, value}` or `{path, error}`.
   */
  '/v1/navstar/events': { query: { path: string[] }; media: 'text/event-stream' }
  /** The path of the Unix socket. */
  '/v1/navstar/access': { answer: ApiAccess }

  /** As dcos-net: the VIPs of the cluster. */
  '/v1/vips': { answer: DcosVip[] }
  /** As dcos-net: the nodes of the cluster. */
  '/v1/nodes': {
    answer: { private_ip: string; public_ips: string[]; hostname: string; updated: string }[]
  }
  /** As dcos-net: the A, AAAA and SRV records of all zones. */
  '/v1/records': { answer: DcosRecord[] }
  /** As dcos-net: the IPv4 addresses of a name. */
  '/v1/hosts/{name}': { query: Named; answer: DcosHost[] }
  /** As dcos-net: the SRV records of a name. */
  '/v1/services/{name}': { query: Named; answer: DcosSrvResult[] }
  /** As dcos-net: the version. */
  '/v1/version': { answer: { Service: 'dcos-dns'; Version: string } }
  /** The options in use, without secrets. */
  '/v1/config': { answer: Record<string, string> }
  /** As dcos-net: its default registry of metrics. */
  '/v1/metrics': { media: 'text/plain' }
  /** As dcos-net: one of its registries of metrics. */
  '/v1/metrics/{name}': { query: Named; media: 'text/plain' }
  /** As the overlay module of a Mesos agent; only with overlay networks. */
  '/overlay-agent/overlay': { answer: object }
  /** As the overlay module of a Mesos master; only with overlay networks. */
  '/overlay-master/state': { answer: { agents: object[]; network: object } }

  /** The operations that this node serves. */
  '/v1': { answer: string[] }
  /** This document. */
  '/v1/openapi.json': { answer: object }
  /** Whether the daemon runs. */
  '/healthz': { answer: { isAlive: true } }
  /** Whether all components are ready; otherwise 503. */
  '/readyz': { answer: { isReady: true } }
  /** The metrics, for Prometheus. */
  '/metrics': { media: 'text/plain' }
  /** The UI. */
  '/': { media: 'text/html' }
  /** A file of the UI. */
  '/assets/{name}': { query: Named; media: '*/*' }
}
