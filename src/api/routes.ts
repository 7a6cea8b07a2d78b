/**
 * Assembles the HTTP API's route table from the files in `routes/`. Most routes describe this node.
 * Cluster-wide routes get their data from the cluster monitor, which tracks the health of all
 * nodes.
 *
 * The daemon must set these up in order, because each step needs the previous one:
 * 1. Create the handler for API requests from peers (`createPeerHandler`).
 * 2. Start the cluster monitor.
 * 3. Create the routes (`apiRoutes`).
 */
import type { ClusterMonitor } from '../monitor/monitor.ts'
import type { Components } from './components.ts'
import type { ApiRoutes } from './route.ts'
import { clusterRoutes, relayRoutes, serveRelayed } from './routes/cluster.ts'
import { connectRoutes } from './routes/connect.ts'
import { describeDataplane } from './routes/dataplane.ts'
import { dcosNetRoutes, dcosOverlayRoutes } from './routes/dcos-compat.ts'
import { dnsRoutes, listOwnRecords } from './routes/dns.ts'
import { dockerRoutes } from './routes/docker.ts'
import { explainRoutes } from './routes/explain-task.ts'
import { evaluateNodeHealth } from './routes/health.ts'
import { migrationRoutes } from './routes/migration.ts'
import { networkRoutes } from './routes/networks.ts'
import { nodeRoutes } from './routes/nodes.ts'
import { planKernel } from './routes/plan.ts'
import { readyRoutes } from './routes/ready.ts'
import { describeStatus } from './routes/status.ts'
import { storeRoutes } from './routes/store.ts'
import { clusterTaskRoutes, taskRoutes } from './routes/tasks.ts'
import { vipRoutes } from './routes/vips.ts'

/** Builds the HTTP API's route table from the daemon's running components. */
export function apiRoutes(components: Components, monitor: ClusterMonitor): ApiRoutes {
  const { gossip, overlay, health } = components
  const localRoutes = createLocalRoutes(components)
  return {
    ...localRoutes,
    ...relayRoutes(monitor, localRoutes),
    ...clusterRoutes(components, monitor),
    ...clusterTaskRoutes(components, monitor),
    ...migrationRoutes(components),
    ...connectRoutes(components, monitor),
    ...storeRoutes({ overlay, gossip, health, findNode: (name) => monitor.findNode(name) }),
    '/v1/navstar/health': async () => evaluateNodeHealth(await describeStatus(components)),
  }
}

/** Returns the handler for API requests that peers relay to this node. */
export function createPeerHandler(
  components: Components,
): (path: string, query: string) => unknown {
  const localRoutes = createLocalRoutes(components)
  return (path, query) => serveRelayed(localRoutes, path, query)
}

function createLocalRoutes(components: Components): ApiRoutes {
  const { clock, config, settings, discovery, gossip, l4lb, dns, zones } = components
  const { addressPolicy, overlay, topology, health } = components
  const { tasks, mesos, sources, nodeIp } = discovery
  return {
    '/v1/navstar/status': () => describeStatus(components),
    '/v1/navstar/plan': () => planKernel({ config, discovery, l4lb, overlay, dns, zones, health }),
    ...vipRoutes({ clock, config, l4lb, zones }),
    'POST /v1/navstar/prune': () => ({ pruned: components.lostState.release('confirmed') }),
    '/v1/navstar/dataplane': () => describeDataplane(l4lb.selection),
    ...dnsRoutes({ dns }),
    '/v1/navstar/dns/records': (query) => listOwnRecords(zones, query.get('q') ?? ''),
    ...taskRoutes({ discovery, l4lb, overlay, topology }),
    ...nodeRoutes(gossip),
    ...networkRoutes({ gossip, nodeIp, overlay, health }),
    ...dockerRoutes(components),
    '/v1/navstar/cni': () => components.cniFiles?.describe() ?? { runtimes: [] },
    ...dcosOverlayRoutes({ config, discovery, topology }),
    ...explainRoutes({
      tasks,
      mesos,
      sources,
      gossip,
      rules: addressPolicy,
      sockets: l4lb.sockets,
      backends: l4lb.backends,
    }),
    ...dcosNetRoutes({ config, settings, l4lb, dns, zones }),
    ...readyRoutes({ health, topology }),
  }
}
