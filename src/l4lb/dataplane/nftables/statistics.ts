/**
 * Reads per-backend statistics for the nftables dataplane. They come from dynamic sets that our
 * rules fill. This file also deletes the unanswered connection attempts to inactive backends.
 */

import { systemClock } from '../../../base/clock.ts'
import type { EntryCache } from '../../../base/entry-cache.ts'
import { SerialQueue } from '../../../base/state-dir.ts'
import { repeatYielding } from '../../../base/time-slice.ts'
import type { ConntrackApi, ConntrackFilter } from '../../../kernel/conntrack.ts'
import type { NftSetElement } from '../../../kernel/namespace.ts'
import type { NftablesApi } from '../../../kernel/nftables.ts'
import { parseEndpoint } from '../../../model/endpoint.ts'
import { formatEndpoint, type Service, type ServiceKey, serviceKeyOf } from '../../../model/vip.ts'
import { addUnanswered } from '../conntrack.ts'
import type { BackendStats, ServiceStats } from '../dataplane.ts'
import { type BackendCounts, HandshakeTracker } from '../handshakes.ts'
import { decodeCounterKey, decodeSetKey } from './entries.ts'
import { getSetSpec, NFT_TABLE_NAME } from './ruleset.ts'

/**
 * The nftables rules add this set element whenever a TCP connection to a VIP starts, and it expires
 * after a few seconds. The daemon polls for it to detect traffic.
 */
export const TCP_ACTIVITY: NftSetElement = {
  table: NFT_TABLE_NAME,
  set: 'begun',
  key: Uint8Array.of(0), // The conntrack direction `original`.
}

/** The raw counts from which backend statistics are built. */
interface RawCounts {
  readonly pending: BackendCounts
  /** The backends that refused a connection in the last second. */
  readonly refused: BackendCounts
  /**
   * Per-backend totals of connections that were started (`connected`), refused (`failed`), or
   * deleted from conntrack for lack of a reply (`swept`). Absent when only health is checked.
   */
  readonly counted?: Readonly<Record<'connected' | 'failed' | 'swept', BackendCounts>>
}

/** Builds backend statistics from the table's dynamic sets. */
export class NftStatsReader {
  readonly #nftables: NftablesApi
  readonly #handshakes: HandshakeReader
  readonly #sweep: UnansweredCleaner
  readonly #programmed: EntryCache<ServiceKey, Service>
  readonly #sets: () => ReadonlySet<string>

  /** @param sets returns the names of the nftables sets that exist and can be dumped */
  constructor(
    kernel: { readonly nftables: NftablesApi; readonly conntrack: ConntrackApi },
    programmed: EntryCache<ServiceKey, Service>,
    sets: () => ReadonlySet<string>,
  ) {
    this.#nftables = kernel.nftables
    this.#handshakes = new HandshakeReader(kernel.nftables, NFT_TABLE_NAME, sets)
    this.#sweep = new UnansweredCleaner(kernel.conntrack, (key) => programmed.get(key))
    this.#programmed = programmed
    this.#sets = sets
  }

