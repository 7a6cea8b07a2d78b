/** What IPVS has of a service as entries, and the operations that change them. */
import type { Entry, EntryChange, FoundEntry } from '../../../base/entries.ts'
import type {
  Ipvs,
  IpvsEndpoint,
  IpvsOperation,
  ObservedIpvsDestination,
  ObservedIpvsService,
} from '../../../kernel/ipvs.ts'
import type { OperationResult } from '../../../kernel/operation.ts'
import { parseServiceKey, type Service, type ServiceKey } from '../../../model/vip.ts'
import { endpointOf, keyOf } from './entry-keys.ts'
import {
  formOf,
  isLeaving,
  isLeavingService,
  isRefusal,
  leavingDestination,
  leavingService,
  ownKey,
  refusalAt,
  type ServiceForm,
} from './service-form.ts'
import type { Waiting } from './waiting.ts'

/** The operations of one change. */
export interface IpvsChange {
  /** The service itself. Only when the kernel took them may the others follow: it may be another's. */
  readonly first: readonly IpvsOperation[]
  /** Its destinations: new ones come before others drain or go. */
  readonly destinations: readonly IpvsOperation[]
}

/** Our services as read. @throws NavstarError `KERNEL_READ_FAILED` */
export async function observeOwn(ipvs: Ipvs): Promise<readonly ObservedIpvsService[]> {
  return (await ipvs.observe()).filter((service) => ownKey(service) !== undefined)
}

/** The entries of a service: itself, and its destinations by their endpoints. */
export function entriesOf(service: Service): readonly Entry[] {
  return textsOf(formOf(service))
}

/** What the kernel has of our services, without what only waits for its connections to end. */
export function* foundIn(
  observed: readonly ObservedIpvsService[],
): Generator<FoundEntry<ServiceKey>> {
  for (const service of observed) {
    const owner = ownKey(service)
    if (owner === undefined) continue
    const isGoing = isLeavingService(service)
    const destinations = service.destinations.filter((each) => {
      return !isLeaving(each) && !(isGoing && isRefusal(service, each))
    })
    const texts = textsOf({ service, destinations })
    for (const entry of isGoing ? texts.slice(1) : texts) yield { ...entry, owner }
  }
}

/**
 * The operations that make a service be as wanted. A backend that goes keeps its connections, and leaves once it has none
 * or they are ended: deleting it at once would lose the answers that are on their way.
 */
export function operationsOf(
  wanted: Service,
  { puts, drops }: EntryChange,
  waiting: Waiting,
): IpvsChange {
  const { service, destinations } = formOf(wanted)
  const { key } = service
  const byKey = new Map(destinations.map((each) => [keyOf(service, each), each]))
  const first: IpvsOperation[] = []
  const [taking, draining]: [IpvsOperation[], IpvsOperation[]] = [[], []]
  for (const put of puts) {
    const destination = byKey.get(put.key)
    const isThere = put.before !== undefined || waiting.has(service, destination)
    if (destination === undefined) {
      first.push({ kind: isThere ? 'setService' : 'newService', service })
      continue
    }
    const kind = isThere ? 'setDestination' : 'newDestination'
    const operations = destination.weight > 0 ? taking : draining
    operations.push({ kind, key, destination })
  }
  const gone = drops.map((drop) => endpointOf(drop.key))
  // One that was to go has had it until now.
  const refusal = refusalAt(key)
  if (waiting.has(service, refusal) && !byKey.has(keyOf(service, refusal))) gone.push(refusal)
  const leaving = gone.map((endpoint): IpvsOperation => {
    return isRefusal(service, endpoint)
      ? { kind: 'deleteDestination', key, endpoint }
      : { kind: 'setDestination', key, destination: leavingDestination(endpoint) }
  })
  return { first, destinations: [...taking, ...draining, ...leaving] }
}

/** The operations that take a service away; one of TCP refuses new connections until it has no open one. */
export function removalOf(
  serviceKey: ServiceKey,
  { drops }: EntryChange,
  waiting: Waiting,
): IpvsChange {
  const key = parseServiceKey(serviceKey)
  const isMember = (endpoint: IpvsEndpoint) => !isRefusal({ key }, endpoint)
  const dropped = drops.filter(({ table }) => table === DESTINATION).map((e) => endpointOf(e.key))
  const present = [...dropped, ...waiting.destinationsOf(key)]
  if (key.protocol === 'udp' || !present.some(isMember)) {
    return { first: [{ kind: 'deleteService', key }], destinations: [] }
  }
  const kind = present.every(isMember) ? 'newDestination' : 'setDestination'
  const leaving = dropped.filter(isMember).map((endpoint) => {
    return { kind: 'setDestination', key, destination: leavingDestination(endpoint) } as const
  })
  return {
    first: [{ kind: 'setService', service: leavingService(key) }],
    destinations: [{ kind, key, destination: refusalAt(key) }, ...leaving],
  }
}

/** What takes away what only waited for its connections, and has none any more. */
export function sweepOperations(observed: readonly ObservedIpvsService[]): IpvsOperation[] {
  return observed.flatMap((service): IpvsOperation[] => {
    const { key, destinations } = service
    if (!isLeavingService(service) && !destinations.some(isLeaving)) return []
    const members = destinations.filter((each) => !isRefusal(service, each))
    const isGoing = isLeavingService(service)
    const idle = members.filter((each) => isIdle(each) && (isLeaving(each) || isGoing))
    if (isGoing && idle.length === members.length) return [{ kind: 'deleteService', key }]
    return idle.map((endpoint) => ({ kind: 'deleteDestination', key, endpoint }))
  })
}

/** Whether it takes no connection, and none is known in whatever state. */
function isIdle(destination: ObservedIpvsDestination): boolean {
  const { weight, activeConnections, inactiveConnections, persistentConnections } = destination
  return weight + activeConnections + inactiveConnections + persistentConnections === 0
}

const DESTINATION = 'destination'

/** The service first. */
function textsOf({ service, destinations }: ServiceForm): readonly Entry[] {
  const { scheduler, schedulerFlags, isPersistent, isOnePacket } = service
  const { persistenceSeconds, persistencePrefix } = service
  const way = [scheduler, schedulerFlags, isPersistent, isOnePacket]
  const value = [...way, persistenceSeconds, persistencePrefix].join(' ')
  return [
    { table: 'service', key: keyOf(service), value },
    ...destinations.map((each) => ({
      ...{ table: DESTINATION, key: keyOf(service, each) },
      value: `${each.forwarding} ${each.weight} ${each.upperThreshold} ${each.lowerThreshold}`,
    })),
  ]
}

/** Deleting what is not there is done; without its service the kernel says ESRCH of a destination, too. */
export function isGoneAlready({ kind }: IpvsOperation, { name }: OperationResult): boolean {
  const isDeletion = kind === 'deleteDestination' || kind === 'deleteService'
  return isDeletion && (name === 'ESRCH' || name === 'ENOENT')
}
