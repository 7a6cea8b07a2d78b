/**
 * Anti-entropy repairs the differences between two nodes that remain after lost broadcasts. Its
 * cost is proportional to the size of the difference.
 *
 * Every ping carries the root hash of a Merkle tree over the sender's member list. If a peer's root
 * hash differs for long enough, the two nodes take these steps:
 *
 * 1. They compare lower levels of the tree to find the ranges of node ids that differ (messages
 *    `sync-open` and `sync-ranges`).
 * 2. They compare the members in those ranges (message `sync-rows`).
 * 3. They exchange the missing membership messages and records.
 */
import type { NodeId } from '../../../model/node.ts'
import type {
  MemberDigest,
  MemberSummary,
  Message,
  SyncMembers,
  SyncRanges,
  SyncStart,
  VersionNotice,
} from '../../wire/messages.ts'
import type { EngineContext } from '../context.ts'
import type { Evictions } from '../swim/evictions.ts'
import type { MemberList } from '../swim/members.ts'
import { EMPTY_DIGEST, isSameDigest, leafIndexOf, TREE_FANOUT } from './digest-tree.ts'
import type { RecordFetcher } from './replicas.ts'

/**
 * Anti-entropy starts only after two member lists have differed for this long. A shorter difference
 * may be a broadcast that is still in flight.
 */
const SETTLE_MS = 1000
const MAX_MISMATCHES = 64
/** The minimum interval between two anti-entropy rounds that this node starts. */
const MIN_GAP_MS = 200
/**
 * This node compares its member list with a peer's list in batches of this many members, and pauses
 * for `STEP_MS` after each batch.
 */
const ROWS_PER_STEP = 256
const STEP_MS = 2
const MAX_COMPARISONS = 8

/** Starts anti-entropy rounds and responds to those of peers. */
export class AntiEntropy {
  readonly #ctx: EngineContext
  readonly #evictions: Evictions
  readonly #missing: RecordFetcher
  readonly #isComplete: () => boolean
  /** For each peer, the time since which its member list digest has differed from this node's. */
  readonly #mismatches = new Map<NodeId, number>()
  #nextMs = 0
  #openedMs = Number.NEGATIVE_INFINITY
  #comparisons = 0

  constructor(
    ctx: EngineContext,
    {
      evictions,
      missing,
      isComplete = () => true,
    }: {
      readonly evictions: Evictions
      readonly missing: RecordFetcher
      /** Returns true if this node has fetched the cluster's state since it started. */
      readonly isComplete?: () => boolean
    },
  ) {
    this.#ctx = ctx
    this.#evictions = evictions
    this.#missing = missing
    this.#isComplete = isComplete
  }

  /**
   * Compares a peer's member list hash with this node's. A lasting mismatch starts anti-entropy.
   */
  onDigest(from: NodeId, digest: MemberDigest): void {
    const { membership, step } = this.#ctx
    if (isSameDigest(digest, membership.digests.root)) {
      this.#mismatches.delete(from)
      return
    }
    const sinceMs = this.#mismatches.get(from)
    if (sinceMs === undefined) this.#recordMismatch(from)
    else if (step.nowMs - sinceMs >= SETTLE_MS && step.nowMs >= this.#nextMs) this.open(from)
  }

  /**
   * Starts comparing member lists with a peer (anti-entropy). It does nothing if this node started
   * a comparison less than `MIN_GAP_MS` ago.
   */
  open(peer: NodeId): void {
    const { membership, outbox, step, settings } = this.#ctx
    const to = this.#ctx.destinationOf(peer)
    if (to === undefined || step.nowMs - this.#openedMs < MIN_GAP_MS) return
    this.#openedMs = step.nowMs
    this.#nextMs = step.nowMs + this.#ctx.jitter(settings.syncIntervalMs)
    this.#mismatches.delete(peer)
    outbox.bulk(to, { kind: 'sync-open', digests: membership.digests.ranges })
  }

  onOpen(from: NodeId, { digests }: SyncStart): void {
    const own = this.#ctx.membership.digests
    const differing = own.ranges.flatMap((digest, digit) =>
      isSameDigest(digest, digests[digit]) ? [] : [digit],
    )
    const ranges = differing.map((digit) => ({ digit, digests: own.below(digit) }))
    this.#send(from, ranges.length > 0 ? { kind: 'sync-ranges', ranges } : this.#endMessage())
  }

  onRanges(from: NodeId, { ranges }: SyncRanges): void {
    const { membership } = this.#ctx
    const differing = ranges.flatMap(({ digit, digests }) =>
      membership.digests
        .below(digit)
        .flatMap((digest, second) =>
          isSameDigest(digest, digests[second] ?? EMPTY_DIGEST)
            ? []
            : [digit * TREE_FANOUT + second],
        ),
    )
    const rows = this.#nodesIn(new Set(differing)).flatMap((node) => membership.rowOf(node) ?? [])
    this.#send(from, { kind: 'sync-rows', ranges: differing, rows })
  }

  onRows(from: NodeId, { ranges, rows }: SyncMembers): void {
    if (this.#comparisons >= MAX_COMPARISONS) return
    this.#comparisons++
    const peerRows = new Map(rows.map((row) => [row.node, row]))
    const nodes = this.#nodesIn(new Set(ranges))
    const unknownNodes = rows
      .filter(
        ({ node, incarnation }) =>
          !this.#isKnown(node) && !this.#evictions.notifyStalePeer(from, node, incarnation),
      )
      .map(({ node }) => node)
    this.#compareBatch(from, { peerRows, nodes, unknownNodes })
  }

  /**
   * Compares one batch of this node's member list with a peer's list, and schedules the next batch.
   * Batching keeps a large comparison from delaying the failure detector's pings.
   */
  #compareBatch(
    from: NodeId,
    work: {
      readonly peerRows: ReadonlyMap<NodeId, MemberSummary>
      readonly nodes: NodeId[]
      readonly unknownNodes: NodeId[]
    },
  ): void {
    const nodes = work.nodes.splice(0, ROWS_PER_STEP)
    const unknownNodes = work.unknownNodes.splice(0, ROWS_PER_STEP)
    const { messages, missing } = compareMembers(this.#ctx.membership, {
      nodes,
      unknownNodes,
      peerRows: work.peerRows,
    })
    this.#send(from, ...messages)
    for (const { node, version } of missing) this.#missing.note(node, version, from)
    if (work.nodes.length + work.unknownNodes.length > 0) {
      this.#ctx.timers.after(STEP_MS, () => this.#compareBatch(from, work))
      return
    }
    this.#comparisons--
    this.#send(from, this.#endMessage())
  }

  #endMessage(): Message {
    return { kind: 'sync-end', ...(!this.#isComplete() && { isPartial: true }) }
  }

  #isKnown(node: NodeId): boolean {
    return this.#ctx.membership.aliveMessageOf(node) !== undefined
  }

  #nodesIn(ranges: ReadonlySet<number>): NodeId[] {
    if (ranges.size === 0) return []
    return [...this.#ctx.membership.nodes()].filter((node) => ranges.has(leafIndexOf(node)))
  }

  #recordMismatch(from: NodeId): void {
    this.#mismatches.set(from, this.#ctx.step.nowMs)
    const [oldest] = this.#mismatches.keys()
    if (this.#mismatches.size > MAX_MISMATCHES && oldest !== undefined) {
      this.#mismatches.delete(oldest)
    }
  }

