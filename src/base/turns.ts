/** Long work in short turns of the event loop, so that probes and requests are answered in between. */
import { setImmediate as endOfTurn } from 'node:timers/promises'

/** Several kinds of work and the garbage collector may share one turn. */
const TURN_MS = 2
/** Work of fewer steps is never interrupted, however slow the machine is. */
const STEPS_PER_CHECK = 16

/** The time that one piece of work has in a turn. It is real time: it changes no result. */
export class Turn {
  #startMs = performance.now()
  #steps = 0

  /** Counts a step. @returns whether the work must wait for {@link Turn.next} */
  isOver(): boolean {
    return ++this.#steps % STEPS_PER_CHECK === 0 && performance.now() - this.#startMs >= TURN_MS
  }

  async next(): Promise<void> {
    await endOfTurn()
    this.#startMs = performance.now()
  }
}

/** Calls `step` with each index below `count`; a long run lets the event loop do other work in between. */
export async function inTurns(count: number, step: (index: number) => void): Promise<void> {
  const turn = new Turn()
  for (let index = 0; index < count; index++) {
    step(index)
    if (turn.isOver()) await turn.next()
  }
}

/** The same with each item. */
export async function eachInTurns<T>(items: Iterable<T>, step: (item: T) => void): Promise<void> {
  const turn = new Turn()
  for (const item of items) {
    step(item)
    if (turn.isOver()) await turn.next()
  }
}
