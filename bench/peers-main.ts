/**
 * The part of `bench peers` that runs inside a network namespace. It performs each request that it
 * receives from its parent, and then replies. With `--serve` it is also every backend: it answers a
 * connection with the address that the connection was made to.
 */
import { Resolver } from 'node:dns/promises'
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import { request } from 'node:https'
import { connect, createServer } from 'node:net'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'

/** A call of the Kubernetes API server in this namespace. It is repeated until it succeeds. */
export interface ApiCall {
  readonly method: 'GET' | 'POST' | 'PUT'
  readonly path: string
  readonly body?: object
}

/** Connects to port 80 of a service until any backend answers, or until `backend` does. */
export interface ServiceProbe {
  /** The service's address, or its name if `nameServer` is set. */
  readonly service: string
  readonly nameServer?: string
  readonly backend?: string
  readonly pauseMs: number
}

export type PeerRequest = { readonly calls: readonly ApiCall[] } | ServiceProbe

const TIMEOUT_MS = 180_000
const ATTEMPT_TIMEOUT_MS = 50
const API_PAUSE_MS = 250

async function repeat(attempt: () => Promise<void>, pauseMs: number): Promise<void> {
  const endMs = performance.now() + TIMEOUT_MS
  for (;;) {
    try {
      return await attempt()
    } catch (error) {
      if (performance.now() > endMs) throw error
      await sleep(pauseMs)
    }
  }
}

async function callApi({ method, path, body }: ApiCall): Promise<void> {
  const headers = { authorization: 'Bearer bench', 'content-type': 'application/json' }
  const server = { host: '127.0.0.1', port: 6443, rejectUnauthorized: false }
  const call = request({ ...server, method, path, headers }).end(body && JSON.stringify(body))
  const [response] = (await once(call, 'response')) as [IncomingMessage]
  const answer = await text(response)
  if ((response.statusCode ?? 0) >= 300) throw new Error(`${method} ${path}: ${answer}`)
}

const addresses = new Map<string, string>()

async function resolve({ service, nameServer }: ServiceProbe): Promise<string> {
  const known = nameServer === undefined ? service : addresses.get(service)
  if (known !== undefined) return known
  const resolver = new Resolver()
  resolver.setServers([`${nameServer}`])
  // The resolver's own timeout has a lower limit, which would add up to a second to a cold start.
  const timer = setTimeout(() => resolver.cancel(), ATTEMPT_TIMEOUT_MS)
  const [address = ''] = await resolver.resolve4(service).finally(() => clearTimeout(timer))
  addresses.set(service, address)
  return address
}

async function probeOnce(probe: ServiceProbe): Promise<void> {
  const socket = connect({ host: await resolve(probe), port: 80, timeout: ATTEMPT_TIMEOUT_MS })
  socket.on('timeout', () => socket.destroy(new Error(`${probe.service} does not answer`)))
  const answer = await text(socket)
  if (answer !== (probe.backend ?? answer)) throw new Error(`${answer} answers`)
}

if (process.argv.includes('--serve')) {
  const server = createServer((socket) => {
    socket.on('error', () => undefined).end(`${socket.localAddress}`)
  })
  await once(server.listen(8080, '0.0.0.0'), 'listening')
}
process.on('message', async (message: PeerRequest) => {
  if ('calls' in message)
    for (const call of message.calls) await repeat(() => callApi(call), API_PAUSE_MS)
  else await repeat(() => probeOnce(message), message.pauseMs)
  process.send?.('done')
})
console.log('ready')