  #send(peer: NodeId, ...messages: readonly Message[]): void {
    const to = this.#ctx.destinationOf(peer)
    if (to !== undefined && messages.length > 0) this.#ctx.outbox.bulk(to, ...messages)
  }
}

/**
 * Compares this node's member list with a peer's, to find the updates that each side lacks. It has
 * no side effects.
 *
 * @param nodes the members in this node's list to compare
 * @param unknownNodes the nodes that only the peer lists
 * @returns the messages for the peer, and the record versions that only the peer stores
 */
export function compareMembers(
  membership: MemberList,
  {
    nodes,
    unknownNodes,
    peerRows,
  }: {
    readonly nodes: readonly NodeId[]
    readonly unknownNodes: readonly NodeId[]
    readonly peerRows: ReadonlyMap<NodeId, MemberSummary>
  },
): {
  messages: readonly Message[]
  missing: readonly VersionNotice['entries'][number][]
} {
  const rows = nodes.flatMap((node) => membership.rowOf(node) ?? [])
  const pairs = rows.map((own) => ({ own, peerRow: peerRows.get(own.node) }))
  const updates = rows.flatMap(({ node }) => updatesFor(membership, node, peerRows.get(node)))
  const older = pairs
    .filter(({ own, peerRow }) => isBehind(own, peerRow))
    .map(({ own }) => own.node)
  const wanted = [...older, ...unknownNodes]
  const entries = pairs
    .filter(({ own, peerRow }) => own.storedVersion > (peerRow?.storedVersion ?? 0))
    .map(({ own: { node, storedVersion } }) => ({ node, version: storedVersion }))
  const behind = pairs.filter(
    ({ own, peerRow }) => own.storedVersion < (peerRow?.storedVersion ?? 0),
  )
  const missing = [...behind.map(({ own }) => own.node), ...unknownNodes].map((node) => ({
    node,
    version: peerRows.get(node)?.storedVersion ?? 0,
  }))
  return {
    messages: [
      ...updates,
      ...(entries.length > 0 ? [{ kind: 'have', entries } as const] : []),
      ...(wanted.length > 0 ? [{ kind: 'want-members', nodes: wanted } as const] : []),
    ],
    missing: missing.filter(({ version }) => version > 0),
  }
}

/**
 * Returns the SWIM alive and suspect messages about `node` that a peer has not seen yet. `peerRow`
 * is that peer's current view of `node`, or undefined if the peer does not know the node.
 */
function updatesFor(
  membership: MemberList,
  node: NodeId,
  peerRow: MemberSummary | undefined,
): readonly Message[] {
  const aliveMessage = membership.aliveMessageOf(node)
  if (aliveMessage === undefined) return []
  const { incarnation } = aliveMessage
  if (peerRow !== undefined && peerRow.incarnation > incarnation) return []
  const isNewer = peerRow === undefined || peerRow.incarnation < incarnation
  const suspectMessages = membership.suspicionOf(node)?.suspectMessages ?? []
  return [
    ...(isNewer ? [aliveMessage] : []),
    ...(isNewer || peerRow?.isSuspected === false ? suspectMessages : []),
  ]
}

function isBehind(own: MemberSummary, peerRow: MemberSummary | undefined): boolean {
  if (peerRow === undefined || peerRow.incarnation < own.incarnation) return false
  return peerRow.incarnation > own.incarnation || (peerRow.isSuspected && !own.isSuspected)
}
