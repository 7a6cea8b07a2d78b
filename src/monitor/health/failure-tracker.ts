/**
 * Decides which destinations fail for this node's clients, from the number of attempts and failures
 * in each sample. It performs no I/O. A destination is reported after a few failures, and until
 * twice the pause between its last failures has passed without another one. An outage therefore ends
 * within seconds for a busy client, and does not flap for one that retries slowly.
 */
import type { NodeSummary } from '../node-summary.ts'

/** The connections to one destination since the previous sample. */
export interface Outcomes {
  readonly attempts: number
  readonly failures: number
}

interface Episode {
  readonly sinceMs: number
  lastMs: number
  holdMs: number
  total: number
  /** The number of samples with failures. */
  samples: number
  /** Attempts and failures with exponential decay. */
  attempts: number
  failures: number
  /** The share that was last reported, or undefined if the episode has not been reported. */
  percent?: number | undefined
}

/** The share of failing connections is rounded down to one of these, so that it rarely changes. */
const PERCENTS = [90, 50, 20, 5]
/** Fewer failures can happen by chance. */
const MIN_FAILURES = 3
const MIN_HOLD_MS = 3000
const MAX_HOLD_MS = 20_000
const HALF_LIFE_MS = 2000
/** At this limit, the episodes that have not been reported make room for new ones. */
const MAX_EPISODES = 10_000

/** Tracks one episode of failures per destination. */
export class FailureTracker {
  readonly #episodes = new Map<string, Episode>()
  readonly #limits: { readonly maxEpisodes: number; readonly minSamples: number }
  #lastMs = 0

  constructor({ maxEpisodes = MAX_EPISODES, minSamples = 1 } = {}) {
    this.#limits = { maxEpisodes, minSamples }
  }

  /** True if no destination has failed recently. */
  get isIdle(): boolean {
    return this.#episodes.size === 0
  }

  /** Adds a sample, keyed by service id, and returns the destinations that fail, oldest first. */
  update(sample: ReadonlyMap<string, Outcomes>, nowMs: number): NodeSummary['failing'] {
    const decay = 2 ** (-Math.max(0, nowMs - this.#lastMs) / HALF_LIFE_MS)
    const { maxEpisodes, minSamples } = this.#limits
    this.#lastMs = nowMs
    if (this.#episodes.size + sample.size > maxEpisodes) this.#dropUnreported(sample)
    for (const [id, { failures }] of sample) {
      if (failures === 0 || this.#episodes.has(id) || this.#episodes.size >= maxEpisodes) continue
      const counts = { total: 0, samples: 0, attempts: 0, failures: 0 }
      this.#episodes.set(id, { sinceMs: nowMs, lastMs: nowMs, holdMs: MIN_HOLD_MS, ...counts })
    }
    return [...this.#episodes].flatMap(([service, episode]) => {
      advance(episode, sample.get(service), decay, nowMs)
      const { sinceMs, total, lastMs, holdMs } = episode
      const percent = episode.samples < minSamples ? undefined : episode.percent
      if (nowMs - lastMs <= (percent === undefined ? MAX_HOLD_MS : holdMs))
        return percent === undefined ? [] : { service, percent, sinceMs, failures: total }
      this.#episodes.delete(service)
      return []
    })
  }

  /** A scan leaves many episodes with a single failure. Those that failed again are kept. */
  #dropUnreported(sample: ReadonlyMap<string, Outcomes>): void {
    for (const [id, { percent }] of this.#episodes)
      if (percent === undefined && !sample.has(id)) this.#episodes.delete(id)
  }
}

function advance(episode: Episode, sample: Outcomes | undefined, decay: number, nowMs: number) {
  const { attempts = 0, failures = 0 } = sample ?? {}
  episode.attempts = episode.attempts * decay + attempts
  episode.failures = episode.failures * decay + failures
  if (failures === 0) return
  episode.holdMs = Math.min(MAX_HOLD_MS, Math.max(MIN_HOLD_MS, 2 * (nowMs - episode.lastMs)))
  episode.lastMs = nowMs
  episode.total += failures
  episode.samples++
  const percent = PERCENTS.find((each) => episode.failures * 100 >= episode.attempts * each)
  episode.percent = episode.total < MIN_FAILURES ? undefined : percent
}
