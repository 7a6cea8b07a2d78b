/** A virtual clock, with which tests run timers deterministically and without waiting. */
import { type Clock, waitForCallback } from '../../src/base/clock.ts'

interface Sleeper {
  readonly dueMs: number
  readonly wake: () => void
}

/** A clock that stands still until {@link VirtualClock.advance} moves it. */
export class VirtualClock implements Clock {
  #nowMs = 0
  readonly #sleepers = new Set<Sleeper>()

  nowMs(): number {
    return this.#nowMs
  }

  wallMs(): number {
    return 1_700_000_000_000 + this.#nowMs
  }

  /** The number of pending timers. */
  get sleeperCount(): number {
    return this.#sleepers.size
  }

  sleep(durationMs: number, { signal }: { readonly signal: AbortSignal }): Promise<void> {
    return waitForCallback(signal, (wake) => this.after(durationMs, wake))
  }

  after(delayMs: number, run: () => void): () => void {
    const sleeper = { dueMs: this.#nowMs + delayMs, wake: run }
    this.#sleepers.add(sleeper)
    return () => void this.#sleepers.delete(sleeper)
  }

  /** Moves time forward and fires timers in order, letting promises settle after each one. */
  async advance(durationMs: number): Promise<void> {
    const endMs = this.#nowMs + durationMs
    await settle()
    for (let next = this.#nextBefore(endMs); next !== undefined; next = this.#nextBefore(endMs)) {
      this.#nowMs = Math.max(this.#nowMs, next.dueMs)
      this.#sleepers.delete(next)
      next.wake()
      await settle()
    }
    this.#nowMs = endMs
  }

  /** Simulates a stalled process: all overdue timers fire at once, before any I/O is processed. */
  leap(durationMs: number): void {
    this.#nowMs += durationMs
    const due = [...this.#sleepers].filter((sleeper) => sleeper.dueMs <= this.#nowMs)
    for (const sleeper of due.sort((left, right) => left.dueMs - right.dueMs)) {
      // An earlier timer may have cancelled this one.
      if (this.#sleepers.delete(sleeper)) sleeper.wake()
    }
  }

  #nextBefore(endMs: number): Sleeper | undefined {
    const due = [...this.#sleepers].filter((sleeper) => sleeper.dueMs <= endMs)
    return due.sort((left, right) => left.dueMs - right.dueMs)[0]
  }
}

/** Yields to the event loop so that pending promise continuations run. */
async function settle(): Promise<void> {
  for (let turn = 0; turn < 3; turn++) await new Promise((resolve) => setImmediate(resolve))
}
