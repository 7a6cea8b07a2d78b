import { NavstarError } from '../base/error.ts'
import { ERROR_CODES, type ErrorCode } from '../base/error-codes.ts'

const TIMEOUT_MS = 5_000

/**
 * Asks the daemon's admin server.
 *
 * @param address where it listens, e.g. `127.0.0.1:62080`
 * @param path e.g. `/v1/vips`, with a query if any
 * @param body makes it a POST; sent as JSON
 * @returns the JSON that came; of `/metrics` the text
 * @throws NavstarError `ADMIN_UNREACHABLE`; the daemon's own code when it answered with an error
 */
export async function fetchAdmin<Answer>(
  address: string,
  path: string,
  { body, timeoutMs = TIMEOUT_MS }: { readonly body?: unknown; readonly timeoutMs?: number } = {},
): Promise<Answer> {
  const method = body === undefined ? 'GET' : 'POST'
  const attempt = `${method} http://${address}${path}`
  let response: Response
  let text: string
  try {
    response = await fetch(`http://${address}${path}`, {
      method,
      signal: AbortSignal.timeout(timeoutMs),
      ...(body !== undefined && {
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify(body),
      }),
    })
    text = await response.text()
  } catch (cause) {
    throw new NavstarError('ADMIN_UNREACHABLE', { attempt, cause })
  }
  const isJson = response.headers.get('content-type')?.startsWith('application/json') === true
  const content: unknown = isJson ? parseJson(text) : text
  if (response.ok && (isJson || path === '/metrics')) return content as Answer
  throw errorOf(content, attempt)
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

/** The error that the daemon reported; anything else is not our daemon. */
function errorOf(content: unknown, attempt: string): NavstarError {
  const { code, message, hint } = (content ?? {}) as Readonly<Record<string, unknown>>
  if (typeof code !== 'string' || !isErrorCode(code))
    return new NavstarError('ADMIN_UNREACHABLE', { attempt, cause: 'something else answers there' })
  return new NavstarError(code, {
    attempt,
    ...(typeof message === 'string' && { message }),
    ...(typeof hint === 'string' && { hint }),
  })
}

function isErrorCode(code: string): code is ErrorCode {
  return Object.hasOwn(ERROR_CODES, code)
}
