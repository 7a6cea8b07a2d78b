import { afterEach, beforeEach, expect, test } from 'vitest'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { seededRandom } from '../../../src/base/random.ts'
import { Scope } from '../../../src/base/scope.ts'
import { MESOS_DEFAULTS } from '../../../src/discovery/config.ts'
import { pollAgentOverlay, pollMasterOverlay } from '../../../src/discovery/mesos/dcos-overlay.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { serveHttp } from './servers.ts'

const AGENT = {
  ip: '10.0.0.2',
  overlays: [
    {
      info: { name: 'dcos', subnet: '9.0.0.0/8', prefix: 24 },
      subnet: '9.0.2.0/24',
      backend: { vxlan: { vtep_ip: '44.128.0.2/20', vtep_mac: '70:b3:d5:80:00:02' } },
      state: { status: 'STATUS_OK' },
    },
  ],
}

let clock: VirtualClock
let scope: Scope
let answer: (path: string) => unknown
const asked: string[] = []

beforeEach(() => {
  clock = new VirtualClock()
  scope = new Scope((error) => {
    throw error
  })
  asked.length = 0
})
afterEach(() => scope.close())

/** Serves `answer` as JSON, or 404 if it is undefined. Returns the server's URL. */
async function serve(): Promise<string> {
  const { url } = await serveHttp((request, response) => {
    asked.push(`${request.method} ${request.url}`)
    const body = answer(request.url ?? '')
    response.writeHead(body === undefined ? 404 : 200, { 'content-type': 'application/json' })
    response.end(JSON.stringify(body ?? {}))
  })
  return url
}

function createContext() {
  return withHealth({ clock, random: seededRandom(1), log: silentLog, scope })
}

/** Advances the clock until the condition holds. */
async function until(condition: () => boolean): Promise<void> {
  await expect
    .poll(async () => {
      await clock.advance(5_000)
      return condition()
    })
    .toBe(true)
}

test('polls the agent’s module until it has an allocation, and keeps that during an outage', async () => {
  let isRegistered = false
  answer = () => (isRegistered ? AGENT : { ip: '10.0.0.2' })
  const url = await serve()
  const nodes = pollAgentOverlay(createContext(), MESOS_DEFAULTS, () => url)
  await until(() => asked.length > 1)
  expect(asked[0]).toBe('GET /overlay-agent/overlay')
  expect(nodes.snapshot.isComplete).toBe(false)

  isRegistered = true
  await until(() => nodes.snapshot.isComplete)
  const leases = [...nodes.snapshot.rows.values()].flatMap((node) => node.leases)
  expect(leases).toMatchObject([{ network: 'dcos', index: 2 }])

  const { revision } = nodes.snapshot
  answer = () => undefined
  const before = asked.length
  await until(() => asked.length > before + 1)
  expect(nodes.snapshot.revision).toBe(revision)
})

test('polls the module of the leading master', async () => {
  answer = () => ({ network: {}, agents: [AGENT, { ...AGENT, ip: '10.0.0.3' }] })
  const leader = await serve()
  const nodes = pollMasterOverlay(createContext(), MESOS_DEFAULTS, () => leader)
  await until(() => nodes.snapshot.isComplete)
  expect(asked).toEqual(['GET /overlay-master/state'])
  expect([...nodes.snapshot.rows.keys()].sort()).toEqual(['10.0.0.2', '10.0.0.3'])
})

test('keeps the allocation while a restarted module configures its networks again', async () => {
  const [first] = AGENT.overlays
  const second = {
    ...first,
    info: { name: 'blue', subnet: '12.0.0.0/8', prefix: 24 },
    subnet: '12.0.2.0/24',
  }
  const url = await serve()
  const nodes = pollAgentOverlay(createContext(), MESOS_DEFAULTS, () => url)
  for (const overlays of [
    [first, second],
    [],
    [first, { ...second, state: { status: 'STATUS_CONFIGURING' } }],
  ]) {
    answer = () => ({ ...AGENT, overlays })
    const before = asked.length
    await until(() => asked.length > before + 1 && nodes.snapshot.isComplete)
    expect([...nodes.snapshot.rows.values()][0]?.leases).toHaveLength(2)
  }
})
