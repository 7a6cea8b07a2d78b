/**
 * The socket hooks of the eBPF dataplane; `../accelerated.ts` puts them in front of nftables. BPF programs on a cgroup rewrite the
 * destination of connect() and sendmsg(), and restore the VIP in recvmsg() and getpeername(). One
 * attachment covers every network namespace. There is no per-packet cost, and the backend sees the
 * client's address.
 *
 * Maps and links are pinned, so traffic does not depend on this process.
 */

import { isDeepStrictEqual } from 'node:util'
import { EntryCache, type TableRowDiff } from '../../../base/entry-cache.ts'
import { NavstarError } from '../../../base/errors.ts'
import { type Log, silentLog } from '../../../base/log.ts'
import type { BpfMap } from '../../../kernel/bpf.ts'
import type { CallerCounters } from '../../../model/caller.ts'
import { type Cidr, findUsedParts } from '../../../model/cidr.ts'
import type { Backend, RejectedDestination, Service, ServiceKey } from '../../../model/vip.ts'
import {
  type ApplyOutcome,
  type Dataplane,
  type DataplaneOperation,
  isServiceChange,
  type KernelDrift,
  type ServiceBackend,
  type ServiceChange,
  type ServiceStats,
  type UnsupportedVipOption,
} from '../dataplane.ts'
import type { HostRanges } from '../return-path.ts'
import { binaryStringsToBytes, packUint32s } from '../slots.ts'
import { findUnsupportedOptions } from '../unsupported-options.ts'
import type { CallerReader } from './callers.ts'
import type { SocketKernel, SocketMaps } from './connections.ts'
import { SocketTerminator } from './connections.ts'
import {
  deleteBpfMapEntries,
  dumpBpfEntries,
  findOrphans,
  fromBpfEntries,
  listSupportedAlgorithms,
  listSupportedVipOptions,
  readBpfEntries,
  type ServiceBpfMaps,
  toBpfEntries,
  writeBpfDiff,
} from './entries.ts'
import { bpfMapMatchesVipRanges, encodeVipRange, MAX_VIP_RANGES } from './maps.ts'
import { decodeBackendCounters, decodeRejections } from './statistics.ts'

/** The BPF program that counts TCP events. If the kernel cannot run it, balancing still works. */
export const SOCK_OPS_PROGRAM = 'sock_ops'

/** The cgroup programs, each named after its attach point. */
export const CGROUP_PROGRAMS = [
  'connect4',
  'connect6',
  'sendmsg4',
  'sendmsg6',
  'recvmsg4',
  'recvmsg6',
  'getpeername4',
  'getpeername6',
  'sock_release',
  'sock_ops',
] as const

/**
 * The kernel operations that the eBPF dataplane uses to access its BPF maps and to attach its BPF
 * programs to a cgroup.
 */
export interface EbpfKernelApi extends SocketKernel {
  readonly maps: ServiceBpfMaps &
    SocketMaps &
    Readonly<Record<'ranges' | 'fallThrough' | 'rejections', BpfMap>>
  /** The counters per client. Absent if the dataplane is read-only. */
  readonly callers?: CallerReader
  /** Attaches a BPF program to the cgroup, reusing its pinned BPF link if one exists. */
  attach(program: string): Promise<void>
  /**
   * Watches for new TCP connections to VIPs. When one starts, the callback `wake` runs after
   * `delayMs`. Further connections during that delay cause no additional call.
   */
  watchTraffic?(delayMs: number, wake: () => void): { close(): void }
  /** Checks that the BPF program attached to the cgroup is the version that this daemon loaded. */
  isCurrent(program: string): Promise<boolean>
  /**
   * Checks that each of these BPF programs is still attached to the cgroup by a pinned BPF link.
   */
  areAttached(programs: readonly string[]): Promise<boolean>
  close(): void
}

export interface EbpfOptions extends HostRanges {
  readonly log?: Log
}

const TRAFFIC_DELAY_MS = 200

/** The index of each state is its value in the C `enum table_state`. */
const TABLE_STATES = ['unavailable', 'on request', 'serving'] as const
export type NftTableState = (typeof TABLE_STATES)[number]

/** Balances VIP traffic with BPF programs that are attached to a cgroup. */
export class EbpfDataplane implements Dataplane {
  readonly kind = 'ebpf'
  readonly programmed: EntryCache<ServiceKey, Service>
  readonly #kernel: EbpfKernelApi
  readonly #options: HostRanges
  readonly #connections: SocketTerminator
  #orphans: Awaited<ReturnType<typeof findOrphans>> = []
  #unsubscribe: (() => void) | undefined
  #trafficWatch: { close(): void } | undefined

