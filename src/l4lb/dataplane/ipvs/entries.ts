/**
 * Computes the IPVS operations for a service change, and caches which of navstar's virtual services
 * are in the kernel.
 *
 * A service is compared as key-value entries: one for the virtual service and one per destination.
 * Removed backends and removed TCP services are not deleted at once. They are marked as "leaving"
 * (see `service.ts`), keep their open connections, and are deleted when they become idle.
 */
import type { CacheEntry, EntryCache, OwnedEntry, TableRowDiff } from '../../../base/entry-cache.ts'
import { forEachYielding } from '../../../base/time-slice.ts'
import type {
  IpvsApi,
  IpvsEndpoint,
  IpvsOperation,
  IpvsServiceKey,
  ObservedIpvsDestination,
  ObservedIpvsService,
} from '../../../kernel/ipvs.ts'
import type { KernelOutcome } from '../../../kernel/operation.ts'
import type { Port } from '../../../model/port.ts'
import {
  type Backend,
  parseServiceKey,
  type Service,
  type ServiceKey,
  serviceKeyOf,
} from '../../../model/vip.ts'
import {
  buildDrainingIpvsService,
  buildTcpResetDestination,
  buildVirtualService,
  findOwnKey,
  ipvsObjectKey,
  isDestinationDraining,
  isRejecting,
  isServiceDraining,
  isUpToDate,
  parseDestinationFromKey,
  toDraining,
  type VirtualService,
} from './service.ts'

/**
 * The IPVS operations that create, update or remove one service. They run in two phases: first on
 * the virtual service, then on its destinations.
 */
export interface IpvsPlan {
  /**
   * Operations on the virtual service. They must succeed before its destinations are written,
   * because another program may own an IPVS service with the same address and port.
   */
  readonly service: readonly IpvsOperation[]
  /**
   * The operations on the service's IPVS destinations. Those that add or update active backends
   * come first, followed by those that drain or remove backends.
   */
  readonly destinations: readonly IpvsOperation[]
}

/**
 * Lists the IPVS virtual services that navstar created.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function listOwnIpvsServices(ipvs: IpvsApi): Promise<readonly ObservedIpvsService[]> {
  return (await ipvs.observe()).filter((service) => findOwnKey(service) !== undefined)
}

/** Converts a service to key-value entries for diffing: its IPVS service and each destination. */
export function toIpvsEntries(service: Service): readonly CacheEntry[] {
  return toEntries(buildVirtualService(service))
}

/**
 * Converts a kernel dump of IPVS to key-value entries that can be compared with the desired state.
 * Only navstar's own services are included. Services and destinations that are only waiting for
 * their last connections to close are skipped.
 */
export function* parseIpvsDump(
  observed: readonly ObservedIpvsService[],
): Generator<OwnedEntry<ServiceKey>> {
  for (const service of observed) {
    const owner = findOwnKey(service)
    if (owner === undefined) continue
    const isServiceLeaving = isServiceDraining(service)
    const destinations = service.destinations.filter((each) => {
      return !isDestinationDraining(each) && !(isServiceLeaving && isRejecting(service, each))
    })
    const entries = toEntries({ service, destinations })
    for (const entry of isServiceLeaving ? entries.slice(1) : entries) yield { ...entry, owner }
  }
}

/**
 * Returns the IPVS operations that create or update a service.
 *
 * A removed backend is not deleted immediately, because that would drop its replies in flight. It
 * gets weight 0 and is marked for deletion once its connections have ended.
 */
export function planServiceUpdate(
  wanted: Service,
  { puts, drops }: TableRowDiff,
  leaving: DrainingObjects,
): IpvsPlan {
  const { service, destinations } = buildVirtualService(wanted)
  const { key } = service
  const byKey = new Map(destinations.map((each) => [ipvsObjectKey(service, each), each]))
  const serviceOperations: IpvsOperation[] = []
  const [active, draining]: [IpvsOperation[], IpvsOperation[]] = [[], []]
  for (const put of puts) {
    const destination = byKey.get(put.key)
    const exists = put.before !== undefined || leaving.has(service, destination)
    if (destination === undefined) {
      serviceOperations.push({ kind: exists ? 'setService' : 'newService', service })
      continue
    }
    const kind = exists ? 'setDestination' : 'newDestination'
    const operations = destination.weight > 0 ? active : draining
    operations.push({ kind, key, destination })
  }
  const gone = drops.map((drop) => parseDestinationFromKey(drop.key))
  // A removed IPVS service that is still draining has a dummy destination, which answers new
  // connections with a TCP reset. If the service is being added again, delete that destination.
  // Keep it only if the service has no active backend.
  const reject = buildTcpResetDestination(key)
  if (leaving.has(service, reject) && !byKey.has(ipvsObjectKey(service, reject))) gone.push(reject)
  const removals = gone.map((endpoint): IpvsOperation => {
    return isRejecting(service, endpoint)
      ? { kind: 'deleteDestination', key, endpoint }
      : { kind: 'setDestination', key, destination: toDraining(endpoint) }
  })
  return { service: serviceOperations, destinations: [...active, ...draining, ...removals] }
}

