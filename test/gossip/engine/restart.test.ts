import { describe, expect, test } from 'vitest'
import type { Host, RunningHost } from '../../sim/host.ts'
import { type Cluster, recordsOf, three, viewOf } from './cluster.ts'

/** Restarts the node without its counters and journal, and with a wrong clock, so it counts from 1. */
function forgetNumbers(host: Host): void {
  if (host.disk !== undefined)
    host.disk = { ...host.disk, incarnation: 0, version: 0, journal: undefined }
  host.dateOffsetMs = -1e15
}

function restart(cluster: Cluster, host: Host, isForgetful = false): RunningHost {
  cluster.crash(host, { keepsDisk: true })
  if (isForgetful) forgetNumbers(host)
  return cluster.join(host)
}

/** Publishes five versions of one record. */
function stateOften(cluster: Cluster, host: Host): void {
  for (let number = 0; number < 5; number++) {
    cluster.state(host, { x: `${number}` })
    cluster.runFor(100)
  }
}

describe('a restarted node', () => {
  test('adopts its records from its peers and continues from them', () => {
    const { cluster, a, c } = three()
    cluster.state(c, { x: '1', y: '2' })
    cluster.runFor(1000)
    const versionsOf = () =>
      Object.fromEntries([...a.engine.records()].map((r) => [r.key, r.version]))
    const before = versionsOf()
    const { incarnation } = c.engine
    c.dateOffsetMs = -86_400_000
    const life = restart(cluster, c)
    expect(life.engine.incarnation).toBeGreaterThan(incarnation)
    cluster.state(life, { x: '1', y: 'new' })
    cluster.runFor(2000)
    expect(recordsOf(a)).toEqual({ x: '1', y: 'new' })
    expect(versionsOf()).toEqual({ x: before['x'], y: life.engine.version })
  })

  test('continues above its old version after losing its counters', () => {
    const { cluster, a, b, c } = three()
    stateOften(cluster, c)
    const { version } = c.engine
    const life = restart(cluster, c, true)
    cluster.state(life, { x: undefined, z: '3' })
    cluster.runFor(10_000)
    expect(life.engine.version).toBeGreaterThan(version)
    for (const host of [a, b, life]) expect(recordsOf(host)).toEqual({ z: '3' })
    expect(cluster.isAgreed).toBe(true)
  })

  test('continues above its old version if it published before joining', () => {
    const { cluster, a, b, c } = three()
    stateOften(cluster, c)
    const { version } = c.engine
    const heal = cluster.network.split([c], [a, b])
    const life = restart(cluster, c, true)
    cluster.state(life, { x: undefined, z: '3' })
    cluster.runFor(5000)
    expect(life.engine.version).toBeLessThan(version)
    heal()
    expect(cluster.runUntilTrue(() => cluster.isAgreed, 20_000)).toBe(true)
    expect(life.engine.version).toBeGreaterThan(version)
    for (const host of [a, b, life]) expect(recordsOf(host)).toEqual({ z: '3' })
  })

  test('announces a new address with an incarnation above its old one in one step', () => {
    const { cluster, a, c } = three()
    const { incarnation } = c.engine
    cluster.move(c)
    const life = restart(cluster, c, true)
    cluster.runFor(5000)
    const { endpoint } = life
    expect(life.engine.incarnation).toBe(incarnation + 1)
    expect(a.engine.member(life.node)).toMatchObject({ endpoint, incarnation: incarnation + 1 })
    expect(viewOf(cluster, a)).toBe('alive alive')
    expect(cluster.isAgreed).toBe(true)
  })

  test('contacts its cached members when its seeds are gone', () => {
    const { cluster, a, b, c } = three()
    cluster.crash(a, { keepsDisk: true })
    const life = restart(cluster, c)
    cluster.runFor(1000)
    const { incarnation } = life.engine
    expect(b.engine.member(life.node)).toMatchObject({ state: 'alive', incarnation })
    expect(life.engine.member(b.node)?.state).toBe('alive')
  })
})

describe('a node that restarts with its journal', () => {
  test('serves the records of peers that are down, without completing its join', () => {
    const { cluster, a, b, c } = three()
    cluster.state(b, { x: '1' })
    cluster.runFor(1000)
    for (const host of [a, b, c]) cluster.crash(host, { keepsDisk: true })
    cluster.forgetEvents()
    const life = cluster.join(a)
    cluster.runFor(600_000)
    expect(recordsOf(life)).toEqual({ x: '1' })
    expect(cluster.eventsOf(a, 'complete')).toEqual([])
  })

  test('drops a member that was evicted in the meantime, and remembers the eviction', () => {
    const { cluster, a, b, c } = three()
    cluster.state(b, { x: '1' })
    cluster.runFor(1000)
    for (const host of [a, b]) cluster.crash(host, { keepsDisk: true })
    cluster.runFor(60_000)
    cluster.input(c, { kind: 'forget', node: b.node })
    const life = cluster.join(a)
    cluster.runFor(200)
    expect([life.engine.member(b.node), c.engine.member(b.node)]).toEqual([undefined, undefined])
    expect(recordsOf(life)).toEqual({})
    const entry = life.engine.exportNode(b.node, 0)
    expect(entry.removedIncarnation).toBeGreaterThan(0)
    expect(entry.evictedIncarnation).toBe(entry.removedIncarnation)
  })
})

test('a new node evicts its predecessor only after it has published all of its records', () => {
  const { cluster, a, c } = three()
  const predecessor = c.node
  cluster.state(c, { x: '1' })
  cluster.runFor(1000)
  cluster.crash(c, { keepsDisk: false })
  cluster.join(c)
  cluster.input(c, { kind: 'publish', changes: c.own, isComplete: true, openKinds: new Set([2]) })
  cluster.runFor(60_000)
  expect(a.engine.member(predecessor)?.state).toBe('dead')
  cluster.publishAll(c)
  cluster.runFor(1000)
  expect(a.engine.member(predecessor)).toBeUndefined()
  expect(recordsOf(a)).toEqual({ x: '1' })
})
