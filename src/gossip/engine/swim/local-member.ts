/**
 * Tells peers about cluster members. `LocalMember` signs and broadcasts this node's own
 * SWIM alive message. `StatusExchange` answers requests for the state of specific
 * members. A starting host sends such a request to check whether its node id is already in use.
 */
import { type Endpoint, isSameEndpoint } from '../../../model/endpoint.ts'
import type { NodeId } from '../../../model/node.ts'
import {
  type AliveMessage,
  type CloneQuery,
  type Message,
  PROTOCOL_VERSION,
  type StateRequest,
} from '../../wire/messages.ts'
import type { EngineContext, EngineOptions } from '../context.ts'
import type { Recipient } from '../effects.ts'
import type { Broadcaster } from '../replication/broadcast.ts'
import type { LocalHealth } from './lifeguard.ts'

/**
 * Holds the signed SWIM alive message with which this node announces itself. It broadcasts a new
 * one when the node changes its address, leaves, or refutes a suspicion.
 */
export class LocalMember {
  readonly #ctx: EngineContext
  readonly #health: LocalHealth
  readonly #broadcaster: Broadcaster
  #endpoint: Endpoint
  #aliveMessage: AliveMessage

  constructor(
    ctx: EngineContext,
    { endpoint, incarnation }: Pick<EngineOptions, 'endpoint' | 'incarnation'>,
    { health, broadcaster }: { readonly health: LocalHealth; readonly broadcaster: Broadcaster },
  ) {
    this.#ctx = ctx
    this.#health = health
    this.#broadcaster = broadcaster
    this.#endpoint = endpoint
    this.#aliveMessage = this.#sign(incarnation, false)
  }

  get aliveMessage(): AliveMessage {
    return this.#aliveMessage
  }

  /** Adds this node to its own member list. */
  start(): void {
    this.#ctx.membership.announce(this.#aliveMessage)
  }

  /**
   * Announces that this node is alive after a peer suspected it. The announcement has a higher SWIM
   * incarnation number, which overrides the suspicion.
   */
  refute(incarnation: number, reporter: NodeId): void {
    this.#health.worsen(this.#ctx.step.nowMs)
    const next = Math.max(incarnation, this.#aliveMessage.incarnation) + 1
    this.#announce(next, this.#aliveMessage.isLeaving)
    this.#ctx.step.emit({ kind: 'self-refuted', reporter, incarnation: next })
  }

  /** Announces this node's new gossip address and port to the cluster. */
  move(endpoint: Endpoint): void {
    this.#endpoint = endpoint
    this.#announce(this.#aliveMessage.incarnation + 1, this.#aliveMessage.isLeaving)
  }

  /** Announces that this node leaves permanently. */
  leave(): void {
    this.#announce(this.#aliveMessage.incarnation + 1, true)
  }

  #announce(incarnation: number, isLeaving: boolean): void {
    this.#aliveMessage = this.#sign(incarnation, isLeaving)
    this.#ctx.membership.announce(this.#aliveMessage)
    this.#broadcaster.flood(this.#aliveMessage)
  }

  #sign(incarnation: number, isLeaving: boolean): AliveMessage {
    const { signer, self } = this.#ctx
    return signer.sign<AliveMessage>({
      kind: 'alive',
      protocol: PROTOCOL_VERSION,
      node: self,
      publicKey: signer.publicKey,
      endpoint: this.#endpoint,
      incarnation,
      isLeaving,
      keyProof: signer.keyProof,
    })
  }
}

/**
 * If a peer requests the state of more than this many members at once, the response is sent over
 * TCP instead of UDP.
 */
const MAX_IN_DATAGRAMS = 4

/**
 * A starting host asks its peers whether its node id is already in use. If two hosts ask about the
 * same id within this time, they are assumed to be clones of one disk image.
 */
const CLONE_WINDOW_MS = 5000

/**
 * A peer is asked for the same member only once in this time. A response can contain several messages
 * that cause further requests, and the exchange would then grow without bound.
 */
