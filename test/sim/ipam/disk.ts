/**
 * A simulated disk that survives crashes. Its content is immutable, so that a test can restore an
 * older image.
 */
import type { ContainerInterfaceKey } from '../../../src/model/attachment.ts'
import { containerInterfaceKeyOf } from '../../../src/model/attachment.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type {
  ContainerAddressAllocatorOptions,
  ReleasedAddress,
  StoredContainerInterface,
} from '../../../src/overlay/ipam/allocations.ts'
import type { SavedSubnetAndVtepLease } from '../../../src/overlay/subnets/schema.ts'

/** An image of the claims file and the attachments database. */
export interface DiskContent {
  readonly claims?: { readonly boot: string; readonly saved: SavedSubnetAndVtepLease }
  readonly records: ReadonlyMap<ContainerInterfaceKey, StoredContainerInterface>
  readonly released: ReadonlyMap<Ip, ReleasedAddress>
}

type AttachmentsDatabase = ContainerAddressAllocatorOptions['file']

/** Implements the attachments database in memory. Its writes fail while `isFull` is set. */
export class Disk implements AttachmentsDatabase {
  content: DiskContent = { records: new Map(), released: new Map() }
  isFull = false

  keep(claims: DiskContent['claims']): void {
    const { records, released } = this.content
    this.content = { records, released, ...(claims === undefined ? {} : { claims }) }
  }

  records(): readonly StoredContainerInterface[] {
    return [...this.content.records.values()]
  }

  released(): readonly ReleasedAddress[] {
    return [...this.content.released.values()]
  }

  put(record: StoredContainerInterface, uptimeMs: number): void {
    const key = containerInterfaceKeyOf(record.attachment)
    this.#change(key, record, { boot: record.boot, uptimeMs })
  }

  remove(key: ContainerInterfaceKey, boot: string, uptimeMs: number): void {
    this.#change(key, undefined, { boot, uptimeMs })
  }

  close(): void {}

  #change(
    key: ContainerInterfaceKey,
    record: StoredContainerInterface | undefined,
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
