import { type Alias, DEFAULT_PUBLISH_RETRY_SECONDS } from '../../model/ingress.ts'
import { formatEndpoint, parseServiceKey, type Service, type ServiceKey } from '../../model/vip.ts'
import type { ServiceChanges } from './desired-state.ts'

type Aliases = ReadonlyMap<ServiceKey, Alias>

export class ServiceAliases {
  /** The services that ask to be published. */
  readonly #sources = new Map<ServiceKey, Service>()
  readonly #served = new Map<ServiceKey, { readonly alias: Alias; readonly service: Service }>()
  #aliases: Aliases | undefined

  /** Adds the changes of the aliases. An alias whose service is gone has no backends. */
  update(changes: ServiceChanges, aliases: Aliases | undefined): ServiceChanges {
    const isAffected = this.#trackSources(changes) || aliases !== this.#aliases
    this.#aliases = aliases
    if (!isAffected || aliases === undefined) return changes
    const result = new Map(changes)
    for (const key of this.#served.keys())
      if (!aliases.has(key) && this.#served.delete(key)) result.set(key, undefined)
    for (const [key, alias] of aliases) {
      const isCurrent =
        this.#served.get(key)?.alias === alias && !changes.has(alias.source) && !changes.has(key)
      const service = isCurrent ? undefined : this.#rebuild(key, alias)
      if (service) result.set(key, service)
    }
    return result
  }

  /** Returns true if a change concerns an alias. */
  #trackSources(changes: ServiceChanges): boolean {
    let isAffected = false
    for (const [key, service] of changes) {
      if (this.#sources.delete(key) || this.#served.has(key)) isAffected = true
      if (service?.options?.publish === undefined) continue
      this.#sources.set(key, service)
      isAffected = true
    }
    return isAffected
  }

  #rebuild(key: ServiceKey, alias: Alias): Service | undefined {
    const [source, before] = [this.#sources.get(alias.source), this.#served.get(key)]
    const service = source
      ? buildAlias(key, alias, source)
      : before && { ...before.service, backends: [] }
    if (service) this.#served.set(key, { alias, service })
    return service
  }
}

function buildAlias(key: ServiceKey, { admitted }: Alias, source: Service): Service {
  const { name, address, port, protocol, backends, options } = source
  const retry = protocol === 'tcp' && { retrySeconds: DEFAULT_PUBLISH_RETRY_SECONDS }
  const endpoints = admitted && new Set(admitted)
  const { publish: _, ...balancing } = options ?? {}
  return {
    ...parseServiceKey(key),
    aliasOf: { ...(name !== undefined && { name }), address, port },
    backends: backends.filter((each) => endpoints?.has(formatEndpoint(each)) ?? true),
    options: { ...retry, ...balancing },
  }
}
