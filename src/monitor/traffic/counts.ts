/**
 * Represents traffic as counters that can be summed over backends and nodes. Connect times stay
 * histograms until they are displayed, because percentiles cannot be added.
 */
import type { TrafficStats } from '../../model/cluster-view.ts'
import { asNonNegativeNumber, coerceArray, coerceObject } from '../json.ts'

/**
 * Connection rates and counts. A field is absent if the dataplane does not measure it. The property
 * names are part of the wire format.
 */
export interface TrafficCounts {
  /** Connection attempts per second. */
  readonly requests?: number | undefined
  /** Failed connection attempts per second. */
  readonly failures?: number | undefined
  readonly open?: number | undefined
  /** The number of attempts so far. Only the rows of callers have it. */
  readonly total?: number | undefined
  /**
   * A histogram of TCP connect times. The value at key n is the rate of connections, per second,
   * that took between 2ⁿ⁻¹ and 2ⁿ µs.
   */
  readonly times?: Readonly<Record<string, number>> | undefined
}

/**
 * Traffic counters grouped by a key. Depending on the query, the key is a service id, a backend
 * address, the id of a client node, or the age of a sample in the traffic history.
 */
export type CounterMap = Map<string, TrafficCounts>

/** Adds traffic counts to the total under `key`, and creates that total if it does not exist. */
export function addCounts(totals: CounterMap, key: string, counts: TrafficCounts): void {
  const known = totals.get(key)
  totals.set(key, known === undefined ? counts : sumOf(known, counts))
}

function sumOf(left: TrafficCounts, right: TrafficCounts): TrafficCounts {
  const times = { ...left.times }
  for (const [power, rate] of Object.entries(right.times ?? {})) {
    times[power] = (times[power] ?? 0) + rate
  }
  return {
    requests: plus(left.requests, right.requests),
    failures: plus(left.failures, right.failures),
    open: plus(left.open, right.open),
    total: plus(left.total, right.total),
    times,
  }
}

function plus(left: number | undefined, right: number | undefined): number | undefined {
  return left === undefined ? right : left + (right ?? 0)
}

/** Adds the traffic counters in a peer's response to `totals`. Malformed values are ignored. */
export function addPeerCounts(totals: CounterMap, entries: unknown): void {
  for (const [key, counts] of coerceArray(entries).map(coerceArray)) {
    if (typeof key !== 'string') continue
    const { requests, failures, open, total, times } = coerceObject(counts)
    const buckets = Object.entries(coerceObject(times)).filter(([power]) => Number(power) < 40)
    addCounts(totals, key, {
      requests: asNonNegativeNumber(requests),
      failures: asNonNegativeNumber(failures),
      open: asNonNegativeNumber(open),
      total: asNonNegativeNumber(total),
      times: Object.fromEntries(
        buckets.map(([power, rate]) => [power, asNonNegativeNumber(rate) ?? 0]),
      ),
    })
  }
}

/**
 * Estimates a quantile of the TCP connect time from its histogram. A result of n means 2ⁿ µs.
 * Returns undefined if the histogram is empty.
 */
export function estimateQuantile({ times = {} }: TrafficCounts, share: number): number | undefined {
  const buckets = Object.entries(times).sort(([left], [right]) => Number(left) - Number(right))
  let rest = share * buckets.reduce((sum, [, rate]) => sum + rate, 0)
  for (const [power, rate] of buckets) {
    if (rate > 0 && rest <= rate) return Number(power) - 1 + rest / rate
    rest -= rate
  }
  return undefined
}

/**
 * Returns the traffic counters for a service without traffic. Each counter that is defined in the
 * argument becomes 0. An undefined counter stays undefined, because the dataplane does not measure
 * it.
 */
export function zeroCounts({ requests, failures, open }: TrafficCounts = {}): TrafficCounts {
  return { requests: requests && 0, failures: failures && 0, open: open && 0 }
}

/** Converts traffic counters to the rates and connect time percentiles that the API returns. */
export function toTrafficStats(counts: TrafficCounts = {}): TrafficStats {
  const { requests, failures, open } = counts
  const isKnown = requests !== undefined && failures !== undefined
  return {
    attemptsPerSecond: requests && roundToThousandths(requests),
    connectionsPerSecond: isKnown
      ? roundToThousandths(Math.max(0, requests - failures))
      : undefined,
    failuresPerSecond: failures && roundToThousandths(failures),
    openConnections: open,
    p50Ms: toMilliseconds(estimateQuantile(counts, 0.5)),
    p99Ms: toMilliseconds(estimateQuantile(counts, 0.99)),
  }
}

function toMilliseconds(power: number | undefined): number | undefined {
  return power === undefined ? undefined : roundToThousandths(2 ** power / 1000)
}

/** Rounds to three decimals, which keeps JSON responses short. */
export function roundToThousandths(value: number): number {
  return Math.round(value * 1000) / 1000
}
