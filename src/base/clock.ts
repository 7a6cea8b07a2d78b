/**
 * The clock interface, and cancellable waits that are built on it. Code takes its time from a
 * {@link Clock} so that tests can use a virtual one. Periodic work is aligned to multiples of its
 * period, which lets an idle daemon serve several timers with one wake-up.
 */

/** A source of time and timers. */
export interface Clock {
  /** Returns monotonic time in milliseconds, with an arbitrary origin. */
  nowMs(): number
  /** Returns milliseconds since 1970. This time can jump in either direction. */
  wallMs(): number
  /** Sleeps for `durationMs`. If the signal aborts first, rejects with the signal's reason. */
  sleep(durationMs: number, options: { readonly signal: AbortSignal }): Promise<void>
  /** Calls `run` once after the delay. Returns a function that cancels the call. */
  after(delayMs: number, run: () => void): () => void
}

/** The operating system's clock. */
export const systemClock: Clock = {
  nowMs: () => performance.now(),
  wallMs: () => Date.now(),
  sleep: (durationMs, { signal }) =>
    waitForCallback(signal, (wake) => systemClock.after(durationMs, wake)),
  after: (delayMs, run) => {
    // Node.js truncates both the delay and its own clock to whole milliseconds, so a timer can fire
    // early. Rounding the delay up avoids a second timer for the remainder.
    const timer = setTimeout(run, delayMs < 10 ? delayMs : Math.ceil(delayMs) + 1)
    return () => clearTimeout(timer)
  },
}

/**
 * Waits until a callback is called or the signal aborts.
 *
 * Use this instead of `setTimeout` from `node:timers/promises`. That function creates two errors
 * with stack traces whenever a wait is aborted, which is costly because an idle daemon does little
 * else than abort waits.
 *
 * @param begin starts the wait. It must arrange for `wake` or `fail` to be called, and return a
 * clean-up function.
 * @throws the signal's reason
 */
export async function waitForCallback(
  signal: AbortSignal,
  begin: (wake: () => void, fail: (error: unknown) => void) => () => void,
): Promise<void> {
  signal.throwIfAborted()
  const { promise, resolve, reject } = Promise.withResolvers<void>()
  const onAbort = () => reject(signal.reason)
  signal.addEventListener('abort', onAbort, { once: true })
  const end = begin(resolve, reject)
  try {
    await promise
  } finally {
    end()
    signal.removeEventListener('abort', onAbort)
  }
}

/**
 * Returns the next monotonic time that is a multiple of `periodMs`. Timers that are aligned this
 * way fire together, so the process wakes up less often.
 */
export function nextPeriodMs(clock: Clock, periodMs: number): number {
  return (Math.floor(clock.nowMs() / periodMs) + 1) * periodMs
}

/** Returns the delay until {@link nextPeriodMs}. */
export function timeToNextPeriodMs(clock: Clock, periodMs: number): number {
  return nextPeriodMs(clock, periodMs) - clock.nowMs()
}

/**
 * Sleeps until the monotonic clock reaches the next multiple of `periodMs`. Throws the abort reason
 * if the signal aborts first.
 */
export function sleepUntilNextPeriod(
  clock: Clock,
  periodMs: number,
  signal: AbortSignal,
): Promise<void> {
  return clock.sleep(timeToNextPeriodMs(clock, periodMs), { signal })
}

/**
 * Calls `isDue` at each multiple of `periodMs` until it returns true.
 *
 * @throws the signal's reason, or the error that `isDue` throws
 */
export async function pollUntil(
  isDue: () => boolean,
  ticks: { readonly clock: Clock; readonly periodMs: number; readonly signal: AbortSignal },
): Promise<void> {
  const { clock, periodMs, signal } = ticks
  await waitForCallback(signal, (wake, fail) => {
    const schedulePoll = () => clock.after(timeToNextPeriodMs(clock, periodMs), poll)
    const poll = (): void => {
      try {
        if (isDue()) wake()
        else cancel = schedulePoll()
      } catch (error) {
        fail(error)
      }
    }
    let cancel = schedulePoll()
    return () => cancel()
  })
}

/** Formats a wall-clock time as ISO 8601, e.g. `2026-01-31T12:00:00.000Z`. */
export function formatWallTime(wallMs: number): string {
  return new Date(wallMs).toISOString()
}

/** A timeout for an operation, and an abort signal that can cancel the operation earlier. */
export interface Deadline {
  readonly clock: Clock
  readonly timeoutMs: number
  readonly signal: AbortSignal
}

/** Runs `work` with a signal that aborts when the timeout expires or the caller's signal aborts. */
export async function withDeadline<T>(
  { clock, timeoutMs, signal }: Deadline,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  signal.throwIfAborted()
  const timeout = new AbortController()
  const cancel = clock.after(timeoutMs, () =>
    timeout.abort(
      Object.assign(new Error(`no answer within ${timeoutMs} ms`), { code: 'ETIMEDOUT' }),
    ),
  )
  try {
    return await work(AbortSignal.any([signal, timeout.signal]))
  } finally {
    cancel()
  }
}

/** Returns the promise's result, or throws the signal's reason if the signal aborts first. */
export async function raceWithAbort<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  const aborted = Promise.withResolvers<never>()
  const onAbort = () => aborted.reject(signal.reason)
  signal.addEventListener('abort', onAbort, { once: true })
  if (signal.aborted) onAbort()
  try {
    // `Promise.race` attaches a handler to `promise`, so a rejection after the abort is not
    // reported as unhandled.
    return await Promise.race([aborted.promise, promise])
  } finally {
    signal.removeEventListener('abort', onAbort)
  }
}

/** The abort signal and the optional timeout of {@link Wakeup.wait}. */
export interface WakeupOptions {
  readonly signal: AbortSignal
  /** An optional timeout. When it expires, `wait` returns without an error. */
  readonly limit?: { readonly clock: Clock; readonly timeoutMs: number }
}

/**
 * Lets one asynchronous function wait until another one wakes it, like a condition variable.
 * Several {@link Wakeup.wake} calls before the next {@link Wakeup.wait} count as one. Only one
 * caller may wait at a time.
 */
export class Wakeup {
  #isPending = false
  #resolve: (() => void) | undefined

  /** Ends a running `wait` call. If none is running, the next `wait` returns immediately. */
  wake(): void {
    this.#isPending = true
    this.#resolve?.()
  }

  /**
   * Waits until `wake` is called or the timeout expires. Returns immediately if `wake` was called
   * since the previous wait.
   */
  async wait({ signal, limit }: WakeupOptions): Promise<void> {
    signal.throwIfAborted()
    if (!this.#isPending) {
      await waitForCallback(signal, (wake) => {
        this.#resolve = wake
        const cancel = limit?.clock.after(limit.timeoutMs, wake)
        return () => {
          cancel?.()
          this.#resolve = undefined
        }
      })
    }
    this.#isPending = false
  }
}
