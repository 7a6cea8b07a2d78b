/**
 * Keeps navstar from disturbing the host's own networking (ADR 27).
 *
 * The VIP, overlay and VTEP ranges and the DNS listen addresses are compared with the addresses that
 * the host needs: its subnets, routes, resolvers, seeds and masters. The load balancer and the overlay
 * leave those addresses out of their routes and rules. The VTEP range and the DNS addresses cannot be
 * split, so a daemon refuses to add them to a host that uses them. It does not remove them from a
 * host that already has them, because traffic depends on them.
 */

import { timeToNextPeriodMs, Wakeup } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { errorMessageOf, NavstarError } from '../base/errors.ts'
import { runLoop } from '../base/health.ts'
import { lookUpAddresses } from '../base/net.ts'
import { syncRows, Table } from '../base/table.ts'
import { DCOS_LINKS, type HostLink, mayChangeLinks, readLinks } from '../kernel/host-links.ts'
import { type NetNamespace, openNamespace } from '../kernel/namespace.ts'
import { OWN_PROTOCOLS, PROTOCOL_KERNEL, type RtnetlinkApi } from '../kernel/routes.ts'
import type { SysctlApi } from '../kernel/sysctls.ts'
import {
  type Cidr,
  cidrContains,
  cidrsOverlap,
  findUsedParts,
  formatCidr,
  MESOS_MASTER_NAME,
  parseCidr,
  type RangeConflict,
  type RangeInUse,
  type ReservedRange,
  toHostPrefix,
} from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import type { Network, NetworkName } from '../model/network.ts'
import type { HostOptions, OwnRange } from './config.ts'

const SCOPE_UNIVERSE = 0
const TYPE_UNICAST = 1
const TYPE_LOCAL = 2
/** A route that is shorter than this is an aggregate, which is no evidence of a particular network. */
const MIN_SPECIFIC_PREFIX_LENGTH = 16
const MIN_UPDATE_INTERVAL_MS = 500
/** The interval at which resolvers are read again. Netlink reports changed addresses and routes. */
const RESOLVER_INTERVAL_MS = 10_000

/** Lists the subnets of the host's links and the destinations of its routes, except navstar's. */
async function readLinksAndRoutesInUse(
  kernel: RtnetlinkApi,
  links: readonly HostLink[],
  nodeIp: Ip | undefined,
): Promise<readonly RangeInUse[]> {
  const dcos = links.filter(({ name }) => name === DCOS_LINKS.vips || name === DCOS_LINKS.dns)
  const own = [...dcos, ...links.filter(({ role }) => role === 'overlay')].map(({ index }) => index)
  const all = await kernel.routesExcept(OWN_PROTOCOLS)
  // dcos-net gives an IPv6 VIP a second route, on `lo`.
  const dcosVips = new Set(
    all
      .filter(({ linkIndex }) => dcos.some(({ index }) => index === linkIndex))
      .map(({ destination }) => destination),
  )
  const routes = all
    .filter(({ destination, type }) => type !== TYPE_LOCAL || !dcosVips.has(destination))
    .flatMap(({ destination, type, protocol, linkIndex = 0 }): RangeInUse[] => {
      const cidr = parseCidr(destination)
      if (cidr === undefined || own.includes(linkIndex)) return []
      // The kernel adds a local route for each address. The addresses are read separately.
      if (type === TYPE_LOCAL && protocol !== PROTOCOL_KERNEL)
        return [{ name: 'the destination of a local route', cidr, kind: 'route', isLocal: true }]
      return type === TYPE_UNICAST
        ? [{ name: 'the destination of a route', cidr, kind: 'route' }]
        : []
    })
  const subnets = links.flatMap(({ index, name: link, role, addresses }) =>
    addresses.flatMap(({ address, prefixLength, scope }): RangeInUse[] => {
      const cidr = parseCidr(`${address}/${prefixLength}`)
      if (cidr === undefined || scope !== SCOPE_UNIVERSE || own.includes(index)) return []
      if (prefixLength === toHostPrefix(address).prefixLength)
        return [
          { name: `an address of ${link}`, cidr, kind: address === nodeIp ? 'node' : 'server' },
        ]
      const kind = role === 'container' ? 'bridge' : 'uplink'
      return [{ name: `the subnet of ${link}`, cidr, kind }]
    }),
  )
  return [...routes, ...subnets]
}

