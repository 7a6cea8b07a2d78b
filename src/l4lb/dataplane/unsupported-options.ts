/** Compares the options of a VIP with the options that a dataplane supports. */
import {
  type Algorithm,
  VIP_OPTION_NAMES,
  type VipOptionName,
  type VipOptions,
} from '../../model/vip.ts'
import type { UnsupportedVipOption } from './dataplane.ts'

/** The algorithms and VIP options that a dataplane implements. */
export interface SupportedVipOptions {
  readonly algorithms: readonly Algorithm[]
  /** The supported options other than `algorithm`. */
  readonly optionNames: readonly VipOptionName[]
}

/**
 * VIP options that work with every dataplane, because the daemon implements them by adjusting the
 * backend list and weights.
 */
const BALANCER_OPTIONS: ReadonlySet<VipOptionName> = new Set([
  'locality',
  'slowStartSeconds',
  'standby',
  'publish',
])

/** Returns the options that the dataplane ignores. Every dataplane supports unweighted `random`. */
export function findUnsupportedOptions(
  options: VipOptions | undefined,
  { algorithms, optionNames }: SupportedVipOptions,
): readonly UnsupportedVipOption[] {
  if (options === undefined) return []
  const { algorithm, drain } = options
  const found: UnsupportedVipOption[] = []
  if (algorithm !== undefined && !algorithms.includes(algorithm)) {
    found.push({
      name: 'algorithm',
      reason: `the dataplane supports only ${algorithms.join(', ')}`,
    })
  }
  for (const name of VIP_OPTION_NAMES) {
    const isKnown = name === 'algorithm' || BALANCER_OPTIONS.has(name) || optionNames.includes(name)
    if (isKnown || options[name] === undefined) continue
    // Graceful draining is the default behaviour, which every dataplane supports.
    if (name === 'drain' && drain === 'graceful') continue
    found.push({ name, reason: 'the dataplane does not support it' })
  }
  return found
}
