/**
 * Serves a service at further addresses, which are its published ports (ADR 48). An alias is an
 * ordinary service for the dataplanes, the health checks and the counters. It performs no I/O.
 */
import type { TableSnapshot } from '../../base/table.ts'
import { type Alias, DEFAULT_PUBLISH_RETRY_SECONDS } from '../../model/ingress.ts'
import { formatEndpoint, parseServiceKey, type Service, type ServiceKey } from '../../model/vip.ts'
import type { ServiceChanges } from './desired-state.ts'

export class ServiceAliases {
  /** The services that ask to be published. */
  readonly #sources = new Map<ServiceKey, Service>()
  readonly #served = new Map<ServiceKey, { readonly alias: Alias; readonly service: Service }>()
  #aliases: TableSnapshot<ServiceKey, Alias>['rows'] | undefined

  /** Adds the changes of the aliases. An alias whose service is gone has no backends. */
  update(changes: ServiceChanges, aliases?: TableSnapshot<ServiceKey, Alias>['rows']): ServiceChanges {
    let isAffected = aliases !== this.#aliases
    this.#aliases = aliases
    for (const [key, service] of changes) {
      if (this.#sources.delete(key) || this.#served.has(key)) isAffected = true
      if (service?.options?.publish === undefined) continue
      this.#sources.set(key, service)
      isAffected = true
    }
    if (!isAffected || aliases === undefined) return changes
    const result = new Map(changes)
    for (const key of this.#served.keys()) {
      if (!aliases.has(key) && this.#served.delete(key)) result.set(key, undefined)
    }
    for (const [key, alias] of aliases) {
      const before = this.#served.get(key)
      if (before?.alias === alias && !changes.has(alias.source) && !changes.has(key)) continue
      const source = this.#sources.get(alias.source)
      const service = source
        ? buildAlias(key, alias, source)
        : before && { ...before.service, backends: [] }
      if (service === undefined) continue
      this.#served.set(key, { alias, service })
      result.set(key, service)
    }
    return result
  }
}

function buildAlias(key: ServiceKey, { excluded }: Alias, source: Service): Service {
  const { name, address, port, protocol, backends, options } = source
  const retry = protocol === 'tcp' && { retrySeconds: DEFAULT_PUBLISH_RETRY_SECONDS }
  const { publish: _, ...balancing } = options ?? {}
  return {
    ...parseServiceKey(key),
    aliasOf: { ...(name !== undefined && { name }), address, port },
    backends: backends.filter((each) => !excluded.includes(formatEndpoint(each))),
    options: { ...retry, ...balancing },
  }
}
