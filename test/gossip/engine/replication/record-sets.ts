/** Builders for records and record sets. */
import {
  CompactRecord,
  NodeRecordSet,
} from '../../../../src/gossip/engine/replication/record-set.ts'
import type { VersionedRecord } from '../../../../src/gossip/wire/messages.ts'
import type { LocalRecord, LocalRecordId } from '../../../../src/model/record.ts'
import { localIdOf } from '../../../../src/model/record.ts'
import { nodeOf } from '../nodes.ts'

const EMPTY = new Uint8Array(0)

/** Builds a versioned record of kind 1, or a tombstone if there is no value. */
export function recordOf(key: string, version: number, value?: string): VersionedRecord {
  return {
    kind: 1,
    schema: 1,
    key,
    version,
    isDeleted: value === undefined,
    value: value === undefined ? EMPTY : new Uint8Array(Buffer.from(value)),
  }
}

/** Builds a change for `publish`, or a deletion if there is no value. */
export function change(
  key: string,
  value?: string,
): readonly [LocalRecordId, LocalRecord | undefined] {
  const id = localIdOf({ kind: 1, key })
  if (value === undefined) return [id, undefined]
  return [id, { kind: 1, schema: 1, key, value: new Uint8Array(Buffer.from(value)) }]
}

/** Converts records to their stored form. */
export function hashed(...records: readonly VersionedRecord[]): CompactRecord[] {
  return records.map((record) => new CompactRecord(nodeOf('owner'), record))
}

/** Builds a set from records in version order. */
export function setOf(
  records: readonly VersionedRecord[],
  tombstoneHorizon = 0,
  bucketBits = 0,
): NodeRecordSet {
  const set = new NodeRecordSet(nodeOf('owner'))
  set.apply(hashed(...records), { tombstoneHorizon, bucketBits })
  return set
}

/** Returns the contents of a set by id, for comparisons. */
export function contentsOf(set: NodeRecordSet): readonly unknown[] {
  return [...set.entries()]
    .map((stored) => ({ id: stored.id, record: stored.unpack() }))
    .sort((left, right) => (left.id < right.id ? -1 : 1))
}

/** Formats a digest as hex. */
export function hexOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('hex')
}
