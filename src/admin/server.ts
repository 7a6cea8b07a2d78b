import type { IncomingMessage, Server, ServerResponse } from 'node:http'
import type { Registry } from 'prom-client'
import { NavstarError, toNavstarError } from '../base/error.ts'
import type { ErrorCode } from '../base/error-codes.ts'
import { http } from '../base/http.ts'
import type { Log } from '../base/log.ts'
import { guardRequest } from './request-guard.ts'

/**
 * Answers one path, with the body of a POST or undefined; what it returns becomes JSON. `STATUS_BY_CODE` has the
 * status for each error that it throws; others are 500.
 */
type Resource = (query: URLSearchParams, body: unknown) => unknown

/** Resources by path: `/v1/vips` for GET and HEAD, `POST /v1/drain` for POST. */
export type Resources = Readonly<Record<string, Resource>>

/** What the server answers from. */
export interface AdminContent {
  readonly registry: Registry
  readonly resources: Resources
  readonly log: Log
}

interface Reply {
  readonly status: number
  readonly body: string
  /** JSON unless these say otherwise. */
  readonly headers?: Readonly<Record<string, string>>
}

const MAX_BODY_BYTES = 64 * 1024

const STATUS_BY_CODE: Partial<Record<ErrorCode, number>> = {
  ADMIN_HOST_REFUSED: 403,
  ADMIN_METHOD_REFUSED: 405,
  ADMIN_NOT_FOUND: 404,
  ADMIN_REQUEST_INVALID: 400,
  GOSSIP_MEMBER_ALIVE: 409,
  GOSSIP_MEMBER_UNKNOWN: 404,
  NETWORK_EXISTS: 409,
  NETWORK_INVALID: 400,
  NETWORK_IN_USE: 409,
  NETWORK_UNKNOWN: 404,
  NOT_READY: 503,
  VIP_UNKNOWN: 404,
}

/** Makes the HTTP server; it does not listen yet. */
export function createAdminServer(content: AdminContent | Promise<AdminContent>): Server {
  const server = http.createServer(async (request, response) => {
    send(request, response, await answer(request, await content))
  })
  server.requestTimeout = 10_000
  server.headersTimeout = 5_000
  server.maxConnections = 128
  return server
}

async function answer(request: IncomingMessage, content: AdminContent): Promise<Reply> {
  try {
    guardRequest(request)
    return await route(request, content)
  } catch (thrown) {
    const attempt = `${request.method} ${request.url}`
    const error = toNavstarError(thrown, attempt)
    if (error.code === 'UNEXPECTED') content.log.error('admin request failed', { attempt, error })
    return errorReply(error)
  }
}

async function route(
  request: IncomingMessage,
  { resources, registry }: AdminContent,
): Promise<Reply> {
  const { method = 'GET', url = '/' } = request
  const { pathname = '', searchParams = new URLSearchParams() } =
    URL.parse(url, 'http://localhost') ?? {}
  const all: Resources = { ...resources, '/healthz': isAlive, '/metrics': () => registry.metrics() }
  const [get, post] = [all[pathname], all[`POST ${pathname}`]]
  const resource = method === 'POST' ? post : ['GET', 'HEAD'].includes(method) ? get : undefined
  if (resource === undefined) {
    if (get === undefined && post === undefined)
      throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `find ${pathname}` })
    const error = new NavstarError('ADMIN_METHOD_REFUSED', { attempt: `${method} ${pathname}` })
    const allowed = [get && 'GET, HEAD', post && 'POST'].filter((name) => name !== undefined)
    return { ...errorReply(error), headers: { allow: allowed.join(', ') } }
  }
  const result = await resource(
    searchParams,
    method === 'POST' ? await readBody(request) : undefined,
  )
  if (pathname !== '/metrics') return jsonReply(200, result)
  return { status: 200, body: String(result), headers: { 'content-type': registry.contentType } }
}

const isAlive = () => ({ isAlive: true })

async function readBody(request: IncomingMessage): Promise<unknown> {
  const attempt = 'read the request body'
  const chunks: Buffer[] = []
  let sizeBytes = 0
  for await (const chunk of request as AsyncIterable<Buffer>) {
    sizeBytes += chunk.length
    if (sizeBytes > MAX_BODY_BYTES)
      throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause: 'it exceeds 64 KiB' })
    chunks.push(chunk)
  }
  if (sizeBytes === 0) return undefined
  try {
    return JSON.parse(Buffer.concat(chunks).toString()) as unknown
  } catch (cause) {
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause })
  }
}

function jsonReply(status: number, value: unknown): Reply {
  return { status, body: `${JSON.stringify(value ?? null)}\n` }
}

function errorReply(error: NavstarError): Reply {
  return jsonReply(STATUS_BY_CODE[error.code] ?? 500, error)
}

function send(
  { complete, method }: IncomingMessage,
  response: ServerResponse,
  { status, body, headers }: Reply,
): void {
  response.writeHead(status, {
    'content-type': 'application/json',
    'content-length': Buffer.byteLength(body),
    'cache-control': 'no-store',
    'x-content-type-options': 'nosniff',
    ...(!complete && { connection: 'close' }),
    ...headers,
  })
  response.end(method === 'HEAD' ? undefined : body)
}
