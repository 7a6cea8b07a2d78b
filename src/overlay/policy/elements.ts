/** Computes the set elements of the table in `ruleset.ts`. */

import {
  addressToHex,
  encodeAddressAndPort,
  encodeEndpoint,
  ifnameToHex,
  type NftElements,
  type NftSetContents,
  toSetElements,
} from '../../kernel/nftables-sets.ts'
import { type Cidr, findUsedParts, lastAddressOf, subtractCidrs } from '../../model/cidr.ts'
import { familyOf, type Ip, type IpFamily } from '../../model/ip.ts'
import { allowsFastPath, bridgeNameOf, type Network } from '../../model/network.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'
import { type HostMapping, isClosed, type PolicySnapshot } from './model.ts'

/**
 * Computes the elements of the overlay's nftables sets, such as network ranges, node IPs and port
 * mappings. The sets of stale UDP flows (`ended4` and `ended6`) are computed elsewhere.
 *
 * @param programmed the set elements that are currently in the kernel. While the list of peers is
 * still loading, the node IPs in these sets are copied to the result, so that they are not deleted.
 */
export function buildPolicySets(facts: PolicySnapshot, programmed: NftElements): NftElements {
  const isolated = facts.networks.filter(({ isIsolated }) => isIsolated)
  const bridges = isolated.map(({ name }) => ifnameToHex(bridgeNameOf(name)))
  const retained = facts.hasAllNodes
    ? []
    : [...programmed].filter(([set]) => set.startsWith('nodes'))
  const elements = [...buildElements(4, facts, programmed), ...buildElements(6, facts, programmed)]
  const known = new Map(retained)
  const ports = toSetElements([VXLAN_DEVICE.port.toString(16)])
  const isUntracked = facts.isTunnelUntracked ?? Boolean(programmed.get('untracked-ports')?.size)
  return new Map([
    ['isolated-bridges', toSetElements(bridges)],
    ['untracked-ports', isUntracked ? ports : toSetElements([])],
    ['uplinks', facts.uplinks],
    ['other-links', toSetElements(facts.otherLinks)],
    ...elements.map(([set, all]) => [set, new Map([...(known.get(set) ?? []), ...all])] as const),
  ])
}

/** Returns the elements of the sets `nodes4` and `nodes6` for these node IPs. */
export function buildNodeElements(nodeIps: readonly Ip[]): NftElements {
  const byFamily = Map.groupBy(nodeIps, (address) => `nodes${familyOf(address)}`)
  return new Map([...byFamily].map(([set, all]) => [set, toSetElements(all.map(addressToHex))]))
}

function buildElements(
  family: IpFamily,
  facts: PolicySnapshot,
  programmed: NftElements,
): [string, NftSetContents][] {
  const isOwn = (address: Ip) => familyOf(address) === family
  const networks = disjointSpans(facts.networks, family)
  const isolated = networks.filter(({ network }) => network.isIsolated)
  const projects = isolated.filter(({ network }) => network.project)
  const host = projects.length > 0 ? facts.hostAddresses.filter(isOwn) : []
  const accelerated = networks.filter(({ network }) => facts.hasFastPath && allowsFastPath(network))
  const toOwnedElements = (selected: readonly NetworkSpan[]) =>
    toSetElements(
      mergeAdjacent(selected.flatMap(({ cidr }) => excludeHostParts(cidr, facts, programmed))).map(
        spanHex,
      ),
    )
  const spans = (intervals: readonly Cidr[]) =>
    intervals.filter(({ base }) => isOwn(base)).map(spanOf)
  const intervals = spans(facts.ownSubnets.flatMap(({ subnets }) => subnets))
  const nodes = facts.peers.map(({ nodeIp }) => nodeIp)
  const unverified = facts.peers.filter((peer) => peer.hasUnverifiedNodeIp && isOwn(peer.nodeIp))
  const ports = new Map(facts.ports.filter(({ host }) => isOwn(host.address)).map(portElement))
  return [
    [`networks${family}`, toOwnedElements(networks)],
    [`isolated${family}`, toOwnedElements(isolated)],
    [`internal${family}`, toOwnedElements(networks.filter(({ network }) => network.isInternal))],
    [`projects${family}`, toOwnedElements(projects)],
    [`closed${family}`, toOwnedElements(networks.filter(({ network }) => isClosed(network)))],
    [`host${family}`, toSetElements(host.map(addressToHex))],
    [
      `vips${family}`,
      toSetElements(projects.length > 0 ? spans(facts.vipRanges ?? []).map(spanHex) : []),
    ],
    [`accelerated${family}`, toOwnedElements(accelerated)],
    [`allowed${family}`, toSetElements(allowedPairs(networks))],
    [`sources${family}`, toSetElements(networks.map(sourceHex))],
    [`tunnels${family}`, toSetElements(spans(facts.vtepRanges).map(spanHex))],
    [`nodes${family}`, toSetElements(nodes.filter(isOwn).map(addressToHex))],
    [`unverified${family}`, toSetElements(unverified.map(({ nodeIp }) => addressToHex(nodeIp)))],
    [`local${family}`, toSetElements(facts.tunnelAddresses.filter(isOwn).map(addressToHex))],
    [`neighbours${family}`, toSetElements(intervals.map((subnet) => pairHex(subnet, subnet)))],
    [`ports${family}`, ports],
    [`mapped${family}`, toSetElements([...ports.keys()])],
  ]
}

