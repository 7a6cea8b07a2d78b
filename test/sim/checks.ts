/**
 * Checks the invariants of `docs/design/gossip.md` after each step, on the rows that the step
 * changed.
 */

import type { Effect, EngineEvent, EngineInput } from '../../src/gossip/engine/effects.ts'
import type { GossipEngine } from '../../src/gossip/engine/engine.ts'
import type { EngineSettings } from '../../src/gossip/engine/settings.ts'
import { messageSize } from '../../src/gossip/wire/codec.ts'
import type { Message, SignedMessage } from '../../src/gossip/wire/messages.ts'
import type { Member, NodeId } from '../../src/model/node.ts'
import type { Host } from './host.ts'
import { Oracle } from './oracle.ts'
import type { Simulation, Watcher } from './simulation.ts'
import { differenceOf, View } from './views.ts'
import { Violation } from './violation.ts'

/** The assumptions of a run that enable additional checks. */
export interface Expectations {
  /** True if no faults are injected, so that no node may become suspect. */
  readonly isFaultless: boolean
  /** True if no host tampers with messages, so that no signature may be invalid. */
  readonly isHonest: boolean
}

/** A host may run this many steps per second, plus `STEPS_PER_NODE` for each node. */
const STEPS_LIMIT = 5000
const STEPS_PER_NODE = 100

/** A forgotten incarnation is rejected for this many retention periods. */
const FORGOTTEN_RETENTIONS = 7

/** The counts of events and rejections, for the report. */
export interface Tally {
  readonly events: Map<EngineEvent['kind'], number>
  readonly rejected: Map<string, number>
}

interface Seen {
  readonly incarnation: number
  readonly held: number
  /** The time at which the member died or left, if it has. */
  readonly goneMs: number | undefined
  /** The time at which the member was forgotten, or undefined while it is a member. */
  readonly forgottenMs: number | undefined
}

/** Throws a {@link Violation} at the first step that breaks an invariant. */
export class Checks implements Watcher {
  readonly oracle: Oracle = new Oracle()
  readonly tally: Tally = { events: new Map(), rejected: new Map() }
  expects: Expectations = { isFaultless: false, isHonest: true }
  readonly #simulation: Simulation
  readonly #settings: EngineSettings
  readonly #names = new Map<NodeId, string>()
  /** Each daemon's highest incarnation and version per member, including forgotten members. */
  readonly #seen = new Map<Host, Map<NodeId, Seen>>()
  readonly #steps = new Map<Host, { second: number; count: number }>()

  constructor(simulation: Simulation) {
    this.#simulation = simulation
    this.#settings = simulation.options.engineSettings
  }

  /** True if a long-running daemon still has tombstones that it should have purged. */
  remembersTooLong({ node, startedMs }: Host): boolean {
    const { nowMs } = this.#simulation
    const oldMs = nowMs - 2 * this.#settings.retentionMs
    if (node === undefined || startedMs > oldMs) return false
    return this.oracle.remembersDeletionBefore(node, oldMs)
  }

  nameOf(node: NodeId): string {
    return this.#names.get(node) ?? node
  }

  onSigned(host: Host, signedMessage: SignedMessage): void {
    if (host.node !== undefined) this.#names.set(host.node, String(host))
    this.oracle.sign(signedMessage)
  }

  onStarted(host: Host): void {
    host.view = new View()
    this.#seen.set(host, new Map())
  }

