/**
 * Decodes the master's event stream: the RecordIO framing, and the agent that each event affects.
 */
import { NavstarError } from '../../../base/errors.ts'
import { getStringAt, type JsonObject, requireString, toJsonObject } from '../json.ts'

/** The event types that Mesos sends. An unknown type is mapped to `other`. */
export const EVENT_KINDS = [
  'SUBSCRIBED',
  'TASK_ADDED',
  'TASK_UPDATED',
  'AGENT_ADDED',
  'AGENT_REMOVED',
  'FRAMEWORK_ADDED',
  'FRAMEWORK_UPDATED',
  'FRAMEWORK_REMOVED',
  'HEARTBEAT',
  'other',
] as const

/** The type of a master event, also used as a metric label. */
export type MasterEventKind = (typeof EVENT_KINDS)[number]

/** An event from the Mesos master which says that an agent or its tasks changed. */
export interface AgentEvent {
  /** The Mesos agent id, e.g. `0c8a…-S12`. */
  readonly agentId: string
  /**
   * True if the agent was removed permanently, and false if the agent or one of its tasks changed.
   */
  readonly isGone: boolean
}

/** A parsed event from the master's stream. */
export interface MasterEvent {
  readonly kind: MasterEventKind
  /** Absent if the event affects no agent. */
  readonly agentEvent?: AgentEvent
}

/**
 * Parses one JSON event from the Mesos master's event stream. Invalid UTF-8 is replaced with
 * U+FFFD, so that a single bad label does not cause the event to be lost.
 *
 * **Source:** Apache Mesos `include/mesos/v1/master/master.proto` (Event)
 *
 * @throws NavstarError MESOS_RESPONSE_INVALID
 */
export function parseMasterEvent(record: Buffer): MasterEvent {
  try {
    const event = toJsonObject(JSON.parse(record.toString()), 'the event')
    const kind = EVENT_KINDS.find((known) => known === event['type']) ?? 'other'
    const agentEvent = toAgentEvent(kind, event)
    return agentEvent === undefined ? { kind } : { kind, agentEvent }
  } catch (cause) {
    const attempt = `read an event of ${record.length} bytes`
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt, cause })
  }
}

function toAgentEvent(kind: MasterEventKind, event: JsonObject): AgentEvent | undefined {
  const named = (...path: readonly string[]) => requireString(event, [...path, 'value'])
  switch (kind) {
    case 'TASK_ADDED':
      // A task in TASK_STAGING has not reached its agent yet, so the event is ignored. TASK_UPDATED
      // follows when the task starts.
      if (getStringAt(event, ['task_added', 'task', 'state']) === 'TASK_STAGING') return undefined
      return { agentId: named('task_added', 'task', 'agent_id'), isGone: false }
    case 'TASK_UPDATED':
      return parseTaskUpdate(event)
    case 'AGENT_ADDED':
      return { agentId: named('agent_added', 'agent', 'agent_info', 'id'), isGone: false }
    case 'AGENT_REMOVED':
      return { agentId: named('agent_removed', 'agent_id'), isGone: true }
    default:
      return undefined
  }
}

/**
 * Parses a TASK_UPDATED event, and detects whether the task's agent was marked as gone. Mesos sends
 * no AGENT_REMOVED in that case. The update's reason is checked as well as its state, because Mesos
 * 1.9.1 and later report plain TASK_LOST to frameworks that are not PARTITION_AWARE.
 */
function parseTaskUpdate(event: JsonObject): AgentEvent | undefined {
  const agentId = getStringAt(event, ['task_updated', 'status', 'agent_id', 'value'])
  if (agentId === undefined) return undefined
  const state = getStringAt(event, ['task_updated', 'state'])
  const reason = getStringAt(event, ['task_updated', 'status', 'reason'])
  const isGone = state === 'TASK_GONE_BY_OPERATOR' || reason === 'REASON_AGENT_REMOVED_BY_OPERATOR'
  return { agentId, isGone }
}

const LF = 0x0a
const ZERO = 0x30

/**
 * The maximum number of digits in a RecordIO length prefix. Fifteen allow a thousand terabytes, and
 * a longer number might exceed JavaScript's safe integer range.
 */
const MAX_DIGITS = 15

/** A partly received RecordIO record, whose length prefix has already been parsed. */
interface Body {
  readonly sizeBytes: number
  /** The buffer for the record's payload. Undefined for an oversized record, which is discarded. */
  readonly bytes: Buffer | undefined
  takenBytes: number
}

/**
 * Splits a byte stream into RecordIO records: `record = 1*DIGIT LF OCTET{n}`, with no trailer.
 * Chunks may be split at any byte, and at most one record is buffered.
 *
 * **Source:** Apache Mesos `docs/recordio.md`, `3rdparty/stout/include/stout/recordio.hpp`
 */
export class RecordioDecoder {
  readonly #maxRecordBytes: number
  #header = ''
  #body: Body | undefined

  constructor(maxRecordBytes: number) {
    this.#maxRecordBytes = maxRecordBytes
  }

  /**
   * Returns the records that this chunk completes, with undefined in place of an oversized record.
   *
   * @throws NavstarError MESOS_RESPONSE_INVALID for an invalid length. The decoder cannot
   *   resynchronize, so the caller must close the stream.
   */
  push(chunk: Uint8Array): (Buffer | undefined)[] {
    const records: (Buffer | undefined)[] = []
    for (let at = 0; at < chunk.length; ) {
      if (this.#body === undefined) this.#readHeader(chunk[at++] ?? 0)
      else at += take(this.#body, chunk.subarray(at))
      if (this.#body?.takenBytes !== this.#body?.sizeBytes) continue
      if (this.#body !== undefined) records.push(this.#body.bytes)
      this.#body = undefined
    }
    return records
  }

  #readHeader(byte: number): void {
    if (byte === LF && this.#header !== '') {
      const sizeBytes = Number(this.#header)
      const isAllowed = sizeBytes <= this.#maxRecordBytes
      const bytes = isAllowed ? Buffer.alloc(sizeBytes) : undefined
      this.#body = { sizeBytes, bytes, takenBytes: 0 }
      this.#header = ''
      return
    }
    this.#header += String.fromCharCode(byte)
    const isDigit = byte >= ZERO && byte < ZERO + 10
    if (isDigit && this.#header.length <= MAX_DIGITS) return
    const cause = new Error(`a length begins with ${JSON.stringify(this.#header)}`)
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt: 'read a record', cause })
  }
}

/** Appends bytes to a partly received RecordIO record, and returns how many were consumed. */
function take(body: Body, rest: Uint8Array): number {
  const taken = rest.subarray(0, body.sizeBytes - body.takenBytes)
  body.bytes?.set(taken, body.takenBytes)
  body.takenBytes += taken.length
  return taken.length
}
