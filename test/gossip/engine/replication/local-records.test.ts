import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { quotaBytesOf } from '../../../../src/gossip/engine/replication/record-set.ts'
import {
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  RECORD_KINDS,
} from '../../../../src/model/record.ts'
import { Owner, Receiver, summarizeReplica } from '../replication-fixture.ts'
import { change } from './record-sets.ts'

const RETENTION_MS = 100_000
const settings = { retentionMs: RETENTION_MS }

describe('local records', () => {
  test('published in quick succession share one delta', () => {
    const owner = new Owner('owner')
    owner.harness.call(() => owner.localRecords.publish([change('a', '1')], false))
    owner.harness.call(() => owner.localRecords.publish([change('b', '2')], false))
    owner.harness.call(() => owner.localRecords.publish([change('a', '3')], true))
    owner.harness.pass(10)
    expect(owner.deltas.map(({ records }) => records.length)).toEqual([2])
    expect(owner.live()).toEqual({ a: '3', b: '2' })
  })

  test('get a new version on each change, and none when published unchanged', () => {
    const owner = new Owner('owner').publish({ a: '1', b: '2' })
    const { version } = owner.localRecords
    owner.deltas.splice(0)
    owner.publish({ a: '1', b: '2', c: undefined })
    expect(owner.deltas).toEqual([])
    owner.publish({ a: '9' })
    expect(owner.deltas).toMatchObject([
      { from: version, through: version + 1, records: [{ key: 'a', version: version + 1 }] },
    ])
  })

  test('get a version when only their schema changes', () => {
    const owner = new Owner('owner').publish({ a: '1' })
    owner.deltas.splice(0)
    const [id, record] = change('a', '1')
    if (record === undefined) throw new Error('no record')
    owner.harness.call(() => owner.localRecords.publish([[id, { ...record, schema: 2 }]], true))
    owner.harness.pass(10)
    expect(owner.deltas).toMatchObject([{ records: [{ key: 'a', schema: 2 }] }])
  })

  test('are not deleted before the sources are complete', () => {
    const owner = new Owner('owner').publish({ a: '1', b: '2' }, false)
    owner.publish({ a: undefined, b: '3' }, false)
    expect(owner.live()).toEqual({ a: '1', b: '3' })
    owner.publish({}, true)
    expect(owner.live()).toEqual({ b: '3' })
    owner.publish({ b: undefined }, true)
    expect(owner.live()).toEqual({})
  })

  test('are not deleted while the source of their kind is incomplete', () => {
    const owner = new Owner('owner').publish({ a: '1', b: '2' })
    const [, record] = change('c', '3')
    if (record === undefined) throw new Error('no record')
    const id = localIdOf({ kind: 2, key: 'c' })
    const publish = (
      changes: readonly (readonly [LocalRecordId, LocalRecord | undefined])[],
      ...openKinds: number[]
    ) => {
      owner.harness.call(() => owner.localRecords.publish(changes, true, new Set(openKinds)))
      owner.harness.pass(10)
    }
    publish([[id, { ...record, kind: 2 }]])
    publish([[id, undefined], change('a')], 2)
    expect(owner.live()).toEqual({ b: '2', c: '3' })
    publish([])
    expect(owner.live()).toEqual({ b: '2' })
  })

  test('are identical on a peer after any sequence of changes', () => {
    const anyStep = fc.record({
      values: fc.dictionary(
        fc.constantFrom('a', 'b', 'c', 'd', 'e'),
        fc.option(fc.string({ maxLength: 3 }), { nil: undefined }),
      ),
      passMs: fc.constantFrom(0, 5, RETENTION_MS / 2),
      jump: fc.option(fc.nat(50), { nil: undefined, freq: 6 }),
      isLost: fc.boolean(),
    })
    fc.assert(
      fc.property(fc.array(anyStep, { maxLength: 20 }), (steps) => {
        const owner = new Owner('owner', { settings })
        const peer = new Receiver(owner)
        for (const { values, passMs, jump, isLost } of steps) {
          if (jump !== undefined) {
            owner.harness.call(() =>
              owner.localRecords.jumpAbove(owner.localRecords.version + jump),
            )
          }
          owner.publish(values)
          owner.harness.pass(passMs)
          if (isLost) owner.deltas.splice(0)
          peer.follow()
          const want = peer.replicas.nextRequestFor(owner.node)
          const rest = owner.replicas.chunkFor(want)
          if (rest !== undefined) peer.receive(rest)
          expect(summarizeReplica(peer.replicas, owner.node)).toEqual(
            summarizeReplica(owner.replicas, owner.node),
          )
        }
      }),
    )
  })

  test('have versions that never decrease or repeat', () => {
    fc.assert(
      fc.property(fc.array(fc.nat(20), { maxLength: 12 }), (jumps) => {
        const owner = new Owner('owner', { settings })
        const published = new Map<number, string>()
        for (const [index, jump] of jumps.entries()) {
          owner.harness.call(() =>
            owner.localRecords.jumpAbove(owner.localRecords.version + jump - 10),
          )
          owner.publish({ a: `${index}`, [`k${index % 3}`]: index % 2 ? 'x' : undefined })
          for (const { signedDigest } of owner.deltas.splice(0)) {
            expect(signedDigest.version).toBeGreaterThan(Math.max(0, ...published.keys()))
            published.set(signedDigest.version, Buffer.from(signedDigest.digest).toString('hex'))
          }
        }
      }),
    )
  })

  describe('when a peer stores a later version', () => {
    test('are republished in full above it, and the peer accepts them', () => {
      const earlier = new Owner('owner', { firstVersion: 5000, settings }).publish({ x: 'old' })
      const owner = new Owner('owner', { firstVersion: 10, settings }).publish({ a: '1', b: '2' })
      const peer = new Receiver(owner)
      peer.receive(earlier.deltaFrom(0))
      expect(peer.follow()).toEqual(['duplicate'])
      owner.harness.call(() => owner.localRecords.jumpAbove(earlier.localRecords.version))
      owner.harness.pass(10)
      expect(peer.follow()).toEqual(['applied'])
      expect(summarizeReplica(peer.replicas, owner.node)).toEqual(
        summarizeReplica(owner.replicas, owner.node),
      )
      expect(owner.localRecords.version).toBe(earlier.localRecords.version + 1)
      const rows = peer.harness.rows.map(([id, row]) => [id.split('/').at(-1), row !== undefined])
      expect(new Map(rows as [string, boolean][])).toEqual(
        new Map([
          ['x', false],
          ['a', true],
          ['b', true],
        ]),
      )
    })

    test('are republished above it even if the set is empty', () => {
      const owner = new Owner('owner', { firstVersion: 10, settings }).publish({ a: '1' })
      owner.publish({ a: undefined }).deltas.splice(0)
      owner.harness.call(() => owner.localRecords.jumpAbove(400))
      owner.harness.pass(10)
      expect(owner.deltas).toMatchObject([
        { from: 0, signedDigest: { version: 401, tombstoneHorizon: 401 } },
      ])
    })

    test.each([-1, 0])('stay unchanged if it is only %i ahead', (ahead) => {
      const owner = new Owner('owner', { firstVersion: 10, settings }).publish({ a: '1' })
      owner.deltas.splice(0)
      owner.harness.call(() => owner.localRecords.jumpAbove(owner.localRecords.version + ahead))
      owner.harness.pass(10)
      expect(owner.deltas).toEqual([])
    })
  })

  describe('that were deleted', () => {
    test('are purged after the retention period by raising the horizon, also on peers', () => {
      const owner = new Owner('owner', { settings }).publish({ a: '1', b: '2', c: '3' })
      const peer = new Receiver(owner)
      owner.publish({ a: undefined })
      owner.harness.pass(RETENTION_MS / 2)
      owner.publish({ b: undefined })
      peer.follow()
      const deletedA = 4
      expect(owner.replicas.of(owner.node)?.set.size).toBe(3)
      owner.harness.pass(RETENTION_MS / 2)
      expect(owner.replicas.of(owner.node)).toMatchObject({
        signedDigest: { tombstoneHorizon: deletedA, version: 6 },
      })
      expect(owner.replicas.of(owner.node)?.set.size).toBe(2)
      expect(peer.follow()).toEqual(['applied'])
      expect(summarizeReplica(peer.replicas, owner.node)).toEqual(
        summarizeReplica(owner.replicas, owner.node),
      )
      owner.harness.pass(RETENTION_MS / 2)
      expect(owner.replicas.of(owner.node)?.set.size).toBe(1)
      expect(peer.follow()).toEqual(['applied'])
      expect(summarizeReplica(peer.replicas, owner.node)).toEqual(
        summarizeReplica(owner.replicas, owner.node),
      )
      owner.harness.pass(10 * RETENTION_MS)
      expect(owner.deltas).toEqual([])
    })

    test('in quick succession are purged together, when the last one expires', () => {
      const owner = new Owner('owner', { settings }).publish({ a: '1', b: '2' })
      owner.publish({ a: undefined })
      owner.harness.pass(RETENTION_MS / 2000)
      owner.publish({ b: undefined })
      const { version } = owner.localRecords
      owner.harness.pass(RETENTION_MS - 20)
      expect(owner.localRecords.version).toBe(version)
      owner.harness.pass(20)
      expect(owner.localRecords.version).toBe(version + 1)
      expect(owner.replicas.of(owner.node)?.set.size).toBe(0)
    })

    test('are purged on time despite floating-point rounding', () => {
      const owner = new Owner('owner', { settings: { retentionMs: 86_400_000 } }).publish({
        a: '1',
      })
      // With these values the difference of two times is smaller than the delay.
      owner.harness.pass(1_066_404_664.134_488_2 - 5 - owner.harness.nowMs)
      owner.publish({ a: undefined })
      const { version } = owner.localRecords
      owner.harness.pass(86_400_100)
      expect(owner.localRecords.version).toBe(version + 1)
      expect(owner.replicas.of(owner.node)?.set.size).toBe(0)
    })
  })
  describe('from a previous run', () => {
    const before = { a: '1', b: '2', c: '3' }

    /** Returns a node that stores the records of its previous run. */
    const restarted = (earlier: Owner): Owner => {
      const owner = new Owner('owner', { settings, firstVersion: 1000 })
      owner.harness.call(() => owner.replicas.receive(earlier.deltaFrom(0)))
      return owner
    }

    test('are adopted if they arrive late, before the first publication', () => {
      const earlier = new Owner('owner', { settings }).publish(before)
      const owner = restarted(earlier).publish(before)
      const storedVersion = earlier.localRecords.version
      earlier.publish({ a: 'late', d: 'late' })
      owner.harness.call(() => owner.replicas.receive(earlier.deltaFrom(storedVersion)))
      owner.publish({ e: '5' })
      expect(owner.live()).toEqual({ ...before, e: '5' })
    })

    test('with a version above the first one raise the next version', () => {
      const earlier = new Owner('owner', { firstVersion: 5000, settings }).publish(before)
      const storedVersion = earlier.localRecords.version
      const owner = restarted(earlier).publish({ ...before, a: 'new' })
      expect(owner.deltas).toMatchObject([{ from: storedVersion, through: storedVersion + 1 }])
    })

    test.each([{ d: 'new' }, {}])(
      'keep a tombstone for the retention period, also with %j',
      (more) => {
        const earlier = new Owner('owner', { settings }).publish(before).publish({ a: undefined })
        const owner = restarted(earlier).publish({ b: '2', c: '3', ...more })
        const live = 2 + Object.keys(more).length
        expect(owner.replicas.of(owner.node)?.set.size).toBe(live + 1)
        owner.harness.pass(RETENTION_MS + 100)
        expect(owner.replicas.of(owner.node)?.set.size).toBe(live)
      },
    )
  })
})

