/** Reports certificates that the configured CAs did not issue, both this node's and its peers'. */
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import type { Table } from '../../base/table.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import type { Member, NodeId } from '../../model/node.ts'
import type { EngineEvent } from '../engine/effects.ts'
import type { AliveMessage } from '../wire/messages.ts'

/** Rejections are logged at most once per this interval, so that peers cannot flood the log. */
const LOG_INTERVAL_MS = 60_000
const MAX_REMOVED_ENDPOINTS = 8

type Rejection = Extract<EngineEvent, { kind: 'uncertified' }>

/** Logs certificate faults, and keeps those that affect this node for its status. */
export class CertificateProblems {
  /**
   * The endpoints of some saved members that were removed at startup because of their certificates.
   * The node also tries to join through them, because they may have new certificates by now.
   */
  removedEndpoints: readonly Endpoint[] = []
  readonly #ctx: Pick<DaemonContext, 'clock' | 'log'>
  readonly #members: Table<NodeId, Member>
  readonly #own: NavstarError | undefined
  /** The latest rejection of each node that is still in the member list. */
  readonly #rejectedMembers = new Map<NodeId, Rejection>()
  #lastRejectedAddress: string | undefined
  #nextLogMs = Number.NEGATIVE_INFINITY
  #unloggedCount = 0

  /** @param own the fault of this node's own certificate, if it has one */
  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log'>,
    members: Table<NodeId, Member>,
    own: NavstarError | undefined,
  ) {
    this.#ctx = ctx
    this.#members = members
    this.#own = own
    if (own) ctx.log.error('the certificate of this node is not valid', { error: own })
  }

  /**
   * Returns the fault that cuts this node off from its cluster or from a member. An uncertified
   * outsider is no fault of a node that has joined its cluster.
   */
  get current(): NavstarError | undefined {
    if (this.#own) return this.#own
    const { rows, isComplete } = this.#members.snapshot
    for (const [node, { address, incarnation }] of this.#rejectedMembers) {
      if ((rows.get(node)?.incarnation ?? incarnation) < incarnation) return peerError(address)
      this.#rejectedMembers.delete(node)
    }
    const address = this.#lastRejectedAddress
    return isComplete || rows.size > 1 || address === undefined ? undefined : peerError(address)
  }

  /** Records the saved members that were removed at startup after a change of the CAs. */
  onRemoved(removed: readonly AliveMessage[]): void {
    if (removed.length === 0) return
    this.removedEndpoints = removed.slice(0, MAX_REMOVED_ENDPOINTS).map(({ endpoint }) => endpoint)
    const examples = this.removedEndpoints.map(({ address }) => address)
    this.#lastRejectedAddress = examples[0]
    const fields = { count: removed.length, examples }
    this.#ctx.log.warn('removed the members whose certificates are not from gossip-ca', fields)
  }

  onRejected(rejection: Rejection): void {
    const { node, address } = rejection
    const { clock, log } = this.#ctx
    this.#lastRejectedAddress = address
    if (this.#members.snapshot.rows.has(node)) this.#rejectedMembers.set(node, rejection)
    this.#unloggedCount++
    if (clock.nowMs() < this.#nextLogMs) return
    const fields = { node, address, count: this.#unloggedCount }
    log.warn('rejected a node whose certificate is not from gossip-ca', fields)
    this.#nextLogMs = clock.nowMs() + LOG_INTERVAL_MS
    this.#unloggedCount = 0
  }
}

function peerError(address: string): NavstarError {
  return new NavstarError('GOSSIP_CERTIFICATE_INVALID', {
    attempt: `accept the node at ${address}`,
    cause: 'its certificate is not from a CA in this node’s gossip-ca',
    hint: 'Compare gossip-ca on both nodes, and run navstar doctor on each.',
  })
}
