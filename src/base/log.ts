/** Structured logging: a small interface over pino that writes one line per message, as JSON or as text. */

import { fstatSync } from 'node:fs'
import { isatty } from 'node:tty'
import { type DestinationStream, pino } from 'pino'
import { NavstarError } from './errors.ts'
import { escapeControls, toSingleLine } from './text.ts'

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
  const escaped = escapeControls(line)
  if (escaped.length <= MAX_LINE_LENGTH) return escaped
  const entry = JSON.parse(line, (_, value) =>
    typeof value === 'string' && value.length > MAX_FIELD_LENGTH
      ? `${value.slice(0, MAX_FIELD_LENGTH)}…`
      : value,
  )
  const shortened = escapeControls(JSON.stringify(entry))
  if (shortened.length <= MAX_LINE_LENGTH) return `${shortened}\n`
  const { level, time, component, msg } = entry
  return `${escapeControls(JSON.stringify({ level, time, component, isTruncated: true, msg }))}\n`
}

/** `auto` is text in a terminal and in the journal, and JSON in a file or a pipe. */
export const LOG_FORMATS = ['auto', 'text', 'json'] as const

export type LogFormat = (typeof LOG_FORMATS)[number]

/** Maps pino's levels to their names and syslog priorities. **Source:** sd-daemon(3) */
const LEVELS: Readonly<Record<string, readonly [string, number]>> = {
  20: ['DEBUG', 7],
  30: ['INFO', 6],
  40: ['WARN', 4],
  50: ['ERROR', 3],
}

/**
 * Returns a stream to standard error in the given format. In the systemd journal, each line starts
 * with its syslog priority, so that `journalctl -p` can filter by log level.
 *
 * @param journalStream the variable `JOURNAL_STREAM` of systemd.exec(5)
 */
export function openStderr(
  format: LogFormat,
  journalStream: string | undefined,
): DestinationStream {
  const stream = pino.destination({ fd: 2, sync: true })
  const { dev, ino } = fstatSync(2)
  const isJournal = journalStream === `${dev}:${ino}`
  const isText = format === 'auto' ? isJournal || isatty(2) : format === 'text'
  return {
    write: (line) => {
      const prefix = isJournal ? `<${LEVELS[/"level":(\d+)/.exec(line)?.[1] ?? 30]?.[1]}>` : ''
      stream.write(prefix + (isText ? formatLogLine(line, { hasTime: !isJournal }) : line))
    },
  }
}

/**
 * Converts a line of JSON to one line of text, such as `WARN  dns: upstream failed server=10.0.0.2`.
 * The stack of an error is kept only if the error is a bug.
 */
export function formatLogLine(line: string, { hasTime }: { readonly hasTime: boolean }): string {
  const { level, time, component, msg, error, ...fields } = JSON.parse(line)
  const { message = error, code, hint, stack } = error ?? {}
  const isBug = code === 'UNEXPECTED' || /^(Type|Range|Reference)Error/.test(stack)
  const all = { ...fields, error: message, ...(code && { code, hint }), ...(isBug && { stack }) }
  const pairs = Object.entries(all).flatMap(([name, value]) => {
    const isPlain = typeof value === 'string' && /^[^\s"=]+$/.test(value)
    return value === undefined ? [] : `${name}=${isPlain ? value : JSON.stringify(value)}`
  })
  const head = [hasTime && time, LEVELS[level]?.[0].padEnd(5), component && `${component}:`, msg]
  return `${escapeControls(toSingleLine([...head.filter(Boolean), ...pairs].join(' ')))}\n`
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
