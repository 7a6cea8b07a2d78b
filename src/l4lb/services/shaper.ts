/**
 * From what the records want to what the plane gets: how near, how well and how new a backend is
 * changes its weight. No I/O and no clock.
 */
import { type Backend, formatEndpoint, type Service, type ServiceKey } from '../../model/vip.ts'
import { type EndpointKey, endpointKeyOf, parseEndpointKey } from '../health/health-engine.ts'
import type { ServiceChanges } from './desired-services.ts'
import { preferNear, SLOW_START_STEPS, spare, type TurnTimes, warmUp } from './weights.ts'

/** A service before and after shaping. */
export interface ShapedService {
  /** As the records want it. */
  readonly wanted: Service
  /** As the plane gets it; the same object where nothing is shaped. */
  readonly given: Service
  /** Whether so many backends fail that all are kept. */
  readonly isPanicking: boolean
  readonly turns: TurnTimes
}

/** Shapes services, and again when health or time changes. */
export class ServiceShaper {
  readonly #services = new Map<ServiceKey, ShapedService>()
  /** Services with a backend that has not its full share yet. */
  readonly #warming = new Set<ServiceKey>()
  #failing: ReadonlySet<EndpointKey> = new Set()
  #isSettled = false

  /** The service with this key; undefined when nobody wants it. */
  get(key: ServiceKey): ShapedService | undefined {
    return this.#services.get(key)
  }

  /** From now on backends that come are new; those until now were there before this daemon. */
  settle(): void {
    this.#isSettled = true
  }

  update(changes: ServiceChanges, nowMs: number): ServiceChanges {
    const given = new Map<ServiceKey, Service | undefined>()
    for (const [key, wanted] of changes) {
      if (wanted === undefined) {
        this.#services.delete(key)
        this.#warming.delete(key)
      }
      given.set(key, wanted && this.#shape(key, wanted, nowMs))
    }
    return given
  }

  /** Backends that fail now. @returns services that change by it */
  setFailing(failing: ReadonlySet<EndpointKey>, nowMs: number): ServiceChanges {
    const before = this.#failing
    const turned = new Set(
      [...before, ...failing].filter((key) => before.has(key) !== failing.has(key)),
    )
    this.#failing = failing
    if (turned.size === 0) return new Map()
    const addresses = new Set([...turned].map((key) => parseEndpointKey(key)?.address))
    const isTouched = ({ protocol, backends }: Service) =>
      backends.some(
        (each) => addresses.has(each.address) && turned.has(endpointKeyOf(protocol, each)),
      )
    const touched = [...this.#services].filter(([, { wanted }]) => isTouched(wanted))
    return this.#reshape(
      touched.map(([key]) => key),
      nowMs,
    )
  }

  /** Time went on. @returns services with backends that come to their share */
  tick(nowMs: number): ServiceChanges {
    return this.#reshape([...this.#warming], nowMs)
  }

  /** How long until {@link ServiceShaper.tick} has something to do; infinite when nothing. */
  get tickMs(): number {
    const times = [...this.#warming].map((key) => {
      const seconds = this.#services.get(key)?.wanted.options?.slowStartSeconds ?? 0
      return (seconds * 1000) / SLOW_START_STEPS
    })
    return Math.min(...times)
  }

  #reshape(keys: Iterable<ServiceKey>, nowMs: number): ServiceChanges {
    const changes = new Map<ServiceKey, Service | undefined>()
    for (const key of keys) {
      const before = this.#services.get(key)
      if (before === undefined) continue
      const given = this.#shape(key, before.wanted, nowMs)
      const isSame = given.backends.every(
        ({ weight }, at) => before.given.backends[at]?.weight === weight,
      )
      if (!isSame) changes.set(key, given)
    }
    return changes
  }

  #shape(key: ServiceKey, wanted: Service, nowMs: number): Service {
    const isFailing = (backend: Backend) =>
      this.#failing.size > 0 && this.#failing.has(endpointKeyOf(wanted.protocol, backend))
    const { service: spared, isPanicking } = spare(wanted, isFailing)
    const near = preferNear(spared)
    const turns = this.#turnsOf(key, near, nowMs)
    const given = warmUp(near, turns, nowMs)
    this.#services.set(key, { wanted, given, isPanicking, turns })
    if (given !== near) this.#warming.add(key)
    else this.#warming.delete(key)
    return given
  }

  #turnsOf(key: ServiceKey, { backends }: Service, nowMs: number): TurnTimes {
    if (!this.#isSettled) return NO_TURNS
    const { given, turns = NO_TURNS } = this.#services.get(key) ?? {}
    const earlier = new Map(
      given?.backends.map((each, at) => {
        return [formatEndpoint(each), { wasActive: each.weight > 0, sinceMs: turns[at] }]
      }),
    )
    return backends.map((backend) => {
      const { wasActive, sinceMs } = earlier.get(formatEndpoint(backend)) ?? {}
      return wasActive === backend.weight > 0 ? sinceMs : nowMs
    })
  }
}

const NO_TURNS: TurnTimes = []
