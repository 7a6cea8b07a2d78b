/**
 * `http-main.ts HOST PORT PATH RATE FILE` sends RATE requests a second, each with its own lookup and connection.
 * It creates FILE after the first response, and prints an {@link HttpLoad} as JSON once FILE is removed.
 */
import { existsSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

export interface HttpLoad {
  served: number
  failedLookups: number
  /** Includes a proxy's status 503, with which it reports a failed connect. */
  failedConnects: number
  /** The requests that a server had accepted, but did not answer. */
  lostRequests: number
  longestWaitMs: number
}

type Outcome = Exclude<keyof HttpLoad, 'longestWaitMs'>

const TIMEOUT_MS = 25_000
const MAX_SECONDS = 600
const [host = '', port = '', path = '', rate = '', file = ''] = process.argv.slice(2)

function request(): Promise<Outcome> {
  const { promise, resolve } = Promise.withResolvers<Outcome>()
  const socket = connect({ host, port: Number(port), timeout: TIMEOUT_MS, autoSelectFamily: false })
  let outcome: Outcome = 'failedConnects'
  socket.on('connect', () => {
    outcome = 'lostRequests'
    socket.write(`GET ${path} HTTP/1.0\r\n\r\n`)
  })
  socket.once('data', (data) => {
    if (data.includes(' 200 ')) outcome = 'served'
    else if (data.includes(' 503 ')) outcome = 'failedConnects'
    socket.destroy()
  })
  socket.on('error', ({ syscall }: NodeJS.ErrnoException) => {
    if (syscall === 'getaddrinfo') outcome = 'failedLookups'
    // The reset of a closing listener can arrive before this process has seen the handshake.
    else if (socket.errored?.message.includes('ECONNRESET')) outcome = 'lostRequests'
  })
  socket.on('timeout', () => socket.destroy())
  socket.on('close', () => resolve(outcome))
  return promise
}

const endMs = performance.now() + MAX_SECONDS * 1000
while ((await request()) !== 'served' && performance.now() < endMs) await sleep(100)
writeFileSync(file, '')

const load: HttpLoad = {
  served: 0,
  failedLookups: 0,
  failedConnects: 0,
  lostRequests: 0,
  longestWaitMs: 0,
}
const requests: Promise<void>[] = []
for (
  let dueMs = performance.now();
  existsSync(file) && dueMs < endMs;
  dueMs += 1000 / Number(rate)
) {
  await sleep(Math.max(0, dueMs - performance.now()))
  const startMs = performance.now()
  const count = (outcome: Outcome) => {
    load[outcome]++
    load.longestWaitMs = Math.max(load.longestWaitMs, Math.round(performance.now() - startMs))
  }
  requests.push(request().then(count))
}
await Promise.all(requests)
console.log(JSON.stringify(load))
