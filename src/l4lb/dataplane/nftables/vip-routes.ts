/**
 * Plans the routes to VIPs for the nftables dataplane.
 *
 * Each VIP range needs a route, because the kernel routes a locally generated packet and picks its
 * source address before DNAT. The routes point to the interface that has the node IP. A packet to a
 * VIP that is not DNATed is rejected before it leaves the host. A VIP outside the ranges gets a route
 * only if the host has none to it, because the address's other ports may belong to a real machine.
 */

import type { Route, RouteOperation } from '../../../kernel/routes.ts'
import { SCOPE_LINK } from '../../../kernel/routes.ts'
import {
  type Cidr,
  cidrContains,
  formatCidr,
  parseCidr,
  toHostPrefix,
} from '../../../model/cidr.ts'
import { familyOf, type Ip } from '../../../model/ip.ts'
import { TUNNEL_LINK, WIREGUARD_LINK } from '../../../model/network.ts'
import { findVipSource, type HostTopology } from '../return-path.ts'

/**
 * The route protocol number (`proto` in `ip route`) of the nftables dataplane's routes. See
 * `/etc/iproute2/rt_protos` for the numbers that other software uses.
 */
export const NFTABLES_ROUTE_PROTOCOL = 117

const MAIN_TABLE = 254
const TYPE_UNICAST = 1
const SCOPE_UNIVERSE = 0

/** The defects in the VIP routes, and the operations that repair them. */
export interface VipRoutePlan {
  readonly defects: readonly string[]
  readonly operations: readonly RouteOperation[]
}

/**
 * Returns a test for the VIPs to which the main table has no usable route, so that `connect()` would
 * fail before DNAT. Returns undefined if default routes cover every IP version that the host has.
 */
export function createUnroutedVipTest(
  ranges: readonly Cidr[],
  host: HostTopology,
): ((vip: Ip) => boolean) | undefined {
  const main = host.routes.filter(({ table }) => table === MAIN_TABLE)
  const families = ([4, 6] as const).filter((family) => {
    const own = main.filter(({ destination }) => destination.includes(':') === (family === 6))
    const isCovered =
      own.some(({ destination }) => destination.endsWith('/0')) &&
      own.every(({ type }) => type === TYPE_UNICAST)
    return !isCovered && findVipSource(family, host) !== undefined
  })
  if (families.length === 0) return undefined
  const routes = main
    .flatMap(({ destination, type, priority = 0 }) => {
      const cidr = parseCidr(destination)
      return cidr === undefined ? [] : [{ cidr, type, priority }]
    })
    .sort((a, b) => b.cidr.prefixLength - a.cidr.prefixLength || a.priority - b.priority)
  return (vip) => {
    if (!families.includes(familyOf(vip)) || ranges.some((range) => cidrContains(range, vip)))
      return false
    const best = routes.find(({ cidr }) => cidrContains(cidr, vip))
    // An operator's reject route for exactly this address cannot be overridden.
    const isExact = best?.cidr.prefixLength === toHostPrefix(vip).prefixLength
    return best?.type !== TYPE_UNICAST && !isExact
  }
}

/**
 * Returns one route for each of these prefixes. A prefix is skipped if the host has no address of
 * its IP version.
 */
export function buildVipRangeRoutes(ranges: readonly Cidr[], host: HostTopology): Route[] {
  const sources = { 4: findVipSource(4, host), 6: findVipSource(6, host) }
  // After `nft flush ruleset`, a packet to a VIP follows this route. The VXLAN device takes it nowhere.
  const isEncrypted = host.links.some(({ name }) => name === WIREGUARD_LINK)
  const tunnel = host.links.find(({ name, isUp }) => isEncrypted && isUp && name === TUNNEL_LINK)
  return ranges.flatMap((range): Route[] => {
    const family = familyOf(range.base)
    const source = sources[family]
    if (source === undefined) return []
    return [
      {
        destination: formatCidr(range),
        linkIndex: tunnel?.index ?? source.linkIndex,
        preferredSource: source.address,
        table: MAIN_TABLE,
        protocol: NFTABLES_ROUTE_PROTOCOL,
        scope: family === 4 ? SCOPE_LINK : SCOPE_UNIVERSE,
        type: TYPE_UNICAST,
      },
    ]
  })
}

/**
 * Compares the desired routes with navstar's routes in the kernel. Third-party routes are never
 * changed. If one already covers exactly the same VIP range, navstar does not add its own.
 */
export function planVipRoutes(desired: readonly Route[], observed: readonly Route[]): VipRoutePlan {
  const ours = observed.filter(({ protocol }) => protocol === NFTABLES_ROUTE_PROTOCOL)
  const foreign = observed.filter(({ protocol }) => protocol !== NFTABLES_ROUTE_PROTOCOL)
  const [present, wanted] = [new Set(ours.map(formatRoute)), new Set(desired.map(formatRoute))]
  const provided = new Set(foreign.map(formatDestination))
  const missing = desired.filter(
    (route) => !present.has(formatRoute(route)) && !provided.has(formatDestination(route)),
  )
  const stale = ours.filter((existing) => !wanted.has(formatRoute(existing)))
  return {
    defects: [
      ...missing.map(({ destination }) => `route ${destination} is missing`),
      ...stale.map(({ destination }) => `route ${destination} differs from the desired state`),
    ],
    operations: [
      ...stale.map((route) => ({ kind: 'deleteRoute', route }) as const),
      ...missing.map((route) => ({ kind: 'addRoute', route }) as const),
    ],
  }
}

function formatDestination({ destination, table, type }: Route): string {
  return `${destination} ${table} ${type}`
}

function formatRoute(route: Route): string {
  return `${formatDestination(route)} ${route.linkIndex} ${route.preferredSource}`
}
