/**
 * Shares by gossip which backends are failing. A node publishes one record for each backend to
 * which its own connections fail. A peer stops using that backend only if its own connections or
 * probes fail too, so one node's faulty link cannot take a backend out of rotation everywhere.
 */

import { type Log, silentLog } from '../../base/log.ts'
import { Table } from '../../base/table.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import { formatTransportEndpoint, parseTransportEndpoint } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import {
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  parseRecordId,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { L4lbGossip, TunnelAddresses } from '../backends/registry.ts'
import type { EndpointKey } from './outlier-detector.ts'

type Gossip = Pick<L4lbGossip, 'self' | 'records' | 'members'>

const SCHEMA = 1
const NO_VALUE = new Uint8Array()

/** Gossips which backends fail for this node, and tracks which backends fail for its peers. */
export class FailureReports {
  /**
   * One gossip record per backend that fails for this node. The key names the backend, and the
   * value is empty.
   */
  readonly records: Table<LocalRecordId, LocalRecord> = new Table()
  readonly #gossip: Gossip
  /** A report names a backend as its node has published it. */
  readonly #tunnelAddresses: TunnelAddresses
  readonly #guard: RecordGuard
  readonly #reporters = new Map<EndpointKey, Set<NodeId>>()
  readonly #unsubscribe: () => void
  #listener: (() => void) | undefined

  constructor(
    gossip: Gossip,
    log: Log = silentLog,
    tunnelAddresses: TunnelAddresses = new Table(),
  ) {
    this.#tunnelAddresses = tunnelAddresses
    this.#guard = RecordGuard.logging(log)
    const { records } = gossip
    this.#gossip = gossip
    // Start with an empty list of failing backends. Gossip then withdraws any failures that this
    // node reported before the daemon restarted.
    this.records.update([], true)
    this.#onRecordsChanged(records.snapshot.rows.keys())
    this.#unsubscribe = records.onChange(({ keys }) => this.#onRecordsChanged(keys))
  }

  /** Returns the backends that at least one live peer reports as failing. */
  reportedByPeers(): ReadonlySet<EndpointKey> {
    const { rows } = this.#gossip.members.snapshot
    const isAlive = (node: NodeId) => rows.get(node)?.state === 'alive'
    const reported = [...this.#reporters].filter(([, nodes]) => [...nodes].some(isAlive))
    return new Set(reported.map(([key]) => translate(key, this.#tunnelAddresses.snapshot.rows)))
  }

  /** Registers a listener, replacing any earlier one, for changes in the peers' failure reports. */
  onChange(listener: () => void): void {
    this.#listener = listener
  }

  /** Reports the given backends to peers as failing, and withdraws this node's other reports. */
  publish(backends: ReadonlySet<EndpointKey>): void {
    const tunnels = backends.size > 0 ? [...this.#tunnelAddresses.snapshot.rows] : []
    const nodeIps = new Map(tunnels.map(([nodeIp, address]) => [address, nodeIp]))
    const failing = new Set([...backends].map((key) => translate(key, nodeIps)))
    const changes = new Map<LocalRecordId, LocalRecord | undefined>()
    const { rows } = this.records.snapshot
    for (const [id, { key }] of rows) {
      if (!failing.has(key as EndpointKey)) changes.set(id, undefined)
    }
    for (const key of failing) {
      const record = {
        kind: RECORD_KINDS.failureReport,
        schema: SCHEMA,
        key,
        value: NO_VALUE,
      }
      const id = localIdOf(record)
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
      const { node, kind, key } = parseRecordId(id)
      if (kind !== RECORD_KINDS.failureReport || node === self) continue
      const backend = key as EndpointKey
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

function translate(key: EndpointKey, addresses: ReadonlyMap<Ip, Ip>): EndpointKey {
  const endpoint = parseTransportEndpoint(key)
  const address = endpoint && addresses.get(endpoint.address)
  return address ? (formatTransportEndpoint({ ...endpoint, address }) as EndpointKey) : key
}
