/** Runs a `ClusterStore` on top of a real gossip node, which uses sockets on the loopback address. */
import { createLog } from '../../../src/base/log.ts'
import type { StoreLocation } from '../../../src/overlay/config.ts'
import { ClusterStore } from '../../../src/overlay/store/cluster-store.ts'
import { testContext } from '../../context.ts'
import { type RunningNode, type RunningNodes, seedOf } from '../../gossip/running-nodes.ts'
import { LOOPBACK } from '../../loopback.ts'
import { tickClock } from '../../tick-clock.ts'

export interface GossipStoreNode extends RunningNode {
  readonly store: ClusterStore
  /** The log lines of the store. */
  readonly storeLines: readonly string[]
}

interface GossipStoreOptions {
  /** Defaults to the embedded store on the node that starts first. */
  readonly configured?: StoreLocation
  readonly seed?: RunningNode
}

/** Starts a node and its store. The store is closed when the test ends. */
export async function startGossipStore(
  nodes: RunningNodes,
  name: string,
  { configured = { kind: 'node', host: LOOPBACK }, seed }: GossipStoreOptions = {},
): Promise<GossipStoreNode> {
  const node = await nodes.start(name, { seeds: seed === undefined ? [] : [seedOf(seed)] })
  const storeLines: string[] = []
  const log = createLog('debug', { write: (line) => void storeLines.push(line) })
  const ctx = { ...testContext(tickClock), log }
  const dependencies = { gossip: node.gossip, isOwnManifest: () => true }
  const store = ctx.scope.own(new ClusterStore(ctx, configured, dependencies))
  ctx.scope.defer(store.records.onChange(({ snapshot }) => node.own.replace(snapshot.rows)))
  return { ...node, store, storeLines }
}
