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
import type { Member, MemberRecordVisibility, NodeId } from '../../model/node.ts'
import type { HostProbeReport, ProberAnnouncement } from './records.ts'

/** A host probe report together with the state of the node that published it. */
export interface AttributedHostProbeReport {
  readonly reporter: NodeId
  readonly report: HostProbeReport
  /** True if the reporting node's daemon is running, and therefore keeps the report current. */
  readonly isCurrent: boolean
}

/** How this node treats a host that it cannot reach itself, although its peers may reach it. */
export type LocalUnreachability = Extract<MemberRecordVisibility, 'suspect' | 'dead'>

/** The last probe results about a host whose daemon has just restarted. */
interface CarriedVerdict extends Pick<HostVerdict, 'visibility' | 'failingBackends'> {
  /** The version of the node's records from before the restart. A newer one ends the verdict. */
  readonly version: number
  readonly untilMs: number
}

/**
 * How long the results of probes still apply after a daemon has returned, if it publishes no newer
 * records. Its old records may list tasks that ended while it was down.
 */
export const RETURN_GRACE_MS = 3000

/** The two probing nodes whose ids precede that of the node `self`, in circular order. */
interface Predecessors {
  readonly self: NodeId
  first?: NodeId | undefined
  second?: NodeId | undefined
}

/** True if `node` lies between the second predecessor and this node, in the circular order of ids. */
function isAfterSecond(node: NodeId, { self, second }: Predecessors): boolean {
  return second === undefined || (node < self === second < self ? node > second : node < self)
}

/** Maintains the member table, including the state `unmanaged`. */
export class ProbedMemberView {
  readonly members: Table<NodeId, Member> = new Table()
  /** The members whose daemon is suspect, dead or has announced that it stops. */
  readonly daemonless: Set<NodeId> = new Set()
  readonly #swim: Table<NodeId, Member>
  readonly #isIsolated: () => boolean
  readonly #announcements = new Map<NodeId, ProberAnnouncement>()
  /** The host probe reports, by probed node and then by reporting node. */
  readonly #reports = new Map<NodeId, Map<NodeId, HostProbeReport>>()
  /** For each reporting node, the nodes about which it has published a report. */
  readonly #subjects = new Map<NodeId, Set<NodeId>>()
  readonly #unreachable = new Map<NodeId, LocalUnreachability>()
  readonly #carried = new Map<NodeId, CarriedVerdict>()
  /** The members whose row is recomputed by the next call of {@link flush}. */
  readonly #dirty = new Set<NodeId>()
  /** The result of {@link computeAssignment}'s search, until a member changes in a way that can alter it. */
  #predecessors: Predecessors | undefined
  #isMassSilence = false
  #wasIsolated = false

  /**
   * @param swim the members as SWIM sees them
   * @param isIsolated returns true while the daemons of all peers are silent
   */
  constructor(swim: Table<NodeId, Member>, isIsolated: () => boolean) {
    this.#swim = swim
    this.#isIsolated = isIsolated
  }

