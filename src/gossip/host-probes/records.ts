/**
 * The gossip records with which nodes share the results of host probes (record kind `hostProbe`).
 * Their values are JSON. The record with the empty key describes the publishing node itself. Any
 * other key is the id of a probed node, and the value is a {@link HostProbeReport}.
 */
import * as v from 'valibot'
import { nonNegativeIntegerSchema, parseJson } from '../../base/schema.ts'
import { type LocalGossipRecord, RECORD_KINDS } from '../../model/record.ts'

/** The key of the record in which a node describes itself. */
export const PROBER_RECORD_KEY = ''

/** The maximum number of backends that are probed on one host, which limits a report's size. */
export const MAX_PROBED_BACKENDS = 4096

const proberSchema = v.object({
  /** Set by a daemon that is shutting down, to its current SWIM incarnation. */
  stoppedIncarnation: v.optional(nonNegativeIntegerSchema),
})

/**
 * The record with which a node announces that it takes part in probing hosts. Versions of navstar
 * that do not publish it are never assigned a host to probe.
 */
export type ProberAnnouncement = v.InferOutput<typeof proberSchema>

const endpointsSchema = v.pipe(
  v.array(v.pipe(v.string(), v.maxLength(64))),
  v.maxLength(MAX_PROBED_BACKENDS),
)

const reportSchema = v.object({
  /** The probed node's SWIM incarnation. Its daemon raises that number when it returns. */
  incarnation: nonNegativeIntegerSchema,
  /** The latest version of the probed node's gossip records that the reporting node has seen. */
  version: nonNegativeIntegerSchema,
  /** True if the probed host or one of its backends answered a TCP SYN, even with a reset. */
  isReachable: v.boolean(),
  /** True if the reporting node is one of the two nodes that regularly probe the backends. */
  isAssigned: v.boolean(),
  /** The backends that did not accept the latest probe, as in `tcp/10.0.0.1:8080`. */
  failing: endpointsSchema,
  /** The backends whose port was found closed. Another task may have taken the port since. */
  closed: endpointsSchema,
})

/** One node's findings about a host whose daemon does not respond. */
export type HostProbeReport = v.InferOutput<typeof reportSchema>

export function encodeHostProbeRecord(
  key: string,
  content: ProberAnnouncement | HostProbeReport,
): LocalGossipRecord {
  const value = Buffer.from(JSON.stringify(content))
  return { kind: RECORD_KINDS.hostProbe, schema: 1, key, value }
}

/** Returns undefined if the record is malformed. */
export function decodeProberAnnouncement(
  record: LocalGossipRecord,
): ProberAnnouncement | undefined {
  return parseJson(proberSchema, record.value)
}

/** Returns undefined if the record is malformed. */
export function decodeHostProbeReport(record: LocalGossipRecord): HostProbeReport | undefined {
  return parseJson(reportSchema, record.value)
}
