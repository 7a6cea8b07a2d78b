/**
 * Computes the accept rules that overlay networks and VIPs need in the host's firewall. Each
 * rule is generated in both iptables and nft syntax. This file performs no I/O.
 */

import type { Scope } from '../base/scope.ts'
import type { Table, TableChange } from '../base/table.ts'
import { BRIDGE_PREFIXES, type HostLink } from '../kernel/host-links.ts'
import { SERVICE_MARK } from '../kernel/marks.ts'
import type { BackendRecord, BackendRecordKey } from '../model/backend.ts'
import {
  anyPrefixOverlaps,
  type Cidr,
  cidrContains,
  findUsedParts,
  formatCidr,
  listUnusedPrefixes,
  type RangeInUse,
  subtractCidrs,
} from '../model/cidr.ts'
import type { Alias, EntrySource } from '../model/ingress.ts'
import { familyOf, type Ip, type IpFamily } from '../model/ip.ts'
import { type Network, type NetworkName, VXLAN_PORT, WIREGUARD_LINK } from '../model/network.ts'
import type { Member, NodeId } from '../model/node.ts'
import { type Service, type ServiceAddress, type ServiceKey, serviceKeyOf } from '../model/vip.ts'

/** The bridges and addresses whose traffic this host must forward. */
export interface ForwardedTraffic {
  /**
   * False until the daemon has loaded all data that determines the rules. Existing firewall rules
   * are left unchanged until then.
   */
  readonly isComplete: boolean
  /** The name prefixes of overlay bridges, e.g. `m-`. Empty if there are no overlay networks. */
  readonly bridges: readonly string[]
  /** The address ranges that are reserved for VIPs. Empty if there are no services. */
  readonly vipRanges: readonly Cidr[]
  /**
   * Addresses and ports that each need their own firewall rule. These are VIPs outside the reserved
   * VIP ranges, and local backends whose container address is not in an overlay network.
   * For a port-mapped backend, they include the port on the host.
   */
  readonly endpoints: readonly ServiceAddress[]
}

/** The traffic to accept, with the two kinds of endpoints apart. */
export interface Traffic extends ForwardedTraffic {
  readonly literalVips: readonly ServiceAddress[]
  /** The backends that other nodes reach by routing to an address outside the overlay. */
  readonly routedBackends: readonly ServiceAddress[]
}

/** A rule of navstar's chain in a host firewall, in both iptables and nft syntax. */
export interface AcceptRule {
  /** If absent, the rule applies to both IPv4 and IPv6. */
  readonly family?: IpFamily
  /** The rule in iptables syntax, e.g. `-i m-+ -j ACCEPT`. */
  readonly iptables: string
  /** The rule in nft syntax, e.g. `iifname "m-*" accept`. */
  readonly nft: string
}

const MARK = `0x${SERVICE_MARK.toString(16)}`
const ACCEPT_MARKED = acceptRule(`-m connmark --mark ${MARK}/${MARK}`, `ct mark & ${MARK} != 0`)

/**
 * Builds the firewall rules that accept forwarded overlay and VIP traffic in both directions. The
 * list is empty if there are no overlay networks and no VIPs.
 */
export function buildAcceptRules({
  bridges,
  vipRanges,
  endpoints,
}: ForwardedTraffic): readonly AcceptRule[] {
  const isServing = bridges.length + vipRanges.length + endpoints.length > 0
  return [
    ...bridges.flatMap(bridgeRules),
    ...(isServing ? [ACCEPT_MARKED] : []),
    ...vipRanges.map(vipRangeRule),
    ...endpoints.map(endpointRule),
  ]
}

/**
 * Builds the rules that let local containers reach services and the resolver on this host.
 *
 * @param untracked the resolver's endpoints whose packets bypass conntrack, and so have no mark.
 * The resolver's own filter drops the queries of other machines.
 */
export function buildLocalAcceptRules(untracked: readonly ServiceAddress[]): readonly AcceptRule[] {
  const resolverRules = untracked.flatMap(({ address, port, protocol }) => {
    const family = familyOf(address)
    return ['d', 's'].map((end) => ({
      family,
      ...acceptRule(
        `-${end} ${address} -p ${protocol} --${end}port ${port}`,
        `${NFT_FAMILIES[family]} ${end}addr ${address} ${protocol} ${end}port ${port}`,
      ),
    }))
  })
  return [ACCEPT_MARKED, ...resolverRules]
}

/** The TCP connections with which nodes test the tunnel: between VTEPs, to the gossip port. */
export interface TunnelProbes {
  readonly vtepRange: Cidr
  readonly port: number
}

