/**
 * Routes the overlay inside Docker containers that are on several networks.
 *
 * Docker gives a container a route to the subnet of each network, and one default route, usually
 * through the network whose name sorts first. Packets to other nodes then leave through the wrong
 * interface: UDP replies get the wrong source address, and a strict reverse path filter drops all
 * traffic. Docker's bridge driver takes no routes, so the daemon adds them in the container's network
 * namespace. They disappear with the interface.
 */
import { openNamespace } from '../../kernel/namespace.ts'
import type { LinkAddress, Route, RoutingRule } from '../../kernel/routes.ts'
import { type Cidr, cidrContains, formatCidr, parseCidr, toHostPrefix } from '../../model/cidr.ts'
import { familyOf, type Ip, ipFromBigint, ipToBigint } from '../../model/ip.ts'

/** **Source:** `include/uapi/linux/rtnetlink.h` */
const STATIC_UNICAST = { protocol: 4, scope: 0, type: 1 } as const
const MAIN_TABLE = 254
/** Each overlay interface has the routing table with this number plus its ifindex. */
const FIRST_REPLY_TABLE = 62_000
const REPLY_RULE_PRIORITY = 9999

/**
 * Adds the missing routes to the network namespace of a process.
 *
 * @param overlayAddresses the container's addresses on overlay networks
 * @param ranges the address ranges of all overlay networks and of the VTEPs, from which hosts send
 * @throws NavstarError if the namespace cannot be read
 */
export async function routeOverlay(
  pid: number,
  overlayAddresses: readonly Ip[],
  ranges: readonly Cidr[],
): Promise<void> {
  const namespace = await openNamespace(`/proc/${pid}/ns/net`)
  try {
    const { routes } = namespace
    const own = (await routes.addresses()).filter(({ address }) =>
      overlayAddresses.includes(address),
    )
    const [existing, rules] = [await routes.routes(), await routes.rules()]
    const missing = [...own.flatMap(listReplyRoutes), ...listRangeRoutes(own, ranges)].filter(
      ({ table, destination }) =>
        !existing.some((route) => route.table === table && route.destination === destination),
    )
    const missingRules = own
      .map(buildReplyRule)
      .filter(
        ({ table, source }) =>
          !rules.some((rule) => rule.table === table && rule.source === source),
      )
    await routes.applyRoutes([
      ...missing.map((route) => ({ kind: 'addRoute', route }) as const),
      ...missingRules.map((rule) => ({ kind: 'addRule', rule }) as const),
    ])
  } finally {
    namespace.close()
  }
}

/** Routes each range through the interface that lies in it, or else through the first one. */
function listRangeRoutes(own: readonly LinkAddress[], ranges: readonly Cidr[]): readonly Route[] {
  return ranges.flatMap((range) => {
    const candidates = own.filter(({ address }) => familyOf(address) === familyOf(range.base))
    const source = candidates.find(({ address }) => cidrContains(range, address)) ?? candidates[0]
    return source ? routeThrough(source, formatCidr(range), MAIN_TABLE) : []
  })
}

/** Hosts can also send from their underlay address. A rule returns the replies through the overlay. */
function buildReplyRule({ address, linkIndex }: LinkAddress): RoutingRule {
  const source = formatCidr(toHostPrefix(address))
  const table = FIRST_REPLY_TABLE + linkIndex
  return { family: familyOf(address), priority: REPLY_RULE_PRIORITY, table, source }
}

function listReplyRoutes(source: LinkAddress): readonly Route[] {
  const { table, family } = buildReplyRule(source)
  const viaGateway = routeThrough(source, family === 4 ? '0.0.0.0/0' : '::/0', table)
  const { gateway: _, ...direct } = routeThrough(source, formatCidr(subnetOf(source)), table)
  return [direct, viaGateway]
}

/** The gateway is the first host address of the node's subnet. */
function routeThrough(source: LinkAddress, destination: string, table: number): Route {
  const { address, linkIndex } = source
  const gateway = ipFromBigint(ipToBigint(subnetOf(source).base) + 1n, familyOf(address))
  return { ...STATIC_UNICAST, table, destination, gateway, linkIndex }
}

function subnetOf({ address, prefixLength }: LinkAddress): Cidr {
  return parseCidr(`${address}/${prefixLength}`) ?? toHostPrefix(address)
}
