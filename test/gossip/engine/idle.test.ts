import { describe, expect, test } from 'vitest'
import type { EngineSettings } from '../../../src/gossip/engine/settings.ts'
import type { RunningHost } from '../../sim/host.ts'
import { Cluster, recordsOf } from './cluster.ts'

const NODES = 12

/** Starts idle hosts and lets the cluster settle. */
function resting(settings: Partial<EngineSettings> = {}) {
  const cluster = new Cluster(settings)
  const hosts = Array.from({ length: NODES }, () => cluster.join())
  for (const host of hosts) cluster.input(host, { kind: 'traffic', isIdle: true })
  cluster.runFor(20_000)
  return { cluster, hosts, first: hosts[0] as RunningHost, last: hosts.at(-1) as RunningHost }
}

/** Returns the number of pings per node and second. */
function pingRate(cluster: Cluster): number {
  cluster.forgetEvents()
  cluster.runFor(120_000)
  return cluster.sent.filter(({ kind }) => kind === 'ping').length / NODES / 120
}

/** Crashes hosts simultaneously and returns the time until all remaining hosts avoid them. */
function detectionMs(cluster: Cluster, ...lost: readonly RunningHost[]): number {
  const [nodes, startMs] = [lost.map(({ node }) => node), cluster.nowMs]
  for (const host of lost) cluster.crash(host, { keepsDisk: true })
  const isAvoided = () =>
    cluster.hosts.every(({ engine }) =>
      nodes.every((node) => engine?.member(node)?.state !== 'alive'),
    )
  cluster.runUntilTrue(isAvoided, 100_000)
  return cluster.nowMs - startMs
}

/** Returns the hosts in the order of the first ring, where each is the only prober of the next. */
function inRingOrder(hosts: readonly RunningHost[]): readonly RunningHost[] {
  return hosts.toSorted((left, right) => (left.node < right.node ? -1 : 1))
}

const EACH = Array.from({ length: NODES }, (_, index) => index)

describe('an idle cluster', () => {
  test('sends less than one ping per node and second', () => {
    const rate = pingRate(resting().cluster)
    expect(rate).toBeGreaterThan(0.6)
    expect(rate).toBeLessThan(0.8)
  })

  test('keeps the normal probe rate unless the idle interval is longer', () => {
    expect(pingRate(resting({ idleProbeIntervalMs: 0 }).cluster)).toBeGreaterThan(6)
  })

  test.for(EACH)('avoids idle host %i within the idle interval plus one probe', (index) => {
    const { cluster, hosts } = resting()
    expect(detectionMs(cluster, hosts[index] as RunningHost)).toBeLessThan(1500 * 1.25 + 450)
  })

  test.for(EACH)('avoids host %i at normal speed once it has traffic', (index) => {
    const { cluster, hosts } = resting()
    const host = hosts[index] as RunningHost
    cluster.input(host, { kind: 'traffic', isIdle: false })
    cluster.runFor(5)
    expect(detectionMs(cluster, host)).toBeLessThan(600 + 450)
  })

  test('stays idle around a host with traffic', () => {
    const { cluster, last } = resting()
    cluster.input(last, { kind: 'traffic', isIdle: false })
    expect(pingRate(cluster)).toBeLessThan(1.5)
  })

  test('avoids a host that fails together with its only prober', () => {
    const { cluster, hosts } = resting()
    expect(detectionMs(cluster, ...inRingOrder(hosts).slice(2, 5))).toBeLessThan(3500)
  })

  test('avoids a host that fails while its only prober is suspect', () => {
    const { cluster, hosts } = resting({ minSuspicionMs: 60_000 })
    const [monitor, subject] = inRingOrder(hosts) as [RunningHost, RunningHost]
    detectionMs(cluster, monitor)
    cluster.runFor(10_000)
    expect(detectionMs(cluster, subject)).toBeLessThan(1500)
  })

  test.for(EACH.slice(1))('repairs within a second a change that host %i missed', (index) => {
    const { cluster, hosts, first } = resting()
    const deaf = hosts[index] as RunningHost
    for (const value of 'vwxyz') {
      cluster.state(first, { a: value }) // Repeat until most links are lazy, as in a long-running cluster.
      cluster.runFor(1000)
    }
    cluster.runFor(20_000)
    const heal = cluster.network.cut(hosts, [deaf])
    cluster.state(first, { a: '1' })
    cluster.runFor(30)
    heal()
    expect(recordsOf(deaf)).toEqual({ a: 'z' })
    cluster.runFor(900)
    expect(recordsOf(deaf)).toEqual({ a: '1' })
  })
})
