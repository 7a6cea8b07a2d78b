/**
 * Performs the I/O for passive health checks, which judge backends by real client traffic. It polls
 * the dataplane's per-backend counters and passes them to the `OutlierDetector`. It also opens test
 * TCP connections to backends that seem to be failing or were taken out of rotation.
 *
 * The counters are normally polled every 250 ms, and every 25 ms while a backend is late to
 * respond. If no connection attempt is pending and the dataplane can signal new traffic, they are
 * polled only every 10 s.
 */
import { type Clock, timeToNextPeriodMs, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { ignoreAbort } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import { LATE_ANSWER_MS, probeTcpPort } from '../../base/net.ts'
import type { Table } from '../../base/table.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import type { NodeId } from '../../model/node.ts'
import { formatEndpoint, parseServiceKey } from '../../model/vip.ts'
import type { BackendStats, Dataplane, ServiceStats } from '../dataplane/dataplane.ts'
import type { FailureReports } from './failure-reports.ts'
import {
  type EndpointKey,
  type HealthCounters,
  isHandshakeOverdue,
  OutlierDetector,
  type ProbeResult,
  parseEndpointKey,
  toEndpointKey,
  type Verdicts,
} from './outlier-detector.ts'

export interface HealthInputs {
  readonly dataplane: Pick<
    Dataplane,
    'kind' | 'healthCounters' | 'statistics' | 'isScanningConntrack' | 'onTraffic'
  >
  /**
   * The backends of all nodes. When a peer reports an endpoint as failing, this node probes it only
   * if it is one of these backends.
   */
  readonly records: Table<BackendRecordKey, BackendRecord>
  /** Exchanges reports of failing backends with peers, by gossip. */
  readonly failureReports?:
    | Pick<FailureReports, 'reportedByPeers' | 'publish' | 'onChange'>
    | undefined
  /** The default opens a TCP connection. */
  readonly probe?: (key: EndpointKey) => Promise<ProbeResult>
  /** Receives all ejected backends whenever they or their verdicts change. */
  readonly onChange: (ejected: Verdicts) => void
  /** Called when a backend on a peer fails health checks, because the whole peer may be down. */
  readonly onRemoteFailure?: ((node: NodeId) => void) | undefined
}

const INTERVAL_MS = 250
/** The interval between reads of the backend counters while a TCP handshake is overdue. */
const URGENT_INTERVAL_MS = 25
/**
 * The interval between reads of the backend counters while no TCP handshake is in progress. It
 * applies only to dataplanes that send a notification when traffic resumes.
 */
const IDLE_INTERVAL_MS = 10_000
/**
 * The maximum fraction of time spent reading the kernel's per-backend counters. A read is slow with
 * many backends, so the pause between reads is lengthened to stay within this limit.
 */
const MAX_SHARE = 0.02
/**
 * A higher limit on the fraction of time spent reading the kernel's per-backend counters, so that
 * failures are detected in time. It replaces `MAX_SHARE` while a TCP handshake is overdue. With
 * nftables and IPVS it always applies, because each read there scans the whole connection table
 * (about 10 ms).
 */
const MAX_SHARE_URGENT = 0.1
const TIMED_POLLS = 4
/**
 * The first 14 buckets of the TCP connect time histogram cover 0 to 8 ms. A backend counts as
 * nearby if most of its handshakes finish within that time. A long gap between responses is a sign
 * of failure only for a nearby backend, because such gaps are normal for a distant one.
 */
const PROMPT_BUCKETS = 14

/** Polls the dataplane's connection counters and probes backends, to eject those that fail. */
export class HealthMonitor {
  readonly detector: OutlierDetector = new OutlierDetector()
  /** Called when clients may have used a VIP. IPVS does not signal traffic, so there every poll counts. */
  onActivity: (() => void) | undefined
  readonly #clock: Clock
  readonly #log: Log
  readonly #health: DaemonContext['health']
  readonly #dataplane: HealthInputs['dataplane']
  readonly #records: HealthInputs['records']
  readonly #failureReports: HealthInputs['failureReports']
  readonly #probeEndpoint: (key: EndpointKey) => Promise<ProbeResult>
  readonly #onChange: HealthInputs['onChange']
  readonly #onRemoteFailure: HealthInputs['onRemoteFailure']
  readonly #probing = new Set<EndpointKey>()
  readonly #wakeup = new Wakeup()
  /** Returns true if the kernel's latest counters show connections from this node to a backend. */
  #isInUse: (key: EndpointKey) => boolean = () => false
  #intervalMs = INTERVAL_MS

  constructor(ctx: Pick<DaemonContext, 'clock' | 'log' | 'health'>, dependencies: HealthInputs) {
    this.#clock = ctx.clock
    this.#log = ctx.log
    this.#health = ctx.health
    this.#dataplane = dependencies.dataplane
    this.#records = dependencies.records
    this.#failureReports = dependencies.failureReports
    this.#probeEndpoint = dependencies.probe ?? probeEndpoint
    this.#onChange = dependencies.onChange
    this.#onRemoteFailure = dependencies.onRemoteFailure
    this.#failureReports?.onChange(() => this.#wakeup.wake())
  }

  /**
   * True if the dataplane counts all successful and failed TCP handshakes per backend, which only
   * the socket hooks do. With nftables and IPVS, the health monitor sees only unanswered and refused
   * handshakes.
   */
  get #countsAll(): boolean {
    return this.#dataplane.kind === 'ebpf' && !this.#dataplane.isScanningConntrack
  }

  async run(signal: AbortSignal): Promise<void> {
    const clock = this.#clock
    await this.#dataplane.onTraffic?.(() => {
      this.#wakeup.wake()
      this.onActivity?.()
    })
    // To limit CPU use, the slower a read of the kernel's counters is, the longer this loop pauses
    // after it. Base the pause on the fastest of the last few reads, so that a single slow read
    // does not cause a long pause.
    let durations: readonly number[] = Array.from({ length: TIMED_POLLS }, () => 0)
    while (!signal.aborted) {
      const startMs = clock.nowMs()
      await this.#poll()
      if (this.#dataplane.kind === 'ipvs') this.onActivity?.()
      durations = [...durations.slice(1), clock.nowMs() - startMs]
      await this.#pause(Math.min(...durations), signal).catch(ignoreAbort(signal))
    }
  }

  async #pause(pollMs: number, signal: AbortSignal): Promise<void> {
    const clock = this.#clock
    const isUrgent = !this.#countsAll || this.#intervalMs === URGENT_INTERVAL_MS
    const cooldownMs = pollMs / (isUrgent ? MAX_SHARE_URGENT : MAX_SHARE)
    const earliestMs = clock.nowMs() + Math.max(URGENT_INTERVAL_MS, cooldownMs)
    const timeoutMs =
      this.#intervalMs === IDLE_INTERVAL_MS
        ? timeToNextPeriodMs(clock, IDLE_INTERVAL_MS)
        : this.#intervalMs
    await this.#wakeup.wait({ signal, limit: { clock, timeoutMs } })
    if (clock.nowMs() < earliestMs) await clock.sleep(earliestMs - clock.nowMs(), { signal })
  }

  async #poll(): Promise<void> {
    const clock = this.#clock
    const reports = this.#failureReports
    const before = this.detector.ejected.size
    const reported =
      reports === undefined ? [] : this.detector.setPeerReports(reports.reportedByPeers())
    for (const key of this.#findRecords(reported).keys()) void this.#probeOne(key)
    try {
      const { counters, pending, refusing } = sumByBackend(await this.#dataplane.healthCounters())
      this.#isInUse = (key) => counters.has(key) || pending.has(key) || refusing.has(key)
      for (const key of this.detector.recordUnanswered(pending, refusing)) void this.#probeOne(key)
      const failing = this.detector.observe(counters, clock.nowMs())
      const out = failing.filter((key) => this.detector.ejected.has(key))
      for (const key of failing) if (!this.detector.ejected.has(key)) void this.#probeOne(key)
      if (out.length > 0) this.#onEjected(out)
      else if (this.detector.ejected.size !== before) this.#notify()
      this.#intervalMs = this.#intervalAfter(counters, pending.size + refusing.size > 0)
      if (this.detector.isCutOff) await this.#countBackendsInUse()
      else if (this.detector.ejected.size === 0) this.detector.backendsInUse = 0
      this.#health.clear('COUNTER_READ_FAILED', 'backend health')
    } catch (error) {
      this.#health.set('COUNTER_READ_FAILED', error, { subject: 'backend health' })
      this.#intervalMs = INTERVAL_MS
    }
    reports?.publish(this.detector.locallyFailed())
    this.#probeEjected(this.detector.dueProbes(clock.nowMs()))
  }

  /** Reads all counters, which is slow. It is therefore done only once for each outage. */
  async #countBackendsInUse(): Promise<void> {
    if (this.#countsAll || this.detector.backendsInUse > 0) return
    const used = [...(await this.#dataplane.statistics())].flatMap(([service, backends]) =>
      service.startsWith('tcp') ? backends.filter(({ connections }) => connections) : [],
    )
    this.detector.backendsInUse = Math.max(1, new Set(used.map(formatEndpoint)).size)
  }

  /**
   * Sends a test connection to each given backend that was taken out of rotation, to see whether it
   * has recovered. Backends that no longer exist are forgotten.
   */
  #probeEjected(due: readonly EndpointKey[]): void {
    const records = this.#findRecords(due)
    for (const key of due) {
      if (records.has(key)) void this.#probeOne(key)
      else this.detector.forget(key)
    }
    if (records.size < due.length) this.#notify()
  }

  /** Returns the delay until the next read of the backend counters. New traffic can shorten it. */
  #intervalAfter(all: ReadonlyMap<EndpointKey, HealthCounters>, hasUnanswered: boolean): number {
    const { ejected, reported } = this.detector
    const reportsTraffic = this.#dataplane.kind !== 'ipvs'
    let isIdle = reportsTraffic && !hasUnanswered && ejected.size === 0 && reported.size === 0
    for (const [key, counters] of all) {
      if (isHandshakeOverdue(counters) && !ejected.has(key)) return URGENT_INTERVAL_MS
      if (counters.pending > 0) isIdle = false
    }
    return isIdle ? IDLE_INTERVAL_MS : INTERVAL_MS
  }

  /** An overdue answer ejects the backend on suspicion. Only a failed probe is logged and reported. */
  async #probeOne(key: EndpointKey): Promise<void> {
    if (this.#probing.has(key)) return
    this.#probing.add(key)
    const [clock, { detector }] = [this.#clock, this]
    const startMs = clock.nowMs()
    const cancel = clock.after(detector.patienceMs(key), () => {
      if (detector.suspect(key, clock.nowMs())) this.#onEjected([key])
    })
    // A local error, such as running out of sockets, must not change the backend's state.
    const result = await this.#probeEndpoint(key).catch(() => undefined)
    cancel()
    this.#probing.delete(key)
    if (result === undefined) return
    const before = detector.ejected.get(key)?.verdict
    detector.recordProbe(key, result, clock.nowMs(), clock.nowMs() - startMs)
    const { verdict, reason = '' } = detector.ejected.get(key) ?? {}
    if (verdict === before) return
    const wasFailed = before !== undefined && before !== 'suspected'
    if (verdict && !wasFailed) this.#log.warn('backend ejected', { backend: key, reason })
    if (!verdict && wasFailed) this.#log.warn('backend recovered', { backend: key })
    if (before === undefined) this.#onEjected([key])
    else this.#notify()
  }

  #onEjected(out: readonly EndpointKey[]): void {
    this.#notify()
    const locallyFailed = out.filter((key) => this.detector.hasLocalEvidence(key))
    // When a backend fails, ask gossip to check whether the backend's node is down. Skip backends
    // that several nodes publish, such as an external server, because their failure points to no
    // single node.
    const records = [...this.#findRecords(locallyFailed).values()]
      .filter((published) => new Set(published.flatMap(({ node }) => node ?? [])).size === 1)
      .flat()
    for (const node of new Set(records.map((record) => record.node))) {
      if (node !== undefined) this.#onRemoteFailure?.(node)
    }
  }

  /**
   * Returns false for a backend that is known to be unreachable and that no client on this node is
   * trying to use. Without this check, every node would keep probing that backend for as long as
   * its host stays in the member list.
   */
  #isWorthProbing({ reachability }: BackendRecord, key: EndpointKey): boolean {
    return reachability === undefined || reachability === 'suspect' || this.#isInUse(key)
  }

  #notify(): void {
    this.#onChange(new Map([...this.detector.ejected].map(([key, { verdict }]) => [key, verdict])))
  }

  /**
   * Looks up the backend records that any node has published for each protocol, address and port in
   * `endpoints`. Backends that are known to be unreachable are omitted, unless a client on this
   * node is trying to use them.
   */
  #findRecords(endpoints: readonly EndpointKey[]): ReadonlyMap<EndpointKey, BackendRecord[]> {
    const found = new Map<EndpointKey, BackendRecord[]>()
    if (endpoints.length === 0) return found
    const wanted = new Set(endpoints)
    const addresses = new Set(endpoints.map((key) => parseEndpointKey(key)?.address))
    for (const record of this.#records.snapshot.rows.values()) {
      const endpoint = record.local ?? record
      if (!addresses.has(endpoint.address)) continue
      const key = toEndpointKey(record.protocol, endpoint)
      if (wanted.has(key) && this.#isWorthProbing(record, key))
        found.set(key, [...(found.get(key) ?? []), record])
    }
    return found
  }
}

