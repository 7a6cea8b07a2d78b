/**
 * The routing rules and routes for the marks of `ruleset.ts`. This file performs no I/O.
 *
 * An entry host reaches a backend at a node's address through the tunnel, because the underlay may drop
 * a packet with the client's address. The backend's host has one routing table per entry host, with a
 * default route to its VTEP. Packets have their mark in both directions, so a strict reverse path filter
 * finds the same routes (`src_valid_mark`).
 */

import { type HostLink, isContainerLink, listSubnets } from '../kernel/host-links.ts'
import { ENTRY_MARKS, INGRESS_MASK } from '../kernel/marks.ts'
import type { Route, RouteOperation, RoutingRule } from '../kernel/routes.ts'
import { SCOPE_LINK } from '../kernel/routes.ts'
import { formatCidr } from '../model/cidr.ts'
import type { IpFamily } from '../model/ip.ts'
import { NODE_ROUTING_TABLE, TUNNEL_LINK, type TunnelPeer } from '../model/network.ts'

/** The `RTPROT_…` number of this component's routes and rules. */
export const INGRESS_PROTOCOL = 121

/** A mark has seven bits for the number of an entry host. Further ones masquerade. */
const MAX_RETURN_ROUTES = 127
const RETURN_BIT = 0x8000_0000
const FIRST_TABLE = 4200
const MAIN_TABLE = 254
const UNICAST = 1
/**
 * The marked rules precede those of the host, except for `replies`. That one only has to precede the
 * overlay's, and must leave the routes of a VPN to its clients in force.
 */
const PRIORITY = { arrivals: 8, tunnel: 9, replies: 9997 } as const

export interface ReturnRoute {
  readonly peer: TunnelPeer
  /** From 1. It is the conntrack zone, and determines the mark and the routing table. */
  readonly number: number
}

export function returnMarkOf({ number }: Pick<ReturnRoute, 'number'>): number {
  return RETURN_BIT + number * 2 ** 24
}

/** Numbers the entry hosts. Each keeps the number that its route in the kernel has, for open connections. */
export function numberEntryHosts(
  peers: readonly TunnelPeer[],
  observed: readonly Route[],
): readonly ReturnRoute[] {
  const known = new Map(observed.map(({ gateway, table }) => [gateway, table - FIRST_TABLE]))
  const used = new Set(known.values())
  const free = Array.from({ length: MAX_RETURN_ROUTES }, (_, at) => at + 1).filter(
    (number) => !used.has(number),
  )
  return peers
    .flatMap((peer) => {
      const number = known.get(peer.address) ?? free.shift()
      return number === undefined ? [] : [{ peer, number }]
    })
    .sort((left, right) => left.number - right.number)
}

export interface RoutingInputs {
  readonly isEntry: boolean
  readonly returnRoutes: readonly ReturnRoute[]
  readonly tunnelIndex: number | undefined
  /** The IP versions that the tunnel has. */
  readonly families: readonly IpFamily[]
  readonly links: readonly HostLink[]
}

export interface Routing {
  readonly rules: readonly RoutingRule[]
  readonly routes: readonly Route[]
}