function toServer(name: string, address: Ip): RangeInUse {
  return { name, cidr: toHostPrefix(address), kind: 'server' }
}

async function readResolvers(options: HostOptions): Promise<readonly RangeInUse[]> {
  return (await options.readResolvers()).map((address) => toServer('a resolver', address))
}

/** Returns the seeds, masters and ZooKeeper servers. A name that does not resolve in time is skipped. */
async function readConfiguredServers(options: HostOptions): Promise<readonly RangeInUse[]> {
  const servers = options.servers.map(async ({ name, host }) =>
    (await lookUpAddresses(host)).map((address) => toServer(name, address)),
  )
  const seeds = await Promise.all(options.seeds.map((host) => lookUpAddresses(host)))
  const nodes = seeds
    .flat()
    .map((address): RangeInUse => ({ ...toServer('a seed', address), kind: 'node' }))
  return [...(await Promise.all(servers)).flat(), ...nodes]
}

/** Lists the ranges that navstar claims with these options and overlay networks. */
export function listOwnRanges(
  options: HostOptions,
  networks: Iterable<HostOptions['networks'][number]> = options.networks,
): readonly OwnRange[] {
  const overlay = [...networks].flatMap(({ name, ranges }) =>
    ranges.map(({ cidr }): OwnRange => ({ kind: 'overlay', name: `network ${name}`, cidr })),
  )
  return [...options.ranges, ...overlay]
}

/** Describes each overlap between navstar's ranges and the addresses in use. */
export function findRangeConflicts(
  ranges: readonly OwnRange[],
  inUse: readonly RangeInUse[],
): readonly RangeConflict[] {
  return ranges.flatMap(({ name, cidr, kind }) => {
    const used = kind === 'dns' ? findNetworksAround(cidr, inUse) : findUsedParts(cidr, inUse)
    // The connected route of the VTEP range takes its addresses from a site's wider route.
    const shadowed =
      kind === 'vtep'
        ? findNetworksAround(cidr, inUse).filter(
            (part) => part.kind === 'route' && part.cidr.prefixLength < cidr.prefixLength,
          )
        : []
    return [...used, ...shadowed].map((part) => ({
      message: `${name} ${formatCidr(cidr)} overlaps ${formatCidr(part.cidr)}, ${part.name}`,
      // A more specific route takes precedence over the connected route of the VTEP range.
      isExcluded:
        kind === 'vip' ||
        kind === 'overlay' ||
        (kind === 'vtep' && part.kind === 'route' && !shadowed.includes(part)),
    }))
  })
}

/** Returns the networks around a DNS address or a range. The host may have the address itself. */
function findNetworksAround(address: Cidr, inUse: readonly RangeInUse[]): readonly RangeInUse[] {
  return inUse.filter(({ cidr, kind, isLocal }) => {
    if (isLocal || !cidrContains(cidr, address.base)) return false
    if (cidr.prefixLength === address.prefixLength) return kind === 'node'
    return (
      kind !== 'route' ||
      cidr.prefixLength >= Math.max(MIN_SPECIFIC_PREFIX_LENGTH, address.prefixLength / 2)
    )
  })
}

/** Compares the configured ranges with this host, without a daemon. */
export async function readRangeConflicts(options: HostOptions): Promise<readonly RangeConflict[]> {
  const { rows } = (await readRangesInUse(options)).snapshot
  return findRangeConflicts(listOwnRanges(options), [...rows.values()])
}

/** Reads the addresses that this host uses once, without a daemon. */
export async function readRangesInUse(
  options: HostOptions,
  nodeIp?: Ip,
): Promise<Table<string, RangeInUse>> {
  const kernel = await openNamespace()
  try {
    const links = await readLinks(kernel.routes, nodeIp)
    const inUse = [
      ...(await readResolvers(options)),
      ...(await readConfiguredServers(options)),
      ...(await readLinksAndRoutesInUse(kernel.routes, links, nodeIp)),
    ]
    const table = new Table<string, RangeInUse>()
    table.replace(indexByPrefix(inUse))
    return table
  } finally {
    kernel.close()
  }
}

