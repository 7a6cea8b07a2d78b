import { describe, expect, test } from 'vitest'
import type { EngineSettings } from '../../../src/gossip/engine/settings.ts'
import type { Living } from '../../sim/host.ts'
import { Cluster, recordsOf } from './cluster.ts'

const NODES = 12

/** Hosts without traffic that have known each other for a while. */
function resting(settings: Partial<EngineSettings> = {}) {
  const cluster = new Cluster(settings)
  const hosts = Array.from({ length: NODES }, () => cluster.join())
  for (const host of hosts) cluster.input(host, { kind: 'traffic', isIdle: true })
  cluster.runFor(20_000)
  return { cluster, hosts, first: hosts[0] as Living, last: hosts.at(-1) as Living }
}

/** Of each node and second. */
function pingRate(cluster: Cluster): number {
  cluster.forgetEvents()
  cluster.runFor(120_000)
  return cluster.sent.filter(({ kind }) => kind === 'ping').length / NODES / 120
}

/** Crashes hosts at once. @returns the time until all others avoid them */
function detectionMs(cluster: Cluster, ...lost: readonly Living[]): number {
  const [nodes, startMs] = [lost.map(({ node }) => node), cluster.nowMs]
  for (const host of lost) cluster.crash(host, { keepsDisk: true })
  const isAvoided = () =>
    cluster.hosts.every(({ engine }) =>
      nodes.every((node) => engine?.member(node)?.state !== 'alive'),
    )
  cluster.runUntilTrue(isAvoided, 100_000)
  return cluster.nowMs - startMs
}

/** The hosts in the order of the first ring: each is the one monitor of the next. */
function inRingOrder(hosts: readonly Living[]): readonly Living[] {
  return hosts.toSorted((left, right) => (left.node < right.node ? -1 : 1))
}

const EACH = Array.from({ length: NODES }, (_, index) => index)

describe('a cluster at rest', () => {
  test('sends less than one ping per node and second', () => {
    const rate = pingRate(resting().cluster)
    expect(rate).toBeGreaterThan(0.6)
    expect(rate).toBeLessThan(0.8)
  })

  test('does not rest when the interval at rest is not the longer one', () => {
    expect(pingRate(resting({ restProbeIntervalMs: 0 }).cluster)).toBeGreaterThan(6)
  })

  test.for(EACH)('avoids idle host %i within the interval at rest and a probe', (index) => {
    const { cluster, hosts } = resting()
    expect(detectionMs(cluster, hosts[index] as Living)).toBeLessThan(1500 * 1.25 + 450)
  })

  test.for(EACH)('avoids host %i as fast as ever once it has traffic', (index) => {
    const { cluster, hosts } = resting()
    const host = hosts[index] as Living
    cluster.input(host, { kind: 'traffic', isIdle: false })
    cluster.runFor(5)
    expect(detectionMs(cluster, host)).toBeLessThan(600 + 450)
  })

  test('goes on resting around a host with traffic', () => {
    const { cluster, last } = resting()
    cluster.input(last, { kind: 'traffic', isIdle: false })
    expect(pingRate(cluster)).toBeLessThan(1.5)
  })

  test('avoids a host that is lost together with its one monitor', () => {
    const { cluster, hosts } = resting()
    expect(detectionMs(cluster, ...inRingOrder(hosts).slice(2, 5))).toBeLessThan(3500)
  })

  test('avoids a host that is lost while its one monitor is doubted', () => {
    const { cluster, hosts } = resting({ minSuspicionMs: 60_000 })
    const [monitor, subject] = inRingOrder(hosts) as [Living, Living]
    detectionMs(cluster, monitor)
    cluster.runFor(10_000)
    expect(detectionMs(cluster, subject)).toBeLessThan(1500)
  })

  test.for(EACH.slice(1))('repairs within a second a change that host %i missed', (index) => {
    const { cluster, hosts, first } = resting()
    const deaf = hosts[index] as Living
    for (const value of 'vwxyz') {
      cluster.state(first, { a: value }) // until most links are lazy, as in any cluster that has run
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
