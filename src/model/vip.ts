/**
 * The load balancer's data model. A VIP is a virtual IP address, which a task requests by name or
 * as a literal address. A service is a VIP with a protocol, a port, backends and options. Services
 * are programmed into the kernel with eBPF, nftables or IPVS.
 */
import type { Brand } from './brand.ts'
import type { Ip } from './ip.ts'
import type { Port, Protocol } from './port.ts'

/** A VIP that a task requests by name, e.g. `/web`. Its IP address is assigned automatically. */
interface NamedVip {
  readonly kind: 'named'
  /**
   * The VIP's name from the task's label, converted to valid DNS syntax, e.g. `web` or `api.hello`.
   */
  readonly label: string
  /**
   * The VIP's name exactly as the task wrote it, e.g. `/web`. Different spellings can map to the
   * same DNS name.
   */
  readonly rawLabel: string
  /** The framework's name as Mesos reports it, e.g. `marathon`. */
  readonly framework: string
  /** The VIP's DNS name without the DNS zone suffix, e.g. `web.marathon`. */
  readonly name: string
}

/** A VIP that a task requests as a literal IP address, e.g. `10.1.2.3`. */
interface AddressVip {
  readonly kind: 'address'
  readonly address: Ip
}

/** A virtual IP address that a task requests in a label, either by name or as a literal address. */
export type Vip = NamedVip | AddressVip

/** The address, port and protocol to which the clients of a service connect. */
export interface ServiceAddress {
  readonly address: Ip
  readonly port: Port
  readonly protocol: Protocol
}

/** The reasons why a task gets no new connections. The order is part of the wire format. */
const DRAIN_TEXTS = {
  killing: 'its task is being killed',
  unhealthy: 'its health check reports it as unhealthy',
  unchecked: 'its health check has no result yet',
  starting: 'it listens, but its health check has no result yet',
  standby: 'its health check reports it as a standby',
  unbound: 'it does not listen on its port yet',
  stalled: 'it has not listened on its port since it started, over a minute ago',
} as const

export type DrainReason = keyof typeof DRAIN_TEXTS

export const DRAIN_REASONS: readonly DrainReason[] = Object.keys(DRAIN_TEXTS) as DrainReason[]

/** A port that seems closed comes last but still counts, because a redirect may serve it. */
const LAST_RESORTS: Partial<Record<string, number>> = {
  starting: 0,
  killing: 1,
  unbound: 2,
  stalled: 2,
}

/**
 * If a service has no active backend, those with the lowest rank get its connections. Infinity means
 * that the backend never does.
 */
export function lastResortRankOf({ drainReason }: Pick<Backend, 'drainReason'>): number {
  return LAST_RESORTS[drainReason ?? ''] ?? Number.POSITIVE_INFINITY
}

/** True for a backend that has no weight, but is expected to accept connections as a last resort. */
export function isUsableLastResort(backend: Pick<Backend, 'drainReason'>): boolean {
  return lastResortRankOf(backend) < 2
}

/** True if the backend of a service gets connections, and is not known to refuse them. */
export function isListening(backend: Backend): boolean {
  return backend.weight > 0 && (!backend.drainReason || isUsableLastResort(backend))
}

/** A backend (real server): an address and port to which a VIP's connections are forwarded. */
export interface Backend {
  readonly address: Ip
  readonly port: Port
  /**
   * The relative share of new connections. Weight 0 drains the backend: only open connections
   * continue.
   */
  readonly weight: number
  /**
   * Why the backend should get no new connections. `suspect` means that it or its host has
   * stopped answering probes. The other values describe its task. See also {@link lastResortRankOf}.
   */
  readonly drainReason?: DrainReason | 'suspect'
  /**
   * Whether this backend is on the local node or in the local zone. Set only if the service prefers
   * nearby backends.
   */
  readonly near?: 'node' | 'zone'
  /**
   * The backend's host port, if this node connects elsewhere. Open connections may lead there, if they
   * come from dcos-net or are older than the encryption.
   */
  readonly published?: { readonly address: Ip; readonly port: Port }
}

/** Explains why a backend has weight 0, as a phrase for operator messages. */
export function describeDrainReason({ drainReason }: Backend): string {
  if (drainReason === 'suspect') return 'it or its host does not respond'
  return drainReason === undefined ? 'an operator drained it' : DRAIN_TEXTS[drainReason]
}

/**
 * A load-balanced service (VIP, protocol, port and backends), as it is programmed into the kernel.
 * The backends are sorted and have no duplicates.
 */
export interface Service extends ServiceAddress {
  /**
   * The VIP's DNS name without the DNS zone suffix, e.g. `web.marathon`. Absent if the VIP was
   * requested as a literal IP address.
   */
  readonly name?: string
  /**
   * Set if the VIP has moved to a new IP address and this service is on the old one. The old
   * address keeps working for a while, for clients with a cached DNS answer.
   */
  readonly isPrevious?: true
  /**
   * Set if this IP address recently belonged to a different named VIP. Clients may still have that
   * VIP's DNS answer cached. Until those answers expire, this service gets no backends and no DNS
   * record.
   */
  readonly isQuarantined?: true
  /** Set while refused connects are retried. `waiting` means that it has no backend, and ends soon. */
  readonly retry?: 'ready' | 'waiting'
  /** Set if this is a published port of that VIP. The address is then one of an entry host. */
  readonly aliasOf?: Pick<Service, 'name' | 'address' | 'port'>
  readonly backends: readonly Backend[]
  /** The VIP options from the tasks' labels, if there are any. */
  readonly options?: VipOptions
}

