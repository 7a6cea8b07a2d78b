import { setImmediate as endOfTurn } from 'node:timers/promises'
import { beforeEach, describe, expect, test } from 'vitest'
import { encodeBackends } from '../../../src/l4lb/backends/codec.ts'
import { vipKeyOf } from '../../../src/model/backend.ts'
import { localIdOf } from '../../../src/model/record.ts'
import { ip, nodeId, record, vip } from '../records.ts'
import { FakeNode } from '../vips/cluster-nodes.ts'

const VIPS = 600
const RANGES = [{ first: ip('11.0.0.0'), last: ip('11.0.255.255') }]
const BACKENDS = Array.from({ length: VIPS }, (_, at) => record({ vip: vip(`/s${at}`) }))
const SETS = BACKENDS.flatMap((backend) => encodeBackends([backend]).record ?? [])
const [second, third] = [nodeId(2), nodeId(3)]

let node: FakeNode

/** Two peers each have one backend of every VIP. */
beforeEach(async () => {
  node = await FakeNode.start({ number: 1, ranges: RANGES })
  for (const other of [second, third])
    node.gossip.receiveRecords(other, new Map(SETS.map((set) => [localIdOf(set), set])))
  return () => node.close()
})

/** Lists the backends that are not on dead nodes. */
const rows = () =>
  [...node.cluster.records.snapshot.rows.values()].filter((each) => each.reachability !== 'dead')
const suspect = () => rows().filter(({ reachability }) => reachability === 'suspect').length

async function caughtUp(): Promise<void> {
  for (let turn = 0; turn < 100; turn++) await endOfTurn()
}

/** Collects the distinct values that `look` returns after each future revision. */
function watch<T>(look: () => T): ReadonlySet<T> {
  const seen = new Set<T>()
  node.cluster.records.onChange(() => seen.add(look()))
  return seen
}

describe('a membership change that affects many backends', () => {
  test('starts immediately and continues in later turns of the event loop', async () => {
    node.gossip.setState(second, 'suspect')
    const atOnce = suspect()
    expect(atOnce).toBeGreaterThan(0)
    expect(atOnce).toBeLessThan(VIPS / 2)
    node.gossip.setState(third, 'suspect')
    expect(suspect()).toBe(atOnce)
    await caughtUp()
    expect(suspect()).toBe(2 * VIPS)
  })

  test('can be reverted halfway', async () => {
    node.gossip.setState(second, 'suspect')
    await endOfTurn()
    node.gossip.setState(second, 'alive')
    await caughtUp()
    expect(suspect()).toBe(0)
  })

  test('does not delay a new backend', () => {
    node.gossip.setState(second, 'suspect')
    node.set(record(), true)
    expect(node.cluster.records.snapshot.rows.has(record().key)).toBe(true)
  })

  test('stops when the registry is closed', async () => {
    node.gossip.setState(second, 'suspect')
    node.cluster.close()
    await caughtUp()
    expect(suspect()).toBeLessThan(VIPS)
  })

  test.each([
    ['dies', () => node.gossip.setState(second, 'dead')],
    ['ends its tasks', () => node.gossip.receiveRecords(second, new Map())],
  ])('leaves no VIP empty when one node recovers and the other %s', async (_, end) => {
    node.gossip.setState(third, 'dead')
    await caughtUp()
    const served = watch(() => new Set(rows().map(vipKeyOf)).size)
    node.gossip.setState(second, 'suspect') // This node is first in the queue.
    node.gossip.setState(third, 'alive')
    end()
    await caughtUp()
    expect([...served]).toEqual([VIPS])
    expect(rows().map((each) => each.node)).toEqual(BACKENDS.map(() => third))
  })
})

describe('a recovered node with many backends', () => {
  beforeEach(async () => {
    for (const other of [second, third]) node.gossip.setState(other, 'dead')
    await caughtUp()
  })

  test('replaces local backends that are removed meanwhile', () => {
    node.own.update(BACKENDS.map((each) => [each.key, each]))
    node.gossip.setState(third, 'alive')
    node.own.update(BACKENDS.map((each) => [each.key, undefined]))
    expect(rows()).toHaveLength(VIPS)
  })

  test('has all of its backends in the table before the table is complete', async () => {
    node.gossip.setState(third, 'alive')
    const sizes = watch(() => node.cluster.records.snapshot.isComplete && rows().length)
    node.complete()
    await caughtUp()
    expect([...sizes]).toEqual([false, VIPS])
  })

  test('is the cause of each revision, and a complete table stays complete', async () => {
    const { cluster } = node
    node.complete()
    const seen = watch(() => cluster.isStateChanging(third) && cluster.records.snapshot.isComplete)
    node.gossip.setState(third, 'alive')
    await caughtUp()
    expect([...seen]).toEqual([true])
    expect(cluster.isStateChanging(third)).toBe(false)
  })
})

test('counts the backends of a node regardless of its state', () => {
  node.gossip.setState(second, 'dead')
  node.gossip.receiveRecords(third, new Map(SETS.slice(0, 7).map((set) => [localIdOf(set), set])))
  node.set(record(), true)
  expect([node.id, second, third].map((id) => node.cluster.countPublishedBy(id))).toEqual([
    1,
    VIPS,
    7,
  ])
})