/**
 * Returns the IPVS operations that remove a service. A TCP service with backends is only marked for
 * deletion, and resets new connections until its open ones have closed.
 */
export function planServiceRemoval(
  serviceKey: ServiceKey,
  { drops }: TableRowDiff,
  leaving: DrainingObjects,
): IpvsPlan {
  const key = parseServiceKey(serviceKey)
  const isBackend = (endpoint: IpvsEndpoint) => !isRejecting({ key }, endpoint)
  const dropped = drops
    .filter(({ table }) => table === DESTINATION)
    .map((e) => parseDestinationFromKey(e.key))
  const present = [...dropped, ...leaving.destinationsOf(key)]
  if (key.protocol === 'udp' || !present.some(isBackend)) {
    return { service: [{ kind: 'deleteService', key }], destinations: [] }
  }
  const kind = present.every(isBackend) ? 'newDestination' : 'setDestination'
  const removals = dropped.filter(isBackend).map((endpoint) => {
    return {
      kind: 'setDestination',
      key,
      destination: toDraining(endpoint),
    } as const
  })
  return {
    service: [{ kind: 'setService', service: buildDrainingIpvsService(key) }],
    destinations: [{ kind, key, destination: buildTcpResetDestination(key) }, ...removals],
  }
}

/** Returns operations that delete removed IPVS services and destinations once they are idle. */
export function planDrainedDeletions(observed: readonly ObservedIpvsService[]): IpvsOperation[] {
  return observed.flatMap((service): IpvsOperation[] => {
    const { key, destinations } = service
    if (!isServiceDraining(service) && !destinations.some(isDestinationDraining)) return []
    const backends = destinations.filter((each) => !isRejecting(service, each))
    const isServiceLeaving = isServiceDraining(service)
    const idle = backends.filter(
      (each) => isIdle(each) && (isDestinationDraining(each) || isServiceLeaving),
    )
    if (isServiceLeaving && idle.length === backends.length) return [{ kind: 'deleteService', key }]
    return idle.map((endpoint) => ({ kind: 'deleteDestination', key, endpoint }))
  })
}

/** True if the destination has weight 0 and no connections in any state. */
function isIdle(destination: ObservedIpvsDestination): boolean {
  const { weight, activeConnections, inactiveConnections, persistentConnections } = destination
  return weight + activeConnections + inactiveConnections + persistentConnections === 0
}

const DESTINATION = 'destination'

/** Converts an IPVS service to key-value entries: first the service, then each destination. */
function toEntries({ service, destinations }: VirtualService): readonly CacheEntry[] {
  const { scheduler, schedulerFlags, isPersistent, isOnePacket } = service
  const { persistenceSeconds, persistencePrefix } = service
  const scheduling = [scheduler, schedulerFlags, isPersistent, isOnePacket]
  const value = [...scheduling, persistenceSeconds, persistencePrefix].join(' ')
  return [
    { table: 'service', key: ipvsObjectKey(service), value },
    ...destinations.map((each) => ({
      table: DESTINATION,
      key: ipvsObjectKey(service, each),
      value: `${each.forwarding} ${each.weight} ${each.upperThreshold} ${each.lowerThreshold}`,
    })),
  ]
}

/**
 * Extracts a service's active backends from its IPVS destinations, which are given as key-value
 * rows of text. Each backend is returned with weight 1, regardless of its weight in IPVS.
 */
export function fromIpvsEntries(key: ServiceKey, rows: Iterable<CacheEntry>): Backend[] {
  return [...rows]
    .filter(({ table, value }) => table === DESTINATION && value.split(' ')[1] !== '0')
    .map((row) => parseDestinationFromKey(row.key))
    .filter((endpoint) => !isRejecting({ key: parseServiceKey(key) }, endpoint))
    .map(({ address, port }) => ({ address, port: port as Port, weight: 1 }))
}

/** True if a deletion failed because the object is gone. ESRCH means that its service is gone. */
export function isAlreadyGone({ kind }: IpvsOperation, { name }: KernelOutcome): boolean {
  const isDeletion = kind === 'deleteDestination' || kind === 'deleteService'
  return isDeletion && (name === 'ESRCH' || name === 'ENOENT')
}

/**
 * Tracks which of navstar's IPVS services are in the kernel, from the last dump and the writes
 * since then. A dump is slow and runs concurrently with writes, so its data is ignored for any
 * service that was written after the dump started.
 */
export class ServiceCache {
  readonly leaving: DrainingObjects = new DrainingObjects()
  #keys = new Set<ServiceKey>()
  /**
   * The IPVS services that this daemon modified while a dump of IPVS was in progress. The dump may
   * show an outdated state for them.
   */
  readonly #written = new Set<ServiceKey>()

  /**
   * The keys of the IPVS services that navstar created, in the order in which the kernel lists
   * them. Removed services that stay for their open connections are included.
   */
  get keys(): ReadonlySet<ServiceKey> {
    return this.#keys
  }

  /** Marks the start of an IPVS dump. Must be called while no write is in progress. */
  beginDump(): void {
    this.#written.clear()
  }

