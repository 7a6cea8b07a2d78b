/** The HTTP client for Mesos, Nomad, Docker, health checks and navstar's own API. */
import type { IncomingHttpHeaders, IncomingMessage } from 'node:http'
import type { RequestOptions } from 'node:https'
import { http } from './net.ts'

/**
 * Node's options, in which `timeout` is the longest silence in milliseconds. A request has its own
 * connection unless `agent` or `createConnection` supplies one.
 */
export interface HttpOptions extends RequestOptions {
  readonly body?: string | undefined
}

export interface HttpResponse {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly body: Buffer
}

export class ResponseTooLargeError extends Error {}

/**
 * Sends a request, and returns the response as a stream once its head has arrived. If the server
 * closes a keep-alive connection just as it is reused, the request is repeated. An `agent` is
 * therefore only for requests that change nothing.
 *
 * @throws Error of the socket, of TLS or of the timeout, or the signal's reason
 */
export function openResponse(url: URL, options: HttpOptions = {}): Promise<IncomingMessage> {
  const { signal, body, ...rest } = options
  const client = url.protocol === 'https:' ? process.getBuiltinModule('node:https') : http
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted()
    const request = client.request(url, rest.createConnection ? rest : { agent: false, ...rest })
    let response: IncomingMessage | undefined
    let hasFailed = false
    const fail = (error: Error) => {
      hasFailed = true
      reject(error)
      response?.destroy(error)
      request.destroy()
    }
    // Node's own handling of `signal` doubles the CPU time of an idle daemon's polls.
    const onAbort = () => fail(signal?.reason)
    signal?.addEventListener('abort', onAbort, { once: true })
    request.once('close', () => signal?.removeEventListener('abort', onAbort))
    request.once('timeout', () => fail(new Error(`no response within ${rest.timeout} ms`)))
    request.on('error', (error: NodeJS.ErrnoException) => {
      const isReset = error.code === 'ECONNRESET' || error.code === 'EPIPE'
      const isPending = response === undefined && !hasFailed
      if (isReset && request.reusedSocket && isPending) resolve(openResponse(url, options))
      else fail(error)
    })
    request.once('response', (head) => {
      response = head
      resolve(head)
    })
    request.end(body)
  })
}

/** @throws ResponseTooLargeError, or an error as {@link openResponse} does */
function readBody(
  response: IncomingMessage,
  maxBytes: number = Number.POSITIVE_INFINITY,
): Promise<Buffer> {
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = []
    let sizeBytes = 0
    response.on('data', (chunk: Buffer) => {
      sizeBytes += chunk.length
      if (sizeBytes <= maxBytes) chunks.push(chunk)
      else {
        reject(new ResponseTooLargeError(`the response is larger than ${maxBytes} bytes`))
        response.destroy()
      }
    })
    response.on('error', reject)
    response.once('end', () => resolve(Buffer.concat(chunks)))
  })
}

/** Sends a request and reads the whole response. It throws as {@link readBody} does. */
export async function sendRequest(
  url: URL,
  options: HttpOptions & { readonly maxBytes?: number } = {},
): Promise<HttpResponse> {
  const response = await openResponse(url, options)
  const { statusCode: status = 0, headers } = response
  return { status, headers, body: await readBody(response, options.maxBytes) }
}

/** Returns the status of a GET request, and discards the body. */
export async function readStatus(url: URL, options: HttpOptions): Promise<number> {
  return (await openResponse(url, options)).destroy().statusCode ?? 0
}
