/**
 * Maps a load-balanced service to an IPVS virtual service and its destinations.
 *
 * IPVS objects have no comment field, so navstar stores two markers in fields that have no effect.
 * A scheduler flag that no kernel scheduler reads marks a service as navstar's. A second flag, or a
 * special connection threshold on a destination, marks an object that was removed and stays only
 * until its open connections close.
 *
 * **Source:** `include/uapi/linux/ip_vs.h` (`IP_VS_SVC_F_SCHED3`), `net/netfilter/ipvs/ip_vs_mh.c`
 */
import {
  buildIpvsDestination,
  buildIpvsService,
  formatIpvsEndpoint,
  type IpvsDestination,
  type IpvsEndpoint,
  type IpvsService,
  type IpvsServiceKey,
  type ObservedIpvsService,
} from '../../../kernel/ipvs.ts'
import type { Ip } from '../../../model/ip.ts'
import { toPort } from '../../../model/port.ts'
import { type Algorithm, type Service, type ServiceKey, serviceKeyOf } from '../../../model/vip.ts'

/** An IPVS virtual service with its destinations. */
export interface VirtualService {
  readonly service: IpvsService
  readonly destinations: readonly IpvsDestination[]
}

/** The IPVS scheduler flag that marks a service as navstar's. ipvsadm shows it as `flag-3`. */
const OWNER_FLAG = 4

/**
 * The IPVS scheduler flags that mark a service as being deleted. Such a service stays in the kernel
 * only so that its open connections keep working.
 */
const LEAVING_FLAGS = OWNER_FLAG | 2

/** `mh-fallback`: a client that hashes to a draining destination gets another one. */
const FALLBACK_FLAG = 1

/**
 * A sentinel for the IPVS upper connection threshold. It marks a destination that was removed and
 * stays only for its open connections.
 */
const LEAVING_THRESHOLD = 0x7fffffff

/**
 * The IPVS scheduler for each algorithm. IPVS has no random scheduler, so `random` uses weighted
 * round-robin, which gives each backend the same share of connections as random choice would.
 */
const SCHEDULERS: Readonly<Partial<Record<Algorithm, string>>> = {
  random: 'wrr',
  rr: 'wrr',
  'least-conn': 'wlc',
  maglev: 'mh',
}

/** The balancing algorithms that the IPVS dataplane supports. */
export const IPVS_ALGORITHMS = Object.keys(SCHEDULERS) as readonly Algorithm[]

/**
 * Connections to a VIP without backends are sent to this port, so that they get a reset. It belongs
 * to the obsolete tcpmux protocol, so no process listens on it.
 *
 * **Source:** RFC 7805 §2
 */
const REJECT_PORT = 1

/**
 * Returns the IPVS virtual service and destinations for a load-balanced service.
 *
 * A TCP service without an active backend gets a dummy destination: a closed port on the VIP, which
 * is a local address. Clients thus get an immediate TCP reset. IPVS alone would send an ICMP error,
 * which is rate-limited and can leave an IPv6 client waiting for a second.
 */
export function buildVirtualService(service: Service): VirtualService {
  const { protocol, address, port, backends, options } = service
  const scheduler = SCHEDULERS[options?.algorithm ?? 'random'] ?? 'wrr'
  const seconds = options?.affinitySeconds
  const needsReject = protocol === 'tcp' && backends.every(({ weight }) => weight === 0)
  return {
    service: buildIpvsService({
      key: { protocol, address, port },
      scheduler,
      schedulerFlags: scheduler === 'mh' ? OWNER_FLAG | FALLBACK_FLAG : OWNER_FLAG,
      ...(seconds !== undefined && { isPersistent: true, persistenceSeconds: seconds }),
    }),
    destinations: [
      ...backends.map((each) => {
        return buildIpvsDestination({ address: each.address, port: each.port, weight: each.weight })
      }),
      ...(needsReject ? [buildTcpResetDestination(service)] : []),
    ],
  }
}

