/**
 * The rules of table `inet navstar-dns`.
 *
 * The table exempts the packets of the well-known DNS addresses from connection tracking. When a client
 * sends an A and an AAAA query from one port at the same time, conntrack can drop one of them, and the
 * client waits five seconds. As a side effect, third-party port mappings do not apply to these packets.
 *
 * The same table drops queries from other machines, unless `dns-allow` lists them. It identifies
 * this host's containers by their link, because the source address of a query can be forged.
 *
 * A socket on port 53 of any address would keep dnsmasq, or a container with `-p 53:53`, from binding
 * the wildcard address. With the default listen addresses, the server therefore binds another port,
 * and the table rewrites the port in both directions. It does so after the host's input filters and
 * before its output filters, so firewalls see only port 53.
 *
 * The other port also lets the server run next to dcos-net. The table then decides which of the two
 * gets a query, and each TCP connection stays with the server that accepted it.
 */

import { matchContainerLinks, UPLINKS_SET } from '../../kernel/host-links.ts'
import {
  ACCEPT,
  COUNT_AND_DROP,
  FIRST_REGISTER,
  filterHook,
  flowSetSpec,
  gotoChain,
  loadFlow,
  loadIp,
  lookupInSet,
  matchCidr,
  matchFamily,
  matchIfname,
  matchProtocol,
  matchRareRange,
  NFT_DATA_TYPES,
  type NftChain,
  type NftRule,
} from '../../kernel/nftables-expr.ts'
import type { NftSetContents, NftTableSpec } from '../../kernel/nftables-table.ts'
import { addressBitsOf, type Cidr } from '../../model/cidr.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip, isWildcard } from '../../model/ip.ts'
import { DNS_PORT, RESOLVER_IPS } from '../config.ts'

/**
 * A netfilter hook priority that runs before connection tracking.
 *
 * **Source:** linux/netfilter_ipv4.h (NF_IP_PRI_RAW)
 */
const PRIORITY_RAW = -300

/**
 * The prefixes that cover navstar's DNS listen addresses, whose packets bypass connection tracking.
 * Every packet on the host passes these rules, so they use a cheap prefix match instead of a set
 * lookup.
 */
const UNTRACKED_PREFIXES: readonly Cidr[] = [
  { base: '198.51.100.0' as Ip, prefixLength: 30 },
  { base: 'fd01:d::c633:6401' as Ip, prefixLength: 128 },
]

export const TABLE_NAME = 'navstar-dns'
/** Runs after IPVS (about 100), so that a VIP that leads to the resolver is filtered too. */
const PRIORITY_AFTER_NAT = 200

/** The port that `navstar-dns` binds in place of 53. It is privileged, so no local user can take it. */
export const SUBSTITUTE_PORT = 653

const SOURCE_PORT_OFFSET = 0
const DESTINATION_PORT_OFFSET = 2
type PortOffset = typeof SOURCE_PORT_OFFSET | typeof DESTINATION_PORT_OFFSET

function portToHex(port: number): string {
  return port.toString(16).padStart(4, '0')
}

function matchPort(port: number, offset: PortOffset = DESTINATION_PORT_OFFSET): NftRule {
  return [
    { expr: 'payload', base: 'transport', offset, length: 2, dreg: FIRST_REGISTER },
    { expr: 'cmp', op: 'eq', sreg: FIRST_REGISTER, bytes: portToHex(port) },
  ]
}

/** Returns the rules that change a port of TCP and UDP packets. */
function buildPortRewriteRules(offset: PortOffset, from: number, to: number): NftRule[] {
  return (['11', '06'] as const).map((protocol) => [
    ...matchProtocol(protocol),
    ...matchPort(from, offset),
    { expr: 'immediate', dreg: FIRST_REGISTER, bytes: portToHex(to) },
    { expr: 'setport', offset, sreg: FIRST_REGISTER },
  ])
}

