/**
 * Keeps a restarted daemon from overwriting the load-balanced services in the kernel with outdated
 * data. Until the peers' current gossip records arrive, the daemon relies on a saved copy that may
 * be outdated or missing. During that time, this module merges the kernel's backends with those
 * from the records. It performs no I/O.
 *
 * - A backend in the kernel stays until a gossip record has listed it and then withdrawn it.
 * - A peer's backend that is in the saved copy but not in the kernel is not added again.
 * - A backend on this host is removed once the local tasks are known and none of them has it.
 * - A service that is not in the kernel, as after a reboot, gets no backends of peers until the first
 *   attempt to join the cluster has ended. A saved backend's port may belong to another task by now.
 * - All later changes, including changes to this node's own backends, apply as usual.
 */
import type { BackendRecord } from '../../model/backend.ts'
import {
  type Backend,
  compareEndpoints,
  formatEndpoint,
  hasActiveBackend,
  parseServiceKey,
  type Service,
  type ServiceKey,
} from '../../model/vip.ts'
import type { Dataplane } from '../dataplane/dataplane.ts'
import type { ServiceChanges } from './desired-state.ts'

/** Describes how much of the cluster's state the daemon has loaded since it started. */
export interface StartupMilestones {
  /** True once the first attempt to join the cluster has ended. */
  readonly isSettled: boolean
  /** True once the current backends of all nodes are known. */
  readonly isComplete: boolean
  /** True once all tasks on this node have been discovered. */
  readonly areLocalTasksKnown: boolean
}

/** Returns true if a backend runs on this host, directly or in a container. */
export type IsLocalBackend = (backend: Pick<Backend, 'address' | 'port'>) => boolean

/** Merges the backends found in the kernel at start-up into the desired services. */
export class InheritedServices {
  /**
   * The backends that were in the kernel at start-up and that no node has announced since, by
   * service.
   */
  readonly #unexplained: Map<ServiceKey, readonly Backend[]>
  /**
   * The backends (`address:port`) that are in the state file but were not in the kernel at
   * start-up, by service. The previous daemon had already removed them, so they must not be added
   * again.
   */
  readonly #outdated = new Map<ServiceKey, ReadonlySet<string>>()
  /**
   * The original definition of each service that was altered to match the backends found in the
   * kernel at start-up. It is restored once the backends of all nodes are known.
   */
  readonly #overrides = new Map<ServiceKey, Service | undefined>()
  /**
   * The latest desired configuration of each service that was in the kernel at start-up. It
   * supplies the service's name and options when the backends from the kernel are merged in.
   */
  readonly #templates = new Map<ServiceKey, Service>()
  /**
   * The `address:port` of each backend on this node at start-up. Only the first call of `merge`
   * needs this set, and then discards it.
   */
  #localEndpoints: ReadonlySet<string> | undefined
  #wasSettled = false
  #wereLocalTasksKnown = false
  #isFinished = false
  readonly #isLocal: IsLocalBackend
  /** True if the kernel had any service at start-up. */
  readonly hadServices: boolean

