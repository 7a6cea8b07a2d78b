/**
 * Opens connections at a constant rate, regardless of their outcome, until standard input closes.
 * Prints each finished attempt as a line of JSON (see `attempt.ts`).
 *
 * Usage: `--url http://11.0.0.1:80/ --per-second 200 --timeout-ms 900`. The timeout covers connect
 * and response, but not the time in which an overloaded machine does not run this process.
 */
import { connect } from 'node:net'
import { clearInterval, clearTimeout, setInterval, setTimeout } from 'node:timers'
import { parseArgs } from 'node:util'
import type { Attempt } from './attempt.ts'
import { monotonicMs } from './monotonic.ts'

const { values } = parseArgs({
  options: {
    url: { type: 'string', default: '' },
    'per-second': { type: 'string', default: '200' },
    'timeout-ms': { type: 'string', default: '900' },
  },
})
const { hostname, port } = new URL(values.url)
const target = { host: hostname.replace(/^\[|\]$/g, ''), port: Number(port || 80) }
const periodMs = 1000 / Number(values['per-second'])
const timeoutMs = Number(values['timeout-ms'])

let dueMs = monotonicMs()
/** The total time by which ticks came more than `MAX_LATE_MS` late. */
let stalledMs = 0
const ticker = setInterval(openDue, Math.max(1, periodMs / 2))
process.stdin.resume()
process.stdin.once('end', () => clearInterval(ticker))

/**
 * Opens all connections that are due, so that a late tick does not lower the rate. Catching up is
 * limited to `MAX_LATE_MS`, which avoids a burst after a long stall.
 */
function openDue(): void {
  const nowMs = monotonicMs()
  const stallMs = Math.max(0, nowMs - MAX_LATE_MS - dueMs)
  stalledMs += stallMs
  dueMs += stallMs
  for (; dueMs <= nowMs; dueMs += periodMs) open()
}

function open(): void {
  const startedMs = monotonicMs()
  const socket = connect(target)
  let answer = ''
  let isOver = false
  const end = (outcome: Pick<Attempt, 'backend' | 'failure'>): void => {
    if (isOver) return
    isOver = true
    socket.destroy()
    clearTimeout(timer)
    const attempt: Attempt = { startedMs, endedMs: monotonicMs(), ...outcome }
    process.stdout.write(`${JSON.stringify(attempt)}\n`)
  }
  const expireAfter = (delayMs: number, stalledBeforeMs = stalledMs): NodeJS.Timeout =>
    setTimeout(() => {
      if (stalledMs === stalledBeforeMs) end({ failure: 'TIMEOUT' })
      else timer = expireAfter(stalledMs - stalledBeforeMs)
    }, delayMs)
  let timer = expireAfter(timeoutMs)
  socket.once('connect', () => socket.write(`GET / HTTP/1.0\r\nHost: ${hostname}\r\n\r\n`))
  socket.on('data', (chunk) => (answer += chunk.toString()))
  socket.once('error', (error: NodeJS.ErrnoException) => end({ failure: error.code ?? 'ERROR' }))
  socket.once('end', () => {
    const backend = /^x-backend: (\S+)/im.exec(answer)?.[1]
    end(backend === undefined ? { failure: 'NO_ANSWER' } : { backend })
  })
}

const MAX_LATE_MS = 100
