/**
 * Keeps the DNS records up to date with the gossiped DNS data of all nodes (gossip records of kind
 * `names`), and with the health of those nodes:
 *
 * - While a node's host is running, its DNS records are served normally.
 * - While the node is suspected to be down, its records are listed last.
 * - Once the node is dead, its records are served only if no other node has records for the same
 *   task name. That also applies to its tasks while the host is back without its daemon.
 *
 * A change in a node's health can affect thousands of records, so it is applied in batches. As an
 * exception, records that had been withdrawn are restored immediately.
 */

import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import type { Table } from '../../base/table.ts'
import { WorkQueue } from '../../base/time-slice.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import { formatTransportEndpoint } from '../../model/endpoint.ts'
import { LARGE_TASK_QUOTA_SHARE, LARGE_TASK_SIZE } from '../../model/limits.ts'
import {
  type BackendProbeVerdict,
  type Member,
  type NodeId,
  type Visibility,
  visibilityOf,
} from '../../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  parseRecordId,
  RECORD_KINDS,
  toRecordId,
} from '../../model/record.ts'
import { type DnsPayload, decodePayload } from './codec.ts'
import { DownloadBuffer } from './download-buffer.ts'
import type { NameArbiter } from './records.ts'

/** The tables with the gossip records that carry the DNS data of all nodes. */
export interface DnsGossip {
  /**
   * This node's own gossip records, read directly so that local changes reach DNS without delay.
   */
  readonly ownRecords: Table<LocalRecordId, LocalRecord>
  readonly gossip: {
    readonly self: NodeId
    /** The gossip records of all nodes, including this one. */
    readonly records: Table<GossipRecordId, ClusterRecord>
    readonly members: Table<NodeId, Member>
  }
}

/**
 * A gossip record from which DNS records are generated, and the node that published it. `view` says
 * whether the DNS records count as healthy, suspect, dead or hidden. It depends on the health of
 * the publishing node and, if the record describes a task, on the health of the task's ports.
 */
export interface NameRecord {
  readonly node: NodeId
  /**
   * The gossip record, still encoded. It is decoded on each use, because keeping it decoded would
   * take 60 MB more for 100,000 tasks.
   */
  readonly record: LocalRecord
  readonly view: Visibility
}

/**
 * The most tasks, addresses, ports and VIP labels of one node that get DNS records. Each of them
 * yields several DNS records, which take far more memory than the few bytes in the gossip record.
 */
const MAX_NAMED_ITEMS_PER_NODE = 65_536
/** The number of gossip records to process per batch. Each yields a dozen DNS records or more. */
const SOURCES_PER_SLICE = 20
/** The batch size after a download. A larger batch splits fewer services. */
const DOWNLOADED_SOURCES_PER_SLICE = 50

