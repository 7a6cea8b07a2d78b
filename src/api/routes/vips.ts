/**
 * Routes that show the VIPs as this node serves them. The list comes from the load balancer's
 * memory. The detail view also reads per-backend counters from the dataplane.
 */

import { NavstarError, type UserFacingError } from '../../base/errors.ts'
import type { BackendStats, RunningBalancer, SyncStatus } from '../../l4lb/l4lb.ts'
import {
  formatEndpoint,
  formatServiceId,
  formatVipOptions,
  type Service,
  serviceKeyOf,
} from '../../model/vip.ts'
import type { Components } from '../components.ts'
import type { ApiRoutes } from '../route.ts'

/** A VIP as `navstar services list` shows it. */
export interface VipSummary {
  /** The id of the VIP's service, e.g. `web.marathon:80`. */
  readonly service: string
  /** The VIP's fully qualified DNS name. Absent for a VIP that is defined by its IP address. */
  readonly name?: string
  /** The VIP's transport protocol: `tcp` or `udp`. */
  readonly protocol: string
  /** The VIP's IP address and port, e.g. `11.0.0.37:80`. */
  readonly address: string
  /**
   * `served` if the VIP is programmed in the kernel, `pending` if it is not yet, or `failed` if
   * programming it caused an error.
   */
  readonly state: string
  /**
   * Set if the VIP has moved to a new IP address and this entry describes the old one. The old
   * address keeps working for a while, for clients that have cached the old DNS answer.
   */
  readonly isPrevious?: true
  readonly error?: UserFacingError
  readonly backends: readonly {
    readonly address: string
    readonly weight: number
    readonly state: string
    /** Set if only this host can reach the backend, such as a container on Docker's default bridge. */
    readonly isHostLocal?: true
  }[]
}

/** The response of `/v1/navstar/vips`. */
export interface VipsView {
  readonly dataplane: string
  readonly isComplete: boolean
  readonly vips: readonly VipSummary[]
  readonly problems: readonly UserFacingError[]
}

/** A backend in `navstar services show`. Counters that the dataplane does not keep are absent. */
export interface VipBackendView extends Omit<BackendStats, 'address' | 'port'> {
  /** The backend's `address:port`. */
  readonly address: string
  /** `active` (receives new connections), `draining` or `inactive`. */
  readonly state: string
  readonly reason: string
  /** The backend's share of new connections, from 0 to 1. */
  readonly share: number
  /**
   * Seconds since the backend's state last changed. Absent if it has not changed since the daemon
   * started.
   */
  readonly forSeconds?: number
}

/** A VIP with its options and per-backend statistics. */
export interface VipDetails extends Omit<VipSummary, 'backends'> {
  /** The VIP's options, e.g. `algorithm=maglev drain=30`. Empty if none are set. */
  readonly options: string
  /** The VIP's options that this node's dataplane cannot implement, each as `option: reason`. */
  readonly unsupported: readonly string[]
  readonly backends: readonly VipBackendView[]
}

/** The response of `/v1/navstar/vips/show?name=…`. */
export interface VipDetailsView {
  readonly dataplane: string
  readonly vips: readonly VipDetails[]
}

type VipRouteInputs = Pick<Components, 'config' | 'l4lb' | 'zones' | 'clock'>

export function vipRoutes(components: VipRouteInputs): ApiRoutes {
  return {
    '/v1/navstar/vips': () => vipsView(components),
    '/v1/navstar/vips/show': (query) => detailsView(components, query.get('name') ?? ''),
  }
}

/**
 * Lists all errors that affect VIPs: invalid VIP labels on local tasks, invalid data from peers,
 * and errors in building DNS zones or programming the load balancer.
 */
export function listVipProblems({
  l4lb,
  zones,
}: Pick<Components, 'l4lb' | 'zones'>): NavstarError[] {
  return [...l4lb.problems(), ...zones.problems(), ...l4lb.balancer.problems()]
}

