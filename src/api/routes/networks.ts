/**
 * Routes that list, show, add, change and remove overlay networks. The responses combine each
 * network's definition with the subnets that are leased to this node and its peers.
 */

import * as v from 'valibot'
import { NavstarError, type UserFacingError } from '../../base/errors.ts'
import type { HealthRegistry } from '../../base/health.ts'
import { PROBLEM_CODES, PROBLEMS } from '../../base/problem-codes.ts'
import type { Gossip } from '../../gossip/gossip.ts'
import { formatCidr } from '../../model/cidr.ts'
import type { Ip } from '../../model/ip.ts'
import type { Network, NetworkName, NodeSubnet } from '../../model/network.ts'
import { type NetworkJson, toNetworkJson } from '../../overlay/config.ts'
import type {
  EncryptionStatus,
  FastPathStatus,
  Overlay,
  ProjectNetwork,
  RepairSummary,
  StoreStatus,
} from '../../overlay/overlay.ts'
import type { ApiRoutes } from '../route.ts'

/** A network as `navstar networks list` shows it. */
export interface NetworkView extends NetworkJson {
  /** An identifier of the overlay network that changes whenever its address ranges change. */
  readonly id: string
  /** The number of nodes that lease a subnet of this network. */
  readonly nodes: number
  /**
   * The number of addresses allocated to containers in this network, summed over all nodes that
   * report their usage.
   */
  readonly used: number
}

/** The response of `/v1/navstar/networks`. */
export interface NetworksView {
  /**
   * False until the network definitions have been read from ZooKeeper or SQLite. Until then, the
   * last known networks are listed.
   */
  readonly isComplete: boolean
  readonly networks: readonly NetworkView[]
  readonly problems: readonly UserFacingError[]
}

/** The response of `POST /v1/navstar/networks/project`: all networks that the project has now. */
export interface ProjectView {
  readonly networks: readonly NetworkView[]
}

/** A subnet that a node leases, and its address usage. */
interface SubnetView {
  /** One CIDR per address family, e.g. `9.0.5.0/24`. */
  readonly subnets: readonly string[]
  /** The number of allocated addresses in the subnet. Absent if the node does not report it. */
  readonly used?: number
  /**
   * The number of leaked IP addresses in the subnet: their containers disappeared without releasing
   * them. A leaked address is freed after a minute.
   */
  readonly leaked?: number
  readonly free?: number
}

/** A node that leases subnets of a network. */
export interface LeasesView {
  readonly id: string
  readonly isSelf: boolean
  /** The node's underlay address. */
  readonly address?: string
  /** The node's VTEP address, e.g. `44.128.0.3`. */
  readonly vtep?: string
  /**
   * True if this host's kernel has the routes and VXLAN entries needed to reach the listed node.
   */
  readonly isProgrammed: boolean
  readonly leases: readonly SubnetView[]
}

/** The response of `/v1/navstar/networks/show?name=dcos`. */
export interface NetworkDetails {
  readonly network: NetworkView
  readonly nodes: readonly LeasesView[]
}

/** The overlay section of `/v1/navstar/status`. */
export interface OverlayView {
  readonly networks: number
  /** The number of other nodes that take part in the overlay. */
  readonly nodes: number
  /**
   * A summary of the overlay data that this daemon has restored after it was lost from the
   * allocation store or from a local file. Absent if no repair was needed.
   */
  readonly repairs?: RepairSummary | undefined
  /** The state of the eBPF fast path. */
  readonly fastPath?: FastPathStatus | undefined
  /** Whether the traffic between the nodes is encrypted. */
  readonly encryption?: EncryptionStatus | undefined
  /** The allocation store in use. */
  readonly store?: StoreStatus | undefined
}

export function describeOverlay({
  networks,
  peers,
  repairs,
  fastPath,
  encryption,
  store,
}: OverlayReader): OverlayView {
  return {
    networks: networks.table.snapshot.rows.size,
    nodes: peers.peers.snapshot.rows.size,
    repairs: repairs?.summary,
    fastPath: fastPath?.status(),
    encryption: encryption?.status(),
    store: store?.status(),
  }
}

/** The read-only parts of the overlay component that the API's network routes use. */
export interface OverlayReader extends Pick<Overlay, 'networks'> {
  readonly repairs?: Pick<Overlay['repairs'], 'summary'>
  readonly fastPath?: Pick<Overlay['fastPath'], 'status'>
  readonly encryption?: Pick<Overlay['encryption'], 'status'>
  readonly store?: Pick<Overlay['store'], 'status'>
  readonly allocation: Pick<Overlay['allocation'], 'ownSubnets' | 'vteps'>
  readonly addresses: Pick<Overlay['addresses'], 'usage'>
  readonly peers: Pick<Overlay['peers'], 'peers'>
  readonly tunnel: Pick<Overlay['tunnel'], 'status' | 'isProgrammed'>
}

const OVERLAY_CODES = PROBLEM_CODES.filter((code) => PROBLEMS[code].part === 'overlay')

/** Returns the errors behind the overlay's current problems. */
export async function listOverlayErrors(health: HealthRegistry): Promise<UserFacingError[]> {
  const problems = await health.list(OVERLAY_CODES)
  return problems.map(({ code, errorCode = code, message, hint }) => ({
    code: errorCode,
    message,
    hint,
  }))
}

interface NetworkRouteInputs {
  readonly health: HealthRegistry
  readonly gossip: Pick<Gossip, 'self'>
  /** Returns this node's underlay address, or undefined until it is known. */
  readonly nodeIp: () => Ip | undefined
  /** Read access to overlay networks and leases. Undefined unless navstar manages the overlay. */
  readonly overlay: OverlayReader | undefined
}

