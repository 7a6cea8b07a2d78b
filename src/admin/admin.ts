/** UI, API and metrics: on loopback, on a unix socket, and with TLS for other hosts. */
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import type { Server } from 'node:http'
import type { Registry } from 'prom-client'
import type { Clock } from '../base/clock.ts'
import { NavstarError } from '../base/error.ts'
import { http } from '../base/http.ts'
import type { Log } from '../base/log.ts'
import { OPENAPI_PATH, UI_DIRECTORY } from '../base/program-files.ts'
import type { Scope } from '../base/scope.ts'
import type { StateWriter } from '../base/state-writer.ts'
import { listenForOwner } from '../base/unix-socket.ts'
import type { AdminOptions } from '../model/admin-options.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { formatEndpoint } from '../model/vip.ts'
import { ACCESS_PATH } from './client.ts'
import { EVENTS_PATH, Events } from './events.ts'
import { metricResources } from './metrics/scrape.ts'
import type { Channel } from './request-guard.ts'
import { Reply, type Resources } from './resource.ts'
import { answerRequest, type Site } from './server.ts'
import { openToken } from './token.ts'
import { uiResources } from './ui-files.ts'

export type { Resources } from './resource.ts'

/** What the server answers from. */
export interface AdminContent {
  readonly registry: Registry
  readonly resources: Resources
}

interface World {
  readonly clock: Clock
  readonly log: Log
  readonly scope: Scope
  readonly state: StateWriter
}

/** Of each channel: strangers at the TLS port cannot lock out this host. */
const MAX_CONNECTIONS = 1024
const TIMEOUTS = { requestTimeout: 10_000, headersTimeout: 5_000 }

/**
 * Serves until the scope closes. A socket that cannot be made is only logged: the disk may be read-only.
 *
 * @param content who asks before it is there waits for it
 * @returns where it listens, with the ports that the system chose for port 0
 * @throws NavstarError `ADMIN_BIND_FAILED`, `CONFIG_INVALID` when an address is none
 */
export async function startAdmin(
  options: AdminOptions,
  content: AdminContent | Promise<AdminContent>,
  world: World,
): Promise<{ readonly address: string; readonly tlsAddress: string | undefined }> {
  const { log, scope, state } = world
  const { socketPath, readToken, tlsListen } = options
  const site = Promise.withResolvers<Site>()
  const serve = (channel: Channel, server = http.createServer(TIMEOUTS)) => {
    server.maxConnections = MAX_CONNECTIONS
    server.on('request', async (_, reply) => answerRequest(reply, channel, await site.promise))
    server.once('listening', () => {
      server.on('error', (error) => log.warn('admin server failed', { error }))
    })
    closeWith(scope, server)
    return server
  }
  const address = await listen(serve('loopback'), options.listen)
  const tlsAddress = tlsListen && (await listen(serve('tls', tlsServer(options)), tlsListen))
  await listenForOwner(serve('socket'), { path: socketPath }).catch((error) =>
    log.warn('no admin socket: changes need the token', { path: socketPath, error }),
  )
  const token = options.token ?? (await openToken(options.tokenPath, state, log))
  const siteOf = (given: AdminContent): Site => {
    const resources: Resources = {
      ...ownResources(given.registry),
      ...given.resources,
      '/v1': () => [...Object.keys(resources), ACCESS_PATH, EVENTS_PATH].sort(),
    }
    const access = { runId: randomUUID(), socketPath }
    return { resources, events: new Events(resources, world), access, token, readToken, log }
  }
  site.resolve(Promise.resolve(content).then(siteOf))
  return { address, tlsAddress }
}

function ownResources(registry: Registry): Resources {
  return {
    ...uiResources(UI_DIRECTORY),
    '/v1/openapi.json': async () => new Reply(await readFile(OPENAPI_PATH), {}),
    '/healthz': () => ({ isAlive: true }),
    ...metricResources(registry),
  }
}

function tlsServer({ certificatePem: cert, keyPem: key }: AdminOptions): Server {
  const https = process.getBuiltinModule('node:https')
  return https.createServer({ ...TIMEOUTS, handshakeTimeout: TIMEOUTS.headersTimeout, cert, key })
}

/** `closeAllConnections` would miss those that are still in their TLS handshake. */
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
