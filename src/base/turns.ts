import { setImmediate as endOfTurn } from 'node:timers/promises'

/** At some microseconds for each, a turn takes a few milliseconds. */
const STEPS_PER_TURN = 1000

/** Calls `step` with each index below `count`; a long run lets the event loop do other work in between. */
export async function inTurns(count: number, step: (index: number) => void): Promise<void> {
  for (let index = 0; index < count; index++) {
    step(index)
    if (index % STEPS_PER_TURN === STEPS_PER_TURN - 1) await endOfTurn()
  }
}
