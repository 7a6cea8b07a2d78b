/**
 * A client that keeps sending requests to the targets that its parent process supplies. For each
 * address it opens new TCP connections and UDP sockets, and also uses one of each for the whole
 * run. No request is retried, so a single lost datagram counts as a failure.
 */
import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { Resolver } from 'node:dns/promises'
import type { EventEmitter } from 'node:events'
import { connect } from 'node:net'
import { networkInterfaces } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { monotonicMs } from '../load/monotonic.ts'
import { DNS_ADDRESS } from '../network/addresses.ts'
import type {
  CallTarget,
  ClientPlan,
  ClientReport,
  LookupTarget,
  RequestFailure,
} from './client-protocol.ts'

const TIMEOUT_MS = 3000
/** The pause after each request of one kind. The targets take turns. */
const PAUSE_MS = 40
const REPORT_INTERVAL_MS = 250
const UDP_PORTS = 20_000
/** False in an overlay container, whose network has only IPv4. */
const HAS_IPV6 = networkInterfaces()['eth0']?.some(({ address }) => address.startsWith('fd'))

/** A TCP connection or a connected UDP socket. */
interface Channel {
  /** Sends one message and returns the answer. */
  ask(): Promise<string>
  close(): void
}

let plan: ClientPlan = { calls: [], lookups: [], generation: 0 }
let requests = 0
/**
 * The clients of a host send in step. With equal source ports, a masqueraded datagram and one of the
 * host could be created with the same reply tuple at once, and conntrack would drop one of them.
 */
let udpSockets = randomInt(UDP_PORTS)
let failures: RequestFailure[] = []
const inProgress = new Set<{ readonly startedMs: number }>()
const openChannels = new Map<string, Channel>()

function toChannel(socket: EventEmitter, send: () => void, close: () => void): Channel {
  let answer = Promise.withResolvers<string>()
  let broken: Error | undefined
  const fail = (error: Error) => {
    broken = error
    answer.reject(error)
  }
  answer.promise.catch(() => undefined)
  for (const event of ['data', 'message']) socket.on(event, (data) => answer.resolve(String(data)))
  socket.on('error', fail)
  socket.on('end', () => fail(new Error('closed by the server')))
  const ask = async () => {
    if (broken !== undefined) throw broken
    answer = Promise.withResolvers()
    // The answer may be waiting unread if this process was not scheduled, so poll once more.
    const timer = setTimeout(() => setImmediate(answer.reject, new Error('timeout')), TIMEOUT_MS)
    send()
    return answer.promise.finally(() => clearTimeout(timer))
  }
  return { ask, close }
}

function openTcp({ address, port }: CallTarget): Channel {
  const socket = connect({ host: address, port, noDelay: true })
  return toChannel(
    socket,
    () => socket.write('?'),
    () => socket.destroy(),
  )
}

/**
 * Returns source ports in order, below the ephemeral range. A random port could continue an earlier
 * flow in conntrack, whose backend was chosen before a fault.
 */
function takeUdpPort(): number {
  return 10_000 + (udpSockets++ % UDP_PORTS)
}

function openUdp({ address, port }: CallTarget, sourcePort = 0): Channel {
  const socket = createSocket(address.includes(':') ? 'udp6' : 'udp4')
  const connected = new Promise((resolve) => socket.once('connect', resolve))
  socket.bind(sourcePort, () => socket.connect(port, address))
  const send = () => void connected.then(() => socket.send('?'))
  return toChannel(socket, send, () => socket.close())
}

/** Runs one request and records its outcome. `request` returns a description of a wrong answer. */
async function record(
  kind: RequestFailure['kind'],
  { label, address }: CallTarget | LookupTarget,
  request: () => Promise<string | undefined>,
): Promise<void> {
  const started = { startedMs: monotonicMs() }
  const fail = (cause: string, isMisdirected: boolean) =>
    failures.push({
      kind,
      label,
      address,
      cause,
      isMisdirected,
      ...started,
      endedMs: monotonicMs(),
    })
  inProgress.add(started)
  try {
    const wrong = await request()
    if (wrong !== undefined) fail(`answered by ${wrong}`, kind !== 'dns')
  } catch (error) {
    fail((error as NodeJS.ErrnoException).code ?? String(error), false)
  }
  inProgress.delete(started)
  requests++
}

async function ask(channel: Channel, { servers }: CallTarget): Promise<string | undefined> {
  const answer = await channel.ask()
  return servers.includes(answer) ? undefined : answer
}

function callOnce(kind: 'tcp' | 'udp', target: CallTarget): Promise<void> {
  const channel = kind === 'tcp' ? openTcp(target) : openUdp(target, takeUdpPort())
  return record(kind, target, () => ask(channel, target).finally(channel.close))
}

/** Uses the long-lived channel to a target. It is absent from the map while a request uses it. */
async function callAgain(kind: 'tcp' | 'udp', target: CallTarget): Promise<void> {
  const { generation } = plan
  const key = `${kind} ${target.label} ${target.address}`
  const channel = openChannels.get(key) ?? (kind === 'tcp' ? openTcp(target) : openUdp(target))
  let isReusable = false
  openChannels.delete(key)
  await record(`open ${kind}`, target, async () => {
    const wrong = await ask(channel, target)
    isReusable = generation === plan.generation && !openChannels.has(key)
    return wrong
  })
  if (isReusable) openChannels.set(key, channel)
  else channel.close()
}

function lookUp(target: LookupTarget): Promise<void> {
  // A new resolver has an empty cache.
  const resolver = new Resolver({ timeout: TIMEOUT_MS, tries: 1 })
  resolver.setServers([DNS_ADDRESS])
  return record('dns', target, async () => {
    const { name, address } = target
    const found = await (address.includes(':') ? resolver.resolve6(name) : resolver.resolve4(name))
    return found.includes(address) ? undefined : found.join()
  })
}

/** Sends a request to each target in turn, without waiting for slow answers. */
async function repeat<T>(targets: () => readonly T[], send: (target: T) => Promise<void>) {
  for (let turn = 0; ; turn++) {
    const target = targets()[turn % targets().length]
    if (target !== undefined) void send(target)
    await sleep(PAUSE_MS)
  }
}

process.on('message', (next: ClientPlan) => {
  const labels = new Set(next.calls.map(({ label }) => label))
  for (const [key, channel] of openChannels) {
    if (next.generation === plan.generation && labels.has(key.split(' ')[1] ?? '')) continue
    channel.close()
    openChannels.delete(key)
  }
  plan = { ...next, calls: next.calls.filter(({ address }) => HAS_IPV6 || !address.includes(':')) }
})
process.once('disconnect', () => process.exit())
setInterval(() => {
  const settledMs = Math.min(monotonicMs(), ...[...inProgress].map(({ startedMs }) => startedMs))
  process.send?.({ requests, failures, settledMs } satisfies ClientReport)
  requests = 0
  failures = []
}, REPORT_INTERVAL_MS)

const calls = () => plan.calls
await Promise.all([
  repeat(() => plan.lookups, lookUp),
  ...(['tcp', 'udp'] as const).flatMap((kind) => [
    repeat(calls, (target) => callOnce(kind, target)),
    repeat(calls, (target) => callAgain(kind, target)),
  ]),
])
