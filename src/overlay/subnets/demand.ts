/**
 * Decides when a node needs another subnet of an overlay network, and when it can release one.
 *
 * A node reserves another subnet when less than 1/8 of its addresses are free. It releases an empty
 * subnet only if at least 1/4 of the addresses in its remaining subnets are free. The gap between
 * the two thresholds prevents oscillation.
 */

/**
 * The counts of used and free addresses in a subnet. For a dual-stack network they refer to the IP
 * family with fewer addresses.
 */
export interface SubnetUsage {
  readonly used: number
  /**
   * The number of used addresses whose container no longer exists, but which the runtime has not
   * released.
   */
  readonly leaked: number
  /**
   * The number of addresses that were released too recently to be reused. The field name is also a
   * metric label.
   */
  readonly resting: number
  readonly free: number
  /** The number of free addresses that only Docker can assign. */
  readonly reserved?: number
}

/**
 * One of this node's subnets, and its numbers of used and free addresses. `path` is the subnet's
 * key in the allocation store. `usage` is undefined until the addresses have been counted.
 */
export interface UsedSubnet {
  readonly path: string
  readonly usage: SubnetUsage | undefined
}

/** A node leases another subnet when less than 1/SPARE_SHARE of its addresses are free. */
const SPARE_SHARE = 8

/** Returns true if the node's subnets of one network are so full that it needs another. */
export function areNearlyFull(subnets: readonly UsedSubnet[]): boolean {
  const { free, size, isKnown } = sumUsage(subnets)
  return isKnown && free * SPARE_SHARE < size
}

/**
 * Finds an empty subnet that this node can release. A subnet qualifies only if at least a quarter
 * of the addresses in the node's other subnets are free.
 */
function findSurplus(subnets: readonly UsedSubnet[]): UsedSubnet | undefined {
  return subnets.find((subnet) => {
    const { usage } = subnet
    if (usage === undefined || usage.used + usage.resting > 0) return false
    const { free, size, isKnown } = sumUsage(subnets.filter((other) => other !== subnet))
    return isKnown && size > 0 && free * SPARE_SHARE >= 2 * size
  })
}

function sumUsage(subnets: readonly UsedSubnet[]) {
  const usages = subnets.map(({ usage }) => usage ?? { used: 0, resting: 0, free: 0, reserved: 0 })
  const free = usages.reduce((sum, usage) => sum + usage.free - (usage.reserved ?? 0), 0)
  const size = usages.reduce((sum, { used, resting }) => sum + used + resting, free)
  return { free, size, isKnown: subnets.every(({ usage }) => usage !== undefined) }
}

/**
 * Finds subnets that this node can give back. A subnet qualifies once it has been empty and
 * unneeded for a grace period. Subnets are selected one at a time.
 */
export class SurplusTracker {
  readonly #graceMs: number
  #candidate: { readonly path: string; readonly sinceMs: number } | undefined

  constructor(graceMs: number) {
    this.#graceMs = graceMs
  }

  get dueMs(): number {
    return (this.#candidate?.sinceMs ?? Number.POSITIVE_INFINITY) + this.#graceMs
  }

  /**
   * Finds a subnet that has been empty and unneeded for the whole grace period. Returns its path in
   * the allocation store, or undefined if there is none.
   *
   * @param networks this node's subnets, grouped by network
   */
  findReleasable(networks: readonly (readonly UsedSubnet[])[], nowMs: number): string | undefined {
    const paths = networks.flatMap((subnets) => findSurplus(subnets)?.path ?? [])
    const path = paths.find((each) => each === this.#candidate?.path)
    if (path !== undefined && nowMs < this.dueMs) return undefined
    const [next] = paths.filter((each) => each !== path)
    this.#candidate = next === undefined ? undefined : { path: next, sinceMs: nowMs }
    return path
  }
}
