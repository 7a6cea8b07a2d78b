/**
 * The reference model for all dataplanes: a pure function from the services to the expected
 * handling of a connection or datagram.
 */
import type { Ip } from '../../../src/model/ip.ts'
import {
  type Backend,
  formatEndpoint,
  type Service,
  type ServiceAddress,
} from '../../../src/model/vip.ts'

/** A connection attempt or datagram to evaluate. */
export interface Attempt extends ServiceAddress {
  /** With affinity, the backend that this client used before. */
  readonly kept?: Pick<Backend, 'address' | 'port'>
}

/** The state of the services. */
export interface ModelState {
  readonly serviceAt: (address: ServiceAddress) => Service | undefined
  /** Whether the address is inside a VIP range. */
  readonly isInRange: (address: Ip) => boolean
}

/** The expected handling of an attempt. */
export type Verdict =
  /** The attempt is not translated. */
  | { readonly kind: 'untouched' }
  | { readonly kind: 'refused'; readonly reason: string }
  /**
   * The attempt goes to one of these backends. The shares sum to 1, and apply to weighted
   * algorithms and to many clients.
   */
  | { readonly kind: 'balanced'; readonly shares: ReadonlyMap<string, number> }

/** Returns the expected handling of an attempt. */
export function evaluate(attempt: Attempt, state: ModelState): Verdict {
  const service = state.serviceAt(attempt)
  if (service === undefined) {
    if (!state.isInRange(attempt.address)) return { kind: 'untouched' }
    return { kind: 'refused', reason: 'the address is of a VIP block, but no VIP' }
  }
  const takers = service.backends.filter(({ weight }) => weight > 0)
  if (takers.length === 0) return { kind: 'refused', reason: explainRefusal(service) }
  const kept = attempt.kept && takers.find((each) => isSameEndpoint(each, attempt.kept))
  const chosen = kept === undefined ? takers : [kept]
  const total = chosen.reduce((sum, { weight }) => sum + weight, 0)
  const shares = chosen.map((each) => [formatEndpoint(each), each.weight / total] as const)
  return { kind: 'balanced', shares: new Map(shares) }
}

function explainRefusal({ backends }: Service): string {
  if (backends.length === 0) return 'the VIP has no backend'
  return 'all its backends drain or are out'
}

function isSameEndpoint(
  one: Pick<Backend, 'address' | 'port'>,
  other: Pick<Backend, 'address' | 'port'> | undefined,
): boolean {
  return one.address === other?.address && one.port === other.port
}
