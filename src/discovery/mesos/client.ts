import { Agent as HttpsAgent } from 'node:https'
import type { Socket } from 'node:net'
import { promisify } from 'node:util'
import { gunzip } from 'node:zlib'
import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import { type HttpResponse, ResponseTooLargeError, sendRequest } from '../../base/http.ts'
import { http } from '../../base/net.ts'
import type { Closeable } from '../../base/scope.ts'
import { connectTrusted, UntrustedListenerError } from '../../kernel/listeners.ts'
import type { MesosCredential, MesosOptions } from '../config.ts'

/** An HTTP response from Mesos. The body is still compressed if the server compressed it. */
export interface MesosResponse extends ResponseHead {
  readonly contentType: string
  readonly contentEncoding: string
  readonly body: Buffer
}

/**
 * A function that calls the local Mesos agent's operator API. It rejects unless the HTTP status is
 * 200.
 */
export type AgentCaller = (
  type: 'GET_STATE' | 'GET_AGENT' | 'GET_FLAGS',
  options: { readonly signal: AbortSignal },
) => Promise<MesosResponse>

const HEADERS = {
  // Do not add a charset parameter: Mesos would respond with 415 Unsupported Media Type.
  'content-type': 'application/json',
  accept: 'application/json',
  'accept-encoding': 'gzip',
}

type ClientOptions = Pick<
  MesosOptions,
  'credential' | 'caPem' | 'timeoutMs' | 'maxStateBytes' | 'agentUids'
>

/** The advice for a Mesos agent's port that an unexpected user listens on. */
export const UNTRUSTED_AGENT_HINT =
  'If the Mesos agent runs as that user, set --mesos-user. Otherwise stop that process.'

/**
 * Sends requests to Mesos agents and masters over keep-alive connections. If `agentUids` is set, a
 * plain HTTP server on this host must belong to root or to one of those users.
 */
export class MesosClient implements Closeable {
  readonly #options: ClientOptions
  readonly #clock: Clock
  readonly #http = new http.Agent({ keepAlive: true, maxSockets: 4 })
  readonly #https: HttpsAgent

  constructor(options: ClientOptions, clock: Clock) {
    this.#options = options
    this.#clock = clock
    const { caPem: ca, agentUids } = options
    if (agentUids !== undefined) {
      this.#http.createConnection = ({ host, port }, done) => {
        const server = { host: host ?? '', port: Number(port), connectTimeoutMs: options.timeoutMs }
        connectTrusted(server, agentUids).then(
          (socket) => done?.(null, socket.setNoDelay()),
          (error: Error) => done?.(error, undefined as never),
        )
        return undefined
      }
    }
    this.#https = new HttpsAgent({
      keepAlive: true,
      maxSockets: 4,
      ...(ca !== undefined && { ca }),
    })
  }

  /**
   * Sends an operator API call such as `GET_STATE`, and follows redirects with the same body.
   *
   * @param server e.g. `http://10.0.0.1:5051`
   * @returns the response, whose body is not yet decompressed, and the final URL
   * @throws NavstarError MESOS_UNREACHABLE, MESOS_UNTRUSTED, MESOS_UNAVAILABLE (503),
   *   MESOS_FORBIDDEN (401, 403), MESOS_REDIRECT_LOOP, MESOS_RESPONSE_INVALID (other statuses),
   *   MESOS_RESPONSE_TOO_LARGE; the signal's reason when aborted
   */
  call(
    server: string,
    type: string,
    { signal }: { readonly signal: AbortSignal },
  ): Promise<MesosResponse & { readonly url: URL }> {
    const url = new URL('/api/v1', server)
    return this.#request(
      url,
      { body: JSON.stringify({ type }), attempt: `${type} at ${formatWithoutCredentials(url)}` },
      signal,
    )
  }

  /** Sends a GET request, for example to a module's endpoint. It throws like {@link call}. */
  get(url: URL, { signal }: { readonly signal: AbortSignal }): Promise<MesosResponse> {
    return this.#request(url, { attempt: `read ${formatWithoutCredentials(url)}` }, signal)
  }

  /**
   * Calls `listener` when a keep-alive connection closes, for example because the server exited.
   */
  onDisconnect(listener: () => void): void {
    for (const agent of [this.#http, this.#https]) {
      agent.on('free', (socket: Socket) => socket.off('close', listener).once('close', listener))
    }
  }

  close(): void {
    this.#http.destroy()
    this.#https.destroy()
  }

  async #request(
    initialUrl: URL,
    { body, attempt }: { readonly body?: string; readonly attempt: string },
    signal: AbortSignal,
  ): Promise<MesosResponse & { readonly url: URL }> {
    signal.throwIfAborted()
    const { timeoutMs, credential } = this.#options
    const timeout = new AbortController()
    const onAbort = () => timeout.abort(signal.reason)
    signal.addEventListener('abort', onAbort, { once: true })
    const cancel = this.#clock.after(timeoutMs, () =>
      timeout.abort(new Error(`no complete response within ${timeoutMs} ms`)),
    )
    try {
      const send = (url: URL, authorization: object) =>
        this.#send(url, { body, headers: { ...HEADERS, ...authorization } }, timeout.signal)
      return await followRedirects({ initialUrl, credential, attempt, send })
    } catch (error) {
      signal.throwIfAborted()
      if (!timeout.signal.aborted) throw error
      throw new NavstarError('MESOS_UNREACHABLE', { attempt, cause: error })
    } finally {
      cancel()
      signal.removeEventListener('abort', onAbort)
    }
  }

  async #send(
    url: URL,
    { body, headers }: { readonly body: string | undefined; readonly headers: object },
    signal: AbortSignal,
  ): Promise<MesosResponse> {
    const agent = url.protocol === 'https:' ? this.#https : this.#http
    const method = body === undefined ? 'GET' : 'POST'
    const maxBytes = this.#options.maxStateBytes
    try {
      const options = { method, agent, headers: { ...headers }, body, maxBytes, signal }
      return toMesosResponse(await sendRequest(url, options))
    } catch (error) {
      signal.throwIfAborted()
      if (error instanceof ResponseTooLargeError) throw tooLarge(maxBytes)
      throw new NavstarError(classifyError(error), {
        attempt: `request ${formatWithoutCredentials(url)}`,
        cause: error,
        ...(error instanceof UntrustedListenerError && { hint: UNTRUSTED_AGENT_HINT }),
      })
    }
  }
}

