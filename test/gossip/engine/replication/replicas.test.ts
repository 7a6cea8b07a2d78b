import { describe, expect, test } from 'vitest'
import { quotaBytesOf } from '../../../../src/gossip/engine/replication/record-set.ts'
import {
  ownerOf,
  Receiver,
  SMALL_CHUNKS,
  summarizeReplica,
  VALUES,
} from '../replication-fixture.ts'
import { recordOf } from './record-sets.ts'

describe('records', () => {
  test('are transferred as deltas, and only the changes are reported', () => {
    const owner = ownerOf(VALUES)
    const receiver = new Receiver(owner)
    receiver.receive(owner.deltaFrom(0))
    receiver.takeRows()
    const storedVersion = owner.localRecords.version
    owner.publish({ b: 'new', c: undefined, f: 'six' })
    const delta = owner.deltaFrom(storedVersion)
    expect(delta.records.map(({ key, isDeleted }) => [key, isDeleted])).toEqual([
      ['b', false],
      ['c', true],
      ['f', false],
    ])
    expect(receiver.receive(delta)).toEqual({ kind: 'applied', isFull: false })
    expect(receiver.takeRows()).toEqual({ b: 'new', c: undefined, f: 'six' })
    expect(summarizeReplica(receiver.replicas, owner.node)).toEqual(
      summarizeReplica(owner.replicas, owner.node),
    )
  })

  test('in chunks continue when the owner commits during the transfer', () => {
    const owner = ownerOf(VALUES, SMALL_CHUNKS)
    const receiver = new Receiver(owner)
    const [first] = owner.chunksFrom(0)
    if (first === undefined) throw new Error('no part')
    receiver.receive(first)
    owner.publish({ a: undefined, e: 'changed', g: 'new' })
    for (;;) {
      const next = owner.replicas.chunkFor(receiver.replicas.nextRequestFor(owner.node))
      if (next === undefined) break
      expect(next.from).toBeGreaterThan(0)
      expect(['staged', 'applied']).toContain(receiver.receive(next).kind)
    }
    expect(summarizeReplica(receiver.replicas, owner.node)).toEqual(
      summarizeReplica(owner.replicas, owner.node),
    )
    expect(receiver.takeRows()).toMatchObject({ e: 'changed', g: 'new' })
  })

  test('in chunks start over once the staged ones are discarded', () => {
    const owner = ownerOf(VALUES, SMALL_CHUNKS)
    const receiver = new Receiver(owner)
    const [first, second] = owner.chunksFrom(0)
    if (first === undefined || second === undefined) throw new Error('no parts')
    receiver.receive(first)
    receiver.replicas.unstage(owner.node)
    expect(receiver.replicas.nextRequestFor(owner.node)).toMatchObject({
      storedVersion: 0,
      isStaged: false,
    })
    expect(receiver.receive(second)).toEqual({ kind: 'gap' })
  })

  test('that appear twice in a delta are applied once', () => {
    const owner = ownerOf(VALUES)
    const receiver = new Receiver(owner)
    const delta = owner.deltaFrom(0)
    receiver.receive({ ...delta, records: delta.records.flatMap((record) => [record, record]) })
    expect(receiver.harness.rows).toHaveLength(5)
    const set = receiver.replicas.of(owner.node)?.set
    expect(set?.since(0, 10_000).records).toEqual(delta.records)
  })

  test('in a delta that overlaps the replica are applied only if newer', () => {
    const owner = ownerOf(VALUES)
    const receiver = new Receiver(owner)
    const before = owner.localRecords.version
    owner.publish({ a: 'second' })
    receiver.receive(owner.deltaFrom(0))
    receiver.takeRows()
    owner.publish({ b: undefined })
    const delta = owner.deltaFrom(before)
    expect(delta.records.map(({ key }) => key)).toEqual(['a', 'b'])
    receiver.receive(delta)
    expect(receiver.takeRows()).toEqual({ b: undefined })
    const given = receiver.replicas.of(owner.node)?.set.since(0, 10_000).records ?? []
    expect(given.map(({ key }) => key)).toEqual(['c', 'd', 'e', 'a', 'b'])
  })

  test('replace a replica below the horizon, and missing ones are reported as deleted', () => {
    const owner = ownerOf(VALUES)
    const receiver = new Receiver(owner)
    receiver.receive(owner.deltaFrom(0))
    const storedVersion = owner.localRecords.version
    receiver.takeRows()
    owner.harness.call(() => owner.localRecords.jumpAbove(storedVersion + 100))
    owner.publish({ a: undefined, b: 'new' })
    owner.harness.pass(owner.harness.ctx.settings.retentionMs)
    expect(owner.replicas.of(owner.node)?.set.size).toBe(4)
    const delta = owner.deltaFrom(storedVersion)
    expect(delta.from).toBe(0)
    expect(receiver.receive(delta)).toEqual({ kind: 'applied', isFull: true })
    expect(receiver.takeRows()).toEqual({ a: undefined, b: 'new' })
    expect(summarizeReplica(receiver.replicas, owner.node)).toEqual(
      summarizeReplica(owner.replicas, owner.node),
    )
  })

  test('of a forgotten node are reported as deleted and released', () => {
    const owner = ownerOf(VALUES)
    const receiver = new Receiver(owner)
    receiver.receive(owner.deltaFrom(0))
    receiver.takeRows()
    receiver.harness.call(() => receiver.replicas.drop(owner.node))
    expect(Object.keys(receiver.takeRows()).sort()).toEqual(Object.keys(VALUES))
    expect([...receiver.replicas.live()]).toEqual([])
    expect(receiver.replicas.of(owner.node)).toBeUndefined()
  })

  test('keep an age that fits its field even after years', () => {
    const owner = ownerOf(VALUES)
    const receiver = new Receiver(owner)
    receiver.receive({ ...owner.deltaFrom(0), ageMs: 2 ** 32 - 1 })
    receiver.harness.pass(100)
    const want = { node: owner.node, storedVersion: 0, isStaged: false }
    expect(receiver.replicas.chunkFor(want)?.ageMs).toBe(2 ** 32 - 1)
  })

  test('are served as a delta from the horizon on, and in full below it', () => {
    const owner = ownerOf(VALUES)
    owner.harness.call(() => owner.localRecords.jumpAbove(100))
    owner.publish({ a: 'after' }).publish({ b: 'after' })
    const { node } = owner
    const tombstoneHorizon = owner.replicas.of(node)?.signedDigest.tombstoneHorizon ?? 0
    expect(
      owner.replicas.chunkFor({ node, storedVersion: tombstoneHorizon, isStaged: false })?.from,
    ).toBe(tombstoneHorizon)
    expect(
      owner.replicas.chunkFor({ node, storedVersion: tombstoneHorizon - 1, isStaged: false })?.from,
    ).toBe(0)
    expect(
      owner.replicas.chunkFor({ node, storedVersion: tombstoneHorizon - 1, isStaged: true })?.from,
    ).toBe(tombstoneHorizon - 1)
  })
})

