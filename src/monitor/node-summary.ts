/**
 * Each node gossips a short summary of its own status: its version, its problems, the services that
 * it cannot reach, and its drained backends. Every change is sent to all nodes, so the summary is
 * designed to change rarely. It contains no traffic figures, and failure rates are rounded down to
 * a few thresholds.
 */

import { isDeepStrictEqual } from 'node:util'
import * as v from 'valibot'
import type { Repair } from '../base/health.ts'
import { Table } from '../base/table.ts'
import type { NodeProblem } from '../model/cluster-view.ts'
import { type LocalRecord, type LocalRecordId, localIdOf, RECORD_KINDS } from '../model/record.ts'
import type { TaskExit } from '../model/task.ts'
import { lenientArray, lenientNumber, lenientObject, lenientText } from './json.ts'
import { isNameReport } from './service-id.ts'

/**
 * An operator can drain one backend, identified by its `address:port`, or a whole node, identified
 * by this value. It is sent to peers and saved to disk, so it must not change.
 */
export const WHOLE_HOST = 'host'

/** The status that a node gossips about itself, as JSON. The keys are part of the wire format. */
export interface NodeSummary {
  readonly hostname?: string | undefined
  readonly zone?: string | undefined
  readonly version?: string | undefined
  /** The dataplane that the node uses: `ebpf`, `nftables` or `ipvs`. */
  readonly dataplane?: string | undefined
  /** The options that must be equal on all nodes, as in `dns-domain=DIGEST vip-range=DIGEST`. */
  readonly options?: string | undefined
  readonly problems: readonly NodeProblem[]
  readonly repair?: Repair | undefined
  readonly exits?: readonly TaskExit[]
  /** The VIPs whose short names Docker answers itself on the node, e.g. `web.blog`. */
  readonly shadowedVips?: readonly string[]
  /**
   * The services that this node has trouble reaching. `percent` is a lower bound on the share of
   * its connections to the service that fail. A `service` without a port is a nonexistent VIP name.
   */
  readonly failing: readonly {
    readonly service: string
    readonly percent: number
    /** The number of failures so far. It is republished only when it has doubled. */
    readonly failures?: number | undefined
    /** Set if the connections do not fail, but are delayed by retries. */
    readonly isWaiting?: true
    readonly sinceMs: number
  }[]
  /**
   * The backends that an operator has drained on this node. `target` is a backend's `address:port`,
   * or the word `host` if the whole node is drained. `origin` names the node that ordered it.
   */
  readonly drains: readonly {
    readonly target: string
    readonly sinceMs: number
    readonly origin?: string | undefined
  }[]
}

/** A node's status summary lists at most this many problems, and this many failing services. */
const MAX_ENTRIES = 12
const MAX_DRAINS = 10_000

const summarySchema = lenientObject({
  hostname: lenientText,
  zone: lenientText,
  version: lenientText,
  dataplane: lenientText,
  options: lenientText,
  problems: lenientArray(
    lenientObject({
      code: lenientText,
      part: lenientText,
      message: lenientText,
      sinceMs: lenientNumber,
    }),
    MAX_ENTRIES,
  ),
  repair: v.optional(lenientObject({ message: lenientText, atMs: lenientNumber })),
  exits: lenientArray(
    lenientObject({ key: lenientText, code: lenientNumber, atMs: lenientNumber }),
    MAX_ENTRIES,
  ),
  shadowedVips: lenientArray(lenientText),
  failing: lenientArray(
    lenientObject({
      service: lenientText,
      percent: lenientNumber,
      failures: lenientNumber,
      isWaiting: v.optional(v.unknown()),
      sinceMs: lenientNumber,
    }),
    MAX_ENTRIES,
  ),
  drains: lenientArray(
    lenientObject({
      target: lenientText,
      sinceMs: lenientNumber,
      origin: lenientText,
    }),
    MAX_DRAINS,
  ),
})

export function encodeSummary(summary: NodeSummary): LocalRecord {
  const value = new TextEncoder().encode(JSON.stringify(summary))
  return { kind: RECORD_KINDS.summary, schema: 1, key: '', value }
}

