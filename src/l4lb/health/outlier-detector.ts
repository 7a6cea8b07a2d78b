/**
 * Passive health checking: decides which backends to eject, based on the outcome of real client
 * connections. The code performs no I/O. Counters, probe results and the time are passed in.
 *
 * If the dataplane counts successes and failures, a backend is ejected when most recent connections
 * fail or when it suddenly stops responding. Otherwise a pending or refused connection triggers a
 * probe, and a failed probe ejects the backend. An ejected backend receives only probes, and the
 * first successful probe restores it.
 */
import type { Brand } from '../../model/brand.ts'
import { type Endpoint, parseEndpoint } from '../../model/endpoint.ts'
import type { Protocol } from '../../model/port.ts'
import { type Backend, formatEndpoint } from '../../model/vip.ts'

/** Identifies a backend independently of its VIPs, as in `tcp/10.0.0.1:8080`. */
export type EndpointKey = Brand<string, 'EndpointKey'>

export function toEndpointKey(
  protocol: Protocol,
  endpoint: Pick<Backend, 'address' | 'port'>,
): EndpointKey {
  return `${protocol}/${formatEndpoint(endpoint)}` as EndpointKey
}

/** Parses a key such as `tcp/10.0.0.1:8080`. Returns undefined if it is malformed. */
export function parseEndpointKey(key: EndpointKey): Endpoint | undefined {
  return parseEndpoint(key.slice(key.indexOf('/') + 1))
}

/** Details on why and since when a failing backend gets no new connections from this node. */
export interface Ejection {
  readonly sinceMs: number
  /** Why the backend was ejected, for example `4 of the last 4 connections got no answer`. */
  readonly reason: string
  /** The number of health probes that have failed since this node stopped using the backend. */
  readonly probes: number
  readonly nextProbeMs: number
  /** Set if the last probe was refused, which shows that the path to the backend works. */
  readonly isRefusal?: true
}

/** The minimum number of recent connection failures for which a backend is ejected. */
const FAILURE_THRESHOLD = 3
/** The number of recent failures that ejects a backend if a peer also reports it as failing. */
const FAILURE_THRESHOLD_IF_REPORTED = 1
/**
 * If most backends in use fail at once, this node blames its own network instead of the backends.
 * That rule applies only if more than this many backends fail, because a few can fail together by
 * coincidence.
 */
const MAX_COINCIDENTAL_EJECTIONS = 2
const FIRST_PROBE_MS = 250
const MAX_PROBE_INTERVAL_MS = 2_000

/** Tracks the recent connection outcomes of each backend, and the set of ejected backends. */
export class OutlierDetector {
  /** The number of backends that clients have used. nftables and IPVS leave no history to count. */
  backendsInUse = 0
  readonly #histories = new Map<EndpointKey, HealthHistory>()
  readonly #ejected = new Map<EndpointKey, Ejection>()
  /**
   * The number of unfinished TCP handshakes per backend. It is filled only for nftables and IPVS,
   * which provide no counts of failed connections.
   */
  #pending: ReadonlyMap<EndpointKey, number> = new Map()
  /**
   * For each backend, the number of unfinished TCP handshakes to ignore when judging its health.
   * These handshakes were already pending when a test connection to the backend last succeeded.
   * Conntrack keeps listing abandoned handshakes for two minutes.
   */
  readonly #hungBefore = new Map<EndpointKey, number>()
  /**
   * The backends that this node found failing by itself: client connections hung or were refused,
   * and a test connection then failed too.
   */
  readonly #failedLocally = new Set<EndpointKey>()
  #refusing: ReadonlySet<EndpointKey> = new Set()
  #reported: ReadonlySet<EndpointKey> = new Set()

  get ejected(): ReadonlyMap<EndpointKey, Ejection> {
    return this.#ejected
  }

  /** The backends that peers report as failing. */
  get reported(): ReadonlySet<EndpointKey> {
    return this.#reported
  }

