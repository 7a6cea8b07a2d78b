/**
 * Forwards two kinds of events from the Mesos masters to the affected node:
 *
 * - A task has changed. The node is sent a "hint", a message that makes it poll its Mesos agent
 *   immediately. Losing a hint is harmless. A node is sent at most one hint per
 *   {@link MESOS_POLL_REQUEST_COOLDOWN_MS}.
 * - The node's Mesos agent is permanently gone. This report is sent once, over TCP.
 */
import type { NodeId } from '../../model/node.ts'
import { isMesosAgentId } from '../wire/codec.ts'
import type { MesosAgentGoneMessage, MessageKind } from '../wire/messages.ts'
import type { GossipEngineSharedState } from './context.ts'
import type { MessageDestination } from './effects.ts'

/** The minimum interval between two hints (prompts to poll the Mesos agent) to the same node. */
export const MESOS_POLL_REQUEST_COOLDOWN_MS = 5

/** Forwards a Mesos master's reports (tasks changed, agent gone) to the affected node. */
export class MesosEventForwarder {
  readonly #ctx: GossipEngineSharedState
  /**
   * Rate-limits the messages that ask a node to poll its Mesos agent. A node has an entry here for
   * a short time after each such message. `isPending` is true if another message must be sent when
   * that time ends.
   */
  readonly #cooldowns = new Map<NodeId, { isPending: boolean }>()

  constructor(ctx: GossipEngineSharedState) {
    this.#ctx = ctx
  }

  /**
   * Asks another node to poll its Mesos agent now. Nothing is sent unless that node is alive.
   * Requests to the same node are rate-limited.
   */
  send(node: NodeId): void {
    const { outbox, timers } = this.#ctx
    const active = this.#cooldowns.get(node)
    if (active !== undefined) {
      active.isPending = true
      return
    }
    const to = this.#aliveMembers(node)
    if (to === undefined) return
    outbox.urgent(to, { kind: 'hint' })
    const cooldown = { isPending: false }
    this.#cooldowns.set(node, cooldown)
    timers.after(MESOS_POLL_REQUEST_COOLDOWN_MS, () => {
      this.#cooldowns.delete(node)
      if (cooldown.isPending) this.send(node)
    })
  }

  /** Notifies an alive member that a Mesos master reported the member's Mesos agent as gone. */
  sendAgentGone(node: NodeId, agent: string): void {
    const to = this.#aliveMembers(node)
    if (to !== undefined && isMesosAgentId(agent)) {
      this.#ctx.outbox.bulk(to, { kind: 'agent-gone', agent })
    }
  }

  /**
   * Handles a peer's request that this node poll its Mesos agent. The request is rejected if the
   * sender is not a cluster member.
   */
  onHint(from: NodeId): void {
    if (this.#isMember(from, 'hint')) this.#ctx.step.emit({ kind: 'hinted', from })
  }

  /**
   * Handles a peer's report that a Mesos agent was removed from the cluster, by passing it on as an
   * `agent-gone` event. The removed agent may be this node's own.
   */
  onAgentGone(from: NodeId, { agent }: MesosAgentGoneMessage): void {
    if (!this.#isMember(from, 'agent-gone')) return
    this.#ctx.step.emit({ kind: 'agent-gone', from, agent })
  }

  #aliveMembers(node: NodeId): MessageDestination | undefined {
    const { self, membership } = this.#ctx
    if (node === self || membership.stateOf(node) !== 'alive') return undefined
    return this.#ctx.destinationOf(node)
  }

  #isMember(from: NodeId, message: MessageKind): boolean {
    const { membership, step } = this.#ctx
    if (membership.aliveMessageOf(from) !== undefined) return true
    step.emit({ kind: 'rejected', from, reason: 'unknown-node', message })
    return false
  }
}
