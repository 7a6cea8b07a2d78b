/**
 * Records which IP addresses are assigned to which container interface. `IpAllocator`
 * chooses the addresses, and `AttachmentDb` stores them in SQLite. Each change is
 * written to the database before it takes effect in memory, so a crash cannot cause a duplicate
 * address.
 */

import { DatabaseSync, type StatementSync } from 'node:sqlite'
import { isDeepStrictEqual } from 'node:util'
import { NavstarError } from '../../base/errors.ts'
import { syncRows, type Table } from '../../base/table.ts'
import {
  type AttachedAddress,
  type Attachment,
  type AttachmentKey,
  type AttachRequest,
  attachmentKeyOf,
  mappingAddressOf,
  type PortMapping,
} from '../../model/attachment.ts'
import { type Cidr, cidrContains, cidrsOverlap } from '../../model/cidr.ts'
import { type Ip, writeIp16 } from '../../model/ip.ts'
import type { Mac } from '../../model/mac.ts'
import type { Network, NetworkId, NetworkName, NodeSubnet, SubnetKey } from '../../model/network.ts'
import { bridgeNameOf, findByBridge } from '../../model/network.ts'
import type { BootClock } from '../context.ts'
import type { FoundAttachment, KernelOverlay } from '../recovery.ts'
import type { SubnetUsage } from '../subnets/demand.ts'
import { AddressPool, chooseAddresses, type DescribeOwner } from './address-pool.ts'

/**
 * A container interface and its addresses, as stored in the database. It is serialized as JSON, so
 * its field names must not change.
 */
export interface StoredAttachment {
  readonly attachment: Attachment
  /**
   * The id that the network had when the container was attached. A network that is recreated under
   * the same name gets a new id.
   */
  readonly networkId: NetworkId
  /** The kernel's boot id at the time the container was attached. */
  readonly boot: string
  /**
   * The inode of the container's network namespace. Absent if the namespace did not exist when the
   * addresses were assigned.
   */
  readonly namespaceInode?: number
}

/**
 * The database and settings of {@link IpAllocator}, and the tables in which it
 * publishes the assigned addresses and the address counts per subnet.
 */
export interface AllocatorOptions {
  readonly file: Pick<AttachmentDb, 'records' | 'released' | 'put' | 'remove' | 'close'>
  readonly boot: BootClock
  /** How long a released address is excluded from automatic assignment. */
  readonly cooldownMs: number
  readonly describeOwner?: DescribeOwner
  /** Returns the inode of the namespace at a path, or undefined if there is none. */
  readonly findNamespace: (path: string) => number | undefined
  /** Returns true while Docker has the upper half of the network's subnets. */
  readonly isShared?: (network: NetworkName) => boolean
  readonly attachments: Table<AttachmentKey, Attachment>
  readonly usage: Table<SubnetKey, SubnetUsage>
}

/** The IP addresses and host ports assigned to the container interfaces on this node. */
export class IpAllocator {
  readonly #options: AllocatorOptions
  readonly #records = new Map<AttachmentKey, StoredAttachment>()
  readonly #holders = new Map<Ip, AttachmentKey>()
  /** The host uptime in milliseconds at which each address was released, oldest first. */
  readonly #released = new Map<Ip, number>()
  readonly #pools = new Map<SubnetKey, AddressPool>()
  #dead: ReadonlySet<AttachmentKey> = new Set()
  /**
   * The subnets in which a running container's IP addresses could not be determined. These subnets
   * are treated as full, because any of their addresses might be in use.
   */
  #uncertain: readonly Cidr[] = []
  #hasRecovered = false

