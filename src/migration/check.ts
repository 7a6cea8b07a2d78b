/**
 * Collects the reasons why navstar cannot yet replace dcos-net on this node: options that do not match
 * the cluster, nodes without navstar, and the differences of `comparison.ts`.
 */
import { errorMessageOf } from '../base/errors.ts'
import { probeTcpPort } from '../base/net.ts'
import { formatList } from '../base/text.ts'
import { findListeners } from '../kernel/listeners.ts'
import type { NetNamespace } from '../kernel/namespace.ts'
import { type Cidr, formatCidr, parseCidr, subtractCidrs, toHostPrefix } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import type { MigrationCheck, MigrationDifference, MigrationNode } from '../model/migration.ts'
import { compareNames, compareVips, type OwnVips } from './comparison.ts'
import {
  DCOS_NET_PORTS,
  readDcosNetNodes,
  readDcosNetRecords,
  readDcosNetUpstreams,
  readDcosNetVips,
} from './dcos-net.ts'
import { type DcosNetDataplane, NODE_ROUTING_TABLE, VTEP_LINK } from './retire.ts'

/** navstar's side of the check. */
export interface CheckedNode {
  readonly hasCluster: boolean
  readonly hasNftables: boolean
  /** The options that locate the cluster by one of its own DNS names. */
  readonly circularOptions: readonly string[]
  /** The VTEP ranges. Undefined unless `overlay-store` is `mesos`. */
  readonly vtepRanges: readonly Cidr[] | undefined
  nodeIp(): Ip | undefined
  /** Returns the MAC address that DC/OS has allocated to this node's VTEP. */
  vtepMac(): string | undefined
  vips(): OwnVips
  resolve: Parameters<typeof compareNames>[1]
  /** Lists the servers to which navstar forwards a domain. `.` stands for all outside names. */
  listUpstreams(domain: string): Promise<readonly string[]>
  /** True if `dns-listen` covers port 53 of this address. */
  listensAt(address: Ip): boolean
  /** The ranges of `dns-allow`. */
  readonly dnsClients: readonly Cidr[]
}

const CONNTRACK_SYSCTL = 'ipv4/vs/conntrack'
const DNS_PORT = 53
const MESOS_PORTS = [5050, 5051]
const SPARTAN_ADDRESS = /^(198\.51\.100\.[123]|fd01:d::c633:6401)$/
const PROBE_TIMEOUT_MS = 2500
const PARALLEL_PROBES = 512

function toSetupDifferences(
  messages: Record<string, string | false | undefined>,
): MigrationDifference[] {
  return Object.entries(messages).flatMap(([subject, message]) =>
    message ? [{ kind: 'setup', subject, message }] : [],
  )
}

/** Checks the kernel and navstar's options. It does not need dcos-net's API. */
export async function checkSetup(
  node: CheckedNode,
  kernel: NetNamespace,
  peers: readonly MigrationNode[],
): Promise<MigrationDifference[]> {
  const conntrack = (await kernel.sysctls.read([CONNTRACK_SYSCTL])).get(CONNTRACK_SYSCTL)
  const upstreams: string[] = []
  for (const [domain, servers] of Object.entries(await readDcosNetUpstreams())) {
    const own = (await node.listUpstreams(domain)).map(normalizeServer)
    const missing = servers.filter((each) => !own.includes(normalizeServer(each)))
    if (own.length > 0 && missing.length === 0) continue
    const prefix = domain === '.' ? '' : `${domain}=`
    upstreams.push(missing.map((each) => prefix + each).join(', ') || 'the resolvers of DC/OS')
  }
  const { addresses, clients } = await findLostDnsTraffic(node, kernel, peers)
  return toSetupDifferences({
    'cluster-id':
      !node.hasCluster &&
      'this node is in no cluster: set cluster-id, gossip-key-file and gossip-seed',
    'own-names':
      node.circularOptions.length > 0 &&
      `use addresses in ${formatList(node.circularOptions)}: without dcos-net, these names resolve only after navstar has found the masters`,
    nf_tables:
      !node.hasNftables &&
      'the nftables dataplane does not work, so connections and DNS queries may fail during the migration; see navstar doctor',
    conntrack:
      conntrack === '0' && 'open connections would break: run sysctl -w net.ipv4.vs.conntrack=1',
    'dns-upstream':
      upstreams.length > 0 &&
      `outside names may not resolve: add ${upstreams.join(', ')} to dns-upstream`,
    'dns-listen':
      addresses.length > 0 && `dcos-net answers at ${addresses.join(', ')}: add that to dns-listen`,
    'dns-allow':
      clients.length > 0 &&
      `dcos-net answers any client: list ${formatList(clients)} and all other clients in dns-allow`,
    'overlay-store': await findOverlayProblem(node, kernel),
  })
}

function normalizeServer(text: string): string {
  return text.replace(/:53$/, '')
}

/** Lists the listen addresses and the known clients that dcos-net serves, and navstar would not. */
async function findLostDnsTraffic(
  node: CheckedNode,
  { routes }: NetNamespace,
  peers: readonly MigrationNode[],
): Promise<{ addresses: readonly Ip[]; clients: readonly string[] }> {
  const bound = new Set((await findListeners('udp', DNS_PORT)).map(({ address }) => address))
  // On a master, dcos-net binds each address of each link. Any other listener is another program.
  const isOnAllLinks = [...bound].some((address) => address === node.nodeIp())
  const addresses = (await routes.addresses())
    .map(({ address }) => address as Ip)
    .filter((each) => (isOnAllLinks ? !each.startsWith('fe80:') : SPARTAN_ADDRESS.test(each)))
    .filter((each) => bound.has(each) && !node.listensAt(each))
  if (!isOnAllLinks) return { addresses, clients: [] }
  const overlays = (await routes.rules())
    .filter(({ table }) => table === NODE_ROUTING_TABLE)
    .flatMap(({ source = '' }) => parseCidr(source) ?? [])
  const clients = [...overlays, ...peers.map(({ address }) => toHostPrefix(address as Ip))]
    .filter((range) => subtractCidrs(range, node.dnsClients).length > 0)
    .map(formatCidr)
  return { addresses, clients: [...new Set(clients)] }
}

