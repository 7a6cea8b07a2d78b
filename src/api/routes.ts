/**
 * Assembles the HTTP API's route table from the files in `routes/`. Most routes describe this node.
 * Cluster-wide routes get their data from the cluster monitor, which tracks the health of all
 * nodes.
 *
 * The daemon must set these up in order, because each step needs the previous one:
 * 1. Create the handler for API requests from peers (`createPeerApiRequestHandler`).
 * 2. Start the cluster monitor.
 * 3. Create the routes (`createApiRoutes`).
 */
import type { ClusterMonitor } from '../monitor/monitor.ts'
import type { DaemonComponents } from './components.ts'
import type { ApiRoutes } from './route.ts'
import {
  createClusterRoutes,
  createRequestForwardingApiRoutes,
  serveApiRequestFromPeer,
} from './routes/cluster.ts'
import { createConnectRoutes } from './routes/connect.ts'
import { createDataplaneRoutes } from './routes/dataplane.ts'
import { createDcosNetRoutes, createDcosOverlayRoutes } from './routes/dcos-compat.ts'
import { createDnsRoutes, listOwnRecords } from './routes/dns.ts'
import { createExplainPacketRoutes } from './routes/explain-packet.ts'
import { createExplainTaskRoutes } from './routes/explain-task.ts'
import { evaluateNodeHealth } from './routes/health.ts'
import { createMigrationRoutes } from './routes/migration.ts'
import { createOverlayNetworkRoutes } from './routes/networks.ts'
import { createMembershipRoutes } from './routes/nodes.ts'
import { computeUnappliedKernelChanges } from './routes/plan.ts'
import { createReadinessRoutes } from './routes/ready.ts'
import { describeNodeStatus } from './routes/status.ts'
import { createStoreRoutes } from './routes/store.ts'
import { createClusterTaskRoutes, createLocalTaskRoutes } from './routes/tasks.ts'
import { createVipRoutes } from './routes/vips.ts'

/** Builds the HTTP API's route table from the daemon's running components. */
export function createApiRoutes(components: DaemonComponents, monitor: ClusterMonitor): ApiRoutes {
  const { config, gossip, overlay, health } = components
  const localRoutes = createLocalRoutes(components)
  return {
    ...localRoutes,
    ...createRequestForwardingApiRoutes(monitor, localRoutes),
    ...createClusterRoutes(monitor, config.dns.zone, config.dns.domain),
    ...createClusterTaskRoutes(components, monitor),
    ...createMigrationRoutes(components),
    ...createConnectRoutes(components, monitor),
    ...createStoreRoutes({ overlay, gossip, health, findNode: (name) => monitor.findNode(name) }),
    '/v1/navstar/health': async () => evaluateNodeHealth(await describeNodeStatus(components)),
  }
}

/** Returns the handler for API requests that peers relay to this node. */
export function createPeerApiRequestHandler(
  components: DaemonComponents,
): (path: string, query: string) => unknown {
  const localRoutes = createLocalRoutes(components)
  return (path, query) => serveApiRequestFromPeer(localRoutes, path, query)
}

function createLocalRoutes(components: DaemonComponents): ApiRoutes {
  const { clock, config, settings, discovery, gossip, l4lb, dns, zones } = components
  const { addressPolicy, overlay, topology, health } = components
  const { tasks, mesos, sources, nodeIp } = discovery
  return {
    '/v1/navstar/status': () => describeNodeStatus(components),
    '/v1/navstar/plan': () =>
      computeUnappliedKernelChanges({ config, discovery, l4lb, overlay, dns, zones, health }),
    ...createVipRoutes({ clock, config, l4lb, zones }),
    ...createDataplaneRoutes(clock, config, l4lb.dataplaneSwitch),
    ...createDnsRoutes({ dns }),
    '/v1/navstar/dns/records': (query) => listOwnRecords(zones, query.get('q') ?? ''),
    ...createLocalTaskRoutes({ discovery, l4lb, overlay, topology }),
    ...createMembershipRoutes(gossip),
    ...createOverlayNetworkRoutes({ gossip, nodeIp, overlay, health }),
    ...createDcosOverlayRoutes({ config, discovery, topology }),
    ...createExplainTaskRoutes({
      tasks,
      mesos,
      sources,
      gossip,
      rules: addressPolicy,
      backends: l4lb.backends,
    }),
    ...createExplainPacketRoutes({ overlay, l4lb }),
    ...createDcosNetRoutes({ config, settings, l4lb, dns, zones }),
    ...createReadinessRoutes({ health, topology }),
  }
}
