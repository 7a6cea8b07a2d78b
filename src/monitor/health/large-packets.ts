/**
 * Finds path MTU black holes between hosts: paths that carry handshakes and gossip, but silently
 * drop full-sized packets. No connection counter shows them, so this node pings its peers with both
 * sizes: several when an operator asks for the cluster's health, and otherwise one every 30 s while
 * the host has traffic.
 *
 * **Source:** RFC 2923 §2.1
 */
import type { Clock } from '../../base/clock.ts'
import { ignoreError } from '../../base/errors.ts'
import { formatList } from '../../base/text.ts'
import { type Ping, SMALL_PACKET_BYTES, testPathMtu } from '../../kernel/path-mtu.ts'
import type { NodeId } from '../../model/node.ts'
import type { PathProbes } from '../inputs.ts'

const PEERS_PER_REQUEST = 8
const MAX_FAILING_PEERS = 8
const REQUEST_INTERVAL_MS = 2000
const BACKGROUND_INTERVAL_MS = 30_000
/** A request waits this long for the first answers, and longer only if a path looks faulty. */
const GRACE_MS = 100

interface ProberDependencies {
  readonly paths: PathProbes
  /** Returns the other nodes that are alive. */
  readonly peers: () => readonly NodeId[]
  readonly hostOf: (node: NodeId) => string
  /** Asks a peer for the result of its {@link MtuProber.ownPacketBytes}. */
  readonly askPacketBytes: (node: NodeId) => Promise<unknown>
  /** Called when {@link MtuProber.problem} has changed. */
  readonly onChange: () => Promise<void>
}

/** Tests whether full-sized packets reach this node's peers. */
export class MtuProber {
  readonly #clock: Clock
  readonly #inputs: ProberDependencies
  /** The size in bytes of the packets that each peer does not answer. */
  readonly #failing = new Map<NodeId, number>()
  #round: Promise<void> | undefined
  readonly #lastMs = { request: Number.NEGATIVE_INFINITY, background: Number.NEGATIVE_INFINITY }
  #cursor = 0
  /** The number of peers that have answered a small ping of this round, but no large one yet. */
  #suspects = 0

  constructor(clock: Clock, dependencies: ProberDependencies) {
    this.#clock = clock
    this.#inputs = dependencies
  }

  get problem(): string | undefined {
    if (this.#failing.size === 0) return undefined
    const hosts = formatList([...this.#failing.keys()].map(this.#inputs.hostOf).sort())
    const bytes = Math.min(...this.#failing.values())
    return `packets of ${bytes} bytes to ${hosts} are lost and small ones pass, so the path MTU is too small`
  }

  /** Returns the size of this node's largest packets to a typical peer, or null if it has none. */
  async ownPacketBytes(): Promise<number | null> {
    const [node] = this.#inputs.peers()
    return (node && (await this.#findPath(node))?.packetBytes) || null
  }

  /** Tests several peers for a request. It takes about 2 s if it finds a new fault. */
  async probeNow(): Promise<void> {
    const clock = this.#clock
    if (this.#round === undefined && clock.nowMs() - this.#lastMs.request >= REQUEST_INTERVAL_MS) {
      this.#lastMs.request = clock.nowMs()
      this.#startRound(PEERS_PER_REQUEST)
    }
    const round = this.#round
    if (round === undefined) return
    const grace = new AbortController()
    await Promise.race([round, clock.sleep(GRACE_MS, { signal: grace.signal })])
    grace.abort()
    if (this.#suspects > 0 && this.#failing.size === 0) await round
  }

  /**
   * Tests the failing peers again, and one more peer if that is due. Call it periodically.
   *
   * @param hasTraffic false on an idle host, which has no client that a black hole could affect
   */
  step(hasTraffic: boolean): void {
    const nowMs = this.#clock.nowMs()
    const isDue = hasTraffic && nowMs - this.#lastMs.background >= BACKGROUND_INTERVAL_MS
    if (this.#round !== undefined || (!isDue && this.#failing.size === 0)) return
    if (isDue) this.#lastMs.background = nowMs
    this.#startRound(Number(isDue))
  }

  #startRound(count: number): void {
    const { peers, onChange } = this.#inputs
    const [all, before] = [peers(), this.problem]
    for (const node of this.#failing.keys()) if (!all.includes(node)) this.#failing.delete(node)
    const next = Array.from({ length: count }, () => all[this.#cursor++ % all.length] ?? [])
    const tests = [...new Set([...this.#failing.keys(), ...next.flat()])].map(async (node) => {
      // A local error, such as a lack of sockets, says nothing about the path.
      const bytes = await this.#findLostSize(node).catch(() => this.#failing.get(node))
      if (bytes === undefined) this.#failing.delete(node)
      else if (this.#failing.size < MAX_FAILING_PEERS) this.#failing.set(node, bytes)
    })
    const round = Promise.all(tests).then(() => (this.problem === before ? undefined : onChange()))
    this.#round = round.finally(() => {
      this.#round = undefined
    })
  }

  #findPath(node: NodeId): ReturnType<PathProbes['find']> {
    return this.#inputs.paths.find(node, this.#inputs.hostOf(node))
  }

  /** Returns undefined if large packets pass, if ICMP reports the MTU, or if no ping is answered. */
  async #findLostSize(node: NodeId): Promise<number | undefined> {
    const { paths, askPacketBytes } = this.#inputs
    const path = await this.#findPath(node)
    if (path === undefined) return undefined
    const ping: Ping = (bytes) => paths.ping(path.address, bytes)
    if ((await ping(SMALL_PACKET_BYTES)) !== 'answered') return undefined
    this.#suspects++
    try {
      if ((await ping(path.packetBytes)) !== 'lost') return undefined
      // Hosts with different MTUs work together, because TCP uses the smaller one.
      const theirs = await askPacketBytes(node).catch(ignoreError('NODE_TIMEOUT', 'NOT_READY'))
      const limit = Number.isInteger(theirs) ? Number(theirs) : path.packetBytes
      const bytes = Math.max(SMALL_PACKET_BYTES, Math.min(path.packetBytes, limit))
      return (await testPathMtu(ping, bytes)) === 'black-hole' ? bytes : undefined
    } finally {
      this.#suspects--
    }
  }
}
