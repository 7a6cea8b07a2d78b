/**
 * Keeps this node's table of who calls whom: one row per caller and service (ADR 37).
 *
 * The table is updated with each traffic sample. The increase of the kernel's counters per client is
 * charged to the task that has the client's cgroup or address at that time. Whatever a service's
 * backends counted beyond that is charged to the host, which covers IPVS and full kernel tables.
 *
 * A row is removed after an hour without a connection, and never evicted. A caller that has used its
 * quota, or finds the table full, is counted as the host, which has at most one row per service.
 */
import type { CallerCounters } from '../../model/caller.ts'
import type { ServiceKey } from '../../model/vip.ts'
import { formatServiceId } from '../../model/vip.ts'
import type { MonitorL4lb } from '../inputs.ts'
import { TOTAL_ID } from '../service-id.ts'
import { type Caller, createAttribution, HOST_CALLER, type LocalWorkloads } from './attribution.ts'
import { type CounterMap, roundToThousandths, type TrafficCounts } from './counts.ts'

const RETENTION_MS = 3_600_000
const MAX_ROWS = 8_192
/** The quota of all tasks with one name. All unknown addresses share one quota too. */
const MAX_ROWS_PER_NAME = 1_024
const MAX_HOST_ROWS = 10_240

/** The calls of one caller to one service. */
export interface Call {
  readonly caller: Caller
  readonly service: string
  readonly counts: TrafficCounts
}

interface Row {
  readonly caller: Caller
  readonly service: string
  total: number
  /** The attempts and failures in the interval that ended at `usedMs`. */
  last: Increase
  usedMs: number
}

interface Increase {
  readonly attempts: number
  /** Undefined if the dataplane does not count failures. */
  readonly failures: number | undefined
}

/** Counts connections per caller and service. */
export class CallerTable {
  readonly #l4lb: Pick<MonitorL4lb, 'services' | 'dataplane'>
  readonly #workloads: () => LocalWorkloads
  readonly #lostIds: ReadonlyMap<ServiceKey, string>
  readonly #rows = new Map<string, Row>()
  /** The number of rows that each quota holds. */
  readonly #used = new Map<string, number>()
  /** The last reading of the kernel's counters. Undefined before the first. */
  #counters: ReadonlyMap<string, CallerCounters> | undefined
  /**
   * The clients' counters are read just after those of the backends. This is their lead per service,
   * which the backends' counters make up in the next interval.
   */
  #lead: ReadonlyMap<string, Increase> = new Map()
  /** The service ids of the VIPs in the last reading. They outlive a service that is still called. */
  readonly #ids = new Map<ServiceKey, string>()
  #sampledMs = 0
  #seconds = 1

  /** @param lostIds the service ids of the VIPs that have lost their last backend */
  constructor(
    l4lb: Pick<MonitorL4lb, 'services' | 'dataplane'>,
    workloads: () => LocalWorkloads,
    lostIds: ReadonlyMap<ServiceKey, string> = new Map(),
  ) {
    this.#lostIds = lostIds
    this.#l4lb = l4lb
    this.#workloads = workloads
  }