async function findOverlayProblem(
  node: CheckedNode,
  { routes }: NetNamespace,
): Promise<string | undefined> {
  const link = (await routes.links()).find(({ name }) => name === VTEP_LINK)
  if (link === undefined) return undefined
  if (node.vtepRanges === undefined)
    return 'this host has a DC/OS overlay: set overlay-store: mesos'
  if (node.vtepMac() !== link.mac)
    return `the overlay module of Mesos has not confirmed ${VTEP_LINK}: check mesos, and on a master, masters`
  const ranges = (await routes.addresses())
    .filter(({ linkIndex, scope }) => linkIndex === link.index && scope === 0)
    .flatMap(({ address, prefixLength }) => parseCidr(`${address}/${prefixLength}`) ?? [])
    .map(formatCidr)
  const configured = node.vtepRanges.map(formatCidr)
  return ranges.every((range) => configured.includes(range))
    ? undefined
    : `set vtep-range: [${ranges.join(', ')}]`
}

/** Returns a difference for each member that does not publish its tasks. */
export function checkPeers(peers: readonly MigrationNode[]): MigrationDifference[] {
  return peers
    .filter(({ state }) => state !== 'alive')
    .map(({ address, state }) => ({
      kind: 'node',
      subject: address,
      message: `this node is ${state}: start its navstar or, if it is gone, run navstar nodes forget ${address}`,
    }))
}

/**
 * Compares navstar with the running dcos-net. A part that cannot be read is itself a difference.
 *
 * @param members the addresses of all nodes that have navstar
 * @param withNames false skips the DNS records, which can take megabytes
 */
export async function compareWithDcosNet(
  node: CheckedNode,
  dataplane: DcosNetDataplane,
  {
    members,
    withNames,
  }: { readonly members: ReadonlySet<string | undefined>; readonly withNames: boolean },
): Promise<MigrationCheck> {
  const unreadable: MigrationDifference[] = []
  const skip = (path: string) => (error: unknown) => {
    const message = `dcos-net does not answer on port ${DCOS_NET_PORTS.api}: ${errorMessageOf(error)}`
    unreadable.push({ kind: 'setup', subject: path, message, isFaultOfDcosNet: true })
    return []
  }
  const [vips, records, nodes] = await Promise.all([
    readDcosNetVips().catch(skip('/v1/vips')),
    withNames ? readDcosNetRecords().catch(skip('/v1/records')) : [],
    readDcosNetNodes().catch(skip('/v1/nodes')),
  ])
  const ofVips = unreadable.some(({ subject }) => subject === '/v1/vips')
    ? []
    : compareVips(vips, await dataplane.readServices(), node.vips())
  const ofNames = compareNames(records, node.resolve)
  const ofNodes = await checkNodesWithoutNavstar(nodes.filter((each) => !members.has(each)))
  return {
    compared: {
      vips: vips.length,
      backends: vips.flatMap(({ backend }) => backend).length,
      names: new Set(records.filter(({ rtype }) => rtype !== 'SRV').map(({ name }) => name)).size,
    },
    differences: [...unreadable, ...ofNodes, ...ofVips, ...ofNames],
  }
}

/** dcos-net never forgets a node, so only one that still runs dcos-net or Mesos blocks the migration. */
async function checkNodesWithoutNavstar(addresses: readonly Ip[]): Promise<MigrationDifference[]> {
  const gone = await findNodesWithClosedPorts(addresses, [DCOS_NET_PORTS.gossip, ...MESOS_PORTS])
  return addresses.map((subject) =>
    gone.has(subject)
      ? {
          kind: 'node',
          subject,
          message: 'this node has no navstar, and seems to be gone',
          isNote: true,
        }
      : {
          kind: 'node',
          subject,
          message:
            'this node runs without navstar: install it there, and run navstar migrate observe',
        },
  )
}

/** Returns a difference for each of these nodes whose dcos-net is down, which its peers' API does not show. */
export async function checkDcosNetOnPeers(
  peers: readonly MigrationNode[],
): Promise<MigrationDifference[]> {
  const addresses = peers.map(({ address }) => address as Ip)
  const down = await findNodesWithClosedPorts(addresses, [DCOS_NET_PORTS.gossip])
  const message = 'dcos-net does not answer there; on that node, run: systemctl restart dcos-net'
  return [...down].map((subject) => ({ kind: 'node', subject, message, isFaultOfDcosNet: true }))
}

async function findNodesWithClosedPorts(
  addresses: readonly Ip[],
  ports: readonly number[],
): Promise<ReadonlySet<Ip>> {
  const closed = new Set(addresses)
  const queue = addresses.flatMap((address) => ports.map((port) => ({ address, port }))).values()
  const probe = async () => {
    for (const target of queue)
      if ((await probeTcpPort(target, PROBE_TIMEOUT_MS)) === 'connected')
        closed.delete(target.address)
  }
  await Promise.all(Array.from({ length: PARALLEL_PROBES }, probe))
  return closed
}