  constructor(
    inKernel: Iterable<readonly [ServiceKey, readonly Backend[]]>,
    localBackends: readonly BackendRecord[],
    isLocal: IsLocalBackend,
  ) {
    this.#unexplained = new Map(inKernel)
    this.#isLocal = isLocal
    this.hadServices = this.#unexplained.size > 0
    if (this.hadServices)
      this.#localEndpoints = new Set(
        localBackends.map((each) => formatEndpoint(each.local ?? each)),
      )
  }

  /** Lists the services and backends that the last `observe` found in the kernel. */
  static listObserved(
    dataplane: Pick<Dataplane, 'programmed' | 'observedBackends'>,
  ): (readonly [ServiceKey, readonly Backend[]])[] {
    const keys = [...dataplane.programmed.keys()]
    return keys.map((key) => [key, dataplane.observedBackends?.(key) ?? []])
  }

  /**
   * Takes changes to the desired services, and returns the changes to program into the kernel. The
   * two differ only during start-up, when the backends that the previous daemon left in the kernel
   * are merged in.
   */
  merge(changes: ServiceChanges, progress: StartupMilestones): ServiceChanges {
    if (this.#isFinished) return changes
    const { isSettled, isComplete, areLocalTasksKnown } = progress
    const hasAdvanced =
      isSettled !== this.#wasSettled || areLocalTasksKnown !== this.#wereLocalTasksKnown
    const isDue = isComplete || hasAdvanced
    this.#wasSettled = isSettled
    this.#wereLocalTasksKnown = areLocalTasksKnown
    const merged = new Map<ServiceKey, Service | undefined>(isDue ? this.#overrides : [])
    for (const [key, desired] of changes) merged.set(key, desired)
    if (isComplete) {
      this.#isFinished = true
      this.#localEndpoints = undefined
      for (const map of [this.#unexplained, this.#outdated, this.#overrides, this.#templates])
        map.clear()
      return merged
    }
    if (hasAdvanced && isSettled && areLocalTasksKnown) this.#addOrphanedServices(merged)
    for (const [key, desired] of merged) {
      const service = this.#mergeService(key, desired, progress)
      if (service === desired) this.#overrides.delete(key)
      else this.#overrides.set(key, desired)
      merged.set(key, service)
    }
    this.#localEndpoints = undefined
    return merged
  }

  /**
   * Adds the services that no record mentions but that have a backend on this host. The task of that
   * backend has ended, so the backend must be removed.
   */
  #addOrphanedServices(merged: Map<ServiceKey, Service | undefined>): void {
    for (const [key, backends] of this.#unexplained) {
      if (merged.has(key) || this.#templates.has(key) || !backends.some(this.#isLocal)) continue
      this.#templates.set(key, { ...parseServiceKey(key), backends: [] })
      merged.set(key, undefined)
    }
  }

  #withoutPeerBackends(service: Service | undefined): Service | undefined {
    if (service === undefined || service.backends.every(this.#isLocal)) return service
    const local = { ...service, backends: service.backends.filter(this.#isLocal) }
    return hasActiveBackend(local) ? local : undefined
  }

  #mergeService(
    key: ServiceKey,
    desired: Service | undefined,
    { isSettled, areLocalTasksKnown }: StartupMilestones,
  ): Service | undefined {
    const inKernel = this.#unexplained.get(key)
    const template = desired ?? this.#templates.get(key)
    if (inKernel === undefined) return isSettled ? desired : this.#withoutPeerBackends(desired)
    if (template === undefined) return desired
    this.#templates.set(key, template)
    // While this node is still joining the cluster, keep a deleted service's last known backends.
    // Gossip may deliver the removal of the service's last backend before it delivers the new
    // backend that replaces it.
    const listed = (isSettled ? desired : template)?.backends ?? []
    const endpoints = new Set(listed.map(formatEndpoint))
    this.#findOutdated(key, endpoints, inKernel)
    const unexplained = inKernel.filter(
      (each) =>
        !(areLocalTasksKnown && this.#isLocal(each)) && !endpoints.has(formatEndpoint(each)),
    )
    this.#unexplained.set(key, unexplained)
    const current = listed.filter((each) => !this.#outdated.get(key)?.has(formatEndpoint(each)))
    if (unexplained.length === 0 && current.length === desired?.backends.length) return desired
    const service = { ...template, backends: [...current, ...unexplained].sort(compareEndpoints) }
    // A service that only the kernel has cannot be deleted before all records are known. Without
    // backends, it refuses connections.
    const isOrphaned = template.backends.length === 0 && desired === undefined
    return hasActiveBackend(service) || isOrphaned
      ? service
      : (desired ?? (isSettled ? undefined : template))
  }

  #findOutdated(key: ServiceKey, listed: ReadonlySet<string>, inKernel: readonly Backend[]): void {
    const local = this.#localEndpoints
    if (local === undefined || inKernel.length === 0) return
    const present = new Set(inKernel.map(formatEndpoint))
    const outdated = [...listed].filter((each) => !present.has(each) && !local.has(each))
    if (outdated.length > 0) this.#outdated.set(key, new Set(outdated))
  }
}
