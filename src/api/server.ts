/**
 * The HTTP server for the API, the UI and the metrics. It listens on loopback, on a Unix socket and
 * optionally on a TLS port for remote clients. Startup has two phases: `bindApiServer` binds the
 * listeners before the daemon touches the kernel, and `serve` supplies the routes once all
 * components are running. Requests that arrive in between wait.
 */
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import type { IncomingMessage, Server, ServerResponse } from 'node:http'
import type { Registry } from 'prom-client'
import type { DaemonContext } from '../base/context.ts'
import type { ErrorCode } from '../base/error-codes.ts'
import { ignoreError, NavstarError, toNavstarError } from '../base/errors.ts'
import { runLoop } from '../base/health.ts'
import type { Log } from '../base/log.ts'
import { http, listenPrivate } from '../base/net.ts'
import { OPENAPI_PATH, UI_DIRECTORY } from '../base/paths.ts'
import type { Scope } from '../base/scope.ts'
import type { ApiOptions } from '../model/api-options.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { formatEndpoint } from '../model/vip.ts'
import {
  type ApiTokens,
  authorize,
  authorizeCatalog,
  ensureApiToken,
  isDcosNetRead,
  type ListenerKind,
} from './auth.ts'
import {
  ACCESS_PATH,
  type ApiAccess,
  DAEMON_UNAVAILABLE,
  fetchApi,
  identifyNetworkNamespace,
} from './client.ts'
import {
  limitConnectionsPerAddress,
  limitConnectionsPerUser,
  limitUnreadBytes,
  MAX_CONNECTIONS_PER_CLIENT,
  waitForTurn,
} from './connection-quota.ts'
import { EVENTS_PATH, EventServer } from './events.ts'
import { metricsRoutes } from './prometheus/exposition.ts'
import { type ApiRoutes, findApiRoute, RawResponse } from './route.ts'
import { createUiRoutes } from './ui-files.ts'

/** The HTTP API server, with its listening sockets already bound. */
export interface ApiServer {
  /**
   * The loopback `address:port`. If port 0 was configured, this shows the port that the kernel
   * assigned.
   */
  readonly address: string
  readonly tlsAddress: string | undefined
  /** Starts handling requests with these routes, in addition to the UI and the metrics. */
  serve(routes: ApiRoutes): void
}

/**
 * The maximum number of connections per API listener. The limits are separate, so that remote TLS
 * clients cannot lock out local clients.
 */
const MAX_CONNECTIONS = 1024
const TIMEOUTS = { requestTimeout: 10_000, headersTimeout: 5_000 }
const BIND_RETRY_MS = 1_000
/** The minimum time between two log messages about clients that exceed their quota. */
const QUOTA_LOG_INTERVAL_MS = 60_000

/**
 * Binds the API's listening sockets, which stay open until the daemon shuts down or reloads. A
 * failure to create the Unix socket is only logged, because the file system may be read-only. A
 * TCP port that is in use is reported and tried again, because any local user could have taken it.
 *
 * @throws NavstarError `ADMIN_BIND_FAILED` if an address is unusable or another navstar daemon runs
 * on this host; `CONFIG_INVALID` for a malformed address
 */
