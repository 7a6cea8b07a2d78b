/**
 * Types for IPVS, the kernel's layer 4 load balancer: virtual services, their destinations (real
 * servers) and the operations that change them. The field names are also the keys of the JSON that
 * is exchanged with the native addon. `namespace.ts` implements the {@link IpvsApi} interface.
 *
 * **Source:** `include/uapi/linux/ip_vs.h`, ipvsadm(8)
 */
import { type Ip, isIpv4 } from '../model/ip.ts'
import type { Protocol } from '../model/port.ts'
import type { KernelOutcome } from './operation.ts'

/** Identifies a virtual service. */
export interface IpvsServiceKey {
  readonly protocol: Protocol
  readonly address: Ip
  /** Port 0 matches every port and is valid for persistent services only. */
  readonly port: number
}

/** The configuration of a virtual service. {@link buildIpvsService} fills in the defaults. */
export interface IpvsService {
  readonly key: IpvsServiceKey
  /** A scheduler name such as `wlc`, or `none` for a service without a scheduler. */
  readonly scheduler: string
  /** Sends all connections of a client to the same destination. */
  readonly isPersistent: boolean
  /** Schedules every UDP packet separately (one-packet scheduling). */
  readonly isOnePacket: boolean
  /**
   * The `ipvsadm --sched-flags` flag-1 to flag-3, as bits 0 to 2. For the `sh` and `mh` schedulers,
   * flag-1 enables fallback and flag-2 includes the port in the hash.
   */
  readonly schedulerFlags: number
  /** How long a persistent service remembers a client's destination. */
  readonly persistenceSeconds: number
  /**
   * The persistence netmask as a prefix length: clients in one such prefix count as one client. It
   * is 0 to 32 for IPv4, and 1 to 128 for IPv6.
   */
  readonly persistencePrefix: number
}

/** Identifies a destination within its service. */
export interface IpvsEndpoint {
  readonly address: Ip
  readonly port: number
}

/** The forwarding method. `unknown` can be read from the kernel but not written. */
type IpvsForwarding = 'masquerade' | 'local' | 'tunnel' | 'direct' | 'bypass' | 'unknown'

/** The configuration of a destination. {@link buildIpvsDestination} fills in the defaults. */
export interface IpvsDestination extends IpvsEndpoint {
  readonly forwarding: IpvsForwarding
  /** A destination with weight 0 receives no new connections. */
  readonly weight: number
  /** The destination gets no new connections once it has this many. 0 means no limit. */
  readonly upperThreshold: number
  /**
   * After reaching `upperThreshold`, the destination gets new connections again once it has fewer
   * than this many.
   */
  readonly lowerThreshold: number
}

/**
 * The counters of an IPVS service or destination since its creation. The kernel updates them every
 * two seconds.
 */
export interface IpvsStatistics {
  readonly connections: number
  readonly incomingPackets: number
  readonly outgoingPackets: number
  readonly incomingBytes: number
  readonly outgoingBytes: number
}

/** A destination as read from the kernel, with its counters. */
export interface ObservedIpvsDestination extends IpvsDestination {
  /** The number of connections to this destination that are in the ESTABLISHED state. */
  readonly activeConnections: number
  /** The number of connections to this destination that are not in the ESTABLISHED state. */
  readonly inactiveConnections: number
  /** The number of clients that IPVS persistence (session affinity) binds to this destination. */
  readonly persistentConnections: number
  readonly statistics: IpvsStatistics
}

/** A virtual service as read from the kernel, with its destinations. */
export interface ObservedIpvsService extends IpvsService {
  readonly destinations: readonly ObservedIpvsDestination[]
}

/**
 * One change to IPVS. The kernel can return these errors:
 * - `EEXIST` or `ESRCH` if a service already exists or is missing.
 * - `EEXIST` or `ENOENT` if a destination already exists or is missing.
 * - `ENOENT` for an unknown scheduler, and `ERANGE` for an invalid threshold or weight.
 * - `EINVAL` for an address that is not unicast or has the wrong family, and for any IPv4
 *   destination in a namespace that never had an IPv4 address.
 *
 * The kernel keeps deleted destinations in a trash list for two minutes and searches that list on
 * every addition. After 10,000 deletions, additions are seventy times slower.
 */
export type IpvsOperation =
  | { readonly kind: 'newService' | 'setService'; readonly service: IpvsService }
  /** Deletes a virtual service together with its destinations. */
  | { readonly kind: 'deleteService'; readonly key: IpvsServiceKey }
  | {
      readonly kind: 'newDestination' | 'setDestination'
      readonly key: IpvsServiceKey
      readonly destination: IpvsDestination
    }
  /** Deletes a destination (real server). The kernel keeps its IPVS connection entries. */
  | {
      readonly kind: 'deleteDestination'
      readonly key: IpvsServiceKey
      readonly endpoint: IpvsEndpoint
    }

