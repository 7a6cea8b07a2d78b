/**
 * Detects whether this host has any traffic other than gossip, so that peers can ping an idle host
 * less often. It polls the counters of sent packets on all interfaces, and the number of UDP
 * datagrams that local processes have read. Other received packets are ignored, because on a large
 * network every host receives broadcasts all the time.
 */
import { pollUntil } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { readReceivedDatagramCount, readSentPacketCounts } from '../kernel/procfs.ts'
import type { EngineRunner } from './runner.ts'

const POLL_MS = 1000
/**
 * The time constant with which the count of recent packets decays exponentially. After this time, a
 * packet counts only 1/e as much.
 */
const DECAY_MS = 10_000
/**
 * The host counts as busy once it has recently handled this many packets other than gossip. That is
 * about ten short connections at once, or one per second. A metrics scrape stays below this limit.
 */
const BUSY_PACKETS = 50

/** Classifies the host as idle or busy from successive samples of the packet counters. */
export class IdleDetector {
  #last: { readonly sent: ReadonlyMap<string, number>; readonly atMs: number } | undefined
  #ownPackets = 0
  #recentPackets = 0

  /** True if the host had traffic other than gossip at the last sample. */
  get isBusy(): boolean {
    return this.#recentPackets >= BUSY_PACKETS
  }

  /** Counts a packet sent by gossip, so that it is excluded from the host's measured traffic. */
  countGossipPacket(): void {
    this.#ownPackets++
  }

  /**
   * Returns whether the host is idle, meaning that it has almost no traffic other than gossip. Each
   * call compares the packet counters with those of the previous call, so the first call returns
   * false.
   *
   * @param sent the cumulative number of sent packets for each network interface. One additional
   * entry holds the number of received datagrams.
   */
  isIdleAt(sent: ReadonlyMap<string, number>, nowMs: number): boolean {
    const [last, own] = [this.#last, this.#ownPackets]
    this.#last = { sent, atMs: nowMs }
    this.#ownPackets = 0
    if (last === undefined) return false
    // Use the busiest interface, not the sum: one packet is counted on both a bond and its member.
    let newPackets = 0
    for (const [link, count] of sent) {
      newPackets = Math.max(newPackets, count - (last.sent.get(link) ?? 0) - own)
    }
    this.#recentPackets =
      this.#recentPackets * Math.exp((last.atMs - nowMs) / DECAY_MS) + newPackets
    return !this.isBusy
  }
}

/** Notifies the gossip engine whenever this host's non-gossip traffic stops or resumes. */
export function watchIdle(
  { clock, log, scope }: Pick<DaemonContext, 'clock' | 'log' | 'scope'>,
  detector: IdleDetector | undefined,
  runner: Pick<EngineRunner, 'handle'>,
): void {
  if (detector === undefined) {
    // A node outside a cluster has no peer to probe, so its timers can always run at the idle rate.
    runner.handle({ kind: 'traffic', isIdle: true })
    return
  }
  const poll = (): boolean => {
    try {
      // Count received datagrams as well as sent packets, because a busy backend such as statsd
      // never sends a reply. To exclude gossip traffic, the detector subtracts the number of sent
      // gossip packets from both counts. That works because gossip receives about as many packets
      // as it sends.
      const counts = new Map(readSentPacketCounts()).set(
        'received datagrams',
        readReceivedDatagramCount(),
      )
      return detector.isIdleAt(counts, clock.nowMs())
    } catch (error) {
      log.debug('failed to read packet counters, treating this host as busy', { error })
      return false
    }
  }
  scope.run(async (signal) => {
    for (let isIdle = true; ; isIdle = !isIdle) {
      await pollUntil(() => poll() === isIdle, { clock, periodMs: POLL_MS, signal })
      runner.handle({ kind: 'traffic', isIdle })
    }
  })
}
