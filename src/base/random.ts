/** Random sources that tests can seed, and exponential backoff with jitter. */

/** A source of pseudo-random numbers. */
export interface Random {
  /** Returns a number in [0, 1). */
  next(): number
}

/** Uses `Math.random`. It is suitable for jitter and sampling, but not for secrets. */
export const systemRandom: Random = { next: () => Math.random() }

/**
 * Returns a deterministic random source (the mulberry32 generator).
 *
 * @param seed a 32-bit integer
 */
export function seededRandom(seed: number): Random {
  let state = seed >>> 0
  return {
    next: () => {
      state = (state + 0x6d2b79f5) >>> 0
      let mixed = Math.imul(state ^ (state >>> 15), state | 1)
      mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61)
      return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32
    },
  }
}

/** The first and the longest delay of an exponential backoff. */
export interface BackoffPolicy {
  readonly baseMs: number
  readonly maxMs: number
}

/**
 * Returns the delay before the next retry, using exponential backoff with jitter. The nominal delay
 * doubles with each failure, up to the policy's maximum. The result is a random 50 % to 100 % of
 * the nominal delay.
 *
 * @param failures the number of consecutive failures so far
 */
export function nextBackoffMs(policy: BackoffPolicy, failures: number, random: Random): number {
  const ceilingMs = Math.min(policy.maxMs, policy.baseMs * 2 ** Math.min(failures, 30))
  return ceilingMs * (0.5 + random.next() / 2)
}