export function buildRouting(inputs: RoutingInputs): Routing {
  const { isEntry, returnRoutes, tunnelIndex, families, links } = inputs
  if (tunnelIndex === undefined) return { rules: [], routes: [] }
  const toMain = (priority: number, mark: number, markMask: number) => ({
    priority,
    table: MAIN_TABLE,
    mark,
    markMask,
  })
  const toTable = (table: number, mark: number) => ({
    ...toMain(PRIORITY.tunnel, mark, INGRESS_MASK),
    table,
  })
  const entry = [
    toTable(NODE_ROUTING_TABLE, ENTRY_MARKS.tunnelled),
    toMain(PRIORITY.replies, ENTRY_MARKS.masqueraded, 0xfc00_0000),
  ]
  const arrivals = { ...toMain(PRIORITY.arrivals, RETURN_BIT, RETURN_BIT), inputLink: TUNNEL_LINK }
  const rules = [
    ...(isEntry ? entry : []),
    ...(returnRoutes.length > 0 ? [arrivals] : []),
    ...returnRoutes.map((each) => toTable(FIRST_TABLE + each.number, returnMarkOf(each))),
  ]
  const protocol = INGRESS_PROTOCOL
  const routes = returnRoutes.flatMap(({ peer, number }) =>
    families.flatMap((family): Route[] => {
      const gateway = family === 4 ? peer.address : peer.address6
      if (gateway === undefined) return []
      const destination = family === 4 ? '0.0.0.0/0' : '::/0'
      const via = { gateway, linkIndex: tunnelIndex, isOnlink: true }
      return [
        { destination, ...via, table: FIRST_TABLE + number, protocol, scope: 0, type: UNICAST },
      ]
    }),
  )
  // The reverse path of a reply leads to its container. The filter of firewalld ignores `throw` routes.
  const subnets = new Map(
    links
      .filter((link) => link.isUp && isContainerLink(link))
      .flatMap((link) =>
        listSubnets(link).map((subnet) => [formatCidr(subnet), link.index] as const),
      ),
  )
  const exceptions = returnRoutes.flatMap(({ number }) =>
    [...subnets].map(([destination, linkIndex]) => {
      const scope = destination.includes(':') ? 0 : SCOPE_LINK
      return { destination, linkIndex, table: FIRST_TABLE + number, protocol, scope, type: UNICAST }
    }),
  )
  return {
    rules: families.flatMap((family) => rules.map((rule) => ({ ...rule, family, protocol }))),
    routes: [...exceptions, ...routes],
  }
}

/** Returns the operations that turn `observed` into `desired`. */
export function diffRouting(desired: Routing, observed: Routing): readonly RouteOperation[] {
  const without = <Item>(
    all: readonly Item[],
    others: readonly Item[],
    key: (item: Item) => string,
  ) => {
    const keys = new Set(others.map(key))
    return all.filter((each) => !keys.has(key(each)))
  }
  const ruleKey = ({ family, priority, table, mark, markMask, inputLink }: RoutingRule) =>
    [family, priority, table, mark, markMask, inputLink].join()
  const routeKey = ({ destination, gateway, linkIndex, table }: Route) =>
    [destination, gateway, linkIndex, table].join()
  return [
    ...without(observed.rules, desired.rules, ruleKey).map(
      (rule) => ({ kind: 'deleteRule', rule }) as const,
    ),
    ...without(observed.routes, desired.routes, routeKey).map(
      (route) => ({ kind: 'deleteRoute', route }) as const,
    ),
    ...without(desired.routes, observed.routes, routeKey).map(
      (route) => ({ kind: 'addRoute', route }) as const,
    ),
    ...without(desired.rules, observed.rules, ruleKey).map(
      (rule) => ({ kind: 'addRule', rule }) as const,
    ),
  ]
}

/** Lists the sysctls that {@link planReversePathFilters} reads. */
export function listFilterSysctls(links: readonly HostLink[]): readonly string[] {
  const names = ['all', ...links.filter(({ masterIndex }) => !masterIndex).map(({ name }) => name)]
  return names.flatMap((link) => [
    `ipv4/conf/${link}/rp_filter`,
    `ipv4/conf/${link}/src_valid_mark`,
  ])
}

/**
 * Returns the sysctls to write so that the reverse path filters pass published connections.
 *
 * @param links.nodeLink where other nodes arrive as clients. Without the mark, their reverse path would be
 * the tunnel. Undefined if the host's own marks select routes, which the setting would affect too.
 * @param links.asymmetricLinks where replies arrive whose source belongs to another link
 */
export function planReversePathFilters(
  sysctls: ReadonlyMap<string, string>,
  links: { readonly nodeLink: string | undefined; readonly asymmetricLinks: readonly string[] },
): readonly { readonly name: string; readonly value: string }[] {
  const modeOf = (link: string) => Number(sysctls.get(`ipv4/conf/${link}/rp_filter`))
  const isStrict = (link: string) => Math.max(modeOf('all'), modeOf(link)) === 1
  const marked = [TUNNEL_LINK, ...[links.nodeLink ?? []].flat().filter(isStrict)]
  return [
    ...marked
      .map((link) => ({ name: `ipv4/conf/${link}/src_valid_mark`, value: '1' }))
      .filter(({ name }) => sysctls.get(name) === '0'),
    ...links.asymmetricLinks
      .filter(isStrict)
      .map((link) => ({ name: `ipv4/conf/${link}/rp_filter`, value: '2' })),
  ]
}
