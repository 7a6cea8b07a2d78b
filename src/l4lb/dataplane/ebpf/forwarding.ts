/**
 * Balances forwarded VIP traffic, which the cgroup BPF programs cannot see because it does not come
 * from a socket in their cgroup. This file attaches tc programs (`native/bpf/src/forward.bpf.c`) to
 * the host's network interfaces, and to each new interface as it appears.
 */
import { errorMessageOf } from '../../../base/errors.ts'
import type { Log } from '../../../base/log.ts'
import { SequentialAsyncTaskQueue } from '../../../base/state-dir.ts'
import type { BpfMap, TcBpfProgramApi, TcDirection } from '../../../kernel/bpf.ts'
import type { ConntrackApi, ConntrackFilter } from '../../../kernel/conntrack.ts'
import type { KernelEvent } from '../../../kernel/operation.ts'
import type { RtnetlinkApi } from '../../../kernel/routes.ts'
import { parseServiceKey, type ServiceKey } from '../../../model/vip.ts'
import type { ExternalKernelChange } from '../dataplane.ts'
import { packUint32s, readUint32 } from '../slots.ts'
import { ForwardedConnectionTable } from './forwarded-flows.ts'
import { buildInterfaceBpfMapEntries, INTERFACE_BPF_MAP_VALUE_BYTES } from './forwarding-links.ts'

/** The BPF maps, tc programs and netlink operations that balancing forwarded traffic requires. */
export interface TcForwardingKernelApi {
  /**
   * A BPF map of the network interfaces on which the tc programs balance new connections. The key
   * is the interface index, and the value includes the host's MAC and IP addresses on that
   * interface.
   */
  readonly links: BpfMap
  /** The NAT table for forwarded connections, with one entry per direction. */
  readonly tracked: BpfMap
  readonly programs: readonly PinnedTcProgram[]
  readonly routes: Pick<RtnetlinkApi, 'links' | 'addresses'>
  readonly linkPrograms: TcBpfProgramApi
  readonly conntrack: Pick<ConntrackApi, 'entries'>
  watchLinks(listener: (event: KernelEvent) => void): void
  /**
   * Returns true while the tc BPF programs are pinned in bpffs and should be attached to
   * interfaces. A switch to nftables or IPVS unpins them.
   */
  isWanted(): boolean
  close(): void
}

/** A pinned tc BPF program that must be attached to each link that carries forwarded traffic. */
export interface PinnedTcProgram {
  readonly direction: TcDirection
  readonly name: string
  readonly pin: string
  /** The ID that the kernel assigned to the BPF program. */
  readonly id: number
}

/** Keeps the tc programs attached to every link that carries forwarded traffic. */
export class TcProgramAttacher {
  readonly #kernel: TcForwardingKernelApi
  readonly #log: Log
  readonly #serial = new SequentialAsyncTaskQueue()
  /** The indexes of the links that are known to have the tc programs attached. */
  readonly #attached = new Set<number>()
  /** The indexes of the links on which attaching the tc programs failed. Each is logged once. */
  readonly #refused = new Set<number>()
  #listener: (change: ExternalKernelChange) => void = () => undefined
  /**
   * False until the services have been written to the BPF maps. Interface events are ignored until
   * then, so that no tc program is attached while the maps are empty.
   */
  #isServing = false
  #isAwaited = false
  #isClosed = false

  constructor(kernel: TcForwardingKernelApi, log: Log) {
    this.#kernel = kernel
    this.#log = log
    kernel.watchLinks((event) => this.#note(event))
  }

  /**
   * Registers a listener that is called when another process detaches one of navstar's tc programs.
   */
  onChange(listener: (change: ExternalKernelChange) => void): void {
    this.#listener = listener
  }

  /**
   * Checks that each network interface that needs the tc programs has them attached, and that the
   * BPF map of those interfaces is up to date. Returns one message per problem.
   */
  async defects(): Promise<readonly string[]> {
    const missing = await this.#serial.run(async () => {
      this.#attached.clear()
      const wanted = await this.#wanted()
      return { links: await this.#lacking([...wanted.keys()]), isSame: await this.#isSame(wanted) }
    })
    if (missing.links.length === 0 && missing.isSame) this.#isServing = true
    return [
      ...(missing.links.length === 0 ? [] : [`${missing.links.length} links have no programs`]),
      ...(missing.isSame ? [] : ['the BPF map of network interfaces is out of date']),
    ]
  }