  /** True if most backends that this node uses are failing, which suggests a fault on this node. */
  get isCutOff(): boolean {
    const { length } = this.#localEjections().filter((key) => !this.#ejected.get(key)?.isRefusal)
    const inUse = Math.max(this.#histories.size, this.backendsInUse)
    return length > MAX_COINCIDENTAL_EJECTIONS && length > inUse / 2
  }

  /**
   * Returns the backends that were taken out of load balancing because connections from this node
   * to them failed. The result is empty while most backends fail, because the fault is then
   * probably on this node.
   */
  locallyFailed(): ReadonlySet<EndpointKey> {
    return new Set(this.isCutOff ? [] : this.#localEjections())
  }

  #localEjections(): readonly EndpointKey[] {
    return [...this.#ejected.keys()].filter((key) => this.hasLocalEvidence(key))
  }

  /**
   * Replaces the set of backends that peers report as failing. This node takes such a backend out
   * of rotation after fewer failures of its own. If a peer withdraws its report and this node has
   * no evidence of its own, the backend is put back.
   *
   * @returns the newly reported backends that are still in rotation; the caller should probe them
   */
  setPeerReports(reported: ReadonlySet<EndpointKey>): readonly EndpointKey[] {
    const fresh = [...reported].filter((key) => !this.#reported.has(key) && !this.#ejected.has(key))
    this.#reported = reported
    for (const key of this.#ejected.keys()) {
      if (!this.hasLocalEvidence(key) && !reported.has(key)) this.#ejected.delete(key)
    }
    return fresh
  }

  /**
   * Records the TCP handshakes that backends have refused or not yet answered. It is used to detect
   * failing backends if the dataplane cannot count successful connections.
   *
   * @param pending the number of unfinished handshakes per backend
   * @param refusing the backends that have just refused a connection
   * @returns the backends that the caller should probe
   */
  recordUnanswered(
    pending: ReadonlyMap<EndpointKey, number>,
    refusing: Iterable<EndpointKey>,
  ): readonly EndpointKey[] {
    this.#pending = pending
    this.#refusing = new Set(refusing)
    for (const [key, before] of this.#hungBefore) {
      const hung = Math.min(before, pending.get(key) ?? 0)
      if (hung > 0) this.#hungBefore.set(key, hung)
      else this.#hungBefore.delete(key)
    }
    const awaited = [...pending].filter(([key, count]) => count > (this.#hungBefore.get(key) ?? 0))
    const suspects = new Set([...awaited.map(([key]) => key), ...this.#refusing])
    return [...suspects].filter((key) => !this.#ejected.has(key))
  }

  /**
   * Records whether a backend answered a health probe. Returns `out` if this result takes the
   * backend out of load balancing, and `back` if it puts the backend back in.
   */
  recordProbe(
    key: EndpointKey,
    isAnswered: boolean,
    nowMs: number,
    isRefusal = false,
  ): 'out' | 'back' | undefined {
    const ejection = this.#ejected.get(key)
    if (isAnswered) {
      const pending = this.#pending.get(key) ?? 0
      if (pending > 0) this.#hungBefore.set(key, pending)
      if (ejection === undefined) return undefined
      this.#ejected.delete(key)
      this.#failedLocally.delete(key)
      const history = this.#histories.get(key)
      if (history !== undefined) this.#histories.set(key, resetHistory(history))
      return 'back'
    }
    if (ejection === undefined) {
      this.#eject(key, this.#explainFailedProbe(key), nowMs, isRefusal)
      return 'out'
    }
    const probes = ejection.probes + 1
    const intervalMs = Math.min(FIRST_PROBE_MS * 2 ** probes, MAX_PROBE_INTERVAL_MS)
    const { sinceMs, reason } = ejection
    const nextProbeMs = nowMs + intervalMs
    this.#ejected.set(key, {
      sinceMs,
      reason,
      probes,
      nextProbeMs,
      ...(isRefusal && { isRefusal }),
    })
    return undefined
  }

  /**
   * Records the current connection counters of all backends. Returns the backends that must now be
   * taken out of rotation because their connections fail. Backends missing from `all` are
   * forgotten.
   */
  observe(all: ReadonlyMap<EndpointKey, HealthCounters>, nowMs: number): readonly EndpointKey[] {
    for (const key of this.#histories.keys()) if (!all.has(key)) this.forget(key)
    const failing: EndpointKey[] = []
    for (const [key, counters] of all) {
      const before = this.#histories.get(key)
      const history = before
        ? updateHistory(before, counters, nowMs)
        : startHistory(counters, nowMs)
      this.#histories.set(key, history)
      const needed = this.#reported.has(key) ? FAILURE_THRESHOLD_IF_REPORTED : FAILURE_THRESHOLD
      if (this.#ejected.has(key) || !isFailing(history, needed)) continue
      this.#eject(key, explainFailures(history), nowMs)
      failing.push(key)
    }
    return failing
  }

  dueProbes(nowMs: number): readonly EndpointKey[] {
    return [...this.#ejected]
      .filter(([, { nextProbeMs }]) => nextProbeMs <= nowMs)
      .map(([key]) => key)
  }

  forget(key: EndpointKey): void {
    this.#histories.delete(key)
    this.#ejected.delete(key)
    this.#failedLocally.delete(key)
  }

  #explainFailedProbe(key: EndpointKey): string {
    const pending = this.#pending.get(key) ?? 0
    if (pending === 0 && this.#reported.has(key))
      return 'it answers neither this node nor its peers'
    this.#failedLocally.add(key)
    if (pending > 0) return explainPending(pending)
    return this.#refusing.has(key) ? 'it refuses connections' : 'it does not answer this node'
  }

  #eject(key: EndpointKey, reason: string, nowMs: number, isRefusal = false): void {
    const nextProbeMs = nowMs + FIRST_PROBE_MS
    this.#ejected.set(key, {
      sinceMs: nowMs,
      reason,
      probes: 0,
      nextProbeMs,
      ...(isRefusal && { isRefusal }),
    })
  }

  /** True if this node has itself seen the backend fail, rather than only a peer reporting it. */
  hasLocalEvidence(key: EndpointKey): boolean {
    return this.#histories.has(key) || this.#failedLocally.has(key)
  }
}

function explainFailures({
  successScore,
  failureScore,
  stalledMs,
  counters,
}: HealthHistory): string {
  if (stalledMs > 0) return explainPending(counters.pending)
  return `${Math.round(failureScore)} of the last ${Math.round(successScore + failureScore)} connections got no answer`
}

function explainPending(pending: number): string {
  return `${pending} connections are pending and none succeeds`
}

/** The kernel's current counters for one backend. */
export interface HealthCounters {
  /** The total number of established connections. */
  readonly connections: number
  /** The total number of connections that were refused or timed out. */
  readonly failures: number
  /** The number of connections that are waiting for the handshake now. */
  readonly pending: number
  /**
   * How long TCP handshakes with the backend have been waiting without any SYN being answered. It
   * is 0 or absent for a backend with a high round-trip time, because long gaps between answers are
   * normal there.
   */
  readonly quietMs?: number
}

/**
 * The recent history of one backend. The success and failure counts decay exponentially, so recent
 * connections weigh most and the counts never need a reset.
 */
export interface HealthHistory {
  readonly counters: HealthCounters
  readonly atMs: number
  readonly successScore: number
  readonly failureScore: number
  /**
   * How long at least three TCP handshakes with the backend have been waiting while none completed.
   * It is 0 if that is not the case.
   */
  readonly stalledMs: number
  /**
   * The number of TCP handshakes that were still unfinished when this backend recovered from an
   * outage. Those handshakes date from the outage, so they are not counted as new failures.
   */
  readonly hungBefore: number
}

const HALF_LIFE_MS = 1_000
/** A TCP handshake that is still unfinished after this time counts as one failure. */
const STUCK_MS = 250

/** Resets a backend's success and failure counts after it has passed a probe. */
function resetHistory({ counters, atMs }: HealthHistory): HealthHistory {
  return { ...startHistory(counters, atMs), hungBefore: counters.pending }
}

/** Creates a backend's connection history, with the kernel's current counters as the baseline. */
function startHistory(counters: HealthCounters, atMs: number): HealthHistory {
  return { counters, atMs, successScore: 0, failureScore: 0, stalledMs: 0, hungBefore: 0 }
}

/**
 * Updates a backend's success and failure counts from the kernel's counters. Stuck TCP handshakes
 * count as failures while no other handshake completes. Waiting for the kernel to report them as
 * failed would take over a second.
 */
function updateHistory(
  before: HealthHistory,
  counters: HealthCounters,
  atMs: number,
): HealthHistory {
  const isReset =
    counters.connections < before.counters.connections ||
    counters.failures < before.counters.failures
  if (isReset) return startHistory(counters, atMs)
  const established = counters.connections - before.counters.connections
  const failed = counters.failures - before.counters.failures
  const hungBefore = Math.min(before.hungBefore, counters.pending)
  const waiting = Math.min(counters.pending, before.counters.pending) - hungBefore
  const stuck = established === 0 ? Math.min(waiting, MAX_STUCK) : 0
  const elapsedMs = atMs - before.atMs
  const decay = 2 ** (-elapsedMs / HALF_LIFE_MS)
  return {
    counters,
    atMs,
    successScore: before.successScore * decay + established,
    failureScore: before.failureScore * decay + failed + stuck * Math.min(1, elapsedMs / STUCK_MS),
    stalledMs: stuck === MAX_STUCK ? before.stalledMs + elapsedMs : 0,
    hungBefore,
  }
}

/**
 * A pending TCP handshake counts as a failure while no other handshake with the same backend
 * completes. At most this many pending handshakes are counted per backend.
 */
const MAX_STUCK = 3

/**
 * A backend is considered failing if several SYNs are waiting and it answers none for this long.
 * This applies only to nearby backends, which normally answer within a few milliseconds.
 */
const STALL_MS = 200
/** A TCP handshake is considered overdue after this time. */
const LATE_MS = 20

/**
 * True if most recent connections to the backend failed, or if several TCP handshakes are waiting
 * and none has completed for a while.
 *
 * @param needed the minimum number of recent failures for the first condition
 */
function isFailing(
  { successScore, failureScore, stalledMs, counters }: HealthHistory,
  needed: number,
): boolean {
  const { quietMs = 0 } = counters
  const isStalled = stalledMs >= STUCK_MS || (stalledMs >= LATE_MS && quietMs >= STALL_MS)
  return isStalled || (failureScore >= needed && failureScore >= successScore)
}

/**
 * True if a backend has pending TCP handshakes and has been silent for 20 to 400 ms. It may be
 * failing, so its connection counters should be polled faster.
 */
export function isHandshakeOverdue({ pending, quietMs = 0 }: HealthCounters): boolean {
  return pending > 0 && quietMs >= LATE_MS && quietMs < 2 * STALL_MS
}
