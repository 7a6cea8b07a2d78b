import { Registry } from 'prom-client'
import { describe, expect, test } from 'vitest'
import { metricsRoutes } from '../../src/api/prometheus/exposition.ts'
import type { RawResponse } from '../../src/api/route.ts'
import type { BackendStats } from '../../src/l4lb/dataplane/dataplane.ts'
import type { SeriesLimits } from '../../src/l4lb/traffic-metrics.ts'
import { defineTrafficMetrics } from '../../src/l4lb/traffic-metrics.ts'
import type { ServiceKey } from '../../src/model/vip.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { ip, port } from './records.ts'

const clock = new VirtualClock()
const WEB = 'tcp/11.0.0.1/80' as ServiceKey
const DNS = 'udp/fd01:c::5/53' as ServiceKey

function counted(address: string, counters: Omit<BackendStats, 'address' | 'port'>) {
  return { address: ip(address), port: port(8080), ...counters }
}

/** Returns the lines of a scrape, without comments. */
async function scrape(registry: Registry): Promise<readonly string[]> {
  const response = await metricsRoutes(registry)['/metrics']?.(new URLSearchParams(), undefined)
  const text = String((response as RawResponse).body)
  return text.split('\n').filter((line) => line !== '' && !line.startsWith('#'))
}

type Row = readonly [ServiceKey, readonly BackendStats[]]

/** Creates a registry that exports the given kernel counters. */
function registryOf(rows: () => readonly Row[], limits?: SeriesLimits): Registry {
  const registry = new Registry()
  const statistics = async () => new Map(rows())
  const nameOf = (key: ServiceKey) => (key === WEB ? 'web.marathon' : undefined)
  defineTrafficMetrics(registry, () => ({ clock, statistics, nameOf }), limits)
  return registry
}

describe('the traffic metrics', () => {
  test('have a series per VIP and backend, only for counters that the dataplane provides', async () => {
    const lines = await scrape(
      registryOf(() => [
        [WEB, [counted('10.0.0.1', { connections: 7, activeConnections: 2, failures: 0 })]],
        [DNS, [counted('fd99::1', { connections: 3 })]],
      ]),
    )
    expect(lines.filter((line) => line.startsWith('navstar_l4lb_backend_'))).toEqual([
      'navstar_l4lb_backend_connections_total{protocol="tcp",vip="11.0.0.1:80",name="web.marathon",backend="10.0.0.1:8080"} 7',
      'navstar_l4lb_backend_connections_total{protocol="udp",vip="[fd01:c::5]:53",name="",backend="[fd99::1]:8080"} 3',
      'navstar_l4lb_backend_failures_total{protocol="tcp",vip="11.0.0.1:80",name="web.marathon",backend="10.0.0.1:8080"} 0',
      'navstar_l4lb_backend_active_connections{protocol="tcp",vip="11.0.0.1:80",name="web.marathon",backend="10.0.0.1:8080"} 2',
    ])
  })

  test('have a histogram per VIP over all its backends', async () => {
    const connectTimes = Array.from({ length: 28 }, (_, power) => (power === 7 ? 3 : 0))
    const slow = Array.from({ length: 28 }, (_, power) => (power === 27 ? 1 : 0))
    const backends = [
      counted('10.0.0.1', { connectTimes }),
      counted('10.0.0.2', { connectTimes: slow }),
    ]
    const lines = await scrape(registryOf(() => [[WEB, backends]]))
    const buckets = lines
      .filter((line) => line.includes('_bucket'))
      .map((line) => /le="(.*?)".*\} (\d+)/.exec(line)?.slice(1).join(' '))
    expect(buckets.slice(0, 3)).toEqual(['0.000064 0', '0.000256 3', '0.001024 3'])
    expect(buckets.slice(-2)).toEqual(['4.194304 3', '+Inf 4'])
    expect(lines.find((line) => line.includes('duration_seconds_count'))).toMatch(/ 4$/)
  })

  test('read the kernel once per scrape', async () => {
    let reads = 0
    const registry = registryOf(() => {
      reads++
      return []
    })
    await registry.metrics()
    await registry.metrics()
    expect(reads).toBe(2)
  })

  test('read the counts of very many backends at most every five seconds', async () => {
    let connections = 0
    const registry = registryOf(() => [
      [
        WEB,
        Array(2001)
          .fill(0)
          .map((_, index) => ({ address: ip('10.0.0.1'), port: port(index + 1), connections })),
      ],
    ])
    await scrape(registry)
    connections = 7
    expect((await scrape(registry))[0]).toMatch(/ 0$/)
    await clock.advance(5000)
    expect((await scrape(registry))[0]).toMatch(/ 7$/)
  })

  test('are omitted when the kernel cannot be read, without failing the scrape', async () => {
    const lines = await scrape(
      registryOf(() => {
        throw new Error('no')
      }),
    )
    expect(lines).toEqual([
      'navstar_l4lb_traffic_series_dropped{kind="backend"} 0',
      'navstar_l4lb_traffic_series_dropped{kind="vip"} 0',
    ])
  })

  test('give the series of an unused backend to one that is used', async () => {
    let connections = 0
    const backends = () => [
      counted('10.0.0.1', { connections: 0 }),
      counted('10.0.0.2', { connections }),
    ]
    const registry = registryOf(() => [[WEB, backends()]], { backend: 1, vip: 0 })
    expect((await scrape(registry))[0]).toContain('10.0.0.1')
    connections = 1
    expect((await scrape(registry))[0]).toContain('10.0.0.2')
  })

  test('have as many series at 10,000 VIPs as at 1,000', async () => {
    const backends = [counted('10.0.0.1', { connections: 1, connectTimes: [1] })]
    for (const length of [1000, 10_000]) {
      const rows = Array.from(
        { length },
        (_, index): Row => [`tcp/11.0.0.1/${index + 1}` as ServiceKey, backends],
      )
      expect(await scrape(registryOf(() => rows))).toHaveLength(1000 + 200 * 14 + 2)
    }
  })

  test('keep series for the most used backends, and count the dropped ones', async () => {
    let connections = [5, 9, 1]
    const backends = () =>
      connections.map((count, index) => counted(`10.0.0.${index}`, { connections: count }))
    const registry = registryOf(() => [[WEB, backends()]], { backend: 2, vip: 0 })
    const shown = async () =>
      (await scrape(registry)).flatMap((line) => /backend="10\.0\.0\.(\d)/.exec(line)?.[1] ?? [])
    expect(await shown()).toEqual(['1', '0'])
    connections = [5, 9, 100]
    expect((await shown()).sort()).toEqual(['0', '1'])
    expect(await scrape(registry)).toContain(
      'navstar_l4lb_traffic_series_dropped{kind="backend"} 1',
    )
  })
})
