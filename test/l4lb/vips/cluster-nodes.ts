/** Fake cluster nodes without real gossip. A test delivers the records between them explicitly. */

import { Registry } from 'prom-client'
import { type Log, type LogFields, silentLog } from '../../../src/base/log.ts'
import { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import { BackendPublisher } from '../../../src/l4lb/backends/publisher.ts'
import {
  BackendRegistry,
  type L4lbGossip,
  toBackendRecordChanges,
} from '../../../src/l4lb/backends/registry.ts'
import { DesiredState } from '../../../src/l4lb/balancer/desired-state.ts'
import type { VipRange } from '../../../src/l4lb/vips/address-space.ts'
import { VipAllocator } from '../../../src/l4lb/vips/allocator.ts'
import type { SavedVipClaims } from '../../../src/l4lb/vips/claims.ts'
import type { BackendRecord, BackendRecordKey } from '../../../src/model/backend.ts'
import type { Member, MemberState, NodeId } from '../../../src/model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  toRecordId,
} from '../../../src/model/record.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { ip, nodeId, port, RULES } from '../records.ts'

/** Gossip tables that a test fills directly. */
export class FakeGossip implements L4lbGossip {
  readonly self: NodeId
  readonly records: Table<GossipRecordId, ClusterRecord> = new Table()
  readonly members: Table<NodeId, Member> = new Table()
  isCutOff = false

  constructor(self: NodeId) {
    this.self = self
    this.setState(self, 'alive')
  }

  isIsolated(): boolean {
    return this.isCutOff
  }

  /** Sets a node's membership state. Undefined removes the node. */
  setState(id: NodeId, state: MemberState | undefined, probed: Partial<Member> = {}): void {
    const endpoint = { address: ip('10.0.0.1'), port: port(1) }
    const versions = { incarnation: 1, replicatedVersion: 1, knownVersion: 1, recordCount: 1 }
    const isSelf = id === this.self
    const member = state && { id, endpoint, state, isSelf, ...versions, ...probed }
    this.members.update([[id, member]])
  }

  /** Replaces all records of a node. */
  receiveRecords(node: NodeId, records: ReadonlyMap<LocalRecordId, LocalRecord>): void {
    if (!this.members.snapshot.rows.has(node)) this.setState(node, 'alive')
    const changes = new Map<GossipRecordId, ClusterRecord | undefined>()
    for (const [id, record] of this.records.snapshot.rows) {
      if (record.node === node) changes.set(id, undefined)
    }
    for (const [id, record] of records) {
      const clusterId = toRecordId(node, id)
      const known = this.records.snapshot.rows.get(clusterId)
      const isKnown = known?.value === record.value
      changes.set(clusterId, isKnown ? known : { ...record, node, version: 1 })
    }
    this.records.update(changes)
  }
}

export interface FakeNodeOptions {
  readonly number: number
  readonly ranges: readonly VipRange[]
  readonly clock?: VirtualClock
  readonly coolDownMs?: number
  /** The claims in the node's claim file. */
  readonly saved?: SavedVipClaims
}

/** A node with all parts of the load balancer above the dataplane. */
export class FakeNode {
  readonly id: NodeId
  readonly own: Table<BackendRecordKey, BackendRecord> = new Table()
  readonly gossip: FakeGossip
  readonly addresses: VipAllocator
  readonly cluster: BackendRegistry
  readonly logged: (readonly [message: string, fields: LogFields | undefined])[] = []
  readonly #scope = new Scope((error) => {
    throw error
  })
  publisher: BackendPublisher | undefined
  saved: SavedVipClaims

  get #log(): Log {
    const note = (message: string, fields?: LogFields) => this.logged.push([message, fields])
    const log: Log = { ...silentLog, debug: note, warn: note, child: () => log }
    return log
  }

  private constructor({ number, ranges, saved }: FakeNodeOptions) {
    this.id = nodeId(number)
    this.saved = saved ?? new Map()
    this.gossip = new FakeGossip(this.id)
    this.addresses = new VipAllocator(ranges)
    this.cluster = new BackendRegistry(
      { log: this.#log, registry: new Registry() },
      { localBackends: this.own, gossip: this.gossip, allocator: this.addresses },
    )
    const desired = new DesiredState(this.addresses, RULES)
    this.cluster.records.onChange((change) => {
      desired.update(toBackendRecordChanges(change), { nodeIp: undefined })
    })
  }

  static async start(fields: FakeNodeOptions): Promise<FakeNode> {
    const node = new FakeNode(fields)
    const clock = fields.clock ?? new VirtualClock()
    const ctx = { clock, log: node.#log, registry: new Registry(), scope: node.#scope }
    const options = { addressCoolDownMs: fields.coolDownMs ?? 60_000 }
    node.publisher = BackendPublisher.start(ctx, options, {
      localBackends: node.own,
      gossip: node.gossip,
      allocator: node.addresses,
      file: {
        take: () => [...node.saved],
        saveSoon: (read) => {
          node.saved = new Map(read() as typeof node.saved)
        },
      },
    })
    return node
  }

  /** The records that the node publishes. */
  get published(): ReadonlyMap<LocalRecordId, LocalRecord> {
    return new Map(this.publisher?.records.snapshot.rows)
  }

  /** Adds or removes a local backend. */
  set(backend: BackendRecord, isPresent: boolean): void {
    this.own.update([[backend.key, isPresent ? backend : undefined]])
  }

  /** Marks the local backends and the peers' records as complete. */
  complete(): void {
    this.own.update([], true)
    this.gossip.records.update([], true)
  }

  /** Stops the node, which saves its claims. */
  close(): Promise<void> {
    return this.#scope.close()
  }
}

/** Yields to the event loop until all work that is ready has run. */
export async function settled(): Promise<void> {
  for (let turn = 0; turn < 4; turn++) await new Promise((resolve) => setImmediate(resolve))
}
