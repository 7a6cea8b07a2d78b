/** How a backend's health, distance and age change its weight. No I/O and no clock. */
import type { Backend, Service } from '../../model/vip.ts'

/** The share of a service's active backends that may be out. */
const PANIC_SHARE = 0.5

/**
 * Gives failing backends the weight 0, unless more than half of the active ones fail: then it is rather
 * the network, or us, and the few that work would break under the load of all.
 */
export function spare(
  service: Service,
  isFailing: (backend: Backend) => boolean,
): { readonly service: Service; readonly isPanicking: boolean } {
  const active = service.backends.filter(({ weight }) => weight > 0)
  const failing = new Set(active.filter(isFailing))
  if (failing.size === 0) return { service, isPanicking: false }
  if (failing.size > active.length * PANIC_SHARE) return { service, isPanicking: true }
  return { service: without(service, (each) => failing.has(each)), isPanicking: false }
}

/**
 * Of a service that prefers near backends, gives those that are farther the weight 0 while a nearer
 * one takes connections: on this node, then (or first, for `zone`) in its zone, then everywhere.
 */
export function preferNear(service: Service): Service {
  const { locality = 'none' } = service.options ?? {}
  if (locality === 'none') return service
  const rankOf = ({ near }: Backend) =>
    near === undefined ? FAR : near === 'node' || locality === 'zone' ? 0 : 1
  const active = service.backends.filter(({ weight }) => weight > 0)
  const nearest = Math.min(...active.map(rankOf))
  return nearest === FAR ? service : without(service, (each) => rankOf(each) > nearest)
}

const FAR = 2

function without(service: Service, isOut: (backend: Backend) => boolean): Service {
  const backends = service.backends.map((each) => (isOut(each) ? { ...each, weight: 0 } : each))
  return { ...service, backends }
}

/** When each backend of a service, in their order, last began or ceased to take connections; older: absent. */
export type TurnTimes = readonly (number | undefined)[]

/** Weights are so many times as large while a backend warms up, so that shares can be small. */
export const SLOW_START_STEPS = 8

/**
 * Gives new backends a share that grows in steps from an eighth to the whole; none is ever left out.
 *
 * @returns the same object where none has less than its share
 */
export function warmUp(service: Service, turns: TurnTimes, nowMs: number): Service {
  const { backends, options } = service
  if (options?.slowStartSeconds === undefined || turns.length === 0) return service
  const wholeMs = options.slowStartSeconds * 1000
  const warmed = backends.map((backend, at) => {
    const ageMs = nowMs - (turns[at] ?? Number.NEGATIVE_INFINITY)
    const share = Math.min(1, ageMs / wholeMs)
    const steps = 1 + Math.floor(share * (SLOW_START_STEPS - 1))
    return { ...backend, weight: backend.weight * steps }
  })
  const isWarm = warmed.every(({ weight }, at) => weight === fullWeight(backends[at]))
  return isWarm ? service : { ...service, backends: warmed }
}

function fullWeight(backend: Backend | undefined): number {
  return (backend?.weight ?? 0) * SLOW_START_STEPS
}
