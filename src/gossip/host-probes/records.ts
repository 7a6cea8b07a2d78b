/**
 * The gossip records with which nodes share the results of host probes (record kind `hostProbe`).
 * Their values are JSON. The record with the empty key describes the publishing node itself. Any
 * other key is the id of a probed node, and the value is a {@link ProbeReport}.
 */
import * as v from 'valibot'
import { countSchema, parseJson } from '../../base/schema.ts'
import { type LocalRecord, RECORD_KINDS } from '../../model/record.ts'

/**
 * The key of the gossip record in which a node announces that it takes part in probing other hosts.
 */
export const PROBER_KEY = ''

/** The maximum number of backends that are probed on one host, which limits a report's size. */
export const MAX_PROBED_BACKENDS = 4096

const proberSchema = v.object({
  /**
   * Announces that the daemon is shutting down while its host keeps running. The value is the
   * daemon's SWIM incarnation number, so the announcement stops applying after a restart.
   */
  stoppedIncarnation: v.optional(countSchema),
})

/**
 * A gossip record with which a node announces that it can probe other hosts for reachability. A
 * node is assigned no host until this record has arrived.
 */
export type ProberAnnouncement = v.InferOutput<typeof proberSchema>

const endpointSchema = v.pipe(v.string(), v.maxLength(64))
const endpointsSchema = v.pipe(v.array(endpointSchema), v.maxLength(MAX_PROBED_BACKENDS))

const reportSchema = v.object({
  /**
   * The probed node's SWIM incarnation number. A node increases it when its daemon restarts or
   * refutes a suspicion.
   */
  incarnation: countSchema,
  /** The latest version of the probed node's gossip records that the reporting node has seen. */
  version: countSchema,
  /** True if the probed host or one of its backends answered a TCP SYN, even with a reset. */
  isReachable: v.boolean(),
  /**
   * Two nodes are assigned to probe a host's backends regularly. True if this report comes from one
   * of them.
   */
  isAssigned: v.boolean(),
  /** True if the host has been unreachable for long enough to have lost its tasks. */
  mayHaveRebooted: v.optional(v.literal(true)),
  /** The backends that did not accept the latest probe, as in `tcp/10.0.0.1:8080`. */
  failing: endpointsSchema,
  /**
   * The backends that are gone: `closed` if the port refused connections, and `dead` if the
   * container stopped answering. They stay listed even if they answer again, because a different
   * task may then be using the port or the address.
   */
  gone: v.pipe(
    v.array(v.tuple([endpointSchema, v.picklist(['closed', 'dead'])])),
    v.maxLength(MAX_PROBED_BACKENDS),
  ),
  /** If the host is unreachable: its backends on other machines that accepted the latest probe. */
  answering: endpointsSchema,
})

/**
 * The results of one node's probes of another host and its backends. A host is probed when its
 * navstar daemon stops responding.
 */
export type ProbeReport = v.InferOutput<typeof reportSchema>

export function encodeHostProbeRecord(
  key: string,
  content: ProberAnnouncement | ProbeReport,
): LocalRecord {
  const value = Buffer.from(JSON.stringify(content))
  return { kind: RECORD_KINDS.hostProbe, schema: 1, key, value }
}

/** Returns undefined if the record is malformed. */
export function decodeProberAnnouncement(record: LocalRecord): ProberAnnouncement | undefined {
  return parseJson(proberSchema, record.value)
}

/** Returns undefined if the record is malformed. */
export function decodeHostProbeReport(record: LocalRecord): ProbeReport | undefined {
  return parseJson(reportSchema, record.value)
}
