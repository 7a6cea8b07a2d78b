/**
 * Verifies the signatures of gossip messages that suspect or evict a node.
 *
 * The signer's public key normally comes from the member list. After a long network partition, this
 * node may have removed the signer from that list. The key then comes from `RejoinTracker`.
 * This node can thus still verify and refute a message in which the removed node suspects it of
 * having failed.
 */
import type { NodeId } from '../../../model/node.ts'
import type { AliveMessage, EvictionMessage, SuspectMessage } from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { StatusExchange } from './local-member.ts'

interface ForgottenMember {
  readonly aliveMessage: AliveMessage
  readonly promptedMs: number
}

/**
 * When a node that was removed from the member list makes contact again, this node asks it to
 * rejoin, at most once per this interval. Without the limit, two nodes that have removed each other
 * would exchange such requests forever.
 */
const PROMPT_INTERVAL_MS = 1000
const MAX_FORGOTTEN_MEMBERS = 256

/**
 * Tracks nodes that contact this node after they were removed from its member list, e.g. after a
 * long partition. Each such node is asked to rejoin. Its public key is kept too, because it may
 * send a signed message that suspects this node of having failed.
 */
export class RejoinTracker {
  readonly #ctx: EngineContext
  readonly #forgottenMembers = new Map<NodeId, ForgottenMember>()

  constructor(ctx: EngineContext) {
    this.#ctx = ctx
  }

  publicKeyOf(node: NodeId): Uint8Array | undefined {
    return this.#forgottenMembers.get(node)?.aliveMessage.publicKey
  }

  /**
   * Makes a removed member rejoin, by sending it a SWIM suspect message about itself. The member
   * refutes that with a higher incarnation number, which all nodes accept.
   */
  promptRejoin(aliveMessage: AliveMessage): void {
    const { membership, signer, outbox, self, step } = this.#ctx
    const { node, endpoint, incarnation } = aliveMessage
    const own = membership.aliveMessageOf(self)
    const promptedMs = this.#forgottenMembers.get(node)?.promptedMs ?? Number.NEGATIVE_INFINITY
    if (own === undefined || step.nowMs - promptedMs < PROMPT_INTERVAL_MS) return
    this.#forgottenMembers.delete(node)
    this.#forgottenMembers.set(node, { aliveMessage, promptedMs: step.nowMs })
    const [oldest] = this.#forgottenMembers.keys()
    if (this.#forgottenMembers.size > MAX_FORGOTTEN_MEMBERS && oldest !== undefined) {
      this.#forgottenMembers.delete(oldest)
    }
    const suspicion = { kind: 'suspect', subject: node, incarnation, reporter: self } as const
    outbox.urgent({ node, endpoint }, own, signer.sign<SuspectMessage>(suspicion))
  }

  /**
   * Tells `node`, which suspects that this node has failed, that this node is alive. `node` was
   * removed from the member list and so receives no broadcasts. The SWIM alive message is therefore
   * sent to it directly.
   */
  sendRefutation(node: NodeId): void {
    const { membership, outbox, self } = this.#ctx
    const endpoint = this.#forgottenMembers.get(node)?.aliveMessage.endpoint
    const own = membership.aliveMessageOf(self)
    if (endpoint !== undefined && own !== undefined) outbox.urgent({ node, endpoint }, own)
  }
}

/** Verifies messages that one node signs about another: suspect messages and evictions. */
export class ReportVerifier {
  readonly #ctx: EngineContext
  readonly #memberRequests: StatusExchange
  readonly #forgottenMembers: RejoinTracker

  constructor(
    ctx: EngineContext,
    {
      memberRequests,
      forgottenMembers,
    }: {
      readonly memberRequests: StatusExchange
      readonly forgottenMembers: RejoinTracker
    },
  ) {
    this.#ctx = ctx
    this.#memberRequests = memberRequests
    this.#forgottenMembers = forgottenMembers
  }

  /**
   * Verifies a message's signature. If the author's public key is unknown, requests it from the
   * sender and returns false.
   */
  isSigned(from: NodeId, signedMessage: SuspectMessage | EvictionMessage): boolean {
    const { membership, signer, step, self } = this.#ctx
    const author = signedMessage.kind === 'suspect' ? signedMessage.reporter : signedMessage.issuer
    const suspectsThisNode = signedMessage.kind === 'suspect' && signedMessage.subject === self
    const publicKey =
      membership.aliveMessageOf(author)?.publicKey ??
      (suspectsThisNode ? this.#forgottenMembers.publicKeyOf(author) : undefined)
    if (publicKey === undefined) {
      this.#memberRequests.want(from, author)
      return false
    }
    if (signer.isValid(signedMessage, publicKey)) return true
    step.emit({ kind: 'rejected', from, reason: 'bad-signature', message: signedMessage.kind })
    return false
  }
}
