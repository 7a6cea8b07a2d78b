/**
 * Builds the nftables table `inet navstar-overlay`. The rules look everything up in sets, so the
 * cost per packet does not grow with the number of networks, nodes or port mappings. The kernel gets
 * only the rules and chains that can match with the current elements (`nftables-specialize.ts`).
 *
 * The base chains that are named after their hook see every packet of the host. Each of their rules
 * therefore starts with its cheapest test. The other chains are:
 *
 * - `isolate-*` run on every hook that a packet to a container can pass, after destination NAT for
 *   VIPs and port mappings. They are stateless, so isolation also ends established connections:
 *   each packet gets a TCP reset or an ICMP error. They also drop packets from a bridge whose
 *   spoofed source address would bypass isolation. Forwarded packets may neither leave the cluster
 *   from an internal network, nor reach a Compose project from a bridge such as `docker0`.
 * - `ports-*` translate port mappings. They run after the VIPs in table `navstar` (priority −110)
 *   and before standard destination NAT (−100).
 * - `masquerade` applies source NAT to traffic that leaves the overlay, except to nodes reached
 *   through the tunnel, and to port-mapped connections whose replies would bypass this host. It also
 *   applies to containers of other bridges that send into the tunnel.
 * - `translated-ports` and `connection-ends` serve the fast path; see `conntrack-rules.ts` there.
 * - `invalid` and `resets` handle packets that conntrack marks invalid, such as segments outside the
 *   TCP window. NAT skips them, so they would leak a container's address or provoke a reset.
 * - `tunnel-*`, `from-*` and `to-*` authenticate VXLAN packets; see `tunnel-rules.ts`.
 *
 * No rule uses the sets `ended4` and `ended6`. They list the UDP flows that still have to be
 * flushed from conntrack, so that the list survives a daemon restart.
 */

import { matchContainerLinks } from '../../kernel/host-links.ts'
import { matchCtMark } from '../../kernel/marks.ts'
import type { NftExpression, NftHook, NftSetSpec } from '../../kernel/nftables.ts'
import {
  ACCEPT,
  addressToHex,
  buildDnat,
  COUNT_AND_DROP,
  CT_STATE,
  CT_STATUS,
  concatNftTypes,
  FIRST_REGISTER,
  filterHook,
  gotoChain,
  IFNAME_BYTES,
  ifnameToHex,
  jumpToChain,
  LOOPBACK_HEX,
  loadIp,
  loadOriginalDestination,
  loadServiceKey,
  lookupInSet,
  matchAnyCtBit,
  matchCidr,
  matchFamily,
  matchIifPrefix,
  matchProtocol,
  matchRareRange,
  NFT_DATA_TYPES,
  NFT_FAMILIES,
  type NftChain,
  type NftRule,
  prefilterHeader,
  REJECT_CODES,
} from '../../kernel/nftables-expr.ts'
import { REJECTION_SETS, rejectionCounterRule } from '../../kernel/nftables-rejections.ts'
import type { NftElements, NftSetContents, NftTableSpec } from '../../kernel/nftables-table.ts'
import { type Cidr, findUsedParts, lastAddressOf, subtractCidrs } from '../../model/cidr.ts'
import { familyOf, type Ip, type IpFamily, type Ipv4 } from '../../model/ip.ts'
import { allowsFastPath, bridgeNameOf, type Network } from '../../model/network.ts'
import { protocolToNumber } from '../../model/port.ts'
import { buildUnknownConnectionRules, FAST_PATH_CHAINS } from '../fast-path/conntrack-rules.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'
import { type HostMapping, isClosed, type PolicySnapshot } from './model.ts'
import { buildTunnelChains, buildTunnelHookRules, TUNNEL_SETS } from './tunnel-rules.ts'

/**
 * The name of the nftables table that holds the overlay's isolation, masquerading and port mapping
 * rules. Only navstar may change it.
 */
export const POLICY_TABLE = 'navstar-overlay'

const R0 = FIRST_REGISTER

