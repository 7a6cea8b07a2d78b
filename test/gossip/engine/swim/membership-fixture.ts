/** A fixture for a node that receives membership messages. */

import type { EngineEvent } from '../../../../src/gossip/engine/effects.ts'
import type { Protocols } from '../../../../src/gossip/engine/engine.ts'
import { dispatchMessage } from '../../../../src/gossip/engine/engine.ts'
import type {
  AliveMessage,
  EvictionMessage,
  SuspectMessage,
} from '../../../../src/gossip/wire/messages.ts'
import type { MemberState, NodeId } from '../../../../src/model/node.ts'
import { EngineHarness } from '../harness.ts'
import { announce, endpointOf, nodeOf, signerOf, suspect } from '../nodes.ts'

type SignedMessage = AliveMessage | SuspectMessage | EvictionMessage

export const RETENTION_MS = 200_000

/** Records the node's reactions instead of performing them. */
export class MembershipFixture {
  readonly harness: EngineHarness = new EngineHarness('self', { retentionMs: RETENTION_MS })
  readonly ctx = this.harness.ctx
  readonly modules: Protocols = this.harness.modules
  readonly flooded: { readonly kind: string; readonly source: NodeId | undefined }[] = []
  readonly refuted: number[] = []
  /** The member requests, as pairs of the peer and the requested node. */
  readonly wanted: (readonly [NodeId, NodeId])[] = []
  readonly probed: NodeId[] = []
  readonly forgotten: NodeId[] = []

  /** @param names the names of the other members */
  constructor(...names: readonly string[]) {
    this.harness.addMembers(...names)
    const { membership } = this.ctx
    const { broadcaster, localMember, memberRequests, prober, updates } = this.modules
    broadcaster.flood = ({ kind }, source) => this.flooded.push({ kind, source })
    localMember.refute = (incarnation) => this.refuted.push(incarnation)
    memberRequests.want = (peer, node) => this.wanted.push([peer, node])
    prober.probe = (node) => this.probed.push(node)
    this.modules.forget = (node) => {
      this.forgotten.push(node)
      updates.drop(node)
      membership.forget(node, this.harness.nowMs + 7 * RETENTION_MS)
    }
  }

  receive(from: string, ...messages: readonly SignedMessage[]): void {
    const input = {
      kind: 'received',
      from: nodeOf(from),
      endpoint: endpointOf(99),
      messages,
    } as const
    this.harness.call(() => {
      for (const message of messages) dispatchMessage(this.modules, input, message)
    })
  }

  stateOf(name: string): MemberState | undefined {
    return this.ctx.membership.stateOf(nodeOf(name))
  }

  markSuspect(name: string): void {
    this.ctx.membership.suspect(suspect(signerOf('a'), nodeOf(name)), this.harness.nowMs)
  }

  kill(name: string): void {
    this.markSuspect(name)
    this.ctx.membership.declareDead(nodeOf(name))
  }

  leave(name: string): void {
    this.ctx.membership.announce(announce(signerOf(name), { incarnation: 2, isLeaving: true }))
  }

  /** Returns and clears the kinds of the collected events, with the reason of each rejection. */
  takeEvents(): string[] {
    const textOf = (event: EngineEvent) =>
      event.kind === 'rejected' ? `rejected ${event.reason}` : event.kind
    return this.harness.takeEvents().map(textOf)
  }
}
