/**
 * The clock of unit tests that run timers next to real sockets or files.
 *
 * It counts the ticks of a timer, so it stands still while the process computes or waits for a
 * processor. A timeout therefore allows the same number of event loop turns on any machine.
 */
import { type Clock, waitForCallback } from '../src/base/clock.ts'
import { VirtualClock } from '../testbed/fakes/clock.ts'

const TICK_INTERVAL_MS = 4
/** On an idle machine, the clock runs about twice as fast as real time. */
const STEP_MS = 10

const time = new VirtualClock()
let ticker: NodeJS.Timeout | undefined

function tick(): void {
  time.leap(STEP_MS)
  if (time.sleeperCount > 0) return
  clearInterval(ticker)
  ticker = undefined
}

export const tickClock: Clock = {
  nowMs: () => time.nowMs(),
  wallMs: () => Date.now(),
  sleep: (durationMs, { signal }) =>
    waitForCallback(signal, (wake) => tickClock.after(durationMs, wake)),
  after: (delayMs, run) => {
    ticker ??= setInterval(tick, TICK_INTERVAL_MS)
    return time.after(delayMs, run)
  },
}
