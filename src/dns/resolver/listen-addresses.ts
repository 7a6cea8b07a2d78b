/**
 * Adds the well-known DNS addresses (198.51.100.1 and so on) to the host as local routes. Processes
 * and containers behind any bridge can then reach them, although no interface has the addresses. If
 * the server listens on one of them, all are added, so that a query to an unused one is refused
 * immediately and does not leave the host.
 *
 * This file also maintains the nftables table of `ruleset.ts`.
 */

import type { DaemonContext } from '../../base/context.ts'
import { onNodeIpChange } from '../../base/context.ts'
import { type CacheEntry, EntryCache } from '../../base/entry-cache.ts'
import { ignoreError, type NavstarError, toNavstarError } from '../../base/errors.ts'
import { createReconciler, POLL_INTERVAL_MS, type Reconcilable } from '../../base/reconciler.ts'
import {
  buildUplinkElements,
  type HostLink,
  mayChangeLinks,
  readLinks,
} from '../../kernel/host-links.ts'
import { type NetNamespace, openNamespace } from '../../kernel/namespace.ts'
import { ManagedNftTable, type NftTableChange, readElements } from '../../kernel/nftables-table.ts'
import {
  assertApplied,
  type KernelEvent,
  type KernelOutcome,
  NETFILTER_UNSUPPORTED,
} from '../../kernel/operation.ts'
import { findOwnedRoutes, findOwnedTable, type OwnedObjects } from '../../kernel/owned.ts'
import {
  acceptsLocalRoutes,
  LOOPBACK_INDEX,
  type Route,
  type RouteOperation,
} from '../../kernel/routes.ts'
import { addressBitsOf, formatCidr } from '../../model/cidr.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip, isWildcard } from '../../model/ip.ts'
import { isDcosNetExpected } from '../../model/migration.ts'
import type { Port } from '../../model/port.ts'
import { formatEndpoint, type ServiceAddress } from '../../model/vip.ts'
import { DNS_DEFAULTS, DNS_PORT, type DnsOptions, RESOLVER_IPS } from '../config.ts'
import type { DnsListenerStatus } from '../server/client.ts'
import {
  ALL_PROTOCOLS,
  buildResolverTable,
  HANDOVER_SETS,
  isReachableFromOtherHosts,
  RESPONSES_CHAIN,
  SUBSTITUTE_PORT,
  TABLE_NAME,
  withSubstitutePort,
} from './ruleset.ts'

/**
 * The `rtm_protocol` value that marks the routes for the DNS addresses. navstar's dataplanes and
 * overlay networks use 117 to 119.
 */
export const ROUTE_PROTOCOL = 120

const LOCAL_TABLE = 255
const TYPE_LOCAL = 2
const SCOPE_HOST = 254
const SCOPE_UNIVERSE = 0

/** A kernel route, together with a string form for comparing desired and actual routes. */
type RouteEntry = CacheEntry & { readonly route: Route }

type AddressOperation =
  | { readonly kind: 'routes'; readonly operations: readonly RouteOperation[] }
  | NftTableChange

/**
 * Maintains the local routes for the DNS listen addresses, and the nftables table with their
 * `notrack` rules and client filter.
 */
class AddressSync implements Reconcilable<AddressOperation> {
  readonly #kernel: Pick<NetNamespace, 'routes' | 'nftables'>
  readonly #needsRoutes: boolean
  /** True if navstar takes the queries from a running dcos-net. */
  readonly #takesQueries: boolean
  /** It stays stale on a kernel without nf_tables. */
  readonly #table: ManagedNftTable
  readonly #nodeIp: ListenOptions['nodeIp']
  #routes: readonly Route[] = []
  #links: readonly HostLink[] = []
  /**
   * The DNS listen addresses that need no route from navstar, because another program added one.
   */
  readonly #foreignRoutes = new Set<string>()

  constructor(
    kernel: Pick<NetNamespace, 'routes' | 'nftables'>,
    options: ListenOptions,
    isRedirected = false,
  ) {
    const listen = options.listen.flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
    this.#kernel = kernel
    this.#nodeIp = options.nodeIp
    this.#needsRoutes = listen
      .flatMap(({ address }) => expandWildcard(address))
      .some(isResolverAddress)
    this.#takesQueries = options.migration === 'handover'
    const declaration = buildResolverTable({
      listen,
      allowed: options.allowed ?? [],
      catalog: options.catalog,
      hasWellKnownAddress: this.#needsRoutes,
      isRedirected,
      isNextToDcosNet: isDcosNetExpected(options.migration),
    })
    this.#table = new ManagedNftTable(kernel.nftables, declaration)
  }

