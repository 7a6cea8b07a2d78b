/**
 * The nftables table `inet navstar-ingress` (ADR 48). The dataplane translates a published port like
 * any VIP. This table decides who may connect, and marks the connections for their routes.
 */

import { fromContainerLinks, UPLINKS_SET } from '../kernel/host-links.ts'
import {
  ENTRY_MARKS,
  formatMark,
  INGRESS_MARK,
  INGRESS_MASK,
  MARK_AS_SERVICE,
} from '../kernel/marks.ts'
import {
  addressToHex,
  encodeEndpoint,
  encodeInterval,
  ifnameToHex,
  type NftElements,
  type NftSets,
  nftSet,
  setsPerFamily,
  toSetElements,
} from '../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../kernel/nftables-table.ts'
import { clampMss, type NftText, nft, perFamily } from '../kernel/nftables-text.ts'
import { type Cidr, cidrContains, toHostPrefix } from '../model/cidr.ts'
import { familyOf, type Ip } from '../model/ip.ts'
import { TUNNEL_LINK, TUNNEL_LINKS } from '../model/network.ts'
import type { ServiceAddress } from '../model/vip.ts'
import type { IngressOptions } from './config.ts'
import { type ReturnRoute, returnMarkOf } from './routes.ts'

export const INGRESS_TABLE = 'navstar-ingress'

/** The inputs that determine the chains. */
export interface RuleInputs {
  readonly options: Pick<IngressOptions, 'ports' | 'links'>
  readonly returnRoutes: readonly Pick<ReturnRoute, 'number'>[]
  readonly tunnelMtu: number | undefined
}

/** The inputs that determine the set elements. */
export interface SetInputs {
  readonly returnRoutes: readonly ReturnRoute[]
  readonly published: readonly ServiceAddress[]
  readonly floating: readonly Ip[]
  readonly routed: readonly ServiceAddress[]
  readonly tunnelled: readonly ServiceAddress[]
  /** The client addresses that some host with backends would not route back. */
  readonly ambiguous: readonly Cidr[]
  /** The ranges of the containers and the VTEPs. */
  readonly cluster: readonly Cidr[]
  /** The other nodes. The route to them for a backend in `tunnelled` would be the tunnel too. */
  readonly nodes: readonly Cidr[]
  /** The addresses of the other entry hosts. */
  readonly entries: readonly Cidr[]
  /** This host's backends of published services. */
  readonly backends: readonly ServiceAddress[]
}

const ENDPOINT_SETS = ['published', 'routed', 'tunnelled', 'backends'] as const
const PREFIX_SETS = ['floating', 'ambiguous', 'cluster', 'nodes', 'entries', 'clients'] as const

const SETS: NftSets = {
  uplinks: UPLINKS_SET,
  // The option `publish-links`.
  links: nftSet('ifname'),
  ...setsPerFamily(({ address, endpoint }) => ({
    ...Object.fromEntries(ENDPOINT_SETS.map((set) => [set, nftSet(endpoint)])),
    ...Object.fromEntries(PREFIX_SETS.map((set) => [set, nftSet(address, 'interval')])),
    // The MAC address of each entry host's VTEP, and its node IP.
    'entry-nodes': nftSet(`ether_addr . ${address}`),
  })),
}

const IS_MASQUERADED = nft`${INGRESS_MARK} == ${formatMark(ENTRY_MARKS.masqueraded)}`

function setIngressMark(mark: number): NftText {
  return nft`ct mark set ct mark & ${formatMark(~INGRESS_MASK)} | ${formatMark(mark)}`
}

export function declareTable({ options, returnRoutes, tunnelMtu }: RuleInputs): NftTableSpec {
  const [isEntry, isReturning] = [options.ports.length > 0, returnRoutes.length > 0]
  const chains = nft`
    # Sees the first packet of a connection, before the table navstar-clients (-130).
    chain admit {
      type nat hook prerouting priority -135; policy accept;
      ${isReturning && nft`iifname != "${TUNNEL_LINK}" jump forged-sender`}
      # The host's firewall would drop an entry host's probes, and the backend would stay ejected.
      ${perFamily(({ v, ip, destination }) => nft`${ip} saddr @entries${v} ${destination} @backends${v} ${MARK_AS_SERVICE}`)}
      ${
        isEntry &&
        perFamily(
          ({ v, ip, destination }) => nft`
      ${destination} @published${v} goto published
      ${ip} daddr @floating${v} goto unpublished`,
        )
      }
    }

    # After all destination NAT. The packet mark selects the routing table.
    chain marks {
      type filter hook prerouting priority -90; policy accept;
      ${isEntry && nft`ct status & confirmed == 0 ${IS_MASQUERADED} jump classify`}
      ${isReturning && nft`ct status & confirmed == 0 iifname "${TUNNEL_LINK}" ${INGRESS_MARK} == 0 jump remember`}
      ${INGRESS_MARK} != 0 meta mark set ${INGRESS_MARK}
    }

    chain output {
      type route hook output priority -140; policy accept;
      # IPVS chooses the backend on the input hook, and relays the packet through this one.
      ${isEntry && nft`ct status & confirmed == 0 ${IS_MASQUERADED} jump classify`}
      ${INGRESS_MARK} != 0 meta mark set ${INGRESS_MARK}
    }

    chain postrouting {
      type filter hook postrouting priority 90; policy accept;
      ${INGRESS_MARK} != 0 goto leave
    }

    chain leave {
      # The outer VXLAN packet inherits the mark, and would be routed into the tunnel again.
      meta mark set meta mark & ${formatMark(~INGRESS_MASK)}
      ${tunnelMtu !== undefined && perFamily(({ v }) => nft`oifname "${TUNNEL_LINK}" ${clampMss(v, tunnelMtu)}`)}
    }

    ${isEntry && entryChains(options)}
    ${isReturning && returnChains(returnRoutes)}`
  const macs = returnRoutes.map(({ number }) => [`entry-host-${number}`, nftSet('ether_addr')])
  return { name: INGRESS_TABLE, sets: { ...SETS, ...Object.fromEntries(macs) }, chains }
}

