/** HTTP and TCP servers that are closed after the test. */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { createServer, type IncomingMessage, type RequestListener } from 'node:http'
import { createServer as createHttpsServer } from 'node:https'
import {
  type AddressInfo,
  createServer as createTcpServer,
  type Server,
  type Socket,
} from 'node:net'
import { onTestFinished } from 'vitest'
import { LOOPBACK } from '../../loopback.ts'

/** A running test server. */
export interface TestServer {
  readonly url: string
  /** The received requests with their bodies, in order. */
  readonly requests: readonly { readonly message: IncomingMessage; readonly body: string }[]
  close(): Promise<void>
}

/** Serves HTTP, or HTTPS with a `pem` from {@link selfSigned}. The handler runs once the body is read. */
export async function serveHttp(
  handler: RequestListener,
  { host = LOOPBACK, pem }: { readonly host?: string; readonly pem?: string } = {},
): Promise<TestServer> {
  const requests: { message: IncomingMessage; body: string }[] = []
  const server = pem === undefined ? createServer() : createHttpsServer({ key: pem, cert: pem })
  server.on('request', async (message: IncomingMessage, response) => {
    let body = ''
    for await (const chunk of message) body += String(chunk)
    requests.push({ message, body })
    handler(message, response)
  })
  const at = await listen(server, host, () => server.closeAllConnections())
  return { ...at, url: `${pem === undefined ? 'http' : 'https'}://${at.host}`, requests }
}

/** Serves raw TCP. The handler receives each connection after its first bytes arrive. */
export async function serveBytes(
  handler: (socket: Socket, request: string) => void,
): Promise<TestServer> {
  const sockets = new Set<Socket>()
  const server = createTcpServer((socket) => {
    sockets.add(socket)
    socket.on('error', () => undefined)
    socket.on('data', (bytes) => handler(socket, bytes.toString()))
  })
  const at = await listen(server, LOOPBACK, () => {
    for (const socket of sockets) socket.destroy()
  })
  return { ...at, url: `http://${at.host}`, requests: [] }
}

async function listen(server: Server, address: string, disconnect: () => void) {
  await once(server.listen(0, address), 'listening')
  const close = async () => {
    const closed = Promise.withResolvers<void>()
    server.close(() => closed.resolve())
    disconnect()
    await closed.promise
  }
  onTestFinished(close)
  return { host: `${address}:${(server.address() as AddressInfo).port}`, close }
}

/** Returns a key and certificate for the loopback addresses in one PEM, or undefined without openssl. */
export function selfSigned(): string | undefined {
  const options = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1,IP:${LOOPBACK} -keyout - -out -`
  try {
    const stdio = ['ignore', 'pipe', 'ignore'] as const
    return execFileSync('openssl', options.split(' '), { encoding: 'utf8', stdio: [...stdio] })
  } catch {
    return undefined
  }
}