  onHandled(host: Host, _input: EngineInput, effects: readonly Effect[]): void {
    const { engine, node } = host
    if (engine === undefined || node === undefined) return
    this.#countStep(host)
    const view = host.view
    const touched = view.apply(effects)
    this.oracle.endStep(host, view.recordsOf(node), this.#simulation.nowMs)
    for (const effect of effects) this.#checkEffect(host, effect)
    for (const owner of touched) {
      this.#checkMember(host, owner, view.members.get(owner))
      if (owner !== node) this.#checkRecords({ host, engine, view }, owner)
    }
  }

  #countStep(host: Host): void {
    const second = Math.floor(this.#simulation.nowMs / 1000)
    const steps = this.#steps.get(host)
    if (steps?.second !== second) {
      this.#steps.set(host, { second, count: 1 })
      return
    }
    const limit = STEPS_LIMIT + STEPS_PER_NODE * this.#simulation.hosts.length
    if (++steps.count > limit) throw new Violation('bounds', `${host} does not come to rest`)
  }

  #checkEffect(host: Host, effect: Effect): void {
    if (effect.kind === 'event') this.#checkEvent(host, effect.event)
    if (effect.kind !== 'send') return
    for (const message of effect.messages) this.#checkDeletions(host, message)
    if (effect.channel !== 'datagram') return
    const sizeBytes = effect.messages.reduce((sum, message) => sum + messageSize(message), 0)
    if (sizeBytes > this.#settings.datagramBytes) {
      const kinds = effect.messages.map(({ kind }) => kind)
      throw new Violation('bounds', `${host} sends a datagram of ${sizeBytes} bytes: ${kinds}`)
    }
  }

