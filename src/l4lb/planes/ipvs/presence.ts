/** Which of our services the kernel has: as last read, and by our writes since. */
import type { Entries } from '../../../base/entries.ts'
import { eachInTurns } from '../../../base/turns.ts'
import type { IpvsOperation, ObservedIpvsService } from '../../../kernel/ipvs.ts'
import type { Port } from '../../../model/port.ts'
import { parseServiceKey, type Service, type ServiceKey, serviceKeyOf } from '../../../model/vip.ts'
import { isAsWanted, isLeavingService } from './service-form.ts'
import { Waiting } from './waiting.ts'

/** A reading takes long, and changes go on meanwhile: it says nothing of the services that they write. */
export class Presence {
  readonly waiting: Waiting = new Waiting()
  #keys = new Set<ServiceKey>()
  /** Since the reading began. */
  readonly #written = new Set<ServiceKey>()

  /** In the kernel's order; also those that only wait. */
  get keys(): ReadonlySet<ServiceKey> {
    return this.#keys
  }

  /** Call while no write is under way. */
  beginReading(): void {
    this.#written.clear()
  }

  /** Takes over a reading. @returns what of it is still current */
  read(observed: readonly ObservedIpvsService[]): readonly ObservedIpvsService[] {
    const current = observed.filter((service) => !this.#written.has(keyOf(service)))
    const kept = [...this.#written].filter((key) => this.#keys.has(key))
    this.#keys = new Set([...current.map(keyOf), ...kept])
    this.waiting.read(current, kept.map(parseServiceKey))
    return current
  }

  /** An operation is made. */
  follow(operation: IpvsOperation): void {
    const key = keyOf('service' in operation ? operation.service : operation)
    this.waiting.follow(operation)
    this.#written.add(key)
    if (operation.kind === 'newService') this.#keys.add(key)
    if (operation.kind === 'deleteService') this.#keys.delete(key)
  }

  /** Whether a reading shows exactly the services that were programmed. */
  async matches(
    observed: readonly ObservedIpvsService[],
    held: Entries<ServiceKey, Service>,
  ): Promise<boolean> {
    const differing = new Set(held.keys())
    await eachInTurns(observed, (service) => {
      if (isLeavingService(service)) return
      const key = keyOf(service)
      const wanted = held.get(key)
      if (wanted !== undefined && isAsWanted(wanted, service)) differing.delete(key)
      else differing.add(key)
    })
    return [...differing].every((key) => this.#written.has(key) || held.isOpen(key))
  }
}

function keyOf({ key }: Pick<ObservedIpvsService, 'key'>): ServiceKey {
  return serviceKeyOf({ ...key, port: key.port as Port }) // none of ours has port 0
}