/** Adds and withdraws DNS records as gossip records and the states of cluster members change. */
export class NameRegistry {
  readonly #sources: DnsGossip
  readonly #claims: Pick<NameArbiter<NameRecord>, 'put' | 'drop'>
  readonly #onChange: (isComplete: boolean) => void
  /**
   * The gossip records with DNS data, by node. Records of dead nodes are kept in case they return.
   */
  readonly #published = new Map<NodeId, Map<GossipRecordId, NameRecord>>()
  /**
   * The nodes that have published DNS records which are currently not served, for example because a
   * task's ports were found closed.
   */
  readonly #hidden = new Set<NodeId>()
  /**
   * A queue of nodes that became alive, suspect or dead, and whose DNS records must be updated to
   * match.
   */
  readonly #backlog = new WorkQueue<NodeId>(
    (node) => this.#applyVisibility(node),
    () => this.#notify(),
    SOURCES_PER_SLICE,
  )
  readonly #download: DownloadBuffer
  /** The downloaded records that have not been applied yet, in one list per task name. */
  readonly #downloaded = new WorkQueue<readonly GossipRecordId[]>(
    (ids) => this.#applyDownloaded(ids),
    () => this.#notify(),
    DOWNLOADED_SOURCES_PER_SLICE,
  )
  #hasAllPeerRecords = false
  readonly #guard: RecordGuard
  readonly #quota = new DnsItemQuota()
  readonly #unsubscribes: readonly (() => void)[]

  /**
   * @param onChange called after DNS records have changed. Its argument is true once the initial
   * load of gossip records, from this node and its peers, has finished.
   */
  constructor(
    { clock, log }: Pick<DaemonContext, 'clock' | 'log'>,
    sources: DnsGossip,
    claims: Pick<NameArbiter<NameRecord>, 'put' | 'drop'>,
    onChange: (isComplete: boolean) => void,
  ) {
    const { ownRecords, gossip } = sources
    this.#sources = sources
    this.#claims = claims
    this.#guard = RecordGuard.logging(log.child('dns'))
    this.#onChange = onChange
    this.#download = new DownloadBuffer(clock, (held) => this.#downloaded.add(held.values()))
    this.#unsubscribes = [
      ownRecords.onChange(({ keys }) => this.#applyOwnRecords(keys)),
      gossip.records.onChange(({ keys }) => this.#applyPeerRecords(keys)),
      gossip.members.onChange(({ keys }) => this.#applyMemberChanges([...keys])),
    ]
    this.#applyOwnRecords(ownRecords.snapshot.rows.keys())
    this.#applySavedRecords()
  }

  /** Returns an error for each gossip record that cannot be decoded or exceeds its node's quota. */
  problems(): readonly NavstarError[] {
    return this.#guard.problems
  }

  close(): void {
    for (const stop of this.#unsubscribes) stop()
    this.#backlog.close()
    this.#download.close()
    this.#downloaded.close()
  }

  #notify(): void {
    const { ownRecords, gossip } = this.#sources
    const areInputsComplete = ownRecords.snapshot.isComplete && gossip.records.snapshot.isComplete
    this.#onChange(areInputsComplete && this.#hasAllPeerRecords && this.#downloaded.isEmpty)
  }

  #applyOwnRecords(ids: Iterable<LocalRecordId>): void {
    const { ownRecords, gossip } = this.#sources
    for (const id of ids)
      this.#read(gossip.self, toRecordId(gossip.self, id), ownRecords.snapshot.rows.get(id))
    this.#notify()
  }

  /** Applies the records that exist at start-up, all at once and service by service. */
  #applySavedRecords(): void {
    const { rows, isComplete } = this.#sources.gossip.records.snapshot
    const ids = [...rows.keys()].filter((id) => this.#isOfPeer(id))
    for (const ofService of Map.groupBy(ids, (id) => taskNameOf(rows.get(id))).values()) {
      for (const id of ofService) this.#readPeerRecord(id)
    }
    this.#hasAllPeerRecords = isComplete
    this.#notify()
  }

  #applyPeerRecords(ids: Iterable<GossipRecordId>): void {
    const { rows, isComplete } = this.#sources.gossip.records.snapshot
    for (const id of ids) {
      if (!this.#isOfPeer(id)) continue
      const isHeld = !this.#hasAllPeerRecords && this.#download.countArrival()
      if (isHeld) this.#download.hold(id, taskNameOf(rows.get(id)))
      else this.#readPeerRecord(id)
    }
    if (isComplete) this.#download.flush()
    this.#hasAllPeerRecords = isComplete
    this.#notify()
  }

  *#applyDownloaded(ids: readonly GossipRecordId[]): Generator<number> {
    for (const id of ids) {
      this.#readPeerRecord(id)
      yield 1
    }
  }

  /** True if the id is that of a peer's record with DNS data. */
  #isOfPeer(id: GossipRecordId): boolean {
    const { node, kind } = parseRecordId(id)
    return kind === RECORD_KINDS.names && node !== this.#sources.gossip.self
  }

  #readPeerRecord(id: GossipRecordId): void {
    const record = this.#sources.gossip.records.snapshot.rows.get(id)
    // Prefer the record's own node id string to save memory. All records of a node share that
    // string, whereas parsing `id` creates a new copy.
    this.#read((record ?? parseRecordId(id)).node, id, record)
  }

  listTaskNames(node: NodeId): readonly string[] {
    const names = [...(this.#published.get(node)?.values() ?? [])].flatMap(({ record }) => {
      const payload = decodePayload(record)
      return payload?.kind === 'task' ? `${payload.name}.${payload.namespace}` : []
    })
    return [...new Set(names)].sort()
  }

  /**
   * Updates DNS records after membership changes. The records of a node that has rejoined are
   * restored immediately, so that queries for them do not get NXDOMAIN. All other changes are
   * queued and applied in batches.
   */
  #applyMemberChanges(nodes: readonly NodeId[]): void {
    for (const node of nodes) {
      if (this.#hidden.delete(node)) Array.from(this.#applyVisibility(node))
    }
    this.#backlog.add(nodes)
  }

  *#applyVisibility(node: NodeId): Generator<number> {
    for (const [id, published] of this.#published.get(node) ?? []) {
      const view = this.#viewOf(node, published.record)
      if (view === 'hidden') this.#hidden.add(node)
      if (published.view === view) continue
      this.#replace(id, { ...published, view })
      yield 1
    }
  }

  #viewOf(node: NodeId, record: LocalRecord): Visibility {
    const { self, members } = this.#sources.gossip
    if (node === self) return 'shown'
    const member = members.snapshot.rows.get(node)
    const verdicts = member?.backendVerdicts
    const ofPorts = verdicts ? listTaskPortVerdicts(record, verdicts) : []
    const isTaskGone =
      ofPorts.length > 0 && ofPorts.every((each) => each === 'closed' || each === 'dead')
    if (isTaskGone) return ofPorts.includes('closed') ? 'hidden' : 'dead'
    // No probe shows whether a task without a VIP has survived.
    const isDoubtful = member?.mayHaveRebooted && decodePayload(record)?.kind === 'task'
    return isDoubtful ? 'dead' : visibilityOf(member)
  }

  #read(node: NodeId, id: GossipRecordId, record: LocalRecord | undefined): void {
    const before = this.#published.get(node)?.get(id)?.record
    if (before !== undefined) this.#quota.release(node, decodePayload(before))
    const payload = this.#guard.decode(id, record, (each) => {
      const decoded = decodePayload(each)
      if (this.#quota.admit(node, decoded)) return decoded
      const cause = 'that node publishes too many tasks, ports and VIP labels'
      throw new NavstarError('QUOTA_EXCEEDED', {
        attempt: `read names: ${id.slice(0, 160)}`,
        cause,
      })
    })
    this.#replace(id, record && payload && { node, record, view: this.#viewOf(node, record) })
  }

  #replace(id: GossipRecordId, published: NameRecord | undefined): void {
    const { node } = published ?? parseRecordId(id)
    const all = this.#published.get(node) ?? new Map<GossipRecordId, NameRecord>()
    const before = all.get(id)
    if (before !== undefined) this.#claims.drop(before)
    if (published === undefined) all.delete(id)
    else {
      all.set(id, published)
      this.#claims.put(published)
    }
    if (published?.view === 'hidden') this.#hidden.add(node)
    if (all.size === 0) {
      this.#published.delete(node)
      this.#hidden.delete(node)
    } else this.#published.set(node, all)
  }
}

