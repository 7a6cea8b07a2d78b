/**
 * Reconciles the host configuration that IPVS services depend on: sysctls, local routes for the
 * VIPs, and the nftables helper rules of `nft-rules.ts`.
 *
 * IPVS only sees packets that are delivered locally or sent by a local socket, so every VIP needs a
 * route of type `local`. One route covers each range of named VIPs, and each literal VIP outside
 * the ranges gets its own. Their preferred source is the node IP, so that local clients do not send
 * from the VIP and need no masquerading.
 */

import { release } from 'node:os'
import type { Clock } from '../../../base/clock.ts'
import type { ConntrackApi } from '../../../kernel/conntrack.ts'
import type { IpvsApi } from '../../../kernel/ipvs.ts'
import type { NetNamespace } from '../../../kernel/namespace.ts'
import type { NftablesApi } from '../../../kernel/nftables.ts'
import { ManagedNftTable, type NftTableChange } from '../../../kernel/nftables-table.ts'
import { assertApplied, type KernelEvent } from '../../../kernel/operation.ts'
import {
  acceptsLocalRoutes,
  LOOPBACK_INDEX,
  type Route,
  type RouteOperation,
  type RtnetlinkApi,
} from '../../../kernel/routes.ts'
import type { SysctlApi } from '../../../kernel/sysctls.ts'
import { type Cidr, cidrContains, formatCidr, toHostPrefix } from '../../../model/cidr.ts'
import { familyOf, type Ip } from '../../../model/ip.ts'
import type { Service, ServiceKey } from '../../../model/vip.ts'
import { HALF_CLOSE_TIMEOUT, isHalfCloseTimeoutShort } from '../conntrack.ts'
import {
  findVipSource,
  type HostRanges,
  type HostTopology,
  listClaimedVipPrefixes,
  readHostTopology,
} from '../return-path.ts'
import {
  buildHelperElements,
  buildRetryElements,
  IPVS_HELPER_TABLE,
  probeIpvsTable,
} from './nft-rules.ts'

/** The kernel interface of the IPVS dataplane. */
export interface IpvsKernelApi {
  readonly ipvs: IpvsApi
  readonly routes: RtnetlinkApi
  readonly nftables: NftablesApi
  readonly sysctls: SysctlApi
  readonly abortSockets?: NetNamespace['abortSockets']
  readonly conntrack: Pick<ConntrackApi, 'count' | 'unanswered' | 'entries' | 'delete'>
  /** Reports external changes to routes, addresses and links. */
  watch(listener: (event: KernelEvent) => void): void
  close(): void
}

export interface IpvsOptions extends HostRanges {
  /** The source address of packets to VIPs. Returns undefined until the node IP is known. */
  readonly nodeIp: () => Ip | undefined
  readonly clock?: Clock
}

/**
 * The sysctls, routes and nftables rules that are wrong for IPVS, and the changes that fix them.
 */
export interface IpvsHostPlan {
  readonly defects: readonly string[]
  readonly settings: SysctlPlan
  readonly routes: LocalRoutePlan
  readonly helperRules: readonly NftTableChange[]
}

/** Inspects and repairs the sysctls, local routes and helper rules that IPVS needs. */
export class IpvsHostSetup {
  readonly #kernel: Omit<IpvsKernelApi, 'conntrack' | 'watch' | 'close'>
  readonly #options: IpvsOptions
  readonly #table: ManagedNftTable
  #supportsHelperTable: boolean | undefined

  constructor(kernel: IpvsKernelApi, options: IpvsOptions) {
    this.#kernel = kernel
    this.#options = options
    this.#table = new ManagedNftTable(kernel.nftables, IPVS_HELPER_TABLE)
  }

  /** The sets of the helper table. Empty on a host without nftables. */
  get sets(): ReadonlySet<string> {
    return this.#table.sets
  }

  get lacksNftables(): boolean {
    return this.#supportsHelperTable === false
  }