  /** Checks that purged tombstones are never sent. */
  #checkDeletions(host: Host, message: Message): void {
    if (message.kind !== 'delta') return
    const { signedDigest, records } = message
    if (
      !records.some(
        ({ isDeleted, version }) => isDeleted && version <= signedDigest.tombstoneHorizon,
      )
    )
      return
    throw new Violation(
      'bounds',
      `${host} sends deletions below the tombstone horizon of ${this.nameOf(signedDigest.node)}`,
    )
  }

  #checkEvent(host: Host, event: EngineEvent): void {
    const { events, rejected } = this.tally
    events.set(event.kind, (events.get(event.kind) ?? 0) + 1)
    if (event.kind === 'suspected') this.#checkSuspicion(host, event)
    if (event.kind === 'dead' || event.kind === 'left') this.#noteGone(host, event.node)
    if (event.kind === 'forgotten') this.#noteForgotten(host, event.node)
    // A node that stalled for the whole retention period forgets all peers.
    if (event.kind === 'stalled' && event.lateMs >= this.#settings.retentionMs) {
      this.#seen.set(host, new Map())
    }
    if (event.kind !== 'rejected') return
    const reason = `${event.reason} ${event.message}`
    rejected.set(reason, (rejected.get(reason) ?? 0) + 1)
    if (this.expects.isHonest && event.reason === 'bad-signature') {
      throw new Violation('origin', `${host} rejects a signature though all are honest`)
    }
  }

  #checkSuspicion(host: Host, event: Extract<EngineEvent, { kind: 'suspected' }>): void {
    if (this.expects.isFaultless) {
      throw new Violation(
        'accuracy',
        `${host} suspects ${this.nameOf(event.node)} (reported by ${this.nameOf(event.reporter)}) without a fault`,
      )
    }
    if (this.oracle.hasReported(event.reporter, event.node)) return
    const reporter = this.nameOf(event.reporter)
    throw new Violation(
      'origin',
      `${host} accepted a forged report by ${reporter} about ${this.nameOf(event.node)}`,
    )
  }

  #checkMember(host: Host, node: NodeId, member: Member | undefined): void {
    const seen = this.#seen.get(host)
    if (seen === undefined || node === host.node) return
    const before = seen.get(node)
    if (member === undefined) {
      if (before === undefined || before.forgottenMs !== undefined) return
      throw new Violation('eviction', `${host} lost ${this.nameOf(node)} without a word`)
    }
    this.#checkAlive(host, member)
    const { incarnation, replicatedVersion: held, state } = member
    const isGone = state === 'dead' || state === 'left'
    const goneMs = isGone ? (before?.goneMs ?? this.#simulation.nowMs) : undefined
    if (before !== undefined) this.#checkProgress(host, member, before)
    seen.set(node, { incarnation, held, goneMs, forgottenMs: undefined })
  }

  #noteGone(host: Host, node: NodeId): void {
    const seen = this.#seen.get(host)
    const before = seen?.get(node)
    if (before === undefined) return
    seen?.set(node, { ...before, goneMs: before.goneMs ?? this.#simulation.nowMs })
  }

  /** Uses the event, because the node may be a member again by the end of the step. */
  #noteForgotten(host: Host, node: NodeId): void {
    const seen = this.#seen.get(host)
    const before = seen?.get(node)
    if (before === undefined) return
    this.#checkForgetting(host, node, before)
    seen?.set(node, { ...before, held: 0, forgottenMs: this.#simulation.nowMs })
  }

  /**
   * A member may be forgotten only if it is dead or has left, after the retention period or an
   * eviction. A member that was restored from disk may be evicted in any state.
   */
  #checkForgetting(host: Host, node: NodeId, { incarnation, goneMs }: Seen): void {
    const what = `${host} forgets ${this.nameOf(node)}@${incarnation}`
    if (isOnDisk(host, node, incarnation) && this.oracle.isEvicted(node, incarnation)) return
    if (goneMs === undefined) throw new Violation('eviction', `${what}, which is not dead there`)
    const forMs = this.#simulation.nowMs - goneMs
    // Due times are sums on the host's clock, so allow for a rounding error.
    if (forMs >= this.#settings.retentionMs - 1) return
    if (this.oracle.isEvicted(node, incarnation)) return
    throw new Violation('eviction', `${what} after ${forMs} ms, and nobody evicted it`)
  }

  #checkProgress(host: Host, { id, incarnation, replicatedVersion }: Member, before: Seen): void {
    const name = this.nameOf(id)
    const forgottenForMs = this.#simulation.nowMs - (before.forgottenMs ?? this.#simulation.nowMs)
    if (forgottenForMs > FORGOTTEN_RETENTIONS * this.#settings.retentionMs) return
    if (before.forgottenMs !== undefined && incarnation <= before.incarnation) {
      throw new Violation(
        'resurrection',
        `${host} forgot ${name}@${before.incarnation} and knows it again as @${incarnation}`,
      )
    }
    if (incarnation < before.incarnation) {
      throw new Violation(
        'monotonicity',
        `${host} goes from incarnation ${before.incarnation} of ${name} back to ${incarnation}`,
      )
    }
    if (replicatedVersion < before.held) {
      throw new Violation(
        'monotonicity',
        `${host} goes from version ${before.held} of ${name} back to ${replicatedVersion}`,
      )
    }
  }

  #checkAlive(host: Host, member: Member): void {
    const published = this.oracle.aliveMessage(member.id, member.incarnation)
    const isStated =
      published !== undefined &&
      published.endpoint.address === member.endpoint.address &&
      published.endpoint.port === member.endpoint.port &&
      published.isLeaving === (member.state === 'left')
    const isSuspect = member.state === 'suspect' || member.state === 'dead'
    const isSuspected = !isSuspect || this.oracle.isSuspected(member.id, member.incarnation)
    if (isStated && isSuspected) return
    throw new Violation(
      'origin',
      `${host} knows ${this.nameOf(member.id)}@${member.incarnation} as ${member.state} at ${member.endpoint.address}, which was never stated`,
    )
  }

  #checkRecords(
    { host, engine, view }: { host: Host; engine: GossipEngine; view: View },
    owner: NodeId,
  ): void {
    const shown = view.recordsOf(owner)
    const held = engine.member(owner)?.replicatedVersion ?? 0
    if (held === 0) {
      if (shown.size === 0) return
      throw new Violation('atomicity', `${host} shows records of ${this.nameOf(owner)}, held: none`)
    }
    const published = this.oracle.recordsAt(owner, held)
    const hasSigned = this.oracle.hasSigned(owner, held)
    const difference = hasSigned
      ? published && differenceOf(shown, published)
      : 'which it never signed'
    if (difference === undefined) return
    throw new Violation(
      'atomicity',
      `${host} holds version ${held} of ${this.nameOf(owner)}: ${difference}`,
    )
  }
}

function isOnDisk({ disk }: Host, node: NodeId, incarnation: number): boolean {
  const saved = disk?.journal?.entries.flatMap(({ messages }) => messages) ?? []
  return [...saved, ...(disk?.members ?? [])].some(
    (each) => each.kind === 'alive' && each.node === node && each.incarnation === incarnation,
  )
}