/** Counts the items of each node against `MAX_NAMED_ITEMS_PER_NODE`. */
class DnsItemQuota {
  readonly #ofAllTasks = new Map<NodeId, number>()
  readonly #ofLargeTasks = new Map<NodeId, number>()

  /** Counts a record's items and returns true, or returns false if they do not fit. */
  admit(node: NodeId, payload: DnsPayload | undefined): boolean {
    this.#count(node, payload, 1)
    const fits =
      (this.#ofAllTasks.get(node) ?? 0) <= MAX_NAMED_ITEMS_PER_NODE &&
      (this.#ofLargeTasks.get(node) ?? 0) <= LARGE_TASK_QUOTA_SHARE * MAX_NAMED_ITEMS_PER_NODE
    if (!fits) this.release(node, payload)
    return fits
  }

  release(node: NodeId, payload: DnsPayload | undefined): void {
    this.#count(node, payload, -1)
  }

  #count(node: NodeId, payload: DnsPayload | undefined, change: 1 | -1): void {
    const items = countItems(payload)
    const isLarge = items > LARGE_TASK_SIZE
    for (const counts of isLarge ? [this.#ofAllTasks, this.#ofLargeTasks] : [this.#ofAllTasks]) {
      const total = (counts.get(node) ?? 0) + change * items
      if (total > 0) counts.set(node, total)
      else counts.delete(node)
    }
  }
}

/** Returns the number of items in a record that count against `MAX_NAMED_ITEMS_PER_NODE`. */
function countItems(payload: DnsPayload | undefined): number {
  if (payload === undefined) return 0
  if (payload.kind !== 'task') return 1
  const { addresses, ports, compose } = payload
  const shared = compose?.shared ? compose.shared.names.length * compose.shared.addresses.length : 0
  const names = 1 + shared + (compose?.names.length ?? 0) * Math.max(addresses.length, 1)
  return ports.reduce((sum, { vips }) => sum + 1 + vips.length, names + addresses.length)
}

/** Returns the name of the task that a record describes, or an empty string for other records. */
function taskNameOf(record: LocalRecord | undefined): string {
  const payload = record && decodePayload(record)
  return payload?.kind === 'task' ? payload.name : ''
}

/**
 * Returns the probe verdict for each of a task's ports that has a VIP. The result is empty if the
 * gossip record does not describe a task.
 *
 * @param verdicts the verdicts about the backends of the task's node, by `tcp/10.0.0.1:8080`
 */
function listTaskPortVerdicts(
  record: LocalRecord,
  verdicts: ReadonlyMap<string, BackendProbeVerdict>,
): readonly (BackendProbeVerdict | undefined)[] {
  const task = decodePayload(record)
  if (task?.kind !== 'task') return []
  const { nodeIp, addresses } = task
  const withVips = task.ports.filter(({ vips }) => vips.length > 0)
  return withVips.map(({ protocol, port = 0, hostPort = 0 }) => {
    const own = (addresses.length > 0 ? addresses : [nodeIp]).map((address) => ({ address, port }))
    const endpoints = [{ address: nodeIp, port: hostPort }, ...own]
    const keys = endpoints.map((each) => formatTransportEndpoint({ protocol, ...each }))
    return keys.map((key) => verdicts.get(key)).find((each) => each !== undefined)
  })
}
