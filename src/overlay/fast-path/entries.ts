/**
 * Computes the fast path's map entries and the links that need its programs, without any I/O. A
 * container or subnet that has no entry stays on the kernel path, so unusual cases simply get none.
 * Keys and values are hexadecimal strings.
 *
 * **Source:** the structs in `native/bpf/src/overlay_flow.h`
 */
import type { CacheEntry } from '../../base/entry-cache.ts'
import type { ConntrackTuple } from '../../kernel/conntrack.ts'
import { addressToHex, uint32ToHex } from '../../kernel/nftables-sets.ts'
import type { Link } from '../../kernel/routes.ts'
import { type Cidr, cidrContains, cidrsOverlap, toHostPrefix } from '../../model/cidr.ts'
import { familyOf, type Ip, isIpv4 } from '../../model/ip.ts'
import {
  bridgeNameOf,
  mayConnect,
  type Network,
  type NodeSubnet,
  WIREGUARD_LINK,
} from '../../model/network.ts'
import type { OverlayPeer } from '../peers/peer.ts'
import type { PortBinding } from '../policy/port-security-rules.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'

/** The labels of the map `counters`, in the order of `enum counter` in `overlay.bpf.c`. */
export const PACKET_COUNTERS = [
  'local',
  'sent_directly',
  'sent_by_vtep',
  'received_directly',
  'received_by_vtep',
] as const

/** The networks that may use the fast path, and the parts of their ranges that the host uses itself. */
export interface AcceleratedNetworks {
  readonly networks: readonly Network[]
  readonly hostRanges: readonly Cidr[]
}

/** The state of the host that decides which of its links and containers the fast path serves. */
export interface FastPathHost {
  readonly links: readonly Link[]
  /** The indexes of the links with a qdisc, which the fast path would bypass. */
  readonly shapedLinks: ReadonlySet<number>
  /** True if the traffic between nodes is routed over WireGuard, and does not use the VXLAN device. */
  readonly isEncrypted?: boolean
  /** The links on which tunnel packets are likely to travel. */
  readonly uplinks: readonly { readonly index: number; readonly hasIngressQdisc: boolean }[]
  /** Undefined if the VXLAN device must encapsulate and decapsulate every packet. */
  readonly directNodeIp: Ip | undefined
  /** The range from which the kernel chooses the outer source port. */
  readonly sourcePorts: { readonly first: number; readonly last: number }
}

/** A container that the fast path serves. */
export interface AcceleratedContainer extends PortBinding {
  readonly index: number
  readonly network: Network
  readonly mtu: number
}

/** A program at the ingress or egress of a link. */
export interface Hook {
  readonly program: string
  readonly linkIndex: number
  readonly isEgress: boolean
}

function findVtep(links: readonly Link[]): Link | undefined {
  return links.find(({ name }) => name === VXLAN_DEVICE.name)
}

/** Returns the VXLAN device if the fast path may send packets past it. */
function findUsableVtep({ links, shapedLinks }: FastPathHost): Link | undefined {
  const vtep = findVtep(links)
  return vtep?.isUp && !shapedLinks.has(vtep.index) ? vtep : undefined
}

function findWireguard({ links }: FastPathHost): Link | undefined {
  return links.find(({ name, isUp }) => name === WIREGUARD_LINK && isUp)
}

/** Returns the device through which the fast path sends to other nodes, if it may. */
export function findTunnel(host: FastPathHost): Link | undefined {
  return host.isEncrypted ? findWireguard(host) : findUsableVtep(host)
}

