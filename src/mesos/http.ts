/**
 * Requests to Mesos: calls of the operator API (`POST /api/v1`), and what its modules serve.
 *
 * **Source:** Apache Mesos `src/slave/http.cpp` (api), `include/mesos/v1/agent/agent.proto`
 */
import type { ClientRequest, IncomingMessage, RequestOptions } from 'node:http'
import { Agent as HttpsAgent, request as requestHttps } from 'node:https'
import type { Socket } from 'node:net'
import type { Clock } from '../base/clock.ts'
import { NavstarError } from '../base/error.ts'
import { http } from '../base/http.ts'
import type { Closeable } from '../base/scope.ts'
import type { MesosOptions } from './config.ts'
import { failureOf } from './failure.ts'
import { type AnswerHead, askThroughRedirects } from './redirect.ts'

/** An answer; its body as it came over the wire. */
export interface Answer extends AnswerHead {
  readonly contentType: string
  readonly contentEncoding: string
  readonly body: Buffer
}

/** Makes a call to the agent. Resolves with a 200 only. */
export type CallAgent = (
  type: 'GET_STATE' | 'GET_AGENT' | 'GET_FLAGS',
  options: { readonly signal: AbortSignal },
) => Promise<Answer>

const HEADERS = {
  // Compared by Mesos as a whole: a charset parameter would be answered 415.
  'content-type': 'application/json',
  accept: 'application/json',
  'accept-encoding': 'gzip',
}

type ClientOptions = Pick<MesosOptions, 'credential' | 'caPem' | 'timeoutMs' | 'maxStateBytes'>

/** Asks agents and masters, over connections that are kept alive. */
export class MesosClient implements Closeable {
  readonly #options: ClientOptions
  readonly #clock: Clock
  readonly #http = new http.Agent({ keepAlive: true, maxSockets: 4 })
  readonly #https: HttpsAgent

