/**
 * Computes the kernel objects that the tunnels need, without any I/O. This node needs VXLAN
 * devices, bridges, their addresses, and rules and a reject route per network. Each peer needs
 * static neighbour and FDB entries and routes, so the devices never flood or learn.
 */

import { BlockList } from 'node:net'
import type { VxlanParameters } from '../../kernel/routes.ts'
import {
  type Cidr,
  cidrContains,
  cidrsOverlap,
  findUsedParts,
  formatCidr,
  listUnusedPrefixes,
  MAX_PREFIXES_PER_RANGE,
  type RangeInUse,
  subtractCidrs,
  toHostPrefix,
} from '../../model/cidr.ts'
import { familyOf, type Ip, ipFromBigint, ipToBigint, isIpv4 } from '../../model/ip.ts'
import { linkLocalOf, type Mac } from '../../model/mac.ts'
import {
  bridgeNameOf,
  type Network,
  type NetworkName,
  type NodeSubnet,
  type Vtep,
} from '../../model/network.ts'
import { type VtepRanges, widenVtepRange } from '../config.ts'
import type { OverlayPeer } from '../peers/peer.ts'
import {
  computeTunnelMtu,
  ENCRYPTED_TABLE,
  ENCRYPTED_VXLAN,
  LOCAL_ROUTING_TABLE,
  MAIN_ROUTING_TABLE,
  NODE_TABLE,
  PLAIN_VXLAN,
  RULE_PRIORITY,
  selectDevice,
  type VxlanDevice,
} from './devices.ts'
import type { RouteSpec, RoutingSpec } from './entries.ts'

/**
 * This node's networks, subnets and addresses, from which the desired tunnel configuration is
 * computed.
 */
export interface TunnelConfig {
  readonly networks: ReadonlyMap<NetworkName, Network>
  readonly ownSubnets: readonly NodeSubnet[]
  readonly vtep: Vtep
  readonly ranges: VtepRanges
  readonly nodeIp: Ip
  /** False on a kernel without IPv6, which gets only the IPv4 entries. */
  readonly hasIpv6?: boolean
  /** The link that has the node's IP address. Undefined if no link has it, as behind some NATs. */
  readonly underlay: { readonly mtu: number } | undefined
  readonly mayBeBehindNat?: boolean | undefined
  /** The smallest MTU on the way to the peers. The default is the MTU of `underlay`. */
  readonly pathMtu?: number | undefined
  readonly maxTunnelMtu?: number | undefined
  readonly rulePriorities?: {
    readonly source: number
    readonly destination: number
    readonly internal: number | undefined
  }
  /** The addresses that the host needs for other purposes, if they overlap an overlay range. */
  readonly rangesInUse?: readonly RangeInUse[]
  /** The keys of the kernel's entries. They are listed only if `rangesInUse` is not empty. */
  readonly existingRoutes?: ReadonlySet<string>
  /**
   * The VXLAN devices that this node needs. One device carries all unencrypted overlay networks,
   * and a second carries all encrypted ones.
   */
  readonly devices: readonly VxlanDevice[]
}

/**
 * A VXLAN device or bridge that should exist in the kernel. Besides having these attributes, it
 * must be up, have IPv6 enabled and have the interface alias `navstar`.
 */
export interface DesiredLink {
  readonly name: string
  readonly kind: 'vxlan' | 'bridge'
  readonly mac: Mac
  readonly mtu: number
  readonly vxlan?: VxlanParameters
}

/** **Source:** RFC 8200 §5 */
const MIN_IPV6_MTU = 1280

/** Returns the VXLAN devices, and a bridge for each network in which this node has a subnet. */
export function buildLinks(node: TunnelConfig): readonly DesiredLink[] {
  const { networks, ownSubnets, vtep, nodeIp, underlay, devices } = node
  const leasedNetworks = new Set(ownSubnets.map(({ networkId }) => networkId))
  // Linux removes IPv6 from a link whose MTU is too small. A link with IPv6 addresses therefore keeps
  // the minimum, and the underlay fragments its largest packets (RFC 8200 §5).
  const mtuOf = (device: VxlanDevice, hasIpv6 = true) =>
    Math.max(
      computeTunnelMtu(node.pathMtu ?? underlay?.mtu, nodeIp, device),
      hasIpv6 ? MIN_IPV6_MTU : 0,
    )
  const tunnels = devices.map((device): DesiredLink => {
    const { name, vni, port } = device
    const vxlan = { vni, port, ...(underlay && { local: nodeIp }), isLearning: false }
    const mtu = Math.min(mtuOf(device), node.maxTunnelMtu ?? Number.POSITIVE_INFINITY)
    return { name, kind: 'vxlan', mac: vtep.mac, mtu, vxlan }
  })
  const bridges = [...networks.values()]
    .filter(({ id }) => leasedNetworks.has(id))
    .map((network): DesiredLink => {
      const hasIpv6 = network.ranges.some(({ cidr }) => !isIpv4(cidr.base))
      const maxMtu = mtuOf(selectDevice(network), hasIpv6)
      const mtu = Math.min(network.mtu ?? maxMtu, maxMtu)
      // Without a fixed MAC, the gateway's MAC would change as ports join and leave the bridge.
      return { name: bridgeNameOf(network.name), kind: 'bridge', mac: vtep.mac, mtu }
    })
  return [...tunnels, ...bridges]
}

