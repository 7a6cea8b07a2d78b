/**
 * Runs the `ClusterStore` of several nodes with real SQLite files, a virtual clock and a simulated
 * gossip layer, in which a test decides exactly which nodes can reach each other.
 */
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import * as v from 'valibot'
import { NavstarError } from '../../../src/base/errors.ts'
import { createLog } from '../../../src/base/log.ts'
import { StateWriter } from '../../../src/base/state-dir.ts'
import { syncRows, Table } from '../../../src/base/table.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { Member, NodeId, RpcRequest, RpcSender } from '../../../src/model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  localIdOf,
  toRecordId,
} from '../../../src/model/record.ts'
import type { StoreLocation } from '../../../src/overlay/config.ts'
import { ClusterStore, type StoreGossip } from '../../../src/overlay/store/cluster-store.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../../context.ts'
import { nodeIdOf } from '../cluster.ts'

type RpcHandler = (request: RpcRequest, sender: RpcSender) => unknown

/** A host with its disk. Its member list and records survive a restart, as with gossip's journal. */
export class StoreNode {
  readonly id: NodeId
  readonly address: Ip
  readonly members: Table<NodeId, Member> = new Table()
  readonly records: Table<GossipRecordId, ClusterRecord> = new Table()
  readonly rpcHandlers: Map<string, RpcHandler> = new Map()
  /** Nodes reach each other if they are on the same side. */
  side = 0
  /** The state in which the nodes that cannot reach this one see it. */
  absentState: 'dead' | 'left' | 'forgotten' = 'dead'
  whenJoinSettled: Promise<void> = Promise.resolve()
  running: { readonly store: ClusterStore; stop(): Promise<void> } | undefined

  constructor(id: NodeId, address: Ip) {
    this.id = id
    this.address = address
  }

  get store(): ClusterStore {
    if (this.running === undefined) throw new Error(`${this.address} is not running`)
    return this.running.store
  }

  get problemCodes(): readonly string[] {
    return this.store.problems().map(({ code }) => code)
  }

  async stop(): Promise<void> {
    await this.running?.stop()
    this.running = undefined
  }

  /** Stores the record of a node in this node's table. */
  receive(node: NodeId, record: LocalRecord): void {
    const id = toRecordId(node, localIdOf(record))
    const known = this.records.snapshot.rows.get(id)
    if (known?.value !== record.value) this.records.update([[id, { ...record, node, version: 1 }]])
  }
}

const STEP_MS = 50

export class StoreNodes {
  readonly clock: VirtualClock = new VirtualClock()
  readonly directory: string = testDirectory()
  readonly requests: RpcRequest[] = []
  readonly logLines: string[] = []
  clusterId = 'blue'
  readonly #nodes: StoreNode[] = []

  /** Starts a new node at 192.0.2.`host`. By default, its option names the node at 192.0.2.1. */
  async add(host: number, configured?: StoreLocation, side = 0): Promise<StoreNode> {
    const node = new StoreNode(nodeIdOf(this.#nodes.length), `192.0.2.${host}` as Ip)
    node.side = side
    this.#nodes.push(node)
    await this.start(node, configured)
    return node
  }

  async start(
    node: StoreNode,
    configured: StoreLocation = { kind: 'node', host: '192.0.2.1' },
  ): Promise<void> {
    const stateDirectory = join(this.directory, node.id)
    mkdirSync(stateDirectory, { recursive: true })
    const log = createLog('debug', { write: (line) => void this.logLines.push(line) })
    const base = { ...testContext(this.clock), stateDirectory, log }
    const ctx = { ...base, state: new StateWriter(base) }
    const dependencies = { gossip: this.#gossipOf(node), isOwnManifest: () => true }
    const store = ctx.scope.own(new ClusterStore(ctx, configured, dependencies))
    const stop = async () => {
      await ctx.state.write('pending writes', () => undefined)
      await ctx.scope.close()
    }
    node.running = { store, stop }
    await this.pass(500)
  }

  /** Advances the clock, and lets gossip converge on each side after every step. */
  async pass(durationMs: number): Promise<void> {
    for (let leftMs = durationMs; leftMs > 0; leftMs -= STEP_MS) {
      for (const node of this.#nodes) if (node.running !== undefined) this.#synchronize(node)
      await this.clock.advance(STEP_MS)
    }
  }

  /** Lets time pass until the promise has settled, and returns it. */
  async finish<T>(promise: Promise<T>): Promise<T> {
    let isSettled = false
    const settle = () => (isSettled = true)
    promise.then(settle, settle)
    while (!isSettled) await this.pass(STEP_MS)
    return promise
  }

  #synchronize(observer: StoreNode): void {
    const members = new Map<NodeId, Member>()
    for (const node of this.#nodes) {
      const isAlive = canReach(observer, node)
      if (!isAlive && !observer.members.snapshot.rows.has(node.id)) continue
      const endpoint = { address: node.address, port: 62501 }
      const counters = { incarnation: 1, replicatedVersion: 1, knownVersion: 1, recordCount: 1 }
      const state = isAlive ? 'alive' : node.absentState
      if (state === 'forgotten') continue
      members.set(node.id, { id: node.id, endpoint, state, isSelf: node === observer, ...counters })
    }
    syncRows(observer.members, members)
    for (const node of this.#nodes.filter((each) => canReach(observer, each)))
      for (const record of node.store.records.snapshot.rows.values())
        observer.receive(node.id, record)
    observer.records.update([], true)
  }

  #gossipOf(node: StoreNode): StoreGossip {
    const reach = (id: NodeId): StoreNode => {
      const peer = this.#nodes.find((each) => each.id === id && canReach(node, each))
      if (peer === undefined) throw new NavstarError('NODE_TIMEOUT', { attempt: `ask ${id}` })
      return peer
    }
    const origin = { node: node.id, address: node.address }
    return {
      self: node.id,
      clusterId: this.clusterId,
      members: node.members,
      records: node.records,
      whenJoinSettled: node.whenJoinSettled,
      rpc: {
        define: (kind, schema, handler) =>
          node.rpcHandlers.set(kind, (request, sender) =>
            handler(v.parse(schema, request), sender),
          ),
        call: async (id, request) => {
          this.requests.push(request)
          return reach(id).rpcHandlers.get(request.kind)?.(request, origin)
        },
      },
    }
  }
}

function canReach(from: StoreNode, to: StoreNode): boolean {
  return to.running !== undefined && from.side === to.side
}
