/**
 * Applies SWIM's alive and suspect messages. A message that is new and correctly signed updates the
 * member list and is flooded to the peers. A suspect member is declared dead when its suspicion
 * timeout expires. A member that is dead or has left is removed (forgotten) after the retention
 * period. A suspicion of this node is refuted with a higher incarnation.
 */

import type { MemberState, NodeId } from '../../../model/node.ts'
import type { AliveMessage, SuspectMessage } from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { AntiEntropy } from '../replication/anti-entropy.ts'
import type { Broadcaster } from '../replication/broadcast.ts'
import type { Timer } from '../timers.ts'
import type { Evictions } from './evictions.ts'
import type { LocalMember, StatusExchange } from './local-member.ts'
import { suspicionTimeoutMs } from './members.ts'
import type { RejoinTracker, ReportVerifier } from './verifier.ts'

interface MembershipUpdatesDependencies {
  readonly verifier: ReportVerifier
  readonly broadcaster: Broadcaster
  readonly localMember: LocalMember
  readonly memberRequests: StatusExchange
  readonly forgottenMembers: RejoinTracker
  readonly evictions: Evictions
  readonly antiEntropy: AntiEntropy
  readonly forget: (node: NodeId) => void
  /** Returns true while this node downloads the state of a large cluster that it is joining. */
  readonly isCatchingUp: () => boolean
}

/** Drives the state transitions of members: alive, suspect, dead or left, and finally removed. */
export class MemberUpdates {
  readonly #ctx: EngineContext
  readonly #verifier: ReportVerifier
  readonly #broadcaster: Broadcaster
  readonly #localMember: LocalMember
  readonly #memberRequests: StatusExchange
  readonly #forgottenMembers: RejoinTracker
  readonly #evictions: Evictions
  readonly #antiEntropy: AntiEntropy
  readonly #forget: (node: NodeId) => void
  readonly #isCatchingUp: () => boolean
  /** One timer per member: it declares a suspect member dead, or removes a dead or left member. */
  readonly #timers = new Map<NodeId, Timer>()

  constructor(ctx: EngineContext, dependencies: MembershipUpdatesDependencies) {
    this.#ctx = ctx
    this.#verifier = dependencies.verifier
    this.#broadcaster = dependencies.broadcaster
    this.#localMember = dependencies.localMember
    this.#memberRequests = dependencies.memberRequests
    this.#forgottenMembers = dependencies.forgottenMembers
    this.#evictions = dependencies.evictions
    this.#antiEntropy = dependencies.antiEntropy
    this.#forget = dependencies.forget
    this.#isCatchingUp = dependencies.isCatchingUp
  }

  onAlive(from: NodeId, aliveMessage: AliveMessage): void {
    const { membership, signer, step, self } = this.#ctx
    const { node } = aliveMessage
    if (node === self) {
      this.#onOwnAlive(aliveMessage)
      return
    }
    if (this.#ctx.isRevoked(node, aliveMessage.keyProof)) {
      step.emit({ kind: 'rejected', from, reason: 'revoked-node', message: 'alive' })
      return
    }
    const verdict = membership.classifyAlive(aliveMessage)
    if (verdict === 'known') return
    if (!signer.isValid(aliveMessage, aliveMessage.publicKey)) {
      step.emit({ kind: 'rejected', from, reason: 'bad-signature', message: 'alive' })
      return
    }
    if (verdict === 'forgotten-node') {
      step.emit({ kind: 'rejected', from, reason: 'forgotten-node', message: 'alive' })
      if (from !== node) this.#evictions.notifyStalePeer(from, node, aliveMessage.incarnation)
      // This node has removed the sender from its member list. Ask the sender to rejoin, unless it
      // is leaving the cluster.
      else if (!aliveMessage.isLeaving) this.#forgottenMembers.promptRejoin(aliveMessage)
      return
    }
    const before = membership.stateOf(node)
    membership.announce(aliveMessage)
    this.#timers.get(node)?.cancel()
    this.#timers.delete(node)
    // Forward the message to the neighbours, unless this node loaded it from its own disk at
    // startup or downloaded it as part of the member list.
    const isDownloaded = before === undefined && from !== node && this.#isCatchingUp()
    if (from !== self && !isDownloaded) this.#broadcaster.flood(aliveMessage, from)
    this.#onTransition(node, before, from)
  }

