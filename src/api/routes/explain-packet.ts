/**
 * The route behind `navstar networks explain FROM TO`. It evaluates this node's overlay policy for a
 * hypothetical packet, and describes the verdict and the matching rule. No packet is sent.
 */

import { NavstarError } from '../../base/errors.ts'
import type { RunningBalancer } from '../../l4lb/l4lb.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import { allowsFastPath } from '../../model/network.ts'
import { parsePort, parseProtocol } from '../../model/port.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { Overlay, PacketQuery, PacketVerdict } from '../../overlay/overlay.ts'
import type { ApiRoutes } from '../route.ts'

/** An address, and the container, node or network to which it belongs. */
interface LocationView {
  readonly address: string
  /** Describes the owner of the IP address, e.g. `container web.1 of network dcos on this node`. */
  readonly is: string
}

/** The response of `/v1/navstar/explain?from=9.0.1.2&to=9.1.3.4&port=80&protocol=tcp`. */
export interface PacketView {
  readonly passes: boolean
  readonly from: LocationView
  readonly to: LocationView
  /** The overlay policy rule that decides whether the packet is allowed, e.g. `isolated`. */
  readonly rule: string
  readonly reason: string
  /** The VIP or port mapping that rewrites the packet's destination (DNAT), if there is one. */
  readonly by?: string
  readonly destinations?: readonly (LocationView & Pick<PacketView, 'passes' | 'reason'>)[]
  /** Whether this node forwards the flow on the fast path or the kernel path, and why. Absent if it does not pass. */
  readonly path?: string
  /** False until the kernel has the current firewall rules that isolate overlay networks. */
  readonly isInSync: boolean
}

interface PacketRouteInputs {
  /** Undefined if overlay networks are disabled. */
  readonly overlay: (Pick<Overlay, 'policy'> & Partial<Pick<Overlay, 'fastPath'>>) | undefined
  readonly l4lb: Pick<RunningBalancer, 'services'>
}

export function packetRoutes(components: PacketRouteInputs): ApiRoutes {
  return { '/v1/navstar/explain': (query) => explainPacket(components, parseQuery(query)) }
}

function explainPacket({ overlay, l4lb }: PacketRouteInputs, packet: PacketQuery) {
  const attempt = `explain a packet from ${packet.from} to ${packet.to}`
  if (overlay === undefined) {
    const cause = 'this node has no overlay networks'
    throw new NavstarError('ADMIN_NOT_FOUND', { attempt, cause })
  }
  const { policy } = overlay
  const explanation = policy.explain(packet, l4lb.services.snapshot.rows.values())
  if (explanation === undefined) {
    const cause = 'networks and addresses are not known yet'
    throw new NavstarError('ADMIN_NOT_FOUND', { attempt, cause })
  }
  const path =
    explanation.passes && overlay.fastPath && describePath(explanation, overlay.fastPath.status())
  return { ...toView(explanation, policy.status().isInSync), ...(path && { path }) }
}

function describePath(
  { from, to, by }: PacketVerdict,
  status: ReturnType<Overlay['fastPath']['status']>,
): string {
  const { state, reason, skippedContainers } = status
  if (state !== 'on') return `kernel path: the fast path is ${state}${reason ? ` (${reason})` : ''}`
  if (by)
    return 'kernel path if the kernel translates the address; otherwise that of the backend’s address'
  const obstacle = findFastPathObstacle(from) ?? findFastPathObstacle(to)
  if (obstacle !== undefined) return `kernel path: ${obstacle}`
  if (from.node !== 'here' && to.node !== 'here')
    return 'unknown: neither container is on this node'
  if (reason !== undefined && from.node !== to.node)
    return `kernel path: the fast path is on, but ${reason}`
  return skippedContainers
    ? 'fast path (eBPF), unless the container is one that it skips'
    : 'fast path (eBPF)'
}

function findFastPathObstacle({ network, isBridge }: Location): string | undefined {
  if (network === undefined || isBridge)
    return 'the fast path serves only traffic between containers'
  if (allowsFastPath(network)) return undefined
  return `network ${network.name} has fast-path no`
}

function toView(explanation: PacketVerdict, isInSync: boolean): PacketView {
  const { passes, rule, from, to, by, name, destinations } = explanation
  return {
    passes,
    rule,
    isInSync,
    from: describeLocation(from),
    to: describeLocation(to),
    reason: describeRule(explanation),
    ...(by && { by: by === 'vip' ? `VIP ${name ?? 'without a name'}` : 'a port map of this node' }),
    ...(destinations && {
      destinations: destinations.map((each) => ({
        passes: each.passes,
        address: formatEndpoint({ address: each.to.address, port: each.port }),
        is: describeLocation(each.to).is,
        reason: describeRule(each),
      })),
    }),
  }
}

type Location = PacketVerdict['from']

function describeLocation({
  address,
  kind,
  network,
  node,
  containerId,
  isBridge,
}: Location): LocationView {
  const where = node === 'here' ? 'this node' : node && `node ${node}`
  if (network === undefined) return { address, is: kind === 'node' ? `${where}` : 'outside' }
  const owner = containerId === undefined ? 'an address' : `container ${containerId}`
  const description = `${isBridge ? 'the bridge' : owner} of network ${network.name}`
  return {
    address,
    is: where === undefined ? `${description} that no node holds` : `${description} on ${where}`,
  }
}

/** Returns the reason for a verdict, such as `both are in network blue`. */
export function describeRule({
  rule,
  from,
  to,
  destinations,
  isMasqueraded,
}: PacketVerdict): string {
  const last = destinations?.find((each) => each.rule === rule)?.to ?? to
  const [left, right] = [from.network, last.network]
  const isolated = [left, right].filter((network) => network?.isIsolated)
  const names = isolated.map((network) => network?.name).join(' and ')
  const areIsolated = isolated.length > 1 ? `networks ${names} are` : `network ${names} is`
  const allowing = left?.allows?.includes(right?.name ?? left.name) ? left : right
  const other = allowing === left ? right : left
  const hidden = isMasqueraded ? '; the other end sees an address of the host' : ''
  const reasons: Readonly<Record<PacketVerdict['rule'], string>> = {
    'same-network': `both are in network ${left?.name}`,
    isolated: `${areIsolated} isolated, and neither network allows the other`,
    'allowed-pair': `network ${allowing?.name} allows ${other?.name}`,
    open: `neither ${left?.name} nor ${right?.name} is isolated`,
    node: 'nodes and containers reach each other',
    masquerade: 'containers reach the outside',
    internal: 'an internal network does not reach machines outside the cluster',
    none: 'it concerns no overlay network',
    'no-backend': 'no VIP there has a backend',
  }
  return reasons[rule] + hidden
}

function parseQuery(query: URLSearchParams): PacketQuery {
  const port = query.get('port')
  const number = port === null ? undefined : parsePort(port)
  const protocol = parseProtocol(query.get('protocol') ?? 'tcp')
  if ((port !== null && number === undefined) || protocol === undefined) throw invalidQuery(query)
  const ends = { from: parseAddress(query, 'from'), to: parseAddress(query, 'to') }
  return { ...ends, protocol, ...(number !== undefined && { port: number }) }
}

function parseAddress(query: URLSearchParams, name: 'from' | 'to'): Ip {
  const address = parseIp(query.get(name) ?? '')
  if (address === undefined) throw invalidQuery(query)
  return address
}

function invalidQuery(query: URLSearchParams): NavstarError {
  const attempt = `explain a packet ${String(query).slice(0, 200)}`
  const cause = 'from and to are addresses, port a number, protocol tcp or udp'
  return new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause })
}
