import { beforeEach, expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import type { ServiceBackend } from '../../src/l4lb/dataplane/dataplane.ts'
import type { BackendRecord, BackendRecordKey } from '../../src/model/backend.ts'
import { formatEndpoint, type Service, type ServiceKey } from '../../src/model/vip.ts'
import { SilentBackends } from '../../src/reaper/silent-backends.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { ip, record } from '../l4lb/records.ts'
import { service, servicesOf } from '../l4lb/services.ts'

const BOTH = service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080')
const FIRST = service('tcp/11.0.0.1/80', '10.0.0.1:8080')
const DATAGRAMS = service('udp/11.0.0.1/80', '10.0.0.2:8080')

const SECOND = record({ address: ip('10.0.0.2') })

let backends: Table<BackendRecordKey, BackendRecord>
let clock: VirtualClock
let services: Table<ServiceKey, Service>
/** Endpoints with open connections. */
let connected: Set<string>
/** The addresses that respond to probes. */
let present: Set<string>
let asked: string[]
let ended: string[]

beforeEach(async () => {
  clock = new VirtualClock()
  services = new Table()
  connected = new Set(['10.0.0.1:8080', '10.0.0.2:8080'])
  present = new Set(['10.0.0.1'])
  asked = []
  ended = []
  services.replace(servicesOf(BOTH, DATAGRAMS))
  const textsOf = (members: readonly ServiceBackend[]) =>
    members.map(({ backend }) => formatEndpoint(backend))
  const ctx = testContext(clock)
  backends = new Table()
  backends.replace(new Map([[SECOND.key, SECOND]]))
  new SilentBackends(ctx, {
    services,
    backends,
    members: new Table(),
    dataplane: {
      connectedBackends: async (members) =>
        members.filter(({ backend }) => connected.has(formatEndpoint(backend))),
      terminateConnections: async (members) => {
        ended.push(...textsOf(members))
        for (const text of textsOf(members)) connected.delete(text)
      },
    },
    relayResets: (_, terminate) => terminate(),
    isReachable: async ({ address }) => {
      asked.push(address)
      return present.has(address)
    },
  })
  return () => ctx.scope.close()
})

const SUSPECTED: Service = {
  ...BOTH,
  backends: BOTH.backends.map((each, at) =>
    at === 1 ? { ...each, weight: 0, drainReason: 'suspect' } : each,
  ),
}

test.for([FIRST, SUSPECTED])('ends connections after 30 s of silence (%#)', async (after) => {
  services.replace(servicesOf(after))
  await clock.advance(30_000)
  expect(ended).toEqual([])
  await clock.advance(3000)
  expect(ended).toEqual(['10.0.0.2:8080'])
})

test('keeps silent connections until their service has another backend', async () => {
  services.replace(servicesOf())
  await clock.advance(300_000)
  expect(ended).toEqual([])
  services.replace(servicesOf(FIRST))
  await clock.advance(10_000)
  expect(ended).toEqual(['10.0.0.2:8080'])
})

test('ends the connections to a withdrawn backend that has vanished, even the last one', async () => {
  services.replace(servicesOf())
  backends.replace(new Map())
  await clock.advance(2100)
  expect(ended).toEqual(['10.0.0.2:8080'])
})

test('lets a withdrawn backend that has answered finish its connections after a pause', async () => {
  services.replace(servicesOf(FIRST))
  backends.replace(new Map())
  for (let round = 0; round < 3; round++) {
    present.add('10.0.0.2')
    await clock.advance(10_000)
    present.delete('10.0.0.2')
    await clock.advance(20_000)
  }
  expect(asked.length).toBeLessThan(20)
  expect(ended).toEqual([])
})

test('ignores a backend that is added again', async () => {
  services.replace(servicesOf(FIRST))
  await clock.advance(1_100)
  services.replace(servicesOf(BOTH))
  await clock.advance(60_000)
  expect(ended).toEqual([])
})

test('probes neither UDP backends nor backends without connections', async () => {
  connected.clear()
  services.replace(servicesOf(FIRST))
  await clock.advance(60_000)
  expect(asked).toEqual([])
})