/**
 * Returns a network's range without the parts that the host uses itself, which count as outside the
 * overlay. A part that overlaps the subnet of any node stays inside, so that it remains isolated.
 * While the peers are loading, no part leaves the overlay that the kernel's table has inside.
 */
function excludeHostParts(
  range: Cidr,
  facts: PolicySnapshot,
  programmed: NftElements,
): readonly Span[] {
  const current = facts.hasAllNodes
    ? []
    : [...(programmed.get(`networks${familyOf(range.base)}`)?.keys() ?? [])]
  const isInside = ({ first }: Span) =>
    current.some((key) => key.slice(0, first.length) <= first && first <= key.slice(first.length))
  const used = findUsedParts(range, facts.rangesInUse ?? []).filter(
    ({ cidr }) => !isInside(spanOf(cidr)),
  )
  if (used.length === 0) return [spanOf(range)]
  const leases = [...facts.ownSubnets, ...facts.peers.flatMap((peer) => peer.leases)]
  const allocated = leases.flatMap(({ subnets }) => subnets)
  const holes = used.flatMap(({ cidr }) => subtractCidrs(cidr, allocated))
  return subtractCidrs(range, holes).map(spanOf)
}

/** A lookup in an interval set takes longer with each element. The spans must not overlap. */
function mergeAdjacent(disjoint: readonly Span[]): readonly Span[] {
  const spans: Span[] = []
  for (const { first, last } of disjoint.toSorted((a, b) => (a.first < b.first ? -1 : 1))) {
    const previous = spans.at(-1)
    if (previous && BigInt(`0x${previous.last}`) + 1n === BigInt(`0x${first}`))
      spans[spans.length - 1] = { first: previous.first, last }
    else spans.push({ first, last })
  }
  return spans
}

/** An address range as fixed-length hexadecimal strings, which sort in address order. */
interface Span {
  readonly first: string
  readonly last: string
}

interface NetworkSpan extends Span {
  readonly network: Network
  readonly cidr: Cidr
}

function spanOf(cidr: Cidr): Span {
  return { first: addressToHex(cidr.base), last: addressToHex(lastAddressOf(cidr)) }
}

/**
 * Returns the address range of each overlay network in one IP family. A range that overlaps an
 * earlier one is skipped, because the kernel rejects overlapping intervals in an nftables set. This
 * is only a safeguard: overlaps are already refused when a network is created.
 */
function disjointSpans(networks: readonly Network[], family: IpFamily): NetworkSpan[] {
  const chosen: NetworkSpan[] = []
  for (const network of networks) {
    const range = network.ranges.find(({ cidr }) => familyOf(cidr.base) === family)
    if (range === undefined) continue
    const { first, last } = spanOf(range.cidr)
    const isApart = chosen.every((other) => other.first > last || other.last < first)
    if (isApart) chosen.push({ network, cidr: range.cidr, first, last })
  }
  return chosen
}

/**
 * Returns the ranges of the clients and servers that may connect despite isolation: each isolated network
 * to itself, and the networks in an `allow` list to the network that has it.
 */
function allowedPairs(spans: readonly NetworkSpan[]): string[] {
  const byName = new Map(spans.map((span) => [span.network.name, span]))
  return spans.flatMap((span) => {
    const { allows = [], isIsolated } = span.network
    const others = allows.flatMap((name) => byName.get(name) ?? [])
    const pairs = others.map((other) => pairHex(other, span))
    return isIsolated ? [pairHex(span, span), ...pairs] : pairs
  })
}

function portElement({ protocol, host, container }: HostMapping): [string, string] {
  const key = encodeEndpoint({ ...host, protocol })
  return [key, encodeAddressAndPort(container)]
}

function spanHex({ first, last }: Span): string {
  return first + last
}

/**
 * Encodes a pair of address ranges as one element of a concatenated nftables interval set: both
 * lower bounds, then both upper bounds.
 */
function pairHex(left: Span, right: Span): string {
  return left.first + right.first + left.last + right.last
}

/**
 * Encodes an nftables set element for anti-spoofing: a bridge name and the range of source
 * addresses that are valid on that bridge.
 */
function sourceHex({ network, first, last }: NetworkSpan): string {
  const bridge = ifnameToHex(bridgeNameOf(network.name))
  return bridge + first + bridge + last
}
