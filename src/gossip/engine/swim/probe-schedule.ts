/**
 * Schedules the failure detector's pings. This node regularly pings up to four neighbours
 * (`../rings.ts`) and a random member, and occasionally a dead member.
 *
 * Frequent pings detect failures early and reveal lost broadcasts. Neither matters for a host
 * without application traffic in an unchanging cluster. One peer pings such an idle host slowly.
 * Its other peers ping it only often enough to keep their encryption sessions from expiring.
 */
import type { NodeId } from '../../../model/node.ts'
import type { Ack, Ping } from '../../wire/messages.ts'
import { NEIGHBOUR_HASH_RING_COUNT } from '../../wire/messages.ts'
import type { GossipEngineSharedState } from '../context.ts'
import { isSameMemberListDigest } from '../replication/digest-tree.ts'
import type { Timer } from '../timers.ts'
import type { SwimFailureDetector } from './failure-detector.ts'
import type { LocalHealthMultiplier } from './lifeguard.ts'

/** Stands in for a node id in the timer that pings a different random member each time. */
const RANDOM_TARGET = 'anyone'
type ProbeTarget = NodeId | typeof RANDOM_TARGET

/**
 * After a member or record changes, even nodes without application traffic are pinged at the full
 * rate for this long. The pings help to spread the change.
 */
const IDLE_HOLDOFF_MS = 2000
/**
 * The longest interval between pings to a node without application traffic. It is half the time
 * after which an unused encryption session expires.
 */
const KEEP_ALIVE_MS = 60_000
/** Ping intervals vary randomly by ±25 %, so the longest is this multiple of the mean. */
const MAX_JITTER = 1.25

/**
 * Decides when the failure detector pings each node that this node monitors, with one timer per
 * node.
 */
export class ProbeSchedule {
  readonly #ctx: GossipEngineSharedState
  readonly #prober: SwimFailureDetector
  readonly #health: LocalHealthMultiplier
  readonly #timers = new Map<ProbeTarget, Timer>()
  /**
   * The monitored nodes that may be pinged less often. Each has reported that it has no application
   * traffic, and has the same member list as this node.
   */
  readonly #idleTargets = new Set<ProbeTarget>()
  #isIdle = false
  #changedMs = 0
  #isReconnecting = false

  constructor(
    ctx: GossipEngineSharedState,
    {
      prober,
      health,
    }: { readonly prober: SwimFailureDetector; readonly health: LocalHealthMultiplier },
  ) {
    this.#ctx = ctx
    this.#prober = prober
    this.#health = health
  }

  /** True while this host has no traffic other than gossip. Pings and acks report this to peers. */
  get isIdle(): boolean {
    return this.#isIdle
  }

  start(): void {
    this.#schedule(RANDOM_TARGET, this.#ctx.jitter(this.#intervalMs(RANDOM_TARGET)))
  }

  /** Starts and stops probe timers to match the set of nodes that this node currently monitors. */
  refresh(): void {
    const { probeTargets, step } = this.#ctx
    this.#changedMs = step.nowMs
    for (const [target, timer] of this.#timers) {
      if (target === RANDOM_TARGET || probeTargets.successors.has(target)) continue
      timer.cancel()
      this.#timers.delete(target)
      this.#idleTargets.delete(target)
    }
    for (const target of [RANDOM_TARGET, ...probeTargets.successors] as const)
      this.#expedite(target)
    this.#scheduleReconnect()
  }

  /**
   * Sets whether this host is without application traffic. When traffic resumes, this node pings
   * all its gossip neighbours immediately.
   */
  setIdle(isIdle: boolean): void {
    const isWaking = this.#isIdle && !isIdle
    this.#isIdle = isIdle
    if (!isWaking) return
    for (const node of this.#ctx.probeTargets.all) this.#prober.pingOnce(node)
    this.#expedite(RANDOM_TARGET)
  }

  /** Stores whether a monitored node is idle (has no application traffic), from its ping or ack. */
  onPingOrAck(from: NodeId, { isIdle, digest }: Ping | Ack): void {
    if (!this.#timers.has(from)) return
    if (isIdle && isSameMemberListDigest(digest, this.#ctx.membership.digests.root)) {
      this.#idleTargets.add(from)
    } else if (this.#idleTargets.delete(from)) this.#expedite(from)
  }

  /**
   * Reschedules the next ping of a node to an earlier time, if it is more than one ping interval
   * away.
   */
  #expedite(target: ProbeTarget): void {
    const { step, random } = this.#ctx
    const intervalMs = this.#intervalMs(target)
    const timer = this.#timers.get(target)
    if (timer !== undefined && timer.dueMs <= step.nowMs + intervalMs * MAX_JITTER) return
    timer?.cancel()
    this.#schedule(target, intervalMs * random.next())
  }

  #schedule(target: ProbeTarget, delayMs: number): void {
    const timer = this.#ctx.timers.after(delayMs, () => {
      if (target === RANDOM_TARGET) this.#probeRandomMember()
      else this.#prober.probe(target)
      this.#schedule(target, this.#ctx.jitter(this.#intervalMs(target)))
    })
    this.#timers.set(target, timer)
  }

  /**
   * Returns the time between this node's pings of a target node. Up to four peers share the pinging
   * of one node, so the configured interval is multiplied by their number. It is longer still if
   * this node is overloaded or the target has no application traffic.
   */
  #intervalMs(target: ProbeTarget): number {
    const { settings, probeTargets, membership } = this.#ctx
    if (this.#isTargetIdle(target)) {
      const [first] = probeTargets.successors
      return target === first ? settings.idleProbeIntervalMs : KEEP_ALIVE_MS
    }
    if (target === RANDOM_TARGET) return settings.randomProbeIntervalMs
    const probers = Math.min(NEIGHBOUR_HASH_RING_COUNT, Math.max(1, membership.size - 1))
    return settings.probeIntervalMs * probers * this.#health.factor
  }

  /**
   * True if a node without application traffic may be pinged less often. It is false while any
   * member is suspect: the suspect may have been the only peer that pinged this node regularly.
   */
  #isTargetIdle(target: ProbeTarget): boolean {
    const { settings, membership, step } = this.#ctx
    return (
      (target === RANDOM_TARGET ? this.#isIdle : this.#idleTargets.has(target)) &&
      settings.idleProbeIntervalMs > settings.probeIntervalMs &&
      step.nowMs - this.#changedMs >= IDLE_HOLDOFF_MS &&
      this.#health.score === 0 &&
      [...membership.suspicions()].every(([, { isDead }]) => isDead)
    )
  }

  #probeRandomMember(): void {
    const { membership, random, self } = this.#ctx
    const node = membership.pickRandom(random)
    if (node === undefined || node === self) return
    const state = membership.stateOf(node)
    if (state === 'alive' || state === 'suspect') this.#prober.probe(node)
  }

  /** Pings a random dead member periodically, for as long as any member is suspect or dead. */
  #scheduleReconnect(): void {
    const { membership, timers, settings } = this.#ctx
    if (this.#isReconnecting || membership.suspicionCount === 0) return
    this.#isReconnecting = true
    timers.after(this.#ctx.jitter(settings.reconnectIntervalMs), () => {
      this.#isReconnecting = false
      this.#pingDeadMember()
      this.#scheduleReconnect()
    })
  }

  #pingDeadMember(): void {
    const { membership, random } = this.#ctx
    const dead = [...membership.suspicions()].filter(([, { isDead }]) => isDead)
    const [node] = dead[Math.floor(random.next() * dead.length)] ?? []
    if (node !== undefined) this.#prober.pingOnce(node)
  }
}
