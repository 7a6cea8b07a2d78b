/**
 * Overlay networks. A network has one address range per family, which is divided into numbered
 * subnets of equal size. Each node leases subnets for its containers and reaches other nodes
 * through its VTEP.
 */
import type { Brand } from './brand.ts'
import { addressBitsOf, type Cidr } from './cidr.ts'
import { toDnsLabel } from './dns-name.ts'
import { fnv1a } from './fnv.ts'
import { familyOf, type Ip, type Ipv4, type Ipv6, ipFromBigint, ipToBigint } from './ip.ts'
import type { Mac } from './mac.ts'
import type { NodeId } from './node.ts'

/** The name of an overlay network, e.g. `dcos` or `shop.default`. */
export type NetworkName = Brand<string, 'NetworkName'>

/** Network names that have a special meaning in Docker or Mesos. */
const RESERVED: readonly string[] = ['host', 'bridge', 'default', 'none']

/**
 * Validates an overlay network's name: up to 128 letters, digits, `-`, `_` and `.`, starting with a
 * letter or digit. Names that Docker or Mesos reserve, such as `host`, are rejected.
 */
export function parseNetworkName(text: string): NetworkName | undefined {
  const isName = /^[A-Za-z0-9][\w.-]{0,127}$/.test(text) && !RESERVED.includes(text)
  return isName ? (text as NetworkName) : undefined
}

/**
 * Returns the name of the network's bridge on every node, e.g. `m-dcos`, as in DC/OS. Linux allows 15
 * characters, so a longer name is cut and ends in a hash.
 */
export function bridgeNameOf(network: string): string {
  if (network.length <= 13) return `m-${network}`
  return `m-${network.slice(0, 6)}-${fnv1a(network, 6)}`
}

/** Finds the network that has the same bridge as `name`, which may have been read from a bridge. */
export function findByBridge<T extends { readonly name: string }>(
  networks: Iterable<T>,
  name: string,
): T | undefined {
  const bridge = bridgeNameOf(name)
  return [...networks].find((each) => bridgeNameOf(each.name) === bridge)
}

/**
 * 16 hex digits that distinguish an overlay network from an earlier one with the same name. Leases
 * of a deleted network therefore do not apply to its successor.
 */
export type NetworkId = Brand<string, 'NetworkId'>

/** Returns undefined unless the text is 16 lower-case hex digits. */
export function parseNetworkId(text: string): NetworkId | undefined {
  return /^[0-9a-f]{16}$/.test(text) ? (text as NetworkId) : undefined
}

/**
 * A network's address range for one family, and the size of the subnets that nodes lease from it.
 */
export interface NetworkRange {
  /** The overlay network's whole address range, e.g. `9.0.0.0/8`. */
  readonly cidr: Cidr
  /** The prefix length of one node's subnet, e.g. 24. */
  readonly blockLength: number
}

/** The settings of a network that an operator provides. */
export interface NetworkSpec {
  readonly name: NetworkName
  /** The network's address ranges: IPv4, IPv6 or both, with IPv4 first. */
  readonly ranges: readonly NetworkRange[]
  /** The MTU of container interfaces in bytes. Defaults to the largest that the underlay allows. */
  readonly mtu?: number
  /** Blocks connections to and from other networks, except as `allows` says. */
  readonly isIsolated?: true
  /** The other networks that may open connections to this one, even if either is isolated. */
  readonly allows?: readonly NetworkName[]
  /** Keeps the network's traffic on the kernel path, where the host's own firewall rules see it. */
  readonly avoidsFastPath?: true
  /** Its containers reach only other containers and the cluster's hosts. */
  readonly isInternal?: true
  /** Set on the networks of `navstar compose init`, which serve only Docker. */
  readonly project?: ProjectSettings
}

/** The Compose project to which a network belongs, and the DNS settings of the services on it. */
export interface ProjectSettings {
  readonly name: string
  /** The services, aliases and host names on this network, whether or not they are running. */
  readonly names: readonly string[]
  /** The services' `dns_search`, which replaces the host's search domains. */
  readonly search?: readonly string[] | undefined
  /** The services' `dns_opt`. */
  readonly options?: readonly string[] | undefined
  /** The services have `dns`, so navstar leaves outside names to those servers. */
  readonly ownDns?: boolean | undefined
}

/** An overlay network: the operator's settings, and an id that all nodes share. */
export interface Network extends NetworkSpec {
  /** The overlay network's id. The network gets a new id whenever its address ranges change. */
  readonly id: NetworkId
  /**
   * The ids of deleted or redefined networks whose old subnets are still leased and overlap this
   * network's addresses. No node gets a subnet of this network until those leases are released.
   */
  readonly awaits?: readonly string[]
}

/** Returns the Compose projects that own these networks, as DNS labels. */
export function listProjects(networks: Iterable<NetworkSpec> = []): ReadonlySet<string> {
  return new Set([...networks].flatMap(({ project }) => (project ? toDnsLabel(project.name) : [])))
}

/** Returns the resolv.conf that the containers of a project's network mount, within the state directory. */
export function projectResolvConfOf(network: string): string {
  return `${PROJECTS_DIRECTORY}/${network}.conf`
}

export const PROJECTS_DIRECTORY = 'projects'