/** The counters of each backend, summed over all services that use it. */
interface Sums {
  readonly counters: Map<EndpointKey, HealthCounters>
  /**
   * The number of unfinished TCP handshakes per backend. It is filled only for nftables and IPVS,
   * which provide no counts of failed connections.
   */
  readonly pending: Map<EndpointKey, number>
  readonly refusing: Set<EndpointKey>
}

function sumByBackend(statistics: ServiceStats): Sums {
  const sums: Sums = { counters: new Map(), pending: new Map(), refusing: new Set() }
  for (const [service, backends] of statistics) {
    const { protocol } = parseServiceKey(service)
    for (const backend of backends) add(sums, toEndpointKey(protocol, backend), backend)
  }
  return sums
}

function add({ counters, pending, refusing }: Sums, key: EndpointKey, row: BackendStats): void {
  const { connectTimes, failures, pendingConnections = 0 } = row
  if (row.isRefusing) refusing.add(key)
  if (failures === undefined) {
    if (pendingConnections > 0) pending.set(key, (pending.get(key) ?? 0) + pendingConnections)
    return
  }
  if (connectTimes === undefined) return
  const sum = counters.get(key) ?? { connections: 0, failures: 0, pending: 0 }
  const connections = sumOf(connectTimes)
  // Track how long a backend has been unresponsive only if it is nearby. Long gaps between
  // responses are normal for a backend with a high round-trip time.
  const isNear = sumOf(connectTimes.slice(0, PROMPT_BUCKETS)) > connections / 2
  const quietMs = isNear ? (row.quietMs ?? 0) : 0
  counters.set(key, {
    connections: sum.connections + connections,
    failures: sum.failures + failures,
    pending: sum.pending + pendingConnections,
    quietMs: Math.min(sum.quietMs ?? quietMs, quietMs),
  })
}

function sumOf(counts: readonly number[]): number {
  return counts.reduce((total, count) => total + count, 0)
}

/** Tries a TCP connection to the backend. UDP backends always pass. */
export async function probeEndpoint(key: EndpointKey): Promise<ProbeResult> {
  const endpoint = parseEndpointKey(key)
  if (endpoint === undefined || !key.startsWith('tcp/')) return 'accepted'
  const result = await probeTcpPort(endpoint, LATE_ANSWER_MS)
  if (result === 'connected') return 'accepted'
  return result === 'ECONNREFUSED' ? 'refused' : 'unanswered'
}

/** Opens and closes a TCP connection. Returns true if it was established. */
export async function acceptsTcpConnection(endpoint: Endpoint): Promise<boolean> {
  return (await probeTcpPort(endpoint, LATE_ANSWER_MS)) === 'connected'
}