  /**
   * Compares the host's sysctls, routes and nftables rules with those that IPVS needs for these
   * VIPs.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`
   */
  async plan(
    vips: ReadonlySet<Ip>,
    services: ReadonlyMap<ServiceKey, Service | undefined> = new Map(),
  ): Promise<IpvsHostPlan> {
    const { ipvs, routes, nftables, sysctls } = this.#kernel
    const ranges = listClaimedVipPrefixes(this.#options)
    const settings = await planSysctls(sysctls, ipvs)
    const host = await readHostTopology(routes, this.#options.nodeIp())
    const literals = literalVips({ ranges, vips, host }).filter(
      (vip) => !this.#options.isEntryAddress?.(vip),
    )
    const routePlan =
      host.nodeIp === undefined
        ? { defects: [], additions: [], removals: [] }
        : planLocalRouteRepairs(
            desiredRoutes([...ranges, ...literals.map(toHostPrefix)], host),
            await routes.routes(IPVS_ROUTE_PROTOCOL),
          )
    this.#supportsHelperTable ??= await probeIpvsTable(nftables)
    if (this.#supportsHelperTable) await this.#table.read()
    const helperRules = this.#supportsHelperTable
      ? this.#table.plan(
          buildHelperElements({
            ranges,
            literals,
            host,
            retries: buildRetryElements(services, this.#table.elements),
          }),
        )
      : []
    return {
      defects: [settings, routePlan, ...helperRules].flatMap(({ defects }) => defects),
      settings,
      routes: routePlan,
      helperRules,
    }
  }

  /**
   * Applies the planned sysctl, route and nftables changes.
   *
   * @throws NavstarError `KERNEL_OPERATION_FAILED`
   */
  async repair({ settings, routes, helperRules }: IpvsHostPlan): Promise<void> {
    const { ipvs, sysctls } = this.#kernel
    await applySysctls(settings, sysctls, ipvs)
    await this.#applyRoutes(routes.additions)
    await this.#table.commit(...helperRules)
    await this.#applyRoutes(routes.removals)
  }

  async #applyRoutes(operations: readonly RouteOperation[]): Promise<void> {
    if (operations.length === 0) return
    assertApplied('repair routes to VIPs', await this.#kernel.routes.applyRoutes(operations))
  }
}

/** A sysctl value that the IPVS dataplane requires, with the reason. */
export interface RequiredSysctl {
  /** The path below `/proc/sys/net`. */
  readonly name: string
  readonly value: string
  readonly reason: string
}

interface SysctlPlan {
  readonly defects: readonly string[]
  readonly sysctls: readonly RequiredSysctl[]
  /**
   * The value to set as IPVS's idle timeout for established TCP connections. Absent if the current
   * timeout is long enough.
   */
  readonly tcpSeconds?: number
}

/**
 * The idle timeout for established TCP connections in IPVS: five days. It equals conntrack's
 * default, so that connections behave the same as with the nftables dataplane.
 */
const TCP_TIMEOUT_SECONDS = 432_000

/**
 * Returns the required sysctls for a kernel release such as `6.1.0-26-amd64`. They apply to the
 * whole network namespace, including third-party IPVS services.
 *
 * **Source:** `Documentation/networking/ipvs-sysctl.rst`, `net/netfilter/ipvs/ip_vs_core.c`
 */
export function listRequiredSysctls(kernelRelease: string = release()): readonly RequiredSysctl[] {
  return [
    ipvsSysctl(
      'conntrack',
      '1',
      'masquerading, by navstar or a container network, needs conntrack entries',
    ),
    ipvsSysctl(
      'expire_nodest_conn',
      '1',
      'terminates the connections of a deleted backend at once',
    ),
    ipvsSysctl(
      'expire_quiescent_template',
      '1',
      'keeps affinity from selecting a draining backend',
    ),
    ipvsSysctl(
      'conn_reuse_mode',
      isBefore(kernelRelease, 5, 9) ? '0' : '1',
      'rebalances a reused client port; before Linux 5.9, mode 1 dropped the first packet',
    ),
    ipvsSysctl(
      'sloppy_tcp',
      '0',
      'resets mid-stream packets of unknown connections instead of balancing them',
    ),
    {
      name: 'netfilter/nf_conntrack_tcp_be_liberal',
      value: '1',
      reason:
        'masquerades out-of-window segments too, which the peer would otherwise answer with a reset',
    },
    ipvsSysctl(
      'run_estimation',
      '1',
      'the kernel aggregates its counters only while the estimator runs',
    ),
  ]
}

/**
 * Finds the sysctls that differ from the values that IPVS needs, skipping any that do not exist.
 */
async function planSysctls(
  sysctls: SysctlApi,
  ipvs: IpvsApi,
  desired: readonly RequiredSysctl[] = listRequiredSysctls(),
): Promise<SysctlPlan> {
  const texts = await sysctls.read([...desired, HALF_CLOSE_TIMEOUT].map(({ name }) => name))
  const wrong = desired.filter(({ name, value }) => (texts.get(name) ?? value) !== value)
  // This serves port mappings and masquerading. IPVS has a fixed timeout for its own connections.
  if (await isHalfCloseTimeoutShort(sysctls)) wrong.push(HALF_CLOSE_TIMEOUT)
  const tcpSeconds = await ipvs.tcpTimeoutSeconds()
  const isShort = tcpSeconds < TCP_TIMEOUT_SECONDS
  return {
    defects: [
      ...wrong.map(({ name, value }) => `net/${name} is ${texts.get(name)}, not ${value}`),
      ...(isShort ? [`idle TCP connections end after ${tcpSeconds} s`] : []),
    ],
    sysctls: wrong,
    ...(isShort && { tcpSeconds: TCP_TIMEOUT_SECONDS }),
  }
}

/**
 * Writes the sysctl values and the TCP timeout that IPVS needs.
 *
 * @throws NavstarError `KERNEL_OPERATION_FAILED`
 */
async function applySysctls(
  { sysctls: wrong, tcpSeconds }: SysctlPlan,
  sysctls: SysctlApi,
  ipvs: IpvsApi,
): Promise<void> {
  for (const { name, value } of wrong) await sysctls.write(name, value)
  if (tcpSeconds !== undefined) await ipvs.setTcpTimeout(tcpSeconds)
}

function ipvsSysctl(name: string, value: string, reason: string): RequiredSysctl {
  return { name: `ipv4/vs/${name}`, value, reason }
}

function isBefore(kernelRelease: string, major: number, minor: number): boolean {
  const [actualMajor = 0, actualMinor = 0] = kernelRelease
    .split('.')
    .map((part) => Number.parseInt(part, 10))
  return actualMajor < major || (actualMajor === major && actualMinor < minor)
}

/**
 * The route protocol number (`proto` in `ip route`) of the IPVS dataplane's routes. The nftables
 * dataplane uses a different number, because both have routes while one replaces the other.
 */
export const IPVS_ROUTE_PROTOCOL = 118

const LOCAL_TABLE = 255
const TYPE_LOCAL = 2
const SCOPE_HOST = 254
const SCOPE_UNIVERSE = 0

interface RouteInputs {
  readonly ranges: readonly Cidr[]
  /** The virtual IPs of all IPVS services. */
  readonly vips: Iterable<Ip>
  readonly host: HostTopology
}

/**
 * The problems found in the routes of type `local` that deliver VIP traffic to IPVS, and the route
 * changes that fix them.
 */
interface LocalRoutePlan {
  readonly defects: readonly string[]
  readonly additions: readonly RouteOperation[]
  /**
   * The routes to delete. The caller must first delete the IPVS services that depend on these
   * routes.
   */
  readonly removals: readonly RouteOperation[]
}

/**
 * Returns the VIPs that need their own /32 or /128 local route. These are the VIPs that lie outside
 * the configured VIP ranges and are not already an address of this host.
 */
function literalVips({ ranges, vips, host }: RouteInputs): Ip[] {
  const own = new Set(host.addresses.map(({ address }) => address))
  return [...new Set(vips)].filter(
    (vip) => !own.has(vip) && !ranges.some((range) => cidrContains(range, vip)),
  )
}

/**
 * Returns the routes of type `local` that make the kernel pass packets for VIPs to IPVS. IPv4 or
 * IPv6 routes are omitted if this node has no source address of that family.
 */
function desiredRoutes(prefixes: readonly Cidr[], host: HostTopology): Route[] {
  const sources = { 4: findVipSource(4, host), 6: findVipSource(6, host) }
  return prefixes.flatMap((range): Route[] => {
    const family = familyOf(range.base)
    const source = sources[family]?.address
    if (source === undefined || !acceptsLocalRoutes(host.addresses, family)) return []
    return [
      {
        destination: formatCidr(range),
        linkIndex: LOOPBACK_INDEX,
        preferredSource: source,
        table: LOCAL_TABLE,
        protocol: IPVS_ROUTE_PROTOCOL,
        scope: family === 4 ? SCOPE_HOST : SCOPE_UNIVERSE,
        type: TYPE_LOCAL,
      },
    ]
  })
}

/**
 * Compares the desired routes with navstar's routes in the kernel. Third-party routes are ignored.
 */
function planLocalRouteRepairs(
  desired: readonly Route[],
  observed: readonly Route[],
): LocalRoutePlan {
  const ours = observed.filter(({ protocol }) => protocol === IPVS_ROUTE_PROTOCOL)
  const [present, wanted] = [new Set(ours.map(formatRoute)), new Set(desired.map(formatRoute))]
  const missing = desired.filter((route) => !present.has(formatRoute(route)))
  const stale = ours.filter((existing) => !wanted.has(formatRoute(existing)))
  const conflicts = (existing: Route) =>
    missing.some((route) => hasSameDestination(existing, route))
  return {
    defects: [
      ...missing.map(({ destination }) => `local route ${destination} is missing`),
      ...stale.map(
        ({ destination }) => `local route ${destination} differs from the desired state`,
      ),
    ],
    additions: [
      ...stale.filter(conflicts).map((route) => ({ kind: 'deleteRoute', route }) as const),
      ...missing.map((route) => ({ kind: 'addRoute', route }) as const),
    ],
    removals: stale
      .filter((existing) => !conflicts(existing))
      .map((route) => ({ kind: 'deleteRoute', route }) as const),
  }
}

function hasSameDestination(left: Route, right: Route): boolean {
  return left.destination === right.destination && left.table === right.table
}

function formatRoute({ destination, table, linkIndex, preferredSource, type }: Route): string {
  return `${destination} ${table} ${linkIndex} ${preferredSource} ${type}`
}
