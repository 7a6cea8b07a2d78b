/**
 * A common representation for the addresses, routes, rules, neighbours and FDB entries of the
 * tunnels. Each entry becomes a key and a value in text form, so desired and observed entries can
 * be compared as strings. Entries refer to links by name, because a desired link may not have an
 * ifindex yet. This file also converts entries to and from rtnetlink objects.
 */
import type { CacheEntry } from '../../base/entry-cache.ts'
import type {
  LinkAddress,
  Neighbour,
  Route,
  RouteOperation,
  RoutingRule,
} from '../../kernel/routes.ts'
import { PROTOCOL_KERNEL, SCOPE_LINK } from '../../kernel/routes.ts'
import { type Ip, isIpv4 } from '../../model/ip.ts'
import type { Mac } from '../../model/mac.ts'
import {
  LOCAL_ROUTING_TABLE,
  NODE_TABLE,
  OVERLAY_PROTOCOL,
  REJECT_METRIC,
  RULE_PRIORITY,
} from './devices.ts'

/** Describes one address, route, routing rule, neighbour or FDB entry. */
export type RoutingSpec =
  | {
      readonly kind: 'address'
      readonly link: string
      readonly address: Ip
      readonly prefixLength: number
    }
  | RouteSpec
  | ({ readonly kind: 'rule' } & RoutingRule)
  /** A static ARP or NDP entry that maps a VTEP address to its MAC. */
  | { readonly kind: 'neighbour'; readonly link: string; readonly address: Ip; readonly mac: Mac }
  /** An FDB entry that maps a VTEP's MAC to its node's underlay address. */
  | { readonly kind: 'forwarding'; readonly link: string; readonly mac: Mac; readonly nodeIp: Ip }

/** A route through a tunnel, an `unreachable` route, or a `local` route. */
export interface RouteSpec {
  readonly kind: 'route'
  /** The prefix in CIDR notation, e.g. `9.0.5.0/24`. */
  readonly destination: string
  readonly table: number
  /** The next hop. Without one, the route is `local` in the local table, and otherwise `unreachable`. */
  readonly via?: { readonly gateway?: Ip; readonly link: string; readonly source?: Ip }
  /** True for the route that the kernel adds for the prefix of an address. */
  readonly isConnected?: boolean
}

/**
 * An address, route, rule, neighbour or FDB entry in text form, so that desired and actual state
 * can be compared. `key` identifies the kernel object, and `value` holds its attributes.
 */
export interface RoutingEntry extends CacheEntry {
  /**
   * The attributes with which to create this address, route, rule, neighbour or FDB entry. It is
   * set for desired entries, and absent for entries that were read from the kernel.
   */
  readonly spec?: RoutingSpec
  /**
   * The netlink request that deletes this object. Present only if the object was read from the
   * kernel.
   */
  readonly removal?: RouteOperation
}

/**
 * Converts an address, route, rule, neighbour or FDB entry to text form for comparison. For
 * example, a route gets the key `route 9.0.5.0/24 table 254` and the value `via 44.128.0.5 dev
 * vtep1024`.
 */
export function specToEntry(spec: RoutingSpec): RoutingEntry {
  const [key, value] = toKeyAndValue(spec)
  return { table: spec.kind, key, value, spec }
}

/** Formats an address, route, rule, neighbour or FDB entry as one line of text. */
export function formatRoutingEntry({ key, value }: CacheEntry): string {
  return `${key} ${value}`.trimEnd()
}

/**
 * Joins words with spaces. V8 stores the result as one string, whereas a template literal keeps a
 * tree of its parts, which takes three times the memory for the entries of every peer.
 */
function words(...parts: readonly (string | number)[]): string {
  return parts.join(' ')
}

