/**
 * Types for rtnetlink objects: links, addresses, routes, routing rules and neighbours. They are
 * exchanged with the native addon as JSON, so the field names must match the Rust side.
 * `namespace.ts` implements {@link RtnetlinkApi}.
 *
 * **Source:** `include/uapi/linux/rtnetlink.h`
 */
import type { Ip, IpFamily } from '../model/ip.ts'
import type { Mac } from '../model/mac.ts'
import type { KernelOutcome } from './operation.ts'

/** A network device. */
export interface Link {
  readonly index: number
  readonly name: string
  /** For example `veth`, `bridge` or `vxlan`. Absent for physical devices and loopback. */
  readonly kind?: string
  /** The administrative state (IFF_UP), regardless of carrier. */
  readonly isUp: boolean
  readonly isLoopback: boolean
  /** The link's MTU in bytes. */
  readonly mtu: number
  readonly mac?: Mac
  /** The index of the bridge that this link is a port of. */
  readonly masterIndex?: number
  /** The free-text interface alias, such as `navstar`. */
  readonly alias?: string
  readonly vxlan?: VxlanParameters
  /** Bit N makes a bridge treat frames to 01:80:c2:00:00:0N like ordinary multicast. */
  readonly groupForwardMask?: number
  /** Set for a bridge port that may send a frame back to its sender. */
  readonly isHairpin?: boolean
}

/** The parameters of a VXLAN device. Changing the VNI or the port requires recreating the device. */
export interface VxlanParameters {
  /** The VXLAN network identifier. */
  readonly vni: number
  /** The UDP destination port. */
  readonly port: number
  /** The source address of encapsulated packets. */
  readonly local?: Ip
  /** Whether the device learns FDB entries from received packets. */
  readonly isLearning: boolean
}

/** An IP address that is assigned to a link. */
export interface LinkAddress {
  readonly linkIndex: number
  readonly address: Ip
  readonly prefixLength: number
  /** `RT_SCOPE_…`: 0 global, 253 link, 254 host. */
  readonly scope: number
  /** True if the kernel avoids this IPv6 address as a source. */
  readonly isDeprecated?: boolean
}

/** `RTPROT_KERNEL`, the protocol of the routes that the kernel adds for an address. */
export const PROTOCOL_KERNEL = 2
export const SCOPE_LINK = 253

/** The `RTPROT_…` numbers of navstar's routes: two dataplanes, the overlay, DNS and ingress. */
export const OWN_PROTOCOLS: readonly number[] = [117, 118, 119, 120, 121]

/** A route. The next hops of a multipath route are omitted. */
export interface Route {
  /** A prefix such as `11.0.0.0/8`. The default route has `0.0.0.0/0` or `::/0`. */
  readonly destination: string
  readonly gateway?: string
  readonly linkIndex?: number
  /** The source address for locally generated packets whose socket is not bound to one. */
  readonly preferredSource?: string
  /** The routing table ID: 254 is main and 255 is local. */
  readonly table: number
  /** `RTPROT_…`: identifies the route's creator, for example 2 for the kernel. */
  readonly protocol: number
  /** `RT_SCOPE_…`: 0 global, 253 link, 254 host. */
  readonly scope: number
  /** `RTN_…`: 1 unicast, 2 local, 6 blackhole. */
  readonly type: number
  /** The route's metric. IPv6 defaults to 1024. */
  readonly priority?: number
  /** The `onlink` flag: treats the gateway as directly reachable. Defaults to false. */
  readonly isOnlink?: boolean
}

/** The properties of a route that limit the size of its packets. */
export interface RoutePath {
  /** The outgoing links. A multipath route has several. */
  readonly linkIndexes: readonly number[]
  /** The route's own MTU (`mtu` in `ip route`). */
  readonly mtu?: number
}

/** A policy routing rule (`ip rule`) that selects a routing table. */
export interface RoutingRule {
  readonly family: IpFamily
  /** Rules with lower values are evaluated first. */
  readonly priority: number
  readonly table: number
  /** Matches only packets from this prefix, such as `9.0.0.0/8`. */
  readonly source?: string
  readonly destination?: string
  /** Matches only packets with this firewall mark. */
  readonly mark?: number
  /** The bits of the mark that are compared. Absent if all are. */
  readonly markMask?: number
  readonly inputLink?: string
  /** Matches only UDP packets to this port. */
  readonly udpPort?: number
  /** `RTPROT_…`: identifies the rule's creator. */
  readonly protocol?: number
}

