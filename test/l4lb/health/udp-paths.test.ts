import { expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { pingUdpHosts } from '../../../src/l4lb/health/udp-paths.ts'
import type { BackendRecord, BackendRecordKey } from '../../../src/model/backend.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../../src/model/vip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { ip, nodeId, record } from '../records.ts'
import { service } from '../services.ts'

test('pings the hosts of used UDP backends in turn, and sleeps without UDP services', async () => {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const numbers = Array.from({ length: 20 }, (_, index) => index + 2)
  const backends = numbers.map((number) =>
    record({ protocol: 'udp', address: ip(`10.0.0.${number}`), node: nodeId(number) }),
  )
  const records = new Table<BackendRecordKey, BackendRecord>()
  records.update(backends.map((each) => [each.key, each]))
  const statsd = service('udp/11.0.0.1/80', ...numbers.map((number) => `10.0.0.${number}:8080`))
  const counters = backends.map((each, index) => ({ ...each, connections: Number(index < 12) }))
  const dataplane = { statistics: async () => new Map([[serviceKeyOf(statsd), counters]]) }
  const services = new Table<ServiceKey, Service>()
  const pinged: NodeId[] = []
  const ping = (node: NodeId) => void pinged.push(node)
  ctx.scope.run((signal) => pingUdpHosts(ctx, { services, records, dataplane, ping }, signal))
  await clock.advance(10_000)
  expect(clock.sleeperCount).toBe(0)
  services.update([[serviceKeyOf(statsd), statsd]])
  await clock.advance(4000)
  expect(pinged).toHaveLength(16)
  expect(new Set(pinged)).toEqual(new Set(numbers.slice(0, 12).map(nodeId)))
})

test('notices new use within one interval, however long the counters took to arrive', async () => {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const backend = record({ protocol: 'udp', address: ip('10.0.0.2'), node: nodeId(2) })
  const records = new Table<BackendRecordKey, BackendRecord>()
  records.update([[backend.key, backend]])
  const statsd = service('udp/11.0.0.1/80', '10.0.0.2:8080', '10.0.0.3:8080')
  const services = new Table<ServiceKey, Service>()
  services.update([[serviceKeyOf(statsd), statsd]])
  let connections = 0
  const statistics = async () => {
    await clock.sleep(100, { signal: ctx.scope.signal })
    return new Map([[serviceKeyOf(statsd), [{ ...backend, connections }]]])
  }
  const pinged: NodeId[] = []
  const ping = (node: NodeId) => void pinged.push(node)
  const inputs = { services, records, dataplane: { statistics }, ping }
  ctx.scope.run((signal) => pingUdpHosts(ctx, inputs, signal))
  await clock.advance(3000)
  expect(pinged).toEqual([])
  connections = 1
  await clock.advance(2000)
  expect(pinged).toEqual([nodeId(2)])
})