/** Accepts the probes, because the operator may have opened that port only on the underlay's link. */
export function buildProbeRules({ vtepRange, port }: TunnelProbes): readonly AcceptRule[] {
  const range = formatCidr(vtepRange)
  const links = [
    ['i', 'vtep'],
    ['o', 'vtep'],
    ['i', WIREGUARD_LINK],
  ]
  return links.map(([side, prefix]) => ({
    family: 4,
    ...acceptRule(
      `-s ${range} -d ${range} -${side} ${prefix}+ -p tcp --dport ${port}`,
      `${side}ifname "${prefix}*" ip saddr ${range} ip daddr ${range} tcp dport ${port}`,
    ),
  }))
}

/** Accepts VXLAN inside WireGuard, which has authenticated it. Backends are accepted by their mark. */
export const WIREGUARD_RULES: readonly AcceptRule[] = [
  acceptRule(
    `-i ${WIREGUARD_LINK} -p udp --dport ${VXLAN_PORT}`,
    `iifname "${WIREGUARD_LINK}" udp dport ${VXLAN_PORT}`,
  ),
  acceptRule(`-o ${WIREGUARD_LINK}`, `oifname "${WIREGUARD_LINK}"`),
]

/**
 * Exempts the overlay from Docker's isolation of its bridges, so that a container's host makes no
 * difference. The overlay's own rules decide between its networks. Docker's userland proxy would serve
 * a published port to another bridge, but only to one that Docker masquerades.
 */
export const OVERLAY_BRIDGE_RULES: readonly AcceptRule[] = [
  acceptRule('-i m-+ -o m-+', 'iifname "m-*" oifname "m-*"'),
  ...BRIDGE_PREFIXES.docker
    .flatMap((prefix) => [
      ['m-', prefix],
      [prefix, 'm-'],
    ])
    .map(([from, to]) =>
      acceptRule(
        `-i ${from}+ -o ${to}+ -m conntrack --ctstate DNAT`,
        `iifname "${from}*" oifname "${to}*" ct status dnat`,
      ),
    ),
]

/** The content of the chain `NAVSTAR-SKIP`. */
export const SKIP_RULES: readonly AcceptRule[] = [{ iptables: '-j RETURN', nft: 'return' }]

/** The name prefixes of the bridges from which containers reach the backends on Docker's bridges. */
const CLIENT_BRIDGE_PREFIXES = Object.values(BRIDGE_PREFIXES).flat()

/**
 * Builds the rules that let local containers reach the backends on other bridges, although Docker 28
 * drops packets to a container's own address. The eBPF socket hooks send to that address directly.
 * An uplink such as `br-lan` matches a prefix too, and must stay subject to Docker's rule.
 */
export function buildRawAcceptRules(
  backends: readonly ServiceAddress[],
  links: Iterable<HostLink> = [],
): readonly AcceptRule[] {
  const accepts = backends.flatMap(({ address, port, protocol }) => {
    const family = familyOf(address)
    const nft = `${NFT_FAMILIES[family]} daddr ${address} ${protocol} dport ${port}`
    return CLIENT_BRIDGE_PREFIXES.map((prefix) => ({
      family,
      ...acceptRule(
        `-d ${address} -i ${prefix}+ -p ${protocol} --dport ${port}`,
        `iifname "${prefix}*" ${nft}`,
      ),
    }))
  })
  const uplinks = [...links].filter(
    ({ name, isExternal }) =>
      isExternal && CLIENT_BRIDGE_PREFIXES.some((prefix) => name.startsWith(prefix)),
  )
  const exceptions = [...new Set(accepts.map(({ family }) => family))].flatMap((family) =>
    uplinks.map(({ name }) => ({
      family,
      iptables: `-i ${name} -j RETURN`,
      nft: `iifname "${name}" return`,
    })),
  )
  return [...exceptions, ...accepts]
}

/**
 * Tracks the container addresses at which only this host reaches its backends, and calls `onChange`
 * when they change. Returns a function that lists them, and returns the same list until it changes.
 */
export function watchBridgeBackends(
  scope: Scope,
  backends: Table<BackendRecordKey, BackendRecord>,
  onChange: () => void,
): () => readonly ServiceAddress[] {
  const endpoints = new Map<BackendRecordKey, ServiceAddress>()
  let latest: readonly ServiceAddress[] | undefined
  const apply = (keys: Iterable<BackendRecordKey>): void => {
    for (const key of keys) {
      const backend = backends.snapshot.rows.get(key)
      const own = backend?.isHostLocal ? backend : backend?.local
      if (backend && own)
        endpoints.set(key, { address: own.address, port: own.port, protocol: backend.protocol })
      else if (!endpoints.delete(key)) continue
      latest = undefined
    }
  }
  const list = () => {
    latest ??= [
      ...new Map([...endpoints.values()].map((each) => [serviceKeyOf(each), each])).values(),
    ]
    return latest
  }
  apply(backends.snapshot.rows.keys())
  scope.defer(
    backends.onChange(({ keys }) => {
      apply(keys)
      if (latest === undefined) onChange()
    }),
  )
  return list
}

