/**
 * Two hosts with a container in each of four networks, and an external machine. Plain routes join
 * the hosts' subnets. As with the tunnel, nodes see the real source address of container traffic.
 *
 * ```
 *  out (10.99.0.9) ─┬─ h1 (10.99.0.1) ── m-open ── 9.1.1.2   m-other ── 9.2.1.2   m-red ── 9.3.1.2   m-blue ── 9.4.1.2
 *                   └─ h2 (10.99.0.2) ── m-open ── 9.1.2.2   …
 * ```
 */

import type { AttachedAddress } from '../../../../src/model/attachment.ts'
import { formatCidr } from '../../../../src/model/cidr.ts'
import type { Network, NodeSubnet } from '../../../../src/model/network.ts'
import { hostAddresses } from '../../../../testbed/network/addresses.ts'
import { ipIn } from '../../../../testbed/network/ip-command.ts'
import { attachedOf, blockOf, networkOf } from '../../../overlay/cluster.ts'
import { type Fabric, openFabric } from '../tunnel/fabric.ts'

/** The position of a network, plus one, is the second octet of its addresses. */
export const NETWORKS = ['open', 'other', 'red', 'blue'] as const

export type FixtureNetworkName = (typeof NETWORKS)[number]

/** The two overlay hosts. */
export const HOSTS = ['h1', 'h2'] as const

export type FixtureHostName = (typeof HOSTS)[number]

/**
 * A namespace that can send and receive, e.g. `h1`, `red-h2`, `out`. `twin` shares the bridge of
 * `open-h1`.
 */
export type Site = FixtureHostName | 'out' | 'twin' | `${FixtureNetworkName}-${FixtureHostName}`

/** One container per network and host. `twin` is not included. */
export const CONTAINERS: readonly Site[] = HOSTS.flatMap((host) =>
  NETWORKS.map((network) => `${network}-${host}` as const),
)

/** All namespaces that take part in tests. */
export const SITES: readonly Site[] = [...HOSTS, 'out', 'twin', ...CONTAINERS]

/** Every site serves TCP and UDP on this port and responds with its own name. */
export const PORT = 8080

/** Builds the definition of a test network. */
export function networkNamed(name: FixtureNetworkName): Network {
  const number = NETWORKS.indexOf(name) + 1
  return networkOf(name, [`9.${number}.0.0/16 24`, `fd09:${number}::/32 64`])
}

/** Returns the subnet that a host leases in a network. */
export function blockOn(host: FixtureHostName, network: FixtureNetworkName): NodeSubnet {
  return blockOf(networkNamed(network), numberOf(host))
}

/** Returns a container's addresses, IPv4 first. */
export function attachedAt(container: Site): readonly AttachedAddress[] {
  if (container === 'twin') return attachedOf(blockOn('h1', 'open'), 2)
  const [network, host] = container.split('-') as [FixtureNetworkName, FixtureHostName]
  return attachedOf(blockOn(host, network), 1)
}

/** Returns a site's address in one IP family. */
export function addressOf(site: Site, family: 4 | 6): string {
  if (site === 'twin' || site.includes('-')) {
    return attachedAt(site)[family === 4 ? 0 : 1]?.address ?? ''
  }
  const { ip, ip6 } = hostAddresses(numberOf(site as FixtureHostName))
  return family === 4 ? ip : ip6
}

/** Hosts are numbered from 1, and the external machine is number 9. */
function numberOf(host: FixtureHostName | 'out'): number {
  return host === 'out' ? 9 : HOSTS.indexOf(host) + 1
}

/** The network namespaces of one fixture. */
export interface Places {
  /** Returns the path of a site's namespace. */
  namespace(site: Site): string
  close(): Promise<void>
}

/** The kernel settings in which fixtures differ. */
export interface FixtureOptions {
  /** Whether netfilter sees frames that a bridge forwards (`bridge-nf-call-iptables`). */
  readonly seesBridged: boolean
}

/** Creates the topology, after removing namespaces left by crashed tests. */
export async function openNetwork({ seesBridged }: FixtureOptions): Promise<Places> {
  const fabric = await openFabric()
  const paths = new Map<Site, string>()
  for (const host of [...HOSTS, 'out'] as const) {
    paths.set(host, await fabric.addHost(numberOf(host)))
  }
  for (const host of HOSTS) {
    await addNetworks(fabric, host)
    const files = ['iptables', 'ip6tables'].map(
      (name) => `/proc/sys/net/bridge/bridge-nf-call-${name}`,
    )
    const script = `echo ${Number(seesBridged)} | tee ${files.join(' ')}`
    await fabric.on(numberOf(host), 'sh', '-ec', script)
  }
  for (const site of ['twin', ...CONTAINERS] as const) {
    const [network, host] = (site === 'twin' ? 'open-h1' : site).split('-')
    const number = numberOf(host as FixtureHostName)
    const { namespace } = await fabric.addContainer(number, `m-${network}`, attachedAt(site))
    paths.set(site, namespace)
  }
  return { namespace: (site) => paths.get(site) ?? '', close: fabric.close }
}

/** Creates a host's bridges and its routes to the other host's subnets. */
async function addNetworks(fabric: Fabric, host: FixtureHostName): Promise<void> {
  const other = host === 'h1' ? 'h2' : 'h1'
  const bridges = NETWORKS.flatMap((network) => [
    `link add m-${network} type bridge`,
    `link set m-${network} up`,
    ...attachedOf(blockOn(host, network), 1).map(
      ({ gateway, prefixLength }) => `address add ${gateway}/${prefixLength} dev m-${network}`,
    ),
  ])
  const routes = NETWORKS.flatMap((network) => {
    const [block4, block6] = blockOn(other, network).subnets.map(formatCidr)
    return [
      `route add ${block4} via ${addressOf(other, 4)}`,
      `-6 route add ${block6} via ${addressOf(other, 6)}`,
    ]
  })
  await ipIn(fabric.hostName(numberOf(host)), [...bridges, ...routes])
}
