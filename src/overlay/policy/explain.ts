/**
 * Predicts whether the overlay's nftables rules let a given packet pass, and reports which rule
 * decides. The prediction is computed from the same data as the rules, without querying the kernel.
 * `navstar connect` uses it in its diagnosis, and system tests compare it with real packets.
 */

import { cidrContains } from '../../model/cidr.ts'
import type { Ip } from '../../model/ip.ts'
import type { Network } from '../../model/network.ts'
import { mayConnect } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import type { Protocol } from '../../model/port.ts'
import { isClosed, type PolicySnapshot } from './model.ts'

/** A hypothetical packet. For a connection to a VIP, the destination is one of its backends. */
export interface PacketQuery {
  readonly from: Ip
  readonly to: Ip
  readonly port: number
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
}

/** The rule that decides the outcome of a packet. */
type Rule =
  /** The packet's source and destination are in the same overlay network. */
  | 'same-network'
  /**
   * The packet is rejected: its source or destination network is isolated, and the destination
   * does not allow the source.
   */
  | 'isolated'
  /**
   * The packet passes: its source or destination network is isolated, but the destination allows
   * the source.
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

/** The predicted outcome of a packet. */
export interface PacketVerdict {
  readonly from: AddressLocation
  /** For a mapped host port, this is the container behind it. */
  readonly to: AddressLocation
  readonly rule: Rule
  readonly passes: boolean
  /** True if the packet is masqueraded, so that its source becomes an address of the host. */
  readonly isMasqueraded?: true
}

/** Predicts the outcome of a packet, including its translation by a port mapping. */
export function explainPacket(facts: PolicySnapshot, query: PacketQuery): PacketVerdict {
  const { from, to, port, protocol } = query
  const between = evaluate(locate(facts, from), locate(facts, to))
  const map = facts.ports.find(
    ({ host, ...each }) => each.protocol === protocol && host.address === to && host.port === port,
  )
  if (map !== undefined) {
    const translated = evaluate(between.from, locate(facts, map.container.address), true)
    // A connection to a mapped host port is masqueraded if the client is in the same subnet as the
    // target container (hairpin NAT). Otherwise the reply would go directly to the client and
    // bypass the host's NAT.
    const isNeighbour = facts.ownSubnets
      .flatMap(({ subnets }) => subnets)
      .some((subnet) => [from, map.container.address].every((ip) => cidrContains(subnet, ip)))
    return { ...translated, ...(isNeighbour && { isMasqueraded: true }) }
  }
  const isVip = facts.reserved.some((range) => cidrContains(range, to))
  const { from: source, to: target } = between
  return isVip && target.kind === 'outside'
    ? { from: source, to: target, rule: 'no-backend', passes: false }
    : between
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
    return mayConnect(left, right) ? 'allowed-pair' : 'isolated'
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
  return {
    address,
    kind: 'container',
    network,
    ...(node && { node }),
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

/** Returns the reason for a verdict, such as `both are in network blue`. */
export function describeRule({ rule, from, to, isMasqueraded }: PacketVerdict): string {
  const [left, right] = [from.network, to.network]
  const isolated = [left, right].filter((network) => network?.isIsolated)
  const names = isolated.map((network) => network?.name).join(' and ')
  const areIsolated = isolated.length > 1 ? `networks ${names} are` : `network ${names} is`
  const hidden = isMasqueraded ? '; the other end sees an address of the host' : ''
  const reasons: Readonly<Record<PacketVerdict['rule'], string>> = {
    'same-network': `both are in network ${left?.name}`,
    isolated: `${areIsolated} isolated, and ${right?.name} does not allow ${left?.name}`,
    'allowed-pair': `network ${right?.name} allows ${left?.name}`,
    open: `neither ${left?.name} nor ${right?.name} is isolated`,
    node: 'nodes and containers reach each other',
    masquerade: 'containers reach the outside',
    internal: 'an internal network does not reach machines outside the cluster',
    none: 'it concerns no overlay network',
    'no-backend': 'no VIP there has a backend',
  }
  return reasons[rule] + hidden
}
