/**
 * Probes the hosts whose daemon does not respond, and shares the results by gossip (ADR 19).
 *
 * Each such host is assigned to the two running nodes whose ids follow its own. They probe the host
 * and its backends once a second, so the load on a backend is the same in a cluster of any size.
 * A node also probes a host briefly when its own pings to that host fail. That result is available
 * before SWIM's suspicion spreads, so the backends of a crashed daemon never lose their weight.
 */

import { isDeepStrictEqual } from 'node:util'
import type { DaemonContext } from '../../base/context.ts'
import { LATE_ANSWER_MS } from '../../base/net.ts'
import { Table } from '../../base/table.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import { isExternalBackend } from '../../model/backend.ts'
import { formatTransportEndpoint } from '../../model/endpoint.ts'
import { type Member, type NodeId, parseNodeId } from '../../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  parseRecordId,
  RECORD_KINDS,
} from '../../model/record.ts'
import { HostWatch, type ProbedBackend } from './host-watch.ts'
import { MemberView, type OwnVerdict } from './member-view.ts'
import type { BackendProbeResult, ProbeTransport } from './probe.ts'
import {
  decodeHostProbeReport,
  decodeProberAnnouncement,
  encodeHostProbeRecord,
  MAX_PROBED_BACKENDS,
  PROBER_KEY,
  type ProbeReport,
  type ProberAnnouncement,
} from './records.ts'

export interface ProberInputs {
  readonly self: NodeId
  /**
   * The cluster members, with their state according to the SWIM failure detector alone. SWIM tests
   * only each member's daemon; the results of probing the member's host are not included.
   */
  readonly swimMembers: Table<NodeId, Member>
  readonly records: Table<GossipRecordId, ClusterRecord>
  /** Returns true while no peer's daemon responds to this node's gossip. */
  readonly isIsolated: () => boolean
  readonly network: ProbeTransport
}

const INTERVAL_MS = 1000
/** A host that has been unreachable for a minute is probed at this longer interval. */
const DEAD_INTERVAL_MS = 5000
const DEAD_BACKOFF_AFTER_MS = 60_000
/** The timeout of a host's first probe. It is short, because traffic may be waiting for the result. */
const FIRST_TIMEOUT_MS = 250
const TIMEOUT_MS = 500
/**
 * Rate limits for repeated host probes. After starting one, this node waits `SPACING_MS` before it
 * starts the next, plus `SPACING_PER_BACKEND_MS` for each probed backend. This protects the few
 * running nodes from overload when most daemons are down.
 */
const SPACING_MS = 100
const SPACING_PER_BACKEND_MS = 2
const MAX_CONCURRENT_HOSTS = 32
const MAX_CONCURRENT_BACKENDS = 64
/**
 * After this node's pings or connections to a host fail, it keeps probing that host for this long.
 */
const HOLD_MS = 2000
/** Several ping timeouts of a node that is not overloaded. */
const ACK_TIMEOUT_MS = 500
/** A report on backends that are gone stays published for this long after the host's daemon has returned. */
const GONE_HOLD_MS = 3000
/**
 * If this node cannot reach a host for this long, it treats the host as dead, even if other nodes
 * can still reach it.
 */
const LOCALLY_DEAD_MS = 5000
/**
 * When the state of its peers changes, this node decides again which hosts it must probe. This is
 * the minimum interval between two such decisions.
 */
const REVIEW_SPACING_MS = 20
/** A review visits every probed host, so changes from peers trigger it less often if there are many. */
const SPACING_PER_WATCH_MS = 0.5

/** Decides which hosts this node probes, runs the probes and publishes their results. */
export class HostProber {
  /**
   * The gossip records that this node publishes about probing. One announces that the node can
   * probe hosts, and each further record holds the probe results for one host.
   */
  readonly records: Table<LocalRecordId, LocalRecord> = new Table()
  /** Returns the backends that a node has published. The load balancer supplies this function. */
  backendsOf: (node: NodeId) => readonly ProbedBackend[] = () => []
  readonly #ctx: Pick<DaemonContext, 'clock' | 'scope'>
  readonly #dependencies: ProberInputs
  readonly #guard: RecordGuard
  readonly #view: MemberView
  readonly #watches = new Map<NodeId, HostWatch>()
  readonly #published = new Map<NodeId, ProbeReport>()
  /** Cancels the timer of {@link expectAck}. */
  readonly #expectedAcks = new Map<NodeId, () => void>()
  /** The round trip of the last ping to each node. */
  readonly #rttsMs = new Map<NodeId, number>()
  #probing = 0
  #nextStartMs = 0
  #reviewedMs = Number.NEGATIVE_INFINITY
  #timer: { readonly dueMs: number; cancel(): void } | undefined