/** `raw` precedes conntrack and destination NAT. `afterNat` follows source NAT and IPVS (about 100). */
const PRIORITY = {
  raw: -300,
  ports: -105,
  filter: -11,
  isolate: -10,
  masquerade: 100,
  afterNat: 200,
} as const

/**
 * Returns the chains, rules and set definitions of the overlay's nftables table. The elements of
 * the sets are computed separately.
 */
export function buildPolicyTable(): NftTableSpec {
  const sets = {
    'isolated-bridges': {
      keyLength: IFNAME_BYTES + 4,
      keyType: concatNftTypes(NFT_DATA_TYPES.interfaceName, NFT_DATA_TYPES.family),
    },
    ...defineSets(4),
    ...defineSets(6),
    ...TUNNEL_SETS,
    ...REJECTION_SETS,
  }
  const tunnel = buildTunnelHookRules()
  return {
    name: POLICY_TABLE,
    sets,
    // In a large cluster, new nodes are added to their sets without a look at the chains.
    specializedSets: Object.keys(sets).filter((set) => !/^(nodes|rejected)/.test(set)),
    chains: [
      filter('prerouting', PRIORITY.raw, [loopbackRule(), ...tunnel.prerouting]),
      filter('input', PRIORITY.afterNat, tunnel.input),
      filter('forward', PRIORITY.filter, [
        [...IS_INVALID, jumpToChain('invalid')],
        ...tunnel.forward,
      ]),
      { ...filter('output', PRIORITY.raw, tunnel.rawOutput), name: 'output-raw' },
      filter('output', PRIORITY.filter, [[...IS_RESET, gotoChain('resets')], ...tunnel.output]),
      filter('postrouting', PRIORITY.afterNat, tunnel.postrouting),
      verdictChain(4),
      verdictChain(6),
      ...(['input', 'forward', 'output'] as const).map((hook) => ({
        name: `isolate-${hook}`,
        hook: filterHook(hook, PRIORITY.isolate),
        rules: [
          // The reset that rejects a connection would otherwise be rejected itself.
          ...(hook === 'output' ? [[...IS_RESET, ACCEPT]] : []),
          ...([4, 6] as const).flatMap((family) => [
            ...(hook === 'forward' ? [internalRule(family), ...foreignBridgeRules(family)] : []),
            acceptOutsideOverlayRule(family),
            ...(hook === 'output' ? [] : antiSpoofingRules(family)),
            ...isolationRules(family),
          ]),
        ],
      })),
      { name: 'invalid', rules: [...invalidPacketRules(4), ...invalidPacketRules(6)] },
      { name: 'resets', rules: [INVALID_RESET_RULE] },
      { name: 'ports-prerouting', hook: nat('prerouting', PRIORITY.ports), rules: PORT_RULES },
      { name: 'ports-output', hook: nat('output', PRIORITY.ports), rules: PORT_RULES },
      {
        name: 'masquerade',
        hook: nat('postrouting', PRIORITY.masquerade),
        rules: [...masqueradeRules(4), ...masqueradeRules(6)],
      },
      ...FAST_PATH_CHAINS,
      ...buildTunnelChains(),
    ],
  }
}

