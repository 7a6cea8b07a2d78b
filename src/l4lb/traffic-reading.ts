/** Which of the kernel's counts have series of their own, read once per scrape. */
import { setImmediate as endOfTurn } from 'node:timers/promises'
import type { Clock } from '../base/clock.ts'
import { formatEndpoint, parseServiceKey, type ServiceKey } from '../model/vip.ts'
import type { BackendStatistics, PlaneStatistics } from './plane.ts'

/** What is read. */
export interface Traffic {
  /** @throws NavstarError `KERNEL_READ_FAILED`, `BPF_MAP_FAILED` */
  readonly statistics: () => Promise<PlaneStatistics>
  /** Name below the zone, for named VIPs. */
  readonly nameOf: (key: ServiceKey) => string | undefined
  readonly clock: Clock
}

/** How much has series of its own. */
export interface TrafficLimits {
  readonly backend: number
  readonly vip: number
}

/** What has series of its own: a backend of a VIP, or a VIP with all its backends. */
export interface Series {
  /** E.g. `protocol="tcp", vip="11.0.0.1:80", name="web.marathon"`, for backends `backend` too. */
  readonly labels: Readonly<Record<string, string>>
  readonly counted: readonly BackendStatistics[]
}

/** The series of one scrape, and how many there was no room for. */
export interface TrafficReading {
  readonly backends: readonly Series[]
  readonly vips: readonly Series[]
  readonly leftOut: TrafficLimits
}

interface Candidate {
  readonly key: ServiceKey
  /** Absent for a VIP. */
  readonly backend: BackendStatistics | undefined
  readonly counted: readonly BackendStatistics[]
}

/** The counts of a backend take some 10 µs to read. With so many left out, a reading also serves the next scrapes. */
const MANY_BACKENDS = 1000
const REUSE_MS = 5000

/** Reads once for all metrics of a scrape. */
export class TrafficReader {
  readonly #traffic: () => Traffic | undefined
  readonly #backends: SeriesChoice
  readonly #vips: SeriesChoice
  #reading: Promise<TrafficReading> | undefined
  #reused: { readonly reading: TrafficReading; readonly untilMs: number } | undefined

  constructor(traffic: () => Traffic | undefined, limits: TrafficLimits) {
    const nameOf = (key: ServiceKey) => traffic()?.nameOf(key)
    this.#traffic = traffic
    this.#backends = new SeriesChoice(limits.backend, nameOf)
    this.#vips = new SeriesChoice(limits.vip, nameOf)
  }

  /** Those that ask at once get one reading. */
  read(): Promise<TrafficReading> {
    this.#reading ??= this.#readNow().finally(() => {
      this.#reading = undefined
    })
    return this.#reading
  }

  async #readNow(): Promise<TrafficReading> {
    const traffic = this.#traffic()
    const nowMs = traffic?.clock.nowMs() ?? 0
    if (this.#reused && nowMs < this.#reused.untilMs) return this.#reused.reading
    // The other metrics are worth having when the kernel cannot be read; the health watch logs it.
    const statistics: PlaneStatistics =
      (await traffic?.statistics().catch(() => undefined)) ?? new Map()
    const backends = this.#backends.choose(statistics, (key, rows) =>
      rows.map((backend) => ({ key, backend, counted: [backend] })),
    )
    await endOfTurn()
    const vips = this.#vips.choose(statistics, (key, counted) =>
      isTimed(counted) ? [{ key, backend: undefined, counted }] : [],
    )
    const leftOut = { backend: 0, vip: 0 }
    for (const rows of statistics.values()) {
      leftOut.backend += rows.length
      if (isTimed(rows)) leftOut.vip++
    }
    leftOut.backend -= backends.length
    leftOut.vip -= vips.length
    const reading = { backends, vips, leftOut }
    this.#reused =
      leftOut.backend > MANY_BACKENDS ? { reading, untilMs: nowMs + REUSE_MS } : undefined
    return reading
  }
}

/** Gives series to those that had one and were used, then to those used most: one that comes and goes tells little. */
class SeriesChoice {
  readonly #limit: number
  readonly #nameOf: Traffic['nameOf']
  /** The labels of those that keep their series, by service and endpoint. A scrape encodes the same object only once. */
  #kept = new Map<ServiceKey, Map<string, Series['labels']>>()

  constructor(limit: number, nameOf: Traffic['nameOf']) {
    this.#limit = limit
    this.#nameOf = nameOf
  }

  choose(
    statistics: PlaneStatistics,
    candidatesOf: (key: ServiceKey, rows: readonly BackendStatistics[]) => readonly Candidate[],
  ): readonly Series[] {
    const before = this.#kept
    const keptLabels = (each: Candidate) => before.get(each.key)?.get(endpointOf(each))
    const old = [...before.keys()]
      .flatMap((key) => candidatesOf(key, statistics.get(key) ?? []))
      .filter(keptLabels)
    const fresh: Candidate[] = []
    if (old.length < this.#limit) {
      for (const [key, rows] of statistics)
        fresh.push(...candidatesOf(key, rows).filter((each) => !keptLabels(each)))
    }
    this.#kept = new Map()
    return [...old, ...mostUsed(fresh, this.#limit - old.length)].map((each) => {
      const { key, counted } = each
      const name = this.#nameOf(key) ?? ''
      const known = keptLabels(each)
      const labels = known?.['name'] === name ? known : labelsOf(each, name)
      if (usesOf(each) > 0)
        this.#kept.set(key, (this.#kept.get(key) ?? new Map()).set(endpointOf(each), labels))
      return { labels, counted }
    })
  }
}

/** Sorts groups of equal use, which are far fewer than the candidates. */
function mostUsed(candidates: readonly Candidate[], count: number): readonly Candidate[] {
  const chosen: Candidate[] = []
  for (const [, group] of [...Map.groupBy(candidates, usesOf)].sort(
    ([left], [right]) => right - left,
  ))
    chosen.push(...group.slice(0, count - chosen.length))
  return chosen
}

function labelsOf({ key, backend }: Candidate, name: string): Series['labels'] {
  const service = parseServiceKey(key)
  const labels = { protocol: service.protocol, vip: formatEndpoint(service), name }
  return backend ? { ...labels, backend: formatEndpoint(backend) } : labels
}

function endpointOf({ backend }: Candidate): string {
  return backend ? formatEndpoint(backend) : ''
}

function isTimed(rows: readonly BackendStatistics[]): boolean {
  return rows.some(({ connectTimes }) => connectTimes)
}

function usesOf({ counted }: Candidate): number {
  return counted.reduce((sum, row) => sum + (row.connections ?? row.activeConnections ?? 0), 0)
}
