import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { silentLog } from '../../src/base/log.ts'
import { seededRandom } from '../../src/base/random.ts'
import { Table } from '../../src/base/table.ts'
import { RpcEndpoint } from '../../src/gossip/rpc.ts'
import type { Member, NodeId } from '../../src/model/node.ts'
import { serviceKeyOf } from '../../src/model/vip.ts'
import type { BackendTrafficCounters, MonitorL4lb } from '../../src/monitor/inputs.ts'
import { Aggregator } from '../../src/monitor/traffic/aggregate.ts'
import { toTrafficStats } from '../../src/monitor/traffic/counts.ts'
import { SAMPLE_COUNT, TrafficHistory } from '../../src/monitor/traffic/history.ts'
import { TrafficMeter } from '../../src/monitor/traffic/meter.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { ip, nodeId, port } from '../l4lb/records.ts'

const IDLE = { requests: 0, failures: 0 }

describe('history', () => {
  it('returns a sample within its documented precision', () => {
    const count = fc.integer({ min: 10, max: 5_000_000 })
    const power = fc.integer({ min: 3, max: 20 })
    const isPrecise = fc.property(count, power, fc.nat(6), (connections, fast, slower) => {
      const requests = connections / 10
      const counts = { requests, failures: requests, times: { [fast]: 9, [fast + slower]: 1 } }
      const history = new TrafficHistory()
      history.add(new Map([['web', counts]]), IDLE)
      const [given, kept] = [toTrafficStats(counts), toTrafficStats(history.of('web').get('0'))]
      const errorOf = (key: keyof typeof kept) =>
        Math.abs(Number(kept[key]) / Number(given[key]) - 1)
      expect(errorOf('attemptsPerSecond')).toBeLessThan(0.02)
      expect(errorOf('failuresPerSecond')).toBeLessThan(0.07)
      expect(Math.max(errorOf('p50Ms'), errorOf('p99Ms'))).toBeLessThan(0.2)
    })
    fc.assert(isPrecise)
  })

  it('has gaps for unmeasured steps, and no samples from the previous user of a slot', () => {
    const history = new TrafficHistory()
    for (let step = 0; step < 5; step++) history.add(new Map([['old', { requests: 5 }]]), IDLE)
    for (let step = 0; step < SAMPLE_COUNT; step++) history.add(new Map(), IDLE)
    history.add(new Map([['new', { requests: 2 }]]), IDLE)
    history.add(new Map(), undefined)
    const steps = history.of('new')
    expect([steps.size, steps.has('0')]).toEqual([SAMPLE_COUNT - 1, false])
    expect([...steps].filter(([, { requests }]) => requests)).toEqual([
      ['1', { requests: 2, failures: 0 }],
    ])
  })
})

it('the meter counts neither old counters nor a reset as traffic', async () => {
  const clock = new VirtualClock()
  const service = {
    address: ip('11.0.0.1'),
    port: port(80),
    protocol: 'tcp',
    backends: [],
  } as const
  const services: MonitorL4lb['services'] = new Table()
  services.update([[serviceKeyOf(service), service]])
  let rows: BackendTrafficCounters[] = []
  const statistics = async () => new Map([[serviceKeyOf(service), rows]])
  const meter = new TrafficMeter(
    { services, dataplane: { statistics, openConnections: async () => [] } },
    clock,
  )
  const rates: (number | undefined)[] = []
  for (const connections of [5000, 5100, undefined, 5130, 20]) {
    rows = connections ? [{ address: ip('10.0.0.1'), port: port(1), connections }] : []
    clock.leap(10_000)
    rates.push((await meter.step()).get('11.0.0.1:80')?.requests)
  }
  expect(rates).toEqual([undefined, 10, undefined, 3, 2])
})

it('the history includes the attempts to reach a service without backends', async () => {
  const clock = new VirtualClock()
  const dataplane = { statistics: async () => new Map(), openConnections: async () => [] }
  const rejected = new Map<string, number>()
  const meter = new TrafficMeter({ services: new Table(), dataplane }, clock, () => rejected)
  await meter.step()
  rejected.set('db.shop:5432', 10)
  clock.leap(10_000)
  await meter.step()
  expect(meter.history.of('db.shop:5432').get('0')).toEqual({ requests: 1, failures: 1 })
})

describe('a traffic query to 1,100 nodes', () => {
  const ids = Array.from({ length: 1100 }, (_, index) => nodeId(index + 1))

  /** Each node counts one request. */
  async function call(isDeaf: (node: NodeId) => boolean) {
    const clock = new VirtualClock()
    const members = new Table<NodeId, Member>()
    members.update(
      ids.map((id) => [id, { endpoint: { address: ip('10.0.0.1'), port: 1 } } as Member]),
    )
    const all = new Map<NodeId | undefined, RpcEndpoint>()
    const sent = new Map<NodeId, number>()
    const [first] = ids.map((self) => {
      const rpc = new RpcEndpoint(
        { clock, log: silentLog },
        {
          self,
          members,
          send: ({ node }, message) => {
            sent.set(self, (sent.get(self) ?? 0) + 1)
            all.get(node)?.receive(self, [message])
          },
        },
      )
      if (!isDeaf(self)) all.set(self, rpc)
      return new Aggregator(
        { self, rpc },
        seededRandom(1),
        async () => new Map([['web', { requests: 1 }]]),
      )
    })
    const asked = first?.query({ topic: 'services', subject: '' }, ids.slice(1))
    await clock.advance(3_000)
    return { ...(await asked), mostSent: Math.max(...sent.values()) }
  }

  it('counts each node once, and no node queries more than 32 peers', async () => {
    const { tally, missing, mostSent } = await call(() => false)
    expect([tally?.get('web')?.requests, missing?.size, mostSent]).toEqual([1100, 0, 32 + 1])
  })

  it('lists every node that is missing from the sum', async () => {
    const isDeaf = (node: NodeId) => ids.indexOf(node) % 13 === 12
    const { tally, missing = new Map() } = await call(isDeaf)
    expect(ids.filter((id) => isDeaf(id) && !missing.has(id))).toEqual([])
    expect(tally?.get('web')?.requests).toBe(1100 - missing.size)
    expect(missing.size).toBeLessThan(250)
  })
})