function describeRoute({ destination, table, via }: RouteSpec): readonly [string, string] {
  const type = table === LOCAL_ROUTING_TABLE ? 'local' : 'reject'
  if (via === undefined) return [`${type} ${destination} table ${table}`, '']
  return [
    words('route', destination, 'table', table),
    words(
      ...(via.gateway ? ['via', via.gateway] : []),
      'dev',
      via.link,
      ...(via.source ? ['src', via.source] : []),
    ),
  ]
}

function toKeyAndValue(spec: RoutingSpec): readonly [key: string, state: string] {
  switch (spec.kind) {
    case 'address':
      return [`address ${spec.address} dev ${spec.link}`, `length ${spec.prefixLength}`]
    case 'route':
      return describeRoute(spec)
    case 'rule': {
      const { source, destination, family, mark, markMask, inputLink, udpPort, table, priority } =
        spec
      const selectors = [
        source && `from ${source}`,
        destination && `to ${destination}`,
        mark && `fwmark ${mark}`,
        markMask && `IPv${family} fwmask ${markMask}`,
        inputLink && `iif ${inputLink}`,
        udpPort && `dport ${udpPort}`,
      ]
      const match = selectors.filter(Boolean).join(' ') || 'from anywhere'
      const value = priority === RULE_PRIORITY ? '' : `priority ${priority}`
      return [`rule ${match} lookup ${table}`, value]
    }
    case 'neighbour':
      return [words('neighbour', spec.address, 'dev', spec.link), words('lladdr', spec.mac)]
    case 'forwarding':
      return [words('forwarding', spec.mac, 'dev', spec.link), words('dst', spec.nodeIp)]
    default:
      return spec satisfies never
  }
}

/** The ifindex of each link, by name. */
export type LinkIndexes = ReadonlyMap<string, number>

const PERMANENT = 0x80
const UNICAST = 1
const LOCAL = 2
const SCOPE_HOST = 254
const LOOPBACK_INDEX = 1
const UNREACHABLE = 7
/** The metric that the kernel assigns to an IPv6 route without one. */
const IPV6_METRIC = 1024
const IPV6_CONNECTED_METRIC = 256

/**
 * Returns the rtnetlink request that adds or deletes an address, route, rule, neighbour or FDB
 * entry. Returns undefined if the link that it refers to does not exist.
 */
export function toNetlinkOperation(
  spec: RoutingSpec,
  indices: LinkIndexes,
  action: 'add' | 'delete',
): RouteOperation | undefined {
  const isAddition = action === 'add'
  if (spec.kind === 'rule') {
    const { kind: _, ...selectors } = spec
    const rule = { ...selectors, protocol: OVERLAY_PROTOCOL }
    return { kind: isAddition ? 'addRule' : 'deleteRule', rule }
  }
  if (spec.kind === 'route') {
    const route = toRoute(spec, indices)
    return route && { kind: isAddition ? 'replaceRoute' : 'deleteRoute', route }
  }
  const linkIndex = indices.get(spec.link)
  if (linkIndex === undefined) return undefined
  if (spec.kind === 'address') {
    const { address, prefixLength } = spec
    const kind = isAddition ? 'addAddress' : 'deleteAddress'
    return { kind, address: { linkIndex, address, prefixLength, scope: 0 } }
  }
  const neighbour = { linkIndex, mac: spec.mac, state: PERMANENT }
  const kind = isAddition ? 'replaceNeighbour' : 'deleteNeighbour'
  if (spec.kind === 'neighbour') return { kind, neighbour: { ...neighbour, address: spec.address } }
  return { kind, neighbour: { ...neighbour, address: spec.nodeIp, isForwarding: true } }
}

