/**
 * Counts and terminates the connections that the socket hooks sent to individual backends.
 *
 * The BPF programs record in maps which socket they sent to which backend, and through which VIP.
 * This file dumps those maps, selects the sockets of a backend by cookie, and has the kernel
 * destroy or reconnect them.
 */
import { NavstarError } from '../../../base/errors.ts'
import type { Log } from '../../../base/log.ts'
import type { BpfMap, BpfMapEntries } from '../../../kernel/bpf.ts'
import type { DestroyedSocketCounts, SocketDestroyRequest } from '../../../kernel/sockets.ts'
import { isSameEndpoint } from '../../../model/endpoint.ts'
import { type Protocol, protocolToNumber } from '../../../model/port.ts'
import {
  hasActiveBackend,
  parseServiceKey,
  type Service,
  type ServiceKey,
  serviceKeyOf,
} from '../../../model/vip.ts'
import type { ServiceBackend } from '../dataplane.ts'
import { toBinaryString } from '../slots.ts'
import type { EbpfFeatures } from './entries.ts'
import {
  decodeEndpoint,
  decodeVipBackendKey,
  encodeVipBackendKey,
  encodeVipKey,
  STRUCT_SIZES,
} from './maps.ts'

/** The BPF maps and kernel operations that are needed to count and terminate connections. */
export interface SocketKernel {
  readonly maps: SocketMaps
  readonly features: EbpfFeatures
  /** Set if the dataplane was opened read-only, in which case it must not terminate sockets. */
  readonly isReadOnly?: true
  /** Destroys sockets in every network namespace that has a process of the cgroup. */
  destroySockets(
    protocol: Protocol,
    targets: readonly SocketDestroyRequest[],
  ): Promise<DestroyedSocketCounts>
}

/**
 * Counts and terminates the connections that the eBPF dataplane sent to a backend.
 *
 * The BPF programs choose a backend at connect(), so a socket stays with a removed backend until it
 * is terminated here. A TCP socket gets `ECONNABORTED`. A UDP socket is reconnected to its VIP
 * instead, because many UDP applications never check for errors. Only sockets that reached the
 * backend through the given VIP are affected.
 */
export class SocketTerminator {
  readonly #kernel: SocketKernel
  readonly #log: Log
  readonly #serviceAt: (key: ServiceKey) => Service | undefined
  /** The cookies that the last {@link deleteAbandoned} found without a SYN. */
  #beforeSyn: ReadonlySet<string> = new Set()

  /** @param serviceAt looks up a service as it is currently programmed in the BPF maps */
  constructor(kernel: SocketKernel, log: Log, serviceAt: (key: ServiceKey) => Service | undefined) {
    this.#kernel = kernel
    this.#log = log
    this.#serviceAt = serviceAt
  }

  /** Returns those of `backends` that have an open TCP connection. */
  async connected(backends: readonly ServiceBackend[]): Promise<readonly ServiceBackend[]> {
    const counts = this.#canTerminate() ? await this.#snapshot().count(backends) : []
    return backends.filter((_, index) => counts[index])
  }

