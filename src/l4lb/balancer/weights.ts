/**
 * Computes the final backend weights that are programmed into the kernel. A service's weights are
 * adjusted in three steps:
 *
 * 1. Backends that health checks have taken out of rotation get weight 0.
 * 2. Nearby backends are favoured, if the service asks for that.
 * 3. The weights of new backends are raised gradually (slow start).
 *
 * `listBackendStatuses` explains the result to an operator. The code performs no I/O and receives the
 * time as an argument.
 */
import {
  type Backend,
  describeDrainReason,
  formatEndpoint,
  type Service,
  type ServiceKey,
} from '../../model/vip.ts'
import {
  type OutlierDetector,
  parseEndpointKey,
  toEndpointKey,
  type Verdicts,
} from '../health/outlier-detector.ts'
import type { ServiceChanges } from './desired-state.ts'

/**
 * A service before and after its backend weights were adjusted for health, locality and slow start.
 */
export interface WeightedService {
  /** The service with its original backend weights, as built from the backend records. */
  readonly desired: Service
  /**
   * The service with its final backend weights. If no weight was adjusted, this is the same object
   * as `desired`.
   */
  readonly weighted: Service
  /** True if ejected backends keep getting connections, because the service has too few others. */
  readonly isInPanicMode: boolean
  readonly transitionsMs: ActivationTimes
}

/** Adjusts the backend weights of all services for failed backends, locality and slow start. */
export class WeightCalculator {
  readonly #services = new Map<ServiceKey, WeightedService>()
  /** The services that have a backend in slow start. */
  readonly #inSlowStart = new Set<ServiceKey>()
  #ejected: Verdicts = new Map()
  #isInitialSyncDone = false

  get(key: ServiceKey): WeightedService | undefined {
    return this.#services.get(key)
  }

  /**
   * Enables slow start, the gradual increase of a new backend's weight, for backends added from now
   * on. Call it once the backends that existed at daemon start-up have been loaded.
   */
  finishInitialSync(): void {
    this.#isInitialSyncDone = true
  }

