/** Describes the parts of the agent's state that cannot be used, for the log and `navstar tasks show`. */

/**
 * The reason why part of the Mesos agent's state was skipped as invalid. It is a metric label, so
 * the set must stay small.
 */
type SkipReason =
  | 'task_malformed'
  | 'framework_malformed'
  | 'network_scope'
  | 'ports_malformed'
  | 'port_malformed'
  | 'port_number'
  | 'protocol'
  | 'label_value'
  | 'label_index'
  | 'address'

/** An invalid task, framework, port or label that was skipped while parsing the agent's state. */
export interface SkippedObject {
  readonly reason: SkipReason
  /** The task or framework that contains the invalid data, e.g. `<framework id>/<task id>`. */
  readonly owner: string
  /** A description of the problem, e.g. `discovery port http: protocol "client"`. */
  readonly detail: string
  /** A TASK_INVALID error, if a whole task was skipped. */
  readonly error?: Error
}

/** Called for each invalid port, label or address that is skipped within one task. */
export type OnInvalidField = (reason: SkipReason, detail: string) => void

/**
 * Returns a key that identifies an invalid task, port or label across polls, so that it is logged
 * only once.
 */
export function toLogKey(skipped: SkippedObject): string {
  return `${skipped.reason} ${skipped.owner} ${skipped.detail}`
}

/** Formats an untrusted value for a log message: quoted, and truncated to 80 characters. */
export function quoteForLog(value: unknown): string {
  if (typeof value === 'object' && value !== null) return Array.isArray(value) ? '[…]' : '{…}'
  const text = JSON.stringify(value) ?? 'undefined'
  return text.length > 80 ? `${text.slice(0, 80)}…` : text
}
