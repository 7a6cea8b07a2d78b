/** Structured logging: a small interface over pino that writes one line of JSON per message. */

import { type DestinationStream, pino } from 'pino'
import { NavstarError } from './errors.ts'
import { escapeControlChars } from './text.ts'

/**
 * The fields of a log line. Put an error under the key `error` to have its code and hint logged.
 */
export type LogFields = Readonly<Record<string, unknown>>

/**
 * A structured logger. Keep the message constant and put variable data into fields. Use `error`
 * when an operator must act, `warn` when degraded and retrying, `info` for state changes, and
 * `debug` for single operations.
 */
export interface Log {
  debug(message: string, fields?: LogFields): void
  info(message: string, fields?: LogFields): void
  warn(message: string, fields?: LogFields): void
  error(message: string, fields?: LogFields): void
  /** Returns a logger that adds the component's name to each line. */
  child(component: string): Log
}

export const LOG_LEVELS = ['debug', 'info', 'warn', 'error'] as const

/** The lowest severity that is logged. */
export type LogLevel = (typeof LOG_LEVELS)[number]

/** Creates a logger that writes to `destination`, or synchronously to standard error by default. */
export function createLog(level: LogLevel, destination?: DestinationStream): Log {
  const stream = destination ?? pino.destination({ fd: 2, sync: true })
  const serializers = { error: errorFields }
  const timestamp = pino.stdTimeFunctions.isoTime
  const safeStream = { write: (line: string) => stream.write(toSafeLine(line)) }
  return wrap(pino({ level, base: null, timestamp, serializers }, safeStream))
}

/**
 * journald splits a line at 48 KiB, and treats the rest as a new message with its own priority. Even
 * at three bytes per character, a line of this length stays below that.
 */
const MAX_LINE_LENGTH = 12_000
const MAX_FIELD_LENGTH = 1000

/**
 * Prevents text from tasks and peers from forging log output. JSON escapes line breaks and ESC, but
 * not the 8-bit control characters. An overlong line has its strings cut, or else loses its fields.
 */
function toSafeLine(line: string): string {
  const escaped = escapeControlChars(line)
  if (escaped.length <= MAX_LINE_LENGTH) return escaped
  const entry = JSON.parse(line, (_, value) =>
    typeof value === 'string' && value.length > MAX_FIELD_LENGTH
      ? `${value.slice(0, MAX_FIELD_LENGTH)}…`
      : value,
  )
  const shortened = escapeControlChars(JSON.stringify(entry))
  if (shortened.length <= MAX_LINE_LENGTH) return `${shortened}\n`
  const { level, time, component, msg } = entry
  return `${escapeControlChars(JSON.stringify({ level, time, component, isTruncated: true, msg }))}\n`
}

/** Maps pino's levels to syslog priorities. **Source:** sd-daemon(3) */
const PRIORITIES: Readonly<Record<string, number>> = { 20: 7, 30: 6, 40: 4, 50: 3 }

/**
 * Returns a stream to standard error that prefixes each line with its syslog priority, so that
 * `journalctl -p` can filter by log level.
 */
export function createJournalStream(): DestinationStream {
  const stream = pino.destination({ fd: 2, sync: true })
  const priorityOf = (line: string) => PRIORITIES[/"level":(\d+)/.exec(line)?.[1] ?? 30]
  return { write: (line) => stream.write(`<${priorityOf(line)}>${line}`) }
}

/** A logger that discards all messages. */
export const silentLog: Log = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
  child: () => silentLog,
}

function wrap(logger: ReturnType<typeof pino>): Log {
  return {
    debug: (message, fields) => logger.debug(fields, message),
    info: (message, fields) => logger.info(fields, message),
    warn: (message, fields) => logger.warn(fields, message),
    error: (message, fields) => logger.error(fields, message),
    child: (component) => wrap(logger.child({ component })),
  }
}

function errorFields(thrown: unknown): unknown {
  if (!(thrown instanceof Error)) return thrown
  const { message, stack } = thrown
  const { code, hint, effect } = thrown instanceof NavstarError ? thrown : {}
  return { message, code, hint, effect, stack }
}
