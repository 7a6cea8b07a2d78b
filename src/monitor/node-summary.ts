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
import {
  GOSSIP_RECORD_KINDS,
  type LocalGossipRecord,
  type LocalGossipRecordId,
  localGossipRecordIdOf,
} from '../model/record.ts'
import {
  buildLenientArraySchema,
  buildLenientObjectSchema,
  lenientNumberSchema,
  lenientTextSchema,
} from './json.ts'
import { isNameReport } from './service-id.ts'

/**
 * An operator can drain one backend, identified by its `address:port`, or a whole node, identified
 * by this value. It is sent to peers and saved to disk, so it must not change.
 */
export const WHOLE_HOST_DRAIN_TARGET = 'host'

/** The status that a node gossips about itself, as JSON. The keys are part of the wire format. */
export interface GossipedNodeStatus {
  readonly hostname?: string | undefined
  readonly zone?: string | undefined
  readonly version?: string | undefined
  /** The dataplane that the node uses: `ebpf`, `nftables` or `ipvs`. */
  readonly dataplane?: string | undefined
  readonly problems: readonly NodeProblem[]
  readonly repair?: Repair | undefined
  /**
   * The services that this node has trouble reaching. `percent` is a lower bound on the share of
   * its connections to the service that fail. A `service` without a port is a nonexistent VIP name.
   */
  readonly failing: readonly {
    readonly service: string
    readonly percent: number
    /** The number of failures so far. It is republished only when it has doubled. */
    readonly failures?: number | undefined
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

const summarySchema = buildLenientObjectSchema({
  hostname: lenientTextSchema,
  zone: lenientTextSchema,
  version: lenientTextSchema,
  dataplane: lenientTextSchema,
  problems: buildLenientArraySchema(
    buildLenientObjectSchema({
      code: lenientTextSchema,
      part: lenientTextSchema,
      message: lenientTextSchema,
      sinceMs: lenientNumberSchema,
    }),
    MAX_ENTRIES,
  ),
  repair: v.optional(
    buildLenientObjectSchema({ message: lenientTextSchema, atMs: lenientNumberSchema }),
  ),
  failing: buildLenientArraySchema(
    buildLenientObjectSchema({
      service: lenientTextSchema,
      percent: lenientNumberSchema,
      failures: lenientNumberSchema,
      sinceMs: lenientNumberSchema,
    }),
    MAX_ENTRIES,
  ),
  drains: buildLenientArraySchema(
    buildLenientObjectSchema({
      target: lenientTextSchema,
      sinceMs: lenientNumberSchema,
      origin: lenientTextSchema,
    }),
    MAX_DRAINS,
  ),
})

export function encodeGossipedNodeStatus(summary: GossipedNodeStatus): LocalGossipRecord {
  const value = new TextEncoder().encode(JSON.stringify(summary))
  return { kind: GOSSIP_RECORD_KINDS.summary, schema: 1, key: '', value }
}

/**
 * Decodes a peer's status summary and never throws. Invalid JSON is reported as a problem in the
 * result. Timestamps that are missing or in the future are replaced with `nowMs`.
 */
export function decodeGossipedNodeStatus(
  { value }: LocalGossipRecord,
  nowMs: number,
): GossipedNodeStatus {
  let json: unknown
  try {
    json = JSON.parse(new TextDecoder().decode(value))
  } catch {
    json = { problems: [{ part: 'summary', message: 'its summary cannot be read' }] }
  }
  const { hostname, zone, version, dataplane, problems, repair, failing, drains } = v.parse(
    summarySchema,
    json,
  )
  const clamp = (sinceMs = nowMs) => Math.min(sinceMs, nowMs)
  return {
    hostname,
    zone,
    version,
    dataplane,
    problems: problems.map(({ code = '', part = '', message = '', sinceMs }) => {
      return { code, part, message, sinceMs: clamp(sinceMs) }
    }),
    repair: repair && { message: repair.message ?? '', atMs: repair.atMs ?? 0 },
    failing: failing.map(({ service = '', percent = 0, sinceMs, failures }) => {
      return { service, percent, sinceMs: clamp(sinceMs), failures }
    }),
    drains: drains.map(({ target = '', sinceMs, origin }) => ({
      target,
      sinceMs: clamp(sinceMs),
      origin,
    })),
  }
}

/** The facts about this node in its gossiped status summary. */
export type LocalNodeStatus = Omit<GossipedNodeStatus, 'problems' | 'failing' | 'drains'>

/** Publishes this node's status summary by gossip, and republishes it only when it changes. */
export class NodeStatusPublisher {
  /** Holds this node's encoded status as its only row. Gossip replicates that row to all peers. */
  readonly records: Table<LocalGossipRecordId, LocalGossipRecord> = new Table()
  #summary: GossipedNodeStatus = { problems: [], failing: [], drains: [] }

  /** A problem keeps the time with which it was first published, so that the record changes rarely. */
  update({ problems, failing, ...facts }: Omit<GossipedNodeStatus, 'drains'>): void {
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

  get published(): GossipedNodeStatus {
    return this.#summary
  }

  setDrains(drains: GossipedNodeStatus['drains']): void {
    this.#change({ drains })
  }

  #change(change: Partial<GossipedNodeStatus>): void {
    const summary = { ...this.#summary, ...change }
    if (isDeepStrictEqual(summary, this.#summary)) return
    this.#summary = summary
    const record = encodeGossipedNodeStatus(summary)
    this.records.update([[localGossipRecordIdOf(record), record]], true)
  }
}

/** True if both are the same problem of a node, though perhaps with different causes. */
export function isSameProblem(one: NodeProblem, other: NodeProblem): boolean {
  return one.code === other.code && one.part === other.part
}

/** Selects the worst reports. A published report stays until its share changes or its count doubles. */
function selectReports(
  current: GossipedNodeStatus['failing'],
  before: GossipedNodeStatus['failing'],
): GossipedNodeStatus['failing'] {
  const failing = current.map((report) => {
    const old = before.find(({ service }) => service === report.service)
    const hasDoubled = (report.failures ?? 0) >= 2 * (old?.failures ?? 1)
    return old?.percent === report.percent && !hasDoubled ? old : report
  })
  failing.sort(
    (left, right) =>
      Number(isNameReport(left.service)) - Number(isNameReport(right.service)) ||
      right.percent - left.percent ||
      (left.service < right.service ? -1 : 1),
  )
  return failing.slice(0, MAX_ENTRIES)
}
