import { beforeEach, expect, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import type { ConntrackEntry } from '../../../src/kernel/conntrack.ts'
import { ConnectionTerminator } from '../../../src/l4lb/balancer/connection-terminator.ts'
import { buildServices } from '../../../src/l4lb/balancer/desired-state.ts'
import type { Service, ServiceKey, VipOptions } from '../../../src/model/vip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { FakeNetwork } from '../dataplane/fake-nftables.ts'
import { ip, port, record } from '../records.ts'
import { type Services, service, servicesOf } from '../services.ts'

const BOTH = ['10.0.0.1:8080', '10.0.0.2:8080'] as const
const [FIRST, SECOND] = BOTH

let network: FakeNetwork
let clock: VirtualClock
let terminator: ConnectionTerminator
/** The services that are programmed. */
let held: Services

beforeEach(() => {
  network = new FakeNetwork()
  clock = new VirtualClock()
  held = new Map()
  start()
})

/** Creates a new terminator, as a restarted daemon does. */
function start(): void {
  terminator = new ConnectionTerminator({ clock, log: silentLog }, network.dataplane())
}

let clients = 40_000

/** Adds a conntrack entry for a flow from a VIP to a backend. */
function flow(key: string, to: string): ConntrackEntry {
  const { protocol, address, port } = service(key)
  const [host = '', number] = to.split(':')
  const client = { address: ip('10.0.0.9'), port: clients++ }
  const entry: ConntrackEntry = {
    protocol,
    original: { source: client, destination: { address, port } },
    reply: { source: { address: ip(host), port: Number(number) }, destination: client },
    timeoutSeconds: 30,
  }
  network.conntrack.insert(entry)
  return entry
}

/** Replaces the programmed services. */
function follow(desired: Services): void {
  const keys = new Set([...held.keys(), ...desired.keys()])
  held = desired
  for (const key of keys) terminator.onProgrammed(key, desired.get(key))
}

function serve(key: string, backends: readonly string[], options: VipOptions = {}): void {
  follow(servicesOf(web(key, backends, options)))
}

function web(key: string, backends: readonly string[], options: VipOptions = {}): Service {
  return { ...service(key, ...backends), options }
}

const left = (): readonly ConntrackEntry[] => network.conntrack.all

const UDP = 'udp/11.0.0.1/80'
const TCP = 'tcp/11.0.0.1/80'

test('flushes only the UDP flows of a removed backend, within 100 ms', async () => {
  serve(UDP, BOTH)
  await clock.advance(1_000)
  flow(UDP, FIRST)
  const saved = [flow(UDP, SECOND), flow('udp/11.0.0.2/80', FIRST), flow(TCP, FIRST)]
  serve(UDP, [SECOND])
  expect(left(), 'an answer may be on its way').toHaveLength(4)
  await clock.advance(40)
  expect(left()).toEqual(saved)
  flow(UDP, FIRST) // Created by a packet that was in flight during the first pass.
  await clock.advance(60)
  expect(left()).toEqual(saved)
})

test.for(['tcp', 'udp'] as const)(
  'keeps %s flows to the published port of a local container until that backend is removed',
  async (protocol) => {
    const local = { address: ip('172.17.0.2'), port: port(80) }
    const mapped = record({ protocol, local, options: { drain: 'reset' } })
    const services = buildServices([mapped], () => ip('11.0.0.1'), mapped)
    const [key = ''] = services.keys()
    const inherited = flow(key, `${mapped.address}:${mapped.port}`)
    follow(services)
    await clock.advance(1_000)
    expect(left()).toEqual([inherited])
    serve(key, ['10.0.0.77:8080'], { drain: 'reset' })
    await clock.advance(100)
    expect(left()).toEqual([])
  },
)

test('flushes the UDP flows of a deleted service', async () => {
  serve(UDP, BOTH)
  flow(UDP, FIRST)
  follow(new Map())
  await clock.advance(100)
  expect(left()).toEqual([])
})

test('keeps the new flows of a backend that returns immediately', async () => {
  serve(UDP, BOTH)
  await clock.advance(1_000)
  serve(UDP, [SECOND])
  await clock.advance(10)
  serve(UDP, BOTH)
  const fresh = flow(UDP, FIRST)
  await clock.advance(1_000)
  expect(left()).toEqual([fresh])
})

test('keeps the flows of a backend while it is being added again', async () => {
  serve(UDP, BOTH)
  await clock.advance(1_000)
  serve(UDP, [SECOND])
  const fresh = flow(UDP, FIRST)
  await terminator.pauseDuring(() => {
    terminator.onProgrammed('udp/11.0.0.2/80' as ServiceKey, undefined)
    return clock.advance(200)
  })
  serve(UDP, BOTH)
  await clock.advance(1_000)
  expect(left()).toEqual([fresh])
  serve(UDP, [SECOND])
  await clock.advance(100)
  expect(left()).toEqual([])
})

test('flushes pending UDP flows when the daemon stops', async () => {
  serve(UDP, BOTH)
  await clock.advance(1_000)
  flow(UDP, FIRST)
  const saved = flow(UDP, SECOND)
  serve(UDP, [SECOND])
  await terminator.close()
  expect(left()).toEqual([saved])
})

test.each([
  { what: 'of UDP', key: UDP, options: {}, afterMs: 0 },
  { what: 'of TCP when their time is over', key: TCP, options: { drain: 5 }, afterMs: 4_950 },
])('flushes stale flows at start-up, for a VIP $what', async (given) => {
  const { key, options, afterMs } = given
  flow(key, '10.0.0.3:8080')
  const saved = [flow(key, FIRST), flow(key, SECOND)]
  serve(key, BOTH, options)
  await clock.advance(afterMs)
  expect(left()).toHaveLength(3)
  await clock.advance(100)
  expect(left()).toEqual(saved)
})

test('does not treat backends added or removed during the start-up delay as stale', async () => {
  serve(TCP, [FIRST], { drain: 5 })
  const stray = flow(TCP, '10.0.0.3:8080')
  const leaving = flow(TCP, FIRST)
  await clock.advance(2_000)
  serve(TCP, [SECOND], { drain: 5 })
  const saved = flow(TCP, SECOND)
  expect(left()).toEqual([stray, leaving, saved])
  await clock.advance(3_100)
  expect(left()).toEqual([leaving, saved])
  await clock.advance(2_000)
  expect(left()).toEqual([saved])
})

test('flushes the flows of an obsolete service that a previous daemon programmed', async () => {
  flow(UDP, FIRST)
  terminator.onProgrammed(UDP as ServiceKey, undefined)
  await clock.advance(100)
  expect(left()).toEqual([])
})

test.each([
  { protocol: 'tcp', drain: 'reset', beforeMs: 0, afterMs: 100 },
  { protocol: 'udp', drain: 'reset', beforeMs: 0, afterMs: 100 },
  { protocol: 'tcp', drain: 5, beforeMs: 4_900, afterMs: 200 },
  { protocol: 'udp', drain: 5, beforeMs: 4_900, afterMs: 200 },
] as const)('a draining backend’s flows end: $protocol $drain', async (given) => {
  const { protocol, drain, beforeMs, afterMs } = given
  const key = `${protocol}/11.0.0.1/80`
  serve(key, BOTH, { drain })
  await clock.advance(1_000)
  flow(key, FIRST)
  const saved = [flow(key, SECOND), flow('tcp/11.0.0.2/80', FIRST)]
  serve(key, [`${FIRST} x0`, SECOND], { drain })
  await clock.advance(beforeMs / 2)
  serve(key, [`${FIRST} x0`, SECOND, '10.0.0.3:8080'], { drain }) // This must not restart the timer.
  await clock.advance(beforeMs / 2)
  expect(left()).toHaveLength(3)
  await clock.advance(afterMs)
  expect(left()).toEqual(saved)
})

test.each([
  ['suspect', TCP],
  ['suspect', UDP],
  ['starting', TCP],
] as const)(
  'a %s backend of %s keeps its connections despite `reset`',
  async (drainReason, key) => {
    serve(key, BOTH, { drain: 'reset' })
    await clock.advance(1_000)
    const open = flow(key, FIRST)
    const { backends, ...rest } = web(key, [`${FIRST} x0`, SECOND], { drain: 'reset' })
    const avoided = backends.map((each) => ({ ...each, drainReason }))
    follow(servicesOf({ ...rest, backends: avoided }))
    await clock.advance(10_000)
    expect(left()).toEqual([open])
  },
)

test('graceful draining terminates no TCP connection, even after the backend is removed', async () => {
  serve(TCP, BOTH)
  const open = flow(TCP, FIRST)
  serve(TCP, [`${FIRST} x0`, SECOND])
  serve(TCP, [SECOND])
  await clock.advance(10_000)
  expect(left()).toEqual([open])
})

test('a removed TCP backend gets its service’s drain time, even if the service is deleted', async () => {
  serve(TCP, BOTH, { drain: 5 })
  flow(TCP, FIRST)
  follow(new Map())
  await clock.advance(4_900)
  expect(left()).toHaveLength(1)
  await clock.advance(200)
  expect(left()).toEqual([])
})

test('the drain time of a backend restarts with the daemon', async () => {
  serve(TCP, [`${FIRST} x0`, SECOND], { drain: 5 })
  flow(TCP, FIRST)
  await clock.advance(4_000)
  await terminator.close()
  start()
  serve(TCP, [`${FIRST} x0`, SECOND], { drain: 5 })
  await clock.advance(4_000)
  expect(left()).toHaveLength(1)
  await clock.advance(1_100)
  expect(left()).toEqual([])
})

test('retries a termination that the kernel rejects', async () => {
  serve(UDP, BOTH)
  await clock.advance(1_000)
  flow(UDP, FIRST)
  const { conntrack } = network
  const end = conntrack.delete.bind(conntrack)
  let refusals = 2
  conntrack.delete = (flows) => (refusals-- > 0 ? Promise.reject(new Error('EIO')) : end(flows))
  serve(UDP, [SECOND])
  await clock.advance(1_500)
  expect(left()).toHaveLength(1)
  await clock.advance(1_000)
  expect(left()).toEqual([])
  refusals = 1_000
  serve(UDP, [])
  await clock.advance(60_000)
  expect(1_000 - refusals, 'for a while').toBe(10)
})

test('a change to graceful draining cancels the pending terminations', async () => {
  serve(TCP, [`${FIRST} x0`, SECOND], { drain: 5 })
  const open = [flow(TCP, FIRST), flow(TCP, '10.0.0.3:8080')]
  serve(TCP, [`${FIRST} x0`, SECOND])
  await clock.advance(10_000)
  expect(left()).toEqual(open)
})

test('the removal of a draining UDP backend ends its flows before the drain time', async () => {
  serve(UDP, [`${FIRST} x0`, SECOND], { drain: 60 })
  await clock.advance(1_000)
  flow(UDP, FIRST)
  serve(UDP, [SECOND], { drain: 60 })
  await clock.advance(100)
  expect(left()).toEqual([])
})

test('a backend that returns during the first pass is spared the second', async () => {
  serve(UDP, BOTH)
  await clock.advance(1_000)
  serve(UDP, [SECOND])
  clock.leap(30)
  serve(UDP, BOTH)
  await clock.advance(0)
  const fresh = flow(UDP, FIRST)
  await clock.advance(1_000)
  expect(left()).toEqual([fresh])
})

test('a UDP flow that began without a backend ends when the first backend arrives', async () => {
  serve(UDP, [])
  const untranslated = flow(UDP, '11.0.0.1:80')
  flow(UDP, SECOND)
  await clock.advance(1_000)
  expect(left()).toEqual([untranslated])
  serve(UDP, [FIRST])
  await clock.advance(100)
  expect(left()).toEqual([])
})
