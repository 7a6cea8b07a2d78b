/**
 * A client of `echo-main.ts`: `exchange-main.ts BYTES URL…`, with the schemes `http` and `udp`. It prints a
 * JSON object with each URL's result: the address that the backend saw, or an error code.
 */
import { randomBytes } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { request } from 'node:http'
import { buffer } from 'node:stream/consumers'

/** Larger than one packet. */
const MAX_DATAGRAM_BYTES = 3000
const [size = '0', ...urls] = process.argv.slice(2)
const body = randomBytes(Number(size))

const TICK_MS = 50

/** Counts timer ticks, so that the time in which an overloaded machine does not run this process is left out. */
function timeout(durationMs: number): AbortSignal {
  const controller = new AbortController()
  let remainingMs = durationMs
  setInterval(() => {
    remainingMs -= TICK_MS
    if (remainingMs <= 0) controller.abort()
  }, TICK_MS).unref()
  return controller.signal
}

async function exchangeHttp(url: string): Promise<Buffer> {
  const signal = timeout(3000 + Math.ceil(body.length / 200))
  const sent = request(url, { method: 'POST', agent: false, signal }).end(body)
  return buffer((await once(sent, 'response'))[0])
}

/** The first fragmented datagram on a path may be lost to path MTU discovery. */
async function exchangeUdp({ hostname, port }: URL, datagram: Buffer): Promise<Buffer> {
  await using socket = createSocket(hostname.startsWith('[') ? 'udp6' : 'udp4')
  socket.connect(Number(port), hostname.replace(/^\[|\]$/g, ''))
  const sender = setInterval(() => socket.send(datagram), 100)
  const reply = new Promise<Buffer>((resolve, reject) => {
    socket.once('message', resolve)
    socket.on('error', (error: NodeJS.ErrnoException) => error.code === 'EMSGSIZE' || reject(error))
    timeout(3000).addEventListener('abort', () => reject({ code: 'ABORT_ERR' }))
  })
  return await reply.finally(() => clearInterval(sender))
}

async function exchange(url: string): Promise<string> {
  const isUdp = url.startsWith('udp:')
  const sent = isUdp ? body.subarray(0, MAX_DATAGRAM_BYTES) : body
  const reply = await (isUdp ? exchangeUdp(new URL(url), sent) : exchangeHttp(url))
  const end = reply.indexOf('\n')
  return reply.subarray(end + 1).equals(sent) ? reply.toString('utf8', 0, end) : 'DAMAGED'
}

const results = urls.map(async (url) => [url, await exchange(url).catch((error) => error.code)])
console.log(JSON.stringify(Object.fromEntries(await Promise.all(results))))