/**
 * The part of a network that one node leases for its containers. Subnets are numbered: with
 * 9.0.0.0/8 divided into /24 and fd01:b::/64 into /80, number 5 is 9.0.5.0/24 and
 * fd01:b:0:0:5::/80.
 */
export interface NodeSubnet {
  readonly network: NetworkName
  readonly networkId: NetworkId
  readonly index: number
  /** The version of the subnet's claim in the store. */
  readonly version: number
  /** The subnet's prefixes: one per address family of the network, IPv4 first. */
  readonly subnets: readonly Cidr[]
  /**
   * True if this node may assign new addresses from the subnet. Absent for the subnets of peers.
   */
  readonly isOpen?: boolean
}

/**
 * Returns the part of a node's subnet from which Docker assigns addresses if it shares the network
 * with CNI: the upper half, as in DC/OS. Of a large subnet, it is the upper half of the first 2²⁴ addresses,
 * because older engines reject an offset that needs more than 32 bits.
 */
export function dockerRangeOf({ base, prefixLength }: Cidr): Cidr {
  const blockLength = Math.max(prefixLength, addressBitsOf(familyOf(base)) - 24) + 1
  return subnetOf({ cidr: { base, prefixLength }, blockLength }, 1)
}

/** Identifies a subnet by network id and index, e.g. `3f9a01c2d5e6f708/5`. */
export type SubnetKey = `${NetworkId}/${number}`

export function subnetKeyOf(block: Pick<NodeSubnet, 'networkId' | 'index'>): SubnetKey {
  return `${block.networkId}/${block.index}`
}

/** The limit on subnets per network, even if its ranges have room for more. */
const MAX_SUBNETS = 2 ** 24

/**
 * Returns the number of per-node subnets that fit into a network. With both an IPv4 and an IPv6
 * range, the smaller count applies.
 */
export function countSubnets({ ranges }: Pick<Network, 'ranges'>): number {
  const counts = ranges.map(({ cidr, blockLength }) => 2 ** (blockLength - cidr.prefixLength))
  return Math.min(MAX_SUBNETS, ...counts)
}

/** Returns the prefixes of the subnet with this zero-based index, one per family, IPv4 first. */
export function subnetCidrsOf({ ranges }: Pick<Network, 'ranges'>, index: number): readonly Cidr[] {
  return ranges.map((range) => subnetOf(range, index))
}

function subnetOf({ cidr, blockLength }: NetworkRange, index: number): Cidr {
  const family = familyOf(cidr.base)
  const offset = BigInt(index) << BigInt(addressBitsOf(family) - blockLength)
  return { base: ipFromBigint(ipToBigint(cidr.base) + offset, family), prefixLength: blockLength }
}

/**
 * A node's VXLAN tunnel endpoint. All VXLAN devices of the node have these addresses and this MAC.
 */
export interface Vtep {
  /** The VTEP's IPv4 address, e.g. `44.128.0.1`. */
  readonly address: Ipv4
  /**
   * The VTEP's IPv6 address, e.g. `fd01:a::1`. Absent only if DC/OS' Mesos modules allocate the
   * VTEPs and have IPv6 disabled.
   */
  readonly address6?: Ipv6
  readonly mac: Mac
}

/** A remote node's VTEP, with the underlay address to which its VXLAN packets are sent. */
export interface TunnelPeer extends Vtep {
  readonly node: NodeId
  /** The node's address on the underlay network. */
  readonly nodeIp: Ip
}

/** One node's networks, subnets and VTEP, regardless of whether navstar or DC/OS allocated them. */
export interface NodeAllocation {
  readonly nodeIp: Ip
  readonly networks: readonly Network[]
  readonly leases: readonly NodeSubnet[]
  /** The node's VXLAN tunnel endpoint. Absent until one has been allocated. */
  readonly vtep?: Vtep
}

/** The UDP port of the VXLAN tunnels, which is the same as in DC/OS. */
export const VXLAN_PORT = 64_000

/** The UDP port of WireGuard, which carries the traffic of an encrypted cluster. */
export const WIREGUARD_PORT = 64_001

export const WIREGUARD_LINK = 'navstar-wg'

/** The interface alias that marks a link as navstar's. `ip link` shows it. */
export const LINK_ALIAS = 'navstar'

/** Matches the names of overlay bridges and VXLAN devices, both navstar's and those of DC/OS. */
export const OVERLAY_LINK_NAME: RegExp = /^(m-|d-|vtep\d)/

/** True if the network's traffic may use the eBPF fast path on the nodes that have it. */
export function allowsFastPath({ avoidsFastPath }: Network): boolean {
  return !avoidsFastPath
}

/** The name of the VXLAN device, as in DC/OS. */
export const TUNNEL_LINK = 'vtep1024'

/** The links on which only members can send. */
export const TUNNEL_LINKS: readonly string[] = [TUNNEL_LINK, WIREGUARD_LINK]

/** The routing table that leads to the addresses of other nodes through the VXLAN device, as in DC/OS. */
export const NODE_ROUTING_TABLE = 42

/** The least MTU of a link with IPv6, and so of a network. **Source:** RFC 8200 §5 */
export const MIN_IPV6_MTU = 1280

/** True if isolation lets the containers of `client` open connections to those of `server`. */
export function mayConnect(client: Network, server: Network): boolean {
  if (client.name === server.name || (!client.isIsolated && !server.isIsolated)) return true
  return server.allows?.includes(client.name) === true
}
