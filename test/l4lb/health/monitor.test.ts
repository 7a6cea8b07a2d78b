import type { AddressInfo } from 'node:net'
import { createServer } from 'node:net'
import { beforeEach, describe, expect, test } from 'vitest'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import type {
  BackendStats,
  DataplaneKind,
  ServiceStats,
} from '../../../src/l4lb/dataplane/dataplane.ts'
import { HealthMonitor, probeEndpoint } from '../../../src/l4lb/health/monitor.ts'
import { type EndpointKey, toEndpointKey } from '../../../src/l4lb/health/outlier-detector.ts'
import type { BackendRecord, BackendRecordKey } from '../../../src/model/backend.ts'
import type { NodeId } from '../../../src/model/node.ts'
import type { ServiceKey } from '../../../src/model/vip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { LOOPBACK } from '../../loopback.ts'
import { ip, nodeId, port, record } from '../records.ts'

const ENDPOINT = { address: ip('10.0.0.1'), port: port(8080) }
const KEY = toEndpointKey('tcp', ENDPOINT)

let clock: VirtualClock
let health: HealthMonitor
let ended: AbortController
let latencyMs: number
let running: Promise<void> | undefined
let statistics: ServiceStats
let totals: ServiceStats
let failure: Error | undefined
let isAnswering: boolean
let seen: (readonly EndpointKey[])[]
let probes: number
let records: Table<BackendRecordKey, BackendRecord>
let suspects: NodeId[]
/** The duration of the next poll. */
let readingMs: number
let reported: ReadonlySet<EndpointKey>
let kind: DataplaneKind
let polls: number
let onTraffic: () => void
let onReports: () => void
let published: (readonly EndpointKey[])[]

beforeEach(() => {
  clock = new VirtualClock()
  statistics = new Map()
  totals = new Map()
  failure = undefined
  isAnswering = false
  seen = []
  probes = 0
  polls = 0
  onTraffic = () => undefined
  kind = 'ebpf'
  readingMs = 0
  reported = new Set()
  published = []
  suspects = []
  const other = { ...ENDPOINT, port: port(81), node: nodeId(2) }
  const backends = [record(ENDPOINT), record({ ...ENDPOINT, node: nodeId(1) }), record(other)]
  records = new Table()
  records.replace(new Map(backends.map((each) => [each.key, each])))
  ended = new AbortController()
  running = undefined
  latencyMs = 0
  health = new HealthMonitor(withHealth({ clock, log: silentLog }), {
    dataplane: {
      get kind() {
        return kind
      },
      onTraffic: async (listener) => {
        onTraffic = listener
      },
      statistics: async () => totals,
      healthCounters: async () => {
        polls++
        if (failure !== undefined) throw failure
        const takesMs = readingMs
        readingMs = 0
        if (takesMs > 0) await clock.sleep(takesMs, ended)
        return statistics
      },
    },
    probe: async () => {
      probes++
      if (latencyMs > 0) await clock.sleep(latencyMs, ended)
      return isAnswering ? 'accepted' : 'unanswered'
    },
    failureReports: {
      reportedByPeers: () => reported,
      publish: (failing) => published.push([...failing]),
      onChange: (listener) => {
        onReports = listener
      },
    },
    records,
    onChange: (ejected) => {
      if (seen.at(-1)?.join() !== [...ejected.keys()].join()) seen.push([...ejected.keys()])
    },
    onRemoteFailure: (node) => suspects.push(node),
  })
  return () => {
    ended.abort()
    return running
  }
})

function count(counters: Partial<BackendStats>, ...services: readonly string[]): void {
  const keys = services.length === 0 ? ['tcp/11.0.0.1/80'] : services
  const { connections = 0 } = counters
  const row = { ...ENDPOINT, failures: 0, connectTimes: [connections], ...counters }
  statistics = new Map(keys.map((key) => [key as ServiceKey, [row]] as const))
  onTraffic()
}

/** Runs the monitor for the given time. */
function pass(ms: number): Promise<void> {
  running ??= health.run(ended.signal)
  return clock.advance(ms)
}

