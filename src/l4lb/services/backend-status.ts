/** The state of each backend of a service, and why. */
import { type Backend, whyDraining } from '../../model/vip.ts'
import { endpointKeyOf, type HealthEngine } from '../health/health-engine.ts'
import type { ShapedService } from './shaper.ts'

/** The state of a backend. */
export interface BackendStatus extends Pick<Backend, 'address' | 'port'> {
  /** `in`: new connections come; `draining`: its node says no more; `out`: this node says so. */
  readonly state: 'in' | 'draining' | 'out'
  /** One clause, e.g. `its task is being killed`. */
  readonly why: string
  /** The part of new connections that it gets, from 0 to 1, where backends are drawn by weight. */
  readonly share: number
  /** When it became so; absent when it was so before this daemon. */
  readonly sinceMs?: number
}

/** The backends in the order of the service. */
export function backendStatuses(
  shaped: ShapedService,
  { ejected, doubted }: Pick<HealthEngine, 'ejected' | 'doubted'>,
): readonly BackendStatus[] {
  const { wanted, given, isPanicking, turns } = shaped
  const total = given.backends.reduce((sum, { weight }) => sum + weight, 0)
  const weights = given.backends.map(({ weight }) => weight)
  const factors = wanted.backends.map(({ weight }, at) => (weights[at] ?? 0) / (weight || 1))
  const full = Math.max(...factors)
  return wanted.backends.map((backend, at) => {
    const { address, port } = backend
    const weight = weights[at] ?? 0
    const key = endpointKeyOf(wanted.protocol, backend)
    const ejection = ejected.get(key)
    const sinceMs = ejection?.sinceMs ?? turns[at]
    const status = (state: BackendStatus['state'], why: string): BackendStatus => {
      const share = weight === 0 ? 0 : weight / total
      return { address, port, state, why, share, ...(sinceMs !== undefined && { sinceMs }) }
    }
    if (backend.weight === 0) return status('draining', whyDraining(backend))
    if (weight === 0) return status('out', ejection?.why ?? 'others are nearer')
    if (ejection && isPanicking) return status('in', `${ejection.why}, but most others fail too`)
    if (doubted.has(key)) return status('in', 'it answers this node, though not others')
    return status('in', whyIn(backend, (factors[at] ?? 0) < full))
  })
}

function whyIn(backend: Backend, isWarming: boolean): string {
  if (backend.drainReason) return `${whyDraining(backend)}, but there is no other`
  return isWarming ? 'it is new and starts slowly' : 'it is healthy'
}
