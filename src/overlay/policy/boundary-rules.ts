/**
 * The tables `ip navstar-boundary` and `ip6 navstar-boundary` (ADR 55). They enforce one invariant
 * without conntrack: the address of a container, VIP or VTEP appears on a link to other machines only in
 * the traffic of `routed-clients`. This file performs no I/O.
 */
import { UPLINKS_SET } from '../../kernel/host-links.ts'
import { nftSet } from '../../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../../kernel/nftables-table.ts'
import { type NftText, nft, nftFamily } from '../../kernel/nftables-text.ts'
import {
  aggregateCidrs,
  type Cidr,
  cidrsOverlap,
  findUsedParts,
  formatCidr,
  listUnusedPrefixes,
  mayComeFromDhcp,
  type RangeInUse,
  subtractCidrs,
  toHostPrefix,
} from '../../model/cidr.ts'
import { familyOf, type IpFamily } from '../../model/ip.ts'
import { bridgeNameOf, type Network, TUNNEL_LINKS } from '../../model/network.ts'
import type { OverlayPeer } from '../peers/peer.ts'
import { OVERLAY_PROTOCOL, REJECT_METRIC } from '../vxlan/devices.ts'
import type { PolicySnapshot } from './model.ts'

export const BOUNDARY_TABLES = { 4: 'ip navstar-boundary', 6: 'ip6 navstar-boundary' } as const

export interface Boundary {
  /** The cluster's addresses. Empty if the cluster is open. */
  readonly prefixes: readonly Cidr[]
  /** Undefined if all machines may route to containers and VIPs. */
  readonly routedClients: readonly Cidr[] | undefined
}

/** Up to this many comparisons take less time than one lookup in a set. */
const MAX_COMPARISONS = 8

/**
 * Lists the cluster's ranges without the parts that the host uses itself. Nothing that DHCP can announce
 * exempts this host's containers, or any member of an encrypted cluster. A mere route exempts no member,
 * and no VIP of an encrypted cluster.
 */
export function listClusterPrefixes(facts: PolicySnapshot): readonly Cidr[] {
  const { networks, vtepRanges, vipRanges = [], rangesInUse = [], ownSubnets, peers } = facts
  const ranges = [...networks.flatMap((each) => each.ranges.map(({ cidr }) => cidr)), ...vtepRanges]
  const besideVips = rangesInUse.filter(
    ({ kind, isLocal }) => !facts.isEncrypted || kind !== 'route' || isLocal,
  )
  const unused = [
    ...ranges.flatMap((range) => listUnusedPrefixes(range, rangesInUse)),
    ...vipRanges.flatMap((range) => listUnusedPrefixes(range, besideVips)),
  ]
  const assigned = ranges.flatMap((range) => {
    const used = findUsedParts(range, rangesInUse)
    if (used.length === 0) return []
    const without = (prefixes: readonly Cidr[], exempt: readonly RangeInUse[]) =>
      prefixes
        .filter(
          (prefix) => prefix.prefixLength >= range.prefixLength && cidrsOverlap(prefix, range),
        )
        .flatMap((prefix) =>
          subtractCidrs(
            prefix,
            exempt.map(({ cidr }) => cidr),
          ),
        )
    const trusted = used.filter((each) => !mayComeFromDhcp(each))
    const needed = facts.isEncrypted ? trusted : used.filter(({ kind }) => kind !== 'route')
    return [
      ...without(
        ownSubnets.flatMap(({ subnets }) => subnets),
        trusted,
      ),
      ...without(peers.flatMap(listAdvertisedPrefixes), needed),
    ]
  })
  return aggregateCidrs([...unused, ...assigned])
}

function listAdvertisedPrefixes({ leases, address, address6 }: OverlayPeer): readonly Cidr[] {
  const vteps = address6 ? [address, address6] : [address]
  return [...leases.flatMap(({ subnets }) => subnets), ...vteps.map(toHostPrefix)]
}

/** Returns the table of a running daemon, which knows the bridges and veths that lead to other machines. */
export function buildBoundaryTable(family: IpFamily, boundary: Boundary): NftTableSpec {
  const chains = buildChains(family, boundary, (link, otherMachine) => [
    ...['bridge', 'veth'].map(
      (kind) => nft`meta ${link}kind "${kind}" ${link}name != @uplinks accept`,
    ),
    nft`# The nodes of an encrypted cluster are never routed clients.`,
    nft`${nftFamily(family).ip} ${otherMachine} @nodes counter drop`,
  ])
  const sets = { uplinks: UPLINKS_SET, nodes: nftSet(`ipv${family}_addr`) }
  return {
    name: BOUNDARY_TABLES[family],
    sets,
    chains: family === 6 ? nft`${[chains, buildErrorFilter(boundary)]}` : chains,
  }
}