function vipsView({ l4lb, config, zones }: VipRouteInputs): VipsView {
  const { isComplete } = l4lb.services.snapshot
  const local = [...l4lb.localBackends.snapshot.rows.values()]
  const hostLocal = new Set(local.filter((each) => each.isHostLocal).map(formatEndpoint))
  const vips = findServices(l4lb.balancer, ({ aliasOf }) => !aliasOf).map((status) => ({
    ...describeVip(status, config.dns.zone),
    backends: status.service.backends.map(({ weight, ...endpoint }) => ({
      address: formatEndpoint(endpoint),
      weight,
      state: weight > 0 ? 'active' : 'draining',
      ...(hostLocal.has(formatEndpoint(endpoint)) && { isHostLocal: true as const }),
    })),
  }))
  const problems = listVipProblems({ l4lb, zones })
  return { dataplane: l4lb.dataplane.kind, isComplete, vips: vips.sort(byName), problems }
}

function findServices(l4lb: RunningBalancer, matches: (service: Service) => boolean): SyncStatus[] {
  return [...l4lb.services.snapshot.rows].flatMap(([key, service]) =>
    matches(service) ? (l4lb.statusOf(key) ?? []) : [],
  )
}

function describeVip(
  { service, isServed, error }: SyncStatus,
  zone: string,
): Omit<VipSummary, 'backends'> {
  const unserved = error === undefined ? 'pending' : 'failed'
  const state = isServed ? 'served' : unserved
  return {
    service: formatServiceId(service),
    ...(service.name !== undefined && { name: `${service.name}.${zone}` }),
    protocol: service.protocol,
    address: formatEndpoint(service),
    state,
    ...(service.isPrevious && { isPrevious: true }),
    ...(error !== undefined && { error }),
  }
}

async function detailsView(components: VipRouteInputs, query: string): Promise<VipDetailsView> {
  const { l4lb, config } = components
  const statuses = findServices(l4lb.balancer, (service) => {
    const { address, name, aliasOf } = service
    // A published address repeats its service, and is shown in a section of its own.
    if (aliasOf) return false
    if ([formatEndpoint(service), formatServiceId(service), address, name].includes(query))
      return true
    // A leading part of a VIP's DNS name is enough: `web` and `web.marathon` both match
    // `web.marathon.l4lb.thisdcos.directory`.
    return (
      name !== undefined && (`${name}.${config.dns.zone}` === query || name.startsWith(`${query}.`))
    )
  })
  const attempt = `find a VIP '${query.slice(0, 120)}'`
  if (statuses.length === 0) throw new NavstarError('VIP_UNKNOWN', { attempt })
  const statistics = await l4lb.dataplane.statistics()
  const vips = statuses.map((status) => {
    const counted = statistics.get(serviceKeyOf(status.service)) ?? []
    return describeVipDetails(components, status, counted)
  })
  return { dataplane: l4lb.dataplane.kind, vips: vips.sort(byName) }
}

function describeVipDetails(
  { l4lb, config, clock }: VipRouteInputs,
  status: SyncStatus,
  counted: readonly BackendStats[],
): VipDetails {
  const { service } = status
  const byEndpoint = new Map(counted.map((row) => [formatEndpoint(row), row] as const))
  return {
    ...describeVip(status, config.dns.zone),
    options: formatVipOptions(service.options),
    unsupported: l4lb.dataplane
      .unsupported(service)
      .map(({ name, reason }) => `${name}: ${reason}`),
    backends: l4lb.balancer.backendsOf(serviceKeyOf(service)).map((backend) => {
      const { sinceMs, state, reason, share } = backend
      const address = formatEndpoint(backend)
      const forSeconds =
        sinceMs === undefined ? undefined : Math.round((clock.nowMs() - sinceMs) / 1000)
      return {
        address,
        state,
        reason,
        share,
        ...(forSeconds !== undefined && { forSeconds }),
        ...pickCounters(byEndpoint.get(address)),
      }
    }),
  }
}

const COUNTERS = [
  'connections',
  'activeConnections',
  'pendingConnections',
  'failures',
  'retransmits',
  'bytesToBackend',
  'bytesFromBackend',
  'connectTimes',
] as const

function pickCounters(row: BackendStats | undefined): Omit<BackendStats, 'address' | 'port'> {
  const found = COUNTERS.filter((name) => row?.[name] !== undefined)
  return Object.fromEntries(found.map((name) => [name, row?.[name]]))
}

function byName(left: Omit<VipSummary, 'backends'>, right: Omit<VipSummary, 'backends'>): number {
  const keyOf = ({ name, protocol, address }: Omit<VipSummary, 'backends'>) =>
    `${name ?? ''} ${protocol} ${address}`
  return keyOf(left) < keyOf(right) ? -1 : 1
}
