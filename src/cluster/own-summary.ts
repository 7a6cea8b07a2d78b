/** Keeps this node's summary. Each change of it reaches every node, so it is coarse. */
import { isDeepStrictEqual } from 'node:util'
import { Table } from '../base/table.ts'
import { type OwnRecord, type OwnRecordId, ownRecordIdOf } from '../model/record.ts'
import { textIn } from './json.ts'
import { ALL } from './service-id.ts'
import { encodeSummary, MAX_TOLD, type Summary } from './summary.ts'
import type { Tally } from './traffic/tally.ts'

/** What the daemon knows of its node. */
export interface NodeFacts extends Pick<Summary, 'hostname' | 'zone' | 'version' | 'plane'> {
  /** What is wrong, by part; undefined: nothing. */
  readonly problems: Readonly<Record<string, string | undefined>>
}

const PERCENTS = [90, 50, 20, 5]
/** Three in a step; fewer are chance. */
const MIN_FAILURES_PER_SECOND = 0.25

/** The one writer of the summary. */
export class OwnSummary {
  /** For gossip to follow. */
  readonly records: Table<OwnRecordId, OwnRecord> = new Table()
  #summary: Summary = { problems: [], failing: [], drains: [] }

  /** States what was found. @param traffic of the last step, by service */
  state({ problems, ...facts }: NodeFacts, traffic: Tally, nowMs: number): void {
    const before = this.#summary
    const found = Object.entries(problems).flatMap(([part, text]) => {
      const message = textIn(text)
      const sinceMs = before.problems.find((each) => each.part === part)?.sinceMs ?? nowMs
      return message === undefined ? [] : [{ part, message, sinceMs }]
    })
    const failing = failingIn(traffic, before.failing, nowMs)
    // Where a single service has most of this node's backends, their failure is not this node's.
    const own = found.filter(({ part }) => part !== 'backends' || failing.length !== 1)
    this.#change({ ...facts, problems: own, failing })
  }

  /** States what is drained here. */
  stateDrains(drains: Summary['drains']): void {
    this.#change({ drains })
  }

  #change(change: Partial<Summary>): void {
    const summary = { ...this.#summary, ...change }
    if (isDeepStrictEqual(summary, this.#summary)) return
    this.#summary = summary
    const record = encodeSummary(summary)
    this.records.update([[ownRecordIdOf(record), record]], true)
  }
}

function failingIn(traffic: Tally, before: Summary['failing'], nowMs: number): Summary['failing'] {
  const failing = [...traffic].flatMap(([service, { requests = 0, failures = 0 }]) => {
    if (service === ALL || failures < MIN_FAILURES_PER_SECOND) return []
    const percent = PERCENTS.find((each) => failures * 100 >= requests * each)
    const sinceMs = before.find((each) => each.service === service)?.sinceMs ?? nowMs
    return percent === undefined ? [] : [{ service, percent, sinceMs }]
  })
  failing.sort(
    (left, right) => right.percent - left.percent || (left.service < right.service ? -1 : 1),
  )
  return failing.slice(0, MAX_TOLD)
}