  /**
   * Counts the open TCP connections to each backend. The per-backend BPF counters are not used for
   * this, because they reset when a backend is removed and added again.
   */
  async count(backends: readonly ServiceBackend[]): Promise<readonly number[]> {
    if (this.#kernel.features.tracksConnections) return this.#snapshot().count(backends)
    const cause = 'this kernel does not report TCP events to the ebpf dataplane'
    throw new NavstarError('KERNEL_READ_FAILED', { attempt: 'count open connections', cause })
  }

  /**
   * Deletes the entries of TCP sockets that have not sent a SYN since the previous call. They remain
   * if `connect()` fails for a socket of the kernel, such as that of an NFS client, because the
   * kernel runs no hook when it closes its own sockets.
   */
  async deleteAbandoned(): Promise<void> {
    const { connections } = this.#kernel.maps
    const keys = decodeEntries(await connections.dump(), CONNECTIONS)
      .filter(isBeforeSyn)
      .map(({ key }) => key)
    const abandoned = keys.filter((key) => this.#beforeSyn.has(toBinaryString(key)))
    this.#beforeSyn = new Set(keys.map(toBinaryString))
    if (abandoned.length > 0) await connections.delete(Buffer.concat(abandoned))
  }

  /** Terminates all connections to the given backends. */
  async terminate(
    backends: readonly ServiceBackend[],
    sockets: SocketTracker = this.#snapshot(),
  ): Promise<void> {
    if (!this.#canTerminate()) return
    for (const protocol of ['udp', 'tcp'] as const) {
      const own = backends.filter(({ key }) => key.startsWith(protocol))
      if (own.length === 0) continue
      const targets = await sockets.findTargets(protocol, own)
      // Delete the BPF map entries of these UDP flows before reconnecting their sockets. A
      // reconnected socket may create a new entry with the same key, which a later deletion would
      // wrongly remove.
      if (protocol === 'udp') await sockets.deleteFlows(own)
      if (targets.length > 0) await this.#destroy(protocol, targets)
    }
    const withAffinity = backends.filter(({ key }) => {
      const service = this.#serviceAt(key)
      return service === undefined || service.options?.affinitySeconds !== undefined
    })
    if (withAffinity.length > 0) await sockets.deleteAffinities(withAffinity)
  }

  /** Terminates connections through the given services whose backend has been removed. */
  async terminateStale(services: readonly Service[]): Promise<void> {
    if (!this.#canTerminate()) return
    const snapshot = this.#snapshot()
    const byKey = new Map(services.map((each) => [serviceKeyOf(each), each]))
    const stale: ServiceBackend[] = []
    for (const protocol of new Set(services.map((each) => each.protocol))) {
      const backends = await snapshot.backends(protocol)
      const isStale = ({ key, backend }: ServiceBackend) =>
        byKey.get(key)?.backends.every((each) => !isSameEndpoint(each, backend)) === true
      stale.push(...backends.filter(isStale))
    }
    // Also find UDP sockets that connected to a VIP's address before the VIP existed. The BPF
    // programs never redirected them, so their remote address is still the VIP itself. The
    // sockets that the programs left untranslated on purpose have an entry, which exempts them.
    const activeUdp = services.filter((each) => each.protocol === 'udp' && hasActiveBackend(each))
    stale.push(...activeUdp.map((each) => ({ key: serviceKeyOf(each), backend: each })))
    if (stale.length > 0) await this.terminate(stale, snapshot)
  }

  /**
   * Returns a cached reader for the BPF maps that track connections. It dumps each large map only
   * once, on first use.
   */
  #snapshot(): SocketTracker {
    const { maps } = this.#kernel
    const [connections, origins] = [dumpOnce(maps.connections), dumpOnce(maps.origins)]
    return createSocketLookup({ ...maps, connections, origins })
  }

  #canTerminate(): boolean {
    return this.#kernel.features.canDestroySockets && this.#kernel.isReadOnly !== true
  }

  async #destroy(protocol: Protocol, targets: readonly SocketDestroyRequest[]): Promise<void> {
    const { reconnected, destroyed } = await this.#kernel.destroySockets(protocol, targets)
    if (reconnected + destroyed === 0) return
    const fields = { protocol, reconnected, destroyed }
    this.#log.info('terminated sockets of removed backends', fields)
  }
}

function dumpOnce(map: BpfMap): BpfMap {
  let dump: Promise<BpfMapEntries> | undefined
  return {
    dump: () => (dump ??= map.dump()),
    update: (keys, values) => map.update(keys, values),
    delete: (keys) => map.delete(keys),
    close: () => map.close(),
  }
}

/**
 * The BPF maps that record which backend each socket was sent to. The BPF programs add the entries,
 * and the daemon only deletes them.
 */
export interface SocketMaps {
  /**
   * A BPF map from a socket and its backend to the VIP that the application sent to. The BPF
   * programs use it to show the VIP, not the backend, as the remote address.
   */
  readonly origins: BpfMap
  /** Maps an unconnected UDP socket and a VIP to the chosen backend. */
  readonly flows: BpfMap
  /** A BPF map for session affinity, from a client and a VIP to the backend used last. */
  readonly affinities: BpfMap
  /** Maps a connected socket to its VIP and backend. */
  readonly connections: BpfMap
}

/** Finds the sockets that use a given backend, and deletes their BPF map entries. */
export interface SocketTracker {
  findTargets(
    protocol: Protocol,
    removed: readonly ServiceBackend[],
  ): Promise<SocketDestroyRequest[]>
  /** Counts the open TCP connections to each backend. */
  count(backends: readonly ServiceBackend[]): Promise<readonly number[]>
  /** Lists the backends to which the BPF programs have sent sockets of this protocol. */
  backends(protocol: Protocol): Promise<readonly ServiceBackend[]>
  /** Deletes the entries of UDP flows to these backends. */
  deleteFlows(removed: readonly ServiceBackend[]): Promise<void>
  /** Deletes the session affinity entries that bind clients to these backends. */
  deleteAffinities(removed: readonly ServiceBackend[]): Promise<void>
}

/**
 * Describes how to decode the entries of a BPF map that associates sockets with VIPs and backends.
 */
interface MapLayout {
  readonly keySize: number
  readonly valueSize: number
  /**
   * Extracts the VIP and the backend from one BPF map entry, encoded together as the C `struct
   * member_key`.
   */
  toMemberKey(key: Uint8Array, value: Uint8Array): Uint8Array
}

/**
 * The layout of the BPF map `origins`, which records the VIP through which a socket reached a
 * backend. Its entries have no protocol field, so they are all treated as UDP.
 */
const ORIGINS: MapLayout = {
  keySize: 32,
  valueSize: STRUCT_SIZES.endpoint,
  toMemberKey: (key, value) => {
    const memberKey = new Uint8Array(STRUCT_SIZES.memberKey)
    memberKey.set(value.subarray(0, 18), 0)
    memberKey[18] = UDP
    memberKey.set(key.subarray(8, 28), STRUCT_SIZES.vipKey)
    return memberKey
  },
}

/**
 * Describes how to decode the BPF map `flows`, which maps a UDP socket and a VIP to the chosen
 * backend.
 */
const FLOWS: MapLayout = {
  keySize: 32,
  valueSize: STRUCT_SIZES.endpoint,
  toMemberKey: memberKeyFromEntry,
}
const AFFINITIES: MapLayout = { keySize: 32, valueSize: 32, toMemberKey: memberKeyFromEntry }

/** The layout of the BPF map `connections`, which maps a socket cookie to its VIP and backend. */
const CONNECTIONS: MapLayout = {
  keySize: 8,
  valueSize: 56,
  toMemberKey: (_, value) => value.subarray(0, STRUCT_SIZES.memberKey),
}

const UDP = 17

/**
 * Returns an object that looks up sockets by backend. Each lookup dumps the BPF maps that it needs.
 */
function createSocketLookup(maps: SocketMaps): SocketTracker {
  const deleteMatching = async (
    map: BpfMap,
    layout: MapLayout,
    removed: readonly ServiceBackend[],
  ) => {
    const found = matching(await map.dump(), layout, toMemberKeySet(removed))
    if (found.length > 0) await map.delete(Buffer.concat(found.map(({ key }) => key)))
  }
  const readTranslated = async (protocol: Protocol) => {
    const entries = decodeEntries(await maps.connections.dump(), CONNECTIONS)
    const own = entries.filter(
      (entry) => entry.memberKey[18] === protocolToNumber(protocol) && !isBeforeSyn(entry),
    )
    // Unconnected UDP sockets, and UDP sockets that connected under an older navstar version, are
    // recorded only in the BPF map `origins`, so read that map too.
    if (protocol === 'tcp') return own
    const origins = decodeEntries(await maps.origins.dump(), ORIGINS)
    return [...own, ...origins]
  }
  return {
    findTargets: async (protocol, removed) => {
      const backends = toMemberKeySet(removed)
      const entries = (await readTranslated(protocol)).filter(({ memberKey }) =>
        backends.has(toBinaryString(memberKey)),
      )
      return [...entries.map(toSocketTarget), ...removed.flatMap(untranslatedTargets)]
    },
    count: async (backends) => {
      const open = Map.groupBy(await readTranslated('tcp'), ({ memberKey }) =>
        toBinaryString(memberKey),
      )
      return backends.map(
        (backend) => open.get(toBinaryString(encodeBackend(backend)))?.length ?? 0,
      )
    },
    backends: async (protocol) => {
      return (await readTranslated(protocol)).flatMap(
        ({ memberKey }) => decodeVipBackendKey(memberKey) ?? [],
      )
    },
    deleteFlows: async (removed) => {
      await deleteMatching(maps.origins, ORIGINS, removed)
      await deleteMatching(maps.flows, FLOWS, removed)
    },
    deleteAffinities: (removed) => deleteMatching(maps.affinities, AFFINITIES, removed),
  }
}

interface Entry {
  /**
   * The key of a BPF map entry. It starts with the kernel's socket cookie, or with a client
   * identifier if the entry is from the session affinity map.
   */
  readonly key: Uint8Array
  readonly value: Uint8Array
  readonly memberKey: Uint8Array
}

/** True for the entry in `connections` of a TCP socket that has not sent a SYN (`started_ns` is 0). */
function isBeforeSyn({ memberKey, value }: Entry): boolean {
  return memberKey[18] !== UDP && value.subarray(40, 48).every((byte) => byte === 0)
}

function memberKeyFromEntry(key: Uint8Array, value: Uint8Array): Uint8Array {
  const memberKey = new Uint8Array(STRUCT_SIZES.memberKey)
  memberKey.set(key.subarray(8, 28), 0)
  memberKey.set(value.subarray(0, STRUCT_SIZES.endpoint), STRUCT_SIZES.vipKey)
  return memberKey
}

function decodeEntries({ keys, values }: BpfMapEntries, layout: MapLayout): Entry[] {
  const { keySize, valueSize, toMemberKey } = layout
  return Array.from({ length: keys.length / keySize }, (_, index) => {
    const key = keys.subarray(index * keySize, (index + 1) * keySize)
    const value = values.subarray(index * valueSize, (index + 1) * valueSize)
    return { key, value, memberKey: toMemberKey(key, value) }
  })
}

function matching(dump: BpfMapEntries, layout: MapLayout, backends: ReadonlySet<string>): Entry[] {
  return decodeEntries(dump, layout).filter(({ memberKey }) =>
    backends.has(toBinaryString(memberKey)),
  )
}

function toMemberKeySet(removed: readonly ServiceBackend[]): ReadonlySet<string> {
  return new Set(removed.map((backend) => toBinaryString(encodeBackend(backend))))
}

function encodeBackend({ key, backend }: ServiceBackend): Uint8Array {
  return encodeVipBackendKey(encodeVipKey(parseServiceKey(key)), backend)
}

/**
 * Describes a socket to terminate. A UDP socket is reconnected to its VIP instead of being
 * destroyed, so that the BPF programs choose another backend for it.
 */
function toSocketTarget({ key, memberKey }: Entry): SocketDestroyRequest {
  const cookie = new DataView(key.buffer, key.byteOffset).getBigUint64(0, true)
  const peer = decodeEndpoint(memberKey, STRUCT_SIZES.vipKey)
  const vip = decodeEndpoint(memberKey, 0)
  return memberKey[18] === UDP ? { cookie, peer, reconnectTo: vip } : { cookie, peer }
}

/**
 * Handles sockets that connected to a VIP's address before the VIP existed, and so never got a
 * backend. If `backend` is the VIP's own address and port, returns a request to reconnect those
 * sockets. Otherwise returns an empty list.
 */
function untranslatedTargets({
  key,
  backend: { address, port },
}: ServiceBackend): SocketDestroyRequest[] {
  const vip = parseServiceKey(key)
  const peer = { address, port }
  return vip.address === address && vip.port === port
    ? [{ cookie: 0n, peer, reconnectTo: peer }]
    : []
}
