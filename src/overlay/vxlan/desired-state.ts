/**
 * Computes the kernel objects that the tunnels need, without any I/O. This node needs a VXLAN
 * device, bridges, their addresses, and rules and a reject route per network. Each peer needs
 * static neighbour and FDB entries and routes, so the device never floods or learns.
 */

import { BlockList } from 'node:net'
import { INGRESS_MASK, OUTSIDE_CLIENT_BITS } from '../../kernel/marks.ts'
import type { VxlanParameters } from '../../kernel/routes.ts'
import {
  aggregateCidrs,
  type Cidr,
  cidrContains,
  cidrsOverlap,
  findUsedParts,
  formatCidr,
  listUnusedPrefixes,
  MAX_PREFIXES_PER_RANGE,
  mayComeFromDhcp,
  parseCidr,
  type RangeInUse,
  subtractCidrs,
  toHostPrefix,
} from '../../model/cidr.ts'
import { familyOf, type Ip, ipFromBigint, ipToBigint, isIpv4 } from '../../model/ip.ts'
import type { Mac } from '../../model/mac.ts'
import {
  bridgeNameOf,
  MIN_IPV6_MTU,
  type Network,
  type NetworkName,
  type NodeSubnet,
  type Vtep,
  WIREGUARD_LINK,
} from '../../model/network.ts'
import { listVtepAddresses, listVtepRanges, type VtepRanges, widenVtepRange } from '../config.ts'
import type { EncryptionStage, OverlayPeer } from '../peers/peer.ts'
import {
  computeTunnelMtu,
  computeWireguardMtu,
  LOCAL_ROUTING_TABLE,
  MAIN_ROUTING_TABLE,
  NODE_TABLE,
  REVERSE_PATH_MARK,
  RULE_PRIORITY,
  VXLAN_DEVICE,
  WIREGUARD_TABLES,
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
  }
  /** The addresses that the host needs for other purposes, if they overlap an overlay range. */
  readonly rangesInUse?: readonly RangeInUse[]
  /** The keys of the kernel's entries. They are listed only if `rangesInUse` is not empty. */
  readonly existingRoutes?: ReadonlySet<string>
  /** Undefined while this node does not encrypt. */
  readonly stage?: EncryptionStage | undefined
  readonly isWireguardUp?: boolean
}

