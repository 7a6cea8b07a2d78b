/**
 * IP address management (IPAM) for this node's containers. This file performs the I/O around
 * `IpAllocator`: it opens the database, retries requests while the node waits for a
 * subnet, and periodically releases addresses whose container or network no longer exists.
 * At start-up it compares the database with the containers in the kernel, so that a lost or damaged
 * database cannot cause a duplicate address. Docker assigns addresses itself, and IPAM only records them.
 */

import { statfsSync, statSync } from 'node:fs'
import { rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError, toNavstarError } from '../../base/errors.ts'
import { runLoop } from '../../base/health.ts'
import type { Log } from '../../base/log.ts'
import { Table } from '../../base/table.ts'
import { isUsablePrefix } from '../../kernel/procfs.ts'
import type { ContainerIpam } from '../../model/attachment.ts'
import {
  type Attachment,
  type AttachmentId,
  type AttachmentKey,
  type AttachRequest,
  attachmentKeyOf,
  type DockerEndpoint,
  type PortMapping,
} from '../../model/attachment.ts'
import { parseCidr, toHostPrefix } from '../../model/cidr.ts'
import type { Network, NetworkName, NodeSubnet, SubnetKey } from '../../model/network.ts'
import { bridgeNameOf } from '../../model/network.ts'
import { type BootClock, GracePeriod, type RepairLog } from '../context.ts'
import { type OverlayMetrics, overlayMetrics } from '../metrics.ts'
import type { KernelOverlay } from '../recovery.ts'
import { isDatabaseDamaged, moveAside } from '../store/sqlite.ts'
import type { SubnetUsage } from '../subnets/demand.ts'
import type { DescribeOwner } from './address-pool.ts'
import { addressInSubnet } from './address-pool.ts'
import { AttachmentDb, deriveMac, IpAllocator } from './allocations.ts'

type IpamContext = Omit<DaemonContext, 'random'>

/** The tables and callbacks that connect {@link Ipam} to the rest of the overlay. */
export interface IpamSources {
  readonly networks: Table<NetworkName, Network>
  /** The subnets leased to this node. */
  readonly ownSubnets: Table<SubnetKey, NodeSubnet>
  /**
   * Returns true if this node has renewed its subnet lease recently enough to assign new addresses.
   */
  readonly isFresh: () => boolean
  /** The table in which IPAM publishes the number of used and free addresses of each subnet. */
  readonly usage: Table<SubnetKey, SubnetUsage>
  /**
   * Resolves once the container's port mappings are installed in the kernel. If it rejects, the
   * address assignment is rolled back.
   */
  readonly waitUntilProgrammed: (attachment: Attachment) => Promise<void>
  /** Returns the reason why a container may not have a port mapping, or undefined if it may. */
  readonly portMappingRefusalOf: (mapping: PortMapping) => Promise<string | undefined>
  readonly describeOwner: DescribeOwner
  readonly boot: BootClock
  /**
   * The overlay bridges, and the container interfaces attached to them, that the daemon found in
   * the kernel at startup.
   */
  readonly kernel: KernelOverlay
  /** Reads the bridges and containers from the kernel again. */
  readonly observeKernel: () => Promise<KernelOverlay>
  readonly repairs: RepairLog
  readonly docker?: DockerAddresses | undefined
}

/** Docker's use of the overlay on this node. */
export interface DockerAddresses {
  readonly endpoints: Table<string, DockerEndpoint>
  /** Returns true if Docker has, or will get, the upper half of this node's subnets. */
  readonly isEnabled: () => boolean
}

/**
 * A released address is not reused for this long, because clients may still associate it with its
 * previous container.
 */
const ADDRESS_COOLDOWN_MS = 30_000
/**
 * How long a request for container addresses may wait. A node that has just started, or has just
 * filled its subnet, needs time to lease a subnet.
 */
const ATTACH_TIMEOUT_MS = 10_000
const RETRY_MS = 50
const RETRYABLE_CODES: ReadonlySet<string> = new Set([
  'ADDRESSES_EXHAUSTED',
  'ALLOCATION_UNCONFIRMED',
])
const DATABASE_NAME = 'attachments.sqlite'
/** Exceeds what one transaction appends to the write-ahead log. */
const PROBE_BYTES = 65_536
const GC_INTERVAL_MS = 15_000
/**
 * If a container's network namespace has been gone for this long, its addresses are released even
 * though the runtime sent no CNI DEL.
 */
const LEAK_GRACE_MS = 60_000