const WANT_INTERVAL_MS = 100

interface CloneCandidate {
  /**
   * The node id of a starting host. That host has asked whether another host already uses the same
   * id.
   */
  readonly node: NodeId
  readonly from: Required<Recipient>
  readonly atMs: number
}

/** Sends and serves requests for the alive and suspect messages of specific members. */
export class StatusExchange {
  readonly #ctx: EngineContext
  readonly #localMember: LocalMember
  /**
   * The last two hosts that asked whether their node id is already in use, most recent first. Two
   * hosts that ask about the same id were cloned from one disk.
   */
  #candidates: readonly CloneCandidate[] = []
  /** The recent requests, as `<peer> <member>`. */
  #wanted = { keys: new Set<string>(), sinceMs: 0 }

  constructor(ctx: EngineContext, { localMember }: { readonly localMember: LocalMember }) {
    this.#ctx = ctx
    this.#localMember = localMember
  }

  /** Requests a node's alive and suspect messages from a peer. */
  want(peer: NodeId, node: NodeId): void {
    const to = this.#ctx.destinationOf(peer)
    const [{ nowMs }, key] = [this.#ctx.step, `${peer} ${node}`]
    if (nowMs - this.#wanted.sinceMs >= WANT_INTERVAL_MS)
      this.#wanted = { keys: new Set(), sinceMs: nowMs }
    if (to === undefined || peer === this.#ctx.self || this.#wanted.keys.has(key)) return
    this.#wanted.keys.add(key)
    this.#ctx.outbox.urgent(to, { kind: 'want-members', nodes: [node] })
  }

  /**
   * Answers a query in which a starting host asks whether its node id is already in use. If two
   * hosts ask about the same node id, their disks are clones, and this node notifies both hosts.
   */
  onCloneQuery(query: CloneQuery, from: Required<Recipient>): void {
    const { self, step, outbox, membership } = this.#ctx
    const { node } = query
    const known = membership.aliveMessageOf(node)
    outbox.urgent(from, this.#localMember.aliveMessage, ...(known && node !== self ? [known] : []))
    if (node === self) {
      step.emit({ kind: 'cloned', endpoint: from.endpoint })
      return
    }
    // A socket on the wildcard address sends from several addresses, but under one temporary id.
    const isHere = (candidate?: CloneCandidate) =>
      candidate &&
      (candidate.from.node === from.node || isSameEndpoint(candidate.from.endpoint, from.endpoint))
    const [last, earlier] = this.#candidates.filter((candidate) => {
      return candidate.node === node && step.nowMs - candidate.atMs <= CLONE_WINDOW_MS
    })
    const otherHost = last === undefined || isHere(last) ? earlier : last
    this.#candidates = [{ node, from, atMs: step.nowMs }, ...(otherHost ? [otherHost] : [])]
    // Two hosts share a node id only if the queries about that id alternate between two source
    // addresses: first A, then B, then A again. A query from A followed by one from B proves
    // nothing, because a single host may have changed its address.
    if (last === undefined || isHere(last) || !isHere(earlier)) return
    for (const to of [last.from, from]) outbox.urgent(to, query)
  }

  /**
   * Answers a request for the state of `nodes` with their SWIM alive and suspect messages. The
   * answer goes to the requester's address in the member list, or to `reply` if the requester is
   * not a member.
   */
  onWant(from: NodeId, { nodes }: StateRequest, reply: Recipient): void {
    const { outbox, membership } = this.#ctx
    const to = this.#ctx.destinationOf(from) ?? reply
    const messages: readonly Message[] = nodes.flatMap((node) => {
      const aliveMessage = membership.aliveMessageOf(node)
      if (aliveMessage === undefined) return []
      return [aliveMessage, ...(membership.suspicionOf(node)?.suspectMessages ?? [])]
    })
    if (messages.length === 0) return
    if (nodes.length > MAX_IN_DATAGRAMS) outbox.bulk(to, ...messages)
    else outbox.urgent(to, ...messages)
  }
}
