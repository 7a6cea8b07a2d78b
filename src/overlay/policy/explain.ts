/**
 * Predicts whether the overlay's nftables rules let a given packet pass, and reports which rule
 * decides. The prediction is computed from the same data as the rules, without querying the kernel.
 * System tests compare it with real packets.
 */

import { cidrContains } from '../../model/cidr.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import type { Network } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import type { Protocol } from '../../model/port.ts'
import type { Service } from '../../model/vip.ts'
import { isClosed, type PolicySnapshot } from './model.ts'

/**
 * The addresses, port and protocol of a hypothetical packet. An operator supplies them to find out
 * whether the overlay would let the packet pass.
 */
export interface PacketQuery {
  readonly from: Ip
  readonly to: Ip
  /** The packet's destination port. If absent, VIPs and port mappings are not considered. */
  readonly port?: number
  readonly protocol: Protocol
}

/**
 * Classifies an IP address as belonging to an overlay container, a cluster node or an external
 * host.
 */
interface AddressLocation {
  readonly address: Ip
  /**
   * The owner of the IP address. `container` means any address in an overlay network, even an
   * unassigned one. `node` means a host of the cluster, and `outside` means any other address.
   */
  readonly kind: 'container' | 'node' | 'outside'
  readonly network?: Network
  /** The node on which the address is located. The value `here` means the local node. */
  readonly node?: 'here' | NodeId
  /**
   * True if the IP address belongs to this node's bridge for an overlay network, where it serves as
   * the containers' gateway.
   */
  readonly isBridge?: true
  /** The runtime's id of the container. It is known only for containers on this node. */
  readonly containerId?: string
}

/** The rule that decides the outcome of a packet. */
type Rule =
  /** The packet's source and destination are in the same overlay network. */
  | 'same-network'
  /**
   * The packet is rejected: its source or destination network is isolated, and neither lists the
   * other in `allow`.
   */
  | 'isolated'
  /**
   * The packet passes: its source or destination network is isolated, but one lists the other in
   * `allow`.
   */
  | 'allowed-pair'
  /** The packet passes, because neither its source nor its destination network is isolated. */
  | 'open'
  /** The packet's source or destination is a cluster node. Such packets are not masqueraded. */
  | 'node'
  /**
   * The packet goes from a container to an external address, and is masqueraded with the host's
   * address.
   */
  | 'masquerade'
  /** The packet is rejected: it goes from an internal network to an external address. */
  | 'internal'
  /**
   * The packet comes from outside the cluster, so neither network isolation nor masquerading
   * applies.
   */
  | 'none'
  /** The destination is a VIP without backends, or an unused address in a VIP range. */
  | 'no-backend'

/** The predicted outcome of a packet. The API returns it as JSON. */
export interface PacketVerdict {
  readonly from: AddressLocation
  readonly to: AddressLocation
  readonly rule: Rule
  readonly passes: boolean
  /** True if the packet is masqueraded, so that its source becomes an address of the host. */
  readonly isMasqueraded?: true
  /**
   * The kind of DNAT that applies to the packet, if any: a VIP, or a container's port mapping. If
   * set, `destinations` holds the outcome for each backend or container that may receive the
   * packet. `passes` is then true if the packet can reach at least one of them.
   */
  readonly by?: 'vip' | 'port-map'
  readonly name?: string
  readonly destinations?: readonly (PacketVerdict & { readonly port: number })[]
}

/**
 * Predicts the outcome of a packet, including translation by a VIP or a port mapping.
 *
 * @param services all VIPs of the cluster with their backends
 */
export function explainPacket(
  facts: PolicySnapshot,
  services: Iterable<Service>,
  query: PacketQuery,
): PacketVerdict {
  const { from, to, port, protocol } = query
  const between = evaluate(locate(facts, from), locate(facts, to))
  if (port === undefined) return between
  for (const service of services) {
    if (service.address !== to || service.port !== port || service.protocol !== protocol) continue
    const backends = service.backends.filter(({ weight }) => weight > 0)
    const translated = explainTranslated(facts, between, backends)
    return { ...translated, by: 'vip', ...(service.name !== undefined && { name: service.name }) }
  }
  const map = facts.ports.find(
    ({ host, ...each }) => each.protocol === protocol && host.address === to && host.port === port,
  )
  if (map !== undefined) {
    const translated = explainTranslated(facts, between, [map.container], true)
    // A connection to a mapped host port is masqueraded if the client is in the same subnet as the
    // target container (hairpin NAT). Otherwise the reply would go directly to the client and
    // bypass the host's NAT.
    const isNeighbour = facts.ownSubnets
      .flatMap(({ subnets }) => subnets)
      .some((subnet) => [from, map.container.address].every((ip) => cidrContains(subnet, ip)))
    return { ...translated, by: 'port-map', ...(isNeighbour && { isMasqueraded: true }) }
  }
  const isVip = facts.reserved.some((range) => cidrContains(range, to))
  const { from: source, to: target } = between
  return isVip && target.kind === 'outside' ? { from: source, to: target, ...NO_BACKEND } : between
}

