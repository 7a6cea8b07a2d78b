/**
 * The SWIM failure detector. A probe consists of rounds: first a direct ping, then a direct ping
 * together with indirect pings through other members (relays). Each unanswered ping adds to a
 * failure score (`evidence`), weighted by the measured packet loss. The target becomes suspect when
 * the score reaches a threshold.
 *
 * **Source:** SWIM (Das, Gupta, Motivala, DSN 2002) §4; Lifeguard (arXiv 1707.00788)
 */
import type { Endpoint } from '../../../model/endpoint.ts'
import type { NodeId } from '../../../model/node.ts'
import type { Message, Ping, PingRequest, PingResult, SwimPingAck } from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { TreeLinks } from '../replication/broadcast.ts'
import type { Timer } from '../timers.ts'
import { type LocalHealth, LossEstimator } from './lifeguard.ts'

/**
 * An ongoing check of whether one node is alive. It ends with an ack, or with the node being
 * suspected after enough unanswered pings.
 */
interface Probe {
  readonly node: NodeId
  /** The sequence numbers of the probe's pings and ping requests. */
  readonly sequences: number[]
  round: number
  /** The number of times that the wait for an ack was extended because this process stalled. */
  extensions: number
  evidence: number
  /** The number of peers that were just asked to ping the target node and have not replied yet. */
  pendingRelays: number
  nacks: number
  /** True once any peer that was asked to ping the target node has reported a result. */
  hasRelayReport: boolean
  usedRelays: boolean
  timer: Timer | undefined
}

interface PendingPing {
  readonly node: NodeId
  readonly sentMs: number
  readonly probe: Probe
  readonly isDirect: boolean
}

interface RttEstimate {
  readonly smoothedMs: number
  /** The last three samples, oldest first. */
  readonly samplesMs: readonly number[]
}

const RTT_WEIGHT = 1 / 8
const ROUND_RTTS = 3
/** An ack that is later than this comes from a daemon that has paused, and not over a slow path. */
const MAX_RTT_MS = 1500
/**
 * The maximum number of times that the wait for a ping's ack is restarted because this process was
 * paused. The limit does not apply if the pause delayed the timeout itself: the wait is then always
 * restarted.
 */
const MAX_EXTENSIONS = 8
const MAX_SEQUENCE = 2 ** 32

interface ProberDependencies {
  readonly health: LocalHealth
  readonly links: TreeLinks
  readonly isIdle: () => boolean
  readonly onProbeFailed: (node: NodeId) => void
}

/** Pings peers to detect failures, answers their pings and measures round-trip times. */
export class FailureDetector {
  readonly #ctx: EngineContext
  readonly #health: LocalHealth
  readonly #links: TreeLinks
  readonly #isIdle: () => boolean
  readonly #onProbeFailed: (node: NodeId) => void
  readonly #loss = new LossEstimator()
  readonly #probes = new Map<NodeId, Probe>()
  readonly #open = new Map<number, PendingPing>()
  readonly #rtts = new Map<NodeId, RttEstimate>()
  /** The first ping of the last failed probe of each node. Its ack shows a path that has become slow. */
  readonly #missed = new Map<NodeId, { readonly sequence: number; readonly sentMs: number }>()
  #sequence: number

  constructor(ctx: EngineContext, { health, links, isIdle, onProbeFailed }: ProberDependencies) {
    this.#ctx = ctx
    this.#health = health
    this.#links = links
    this.#isIdle = isIdle
    this.#onProbeFailed = onProbeFailed
    this.#sequence = Math.floor(ctx.random.next() * MAX_SEQUENCE)
  }

  /** The number of unanswered pings and ping requests. */
  get openCount(): number {
    return this.#open.size
  }