function toMesosResponse({ status, headers, body }: HttpResponse): MesosResponse {
  const { 'content-encoding': contentEncoding = 'identity' } = headers
  return {
    status,
    location: headers.location,
    contentType: headers['content-type'] ?? '',
    contentEncoding,
    body,
    excerpt: contentEncoding === 'identity' ? body.toString('utf8', 0, 200) : '',
  }
}

function tooLarge(maxBytes: number): NavstarError {
  return new NavstarError('MESOS_RESPONSE_TOO_LARGE', {
    attempt: `read a response of at most ${maxBytes} bytes`,
  })
}

function formatWithoutCredentials({ origin, pathname }: URL): string {
  return `${origin}${pathname}`
}

const MAX_REDIRECTS = 5

/** The status of an HTTP response and the fields needed to handle a redirect or an error. */
export interface ResponseHead {
  readonly status: number
  readonly location: string | undefined
  /** The start of the response text, for error messages. */
  readonly excerpt: string
}

/**
 * An HTTP request to Mesos that may be redirected, for example from a standby master to the leader.
 */
export interface MesosRequest<A extends ResponseHead> {
  readonly initialUrl: URL
  readonly credential: MesosCredential | undefined
  /** Describes the request in errors, e.g. `GET_STATE at http://…`. */
  readonly attempt: string
  /** Sends the request to one URL, adding the given headers. */
  readonly send: (url: URL, headers: Readonly<Record<string, string>>) => Promise<A>
  /**
   * Troubleshooting advice for the operator, attached to the error if the server responds with an
   * unexpected HTTP status. It replaces the error code's default advice.
   */
  readonly hint?: string
}

/**
 * Sends a request and repeats it at each redirect target.
 *
 * @returns the response, whose status is 200, and the final URL
 * @throws NavstarError MESOS_FORBIDDEN (401, 403), MESOS_UNAVAILABLE (503), MESOS_RESPONSE_INVALID
 *   (any other status), MESOS_REDIRECT_LOOP
 */
export async function followRedirects<A extends ResponseHead>(
  request: MesosRequest<A>,
): Promise<A & { readonly url: URL }> {
  const { initialUrl, credential, attempt, send } = request
  let url = initialUrl
  for (let hop = 0; hop <= MAX_REDIRECTS; hop++) {
    const isAuthorized = credential !== undefined && maySendCredentialsTo(initialUrl, url)
    const response = await send(
      url,
      isAuthorized ? { authorization: formatAuthorization(credential) } : {},
    )
    const { status, location } = response
    if (status === 200) return { ...response, url }
    // Only 307 and 308 are followed. Redirects 301 to 303 would turn a POST into a GET (RFC 9110
    // §15.4), and Mesos' API does not send them.
    const target = status === 307 || status === 308 ? resolveRedirect(location, url) : undefined
    if (target === undefined) throw toStatusError(response, request)
    url = target
  }
  throw new NavstarError('MESOS_REDIRECT_LOOP', {
    attempt: `${attempt}, ${MAX_REDIRECTS} redirects, the last to ${url.host}`,
  })
}

function toStatusError(
  { status, excerpt }: ResponseHead,
  { attempt, hint }: Pick<MesosRequest<ResponseHead>, 'attempt' | 'hint'>,
): NavstarError {
  const cause = new Error(`HTTP status ${status}${excerpt && `: ${excerpt}`}`)
  if (status === 401 || status === 403) {
    return new NavstarError('MESOS_FORBIDDEN', { attempt, cause })
  }
  const code = status === 503 ? 'MESOS_UNAVAILABLE' : 'MESOS_RESPONSE_INVALID'
  return new NavstarError(code, { attempt, cause, ...(hint !== undefined && { hint }) })
}