const NO_BACKEND = { rule: 'no-backend', passes: false } as const

function explainTranslated(
  facts: PolicySnapshot,
  { from, to }: PacketVerdict,
  endpoints: readonly Endpoint[],
  isPublished = false,
): PacketVerdict {
  const destinations = endpoints.map(({ address, port }) => ({
    ...evaluate(from, locate(facts, address), isPublished),
    port,
  }))
  const deciding = destinations.find(({ passes }) => passes) ?? destinations[0]
  const { rule, passes } = deciding ?? NO_BACKEND
  const isMasqueraded = deciding?.isMasqueraded
  return { from, to, rule, passes, ...(isMasqueraded && { isMasqueraded }), destinations }
}

/**
 * Predicts whether a packet from one address to another passes and whether it is masqueraded. VIPs
 * and port mappings are not considered.
 */
function evaluate(from: AddressLocation, to: AddressLocation, isPublished = false): PacketVerdict {
  const direct = ruleBetween(from, to)
  const isOpen = isPublished && !isClosed(from.network) && !isClosed(to.network)
  const rule = direct === 'isolated' && isOpen ? 'node' : direct
  const isMasqueraded = rule === 'masquerade'
  return {
    from,
    to,
    rule,
    passes: rule !== 'isolated' && rule !== 'internal',
    ...(isMasqueraded && { isMasqueraded }),
  }
}

function ruleBetween(from: AddressLocation, to: AddressLocation): Rule {
  const [left, right] = [from.network, to.network]
  if (left !== undefined && right !== undefined) {
    if (left.name === right.name) return 'same-network'
    if (!left.isIsolated && !right.isIsolated) return 'open'
    const isAllowed = left.allows?.includes(right.name) || right.allows?.includes(left.name)
    return isAllowed ? 'allowed-pair' : 'isolated'
  }
  if (from.kind === 'node' || to.kind === 'node') return 'node'
  if (left?.isInternal) return 'internal'
  return left === undefined ? 'none' : 'masquerade'
}

function locate(facts: PolicySnapshot, address: Ip): AddressLocation {
  const network = facts.networks.find(({ ranges }) =>
    ranges.some(({ cidr }) => cidrContains(cidr, address)),
  )
  if (network === undefined) {
    const node = nodeAt(facts, address)
    return node === undefined ? { address, kind: 'outside' } : { address, kind: 'node', node }
  }
  const node = findSubnetOwner(facts, address)
  const attachment = facts.attachments.find(({ attached }) =>
    attached.some((each) => each.address === address),
  )
  return {
    address,
    kind: 'container',
    network,
    ...(node && { node }),
    ...(facts.hostAddresses.includes(address) && { isBridge: true }),
    ...(attachment && { containerId: attachment.containerId }),
  }
}

function nodeAt(
  { hostAddresses, peers }: PolicySnapshot,
  address: Ip,
): 'here' | NodeId | undefined {
  if (hostAddresses.includes(address)) return 'here'
  const isOf = ({ nodeIp, address: vtep, address6 }: PolicySnapshot['peers'][number]) =>
    [nodeIp, vtep, address6].includes(address)
  return peers.find(isOf)?.node
}

function findSubnetOwner(
  { ownSubnets, peers }: PolicySnapshot,
  address: Ip,
): 'here' | NodeId | undefined {
  const isIn = ({ subnets }: PolicySnapshot['ownSubnets'][number]) =>
    subnets.some((subnet) => cidrContains(subnet, address))
  return ownSubnets.some(isIn) ? 'here' : peers.find((peer) => peer.leases.some(isIn))?.node
}
