/** Publishes the names of VIPs whose services the kernel has: DNS comes last. */
import { type Snapshot, Table } from '../../base/table.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { NameRecord } from '../../model/name-record.ts'
import type { Service, ServiceKey } from '../../model/vip.ts'

/** Follows which services are served. */
export class NamePublisher {
  readonly names: Table<string, NameRecord> = new Table()
  readonly #services = new Map<ServiceKey, Service>()
  /** Mostly one or two of a name. */
  readonly #byName = new Map<string, readonly ServiceKey[]>()

  /**
   * The kernel has these services as they are now, or no more. Once the services are complete, a name
   * that is not in the table does not exist.
   */
  publish(
    keys: Iterable<ServiceKey>,
    { rows, isComplete }: Pick<Snapshot<ServiceKey, Service>, 'rows' | 'isComplete'>,
  ): void {
    const names = new Map<string, NameRecord | undefined>()
    for (const key of keys) {
      const [before, after] = [this.#services.get(key), rows.get(key)]
      if (after === undefined) this.#services.delete(key)
      else this.#services.set(key, after)
      if (before?.name === after?.name && before?.isFormer === after?.isFormer) continue
      if (before?.name !== undefined) {
        this.#byName.set(
          before.name,
          this.#keysOf(before.name).filter((each) => each !== key),
        )
      }
      if (after?.name !== undefined)
        this.#byName.set(after.name, this.#keysOf(after.name).concat(key))
      for (const name of [before?.name, after?.name]) if (name) names.set(name, undefined)
    }
    for (const name of names.keys()) names.set(name, this.#recordOf(name))
    this.names.update(names, isComplete)
  }

  #keysOf(name: string): readonly ServiceKey[] {
    return this.#byName.get(name) ?? []
  }

  #recordOf(name: string): NameRecord | undefined {
    const services = this.#keysOf(name).flatMap((key) => this.#services.get(key) ?? [])
    const addresses = [...addressesOf(services, 4), ...addressesOf(services, 6)]
    if (addresses.length > 0) return { name, addresses }
    this.#byName.delete(name)
    return undefined
  }
}

/** An address that the name had before counts only until the kernel has the new one. */
function addressesOf(services: readonly Service[], family: number): readonly Ip[] {
  const fitting = services.filter(({ address }) => familyOf(address) === family)
  const present = fitting.filter(({ isFormer }) => isFormer !== true)
  const served = present.length > 0 ? present : fitting
  return [...new Set(served.map(({ address }) => address))].sort()
}
