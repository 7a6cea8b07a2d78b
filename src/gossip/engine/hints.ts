/**
 * Forwards events from the Mesos masters to the node that they concern. A hint is a message that
 * makes a node poll its Mesos agent immediately. Losing one is harmless, and a burst of hints is
 * coalesced into one message per {@link MESOS_POLL_HINT_COOLDOWN_MS}. The report that a Mesos agent
 * is gone is sent once, over TCP.
 */
import type { NodeId } from '../../model/node.ts'
import { isMesosAgentId } from '../wire/codec.ts'
import type { MesosAgentGoneMessage, MessageKind } from '../wire/messages.ts'
import type { GossipEngineSharedState } from './context.ts'
import type { MessageDestination } from './effects.ts'

/** The minimum interval between two hints (prompts to poll the Mesos agent) to the same node. */
export const MESOS_POLL_HINT_COOLDOWN_MS = 5

/** Forwards a Mesos master's reports (tasks changed, agent gone) to the affected node. */
export class MesosEventForwarder {
  readonly #ctx: GossipEngineSharedState
  /**
   * The nodes that were just asked to poll their Mesos agent, for rate limiting. `isPending` is
   * true if another request must be sent when the rate limit allows it.
   */
  readonly #cooldowns = new Map<NodeId, { isPending: boolean }>()

  constructor(ctx: GossipEngineSharedState) {
    this.#ctx = ctx
  }

  /**
   * Prompts an alive member to poll its Mesos agent, at most once per
   * `MESOS_POLL_HINT_COOLDOWN_MS`.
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
    timers.after(MESOS_POLL_HINT_COOLDOWN_MS, () => {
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

  /** Handles a peer's prompt to poll the local Mesos agent. Non-members are rejected. */
  onHint(from: NodeId): void {
    if (this.#isMember(from, 'hint')) this.#ctx.step.emit({ kind: 'hinted', from })
  }

  /** Emits an event for a peer's report that a Mesos agent, possibly the local one, is gone. */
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
