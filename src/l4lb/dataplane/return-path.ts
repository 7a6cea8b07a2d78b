/**
 * Ensures that a backend's replies return through this node, which must reverse the translation of
 * the VIP. The nftables and IPVS dataplanes share these rules and sets (ADR 27).
 *
 * A link is *internal* if it leads to containers whose gateway is this host, and otherwise external.
 * The replies of a backend behind an internal link pass this node anyway. A connection is
 * masqueraded if
 *
 * - it is forwarded to an external link, because the backend may have no route to the client
 *   through this node,
 * - it comes from a local process whose source address belongs neither to the outgoing link nor to
 *   the node, or
 * - it leaves through the link on which it arrived (hairpin).
 *
 * Two kinds of clients keep their address on external links, because other nodes route it and
 * filter by it: containers on the bridge of an overlay network, and containers with a routed veth
 * of their own, as with Calico. Whether other nodes route the subnet of any other bridge is unknown.
 */
import type { Table } from '../../base/table.ts'
import { BRIDGE_PREFIXES, type HostLink, listSubnets, readLinks } from '../../kernel/host-links.ts'
import {
  addressToHex,
  ifnameToHex,
  type NftElements,
  type NftSetContents,
  type NftSets,
  nftSet,
  setsPerFamily,
  toSetElements,
} from '../../kernel/nftables-sets.ts'
import { type NftText, nft, perFamily } from '../../kernel/nftables-text.ts'
import {
  type LinkAddress,
  OWN_PROTOCOLS,
  type Route,
  type RtnetlinkApi,
} from '../../kernel/routes.ts'
import {
  anyPrefixOverlaps,
  type Cidr,
  listUnusedPrefixes,
  type RangeInUse,
} from '../../model/cidr.ts'
import { familyOf, type Ip, type IpFamily } from '../../model/ip.ts'

const FAMILIES = [4, 6] as const
const SCOPE_UNIVERSE = 0

/** The VIP ranges, and the parts of them that this host uses for other purposes. */
export interface HostRanges {
  /** The ranges from which VIPs are allocated. Connections to unused addresses are rejected. */
  readonly ranges: readonly Cidr[]
  readonly rangesInUse?: Table<string, RangeInUse> | undefined
  /** True for an address with published ports. A local route to it would make the host answer ARP. */
  readonly isEntryAddress?: ((address: Ip) => boolean) | undefined
}

/** Returns the prefixes that a dataplane routes to itself and in which it rejects unused addresses. */
export function listClaimedVipPrefixes({ ranges, rangesInUse }: HostRanges): readonly Cidr[] {
  const inUse = [...(rangesInUse?.snapshot.rows.values() ?? [])]
  return ranges.flatMap((range) => listUnusedPrefixes(range, inUse))
}

/** Calls `listener` when the host's use of the VIP ranges changes. Returns an unsubscribe function. */
export function onVipRangeUseChange(
  { ranges, rangesInUse }: HostRanges,
  listener: () => void,
): () => void {
  const unsubscribe = rangesInUse?.onChange(({ keys }) => {
    if (anyPrefixOverlaps(keys, ranges)) listener()
  })
  return unsubscribe ?? (() => undefined)
}

/** The host's network configuration. */
export interface HostTopology {
  readonly links: readonly HostLink[]
  readonly addresses: readonly LinkAddress[]
  /** The routes of all tables, except navstar's own. */
  readonly routes: readonly Route[]
  readonly nodeIp: Ip | undefined
}

/** @throws NavstarError `KERNEL_READ_FAILED` */
export async function readHostTopology(
  kernel: RtnetlinkApi,
  nodeIp: Ip | undefined,
): Promise<HostTopology> {
  const links = await readLinks(kernel, nodeIp)
  const addresses = links.flatMap((link) => link.addresses)
  return { links, addresses, routes: await kernel.routesExcept(OWN_PROTOCOLS), nodeIp }
}

/**
 * The sets of the masquerading rules. They list the links that are exempt, so a link that is created
 * while the daemon is down is masqueraded, which works in any topology.
 *
 * - `hairpin` has a pair of equal input and output interfaces for each link, such as (eth0, eth0).
 * - `internal` has the internal links. `routed` has the veths without a subnet among them.
 * - `sources4` has the pairs of source address and outgoing link that need no masquerading.
 * - `snat4` maps a link to the node IP, if the host sends from that address instead of the link's. It maps
 *   a tunnel to its address, because the kernel ends a masqueraded connection that moves to WireGuard.
 */
export const RETURN_SETS: NftSets = {
  hairpin: nftSet('ifname . ifname'),
  internal: nftSet('ifname'),
  routed: nftSet('ifname'),
  ...setsPerFamily(({ address }) => ({
    sources: nftSet(`${address} . ifname`),
    snat: nftSet(`ifname : ${address}`),
  })),
}