/** Returns the table that is in force until the daemon has run. It trusts no link of other software. */
export function buildBootTable(
  family: IpFamily,
  boundary: Boundary,
  networks: readonly Network[],
): NftTableSpec {
  const chains = buildChains(family, boundary, (link) =>
    networks.map(({ name }) => nft`${link}name "${bridgeNameOf(name)}" accept`),
  )
  return {
    name: BOUNDARY_TABLES[family],
    sets: {},
    chains: nft`${[chains, buildIsolation(networks)]}`,
  }
}

function buildChains(
  family: IpFamily,
  { prefixes, routedClients }: Boundary,
  firstRules: (link: 'iif' | 'oif', otherMachine: 'saddr' | 'daddr') => readonly NftText[],
): NftText {
  const match = (field: 'saddr' | 'daddr', all: readonly Cidr[], verdict: NftText) => {
    const { ip } = nftFamily(family)
    const own = aggregateCidrs(all)
      .filter(({ base }) => familyOf(base) === family)
      .map(formatCidr)
    return own.length > MAX_COMPARISONS
      ? nft`${ip} ${field} { ${{ text: own.join(', ') }} } ${verdict}`
      : own.map((prefix) => nft`${ip} ${field} ${prefix} ${verdict}`)
  }
  const check = (link: 'iif' | 'oif', otherMachine: 'saddr' | 'daddr') => nft`
    ${[...TUNNEL_LINKS, 'lo'].map((name) => nft`${link}name "${name}" accept`)}
    ${firstRules(link, otherMachine)}
    # The link leads to other machines, and none of them has a cluster address.
    ${match(otherMachine, prefixes, nft`counter drop`)}
    # The option routed-clients.
    ${routedClients && [match(otherMachine, routedClients, nft`accept`), nft`counter drop`]}`
  return nft`
    # Before conntrack and all NAT.
    chain prerouting {
      type filter hook prerouting priority -320; policy accept;
      ${match('saddr', prefixes, nft`goto inbound`)}
      ${match('daddr', prefixes, nft`goto inbound`)}
    }

    # After all NAT.
    chain postrouting {
      type filter hook postrouting priority 300; policy accept;
      ${match('saddr', prefixes, nft`goto outbound`)}
      ${match('daddr', prefixes, nft`goto outbound`)}
    }

    chain inbound {
      ${check('iif', 'saddr')}
    }

    chain outbound {
      ${check('oif', 'daddr')}
    }`
}

/** IPv6 has no setting that gives an error the address of the link on which its cause arrived. */
function buildErrorFilter({ prefixes }: Boundary): NftText {
  const own = prefixes.filter(({ base }) => familyOf(base) === 6).map(formatCidr)
  return nft`
    # An ICMP error to a node of an encrypted cluster may quote decrypted payload.
    chain output {
      type filter hook output priority 300; policy accept;
      ip6 nexthdr != icmpv6 accept
      ip6 daddr != @nodes accept
      ${['saddr', 'daddr'].map((field) => own.map((prefix) => nft`ct state related ct original ip6 ${field} ${prefix} goto outbound`))}
    }`
}

/** Returns comments with commands for `ip -batch`. Without nftables, the routes keep the prefixes off the uplink. */
export function formatBootRoutes({ prefixes }: Boundary): string {
  const attributes = `proto ${OVERLAY_PROTOCOL} metric ${REJECT_METRIC}`
  return prefixes
    .map((each) => `# ip route replace unreachable ${formatCidr(each)} ${attributes}\n`)
    .join('')
}

function buildIsolation(networks: readonly Network[]): NftText {
  const allowed = networks.flatMap(({ name, allows = [] }) =>
    [name, ...allows].map(
      (client) => nft`iifname "${bridgeNameOf(client)}" oifname "${bridgeNameOf(name)}" accept`,
    ),
  )
  const isolated = networks
    .filter(({ isIsolated }) => isIsolated)
    .map(({ name }) => bridgeNameOf(name))
  return nft`
    # Stands in for the table navstar-overlay. There is no tunnel before the daemon has run.
    chain forward {
      type filter hook forward priority -11; policy accept;
      ct state established,related accept
      ${allowed}
      ${isolated.map(
        (bridge) => nft`
      iifname "${bridge}" oifname "m-*" counter drop
      iifname "m-*" oifname "${bridge}" counter drop`,
      )}
    }`
}