  /** True if the node's daemon responds and is of a version that probes hosts. */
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
  reportsOn(node: NodeId): readonly AttributedHostProbeReport[] {
    return [...(this.#reports.get(node) ?? [])].map(([reporter, report]) => {
      return { reporter, report, isCurrent: this.#hasDaemon(reporter) }
    })
  }

  /**
   * Returns the backends of a node whose port any report lists as closed. After the node's daemon
   * has returned, a report still applies until that daemon publishes newer records, because the old
   * ones still list the backend.
   */
  closedBackendsOf({ id, incarnation, replicatedVersion }: Member): Set<string> {
    const applicable = this.reportsOn(id).filter(
      ({ report, isCurrent }) =>
        (this.daemonless.has(id) && report.incarnation === incarnation) ||
        (isCurrent && report.version >= replicatedVersion),
    )
    return new Set(applicable.flatMap(({ report }) => report.closed))
  }

  /** Notes that SWIM's view of a member has changed. */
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

  setReport(reporter: NodeId, subject: NodeId, report: HostProbeReport | undefined): void {
    const reports = this.#reports.get(subject) ?? new Map<NodeId, HostProbeReport>()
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

  /** Records that this node's own probes of a host go unanswered. Undefined clears that. */
  setUnreachable(node: NodeId, unreachability: LocalUnreachability | undefined): void {
    if (this.#unreachable.get(node) === unreachability) return
    if (unreachability === undefined) this.#unreachable.delete(node)
    else this.#unreachable.set(node, unreachability)
    this.#dirty.add(node)
  }

  /** The time at which {@link flush} must be called even without a change, or Infinity. */
  get nextFlushMs(): number {
    const [first] = this.#carried.values()
    return first?.untilMs ?? Number.POSITIVE_INFINITY
  }

  /** Applies all changes since the last call to {@link members}, as one revision. */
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
   * Keeps avoiding the failed backends of a restarted daemon until it has published its records. A
   * restart raises the SWIM incarnation by more than one, unlike the refutation of a suspicion.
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

  #carryVerdict({ id, state, failingBackends, replicatedVersion }: Member, nowMs: number): void {
    if (state !== 'dead' && failingBackends === undefined) return
    const verdict = failingBackends ? { failingBackends } : ({ visibility: 'suspect' } as const)
    const untilMs = nowMs + RETURN_GRACE_MS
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
    const sources = [this.daemonless, this.#reports, this.#unreachable, this.#carried]
    if (!sources.some((each) => each.has(id))) return member
    const reports = this.reportsOn(id)
    const closedBackends = this.closedBackendsOf(member)
    const { visibility, ...verdict } = this.daemonless.has(id)
      ? this.#judgeHost(member, reports)
      : this.#judgeAliveMember(member)
    // If every peer is silent, the fault is probably on this node. Removing backends would then
    // terminate connections that could outlast the fault.
    const limited = visibility === 'dead' && this.#wasIsolated ? 'suspect' : visibility
    return {
      ...member,
      ...verdict,
      ...(limited && { visibility: limited }),
      ...(closedBackends.size > 0 && { closedBackends }),
    }
  }

  #judgeAliveMember({ id }: Member): HostVerdict {
    const { visibility, failingBackends } = this.#carried.get(id) ?? {}
    return {
      state: 'alive',
      visibility: this.#unreachable.get(id) ?? visibility,
      ...(failingBackends && { failingBackends }),
    }
  }

  #judgeHost(member: Member, all: readonly AttributedHostProbeReport[]): HostVerdict {
    const relevant = all.filter(({ report }) => report.incarnation === member.incarnation)
    const current = relevant.filter(({ isCurrent }) => isCurrent)
    // The reports of nodes that have since gone silent are the last known state.
    const reports = (current.length > 0 ? current : relevant).map(({ report }) => report)
    const isUp =
      reports.length > 0 ? reports.some(({ isReachable }) => isReachable) : this.#isStopped(member)
    if (isUp) {
      const failingBackends = listFailingBackends(reports)
      return {
        state: 'unmanaged',
        visibility: this.#unreachable.get(member.id),
        ...(failingBackends.size > 0 && { failingBackends }),
      }
    }
    if (reports.length === 0)
      return { state: 'suspect', visibility: this.#isMassSilence ? 'shown' : undefined }
    return member.state === 'dead' ? { state: 'dead', visibility: 'dead' } : { state: 'suspect' }
  }
}

interface HostVerdict extends Pick<Member, 'state' | 'failingBackends'> {
  readonly visibility?: MemberRecordVisibility | undefined
}

/** Returns the backends that fail for every node that probes them. One node's bad link is ignored. */
function listFailingBackends(reports: readonly HostProbeReport[]): Set<string> {
  const lists = reports
    .filter(({ isAssigned, isReachable }) => isAssigned && isReachable)
    .map(({ failing }) => new Set(failing))
  return new Set([...(lists[0] ?? [])].filter((key) => lists.every((list) => list.has(key))))
}
