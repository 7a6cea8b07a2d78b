/** HTTP plumbing for the simulated Mesos operator API: calls are POSTed and responses are JSON. */
import { createServer, type Server, type ServerResponse } from 'node:http'
import type { AddressInfo, Server as Socket } from 'node:net'
import { json } from 'node:stream/consumers'

/** Handles a call of the given type, e.g. `GET_STATE`. */
export type CallHandler = (call: string, response: ServerResponse) => void

/** Serves the API on a socket that is already listening. `findDocument` serves all other paths. */
export async function serveApi(
  socket: Socket,
  answer: CallHandler,
  findDocument?: (path: string) => object | undefined,
): Promise<Server> {
  const server = createServer((request, response) => {
    const isCall = request.method === 'POST' && request.url === '/api/v1'
    const document = findDocument?.(request.url ?? '')
    if (document !== undefined) return send(response, document)
    if (!isCall) return void response.writeHead(404).end()
    json(request).then(
      (call) => answer((call as { readonly type: string }).type, response),
      () => response.writeHead(400).end(), // Invalid JSON, or the client disconnected.
    )
  })
  server.keepAliveTimeout = 0 // Mesos never closes idle connections.
  const { promise, resolve } = Promise.withResolvers<void>()
  server.listen(socket, resolve)
  await promise
  return server
}

/** Closes a server and all its connections. */
export async function closeApi(server: Server | undefined): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>()
  if (server === undefined) return
  server.close(() => resolve())
  server.closeAllConnections()
  await promise
}

/** Returns the server's listening address, e.g. `127.0.0.1:40123`. */
export function addressOf(server: Server): string {
  const { address, port } = server.address() as AddressInfo
  return `${address}:${port}`
}

/** Sends a JSON response. Undefined fields are omitted, as in Mesos. */
export function send(response: ServerResponse, message: object): void {
  response.writeHead(200, { 'content-type': 'application/json' }).end(JSON.stringify(message))
}

/**
 * Encodes a message as a RecordIO frame.
 *
 * **Source:** Apache Mesos `docs/recordio.md`
 */
export function encodeRecord(message: object): string {
  const text = JSON.stringify(message)
  return `${Buffer.byteLength(text)}\n${text}`
}
