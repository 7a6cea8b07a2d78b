/**
 * Nodes that each run the real VXLAN reconciler in their own namespace. Tests fill their tables
 * directly, without gossip.
 */

import { Registry } from 'prom-client'
import { systemClock } from '../../../../src/base/clock.ts'
import { withHealth } from '../../../../src/base/health.ts'
import { silentLog } from '../../../../src/base/log.ts'
import { systemRandom } from '../../../../src/base/random.ts'
import { Scope } from '../../../../src/base/scope.ts'
import { Table } from '../../../../src/base/table.ts'
import type { Ip } from '../../../../src/model/ip.ts'
import type {
  Network,
  NetworkName,
  NodeSubnet,
  SubnetKey,
  Vtep,
} from '../../../../src/model/network.ts'
import type { NodeId } from '../../../../src/model/node.ts'
import type { VtepRanges } from '../../../../src/overlay/config.ts'
import type { OverlayPeer } from '../../../../src/overlay/peers/peer.ts'
import { startVxlan, type VxlanTunnels } from '../../../../src/overlay/vxlan/vxlan.ts'
import { cidr, networkOf, tableOfBlocks, tableOfNetworks } from '../../../overlay/cluster.ts'

/**
 * Builds network `number` (0 to 9): `9.<number>0.0.0/16` in /24 subnets and `fd0b:<number>::/64` in
 * /80 subnets.
 */
export function network(name: string, number: number, more: Partial<Network> = {}): Network {
  const ranges = [`9.${number}0.0.0/16 24`, `fd0b:${number}::/64 80`]
  return { ...networkOf(name, ranges), ...more }
}

const VTEP_RANGES: VtepRanges = {
  vtepRange: cidr('44.128.0.0/16'),
  vtepRange6: cidr('fd01:a::/64'),
}

/** A node's input tables and its running VXLAN reconciler. */
export interface TestNode {
  readonly networks: Table<NetworkName, Network>
  readonly leases: Table<SubnetKey, NodeSubnet>
  readonly vteps: Table<NodeId, Vtep>
  readonly peers: Table<NodeId, OverlayPeer>
  readonly tunnel: VxlanTunnels
  readonly registry: Registry
  /** Changes the underlay address that the node reports. */
  setNodeIp(ip: Ip): void
  /** Waits up to ten seconds until the kernel is in sync. */
  settled(): Promise<void>
  close(): Promise<void>
}

/** The networks and peers with which a node starts. */
export interface Cluster {
  readonly networks: readonly Network[]
  readonly peers: readonly OverlayPeer[]
  /** False leaves the peer table incomplete. */
  readonly isComplete?: boolean
}

/** Starts the VXLAN reconciler in a namespace. */
export async function startNode(
  namespacePath: string,
  self: OverlayPeer,
  { networks, peers, isComplete = true }: Cluster,
): Promise<TestNode> {
  const scope = new Scope((error) => {
    throw error
  })
  const tables = {
    networks: tableOfNetworks(networks),
    leases: tableOfBlocks(self.leases),
    vteps: new Table<NodeId, Vtep>(),
    peers: new Table<NodeId, OverlayPeer>(),
  }
  const { address, address6, mac } = self
  tables.vteps.update([[self.node, { address, ...(address6 && { address6 }), mac }]])
  tables.peers.update(
    peers.filter(({ node }) => node !== self.node).map((peer) => [peer.node, peer]),
    isComplete,
  )
  let nodeIp = self.nodeIp
  const registry = new Registry()
  const ctx = withHealth({
    clock: systemClock,
    random: systemRandom,
    log: silentLog,
    registry,
    scope,
  })
  const options = { ranges: VTEP_RANGES, namespacePath, probePort: 62_501 }
  const tunnel = await startVxlan(ctx, options, {
    networks: tables.networks,
    ownSubnets: tables.leases,
    vteps: tables.vteps,
    peers: tables.peers,
    nodeIp: () => nodeIp,
  })
  return {
    ...tables,
    tunnel,
    registry,
    setNodeIp: (ip) => {
      nodeIp = ip
    },
    settled: async () => {
      const isSettled = async () =>
        tunnel.status().isInSync && (await tunnel.preview()).length === 0
      await until(isSettled).catch(async () => {
        throw (
          tunnel.status().lastError ?? new Error(`to do: ${(await tunnel.preview()).join('; ')}`)
        )
      })
    },
    close: () => scope.close(),
  }
}

/** Polls for up to ten seconds until the condition is true. */
export async function until(isSo: () => Promise<boolean>): Promise<void> {
  const deadline = performance.now() + 10_000
  while (!(await isSo())) {
    if (performance.now() > deadline) throw new Error('timed out waiting for a condition')
    await systemClock.sleep(10, { signal: AbortSignal.timeout(10_000) })
  }
}
