/** Runs gossip nodes in this process over real loopback sockets, each with its own port. */

import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Registry } from 'prom-client'
import { type HealthRegistry, withHealth } from '../../src/base/health.ts'
import { createLog } from '../../src/base/log.ts'
import { systemRandom } from '../../src/base/random.ts'
import { Scope } from '../../src/base/scope.ts'
import { StateWriter } from '../../src/base/state-dir.ts'
import { Table } from '../../src/base/table.ts'
import { GOSSIP_DEFAULTS, type GossipOptions } from '../../src/gossip/config.ts'
import { type Gossip, startGossip } from '../../src/gossip/gossip.ts'
import { createClusterKey, formatKeyFile } from '../../src/gossip/identity/keyring.ts'
import type { Ip } from '../../src/model/ip.ts'
import { type LocalRecord, type LocalRecordId, localIdOf } from '../../src/model/record.ts'
import { LOOPBACK } from '../loopback.ts'
import { tickClock } from '../tick-clock.ts'

export interface RunningNode {
  readonly gossip: Gossip
  /** The records that the node publishes. */
  readonly own: Table<LocalRecordId, LocalRecord>
  readonly registry: Registry
  readonly health: HealthRegistry
  /** The node's log lines. */
  readonly lines: readonly string[]
  /** Stops the node as a daemon shutdown would. */
  stop(): Promise<void>
}

/** A group of nodes that share a cluster key and a temporary directory. */
export class RunningNodes {
  readonly directory: string
  readonly #stops: (() => Promise<void>)[] = []

  private constructor(directory: string) {
    this.directory = directory
  }

  static async open(): Promise<RunningNodes> {
    const nodes = new RunningNodes(await mkdtemp(join(tmpdir(), 'nsv-gossip-')))
    await nodes.writeKeys('keys.json', 1)
    return nodes
  }

  async writeKeys(name: string, byte: number): Promise<void> {
    const key = createClusterKey(Buffer.alloc(32, byte))
    const path = join(this.directory, name)
    await writeFile(path, formatKeyFile({ keys: [key] }), { mode: 0o600 })
  }

  /** Returns the options of a node whose state directory is named after it. */
  options(name: string, options: Partial<GossipOptions> = {}): GossipOptions {
    return {
      ...GOSSIP_DEFAULTS,
      clusterId: 'blue',
      keyFile: join(this.directory, 'keys.json'),
      listen: { port: 0 },
      stateDirectory: join(this.directory, name),
      ...options,
    }
  }

  async start(
    name: string,
    options: Partial<GossipOptions> = {},
    address: Ip | (() => Ip | undefined) = LOOPBACK,
  ): Promise<RunningNode> {
    const lines: string[] = []
    const log = createLog('debug', { write: (line) => void lines.push(line) })
    const scope = new Scope((error) => log.error('failed', { error }))
    const registry = new Registry()
    const state = new StateWriter({ clock: tickClock, log, scope })
    const ctx = withHealth({
      clock: tickClock,
      random: systemRandom,
      log,
      scope,
      registry,
      state,
    })
    const stop = () => scope.close()
    this.#stops.push(stop)
    const gossip = await startGossip(ctx, this.options(name, options), { nodeIp: address })
    const own = new Table<LocalRecordId, LocalRecord>()
    gossip.publish([{ kinds: [4], records: own }])
    return { gossip, own, registry, lines, stop, health: ctx.health }
  }

  async close(): Promise<void> {
    await Promise.all(this.#stops.map((stop) => stop()))
    await rm(this.directory, { recursive: true })
  }
}

/** Returns the endpoint through which another node can join. */
export function seedOf({ gossip }: RunningNode): NonNullable<ReturnType<Gossip['endpoint']>> {
  const endpoint = gossip.endpoint()
  if (endpoint === undefined) throw new Error('the node does not listen')
  return endpoint
}

/** Builds a test record. */
export function fact(key: string, value: string): [LocalRecordId, LocalRecord] {
  const record = { kind: 4, schema: 1, key, value: Buffer.from(value) }
  return [localIdOf(record), record]
}

/** Returns all test records that a node stores, as `<node id> <key> <value>`. */
export function recordsStoredBy({ gossip }: RunningNode): string[] {
  const rows = [...gossip.records.snapshot.rows.values()].filter(({ kind }) => kind === 4)
  return rows
    .map(({ node, key, value }) => `${node} ${key} ${Buffer.from(value).toString()}`)
    .sort()
}

/** Starts three nodes, with the first as the seed of the other two. */
export async function startThree(
  nodes: RunningNodes,
): Promise<[RunningNode, RunningNode, RunningNode]> {
  const first = await nodes.start('a')
  const seeds = [seedOf(first)]
  return [first, await nodes.start('b', { seeds }), await nodes.start('c', { seeds })]
}

/** Returns the sorted states of all members in a node's view. */
export function statesSeenBy({ gossip }: RunningNode): string[] {
  return [...gossip.members.snapshot.rows.values()].map(({ state }) => state).sort()
}

/** Returns the sum of a metric over all its labels. */
export async function metricOf({ registry }: RunningNode, name: string): Promise<number> {
  const metric = await registry.getSingleMetric(name)?.get()
  return (metric?.values ?? []).reduce((sum, { value }) => sum + value, 0)
}
