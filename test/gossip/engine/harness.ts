/**
 * The modules of an engine that is not started. Tests call a module, advance the clock and inspect
 * the sent messages.
 */

import { EngineContext } from '../../../src/gossip/engine/context.ts'
import type { Channel, EngineEvent } from '../../../src/gossip/engine/effects.ts'
import { createProtocols, type Protocols } from '../../../src/gossip/engine/engine.ts'
import { ENGINE_DEFAULTS, type EngineSettings } from '../../../src/gossip/engine/settings.ts'
import type { Message, MessageKind } from '../../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../../src/model/node.ts'
import type { ClusterRecord, GossipRecordId } from '../../../src/model/record.ts'
import { announce, endpointOf, signerOf } from './nodes.ts'

/** A message that the engine sent. */
export interface Sent {
  readonly atMs: number
  /** The node id, or the endpoint as text if the id is unknown. */
  readonly to: string
  readonly channel: Channel
  readonly message: Message
}

/** Engine modules with a manual clock. */
export class EngineHarness {
  readonly ctx: EngineContext
  readonly modules: Protocols
  readonly sent: Sent[] = []
  readonly events: EngineEvent[] = []
  readonly rows: (readonly [GossipRecordId, ClusterRecord | undefined])[] = []
  /** The members whose host answers probes, whether or not their daemon runs. */
  readonly runningHosts = new Set<NodeId>()
  completions = 0
  #nowMs = 0

  constructor(name = 'self', settings: Partial<EngineSettings> = {}, firstVersion = 1) {
    const options = {
      signer: signerOf(name),
      endpoint: endpointOf(1),
      incarnation: 1,
      firstVersion,
      seed: 7,
      isHostUp: (node: NodeId) => this.runningHosts.has(node),
      settings: { ...ENGINE_DEFAULTS, ...settings },
    }
    this.ctx = new EngineContext(options)
    this.modules = createProtocols(this.ctx, options)
    this.modules.localMember.start()
  }

  get nowMs(): number {
    return this.#nowMs
  }

  /** Adds the named nodes as members and returns their ids. */
  addMembers(...names: readonly string[]): NodeId[] {
    const nodes = names.map((name, index) => {
      const aliveMessage = announce(signerOf(name), { endpoint: endpointOf(index + 2) })
      this.ctx.membership.announce(aliveMessage)
      return aliveMessage.node
    })
    this.ctx.updateRings()
    return nodes
  }

  /** Runs one engine step: calls `run`, fires due timers and flushes the outbox. */
  call<T>(run: () => T): T {
    const { step, timers, outbox } = this.ctx
    step.begin(this.#nowMs)
    const outcome = run()
    timers.fire()
    this.ctx.updateRings()
    outbox.flush((effect) => step.effect(effect))
    for (const effect of step.end(undefined)) {
      if (effect.kind === 'event') this.events.push(effect.event)
      else if (effect.kind === 'complete') this.completions++
      else if (effect.kind === 'records') this.rows.push(...effect.changes)
      else if (effect.kind === 'send') {
        const to = effect.to.node ?? `${effect.to.endpoint.address}:${effect.to.endpoint.port}`
        const { channel } = effect
        for (const message of effect.messages) {
          this.sent.push({ atMs: this.#nowMs, to, channel, message })
        }
      }
    }
    return outcome
  }

  /** Advances the clock and fires each timer at its due time. */
  pass(durationMs: number): void {
    const endMs = this.#nowMs + durationMs
    for (;;) {
      const dueMs = this.ctx.timers.nextDueMs
      if (dueMs > endMs) break
      this.#nowMs = Math.max(this.#nowMs, dueMs)
      this.call(() => undefined)
    }
    this.#nowMs = endMs
    this.call(() => undefined)
  }

  /** Advances the clock without a step, as in a stall, and then runs one step. */
  stall(durationMs: number): void {
    this.#nowMs += durationMs
    this.call(() => undefined)
  }

  /** Removes and returns the sent messages of one kind. */
  take<K extends MessageKind>(kind: K): (Sent & { message: Extract<Message, { kind: K }> })[] {
    const isOfKind = (sent: Sent): sent is Sent & { message: Extract<Message, { kind: K }> } =>
      sent.message.kind === kind
    const taken = this.sent.filter(isOfKind)
    const rest = this.sent.filter((sent) => !isOfKind(sent))
    this.sent.splice(0, this.sent.length, ...rest)
    return taken
  }

  /** Returns and clears the collected events. */
  takeEvents(): EngineEvent[] {
    return this.events.splice(0)
  }
}

/** Overrides a getter of a module. */
export function overrideGetter<T, K extends keyof T>(part: T, name: K, get: () => T[K]): void {
  Object.defineProperty(part, name, { get })
}