  constructor(ctx: Pick<DaemonContext, 'clock' | 'log' | 'scope'>, dependencies: ProberInputs) {
    const { swimMembers, records, isIsolated } = dependencies
    this.#ctx = ctx
    this.#guard = RecordGuard.logging(ctx.log)
    this.#dependencies = dependencies
    this.#view = new MemberView(swimMembers, isIsolated)
    this.#announce({})
    const onMembersChanged = (nodes: Iterable<NodeId>) => {
      for (const node of nodes) {
        this.#view.touch(node)
        if (!swimMembers.snapshot.rows.has(node)) this.#rttsMs.delete(node)
      }
      this.#onPeersChanged()
    }
    ctx.scope.defer(swimMembers.onChange(({ keys }) => onMembersChanged(keys)))
    ctx.scope.defer(records.onChange(({ keys }) => this.#onRecordsChanged(keys)))
    ctx.scope.defer(this.members.onChange(({ before }) => this.#verifyLostHosts(before)))
    ctx.scope.defer(() => {
      this.#timer?.cancel()
      for (const cancel of this.#expectedAcks.values()) cancel()
    })
  }

  /**
   * The cluster's members. Each member's state combines SWIM's view of its daemon with the results
   * of all nodes' reachability probes of its host.
   */
  get members(): Table<NodeId, Member> {
    return this.#view.members
  }

  /** Publishes that this daemon is about to stop while its host keeps running. */
  announceStop(incarnation: number): void {
    this.#announce({ stoppedIncarnation: incarnation })
  }

  /**
   * Starts probing the host of `node`, because packets from this node to that host go unanswered.
   * The host may still be reachable from other nodes.
   */
  checkPath(node: NodeId): void {
    const watch = this.#watch(node)
    if (watch !== undefined) watch.holdUntilMs = this.#ctx.clock.nowMs() + HOLD_MS
    if (watch?.isUrgent) this.#reviewAt(0)
    else this.#reviewSoon()
  }

  /**
   * Checks the path to a node unless its daemon answers soon. Clients cannot wait for SWIM, whose
   * timeouts are up to nine times longer on a node that is busy or has lost its other peers.
   */
  expectAck(node: NodeId): void {
    if (this.#expectedAcks.has(node)) return
    const cancel = this.#ctx.clock.after(ACK_TIMEOUT_MS, () => {
      this.#expectedAcks.delete(node)
      this.checkPath(node)
    })
    this.#expectedAcks.set(node, cancel)
  }

  /**
   * Probes whether a node's host is still up, and publishes the result by gossip. It is called when
   * the node's daemon has stopped answering pings and is about to be suspected of failure.
   */
  checkSilentDaemon(node: NodeId): void {
    this.checkPath(node)
    const watch = this.#watches.get(node)
    if (watch === undefined) return
    const nowMs = this.#ctx.clock.nowMs()
    if (watch.reportUntilMs <= nowMs && !this.#view.daemonless.has(node)) {
      // Forget an earlier successful probe. The daemon has stopped responding since then, so its
      // host may now be down too.
      if (watch.isReachable) watch.isReachable = undefined
      watch.isUrgent = true
      this.#reviewAt(0)
      if (watch.dueMs < Number.POSITIVE_INFINITY) watch.dueMs = nowMs
    }
    watch.reportUntilMs = watch.holdUntilMs
  }

  /** Notes that a node's daemon has answered a ping from this node, so its host is reachable. */
  onDirectAck(node: NodeId, rttMs = 0): void {
    this.#rttsMs.set(node, rttMs)
    this.#expectedAcks.get(node)?.()
    this.#expectedAcks.delete(node)
    const watch = this.#watches.get(node)
    if (watch === undefined) return
    watch.recordHostProbe(true, this.#ctx.clock.nowMs())
    watch.reportUntilMs = 0
    this.#reviewAt(0)
  }

  /**
   * Probes each unmanaged host that its assigned nodes have just reported as unreachable. Its daemon
   * cannot refute such a report, and the fault may affect only the paths from those two nodes.
   */
  #verifyLostHosts(before: ReadonlyMap<NodeId, Member>): void {
    for (const [node, { state }] of before) {
      if (state !== 'unmanaged' || this.#watches.get(node)?.isReachable === false) continue
      const now = this.members.snapshot.rows.get(node)?.state
      if (now !== 'suspect' && now !== 'dead') continue
      this.checkPath(node)
      const watch = this.#watches.get(node)
      if (watch !== undefined) watch.isVerifying = true
    }
  }

  #announce(announcement: ProberAnnouncement): void {
    const record = encodeHostProbeRecord(PROBER_KEY, announcement)
    this.records.update([[localIdOf(record), record]])
  }

  #onRecordsChanged(ids: Iterable<GossipRecordId>): void {
    const { records } = this.#dependencies
    for (const id of ids) {
      if (parseRecordId(id).kind === RECORD_KINDS.hostProbe)
        this.#readRecord(id, records.snapshot.rows.get(id))
    }
    this.#onPeersChanged()
    if (records.snapshot.isComplete && !this.records.snapshot.isComplete) {
      this.#review()
      this.records.update([], true)
    }
  }

  #readRecord(id: GossipRecordId, record: ClusterRecord | undefined): void {
    const { node, key } = parseRecordId(id)
    const isOwn = node === this.#dependencies.self
    if (key === PROBER_KEY && !isOwn)
      this.#view.setAnnouncement(node, this.#guard.decode(id, record, decodeProberAnnouncement))
    const subject = parseNodeId(key)
    if (subject === undefined) return
    const report = this.#guard.decode(id, record, decodeHostProbeReport)
    if (!isOwn) this.#view.setReport(node, subject, report)
    else if (report && !this.records.snapshot.isComplete) this.#resume(subject, report)
  }

  /**
   * Restores the list of a host's backends that are gone. The list comes from a
   * probe report that this node published before it restarted.
   */
  #resume(node: NodeId, report: ProbeReport): void {
    const member = this.#dependencies.swimMembers.snapshot.rows.get(node)
    if (member?.incarnation !== report.incarnation || report.gone.length === 0) return
    const watch = this.#watch(node)
    if (watch === undefined) return
    watch.adoptGone(report.gone)
    watch.holdUntilMs = this.#ctx.clock.nowMs() + GONE_HOLD_MS
    this.#publish(node, watch.toReport())
  }

  #onPeersChanged(): void {
    this.#flush()
    if (this.#view.daemonless.size + this.#watches.size > 0) this.#reviewSoon()
  }

  #reviewSoon(): void {
    this.#reviewAt(this.#reviewedMs + REVIEW_SPACING_MS + this.#watches.size * SPACING_PER_WATCH_MS)
  }