test.each([
  { name: 'backends', kind: RECORD_KINDS.backends, sixteenths: 11 },
  { name: 'host probes', kind: RECORD_KINDS.hostProbe, sixteenths: 12 },
])('$name may fill $sixteenths/16 of the quota', ({ kind, sixteenths }) => {
  const recordWith = (key: string) => ({ kind, schema: 1, key, value: new Uint8Array() })
  const owner = new Owner('owner', {
    settings: { memberQuotaBytes: 16 * quotaBytesOf(recordWith('a')) },
  })
  owner.localRecords.publish(
    [...'abcdefghijklmnop'].map((key) => [localIdOf({ kind, key }), recordWith(key)]),
    true,
  )
  owner.harness.pass(10)
  expect(Object.keys(owner.live())).toHaveLength(sixteenths)
})

test('a withheld record is published once there is room, unless it was deleted meanwhile', () => {
  const value = 'x'.repeat(50_000)
  const owner = new Owner('owner', { settings: { memberQuotaBytes: 100_000 } })
  expect(Object.keys(owner.publish({ a: value, b: value, c: value }).live())).toEqual(['a'])
  expect(Object.keys(owner.publish({ b: undefined, a: undefined }).live())).toEqual(['c'])
})

test('a record is withheld if its key is malformed or exceeds 512 bytes, or its value 1 MiB', () => {
  const [key, value] = ['k'.repeat(512), 'v'.repeat(2 ** 20)]
  const owner = new Owner('owner').publish({
    [key]: value,
    [`${key}k`]: '',
    '\ud800': '',
    large: `${value}v`,
  })
  expect(Object.keys(owner.live())).toEqual([key])
})

test('a deleted record can return with an empty value', () => {
  expect(
    new Owner('owner').publish({ a: '' }).publish({ a: undefined }).publish({ a: '' }).live(),
  ).toEqual({ a: '' })
})

test('a node has published all its records only when every source is loaded and broadcast', () => {
  expect(new Owner('owner').publish({}).localRecords.hasPublishedAll).toBe(false)
  const { localRecords, harness } = new Owner('owner').publish({ a: '1' }, false)
  expect(localRecords).toMatchObject({ isLoading: true, hasPublishedAll: false })
  localRecords.publish([], true, new Set([RECORD_KINDS.names]))
  harness.pass(10)
  expect(localRecords).toMatchObject({ isLoading: true, hasPublishedAll: false })
  localRecords.publish([], true)
  expect(localRecords).toMatchObject({ isLoading: false, hasPublishedAll: false })
  harness.pass(10)
  expect(localRecords.hasPublishedAll).toBe(true)
})
