/** Events of a master's stream, as far as they name an agent. */
import { NavstarError } from '../../base/error.ts'
import { type JsonObject, requiredTextAt, textAt, toObject } from '../state/json-fields.ts'

/** The types that Mesos sends; all others are `other`. */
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

/** The type of an event. */
export type EventKind = (typeof EVENT_KINDS)[number]

/** What a master says of an agent. */
export interface AgentNews {
  /** Mesos' id of it, e.g. `0c8a…-S12`. */
  readonly agentId: string
  /** It never comes back under this id; else: something changed there. */
  readonly isGone: boolean
}

/** An event, as far as we read it. */
export interface MasterEvent {
  readonly kind: EventKind
  /** Undefined: it names no agent. */
  readonly news?: AgentNews
}

/**
 * Reads a record. Text that is no UTF-8 is read with U+FFFD in its place: one odd label is no reason
 * to miss an event.
 *
 * **Source:** Apache Mesos `include/mesos/v1/master/master.proto` (Event)
 *
 * @throws NavstarError MESOS_RESPONSE_INVALID
 */
export function readMasterEvent(record: Buffer): MasterEvent {
  try {
    const event = toObject(JSON.parse(record.toString()), 'the event')
    const kind = EVENT_KINDS.find((known) => known === event['type']) ?? 'other'
    const news = newsOf(kind, event)
    return news === undefined ? { kind } : { kind, news }
  } catch (cause) {
    const attempt = `read an event of ${record.length} bytes`
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt, cause })
  }
}

function newsOf(kind: EventKind, event: JsonObject): AgentNews | undefined {
  const named = (...path: readonly string[]) => requiredTextAt(event, [...path, 'value'])
  switch (kind) {
    case 'TASK_ADDED':
      // The agent does not have it yet; an update follows when it starts.
      if (textAt(event, ['task_added', 'task', 'state']) === 'TASK_STAGING') return undefined
      return { agentId: named('task_added', 'task', 'agent_id'), isGone: false }
    case 'TASK_UPDATED':
      return taskNews(event)
    case 'AGENT_ADDED':
      return { agentId: named('agent_added', 'agent', 'agent_info', 'id'), isGone: false }
    case 'AGENT_REMOVED':
      return { agentId: named('agent_removed', 'agent_id'), isGone: true }
    default:
      return undefined
  }
}

/**
 * Of an agent that the operator marks gone there is no AGENT_REMOVED, only its tasks tell. Since Mesos
 * 1.9.1 a framework that is not PARTITION_AWARE is told TASK_LOST: then the reason says it.
 */
function taskNews(event: JsonObject): AgentNews | undefined {
  const agentId = textAt(event, ['task_updated', 'status', 'agent_id', 'value'])
  if (agentId === undefined) return undefined
  const state = textAt(event, ['task_updated', 'state'])
  const reason = textAt(event, ['task_updated', 'status', 'reason'])
  const isGone = state === 'TASK_GONE_BY_OPERATOR' || reason === 'REASON_AGENT_REMOVED_BY_OPERATOR'
  return { agentId, isGone }
}