  #flush(): void {
    this.#view.flush(this.#ctx.clock.nowMs())
    this.#reviewAt(this.#view.nextFlushMs)
  }

  #watch(node: NodeId): HostWatch | undefined {
    const member = this.#dependencies.swimMembers.snapshot.rows.get(node)
    if (member === undefined || member.isSelf) return undefined
    const watch = this.#watches.get(node) ?? new HostWatch(member, this.#ctx.clock.nowMs())
    this.#watches.set(node, watch)
    return watch
  }

  #reviewAt(dueMs: number): void {
    const { clock, scope } = this.#ctx
    if (scope.signal.aborted || dueMs >= (this.#timer?.dueMs ?? Number.POSITIVE_INFINITY)) return
    this.#timer?.cancel()
    const cancel = clock.after(Math.max(0, dueMs - clock.nowMs()), () => {
      this.#timer = undefined
      this.#review()
    })
    this.#timer = { dueMs, cancel }
  }

  /**
   * Decides which hosts this node must probe, gossips any changed probe results, and starts the
   * probes that are due.
   */
  #review(): void {
    const { daemonless } = this.#view
    this.#reviewedMs = this.#ctx.clock.nowMs()
    const isAssigned = this.#view.computeAssignment(this.#dependencies.self)
    for (const node of daemonless) if (isAssigned(node)) this.#watch(node)
    for (const [node, watch] of this.#watches) {
      watch.isAssigned = daemonless.has(node) && isAssigned(node)
      if (this.#update(node, watch)) continue
      this.#watches.delete(node)
      this.#publish(node, undefined)
      this.#view.setOwnVerdict(node, undefined)
    }
    this.#flush()
    this.#startDueProbes()
  }

  /**
   * Publishes this node's probe results for a host by gossip, or withdraws them if they are no
   * longer needed. Returns true if the host must still be probed.
   */
  #update(node: NodeId, watch: HostWatch): boolean {
    const member = this.#dependencies.swimMembers.snapshot.rows.get(node)
    if (member === undefined || member.state === 'left') return false
    const nowMs = this.#ctx.clock.nowMs()
    const hasDaemon = !this.#view.daemonless.has(node)
    watch.follow(member, hasDaemon)
    if (hasDaemon && nowMs >= watch.holdUntilMs) watch.forgetBackends()
    const mustReport = hasDaemon
      ? nowMs < watch.reportUntilMs || watch.gone.size > 0
      : this.#keepsReporting(member, watch)
    watch.isReporting = mustReport
    this.#publish(node, mustReport ? watch.toReport() : undefined)
    const isUpForPeers = this.#listAssignedPeerReports(member).some((each) => each.isReachable)
    if (hasDaemon || mustReport || isUpForPeers) watch.isVerifying = false
    const verdict = judgeOwnProbes(watch, nowMs)
    this.#view.setOwnVerdict(node, verdict)
    if (mustReport || verdict === 'shown' || nowMs < watch.holdUntilMs) return true
    // If peers can reach the host but this node cannot, only this node avoids the host's backends.
    // Keep probing the host in that case, to notice when it becomes reachable again.
    const state = this.members.snapshot.rows.get(node)?.state
    return watch.misses > 0 && (state === 'alive' || state === 'unmanaged')
  }

  /**
   * Returns true if this node must publish its probe results for a host whose daemon is down. Two
   * nodes are assigned to probe each such host, and they always publish. Any other node publishes
   * only until a report from an assigned node covers its results.
   */
  #keepsReporting(member: Member, watch: HostWatch): boolean {
    const nowMs = this.#ctx.clock.nowMs()
    if (watch.gone.size > 0 && watch.isAssigned) watch.holdUntilMs = nowMs + GONE_HOLD_MS
    if (watch.isAssigned) {
      watch.adoptGone(this.#view.goneBackendsOf(member))
      return true
    }
    const isReplaced = this.#listAssignedPeerReports(member).some(
      ({ gone }) => new Map([...gone, ...watch.gone]).size === gone.length,
    )
    if (isReplaced) watch.forgetBackends()
    return !isReplaced && (watch.isReporting || nowMs < watch.reportUntilMs || watch.gone.size > 0)
  }

  /**
   * Returns the up-to-date probe results for a host from the peers that are assigned to probe that
   * host's backends.
   */
  #listAssignedPeerReports({ id, incarnation }: Member): readonly ProbeReport[] {
    return this.#view
      .reportsOn(id)
      .filter(({ reporter, isCurrent }) => isCurrent && reporter !== this.#dependencies.self)
      .map(({ report }) => report)
      .filter((report) => report.isAssigned && report.incarnation === incarnation)
  }

  #publish(node: NodeId, report: ProbeReport | undefined): void {
    if (isDeepStrictEqual(this.#published.get(node), report)) return
    if (report === undefined) this.#published.delete(node)
    else this.#published.set(node, report)
    this.#view.setReport(this.#dependencies.self, node, report)
    const id = localIdOf({ kind: RECORD_KINDS.hostProbe, key: node })
    this.records.update([[id, report && encodeHostProbeRecord(node, report)]])
  }

  /**
   * Starts the host probes that are due, the most overdue first. Probes are rate-limited, except
   * for urgent ones such as the first probe of a host.
   */
  #startDueProbes(): void {
    const nowMs = this.#ctx.clock.nowMs()
    const byDueTime = [...this.#watches].sort(([, left], [, right]) => left.dueMs - right.dueMs)
    for (const [node, watch] of byDueTime) {
      const startMs = watch.isUrgent ? watch.dueMs : Math.max(watch.dueMs, this.#nextStartMs)
      if (startMs > nowMs) this.#reviewAt(startMs)
      else if (this.#probing < MAX_CONCURRENT_HOSTS)
        this.#ctx.scope.run(() => this.#probe(node, watch))
    }
  }

  async #probe(node: NodeId, watch: HostWatch): Promise<void> {
    const { isUrgent: isFirst } = watch
    const { clock } = this.#ctx
    const { swimMembers, network } = this.#dependencies
    const member = swimMembers.snapshot.rows.get(node)
    if (member === undefined) return
    const startMs = clock.nowMs()
    const backends = this.#listDistinctBackends(node)
    const withBackends = watch.isAssigned && !isFirst
    const extraMs = withBackends ? backends.length * SPACING_PER_BACKEND_MS : 0
    if (!isFirst) this.#nextStartMs = startMs + SPACING_MS + extraMs
    watch.dueMs = Number.POSITIVE_INFINITY
    watch.isUrgent = false
    this.#probing++
    const timeoutMs = computeProbeTimeoutMs(this.#rttsMs.get(node), isFirst)
    const onHost = backends.filter((each) => !isExternalBackend(each))
    const isAnswered = await network.probeHost(member.endpoint, onHost, timeoutMs)
    if (isAnswered === false) watch.recordHostProbe(false, clock.nowMs())
    // Probe the host's backends before recording the host as reachable. The host may have rebooted
    // and lost its tasks, so a report that it is reachable must also list any backends that are
    // gone.
    const external = backends.filter(isExternalBackend)
    if (withBackends && (isAnswered || watch.isReachable === false))
      await this.#probeBackends(member, watch, isAnswered ? backends : external)
    if (isAnswered) watch.recordHostProbe(true, clock.nowMs())
    this.#probing--
    // The first probe leaves out the backends, so the next one follows at once.
    const isRepeatedNow = isFirst && watch.isAssigned
    watch.dueMs = startMs + (isRepeatedNow ? 0 : computeProbeIntervalMs(watch, startMs))
    this.#reviewAfterProbe(isFirst)
  }

  /** The result of a host's first probe is published promptly, because traffic depends on it. */
  #reviewAfterProbe(wasFirst: boolean): void {
    if (wasFirst) this.#reviewAt(this.#reviewedMs + (this.#probing > 0 ? REVIEW_SPACING_MS : 0))
    else this.#reviewSoon()
  }

  #listDistinctBackends(node: NodeId): readonly ProbedBackend[] {
    const published = this.backendsOf(node).slice(0, MAX_PROBED_BACKENDS)
    return [...new Map(published.map((each) => [formatTransportEndpoint(each), each])).values()]
  }

  async #probeBackends(
    member: Member,
    watch: HostWatch,
    backends: readonly ProbedBackend[],
  ): Promise<void> {
    const { network, swimMembers } = this.#dependencies
    const timeoutMs = computeProbeTimeoutMs(this.#rttsMs.get(member.id), false)
    // A closed port is not probed again, and keeps the result `unknown`.
    const results = new Map<ProbedBackend, BackendProbeResult>(
      backends.map((each) => [each, 'unknown']),
    )
    const queue = backends.filter(
      (each) => watch.gone.get(formatTransportEndpoint(each)) !== 'closed',
    )
    const work = async () => {
      for (let next = queue.pop(); next && !this.#ctx.scope.signal.aborted; next = queue.pop())
        results.set(next, await network.probeBackend(next, timeoutMs))
    }
    await Promise.all(Array.from({ length: Math.min(queue.length, MAX_CONCURRENT_BACKENDS) }, work))
    // Discard the probe results if the probed host's daemon came back during the probes, which
    // changes its SWIM incarnation number. The backend data that the daemon publishes is then more
    // recent.
    if (swimMembers.snapshot.rows.get(member.id)?.incarnation !== member.incarnation) return
    const ofPeers = this.#listAssignedPeerReports(member)
      .filter(({ isReachable }) => isReachable)
      .map(({ failing }) => new Set(failing))
    watch.recordBackendProbes(results, (key) => ofPeers.every((failing) => failing.has(key)))
  }
}

/** Returns how this node must treat a host because of its own probes, or undefined to follow peers. */
function judgeOwnProbes(watch: HostWatch, nowMs: number): OwnVerdict | undefined {
  if (watch.isReachable !== false)
    return watch.isReachable && watch.isVerifying ? 'shown' : undefined
  return nowMs - watch.unreachableSinceMs >= LOCALLY_DEAD_MS ? 'dead' : 'suspect'
}

function computeProbeTimeoutMs(rttMs: number | undefined, isFirstProbe: boolean): number {
  return Math.max(
    isFirstProbe ? FIRST_TIMEOUT_MS : TIMEOUT_MS,
    Math.min(3 * (rttMs ?? 0), LATE_ANSWER_MS),
  )
}

/**
 * Returns the time until a host's next probe. It is 0 if the host missed a probe but is not yet
 * considered unreachable.
 */
function computeProbeIntervalMs(watch: HostWatch, nowMs: number): number {
  if (watch.isReachable !== false) return watch.misses > 0 ? 0 : INTERVAL_MS
  return nowMs - watch.unreachableSinceMs > DEAD_BACKOFF_AFTER_MS ? DEAD_INTERVAL_MS : INTERVAL_MS
}