function toRoute(spec: RouteSpec, indices: LinkIndexes): Route | undefined {
  const { destination, table, via, isConnected } = spec
  const common = { destination, table, protocol: OVERLAY_PROTOCOL, scope: 0 }
  if (table === LOCAL_ROUTING_TABLE)
    return { ...common, type: LOCAL, scope: SCOPE_HOST, linkIndex: LOOPBACK_INDEX }
  if (via === undefined) return { ...common, type: UNREACHABLE, priority: REJECT_METRIC }
  const linkIndex = indices.get(via.link)
  const { gateway, source } = via
  if (linkIndex === undefined) return undefined
  if (isConnected) {
    const route = { ...common, type: UNICAST, protocol: PROTOCOL_KERNEL, linkIndex }
    return source && isIpv4(source)
      ? { ...route, scope: SCOPE_LINK, preferredSource: source }
      : { ...route, priority: IPV6_CONNECTED_METRIC }
  }
  const priority = metricOf(destination, table)
  return {
    ...common,
    type: UNICAST,
    linkIndex,
    priority,
    ...(gateway && { gateway, isOnlink: true }),
    ...(source && { preferredSource: source }),
  }
}

/**
 * Returns the metric for a route through a VXLAN tunnel. IPv4 routes to node IPs get a
 * metric that is derived from their destination, purely for performance. Linux hashes next hops by
 * link, protocol and metric. With equal metrics, thousands of routes would share one hash bucket
 * and take seconds to add.
 *
 * **Source:** `net/ipv4/fib_semantics.c` (`fib_info_hashfn`)
 */
function metricOf(destination: string, table: number): number {
  if (destination.includes(':')) return IPV6_METRIC
  if (table !== NODE_TABLE) return 0
  const [, high = 0, low = 0] = /(\d+)\.(\d+)\/\d+$/.exec(destination) ?? []
  return 1 + Number(high) * 256 + Number(low)
}

function observedEntry(spec: RoutingSpec, removal: RouteOperation, difference = ''): RoutingEntry {
  const { table, key, value } = specToEntry(spec)
  return { table, key, value: value + difference, removal }
}

/**
 * Converts a route that was read from the kernel to text, for comparison with the desired route.
 * The text includes the route's metric only if that metric is wrong.
 */
export function routeToEntry(route: Route, names: ReadonlyMap<number, string>): RoutingEntry {
  const { destination, table, gateway, preferredSource, linkIndex = 0, priority = 0, type } = route
  const isReject = type === UNREACHABLE
  const usual = isReject ? REJECT_METRIC : metricOf(destination, table)
  const via = {
    link: names.get(linkIndex) ?? 'no link',
    ...(gateway && { gateway: gateway as Ip }),
    ...(preferredSource && { source: preferredSource as Ip }),
  }
  const spec: RoutingSpec = {
    kind: 'route',
    destination,
    table,
    ...(!isReject && type !== LOCAL && { via }),
  }
  const difference = priority === usual ? '' : ` metric ${priority}`
  return observedEntry(spec, { kind: 'deleteRoute', route }, difference)
}

/** Converts a routing rule that was read from the kernel to text form for comparison. */
export function ruleToEntry(rule: RoutingRule): RoutingEntry {
  return observedEntry({ kind: 'rule', ...rule }, { kind: 'deleteRule', rule })
}

/**
 * Converts an address on an overlay link to text form for comparison. Returns undefined for an
 * address without global scope, because the kernel adds those itself.
 */
export function addressToEntry(address: LinkAddress, link: string): RoutingEntry | undefined {
  if (address.scope !== 0) return undefined
  return observedEntry({ kind: 'address', link, ...address }, { kind: 'deleteAddress', address })
}

/**
 * Converts a neighbour or FDB entry to text form for comparison. Returns undefined for a dynamic
 * entry, because the kernel adds those itself.
 */
export function neighbourToEntry(neighbour: Neighbour, link: string): RoutingEntry | undefined {
  const { address, mac, state, isForwarding } = neighbour
  if (mac === undefined || address === undefined || (state & PERMANENT) === 0) return undefined
  const spec: RoutingSpec = isForwarding
    ? { kind: 'forwarding', link, mac, nodeIp: address }
    : { kind: 'neighbour', link, address, mac }
  return observedEntry(spec, { kind: 'deleteNeighbour', neighbour })
}
