/**
 * The error type that components throw. Its code selects a summary and a hint from
 * `error-codes.ts`, and its message has the form `<summary> (<attempt>): <cause>`.
 */
import { ERROR_CODES, type ErrorCode } from './error-codes.ts'

/** The details of one occurrence of an error. */
export interface ErrorDetails {
  /** The operation that failed, e.g. `read state of agent http://127.0.0.1:5051`. */
  readonly attempt: string
  readonly cause?: unknown
  /** Advice for the operator that replaces the error code's default hint. */
  readonly hint?: string
  /**
   * A complete error message to use instead of the generated one. It serves to relay an error from
   * another process verbatim.
   */
  readonly message?: string
}

/** An error in the form that the API returns and the CLI prints. */
export interface UserFacingError {
  readonly code: string
  readonly message: string
  readonly hint: string
}

/**
 * The error type that all components throw. It carries a stable error code, the failed operation,
 * its cause and a hint for the operator. Branch on `code`, never on the message.
 */
export class NavstarError extends Error {
  override readonly name = 'NavstarError'
  readonly code: ErrorCode
  readonly hint: string
  readonly effect: 'none' | 'partial' | 'unknown'

  constructor(code: ErrorCode, { attempt, cause, hint, message }: ErrorDetails) {
    const meaning = ERROR_CODES[code]
    const reason = cause === undefined ? '' : `: ${errorMessageOf(cause)}`
    super(message ?? `${meaning.summary} (${attempt})${reason}`, { cause })
    this.code = code
    this.hint = hint ?? meaning.hint
    this.effect = meaning.effect ?? 'none'
  }

  /** Converts this error to the JSON form that API clients and other processes receive. */
  toJSON(): UserFacingError {
    const { code, message, hint } = this
    return { code, message, hint }
  }
}

/** Returns a `NavstarError` unchanged, and wraps any other value in one with code `UNEXPECTED`. */
export function toNavstarError(thrown: unknown, attempt: string): NavstarError {
  if (thrown instanceof NavstarError) return thrown
  return new NavstarError('UNEXPECTED', { attempt, cause: thrown })
}

/**
 * Returns the message of a thrown value. If that message is empty or just `fetch failed`, returns
 * the message of the error's `cause` instead.
 */
export function errorMessageOf(thrown: unknown): string {
  if (!(thrown instanceof Error)) return String(thrown)
  const cause = thrown.cause
  const isOpaque = thrown.message === 'fetch failed' || thrown.message === ''
  return isOpaque && cause !== undefined ? errorMessageOf(cause) : thrown.message || thrown.name
}

/**
 * True if the error or one of its causes has one of the codes: a navstar error code, or an errno name
 * such as `ENOENT` from Node.js or the addon.
 */
function hasErrorCode(thrown: unknown, ...codes: readonly ExpectedCode[]): boolean {
  if (typeof thrown !== 'object' || thrown === null) return false
  const { code, errnoName, cause } = thrown as Record<string, unknown>
  return codes.some((each) => each === code || each === errnoName) || hasErrorCode(cause, ...codes)
}

type ExpectedCode = ErrorCode | `${'E' | 'BPF_' | 'SOCK_DIAG_'}${Uppercase<string>}`

/** Returns a handler for `catch` that replaces errors with these codes by `value`, and rethrows all others. */
export function fallBack<T>(value: T, ...codes: readonly ExpectedCode[]): (thrown: unknown) => T {
  return (thrown) => {
    if (hasErrorCode(thrown, ...codes)) return value
    throw thrown
  }
}

/** {@link fallBack} to undefined. */
export function ignoreError(...codes: readonly ExpectedCode[]): (thrown: unknown) => undefined {
  return fallBack(undefined, ...codes)
}

/** Returns a handler for `catch` that rethrows every error unless the signal has aborted. */
export function ignoreAbort(signal: AbortSignal): (thrown: unknown) => void {
  return (thrown) => {
    if (!signal.aborted) throw thrown
  }
}
