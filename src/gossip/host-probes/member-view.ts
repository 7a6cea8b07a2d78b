/**
 * Combines SWIM's member list with the results of host probes into the member table that all other
 * components read. SWIM shows only whether a node's daemon responds. The probes show whether its
 * host and backends still do, and that decides whether they keep receiving traffic.
 *
 * | daemon | host probes | state | backends |
 * | --- | --- | --- | --- |
 * | responds | not needed | alive | used |
 * | silent or stopped | answered | unmanaged | used, unless their own probes fail |
 * | silent | no result yet | suspect | avoided, unless over a third of the nodes are silent |
 * | silent | unanswered | suspect, then dead | avoided, then removed if the service has others |
 *
 * This file performs no I/O.
 */
import { isDeepStrictEqual } from 'node:util'
import { Table } from '../../base/table.ts'
import type { BackendProbeVerdict, Member, NodeId, Visibility } from '../../model/node.ts'
import type { ProbeReport, ProberAnnouncement } from './records.ts'

/**
 * One node's report on whether it can reach a probed host. It includes the id of the reporting
 * node, and whether that node's daemon is still running.
 */
export interface PeerReport {
  readonly reporter: NodeId
  readonly report: ProbeReport
  /**
   * True if the node that published the report still runs its daemon. Otherwise the report is no
   * longer updated.
   */
  readonly isCurrent: boolean
}

/**
 * The result of this node's own probes of a host, which takes precedence over its peers' reports.
 * It is `suspect` if the host does not answer, and `dead` if that lasts. It is `shown` if the host
 * answers this node although the peers report it as unreachable.
 */
export type OwnVerdict = Exclude<Visibility, 'hidden'>

/**
 * Probe results from the time when a host's daemon was down. They still apply for a short time
 * after the daemon has restarted.
 */
interface CarriedVerdict extends Pick<HostVerdict, 'visibility' | 'backendVerdicts'> {
  /**
   * The version of the node's gossip records before its daemon restarted. These probe results are
   * discarded when a newer version arrives.
   */
  readonly version: number
  readonly untilMs: number
}

/**
 * After a peer's daemon restarts, earlier probe results about its host and backends stay in effect
 * for this long, or until the daemon publishes new gossip records. Its old records are not trusted
 * alone, because they may list tasks that ended while the daemon was down. The time covers a
 * start on a busy host, where the first records follow the first gossip message after several seconds.
 */
const RESTART_GRACE_MS = 15_000

/** The two probing nodes whose ids precede that of the node `self`, in circular order. */
interface Predecessors {
  readonly self: NodeId
  first?: NodeId | undefined
  second?: NodeId | undefined
}

/** True if `node` lies between the second predecessor and this node, in the circular order of ids. */
function isAfterSecond(node: NodeId, { self, second }: Predecessors): boolean {
  if (second === undefined) return true
  const wrapsAround = second >= self
  return wrapsAround ? node > second || node < self : node > second && node < self
}

/**
 * Maintains the table of cluster members by combining SWIM's member list with the results of host
 * probes. A member is `unmanaged` if its daemon does not respond but its host still answers probes.
 */
export class MemberView {
  readonly members: Table<NodeId, Member> = new Table()
  /**
   * The cluster members whose navstar daemon is presumably not running. The daemon is either
   * suspect or dead according to SWIM, or has announced its shutdown.
   */
  readonly daemonless: Set<NodeId> = new Set()
  readonly #swim: Table<NodeId, Member>
  readonly #isIsolated: () => boolean
  readonly #announcements = new Map<NodeId, ProberAnnouncement>()
  /** The host probe reports, by probed node and then by reporting node. */
  readonly #reports = new Map<NodeId, Map<NodeId, ProbeReport>>()
  /** Maps each node that has published host probe reports to the nodes that it probed. */
  readonly #subjects = new Map<NodeId, Set<NodeId>>()
  readonly #ownVerdicts = new Map<NodeId, OwnVerdict>()
  readonly #carried = new Map<NodeId, CarriedVerdict>()
  /**
   * The nodes whose entry in the `members` table may be outdated. The next call of {@link flush}
   * recomputes those entries.
   */
  readonly #dirty = new Set<NodeId>()
  /** The result of {@link computeAssignment}'s search, until a member changes in a way that can alter it. */
  #predecessors: Predecessors | undefined
  #isMassSilence = false
  #wasIsolated = false

