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

import { fromContainerLinks, UPLINKS_SET } from '../../kernel/host-links.ts'
import {
  type NftSetContents,
  type NftSets,
  nftSet,
  setsPerFamily,
} from '../../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../../kernel/nftables-table.ts'
import { matchPrefix, type NftText, nft, perFamily, setPort } from '../../kernel/nftables-text.ts'
import { addressBitsOf, type Cidr } from '../../model/cidr.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip, isWildcard } from '../../model/ip.ts'
import { DNS_PORT, RESOLVER_IPS } from '../config.ts'

/** The prefixes that cover navstar's DNS listen addresses, whose packets bypass connection tracking. */
const UNTRACKED_PREFIXES: readonly Cidr[] = [
  { base: '198.51.100.0' as Ip, prefixLength: 30 },
  { base: 'fd01:d::c633:6401' as Ip, prefixLength: 128 },
]

export const TABLE_NAME = 'navstar-dns'

/** The port that `navstar-dns` binds in place of 53. It is privileged, so no local user can take it. */
export const SUBSTITUTE_PORT = 653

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
    ...(hasWellKnownAddress || isRedirected ? [buildRawChains(settings)] : []),
    ...(filtered.length > 0 ? [buildClientFilter(filtered, settings)] : []),
  ]
  const sets = { uplinks: UPLINKS_SET, ...(isNextToDcosNet && HANDOVER_SETS) }
  return { name: TABLE_NAME, sets, chains: nft`${chains}` }
}

/** `sessions4` and `sessions6` list the TCP connections of `navstar-dns`. */
export const HANDOVER_SETS: NftSets = {
  taken: nftSet('inet_proto'),
  ...setsPerFamily(({ address }) => ({
    sessions: nftSet(
      `${address} . inet_service . ${address} . inet_service`,
      'dynamic,timeout',
      262_144,
    ),
  })),
}

/** The table has this chain if the server must bind {@link SUBSTITUTE_PORT}. */
export const RESPONSES_CHAIN = 'responses'

function buildRawChains({ listen, catalog, isRedirected }: TableSettings): NftText {
  const endpoints = [...listen, ...listen.map(withSubstitutePort), ...(catalog ? [catalog] : [])]
  const notrack = [...new Set(endpoints.map(({ port }) => port))].map(
    (port) => nft`
    th sport ${port} jump skip-conntrack
    th dport ${port} jump skip-conntrack`,
  )
  const others = listen.filter(
    ({ address, port }) => port === DNS_PORT && !RESOLVER_IPS.includes(address),
  )
  const servers = [...UNTRACKED_PREFIXES, ...others.map(({ address }) => toListenRange(address))]
  return nft`
    chain prerouting {
      type filter hook prerouting priority raw; policy accept;
      ${notrack}
    }

    chain output {
      type filter hook output priority raw; policy accept;
      ${notrack}
      ${isRedirected && nft`th sport ${SUBSTITUTE_PORT} goto from-server-port`}
    }

    # Conntrack can drop one of two queries that a client sends from one port at the same time.
    chain skip-conntrack {
      ${UNTRACKED_PREFIXES.map(
        (prefix) => nft`
      ${matchPrefix('saddr', prefix)} notrack
      ${matchPrefix('daddr', prefix)} notrack`,
      )}
    }

    ${
      isRedirected &&
      nft`
    chain from-server-port {
      ${servers.map((prefix) => nft`${matchPrefix('saddr', prefix)} goto ${RESPONSES_CHAIN}`)}
    }

    chain ${RESPONSES_CHAIN} {
      ${setPort('sport', DNS_PORT)}
    }`
    }`
}

const LEAVE_TO_DCOS_NET = nft`
  # dcos-net keeps its connections, and gets new queries until navstar takes them.
  ${perFamily(({ v, ip }) => nft`${ip} saddr . tcp sport . ${ip} daddr . tcp dport @sessions${v} goto clients`)}
  th dport ${DNS_PORT} meta l4proto != @taken accept
  tcp dport ${DNS_PORT} tcp flags & syn == 0 accept`

/** The timeout exceeds the time after which the server closes an idle connection. */
const REMEMBER_SESSION = perFamily(
  ({ v, ip }) => nft`
  update @sessions${v} { ${ip} saddr . tcp sport . ${ip} daddr . tcp dport timeout 1m }`,
)

function buildClientFilter(
  listen: readonly Endpoint[],
  { allowed, catalog, isRedirected, isNextToDcosNet }: TableSettings,
): NftText {
  const admit = isRedirected ? nft`goto queries` : nft`accept`
  const ports = [...new Set(listen.map(({ port }) => port))]
  const to = ({ address, port }: Endpoint) =>
    nft`th dport ${port} ${matchPrefix('daddr', toListenRange(address))}`
  return nft`
    # After IPVS (about 100), so that a VIP that leads to the resolver is filtered too.
    chain input {
      type filter hook input priority 200; policy accept;
      ${ports.map((port) => nft`th dport ${port} goto listeners`)}
      ${catalog && nft`${to(catalog)} goto catalog`}
    }

    chain listeners {
      meta l4proto != { tcp, udp } accept
      ${isNextToDcosNet && LEAVE_TO_DCOS_NET}
      ${listen.map((endpoint) => nft`${to(endpoint)} goto clients`)}
    }

    # This host, its containers and the option dns-allow.
    chain clients {
      iifname "lo" ${admit}
      ${fromContainerLinks(admit)}
      ${allowed.map((prefix) => nft`${matchPrefix('saddr', prefix)} ${admit}`)}
      counter drop
    }

    ${
      isRedirected &&
      nft`
    # The server binds another port, so that other programs can bind port ${DNS_PORT} on all addresses.
    chain queries {
      th dport != ${DNS_PORT} accept
      ${isNextToDcosNet && REMEMBER_SESSION}
      ${setPort('dport', SUBSTITUTE_PORT)}
    }`
    }

    ${
      catalog &&
      nft`
    chain catalog {
      iifname "lo" accept
      ${fromContainerLinks(nft`accept`)}
      counter drop
    }`
    }`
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
