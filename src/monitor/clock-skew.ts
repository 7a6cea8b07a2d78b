/**
 * Detects whether this node's wall clock is wrong, by comparing it with the median of a few peers'
 * clocks. If it is wrong, the node reports that as a problem, and corrects the timestamps in the
 * status that it gossips.
 */
import type { Clock } from '../base/clock.ts'
import type { Random } from '../base/random.ts'
import type { NodeId } from '../model/node.ts'
import type { MonitorGossip } from './inputs.ts'

const PEERS_PER_CHECK = 4
const TIMEOUT_MS = 1_000
/**
 * The tolerated clock skew. It is well above the measurement error that network delay can cause.
 */
const TOLERANCE_MS = 3_000
/**
 * The interval between clock skew checks while the clock is correct. If the wall clock jumps, the
 * next check runs without waiting for this interval.
 */
const INTERVAL_MS = 600_000
/** The interval between clock skew checks while the clock is wrong, or too few peers respond. */
const RETRY_MS = 60_000

/**
 * Measures the local clock's skew. It needs at least two peers, because a comparison with a single
 * peer cannot show which of the two clocks is wrong.
 */
export class SkewDetector {
  /** How far the local clock is ahead of the peers' clocks, or 0 if the skew is tolerable. */
  aheadMs = 0
  readonly #rpc: MonitorGossip['rpc']
  readonly #clock: Clock
  readonly #random: Random
  #dueMs = 0
  /**
   * The wall clock minus the monotonic clock at the last check. A change in this difference shows
   * that the wall clock has jumped.
   */
  #originMs = 0

  constructor(rpc: MonitorGossip['rpc'], clock: Clock, random: Random) {
    this.#rpc = rpc
    this.#clock = clock
    this.#random = random
  }

  /**
   * Describes the clock skew, for example `its clock is 42 s ahead of the other nodes`. Undefined
   * while the clock is correct.
   */
  get problem(): string | undefined {
    if (this.aheadMs === 0) return undefined
    const seconds = Math.round(Math.abs(this.aheadMs) / 1000)
    return `its clock is ${seconds} s ${this.aheadMs > 0 ? 'ahead of' : 'behind'} the other nodes`
  }

  /** Queries up to four of the given peers for their time, if a check is due. */
  async check(peers: readonly NodeId[]): Promise<void> {
    const nowMs = this.#clock.nowMs()
    const originMs = this.#clock.wallMs() - nowMs
    const wasStepped = Math.abs(originMs - this.#originMs) > TOLERANCE_MS
    if (peers.length < 2 || (nowMs < this.#dueMs && !wasStepped)) return
    this.#originMs = originMs
    const start = Math.floor(this.#random.next() * Math.max(1, peers.length - PEERS_PER_CHECK + 1))
    const requests = peers
      .slice(start, start + PEERS_PER_CHECK)
      .map((node) => this.#measureOffset(node))
    const responses = await Promise.allSettled(requests)
    const offsets = responses.flatMap((each) => (each.status === 'fulfilled' ? each.value : []))
    const isDecided = offsets.length >= 2
    // Compute the median clock offset over the peers and this node, whose own offset is 0.
    const median = [0, ...offsets].sort((left, right) => left - right)[offsets.length >> 1] ?? 0
    this.aheadMs = isDecided && Math.abs(median) > TOLERANCE_MS ? median : 0
    this.#dueMs = nowMs + (isDecided && this.aheadMs === 0 ? INTERVAL_MS : RETRY_MS)
  }

  async #measureOffset(node: NodeId): Promise<number> {
    const peerMs = await this.#rpc.call(node, { kind: 'time' }, TIMEOUT_MS)
    return this.#clock.wallMs() - Number(peerMs)
  }
}
