/**
 * The HTTP client with which CLI commands call the daemon's API, over TCP or the Unix socket. An
 * error response is rethrown as a `NavstarError` with the daemon's own code, message and hint.
 * Nothing is sent to a local TCP listener unless it belongs to root or to the caller's own user.
 */

import { readlinkSync } from 'node:fs'
import { isErrorCode } from '../base/error-codes.ts'
import { ignoreError, NavstarError } from '../base/errors.ts'
import { type HttpResponse, sendRequest } from '../base/http.ts'
import { readBootId } from '../base/state-files.ts'
import { toSingleLine } from '../base/text.ts'
import { connectTrusted, findListeners, UntrustedListenerError } from '../kernel/listeners.ts'
import { MIGRATION_PORTS, toMigrationApiAddress } from '../model/migration.ts'

const TIMEOUT_MS = 5_000

/** The errors of a request that finds no running daemon, or one that this user may not read. */
export const DAEMON_UNAVAILABLE = [
  'ADMIN_UNREACHABLE',
  'ADMIN_NOT_FOUND',
  'ADMIN_TOKEN_NEEDED',
  'ADMIN_HOST_REFUSED',
  'NOT_READY',
] as const

/** The API path at which the CLI looks up the location of the daemon's Unix socket. */
export const ACCESS_PATH = '/v1/navstar/access'

/** The response of `/v1/navstar/access`, which tells the CLI how to authenticate to the daemon. */
export interface ApiAccess {
  /** A random id that changes each time the daemon starts. */
  readonly runId: string
  readonly socketPath: string
  /** The API's loopback `address:port`. */
  readonly address: string
  /** The daemon's {@link identifyNetworkNamespace}. */
  readonly namespace: string
  /** The API token. It is included only in responses on the Unix socket. */
  readonly token?: string
}

interface RequestOptions {
  /** If present, the request is a POST with this value as its JSON body. */
  readonly body?: unknown
  readonly timeoutMs?: number
  readonly token?: string | undefined
  /** If present, the request goes to this Unix socket instead of the TCP address. */
  readonly socketPath?: string
}

/** Returns a string that identifies the network namespace of this process among those of all hosts. */
export function identifyNetworkNamespace(): string {
  return `${readBootId()} ${readlinkSync('/proc/self/ns/net')}`
}

/** Returns the address on which the daemon with this configured address currently listens. */
export async function locateApi(configured: string): Promise<string> {
  const moved = toMigrationApiAddress(configured)
  if (moved === configured || (await findListeners('tcp', MIGRATION_PORTS.api)).length === 0)
    return configured
  const identify = (address: string) =>
    callApi(address, ACCESS_PATH, {}).then(
      (access) => access as ApiAccess,
      () => undefined,
    )
  const access = await identify(moved)
  if (access === undefined) return configured
  if (access.namespace === identifyNetworkNamespace()) return moved
  // The port may be a tunnel to another host. But in a system container, the local daemon also sees
  // another boot id than the CLI.
  return (await identify(configured)) === undefined ? moved : configured
}

/**
 * Connects to a Unix socket, and returns the API token if the socket's daemon is the one that is
 * configured for the TCP `address` in this network namespace. The daemon need not hold that port.
 *
 * @returns undefined if this user cannot open the socket, or if it belongs to a different daemon
 */
export async function tryApiSocket(
  address: string,
  socketPath: string,
): Promise<ApiAccess | undefined> {
  const access = await fetchApi<ApiAccess>(address, ACCESS_PATH, { socketPath }).catch(
    ignoreError(...DAEMON_UNAVAILABLE),
  )
  const isSame =
    [address, toMigrationApiAddress(address)].includes(access?.address ?? '') &&
    access?.namespace === identifyNetworkNamespace()
  return isSame ? access : undefined
}

