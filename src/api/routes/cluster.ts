/**
 * API routes for cluster-wide status and for draining backends. The cluster monitor collects their
 * data from all nodes. Some node-local routes accept `?node=HOST`, which relays the request to that
 * peer by gossip RPC.
 */
import { formatWallTime } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import type { IngressView } from '../../model/ingress.ts'
import {
  buildOverview,
  buildServiceMap,
  type ClusterMonitor,
  describeService,
  listDrains,
  listServices,
  queryHistory,
  requestDrain,
  stripDomains,
} from '../../monitor/monitor.ts'
import type { Components } from '../components.ts'
import type { ApiRoutes } from '../route.ts'

/**
 * The API paths that another node may request from this node. Peers cannot access any other path.
 */
const RELAYED_PATHS = [
  'status',
  'plan',
  'vips',
  'vips/show',
  'mesos/tasks',
  'tasks',
  'dns/query',
  'docker/networks',
  'cni',
].map((name) => `/v1/navstar/${name}`)

/**
 * Returns the routes for cluster-wide status (`/v1/navstar/cluster…`) and the dcos-net-compatible
 * node list (`/v1/nodes`).
 */
export function clusterRoutes(components: Components, monitor: ClusterMonitor): ApiRoutes {
  const { zone, domain } = components.config.dns
  const nameOf = (query: URLSearchParams) => stripDomains(query.get('name') ?? '', [zone, domain])
  return {
    '/v1/navstar/cluster': async () => {
      await monitor.largePackets?.probeNow()
      return buildOverview(monitor)
    },
    '/v1/navstar/cluster/services': (query) => listServices(monitor, query),
    '/v1/navstar/cluster/services/show': async (query) => {
      const report = await describeService(monitor, nameOf(query), zone)
      const { publications } = describeIngress(components, monitor)
      return {
        ...report,
        published: publications.filter(({ service }) => service === report.service.id),
      }
    },
    '/v1/navstar/cluster/ingress': () => describeIngress(components, monitor),
    '/v1/navstar/cluster/history': (query) => queryHistory(monitor, nameOf(query)),
    '/v1/navstar/cluster/map': (query) => buildServiceMap(monitor, query),
    '/v1/navstar/cluster/nodes': async () => ({ nodes: (await monitor.assess()).nodes }),
    '/v1/navstar/cluster/drains': () => listDrains(monitor),
    'POST /v1/navstar/cluster/drains': (_query, body) => requestDrain(monitor, body),
    '/v1/nodes': () => dcosNodes(monitor),
  }
}

export function describeIngress(
  { ingress }: Components,
  { inventory }: ClusterMonitor,
): IngressView {
  return ingress.describe((node) => inventory.summaries.get(node)?.hostname)
}

/**
 * Returns API routes that forward a request with `?node=HOST` to that node, and otherwise serve it
 * locally.
 */
export function relayRoutes(monitor: ClusterMonitor, localRoutes: ApiRoutes): ApiRoutes {
  const relay = (path: string) => async (query: URLSearchParams) => {
    const name = query.get('node')
    if (name === null) return localRoutes[path]?.(query, undefined)
    return monitor.call(monitor.findNode(name), { kind: 'read', path, query: String(query) })
  }
  return Object.fromEntries(RELAYED_PATHS.map((path) => [path, relay(path)]))
}

/**
 * Serves an API request that a peer has forwarded to this node. The response uses the JSON field
 * names of the previous navstar release, because the peer may not have been upgraded yet.
 *
 * @throws NavstarError `ADMIN_NOT_FOUND` if peers may not read the path
 */
export async function serveRelayed(
  localRoutes: ApiRoutes,
  path: string,
  query: string,
): Promise<unknown> {
  if (!RELAYED_PATHS.includes(path))
    throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `find ${path}` })
  return localRoutes[path]?.(new URLSearchParams(query), undefined)
}

/** Lists the cluster's nodes in the format of dcos-net's `GET /v1/nodes`. */
async function dcosNodes(monitor: ClusterMonitor): Promise<unknown> {
  const { nodes } = await monitor.assess()
  const members = nodes.filter(({ state }) => state !== 'left')
  return members.map(({ host, hostname = host, sinceMs = monitor.clock.wallMs() }) => {
    return { private_ip: host, public_ips: [], hostname, updated: formatWallTime(sinceMs) }
  })
}