  /**
   * The fields that every ping and ack from this node carries: a hash of its member list, and
   * whether its host is without application traffic.
   */
  get ownState(): Pick<Ping, 'digest' | 'isIdle'> {
    const { membership } = this.#ctx
    return { digest: membership.digests.root, ...(this.#isIdle() && { isIdle: true }) }
  }

  rttOf(node: NodeId): number | undefined {
    return this.#rtts.get(node)?.smoothedMs
  }

  /** Cancels the probe of a removed member and discards its round-trip time. */
  drop(node: NodeId): void {
    this.#end(this.#probes.get(node))
    this.#rtts.delete(node)
    this.#missed.delete(node)
  }

  /** Starts checking with pings whether a node is alive, unless such a check is in progress. */
  probe(node: NodeId): void {
    if (node === this.#ctx.self || this.#probes.has(node)) return
    const probe = newProbe(node)
    this.#probes.set(node, probe)
    this.#startRound(probe)
  }

  /** Sends one ping without waiting for an ack, e.g. to reconnect the two sides of a partition. */
  pingOnce(node: NodeId): void {
    const to = this.#ctx.destinationOf(node)
    if (to !== undefined) this.#ctx.outbox.urgent(to, this.#ping(), ...this.#suspicionFor(node))
  }

  onPing(from: NodeId, endpoint: Endpoint, { sequence }: Ping): void {
    const { outbox, membership } = this.#ctx
    const to = this.#ctx.destinationOf(from) ?? { node: from, endpoint }
    const ack: SwimPingAck = { kind: 'ack', sequence, ...this.ownState }
    outbox.urgent(to, ack, ...this.#suspicionFor(from), ...this.#links.takeHave(from))
    if (membership.aliveMessageOf(from) === undefined) {
      outbox.urgent(to, { kind: 'want-members', nodes: [from] })
    }
  }

  onAck(from: NodeId, { sequence }: SwimPingAck): void {
    this.#onLateAck(from, sequence)
    const open = this.#open.get(sequence)
    if (open === undefined || open.node !== from || !open.isDirect) return
    const rttMs = Math.max(0, this.#ctx.step.nowMs - open.sentMs)
    this.#rtts.set(from, addRttSample(this.#rtts.get(from), rttMs))
    this.#health.recordRoundTrip(rttMs)
    this.#loss.sample(false)
    this.#succeed(open.probe)
    this.#ctx.step.emit({ kind: 'probe-answered', node: from, rttMs })
  }

  /**
   * Handles a peer's report on whether a node answered the ping that this node asked the peer to
   * send.
   */
  onReport(from: NodeId, { sequence, isAcked }: PingResult): void {
    const open = this.#open.get(sequence)
    if (open === undefined || open.node !== from || open.isDirect) return
    const { probe } = open
    this.#open.delete(sequence)
    probe.hasRelayReport = true
    if (isAcked) {
      this.#ctx.step.emit({ kind: 'probe-relayed', node: probe.node })
      this.#succeed(probe)
    } else if (probe.pendingRelays > 0) {
      probe.pendingRelays--
      probe.nacks++
    }
  }

  #startRound(probe: Probe): void {
    const { outbox, step } = this.#ctx
    const to = this.#ctx.destinationOf(probe.node)
    if (to === undefined) {
      this.#end(probe)
      return
    }
    const ping = this.#ping()
    this.#trackPing(ping.sequence, { node: probe.node, sentMs: step.nowMs, probe, isDirect: true })
    outbox.urgent(to, ping, ...this.#suspicionFor(probe.node), ...this.#links.takeHave(probe.node))
    step.emit({ kind: 'probe-sent', node: probe.node, isIndirect: false })
    probe.pendingRelays = 0
    probe.nacks = 0
    if (probe.round > 0) this.#requestIndirectPings(probe)
    this.#awaitAcks(probe)
  }

  /**
   * Starts the timeout for the pings just sent. If this process is paused meanwhile, the timeout
   * starts over, because acks may be waiting unread in the socket buffer.
   */
  #awaitAcks(probe: Probe): void {
    const { timers, settings } = this.#ctx
    const { stallCount } = this.#health
    probe.timer = timers.after(this.#roundMs(probe.node), (lateMs) => {
      const hasStalled = this.#health.stallCount > stallCount && probe.extensions++ < MAX_EXTENSIONS
      if (hasStalled || lateMs >= settings.stallMs) this.#awaitAcks(probe)
      else this.#endRound(probe)
    })
  }

  #requestIndirectPings(probe: Probe): void {
    const { settings, outbox, step } = this.#ctx
    const candidates = [...this.#ctx.peers.all].filter((node) => node !== probe.node)
    for (const relay of this.#ctx.pickRandom(candidates, settings.relayCount)) {
      const to = this.#ctx.destinationOf(relay)
      if (to === undefined) continue
      const sequence = this.#nextSequence()
      this.#trackPing(sequence, { node: relay, sentMs: step.nowMs, probe, isDirect: false })
      outbox.urgent(to, { kind: 'ping-request', sequence, subject: probe.node })
      step.emit({ kind: 'probe-sent', node: probe.node, isIndirect: true })
      probe.pendingRelays++
      probe.usedRelays = true
    }
  }

  #endRound(probe: Probe): void {
    const { settings } = this.#ctx
    const { pingEvidence, relayEvidence } = this.#loss
    probe.evidence += pingEvidence * (1 + probe.nacks) + relayEvidence * probe.pendingRelays
    probe.round++
    if (probe.round > 1) this.#ctx.step.emit({ kind: 'probe-overdue', node: probe.node })
    if (probe.evidence < settings.suspicionEvidence || probe.round < settings.minRounds) {
      this.#startRound(probe)
      return
    }
    if (probe.usedRelays && !probe.hasRelayReport) this.#health.worsen(this.#ctx.step.nowMs)
    this.#ctx.step.emit({ kind: 'probe-missed', node: probe.node })
    this.#awaitLateAck(probe)
    this.#end(probe)
    this.#onProbeFailed(probe.node)
  }

  /**
   * Stops probing a node because it has answered a ping. Any earlier pings of this probe that went
   * unanswered are counted as packet loss, unless the node was suspect or dead.
   */
  #awaitLateAck({ node, sequences: [sequence = -1] }: Probe): void {
    const [ping, earlier] = [this.#open.get(sequence), this.#missed.get(node)]
    if (earlier && this.#ctx.step.nowMs - earlier.sentMs < MAX_RTT_MS) return
    if (ping) this.#missed.set(node, { sequence, sentMs: ping.sentMs })
  }

  #onLateAck(node: NodeId, sequence: number): void {
    const missed = this.#missed.get(node)
    if (missed?.sequence !== sequence) return
    this.#missed.delete(node)
    const rttMs = this.#ctx.step.nowMs - missed.sentMs
    if (rttMs > MAX_RTT_MS) return
    this.#rtts.set(node, addRttSample(undefined, rttMs))
    this.#ctx.step.emit({ kind: 'probe-answered', node, rttMs })
  }

  #succeed(probe: Probe): void {
    if (this.#probes.get(probe.node) !== probe) return
    const wasSuspected = this.#ctx.membership.suspicionOf(probe.node) !== undefined
    // A suspect or dead node was probably down, so its missed pings do not count as packet loss.
    if (!wasSuspected) for (let round = 0; round < probe.round; round++) this.#loss.sample(true)
    this.#health.improve(this.#ctx.step.nowMs)
    this.#end(probe)
  }

  #end(probe: Probe | undefined): void {
    if (probe === undefined) return
    probe.timer?.cancel()
    for (const sequence of probe.sequences) this.#open.delete(sequence)
    if (this.#probes.get(probe.node) === probe) this.#probes.delete(probe.node)
  }

  #roundMs(node: NodeId): number {
    const { minRoundMs, maxRoundMs } = this.#ctx.settings
    const rttMs = this.rttOf(node) ?? 0
    const roundMs = Math.min(maxRoundMs, Math.max(minRoundMs, ROUND_RTTS * rttMs))
    const { factor, lagMs } = this.#health
    return Math.max(roundMs * factor, ROUND_RTTS * lagMs)
  }

  #trackPing(sequence: number, open: PendingPing): void {
    this.#open.set(sequence, open)
    open.probe.sequences.push(sequence)
  }