  /**
   * Attaches the tc BPF programs to all interfaces that lack them.
   *
   * The first call also marks existing UDP flows that nftables or IPVS already DNATs to a backend.
   * The BPF programs leave those flows alone, so that the flows keep their backend.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`
   */
  async serve(vips: Iterable<ServiceKey>): Promise<void> {
    await this.#serial.run(async () => {
      if (!this.#isServing) await this.#leaveToOthers(vips)
      this.#isServing = true
      await this.#follow()
    })
  }

  close(): void {
    this.#isClosed = true
    this.#kernel.close()
  }

  #note({ kind, subject }: KernelEvent): void {
    if (this.#isClosed) return
    if (kind === 'filter') void this.#inspect(Number(subject))
    else this.#followSoon()
  }

  /**
   * Schedules attaching the tc BPF programs to all network interfaces. Calls are coalesced, so a
   * burst of interface events triggers the work only once.
   */
  #followSoon(): void {
    if (!this.#isServing || this.#isAwaited) return
    this.#isAwaited = true
    const following = this.#serial.run(async () => {
      this.#isAwaited = false
      if (!this.#isClosed) await this.#follow()
    })
    following.catch((error: unknown) => {
      if (this.#isClosed) return
      this.#log.warn('failed to update the BPF programs on network interfaces', {
        cause: errorMessageOf(error),
      })
    })
  }

  /**
   * Checks a network interface after its tc filters have changed. If navstar's BPF programs were
   * removed from it, this is reported as a kernel change.
   */
  async #inspect(index: number): Promise<void> {
    // Read the link's tc filters again. A read that is already running may have missed this change,
    // so the new read is queued behind it.
    const isLacking = this.#serial.run(async () => {
      this.#refused.delete(index)
      if (!this.#attached.delete(index)) return false
      const { links } = this.#kernel.routes
      const isThere = (await links()).some((link) => link.index === index)
      return isThere && (await this.#lacking([index])).length > 0
    })
    const subject = `programs of link ${index}`
    // If the interface's tc filters cannot be read, assume that navstar's filters are missing.
    // Reporting that causes the interface to be checked again.
    if (await isLacking.catch(() => !this.#isClosed)) this.#listener({ subject, isOwn: true })
  }

  async #leaveToOthers(vips: Iterable<ServiceKey>): Promise<void> {
    const flows = [...vips].flatMap((key): ConntrackFilter[] => {
      const { protocol, address, port } = parseServiceKey(key)
      return protocol === 'udp' ? [{ protocol, originalDestination: { address, port } }] : []
    })
    if (flows.length === 0) return
    try {
      const entries = await this.#kernel.conntrack.entries(flows)
      await new ForwardedConnectionTable(this.#kernel.tracked).leaveToOthers(entries)
    } catch (error) {
      const cause = errorMessageOf(error)
      this.#log.warn('flows of UDP of another dataplane may change their backend', { cause })
    }
  }

  /**
   * Returns the interfaces on which forwarded traffic should be load-balanced. The result maps each
   * interface index to its value in the BPF map of interfaces. It is empty after a switch from eBPF
   * to nftables or IPVS.
   */
  async #wanted(): Promise<Map<number, Uint8Array>> {
    const { routes } = this.#kernel
    if (!this.#kernel.isWanted()) return new Map()
    return buildInterfaceBpfMapEntries({
      links: await routes.links(),
      addresses: await routes.addresses(),
    })
  }

  /**
   * Returns the indexes of the links on which a tc program is missing or is not the current one.
   */
  async #lacking(indexes: readonly number[]): Promise<readonly number[]> {
    const unknown = indexes.filter((index) => !this.#attached.has(index))
    if (unknown.length === 0) return []
    const found = await this.#kernel.linkPrograms.read(unknown)
    const lacking = unknown.filter((index) =>
      this.#kernel.programs.some(
        ({ direction, id }) =>
          !found.some(
            (held) =>
              held.linkIndex === index && held.direction === direction && held.programId === id,
          ),
      ),
    )
    for (const index of unknown) if (!lacking.includes(index)) this.#attached.add(index)
    return lacking.filter((index) => !this.#refused.has(index))
  }

  async #follow(): Promise<void> {
    const wanted = await this.#wanted()
    for (const index of this.#attached) if (!wanted.has(index)) this.#attached.delete(index)
    const lacking = await this.#lacking([...wanted.keys()])
    // Write the BPF map `links` before attaching the tc programs, because they read it immediately.
    if (!(await this.#isSame(wanted))) await this.#writeLinks(wanted)
    if (lacking.length > 0) await this.#attach(lacking)
  }

  async #attach(indexes: readonly number[]): Promise<void> {
    const attachments = indexes.flatMap((linkIndex) =>
      this.#kernel.programs.map(({ direction, name, pin: program }) => {
        return { linkIndex, direction, name, program }
      }),
    )
    const results = await this.#kernel.linkPrograms.attach(attachments)
    for (const index of indexes) this.#attached.add(index)
    results.forEach(({ errno, name, message }, at) => {
      const index = attachments[at]?.linkIndex
      if (errno === 0 || index === undefined) return
      this.#attached.delete(index)
      if (errno === ENODEV || this.#refused.has(index)) return
      this.#refused.add(index)
      const cause = message ?? name
      this.#log.warn('forwarded traffic of a link is not balanced', { link: index, cause })
    })
  }

  async #isSame(wanted: ReadonlyMap<number, Uint8Array>): Promise<boolean> {
    const { keys, values } = await this.#kernel.links.dump()
    if (keys.length !== wanted.size * 4) return false
    return Array.from({ length: wanted.size }, (_, at) => at).every((at) => {
      const held = values.subarray(
        at * INTERFACE_BPF_MAP_VALUE_BYTES,
        (at + 1) * INTERFACE_BPF_MAP_VALUE_BYTES,
      )
      return Buffer.from(wanted.get(readUint32(keys, at * 4)) ?? []).equals(held)
    })
  }

  async #writeLinks(wanted: ReadonlyMap<number, Uint8Array>): Promise<void> {
    const { links } = this.#kernel
    const { keys } = await links.dump()
    const held = Array.from({ length: keys.length / 4 }, (_, at) => readUint32(keys, at * 4))
    const stale = held.filter((index) => !wanted.has(index))
    if (stale.length > 0) await links.delete(packUint32s(stale))
    if (wanted.size > 0)
      await links.update(packUint32s([...wanted.keys()]), Buffer.concat([...wanted.values()]))
  }
}

const ENODEV = 19
