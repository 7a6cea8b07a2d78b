/**
 * The list of cluster members. A member's state follows from its latest SWIM alive message and any
 * suspect messages about it. This file only stores that state, and a hash tree over it for
 * comparison with peers. `updates.ts` verifies the messages and runs the timers.
 */
import type { Random } from '../../../base/random.ts'
import type { MemberState, NodeId } from '../../../model/node.ts'
import type {
  AliveMessage,
  MemberSummary,
  SuspectMessage,
  UnsignedMessage,
} from '../../wire/messages.ts'
import { DigestTree } from '../replication/digest-tree.ts'
import type { EngineSettings } from '../settings.ts'

/**
 * Whether a received SWIM alive or suspect message is new, is already known, or concerns a node
 * that is unknown or was removed (forgotten). Only a `new` message is applied.
 */
export type UpdateClass = 'new' | 'known' | 'unknown-node' | 'forgotten-node'

interface Forgotten {
  readonly incarnation: number
  readonly untilMs: number
}

const MAX_FORGOTTEN = 100_000

/**
 * The member list. Callers must verify a message's signature before applying it. Every change
 * updates the list's hash tree immediately and is reported to `onChange`.
 */
export class MemberList {
  readonly digests: DigestTree = new DigestTree()
  readonly #aliveMessages = new Map<NodeId, AliveMessage>()
  /** The member ids as an array, for random selection in constant time. */
  #nodes: NodeId[] = []
  readonly #suspicions = new Map<NodeId, Suspicion>()
  readonly #storedVersions = new Map<NodeId, number>()
  readonly #forgotten = new Map<NodeId, Forgotten>()
  readonly #onChange: (node: NodeId) => void
  readonly #maxReporters: number

  constructor(onChange: (node: NodeId) => void, maxReporters: number) {
    this.#onChange = onChange
    this.#maxReporters = maxReporters
  }

  /** The number of suspect and dead members. */
  get suspicionCount(): number {
    return this.#suspicions.size
  }

  #leftCount = 0

  /** The number of members that have left the cluster but are still in the member list. */
  get leftCount(): number {
    return this.#leftCount
  }

  get size(): number {
    return this.#aliveMessages.size
  }

  aliveMessageOf(node: NodeId): AliveMessage | undefined {
    return this.#aliveMessages.get(node)
  }

  nodes(): Iterable<NodeId> {
    return this.#aliveMessages.keys()
  }

  aliveMessages(): Iterable<AliveMessage> {
    return this.#aliveMessages.values()
  }

  /** Returns the latest signed announcement of every member that is currently considered alive. */
  aliveMembers(): AliveMessage[] {
    return [...this.aliveMessages()].filter(({ node }) => this.stateOf(node) === 'alive')
  }

  suspicionOf(node: NodeId): Suspicion | undefined {
    return this.#suspicions.get(node)
  }

  /** Returns every suspect or dead member, with the suspect messages received about it. */
  suspicions(): Iterable<readonly [NodeId, Suspicion]> {
    return this.#suspicions
  }

  /** Picks a member at random, in any state and possibly this node. */
  pickRandom(random: Random): NodeId | undefined {
    return this.#nodes[Math.floor(random.next() * this.#nodes.length)]
  }

  storedVersionOf(node: NodeId): number {
    return this.#storedVersions.get(node) ?? 0
  }

  /** Returns a member's state, or undefined for an unknown node. */
  stateOf(node: NodeId): MemberState | undefined {
    const aliveMessage = this.#aliveMessages.get(node)
    if (aliveMessage === undefined) return undefined
    if (aliveMessage.isLeaving) return 'left'
    const suspicion = this.#suspicions.get(node)
    if (suspicion === undefined) return 'alive'
    return suspicion.isDead ? 'dead' : 'suspect'
  }

  /**
   * Checks whether a SWIM alive message is newer than the stored state of its node. Call this
   * before verifying the message's signature, which is more expensive.
   */
  classifyAlive({ node, incarnation }: AliveMessage): UpdateClass {
    const known = this.#aliveMessages.get(node)
    if (known !== undefined) return incarnation > known.incarnation ? 'new' : 'known'
    return this.isForgotten(node, incarnation) ? 'forgotten-node' : 'new'
  }

  /**
   * True if the node was removed from the member list, and a message with this SWIM incarnation
   * number is too old to add it again.
   */
  isForgotten(node: NodeId, incarnation: number): boolean {
    const forgotten = this.#forgotten.get(node)
    return forgotten !== undefined && incarnation <= forgotten.incarnation
  }

  /**
   * Returns the SWIM incarnation number that a member had when it was removed. It needs a higher
   * one to rejoin. Returns undefined if no such restriction applies.
   */
  forgottenIncarnationOf(node: NodeId): number | undefined {
    return this.#forgotten.get(node)?.incarnation
  }

  /**
   * Classifies a received SWIM suspect message, for example as new or already known. Once
   * `maxReporters` nodes have reported the same member as suspect, further reports count as already
   * known.
   */
  classifySuspect({
    subject,
    incarnation,
    reporter,
  }: UnsignedMessage<SuspectMessage>): UpdateClass {
    const known = this.#aliveMessages.get(subject)
    // Distinguish a removed member from an unknown one. For an unknown member, the caller asks a
    // peer for that member's state. For a removed member, the reply would contain this suspect
    // message again and cause an endless loop.
    if (known === undefined) {
      return this.isForgotten(subject, incarnation) ? 'forgotten-node' : 'unknown-node'
    }
    if (incarnation !== known.incarnation || known.isLeaving) return 'known'
    const suspectMessages = this.#suspicions.get(subject)?.suspectMessages ?? []
    const isOld = suspectMessages.some((suspectMessage) => suspectMessage.reporter === reporter)
    return isOld || suspectMessages.length >= this.#maxReporters ? 'known' : 'new'
  }