/**
 * Returns the addresses, routing rules and routes that this node needs regardless of its peers:
 * VTEP and gateway addresses, and the rules and routes of each network.
 */
export function buildLocalRoutes(node: TunnelConfig): readonly RoutingSpec[] {
  return [
    ...node.devices.flatMap((device) => vtepAddresses(device, node)),
    ...node.ownSubnets.flatMap((subnet) => gatewayAddresses(subnet, node)),
    ...[...node.networks.values()].flatMap((network) => networkEntries(network, node)),
    ...destinationRules(node),
    ...translatedAddressRoutes(node),
    ...[...node.networks.values()].flatMap((network) => internalRules(network, node)),
  ].filter((entry) => isSupported(entry, node))
}

/**
 * Makes the public address of a host behind 1:1 NAT local. Packets for it arrive untranslated from the
 * tunnel and from this host's own clients. An address on a link would also be chosen as a source.
 */
function translatedAddressRoutes(node: TunnelConfig): readonly RoutingSpec[] {
  if (!node.mayBeBehindNat || node.underlay !== undefined) return []
  const destination = formatCidr(toHostPrefix(node.nodeIp))
  return [{ kind: 'route', destination, table: LOCAL_ROUTING_TABLE }]
}

function isSupported(entry: RoutingSpec, { hasIpv6 = true }: TunnelConfig): boolean {
  if (hasIpv6 || entry.kind === 'forwarding') return true
  if (entry.kind === 'rule') return entry.family === 4
  return !(entry.kind === 'route' ? entry.destination : entry.address).includes(':')
}

/**
 * Returns this node's VTEP addresses for one VXLAN device. The devices for unencrypted and
 * encrypted networks both get the same addresses. The latter gets them as /32 and /128, so that the
 * kernel creates only one connected route for the VTEP range.
 */
function vtepAddresses(
  device: VxlanDevice,
  { vtep, ranges }: TunnelConfig,
): readonly RoutingSpec[] {
  const isPlaintext = device === PLAIN_VXLAN
  const { address, address6 } = vtep
  return [address, ...(address6 === undefined ? [] : [address6])].map((each) => {
    const [range, whole] = isIpv4(each) ? [ranges.vtepRange, 32] : [ranges.vtepRange6, 128]
    const prefixLength = isPlaintext ? range.prefixLength : whole
    return { kind: 'address', link: device.name, address: each, prefixLength }
  })
}

/**
 * Returns the gateway addresses to assign to an overlay network's bridge. The containers' gateway
 * is the first host address of each subnet.
 */
function gatewayAddresses(subnet: NodeSubnet, { networks }: TunnelConfig): readonly RoutingSpec[] {
  if (networks.get(subnet.network)?.id !== subnet.networkId) return []
  return subnet.subnets.map(({ base, prefixLength }) => {
    const address = ipFromBigint(ipToBigint(base) + 1n, familyOf(base))
    return { kind: 'address', link: bridgeNameOf(subnet.network), address, prefixLength }
  })
}

/**
 * Returns an overlay network's `ip rule` and its `unreachable` route. The rule selects a separate
 * routing table for packets from the network's containers, so that they reach node IPs through the
 * tunnel. The route keeps packets for unallocated subnets from following the default route.
 */
function networkEntries(
  network: Network,
  { rulePriorities, rangesInUse = [] }: TunnelConfig,
): readonly RoutingSpec[] {
  const table = selectDevice(network) === PLAIN_VXLAN ? NODE_TABLE : ENCRYPTED_TABLE
  const priority = rulePriorities?.source ?? RULE_PRIORITY
  return network.ranges.flatMap(({ cidr }): readonly RoutingSpec[] => [
    { kind: 'rule', family: familyOf(cidr.base), source: formatCidr(cidr), table, priority },
    ...listUnusedPrefixes(cidr, rangesInUse).map(
      (prefix) =>
        ({ kind: 'route', destination: formatCidr(prefix), table: MAIN_ROUTING_TABLE }) as const,
    ),
  ])
}