  /**
   * Loads all address assignments from the database.
   *
   * @throws Error if the database is unreadable
   */
  constructor(options: AllocatorOptions) {
    this.#options = options
    const { file, boot, attachments } = options
    for (const { address, boot: released, uptimeMs } of file.released()) {
      this.#release(address, released === boot.id ? uptimeMs : 0)
    }
    for (const record of file.records()) this.#put(record, 0)
    attachments.replace(
      new Map([...this.#records].map(([key, { attachment }]) => [key, attachment])),
    )
  }

  /**
   * True if some containers were found only by inspecting the kernel, or have unknown addresses. No
   * container runtime will report their removal, so the kernel must be polled.
   */
  get dependsOnKernel(): boolean {
    return this.#uncertain.length > 0 || [...this.#records.values()].some(isRecovered)
  }

  /**
   * Restores missing records in the database of container addresses. A record is added for each
   * container that exists in the kernel but not in the database. A record added this way is removed
   * once its container is gone. Returns the added records.
   *
   * @param networks the known overlay networks; each record stores the id of its network
   */
  recover(
    { bridges, containers }: KernelOverlay,
    networks: ReadonlyMap<NetworkName, Network>,
  ): readonly Attachment[] {
    const recovered = this.reserve(containers, networks)
    const seen = new Set(containers.flatMap(({ attached }) => attached.map((each) => each.address)))
    const unseen = [...this.#records.values()].filter(
      ({ attachment }) => !attachment.attached.some(({ address }) => seen.has(address)),
    )
    // Find the bridges that have more ports than known containers. A container is known if it was
    // just found in the kernel, or if the address database lists it and it is still running.
    const incomplete = bridges.filter(({ network, portCount }) => {
      const recorded = unseen.filter(
        (each) =>
          bridgeNameOf(each.attachment.network) === bridgeNameOf(network) &&
          !isRecovered(each) &&
          this.#isAlive(each),
      )
      return (
        portCount > containers.filter((each) => each.network === network).length + recorded.length
      )
    })
    const isFirst = !this.#hasRecovered
    this.#hasRecovered = true
    // Mark the subnets that may contain a container with unknown addresses, so that no address is
    // assigned from them. Such containers date from before the daemon's start, so subnets that were
    // leased later are not marked.
    this.#uncertain = incomplete
      .flatMap(({ subnets }) => subnets)
      .filter((subnet) => isFirst || this.#uncertain.some((old) => cidrsOverlap(old, subnet)))
    for (const { attachment } of unseen.filter(isRecovered)) {
      const isGone = !incomplete.some(({ network }) => network === attachment.network)
      if (isGone) this.#tryWrite(() => this.detach(attachmentKeyOf(attachment)))
    }
    this.refreshUsage()
    return recovered
  }

  /**
   * Reserves the IP addresses that running containers use but that are missing from the address
   * database. Returns the database entries that were added.
   */
  reserve(
    containers: readonly FoundAttachment[],
    networks: ReadonlyMap<NetworkName, Network>,
  ): readonly Attachment[] {
    return containers.flatMap((container) =>
      this.#recoverContainer(
        container,
        findByBridge(networks.values(), container.network)?.id ?? UNKNOWN_NETWORK_ID,
      ),
    )
  }

  /**
   * Replaces the records of Docker's containers. They are not saved, because Docker keeps its own. A
   * container does not get an address that is assigned to another, so port security blocks it.
   *
   * @returns an error for each such address
   */
  mirrorDocker(found: readonly Omit<StoredAttachment, 'boot'>[]): readonly NavstarError[] {
    const { boot, attachments } = this.#options
    const keys = new Set(found.map(({ attachment }) => attachmentKeyOf(attachment)))
    for (const [key, record] of this.#records) {
      if (record.attachment.runtime === 'docker' && !keys.has(key))
        this.#forget(record, boot.uptimeMs())
    }
    const conflicts: NavstarError[] = []
    for (const { attachment: wanted, networkId } of found) {
      const key = attachmentKeyOf(wanted)
      const attached = wanted.attached.filter(({ address }) => {
        const holder = this.#evictStale(address, key)
        const [attempt, cause] = [`connect ${key} as ${address}`, `it is assigned to ${holder}`]
        if (holder) conflicts.push(new NavstarError('ADDRESS_TAKEN', { attempt, cause }))
        return holder === undefined
      })
      const attachment = { ...wanted, attached }
      if (isDeepStrictEqual(attachment, this.#records.get(key)?.attachment)) continue
      this.#put({ attachment, networkId, boot: boot.id }, boot.uptimeMs())
      attachments.update([[key, attachment]])
    }
    this.refreshUsage()
    return conflicts
  }

  /** Frees an address for a container of Docker. Returns the holder if CNI has assigned the address. */
  #evictStale(address: Ip, key: AttachmentKey): AttachmentKey | undefined {
    const holder = this.#holders.get(address)
    const record = holder === key ? undefined : holder && this.#records.get(holder)
    if (holder === undefined || !record) return undefined
    if (!isRecovered(record) && record.attachment.runtime !== 'docker') return holder
    const { file, boot } = this.#options
    if (isRecovered(record)) this.#tryWrite(() => file.remove(holder, boot.id, 0))
    this.#forget(record, boot.uptimeMs())
    return undefined
  }

  #recoverContainer(container: FoundAttachment, networkId: NetworkId): readonly Attachment[] {
    const { file, boot, attachments } = this.#options
    const { network, mac, portMappings } = container
    // An outdated database may still assign this container's IP addresses to another container that
    // has stopped. Delete such entries first.
    for (const { address } of container.attached) {
      const holder = this.#records.get(this.#holders.get(address) ?? ('' as AttachmentKey))
      if (holder === undefined || this.#isAlive(holder)) continue
      this.#tryWrite(() => file.remove(attachmentKeyOf(holder.attachment), boot.id, 0))
      this.#forget(holder, boot.uptimeMs())
    }
    const attached = container.attached.filter(({ address }) => !this.#holders.has(address))
    if (attached.length === 0) return []
    const id = { network, containerId: `recovered-${attached[0]?.address}`, interfaceName: 'eth0' }
    const isWhole = attached.length === container.attached.length
    const attachment: Attachment = {
      ...id,
      runtime: 'recovered',
      addresses: [],
      portMappings: isWhole ? portMappings : [],
      attached,
      mac,
    }
    const record = { attachment, networkId, boot: boot.id }
    this.#tryWrite(() => file.put(record, boot.uptimeMs()))
    this.#put(record, boot.uptimeMs())
    attachments.update([[attachmentKeyOf(id), attachment]])
    return [attachment]
  }

  /**
   * Writes to the address database and ignores errors. It is used for containers that were found by
   * scanning the kernel. Losing such a write is harmless, because the daemon repeats the scan at
   * its next start.
   */
  #tryWrite(write: () => void): void {
    try {
      write()
    } catch {
      // Ignore the error. It means that the disk is full or read-only.
    }
  }

  /**
   * Returns the container interfaces whose network namespace no longer exists. Their addresses have
   * leaked. If the runtime supplied no namespace path for an interface, it is returned only after
   * the host has rebooted.
   */
  findDead(): ReadonlyMap<AttachmentKey, StoredAttachment> {
    const dead = new Map([...this.#records].filter(([, record]) => !this.#isAlive(record)))
    this.#dead = new Set(dead.keys())
    return dead
  }

  /** Returns the container interfaces whose overlay network has been removed or recreated. */
  findOrphans(networks: Iterable<Network>): readonly AttachmentKey[] {
    const ids = new Set([...networks].map(({ id }) => id))
    const orphans = [...this.#records].filter(
      ([, record]) => !ids.has(record.networkId) && !isRecovered(record),
    )
    return orphans.map(([key]) => key)
  }

  setSubnets(ownSubnets: ReadonlyMap<SubnetKey, NodeSubnet>): void {
    for (const key of this.#pools.keys()) if (!ownSubnets.has(key)) this.#pools.delete(key)
    for (const [key, subnet] of ownSubnets) {
      const pool = this.#pools.get(key)
      if (pool !== undefined) pool.subnet = subnet
      else {
        const isShared = () => this.#options.isShared?.(subnet.network) ?? false
        this.#pools.set(
          key,
          new AddressPool(subnet, this.#holders.keys(), this.#released, isShared),
        )
      }
    }
    this.refreshUsage()
  }

  /**
   * Checks that an address is available for a new container in the network, without assigning it.
   *
   * @throws NavstarError like {@link IpAllocator.attach}
   */
  assertFree(network: NetworkName, isFresh: boolean): void {
    const id = { network, containerId: '', interfaceName: '', runtime: 'cni' } as const
    this.#plan({ ...id, addresses: [], portMappings: [] }, isFresh)
  }

  /**
   * Assigns addresses to a container interface. A repeated request for the same interface returns
   * the same addresses if they are still valid.
   *
   * @param isFresh true if this node has renewed the lease on its subnets recently enough to assign
   * new addresses from them
   * @throws NavstarError `ADDRESSES_EXHAUSTED`, `ADDRESS_TAKEN`, `ADDRESS_OUTSIDE`, `PORT_TAKEN`,
   * `ALLOCATION_UNCONFIRMED`, `ATTACHMENTS_WRITE_FAILED`
   */
  attach(request: AttachRequest, isFresh: boolean): Attachment {
    const { file, boot, attachments, findNamespace } = this.#options
    const planned = this.#plan(request, isFresh)
    const namespaceInode = request.namespacePath && findNamespace(request.namespacePath)
    const record = { ...planned, boot: boot.id, ...(namespaceInode ? { namespaceInode } : {}) }
    const uptimeMs = boot.uptimeMs()
    file.put(record, uptimeMs)
    this.#put(record, uptimeMs)
    const key = attachmentKeyOf(request)
    this.#dead = new Set([...this.#dead].filter((dead) => dead !== key))
    attachments.update([[key, record.attachment]])
    this.refreshUsage()
    return record.attachment
  }

  /**
   * Releases the addresses of a container interface. Returns false if the interface is unknown.
   *
   * @throws NavstarError `ATTACHMENTS_WRITE_FAILED`
   */
  detach(key: AttachmentKey): boolean {
    const record = this.#records.get(key)
    if (record === undefined) return false
    const { file, boot } = this.#options
    const uptimeMs = boot.uptimeMs()
    file.remove(key, boot.id, uptimeMs)
    this.#forget(record, uptimeMs)
    this.refreshUsage()
    return true
  }

  #forget({ attachment }: StoredAttachment, uptimeMs: number): void {
    const key = attachmentKeyOf(attachment)
    this.#records.delete(key)
    for (const { address } of attachment.attached) this.#release(address, uptimeMs)
    this.#options.attachments.update([[key, undefined]])
  }

  #isUncertain({ subnet }: AddressPool): boolean {
    return subnet.subnets.some((cidr) => this.#uncertain.some((each) => cidrsOverlap(each, cidr)))
  }

  /**
   * Recounts the used and free addresses of each subnet. The counts also change over time, as
   * released addresses become reusable.
   */
  refreshUsage(): void {
    const { usage, boot, cooldownMs } = this.#options
    const cooldownCutoffMs = boot.uptimeMs() - cooldownMs
    const dead = [...this.#dead].flatMap((key) => this.#records.get(key)?.attachment.attached ?? [])
    const addresses = dead.map(({ address }) => address)
    const rows = [...this.#pools].map(([key, pool]) => {
      const counts = pool.usage(cooldownCutoffMs, addresses)
      const full = { ...counts, used: counts.used + counts.free, free: 0, reserved: 0 }
      return [key, this.#isUncertain(pool) ? full : counts] as const
    })
    syncRows(usage, new Map(rows))
  }

  close(): void {
    this.#options.file.close()
  }

  /**
   * Chooses a container's addresses without saving them. A container keeps its existing addresses
   * if they are still valid.
   */
  #plan(
    request: AttachRequest,
    isFresh: boolean,
  ): Pick<StoredAttachment, 'attachment' | 'networkId'> {
    const key = attachmentKeyOf(request)
    for (const mapping of request.portMappings) this.#assertPortFree(mapping, key)
    const before = this.#records.get(key)
    if (before !== undefined && this.#canKeepAddresses(before, request, isFresh)) {
      const { attached, mac } = before.attachment
      return { attachment: { ...request, attached, mac }, networkId: before.networkId }
    }
    if (!isFresh) throw new NavstarError('ALLOCATION_UNCONFIRMED', { attempt: `attach ${key}` })
    const { boot, cooldownMs, describeOwner } = this.#options
    const pools = [...this.#pools.values()].filter(
      (pool) =>
        pool.subnet.isOpen && pool.subnet.network === request.network && !this.#isUncertain(pool),
    )
    const cooldownCutoffMs = boot.uptimeMs() - cooldownMs
    const choice = { pools, holders: this.#holders, describeOwner, cooldownCutoffMs }
    const attached = chooseAddresses(request, choice)
    const networkId = pools[0]?.subnet.networkId
    if (networkId === undefined) throw new Error('addresses without a subnet')
    return { attachment: { ...request, attached, mac: deriveMac(attached) }, networkId }
  }

  /** Throws `PORT_TAKEN` if the requested host port is already mapped to another container. */
  #assertPortFree(mapping: PortMapping, key: AttachmentKey): void {
    const port = `${mapping.protocol}/${mapping.hostPort}`
    for (const [other, { attachment }] of this.#records) {
      if (other === key || !attachment.portMappings.some((existing) => overlaps(existing, mapping)))
        continue
      const [attempt, cause] = [`map ${port} to ${key}`, `it is already mapped to ${other}`]
      throw new NavstarError('PORT_TAKEN', { attempt, cause })
    }
  }

  /**
   * Returns true if a container that repeats its address request may keep its current addresses.
   * All of these conditions must hold:
   *
   * - The current addresses include every static address in the request.
   * - The current addresses still lie in this node's subnets.
   * - The host has not rebooted since the first request, or this node has renewed its subnet lease
   *   recently (`isFresh`).
   */
  #canKeepAddresses(
    { attachment, boot, networkId }: StoredAttachment,
    request: AttachRequest,
    isFresh: boolean,
  ): boolean {
    const addresses = attachment.attached.map(({ address }) => address)
    const own = [...this.#pools.values()].flatMap(({ subnet }) =>
      subnet.networkId === networkId ? subnet.subnets : [],
    )
    return (
      (boot === this.#options.boot.id || isFresh) &&
      request.addresses.every((address) => addresses.includes(address)) &&
      addresses.every((address) => own.some((cidr) => cidrContains(cidr, address)))
    )
  }

  #isAlive({ attachment, boot, namespaceInode }: StoredAttachment): boolean {
    const { namespacePath } = attachment
    if (namespacePath === undefined || namespacePath === '') return boot === this.#options.boot.id
    const inode = this.#options.findNamespace(namespacePath)
    return inode !== undefined && (namespaceInode === undefined || namespaceInode === inode)
  }

  #put(record: StoredAttachment, uptimeMs: number): void {
    const key = attachmentKeyOf(record.attachment)
    const assigned = new Set(record.attachment.attached.map(({ address }) => address))
    for (const { address } of this.#records.get(key)?.attachment.attached ?? []) {
      if (!assigned.has(address)) this.#release(address, uptimeMs)
    }
    for (const address of assigned) {
      if (this.#holders.get(address) === key) continue
      this.#holders.set(address, key)
      this.#released.delete(address)
      for (const pool of this.#pools.values()) pool.use(address)
    }
    this.#records.set(key, record)
  }

  #release(address: Ip, atMs: number): void {
    this.#holders.delete(address)
    this.#released.delete(address)
    this.#released.set(address, atMs)
    for (const pool of this.#pools.values()) pool.release(address, atMs)
  }
}

/**
 * A placeholder for the id of a container's overlay network. It is used if the daemon finds a
 * running container in the kernel before it has loaded the network definitions.
 */
const UNKNOWN_NETWORK_ID = '0000000000000000' as NetworkId

function isRecovered({ attachment }: StoredAttachment): boolean {
  return attachment.runtime === 'recovered'
}

function overlaps(left: PortMapping, right: PortMapping): boolean {
  const isSamePort = left.protocol === right.protocol && left.hostPort === right.hostPort
  const [one, other] = [mappingAddressOf(left), mappingAddressOf(right)]
  return isSamePort && (one === undefined || other === undefined || one === other)
}

/**
 * Derives a container's MAC address from its first IP address. If that IP address is later given to
 * another container, the MAC stays the same, so ARP and NDP caches remain correct.
 */
export function deriveMac(attached: readonly AttachedAddress[]): Mac {
  const bytes = new Uint8Array(16)
  for (const { address } of attached.slice(0, 1)) writeIp16(address, bytes, 0)
  return `02:6e:${Buffer.from(bytes.subarray(12))
    .toString('hex')
    .replaceAll(/..(?=.)/g, '$&:')}` as Mac
}

/** An address that is no longer assigned, with the time of its release. */
export interface ReleasedAddress {
  readonly address: Ip
  readonly boot: string
  /** The host's uptime when the address was released. The value is meaningless after a reboot. */
  readonly uptimeMs: number
}

/**
 * The version of the SQLite schema. Increment it when a change makes the database unreadable for
 * older versions of navstar.
 */
const FORMAT = 1

const SCHEMA = `
  CREATE TABLE IF NOT EXISTS attachments (
    key TEXT PRIMARY KEY,
    record TEXT NOT NULL
  ) STRICT, WITHOUT ROWID;
  CREATE TABLE IF NOT EXISTS addresses (
    address TEXT PRIMARY KEY,
    holder TEXT REFERENCES attachments (key),
    boot TEXT,
    released_ms REAL
  ) STRICT, WITHOUT ROWID;
  PRAGMA user_version = ${FORMAT};
`

/**
 * The SQLite database of container interfaces and their addresses. Only one process can have it
 * open at a time.
 *
 * A completed write survives a crash of the daemon, but not necessarily a power loss. That is
 * acceptable, because a power loss also stops every container (`docs/design/overlay.md`,
 * Addresses).
 */
export class AttachmentDb {
  readonly #database: DatabaseSync
  readonly #putRecord: StatementSync
  readonly #removeRecord: StatementSync
  readonly #assign: StatementSync
  readonly #release: StatementSync

  /** @throws Error if the file is corrupt or was written in a newer format */
  constructor(path: string) {
    this.#database = open(path)
    const prepare = (sql: string) => this.#database.prepare(sql)
    this.#putRecord = prepare('INSERT OR REPLACE INTO attachments (key, record) VALUES (?, ?)')
    this.#removeRecord = prepare('DELETE FROM attachments WHERE key = ?')
    // This SQL statement assigns an address only if no other container interface has it. The `put`
    // method reports an error if no row was changed.
    this.#assign = prepare(`
      INSERT INTO addresses (address, holder) VALUES (?1, ?2)
      ON CONFLICT (address) DO UPDATE SET holder = ?2, boot = NULL, released_ms = NULL
      WHERE holder IS NULL OR holder = ?2`)
    this.#release = prepare(
      'UPDATE addresses SET holder = NULL, boot = ?2, released_ms = ?3 WHERE holder = ?1',
    )
  }

  records(): readonly StoredAttachment[] {
    const rows = this.#database.prepare('SELECT record FROM attachments').all()
    return rows.map(({ record }) => JSON.parse(String(record)) as StoredAttachment)
  }

  /** Returns the addresses that have been released, oldest first. */
  released(): readonly ReleasedAddress[] {
    const select = 'SELECT * FROM addresses WHERE holder IS NULL ORDER BY released_ms'
    return this.#database
      .prepare(select)
      .all()
      .map(({ address, boot, released_ms }) => {
        return { address: String(address) as Ip, boot: String(boot), uptimeMs: Number(released_ms) }
      })
  }

  /**
   * Inserts or replaces the record of a container interface.
   *
   * @throws NavstarError `ATTACHMENTS_WRITE_FAILED`
   */
  put(record: StoredAttachment, uptimeMs: number): void {
    const key = attachmentKeyOf(record.attachment)
    this.#change(`record ${key}`, () => {
      this.#release.run(key, record.boot, uptimeMs)
      this.#putRecord.run(key, JSON.stringify(record))
      for (const { address } of record.attachment.attached) {
        const { changes } = this.#assign.run(address, key)
        if (changes !== 1) throw new Error(`another attachment has ${address}`)
      }
    })
  }

  /**
   * Deletes the record of a container interface and releases its addresses.
   *
   * @throws NavstarError `ATTACHMENTS_WRITE_FAILED`
   */
  remove(key: AttachmentKey, boot: string, uptimeMs: number): void {
    this.#change(`release ${key}`, () => {
      this.#release.run(key, boot, uptimeMs)
      this.#removeRecord.run(key)
    })
  }

  close(): void {
    this.#database.close()
  }

  #change(attempt: string, changing: () => void): void {
    try {
      this.#database.exec('BEGIN IMMEDIATE')
      changing()
      this.#database.exec('COMMIT')
    } catch (cause) {
      if (this.#database.isTransaction) this.#database.exec('ROLLBACK')
      throw new NavstarError('ATTACHMENTS_WRITE_FAILED', { attempt, cause })
    }
  }
}

function open(path: string): DatabaseSync {
  const database = new DatabaseSync(path)
  try {
    database.exec('PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL')
    database.exec('PRAGMA synchronous = NORMAL; PRAGMA busy_timeout = 2000')
    const version = Number(database.prepare('PRAGMA user_version').get()?.['user_version'])
    if (version > FORMAT) throw new Error(`format ${version} was written by a newer navstar`)
    // Write the SQL schema only if it is outdated, so that an existing database can be opened even
    // when the disk is full.
    if (version < FORMAT) database.exec(SCHEMA)
    const check = database.prepare('PRAGMA quick_check').get()?.['quick_check']
    if (check !== 'ok') throw new SyntaxError(String(check))
    return database
  } catch (error) {
    database.close()
    throw error
  }
}
