/** A fixture for the failure detector: a prober, its target and some relays. */

import type { Protocols } from '../../../src/gossip/engine/engine.ts'
import type { EngineSettings } from '../../../src/gossip/engine/settings.ts'
import type { Message, VersionNotice } from '../../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { EngineHarness, overrideGetter } from './harness.ts'

/** How the relays react to a ping request: with an ack, a nack or no report. */
export type RelayBehaviour = 'answered' | 'unanswered' | 'silent'

/** A node that probes `subject` and can use the relays. */
export class ProberFixture {
  readonly harness: EngineHarness
  readonly subject: NodeId
  readonly relays: readonly NodeId[]
  readonly health: Protocols['health']
  readonly prober: Protocols['prober']
  readonly suspected: { readonly node: NodeId; readonly atMs: number }[] = []
  news: VersionNotice[] = []

  constructor(relayCount: number, settings: Partial<EngineSettings> = {}) {
    this.harness = new EngineHarness('self', settings)
    const names = Array.from({ length: relayCount }, (_, number) => `relay ${number}`)
    const [subject = this.harness.ctx.self, ...relays] = this.harness.addMembers(
      'subject',
      ...names,
    )
    this.subject = subject
    this.relays = relays
    const { peers } = this.harness.ctx
    const { health, prober, links, updates } = this.harness.modules
    this.health = health
    this.prober = prober
    links.takeHave = () => this.news.splice(0)
    overrideGetter(peers, 'all', () => new Set([subject, ...relays]))
    updates.suspect = (node) => this.suspected.push({ node, atMs: this.harness.nowMs })
  }

  probe(): void {
    this.harness.call(() => this.prober.probe(this.subject))
  }

  /** Delivers an ack from the target. */
  answer(sequence: number, from: NodeId = this.subject): void {
    const digest = { high: 0, low: 0 }
    this.harness.call(() => this.prober.onAck(from, { kind: 'ack', sequence, digest }))
  }

  /** Delivers an ack for the first ping after this delay. */
  answerAfter(durationMs: number): void {
    const [ping] = this.harness.take('ping')
    this.harness.pass(durationMs)
    this.answer(ping?.message.sequence ?? -1)
  }

  /** Advances the clock while the relays react immediately with the given behaviour. */
  pass(durationMs: number, behaviour: RelayBehaviour): Message[] {
    const sent: Message[] = []
    for (let ms = 0; ms < durationMs; ms++) {
      this.harness.pass(1)
      const requests = this.harness.take('ping-request')
      sent.push(...this.harness.sent.splice(0).map(({ message }) => message))
      for (const { to, message } of requests) {
        sent.push(message)
        if (behaviour === 'silent') continue
        const { sequence } = message
        const report = { kind: 'ping-report', sequence, isAcked: behaviour === 'answered' } as const
        this.harness.call(() => this.prober.onReport(to as NodeId, report))
      }
    }
    return sent
  }
}