export async function bindApiServer(
  ctx: Pick<DaemonContext, 'clock' | 'log' | 'health' | 'registry' | 'scope' | 'state'>,
  options: ApiOptions,
): Promise<ApiServer> {
  const { log, registry, scope, state } = ctx
  const { socketPath, readToken, tlsListen } = options
  const shared = Promise.withResolvers<ServerState>()
  const prepare = (listener: ListenerKind, server = http.createServer(TIMEOUTS)) => {
    server.maxConnections = MAX_CONNECTIONS
    server.on('request', async (_, reply) => {
      if (await waitForTurn(reply)) await handleRequest(reply, listener, await shared.promise)
    })
    server.once('listening', () => {
      server.on('error', (error) => log.warn('API server failed', { error }))
    })
    closeWith(scope, server)
    return server
  }
  const onRefused = createQuotaLogger(ctx)
  const loopback = prepare('loopback')
  limitConnectionsPerUser(loopback, onRefused)
  const address = await listenOrRetry(ctx, loopback, options.listen)
  if (!loopback.listening && (await isServedByDaemonOfThisHost(address)))
    throw new NavstarError('ADMIN_BIND_FAILED', {
      attempt: `listen on ${address}`,
      cause: 'another navstar daemon listens there',
    })
  let tlsAddress: string | undefined
  if (tlsListen !== undefined) {
    const tls = prepare('tls', tlsServer(options))
    limitConnectionsPerAddress(tls, onRefused)
    tlsAddress = await listenOrRetry(ctx, tls, tlsListen)
  }
  await listenPrivate(prepare('socket'), { path: socketPath }).catch((error) =>
    log.warn('failed to create API socket, writes need the token', { path: socketPath, error }),
  )
  const token = options.token ?? (await ensureApiToken(options.tokenPath, state, log))
  const serve = (componentRoutes: ApiRoutes): void => {
    const routes: ApiRoutes = {
      ...builtinRoutes(registry),
      ...componentRoutes,
      '/v1': () => [...Object.keys(routes), ACCESS_PATH, EVENTS_PATH].sort(),
    }
    const access = {
      runId: randomUUID(),
      socketPath,
      address,
      namespace: identifyNetworkNamespace(),
    }
    shared.resolve({
      routes,
      events: new EventServer(ctx, routes),
      access,
      token,
      readToken,
      isBehindAdminRouter: options.isBehindAdminRouter ?? false,
      log,
    })
  }
  return { address, tlsAddress, serve }
}

/**
 * Serves only the catalog's routes on `address`. The host gets that address with the resolver, so a
 * failure to bind is reported and tried again.
 */
export function serveCatalog(
  ctx: Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope'>,
  { address, token }: { readonly address: string; readonly token: string },
  routes: ApiRoutes,
): Server {
  const server = http.createServer(TIMEOUTS, async (request, response) => {
    if (!(await waitForTurn(response))) return
    await respond(response, ctx.log, () => {
      authorizeCatalog(request, token)
      return callRoute(response, routes)
    })
  })
  server.maxConnections = MAX_CONNECTIONS
  server.once('listening', () => {
    server.on('error', (error) => ctx.log.warn('catalog server failed', { error }))
  })
  limitConnectionsPerAddress(server, createQuotaLogger(ctx))
  closeWith(ctx.scope, server)
  const retries = { code: 'CATALOG_LISTEN_FAILED', pause: BIND_RETRY_MS } as const
  runLoop(ctx, retries, () => server.listening || listen(server, address))
  return server
}

function createQuotaLogger({
  clock,
  log,
}: Pick<DaemonContext, 'clock' | 'log'>): (client: string) => void {
  let nextMs = Number.NEGATIVE_INFINITY
  return (client) => {
    if (clock.nowMs() < nextMs) return
    nextMs = clock.nowMs() + QUOTA_LOG_INTERVAL_MS
    log.warn('API client has too many connections', { client, limit: MAX_CONNECTIONS_PER_CLIENT })
  }
}

/** Two daemons in one network namespace would keep undoing each other's changes to the kernel. */
async function isServedByDaemonOfThisHost(address: string): Promise<boolean> {
  const access = await fetchApi<ApiAccess>(address, ACCESS_PATH).catch(
    ignoreError(...DAEMON_UNAVAILABLE),
  )
  if (access?.runId === undefined) return false
  // The listener may also be an SSH tunnel to the daemon of another host.
  return access.namespace === identifyNetworkNamespace()
}

/**
 * Starts listening, and returns the bound address. If the port is in use, that is reported
 * while the port is tried again in the background.
 */