describe('the health monitor', () => {
  test('avoids a slow backend once, takes its late answer, and reports nothing', async () => {
    ;[kind, isAnswering, latencyMs] = ['nftables', true, 1000]
    for (let pendingConnections = 1; pendingConnections < 20; pendingConnections++) {
      statistics = new Map([
        ['tcp/11.0.0.1/80' as ServiceKey, [{ ...ENDPOINT, pendingConnections }]],
      ])
      await pass(500)
    }
    expect(probes).toBeGreaterThan(3)
    expect(seen).toEqual([[KEY], []])
    expect(published.flat()).toEqual([])
  })

  test('ejects a failing backend, reports it to peers, probes it and restores it', async () => {
    count({})
    await pass(300)
    count({ failures: 5 })
    await pass(300)
    expect(seen).toEqual([[KEY]])
    await pass(3_000)
    expect(published.at(-1)).toEqual([KEY])
    expect(probes).toBeGreaterThan(2)
    expect(seen).toHaveLength(1)
    isAnswering = true
    await pass(2_500)
    expect(seen).toEqual([[KEY], []])
    expect(published.at(-1)).toEqual([])
    expect(suspects).toEqual([nodeId(1)])
  })

  test.for([
    { inUse: 10, reports: 3 },
    { inUse: 4, reports: 0 },
  ])('reports $reports of 3 silent backends on nftables if $inUse are in use', async (row) => {
    kind = 'nftables'
    const all = Array.from({ length: row.inUse }, (_, at) => ({
      ...ENDPOINT,
      port: port(100 + at),
    }))
    records.replace(new Map(all.map((each) => record(each)).map((each) => [each.key, each])))
    const key = 'tcp/11.0.0.1/80' as ServiceKey
    totals = new Map([[key, all.map((each) => ({ ...each, connections: 1 }))]])
    const silent = all.slice(0, 3).map((each) => ({ ...each, pendingConnections: 1 }))
    statistics = new Map([[key, silent]])
    await pass(1000)
    expect(seen.at(-1)).toHaveLength(3)
    expect(published.at(-1)).toHaveLength(row.reports)
  })

  test('suspects no node for a backend that several peers publish', async () => {
    const shared = record({ ...ENDPOINT, node: nodeId(2) })
    records.update([[shared.key, shared]])
    count({})
    await pass(300)
    count({ failures: 5 })
    await pass(300)
    expect({ seen, suspects }).toEqual({ seen: [[KEY]], suspects: [] })
  })

  test.for(['ebpf', 'nftables'] as const)(
    'rarely polls without traffic on %s',
    async (dataplane) => {
      kind = dataplane
      await pass(60_000)
      expect(polls).toBeLessThan(10)
    },
  )

  const DISTANT = [...Array.from({ length: 17 }, () => 0), 50]
  test.each([
    { name: 'a near backend goes out', connectTimes: [50], pendingConnections: 3, out: [[KEY]] },
    { name: 'a distant one stays', connectTimes: DISTANT, pendingConnections: 3, out: [] },
    { name: 'one lost packet is no sign', connectTimes: [50], pendingConnections: 1, out: [] },
  ])('after 200 ms without an answer, $name', async ({ connectTimes, pendingConnections, out }) => {
    count({ connectTimes })
    await pass(300)
    count({ connectTimes, pendingConnections, quietMs: 200 })
    await pass(30)
    expect(seen).toEqual(out)
  })

  test('is not delayed by one slow poll', async () => {
    count({})
    readingMs = 300
    await pass(1_000)
    count({ failures: 5 })
    await pass(600)
    expect(seen).toEqual([[KEY]])
  })

  test('sums a backend’s counters over all of its VIPs', async () => {
    count({}, 'tcp/11.0.0.1/80', 'tcp/11.0.0.2/80')
    await pass(300)
    count({ failures: 2 }, 'tcp/11.0.0.1/80', 'tcp/11.0.0.2/80')
    await pass(300)
    expect(seen).toEqual([[KEY]])
  })

  test('probes a known backend that a peer reports, and ejects it if the probe fails', async () => {
    count({})
    await pass(300)
    reported = new Set([KEY, 'tcp/10.0.0.1:22' as EndpointKey])
    onReports()
    await pass(600)
    expect(seen[0]).toEqual([KEY])
    expect(probes).toBeGreaterThanOrEqual(1)
    isAnswering = true
    await pass(1_000)
    expect(seen).toEqual([[KEY], []])
  })

  test('continues after the counters were unreadable for a while', async () => {
    count({})
    await pass(300)
    failure = new Error('no')
    onTraffic()
    await pass(1_000)
    failure = undefined
    count({ failures: 9 })
    await pass(300)
    expect(seen).toEqual([[KEY]])
  })

  test('probes a backend with pending connections if the dataplane has no other counters', async () => {
    kind = 'nftables'
    const wait = (pendingConnections: number) => {
      const row = { ...ENDPOINT, pendingConnections }
      statistics = new Map([['tcp/11.0.0.1/80' as ServiceKey, [row]]])
    }
    isAnswering = true
    wait(2)
    await pass(2_000)
    expect(probes).toBe(1) // The probe succeeded, so the same two connections trigger no other.
    expect(seen).toEqual([])
    isAnswering = false
    wait(3)
    await pass(1_000)
    expect(seen).toEqual([[KEY]])
    expect(published.at(-1)).toEqual([KEY])
    wait(0)
    await pass(5_000)
    expect(seen).toEqual([[KEY]])
    isAnswering = true
    await pass(2_500)
    expect(seen).toEqual([[KEY], []])
    expect(published.at(-1)).toEqual([])
  })

  test('probes a backend that refused a connection if the dataplane has no other counters', async () => {
    kind = 'nftables'
    const key = 'tcp/11.0.0.1/80' as ServiceKey
    const refusing = new Map([[key, [{ ...ENDPOINT, isRefusing: true as const }]]])
    isAnswering = true
    statistics = refusing
    await pass(1_000)
    expect(probes).toBeGreaterThan(1) // Each refusal may be the first of many.
    expect(seen).toEqual([])
    isAnswering = false
    await pass(1_000)
    expect(seen).toEqual([[KEY]])
    statistics = new Map()
    isAnswering = true
    await pass(2_500)
    expect(seen).toEqual([[KEY], []])
  })

  test('stops probing an ejected backend once it is removed', async () => {
    kind = 'nftables'
    const row = { ...ENDPOINT, pendingConnections: 1 }
    statistics = new Map([['tcp/11.0.0.1/80' as ServiceKey, [row]]])
    await pass(300)
    expect(seen).toEqual([[KEY]])
    statistics = new Map()
    records.replace(new Map())
    await pass(2_500)
    expect(seen).toEqual([[KEY], []])
    const before = probes
    await pass(5_000)
    expect(probes).toBe(before)
  })
})

test('a probe returns whether a TCP connection was established', async () => {
  const server = createServer()
  const { promise, resolve } = Promise.withResolvers<void>()
  server.listen(0, LOOPBACK, resolve)
  await promise
  const at = { address: LOOPBACK, port: port((server.address() as AddressInfo).port) }
  expect(await probeEndpoint(toEndpointKey('tcp', at))).toBe('accepted')
  const closed = Promise.withResolvers<void>()
  server.close(() => closed.resolve())
  await closed.promise
  expect(await probeEndpoint(toEndpointKey('tcp', at))).toBe('refused')
})