/** Returns the definitions of the nftables sets for one IP family. */
function defineSets(family: IpFamily): Record<string, NftSetSpec> {
  const { addressBytes: length, addressType: type } = NFT_FAMILIES[family]
  const intervals = { keyLength: length, keyType: type, isInterval: true } as const
  const pairs = {
    keyLength: 2 * length,
    keyType: concatNftTypes(type, type),
    keyFieldLengths: [length, length],
    isInterval: true,
  } as const
  const port = {
    keyLength: length + 8,
    keyType: concatNftTypes(type, NFT_DATA_TYPES.protocol, NFT_DATA_TYPES.port),
  }
  const container = { length: length + 4, type: concatNftTypes(type, NFT_DATA_TYPES.port) }
  const ended = concatNftTypes(
    type,
    NFT_DATA_TYPES.protocol,
    NFT_DATA_TYPES.port,
    type,
    NFT_DATA_TYPES.port,
  )
  return {
    [`networks${family}`]: intervals,
    [`isolated${family}`]: intervals,
    [`internal${family}`]: intervals,
    [`projects${family}`]: intervals,
    // The networks whose isolation also covers published ports.
    [`closed${family}`]: intervals,
    [`host${family}`]: { keyLength: length, keyType: type },
    [`vips${family}`]: intervals,
    [`accelerated${family}`]: intervals,
    [`allowed${family}`]: pairs,
    [`sources${family}`]: {
      keyLength: IFNAME_BYTES + length,
      keyType: concatNftTypes(NFT_DATA_TYPES.interfaceName, type),
      keyFieldLengths: [IFNAME_BYTES, length],
      isInterval: true,
    },
    [`tunnels${family}`]: intervals,
    [`nodes${family}`]: { keyLength: length, keyType: type },
    // The node IPs that containers reach by the underlay; see `OverlayPeer.hasUnverifiedNodeIp`.
    [`unverified${family}`]: { keyLength: length, keyType: type },
    [`neighbours${family}`]: pairs,
    [`ports${family}`]: {
      ...port,
      isMap: true,
      valueLength: container.length,
      valueType: container.type,
    },
    [`ended${family}`]: { keyLength: port.keyLength + container.length, keyType: ended },
  }
}

/**
 * Returns the nftables chain that handles packets to or from an isolated overlay network. It
 * rejects a packet unless the source and destination networks are allowed to communicate.
 */
function verdictChain(family: IpFamily): NftChain {
  return {
    name: `judge${family}`,
    rules: [
      [
        ...matchFamily(family),
        ...loadPair(family),
        lookupInSet(`allowed${family}`),
        { expr: 'verdict', code: 'return' },
      ],
      publishedPortRule(family),
      ingressRule(family),
      rejectionCounterRule(family, 'original'),
      restoreDestinationRule(family),
      [...matchProtocol('06'), { expr: 'reject', type: 'tcpReset' }],
      [{ expr: 'reject', type: 'icmpx', code: REJECT_CODES.prohibited }],
    ],
  }
}

/** As on one Docker host, a project's published ports are open to all, and it reaches those of others. */
function publishedPortRule(family: IpFamily): NftRule {
  return [
    ...matchFamily(family),
    ...matchAnyCtBit('status', CT_STATUS.destinationNat),
    { expr: 'ct', key: NFT_FAMILIES[family].originalDaddr, direction: 'original', dreg: R0 },
    lookupInSet(`host${family}`),
    ...matchSet(family, 'source', 'closed', true),
    ...matchSet(family, 'destination', 'closed', true),
    { expr: 'verdict', code: 'return' },
  ]
}

/** A service that an entry host publishes is open to all, and replies even from an internal network. */
function ingressRule(family: IpFamily): NftRule {
  const key = NFT_FAMILIES[family].replySaddr
  return [
    ...matchFamily(family),
    ...matchCtMark('neq', 0),
    { expr: 'ct', key, direction: 'original', dreg: R0 },
    ...['closed', 'internal'].map((set) => ({
      ...lookupInSet(`${set}${family}`),
      isInverted: true,
    })),
    { expr: 'verdict', code: 'return' },
  ]
}

/**
 * Undoes destination NAT in a client's segment that is about to be rejected. With `br_netfilter`, the
 * kernel sends the reset straight to the bridge port, without NAT. The client would ignore it, because
 * it would come from the backend's address instead of the VIP or the mapped port.
 */
function restoreDestinationRule(family: IpFamily): NftRule {
  const { addressBytes, originalDaddr } = NFT_FAMILIES[family]
  return [
    ...matchFamily(family),
    ...matchProtocol('06'),
    ...matchAnyCtBit('status', CT_STATUS.destinationNat),
    { expr: 'ct', key: 'direction', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: '00' },
    { expr: 'ct', key: originalDaddr, direction: 'original', dreg: R0 },
    { expr: 'setdestination', length: addressBytes, sreg: R0 },
    { expr: 'ct', key: 'protoDst', direction: 'original', dreg: R0 },
    { expr: 'setport', offset: 2, sreg: R0 },
  ]
}