/**
 * Formats the `Authorization` header, e.g. `Basic dTpw`, `Bearer t` or `token=t`.
 *
 * **Source:** RFC 7617, RFC 6750 §2.1; dcos-net `dcos_net_mesos.erl` for `token=`
 */
function formatAuthorization(credential: MesosCredential): string {
  switch (credential.kind) {
    case 'basic':
      return `Basic ${Buffer.from(`${credential.user}:${credential.password}`).toString('base64')}`
    case 'bearer':
      return `Bearer ${credential.token}`
    case 'dcos':
      return `token=${credential.token}`
  }
}

/**
 * Resolves a `Location` header. Mesos omits the scheme (`//10.0.0.7:5050/api/v1`), so the scheme of
 * the original request applies.
 *
 * @returns undefined when there is no usable target
 */
export function resolveRedirect(location: string | undefined, from: URL): URL | undefined {
  if (location === undefined || !URL.canParse(location, from.href)) return undefined
  const target = new URL(location, from)
  const isHttp = target.protocol === 'http:' || target.protocol === 'https:'
  if (!isHttp || target.hostname === '') return undefined
  // A user name and password in the redirect URL are removed, so that a server cannot choose the
  // credentials that this client sends.
  target.username = ''
  target.password = ''
  return target
}

/**
 * Returns whether credentials may be sent to `target`. Redirect targets are trusted, because a
 * non-leading master redirects to the leader. However, credentials that were configured for HTTPS
 * are never sent over plain HTTP.
 */
export function maySendCredentialsTo(configured: URL, target: URL): boolean {
  return configured.protocol !== 'https:' || target.protocol === 'https:'
}

const gunzipAsync = promisify(gunzip)

/**
 * Decompresses a JSON response on the thread pool and decodes it as UTF-8.
 *
 * @throws NavstarError MESOS_RESPONSE_INVALID for an unexpected content type or encoding, corrupt
 *   gzip or invalid UTF-8; MESOS_RESPONSE_TOO_LARGE above `maxBytes`
 */
export async function decodeBody(response: MesosResponse, maxBytes: number): Promise<string> {
  const [mediaType = ''] = response.contentType.split(';')
  if (mediaType.trim().toLowerCase() !== 'application/json') {
    throw invalid(new Error(`the content type is ${JSON.stringify(response.contentType)}`))
  }
  const body = await decompress(response, maxBytes)
  try {
    return new TextDecoder('utf-8', { fatal: true }).decode(body)
  } catch (error) {
    throw invalid(error)
  }
}

async function decompress(response: MesosResponse, maxBytes: number): Promise<Buffer> {
  const encoding = response.contentEncoding.trim().toLowerCase()
  if (encoding === 'identity' || encoding === '') return response.body
  if (encoding !== 'gzip' && encoding !== 'x-gzip') {
    throw invalid(new Error(`the content encoding is ${JSON.stringify(encoding)}`))
  }
  try {
    return await gunzipAsync(response.body, { maxOutputLength: maxBytes })
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ERR_BUFFER_TOO_LARGE') throw tooLarge(maxBytes)
    throw invalid(error)
  }
}

function invalid(cause: unknown): NavstarError {
  return new NavstarError('MESOS_RESPONSE_INVALID', { attempt: 'decode the response', cause })
}

/** The error codes for a Mesos request that failed without a valid HTTP response. */
export type MesosErrorCode = 'MESOS_RESPONSE_INVALID' | 'MESOS_UNREACHABLE' | 'MESOS_UNTRUSTED'

/**
 * Error codes of OpenSSL's certificate verification (X509_V_ERR_…) and Node.js' host name check.
 */
const UNTRUSTED: ReadonlySet<string> = new Set([
  'CERT_HAS_EXPIRED',
  'CERT_NOT_YET_VALID',
  'CERT_REVOKED',
  'CERT_SIGNATURE_FAILURE',
  'CERT_UNTRUSTED',
  'DEPTH_ZERO_SELF_SIGNED_CERT',
  'ERR_TLS_CERT_ALTNAME_INVALID',
  'INVALID_CA',
  'SELF_SIGNED_CERT_IN_CHAIN',
  'UNABLE_TO_GET_ISSUER_CERT',
  'UNABLE_TO_GET_ISSUER_CERT_LOCALLY',
  'UNABLE_TO_VERIFY_LEAF_SIGNATURE',
])

/**
 * Classifies a request error as invalid HTTP, an untrusted certificate or an unreachable server.
 *
 * **Source:** Node.js TLS, X509 certificate error codes; `HPE_…` are those of its HTTP parser
 */
export function classifyError(error: unknown): MesosErrorCode {
  const { code } = error as NodeJS.ErrnoException
  if (code === undefined) return 'MESOS_UNREACHABLE'
  if (code.startsWith('HPE_')) return 'MESOS_RESPONSE_INVALID'
  return UNTRUSTED.has(code) ? 'MESOS_UNTRUSTED' : 'MESOS_UNREACHABLE'
}