/**
 * Decodes a peer's status summary and never throws. Invalid JSON is reported as a problem in the
 * result. Timestamps that are missing or in the future are replaced with `nowMs`.
 */
export function decodeSummary({ value }: LocalRecord, nowMs: number): NodeSummary {
  let json: unknown
  try {
    json = JSON.parse(new TextDecoder().decode(value))
  } catch {
    json = { problems: [{ part: 'summary', message: 'its summary cannot be read' }] }
  }
  const { problems, repair, exits, shadowedVips, failing, drains, ...facts } = v.parse(
    summarySchema,
    json,
  )
  const clamp = (sinceMs = nowMs) => Math.min(sinceMs, nowMs)
  return {
    ...facts,
    exits: exits.map(({ key = '', code = 0, atMs = 0 }) => ({ key, code, atMs })),
    shadowedVips: shadowedVips.flatMap((name) => name ?? []),
    problems: problems.map(({ code = '', part = '', message = '', sinceMs }) => {
      return { code, part, message, sinceMs: clamp(sinceMs) }
    }),
    repair: repair && { message: repair.message ?? '', atMs: repair.atMs ?? 0 },
    failing: failing.map(({ service = '', percent = 0, sinceMs, failures, isWaiting }) => {
      const report = { service, percent, sinceMs: clamp(sinceMs), failures }
      return isWaiting === true ? { ...report, isWaiting } : report
    }),
    drains: drains.map(({ target = '', sinceMs, origin }) => ({
      target,
      sinceMs: clamp(sinceMs),
      origin,
    })),
  }
}

/** The facts about this node in its gossiped status summary. */
export type LocalStatus = Omit<NodeSummary, 'problems' | 'failing' | 'drains'>

/** Publishes this node's status summary by gossip, and republishes it only when it changes. */
export class StatusPublisher {
  /** Holds this node's encoded status as its only row. Gossip replicates that row to all peers. */
  readonly records: Table<LocalRecordId, LocalRecord> = new Table()
  #summary: NodeSummary = { problems: [], failing: [], drains: [] }

  /** A problem keeps the time with which it was first published, so that the record changes rarely. */
  update({ problems, failing, ...facts }: Omit<NodeSummary, 'drains'>): void {
    const before = this.#summary
    this.#change({
      ...facts,
      problems: problems.slice(0, MAX_ENTRIES).map((problem) => {
        const { sinceMs } = before.problems.find((each) => isSameProblem(each, problem)) ?? problem
        return { ...problem, sinceMs }
      }),
      failing: selectReports(failing, before.failing),
    })
  }

  get published(): NodeSummary {
    return this.#summary
  }

  setDrains(drains: NodeSummary['drains']): void {
    this.#change({ drains })
  }

  #change(change: Partial<NodeSummary>): void {
    const summary = { ...this.#summary, ...change }
    if (isDeepStrictEqual(summary, this.#summary)) return
    this.#summary = summary
    const record = encodeSummary(summary)
    this.records.update([[localIdOf(record), record]], true)
  }
}

/** Returns the verb for the connections of a report. */
export function describeFailing(isWaiting: boolean | undefined): string {
  return isWaiting ? 'wait for a backend' : 'fail'
}

/** True if both are the same problem of a node, though perhaps with different causes. */
export function isSameProblem(one: NodeProblem, other: NodeProblem): boolean {
  return one.code === other.code && one.part === other.part
}

/** Selects the worst reports. A published report stays until its share changes or its count doubles. */
function selectReports(
  current: NodeSummary['failing'],
  before: NodeSummary['failing'],
): NodeSummary['failing'] {
  const failing = current.map((report) => {
    const old = before.find(({ service }) => service === report.service)
    const hasDoubled = (report.failures ?? 0) >= 2 * (old?.failures ?? 1)
    return old?.percent === report.percent && old.isWaiting === report.isWaiting && !hasDoubled
      ? old
      : report
  })
  failing.sort(
    (left, right) =>
      Number(isNameReport(left.service)) - Number(isNameReport(right.service)) ||
      right.percent - left.percent ||
      (left.service < right.service ? -1 : 1),
  )
  return failing.slice(0, MAX_ENTRIES)
}