  constructor(kernel: EbpfKernelApi, options: EbpfOptions) {
    const { log = silentLog } = options
    const { features } = kernel
    this.#kernel = kernel
    this.#options = options
    this.#connections = new SocketTerminator(kernel, log, (key) => this.programmed.get(key))
    this.programmed = new EntryCache((service) => toBpfEntries(service, features))
  }

  unsupported({ protocol, options }: Service): readonly UnsupportedVipOption[] {
    const { features } = this.#kernel
    return findUnsupportedOptions(options, {
      algorithms: listSupportedAlgorithms(protocol, features),
      optionNames: listSupportedVipOptions(protocol, features),
    })
  }

  async statistics(): Promise<ServiceStats> {
    const { maps, features } = this.#kernel
    const nowNs = Number(process.hrtime.bigint())
    return decodeBackendCounters(await maps.measures.dump(), {
      nowNs,
      tracksConnections: features.tracksConnections,
      serviceAt: (key) => this.programmed.get(key),
    })
  }

  async rejections(): Promise<readonly RejectedDestination[]> {
    return decodeRejections(await this.#kernel.maps.rejections.dump())
  }

  healthCounters(): Promise<ServiceStats> {
    return this.statistics()
  }

  async callers(nowMs: number): Promise<readonly CallerCounters[]> {
    return (await this.#kernel.callers?.read(nowMs)) ?? []
  }

  async observe(): Promise<readonly string[]> {
    const found = await readBpfEntries(this.#kernel.maps)
    this.programmed.loadObserved(found)
    this.#orphans = await findOrphans(this.#kernel.maps, found)
    return this.#defects()
  }

  /**
   * Applies operations to the kernel. Services are written to the BPF maps before any program is
   * attached, so that a program never runs with empty maps.
   */
  async apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    const outcomes = await this.#applyServices(operations.filter(isServiceChange))
    for (const operation of operations) {
      if (operation.kind === 'repair') outcomes.push(await this.#repair(operation))
      if (operation.kind !== 'sweep') continue
      const [errno] = await deleteBpfMapEntries(this.#kernel.maps, this.programmed.takeOrphans())
      outcomes.push({ operation, ...(errno && { error: mapFailure('sweep', errno) }) })
    }
    return outcomes
  }

  observedBackends(key: ServiceKey): readonly Backend[] {
    return fromBpfEntries(this.programmed.observedRows(key))
  }

  connectedBackends(members: readonly ServiceBackend[]): Promise<readonly ServiceBackend[]> {
    return this.#connections.connected(members)
  }

  openConnections(members: readonly ServiceBackend[]): Promise<readonly number[]> {
    return this.#connections.count(members)
  }

  terminateConnections(members: readonly ServiceBackend[]): Promise<void> {
    return this.#connections.terminate(members)
  }

  terminateStaleFlows(services: readonly Service[]): Promise<void> {
    return this.#connections.terminateStale(services)
  }

  /** Deletes the map entries of sockets whose `connect()` failed long ago. It dumps a large map. */
  deleteAbandonedConnections(): Promise<void> {
    return this.#connections.deleteAbandoned()
  }

  poll(): Promise<boolean> {
    return this.#kernel.areAttached(this.#programs())
  }

  async audit(): Promise<boolean> {
    const { maps } = this.#kernel
    if (!(await this.poll())) return false
    if (!bpfMapMatchesVipRanges((await maps.ranges.dump()).values, this.#refusedRanges()))
      return false
    return this.programmed.matches(await dumpBpfEntries(maps))
  }

  /**
   * Registers a listener for changes of the addresses that the host uses within the VIP ranges.
   * External writes to BPF maps raise no kernel event, so only the audit finds them.
   */
  onChange(listener: (change: KernelDrift) => void): void {
    let known = this.#refusedRanges()
    this.#unsubscribe = this.#options.rangesInUse?.onChange(() => {
      const before = known
      known = this.#refusedRanges()
      if (!isDeepStrictEqual(known, before)) listener({ subject: 'ranges in use', isOwn: false })
    })
  }

  /**
   * Returns the state of the nftables table that the programs assume, and the time since a socket
   * last needed that table because of a 5-tuple collision.
   */
  async readFallThroughState(): Promise<{ table: NftTableState; collisionAgeMs: number }> {
    const { values } = await this.#kernel.maps.fallThrough.dump()
    const [state = 0n, collisionNs = 0n] = new BigUint64Array(Uint8Array.from(values).buffer)
    const ageMs = Number(process.hrtime.bigint() - collisionNs) / 1e6
    return {
      table: TABLE_STATES[Number(state)] ?? 'unavailable',
      collisionAgeMs: collisionNs === 0n ? Number.POSITIVE_INFINITY : ageMs,
    }
  }

  /** Informs the programs whether nftables serves the sockets that they leave untranslated. */
  async writeTableState(state: NftTableState): Promise<void> {
    const value = packUint32s([TABLE_STATES.indexOf(state), 0])
    const [errno] = await this.#kernel.maps.fallThrough.update(packUint32s([0]), value)
    if (errno) throw mapFailure('write the state of the nftables table', errno)
  }

  async onTraffic(listener: () => void): Promise<void> {
    this.#trafficWatch = this.#kernel.watchTraffic?.(TRAFFIC_DELAY_MS, listener)
  }

  async close(): Promise<void> {
    this.#unsubscribe?.()
    this.#trafficWatch?.close()
    this.#kernel.close()
  }

  async #applyServices(operations: readonly ServiceChange[]): Promise<ApplyOutcome[]> {
    const failures = await writeBpfDiff(this.#kernel.maps, this.#computeChanges(operations))
    return operations.map((operation, index) => {
      const errno = failures.get(index)
      if (errno === undefined) return { operation }
      return { operation, error: mapFailure(`${operation.kind} ${operation.key}`, errno) }
    })
  }

  *#computeChanges(operations: readonly ServiceChange[]): Generator<TableRowDiff> {
    for (const operation of operations) {
      const service = operation.kind === 'put' ? operation.service : undefined
      yield this.programmed.change(operation.key, service)
    }
  }

  async #defects(): Promise<string[]> {
    const programs = this.#programs()
    const areCurrent = await Promise.all(programs.map((each) => this.#kernel.isCurrent(each)))
    const missing = programs.filter((_, index) => areCurrent[index] === false)
    const { values } = await this.#kernel.maps.ranges.dump()
    const defects = missing.map((program) => `program ${program} is not attached`)
    if (!bpfMapMatchesVipRanges(values, this.#refusedRanges())) defects.push('VIP ranges differ')
    if (this.#orphans.length > 0) defects.push('counters of removed backends remain')
    return defects
  }

  /**
   * Returns the VIP ranges in which the programs refuse addresses without a service. A range that
   * the host partly uses is left to nftables, which rejects only the unused parts.
   */
  #refusedRanges(): readonly Cidr[] {
    const { ranges, rangesInUse } = this.#options
    const inUse = [...(rangesInUse?.snapshot.rows.values() ?? [])]
    return ranges.filter((range) => findUsedParts(range, inUse).length === 0)
  }

  #programs(): readonly string[] {
    const { tracksConnections } = this.#kernel.features
    return CGROUP_PROGRAMS.filter((program) => tracksConnections || program !== SOCK_OPS_PROGRAM)
  }

  async #repair(operation: DataplaneOperation): Promise<ApplyOutcome> {
    try {
      const indexes = Array.from({ length: MAX_VIP_RANGES }, (_, index) => index)
      const ranges = this.#refusedRanges()
      const values = Buffer.concat(indexes.map((index) => encodeVipRange(ranges[index])))
      for (const [map, keys] of this.#orphans)
        await this.#kernel.maps[map].delete(binaryStringsToBytes(keys))
      const written = await this.#kernel.maps.ranges.update(packUint32s(indexes), values)
      for (const program of this.#programs()) await this.#kernel.attach(program)
      const errno = written.find((number) => number !== 0)
      return errno === undefined ? { operation } : { operation, error: mapFailure('repair', errno) }
    } catch (error) {
      return { operation, error: asLoadFailure(error) }
    }
  }
}

function mapFailure(attempt: string, errno: number): NavstarError {
  return new NavstarError('BPF_MAP_FAILED', { attempt, cause: `errno ${errno}` })
}

function asLoadFailure(error: unknown): NavstarError {
  if (error instanceof NavstarError) return error
  return new NavstarError('BPF_LOAD_FAILED', { attempt: 'attach the programs', cause: error })
}
