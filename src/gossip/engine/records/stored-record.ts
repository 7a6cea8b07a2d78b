/** A record in memory. A node has two for each task of the cluster, so each is one object and little else. */
import { hash } from 'node:crypto'
import type { NodeId } from '../../../model/node-id.ts'
import {
  type ClusterRecord,
  type ClusterRecordId,
  clusterRecordIdOf,
  type OwnRecordId,
  ownRecordIdOf,
} from '../../../model/record.ts'
import { recordBytes } from '../../wire/layouts.ts'
import type { VersionedRecord } from '../statements.ts'

const HASH_BYTES = 16

/** An entry of its node's set, and the row in the table of all records. */
export class StoredRecord implements ClusterRecord {
  readonly node: NodeId
  readonly rowId: ClusterRecordId
  readonly kind: number
  readonly schema: number
  readonly version: number
  readonly isDeleted: boolean
  /** Hash and value, a character per byte: a `Uint8Array` would take 300 bytes more. */
  readonly packed: string

  constructor(node: NodeId, record: VersionedRecord) {
    const digest = hash('sha256', recordBytes(record), 'buffer').subarray(0, HASH_BYTES)
    this.node = node
    this.rowId = clusterRecordIdOf(node, ownRecordIdOf(record))
    this.kind = record.kind
    this.schema = record.schema
    this.version = record.version
    this.isDeleted = record.isDeleted
    this.packed = Buffer.concat([digest, record.value]).toString('latin1')
  }

  get id(): OwnRecordId {
    return this.rowId.slice(this.node.length + 1) as OwnRecordId
  }

  get key(): string {
    return this.rowId.slice(this.rowId.indexOf('/', this.node.length + 1) + 1)
  }

  /** A new copy each time. */
  get value(): Uint8Array {
    return new Uint8Array(Buffer.from(this.packed.slice(HASH_BYTES), 'latin1'))
  }

  /** A character per byte, so that bytes and text sort alike. */
  get hash(): string {
    return this.packed.slice(0, HASH_BYTES)
  }

  /** As it is sent. */
  unpack(): VersionedRecord {
    const { kind, schema, key, version, isDeleted, value } = this
    return { kind, schema, key, version, isDeleted, value }
  }
}