/**
 * Assigns and releases container addresses on request. The assignments survive a daemon restart.
 */
export class Ipam implements ContainerIpam {
  /**
   * The container interfaces on this node with their IP addresses. The table is marked as fully
   * loaded once the saved address assignments have been read from disk.
   */
  readonly attachments: Table<AttachmentKey, Attachment> = new Table()
  readonly usage: Table<SubnetKey, SubnetUsage>
  readonly #ctx: IpamContext
  readonly #deps: IpamSources
  readonly #log: Log
  readonly #metrics: OverlayMetrics
  readonly #leakGrace = new GracePeriod<AttachmentKey>(LEAK_GRACE_MS)
  #allocations: IpAllocator | undefined
  #problem: NavstarError | undefined
  #dockerConflicts: readonly NavstarError[] = []

  constructor(ctx: IpamContext, deps: IpamSources) {
    const { clock, scope } = ctx
    const { ownSubnets, networks, usage } = deps
    this.#ctx = ctx
    this.#deps = deps
    this.usage = usage
    this.#log = ctx.log.child('overlay')
    this.#metrics = overlayMetrics(ctx.registry)
    this.#metrics.gauges.subnets = () =>
      [...ownSubnets.snapshot.rows].flatMap(([key, { network }]) => {
        const used = usage.snapshot.rows.get(key)
        return used === undefined ? [] : [[network, used] as const]
      })
    scope.defer(() => this.#allocations?.close())
    scope.defer(ownSubnets.onChange(() => this.#allocations?.setSubnets(this.#usableSubnets())))
    scope.defer(networks.onChange(() => this.#releaseOrphans()))
    try {
      this.#open()
    } catch (error) {
      this.#log.error('failed to read the attachments database, cannot assign addresses', {
        error,
      })
    }
    for (const table of deps.docker ? [deps.docker.endpoints, networks] : [])
      scope.defer(table.onChange(() => this.#mirrorDocker()))
    ctx.health.watch('ALLOCATION_FAILED', () => this.#problem)
    ctx.health.watch('OVERLAY_DEGRADED', () => this.#dockerConflicts)
    this.#collectGarbage()
    const pause = (signal: AbortSignal) => clock.sleep(GC_INTERVAL_MS, { signal })
    runLoop(ctx, { code: 'HOST_READ_FAILED', subject: 'containers', pause, isDeferred: true }, () =>
      this.#rereadKernel().finally(() => this.#collectGarbage()),
    )
  }

  async attach(request: AttachRequest): Promise<Attachment> {
    await this.#assertPortsAllowed(request)
    // Check again which containers are running, because the requested port or IP address may still
    // be reserved for a stopped container. This affects containers that navstar found by scanning
    // the kernel: the container runtime cannot release their addresses.
    if (request.portMappings.length + request.addresses.length > 0)
      await this.#ctx.health.attempt('HOST_READ_FAILED', () => this.#rereadKernel(), 'containers')
    const attachment = await this.#attachWithRetry(request)
    try {
      await this.#deps.waitUntilProgrammed(attachment)
      return attachment
    } catch (error) {
      await this.detach(attachment)
      throw error
    }
  }

  async detach(id: AttachmentId): Promise<boolean> {
    const key = attachmentKeyOf(id)
    try {
      return this.#open().detach(key)
    } catch (error) {
      // Releasing the container's addresses in the database has failed. Report success anyway, so
      // that the container can stop: a periodic cleanup releases the addresses once the container's
      // network namespace is gone. That cleanup needs the namespace path, so rethrow if the path is
      // unknown.
      const attachment = this.attachments.snapshot.rows.get(key)
      if (attachment !== undefined && attachment.namespacePath === undefined) throw error
      this.#log.warn('failed to release addresses, will retry', { attachment: key, error })
      return true
    }
  }

  attachmentsOf(network: NetworkName): readonly Attachment[] {
    this.#open()
    const attachments = [...this.attachments.snapshot.rows.values()]
    return attachments.filter((attachment) => attachment.network === network)
  }

  assertReady(network: NetworkName): void {
    this.#assertKnown(network)
    this.#open().assertFree(network, this.#deps.isFresh())
  }

  async #attachWithRetry(request: AttachRequest): Promise<Attachment> {
    const { clock, scope } = this.#ctx
    const { isFresh } = this.#deps
    const deadlineMs = clock.nowMs() + ATTACH_TIMEOUT_MS
    while (true) {
      try {
        this.#assertKnown(request.network)
        return this.#open().attach(request, isFresh())
      } catch (thrown) {
        const error = toNavstarError(thrown, `attach ${attachmentKeyOf(request)}`)
        if (error.code === 'ATTACHMENTS_WRITE_FAILED') await this.#watchDisk()
        if (!RETRYABLE_CODES.has(error.code) || clock.nowMs() >= deadlineMs) throw error
      }
      await clock.sleep(RETRY_MS, { signal: scope.signal })
    }
  }

  /** Reports a full disk until a probe file can be written. The database itself is written only on request. */
  async #watchDisk(): Promise<void> {
    const path = join(this.#ctx.stateDirectory, `${DATABASE_NAME}.probe`)
    await this.#ctx.state.write(DATABASE_NAME, () =>
      writeFile(path, Buffer.alloc(PROBE_BYTES)).finally(() => rm(path, { force: true })),
    )
  }

  async #assertPortsAllowed(request: AttachRequest): Promise<void> {
    const key = attachmentKeyOf(request)
    const granted = this.attachments.snapshot.rows.get(key)?.portMappings ?? []
    for (const mapping of request.portMappings) {
      // A runtime may listen on a mapped port itself to reserve it, and later repeat its request.
      if (granted.some((each) => isDeepStrictEqual(each, mapping))) continue
      const cause = await this.#deps.portMappingRefusalOf(mapping)
      const attempt = `map ${mapping.protocol}/${mapping.hostPort} to ${key}`
      if (cause !== undefined) throw new NavstarError('PORT_TAKEN', { attempt, cause })
    }
  }

  /** On a kernel without IPv6, the containers of a dual-stack network get only an IPv4 address. */
  #usableSubnets(): ReadonlyMap<SubnetKey, NodeSubnet> {
    return new Map(
      [...this.#deps.ownSubnets.snapshot.rows].map(([key, lease]) => [
        key,
        { ...lease, subnets: lease.subnets.filter(isUsablePrefix) },
      ]),
    )
  }

  #assertKnown(network: NetworkName): void {
    const { rows, isComplete } = this.#deps.networks.snapshot
    const { ranges = [], project } = rows.get(network) ?? {}
    const attempt = `attach to ${network}`
    if (project !== undefined) {
      const cause = `it belongs to the Compose project ${project.name}, and serves only Docker`
      throw new NavstarError('NETWORK_UNKNOWN', { attempt, cause })
    }
    if (ranges.some(({ cidr }) => isUsablePrefix(cidr))) return
    if (rows.has(network)) throw new NavstarError('NETWORK_NEEDS_IPV6', { attempt })
    if (isComplete) throw new NavstarError('NETWORK_UNKNOWN', { attempt })
    const cause = 'the networks of the cluster are not known yet'
    throw new NavstarError('ALLOCATION_UNCONFIRMED', { attempt, cause })
  }

  /** Opens the database unless it is already open. @throws NavstarError `ATTACHMENTS_UNREADABLE` */
  #open(): IpAllocator {
    if (this.#allocations !== undefined) return this.#allocations
    const { boot, describeOwner, usage, docker, networks } = this.#deps
    const path = join(this.#ctx.stateDirectory, DATABASE_NAME)
    try {
      const allocations = new IpAllocator({
        file: this.#openDatabase(path),
        boot,
        cooldownMs: ADDRESS_COOLDOWN_MS,
        describeOwner,
        findNamespace: namespaceInodeAt,
        isShared: (name) => !networks.snapshot.rows.get(name)?.project && !!docker?.isEnabled(),
        attachments: this.attachments,
        usage,
      })
      // Addresses assigned before the last reboot are released immediately, unless the container's
      // network namespace still exists.
      const stale = [...allocations.findDead()].filter(([, record]) => record.boot !== boot.id)
      this.#release(
        allocations,
        stale.map(([key]) => key),
      )
      this.#recover(allocations, this.#deps.kernel)
      allocations.setSubnets(this.#usableSubnets())
      this.#allocations = allocations
      this.#problem = undefined
      this.#mirrorDocker()
      return allocations
    } catch (cause) {
      this.#problem = new NavstarError('ATTACHMENTS_UNREADABLE', { attempt: `read ${path}`, cause })
      this.#log.debug('failed to read the attachments database', { error: this.#problem })
      throw this.#problem
    }
  }

  /** Opens the database, and replaces it with an empty one if its content is damaged. */
  #openDatabase(path: string): AttachmentDb {
    let database: AttachmentDb | undefined
    try {
      database = new AttachmentDb(path)
      database.records()
      return database
    } catch (error) {
      database?.close()
      if (!isDatabaseDamaged(error)) throw error
      moveAside(path)
      this.#deps.repairs.add('file', `${path} was damaged and has been rebuilt from the kernel`)
      return new AttachmentDb(path)
    }
  }

  #recover(allocations: IpAllocator, kernel: KernelOverlay): void {
    const recovered = allocations.recover(kernel, this.#deps.networks.snapshot.rows)
    for (const { attached, mac } of recovered) {
      // Docker's containers have no saved record, and a MAC address of Docker's choice.
      if (this.#deps.docker?.isEnabled() && mac !== deriveMac(attached)) continue
      const addresses = attached.map(({ address }) => address).join(' and ')
      this.#deps.repairs.add('address', `the container with ${addresses} had no record`)
    }
  }

  #mirrorDocker(): void {
    const { docker, networks } = this.#deps
    if (docker === undefined || this.#allocations === undefined) return
    const all = [...networks.snapshot.rows.values()]
    const byBridge = new Map(all.map((network) => [bridgeNameOf(network.name), network]))
    const found = [...docker.endpoints.snapshot.rows.values()].flatMap((endpoint) => {
      const network = byBridge.get(endpoint.bridge)
      return network ? { attachment: toAttachment(endpoint, network), networkId: network.id } : []
    })
    this.#dockerConflicts = this.#allocations.mirrorDocker(found)
  }

  /**
   * Reads the containers from the kernel again, to release addresses that are no longer in use.
   * This is needed for address records that were rebuilt from the kernel. Those records lack the
   * real container id, so the container runtime cannot release them.
   */
  async #rereadKernel(): Promise<void> {
    const allocations = this.#allocations
    if (allocations?.dependsOnKernel !== true) return
    this.#recover(allocations, await this.#deps.observeKernel())
  }

  /**
   * Releases the addresses of containers that no longer exist, and recounts the free addresses of
   * each subnet.
   */
  #collectGarbage(): void {
    let allocations: IpAllocator
    try {
      allocations = this.#open()
    } catch {
      return // The health registry reports the error.
    }
    this.#release(
      allocations,
      this.#leakGrace.findExpired(allocations.findDead().keys(), this.#ctx.clock.nowMs()),
    )
    this.#releaseOrphans()
    allocations.refreshUsage()
  }

  /**
   * Releases the addresses of containers whose overlay network no longer exists. This happens when
   * an operator forces the removal of a network that is in use.
   */
  #releaseOrphans(): void {
    const { rows, isComplete } = this.#deps.networks.snapshot
    if (this.#allocations === undefined || !isComplete) return
    const orphans = this.#allocations.findOrphans(rows.values())
    const attachments = orphans.flatMap((key) => this.attachments.snapshot.rows.get(key) ?? [])
    this.#release(this.#allocations, orphans)
    // A removed network may have been recreated under the same name. Its old containers are then
    // still attached to the bridge, so reserve their addresses again.
    const remaining = attachments.filter(({ network }) => rows.has(network))
    this.#allocations.reserve(remaining, rows)
  }

  #release(allocations: IpAllocator, unused: readonly AttachmentKey[]): void {
    for (const attachment of unused) {
      try {
        allocations.detach(attachment)
        this.#metrics.leakedAddresses.inc()
        this.#log.info('released addresses whose container or network is gone', { attachment })
      } catch (error) {
        this.#log.warn('failed to release leaked addresses', { error })
      }
    }
  }
}

function toAttachment(
  { containerId, mac, addresses }: DockerEndpoint,
  { name }: Network,
): Attachment {
  const attached = addresses.map(({ address, prefixLength }) => {
    const subnet = parseCidr(`${address}/${prefixLength}`) ?? toHostPrefix(address)
    return { ...addressInSubnet(subnet, 0n), address }
  })
  const id = { network: name, containerId, interfaceName: 'eth0' }
  return { ...id, runtime: 'docker', addresses: [], portMappings: [], attached, mac }
}

/** The file system type that `statfs` reports for a namespace file. **Source:** linux/magic.h */
const NSFS_MAGIC = 0x6e736673

/**
 * Returns the inode of the namespace mounted at a path such as `/var/run/netns/x`. Returns
 * undefined if the path is missing or is a plain file left behind by an unmounted namespace.
 */
function namespaceInodeAt(path: string): number | undefined {
  try {
    return statfsSync(path).type === NSFS_MAGIC ? statSync(path).ino : undefined
  } catch {
    return undefined
  }
}