  async observe(): Promise<void> {
    const { routes } = this.#kernel
    this.#routes = await routes.routes(ROUTE_PROTOCOL)
    this.#links = await readLinks(routes, this.#nodeIp?.())
    await this.#table.read().catch(ignoreError(...NETFILTER_UNSUPPORTED))
  }

  plan(): readonly AddressOperation[] {
    const entries = new EntryCache<'host', readonly Ip[], RouteEntry>((all) =>
      all.map(buildRouteEntry),
    )
    entries.loadObserved(this.#routes.map((route) => ({ ...toRouteEntry(route), owner: 'host' })))
    const { puts, drops } = entries.change('host', this.#needsRoutes ? this.#missing() : [])
    const stale = [...drops, ...puts.flatMap(({ before }) => before ?? [])]
    const routes: readonly RouteOperation[] = [
      ...stale.map(({ route }) => ({ kind: 'deleteRoute', route }) as const),
      ...puts.map(({ route }) => ({ kind: 'addRoute', route }) as const),
    ]
    const uplinks = buildUplinkElements(this.#links)
    const elements =
      this.#table.declaration.chains.text !== '' ? new Map([['uplinks', uplinks]]) : undefined
    if (this.#takesQueries) elements?.set('taken', ALL_PROTOCOLS)
    // The client filter must exist before the routes make the resolver reachable.
    return [
      ...(this.#table.isStale ? [] : this.#table.plan(elements)),
      ...(routes.length > 0 ? [{ kind: 'routes', operations: routes } as const] : []),
    ]
  }

  async apply(operations: readonly AddressOperation[]): Promise<readonly NavstarError[]> {
    const { routes } = this.#kernel
    const errors: NavstarError[] = []
    for (const operation of operations) {
      const attempt = `change the ${operation.kind} of DNS addresses`
      try {
        if (operation.kind === 'table') await this.#table.commit(operation)
        else {
          const results = await routes.applyRoutes(operation.operations)
          const remaining = this.#ignoreExistingRoutes(operation.operations, results)
          assertApplied(attempt, remaining)
        }
      } catch (error) {
        errors.push(toNavstarError(error, attempt))
      }
    }
    if (errors.length === 0) await this.observe()
    return errors
  }

  /** Makes one attempt to install the nftables table, and returns true if it or an older one redirects port 53. */
  async tryInstallTable(): Promise<boolean> {
    await this.observe()
    await this.apply(this.plan().filter(({ kind }) => kind === 'table'))
    return this.#table.hasChain(RESPONSES_CHAIN)
  }

  /**
   * Removes from `results` the EEXIST errors of route additions. EEXIST means that the DNS listen
   * address already has a route, which works as well as navstar's own.
   */
  #ignoreExistingRoutes(
    steps: readonly RouteOperation[],
    results: readonly KernelOutcome[],
  ): readonly KernelOutcome[] {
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
    const assigned = this.#links.flatMap((link) => link.addresses)
    const has = assigned.map(({ address }) => address)
    return RESOLVER_IPS.filter(
      (address) =>
        !has.includes(address) &&
        !this.#foreignRoutes.has(destinationOf(address)) &&
        acceptsLocalRoutes(assigned, familyOf(address)) &&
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

export interface ListenOptions
  extends Pick<DnsOptions, 'listen' | 'allowed' | 'catalog' | 'migration'> {
  readonly nodeIp?: () => Ip | undefined
  /** The path of the host's network namespace. Defaults to the namespace of this process. */
  readonly namespace?: string
  /** If true, the server is expected on a substitute port, provided that the kernel has nf_tables. */
  readonly sharesPort?: boolean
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
  if (endpoint?.port !== SUBSTITUTE_PORT) return bound
  return formatEndpoint({ address: endpoint.address, port: DNS_PORT })
}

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
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'scope'>,
  options: ListenOptions,
): Promise<readonly string[]> {
  if (options.migration === 'blocked') return []
  const { scope } = ctx
  const log = ctx.log.child('dns')
  const kernel = scope.own(await openNamespace(options.namespace, TABLE_NAME))
  // A kernel can have nf_tables without the families or expressions that the redirection needs.
  const isRedirected =
    options.sharesPort === true && (await new AddressSync(kernel, options, true).tryInstallTable())
  // Without the redirection, the server cannot listen until dcos-net has released port 53.
  if (!isRedirected && options.sharesPort && isDcosNetExpected(options.migration)) return []
  const target = new AddressSync(kernel, options, isRedirected)
  const loop = createReconciler({ ...ctx, log }, target, {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'DNS_ADDRESS_SYNC_FAILED',
    driftMessage: 'DNS addresses of this host were changed externally',
  })
  kernel.watch((event) => {
    if (isRelevantEvent(event)) loop.invalidate(`${event.kind} ${event.subject}`)
    else if (mayChangeLinks(event)) loop.refresh()
  })
  if (options.nodeIp) onNodeIpChange(ctx, options.nodeIp, () => loop.refresh(), POLL_INTERVAL_MS)
  loop.start(scope)
  await loop.waitForRound()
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
 * daemon. Existing rules are left as they are.
 *
 * @param running the listeners of the running server, with the ports that it has bound
 * @returns true if the table was restored
 * @throws NavstarError `KERNEL_OPERATION_FAILED`, `KERNEL_READ_FAILED`
 */
export async function restoreResolverTable(
  options: ListenOptions,
  running: readonly DnsListenerStatus[],
): Promise<boolean> {
  const kernel = await openNamespace()
  try {
    const found = await kernel.nftables
      .table(TABLE_NAME)
      .catch(ignoreError(...NETFILTER_UNSUPPORTED))
    if (found?.rules.length) return false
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
export function findListenerObjects(host: NetNamespace): OwnedObjects[] {
  return [findOwnedRoutes(host, ROUTE_PROTOCOL), findOwnedTable(host, TABLE_NAME)]
}

/**
 * Expands `0.0.0.0` or `::` to navstar's well-known DNS addresses of that family. Any other address
 * is returned unchanged.
 */
export function expandWildcard(address: Ip): readonly Ip[] {
  if (!isWildcard(address)) return [address]
  return RESOLVER_IPS.filter((own) => familyOf(own) === familyOf(address))
}

/** Lists the endpoints at which containers can reach the resolver and the catalog, by whether conntrack sees them. */
export function listResolverEndpoints({
  listen,
  catalog,
}: Pick<DnsOptions, 'listen' | 'catalog'>): Record<'tracked' | 'untracked', ServiceAddress[]> {
  const endpoints = listen
    .flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
    .filter(isReachableFromOtherHosts)
    .flatMap(({ address, port }) =>
      expandWildcard(address).map((each) => ({ address: each, port: port as Port })),
    )
    .flatMap((endpoint) => (['udp', 'tcp'] as const).map((protocol) => ({ ...endpoint, protocol })))
  if (catalog) endpoints.push({ ...catalog, port: catalog.port as Port, protocol: 'tcp' })
  return {
    tracked: endpoints.filter(({ address }) => !isResolverAddress(address)),
    untracked: endpoints.filter(({ address }) => isResolverAddress(address)),
  }
}

/** Returns true for the well-known addresses on which every node serves DNS. */
export function isResolverAddress(address: Ip): boolean {
  return RESOLVER_IPS.includes(address)
}

/**
 * True if a netlink event may affect the DNS routes. This includes events for `lo`, because the
 * kernel removes the routes without a route event when `lo` goes down.
 */
function isRelevantEvent({ kind, subject }: KernelEvent): boolean {
  if (kind === 'route' || kind === 'address') {
    return RESOLVER_IPS.some((address) => subject.startsWith(`${address}/`))
  }
  return kind !== 'link' || subject === 'lo'
}

/** Reads the phase of a migration from the table. Returns undefined if the table is not set up for one. */
export async function readDnsMigrationPhase(): Promise<'serve' | 'handover' | undefined> {
  const kernel = await openNamespace()
  const table = { name: TABLE_NAME, sets: HANDOVER_SETS }
  return readElements(kernel.nftables, table)
    .then(
      (sets) => (sets.get('taken')?.size ? 'handover' : 'serve'),
      () => undefined,
    )
    .finally(() => kernel.close())
}
