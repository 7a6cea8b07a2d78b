/**
 * Passive health checking: decides which backends to eject, based on the outcome of real client
 * connections. The code performs no I/O. Counters, probe results and the time are passed in.
 *
 * If the dataplane counts successes and failures, a backend is ejected when most recent connections
 * fail or when it suddenly stops responding. Otherwise a pending or refused connection triggers a
 * probe, and an overdue probe ejects the backend. An ejected backend receives only probes, and the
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

export type ProbeResult = 'accepted' | 'refused' | 'unanswered'

/** The result of an ejected backend's last probe. It is `suspected` until a probe has failed. */
export type Verdict = 'suspected' | 'unanswered' | 'refused'

export type Verdicts = ReadonlyMap<EndpointKey, Verdict>

/** Details on why and since when a failing backend gets no new connections from this node. */
export interface Ejection {
  readonly sinceMs: number
  /** Why the backend was ejected, for example `4 of the last 4 connections got no answer`. */
  readonly reason: string
  /** The number of health probes that have failed since this node stopped using the backend. */
  readonly probes: number
  readonly nextProbeMs: number
  readonly verdict: Verdict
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
/** A backend on the same network answers in about 1 ms. */
const MIN_PATIENCE_MS = 300
const MAX_SLOW_BACKENDS = 10_000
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
  /** The duration of the last successful probe, for the backends for which it was long. */
  readonly #latenciesMs = new Map<EndpointKey, number>()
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
    const { length } = this.#localEjections().filter(
      (key) => this.#ejected.get(key)?.verdict !== 'refused',
    )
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
    return [...this.#ejected.keys()].filter(
      (key) => this.hasFailed(key) && this.hasLocalEvidence(key),
    )
  }

  /** True if the backend is ejected, and a probe has confirmed that. */
  hasFailed(key: EndpointKey): boolean {
    return (this.#ejected.get(key)?.verdict ?? 'suspected') !== 'suspected'
  }

  /** Returns the time after which a probe of this backend is overdue. */
  patienceMs(key: EndpointKey): number {
    return Math.max(MIN_PATIENCE_MS, 2 * (this.#latenciesMs.get(key) ?? 0))
  }

  /** Ejects a backend whose probe is overdue. Returns false if it is ejected already. */
  suspect(key: EndpointKey, nowMs: number): boolean {
    if (this.#ejected.has(key)) return false
    this.#eject(key, this.#explainFailedProbe(key), nowMs)
    return true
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

  /** Records the result of a probe that took `durationMs`. A late answer restores the backend too. */
  recordProbe(key: EndpointKey, result: ProbeResult, nowMs: number, durationMs = 0): void {
    const ejection = this.#ejected.get(key)
    if (result === 'accepted') this.#recordAnswer(key, durationMs)
    else if (ejection === undefined) this.#eject(key, this.#explainFailedProbe(key), nowMs, result)
    else {
      const probes = ejection.probes + 1
      const intervalMs = Math.min(FIRST_PROBE_MS * 2 ** probes, MAX_PROBE_INTERVAL_MS)
      this.#ejected.set(key, {
        ...ejection,
        probes,
        nextProbeMs: nowMs - durationMs + intervalMs,
        verdict: result,
      })
    }
  }

  #recordAnswer(key: EndpointKey, durationMs: number): void {
    const pending = this.#pending.get(key) ?? 0
    if (pending > 0) this.#hungBefore.set(key, pending)
    if (this.#latenciesMs.size >= MAX_SLOW_BACKENDS) this.#latenciesMs.clear()
    // The probe that ends an outage has waited for a retransmission, and says nothing about the path.
    if (2 * durationMs > MIN_PATIENCE_MS && !this.hasFailed(key))
      this.#latenciesMs.set(key, durationMs)
    else this.#latenciesMs.delete(key)
    this.#ejected.delete(key)
    this.#failedLocally.delete(key)
    const history = this.#histories.get(key)
    if (history !== undefined) this.#histories.set(key, resetHistory(history))
  }

  /**
   * Records the current connection counters of all backends, and returns those whose connections have
   * begun to fail. They are ejected, except those that are known to be slow, which the caller must probe.
   * Backends missing from `all` are forgotten.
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
      if (wasPrompt(before?.counters, counters)) this.#latenciesMs.delete(key)
      const needed = this.#reported.has(key) ? FAILURE_THRESHOLD_IF_REPORTED : FAILURE_THRESHOLD
      if (this.#ejected.has(key) || !isFailing(history, needed)) continue
      if (!this.#latenciesMs.has(key)) this.#eject(key, explainFailures(history), nowMs)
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
    this.#latenciesMs.delete(key)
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

  #eject(key: EndpointKey, reason: string, nowMs: number, verdict: Verdict = 'suspected'): void {
    const nextProbeMs = nowMs + FIRST_PROBE_MS
    this.#ejected.set(key, { sinceMs: nowMs, reason, probes: 0, nextProbeMs, verdict })
  }

  /** True if this node has itself seen the backend fail, rather than only a peer reporting it. */
  hasLocalEvidence(key: EndpointKey): boolean {
    return this.#histories.has(key) || this.#failedLocally.has(key)
  }
}

/** True if connects have started and succeeded between two reads, so that the path is not slow. */
function wasPrompt(before: HealthCounters | undefined, now: HealthCounters): boolean {
  return before?.pending === 0 && now.pending === 0 && now.connections > before.connections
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
