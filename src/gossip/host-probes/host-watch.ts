/**
 * The results of this node's probes of one host and its backends. This file decides when repeated
 * results count as evidence, and performs no I/O.
 */
import type { Member } from '../../model/node.ts'
import type { BackendProbeResult } from './probe.ts'
import { type HostProbeReport, MAX_PROBED_BACKENDS } from './records.ts'

/** What this node has found out about one host. Backends are keyed as in `tcp/10.0.0.1:8080`. */
export class HostWatch {
  /** When the host is probed next. Infinity while a probe is in progress. */
  dueMs: number
  /** True if the next probe decides where traffic goes, and must not wait behind other hosts. */
  isUrgent = true
  /** Until this time the host is probed even though its daemon counts as alive. */
  holdUntilMs = 0
  /** Until this time the results are published even though the host's daemon counts as alive. */
  reportUntilMs = 0
  /** True once this node has published a report about the host's current SWIM incarnation. */
  isReporting = false
  /** True if this node is one of the two that probe the host's backends. */
  isAssigned = false
  /** Whether the host answers. Undefined until the probes have given a result. */
  isReachable: boolean | undefined
  /** When the host was first found unreachable. Meaningful only if `isReachable` is false. */
  unreachableSinceMs = 0
  /** The number of consecutive host probes that went unanswered. */
  misses = 0
  readonly closed: Set<string> = new Set()
  #results: ReadonlyMap<string, BackendProbeResult> = new Map()
  /** The backends that have accepted a probe, which shows that no firewall rejects the probes. */
  readonly #accepted = new Set<string>()
  #member: Member

  constructor(member: Member, dueMs: number) {
    this.#member = member
    this.dueMs = dueMs
  }

  /**
   * Takes note of the host's latest membership data. Findings about backends are discarded once the
   * host's daemon has returned and published newer records.
   */
  follow(member: Member, hasDaemon: boolean): void {
    const before = this.#member
    this.#member = member
    if (member.incarnation !== before.incarnation) {
      this.isReporting = false
      this.reportUntilMs = 0
      // The daemon has signed a new message, so earlier timeouts no longer describe the host.
      if (!hasDaemon) this.isReachable = undefined
    }
    const hasReturned = hasDaemon || member.incarnation !== before.incarnation
    if (hasReturned && member.replicatedVersion !== before.replicatedVersion) this.forgetBackends()
  }

  forgetBackends(): void {
    this.closed.clear()
    this.#accepted.clear()
    this.#results = new Map()
  }

  /**
   * Records whether the host answered. One unanswered probe may be packet loss, so it takes two to
   * declare the host unreachable. The first is enough if gossip has just failed to reach it too.
   */
  recordHostProbe(isAnswered: boolean, nowMs: number): void {
    this.misses = isAnswered ? 0 : this.misses + 1
    const isGossipFailing = this.#member.state !== 'alive' || nowMs < this.reportUntilMs
    const needed = this.isReachable === undefined && isGossipFailing ? 1 : 2
    if (isAnswered) this.isReachable = true
    else if (this.misses >= needed && this.isReachable !== false) {
      this.isReachable = false
      this.unreachableSinceMs = nowMs
    }
  }

  /**
   * Records one probe of each backend. A refusal can also come from a firewall that rejects only
   * this node. A port therefore counts as closed if it accepted an earlier probe, or if it refuses
   * twice and the other probing node fails too.
   *
   * @param failsElsewhere returns true unless another node's probes of the backend succeed
   */
  recordBackendProbes(
    results: ReadonlyMap<string, BackendProbeResult>,
    failsElsewhere: (key: string) => boolean,
  ): void {
    for (const [key, result] of results) {
      if (result === 'accepted') this.#accepted.add(key)
      if (result !== 'refused') continue
      const isRepeated = this.#results.get(key) === 'refused'
      if (this.#accepted.has(key) || (isRepeated && failsElsewhere(key))) this.closed.add(key)
    }
    this.#results = results
  }

  /** Returns the report for peers, or undefined if there is no result yet. */
  toReport(): HostProbeReport | undefined {
    const { isReachable, isAssigned, closed } = this
    if (isReachable === undefined && closed.size === 0) return undefined
    const failing = [...(isAssigned ? this.#results : [])]
      .filter(([key, result]) => !closed.has(key) && ['refused', 'unanswered'].includes(result))
      .map(([key]) => key)
    return {
      incarnation: this.#member.incarnation,
      version: this.#member.replicatedVersion,
      isReachable: isReachable ?? true,
      isAssigned,
      failing: failing.sort(),
      closed: [...closed].sort().slice(0, MAX_PROBED_BACKENDS),
    }
  }
}
