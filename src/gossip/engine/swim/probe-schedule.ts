/**
 * Schedules the failure detector's pings. This node regularly pings up to four neighbours
 * (`../rings.ts`) and a random member, and occasionally a dead member.
 *
 * Frequent pings detect failures early and reveal lost broadcasts. They are unnecessary if a host
 * has no application traffic and the cluster is not changing. Such an idle host is monitored by one
 * peer at a reduced rate. All other peers ping it only often enough to keep their encryption
 * sessions from expiring.
 */
import type { NodeId } from '../../../model/node.ts'
import type { Ping, SwimPingAck } from '../../wire/messages.ts'
import { RING_COUNT } from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import { isSameDigest } from '../replication/digest-tree.ts'
import type { Timer } from '../timers.ts'
import type { FailureDetector } from './failure-detector.ts'
import type { LocalHealth } from './lifeguard.ts'

/**
 * Ping timers are keyed by the id of the node to ping. This special key identifies the timer that
 * pings a random member each time it fires.
 */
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
  readonly #ctx: EngineContext
  readonly #prober: FailureDetector
  readonly #health: LocalHealth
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
    ctx: EngineContext,
    { prober, health }: { readonly prober: FailureDetector; readonly health: LocalHealth },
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
   * Records whether this host is idle, meaning that it has no application traffic. When the host
   * stops being idle, this node immediately pings all its gossip neighbours.
   */
  setIdle(isIdle: boolean): void {
    const isWaking = this.#isIdle && !isIdle
    this.#isIdle = isIdle
    if (!isWaking) return
    for (const node of this.#ctx.probeTargets.all) this.#prober.pingOnce(node)
    this.#expedite(RANDOM_TARGET)
  }

  /** Stores whether a monitored node is idle (has no application traffic), from its ping or ack. */
  onPingOrAck(from: NodeId, { isIdle, digest }: Ping | SwimPingAck): void {
    if (!this.#timers.has(from)) return
    if (isIdle && isSameDigest(digest, this.#ctx.membership.digests.root)) {
      this.#idleTargets.add(from)
    } else if (this.#idleTargets.delete(from)) this.#expedite(from)
  }

  /**
   * Brings the next ping of a node forward to a random time within one ping interval. Does nothing
   * if the ping is already due that soon.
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
   * Returns the interval at which this node pings a target. Up to four nodes ping the same target,
   * so each multiplies the configured interval by the number of those nodes. The interval is longer
   * if this node is overloaded, or if the target has no application traffic.
   */
  #intervalMs(target: ProbeTarget): number {
    const { settings, probeTargets, membership } = this.#ctx
    if (this.#isTargetIdle(target)) {
      const [first] = probeTargets.successors
      return target === first ? settings.idleProbeIntervalMs : KEEP_ALIVE_MS
    }
    if (target === RANDOM_TARGET) return settings.randomProbeIntervalMs
    const probers = Math.min(RING_COUNT, Math.max(1, membership.size - 1))
    return settings.probeIntervalMs * probers * this.#health.factor
  }

  /**
   * True if `target` may be pinged less often, because it has no application traffic.
   *
   * This is never allowed while a member is suspected of having failed. That member may have been
   * the only peer that pinged this node regularly.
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

  /**
   * Periodically pings a random dead member, to detect the end of a network partition. The timer
   * stops once no member is suspect or dead.
   */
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