/** Selects the containers whose veth and bridge are up and do nothing to packets but forward them. */
export function selectContainers(
  { networks, hostRanges }: AcceleratedNetworks,
  { links, shapedLinks }: FastPathHost,
  node: {
    readonly bindings: readonly PortBinding[]
    readonly ownSubnets: readonly NodeSubnet[]
  },
): readonly AcceleratedContainer[] {
  const usable = links.filter(({ index, isUp }) => isUp && !shapedLinks.has(index))
  const byIndex = new Map(usable.map((link) => [link.index, link]))
  const gateway = findVtep(links)?.mac
  const uses = Map.groupBy(
    node.bindings.flatMap(({ addresses }) => addresses),
    (address) => address,
  )
  return node.bindings.flatMap((binding) => {
    const veth = byIndex.get(binding.index ?? 0)
    const bridge = byIndex.get(veth?.masterIndex ?? 0)
    const network = networks.find(({ name }) => bridgeNameOf(name) === bridge?.name)
    if (veth === undefined || network === undefined || bridge === undefined) return []
    if (bridge.mac !== gateway) return []
    const leases = node.ownSubnets.filter(({ networkId }) => networkId === network.id)
    const addresses = binding.addresses.filter(
      (address) =>
        uses.get(address)?.length === 1 &&
        leases.some(({ subnets }) => subnets.some((subnet) => cidrContains(subnet, address))) &&
        !hostRanges.some((range) => cidrContains(range, address)),
    )
    const mtu = Math.min(veth.mtu, bridge.mtu)
    return addresses.length > 0 ? [{ ...binding, index: veth.index, addresses, network, mtu }] : []
  })
}

/** Returns the programs for a container's veth. */
export function listContainerHooks({ index: linkIndex }: AcceleratedContainer): readonly Hook[] {
  return [
    { program: 'after_kernel', linkIndex, isEgress: true },
    { program: 'from_container', linkIndex, isEgress: false },
  ]
}

/** Returns the programs for the tunnel devices and the uplinks. */
export function listTunnelHooks(host: FastPathHost): readonly Hook[] {
  const linkIndex = findWireguard(host)?.index
  if (linkIndex === undefined) return listVxlanHooks(host)
  return [
    { program: 'to_wireguard', linkIndex, isEgress: true },
    { program: 'from_wireguard', linkIndex, isEgress: false },
    ...listVxlanHooks(host),
  ]
}

function listVxlanHooks(host: FastPathHost): readonly Hook[] {
  const vtep = findUsableVtep(host)
  if (vtep === undefined) return []
  const uplinks = host.directNodeIp === undefined ? [] : host.uplinks
  return [
    { program: 'after_kernel', linkIndex: vtep.index, isEgress: true },
    { program: 'from_vtep', linkIndex: vtep.index, isEgress: false },
    ...uplinks.flatMap(({ index: linkIndex, hasIngressQdisc }) => [
      { program: 'to_uplink', linkIndex, isEgress: true },
      ...(hasIngressQdisc ? [] : [{ program: 'from_uplink', linkIndex, isEgress: false }]),
    ]),
  ]
}

/** Encodes `struct settings` without its first field, the generation. */
export function encodeSettings(host: FastPathHost): string {
  const gateway = findVtep(host.links)?.mac ?? '00'.repeat(6)
  const tunnel = findTunnel(host)
  const { first, last } = host.sourcePorts
  const sizes = [tunnel?.mtu ?? 0, first, last].map(uint16ToHex).join('')
  const nodeIp = encodeNodeIp(tunnel && host.directNodeIp)
  return uint32ToHex(tunnel?.index ?? 0) + nodeIp + gateway.replaceAll(':', '') + sizes
}

/** Returns the entries for this node's containers, and for the other networks that they may reach. */
export function buildLocalEntries(
  networks: readonly Network[],
  containers: readonly AcceleratedContainer[],
): readonly CacheEntry[] {
  const endpoints = containers.flatMap(({ addresses, network, index, mac, mtu }) => {
    const value = `${network.id}${uint32ToHex(index)}00000000${mac.replaceAll(':', '')}${uint16ToHex(mtu)}`
    return addresses.map((address) => toEndpointRow(encodeKey(toHostPrefix(address)), value))
  })
  const pairs = [...new Set(containers.map(({ network }) => network))].flatMap((local) =>
    networks
      .filter((other) => other.id !== local.id && mayCommunicate(local, other))
      .map((other) => ({ table: 'allowed', key: local.id + other.id, value: '01' })),
  )
  return [...endpoints, ...pairs]
}

