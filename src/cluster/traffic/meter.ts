/** What the clients of this node do: rates from the kernel's counters. */
import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/error.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { Recent } from '../recent.ts'
import { ALL, serviceIdOf } from '../service-id.ts'
import type { Balancing, Counters } from '../sources.ts'
import { History } from './history.ts'
import { addTo, type Counts, noneLike, rounded, type Tally } from './tally.ts'

interface Reading {
  readonly atMs: number
  /** By service key and backend; only those that were ever used. */
  readonly rows: Map<string, Row>
}

interface Row {
  readonly service: string
  readonly counters: Counters
}

/** The traffic to one backend of a service. */
interface Use {
  readonly service: string
  readonly backend: string
  readonly counts: Counts
}

/** A backend may leave and come back with its old counts, which are no new traffic: the last so many are remembered. */
const MAX_LEFT = 1_000

/** Measures step by step, and in between when somebody asks. */
export class Meter {
  readonly history: History = new History()
  readonly #balancing: Pick<Balancing, 'services' | 'plane'>
  readonly #clock: Clock
  readonly #recent: Recent<Promise<readonly Use[]>>
  /** Of the last two steps, the older first. */
  #readings: readonly Reading[] = []

  constructor(balancing: Pick<Balancing, 'services' | 'plane'>, clock: Clock) {
    this.#balancing = balancing
    this.#clock = clock
    this.#recent = new Recent(clock)
  }

  /** Ends a step. @returns its traffic by service @throws NavstarError when the kernel cannot be read */
  async step(): Promise<Tally> {
    const before = this.#readings.at(-1)
    let tally: Tally = new Map()
    try {
      const now = await this.#read()
      if (before !== undefined) tally = byService(usesBetween(before, now))
      const limit = now.rows.size + MAX_LEFT
      for (const [key, row] of before?.rows ?? []) {
        if (!now.rows.has(key) && now.rows.size < limit) now.rows.set(key, row)
      }
      this.#readings = [before ?? now, now]
      return tally
    } finally {
      this.#recent.sweep()
      this.history.add(tally, tally.has(ALL) ? noneLike(tally.get(ALL)) : undefined)
    }
  }

  /** The traffic of the last 10 to 20 seconds. @throws NavstarError `NOT_READY`, or as {@link step} */
  async current(): Promise<readonly Use[]> {
    const [before] = this.#readings
    if (before === undefined) throw new NavstarError('NOT_READY', { attempt: 'measure traffic' })
    const lastsMs = Math.max(900, before.rows.size) // a row takes about 1 % of a millisecond
    return this.#recent.get('', lastsMs, async () => usesBetween(before, await this.#read()))
  }

  async #read(): Promise<Reading> {
    const { plane, services } = this.#balancing
    const statistics = await plane.statistics()
    const atMs = this.#clock.nowMs()
    const rows = new Map<string, Row>()
    for (const [key, all] of statistics) {
      const served = services.snapshot.rows.get(key)
      if (served === undefined) continue
      const service = serviceIdOf(served)
      for (const counters of all.filter(({ connections }) => connections)) {
        rows.set(`${key} ${formatEndpoint(counters)}`, { service, counters })
      }
    }
    return { atMs, rows }
  }
}

/** Sums by service, and under {@link ALL}; services without traffic are left out. */
export function byService(uses: readonly Use[]): Tally {
  const tally: Tally = new Map([[ALL, { requests: 0 }]])
  for (const { service, counts } of uses) {
    addTo(tally, ALL, counts)
    if (isUsed(counts)) addTo(tally, service, counts)
  }
  return tally
}

/** Whether anything happens. */
export function isUsed({ requests, failures, open }: Counts): boolean {
  return Boolean(requests || failures || open)
}

function usesBetween(before: Reading, now: Reading): Use[] {
  const seconds = Math.max(1, (now.atMs - before.atMs) / 1000)
  return [...now.rows].map(([key, { service, counters }]) => {
    const old = before.rows.get(key)?.counters
    const isReset = (old?.connections ?? 0) > (counters.connections ?? 0)
    const counts = countsBetween(isReset ? undefined : old, counters, seconds)
    return { service, backend: formatEndpoint(counters), counts }
  })
}

function countsBetween(old: Counters | undefined, now: Counters, seconds: number): Counts {
  const rate = (to: number, from = 0) => rounded(Math.max(0, to - from) / seconds)
  const times: Record<string, number> = {}
  for (const [power, count] of now.connectTimes?.entries() ?? []) {
    const perSecond = rate(count, old?.connectTimes?.[power])
    if (perSecond > 0) times[power] = perSecond
  }
  return {
    requests: now.connections && rate(now.connections, old?.connections),
    failures: now.failures && rate(now.failures, old?.failures),
    open: now.activeConnections,
    times,
  }
}
