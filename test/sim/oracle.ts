/** Records every signed message, as the ground truth against which all tables are checked. */
import type { AliveMessage, SignedDigest, SignedMessage } from '../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../src/model/node.ts'
import type { Host } from './host.ts'
import { differenceOf, type RecordView } from './views.ts'
import { Violation } from './violation.ts'

interface Version {
  readonly digest: string
  /** Undefined if the next version was signed in the same step, so this one was never visible. */
  readonly records: RecordView | undefined
}

/** Stores all signed messages, and the record set behind each signed digest. */
export class Oracle {
  readonly #aliveMessages = new Map<NodeId, Map<number, AliveMessage>>()
  readonly #suspectMessages = new Set<string>()
  /** The highest evicted incarnation of each node. */
  readonly #evictions = new Map<NodeId, number>()
  readonly #versions = new Map<NodeId, Map<number, Version>>()
  readonly #newHeads: SignedDigest[] = []
  readonly #lastHeads = new Map<NodeId, SignedDigest>()
  /** The times of each node's deletions, with a lower bound for each tombstone's version. */
  readonly #deletions = new Map<NodeId, { readonly version: number; readonly atMs: number }[]>()

  sign(signedMessage: SignedMessage): void {
    switch (signedMessage.kind) {
      case 'alive':
        this.#announce(signedMessage)
        return
      case 'suspect':
        this.#suspectMessages.add(`${signedMessage.reporter} ${signedMessage.subject}`)
        this.#suspectMessages.add(`${signedMessage.subject}@${signedMessage.incarnation}`)
        return
      case 'eviction': {
        const { subject, incarnation } = signedMessage
        const highest = Math.max(incarnation, this.#evictions.get(subject) ?? 0)
        this.#evictions.set(subject, highest)
        return
      }
      case 'digest':
        this.#newHeads.push(signedMessage)
        return
    }
  }

  #announce(aliveMessage: AliveMessage): void {
    const { node, incarnation } = aliveMessage
    const earlier = this.#aliveMessages.get(node) ?? new Map<number, AliveMessage>()
    this.#aliveMessages.set(node, earlier)
    const same = earlier.get(incarnation)
    if (same !== undefined && !areEqual(same, aliveMessage)) {
      throw new Violation('monotonicity', `announces incarnation ${incarnation} in two ways`)
    }
    earlier.set(incarnation, aliveMessage)
  }

  /** Stores the record sets for the digests that were signed in the last step. */
  endStep(host: Host, own: RecordView, nowMs: number): void {
    const signedDigests = this.#newHeads.splice(0)
    signedDigests.forEach((signedDigest, index) => {
      this.#noteDeletions(signedDigest, own, nowMs)
      this.#noteHead(signedDigest, index === signedDigests.length - 1 ? own : undefined, host)
    })
  }

  #noteHead(signedDigest: SignedDigest, own: RecordView | undefined, host: Host): void {
    const versions = this.#versions.get(signedDigest.node) ?? new Map<number, Version>()
    this.#versions.set(signedDigest.node, versions)
    const digest = Buffer.from(signedDigest.digest).toString('hex')
    const earlier = versions.get(signedDigest.version)
    if (earlier === undefined) {
      versions.set(signedDigest.version, { digest, records: own && new Map(own) })
      return
    }
    const { records } = earlier
    const isSame = own === undefined || records === undefined || !differenceOf(own, records)
    if (earlier.digest === digest && isSame) return
    throw new Violation(
      'monotonicity',
      `${host} uses version ${signedDigest.version} for another set`,
    )
  }

  #noteDeletions(signedDigest: SignedDigest, own: RecordView, atMs: number): void {
    const { node } = signedDigest
    const last = this.#lastHeads.get(node)?.version ?? 0
    const before = this.recordsAt(node, last)
    this.#lastHeads.set(node, signedDigest)
    if (before === undefined || [...before.keys()].every((id) => own.has(id))) return
    const deletions = this.#deletions.get(node) ?? []
    this.#deletions.set(node, deletions)
    deletions.push({ version: last + 1, atMs })
  }

  /** True if a node still has a tombstone that it created before this time. */
  remembersDeletionBefore(node: NodeId, timeMs: number): boolean {
    const tombstoneHorizon = this.#lastHeads.get(node)?.tombstoneHorizon ?? 0
    const deletions = this.#deletions.get(node) ?? []
    return deletions.some(({ version, atMs }) => atMs < timeMs && version > tombstoneHorizon)
  }

  aliveMessage(node: NodeId, incarnation: number): AliveMessage | undefined {
    return this.#aliveMessages.get(node)?.get(incarnation)
  }

  hasReported(reporter: NodeId, subject: NodeId): boolean {
    return this.#suspectMessages.has(`${reporter} ${subject}`)
  }

  isSuspected(subject: NodeId, incarnation: number): boolean {
    return this.#suspectMessages.has(`${subject}@${incarnation}`)
  }

  /** True if any node has evicted this incarnation. */
  isEvicted(node: NodeId, incarnation: number): boolean {
    return (this.#evictions.get(node) ?? Number.NEGATIVE_INFINITY) >= incarnation
  }

  hasSigned(node: NodeId, version: number): boolean {
    return this.#versions.get(node)?.has(version) ?? false
  }

  /** Returns a node's records at a version, or undefined if that version was not observed. */
  recordsAt(node: NodeId, version: number): RecordView | undefined {
    return this.#versions.get(node)?.get(version)?.records
  }
}

function areEqual(left: AliveMessage, right: AliveMessage): boolean {
  return Buffer.compare(left.signature, right.signature) === 0
}