const IS_RESET: NftRule = [
  ...prefilterHeader('transport', 12, '00040000', '00040000'),
  ...matchProtocol('06'),
]

const IS_INVALID: NftRule = matchAnyCtBit('state', CT_STATE.invalid)

/**
 * An invalid segment of a masqueraded connection is not translated back, so it reaches this host's
 * TCP stack, which has no socket for it and responds with a reset. Conntrack knows no connection for
 * that reset either. This rule drops it, because it would end the container's connection.
 *
 * Such a reset has no ACK flag (RFC 9293, section 3.10.7.1). A socket that aborts its connection sets
 * the flag, so its reset leaves even if the connection is older than conntrack.
 */
const INVALID_RESET_RULE: NftRule = [
  ...IS_INVALID,
  ...matchProtocol('06'),
  { expr: 'payload', base: 'transport', offset: 13, length: 1, dreg: R0 },
  { expr: 'bitwise', sreg: R0, dreg: R0, mask: '10', xor: '00' },
  { expr: 'cmp', op: 'eq', sreg: R0, bytes: '00' },
  { expr: 'meta', key: 'oif', dreg: R0 },
  { expr: 'cmp', op: 'neq', sreg: R0, bytes: LOOPBACK_HEX },
  ...COUNT_AND_DROP,
]

/** Drops an invalid packet if a valid one with the same addresses would be masqueraded. */
function invalidPacketRules(family: IpFamily): NftRule[] {
  const drops = matchMasqueradedPackets(family).map((match) => [...match, ...COUNT_AND_DROP])
  return [...drops, ...buildUnknownConnectionRules(family)]
}

function acceptOutsideOverlayRule(family: IpFamily): NftRule {
  return [
    ...matchFamily(family),
    loadIp(family, 'destination'),
    { ...lookupInSet(`networks${family}`), isInverted: true },
    ACCEPT,
  ]
}

function internalRule(family: IpFamily): NftRule {
  const source = matchSet(family, 'source', 'internal')
  return [...matchFamily(family), ...source, ...matchOutside(family), gotoChain(`judge${family}`)]
}

/** Like Docker between its own networks, these rules let replies and published ports pass. */
function foreignBridgeRules(family: IpFamily): NftRule[] {
  const toProject: NftRule = [
    ...matchFamily(family),
    ...matchSet(family, 'destination', 'projects'),
    ...matchSet(family, 'source', 'networks', true),
    { expr: 'ct', key: 'direction', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: '00' },
    { expr: 'ct', key: NFT_FAMILIES[family].originalDaddr, direction: 'original', dreg: R0 },
  ]
  return ['projects', 'vips'].flatMap((set) =>
    matchContainerLinks([gotoChain(`judge${family}`)]).map((rule) => [
      ...toProject,
      lookupInSet(`${set}${family}`),
      ...rule,
    ]),
  )
}

function matchSet(
  family: IpFamily,
  end: 'source' | 'destination',
  set: string,
  isInverted = false,
): NftRule {
  return [
    loadIp(family, end),
    { ...lookupInSet(`${set}${family}`), ...(isInverted && { isInverted }) },
  ]
}

/** Matches packets to an address that belongs to neither a container nor a node. */
function matchOutside(family: IpFamily): NftRule {
  return ['networks', 'tunnels', 'nodes'].flatMap((set) =>
    matchSet(family, 'destination', set, true),
  )
}

/** These rules and the anti-spoofing rules see only packets to an overlay network. */
function isolationRules(family: IpFamily): NftRule[] {
  const [source, destination] = [loadIp(family, 'source'), loadIp(family, 'destination')]
  const [isolated, networks] = [lookupInSet(`isolated${family}`), lookupInSet(`networks${family}`)]
  const end = gotoChain(`judge${family}`)
  return [
    [...matchFamily(family), source, isolated, end],
    [...matchFamily(family), destination, isolated, source, networks, end],
  ]
}