  /**
   * @param swim the member list of the SWIM failure detector, without the results of host probes
   * @param isIsolated returns true while no peer's daemon responds to this node's gossip
   */
  constructor(swim: Table<NodeId, Member>, isIsolated: () => boolean) {
    this.#swim = swim
    this.#isIsolated = isIsolated
  }

  /**
   * Returns true if the given node can probe other hosts. Its navstar daemon must be responding,
   * and must be of a version that supports host probes.
   */
  #isProber(node: NodeId): boolean {
    return this.#announcements.has(node) && this.#hasDaemon(node)
  }

  /**
   * Returns a test for whether the node `self` is one of the two running nodes whose ids follow a
   * host's id, in circular order. That holds for the ids after its second running predecessor.
   */
  computeAssignment(self: NodeId): (node: NodeId) => boolean {
    this.#predecessors ??= this.#findPredecessors(self)
    const predecessors = this.#predecessors
    return (node) => isAfterSecond(node, predecessors)
  }

  #findPredecessors(self: NodeId): Predecessors {
    const found: Predecessors = { self }
    for (const node of this.#announcements.keys()) {
      if (node === self || !isAfterSecond(node, found) || !this.#isProber(node)) continue
      const isFirst = isAfterSecond(node, { self, second: found.first })
      found.second = isFirst ? found.first : node
      if (isFirst) found.first = node
    }
    return found
  }

  /** Returns all nodes' reports about one host. */
  reportsOn(node: NodeId): readonly PeerReport[] {
    return [...(this.#reports.get(node) ?? [])].map(([reporter, report]) => {
      return { reporter, report, isCurrent: this.#hasDaemon(reporter) }
    })
  }

  /**
   * Returns a node's backends that probes found to be gone while the node's daemon was down.
   *
   * These probe results stay valid after the daemon restarts, until it publishes new gossip
   * records. Its old records would otherwise put these backends back into use.
   */
  goneBackendsOf({ id, incarnation, replicatedVersion }: Member): ProbeReport['gone'] {
    const applicable = this.reportsOn(id).filter(
      ({ report, isCurrent }) =>
        (this.daemonless.has(id) && report.incarnation === incarnation) ||
        (isCurrent && report.version >= replicatedVersion),
    )
    // If the reports disagree about a backend, `closed` comes last and wins in a map.
    const gone = applicable.flatMap(({ report }) => report.gone)
    return gone.sort(([, left], [, right]) => right.localeCompare(left))
  }

  /**
   * Marks a member's entry for recomputation, after the SWIM failure detector has changed the
   * member's state.
   */
  touch(node: NodeId): void {
    const known = this.#predecessors
    if (known && (node === known.second || isAfterSecond(node, known)))
      this.#predecessors = undefined
    const state = this.#swim.snapshot.rows.get(node)?.state
    const isListed = state !== undefined && state !== 'left'
    if (isListed && !this.#hasDaemon(node)) this.daemonless.add(node)
    else this.daemonless.delete(node)
    this.#dirty.add(node)
    for (const subject of this.#subjects.get(node) ?? []) this.#dirty.add(subject)
  }

  setAnnouncement(node: NodeId, announcement: ProberAnnouncement | undefined): void {
    if (announcement === undefined) this.#announcements.delete(node)
    else this.#announcements.set(node, announcement)
    this.touch(node)
  }

  setReport(reporter: NodeId, subject: NodeId, report: ProbeReport | undefined): void {
    const reports = this.#reports.get(subject) ?? new Map<NodeId, ProbeReport>()
    const subjects = this.#subjects.get(reporter) ?? new Set<NodeId>()
    if (report === undefined) {
      reports.delete(reporter)
      subjects.delete(subject)
    } else {
      reports.set(reporter, report)
      subjects.add(subject)
    }
    if (reports.size > 0) this.#reports.set(subject, reports)
    else this.#reports.delete(subject)
    if (subjects.size > 0) this.#subjects.set(reporter, subjects)
    else this.#subjects.delete(reporter)
    this.#dirty.add(subject)
  }

  /** Stores the result of this node's own probes of a host. Passing undefined removes it. */
  setOwnVerdict(node: NodeId, verdict: OwnVerdict | undefined): void {
    if (this.#ownVerdicts.get(node) === verdict) return
    if (verdict === undefined) this.#ownVerdicts.delete(node)
    else this.#ownVerdicts.set(node, verdict)
    this.#dirty.add(node)
  }

  /**
   * The time at which {@link flush} must next be called, or Infinity. After a peer's daemon
   * restarts, its failed backends are still avoided for a grace period. This is the end of the
   * earliest such period.
   */
  get nextFlushMs(): number {
    const [first] = this.#carried.values()
    return first?.untilMs ?? Number.POSITIVE_INFINITY
  }

  /**
   * Recomputes the members whose state may have changed, and writes them to the {@link members}
   * table in a single update.
   */
  flush(nowMs: number): void {
    this.#updateCarriedVerdicts(nowMs)
    const { rows, isComplete } = this.#swim.snapshot
    const isMassSilence = this.daemonless.size * 3 > rows.size
    const isIsolated = this.#isIsolated()
    if (isMassSilence !== this.#isMassSilence || isIsolated !== this.#wasIsolated) {
      for (const node of this.daemonless) this.#dirty.add(node)
    }
    this.#isMassSilence = isMassSilence
    this.#wasIsolated = isIsolated
    const changes = [...this.#dirty].map((node) => {
      const swim = rows.get(node)
      const member = swim && this.#derive(swim)
      const before = this.members.snapshot.rows.get(node)
      return [node, member !== swim && isDeepStrictEqual(before, member) ? before : member] as const
    })
    this.#dirty.clear()
    this.members.update(changes, isComplete)
  }

  /**
   * When a peer's daemon restarts, keeps that peer's failed backends out of use until the daemon
   * has published new gossip records. A restart is recognized by the peer's SWIM incarnation
   * number, which then rises by more than one. Refuting a suspicion raises it by only one.
   */
  #updateCarriedVerdicts(nowMs: number): void {
    const { rows } = this.#swim.snapshot
    for (const node of this.#dirty) {
      const before = this.members.snapshot.rows.get(node)
      const hasRestarted = before && (rows.get(node)?.incarnation ?? 0) > before.incarnation + 1
      if (hasRestarted && !this.#carried.has(node)) this.#carryVerdict(before, nowMs)
    }
    for (const [node, { version, untilMs }] of this.#carried) {
      if (nowMs < untilMs && rows.get(node)?.replicatedVersion === version) continue
      this.#carried.delete(node)
      this.#dirty.add(node)
    }
  }

  #carryVerdict({ id, state, backendVerdicts, replicatedVersion }: Member, nowMs: number): void {
    // A host can reboot before SWIM declares it dead.
    const wasUnreachable =
      state === 'dead' ||
      (state === 'suspect' && this.reportsOn(id).some(({ report }) => !report.isReachable))
    if (!wasUnreachable && backendVerdicts === undefined) return
    const visibility = wasUnreachable ? 'suspect' : undefined
    const verdict = { visibility, ...(backendVerdicts && { backendVerdicts }) } as const
    const untilMs = nowMs + RESTART_GRACE_MS
    this.#carried.set(id, { ...verdict, version: replicatedVersion, untilMs })
  }

  #hasDaemon(node: NodeId): boolean {
    const member = this.#swim.snapshot.rows.get(node)
    return member?.state === 'alive' && !this.#isStopped(member)
  }

  #isStopped({ id, incarnation }: Member): boolean {
    return this.#announcements.get(id)?.stoppedIncarnation === incarnation
  }

  #derive(member: Member): Member {
    const { id } = member
    if (member.isSelf || member.state === 'left') return member
    const sources = [this.daemonless, this.#reports, this.#ownVerdicts, this.#carried]
    if (!sources.some((each) => each.has(id))) return member
    const reports = this.reportsOn(id)
    const {
      visibility: judged,
      state,
      backendVerdicts: current = [],
      mayHaveRebooted,
    } = this.daemonless.has(id) ? this.#judgeHost(member, reports) : this.#judgeAliveMember(member)
    // A restarted daemon is often suspected again, and a first probe then finds its host alive.
    const carried = this.#carried.get(id)
    const visibility = state === 'unmanaged' ? (carried?.visibility ?? judged) : judged
    // If no peer responds at all, the fault is probably on this node, so treat dead hosts as merely
    // suspect. Removing their backends would terminate connections that might survive the fault.
    const limited = visibility === 'dead' && this.#wasIsolated ? 'suspect' : visibility
    const backendVerdicts = new Map([
      ...(carried?.backendVerdicts ?? []),
      ...current,
      ...this.goneBackendsOf(member),
    ])
    return {
      ...member,
      state,
      ...(limited && { visibility: limited }),
      ...(mayHaveRebooted && { mayHaveRebooted }),
      ...(backendVerdicts.size > 0 && { backendVerdicts }),
    }
  }

  #judgeAliveMember({ id }: Member): HostVerdict {
    const { visibility, backendVerdicts } = this.#carried.get(id) ?? {}
    return {
      state: 'alive',
      visibility: this.#ownVerdicts.get(id) ?? visibility,
      ...(backendVerdicts && { backendVerdicts }),
    }
  }

  #judgeHost(member: Member, all: readonly PeerReport[]): HostVerdict {
    const relevant = all.filter(({ report }) => report.incarnation === member.incarnation)
    const current = relevant.filter(({ isCurrent }) => isCurrent)
    // Prefer probe results from nodes whose daemon still responds. If there are none, use the older
    // results from nodes that have stopped responding.
    const reports = (current.length > 0 ? current : relevant).map(({ report }) => report)
    const isUp =
      reports.length > 0 ? reports.some(({ isReachable }) => isReachable) : this.#isStopped(member)
    const own = this.#ownVerdicts.get(member.id)
    if (isUp || own === 'shown') {
      // All probers that reach the host must have seen the outage: a single one may have been cut off itself.
      const mayHaveRebooted =
        isUp &&
        reports.length > 0 &&
        reports.every((each) => each.mayHaveRebooted || !each.isReachable)
      const backendVerdicts = findFailingBackends(reports)
      return { state: 'unmanaged', visibility: own, backendVerdicts, mayHaveRebooted }
    }
    if (reports.length === 0)
      return { state: 'suspect', visibility: this.#isMassSilence ? 'shown' : undefined }
    const answering = reports.flatMap((report) => report.answering)
    const backendVerdicts = new Map(answering.map((key) => [key, 'answering'] as const))
    // With few nodes to confirm a suspicion, SWIM takes up to 30 s to declare a member dead.
    if (member.state !== 'dead' && own !== 'dead') return { state: 'suspect', backendVerdicts }
    return { state: 'dead', visibility: 'dead', backendVerdicts }
  }
}

interface HostVerdict extends Pick<Member, 'state' | 'backendVerdicts'> {
  readonly visibility?: Visibility | undefined
  readonly mayHaveRebooted?: boolean
}

/**
 * Returns the backends that all probing nodes report as failing. If any node can connect to a
 * backend, the backend is not listed, because the other nodes may have a network problem.
 */
function findFailingBackends(reports: readonly ProbeReport[]): Map<string, BackendProbeVerdict> {
  const lists = reports
    .filter(({ isAssigned, isReachable }) => isAssigned && isReachable)
    .map(({ failing }) => new Set(failing))
  const failing = [...(lists[0] ?? [])].filter((key) => lists.every((list) => list.has(key)))
  return new Map(failing.map((key) => [key, 'suspect']))
}
