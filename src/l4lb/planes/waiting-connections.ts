/** Connections of TCP that wait for a backend's first answer, as conntrack tells of each translated one. */
import type { Conntrack, ConntrackEntry } from '../../kernel/conntrack.ts'
import { toPort } from '../../model/port.ts'
import { formatEndpoint, type ServiceKey, serviceKeyOf } from '../../model/vip.ts'
import type { BackendStatistics } from '../plane.ts'

/** How many wait, by service and by the backend's endpoint, e.g. `10.0.0.1:8080`. */
export type WaitingConnections = ReadonlyMap<ServiceKey, ReadonlyMap<string, number>>

/** Of so many readings, one is done also when as many connections are there as before. */
const READINGS_PER_LOOK = 8

/**
 * Reads who waits. That takes the kernel milliseconds, however few there are: it walks its whole table.
 * While nobody waits, and no connection comes or goes, only their number is read.
 */
export class WaitingReader {
  readonly #conntrack: Pick<Conntrack, 'count' | 'unanswered'>
  #waiting: WaitingConnections = new Map()
  #count: number | undefined
  #readings = 0

  constructor(conntrack: Pick<Conntrack, 'count' | 'unanswered'>) {
    this.#conntrack = conntrack
  }

  /** As of the last reading. */
  get isAnyWaiting(): boolean {
    return this.#waiting.size > 0
  }

  /** @throws NavstarError `KERNEL_READ_FAILED` */
  async read(): Promise<WaitingConnections> {
    const count = await this.#conntrack.count()
    const isQuiet = count !== undefined && count === this.#count && this.#waiting.size === 0
    if (isQuiet && ++this.#readings % READINGS_PER_LOOK !== 0) return this.#waiting
    this.#waiting = countWaiting(await this.#conntrack.unanswered())
    this.#count = count
    return this.#waiting
  }
}

function countWaiting(entries: readonly ConntrackEntry[]): WaitingConnections {
  const all = new Map<ServiceKey, Map<string, number>>()
  for (const { protocol, original, reply } of entries) {
    const { address } = original.destination
    const port = toPort(original.destination.port)
    if (protocol !== 'tcp' || port === undefined) continue
    const key = serviceKeyOf({ protocol, address, port })
    const counts = all.get(key) ?? new Map<string, number>()
    const endpoint = formatEndpoint(reply.source)
    all.set(key, counts.set(endpoint, (counts.get(endpoint) ?? 0) + 1))
  }
  return all
}

/** Adds to the backends of a service how many connections wait for each. */
export function withWaiting(
  backends: readonly BackendStatistics[],
  counts: ReadonlyMap<string, number> | undefined,
): readonly BackendStatistics[] {
  if (counts === undefined) return backends
  return backends.map((each) => {
    return { ...each, pendingConnections: counts.get(formatEndpoint(each)) ?? 0 }
  })
}