/**
 * Returns nftables rules that stop containers from bypassing network isolation with a spoofed
 * source address. They apply to packets to or from an isolated network. Such a packet is dropped if
 * its source is outside the address range of the bridge on which it arrived.
 */
function antiSpoofingRules(family: IpFamily): NftRule[] {
  const behindName = R0 + IFNAME_BYTES / 4
  const isForged: NftRule = [
    loadIp(family, 'source', behindName),
    { ...lookupInSet(`sources${family}`), isInverted: true },
    { expr: 'verdict', code: 'drop' },
  ]
  const to = [...matchFamily(family), loadIp(family, 'destination')]
  const byIsolated: NftRule = [
    { expr: 'meta', key: 'iifname', dreg: R0 },
    { expr: 'meta', key: 'nfproto', dreg: behindName },
    lookupInSet('isolated-bridges'),
  ]
  return [
    [...to, lookupInSet(`isolated${family}`), ...FROM_BRIDGE, ...isForged],
    [...matchFamily(family), ...byIsolated, ...isForged],
  ]
}

/** Matches packets that arrive on an overlay bridge, whose name starts with `m-`. */
const FROM_BRIDGE: NftRule = matchIifPrefix('m-')

const PORT_RULES: readonly NftRule[] = ([4, 6] as const).map((family) => {
  const { key, next } = loadServiceKey(family)
  return [...key, lookupInSet(`ports${family}`, next), buildDnat(family, next)]
})

function masqueradeRules(family: IpFamily): NftRule[] {
  const { key, next } = loadOriginalDestination(family)
  const own: NftRule = [
    ...key,
    lookupInSet(`ports${family}`, next),
    // This comparison is always true and has no effect on packets. It exists because `nft list`
    // does not display a map lookup whose result is unused.
    { expr: 'cmp', op: 'neq', sreg: next, bytes: 'ffffffff' },
    { expr: 'masquerade' },
  ]
  return [
    ...matchMasqueradedPackets(family).map((match): NftRule => [...match, { expr: 'masquerade' }]),
    [...matchFamily(family), ...loadPair(family), lookupInSet(`neighbours${family}`), ...own],
    ...(family === 4 ? [[...fromLoopback(), ...own]] : []),
  ]
}

/** Returns one match for each kind of packet whose destination has no route back to its source. */
function matchMasqueradedPackets(family: IpFamily): NftRule[] {
  const toTunnel: NftRule = [
    { expr: 'meta', key: 'oifname', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: Buffer.from('vtep').toString('hex') },
  ]
  const fromOverlay = [...matchFamily(family), ...matchSet(family, 'source', 'networks')]
  return [
    [...fromOverlay, ...matchOutside(family)],
    [...fromOverlay, ...matchSet(family, 'destination', 'unverified')],
    // Other nodes have no route through the tunnel to bridges such as `docker0`.
    ...matchContainerLinks([
      ...matchFamily(family),
      ...matchSet(family, 'source', 'networks', true),
    ]).map((rule) => [...toTunnel, ...rule]),
  ]
}

/** Matches packets from 127.0.0.0/8 that leave through an interface other than loopback. */
function fromLoopback(): NftRule {
  return [
    ...matchFamily(4),
    loadIp(4, 'source'),
    ...matchCidr(LOOPBACK),
    { expr: 'meta', key: 'oif', dreg: R0 },
    { expr: 'cmp', op: 'neq', sreg: R0, bytes: LOOPBACK_HEX },
  ]
}

/**
 * Keeps containers from reaching services on 127.0.0.1. Port mappings on that address need
 * `route_localnet` on the bridges, which would otherwise expose those services.
 */
function loopbackRule(): NftRule {
  const toLoopback = matchRareRange('destination', LOOPBACK)
  return [...toLoopback, ...FROM_BRIDGE, { expr: 'verdict', code: 'drop' }]
}

