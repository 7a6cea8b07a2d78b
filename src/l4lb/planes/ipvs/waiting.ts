/**
 * What only waits for its connections to end: it is in the kernel, though nobody wants it. As last read, and by our
 * writes since.
 */
import type {
  IpvsEndpoint,
  IpvsKey,
  IpvsOperation,
  ObservedIpvsService,
} from '../../../kernel/ipvs.ts'
import { endpointOf, keyOf } from './entry-keys.ts'
import { isLeaving, isLeavingService } from './service-form.ts'

/** Services and destinations, by the keys that entries of them would have. */
export class Waiting {
  /** By service: the keys of its destinations, and its own while it waits itself. */
  readonly #keys = new Map<string, Set<string>>()

  /** Forgets what was believed, except of the services `kept`, and starts from what was read. */
  read(observed: readonly ObservedIpvsService[], kept: readonly IpvsKey[] = []): void {
    const names = new Set(kept.map((key) => keyOf({ key })))
    for (const name of this.#keys.keys()) if (!names.has(name)) this.#keys.delete(name)
    for (const service of observed) {
      if (!isLeavingService(service) && !service.destinations.some(isLeaving)) continue
      this.follow({ kind: 'setService', service })
      for (const destination of service.destinations) {
        this.follow({ kind: 'setDestination', key: service.key, destination })
      }
    }
  }

  /** Whether it is there, but waits. */
  has(service: Pick<ObservedIpvsService, 'key'>, destination?: IpvsEndpoint): boolean {
    return this.#keys.get(keyOf(service))?.has(keyOf(service, destination)) === true
  }

  /** The destinations of a service that wait. */
  destinationsOf(key: IpvsKey): readonly IpvsEndpoint[] {
    const own = keyOf({ key })
    return [...(this.#keys.get(own) ?? [])].filter((each) => each !== own).map(endpointOf)
  }

  /** An operation was made. All destinations of a service that waits do so, too. */
  follow(operation: IpvsOperation): void {
    switch (operation.kind) {
      case 'deleteService':
        this.#keys.delete(keyOf(operation))
        break
      case 'newService':
      case 'setService':
        this.#set(operation.service, undefined, isLeavingService(operation.service))
        break
      case 'deleteDestination':
        this.#set(operation, operation.endpoint, false)
        break
      default: {
        const { destination } = operation
        this.#set(operation, destination, isLeaving(destination) || this.has(operation))
      }
    }
  }

  #set(service: { readonly key: IpvsKey }, endpoint: IpvsEndpoint | undefined, waits: boolean) {
    const name = keyOf(service)
    const own = this.#keys.get(name) ?? new Set()
    if (waits) this.#keys.set(name, own.add(keyOf(service, endpoint)))
    else if (own.delete(keyOf(service, endpoint)) && own.size === 0) this.#keys.delete(name)
  }
}