/** Returns the entries for the subnets of a peer. */
export function buildPeerEntries(
  { leases, nodeIp, mac }: OverlayPeer,
  { networks, hostRanges }: AcceleratedNetworks,
): readonly CacheEntry[] {
  return leases.flatMap(({ networkId, subnets }) => {
    const { ranges = [], mtu = 0xffff } = networks.find(({ id }) => id === networkId) ?? {}
    const value = `${networkId}00000000${encodeNodeIp(nodeIp)}${mac.replaceAll(':', '')}${uint16ToHex(mtu)}`
    const isRouted = (subnet: Cidr) =>
      ranges.some(
        ({ cidr }) => cidr.prefixLength <= subnet.prefixLength && cidrContains(cidr, subnet.base),
      ) && !hostRanges.some((range) => cidrsOverlap(range, subnet))
    return subnets.filter(isRouted).map((subnet) => toEndpointRow(encodeKey(subnet), value))
  })
}

/** True if an entry that was read from the kernel has the form of {@link buildPeerEntries}. */
export function isPeerEntry({ table, value }: CacheEntry): boolean {
  return table === 'endpoints' && /^.{16}0{8}/.test(value)
}

/** **Source:** `FIRST_CLIENT_PORT` in `overlay_flow.h` */
const FIRST_CLIENT_PORT = 32_768
const FLOW_BYTES = 88

/** True if the programs would have accelerated a direct connection, had they seen its handshake. */
export function isAdoptable(
  { source, destination: { address } }: ConntrackTuple,
  { networks, hostRanges }: AcceleratedNetworks,
  node: { readonly served: ReadonlySet<Ip>; readonly ownSubnets: readonly NodeSubnet[] },
): boolean {
  const isIn = (ranges: readonly Cidr[]) => ranges.some((range) => cidrContains(range, address))
  const isRemote =
    isIn(networks.flatMap(({ ranges }) => ranges.map(({ cidr }) => cidr))) &&
    !isIn([...hostRanges, ...node.ownSubnets.flatMap(({ subnets }) => subnets)])
  return source.port >= FIRST_CLIENT_PORT && (isRemote || node.served.has(address))
}

/** Encodes a TCP flow of generation zero, whose endpoints the programs look up at its next segment. */
export function buildFlowEntry({ source, destination }: ConntrackTuple): CacheEntry {
  const sides = [source, destination].map(({ address, port }) => {
    const hex = addressToHex(address).padEnd(32, '0')
    // The programs compare addresses as two little-endian 64-bit words.
    const order = Buffer.from(hex, 'hex').swap64()
    return { hex, order, port: port.toString(16).padStart(4, '0') }
  })
  sides.sort((left, right) => left.order.compare(right.order))
  const fields = [...sides.map(({ hex }) => hex), ...sides.map(({ port }) => port)]
  const key = fields.join('') + uint32ToHex(familyOf(source.address))
  return { table: 'tcp_flows', key, value: '00'.repeat(FLOW_BYTES) }
}

/** The direction needs no entry, because the programs accelerate only what the kernel has just let pass. */
function mayCommunicate(left: Network, right: Network): boolean {
  return mayConnect(left, right) || mayConnect(right, left)
}

function toEndpointRow(key: string, value: string): CacheEntry {
  return { table: 'endpoints', key, value }
}

/** Encodes `struct endpoint_key`, whose prefix also covers the IP version. */
function encodeKey({ base, prefixLength }: Cidr): string {
  const address = addressToHex(base).padEnd(36, '0')
  return uint32ToHex(16 + prefixLength) + uint16ToHex(familyOf(base)) + address
}

function encodeNodeIp(address: Ip | undefined): string {
  return address !== undefined && isIpv4(address) ? addressToHex(address) : '00000000'
}

/** Encodes a number in the host's byte order, which is little-endian on all supported architectures. */
function uint16ToHex(value: number): string {
  return uint32ToHex(value).slice(0, 4)
}