  #ping(): Ping {
    return { kind: 'ping', sequence: this.#nextSequence(), ...this.ownState }
  }

  #nextSequence(): number {
    this.#sequence = (this.#sequence + 1) % MAX_SEQUENCE
    return this.#sequence
  }

  /**
   * Returns the SWIM suspect message about `node`, if any. It is attached to a ping or ack, so that
   * `node` can refute the suspicion.
   */
  #suspicionFor(node: NodeId): readonly Message[] {
    return this.#ctx.membership.suspicionOf(node)?.suspectMessages.slice(0, 1) ?? []
  }
}

/**
 * Updates the moving average with the median of the last three samples. A daemon that was paused
 * sends one very late ack, which would otherwise lengthen the timeouts that detect its host's failure.
 */
function addRttSample(before: RttEstimate | undefined, rttMs: number): RttEstimate {
  if (before === undefined) return { smoothedMs: rttMs, samplesMs: [rttMs] }
  const samplesMs = [...before.samplesMs.slice(-2), rttMs]
  const [, medianMs = rttMs] = samplesMs.toSorted((left, right) => left - right)
  return { smoothedMs: before.smoothedMs + (medianMs - before.smoothedMs) * RTT_WEIGHT, samplesMs }
}

function newProbe(node: NodeId): Probe {
  return {
    node,
    sequences: [],
    round: 0,
    extensions: 0,
    evidence: 0,
    pendingRelays: 0,
    nacks: 0,
    hasRelayReport: false,
    usedRelays: false,
    timer: undefined,
  }
}

