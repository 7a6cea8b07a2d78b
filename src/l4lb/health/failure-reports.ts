/**
 * Shares by gossip which backends are failing. A node publishes one record for each backend to
 * which its own connections fail. A peer stops using that backend only if its own connections or
 * probes fail too, so one node's faulty link cannot take a backend out of rotation everywhere.
 */

import { type Log, silentLog } from '../../base/log.ts'
import { Table } from '../../base/table.ts'
import { ForeignRecordGuard } from '../../cluster/foreign-records.ts'
import { parseTransportEndpoint } from '../../model/endpoint.ts'
import type { NodeId } from '../../model/node.ts'
import {
  GOSSIP_RECORD_KINDS,
  type GossipRecordId,
  type LocalGossipRecord,
  type LocalGossipRecordId,
  localGossipRecordIdOf,
  parseGossipRecordId,
} from '../../model/record.ts'
import type { GossipApiForLoadBalancer } from '../backends/registry.ts'
import type { BackendEndpointKey } from './outlier-detector.ts'

type Gossip = Pick<GossipApiForLoadBalancer, 'self' | 'records' | 'members'>

const SCHEMA = 1
const NO_VALUE = new Uint8Array()

/** Gossips which backends fail for this node, and tracks which backends fail for its peers. */
export class BackendFailureGossip {
  /**
   * One gossip record per backend that fails for this node. The key names the backend, and the
   * value is empty.
   */
  readonly records: Table<LocalGossipRecordId, LocalGossipRecord> = new Table()
  readonly #gossip: Gossip
  readonly #guard: ForeignRecordGuard
  readonly #reporters = new Map<BackendEndpointKey, Set<NodeId>>()
  readonly #unsubscribe: () => void
  #listener: (() => void) | undefined

  constructor(gossip: Gossip, log: Log = silentLog) {
    this.#guard = ForeignRecordGuard.logging(log)
    const { records } = gossip
    this.#gossip = gossip
    // Start with an empty list of failing backends. Gossip then withdraws any failures that this
    // node reported before the daemon restarted.
    this.records.update([], true)
    this.#onRecordsChanged(records.snapshot.rows.keys())
    this.#unsubscribe = records.onChange(({ keys }) => this.#onRecordsChanged(keys))
  }

  /** Returns the backends that at least one live peer reports as failing. */
  reportedByPeers(): ReadonlySet<BackendEndpointKey> {
    const { rows } = this.#gossip.members.snapshot
    const isAlive = (node: NodeId) => rows.get(node)?.state === 'alive'
    const reported = [...this.#reporters].filter(([, nodes]) => [...nodes].some(isAlive))
    return new Set(reported.map(([key]) => key))
  }

  /** Registers a listener, replacing any earlier one, for changes in the peers' failure reports. */
  onChange(listener: () => void): void {
    this.#listener = listener
  }

  /** Reports the given backends to peers as failing, and withdraws this node's other reports. */
  publish(failing: ReadonlySet<BackendEndpointKey>): void {
    const changes = new Map<LocalGossipRecordId, LocalGossipRecord | undefined>()
    const { rows } = this.records.snapshot
    for (const [id, { key }] of rows) {
      if (!failing.has(key as BackendEndpointKey)) changes.set(id, undefined)
    }
    for (const key of failing) {
      const record = {
        kind: GOSSIP_RECORD_KINDS.failureReport,
        schema: SCHEMA,
        key,
        value: NO_VALUE,
      }
      const id = localGossipRecordIdOf(record)
      if (!rows.has(id)) changes.set(id, record)
    }
    if (changes.size > 0) this.records.update(changes)
  }

  close(): void {
    this.#unsubscribe()
  }

  #onRecordsChanged(ids: Iterable<GossipRecordId>): void {
    const { self, records } = this.#gossip
    for (const id of ids) {
      const { node, kind, key } = parseGossipRecordId(id)
      if (kind !== GOSSIP_RECORD_KINDS.failureReport || node === self) continue
      const backend = key as BackendEndpointKey
      const nodes = this.#reporters.get(backend) ?? new Set()
      const record = records.snapshot.rows.get(id)
      if (this.#guard.decode(id, record, () => parseTransportEndpoint(key))) nodes.add(node)
      else nodes.delete(node)
      if (nodes.size > 0) this.#reporters.set(backend, nodes)
      else this.#reporters.delete(backend)
      this.#listener?.()
    }
  }
}