/**
 * Builds the firewall rules for the bridges of overlay networks. Every packet from a container is
 * accepted. A packet to a container is accepted if it arrived through a tunnel, belongs to an established
 * connection, or was redirected by DNAT.
 */
function bridgeRules(prefix: string): AcceptRule[] {
  const [to, nftTo] = [`-o ${prefix}+`, `oifname "${prefix}*"`]
  return [
    acceptRule(`-i ${prefix}+`, `iifname "${prefix}*"`),
    acceptRule(`-i vtep+ ${to}`, `iifname "vtep*" ${nftTo}`),
    acceptRule(`-i ${WIREGUARD_LINK} ${to}`, `iifname "${WIREGUARD_LINK}" ${nftTo}`),
    acceptRule(
      `${to} -m conntrack --ctstate RELATED,ESTABLISHED`,
      `${nftTo} ct state established,related`,
    ),
    acceptRule(`${to} -m conntrack --ctstate DNAT`, `${nftTo} ct status dnat`),
  ]
}

/**
 * Builds a firewall rule that accepts connections whose destination before NAT is in a VIP range.
 */
function vipRangeRule(range: Cidr): AcceptRule {
  const family = familyOf(range.base)
  const text = formatCidr(range)
  const nft = `ct original ${NFT_FAMILIES[family]} daddr ${text}`
  return { family, ...acceptRule(`-m conntrack --ctorigdst ${text}`, nft) }
}

function endpointRule({ address, port, protocol }: ServiceAddress): AcceptRule {
  const family = familyOf(address)
  const iptables = `-p ${protocol} -m conntrack --ctorigdst ${address} --ctorigdstport ${port}`
  const nft = `ct original ${NFT_FAMILIES[family]} daddr ${address} ct original proto-dst ${port}`
  return { family, ...acceptRule(iptables, `meta l4proto ${protocol} ${nft}`) }
}

const NFT_FAMILIES = { 4: 'ip', 6: 'ip6' } as const

function acceptRule(iptables: string, nft: string): AcceptRule {
  return { iptables: `${iptables} -j ACCEPT`, nft: `${nft} accept` }
}

/**
 * The daemon state and settings from which {@link watchTraffic} determines the traffic that
 * the firewall must accept.
 */
export interface TrafficSources {
  readonly services: Table<ServiceKey, Service>
  /** The backends that run on this node. */
  readonly backends: Table<BackendRecordKey, BackendRecord>
  /** The address ranges that are reserved for VIPs. */
  readonly vipRanges: readonly Cidr[]
  /** The addresses that the host uses itself. The firewall is not opened for those in a VIP range. */
  readonly rangesInUse?: Table<string, RangeInUse> | undefined
  /** The overlay networks, by name. Absent if overlay networking is disabled. */
  readonly networks?: Table<NetworkName, Network> | undefined
  /** The name prefixes of overlay bridges, e.g. `m-`. */
  readonly bridges: readonly string[]
}

/** Everything from which the component computes its rules. */
export interface FirewallInputs extends TrafficSources {
  readonly nodeIp: () => Ip | undefined
  readonly links?: Table<string, HostLink>
  /** The addresses and ports that this host publishes, by their key. */
  readonly published?: Table<ServiceKey, Alias>
  /** The entry hosts that send outside clients to local backends. */
  readonly entryHosts?: Table<NodeId, EntrySource>
  /** Absent without an overlay. */
  readonly probes?: TunnelProbes | undefined
  readonly members?: Table<NodeId, Member>
  /** The resolver's endpoints, by whether conntrack sees their packets. */
  readonly resolver: Readonly<Record<'tracked' | 'untracked', readonly ServiceAddress[]>>
  /** Whether this host's own connections to VIPs are translated by conntrack. */
  readonly usesDnat?: boolean
  readonly usesIpvs?: boolean
  /** The other machines that may route to VIPs and containers. If absent, all may. */
  readonly routedClients?: readonly Cidr[] | undefined
}

