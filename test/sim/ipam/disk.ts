/**
 * A simulated disk that survives crashes. Its content is immutable, so that a test can restore an
 * older image.
 */
import type { AttachmentKey } from '../../../src/model/attachment.ts'
import { attachmentKeyOf } from '../../../src/model/attachment.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type {
  AllocatorOptions,
  ReleasedAddress,
  StoredAttachment,
} from '../../../src/overlay/ipam/allocations.ts'
import type { SavedLease } from '../../../src/overlay/subnets/schema.ts'

/** An image of the claims file and the attachments database. */
export interface DiskContent {
  readonly claims?: { readonly boot: string; readonly saved: SavedLease }
  readonly records: ReadonlyMap<AttachmentKey, StoredAttachment>
  readonly released: ReadonlyMap<Ip, ReleasedAddress>
}

type AttachmentsDatabase = AllocatorOptions['file']

/** Implements the attachments database in memory. Its writes fail while `isFull` is set. */
export class Disk implements AttachmentsDatabase {
  content: DiskContent = { records: new Map(), released: new Map() }
  isFull = false

  keep(claims: DiskContent['claims']): void {
    const { records, released } = this.content
    this.content = { records, released, ...(claims === undefined ? {} : { claims }) }
  }

  records(): readonly StoredAttachment[] {
    return [...this.content.records.values()]
  }

  released(): readonly ReleasedAddress[] {
    return [...this.content.released.values()]
  }

  put(record: StoredAttachment, uptimeMs: number): void {
    const key = attachmentKeyOf(record.attachment)
    this.#change(key, record, { boot: record.boot, uptimeMs })
  }

  remove(key: AttachmentKey, boot: string, uptimeMs: number): void {
    this.#change(key, undefined, { boot, uptimeMs })
  }

  close(): void {}

  #change(
    key: AttachmentKey,
    record: StoredAttachment | undefined,
    at: Omit<ReleasedAddress, 'address'>,
  ): void {
    if (this.isFull) throw new Error('the disk is full')
    const records = new Map(this.content.records)
    const released = new Map(this.content.released)
    for (const { address } of records.get(key)?.attachment.attached ?? []) {
      released.delete(address)
      released.set(address, { address, ...at })
    }
    for (const { address } of record?.attachment.attached ?? []) released.delete(address)
    if (record === undefined) records.delete(key)
    else records.set(key, record)
    this.content = { ...this.content, records, released }
  }
}
