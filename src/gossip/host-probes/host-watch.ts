/**
 * Stores the results of this node's probes of one remote host and its backends. It also decides
 * when enough probes have failed to consider the host unreachable or a backend's port closed. This
 * file performs no I/O.
 */
import { type BackendRecord, isExternalBackend } from '../../model/backend.ts'
import { formatTransportEndpoint } from '../../model/endpoint.ts'
import type { Member } from '../../model/node.ts'
import type { BackendProbeResult } from './probe.ts'
import { MAX_PROBED_BACKENDS, type ProbeReport } from './records.ts'

/** The fields of a published backend that decide how it is probed. */
export type ProbedBackend = Pick<
  BackendRecord,
  'protocol' | 'address' | 'port' | 'nodeIp' | 'taskKey'
>

/** A container counts as removed, and a host as possibly rebooted, after this many consecutive probes without an answer. */
const REMOVED_AFTER_PROBES = 3

/** The outcome of a backend's latest probe, and how many probes in a row had that outcome. */
interface LatestBackendProbe {
  readonly backend: ProbedBackend
  readonly result: BackendProbeResult
  readonly count: number
}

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
  /**
   * True if this node probes the host to verify its peers' reports that the host is unreachable. A
   * network fault may affect only those peers.
   */
  isVerifying = false
  /** The backends whose port is closed or whose container was removed. */
  readonly gone: Map<string, 'closed' | 'dead'> = new Map()
  #latest: ReadonlyMap<string, LatestBackendProbe> = new Map()
  /**
   * The backends that have accepted at least one probe from this node. If such a backend later
   * refuses a probe, the cause is taken to be a closed port and not a firewall.
   */
  readonly #accepted = new Set<string>()
  /** The UDP backends that may have ended, although no probe can show it. */
  #doubtfulUdpPorts = new Set<string>()
  /** True if the host has been unreachable for long enough to have lost its tasks. */
  #mayHaveRebooted = false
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
    this.gone.clear()
    this.#accepted.clear()
    this.#doubtfulUdpPorts.clear()
    this.#mayHaveRebooted = false
    this.#latest = new Map()
  }

  /**
   * Records whether the host answered a probe. The host is declared unreachable after two
   * unanswered probes in a row, because a single one may be packet loss. One is enough if the host
   * has no earlier probe result and has just failed to answer gossip too.
   */
  recordHostProbe(isAnswered: boolean, nowMs: number): void {
    this.misses = isAnswered ? 0 : this.misses + 1
    this.#mayHaveRebooted ||= this.misses >= REMOVED_AFTER_PROBES
    const isGossipFailing = this.#member.state !== 'alive' || nowMs < this.reportUntilMs
    const needed = this.isReachable === undefined && isGossipFailing ? 1 : 2
    if (isAnswered) this.isReachable = true
    else if (this.misses >= needed && this.isReachable !== false) {
      this.isReachable = false
      this.unreachableSinceMs = nowMs
    }
  }

  /**
   * Records the result of one probe per backend, and decides which backends are gone.
   *
   * @param failsElsewhere returns true unless another node's probes of the backend succeed
   */
  recordBackendProbes(
    results: ReadonlyMap<ProbedBackend, BackendProbeResult>,
    failsElsewhere: (key: string) => boolean,
  ): void {
    const latest = new Map<string, LatestBackendProbe>()
    for (const [backend, outcome] of results) {
      const key = formatTransportEndpoint(backend)
      // A firewall may drop all TCP packets to the address of a working UDP backend.
      const isInconclusive = backend.protocol === 'udp' && !this.#accepted.has(key)
      const result = isInconclusive && outcome === 'unanswered' ? 'unknown' : outcome
      const before = this.#latest.get(key)
      const probe = { backend, result, count: before?.result === result ? before.count + 1 : 1 }
      latest.set(key, probe)
      if (result === 'accepted') this.#accepted.add(key)
      else if (!isExternalBackend(backend)) this.#judgeFailure(key, probe, failsElsewhere(key))
    }
    this.#latest = latest
    this.#judgeUdpPorts([...results.keys()])
  }

  /**
   * Decides whether a backend that failed a probe is gone. A refusal alone is not proof, because a
   * firewall may reject only this node. The port must have accepted an earlier probe, or it must
   * refuse twice and fail for the other probing node too.
   */
  #judgeFailure(key: string, probe: LatestBackendProbe, failsElsewhere: boolean): void {
    const { backend, result, count } = probe
    const hasAccepted = this.#accepted.has(key)
    if (result === 'refused' && (hasAccepted || (count > 1 && failsElsewhere)))
      this.gone.set(key, 'closed')
    const isContainerSilent = result === 'unanswered' && backend.address !== backend.nodeIp
    if (isContainerSilent && hasAccepted && count >= REMOVED_AFTER_PROBES && failsElsewhere)
      this.gone.set(key, 'dead')
  }

  /**
   * UDP ports are not probed, so their state is inferred from their task's TCP ports. They are
   * closed if the task has closed a TCP port that used to accept. They are merely avoided if its TCP
   * ports have always refused, or if it has none and the host may have rebooted.
   */
  #judgeUdpPorts(backends: readonly ProbedBackend[]): void {
    const onHost = backends.filter((each) => !isExternalBackend(each))
    this.#doubtfulUdpPorts = new Set()
    for (const ports of Map.groupBy(onHost, ({ taskKey }) => taskKey).values()) {
      const keysOf = (protocol: string) =>
        ports.filter((each) => each.protocol === protocol).map(formatTransportEndpoint)
      const tcp = keysOf('tcp')
      const resultOf = (key: string) =>
        this.gone.get(key) === 'closed' ? 'refused' : this.#latest.get(key)?.result
      if (tcp.some((key) => resultOf(key) === 'accepted')) continue
      const hasEnded = tcp.some((key) => this.#accepted.has(key) && resultOf(key) === 'refused')
      const isDoubtful = this.#mayHaveRebooted || tcp.some((key) => resultOf(key) === 'refused')
      if (hasEnded) this.adoptGone(keysOf('udp').map((key) => [key, 'closed']))
      if (isDoubtful) for (const key of keysOf('udp')) this.#doubtfulUdpPorts.add(key)
    }
  }

  /** Adopts another report's finding that a backend is gone. `closed` overrides `dead`. */
  adoptGone(gone: Iterable<readonly [string, 'closed' | 'dead']>): void {
    for (const [key, kind] of gone) if (this.gone.get(key) !== 'closed') this.gone.set(key, kind)
  }

  /**
   * Returns the results of probing this host and its backends, as a report to publish by gossip.
   * Returns undefined if the probes have given no result yet.
   */
  toReport(): ProbeReport | undefined {
    const { isReachable, isAssigned, gone } = this
    if (isReachable === undefined && gone.size === 0) return undefined
    const listWithResult = (...results: readonly BackendProbeResult[]) =>
      [...(isAssigned ? this.#latest : [])]
        .filter(([key]) => !gone.has(key))
        .filter(([key, { result }]) =>
          results.includes(this.#doubtfulUdpPorts.has(key) ? 'refused' : result),
        )
        .map(([key]) => key)
        .sort()
    return {
      incarnation: this.#member.incarnation,
      version: this.#member.replicatedVersion,
      isReachable: isReachable ?? true,
      isAssigned,
      ...(isReachable && this.#mayHaveRebooted && { mayHaveRebooted: true }),
      failing: listWithResult('refused', 'unanswered'),
      gone: [...gone].sort().slice(0, MAX_PROBED_BACKENDS),
      answering: isReachable === false ? listWithResult('accepted') : [],
    }
  }
}
