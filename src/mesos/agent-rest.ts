/** How long an agent is left alone after a poll, although somebody says that it has news. No I/O and no clock. */

const SHORTEST_REST_MS = 25
/** So much earlier rest counts: a task's updates come close together, and each master's node tells of each. */
const BURST_MS = 100
const REMEMBERED_POLLS = 5

/** The rest that one agent is owed. */
export class AgentRest {
  /** When it has had the rest for all polls so far. */
  #restedMs = Number.NEGATIVE_INFINITY
  #durationsMs: readonly number[] = []

  /** How long the last poll took. */
  get lastPollMs(): number {
    return this.#durationsMs.at(-1) ?? 0
  }

  notePoll(durationMs: number): void {
    this.#durationsMs = [...this.#durationsMs, durationMs].slice(-REMEMBERED_POLLS)
  }

  /** The pause after a poll begins. @returns how long it must last; 0 or less: not at all */
  begin(nowMs: number): number {
    const savedMs = Math.min(nowMs, this.#restedMs + this.lastPollMs)
    this.#restedMs = Math.max(savedMs, nowMs - BURST_MS) + restAfter(this.#durationsMs)
    return this.#restedMs - nowMs
  }
}

/**
 * The rest for one poll: as long as polls take, so that hints never cost the agent more than half of its time. What polls
 * take is the median of the last few: a single one that was held up, by whatever, must not make the next one late as well.
 */
export function restAfter(durationsMs: readonly number[]): number {
  const sorted = durationsMs.toSorted((left, right) => left - right)
  return Math.max(SHORTEST_REST_MS, sorted[Math.floor(sorted.length / 2)] ?? 0)
}