/** The settings from which the table is built. */
interface TableSettings {
  readonly listen: readonly Endpoint[]
  /** The clients that may query, besides this host and its containers. */
  readonly allowed: readonly Cidr[]
  readonly catalog?: Endpoint | undefined
  readonly hasWellKnownAddress: boolean
  /** True if the server binds {@link SUBSTITUTE_PORT} in place of 53. */
  readonly isRedirected: boolean
  /** True if dcos-net listens on port 53. It gets the queries while the set `taken` is empty. */
  readonly isNextToDcosNet: boolean
}

/** The elements of the set `taken` with which navstar gets all queries: UDP and TCP. */
export const ALL_PROTOCOLS: NftSetContents = new Map([
  ['11', ''],
  ['06', ''],
])

/** Returns the table's chains and sets. It has no chains if the host needs no table. */
export function buildResolverTable(settings: TableSettings): NftTableSpec {
  const { listen, hasWellKnownAddress, isRedirected, isNextToDcosNet } = settings
  const filtered = isRedirected
    ? [...listen, ...listen.map(withSubstitutePort)]
    : listen.filter(isReachableFromOtherHosts)
  const chains = [
    ...(hasWellKnownAddress || isRedirected ? buildRawChains(settings) : []),
    ...(filtered.length > 0 ? buildClientFilterChains(filtered, settings) : []),
  ]
  const sets = { uplinks: UPLINKS_SET, ...(isNextToDcosNet && HANDOVER_SETS) }
  return { name: TABLE_NAME, sets, chains }
}

/** `sessions4` and `sessions6` list the TCP connections of `navstar-dns`. */
export const HANDOVER_SETS: NftTableSpec['sets'] = {
  taken: { keyLength: 1, keyType: NFT_DATA_TYPES.protocol },
  sessions4: { ...flowSetSpec(4), isDynamic: true, sizeHint: 262_144 },
  sessions6: { ...flowSetSpec(6), isDynamic: true, sizeHint: 262_144 },
}
/** Exceeds the time after which the server closes an idle connection. */
const SESSION_TIMEOUT_MS = 60_000
const TCP_SYN = '02'

/** Returns a rule per IP version that applies `action` to the addresses and ports of a TCP segment. */
function buildSessionRules(action: (set: string) => NftRule): NftRule[] {
  return ([4, 6] as const).map((family) => [
    ...matchFamily(family),
    ...matchProtocol('06'),
    ...loadFlow(family, ['source', 'destination']),
    ...action(`sessions${family}`),
  ])
}

/** Returns the rules that leave a packet to dcos-net, unless navstar takes its query or connection. */
function buildHandoverRules(): NftRule[] {
  const register = FIRST_REGISTER
  const isNotTaken: NftRule = [
    { expr: 'meta', key: 'l4proto', dreg: register },
    { ...lookupInSet('taken'), isInverted: true },
  ]
  const isMidstream: NftRule = [
    ...matchProtocol('06'),
    { expr: 'payload', base: 'transport', offset: 13, length: 1, dreg: register },
    { expr: 'bitwise', sreg: register, dreg: register, mask: TCP_SYN, xor: '00' },
    { expr: 'cmp', op: 'eq', sreg: register, bytes: '00' },
  ]
  return [
    ...buildSessionRules((set) => [lookupInSet(set), gotoChain('clients')]),
    ...[isNotTaken, isMidstream].map((match) => [...matchPort(DNS_PORT), ...match, ACCEPT]),
  ]
}