async function listenOrRetry(
  { clock, health, scope }: Pick<DaemonContext, 'clock' | 'health' | 'scope'>,
  server: Server,
  address: string,
): Promise<string> {
  try {
    return await listen(server, address)
  } catch (error) {
    const isInUse =
      error instanceof NavstarError &&
      (error.cause as NodeJS.ErrnoException | undefined)?.code === 'EADDRINUSE'
    if (!isInUse) throw error
    health.set('API_PORT_TAKEN', error, { subject: address })
  }
  scope.run(async (signal) => {
    while (!server.listening) {
      await clock.sleep(BIND_RETRY_MS, { signal })
      await listen(server, address).catch(ignoreError('ADMIN_BIND_FAILED')) // The first error remains reported.
    }
    health.clear('API_PORT_TAKEN', address)
  })
  return address
}

function builtinRoutes(registry: Registry): ApiRoutes {
  return {
    ...createUiRoutes(UI_DIRECTORY),
    '/v1/openapi.json': async () => new RawResponse(await readFile(OPENAPI_PATH), {}),
    '/healthz': () => ({ isAlive: true }),
    ...metricsRoutes(registry),
  }
}

function tlsServer({ certificatePem: cert, keyPem: key }: ApiOptions): Server {
  const https = process.getBuiltinModule('node:https')
  return https.createServer({ ...TIMEOUTS, handshakeTimeout: TIMEOUTS.headersTimeout, cert, key })
}

/**
 * Closes the server and its connections when `scope` closes. The sockets are tracked here, because
 * Node.js' `closeAllConnections` misses those that are still in the TLS handshake.
 */
function closeWith(scope: Scope, server: Server): void {
  const sockets = new Set<{ destroy(): void }>()
  server.on('connection', (socket) => {
    sockets.add(socket)
    socket.once('close', () => sockets.delete(socket))
  })
  scope.defer(async () => {
    server.close()
    for (const socket of sockets) socket.destroy()
    await once(server, 'close')
  })
}

async function listen(server: Server, address: string): Promise<string> {
  const attempt = `listen on ${address}`
  const endpoint = parseEndpoint(address)
  if (endpoint === undefined) throw new NavstarError('CONFIG_INVALID', { attempt })
  try {
    server.listen({ host: endpoint.address, port: endpoint.port, exclusive: true })
    await once(server, 'listening')
  } catch (cause) {
    throw new NavstarError('ADMIN_BIND_FAILED', { attempt, cause })
  }
  const bound = server.address()
  const port = typeof bound === 'object' && bound !== null ? bound.port : endpoint.port
  return formatEndpoint({ ...endpoint, port })
}

/** The routes and credentials that all listeners share. */
interface ServerState extends ApiTokens {
  readonly routes: ApiRoutes
  readonly events: EventServer
  readonly access: ApiAccess
  readonly isBehindAdminRouter: boolean
  readonly log: Log
}

const CONTENT_SECURITY_POLICY = [
  ...['default-src', 'base-uri', 'form-action', 'frame-ancestors'].map((name) => `${name} 'none'`),
  ...['script-src', 'style-src', 'connect-src', 'img-src'].map((name) => `${name} 'self'`),
]

const HEADERS = new Map([
  ['content-type', 'application/json'],
  ['cache-control', 'no-store'],
  ['content-security-policy', CONTENT_SECURITY_POLICY.join('; ')],
  ['referrer-policy', 'same-origin'],
  ['x-content-type-options', 'nosniff'],
])

/** A key rotation lists the ids of all members. */
const MAX_BODY_BYTES = 1024 * 1024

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
  NODE_TIMEOUT: 504,
  NOT_READY: 503,
  STORE_MOVE_FAILED: 409,
  TASK_UNKNOWN: 404,
  VIP_UNKNOWN: 404,
}

function handleRequest(
  response: ServerResponse,
  listener: ListenerKind,
  shared: ServerState,
): Promise<void> {
  const { req: request } = response
  return respond(response, shared.log, () => {
    const isProxied =
      shared.isBehindAdminRouter && listener === 'loopback' && isDcosNetRead(request)
    if (!isProxied) authorize(request, listener, shared)
    return dispatch(response, listener, shared)
  })
}

