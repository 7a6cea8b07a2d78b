/** Time as the daemon sees it; tests pass a virtual one. */
export interface Clock {
  /** Milliseconds that only grow; no relation to the date. */
  nowMs(): number
  /** Milliseconds since 1970; may jump. */
  wallMs(): number
  /** Waits; rejects with the signal's reason when aborted. */
  sleep(durationMs: number, options: { readonly signal: AbortSignal }): Promise<void>
  /** Calls `run` once after this long. @returns what cancels that */
  after(delayMs: number, run: () => void): () => void
}

/** The machine's clock. */
export const systemClock: Clock = {
  nowMs: () => performance.now(),
  wallMs: () => Date.now(),
  sleep: (durationMs, { signal }) => wait(signal, (wake) => systemClock.after(durationMs, wake)),
  after: (delayMs, run) => {
    // Node.js drops fractions twice: a caller that finds its time not up would wake again.
    const timer = setTimeout(run, delayMs < 10 ? delayMs : Math.ceil(delayMs) + 1)
    return () => clearTimeout(timer)
  },
}

/**
 * Waits until it is woken. An idle daemon does little else: `setTimeout` of `node:timers/promises` makes two
 * errors with stacks for each wait that is aborted.
 *
 * @param begin arranges that `wake` or `fail` is called, and returns what ends that
 * @throws the signal's reason
 */
export async function wait(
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

/** The next multiple of `periodMs` on the clock. Work that is due at such times shares one wake-up. */
export function nextTickMs(clock: Clock, periodMs: number): number {
  return (Math.floor(clock.nowMs() / periodMs) + 1) * periodMs
}

/** Sleeps until {@link nextTickMs}. @throws the signal's reason */
export function untilTick(clock: Clock, periodMs: number, signal: AbortSignal): Promise<void> {
  return clock.sleep(nextTickMs(clock, periodMs) - clock.nowMs(), { signal })
}

/**
 * Sleeps until the first {@link nextTickMs} at which `isDue` says so. The ticks before cost only that call.
 *
 * @throws the signal's reason, or what `isDue` throws
 */
export async function untilTrue(
  isDue: () => boolean,
  ticks: { readonly clock: Clock; readonly periodMs: number; readonly signal: AbortSignal },
): Promise<void> {
  const { clock, periodMs, signal } = ticks
  await wait(signal, (wake, fail) => {
    const lookLater = () => clock.after(nextTickMs(clock, periodMs) - clock.nowMs(), look)
    const look = (): void => {
      try {
        if (isDue()) wake()
        else cancel = lookLater()
      } catch (error) {
        fail(error)
      }
    }
    let cancel = lookLater()
    return () => cancel()
  })
}

/** A wall time as people read it: `2026-01-31T12:00:00.000Z`. */
export function wallText(wallMs: number): string {
  return new Date(wallMs).toISOString()
}