/** Returns the chains that bypass conntrack, and that restore the source port of responses. */
function buildRawChains({ listen, isRedirected }: TableSettings): NftChain[] {
  const fromOtherAddresses = listen
    .filter(
      ({ address, port }) => isRedirected && port === DNS_PORT && !RESOLVER_IPS.includes(address),
    )
    .map(
      ({ address }): NftRule => [
        ...matchPort(SUBSTITUTE_PORT, SOURCE_PORT_OFFSET),
        ...matchRange('source', toListenRange(address)),
        gotoChain('responses'),
      ],
    )
  const hooked = (['prerouting', 'output'] as const).map((hook) => ({
    name: hook,
    hook: filterHook(hook, PRIORITY_RAW),
    rules: UNTRACKED_PREFIXES.flatMap((block) =>
      (['source', 'destination'] as const).map((end): NftRule => {
        const isResponse = isRedirected && hook === 'output' && end === 'source'
        const rest = isResponse ? [gotoChain('responses')] : []
        return [...matchRareRange(end, block), { expr: 'notrack' }, ...rest]
      }),
    ).concat(hook === 'output' ? fromOtherAddresses : []),
  }))
  const rules = buildPortRewriteRules(SOURCE_PORT_OFFSET, SUBSTITUTE_PORT, DNS_PORT)
  return isRedirected ? [...hooked, { name: 'responses', rules }] : hooked
}

/** Returns the chains that drop queries from all clients except local and allowed ones. */
function buildClientFilterChains(
  listen: readonly Endpoint[],
  { allowed, catalog, isRedirected, isNextToDcosNet }: TableSettings,
): NftChain[] {
  const accept = isRedirected ? gotoChain('queries') : ACCEPT
  const rewrite = buildPortRewriteRules(DESTINATION_PORT_OFFSET, DNS_PORT, SUBSTITUTE_PORT)
  const rememberSession = buildSessionRules((set) => [
    { expr: 'dynset', op: 'update', set, sreg: FIRST_REGISTER, timeoutMs: SESSION_TIMEOUT_MS },
  ])
  const queries = isNextToDcosNet ? [...rememberSession, ...rewrite] : rewrite
  // Every packet to the host passes the base chain, so it compares only the port.
  const ports = [...new Set(listen.map(({ port }) => port))]
  const toPorts = ports.map((port) => [...matchPort(port), gotoChain('listeners')])
  const toListeners = listen.flatMap(({ address, port }) => {
    return (['06', '11'] as const).map((protocol) => [
      ...matchRange('destination', toListenRange(address)),
      ...matchProtocol(protocol),
      ...matchPort(port),
      gotoChain('clients'),
    ])
  })
  const clients = [
    [...matchIfname('iifname', 'lo'), accept],
    ...matchContainerLinks([accept]),
    ...allowed.map((range) => [...matchRange('source', range), accept]),
    COUNT_AND_DROP,
  ]
  const toCatalog = (catalog ? [catalog] : []).map(({ address, port }) => [
    ...matchPort(port),
    ...matchRange('destination', toListenRange(address)),
    gotoChain('catalog'),
  ])
  const localOnly = [
    [...matchIfname('iifname', 'lo'), ACCEPT],
    ...matchContainerLinks([ACCEPT]),
    COUNT_AND_DROP,
  ]
  return [
    {
      name: 'input',
      hook: filterHook('input', PRIORITY_AFTER_NAT),
      rules: [...toPorts, ...toCatalog],
    },
    ...(catalog ? [{ name: 'catalog', rules: localOnly }] : []),
    {
      name: 'listeners',
      rules: [...(isNextToDcosNet ? buildHandoverRules() : []), ...toListeners],
    },
    { name: 'clients', rules: clients },
    ...(isRedirected ? [{ name: 'queries', rules: queries }] : []),
  ]
}

function matchRange(end: 'source' | 'destination', range: Cidr): NftRule {
  const family = familyOf(range.base)
  if (range.prefixLength === 0) return matchFamily(family)
  return [...matchFamily(family), loadIp(family, end), ...matchCidr(range)]
}

function toListenRange(address: Ip): Cidr {
  return { base: address, prefixLength: isWildcard(address) ? 0 : addressBitsOf(familyOf(address)) }
}

/** Returns the endpoint that the server binds if the table rewrites port 53. */
export function withSubstitutePort({ address, port }: Endpoint): Endpoint {
  return { address, port: port === DNS_PORT ? SUBSTITUTE_PORT : port }
}

export function isReachableFromOtherHosts({ address, port }: Endpoint): boolean {
  return port !== 0 && address !== '::1' && !address.startsWith('127.')
}
