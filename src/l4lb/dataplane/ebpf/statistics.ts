/**
 * Decodes the per-backend counters that the BPF programs maintain in the `measures` map. The
 * offsets are those of `struct measure` in `native/bpf/src/layout.h`.
 */

import { repeatYielding } from '../../../base/time-slice.ts'
import type { BpfMapEntries } from '../../../kernel/bpf.ts'
import type { RejectedDestination } from '../../../model/vip.ts'
import { type Backend, type Service, type ServiceKey, serviceKeyOf } from '../../../model/vip.ts'
import type { BackendStats, ServiceStats } from '../dataplane.ts'
import { decodeEndpoint, decodeVipKey, type Endpoint, STRUCT_SIZES } from './maps.ts'

/** The number of buckets in the handshake time histogram: `CONNECT_TIMES` in `layout.h`. */
const CONNECT_TIMES = 28

/** The time and service information that is needed to decode the BPF backend counters. */
export interface CounterOptions {
  /**
   * The CLOCK_MONOTONIC time just before the BPF counters were read. BPF programs use this clock.
   */
  readonly nowNs: number
  /** If false, TCP events are not tracked and only the `connections` counter is reported. */
  readonly tracksConnections: boolean
  /**
   * Returns the current definition of a service. The decoder uses it to skip the counters of
   * backends that were removed from the service.
   */
  serviceAt(key: ServiceKey): Service | undefined
}

/**
 * Decodes the per-backend counters in a dump of the BPF map `measures`, yielding to the event loop
 * periodically.
 */
export async function decodeBackendCounters(
  { keys, values }: BpfMapEntries,
  { nowNs, tracksConnections, serviceAt }: CounterOptions,
): Promise<ServiceStats> {
  const statistics = new Map<ServiceKey, BackendStats[]>()
  const counters = new DataView(values.buffer, values.byteOffset, values.length)
  await repeatYielding(keys.length / STRUCT_SIZES.memberKey, (index) => {
    const offset = index * STRUCT_SIZES.memberKey
    const vip = decodeVipKey(keys, offset)
    const backend = decodeEndpoint(keys, offset + STRUCT_SIZES.vipKey)
    const key = vip && serviceKeyOf(vip)
    const isBackend = ({ address, port }: Backend) =>
      address === backend.address && port === backend.port
    if (key === undefined || !serviceAt(key)?.backends.some(isBackend)) return
    const isTracked = vip?.protocol === 'tcp' && tracksConnections
    const counted = isTracked
      ? readTcpCounters(backend, counters, { offset: index * STRUCT_SIZES.measure, nowNs })
      : readUdpCounters(backend, counters, index * STRUCT_SIZES.measure)
    const known = statistics.get(key)
    if (known === undefined) statistics.set(key, [counted])
    else known.push(counted)
  })
  return statistics
}

/** Decodes a dump of the BPF map `rejections`, whose keys are of `struct rejection_key`. */
export function decodeRejections({ keys, values }: BpfMapEntries): readonly RejectedDestination[] {
  const { rejectionKey, vipKey } = STRUCT_SIZES
  const counts = new DataView(values.buffer, values.byteOffset, values.length)
  return Array.from({ length: keys.length / rejectionKey }, (_, index) => {
    const vip = decodeVipKey(keys, index * rejectionKey)
    const cause = keys[index * rejectionKey + vipKey] ? 'udp-connect' : 'no-backend'
    return vip ? ({ ...vip, cause, count: readUint64(counts, index * 8) } as const) : []
  }).flat()
}

/** Decodes a TCP backend's counters. This is a hot path, so it avoids spread and `Array.from`. */
function readTcpCounters(
  { address, port }: Endpoint,
  bytes: DataView,
  { offset, nowNs }: { readonly offset: number; readonly nowNs: number },
): BackendStats {
  const connectTimes = new Array<number>(CONNECT_TIMES)
  for (let n = 0; n < CONNECT_TIMES; n++) connectTimes[n] = readUint64(bytes, offset + 80 + n * 8)
  return {
    address,
    port,
    connections: readUint64(bytes, offset + 8),
    activeConnections: readGauge(bytes, offset + 16),
    pendingConnections: readGauge(bytes, offset + 72),
    quietMs: Math.max(0, Math.floor((nowNs - readUint64(bytes, offset + 64)) / 1e6)),
    failures: readUint64(bytes, offset + 24),
    retransmits: readUint64(bytes, offset + 32),
    bytesToBackend: readUint64(bytes, offset + 40),
    bytesFromBackend: readUint64(bytes, offset + 48),
    connectTimes,
  }
}

/**
 * Decodes the number of UDP flows started to a backend. UDP has no other counters, because the end
 * of a flow cannot be observed.
 */
function readUdpCounters(
  { address, port }: Endpoint,
  bytes: DataView,
  offset: number,
): BackendStats {
  return { address, port, connections: readUint64(bytes, offset + 8) }
}

/** Reads an unsigned 64-bit number. The result is exact below 2^53. */
function readUint64(bytes: DataView, offset: number): number {
  const low = bytes.getUint32(offset, true)
  const high = bytes.getUint32(offset + 4, true)
  // Skip the multiplication when possible: its result is a float, which V8 allocates on the heap.
  return high === 0 ? low : low + high * 4_294_967_296
}

/** Reads a gauge. Updates from two CPUs can briefly make it negative, which is reported as 0. */
function readGauge(bytes: DataView, offset: number): number {
  const count = readUint64(bytes, offset)
  return count > Number.MAX_SAFE_INTEGER ? 0 : count
}
