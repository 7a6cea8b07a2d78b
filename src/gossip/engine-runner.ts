/** Runs the engine against the world: inputs in order, effects out, and a tick when one is due. */
import type { Clock } from '../base/clock.ts'
import type { Effect, EngineInput } from './engine/effects.ts'
import type { Engine } from './engine/engine.ts'

/** What an {@link EngineRunner} works with. */
export interface EngineRunnerParts {
  readonly engine: Pick<Engine, 'handle' | 'nextDueMs'>
  readonly clock: Clock
  /** After each input, before its effects are performed. */
  readonly onHandled: () => void
  readonly perform: (effect: Effect) => void
}

/** One running engine. */
export class EngineRunner {
  readonly #parts: EngineRunnerParts
  readonly #inbox: EngineInput[] = []
  #isHandling = false
  /** Ends {@link run}; undefined while it does not run. */
  #fail: ((error: unknown) => void) | undefined
  #timer: { readonly dueMs: number; cancel(): void } | undefined

  constructor(parts: EngineRunnerParts) {
    this.#parts = parts
  }

  /** Handles an input at once; one that an effect brings about comes after the present one. */
  handle(input: EngineInput): void {
    this.#inbox.push(input)
    if (this.#isHandling) return
    this.#isHandling = true
    try {
      for (let next = this.#inbox.shift(); next !== undefined; next = this.#inbox.shift()) {
        this.#handleOne(next)
      }
    } finally {
      this.#isHandling = false
    }
    if (this.#parts.engine.nextDueMs !== this.#timer?.dueMs) this.#setTimer()
  }

  /** Ticks until the signal aborts. */
  async run(signal: AbortSignal): Promise<void> {
    if (signal.aborted) return
    const { promise, resolve, reject } = Promise.withResolvers<void>()
    signal.addEventListener('abort', () => resolve(), { once: true })
    this.#fail = reject
    this.#setTimer()
    try {
      await promise
    } finally {
      this.#fail = undefined
      this.#timer?.cancel()
    }
  }

  #handleOne(input: EngineInput): void {
    const { engine, clock, onHandled, perform } = this.#parts
    const effects = engine.handle(input, clock.nowMs())
    onHandled()
    for (const effect of effects) perform(effect)
  }

  /** Also when the engine became due later: else each answered ping would cost a wake-up. */
  #setTimer(): void {
    if (this.#fail === undefined) return
    const { engine, clock } = this.#parts
    const dueMs = engine.nextDueMs
    const delayMs = Math.min(LONGEST_SLEEP_MS, Math.max(0, dueMs - clock.nowMs()))
    this.#timer?.cancel()
    this.#timer = { dueMs, cancel: clock.after(delayMs, () => this.#tick()) }
  }

  #tick(): void {
    const { engine, clock } = this.#parts
    this.#timer = undefined
    try {
      if (clock.nowMs() >= engine.nextDueMs) this.handle({ kind: 'tick' })
      else this.#setTimer()
    } catch (error) {
      this.#fail?.(error)
    }
  }
}

/** Timers of Node.js hold 31 bits. */
const LONGEST_SLEEP_MS = 3_600_000
