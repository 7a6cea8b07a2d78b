/**
 * Runs the engine for floating addresses on this host's links.
 *
 * A held address has a local route, so the kernel answers ARP for it while the daemon is down. The route
 * is also the record of ownership. The address is added to the link only where the kernel needs that in
 * order to answer: for IPv6, and with `arp_ignore`.
 */
import { isDeepStrictEqual } from 'node:util'
import type { DaemonContext } from '../../base/context.ts'
import { runLoop } from '../../base/health.ts'
import { syncRows, Table } from '../../base/table.ts'
import { type HostLink, listSubnets, mayChangeLinks, readLinks } from '../../kernel/host-links.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import {
  type Attachment,
  type NeighbourSocket,
  openNeighbourSocket,
} from '../../kernel/neighbour-socket.ts'
import { assertApplied } from '../../kernel/operation.ts'
import type { Route, RouteOperation } from '../../kernel/routes.ts'
import { OWN_PROTOCOLS } from '../../kernel/routes.ts'
import { cidrContains, formatCidr, toHostPrefix } from '../../model/cidr.ts'
import type { FloatingState } from '../../model/ingress.ts'
import { familyOf, type Ip, isIpv4, parseIp } from '../../model/ip.ts'
import { linkLocalOf, type Mac } from '../../model/mac.ts'
import { INGRESS_PROTOCOL } from '../routes.ts'
import { type Action, type Candidate, FloatingEngine, type HostStatus, TICK_MS } from './engine.ts'

export const LOCAL_ROUTE_TYPE = 2
const LOCAL_TABLE = 255
const SCOPES = { universe: 0, link: 253, host: 254 } as const
/** The kernel deletes the routes of a link that goes down without an event, so they are also polled. */
const TICKS_PER_READ = 100

export interface FloatingStatus {
  readonly state: FloatingState
  /** Set if the operator has to act. */
  readonly problem?: string
}

export interface FloatingInputs {
  readonly addresses: readonly Ip[]
  /** The only links on which clients are admitted. */
  readonly links: readonly string[] | undefined
  readonly status: HostStatus
  readonly listCandidates: (address: Ip) => readonly Candidate[]
}

/** Removes a local route, and the address that belongs to it. */
export function planRelease(route: Route, links: readonly HostLink[]): RouteOperation[] {
  const own = links
    .flatMap(({ addresses }) => addresses)
    .filter(({ address, prefixLength }) => `${address}/${prefixLength}` === route.destination)
    .filter(({ linkIndex }) => linkIndex === route.linkIndex)
  return [
    ...own.map((address) => ({ kind: 'deleteAddress', address }) as const),
    { kind: 'deleteRoute', route },
  ]
}

interface Site {
  readonly link: Attachment
  readonly socket: NeighbourSocket
  /** The next hop of the link's default route. */
  readonly gateway: { readonly address: Ip; readonly socket: NeighbourSocket } | undefined
  readonly needsAddress: boolean
}

export class FloatingAddresses {
  /** Complete after the first tick. */
  readonly statuses: Table<Ip, FloatingStatus> = new Table()
  readonly #ctx: DaemonContext
  readonly #kernel: NetNamespace
  readonly #inputs: FloatingInputs
  readonly #engine = new FloatingEngine()
  readonly #sites = new Map<Ip, Site>()
  #links: readonly HostLink[] = []
  #routes: readonly Route[] = []
  #ticksUntilRead = 0