/** Returns a dummy IPVS destination, a closed port on the VIP, that resets new connections. */
export function buildTcpResetDestination({ address }: IpvsEndpoint): IpvsDestination {
  return buildIpvsDestination({ address, port: REJECT_PORT })
}

/**
 * Returns true for the dummy IPVS destination that rejects new connections. It points to a closed
 * port on the VIP itself, so clients get a TCP reset.
 */
export function isRejecting({ key }: Pick<IpvsService, 'key'>, destination: IpvsEndpoint): boolean {
  return destination.address === key.address && destination.port === REJECT_PORT
}

/**
 * Returns IPVS service settings that mark the service as removed. It stays in the kernel until its
 * open connections close.
 */
export function buildDrainingIpvsService(key: IpvsService['key']): IpvsService {
  return buildIpvsService({ key, scheduler: 'wrr', schedulerFlags: LEAVING_FLAGS })
}

/**
 * Returns an IPVS destination with weight 0 that is marked as removed. It stays in the kernel until
 * its open connections close.
 */
export function toDraining({ address, port }: IpvsEndpoint): IpvsDestination {
  return buildIpvsDestination({ address, port, weight: 0, upperThreshold: LEAVING_THRESHOLD })
}

/** True if the destination was removed and stays only for its open connections. */
export function isDestinationDraining({ weight, upperThreshold }: IpvsDestination): boolean {
  return weight === 0 && upperThreshold === LEAVING_THRESHOLD
}

/**
 * Returns true if navstar has marked this IPVS service for deletion. The service stays in the
 * kernel until its open connections close.
 */
export function isServiceDraining({ schedulerFlags }: IpvsService): boolean {
  return schedulerFlags === LEAVING_FLAGS
}

/** Returns the key of an IPVS service that navstar created, or undefined for any other service. */
export function findOwnKey({ key, schedulerFlags }: IpvsService): ServiceKey | undefined {
  const port = toPort(key.port)
  if ((schedulerFlags & OWNER_FLAG) === 0 || port === undefined) return undefined
  return serviceKeyOf({ protocol: key.protocol, address: key.address, port })
}

/**
 * Checks that an IPVS service matches the desired one. Removed destinations that are still draining
 * are ignored.
 */
export function isUpToDate(wanted: Service, observed: ObservedIpvsService): boolean {
  const { service, destinations } = buildVirtualService(wanted)
  const present = observed.destinations.filter((each) => !isDestinationDraining(each))
  return (
    SERVICE_FIELDS.every((field) => service[field] === observed[field]) &&
    destinations.length === present.length &&
    present.every((each) => destinations.some((own) => isSameDestination(own, each)))
  )
}

function isSameDestination(one: IpvsDestination, other: IpvsDestination): boolean {
  return DESTINATION_FIELDS.every((field) => one[field] === other[field])
}

const SERVICE_FIELDS = [
  ...(['scheduler', 'schedulerFlags', 'isPersistent'] as const),
  ...(['isOnePacket', 'persistenceSeconds', 'persistencePrefix'] as const),
]

const DESTINATION_FIELDS = [
  ...(['address', 'port', 'forwarding'] as const),
  ...(['weight', 'upperThreshold', 'lowerThreshold'] as const),
]

/**
 * Returns `tcp 11.0.0.1:80` for a service, or `tcp 11.0.0.1:80 10.0.0.1 8080` for a destination.
 */
export function ipvsObjectKey(
  { key }: { readonly key: IpvsServiceKey },
  destination?: IpvsEndpoint,
): string {
  const service = `${key.protocol} ${formatIpvsEndpoint(key)}`
  return destination ? `${service} ${destination.address} ${destination.port}` : service
}

/** Parses the backend's address and port from a string such as `tcp 11.0.0.1:80 10.0.0.1 8080`. */
export function parseDestinationFromKey(key: string): IpvsEndpoint {
  const [address = '', port] = key.split(' ').slice(-2)
  return { address: address as Ip, port: Number(port) }
}