/** Runs `handle`, which sends the response. A thrown error becomes a JSON error response. */
async function respond(
  response: ServerResponse,
  log: Log,
  handle: () => Promise<void>,
): Promise<void> {
  const { req: request } = response
  response.setHeaders(HEADERS)
  try {
    await handle()
  } catch (thrown) {
    // The URL's query string is left out of errors and logs, because it may contain a token.
    const attempt = `${request.method} ${request.url?.split('?')[0]}`
    const error = toNavstarError(thrown, attempt)
    if (error.code === 'UNEXPECTED') log.error('API request failed', { attempt, error })
    if (error.code === 'ADMIN_TOKEN_NEEDED') {
      // A `WWW-Authenticate: Basic` header makes the browser prompt for the API token. POST
      // requests get `Bearer` instead, because the web UI shows its own prompt for them.
      const scheme = request.method === 'POST' ? 'Bearer' : 'Basic'
      response.setHeader('www-authenticate', `${scheme} realm="navstar"`)
    }
    send(response, jsonResponse(error, STATUS_BY_CODE[error.code] ?? 500))
  }
}

async function dispatch(
  response: ServerResponse,
  listener: ListenerKind,
  shared: ServerState,
): Promise<void> {
  const { method = 'GET', url = '/' } = response.req
  const { pathname, query } = findApiRoute(shared.routes, url)
  const attempt = `${method} ${pathname}`
  if (attempt === `GET ${EVENTS_PATH}`) return shared.events.serve(query.getAll('path'), response)
  if (attempt === `GET ${ACCESS_PATH}`) {
    // This response may contain the API token, so it is handled here and not by a regular route.
    // Regular routes can also be read through event streams and by peers, which must never see the
    // token.
    const token = listener === 'socket' ? shared.token : undefined
    return send(response, jsonResponse({ ...shared.access, token }))
  }
  return callRoute(response, shared.routes)
}

async function callRoute(response: ServerResponse, routes: ApiRoutes): Promise<void> {
  const { method = 'GET', url = '/', headers } = response.req
  const { pathname, query, get, post } = findApiRoute(routes, url)
  const attempt = `${method} ${pathname}`
  const handler = { GET: get, HEAD: get, POST: post }[method]
  if (handler === undefined) {
    const allowed = [get && 'GET, HEAD', post && 'POST'].filter((name) => name !== undefined)
    if (allowed.length === 0)
      throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `find ${pathname}` })
    response.setHeader('allow', allowed.join(', '))
    throw new NavstarError('ADMIN_METHOD_REFUSED', { attempt })
  }
  const body = method === 'POST' ? await readBody(response.req) : undefined
  const result = await handler(query, body, headers)
  send(response, result instanceof RawResponse ? result : jsonResponse(result))
}

async function readBody(request: IncomingMessage): Promise<unknown> {
  const attempt = 'read the request body'
  const chunks: Buffer[] = []
  let sizeBytes = 0
  for await (const chunk of request as AsyncIterable<Buffer>) {
    sizeBytes += chunk.length
    if (sizeBytes > MAX_BODY_BYTES)
      throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause: 'it exceeds 1 MiB' })
    chunks.push(chunk)
  }
  if (sizeBytes === 0) return undefined
  try {
    return JSON.parse(Buffer.concat(chunks).toString()) as unknown
  } catch (cause) {
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause })
  }
}

function jsonResponse(value: unknown, status = 200): RawResponse {
  return new RawResponse(`${JSON.stringify(value ?? null)}\n`, {}, status)
}

/** Writes an HTTP response. Node.js omits the body for HEAD requests and for status 304. */
function send(response: ServerResponse, { status, body, headers }: RawResponse): void {
  const sizeBytes = Buffer.byteLength(body)
  limitUnreadBytes(response, sizeBytes)
  response.writeHead(status, {
    'content-length': sizeBytes,
    ...(!response.req.complete && { connection: 'close' }),
    ...headers,
  })
  response.end(body)
}
