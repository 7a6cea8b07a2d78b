/** From a request to its answer. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { NavstarError, toNavstarError } from '../base/error.ts'
import type { ErrorCode } from '../base/error-codes.ts'
import type { Log } from '../base/log.ts'
import { ACCESS_PATH, type AccessView } from './client.ts'
import { EVENTS_PATH, type Events } from './events.ts'
import { type Channel, guardRequest, type Tokens } from './request-guard.ts'
import { findRoute, Reply, type Resources } from './resource.ts'

/** What all channels serve. */
export interface Site extends Tokens {
  readonly resources: Resources
  readonly events: Events
  readonly access: AccessView
  readonly log: Log
}

const POLICY = [
  ...['default-src', 'base-uri', 'form-action', 'frame-ancestors'].map((name) => `${name} 'none'`),
  ...['script-src', 'style-src', 'connect-src', 'img-src'].map((name) => `${name} 'self'`),
]

const HEADERS = new Map([
  ['content-type', 'application/json'],
  ['cache-control', 'no-store'],
  ['content-security-policy', POLICY.join('; ')],
  ['referrer-policy', 'same-origin'],
  ['x-content-type-options', 'nosniff'],
])

const MAX_BODY_BYTES = 64 * 1024

const STATUS_BY_CODE: Partial<Record<ErrorCode, number>> = {
  ADMIN_BUSY: 503,
  ADMIN_HOST_REFUSED: 403,
  ADMIN_METHOD_REFUSED: 405,
  ADMIN_NOT_FOUND: 404,
  ADMIN_REQUEST_INVALID: 400,
  ADMIN_TOKEN_NEEDED: 401,
  DRAIN_REFUSED: 409,
  GOSSIP_MEMBER_ALIVE: 409,
  GOSSIP_MEMBER_UNKNOWN: 404,
  NETWORK_EXISTS: 409,
  NETWORK_INVALID: 400,
  NETWORK_IN_USE: 409,
  NETWORK_UNKNOWN: 404,
  NODE_UNANSWERED: 504,
  NOT_READY: 503,
  VIP_UNKNOWN: 404,
}

/** Answers the request of a response; errors are answers too. */
export async function answerRequest(
  response: ServerResponse,
  channel: Channel,
  site: Site,
): Promise<void> {
  const { req: request } = response
  response.setHeaders(HEADERS)
  try {
    guardRequest(request, channel, site)
    await route(response, channel, site)
  } catch (thrown) {
    // Without the query: somebody may have put a token there.
    const attempt = `${request.method} ${request.url?.split('?')[0]}`
    const error = toNavstarError(thrown, attempt)
    if (error.code === 'UNEXPECTED') site.log.error('admin request failed', { attempt, error })
    if (error.code === 'ADMIN_TOKEN_NEEDED') {
      // `Basic` makes a browser ask for the token; for a write the UI does that.
      const scheme = request.method === 'POST' ? 'Bearer' : 'Basic'
      response.setHeader('www-authenticate', `${scheme} realm="navstar"`)
    }
    send(response, jsonReply(error, STATUS_BY_CODE[error.code] ?? 500))
  }
}

async function route(response: ServerResponse, channel: Channel, site: Site): Promise<void> {
  const { method = 'GET', url = '/', headers } = response.req
  const { pathname, query, get, post } = findRoute(site.resources, url)
  const attempt = `${method} ${pathname}`
  if (attempt === `GET ${EVENTS_PATH}`) return site.events.serve(query.getAll('path'), response)
  if (attempt === `GET ${ACCESS_PATH}`) {
    // No resource, so that neither events nor other nodes can read it.
    const token = channel === 'socket' ? site.token : undefined
    return send(response, jsonReply({ ...site.access, token }))
  }
  const resource = { GET: get, HEAD: get, POST: post }[method]
  if (resource === undefined) {
    const allowed = [get && 'GET, HEAD', post && 'POST'].filter((name) => name !== undefined)
    if (allowed.length === 0)
      throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `find ${pathname}` })
    response.setHeader('allow', allowed.join(', '))
    throw new NavstarError('ADMIN_METHOD_REFUSED', { attempt })
  }
  const body = method === 'POST' ? await readBody(response.req) : undefined
  const answer = await resource(query, body, headers)
  send(response, answer instanceof Reply ? answer : jsonReply(answer))
}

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

function jsonReply(value: unknown, status = 200): Reply {
  return new Reply(`${JSON.stringify(value ?? null)}\n`, {}, status)
}

/** Node leaves the body out for HEAD and for status 304. */
function send(response: ServerResponse, { status, body, headers }: Reply): void {
  response.writeHead(status, {
    'content-length': Buffer.byteLength(body),
    ...(!response.req.complete && { connection: 'close' }),
    ...headers,
  })
  response.end(body)
}
