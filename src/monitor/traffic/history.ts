/**
 * Stores the last hour of this node's traffic per service, in ring buffers. Each 10 s sample is
 * packed into four bytes, so that 10,000 services fit into 14 MiB. The values are stored as
 * logarithms: connection attempts (±1 %), failures (±3 %), and median and p99 connect time (±9 %).
 */
import {
  type CounterMap,
  estimateQuantile,
  roundToThousandths,
  type TrafficCounts,
} from './counts.ts'

/** The interval between two traffic samples. */
export const SAMPLE_INTERVAL_MS = 10_000
/** The number of traffic samples kept per service: one hour, at one sample every 10 s. */
export const SAMPLE_COUNT = 360

/**
 * The maximum number of services for which traffic history is stored. A service's history is
 * discarded after an hour without traffic.
 */
const MAX_SERVICES = 10_240
/** The number of per-service ring buffers that are allocated together in one array. */
const SERVICES_PER_BLOCK = 64

/** Stores the last hour of this node's traffic, in one ring buffer per recently used service. */
export class TrafficHistory {
  readonly #rings = new Map<string, { readonly slot: number; usedAt: number }>()
  readonly #blocks: Uint32Array[] = []
  readonly #freeSlots: number[] = []
  /**
   * The traffic history of an idle service: one sample per 10 s interval, newest first. All
   * services share this list for intervals in which they had no traffic. A sample is all zeros, or
   * undefined if the kernel's counters could not be read in that interval.
   */
  readonly #idle: (TrafficCounts | undefined)[] = []
  #step = 0

  /**
   * Records the traffic of one 10 s interval.
   *
   * @param used the counters of the services that had traffic
   * @param idle all-zero counters, which are reported for every other service; undefined if the
   * measurement failed
   */
  add(used: CounterMap, idle: TrafficCounts | undefined): void {
    this.#step++
    if (this.#idle.unshift(idle) > SAMPLE_COUNT) this.#idle.pop()
    for (const [id, { requests, failures }] of used) if (requests || failures) this.#use(id)
    for (const [id, { slot, usedAt }] of this.#rings) {
      this.#ringAt(slot)[this.#step % SAMPLE_COUNT] = pack(used.get(id))
      if (this.#step - usedAt < SAMPLE_COUNT) continue
      // This service has been idle for an hour, so its ring buffer can be reused for another one.
      this.#rings.delete(id)
      this.#freeSlots.push(slot)
    }
  }

  /** Returns a service's traffic samples, keyed by age in 10 s intervals. `0` is the newest. */
  of(id: string): CounterMap {
    const totals: CounterMap = new Map()
    const slot = this.#rings.get(id)?.slot
    if (slot === undefined && this.#rings.size >= MAX_SERVICES) return totals
    const ring = slot === undefined ? undefined : this.#ringAt(slot)
    for (const [age, idle] of this.#idle.entries()) {
      const packed = ring?.[(this.#step - age) % SAMPLE_COUNT]
      if (idle !== undefined) totals.set(String(age), packed ? unpack(packed, idle) : idle)
    }
    return totals
  }

  #use(id: string): void {
    const known = this.#rings.get(id)
    if (known !== undefined) known.usedAt = this.#step
    else if (this.#rings.size < MAX_SERVICES)
      this.#rings.set(id, { slot: this.#freeSlots.pop() ?? this.#rings.size, usedAt: this.#step })
  }

  #ringAt(slot: number): Uint32Array {
    const index = Math.floor(slot / SERVICES_PER_BLOCK)
    this.#blocks[index] ??= new Uint32Array(SERVICES_PER_BLOCK * SAMPLE_COUNT)
    const start = (slot % SERVICES_PER_BLOCK) * SAMPLE_COUNT
    return this.#blocks[index].subarray(start, start + SAMPLE_COUNT)
  }
}

/**
 * Packs a traffic sample into 32 bits on logarithmic scales: 10 bits for connection attempts, 8 for
 * failures, and 7 each for the median and the 99th percentile of connect times.
 */
function pack(counts: TrafficCounts = {}): number {
  const { requests = 0, failures = 0 } = counts
  if (requests === 0 && failures === 0) return 0
  const time = (share: number) =>
    Math.max(0, Math.round((estimateQuantile(counts, share) ?? 0) * 4))
  return (
    (encodeRate(requests, 10) << 22) |
    (encodeRate(failures, 8) << 14) |
    (time(0.5) << 7) |
    time(0.99)
  )
}

function unpack(packed: number, idle: TrafficCounts): TrafficCounts {
  const requests = decodeRate(packed >>> 22, 10)
  const failures = idle.failures === undefined ? undefined : decodeRate((packed >>> 14) & 255, 8)
  const [p50, p99] = [((packed >>> 7) & 127) / 4, (packed & 127) / 4]
  if (p99 === 0) return { requests, failures }
  // Only the p50 and p99 connect times were stored, but callers expect a histogram. Build one with
  // two buckets that yields these same percentiles.
  const times = {
    [p50 + 0.49]: roundToThousandths(requests * 0.98),
    [p99 + 0.5]: roundToThousandths(requests * 0.02),
  }
  return { requests, failures, times }
}

/**
 * A traffic sample stores the natural logarithm of its connection count, up to this value. The
 * largest count is therefore e¹⁶, about 8.9 million.
 */
const MAX_LOGARITHM = 16
const STEP_SECONDS = SAMPLE_INTERVAL_MS / 1000

function encodeRate(perSecond: number, bits: number): number {
  const share = Math.min(1, Math.log1p(perSecond * STEP_SECONDS) / MAX_LOGARITHM)
  return Math.round(share * (2 ** bits - 1))
}

function decodeRate(code: number, bits: number): number {
  return Math.round(Math.expm1((code / (2 ** bits - 1)) * MAX_LOGARITHM)) / STEP_SECONDS
}