  constructor(options: ClientOptions, clock: Clock) {
    this.#options = options
    this.#clock = clock
    const { caPem: ca } = options
    this.#https = new HttpsAgent({
      keepAlive: true,
      maxSockets: 4,
      ...(ca !== undefined && { ca }),
    })
  }

  /**
   * Makes a call, e.g. `GET_STATE`, following redirects with the same body.
   *
   * @param server e.g. `http://10.0.0.1:5051`
   * @returns the answer, whose body is not decompressed yet, and where it came from
   * @throws NavstarError MESOS_UNREACHABLE, MESOS_UNTRUSTED, MESOS_UNAVAILABLE (503),
   *   MESOS_FORBIDDEN (401, 403), MESOS_REDIRECT_LOOP, MESOS_RESPONSE_INVALID (other answers),
   *   MESOS_RESPONSE_TOO_LARGE; the signal's reason when aborted
   */
  call(
    server: string,
    type: string,
    { signal }: { readonly signal: AbortSignal },
  ): Promise<Answer & { readonly url: URL }> {
    const url = new URL('/api/v1', server)
    return this.#ask(
      url,
      { body: JSON.stringify({ type }), attempt: `${type} at ${withoutLogin(url)}` },
      signal,
    )
  }

  /** Reads a URL, e.g. `http://10.0.0.1:5051/overlay-agent/overlay`. @throws as {@link call} */
  get(url: URL, { signal }: { readonly signal: AbortSignal }): Promise<Answer> {
    return this.#ask(url, { attempt: `read ${withoutLogin(url)}` }, signal)
  }

  /** Calls back when a connection ends that was kept for the next call, as when its server ends. */
  onDisconnect(listener: () => void): void {
    for (const agent of [this.#http, this.#https]) {
      agent.on('free', (socket: Socket) => socket.off('close', listener).once('close', listener))
    }
  }

  close(): void {
    this.#http.destroy()
    this.#https.destroy()
  }

  async #ask(
    first: URL,
    { body, attempt }: { readonly body?: string; readonly attempt: string },
    signal: AbortSignal,
  ): Promise<Answer & { readonly url: URL }> {
    signal.throwIfAborted()
    const { timeoutMs, credential } = this.#options
    const ending = new AbortController()
    const onAbort = () => ending.abort(signal.reason)
    signal.addEventListener('abort', onAbort, { once: true })
    const cancel = this.#clock.after(timeoutMs, () =>
      ending.abort(new Error(`no whole answer within ${timeoutMs} ms`)),
    )
    try {
      const send = (url: URL, authorization: object) =>
        this.#send(url, { body, headers: { ...HEADERS, ...authorization } }, ending.signal)
      return await askThroughRedirects({ first, credential, attempt, send })
    } catch (error) {
      signal.throwIfAborted()
      if (!ending.signal.aborted) throw error
      throw new NavstarError('MESOS_UNREACHABLE', { attempt, cause: error })
    } finally {
      cancel()
      signal.removeEventListener('abort', onAbort)
    }
  }

  /**
   * A kept connection that the other side closed in the same moment is not an error: the request is
   * sent once more, which is safe since all our calls only read.
   */
  async #send(
    url: URL,
    { body, headers }: { readonly body: string | undefined; readonly headers: object },
    signal: AbortSignal,
  ): Promise<Answer> {
    const agent = url.protocol === 'https:' ? this.#https : this.#http
    const method = body === undefined ? 'GET' : 'POST'
    signal.throwIfAborted()
    for (let isRepeated = false; ; isRepeated = true) {
      const request = openRequest(url, { method, agent, headers: { ...headers } })
      try {
        request.end(body)
        return await answerOf(request, { maxBytes: this.#options.maxStateBytes, signal })
      } catch (error) {
        signal.throwIfAborted()
        if (error instanceof NavstarError) throw error
        const { code = '' } = error as NodeJS.ErrnoException
        const isStale = request.reusedSocket && (code === 'ECONNRESET' || code === 'EPIPE')
        if (isStale && !isRepeated) continue
        throw new NavstarError(failureOf(error), {
          attempt: `ask ${withoutLogin(url)}`,
          cause: error,
        })
      }
    }
  }
}

/** Opens a request of either scheme. */
export function openRequest(
  url: URL,
  options: RequestOptions & { readonly ca?: string },
): ClientRequest {
  return url.protocol === 'https:' ? requestHttps(url, options) : http.request(url, options)
}

/**
 * Collects the answer to a request. A daemon at rest does this and little else: callbacks cost half
 * of what a signal for the request and an iterator over the response do.
 *
 * @throws NavstarError MESOS_RESPONSE_TOO_LARGE; what the socket throws; the signal's reason
 */
async function answerOf(
  request: ClientRequest,
  { maxBytes, signal }: { readonly maxBytes: number; readonly signal: AbortSignal },
): Promise<Answer> {
  const { promise, resolve, reject } = Promise.withResolvers<Answer>()
  const fail = (error: unknown) => {
    reject(error)
    request.destroy()
  }
  const onAbort = () => fail(signal.reason)
  signal.addEventListener('abort', onAbort, { once: true })
  request.on('error', fail)
  request.once('response', (response) => {
    const chunks: Buffer[] = []
    let sizeBytes = 0
    response.on('data', (chunk: Buffer) => {
      sizeBytes += chunk.length
      if (sizeBytes > maxBytes) fail(tooLarge(maxBytes))
      else chunks.push(chunk)
    })
    response.on('error', fail)
    response.once('end', () => resolve(answerWith(response, Buffer.concat(chunks))))
  })
  try {
    return await promise
  } finally {
    signal.removeEventListener('abort', onAbort)
  }
}

function answerWith({ statusCode = 0, headers }: IncomingMessage, body: Buffer): Answer {
  const { 'content-encoding': contentEncoding = 'identity' } = headers
  return {
    status: statusCode,
    location: headers.location,
    contentType: headers['content-type'] ?? '',
    contentEncoding,
    body,
    said: contentEncoding === 'identity' ? body.toString('utf8', 0, 200) : '',
  }
}

/** The error for an answer that is larger than allowed. */
export function tooLarge(maxBytes: number): NavstarError {
  return new NavstarError('MESOS_RESPONSE_TOO_LARGE', {
    attempt: `read an answer of at most ${maxBytes} bytes`,
  })
}

function withoutLogin({ origin, pathname }: URL): string {
  return `${origin}${pathname}`
}