/** Reads and changes IPVS in one network namespace. Failed reads throw `KERNEL_READ_FAILED`. */
export interface IpvsApi {
  /** Returns a version such as `1.2.1`, or undefined without IPVS. Loads the module if needed. */
  version(): Promise<string | undefined>
  /**
   * Lists all TCP and UDP services that have an address, including third-party ones, in no
   * particular order. The result is not an atomic snapshot: writes can run between two services.
   */
  observe(): Promise<readonly ObservedIpvsService[]>
  /**
   * Applies operations in order and returns one result for each. A failed operation does not stop
   * later ones, and its result carries a readable message.
   */
  apply(operations: readonly IpvsOperation[]): Promise<readonly KernelOutcome[]>
  /** Returns the idle timeout of established TCP connections, which all services share. */
  tcpTimeoutSeconds(): Promise<number>
  /**
   * Sets the IPVS idle timeout of established TCP connections.
   *
   * @throws NavstarError `KERNEL_OPERATION_FAILED`
   */
  setTcpTimeout(seconds: number): Promise<void>
}

/**
 * Builds an IPVS service. By default it has no persistence, one-packet scheduling or scheduler
 * flags.
 */
export function buildIpvsService(
  fields: Pick<IpvsService, 'key' | 'scheduler'> & Partial<IpvsService>,
): IpvsService {
  return {
    isPersistent: false,
    isOnePacket: false,
    schedulerFlags: 0,
    persistenceSeconds: 0,
    persistencePrefix: isIpv4(fields.key.address) ? 32 : 128,
    ...fields,
  }
}

/** Builds an IPVS destination. The defaults are NAT, weight 1 and no connection thresholds. */
export function buildIpvsDestination(
  fields: IpvsEndpoint & Partial<IpvsDestination>,
): IpvsDestination {
  return { forwarding: 'masquerade', weight: 1, upperThreshold: 0, lowerThreshold: 0, ...fields }
}

/** Returns canonical text that can serve as a map key: `tcp 11.0.0.1:80`, `tcp [fd01:c::5]:80`. */
export function ipvsServiceKey(key: IpvsServiceKey): string {
  return `${key.protocol} ${formatIpvsEndpoint(key)}`
}

/** Returns canonical text that can serve as a map key, such as `10.0.0.1:8080`. */
export function formatIpvsEndpoint({ address, port }: IpvsEndpoint): string {
  return address.includes(':') ? `[${address}]:${port}` : `${address}:${port}`
}

/**
 * A destination as the addon encodes it. Destinations are JSON arrays instead of objects because
 * there can be very many and they are read several times per second. The field order is that of
 * `ObservedDestination` in `native/kernel/src/ipvs/service.rs`.
 */
type DestinationRow = readonly [
  address: Ip,
  port: number,
  forwarding: IpvsForwarding,
  weight: number,
  upperThreshold: number,
  lowerThreshold: number,
  activeConnections: number,
  inactiveConnections: number,
  persistentConnections: number,
  connections: number,
  incomingPackets: number,
  outgoingPackets: number,
  incomingBytes: number,
  outgoingBytes: number,
]

/**
 * Reads all IPVS services in chunks, so that a long dump does not block writes or the event loop.
 */
export async function readIpvsServices(native: {
  ipvsServices(): Promise<readonly string[]>
  ipvsDestinations(services: string): Promise<string>
}): Promise<readonly ObservedIpvsService[]> {
  const read: ObservedIpvsService[] = []
  for (const text of await native.ipvsServices()) {
    const rows = JSON.parse(await native.ipvsDestinations(text)) as DestinationRow[][]
    for (const [at, service] of (JSON.parse(text) as IpvsService[]).entries()) {
      read.push({ destinations: rows[at]?.map(decodeDestination) ?? [], ...service })
    }
  }
  return read
}

/**
 * Converts the addon's array form of an IPVS destination to an object. It indexes the array, which
 * is twice as fast as destructuring.
 */
function decodeDestination(row: DestinationRow): ObservedIpvsDestination {
  return {
    address: row[0],
    port: row[1],
    forwarding: row[2],
    weight: row[3],
    upperThreshold: row[4],
    lowerThreshold: row[5],
    activeConnections: row[6],
    inactiveConnections: row[7],
    persistentConnections: row[8],
    statistics: {
      connections: row[9],
      incomingPackets: row[10],
      outgoingPackets: row[11],
      incomingBytes: row[12],
      outgoingBytes: row[13],
    },
  }
}