const LOOPBACK: Cidr = { base: '127.0.0.0' as Ipv4, prefixLength: 8 }

function loadPair(family: IpFamily): NftExpression[] {
  const next = R0 + NFT_FAMILIES[family].addressBytes / 4
  return [loadIp(family, 'source'), loadIp(family, 'destination', next)]
}

function filter(hook: NftHook['hook'], priority: number, rules: NftRule[]): NftChain {
  return { name: hook, hook: filterHook(hook, priority), rules }
}

function nat(hook: NftHook['hook'], priority: number): NftHook {
  return { type: 'nat', hook, priority, policy: 'accept' }
}

/**
 * Computes the elements of the overlay's nftables sets, such as network ranges, node IPs and port
 * mappings. The sets of stale UDP flows (`ended4` and `ended6`) are computed elsewhere.
 *
 * @param programmed the set elements that are currently in the kernel. While the list of peers is
 * still loading, the node IPs in these sets are copied to the result, so that they are not deleted.
 */
export function buildPolicySets(facts: PolicySnapshot, programmed: NftElements): NftElements {
  const isolated = facts.networks.filter(({ isIsolated }) => isIsolated)
  const bridges = isolated.flatMap(({ name }) =>
    ([4, 6] as const).map(
      (each) => `${ifnameToHex(bridgeNameOf(name))}${NFT_FAMILIES[each].nfproto}000000`,
    ),
  )
  const retained = facts.hasAllNodes
    ? []
    : [...programmed].filter(([set]) => set.startsWith('nodes'))
  const elements = [...buildElements(4, facts, programmed), ...buildElements(6, facts, programmed)]
  const known = new Map(retained)
  const ports = toSetElements([VXLAN_DEVICE.port.toString(16)])
  const isUntracked = facts.isTunnelUntracked ?? Boolean(programmed.get('untracked-ports')?.size)
  return new Map([
    ['isolated-bridges', toSetElements(bridges)],
    ['tunnel-ports', ports],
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
      selected.flatMap(({ cidr }) => excludeHostParts(cidr, facts, programmed)).map(spanHex),
    )
  const spans = (intervals: readonly Cidr[]) =>
    intervals.filter(({ base }) => isOwn(base)).map(spanOf)
  const intervals = spans(facts.ownSubnets.flatMap(({ subnets }) => subnets))
  const nodes = facts.peers.map(({ nodeIp }) => nodeIp)
  const unverified = facts.peers.filter((peer) => peer.hasUnverifiedNodeIp && isOwn(peer.nodeIp))
  const ports = facts.ports.filter(({ host }) => isOwn(host.address))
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
    [`ports${family}`, new Map(ports.map(portElement))],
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
  const spans: Span[] = []
  for (const { first, last } of subtractCidrs(range, holes).map(spanOf)) {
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
 * Returns the pairs of address ranges that may communicate despite isolation: each isolated network
 * with itself, and each network with those in its `allow` list, in both directions.
 */
function allowedPairs(spans: readonly NetworkSpan[]): string[] {
  const byName = new Map(spans.map((span) => [span.network.name, span]))
  return spans.flatMap((span) => {
    const { allows = [], isIsolated } = span.network
    const others = allows.flatMap((name) => byName.get(name) ?? [])
    const pairs = others.flatMap((other) => [pairHex(span, other), pairHex(other, span)])
    return isIsolated ? [pairHex(span, span), ...pairs] : pairs
  })
}

function portElement({ protocol, host, container }: HostMapping): [string, string] {
  const number = protocolToNumber(protocol).toString(16).padStart(2, '0')
  const key = `${addressToHex(host.address)}${number}000000${portHex(host.port)}`
  return [key, addressToHex(container.address) + portHex(container.port)]
}

/** Encodes a port in network byte order, padded to four bytes. */
function portHex(port: number): string {
  return `${port.toString(16).padStart(4, '0')}0000`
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

function toSetElements(keys: readonly string[]): NftSetContents {
  return new Map(keys.map((key) => [key, '']))
}