describe('a member’s quota', () => {
  const TWO_RECORDS = { memberQuotaBytes: 2 * quotaBytesOf(recordOf('a', 1, '1')) }
  const TOO_LARGE = { kind: 'rejected', reason: 'too-large' }

  test('can be filled, and an update beyond it leaves the earlier records in use', () => {
    const owner = ownerOf({ a: '1', b: '2' })
    const receiver = new Receiver(owner, TWO_RECORDS)
    expect(receiver.receive(owner.deltaFrom(0)).kind).toBe('applied')
    const { version } = owner.localRecords
    expect(receiver.receive(owner.publish({ b: '22' }).deltaFrom(version))).toEqual(TOO_LARGE)
    expect(receiver.takeRows()).toEqual({ a: '1', b: '2' })
  })

  test('ends a transfer at the first chunk that exceeds it', () => {
    const owner = ownerOf({ a: '1', b: '2', c: '3', d: '4' }, { chunkBytes: 1 })
    const receiver = new Receiver(owner, TWO_RECORDS)
    const outcomes = owner.chunksFrom(0).map((chunk) => receiver.receive(chunk).kind)
    expect(outcomes).toEqual(['staged', 'staged', 'rejected', 'gap'])
    expect(receiver.replicas.nextRequestFor(owner.node).storedVersion).toBe(0)
  })
})

test('a transfer continues only with its next chunk, and not after the member was removed', () => {
  const owner = ownerOf(VALUES, { chunkBytes: 1 })
  const receiver = new Receiver(owner)
  const [first, second, third] = owner.chunksFrom(0)
  if (!first || !second || !third) throw new Error('too few chunks')
  expect([first, third, second].map((chunk) => receiver.receive(chunk).kind)).toEqual([
    'staged',
    'gap',
    'staged',
  ])
  receiver.replicas.drop(owner.node)
  expect(receiver.receive(third).kind).toBe('gap')
})

test('a full transfer in chunks deletes exactly the records that it lacks', () => {
  const owner = ownerOf(VALUES, SMALL_CHUNKS)
  const receiver = new Receiver(owner)
  for (const chunk of owner.chunksFrom(0)) receiver.receive(chunk)
  receiver.takeRows()
  owner.publish({ a: undefined }).harness.pass(2 * owner.harness.ctx.settings.retentionMs)
  for (const chunk of owner.chunksFrom(0)) receiver.receive(chunk)
  expect(receiver.takeRows()).toStrictEqual({ a: undefined })
})

test('records that no peer delivers count as given up, which keeps a join incomplete', () => {
  const owner = ownerOf(VALUES)
  const { harness } = new Receiver(owner)
  harness.call(() => harness.modules.missing.note(owner.node, 5, owner.node))
  harness.pass(10_000)
  expect(harness.modules.missing).toMatchObject({ size: 0, abandonedCount: 1 })
})

test('a peer that exceeds a member’s quota is not asked for 30 seconds, but other peers are', () => {
  const owner = ownerOf(VALUES)
  const { harness } = new Receiver(owner)
  const { missing } = harness.modules
  const peers = harness.addMembers('a', 'b')
  const offer = () => {
    for (const peer of peers) harness.call(() => missing.requestNow(owner.node, 5, peer))
  }
  const asked = () => harness.take('want').map(({ to }) => to)
  offer()
  for (const peer of peers) harness.call(() => missing.backOff(owner.node, peer))
  expect(asked()).toEqual(peers)
  harness.pass(29_999)
  offer()
  expect([asked(), missing.size, missing.abandonedCount]).toEqual([[], 0, 0])
  harness.pass(1)
  offer()
  expect(asked()).toEqual(peers.slice(0, 1))
})