/** True if VXLAN packets leave only through WireGuard. */
export function isSendingEncrypted(stage: EncryptionStage | undefined): boolean {
  return stage === 'sending' || stage === 'enforcing'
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

/** Returns the VXLAN device, and a bridge for each network in which this node has a subnet. */
export function buildLinks(node: TunnelConfig): readonly DesiredLink[] {
  const { networks, ownSubnets, vtep, nodeIp, underlay, stage } = node
  if (networks.size === 0) return []
  const leasedNetworks = new Set(ownSubnets.map(({ networkId }) => networkId))
  const vxlanMtu = computeTunnelMtu(
    node.pathMtu ?? underlay?.mtu,
    nodeIp,
    isSendingEncrypted(stage),
  )
  const routedMtu = isSendingEncrypted(stage) ? computeWireguardMtu(vxlanMtu, nodeIp) : vxlanMtu
  // Linux removes IPv6 from a link whose MTU is too small. A link with IPv6 addresses therefore keeps
  // the minimum, and the underlay fragments its largest packets (RFC 8200 §5).
  const withIpv6 = (mtu: number) => Math.max(mtu, MIN_IPV6_MTU)
  const { name, vni, port } = VXLAN_DEVICE
  const vxlan = { vni, port, ...(underlay && { local: nodeIp }), isLearning: false }
  const tunnelMtu = Math.min(withIpv6(vxlanMtu), node.maxTunnelMtu ?? Number.POSITIVE_INFINITY)
  const bridges = [...networks.values()]
    .filter(({ id }) => leasedNetworks.has(id))
    .map((network): DesiredLink => {
      const hasIpv6 = network.ranges.some(({ cidr }) => !isIpv4(cidr.base))
      const maxMtu = hasIpv6 ? withIpv6(routedMtu) : routedMtu
      const mtu = Math.min(network.mtu ?? maxMtu, maxMtu)
      // Without a fixed MAC, the gateway's MAC would change as ports join and leave the bridge.
      return { name: bridgeNameOf(network.name), kind: 'bridge', mac: vtep.mac, mtu }
    })
  return [{ name, kind: 'vxlan', mac: vtep.mac, mtu: tunnelMtu, vxlan }, ...bridges]
}

/**
 * Returns the addresses, routing rules and routes that this node needs regardless of its peers:
 * VTEP and gateway addresses, and the rules and routes of each network.
 */
export function buildLocalRoutes(node: TunnelConfig): readonly RoutingSpec[] {
  return [
    ...vxlanEncryptionRules(node),
    ...wireguardRules(node),
    ...vtepAddresses(node),
    ...node.ownSubnets.flatMap((subnet) => gatewayAddresses(subnet, node)),
    ...unreachableRoutes(node),
    ...sourceRules(node),
    ...destinationRules(node),
    ...translatedAddressRoutes(node),
  ].filter((entry) => isSupported(entry, node))
}

/**
 * Returns this node's overlay addresses, each with the prefix for which the kernel adds a route. A prefix
 * that overlaps a range in use is omitted, so that the host's own route to that range is never replaced.
 */
export function listConnectedPrefixes(node: TunnelConfig) {
  return buildLocalRoutes(node).flatMap((spec) => {
    if (spec.kind !== 'address') return []
    const prefix = parseCidr(`${spec.address}/${spec.prefixLength}`)
    if (prefix === undefined || findUsedParts(prefix, node.rangesInUse ?? []).length > 0) return []
    return { spec, destination: formatCidr(prefix) }
  })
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

function vtepAddresses({ networks, vtep, ranges }: TunnelConfig): readonly RoutingSpec[] {
  if (networks.size === 0) return []
  return [vtep.address, ...(vtep.address6 ? [vtep.address6] : [])].map((address) => {
    const { prefixLength } = isIpv4(address) ? ranges.vtepRange : ranges.vtepRange6
    return { kind: 'address', link: VXLAN_DEVICE.name, address, prefixLength }
  })
}

/** Returns the rules that send VXLAN through WireGuard. They precede those of ingress and of the host. */
function vxlanEncryptionRules({ stage, nodeIp }: TunnelConfig): readonly RoutingSpec[] {
  if (stage === undefined) return []
  const family = familyOf(nodeIp)
  const rule = { kind: 'rule', family, table: WIREGUARD_TABLES.vxlan, priority: 7 } as const
  return [
    ...(family === 6 ? [{ ...rule, mark: REVERSE_PATH_MARK }] : []),
    ...(isSendingEncrypted(stage)
      ? [{ ...rule, inputLink: 'lo', udpPort: VXLAN_DEVICE.port }]
      : []),
  ]
}

/**
 * Returns the rules that route cluster addresses over WireGuard without VXLAN. They exclude the marks of
 * ingress: an outside client's address is no allowed IP, and a node that is a client expects its replies
 * on the underlay.
 */
function wireguardRules(node: TunnelConfig): readonly RoutingSpec[] {
  if (node.stage !== 'enforcing') return []
  const rule = { kind: 'rule', priority: 10 } as const
  const sources = aggregateCidrs([...listRanges(node), ...listVtepRanges(node.ranges)])
  const family = familyOf(node.nodeIp)
  const toCluster = { ...rule, markMask: OUTSIDE_CLIENT_BITS, table: WIREGUARD_TABLES.cluster }
  const toNodes = { ...rule, family, markMask: INGRESS_MASK, table: WIREGUARD_TABLES.nodes }
  return [
    { ...toCluster, family: 4 },
    { ...toCluster, family: 6 },
    ...sources
      .filter(({ base }) => familyOf(base) === family)
      .map((prefix) => ({ ...toNodes, source: formatCidr(prefix) })),
  ]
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

function listRanges({ networks }: TunnelConfig): readonly Cidr[] {
  return [...networks.values()].flatMap(({ ranges }) => ranges.map(({ cidr }) => cidr))
}

/** Returns the routes that keep packets for unallocated subnets from following the default route. */
function unreachableRoutes(node: TunnelConfig): readonly RoutingSpec[] {
  return listRanges(node)
    .flatMap((range) => listUnusedPrefixes(range, node.rangesInUse ?? []))
    .map((prefix) => ({
      kind: 'route',
      destination: formatCidr(prefix),
      table: MAIN_ROUTING_TABLE,
    }))
}

/**
 * Returns the rules with which containers reach node IPs through the tunnel. Every route lookup of the
 * host walks the rules, so adjacent networks share them.
 */
function sourceRules(node: TunnelConfig): readonly RoutingSpec[] {
  return aggregateCidrs(listRanges(node)).map((prefix) => ({
    kind: 'rule',
    family: familyOf(prefix.base),
    source: formatCidr(prefix),
    table: NODE_TABLE,
    priority: node.rulePriorities?.source ?? RULE_PRIORITY,
  }))
}

/**
 * Returns the rules that select the main table for packets to containers and VTEPs. Without them, a
 * host's rule such as `from 10.0.0.1 lookup 100` would send those packets to its default gateway.
 */
function destinationRules(node: TunnelConfig): readonly RoutingSpec[] {
  const { ranges, rulePriorities, rangesInUse = [] } = node
  const priority = rulePriorities?.destination ?? RULE_PRIORITY
  const containers = aggregateCidrs(listRanges(node))
  const vteps = containers.length > 0 ? listVtepRanges(ranges) : []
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
 * Returns true if the peer's underlay address has the same IP family as this node's, which VXLAN
 * requires.
 */
export function hasSameUnderlayFamily(peer: OverlayPeer, { nodeIp }: TunnelConfig): boolean {
  return familyOf(peer.nodeIp) === familyOf(nodeIp)
}

/**
 * Returns the neighbour entries, FDB entries and routes needed to reach one peer over VXLAN. There
 * is a route to each of the peer's subnets, and one to its node IP for traffic from containers.
 */
export function buildPeerRoutes(peer: OverlayPeer, here: TunnelConfig): readonly RoutingSpec[] {
  if (!hasSameUnderlayFamily(peer, here)) return []
  const node = peer.hasUnverifiedNodeIp ? [] : [toHostPrefix(peer.nodeIp)]
  const vtep = needsHostRoute(peer, here) ? [toHostPrefix(peer.address)] : []
  const subnets = listSubnets(peer, here.networks).filter((each) => !wouldCaptureLink(each, here))
  const tunnel = [
    ...vtepEntries(peer),
    ...routes(peer, MAIN_ROUTING_TABLE, [...subnets, ...vtep]),
    ...routes(peer, NODE_TABLE, node),
  ]
  return [...wireguardRoutes(peer, here), ...(here.networks.size > 0 ? tunnel : [])].filter(
    (entry) => isSupported(entry, here),
  )
}

/** Returns the routes to a peer through WireGuard, and the `unreachable` route that outlives the device. */
function wireguardRoutes(peer: OverlayPeer, here: TunnelConfig): readonly RouteSpec[] {
  if (here.stage === undefined) return []
  const route = (table: number, prefix: Cidr) =>
    ({ kind: 'route', destination: formatCidr(prefix), table }) as const
  const node = toHostPrefix(peer.nodeIp)
  const reject = route(WIREGUARD_TABLES.vxlan, node)
  if (!here.isWireguardUp) return [reject]
  const via = { link: WIREGUARD_LINK }
  const cluster = listPeerPrefixes(peer, here).filter((each) => !overlapsHost(each, here))
  const routed = [
    ...cluster.map((prefix) => route(WIREGUARD_TABLES.cluster, prefix)),
    ...(peer.hasUnverifiedNodeIp ? [] : [route(WIREGUARD_TABLES.nodes, node)]),
  ]
  return [
    reject,
    // Peers accept VXLAN only from the node IP, which the kernel does not choose behind NAT.
    { ...reject, via: { ...via, ...(!here.underlay && { source: here.nodeIp }) } },
    ...routed.map((each) => ({ ...each, via })),
  ]
}

/** The main table decides between such a prefix and the host's own bridge or seed. */
function overlapsHost(prefix: Cidr, { rangesInUse = [] }: TunnelConfig): boolean {
  return rangesInUse.some((used) => !mayComeFromDhcp(used) && cidrsOverlap(used.cidr, prefix))
}

/** Lists a peer's subnets and VTEP addresses, as far as they lie within the ranges that this node knows. */
export function listPeerPrefixes(
  peer: OverlayPeer,
  { networks, ranges }: Pick<TunnelConfig, 'networks' | 'ranges'>,
): readonly Cidr[] {
  return [...listSubnets(peer, networks), ...listVtepAddresses(peer, ranges).map(toHostPrefix)]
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

/** Skips a subnet if this node does not know its network, or if it lies outside that network's range. */
function listSubnets({ leases }: OverlayPeer, networks: TunnelConfig['networks']): readonly Cidr[] {
  return leases.flatMap(({ network: name, networkId, subnets }) => {
    const network = networks.get(name)
    return network?.id === networkId ? subnets.filter((each) => isWithin(each, network)) : []
  })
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

function vtepEntries({ address, address6, mac, nodeIp }: OverlayPeer): readonly RoutingSpec[] {
  const { name: link } = VXLAN_DEVICE
  return [
    ...[address, ...(address6 ? [address6] : [])].map(
      (each) => ({ kind: 'neighbour', link, address: each, mac }) as const,
    ),
    { kind: 'forwarding', link, mac, nodeIp },
  ]
}

/**
 * Returns a route through the VXLAN tunnel to a peer for each of the given subnets. An IPv6 subnet
 * is skipped if the peer has no IPv6 next-hop address.
 */
function routes(peer: OverlayPeer, table: number, subnets: readonly Cidr[]): readonly RouteSpec[] {
  return subnets.flatMap((subnet) => {
    const gateway = isIpv4(subnet.base) ? peer.address : peer.address6
    if (gateway === undefined) return []
    const via = { gateway, link: VXLAN_DEVICE.name }
    return [{ kind: 'route', destination: formatCidr(subnet), table, via }]
  })
}
