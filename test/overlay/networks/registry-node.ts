/** Starts the network registry of a node on a store in memory. */
import { expect } from 'vitest'
import { seededRandom } from '../../../src/base/random.ts'
import { Table } from '../../../src/base/table.ts'
import { createClusterKey, createDeriver } from '../../../src/gossip/identity/keyring.ts'
import type { Network, NetworkName, NetworkSpec } from '../../../src/model/network.ts'
import type { SubkeyDeriver } from '../../../src/model/node.ts'
import { parseNetwork } from '../../../src/overlay/config.ts'
import { RepairLog } from '../../../src/overlay/context.ts'
import type { ManifestTrust } from '../../../src/overlay/networks/authentication.ts'
import { type ManifestInputs, NetworkRegistry } from '../../../src/overlay/networks/networks.ts'
import type { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../../context.ts'
import { tickClock } from '../../tick-clock.ts'
import { MemoryStore, type MemoryTree } from '../memory-store.ts'

export interface Node {
  readonly networks: NetworkRegistry
  readonly store: MemoryStore
  readonly repairs: RepairLog
  stop(): Promise<void>
}

interface Overrides extends Partial<ManifestInputs> {
  readonly configured?: readonly NetworkSpec[]
  readonly stateDirectory?: string
  readonly clock?: VirtualClock
}

let runs = 0

/** Returns the view of a connected node that has the keys with these bytes, and uses the first. */
export function trustWith(
  keyBytes: readonly number[],
  given: Partial<ManifestTrust> = {},
): ManifestTrust {
  const secrets: ManifestTrust['secrets'] = new Table()
  secrets.replace(secretsOf(keyBytes))
  return {
    secrets,
    clusterId: 'blue',
    isMemberListCurrent: () => true,
    hasOverlayPeers: () => true,
    ...given,
  }
}

export function secretsOf(keyBytes: readonly number[]): Map<string, SubkeyDeriver> {
  const keys = keyBytes.map((byte) => createClusterKey(Buffer.alloc(32, byte)))
  return new Map(keys.map((key) => [key.id, createDeriver(key)]))
}

export async function start(tree: MemoryTree, given: Overrides = {}): Promise<Node> {
  const ctx = {
    ...testContext(given.clock ?? tickClock),
    random: seededRandom(runs++),
    stateDirectory: given.stateDirectory ?? testDirectory(),
  }
  const store = ctx.scope.own(new MemoryStore(tree))
  const repairs = new RepairLog(ctx)
  const networks = await NetworkRegistry.start(ctx, given.configured, {
    store: given.store ?? store,
    isStoreEmbedded: given.isStoreEmbedded ?? (() => false),
    trust: given.trust ?? trustWith([]),
    reserved: given.reserved ?? (() => []),
    describeUsers: given.describeUsers ?? (() => []),
    peerSubnets: given.peerSubnets ?? (() => []),
    peersLoaded: given.peersLoaded ?? Promise.resolve(),
    mayBridgeOutage: given.mayBridgeOutage ?? (() => false),
    bridgesInUse: given.bridgesInUse ?? [],
    repairs,
  })
  return { networks, store, repairs, stop: () => ctx.scope.close() }
}

/** Starts a node and waits until it has read the store. */
export async function startCurrent(tree: MemoryTree, given?: Overrides): Promise<Node> {
  const node = await start(tree, given)
  await expect.poll(() => node.networks.table.snapshot.isComplete).toBe(true)
  return node
}

export function namesOf({ networks }: Node): readonly string[] {
  return [...networks.table.snapshot.rows.keys()].sort()
}

export function networkOf({ networks }: Node, name: string): Network | undefined {
  return networks.table.snapshot.rows.get(name as NetworkName)
}

export function definition(json: object): NetworkSpec {
  const parsed = parseNetwork(json)
  if (parsed.kind === 'problems') throw new Error(parsed.problems.join())
  return parsed.definition
}

export function storedIn(tree: MemoryTree): { networks: Record<string, unknown>; former: object } {
  return JSON.parse(tree.read('networks')?.value ?? '')
}

export function overwrite(tree: MemoryTree, text: string): void {
  tree.replace('networks', text, tree.read('networks')?.version ?? 0)
}
