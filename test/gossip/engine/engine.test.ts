import { describe, expect, test } from 'vitest'
import { Cluster, recordsOf, three, viewOf } from './cluster.ts'
import { suspect } from './nodes.ts'

describe('three engines', () => {
  test('discover each other, converge and report completion once', () => {
    const { cluster, ...all } = three()
    for (const host of Object.values(all)) expect(viewOf(cluster, host)).toBe('alive alive')
    expect(cluster.isAgreed).toBe(true)
    cluster.runFor(60_000)
    for (const host of Object.values(all)) {
      expect(cluster.eventsOf(host, 'complete')).toEqual(['complete'])
    }
  })

  test('send no suspicion, sync or signed message without faults', () => {
    const { cluster, ...all } = three()
    cluster.runFor(20_000)
    cluster.forgetEvents()
    cluster.runFor(60_000)
    expect(new Set(cluster.sent.map(({ kind }) => kind))).toEqual(new Set(['ping', 'ack']))
    for (const host of Object.values(all)) {
      expect(new Set(cluster.eventsOf(host))).toEqual(new Set(['probe-sent', 'probe-answered']))
    }
  })

  test('replicate the first change within 20 ms and later ones within a second', () => {
    const { cluster, ...all } = three()
    const { a, b, c } = all
    cluster.state(a, { x: '1', y: '2' })
    cluster.state(b, { z: '3' })
    cluster.runFor(20)
    for (const host of Object.values(all))
      expect(recordsOf(host)).toEqual({ x: '1', y: '2', z: '3' })
    cluster.state(a, { x: undefined, y: 'new' })
    cluster.runFor(1000)
    for (const host of Object.values(all)) expect(recordsOf(host)).toEqual({ y: 'new', z: '3' })
    expect(cluster.isAgreed).toBe(true)
    expect(c.engine.member(a.node)).toMatchObject({
      recordCount: 1,
      replicatedVersion: a.engine.version,
    })
  })

  test('transfer all records to a new node before it is complete', () => {
    const { cluster, a, b } = three()
    cluster.state(a, { x: '1' })
    cluster.state(b, { z: 'large'.repeat(1000) })
    cluster.runFor(100)
    const d = cluster.join()
    const isComplete = () => cluster.eventsOf(d, 'complete').length === 1
    expect(cluster.runUntilTrue(isComplete, 3000)).toBe(true)
    expect(recordsOf(d)).toEqual({ x: '1', z: 'large'.repeat(1000) })
  })

  test('detect a dead node within a second and forget it after the retention period', () => {
    const { cluster, a, b, c } = three({ retentionMs: 100_000 })
    cluster.state(c, { x: '1' })
    cluster.runFor(1000)
    cluster.crash(c, { keepsDisk: true })
    const isSuspect = () => [a, b].every(({ engine }) => engine.member(c.node)?.state === 'suspect')
    expect(cluster.runUntilTrue(isSuspect, 1500)).toBe(true)
    expect(recordsOf(a)).toEqual({ x: '1' })
    cluster.runFor(31_000)
    expect(a.view.members.get(c.node)?.state).toBe('dead')
    expect(a.engine.aliveMessages().map(({ node }) => node)).toEqual([b.node])
    cluster.runFor(100_000)
    for (const { engine } of [a, b]) expect(engine.member(c.node)).toBeUndefined()
    expect(recordsOf(a)).toEqual({})
    expect(cluster.isAgreed).toBe(true)
  })

  test('probe a node immediately when the dataplane reports it', () => {
    const { cluster, a, c } = three()
    cluster.crash(c, { keepsDisk: true })
    cluster.forgetEvents()
    cluster.input(a, { kind: 'report', node: c.node })
    expect(cluster.sent.map(({ kind }) => kind)).toEqual(['ping'])
  })

  test('clear a suspicion when the suspect refutes it with a higher incarnation', () => {
    const { cluster, a, b, c } = three()
    const { incarnation } = c.engine
    const heal = cluster.network.split([c], [a, b])
    cluster.runFor(2000)
    expect(viewOf(cluster, a)).toBe('alive suspect')
    expect(viewOf(cluster, c)).toBe('suspect suspect')
    expect([a, b, c].map(({ engine }) => engine.isIsolated)).toEqual([false, false, true])
    heal()
    cluster.runFor(3000)
    for (const host of [a, b, c]) expect(viewOf(cluster, host)).toBe('alive alive')
    expect(c.engine.incarnation).toBeGreaterThan(incarnation)
    expect(cluster.eventsOf(c, 'isolated')).toEqual(['isolated', 'isolated'])
    expect(cluster.eventsOf(a, 'suspected', 'refuted')).toEqual(['suspected', 'refuted'])
    cluster.runFor(10_000)
    expect(cluster.isAgreed).toBe(true)
  })

  test('mark a leaving node as left immediately and never revive it', () => {
    const { cluster, a, b, c } = three({ retentionMs: 100_000 })
    cluster.input(c, { kind: 'leave' })
    cluster.runFor(20)
    for (const { engine } of [a, b]) expect(engine.member(c.node)?.state).toBe('left')
    cluster.crash(c, { keepsDisk: true })
    cluster.runFor(50_000)
    expect(cluster.eventsOf(a, 'suspected', 'dead', 'left')).toEqual(['left'])
    cluster.runFor(60_000)
    expect(a.engine.member(c.node)).toBeUndefined()
  })

  test('forget an evicted suspect only once it is dead', () => {
    const { cluster, a, b, c } = three()
    cluster.crash(c, { keepsDisk: true })
    const isSuspect = () => [a, b].every(({ engine }) => engine.member(c.node)?.state === 'suspect')
    expect(cluster.runUntilTrue(isSuspect, 5000)).toBe(true)
    cluster.input(a, { kind: 'forget', node: c.node })
    cluster.runFor(100)
    for (const { engine } of [a, b]) {
      expect(engine.member(c.node)).toMatchObject({ state: 'suspect', isEvicted: true })
    }
    cluster.runFor(40_000)
    expect([a, b].map(({ engine }) => engine.member(c.node))).toEqual([undefined, undefined])
  })

  test('ignore a node that left when deciding whether a node is isolated', () => {
    const { cluster, a, b, c } = three()
    const d = cluster.join()
    cluster.runFor(500)
    cluster.input(d, { kind: 'leave' })
    cluster.runFor(20)
    for (const lost of [d, c]) cluster.crash(lost, { keepsDisk: true })
    cluster.runFor(3000)
    expect(a.engine.isIsolated).toBe(false)
    cluster.crash(b, { keepsDisk: true })
    cluster.runFor(3000)
    expect(a.engine.isIsolated).toBe(true)
  })

  test('declare an unresponsive node dead, without isolation, when the third has left', () => {
    const { cluster, a, b, c } = three()
    cluster.input(c, { kind: 'leave' })
    cluster.runFor(20)
    for (const lost of [c, b]) cluster.crash(lost, { keepsDisk: true })
    cluster.runFor(3000)
    expect(a.engine.member(b.node)?.state).toBe('suspect')
    expect(a.engine.isIsolated).toBe(false)
  })

  test('suspect no peer because of a local stall', () => {
    const { cluster, a } = three()
    cluster.pause(a, 300)
    cluster.runFor(5300)
    expect(cluster.eventsOf(a, 'stalled').length).toBeGreaterThan(0)
    expect(cluster.eventsOf(a, 'suspected')).toEqual([])
  })

  test('forget all peers and rejoin after a stall longer than the retention period', () => {
    const { cluster, a, b, c } = three({ retentionMs: 100_000 })
    const before = [b, c].map(({ engine }) => engine.incarnation)
    cluster.state(c, { x: '1' })
    cluster.runFor(100)
    cluster.pause(c, 250_000)
    cluster.runFor(250_001)
    expect(cluster.eventsOf(c, 'forgotten')).toEqual(['forgotten', 'forgotten'])
    expect(cluster.runUntilTrue(() => cluster.isAgreed, 60_000)).toBe(true)
    expect(recordsOf(a)).toEqual({ x: '1' })
    expect(viewOf(cluster, b)).toBe('alive alive')
    expect(b.engine.incarnation).toBe(before[0])
    expect(c.engine.incarnation).toBeGreaterThan(before[1] ?? 0)
  })

  test('reject a message signed by a different node', () => {
    const { cluster, a } = three()
    const liar = cluster.join()
    cluster.runFor(100)
    const messages = liar.engine.aliveMessages().map((aliveMessage) => ({
      ...aliveMessage,
      incarnation: aliveMessage.incarnation + 5,
      isLeaving: true,
    }))
    const { node: from, endpoint } = liar
    cluster.input(a, { kind: 'received', from, endpoint, messages })
    cluster.runFor(100)
    expect(viewOf(cluster, a)).toBe('alive alive alive')
    expect(cluster.eventsOf(a, 'rejected')).toEqual(['rejected', 'rejected'])
  })
})

