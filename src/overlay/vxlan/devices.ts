/**
 * The names, ports and routing table numbers that the VXLAN tunnels use in the kernel. They must
 * not change, because an upgraded daemon takes over the existing devices and routes. The device
 * `vtep1024`, its UDP port and routing table 42 are the same as in DC/OS, so navstar and DC/OS
 * nodes can reach each other.
 *
 * **Source:** `dcos_overlay_poller.erl`, `dcos_overlay_configure.erl`
 */
import { familyOf, type Ip } from '../../model/ip.ts'
import {
  type Network,
  NODE_ROUTING_TABLE,
  PLAINTEXT_VXLAN_PORT,
  TUNNEL_LINK,
} from '../../model/network.ts'

/** The interface name, VXLAN network identifier and UDP port of a VXLAN device. */
export interface VxlanDevice {
  readonly name: string
  readonly vni: number
  /** The UDP destination port, which is the same on all nodes. */
  readonly port: number
}

/** The VXLAN device that carries the traffic of all unencrypted networks. */
export const PLAIN_VXLAN: VxlanDevice = {
  name: TUNNEL_LINK,
  vni: 1024,
  port: PLAINTEXT_VXLAN_PORT,
}

/**
 * The VXLAN device that carries traffic from or to encrypted networks. The IPsec policies match its
 * UDP port.
 */
export const ENCRYPTED_VXLAN: VxlanDevice = { name: 'vtep1025', vni: 1025, port: 64_001 }

/** Returns the VXLAN device that carries packets to a network. */
export function selectDevice({ isEncrypted }: Pick<Network, 'isEncrypted'>): VxlanDevice {
  return isEncrypted ? ENCRYPTED_VXLAN : PLAIN_VXLAN
}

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
 * The routing table for packets from containers in encrypted overlay networks. It sends them to
 * other nodes through the VXLAN device that IPsec protects.
 */
export const ENCRYPTED_TABLE = 43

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
/** ESP overhead: header 8, IV 8, trailer up to 5, ICV 16. **Source:** RFC 4303 §2, RFC 4106 */
const ESP_BYTES = 37

/** The MTU to assume if the underlay link is unknown. */
export const ETHERNET_MTU = 1500

/**
 * Returns the underlay MTU minus the encapsulation overhead, e.g. 1450 for 1500.
 *
 * @param underlayMtu the smallest MTU on the way to the peers
 */
export function computeTunnelMtu(
  underlayMtu: number | undefined,
  nodeIp: Ip,
  device: VxlanDevice,
): number {
  const esp = device === ENCRYPTED_VXLAN ? ESP_BYTES : 0
  return (underlayMtu ?? ETHERNET_MTU) - IP_BYTES[familyOf(nodeIp)] - VXLAN_BYTES - esp
}