/** Lists the ranges of the overlay networks, without the parts that the host uses itself. */
export function listOverlayPrefixes({ networks, rangesInUse }: FirewallInputs): readonly Cidr[] {
  const inUse = [...(rangesInUse?.snapshot.rows.values() ?? [])]
  const ranges = [...(networks?.snapshot.rows.values() ?? [])].flatMap((each) => each.ranges)
  return ranges.flatMap(({ cidr }) =>
    subtractCidrs(
      cidr,
      findUsedParts(cidr, inUse).map((used) => used.cidr),
    ),
  )
}

/**
 * Tracks the parts of the VIP ranges that the host does not use itself, and calls `onChange` when
 * they may have changed. Returns a function that lists them.
 */
export function watchUnusedVipPrefixes(
  scope: Scope,
  { vipRanges, rangesInUse }: Pick<TrafficSources, 'vipRanges' | 'rangesInUse'>,
  onChange: () => void,
): () => readonly Cidr[] {
  const compute = () => {
    const inUse = [...(rangesInUse?.snapshot.rows.values() ?? [])]
    return vipRanges.flatMap((range) => listUnusedPrefixes(range, inUse))
  }
  let prefixes = compute()
  const unsubscribe = rangesInUse?.onChange(({ keys }) => {
    if (!anyPrefixOverlaps(keys, vipRanges)) return
    prefixes = compute()
    onChange()
  })
  if (unsubscribe) scope.defer(unsubscribe)
  return () => prefixes
}

/**
 * Watches services, backends and overlay networks, and calls `listener` when the firewall rules may
 * need to change. Returns a function that computes the current {@link Traffic},
 * and that returns the same object until it changes.
 */
export function watchTraffic(
  scope: Scope,
  sources: TrafficSources,
  listener: () => void,
): () => Traffic {
  let latest: Traffic | undefined
  const onChange = () => {
    latest = undefined
    listener()
  }
  const { services, backends, networks, bridges } = sources
  const endpoints = new Map<string, Service | BackendRecord>()
  const watch = <K extends string, V extends Service | BackendRecord>(
    table: Table<K, V>,
    needsRule: (row: V) => boolean,
  ) => {
    let wasEmpty = true
    let wasComplete = false
    const apply = ({
      keys,
      snapshot: { rows, isComplete },
    }: Pick<TableChange<K, V>, 'snapshot' | 'keys'>) => {
      let isChanged = wasEmpty !== (rows.size === 0)
      wasEmpty = rows.size === 0
      for (const key of keys) {
        const row = rows.get(key)
        const isWanted = row !== undefined && needsRule(row)
        isChanged ||= isWanted !== endpoints.has(key)
        if (isWanted) endpoints.set(key, row)
        else endpoints.delete(key)
      }
      if (isChanged || wasComplete !== isComplete) onChange()
      wasComplete = isComplete
    }
    const applyAll = () =>
      apply({ keys: new Set(table.snapshot.rows.keys()), snapshot: table.snapshot })
    applyAll()
    scope.defer(table.onChange(apply))
    return applyAll
  }
  const vipPrefixes = watchUnusedVipPrefixes(scope, sources, () => {
    recheckServices()
    onChange()
  })
  const recheckServices = watch(
    services,
    ({ address, aliasOf }) =>
      !aliasOf && !vipPrefixes().some((range) => cidrContains(range, address)),
  )
  // A rule for a host-local backend would open it to every neighbour that routes its address.
  watch(
    backends,
    ({ address, nodeIp, local, isHostLocal }) =>
      !isHostLocal && (address !== nodeIp || local !== undefined),
  )
  if (networks) scope.defer(networks.onChange(onChange))
  const known = [services, backends, ...(networks ? [networks] : [])]
  return () => {
    const isComplete = known.every(({ snapshot }) => snapshot.isComplete)
    if (latest?.isComplete === isComplete) return latest
    const ranges = [...(networks?.snapshot.rows.values() ?? [])].flatMap((each) => each.ranges)
    const nonOverlay = [...endpoints.values()].filter(
      ({ address }) => !ranges.some(({ cidr }) => cidrContains(cidr, address)),
    )
    latest = {
      isComplete,
      // Accept the traffic of overlay bridges if any overlay network exists. Also accept it while
      // the list of networks is still loading.
      bridges: ranges.length > 0 || networks?.snapshot.isComplete === false ? bridges : [],
      vipRanges: services.snapshot.rows.size > 0 ? vipPrefixes() : [],
      endpoints: [...new Map(nonOverlay.map((each) => [serviceKeyOf(each), each])).values()],
      literalVips: nonOverlay.filter((each) => !('nodeIp' in each)),
      routedBackends: nonOverlay.filter((each) => 'nodeIp' in each && each.address !== each.nodeIp),
    }
    return latest
  }
}