/** An ARP or NDP neighbour entry, or an FDB entry. */
export interface Neighbour {
  readonly linkIndex: number
  /** The neighbour's address. For an FDB entry, the address of the remote VTEP. */
  readonly address?: Ip
  readonly mac?: Mac
  /** `NUD_…`: 0x80 permanent, 0x40 no ARP, 0x02 reachable. */
  readonly state: number
  /** True for an FDB entry (`bridge fdb`). Defaults to false. */
  readonly isForwarding?: boolean
}

/** One rtnetlink request that changes a link, address, route, routing rule or neighbour. */
export type RouteOperation =
  | { readonly kind: 'addRoute' | 'replaceRoute' | 'deleteRoute'; readonly route: Route }
  | { readonly kind: 'addAddress' | 'deleteAddress'; readonly address: LinkAddress }
  | { readonly kind: 'addRule' | 'deleteRule'; readonly rule: RoutingRule }
  | { readonly kind: 'replaceNeighbour' | 'deleteNeighbour'; readonly neighbour: Neighbour }
  | LinkOperation

/** One rtnetlink request that creates, changes or deletes a link. */
export type LinkOperation =
  | {
      readonly kind: 'addLink'
      /** The interface name, at most 15 bytes. */
      readonly name: string
      readonly linkKind: 'bridge' | 'vxlan' | 'wireguard'
      readonly mtu?: number
      /** The link's MAC address. If absent, the kernel picks a random one. */
      readonly mac?: Mac
      readonly vxlan?: VxlanParameters
    }
  | {
      /** Modifies an existing link. Only the attributes that are present are changed. */
      readonly kind: 'setLink'
      readonly index: number
      readonly isUp?: boolean
      readonly mtu?: number
      /** Setting it deletes the link's neighbour entries, even if the address stays the same. */
      readonly mac?: Mac
      readonly alias?: string
      readonly groupForwardMask?: number
      readonly isHairpin?: boolean
      readonly vxlan?: VxlanParameters
    }
  | { readonly kind: 'deleteLink'; readonly index: number }

/** The rtnetlink state of one network namespace. Failed reads throw `KERNEL_READ_FAILED`. */
export interface RtnetlinkApi {
  links(): Promise<readonly Link[]>
  /** Returns the MAC address of a veth's far end, if that end is in another network namespace. */
  vethPeerMac(index: number): Promise<Mac | undefined>
  /** Lists the indexes of the links that the IPv4 and IPv6 default routes use. */
  defaultRouteLinks(): Promise<readonly number[]>
  addresses(): Promise<readonly LinkAddress[]>
  /** Lists the routes of all tables, optionally only those with this `RTPROT_…` number. */
  routes(protocol?: number): Promise<readonly Route[]>
  /** Lists the routes of all tables, except those with one of these `RTPROT_…` numbers. */
  routesExcept(protocols: readonly number[]): Promise<readonly Route[]>
  /** Looks up the routes from a local address to these destinations, and lists the distinct paths. */
  paths(destinations: readonly Ip[], source?: Ip): Promise<readonly RoutePath[]>
  rules(): Promise<readonly RoutingRule[]>
  /** Lists neighbour and FDB entries, optionally only those of the links with these indexes. */
  neighbours(links?: readonly number[]): Promise<readonly Neighbour[]>
  /** Applies operations in order. A failed operation does not stop later ones. */
  applyRoutes(operations: readonly RouteOperation[]): Promise<readonly KernelOutcome[]>
}

/** The index of `lo` in every network namespace. **Source:** `include/net/flow.h` */
export const LOOPBACK_INDEX = 1

/** The kernel refuses an IPv6 route of type `local` while `disable_ipv6` is set on `lo`, which also removes ::1. */
export function acceptsLocalRoutes(addresses: readonly LinkAddress[], family: IpFamily): boolean {
  return family === 4 || addresses.some(({ address }) => address === '::1')
}