/**
 * Returns the rules that select the main table for packets to containers and VTEPs. Without them, a
 * host's rule such as `from 10.0.0.1 lookup 100` would send those packets to its default gateway.
 */
function destinationRules(node: TunnelConfig): readonly RoutingSpec[] {
  const { networks, ranges, rulePriorities, rangesInUse = [] } = node
  const priority = rulePriorities?.destination ?? RULE_PRIORITY
  const containers = [...networks.values()].flatMap((each) => each.ranges.map(({ cidr }) => cidr))
  const vteps = containers.length > 0 ? [widenVtepRange(ranges), ranges.vtepRange6] : []
  return [...containers, ...vteps].flatMap((range) => {
    const used = findUsedParts(range, rangesInUse).map(({ cidr }) => cidr)
    const unused = subtractCidrs(range, used)
    return (unused.length > MAX_PREFIXES_PER_RANGE ? [range] : unused).map((prefix) => ({
      kind: 'rule',
      family: familyOf(prefix.base),
      destination: formatCidr(prefix),
      table: MAIN_ROUTING_TABLE,
      priority,
    }))
  })
}

/**
 * Returns the rules that take traffic within an unencrypted network straight to the main table. They
 * change no route, but save a vain lookup in the table of node IPs. The kernel would make it twice for
 * each forwarded packet, because it also validates the source address.
 */
function internalRules(
  network: Network,
  { rulePriorities, rangesInUse = [] }: TunnelConfig,
): readonly RoutingSpec[] {
  const priority = rulePriorities?.internal
  if (priority === undefined || network.isEncrypted) return []
  return network.ranges
    .filter(({ cidr }) => findUsedParts(cidr, rangesInUse).length === 0)
    .map(({ cidr }) => ({
      kind: 'rule',
      family: familyOf(cidr.base),
      source: formatCidr(cidr),
      destination: formatCidr(cidr),
      table: MAIN_ROUTING_TABLE,
      priority,
    }))
}

/**
 * Returns true if the peer's underlay address has the same IP family as this node's, which VXLAN
 * requires.
 */
export function hasSameUnderlayFamily(peer: OverlayPeer, { nodeIp }: TunnelConfig): boolean {
  return familyOf(peer.nodeIp) === familyOf(nodeIp)
}

/**
 * Returns the neighbour entries, FDB entries and routes needed to reach one peer over VXLAN. There
 * is a route to each of the peer's subnets, and one to its node IP for traffic from containers.
 * Packets from an encrypted network are routed through the IPsec-protected VXLAN device, even if
 * their destination network is unencrypted.
 */
export function buildPeerRoutes(peer: OverlayPeer, here: TunnelConfig): readonly RoutingSpec[] {
  if (!hasSameUnderlayFamily(peer, here)) return []
  const { plaintext, encrypted } = groupSubnetsByDevice(peer, here)
  const node = peer.hasUnverifiedNodeIp ? [] : [toHostPrefix(peer.nodeIp)]
  const vtep = needsHostRoute(peer, here) ? [toHostPrefix(peer.address)] : []
  return here.devices.flatMap((device) => {
    const isPlaintext = device === PLAIN_VXLAN
    const [table, others] = isPlaintext
      ? [NODE_TABLE, []]
      : [ENCRYPTED_TABLE, [...listVtepPrefixes(peer, here), ...plaintext]]
    return [
      ...vtepEntries(peer, device),
      ...routes(
        peer,
        device,
        MAIN_ROUTING_TABLE,
        isPlaintext ? [...plaintext, ...vtep] : encrypted,
      ),
      ...routes(peer, device, table, [...node, ...others]),
    ].filter((entry) => isSupported(entry, here))
  })
}

/**
 * Returns a peer's VTEP addresses as host prefixes. An address outside the VTEP ranges is skipped,
 * because a route to it would divert the traffic of a container or another host.
 */
function listVtepPrefixes(
  { address, address6 }: OverlayPeer,
  { ranges }: TunnelConfig,
): readonly Cidr[] {
  return [
    ...(cidrContains(widenVtepRange(ranges), address) ? [address] : []),
    ...(address6 !== undefined && cidrContains(ranges.vtepRange6, address6) ? [address6] : []),
  ].map(toHostPrefix)
}

/**
 * Returns true if a peer's VTEP address is valid, but not covered by the connected route of the
 * VXLAN device. This happens in clusters that have outgrown the default range of 4,094 addresses.
 */
