/** How long work takes, and how long it keeps the event loop from everything else. */
import { spreadOf, spreadText } from './numbers.ts'

/** One run. */
export interface Timing {
  readonly totalMs: number
  /** The longest time between two calls of a timer that is due each millisecond. */
  readonly blockMs: number
}

/** Runs the work once. */
export async function timed(work: () => unknown): Promise<Timing> {
  const startMs = performance.now()
  let lastMs = startMs
  let blockMs = 0
  const tick = () => {
    const nowMs = performance.now()
    blockMs = Math.max(blockMs, nowMs - lastMs)
    lastMs = nowMs
  }
  const timer = setInterval(tick, 1)
  try {
    await work()
  } finally {
    clearInterval(timer)
  }
  tick()
  return { totalMs: lastMs - startMs, blockMs }
}

/** Medians and extremes of runs, e.g. `41 (38–50); longest block 6 (5–9)`. */
export function timingsText(runs: readonly Timing[]): string {
  const textOf = (part: keyof Timing) => spreadText(spreadOf(runs.map((run) => run[part])))
  return `${textOf('totalMs')}; longest block ${textOf('blockMs')}`
}
