/**
 * Converts IPVS counters to backend statistics. IPVS does not count failed connections, so
 * {@link RefusalDetector} infers refusals from the packet counters.
 */
import {
  formatIpvsEndpoint,
  type IpvsStatistics,
  type ObservedIpvsService,
} from '../../../kernel/ipvs.ts'
import { toPort } from '../../../model/port.ts'
import type { ServiceKey } from '../../../model/vip.ts'
import type { BackendStats, ServiceStats } from '../dataplane.ts'
import { findOwnKey, isDestinationDraining, isRejecting, isServiceDraining } from './service.ts'

/**
 * Returns the counters of our services' backends. Byte counts include headers and open connections.
 * UDP backends have no `activeConnections`, because a UDP flow is never established.
 */
export function toBackendStats(observed: readonly ObservedIpvsService[]): ServiceStats {
  const rows = new Map<ServiceKey, readonly BackendStats[]>()
  for (const service of observed) {
    const key = findOwnKey(service)
    if (key === undefined || isServiceDraining(service)) continue
    const isTcp = service.key.protocol === 'tcp'
    const backends = service.destinations.filter(
      (each) => !isDestinationDraining(each) && !isRejecting(service, each),
    )
    rows.set(
      key,
      backends.flatMap(({ address, port: number, activeConnections, statistics }) => {
        const port = toPort(number)
        if (port === undefined) return []
        const { connections, incomingBytes, outgoingBytes } = statistics
        return [
          {
            address,
            port,
            connections,
            ...(isTcp && { activeConnections }),
            bytesToBackend: incomingBytes,
            bytesFromBackend: outgoingBytes,
          },
        ]
      }),
    )
  }
  return rows
}

/**
 * Detects backends that appear to refuse connections, by comparing consecutive counter snapshots.
 * The kernel updates the counters every two seconds.
 */
export class RefusalDetector {
  #before: ReadonlyMap<string, IpvsStatistics> = new Map()

  /**
   * Sets `isRefusing` on backends that appear to refuse connections. The sign is that IPVS counted
   * exactly one client packet per new connection (the SYN), and some replies (the resets). An
   * unfinished handshake looks the same, so the caller must confirm with a test connection.
   */
  mark(rows: ServiceStats, observed: readonly ObservedIpvsService[]): ServiceStats {
    const now = new Map<string, IpvsStatistics>()
    const refusing = new Set<string>()
    for (const service of observed) {
      const key = service.key.protocol === 'tcp' ? findOwnKey(service) : undefined
      if (key === undefined) continue
      for (const destination of service.destinations) {
        const { statistics } = destination
        if (statistics.connections === 0) continue // In a large cluster, most backends are unused.
        const text = formatBackendKey(key, destination)
        now.set(text, statistics)
        if (isRefusing(statistics, this.#before.get(text))) refusing.add(text)
      }
    }
    this.#before = now
    if (refusing.size === 0) return rows
    const marked = [...rows].map(([key, backends]) => {
      const all = backends.map((each) =>
        refusing.has(formatBackendKey(key, each)) ? { ...each, isRefusing: true as const } : each,
      )
      return [key, all] as const
    })
    return new Map(marked)
  }
}

function formatBackendKey(
  key: ServiceKey,
  endpoint: Parameters<typeof formatIpvsEndpoint>[0],
): string {
  return `${key} ${formatIpvsEndpoint(endpoint)}`
}

/**
 * Guesses from the change in a backend's IPVS counters whether it refuses connections. Without an
 * earlier sample, the guess uses the totals, which may cover days.
 */
function isRefusing(now: IpvsStatistics, before: IpvsStatistics | undefined): boolean {
  if (before === undefined)
    return now.connections === now.incomingPackets && now.outgoingPackets > 0
  const connections = now.connections - before.connections
  const packets = now.incomingPackets - before.incomingPackets
  return connections > 0 && packets === connections && now.outgoingPackets > before.outgoingPackets
}
