/**
 * The names, ports and routing table numbers that the VXLAN tunnels use in the kernel. They must
 * not change, because an upgraded daemon takes over the existing devices and routes. The device
 * `vtep1024`, its UDP port and routing table 42 are the same as in DC/OS, so navstar and DC/OS
 * nodes can reach each other.
 *
 * **Source:** `dcos_overlay_poller.erl`, `dcos_overlay_configure.erl`
 */
import { familyOf, type Ip } from '../../model/ip.ts'
import { NODE_ROUTING_TABLE, TUNNEL_LINK, VXLAN_PORT } from '../../model/network.ts'

/** The interface name, VXLAN network identifier and UDP port of the device that carries all networks. */
export const VXLAN_DEVICE = { name: TUNNEL_LINK, vni: 1024, port: VXLAN_PORT } as const

/**
 * The routing protocol number (`proto` in `ip route`) that marks routes and rules as belonging to
 * navstar's overlay. navstar's load balancer uses 117 and 118.
 */
export const OVERLAY_PROTOCOL = 119

/**
 * The routing table for packets from containers to the IP addresses of other nodes. It sends them
 * through the VXLAN tunnel without NAT, so that the receiving node sees the container's address.
 */
export const NODE_TABLE: number = NODE_ROUTING_TABLE

/**
 * The routing tables that lead into WireGuard (ADR 51). A packet that misses the last two takes the VXLAN
 * device, and therefore reaches the first.
 */
export const WIREGUARD_TABLES = {
  /** For VXLAN packets. It rejects them while the device is missing. */
  vxlan: 43,
  /** Has the subnets and VTEP addresses of the peers. */
  cluster: 44,
  /** Has their node IPs, for packets from containers and VTEP addresses. */
  nodes: 45,
} as const

/**
 * Selects the table for VXLAN in firewalld's IPv6 reverse path filter, which ignores ports. It has none of
 * the bits with which Kubernetes or CNI plugins request masquerading.
 */
export const REVERSE_PATH_MARK = 0x1043

/** The kernel's main routing table (`RT_TABLE_MAIN`). */
export const MAIN_ROUTING_TABLE = 254
/** The table of the host's own addresses (`RT_TABLE_LOCAL`). */
export const LOCAL_ROUTING_TABLE = 255

/** The priority of the overlay's routing rules (`ip rule`), unless the host has earlier rules. */
export const RULE_PRIORITY = 9999

/**
 * The metric of the `unreachable` route that covers an overlay network's whole address range. It is
 * high, so that any other route for the same prefix takes precedence.
 */
export const REJECT_METRIC = 65_535

/** The size of the inner Ethernet, VXLAN and UDP headers. **Source:** RFC 7348 §5 */
const VXLAN_BYTES = 14 + 8 + 8
const IP_BYTES = { 4: 20, 6: 40 } as const
/** The UDP header, and the header and tag of WireGuard. **Source:** its whitepaper, §5.4.6 */
const WIREGUARD_BYTES = 8 + 16 + 16
const WIREGUARD_PADDING = 16

/** The MTU to assume if the underlay link is unknown. */
export const ETHERNET_MTU = 1500

/**
 * Returns the underlay MTU minus the encapsulation overhead, e.g. 1450 for 1500, or 1390 with
 * encryption.
 *
 * @param underlayMtu the smallest MTU on the way to the peers
 */
export function computeTunnelMtu(
  underlayMtu: number | undefined,
  nodeIp: Ip,
  isEncrypted = false,
): number {
  const [mtu, ipBytes] = [underlayMtu ?? ETHERNET_MTU, IP_BYTES[familyOf(nodeIp)]]
  const payload = mtu - ipBytes - WIREGUARD_BYTES
  return (isEncrypted ? payload - (payload % WIREGUARD_PADDING) : mtu) - ipBytes - VXLAN_BYTES
}

/** Returns the MTU at which the WireGuard device carries the packets of the VXLAN device unfragmented. */
export function computeWireguardMtu(tunnelMtu: number, nodeIp: Ip): number {
  return tunnelMtu + IP_BYTES[familyOf(nodeIp)] + VXLAN_BYTES
}