/** Later entries replace earlier ones, except that a node's address keeps its stronger meaning. */
function indexByPrefix(inUse: readonly RangeInUse[]): Map<string, RangeInUse> {
  const ordered = [...inUse, ...inUse.filter(({ kind }) => kind === 'node')]
  return new Map(ordered.map((each) => [formatCidr(each.cidr), each]))
}

/** The parts of the running daemon from which further ranges and servers become known. */
interface ClusterSources {
  readonly nodeIp: () => Ip | undefined
  readonly networks: Table<NetworkName, Network> | undefined
  /** Contains the addresses of the current Mesos masters, among others. */
  readonly reserved: Table<string, ReservedRange>
}

/** Tracks the addresses that this host needs, and their conflicts with navstar's ranges. */
export class HostWatcher {
  /** The addresses in use, by prefix. Only the entries that overlap one of navstar's ranges stay current. */
  readonly inUse: Table<string, RangeInUse> = new Table()
  /** The links by name, without bridge ports, which change with every container. */
  readonly links: Table<string, HostLink> = new Table()
  readonly #options: HostOptions
  readonly #kernel: NetNamespace
  #sources: ClusterSources | undefined
  #servers: readonly RangeInUse[] = []
  #linksAndRoutes: readonly RangeInUse[] = []
  #isKernelStale = true
  #logged: readonly string[] = []

  private constructor(options: HostOptions, kernel: NetNamespace) {
    this.#options = options
    this.#kernel = kernel
  }

  /**
   * Reads the host's addresses and routes, and then reserves navstar's ports.
   *
   * @throws NavstarError `RANGE_CONFLICT` if the VTEP range or the DNS addresses would capture
   *   traffic, and an earlier daemon has not already added them
   */
  static async open(
    { scope, log }: Pick<DaemonContext, 'scope' | 'log'>,
    options: HostOptions,
  ): Promise<HostWatcher> {
    const kernel = scope.own(await openNamespace())
    const watcher = new HostWatcher(options, kernel)
    watcher.#servers = await readConfiguredServers(options)
    await watcher.#update()
    const isInstalled = {
      vip: true,
      overlay: true,
      vtep: (await kernel.routes.links()).some(({ name }) => /^vtep\d/.test(name)),
      dns: (await kernel.routes.routes(options.dnsRouteProtocol)).length > 0,
    }
    const added = options.ranges.filter(({ kind }) => !isInstalled[kind])
    const inUse = [...watcher.inUse.snapshot.rows.values()]
    // A route around the VTEP range is only reported, because the site may not use that part of it.
    const exceptRoutes = inUse.filter(({ kind }) => kind !== 'route')
    const fatal = added
      .flatMap((range) => findRangeConflicts([range], range.kind === 'vtep' ? exceptRoutes : inUse))
      .filter(({ isExcluded }) => !isExcluded)
    if (fatal.length > 0) {
      const cause = fatal.map(({ message }) => message).join('; ')
      throw new NavstarError('RANGE_CONFLICT', { attempt: 'start on this host', cause })
    }
    await reservePorts(kernel.sysctls, options.ports).catch((error) =>
      log.warn('failed to reserve ports against ephemeral use', { cause: errorMessageOf(error) }),
    )
    return watcher
  }

