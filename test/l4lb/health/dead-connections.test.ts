import { beforeEach, expect, test } from 'vitest'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import type { ServiceBackend } from '../../../src/l4lb/dataplane/dataplane.ts'
import { DeadConnectionReaper } from '../../../src/l4lb/health/dead-connections.ts'
import { formatEndpoint, type Service, type ServiceKey } from '../../../src/model/vip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { service, servicesOf } from '../services.ts'

const BOTH = service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080')
const FIRST = service('tcp/11.0.0.1/80', '10.0.0.1:8080')
const DATAGRAMS = service('udp/11.0.0.1/80', '10.0.0.2:8080')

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
  const lost = new DeadConnectionReaper(withHealth({ clock, log: silentLog }), {
    services,
    dataplane: {
      connectedBackends: async (members) =>
        members.filter(({ backend }) => connected.has(formatEndpoint(backend))),
      terminateConnections: async (members) => {
        ended.push(...textsOf(members))
        for (const text of textsOf(members)) connected.delete(text)
      },
    },
    isReachable: async ({ address }) => {
      asked.push(address)
      return present.has(address)
    },
  })
  const stopping = new AbortController()
  const running = lost.run(stopping.signal)
  return async () => {
    stopping.abort()
    lost.close()
    await running
  }
})

test('terminates connections to a removed backend after two probes time out', async () => {
  services.replace(servicesOf(FIRST))
  await clock.advance(1_100)
  expect(asked).toEqual(['10.0.0.2'])
  expect(ended).toEqual([])
  await clock.advance(1_000)
  expect(ended).toEqual(['10.0.0.2:8080'])
  await clock.advance(300_000)
  expect(asked).toHaveLength(2)
})

test('checks backends that are removed close together in one pass', async () => {
  services.replace(servicesOf(FIRST))
  await clock.advance(500)
  services.replace(servicesOf())
  await clock.advance(500)
  expect(asked).toEqual(['10.0.0.2', '10.0.0.1'])
})

test('keeps connections while the address responds, and probes with backoff', async () => {
  present.add('10.0.0.2')
  services.replace(servicesOf(FIRST))
  await clock.advance(60_000)
  expect(asked).toHaveLength(6)
  expect(ended).toEqual([])
  present.delete('10.0.0.2')
  await clock.advance(180_000)
  expect(ended).toEqual(['10.0.0.2:8080'])
})

test('checks a newly removed backend promptly while earlier ones are in backoff', async () => {
  present.add('10.0.0.2')
  services.replace(servicesOf(FIRST))
  await clock.advance(70_000)
  present.delete('10.0.0.1')
  services.replace(servicesOf())
  await clock.advance(2_100)
  expect(ended).toEqual(['10.0.0.1:8080'])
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

test('treats all backends of a deleted service as removed', async () => {
  services.replace(servicesOf())
  await clock.advance(2_100)
  expect(ended).toEqual(['10.0.0.2:8080'])
})