/** Returns true if at least one backend can accept new connections. */
export function hasActiveBackend(service: Service | undefined): boolean {
  return service?.backends.some(({ weight }) => weight > 0) === true
}

/** Identifies a service as `<protocol>/<address>/<port>`, e.g. `tcp/11.0.0.37/80`. */
export type ServiceKey = Brand<string, 'ServiceKey'>

export function serviceKeyOf(service: ServiceAddress): ServiceKey {
  return `${service.protocol}/${service.address}/${service.port}` as ServiceKey
}

/**
 * Splits a string such as `tcp/11.0.0.37/80` into protocol, address and port, without validation.
 */
export function parseServiceKey(key: ServiceKey): ServiceAddress {
  const [protocol, address, port] = key.split('/')
  return { protocol: protocol as Protocol, address: address as Ip, port: Number(port) as Port }
}

/** Names a service as an operator would, e.g. `web.marathon:80` or `10.1.2.3:53/udp`. */
export function formatServiceId(service: Omit<Service, 'backends'>): string {
  const { name, address, port } = service.aliasOf ?? service
  const endpoint = name === undefined ? formatEndpoint({ address, port }) : `${name}:${port}`
  return service.protocol === 'tcp' ? endpoint : `${endpoint}/${service.protocol}`
}

/** Returns `address:port`, with brackets around an IPv6 address: `[fd01:c::5]:80`. */
export function formatEndpoint(endpoint: { readonly address: Ip; readonly port: number }): string {
  const isIpv6 = endpoint.address.includes(':')
  return isIpv6 ? `[${endpoint.address}]:${endpoint.port}` : `${endpoint.address}:${endpoint.port}`
}

/**
 * Compares two endpoints of one address family in the sort order of their `address:port` strings.
 * For speed, it builds those strings only if one address is a textual prefix of the other.
 */
export function compareEndpoints(
  left: Pick<Backend, 'address' | 'port'>,
  right: Pick<Backend, 'address' | 'port'>,
): number {
  const isPart = left.address.startsWith(right.address) || right.address.startsWith(left.address)
  const one = isPart ? formatEndpoint(left) : left.address
  const other = isPart ? formatEndpoint(right) : right.address
  if (one === other) return 0
  return one < other ? -1 : 1
}

/** The algorithms that can select the backend for a new connection. */
export const ALGORITHMS = ['random', 'rr', 'least-conn', 'p2c-ewma', 'maglev'] as const

/** An algorithm that selects the backend for a new connection. */
export type Algorithm = (typeof ALGORITHMS)[number]

/**
 * The values of a VIP's locality option: prefer backends on the same node, prefer those in the same
 * zone, or have no preference.
 */
export const LOCALITIES = ['node', 'zone', 'none'] as const

/**
 * The treatment of a draining backend's open connections. `graceful` keeps them until the task
 * ends, `reset` closes them immediately, and a number closes them after that many seconds.
 */
export type DrainPolicy = 'graceful' | 'reset' | number

/**
 * The load balancing options of a VIP. The defaults are the `random` algorithm, `graceful`
 * draining and no locality preference.
 */
export interface VipOptions {
  readonly algorithm?: Algorithm
  /**
   * Session affinity: a client keeps its backend until the client has been idle for this many
   * seconds.
   */
  readonly affinitySeconds?: number
  readonly drain?: DrainPolicy
  readonly locality?: (typeof LOCALITIES)[number]
  /** The time over which a new backend ramps up to its full weight. */
  readonly slowStartSeconds?: number
  /** How long a refused TCP connect waits for a backend that accepts it. */
  readonly retrySeconds?: number
  /** The health check selects a primary. An unhealthy backend is normal, and an unchecked one is never used. */
  readonly standby?: boolean
  /** Where entry hosts offer the service to outside clients: `443`, or `192.168.1.50:443`. */
  readonly publish?: string
}

export type VipOptionName = keyof VipOptions

/** All option names, in the order in which they are displayed and encoded. */
export const VIP_OPTION_NAMES: readonly VipOptionName[] = [
  'algorithm',
  'affinitySeconds',
  'drain',
  'locality',
  'slowStartSeconds',
  'retrySeconds',
  'standby',
  'publish',
]

/** Compares two sets of options. Undefined equals an empty set. */
export function isSameVipOptions(
  one: VipOptions | undefined,
  other: VipOptions | undefined,
): boolean {
  return VIP_OPTION_NAMES.every((name) => one?.[name] === other?.[name])
}

/** Returns text such as `algorithm=maglev affinitySeconds=300`, or '' if no option is set. */
export function formatVipOptions(options: VipOptions | undefined): string {
  if (options === undefined) return ''
  return VIP_OPTION_NAMES.filter((name) => options[name] !== undefined)
    .map((name) => `${name}=${options[name]}`)
    .join(' ')
}

/** A destination to which navstar's own rules have refused connections or datagrams. */
export interface RejectedDestination extends ServiceAddress {
  /** A running total. It restarts when the kernel drops the counter of an idle destination. */
  readonly count: number
  /**
   * `no-backend`: the destination has no service, or the service has no usable backend.
   * `udp-connect`: the same for `connect()` on a UDP socket. That call sends nothing, and
   * `getaddrinfo` makes it on every address in order to sort them.
   * `isolation`: the overlay's policy separates the client from the destination or its backend.
   * `retry`: a connect was not refused, but waits for a backend.
   */
  readonly cause: 'no-backend' | 'udp-connect' | 'isolation' | 'retry'
}

/** The DNS zone of named VIPs. */
export const VIP_DNS_ZONE = 'l4lb.thisdcos.directory'
