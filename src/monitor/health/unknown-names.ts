/**
 * Decides which lookups of nonexistent VIP names are reported as failing clients. It performs no I/O.
 * Tenants choose these names, so they have their own small quota, in which older reports come first.
 */
import type { NodeSummary } from '../node-summary.ts'
import { FailureTracker, type Outcomes } from './failure-tracker.ts'

const MAX_REPORTS = 3
/** A name must fail in this many samples, so that a single burst of lookups is not reported. */
const MIN_SAMPLES = 2
const MAX_NAMES = 500

/** Tracks the names that this node's clients keep looking up in vain. */
export class UnknownNames {
  readonly #tracker = new FailureTracker({ maxEpisodes: MAX_NAMES, minSamples: MIN_SAMPLES })
  #sample = new Map<string, Outcomes>()

  get isIdle(): boolean {
    return this.#tracker.isIdle
  }

  /** Adds failed lookups to the current sample. */
  add(name: string, count: number): void {
    const failures = count + (this.#sample.get(name)?.failures ?? 0)
    this.#sample.set(name, { attempts: failures, failures })
  }

  /** Ends the current sample, and returns the names to report. */
  update(nowMs: number): NodeSummary['failing'] {
    const failing = this.#tracker.update(this.#sample, nowMs)
    this.#sample = new Map()
    return failing.slice(0, MAX_REPORTS)
  }
}
