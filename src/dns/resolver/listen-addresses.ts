/**
 * Adds the well-known DNS addresses (198.51.100.1 and so on) to the host as local routes. Processes
 * and containers behind any bridge can then reach them, although no interface has the addresses. If
 * the server listens on one of them, all are added, so that a query to an unused one is refused
 * immediately and does not leave the host.
 *
 * An nftables table exempts their packets from connection tracking. When a client sends an A and an
 * AAAA query from one port at the same time, conntrack can drop one of them, and the client waits
 * five seconds. As a side effect, third-party port mappings do not apply to these packets.
 *
 * The same table drops queries from other machines, unless `dns-allow` lists them. It identifies
 * this host's containers by their link, because the source address of a query can be forged.
 *
 * A socket on port 53 of any address would keep dnsmasq, or a container with `-p 53:53`, from binding
 * the wildcard address. With the default listen addresses, the server therefore binds another port,
 * and the table rewrites the port in both directions. It does so after the host's input filters and
 * before its output filters, so firewalls see only port 53.
 */

import type { DaemonContext } from '../../base/context.ts'
import { KernelOrDnsTableCache, type KernelOrDnsTableRow } from '../../base/entry-cache.ts'
import { type NavstarError, toNavstarError } from '../../base/errors.ts'
import { createReconciler, type ReconcileTarget } from '../../base/reconciler.ts'
import {
  buildUplinkElements,
  type HostLinks,
  matchContainerLinks,
  UPLINKS_NFT_SET,
} from '../../kernel/container-links.ts'
import { type NetworkNamespaceHandle, openNamespace } from '../../kernel/namespace.ts'
import type { NftOperation } from '../../kernel/nftables.ts'
import {
  ACCEPT,
  buildAddressLoadExpression,
  COUNT_AND_DROP,
  FIRST_NFT_REGISTER,
  filterHook,
  gotoChain,
  matchAddressRange,
  matchFamily,
  matchInterfaceName,
  matchRareAddressRange,
  matchTransportProtocol,
  type NftChain,
  type NftRule,
} from '../../kernel/nftables-expr.ts'
import {
  diffNftTable,
  type NftTableDeclaration,
  type ObservedNftTable,
  observeNftTable,
} from '../../kernel/nftables-table.ts'
import {
  assertKernelOperationsSucceeded,
  type KernelEvent,
  type KernelOperationOutcome,
} from '../../kernel/operation.ts'
import {
  findOwnedNftTable,
  findOwnedRoutes,
  type OwnedKernelObjectIterable,
} from '../../kernel/owned.ts'
import type { Route, RouteOperation } from '../../kernel/routes.ts'
import { addressBitsOf, type Cidr, formatCidr } from '../../model/cidr.ts'
import { type Endpoint, parseEndpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { Port } from '../../model/port.ts'
import { formatEndpoint, type ServiceAddress } from '../../model/vip.ts'
import {
  DNS_DEFAULTS,
  DNS_PORT,
  type DnsOptions,
  WELL_KNOWN_DNS_LISTEN_ADDRESSES,
} from '../config.ts'
import type { DnsListenerStatus } from '../server/client.ts'

/**
 * The `rtm_protocol` value that marks the routes for the DNS addresses. navstar's dataplanes and
 * overlay networks use 117 to 119.
 */
export const ROUTE_PROTOCOL = 120

const LOCAL_TABLE = 255
const TYPE_LOCAL = 2
const SCOPE_HOST = 254
const SCOPE_UNIVERSE = 0
/**
 * The ifindex of `lo` in every network namespace.
 *
 * **Source:** `include/net/flow.h` (`LOOPBACK_IFINDEX`)
 */
const LOOPBACK_INDEX = 1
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

const TABLE_NAME = 'navstar-dns'
/** Runs after IPVS (about 100), so that a VIP that leads to the resolver is filtered too. */
const PRIORITY_AFTER_NAT = 200

/** The port that `navstar-dns` binds in place of 53. It is privileged, so no local user can take it. */
const SUBSTITUTE_PORT = 653

const SOURCE_PORT_OFFSET = 0
const DESTINATION_PORT_OFFSET = 2
type PortOffset = typeof SOURCE_PORT_OFFSET | typeof DESTINATION_PORT_OFFSET

function portToHex(port: number): string {
  return port.toString(16).padStart(4, '0')
}

function matchPort(port: number, offset: PortOffset = DESTINATION_PORT_OFFSET): NftRule {
  return [
    { expr: 'payload', base: 'transport', offset, length: 2, dreg: FIRST_NFT_REGISTER },
    { expr: 'cmp', op: 'eq', sreg: FIRST_NFT_REGISTER, bytes: portToHex(port) },
  ]
}

/** Returns the rules that change a port of TCP and UDP packets. */
function buildPortRewriteRules(offset: PortOffset, from: number, to: number): NftRule[] {
  return (['11', '06'] as const).map((protocol) => [
    ...matchTransportProtocol(protocol),
    ...matchPort(from, offset),
    { expr: 'immediate', dreg: FIRST_NFT_REGISTER, bytes: portToHex(to) },
    { expr: 'setport', offset, sreg: FIRST_NFT_REGISTER },
  ])
}

function buildNotrackChains(isRedirected: boolean): NftChain[] {
  const hooked = (['prerouting', 'output'] as const).map((hook) => ({
    name: hook,
    hook: filterHook(hook, PRIORITY_RAW),
    rules: UNTRACKED_PREFIXES.flatMap((block) =>
      (['source', 'destination'] as const).map((end): NftRule => {
        const isResponse = isRedirected && hook === 'output' && end === 'source'
        const rest = isResponse ? [gotoChain('responses')] : []
        return [...matchRareAddressRange(end, block), { expr: 'notrack' }, ...rest]
      }),
    ),
  }))
  const rules = buildPortRewriteRules(SOURCE_PORT_OFFSET, SUBSTITUTE_PORT, DNS_PORT)
  return isRedirected ? [...hooked, { name: 'responses', rules }] : hooked
}

/** Returns the chains that drop queries from all clients except local and allowed ones. */
function buildClientFilterChains(
  listen: readonly Endpoint[],
  allowed: readonly Cidr[],
  isRedirected: boolean,
): NftChain[] {
  const accept = isRedirected ? gotoChain('queries') : ACCEPT
  const rewrite = buildPortRewriteRules(DESTINATION_PORT_OFFSET, DNS_PORT, SUBSTITUTE_PORT)
  // Every packet to the host passes the base chain, so it compares only the port.
  const ports = [...new Set(listen.map(({ port }) => port))]
  const toPorts = ports.map((port) => [...matchPort(port), gotoChain('listeners')])
  const toListeners = listen.flatMap(({ address, port }) => {
    const prefixLength = isWildcard(address) ? 0 : addressBitsOf(familyOf(address))
    return (['06', '11'] as const).map((protocol) => [
      ...matchRange('destination', { base: address, prefixLength }),
      ...matchTransportProtocol(protocol),
      ...matchPort(port),
      gotoChain('clients'),
    ])
  })
  const clients = [
    [...matchInterfaceName('iifname', 'lo'), accept],
    ...matchContainerLinks([accept]),
    ...allowed.map((range) => [...matchRange('source', range), accept]),
    COUNT_AND_DROP,
  ]
  return [
    {
      name: 'input',
      hook: filterHook('input', PRIORITY_AFTER_NAT),
      rules: toPorts,
    },
    { name: 'listeners', rules: toListeners },
    { name: 'clients', rules: clients },
    ...(isRedirected ? [{ name: 'queries', rules: rewrite }] : []),
  ]
}

function matchRange(end: 'source' | 'destination', range: Cidr): NftRule {
  const family = familyOf(range.base)
  if (range.prefixLength === 0) return matchFamily(family)
  return [
    ...matchFamily(family),
    buildAddressLoadExpression(family, end),
    ...matchAddressRange(range),
  ]
}

function isWildcard(address: Ip): boolean {
  return address === '0.0.0.0' || address === '::'
}

function isReachableFromOtherHosts({ address, port }: Endpoint): boolean {
  return port !== 0 && address !== '::1' && !address.startsWith('127.')
}

/** A kernel route, together with a string form for comparing desired and actual routes. */
type RouteEntry = KernelOrDnsTableRow & { readonly route: Route }

type AddressOperation =
  | { readonly kind: 'routes'; readonly operations: readonly RouteOperation[] }
  | { readonly kind: 'table'; readonly operations: readonly NftOperation[] }

/**
 * Maintains the local routes for the DNS listen addresses, and the nftables table with their
 * `notrack` rules and client filter.
 */
class AddressSync implements ReconcileTarget<AddressOperation> {
  readonly #kernel: Pick<NetworkNamespaceHandle, 'routes' | 'nftables'>
  readonly #needsRoutes: boolean
  readonly #structure: NftTableDeclaration
  readonly #nodeIp: DnsListenAddressOptions['nodeIp']
  #routes: readonly Route[] = []
  #host: HostLinks = { links: [], addresses: [], defaultRouteLinks: [] }
  /** The nftables table as last read from the kernel. Undefined on a kernel without nf_tables. */
  #table: ObservedNftTable | undefined
  /**
   * The DNS listen addresses that need no route from navstar, because another program added one.
   */
  readonly #foreignRoutes = new Set<string>()

  constructor(
    kernel: Pick<NetworkNamespaceHandle, 'routes' | 'nftables'>,
    options: DnsListenAddressOptions,
    isRedirected = false,
  ) {
    const listen = options.listen.flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
    const substitutes = isRedirected ? listen.map(withSubstitutePort) : []
    const exposed = [...listen, ...substitutes].filter(isReachableFromOtherHosts)
    this.#kernel = kernel
    this.#nodeIp = options.nodeIp
    this.#needsRoutes = listen
      .flatMap(({ address }) => expandWildcardAddress(address))
      .some(isResolverAddress)
    const chains = [
      ...(this.#needsRoutes ? buildNotrackChains(isRedirected) : []),
      ...(exposed.length > 0
        ? buildClientFilterChains(exposed, options.allowed ?? [], isRedirected)
        : []),
    ]
    this.#structure = { name: TABLE_NAME, sets: { uplinks: UPLINKS_NFT_SET }, chains }
  }

  async observe(): Promise<void> {
    const { routes, nftables } = this.#kernel
    this.#routes = await routes.routes(ROUTE_PROTOCOL)
    const [links, addresses] = [await routes.links(), await routes.addresses()]
    this.#host = { links, addresses, defaultRouteLinks: await routes.defaultRouteLinks() }
    this.#table = await observeNftTable(nftables, this.#structure).catch(() => undefined)
  }

  plan(): readonly AddressOperation[] {
    const entries = new KernelOrDnsTableCache<'host', readonly Ip[], RouteEntry>((all) =>
      all.map(buildRouteEntry),
    )
    entries.loadObserved(this.#routes.map((route) => ({ ...toRouteEntry(route), owner: 'host' })))
    const { puts, drops } = entries.change('host', this.#needsRoutes ? this.#missing() : [])
    const stale = [...drops, ...puts.flatMap(({ before }) => before ?? [])]
    const routes: readonly RouteOperation[] = [
      ...stale.map(({ route }) => ({ kind: 'deleteRoute', route }) as const),
      ...puts.map(({ route }) => ({ kind: 'addRoute', route }) as const),
    ]
    const uplinks = buildUplinkElements(this.#host, this.#nodeIp?.())
    const elements = this.#structure.chains.length > 0 ? new Map([['uplinks', uplinks]]) : undefined
    const table = this.#table ? diffNftTable(this.#structure, elements, this.#table).operations : []
    // The client filter must exist before the routes make the resolver reachable.
    return [
      ...(table.length > 0 ? [{ kind: 'table', operations: table } as const] : []),
      ...(routes.length > 0 ? [{ kind: 'routes', operations: routes } as const] : []),
    ]
  }

  async apply(operations: readonly AddressOperation[]): Promise<readonly NavstarError[]> {
    const { routes, nftables } = this.#kernel
    const errors: NavstarError[] = []
    for (const { kind, operations: steps } of operations) {
      const attempt = `change the ${kind} of DNS addresses`
      try {
        if (kind === 'table')
          assertKernelOperationsSucceeded(attempt, await nftables.transaction(steps))
        else
          assertKernelOperationsSucceeded(
            attempt,
            this.#ignoreExistingRoutes(steps, await routes.applyRoutes(steps)),
          )
      } catch (error) {
        errors.push(toNavstarError(error, attempt))
      }
    }
    if (errors.length === 0) await this.observe()
    return errors
  }

  /** Makes one attempt to install the nftables table, and returns true if the kernel has it. */
  async tryInstallTable(): Promise<boolean> {
    await this.observe()
    const errors = await this.apply(this.plan().filter(({ kind }) => kind === 'table'))
    return errors.length === 0 && this.#table?.isIntact === true
  }

  async audit(): Promise<boolean> {
    await this.observe()
    return this.plan().length === 0
  }

  /**
   * Removes from `results` the EEXIST errors of route additions. EEXIST means that the DNS listen
   * address already has a route, which works as well as navstar's own.
   */
  #ignoreExistingRoutes(
    steps: readonly RouteOperation[],
    results: readonly KernelOperationOutcome[],
  ): readonly KernelOperationOutcome[] {
    return results.filter(({ name }, index) => {
      const step = steps[index]
      if (name !== 'EEXIST' || step?.kind !== 'addRoute') return true
      this.#foreignRoutes.add(step.route.destination)
      return false
    })
  }

  /**
   * Returns the DNS listen addresses that need a local route. An address is skipped if it is
   * already assigned to an interface, or if another program has added its route. IPv6 addresses are
   * skipped on a host without IPv6, and likewise for IPv4.
   */
  #missing(): readonly Ip[] {
    const has = this.#host.addresses.map(({ address }) => address)
    return WELL_KNOWN_DNS_LISTEN_ADDRESSES.filter(
      (address) =>
        !has.includes(address) &&
        !this.#foreignRoutes.has(destinationOf(address)) &&
        has.some((own) => familyOf(own) === familyOf(address)),
    )
  }
}

function buildRouteEntry(address: Ip): RouteEntry {
  const family = familyOf(address)
  return toRouteEntry({
    destination: destinationOf(address),
    linkIndex: LOOPBACK_INDEX,
    table: LOCAL_TABLE,
    protocol: ROUTE_PROTOCOL,
    scope: family === 4 ? SCOPE_HOST : SCOPE_UNIVERSE,
    type: TYPE_LOCAL,
  })
}

function destinationOf(address: Ip): string {
  return formatCidr({ base: address, prefixLength: addressBitsOf(familyOf(address)) })
}

function toRouteEntry(route: Route): RouteEntry {
  const { destination, linkIndex, table, type } = route
  return { table: 'route', key: `${destination} ${table}`, value: `${type} ${linkIndex}`, route }
}

export interface DnsListenAddressOptions extends Pick<DnsOptions, 'listen' | 'allowed'> {
  readonly nodeIp?: () => Ip | undefined
  /** The path of the host's network namespace. Defaults to the namespace of this process. */
  readonly namespace?: string
  /** If true, the server is expected on a substitute port, provided that the kernel has nf_tables. */
  readonly sharesPort?: boolean
}

function withSubstitutePort({ address }: Endpoint): Endpoint {
  return { address, port: SUBSTITUTE_PORT }
}

/**
 * Returns true if `navstar-dns` should leave port 53 to other programs. An operator's own listen
 * addresses are bound as given. A server that already answers on port 53 keeps that port until the
 * next boot, so that neither an upgrade nor its rollback loses a query.
 *
 * @param running the listeners of the running server, with the ports that it has bound
 */
export function shouldSharePort(
  listen: readonly string[],
  running: readonly DnsListenerStatus[],
): boolean {
  if (listen.join() !== DNS_DEFAULTS.listen.join()) return false
  if (running.some(({ address }) => address !== toAdvertisedAddress(address))) return true
  return !running.some(
    ({ address, state }) => listen.includes(address) && ['starting', 'listening'].includes(state),
  )
}

/** Returns the address at which clients reach a listener: `198.51.100.1:53` for its substitute port. */
export function toAdvertisedAddress(bound: string): string {
  const endpoint = parseEndpoint(bound)
  if (endpoint?.port !== SUBSTITUTE_PORT || !isResolverAddress(endpoint.address)) return bound
  return formatEndpoint({ address: endpoint.address, port: DNS_PORT })
}

const AUDIT = { minIntervalMs: 10_000, maxIntervalMs: 10_000, maxShare: 1 } as const
const MAX_BACKOFF_MS = 30_000

/**
 * Adds the DNS listen addresses to the host, and restores them if they are removed, until
 * `ctx.scope` closes. Closing the scope does not remove them. Returns after the first attempt; a
 * failure is logged and retried.
 *
 * @returns the addresses that `navstar-dns` must bind
 * @throws NavstarError `NATIVE_MISSING`
 */
export async function maintainResolverAddresses(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'scope'>,
  options: DnsListenAddressOptions,
): Promise<readonly string[]> {
  const { clock, random, scope } = ctx
  const log = ctx.log.child('dns')
  const kernel = scope.own(await openNamespace(options.namespace, TABLE_NAME))
  // A kernel can have nf_tables without the families or expressions that the redirection needs.
  const isRedirected =
    options.sharesPort === true && (await new AddressSync(kernel, options, true).tryInstallTable())
  const target = new AddressSync(kernel, options, isRedirected)
  const loop = createReconciler({ clock, random, log }, target, {
    audit: AUDIT,
    maxBackoffMs: MAX_BACKOFF_MS,
    failureMessage: 'failed to sync the DNS addresses of this host, will retry',
    logsFirstFailureOnly: true,
    driftMessage: 'DNS addresses of this host were changed externally',
  })
  kernel.watch((event) => {
    if (isRelevantEvent(event)) loop.invalidate(`${event.kind} ${event.subject}`)
    else if (mayChangeUplinks(event)) loop.refresh()
  })
  loop.start(scope)
  await loop.waitUntilApplied().catch(() => undefined) // The reconciler has logged the error.
  if (!isRedirected) return options.listen
  const listen = options.listen.flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
  return listen.map(withSubstitutePort).map(formatEndpoint)
}

/**
 * Removes the local routes and the nftables table of the DNS listen addresses.
 *
 * @throws NavstarError `KERNEL_OPERATION_FAILED`, `KERNEL_READ_FAILED`
 */
export async function removeResolverAddresses(): Promise<void> {
  const kernel = await openNamespace()
  try {
    const target = new AddressSync(kernel, { listen: [] })
    await target.observe()
    const [error] = await target.apply(target.plan())
    if (error) throw error
  } finally {
    kernel.close()
  }
}

/**
 * Restores the nftables table of the DNS listen addresses if it is missing, in place of a stopped
 * daemon. An existing table is left as it is.
 *
 * @param running the listeners of the running server, with the ports that it has bound
 * @returns true if the table was restored
 * @throws NavstarError `KERNEL_OPERATION_FAILED`, `KERNEL_READ_FAILED`
 */
export async function restoreResolverTable(
  options: DnsListenAddressOptions,
  running: readonly DnsListenerStatus[],
): Promise<boolean> {
  const kernel = await openNamespace()
  try {
    for await (const _table of findOwnedNftTable(kernel, TABLE_NAME)) return false
    const isRedirected = running.some(({ address }) => address !== toAdvertisedAddress(address))
    const target = new AddressSync(kernel, options, isRedirected)
    await target.observe()
    const operations = target.plan().filter(({ kind }) => kind === 'table')
    const [error] = await target.apply(operations)
    if (error) throw error
    return operations.length > 0
  } finally {
    kernel.close()
  }
}

/**
 * Finds the local routes and the nftables table of the DNS listen addresses, for `navstar host reset`.
 */
export function findDnsListenerRoutesAndRules(
  host: NetworkNamespaceHandle,
): OwnedKernelObjectIterable[] {
  return [findOwnedRoutes(host, ROUTE_PROTOCOL), findOwnedNftTable(host, TABLE_NAME)]
}

/**
 * Expands `0.0.0.0` or `::` to navstar's well-known DNS addresses of that family. Any other address
 * is returned unchanged.
 */
export function expandWildcardAddress(address: Ip): readonly Ip[] {
  if (!isWildcard(address)) return [address]
  return WELL_KNOWN_DNS_LISTEN_ADDRESSES.filter((own) => familyOf(own) === familyOf(address))
}

/** Lists the endpoints at which containers can reach the resolver, by whether conntrack sees them. */
export function listResolverEndpoints({
  listen,
}: Pick<DnsOptions, 'listen'>): Record<'tracked' | 'untracked', ServiceAddress[]> {
  const endpoints = listen
    .flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
    .filter(isReachableFromOtherHosts)
    .flatMap(({ address, port }) =>
      expandWildcardAddress(address).map((each) => ({ address: each, port: port as Port })),
    )
    .flatMap((endpoint) => (['udp', 'tcp'] as const).map((protocol) => ({ ...endpoint, protocol })))
  return {
    tracked: endpoints.filter(({ address }) => !isResolverAddress(address)),
    untracked: endpoints.filter(({ address }) => isResolverAddress(address)),
  }
}

/** Returns true for the well-known addresses on which every node serves DNS. */
export function isResolverAddress(address: Ip): boolean {
  return WELL_KNOWN_DNS_LISTEN_ADDRESSES.includes(address)
}

/**
 * True if a netlink event may affect the DNS routes. This includes events for `lo`, because the
 * kernel removes the routes without a route event when `lo` goes down.
 */
function isRelevantEvent({ kind, subject }: KernelEvent): boolean {
  if (kind === 'route' || kind === 'address') {
    return WELL_KNOWN_DNS_LISTEN_ADDRESSES.some((address) => subject.startsWith(`${address}/`))
  }
  return kind !== 'link' || subject === 'lo'
}

function mayChangeUplinks({ kind, subject }: KernelEvent): boolean {
  return kind !== 'route' || subject.includes('/0')
}