test('deliver a suspicion to the suspect within 50 ms, which refutes it', () => {
  const cluster = new Cluster()
  const hosts = Array.from({ length: 12 }, () => cluster.join())
  cluster.runFor(2000)
  for (const [index, { engine, node }] of hosts.entries()) {
    const [reporter, witness] = [hosts[(index + 1) % 12], hosts[(index + 7) % 12]]
    if (reporter?.signer === undefined || witness === undefined) throw new Error('hosts')
    const { incarnation } = engine
    const messages = [suspect(reporter.signer, node, incarnation)]
    const { node: from, endpoint } = reporter
    cluster.input(witness, { kind: 'received', from, endpoint, messages })
    expect(cluster.runUntilTrue(() => engine.incarnation > incarnation, 50)).toBe(true)
  }
})

test('a single engine is complete immediately, publishes its records and is not isolated', () => {
  const cluster = new Cluster()
  const a = cluster.join()
  cluster.state(a, { x: '1' })
  cluster.runFor(10_000)
  expect(cluster.eventsOf(a, 'complete')).toEqual(['complete'])
  expect(recordsOf(a)).toEqual({ x: '1' })
  expect(a.engine.isIsolated).toBe(false)
  expect(cluster.sent).toEqual([])
})

test('two nodes that reach each other only through a third suspect nobody', () => {
  const { cluster, a, b } = three()
  cluster.network.split([a], [b])
  cluster.runFor(2000)
  expect(new Set(cluster.eventsOf(a, 'probe-relayed', 'suspected'))).toEqual(
    new Set(['probe-relayed']),
  )
})
