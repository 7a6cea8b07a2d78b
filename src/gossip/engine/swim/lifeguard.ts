/**
 * Keeps the failure detector from blaming a peer for missed acks when this node or the network is
 * at fault. `LocalHealth` lengthens ping timeouts while this process is slow.
 * `LossEstimator` makes a missed ack count less while the network is losing packets.
 *
 * **Source:** Lifeguard (arXiv 1707.00788) §IV-A
 */

const MAX_SCORE = 8
/**
 * The minimum time between two reductions of this node's ping timeout, which is lengthened while
 * the node is overloaded. If every ack reduced the timeout, a node that is still overloaded would
 * suspect healthy peers.
 */
const RECOVERY_MS = 1000
/**
 * When this process is overloaded, it estimates how late it handles acks and lengthens its ping
 * timeouts accordingly. The estimate is capped at this value, so that one long pause cannot make
 * the timeouts arbitrarily long.
 */
const MAX_LAG_MS = 5000

/**
 * Scores how overloaded this node is, from 0 (healthy) to 8. A higher score lengthens its ping
 * timeouts, so that it does not blame peers for its own slowness (Lifeguard's local health
 * multiplier).
 */
export class LocalHealth {
  #score = 0
  #roundTripsMs: readonly number[] = [0, 0, 0]
  #stallCount = 0
  #changedMs = Number.NEGATIVE_INFINITY

  get score(): number {
    return this.#score
  }

  /**
   * The number of times that this process was found paused or overloaded, from a timer firing late.
   */
  get stallCount(): number {
    return this.#stallCount
  }

  /**
   * The factor by which ping intervals and timeouts are lengthened: 1 normally, up to 9 under
   * overload.
   */
  get factor(): number {
    return 1 + this.#score
  }

  /**
   * Estimates the extra delay with which this process handles ping acks while it is overloaded. The
   * estimate is the shortest of the last three round-trip times. It is 0 if the process is not
   * overloaded.
   */
  get lagMs(): number {
    return this.#score === 0 ? 0 : Math.min(MAX_LAG_MS, ...this.#roundTripsMs)
  }

  recordRoundTrip(rttMs: number): void {
    this.#roundTripsMs = [...this.#roundTripsMs.slice(1), rttMs]
  }

  improve(nowMs: number): void {
    if (this.#score === 0 || nowMs - this.#changedMs < RECOVERY_MS) return
    this.#score--
    this.#changedMs = nowMs
  }

  recordStall(nowMs: number): void {
    this.#stallCount++
    this.worsen(nowMs)
  }

  worsen(nowMs: number): void {
    this.#score = Math.min(MAX_SCORE, this.#score + 1)
    this.#changedMs = nowMs
  }
}

/** The weight of one sample in the moving average of the loss rate. */
const WEIGHT = 1 / 64
const MIN_PING_LOSS = 0.02
const MIN_RELAY_LOSS = 0.04
const MAX_LOSS = 0.9

/**
 * Estimates the network's packet loss from pings to nodes that are known to be alive.
 *
 * Failure detection uses the estimate to weigh unanswered pings, which mean less on a lossy
 * network. Each unanswered ping adds −ln(loss probability) to a score for its target. A high score
 * marks the target as suspect.
 */
export class LossEstimator {
  #pingLoss = 0

  /** Records the outcome of a ping to a node that is known to be alive. */
  sample(isLost: boolean): void {
    this.#pingLoss += ((isLost ? 1 : 0) - this.#pingLoss) * WEIGHT
  }

  /**
   * The amount that one unanswered ping, direct or indirect, adds to the target's failure score. A
   * node becomes suspect when its score reaches a threshold.
   */
  get pingEvidence(): number {
    return -Math.log(clamp(this.#pingLoss, MIN_PING_LOSS))
  }

  /**
   * The amount added to a node's failure score when a peer that was asked to ping it does not reply
   * at all. Under high packet loss this counts less than a missed direct ping, because the request
   * to that peer may have been lost too.
   */
  get relayEvidence(): number {
    return -Math.log(clamp(1 - (1 - this.#pingLoss) ** 2, MIN_RELAY_LOSS))
  }
}

function clamp(loss: number, min: number): number {
  return Math.min(MAX_LOSS, Math.max(min, loss))
}