  get conflicts(): readonly RangeConflict[] {
    return findRangeConflicts(this.#ownRanges(), [...this.inUse.snapshot.rows.values()])
  }

  /** Keeps {@link inUse} up to date and logs new conflicts, until the scope closes. */
  follow(
    ctx: Pick<DaemonContext, 'clock' | 'scope' | 'log' | 'health'>,
    sources: ClusterSources,
  ): void {
    const { clock, scope, log } = ctx
    const wakeup = new Wakeup()
    const readKernel = (): void => {
      this.#isKernelStale = true
      wakeup.wake()
    }
    this.#sources = sources
    this.#kernel.watch((event) => {
      const { kind, subject } = event
      const changed = kind === 'route' || kind === 'address' ? parseCidr(subject) : undefined
      const overlaps = changed && this.#ownRanges().some(({ cidr }) => cidrsOverlap(cidr, changed))
      if (overlaps || kind === 'overflow') readKernel()
      else if (mayChangeLinks(event)) wakeup.wake()
    })
    if (sources.networks) scope.defer(sources.networks.onChange(readKernel))
    const masters = new Map<string, RangeInUse>()
    const configured = this.#servers
    const readMasters = (keys: Iterable<string>): void => {
      for (const key of keys) {
        const row = sources.reserved.snapshot.rows.get(key)
        if (row?.name === MESOS_MASTER_NAME) masters.set(key, toServer(row.name, row.cidr.base))
        else if (!masters.delete(key)) continue
        this.#servers = [...masters.values(), ...configured]
        wakeup.wake()
      }
    }
    readMasters(sources.reserved.snapshot.rows.keys())
    scope.defer(sources.reserved.onChange(({ keys }) => readMasters(keys)))
    this.#isKernelStale = true
    ctx.health.watch('RANGE_IN_USE', () =>
      this.conflicts.map(({ isExcluded, message }) => !isExcluded && message),
    )
    const pause = async (signal: AbortSignal): Promise<void> => {
      await clock.sleep(MIN_UPDATE_INTERVAL_MS, { signal })
      const timeoutMs = timeToNextPeriodMs(clock, RESOLVER_INTERVAL_MS)
      await wakeup.wait({ signal, limit: { clock, timeoutMs } })
    }
    runLoop(ctx, { code: 'HOST_READ_FAILED', subject: 'routes', pause }, async () => {
      const before = this.inUse.snapshot
      await this.#update()
      const { conflicts } = this
      this.#logNewConflicts(log, conflicts)
      if (conflicts.length === 0) return
      // The kernel deletes the IPv4 routes of a link that goes down without any route event.
      this.#isKernelStale = true
      // The overlay replaces a foreign route to a peer's subnet, which raises no event here.
      if (before !== this.inUse.snapshot) wakeup.wake()
    })
  }

  #logNewConflicts(log: DaemonContext['log'], conflicts: readonly RangeConflict[]): void {
    for (const { message, isExcluded } of conflicts)
      if (!this.#logged.includes(message))
        log.warn('address conflict', { conflict: message, isExcluded })
    this.#logged = conflicts.map(({ message }) => message)
  }

  #ownRanges(): readonly OwnRange[] {
    return listOwnRanges(this.#options, this.#sources?.networks?.snapshot.rows.values() ?? [])
  }

  async #update(): Promise<void> {
    const [{ routes }, nodeIp] = [this.#kernel, this.#sources?.nodeIp()]
    const before = this.links.snapshot
    const links = await readLinks(routes, nodeIp)
    const listed = links.filter(
      ({ masterIndex, addresses }) =>
        !masterIndex || addresses.some(({ scope }) => scope === SCOPE_UNIVERSE),
    )
    syncRows(this.links, new Map(listed.map((link) => [link.name, link])))
    if (this.#isKernelStale || before !== this.links.snapshot) {
      this.#isKernelStale = false
      const reading = readLinksAndRoutesInUse(routes, links, nodeIp)
      this.#linksAndRoutes = await reading.catch((error: unknown) => {
        this.#isKernelStale = true
        throw error
      })
    }
    const all = [...(await readResolvers(this.#options)), ...this.#servers, ...this.#linksAndRoutes]
    syncRows(this.inUse, indexByPrefix(all))
  }
}

const RESERVED_PORTS_SYSCTL = 'ipv4/ip_local_reserved_ports'

/**
 * Adds ports to `ip_local_reserved_ports`, which also applies to IPv6. Otherwise an outgoing
 * connection could take one as its source port while the daemon is down, and block the next start.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED`
 */
export async function reservePorts(sysctls: SysctlApi, ports: readonly number[]): Promise<void> {
  const text = (await sysctls.read([RESERVED_PORTS_SYSCTL])).get(RESERVED_PORTS_SYSCTL)
  if (text === undefined) return
  const entries = text.split(',').filter((entry) => entry !== '')
  const isReserved = (port: number) =>
    entries.some((entry) => {
      const [first = 0, last = first] = entry.split('-').map(Number)
      return first <= port && port <= last
    })
  const missing = [...new Set(ports)].filter((port) => port !== 0 && !isReserved(port))
  if (missing.length > 0)
    await sysctls.write(RESERVED_PORTS_SYSCTL, [...entries, ...missing].join(','))
}