  /**
   * Updates the cache of IPVS services from a kernel dump. Services that the daemon changed while
   * the dump was running are skipped, because their dumped data may be outdated.
   *
   * @returns the dumped services that were not skipped
   */
  read(observed: readonly ObservedIpvsService[]): readonly ObservedIpvsService[] {
    const current = observed.filter((service) => !this.#written.has(toServiceKey(service)))
    const preserved = [...this.#written].filter((key) => this.#keys.has(key))
    this.#keys = new Set([...current.map(toServiceKey), ...preserved])
    this.leaving.read(current, preserved.map(parseServiceKey))
    return current
  }

  /** Updates the cached set of IPVS services for an operation that is being sent to the kernel. */
  record(operation: IpvsOperation): void {
    const key = toServiceKey('service' in operation ? operation.service : operation)
    this.leaving.record(operation)
    this.#written.add(key)
    if (operation.kind === 'newService') this.#keys.add(key)
    if (operation.kind === 'deleteService') this.#keys.delete(key)
  }

  /** Checks that an IPVS dump contains exactly the services that this daemon has programmed. */
  async matches(
    observed: readonly ObservedIpvsService[],
    programmed: EntryCache<ServiceKey, Service>,
  ): Promise<boolean> {
    const differing = new Set(programmed.keys())
    await forEachYielding(observed, (service) => {
      if (isServiceDraining(service)) return
      const key = toServiceKey(service)
      const wanted = programmed.get(key)
      if (wanted !== undefined && isUpToDate(wanted, service)) differing.delete(key)
      else differing.add(key)
    })
    return [...differing].every((key) => this.#written.has(key) || programmed.isAwaitingDiff(key))
  }
}

function toServiceKey({ key }: Pick<ObservedIpvsService, 'key'>): ServiceKey {
  // The cast is safe, because navstar's IPVS services never use port 0.
  return serviceKeyOf({ ...key, port: key.port as Port })
}

/**
 * Tracks the IPVS services and destinations that were removed but stay in the kernel for their open
 * connections ("leaving"). If one is added again, it must be updated instead of created.
 */
export class DrainingObjects {
  /**
   * Maps each IPVS service's key to the keys of its destinations that await deletion. If the
   * service itself awaits deletion, its own key is in the set too.
   */
  readonly #keys = new Map<string, Set<string>>()

  /**
   * Rebuilds the list of IPVS services and destinations that await deletion, from a kernel dump.
   * Such objects stay in the kernel until their connections close.
   *
   * @param preserved the services that changed during the dump; their existing list entries are
   * kept
   */
  read(observed: readonly ObservedIpvsService[], preserved: readonly IpvsServiceKey[] = []): void {
    const names = new Set(preserved.map((key) => ipvsObjectKey({ key })))
    for (const name of this.#keys.keys()) if (!names.has(name)) this.#keys.delete(name)
    for (const service of observed) {
      if (!isServiceDraining(service) && !service.destinations.some(isDestinationDraining)) continue
      this.record({ kind: 'setService', service })
      for (const destination of service.destinations) {
        this.record({ kind: 'setDestination', key: service.key, destination })
      }
    }
  }

  /**
   * Returns true if an IPVS destination awaits deletion, and is kept only for its open connections.
   * If `destination` is omitted, returns true if the virtual service itself awaits deletion.
   */
  has(service: Pick<ObservedIpvsService, 'key'>, destination?: IpvsEndpoint): boolean {
    return this.#keys.get(ipvsObjectKey(service))?.has(ipvsObjectKey(service, destination)) === true
  }

  /**
   * Returns the IPVS destinations of a service that await deletion. Their backends were removed,
   * but they stay in the kernel until their connections have closed.
   */
  destinationsOf(key: IpvsServiceKey): readonly IpvsEndpoint[] {
    const own = ipvsObjectKey({ key })
    return [...(this.#keys.get(own) ?? [])]
      .filter((each) => each !== own)
      .map(parseDestinationFromKey)
  }

  /**
   * Updates the list of IPVS services and destinations that await deletion. Call it for each
   * operation that is sent to the kernel. If an operation writes a destination and its service
   * awaits deletion, the destination is added to the list too.
   */
  record(operation: IpvsOperation): void {
    switch (operation.kind) {
      case 'deleteService':
        this.#keys.delete(ipvsObjectKey(operation))
        break
      case 'newService':
      case 'setService':
        this.#set(operation.service, undefined, isServiceDraining(operation.service))
        break
      case 'deleteDestination':
        this.#set(operation, operation.endpoint, false)
        break
      default: {
        const { destination } = operation
        this.#set(operation, destination, isDestinationDraining(destination) || this.has(operation))
      }
    }
  }

  #set(
    service: { readonly key: IpvsServiceKey },
    endpoint: IpvsEndpoint | undefined,
    isLeaving: boolean,
  ) {
    const name = ipvsObjectKey(service)
    const own = this.#keys.get(name) ?? new Set()
    if (isLeaving) this.#keys.set(name, own.add(ipvsObjectKey(service, endpoint)))
    else if (own.delete(ipvsObjectKey(service, endpoint)) && own.size === 0) this.#keys.delete(name)
  }
}
