/**
 * `outage-main.ts ADDRESS:PORT…` sends a request for `navstar-load serve` to each target every 10 ms, on a
 * new connection. It prints `ready` once all have responded. When all have had an outage and have
 * recovered, it prints the longest time between two responses of each, in ms, and exits.
 */
import { connect } from 'node:net'
import { monotonicMs } from '../testbed/load/monotonic.ts'

const PERIOD_MS = 10
/** Shorter than the first retransmission of a SYN. */
const ATTEMPT_MS = 500
const MIN_OUTAGE_MS = 300
/** The time without an outage after which a target has recovered. */
const STABLE_MS = 2000
const REQUEST = Buffer.alloc(64, 'c')

const targets = process.argv.slice(2).map((text) => {
  const { hostname: host, port } = new URL(`tcp://${text}`)
  return {
    host,
    port: Number(port),
    answeredMs: 0,
    recoveredMs: Number.POSITIVE_INFINITY,
    gapMs: 0,
  }
})
let isReady = false

function record(target: (typeof targets)[number]): void {
  const nowMs = monotonicMs()
  const gapMs = isReady ? nowMs - target.answeredMs : 0
  target.answeredMs = nowMs
  target.gapMs = Math.max(target.gapMs, gapMs)
  if (gapMs > MIN_OUTAGE_MS) target.recoveredMs = nowMs
  if (!isReady && targets.every(({ answeredMs }) => answeredMs > 0)) {
    isReady = true
    console.log('ready')
  }
  if (targets.some(({ answeredMs, recoveredMs }) => answeredMs < recoveredMs + STABLE_MS)) return
  console.log(JSON.stringify(targets.map((each) => each.gapMs)))
  process.exit()
}

setInterval(() => {
  for (const target of targets) {
    const socket = connect(target.port, target.host, () => socket.write(REQUEST))
    socket.setTimeout(ATTEMPT_MS, () => socket.destroy())
    socket.once('data', () => record(target))
    socket.on('error', () => undefined) // The outage is measured by the responses.
  }
}, PERIOD_MS)