function needsHostRoute({ address }: OverlayPeer, { vtep, ranges }: TunnelConfig): boolean {
  const hostBits = BigInt(32 - ranges.vtepRange.prefixLength)
  if (ipToBigint(address) >> hostBits === ipToBigint(vtep.address) >> hostBits) return false
  return cidrContains(widenVtepRange(ranges), address)
}

/**
 * Splits a peer's subnets into those of unencrypted and those of encrypted networks, which use
 * different VXLAN devices. A subnet is skipped if this node does not know its network, or if it
 * lies outside that network's address range. It is also skipped if its route would cut the host off
 * from one of its links.
 */
function groupSubnetsByDevice({ leases }: OverlayPeer, here: TunnelConfig) {
  const { networks } = here
  const subnets = { plaintext: [] as Cidr[], encrypted: [] as Cidr[] }
  for (const { network: name, networkId, subnets: advertised } of leases) {
    const network = networks.get(name)
    if (network === undefined || network.id !== networkId) continue
    const side = selectDevice(network) === PLAIN_VXLAN ? subnets.plaintext : subnets.encrypted
    side.push(
      ...advertised.filter(
        (subnet) => isWithin(subnet, network) && !wouldCaptureLink(subnet, here),
      ),
    )
  }
  return subnets
}

/**
 * Returns true if a route to a peer's subnet would take addresses from the subnet of one of the
 * host's links. An existing route inside a larger subnet is kept, because containers depend on it.
 */
function wouldCaptureLink(
  subnet: Cidr,
  { rangesInUse = [], existingRoutes }: TunnelConfig,
): boolean {
  return rangesInUse.some(({ kind, cidr }) => {
    if ((kind !== 'uplink' && kind !== 'bridge') || !cidrsOverlap(cidr, subnet)) return false
    if (cidr.prefixLength >= subnet.prefixLength) return cidr.prefixLength === subnet.prefixLength
    return !existingRoutes?.has(`route ${formatCidr(subnet)} table ${MAIN_ROUTING_TABLE}`)
  })
}

/** Returns true if a subnet lies within one of the overlay network's address ranges. */
function isWithin({ base, prefixLength }: Cidr, network: Network): boolean {
  const ranges = network.ranges.filter(({ cidr }) => cidr.prefixLength <= prefixLength)
  return ranges.length > 0 && blockListOf(network).check(base, isIpv4(base) ? 'ipv4' : 'ipv6')
}

const blockLists = new WeakMap<Network, BlockList>()

/**
 * Returns the network's address ranges as a Node.js `BlockList`, which is fast enough to check the
 * subnets of thousands of peers.
 */
function blockListOf(network: Network): BlockList {
  const list = blockLists.get(network) ?? new BlockList()
  if (!blockLists.has(network)) {
    for (const { cidr } of network.ranges) {
      list.addSubnet(cidr.base, cidr.prefixLength, isIpv4(cidr.base) ? 'ipv4' : 'ipv6')
    }
    blockLists.set(network, list)
  }
  return list
}

/**
 * Returns the next-hop addresses for routes to a peer through a VXLAN device. These are normally
 * the peer's VTEP addresses. On the VXLAN device for encrypted networks, the IPv6 next hop is the
 * peer's link-local address instead. Linux would reject the IPv6 VTEP address there, because its
 * prefix is on the other VXLAN device.
 */
function gatewaysOf({ address, address6, mac }: OverlayPeer, device: VxlanDevice): readonly Ip[] {
  if (device === ENCRYPTED_VXLAN) return [address, linkLocalOf(mac)]
  return address6 === undefined ? [address] : [address, address6]
}

function vtepEntries(peer: OverlayPeer, device: VxlanDevice): readonly RoutingSpec[] {
  const { mac, nodeIp } = peer
  const { name: link } = device
  return [
    ...gatewaysOf(peer, device).map(
      (address) => ({ kind: 'neighbour', link, address, mac }) as const,
    ),
    { kind: 'forwarding', link, mac, nodeIp },
  ]
}

/**
 * Returns a route through the VXLAN tunnel to a peer for each of the given subnets. An IPv6 subnet
 * is skipped if the peer has no IPv6 next-hop address.
 */
function routes(
  peer: OverlayPeer,
  device: VxlanDevice,
  table: number,
  subnets: readonly Cidr[],
): readonly RouteSpec[] {
  const [gateway4, gateway6] = gatewaysOf(peer, device)
  return subnets.flatMap((subnet) => {
    const gateway = isIpv4(subnet.base) ? gateway4 : gateway6
    if (gateway === undefined) return []
    const via = { gateway, link: device.name }
    return [{ kind: 'route', destination: formatCidr(subnet), table, via }]
  })
}
