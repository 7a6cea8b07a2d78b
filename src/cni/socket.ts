/** A unix socket that answers lines: one question, one answer, then it closes. */
import { createServer, type Server, type Socket } from 'node:net'
import { NavstarError } from '../base/error.ts'
import type { Closeable } from '../base/scope.ts'
import { listenForOwner } from '../base/unix-socket.ts'

/** Open connections; further ones wait in the kernel's queue or are refused. */
const CONNECTION_LIMIT = 1024
/** A connection that says nothing for this long is closed; answers may take longer. */
const SILENCE_MS = 10_000

/** In characters; the largest configurations have a few thousand. */
const LONGEST_LINE = 4 << 20

/**
 * Listens at a path that only root can open, in place of a daemon that is gone.
 *
 * @param answer answers a line with a line; must not throw
 * @throws NavstarError CNI_BIND_FAILED, also when another daemon listens there
 */
export async function listenForLines(
  path: string,
  answer: (line: string) => Promise<string>,
): Promise<Closeable> {
  const sockets = new Set<Socket>()
  const server = createServer((socket) => {
    sockets.add(socket)
    socket.on('error', () => socket.destroy()) // a runtime that was killed
    socket.once('close', () => sockets.delete(socket))
    converse(socket, answer)
  })
  server.maxConnections = CONNECTION_LIMIT
  try {
    await listenForOwner(server, { path, backlog: CONNECTION_LIMIT })
  } catch (cause) {
    throw new NavstarError('CNI_BIND_FAILED', { attempt: `listen on ${path}`, cause })
  }
  return { close: () => close(server, sockets) }
}

function converse(socket: Socket, answer: (line: string) => Promise<string>): void {
  let line = ''
  socket.setEncoding('utf8')
  socket.setTimeout(SILENCE_MS, () => socket.destroy())
  socket.on('data', (chunk: string) => {
    line += chunk
    const end = line.indexOf('\n')
    if (line.length > LONGEST_LINE) socket.destroy()
    if (end < 0 || socket.destroyed) return
    socket.removeAllListeners('data').setTimeout(0).resume()
    void answer(line.slice(0, end)).then((text) => socket.end(`${text}\n`))
  })
}

/** Stops listening, then lets answers that are under way end. */
function close(server: Server, sockets: ReadonlySet<Socket>): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>()
  server.close(() => resolve())
  for (const socket of sockets) socket.resume()
  return promise
}