  onSuspect(from: NodeId, suspectMessage: SuspectMessage): void {
    const { membership, step, self } = this.#ctx
    const { subject, incarnation, reporter } = suspectMessage
    if (subject === self) {
      const own = membership.aliveMessageOf(self)?.incarnation ?? 0
      // A peer suspects this node, using a higher SWIM incarnation number than this node's current
      // one. This node may have used that number before a restart. Ask the peer for proof: this
      // node's own signed alive message with that number.
      if (incarnation > own) this.#memberRequests.want(from, self)
      if (incarnation !== own) return
      // A member may still hold the suspicion of a reporter that has been removed, whose key is gone.
      const isOrphan =
        membership.stateOf(reporter) === undefined && membership.stateOf(from) !== undefined
      if (!this.#verifier.isSigned(from, suspectMessage) && !isOrphan) return
      this.#localMember.refute(incarnation, reporter)
      this.#forgottenMembers.sendRefutation(reporter)
      return
    }
    const verdict = membership.classifySuspect(suspectMessage)
    if (verdict === 'unknown-node') this.#memberRequests.want(from, subject)
    if (verdict !== 'new' || !this.#verifier.isSigned(from, suspectMessage)) return
    const isFirst = membership.suspicionOf(subject) === undefined
    const suspicion = membership.suspect(suspectMessage, step.nowMs)
    this.#broadcaster.flood(suspectMessage, from)
    if (isFirst) step.emit({ kind: 'suspected', node: subject, reporter })
    if (!suspicion.isDead) this.#scheduleDeath(subject)
  }

  /** Marks a member as suspect because it did not answer this node's pings, and broadcasts that. */
  suspect(subject: NodeId): void {
    const { membership, signer, self } = this.#ctx
    const incarnation = membership.aliveMessageOf(subject)?.incarnation
    if (incarnation === undefined) return
    const unsigned = { kind: 'suspect', subject, incarnation, reporter: self } as const
    if (membership.classifySuspect(unsigned) !== 'new') return
    this.onSuspect(self, signer.sign<SuspectMessage>(unsigned))
  }

  /**
   * Restarts the timer of a member that was loaded from disk. When the timer expires, a suspect
   * member is declared dead, and a dead or departed member is removed from the member list.
   */
  resumeTimer(node: NodeId): void {
    const state = this.#ctx.membership.stateOf(node)
    this.drop(node)
    if (state === 'suspect') this.#scheduleDeath(node)
    if (state === 'dead' || state === 'left') this.#scheduleForgetting(node)
  }

  /** Cancels the timer of a node that was removed from the member list. */
  drop(node: NodeId): void {
    this.#timers.get(node)?.cancel()
    this.#timers.delete(node)
  }

  /**
   * Handles a received SWIM alive message that describes this node. Peers may still hold such a
   * message from before this node's restart. If the old message could override the current one,
   * this node announces a higher incarnation number.
   */
  #onOwnAlive(aliveMessage: AliveMessage): void {
    const { membership, signer, self } = this.#ctx
    const own = membership.aliveMessageOf(self)
    if (own === undefined || aliveMessage.incarnation < own.incarnation) return
    const isSame = Buffer.compare(aliveMessage.signature, own.signature) === 0
    if (isSame || !signer.isValid(aliveMessage, own.publicKey)) return
    this.#localMember.refute(aliveMessage.incarnation, self)
  }

  #onTransition(node: NodeId, before: MemberState | undefined, from: NodeId): void {
    const { step, membership } = this.#ctx
    const after = membership.stateOf(node)
    if (after === 'left') {
      if (before !== 'left') step.emit({ kind: 'left', node })
      this.#scheduleForgetting(node)
      return
    }
    if (before === undefined) step.emit({ kind: 'joined', node })
    else if (before !== 'alive') step.emit({ kind: 'refuted', node })
    if (before === 'dead' && from === node) this.#antiEntropy.open(node)
  }

  #scheduleDeath(node: NodeId): void {
    const { membership, timers, step, settings } = this.#ctx
    const suspicion = membership.suspicionOf(node)
    if (suspicion === undefined) return
    this.#timers.get(node)?.cancel()
    const reporters = suspicion.suspectMessages.length
    const dueMs =
      suspicion.sinceMs + suspicionTimeoutMs(settings, { reporters, nodes: membership.size })
    const timer = timers.after(Math.max(0, dueMs - step.nowMs), () => {
      membership.declareDead(node)
      step.emit({ kind: 'dead', node })
      this.#scheduleForgetting(node)
    })
    this.#timers.set(node, timer)
  }

  #scheduleForgetting(node: NodeId): void {
    const { timers, settings } = this.#ctx
    if (this.#evictions.isEvicted(node)) {
      this.#forget(node)
      return
    }
    this.#timers.get(node)?.cancel()
    this.#timers.set(
      node,
      timers.after(settings.retentionMs, () => {
        if (this.#ctx.isHostUp(node)) this.#scheduleForgetting(node)
        else this.#forget(node)
      }),
    )
  }
}