  /**
   * Adds one interval. The kernel is not read while the node has no traffic and no counters.
   *
   * @param traffic the rates of each service in this interval, as the backends counted them
   * @throws NavstarError if the kernel's counters cannot be read
   */
  async step(traffic: CounterMap, nowMs: number): Promise<void> {
    this.#seconds = Math.max(1, (nowMs - this.#sampledMs) / 1000)
    this.#sampledMs = nowMs
    this.#removeExpired()
    const { requests, failures } = traffic.get(TOTAL_ID) ?? {}
    if (!requests && !failures && this.#counters?.size === 0) return
    const before = this.#counters
    const counters = (await this.#l4lb.dataplane.callers?.(nowMs)) ?? []
    this.#counters = new Map(counters.map((each) => [each.id, each]))
    const keys = new Set(counters.map(({ key }) => key))
    for (const key of this.#ids.keys()) if (!keys.has(key)) this.#ids.delete(key)
    if (before !== undefined) this.#chargeHost(traffic, this.#chargeClients(counters, before))
  }

  /** Returns all rows, with their rates in the last interval. */
  calls(): readonly Call[] {
    return [...this.#rows.values()].map(({ caller, service, total, last, usedMs }) => {
      const rate = (count: number) =>
        usedMs === this.#sampledMs ? roundToThousandths(count / this.#seconds) : 0
      const failures = last.failures && rate(last.failures)
      return { caller, service, counts: { requests: rate(last.attempts), failures, total } }
    })
  }

  /** Returns the sum that was charged for each service. */
  #chargeClients(
    counters: readonly CallerCounters[],
    before: ReadonlyMap<string, CallerCounters>,
  ): ReadonlyMap<string, Increase> {
    const charged = new Map<string, Increase>()
    let attribute: ReturnType<typeof createAttribution> | undefined
    for (const { id, key, client, attempts, failures } of counters) {
      const old = before.get(id)
      const increase = {
        attempts: increaseOf(attempts, old?.attempts),
        failures: increaseOf(failures, old?.failures),
      }
      const service = this.#identify(key)
      if (service === undefined || increase.attempts + increase.failures === 0) continue
      attribute ??= createAttribution(this.#workloads())
      this.#charge(attribute(client), service, increase)
      charged.set(service, sumOf(increase, charged.get(service)))
    }
    return charged
  }

  #identify(key: ServiceKey): string | undefined {
    const served = this.#l4lb.services.snapshot.rows.get(key)
    if (served !== undefined) this.#ids.set(key, formatServiceId(served))
    return this.#ids.get(key) ?? this.#lostIds.get(key)
  }

  #chargeHost(traffic: CounterMap, charged: ReadonlyMap<string, Increase>): void {
    const lead = new Map<string, Increase>()
    for (const service of new Set([...traffic.keys(), ...charged.keys()])) {
      if (service === TOTAL_ID) continue
      const { requests = 0, failures } = traffic.get(service) ?? {}
      const now = charged.get(service) ?? { attempts: 0, failures: 0 }
      const known = sumOf(now, this.#lead.get(service))
      const attempts = this.#unexplained(requests, known.attempts)
      const failed = this.#unexplained(failures ?? 0, known.failures ?? 0)
      lead.set(service, {
        attempts: Math.min(now.attempts, Math.max(0, -attempts)),
        failures: Math.min(now.failures ?? 0, Math.max(0, -failed)),
      })
      if (attempts <= 0 && failed <= 0) continue
      const rest = { attempts: Math.max(0, attempts), failures: failures && Math.max(0, failed) }
      this.#charge(HOST_CALLER, service, rest)
    }
    this.#lead = lead
  }

  /** The two intervals differ by milliseconds, so a surplus of about 2 % is no evidence of a client. */
  #unexplained(perSecond: number, known: number): number {
    const rest = Math.round(perSecond * this.#seconds) - known
    return rest > 0 && rest <= Math.ceil(known / 50) ? 0 : rest
  }

  #charge(caller: Caller, service: string, increase: Increase): void {
    const row = this.#findOrAdd(caller, service) ?? this.#findOrAdd(HOST_CALLER, service)
    if (row === undefined) return
    row.total += increase.attempts
    row.last = row.usedMs === this.#sampledMs ? sumOf(increase, row.last) : increase
    row.usedMs = this.#sampledMs
  }

  #findOrAdd(caller: Caller, service: string): Row | undefined {
    const key = `${service} ${caller.kind} ${caller.taskKey ?? caller.name}`
    const known = this.#rows.get(key)
    if (known !== undefined) return known
    const used = this.#used.get(quotaOf(caller)) ?? 0
    const hostRows = this.#used.get(quotaOf(HOST_CALLER)) ?? 0
    const hasRoom =
      caller.kind === 'host'
        ? used < MAX_HOST_ROWS
        : used < MAX_ROWS_PER_NAME && this.#rows.size - hostRows < MAX_ROWS
    if (!hasRoom) return undefined
    const row = { caller, service, total: 0, last: { attempts: 0, failures: 0 }, usedMs: -1 }
    this.#rows.set(key, row)
    this.#used.set(quotaOf(caller), used + 1)
    return row
  }

  #removeExpired(): void {
    for (const [key, { caller, usedMs }] of this.#rows) {
      if (this.#sampledMs - usedMs < RETENTION_MS) continue
      this.#rows.delete(key)
      const used = (this.#used.get(quotaOf(caller)) ?? 0) - 1
      if (used > 0) this.#used.set(quotaOf(caller), used)
      else this.#used.delete(quotaOf(caller))
    }
  }
}

function quotaOf({ kind, name }: Caller): string {
  return kind === 'address' ? kind : `${kind} ${name}`
}

/** A counter that is lower than before has restarted from zero. */
function increaseOf(now: number, before = 0): number {
  return now < before ? now : now - before
}

function sumOf(left: Increase, right: Increase | undefined): Increase {
  if (right === undefined) return left
  const failures =
    left.failures === undefined ? right.failures : left.failures + (right.failures ?? 0)
  return { attempts: left.attempts + right.attempts, failures }
}
