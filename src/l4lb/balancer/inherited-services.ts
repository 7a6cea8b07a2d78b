/**
 * Protects the services that an earlier daemon left in the kernel. Until the cluster's current
 * records have arrived, the desired services come from a file that may be outdated or missing, so
 * the kernel can be more up to date than they are. This file merges the two without any I/O:
 *
 * - A backend in the kernel stays until a record has listed it and then withdrawn it.
 * - A peer's backend that is in the saved records but not in the kernel is not added again.
 * - All later changes, including those of local tasks, apply as usual.
 */
import type { BackendRecord } from '../../model/backend.ts'
import type { Ip } from '../../model/ip.ts'
import {
  type Backend,
  compareEndpoints,
  formatEndpoint,
  hasBackendAcceptingConnections,
  type Service,
  type ServiceKey,
} from '../../model/vip.ts'
import type { Dataplane } from '../dataplane/dataplane.ts'
import type { ChangedServicesByKey } from './desired-state.ts'

/** The progress of the daemon's start. */
export interface StartupProgress {
  /** True once the first attempt to join the cluster has ended. */
  readonly isSettled: boolean
  /** True once the current backends of all nodes are known. */
  readonly isComplete: boolean
  /** This node's IP address, if all local tasks are known. */
  readonly nodeIp: Ip | undefined
}

/** Merges the backends found in the kernel at start-up into the desired services. */
export class InheritedServices {
  /** The backends in the kernel that no record has listed yet. */
  readonly #unexplained: Map<ServiceKey, readonly Backend[]>
  /** The endpoints that the saved records list, but that the earlier daemon had removed. */
  readonly #outdated = new Map<ServiceKey, ReadonlySet<string>>()
  /** The desired value of each service whose merged value differs from it. */
  readonly #overrides = new Map<ServiceKey, Service | undefined>()
  /** The last desired value of each inherited service, which supplies its name and options. */
  readonly #templates = new Map<ServiceKey, Service>()
  /** The endpoints of the local backends. It is undefined after the first merge. */
  #localEndpoints: ReadonlySet<string> | undefined
  #wasSettled = false

  constructor(
    inKernel: Iterable<readonly [ServiceKey, readonly Backend[]]>,
    localBackends: readonly BackendRecord[],
  ) {
    this.#unexplained = new Map(inKernel)
    this.#localEndpoints = new Set(localBackends.map((each) => formatEndpoint(each.local ?? each)))
  }

  /** Reads the services that are in the kernel. After an error, the reconciler reads them again. */
  static async readKernel(
    dataplane: Pick<Dataplane, 'observe' | 'programmed' | 'observedBackends'>,
  ): Promise<(readonly [ServiceKey, readonly Backend[]])[]> {
    await dataplane.observe().catch(() => undefined)
    const keys = [...dataplane.programmed.keys()]
    return keys.map((key) => [key, dataplane.observedBackends?.(key) ?? []])
  }

  /** True if the kernel has a backend that no record lists and that may be on another host. */
  hasUnexplainedBackends(nodeIp: Ip | undefined): boolean {
    const isRemote = ({ address }: Backend) => address !== nodeIp
    return [...this.#unexplained.values()].some((backends) => backends.some(isRemote))
  }

  /** Converts changes of the desired services to changes of the services to program. */
  merge(changes: ChangedServicesByKey, progress: StartupProgress): ChangedServicesByKey {
    if (this.#unexplained.size === 0) return changes
    const isDue = progress.isComplete || progress.isSettled !== this.#wasSettled
    this.#wasSettled = progress.isSettled
    const merged = new Map<ServiceKey, Service | undefined>()
    for (const [key, desired] of isDue ? this.#overrides : []) merged.set(key, desired)
    for (const [key, desired] of changes) merged.set(key, desired)
    if (progress.isComplete) {
      for (const map of [this.#unexplained, this.#outdated, this.#overrides, this.#templates])
        map.clear()
      return merged
    }
    for (const [key, desired] of merged) {
      const service = this.#mergeService(key, desired, progress)
      if (service === desired) this.#overrides.delete(key)
      else this.#overrides.set(key, desired)
      merged.set(key, service)
    }
    this.#localEndpoints = undefined
    return merged
  }

  #mergeService(
    key: ServiceKey,
    desired: Service | undefined,
    { isSettled, nodeIp }: StartupProgress,
  ): Service | undefined {
    const inKernel = this.#unexplained.get(key)
    const template = desired ?? this.#templates.get(key)
    if (inKernel === undefined || template === undefined) return desired
    this.#templates.set(key, template)
    // During a join, the withdrawal of a service's last backend can arrive before its replacement.
    const listed = (isSettled ? desired : template)?.backends ?? []
    const endpoints = new Set(listed.map(formatEndpoint))
    this.#findOutdated(key, endpoints, inKernel)
    const unexplained = inKernel.filter(
      (each) => each.address !== nodeIp && !endpoints.has(formatEndpoint(each)),
    )
    this.#unexplained.set(key, unexplained)
    const current = listed.filter((each) => !this.#outdated.get(key)?.has(formatEndpoint(each)))
    if (unexplained.length === 0 && current.length === desired?.backends.length) return desired
    const service = { ...template, backends: [...current, ...unexplained].sort(compareEndpoints) }
    return hasBackendAcceptingConnections(service)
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