/**
 * Connects to the Unix socket of the daemon whose API listens on the TCP `address`, and returns the
 * socket's path and the API token.
 *
 * The address may be an `ssh -L` tunnel to another host, in which case the local socket belongs to
 * the wrong daemon. To detect this, the daemon's random run id is fetched over both TCP and the
 * socket, and the two values are compared.
 *
 * @returns undefined if this user cannot open the socket, or if it belongs to a different daemon
 * @throws as {@link fetchApi}
 */
export async function findApiSocket(address: string): Promise<ApiAccess | undefined> {
  const { runId, socketPath } = await fetchApi<ApiAccess>(address, ACCESS_PATH)
  const response = fetchApi<ApiAccess>(address, ACCESS_PATH, {
    socketPath,
  })
  const access = await response.catch(ignoreError(...DAEMON_UNAVAILABLE))
  return access?.runId === runId ? access : undefined
}

/**
 * Sends a request to the daemon's API.
 *
 * @param configured the API's address, e.g. `127.0.0.1:62080`
 * @param path e.g. `/v1/vips`, with a query if any
 * @returns the parsed JSON response, or the plain text for `/metrics`
 * @throws NavstarError `ADMIN_UNREACHABLE`, or the code in the daemon's error response
 */
export async function fetchApi<Answer>(
  configured: string,
  path: string,
  options: RequestOptions = {},
): Promise<Answer> {
  const address = options.socketPath === undefined ? await locateApi(configured) : configured
  return (await callApi(address, path, options)) as Answer
}

async function callApi(
  address: string,
  path: string,
  { body, timeoutMs = TIMEOUT_MS, token, socketPath }: RequestOptions,
): Promise<unknown> {
  const method = body === undefined ? 'GET' : 'POST'
  const attempt = `${method} http://${address}${path}`
  const signal = AbortSignal.timeout(timeoutMs)
  const headers = {
    connection: 'close',
    ...(body !== undefined && { 'content-type': 'application/json' }),
    ...(token !== undefined && { authorization: `Bearer ${token}` }),
  }
  let response: HttpResponse
  try {
    const url = new URL(`http://${address}${path}`)
    const server = {
      host: url.hostname.replace(/^\[|\]$/g, ''),
      port: Number(url.port || 80),
      connectTimeoutMs: timeoutMs,
    }
    const socket = socketPath === undefined ? await connectTrusted(server) : undefined
    const connection = socket ? { createConnection: () => socket } : { socketPath }
    const options = { method, headers, signal, body: JSON.stringify(body), ...connection }
    response = await sendRequest(url, options)
  } catch (cause) {
    if (cause instanceof UntrustedListenerError) {
      const hint = 'The listener is not navstar. Find its process: ss --listening --tcp --processes'
      throw new NavstarError('ADMIN_UNREACHABLE', { attempt, cause, hint })
    }
    const waited = signal.aborted ? `, no response within ${timeoutMs} ms` : ''
    throw new NavstarError('ADMIN_UNREACHABLE', { attempt: `${attempt}${waited}`, cause })
  }
  const text = response.body.toString()
  const isJson = response.headers['content-type']?.startsWith('application/json') === true
  const content: unknown = isJson ? parseJson(text) : text
  if (response.status === 200 && (isJson || path === '/metrics')) return content
  throw parseErrorResponse(content, attempt)
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

/**
 * Converts an HTTP error response to a `NavstarError`. A body without a known error code means that
 * the HTTP server is not navstar.
 */
function parseErrorResponse(content: unknown, attempt: string): NavstarError {
  const { code, message, hint } = (content ?? {}) as Readonly<Record<string, unknown>>
  if (typeof code !== 'string' || !isErrorCode(code))
    return new NavstarError('ADMIN_UNREACHABLE', {
      attempt,
      cause: 'the server at this address is not navstar',
    })
  return new NavstarError(code, {
    attempt,
    ...(typeof message === 'string' && { message: toSingleLine(message) }),
    ...(typeof hint === 'string' && { hint: toSingleLine(hint) }),
  })
}
