/**
 * The timeouts and size limits of the gossip protocol. `docs/design/gossip.md` explains the
 * defaults.
 */
export interface EngineSettings {
  /**
   * How often each node is pinged to detect its failure, on average. Up to four peers share this
   * work, so each of them pings less often.
   */
  readonly probeIntervalMs: number
  /**
   * How often a node without application traffic is pinged. The value is ignored unless it exceeds
   * `probeIntervalMs`.
   */
  readonly idleProbeIntervalMs: number
  /** How often a node pings a random member, in addition to its regular neighbours. */
  readonly randomProbeIntervalMs: number
  /** The minimum time to wait for an ack after pinging a node. */
  readonly minRoundMs: number
  readonly maxRoundMs: number
  /** The number of peers that this node asks to ping a node that did not answer a direct ping. */
  readonly relayCount: number
  /**
   * How certain the failure detector must be before it suspects a node. It keeps pinging until the
   * probability that packet loss explains all missing acks is at most e^−suspicionEvidence. The
   * default of 23 corresponds to about 10^−10.
   */
  readonly suspicionEvidence: number
  /**
   * The minimum number of consecutive ping timeouts before a node is suspected of having failed. It
   * prevents a brief pause of that node from counting as a failure.
   */
  readonly minRounds: number
  /**
   * The minimum time that a suspected node has to respond before it is declared dead. In clusters
   * of more than ten nodes, it is multiplied by log10 of the cluster size.
   */
  readonly minSuspicionMs: number
  /**
   * The time that a suspected member has to respond before it is declared dead, as a multiple of
   * the minimum suspicion timeout. This factor applies while only one node suspects the member.
   */
  readonly suspicionFactor: number
  /**
   * The more nodes suspect a member, the sooner it is declared dead. With this many nodes the
   * timeout reaches its minimum, and further suspect messages are not forwarded.
   */
  readonly maxReporters: number
  /**
   * If a timer fires at least this late, this process is considered to have been paused or
   * overloaded.
   */
  readonly stallMs: number
  /** The maximum time that a non-urgent message waits to share a datagram with other messages. */
  readonly flushMs: number
  /** The space for messages in one datagram, excluding the packet header and authentication tag. */
  readonly datagramBytes: number
  /** The maximum size of the records in one message. A larger update is split into chunks. */
  readonly chunkBytes: number
  /**
   * The most bytes of records, including tombstones, that this node stores for one member. Each
   * record counts with its key, its value and a fixed overhead.
   */
  readonly memberQuotaBytes: number
  /**
   * The interval between attempts to repair differences from a peer's member list (anti-entropy).
   */
  readonly syncIntervalMs: number
  /** The interval between pings to a random dead member, which detect a healed partition. */
  readonly reconnectIntervalMs: number
  /**
   * How long dead and departed members stay in the member list, and how long markers for deleted
   * records (tombstones) are kept.
   */
  readonly retentionMs: number
  /**
   * How long a starting node waits for a peer to answer its join request. After that it continues
   * startup alone and retries in the background.
   */
  readonly joinTimeoutMs: number
}

export const ENGINE_DEFAULTS: EngineSettings = Object.freeze({
  probeIntervalMs: 150,
  idleProbeIntervalMs: 1500,
  randomProbeIntervalMs: 1000,
  minRoundMs: 100,
  maxRoundMs: 500,
  relayCount: 4,
  suspicionEvidence: 23,
  minRounds: 3,
  minSuspicionMs: 5000,
  suspicionFactor: 6,
  maxReporters: 4,
  stallMs: 100,
  flushMs: 10,
  datagramBytes: 1280,
  chunkBytes: 65_536,
  memberQuotaBytes: 32 * 2 ** 20,
  syncIntervalMs: 2500,
  reconnectIntervalMs: 2000,
  retentionMs: 86_400_000,
  joinTimeoutMs: 3000,
})
