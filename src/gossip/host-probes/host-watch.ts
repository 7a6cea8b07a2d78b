/**
 * Stores the results of this node's probes of one remote host and its backends. It also decides
 * when enough probes have failed to consider the host unreachable or a backend's port closed. This
 * file performs no I/O.
 */
import type { Member } from '../../model/node.ts'
import type { BackendProbeResult } from './probe.ts'
import { type HostProbeReport, MAX_PROBED_BACKENDS } from './records.ts'

/**
 * The results of this node's probes of one remote host and of the backends on that host. Backends
 * are identified by keys such as `tcp/10.0.0.1:8080`.
 */
export class HostWatch {
  /** When the host is probed next. Infinity while a probe is in progress. */
  dueMs: number
  /**
   * True if the next probe of this host is exempt from the rate limit on probes, because its result
   * decides whether the host keeps receiving traffic.
   */
  isUrgent = true
  /**
   * Until this time, this node keeps probing the host even if gossip lists the host's daemon as
   * alive.
   */
  holdUntilMs = 0
  /**
   * Until this time, the results of probing the host are gossiped to peers even if the host's
   * daemon is still considered alive.
   */
  reportUntilMs = 0
  /**
   * True once this node has gossiped its probe results for the host. It is reset when the host's
   * SWIM incarnation number changes.
   */
  isReporting = false
  /**
   * When a host's daemon is down, two other nodes are chosen to probe the host's backends. True if
   * this node is one of them.
   */
  isAssigned = false
  /** Whether the host answers. Undefined until the probes have given a result. */
  isReachable: boolean | undefined
  /** When the host was first found unreachable. Meaningful only if `isReachable` is false. */
  unreachableSinceMs = 0
  /** The number of consecutive host probes that went unanswered. */
  misses = 0
  readonly closed: Set<string> = new Set()
  #results: ReadonlyMap<string, BackendProbeResult> = new Map()
  /**
   * The backends that have accepted at least one probe from this node. If such a backend later
   * refuses a probe, the cause is taken to be a closed port and not a firewall.
   */
  readonly #accepted = new Set<string>()
  #member: Member

  constructor(member: Member, dueMs: number) {
    this.#member = member
    this.dueMs = dueMs
  }

  /**
   * Updates the stored gossip membership data of the probed host. If the host's navstar daemon is
   * running again and has published newer records, the earlier probe results for its backends are
   * discarded.
   */
  follow(member: Member, hasDaemon: boolean): void {
    const before = this.#member
    this.#member = member
    if (member.incarnation !== before.incarnation) {
      this.isReporting = false
      this.reportUntilMs = 0
      // The node has announced a new SWIM incarnation number, so its daemon has been running since.
      // Discard the earlier result of probing its host.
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
   * Records whether the host answered a probe. The host is declared unreachable after two
   * unanswered probes in a row, because a single one may be packet loss. One is enough if the host
   * has no earlier probe result and has just failed to answer gossip too.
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
   * Records the result of one probe per backend, and decides which backend ports are closed. A
   * refused connection is not proof, because a firewall may reject only this node. A refusing port
   * therefore counts as closed only in these cases:
   *
   * - The port accepted an earlier probe from this node.
   * - The port refused two probes in a row, and no other node can connect to it.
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

  /**
   * Returns the results of probing this host and its backends, as a report to publish by gossip.
   * Returns undefined if the probes have given no result yet.
   */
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
