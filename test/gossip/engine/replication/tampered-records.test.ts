import { describe, expect, test } from 'vitest'
import type { DeltaMessage, SignedDigest } from '../../../../src/gossip/wire/messages.ts'
import { signerOf } from '../nodes.ts'
import {
  ownerOf,
  Receiver,
  SMALL_CHUNKS,
  summarizeReplica,
  VALUES,
} from '../replication-fixture.ts'
import { hexOf, recordOf } from './record-sets.ts'

describe('records', () => {
  describe('are rejected without any change', () => {
    const resign = (signedDigest: SignedDigest, fields: Partial<SignedDigest>) =>
      signerOf('owner').sign<SignedDigest>({ ...signedDigest, ...fields })
    const lies: readonly {
      readonly when: string
      readonly alter: (delta: DeltaMessage) => DeltaMessage
      readonly reason: string
    }[] = [
      {
        when: 'the digest was signed by another node',
        alter: (delta) => ({
          ...delta,
          signedDigest: signerOf('liar').sign<SignedDigest>(delta.signedDigest),
        }),
        reason: 'bad-signature',
      },
      {
        when: 'the version was raised',
        alter: (delta) => ({
          ...delta,
          signedDigest: { ...delta.signedDigest, version: delta.signedDigest.version + 1 },
        }),
        reason: 'bad-signature',
      },
      {
        when: 'the tombstone horizon was raised',
        alter: (delta) => ({
          ...delta,
          signedDigest: { ...delta.signedDigest, tombstoneHorizon: delta.signedDigest.version },
        }),
        reason: 'bad-signature',
      },
      {
        when: 'a value was altered',
        alter: (delta) => ({
          ...delta,
          records: delta.records.map((record) => ({ ...record, value: new Uint8Array([6]) })),
        }),
        reason: 'wrong-digest',
      },
      {
        when: 'a record was left out',
        alter: (delta) => ({ ...delta, records: delta.records.slice(1) }),
        reason: 'wrong-digest',
      },
      {
        when: 'a record was added',
        alter: (delta) => ({
          ...delta,
          records: [...delta.records, recordOf('more', delta.signedDigest.version + 1, 'x')],
        }),
        reason: 'wrong-digest',
      },
      {
        when: 'a record was deleted on the way',
        alter: (delta) => ({
          ...delta,
          records: delta.records.map(({ key, version }) => recordOf(key, version)),
        }),
        reason: 'wrong-digest',
      },
      {
        when: 'the number of buckets is not that of the digest',
        alter: (delta) => ({
          ...delta,
          signedDigest: resign(delta.signedDigest, { bucketBits: 2 }),
        }),
        reason: 'wrong-digest',
      },
      {
        when: 'they are out of order',
        alter: (delta) => ({ ...delta, records: [...delta.records].reverse() }),
        reason: 'wrong-digest',
      },
      {
        when: 'they claim to be the full set',
        alter: (delta) => ({ ...delta, from: 0 }),
        reason: 'wrong-digest',
      },
    ]
    test.each(lies)('when $when', ({ alter, reason }) => {
      const owner = ownerOf(VALUES)
      const receiver = new Receiver(owner)
      receiver.receive(owner.deltaFrom(0))
      receiver.takeRows()
      const before = summarizeReplica(receiver.replicas, owner.node)
      const storedVersion = owner.localRecords.version
      owner.publish({ a: 'new', b: undefined })
      const delta = owner.deltaFrom(storedVersion)
      expect(receiver.receive(alter(delta))).toEqual({ kind: 'rejected', reason })
      expect(receiver.takeRows()).toEqual({})
      expect(summarizeReplica(receiver.replicas, owner.node)).toEqual(before)
      // The unaltered delta is still accepted.
      expect(receiver.receive(delta).kind).toBe('applied')
      expect(summarizeReplica(receiver.replicas, owner.node)).toEqual(
        summarizeReplica(owner.replicas, owner.node),
      )
    })

    test('when their node is unknown', () => {
      const owner = ownerOf(VALUES)
      const reason = 'unknown-node'
      expect(new Receiver().receive(owner.deltaFrom(0))).toEqual({ kind: 'rejected', reason })
    })
  })

  test('that fail the digest check are requested in full, until that fails too', () => {
    const owner = ownerOf(VALUES)
    const receiver = new Receiver(owner)
    receiver.receive(owner.deltaFrom(0))
    const storedVersion = owner.localRecords.version
    owner.publish({ a: 'new', b: undefined })
    const lie = { records: [recordOf('a', storedVersion + 1, 'lie')] }
    const heldWanted = () => receiver.replicas.nextRequestFor(owner.node).storedVersion
    receiver.receive({ ...owner.deltaFrom(storedVersion), ...lie })
    expect(heldWanted()).toBe(0)
    receiver.receive({ ...owner.deltaFrom(0), ...lie })
    expect(heldWanted()).toBe(storedVersion)
    receiver.receive({ ...owner.deltaFrom(storedVersion), ...lie })
    expect(receiver.receive(owner.deltaFrom(0)).kind).toBe('applied')
    expect(heldWanted()).toBe(owner.localRecords.version)
  })

  test('in altered chunks are rejected at the last chunk and can be requested again', () => {
    const owner = ownerOf(VALUES, SMALL_CHUNKS)
    const receiver = new Receiver(owner)
    const parts = owner.chunksFrom(0)
    const altered = parts.map((part, index) =>
      index > 0 ? part : { ...part, records: [recordOf('a', part.through, 'lie')] },
    )
    const receipts = altered.map((part) => receiver.receive(part))
    expect(receipts.at(-1)).toEqual({ kind: 'rejected', reason: 'wrong-digest' })
    expect(receiver.replicas.nextRequestFor(owner.node)).toMatchObject({
      storedVersion: 0,
      isStaged: false,
    })
    const again = parts.map((part) => receiver.receive(part))
    expect(again.at(-1)).toEqual({ kind: 'applied', isFull: true })
    const { digest } = owner.replicas.of(owner.node)?.signedDigest ?? { digest: new Uint8Array() }
    const set = receiver.replicas.of(owner.node)?.set
    expect(hexOf(set?.digest() ?? new Uint8Array())).toBe(hexOf(digest))
  })
})