interface Relayed {
  readonly subject: NodeId
  readonly requester: NodeId
  readonly requestSequence: number
  readonly timer: Timer
}

const MAX_RELAYED = 1024
/**
 * The timeout of a ping sent on a peer's behalf, as a fraction of the normal ping timeout. It is
 * shorter, so that the peer gets the negative result before its own timeout expires.
 */
const NACK_TIMEOUT_FRACTION = 0.8

/**
 * Pings a target on behalf of a peer and reports an ack or a nack.
 *
 * **Source:** SWIM §4.1 (ping-req), Lifeguard §IV-A (nack)
 */
export class PingRelay {
  readonly #ctx: EngineContext
  readonly #prober: FailureDetector
  readonly #relayed = new Map<number, Relayed>()
  #sequence: number

  constructor(ctx: EngineContext, { prober }: { readonly prober: FailureDetector }) {
    this.#ctx = ctx
    this.#prober = prober
    this.#sequence = Math.floor(ctx.random.next() * MAX_SEQUENCE)
  }

  onRequest(requester: NodeId, { sequence, subject }: PingRequest): void {
    const { outbox, timers, settings } = this.#ctx
    const to = this.#ctx.destinationOf(subject)
    if (to === undefined || this.#relayed.size >= MAX_RELAYED) {
      this.#report({ requester, requestSequence: sequence }, false)
      return
    }
    this.#sequence = (this.#sequence + 1) % MAX_SEQUENCE
    const own = this.#sequence
    outbox.urgent(to, { kind: 'ping', sequence: own, ...this.#prober.ownState })
    const timer = timers.after(settings.minRoundMs * NACK_TIMEOUT_FRACTION, () =>
      this.#settle(own, false),
    )
    this.#relayed.set(own, { subject, requester, requestSequence: sequence, timer })
  }

  /**
   * Handles an ack. If it answers a ping sent on a peer's behalf, reports the success to that peer.
   */
  onAck(from: NodeId, { sequence }: SwimPingAck): void {
    if (this.#relayed.get(sequence)?.subject === from) this.#settle(sequence, true)
  }

  #settle(sequence: number, isAcked: boolean): void {
    const relayed = this.#relayed.get(sequence)
    if (relayed === undefined) return
    relayed.timer.cancel()
    this.#relayed.delete(sequence)
    this.#report(relayed, isAcked)
  }

  #report(
    { requester, requestSequence }: Pick<Relayed, 'requester' | 'requestSequence'>,
    isAcked: boolean,
  ): void {
    const to = this.#ctx.destinationOf(requester)
    if (to === undefined) return
    this.#ctx.outbox.urgent(to, {
      kind: 'ping-report',
      sequence: requestSequence,
      isAcked,
    })
  }
}