  /** Runs until the scope closes. Held addresses stay held. */
  constructor(ctx: DaemonContext, kernel: NetNamespace, inputs: FloatingInputs) {
    this.#ctx = ctx
    this.#kernel = kernel
    this.#inputs = inputs
    kernel.watch((event) => {
      const isOwn = inputs.addresses.some((each) => event.subject.startsWith(`${each}/`))
      if (isOwn || mayChangeLinks(event)) this.#ticksUntilRead = 0
    })
    ctx.scope.defer(() => {
      for (const site of this.#sites.values()) closeSite(site)
    })
    const pause = (signal: AbortSignal) => ctx.clock.sleep(TICK_MS, { signal })
    runLoop(ctx, { code: 'FLOATING_SYNC_FAILED', pause }, () => this.#tick())
  }

  /** The MAC addresses with which this host may answer. */
  get macs(): readonly Mac[] {
    const uplinks = this.#links.filter(({ role }) => role === 'uplink')
    return [...new Set(uplinks.flatMap(({ mac }) => mac ?? []))]
  }

  async #tick(): Promise<void> {
    if (this.#ticksUntilRead-- <= 0) await this.#read()
    const { macs } = this
    const observations = [...this.#sites].map(([address, { link, socket, gateway }]) => ({
      hearsGateway: gateway?.socket.readSenders().length !== 0,
      address,
      mac: link.mac,
      isHeld: this.#routeOf(address) !== undefined,
      senders: socket.readSenders().filter((mac) => !macs.includes(mac)),
      candidates: this.#inputs.listCandidates(address),
    }))
    for (const action of this.#engine.tick(observations, this.#inputs.status))
      await this.#perform(action)
    const statuses = this.#inputs.addresses.map((address) => {
      const observation = observations.find((each) => each.address === address)
      return [
        address,
        this.#describe(address, observation && this.#engine.stateOf(observation)),
      ] as const
    })
    syncRows(this.statuses, new Map(statuses))
  }

  #describe(address: Ip, state: FloatingState | undefined): FloatingStatus {
    if (state === 'foreign')
      return { state, problem: `the machine ${this.#engine.ownerOf(address)} uses ${address}` }
    if (state !== undefined) return { state }
    const link = this.#findLinkWith(address)
    if (link)
      return { state: 'foreign', problem: `another program has added ${address} to ${link.name}` }
    return {
      state: 'unusable',
      problem: `no Ethernet link${this.#inputs.links ? ' in publish-links' : ''} that is up has a subnet with ${address}`,
    }
  }

  async #perform(action: Action): Promise<void> {
    const { address, kind } = action
    const [site, route] = [this.#sites.get(address), this.#routeOf(address)]
    if (site === undefined) return
    if (kind === 'probe') return site.socket.probe(action.to)
    if (kind === 'probe-gateway') return site.gateway?.socket.probe()
    if (kind === 'announce') return site.socket.announce(action.to)
    await this.#apply(route ? planRelease(route, this.#links) : planTake(address, site))
    if (kind === 'take') site.socket.announce()
    this.#ctx.log.info(`${kind === 'take' ? 'took' : 'released'} a floating address`, { address })
  }

  async #apply(operations: readonly RouteOperation[]): Promise<void> {
    this.#ticksUntilRead = 0
    assertApplied('move a floating address', await this.#kernel.routes.applyRoutes(operations))
  }

  async #read(): Promise<void> {
    this.#ticksUntilRead = TICKS_PER_READ
    try {
      this.#links = await readLinks(this.#kernel.routes)
      const routes = await this.#kernel.routes.routes(INGRESS_PROTOCOL)
      this.#routes = routes.filter(({ type }) => type === LOCAL_ROUTE_TYPE)
      const defaults = (await this.#kernel.routes.routesExcept(OWN_PROTOCOLS)).filter(
        ({ destination }) => destination.endsWith('/0'),
      )
      for (const address of this.#inputs.addresses) await this.#updateSite(address, defaults)
    } catch (error) {
      this.#ticksUntilRead = 0
      throw error
    }
  }

  async #updateSite(address: Ip, defaultRoutes: readonly Route[]): Promise<void> {
    const [route, isOnLink] = [this.#routeOf(address), this.#findLinkWith(address) !== undefined]
    const admitting = this.#links.filter(({ name }) => this.#inputs.links?.includes(name) ?? true)
    const found = isOnLink && !route ? undefined : findAttachment(address, admitting)
    const before = this.#sites.get(address)
    const gateway = findGateway(address, found?.link, defaultRoutes)
    if (
      before &&
      !isDeepStrictEqual([before.link, before.gateway?.address], [found?.link, gateway])
    ) {
      this.#sites.delete(address)
      closeSite(before)
    }
    const names = ['all', found?.name ?? 'all'].map((each) => `ipv4/conf/${each}/arp_ignore`)
    const settings = [...(await this.#kernel.sysctls.read(names)).values()]
    const needsAddress = !isIpv4(address) || settings.some((each) => each !== '0')
    if (found)
      this.#sites.set(address, {
        ...(this.#sites.get(address) ?? openSite(found.link, address, gateway)),
        needsAddress,
      })
    // Another candidate may have taken over an address for which this host has stopped answering.
    if (route && (route.linkIndex !== found?.link.index || (needsAddress && !isOnLink))) {
      this.#routes = this.#routes.filter((each) => each !== route)
      await this.#apply(planRelease(route, this.#links))
    }
  }

  #routeOf(address: Ip): Route | undefined {
    return this.#routes.find(({ destination }) => destination === formatCidr(toHostPrefix(address)))
  }

  #findLinkWith(address: Ip): HostLink | undefined {
    return this.#links.find(({ addresses }) => addresses.some((each) => each.address === address))
  }
}

function findGateway(
  address: Ip,
  link: Attachment | undefined,
  defaultRoutes: readonly Route[],
): Ip | undefined {
  return defaultRoutes
    .flatMap(({ linkIndex, gateway = '' }) =>
      linkIndex === link?.index ? (parseIp(gateway) ?? []) : [],
    )
    .find((each) => familyOf(each) === familyOf(address))
}

function openSite(
  link: Attachment,
  address: Ip,
  gateway: Ip | undefined,
): Omit<Site, 'needsAddress'> {
  return {
    link,
    socket: openNeighbourSocket(link, address),
    gateway: gateway && { address: gateway, socket: openNeighbourSocket(link, gateway) },
  }
}

function closeSite({ socket, gateway }: Site): void {
  socket.close()
  gateway?.socket.close()
}

function findAttachment(address: Ip, links: readonly HostLink[]) {
  const found = links.find(
    (link) =>
      link.role === 'uplink' &&
      link.isUp &&
      listSubnets(link).some((subnet) => cidrContains(subnet, address)),
  )
  if (found?.mac === undefined) return undefined
  const { index, name, mac, addresses } = found
  const own = addresses.filter((each) => familyOf(each.address) === familyOf(address))
  const source = own.find(({ address: base, prefixLength, scope }) =>
    isIpv4(address)
      ? base !== address && cidrContains({ base, prefixLength }, address)
      : scope === SCOPES.link,
  )
  return { name, link: { index, mac, source: source?.address ?? linkLocalOf(mac) } }
}

function planTake(address: Ip, { link, needsAddress }: Site): RouteOperation[] {
  const prefix = toHostPrefix(address)
  const route = {
    destination: formatCidr(prefix),
    linkIndex: link.index,
    table: LOCAL_TABLE,
    protocol: INGRESS_PROTOCOL,
    scope: isIpv4(address) ? SCOPES.host : SCOPES.universe,
    type: LOCAL_ROUTE_TYPE,
    // The route that the kernel adds for an address has metric 0.
    priority: 1,
  }
  const onLink = {
    linkIndex: link.index,
    address,
    prefixLength: prefix.prefixLength,
    scope: SCOPES.universe,
    isDeprecated: true,
  }
  return [
    { kind: 'addRoute', route },
    ...(needsAddress ? [{ kind: 'addAddress', address: onLink } as const] : []),
  ]
}