  /** Stores a member's new SWIM alive message. The member is then no longer suspect or dead. */
  announce(aliveMessage: AliveMessage): void {
    const { node } = aliveMessage
    const before = this.#aliveMessages.get(node)
    if (before === undefined) this.#nodes.push(node)
    this.#leftCount += Number(aliveMessage.isLeaving) - Number(before?.isLeaving ?? false)
    this.#change(node, () => {
      this.#aliveMessages.set(node, aliveMessage)
      this.#suspicions.delete(node)
      this.#forgotten.delete(node)
    })
  }

  /**
   * Stores a new SWIM suspect message, and returns all current suspect messages about that member.
   */
  suspect(suspectMessage: SuspectMessage, nowMs: number): Suspicion {
    const { subject } = suspectMessage
    const before = this.#suspicions.get(subject)
    const suspicion = {
      suspectMessages: [...(before?.suspectMessages ?? []), suspectMessage],
      sinceMs: before?.sinceMs ?? nowMs,
      isDead: before?.isDead ?? false,
    }
    this.#change(subject, () => this.#suspicions.set(subject, suspicion))
    return suspicion
  }

  /** Marks a suspect member as dead when its suspicion timeout expires. */
  declareDead(node: NodeId): void {
    const suspicion = this.#suspicions.get(node)
    if (suspicion === undefined) return
    this.#suspicions.set(node, { ...suspicion, isDead: true })
    this.#onChange(node)
  }

  /** Notes that this node's copy of a member's gossip records is up to date as of `version`. */
  setStoredVersion(node: NodeId, version: number): void {
    this.#change(node, () => this.#storedVersions.set(node, version))
  }

  /**
   * Removes a node from the member list.
   *
   * @param untilMs the time until which messages with the node's current SWIM incarnation number
   * are rejected, so that they cannot add it again; if undefined, the node may rejoin at once
   */
  forget(node: NodeId, untilMs: number | undefined): void {
    const aliveMessage = this.#aliveMessages.get(node)
    if (aliveMessage === undefined) return
    if (aliveMessage.isLeaving) this.#leftCount--
    this.#change(node, () => {
      this.#aliveMessages.delete(node)
      this.#suspicions.delete(node)
      this.#storedVersions.delete(node)
    })
    this.#nodes = this.#nodes.filter((other) => other !== node)
    if (untilMs !== undefined) this.blockRejoin(node, aliveMessage.incarnation, untilMs)
  }

  /**
   * Returns the nodes that were removed from the member list and whose old gossip messages are
   * still ignored, so that those messages cannot add them again.
   */
  forgottenNodes(): Iterable<NodeId> {
    return this.#forgotten.keys()
  }

  /**
   * Prevents old messages from adding a removed member again. Until the time `untilMs`, messages
   * about the member are rejected unless their SWIM incarnation number is higher than
   * `incarnation`.
   */
  blockRejoin(node: NodeId, incarnation: number, untilMs: number): void {
    this.#forgotten.set(node, { incarnation, untilMs })
    const [oldest] = this.#forgotten.keys()
    if (this.#forgotten.size > MAX_FORGOTTEN && oldest !== undefined) this.#forgotten.delete(oldest)
  }

  /**
   * Removed members are remembered for a while, so that old gossip messages cannot add them back.
   * This method drops the entries for which that time has passed.
   */
  expireForgotten(nowMs: number): void {
    for (const [node, { untilMs }] of this.#forgotten) {
      if (untilMs <= nowMs) this.#forgotten.delete(node)
    }
  }

  /**
   * Returns the summary of a member that two nodes compare to find differences in their member
   * lists.
   */
  rowOf(node: NodeId): MemberSummary | undefined {
    const aliveMessage = this.#aliveMessages.get(node)
    if (aliveMessage === undefined) return undefined
    const { incarnation } = aliveMessage
    return {
      node,
      incarnation,
      isSuspected: this.#suspicions.has(node),
      storedVersion: this.storedVersionOf(node),
    }
  }

  #change(node: NodeId, change: () => void): void {
    const before = this.rowOf(node)
    if (before !== undefined) this.digests.toggle(before)
    change()
    const after = this.rowOf(node)
    if (after !== undefined) this.digests.toggle(after)
    this.#onChange(node)
  }
}

/**
 * The SWIM suspect messages that report a member as failed. They are kept when the member is
 * declared dead, and discarded if it announces that it is alive.
 */
export interface Suspicion {
  readonly suspectMessages: readonly SuspectMessage[]
  readonly sinceMs: number
  readonly isDead: boolean
}

/**
 * Returns the time from the first suspect message about a member until it is declared dead. The
 * time shrinks logarithmically with the number of nodes that suspect the member.
 *
 * **Source:** Lifeguard (arXiv 1707.00788) §IV-B
 */
export function suspicionTimeoutMs(
  settings: EngineSettings,
  { reporters, nodes }: { readonly reporters: number; readonly nodes: number },
): number {
  const minMs = settings.minSuspicionMs * Math.max(1, Math.log10(Math.max(1, nodes)))
  const maxMs = minMs * settings.suspicionFactor
  const expected = Math.max(1, Math.min(settings.maxReporters, nodes - 2) - 1)
  const share = Math.log(Math.max(1, reporters)) / Math.log(expected + 1)
  return Math.max(minMs, maxMs - (maxMs - minMs) * share)
}
