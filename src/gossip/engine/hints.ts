/**
 * Sends a hint to a node on which the Mesos masters report a changed task. The hint makes it poll
 * its Mesos agent immediately. Losing one is harmless.
 */
import type { NodeId } from '../../model/node.ts'
import type { EngineContext } from './context.ts'
import type { Recipient } from './effects.ts'

/** The minimum interval between two hints (prompts to poll the Mesos agent) to the same node. */
export const HINT_COOLDOWN_MS = 5

export class HintForwarder {
  readonly #ctx: EngineContext
  /**
   * Rate-limits the messages that ask a node to poll its Mesos agent. A node has an entry here for
   * a short time after each such message. `isPending` is true if another message must be sent when
   * that time ends.
   */
  readonly #cooldowns = new Map<NodeId, { isPending: boolean }>()

  constructor(ctx: EngineContext) {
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
    timers.after(HINT_COOLDOWN_MS, () => {
      this.#cooldowns.delete(node)
      if (cooldown.isPending) this.send(node)
    })
  }

  /**
   * Handles a peer's request that this node poll its Mesos agent. The request is rejected if the
   * sender is not a cluster member.
   */
  onHint(from: NodeId): void {
    const { membership, step } = this.#ctx
    if (membership.aliveMessageOf(from) !== undefined) step.emit({ kind: 'hinted', from })
    else step.emit({ kind: 'rejected', from, reason: 'unknown-node', message: 'hint' })
  }

  #aliveMembers(node: NodeId): Recipient | undefined {
    const { self, membership } = this.#ctx
    if (node === self || membership.stateOf(node) !== 'alive') return undefined
    return this.#ctx.destinationOf(node)
  }
}