  update(changes: ServiceChanges, nowMs: number): ServiceChanges {
    const weighted = new Map<ServiceKey, Service | undefined>()
    for (const [key, desired] of changes) {
      if (desired === undefined) {
        this.#services.delete(key)
        this.#inSlowStart.delete(key)
      }
      weighted.set(key, desired && this.#calculate(key, desired, nowMs))
    }
    return weighted
  }

  /** Replaces the ejected backends, and returns the services whose weights change. */
  setFailing(ejected: Verdicts, nowMs: number): ServiceChanges {
    const keys = [...ejected.keys(), ...this.#ejected.keys()]
    const changed = new Set(keys.filter((key) => ejected.get(key) !== this.#ejected.get(key)))
    this.#ejected = ejected
    if (changed.size === 0) return new Map()
    const addresses = new Set([...changed].map((key) => parseEndpointKey(key)?.address))
    const isTouched = ({ protocol, backends }: Service) =>
      backends.some(
        (each) => addresses.has(each.address) && changed.has(toEndpointKey(protocol, each)),
      )
    const touched = [...this.#services].filter(([, { desired }]) => isTouched(desired))
    return this.#recalculate(
      touched.map(([key]) => key),
      nowMs,
    )
  }

  /** Raises the weights of backends in slow start, and returns the services that changed. */
  tick(nowMs: number): ServiceChanges {
    return this.#recalculate([...this.#inSlowStart], nowMs)
  }

  /**
   * How often the weights of new backends must be raised by calling {@link tick}. It is Infinity if
   * no backend's weight is being ramped up (slow start).
   */
  get tickMs(): number {
    const times = [...this.#inSlowStart].map((key) => {
      const seconds = this.#services.get(key)?.desired.options?.slowStartSeconds ?? 0
      return (seconds * 1000) / SLOW_START_STEPS
    })
    return Math.min(...times)
  }

  #recalculate(keys: Iterable<ServiceKey>, nowMs: number): ServiceChanges {
    const changes = new Map<ServiceKey, Service | undefined>()
    for (const key of keys) {
      const before = this.#services.get(key)
      if (before === undefined) continue
      const weighted = this.#calculate(key, before.desired, nowMs)
      const isSame = weighted.backends.every(({ weight, drainReason }, at) => {
        const earlier = before.weighted.backends[at]
        return earlier?.weight === weight && earlier.drainReason === drainReason
      })
      if (!isSame) changes.set(key, weighted)
    }
    return changes
  }

  #calculate(key: ServiceKey, desired: Service, nowMs: number): Service {
    const { service: healthy, isInPanicMode } = ejectFailing(desired, this.#ejected)
    const near = preferNear(healthy)
    const transitionsMs = this.#updateTransitionTimes(key, near, nowMs)
    const weighted = applySlowStart(near, transitionsMs, nowMs)
    this.#services.set(key, { desired, weighted, isInPanicMode, transitionsMs })
    if (weighted !== near) this.#inSlowStart.add(key)
    else this.#inSlowStart.delete(key)
    return weighted
  }

  #updateTransitionTimes(key: ServiceKey, { backends }: Service, nowMs: number): ActivationTimes {
    if (!this.#isInitialSyncDone) return NO_TRANSITIONS
    const { weighted, transitionsMs = NO_TRANSITIONS } = this.#services.get(key) ?? {}
    const earlier = new Map(
      weighted?.backends.map((each, at) => {
        return [formatEndpoint(each), { wasActive: each.weight > 0, sinceMs: transitionsMs[at] }]
      }),
    )
    return backends.map((backend) => {
      const { wasActive, sinceMs } = earlier.get(formatEndpoint(backend)) ?? {}
      return wasActive === backend.weight > 0 ? sinceMs : nowMs
    })
  }
}

const NO_TRANSITIONS: ActivationTimes = []

/**
 * Gives weight 0 to all but the most promising backends, however few those are. A mere suspicion ejects
 * at most half of them, because it is also the first sign of overload, which must not cascade.
 */
function ejectFailing(
  service: Service,
  ejected: Verdicts,
): { readonly service: Service; readonly isInPanicMode: boolean } {
  if (ejected.size === 0) return { service, isInPanicMode: false }
  const active = service.backends.filter(({ weight }) => weight > 0)
  const {
    healthy = [],
    suspected = [],
    unanswered = [],
  } = Object.groupBy(
    active,
    (backend) => ejected.get(toEndpointKey(service.protocol, backend)) ?? 'healthy',
  )
  const working = suspected.length > healthy.length ? [...healthy, ...suspected] : healthy
  const kept = new Set([working, unanswered, active].find(({ length }) => length > 0))
  // The option `drain` spares the connections of a `suspect` backend, which may only be slow.
  const eject = (backend: Backend): Backend =>
    suspected.includes(backend)
      ? { ...backend, weight: 0, drainReason: 'suspect' }
      : { ...backend, weight: 0 }
  const backends = service.backends.map((each) =>
    kept.has(each) || each.weight === 0 ? each : eject(each),
  )
  return {
    service: kept.size < active.length ? { ...service, backends } : service,
    isInPanicMode: kept.size > healthy.length,
  }
}

/**
 * Applies a service's `locality` option by giving weight 0 to all but the closest active backends.
 * With `node`, backends on this node are preferred, then those in its zone. With `zone`, all
 * backends in this node's zone are preferred equally.
 */
function preferNear(service: Service): Service {
  const { locality = 'none' } = service.options ?? {}
  if (locality === 'none') return service
  const rankOf = ({ near }: Backend) => {
    if (near === undefined) return FAR
    return near === 'node' || locality === 'zone' ? 0 : 1
  }
  const active = service.backends.filter(({ weight }) => weight > 0)
  const nearest = Math.min(...active.map(rankOf))
  return nearest === FAR ? service : zeroWeights(service, (each) => rankOf(each) > nearest)
}

const FAR = 2

function zeroWeights(service: Service, isOut: (backend: Backend) => boolean): Service {
  const backends = service.backends.map((each) => (isOut(each) ? { ...each, weight: 0 } : each))
  return { ...service, backends }
}

/**
 * The time at which each backend of a service last became active or inactive, in the order of the
 * service's backend list. An element is undefined if its backend is unchanged since start-up.
 */
export type ActivationTimes = readonly (number | undefined)[]

/**
 * Slow start raises a new backend's weight in this many increments. To keep weights integers, the
 * service's other backends have their weights multiplied by this number in the meantime.
 */
const SLOW_START_STEPS = 8

/**
 * Raises a new backend's weight gradually from one eighth to its full value. Returns `service`
 * unchanged if no backend is in slow start.
 */
function applySlowStart(service: Service, transitionsMs: ActivationTimes, nowMs: number): Service {
  const { backends, options } = service
  if (options?.slowStartSeconds === undefined || transitionsMs.length === 0) return service
  const durationMs = options.slowStartSeconds * 1000
  const warmed = backends.map((backend, at) => {
    const ageMs = nowMs - (transitionsMs[at] ?? Number.NEGATIVE_INFINITY)
    const share = Math.min(1, ageMs / durationMs)
    const steps = 1 + Math.floor(share * (SLOW_START_STEPS - 1))
    return { ...backend, weight: backend.weight * steps }
  })
  const isWarm = warmed.every(({ weight }, at) => weight === fullWeight(backends[at]))
  return isWarm ? service : { ...service, backends: warmed }
}

function fullWeight(backend: Backend | undefined): number {
  return (backend?.weight ?? 0) * SLOW_START_STEPS
}

/** Whether a backend gets new connections and why, as shown by the daemon's HTTP API. */
export interface BackendStatus extends Pick<Backend, 'address' | 'port'> {
  /**
   * Only an `active` backend gets new connections. `draining` means that its task or node is
   * unhealthy or being taken out of service. `inactive` means that this node ejected it after
   * failures, or prefers closer backends.
   */
  readonly state: 'active' | 'draining' | 'inactive'
  /** The reason for the backend's state, for example `its task is being killed`. */
  readonly reason: string
  /** The backend's fraction of new connections, from 0 to 1, if the algorithm selects by weight. */
  readonly share: number
  /** When the backend entered its current state. Absent if that was before this daemon started. */
  readonly sinceMs?: number
}

/** Returns the status of each backend, in the order of the service's backend list. */
export function listBackendStatuses(
  service: WeightedService,
  { ejected, reported }: Pick<OutlierDetector, 'ejected' | 'reported'>,
): readonly BackendStatus[] {
  const { desired, weighted, isInPanicMode, transitionsMs } = service
  const total = weighted.backends.reduce((sum, { weight }) => sum + weight, 0)
  const weights = weighted.backends.map(({ weight }) => weight)
  const factors = desired.backends.map(({ weight }, at) => (weights[at] ?? 0) / (weight || 1))
  const full = Math.max(...factors)
  return desired.backends.map((backend, at) => {
    const { address, port } = backend
    const weight = weights[at] ?? 0
    const key = toEndpointKey(desired.protocol, backend)
    const ejection = ejected.get(key)
    const sinceMs = ejection?.sinceMs ?? transitionsMs[at]
    const status = (state: BackendStatus['state'], reason: string): BackendStatus => {
      const share = weight === 0 ? 0 : weight / total
      return { address, port, state, reason, share, ...(sinceMs !== undefined && { sinceMs }) }
    }
    if (backend.weight === 0) return status('draining', describeDrainReason(backend))
    if (weight === 0) return status('inactive', ejection?.reason ?? 'other backends are closer')
    if (ejection && isInPanicMode)
      return status('active', `${ejection.reason}, but most other backends fail too`)
    if (reported.has(key))
      return status('active', 'it answers this node, but peers report failures')
    return status('active', explainActive(backend, (factors[at] ?? 0) < full))
  })
}

function explainActive(backend: Backend, isInSlowStart: boolean): string {
  if (backend.drainReason) return `${describeDrainReason(backend)}, but there is no other`
  return isInSlowStart ? 'it is new and starts slowly' : 'it is healthy'
}