/** A NAT chain on the postrouting hook passes the connections to VIPs to `return-path`. */
export const RETURN_PATH_CHAIN: NftText = nft`
  # Masquerades a connection whose replies would otherwise bypass this host.
  chain return-path {
    ${perFamily(({ v, ip }) => nft`${ip} saddr . oifname @sources${v} accept`)}
    jump unrouted-client
    iifname . oifname @hairpin masquerade
  }

  chain unrouted-client {
    # Overlay bridges are matched by name, so that a new one never hides its containers' addresses.
    ${BRIDGE_PREFIXES.overlay.map((prefix) => nft`iifname "${prefix}*" return`)}
    iifname @routed return
    ${perFamily(({ v, ip }) => nft`meta nfproto ipv${v} snat ${ip} to oifname map @snat${v}`)}
    oifname != @internal masquerade
  }`

/** Computes the elements of {@link RETURN_SETS}. */
export function buildReturnPathElements(host: HostTopology): NftElements {
  const external = host.links.filter((link) => !isInternal(link))
  const toKey = ({ name }: HostLink) => ifnameToHex(name)
  const internal = host.links.filter(isInternal)
  const routed = internal.filter((link) => link.kind === 'veth' && listSubnets(link).length === 0)
  const others = host.links.filter(({ isLoopback }) => !isLoopback)
  return new Map([
    ['hairpin', toSetElements(others.map((link) => toKey(link) + toKey(link)))],
    ['internal', toSetElements(internal.map(toKey))],
    ['routed', toSetElements(routed.map(toKey))],
    ...FAMILIES.flatMap((family) => buildSourceElements(family, host, external)),
  ])
}

function buildSourceElements(
  family: IpFamily,
  { addresses, routes, nodeIp }: HostTopology,
  external: readonly HostLink[],
): [string, NftSetContents][] {
  const own = addresses.filter(
    ({ address, scope }) => familyOf(address) === family && scope === SCOPE_UNIVERSE,
  )
  const node = own.find(({ address }) => address === nodeIp)
  const sources = external.flatMap(({ index, name }) =>
    own
      .filter((each) => each.linkIndex === index || each === node)
      .map(({ address }) => addressToHex(address) + ifnameToHex(name)),
  )
  // With the node IP on `lo`, the links' own addresses are often not routed beyond the next hop.
  // The host's routes then name the node IP as their source. A multipath route lists no link.
  const linksFromNodeIp = new Set(
    routes.filter((route) => route.preferredSource === nodeIp).map(({ linkIndex }) => linkIndex),
  )
  const translated = external.flatMap(({ index, name, role }) => {
    const isFromNodeIp = linksFromNodeIp.has(index) || linksFromNodeIp.has(undefined)
    const source =
      role === 'overlay'
        ? own.find(({ linkIndex }) => linkIndex === index)
        : isFromNodeIp && node?.linkIndex !== index && node
    return source ? [[ifnameToHex(name), addressToHex(source.address)] as const] : []
  })
  return [
    [`sources${family}`, toSetElements(sources)],
    [`snat${family}`, new Map(translated)],
  ]
}

/** The containers on an overlay bridge reply through this node, even if the bridge has a NIC. */
function isInternal({ role, kind, isExternal }: HostLink): boolean {
  return !isExternal || (role === 'overlay' && kind === 'bridge')
}

/**
 * Returns the address from which local processes connect to VIPs of one IP version, and the link for
 * a route to those VIPs. The address is the node IP, or else a global address of the same link, or
 * else one of an external link. On a node that has only IPv6, that is the IPv4 address of the VTEP.
 */
export function findVipSource(
  family: IpFamily,
  host: HostTopology,
): Pick<LinkAddress, 'address' | 'linkIndex'> | undefined {
  const { links, addresses, nodeIp } = host
  const ofFamily = addresses.filter(({ address }) => familyOf(address) === family)
  const global = ofFamily.filter(
    ({ scope, isDeprecated }) => scope === SCOPE_UNIVERSE && !isDeprecated,
  )
  // A VTEP has addresses of both IP versions, but leads to backends only if an overlay network has
  // this one. Without a route, clients fail at once and fall back to the other version.
  const hasNetwork = links.some(
    ({ index, role, kind }) =>
      kind === 'bridge' &&
      role === 'overlay' &&
      global.some(({ linkIndex }) => linkIndex === index),
  )
  const external = links.filter(
    (link) => link.isUp && !isInternal(link) && (hasNetwork || link.role !== 'overlay'),
  )
  const isExternal = ({ linkIndex }: LinkAddress) =>
    external.some(({ index }) => index === linkIndex)
  const nodeLink = addresses.find(({ address }) => address === nodeIp)?.linkIndex
  const isOnLoopback = links.some(({ index, isLoopback }) => isLoopback && index === nodeLink)
  const source =
    ofFamily.find(({ address }) => address === nodeIp) ??
    global.find(({ linkIndex }) => linkIndex === nodeLink && !isOnLoopback) ??
    global.find(isExternal) ??
    global.find(({ linkIndex }) => linkIndex === nodeLink)
  if (source === undefined) return undefined
  // The kernel turns an IPv6 route through `lo` into a reject route.
  const via = isOnLoopback && !isExternal(source) ? (ofFamily.find(isExternal) ?? source) : source
  return { address: source.address, linkIndex: via.linkIndex }
}