  /**
   * Reads the connection counters of all backends. A connection counts as a failure if the backend
   * refused it. It also counts as one if it was still unanswered when the backend was taken out of
   * rotation.
   */
  async statistics(): Promise<ServiceStats> {
    // Concurrent reads wake the addon's thread and the event loop less often.
    const [connected, failed, isIdle] = await Promise.all([
      readCounts(this.#nftables, 'connected', this.#sets()),
      readCounts(this.#nftables, 'failed', this.#sets()),
      this.#isIdle(),
    ])
    const counted = { connected, failed, swept: this.#sweep.swept }
    const pending = isIdle ? new Map() : await this.#handshakes.read()
    return this.#read({ pending, counted })
  }

  /**
   * Returns the number of unanswered and recently refused connections of each backend, for health
   * checking.
   *
   * As a side effect, unanswered connections are deleted from conntrack if their backend no longer
   * gets new connections.
   */
  async healthCounters(): Promise<ServiceStats> {
    if (await this.#isIdle()) return new Map()
    const pending = await this.#handshakes.read()
    for (const { key, endpoint } of await this.#sweep.update(pending))
      this.#handshakes.tracker.clear(key, endpoint)
    return this.#read({ pending })
  }

  /** True if no TCP connection to a VIP has started recently or is still waiting for a reply. */
  async #isIdle(): Promise<boolean> {
    if (this.#handshakes.tracker.pending.size > 0 || !this.#sets().has('begun')) return false
    const request = { table: NFT_TABLE_NAME, set: 'begun', keyLength: 1, valueLength: 0 }
    return (await this.#nftables.elements(request)).keys.length === 0
  }

  async #read(raw: Omit<RawCounts, 'refused'>): Promise<ServiceStats> {
    const refused = await readCounts(this.#nftables, 'refused', this.#sets())
    return buildStatistics((key) => this.#programmed.get(key), { ...raw, refused })
  }
}

/** Reads the counters of `handshake-rules.ts` from a table. */
export class HandshakeReader {
  readonly tracker: HandshakeTracker = new HandshakeTracker()
  /** The tracker needs the counters in the order in which they were read. */
  readonly #reads = new SerialQueue()
  readonly #readSet: (kind: 'syns' | 'answers') => Promise<BackendCounts>

  constructor(nftables: NftablesApi, table: string, sets: () => ReadonlySet<string>) {
    this.#readSet = (kind) => readCounts(nftables, kind, sets(), table)
  }

  /** Returns each backend's unanswered connects. @throws NavstarError `KERNEL_READ_FAILED` */
  read(): Promise<BackendCounts> {
    return this.#reads.run(async () => {
      const answers = await this.#readSet('answers')
      return this.tracker.update(await this.#readSet('syns'), answers, systemClock.nowMs())
    })
  }
}

/**
 * Dumps a dynamic set for both address families. A missing set counts as empty.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
async function readCounts(
  nftables: NftablesApi,
  kind: 'refused' | 'failed' | 'connected' | 'syns' | 'answers',
  sets: ReadonlySet<string>,
  table = NFT_TABLE_NAME,
): Promise<BackendCounts> {
  const raw = new Map<ServiceKey, Map<string, number>>()
  for (const family of [4, 6] as const) {
    const set = `${kind}${family}`
    if (!sets.has(set)) continue
    const { keyLength } = getSetSpec(set)
    const found = await nftables.elements({ table, set, keyLength, valueLength: 0 })
    await repeatYielding(found.keys.length / keyLength, (at) => {
      const vip = decodeSetKey(found.keys, at * keyLength, family)
      if (vip === undefined) return
      const key = serviceKeyOf(vip)
      const counts = raw.get(key) ?? new Map<string, number>()
      const backend = decodeCounterKey(found.keys, at * keyLength, family)
      raw.set(key, counts.set(formatEndpoint(backend), found.counts?.[at] ?? 0))
    })
  }
  return raw
}

/**
 * Builds per-backend statistics from the kernel's counts of pending, refused and established
 * connections. Services for which nothing was counted are omitted.
 */
async function buildStatistics(
  serviceAt: (key: ServiceKey) => Service | undefined,
  { pending, refused, counted }: RawCounts,
): Promise<ServiceStats> {
  const keys = [
    ...new Set([...pending.keys(), ...refused.keys(), ...(counted?.connected.keys() ?? [])]),
  ]
  const statistics = new Map<ServiceKey, readonly BackendStats[]>()
  await repeatYielding(keys.length, (index) => {
    const key = keys[index]
    const service = key && serviceAt(key)
    if (!key || !service) return
    const connected = counted?.connected.get(key)
    const failed = counted?.failed.get(key)
    const swept = service.options?.retrySeconds ? undefined : counted?.swept.get(key)
    const refusing = refused.get(key)
    const backends = service.backends.map(({ address, port }): BackendStats => {
      const endpoint = formatEndpoint({ address, port })
      const connections = connected?.get(endpoint) ?? 0
      const failures = (failed?.get(endpoint) ?? 0) + (swept?.get(endpoint) ?? 0)
      const row = counted ? { address, port, connections, failures } : { address, port }
      return refusing?.has(endpoint) ? { ...row, isRefusing: true } : row
    })
    statistics.set(key, addUnanswered(backends, pending.get(key)))
  })
  return statistics
}

/**
 * A group of TCP connection attempts through one VIP that a backend has not answered. The backend
 * has since been taken out of rotation.
 */
interface Unanswered {
  readonly key: ServiceKey
  readonly endpoint: string
  readonly flow: ConntrackFilter
  readonly count: number
}

/**
 * Deletes unanswered connections to inactive backends, so that their next SYN is balanced again.
 *
 * Conntrack keeps an unanswered connection for two minutes. Until then, every SYN from the same
 * source port goes to the same backend regardless of our rules. That affects both retransmissions
 * and later connections that reuse the port.
 *
 * **Source:** `net/netfilter/nf_conntrack_proto_tcp.c` (state `SYN_SENT`)
 */
export class UnansweredCleaner {
  readonly #conntrack: Pick<ConntrackApi, 'deleteUnanswered'>
  readonly #serviceAt: (key: ServiceKey) => Service | undefined
  /**
   * The unanswered connections found in the previous read. Only those seen in two reads
   * in a row are deleted, because a recent SYN may still get a reply.
   */
  #found = new Map<string, Unanswered>()
  readonly #swept = new Map<ServiceKey, Map<string, number>>()

  constructor(
    conntrack: Pick<ConntrackApi, 'deleteUnanswered'>,
    serviceAt: (key: ServiceKey) => Service | undefined,
  ) {
    this.#conntrack = conntrack
    this.#serviceAt = serviceAt
  }

  /**
   * The number of conntrack entries that this class has deleted, per backend. Each was an
   * unanswered connection attempt to a backend that no longer gets new connections.
   */
  get swept(): BackendCounts {
    return this.#swept
  }

  /**
   * Deletes the conntrack entries of unanswered TCP connections to backends that no longer take new
   * connections. A recent SYN may still get a reply, so a backend's entries are deleted only if it
   * also had unanswered connections in the previous call.
   *
   * @returns the deleted groups
   * @throws NavstarError `KERNEL_OPERATION_FAILED`
   */
  async update(pending: BackendCounts): Promise<readonly Unanswered[]> {
    const before = this.#found
    this.#found = new Map()
    const due: Unanswered[] = []
    for (const each of this.#findInactive(pending)) {
      const name = `${each.key} ${each.endpoint}`
      if (before.has(name)) due.push(each)
      else this.#found.set(name, each)
    }
    if (due.length === 0) return due
    await this.#conntrack.deleteUnanswered(due.map(({ flow }) => flow))
    for (const { key, endpoint, count } of due) {
      const counts = this.#swept.get(key) ?? new Map<string, number>()
      this.#swept.set(key, counts.set(endpoint, (counts.get(endpoint) ?? 0) + count))
    }
    this.#dropRemovedBackends()
    return due
  }

  *#findInactive(pending: BackendCounts): Generator<Unanswered> {
    for (const [key, counts] of pending) {
      const service = this.#serviceAt(key)
      // If the destination is not one of navstar's VIPs, a third-party rule DNATed this connection.
      if (service === undefined) continue
      const originalDestination = { address: service.address, port: service.port }
      const active = new Set(
        service.backends.filter(({ weight }) => weight > 0).map(formatEndpoint),
      )
      for (const [endpoint, count] of counts) {
        const replySource = active.has(endpoint) ? undefined : parseEndpoint(endpoint)
        if (replySource === undefined) continue
        yield { key, endpoint, count, flow: { protocol: 'tcp', originalDestination, replySource } }
      }
    }
  }

  #dropRemovedBackends(): void {
    for (const [key, counts] of this.#swept) {
      const backends = new Set(this.#serviceAt(key)?.backends.map(formatEndpoint))
      for (const endpoint of counts.keys()) if (!backends.has(endpoint)) counts.delete(endpoint)
      if (counts.size === 0) this.#swept.delete(key)
    }
  }
}