/**
 * Returns the routes for overlay networks. The POST bodies are a network definition for `add`,
 * `{"name":…,"fields":{…}}` for `set`, and `{"name":…,"isForced":true}` for `remove`.
 */
export function networkRoutes(components: NetworkRouteInputs): ApiRoutes {
  const networks = () => requireOverlay(components).networks
  const viewOf = (network: Network) => networkView(network, listNetworkNodes(network, components))
  return {
    '/v1/navstar/networks': async (): Promise<NetworksView> => {
      const { rows, isComplete } = networks().table.snapshot
      const views = [...rows.values()].map(viewOf)
      const problems = await listOverlayErrors(components.health)
      return { isComplete, networks: views.sort(byName), problems }
    },
    '/v1/navstar/networks/show': (query): NetworkDetails => {
      const name = query.get('name') ?? ''
      const network = networks().table.snapshot.rows.get(name as NetworkName)
      if (network === undefined)
        throw new NavstarError('NETWORK_UNKNOWN', { attempt: `show network '${name}'` })
      return { network: viewOf(network), nodes: listNetworkNodes(network, components) }
    },
    'POST /v1/navstar/networks/add': async (_query, body) => viewOf(await networks().add(body)),
    'POST /v1/navstar/networks/set': async (_query, body) => {
      const { name, fields } = parseObject(body)
      return viewOf(await networks().set(String(name), parseObject(fields)))
    },
    'POST /v1/navstar/networks/project': async (_query, body): Promise<ProjectView> => {
      const request = v.safeParse(projectRequestSchema, body)
      if (request.success)
        return { networks: (await networks().setProject(request.output)).map(viewOf) }
      const cause = 'expected an object with name and networks'
      throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'change a project', cause })
    },
    'POST /v1/navstar/networks/remove': async (_query, body) => {
      const { name, isForced } = parseObject(body)
      await networks().remove(String(name), { isForced: isForced === true })
      return { removed: name }
    },
  }
}

function requireOverlay({ overlay }: NetworkRouteInputs): OverlayReader {
  if (overlay !== undefined) return overlay
  const hint = 'This node has no overlay networks: set --overlay-store.'
  throw new NavstarError('ADMIN_NOT_FOUND', { attempt: 'access overlay networks', hint })
}

/** Accepts any JSON object, but no array. The overlay component validates the fields. */
const objectSchema = v.custom<Record<string, unknown>>(
  (json) => typeof json === 'object' && json !== null && !Array.isArray(json),
)

const projectRequestSchema = v.object({
  name: v.string(),
  networks: v.array(v.custom<ProjectNetwork>((json) => v.is(objectSchema, json))),
  isForced: v.optional(v.boolean(), false),
})

function parseObject(body: unknown): Readonly<Record<string, unknown>> {
  if (v.is(objectSchema, body)) return body
  const cause = 'expected a JSON object'
  throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'change a network', cause })
}

function networkView(network: Network, nodes: readonly LeasesView[]): NetworkView {
  const leases = nodes.flatMap((node) => node.leases)
  const used = leases.reduce((sum, lease) => sum + (lease.used ?? 0), 0)
  return { ...toNetworkJson(network), id: network.id, nodes: nodes.length, used }
}

/** Lists the nodes that lease subnets of a network, starting with this node. */
function listNetworkNodes(network: Network, components: NetworkRouteInputs): readonly LeasesView[] {
  const overlay = requireOverlay(components)
  const { peers, tunnel } = overlay
  const nodes = [localLeases(components, overlay)]
  for (const { node, nodeIp, address, leases } of peers.peers.snapshot.rows.values()) {
    const isProgrammed = tunnel.isProgrammed(node)
    nodes.push({ id: node, isSelf: false, address: nodeIp, vtep: address, isProgrammed, leases })
  }
  return nodes.flatMap(({ leases: all, ...node }) => {
    const leases = all.filter(({ networkId }) => networkId === network.id).map(subnetView)
    return leases.length === 0 ? [] : [{ ...node, leases }]
  })
}

/** A node with the subnets that it leases in all overlay networks. */
interface NodeLeases extends Omit<LeasesView, 'leases'> {
  readonly leases: readonly LeasedSubnet[]
}

interface LeasedSubnet extends Pick<NodeSubnet, 'networkId' | 'subnets'> {
  readonly usage?: Required<Omit<SubnetView, 'subnets'>> | undefined
}

function localLeases(
  { gossip: { self: id }, nodeIp }: NetworkRouteInputs,
  { allocation, addresses, tunnel }: OverlayReader,
): NodeLeases {
  const usage = addresses.usage.snapshot.rows
  const vtep = allocation.vteps.snapshot.rows.get(id)
  const leases = [...allocation.ownSubnets.snapshot.rows].map(([key, block]) => {
    return { ...block, usage: usage.get(key) }
  })
  const isProgrammed = tunnel.status().isInSync
  const address = nodeIp()
  return {
    id,
    isSelf: true,
    isProgrammed,
    leases,
    ...(address && { address }),
    ...(vtep && { vtep: vtep.address }),
  }
}

function subnetView({ subnets, usage }: LeasedSubnet): SubnetView {
  if (usage === undefined) return { subnets: subnets.map(formatCidr) }
  const { used, leaked, free } = usage
  return { subnets: subnets.map(formatCidr), used, leaked, free }
}

function byName(left: NetworkView, right: NetworkView): number {
  return left.name < right.name ? -1 : 1
}