function entryChains({ links }: RuleInputs['options']): NftText {
  return nft`
    # Admits the cluster, and the clients of the options publish-clients and publish-links.
    chain published {
      ${setIngressMark(ENTRY_MARKS.masqueraded)} ${MARK_AS_SERVICE}
      ${fromContainerLinks(nft`accept`)}
      ${TUNNEL_LINKS.map((link) => nft`iifname "${link}" accept`)}
      ${links && nft`iifname != @links counter drop`}
      ${perFamily(({ v, ip }) => nft`${ip} saddr @clients${v} accept`)}
      counter drop
    }

    # The other ports of a floating address.
    chain unpublished {
      meta l4proto { icmp, icmpv6 } accept
      meta l4proto tcp reject with tcp reset
      reject
    }

    # Once the backend is chosen, an outside client keeps its address if the replies will find their way back.
    chain classify {
      ${fromContainerLinks(nft`return`)}
      ${TUNNEL_LINKS.map((link) => nft`iifname "${link}" return`)}
      ${perFamily(
        ({ v, ip, destination }) => nft`
      ${ip} saddr @ambiguous${v} return
      ${destination} @routed${v} ${setIngressMark(ENTRY_MARKS.routed)}
      ${ip} saddr @nodes${v} return
      ${destination} @tunnelled${v} ${setIngressMark(ENTRY_MARKS.tunnelled)}`,
      )}
    }

    # After the balancer has counted the connection (99).
    chain masquerading {
      type nat hook postrouting priority 100; policy accept;
      ${IS_MASQUERADED} masquerade
    }`
}

/** The chains of a host with backends. The set `entry-host-N` has the MAC address of one entry host's VTEP. */
function returnChains(routes: RuleInputs['returnRoutes']): NftText {
  return nft`
    # Each entry host has a conntrack zone, because one client port can arrive through two of them.
    chain zones {
      type filter hook prerouting priority raw; policy accept;
      iifname != "${TUNNEL_LINK}" accept
      ${perFamily(
        ({ v, ip }) => nft`
      ${ip} saddr @cluster${v} accept
      meta nfproto ipv${v} ether saddr . ${ip} saddr @entry-nodes${v} accept`,
      )}
      ${routes.map(({ number }) => nft`ether saddr @entry-host-${number} ct original zone set ${number}`)}
    }

    # Copies the zone to the mark, which routes the replies back to that entry host.
    chain remember {
      ${routes.map((route) => nft`ct original zone ${route.number} ${setIngressMark(returnMarkOf(route))}`)}
      ${perFamily(({ v, destination }) => nft`${INGRESS_MARK} != 0 ${destination} @backends${v} ${MARK_AS_SERVICE}`)}
    }

    # firewalld accepts the packets of entry hosts by their MAC address, on any link.
    chain forged-sender {
      ${routes.map(({ number }) => nft`ether saddr @entry-host-${number} counter drop`)}
    }`
}

const EVERYONE = ['0.0.0.0', '::'].map((base) => ({ base: base as Ip, prefixLength: 0 }))

/** Computes the elements of all sets except `uplinks`. */
export function buildElements(inputs: SetInputs, options: IngressOptions): NftElements {
  const prefixes = {
    ...inputs,
    floating: inputs.floating.map(toHostPrefix),
    clients: options.clients ?? EVERYONE,
  }
  const sets = new Map<string, Map<string, string>>()
  const add = (set: string, address: Ip, key: string) => {
    const name = `${set}${familyOf(address)}`
    sets.set(name, (sets.get(name) ?? new Map()).set(key, ''))
  }
  for (const set of ENDPOINT_SETS)
    for (const endpoint of inputs[set]) add(set, endpoint.address, encodeEndpoint(endpoint))
  for (const set of PREFIX_SETS)
    for (const range of withoutNested(prefixes[set])) add(set, range.base, encodeInterval(range))
  const macs = inputs.returnRoutes.map(({ number, peer }) => {
    const mac = peer.mac.replaceAll(':', '')
    add('entry-nodes', peer.nodeIp, `${mac}0000${addressToHex(peer.nodeIp)}`)
    return [`entry-host-${number}`, toSetElements([mac])] as const
  })
  return new Map([
    ...sets,
    ...macs,
    ['links', toSetElements(options.links?.map(ifnameToHex) ?? [])],
  ])
}

/** The kernel rejects overlapping intervals. */
function withoutNested(prefixes: readonly Cidr[]): Cidr[] {
  const keyOf = ({ base, prefixLength }: Cidr) =>
    `${familyOf(base)}${addressToHex(base)}${1000 + prefixLength}`
  const outer: Cidr[] = []
  for (const [, prefix] of [...new Map(prefixes.map((each) => [keyOf(each), each]))].sort(
    ([left], [right]) => (left < right ? -1 : 1),
  )) {
    const previous = outer.at(-1)
    if (previous === undefined || !cidrContains(previous, prefix.base)) outer.push(prefix)
  }
  return outer
}

export function hasEndpoint(elements: NftElements, endpoint: ServiceAddress): boolean {
  const set = elements.get(`published${familyOf(endpoint.address)}`)
  return set?.has(encodeEndpoint(endpoint)) === true
}
