/**
 * A small cache with a TTL per entry. It lets many API requests share one expensive computation.
 */
import type { Clock } from './clock.ts'

/** When the cache is full, the oldest entry is evicted. */
const MAX_ENTRIES = 128

export class TtlCache<T> {
  readonly #clock: Clock
  readonly #entries = new Map<string, { readonly value: T; readonly untilMs: number }>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Returns the cached value, or calls `make` and caches its result for the given time. */
  get(key: string, ttlMs: number, make: () => T): T {
    const nowMs = this.#clock.nowMs()
    const known = this.#entries.get(key)
    if (known !== undefined && nowMs < known.untilMs) return known.value
    this.sweep()
    const value = make()
    this.#entries.set(key, { value, untilMs: nowMs + ttlMs })
    return value
  }

  /** Evicts expired entries, and the oldest entries while the cache is full. */
  sweep(): void {
    const nowMs = this.#clock.nowMs()
    for (const [key, { untilMs }] of this.#entries) {
      if (untilMs <= nowMs || this.#entries.size >= MAX_ENTRIES) this.#entries.delete(key)
    }
  }
}
