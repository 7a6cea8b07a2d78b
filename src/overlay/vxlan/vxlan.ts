/**
 * Maintains the VXLAN tunnels to all peers and the bridges of the overlay networks. This file runs
 * the reconciler, wakes it on table changes and netlink events, and starts the path probe.
 */

import { onNodeIpChange } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { isHostReachable, LATE_ANSWER_MS } from '../../base/net.ts'
import { createReconciler, type ReconcileStatus } from '../../base/reconciler.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { anyPrefixOverlaps } from '../../model/cidr.ts'
import type { NodeId } from '../../model/node.ts'
import type { VtepRanges } from '../config.ts'
import type { OverlayContext, OverlayTables } from '../context.ts'
import { overlayMetrics } from '../metrics.ts'
import { formatTunnelChange } from './diff.ts'
import { PathProbe } from './path-probe.ts'
import { VxlanSync } from './sync.ts'

interface VxlanOptions {
  readonly ranges: VtepRanges
  /**
   * The network namespace for the devices, e.g. `/run/netns/h1`. Defaults to that of the process.
   */
  readonly namespacePath?: string
  /**
   * The TCP port on other nodes to which this node connects in order to test the VXLAN tunnels.
   * Every node's firewall must allow it.
   */
  readonly probePort: number
}

/**
 * The handle that {@link startVxlan} returns. It reports the state of this node's VXLAN tunnels.
 */
export interface VxlanTunnels {
  status(): ReconcileStatus
  /**
   * Dry run: describes the operations needed to bring the tunnels in the kernel to the desired
   * state. The list is empty when the kernel is in sync.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`
   */
  preview(): Promise<readonly string[]>
  /** Returns true if the kernel has the routes to a peer and its subnets. */
  isProgrammed(node: NodeId): boolean
}

const MAX_BACKOFF_MS = 30_000

/**
 * Starts maintaining the VXLAN tunnels. They stay in the kernel when the daemon stops.
 *
 * @throws NavstarError `NATIVE_MISSING`
 */
export async function startVxlan(
  ctx: OverlayContext,
  { ranges, namespacePath, probePort }: VxlanOptions,
  tables: OverlayTables,
): Promise<VxlanTunnels> {
  const { clock, random, health, scope } = ctx
  const { networks, ownSubnets, vteps, peers, nodeIp } = tables
  const log = ctx.log.child('overlay')
  const kernel = scope.own(await openNamespace(namespacePath))
  const metrics = overlayMetrics(ctx.registry)
  const sync = new VxlanSync(kernel, ranges, tables)
  const loop = createReconciler({ ...ctx, log }, sync, {
    maxBackoffMs: MAX_BACKOFF_MS,
    metrics: metrics.tunnel,
    driftMessage: 'VXLAN tunnels were changed externally',
    code: 'TUNNEL_SYNC_FAILED',
    onApplied: ({ length: operations }, durationMs) => {
      metrics.applySeconds.observe(durationMs / 1000)
      log.debug('updated VXLAN tunnels', { operations, durationMs })
    },
  })
  const readLinks = (): void => {
    loop.refresh()
    loop.wake() // The desired state has changed, so the differences are no drift.
  }
  const readAll = (): void => {
    sync.invalidate()
    readLinks()
  }
  kernel.watch((event) => {
    const invalidation = sync.classifyEvent(event)
    if (invalidation === 'tables') sync.invalidate()
    if (invalidation === 'underlay') readLinks()
    else if (invalidation !== undefined) loop.invalidate(`${event.kind} ${event.subject}`)
  }, 'tunnels')
  for (const table of [networks, ownSubnets, vteps]) scope.defer(table.onChange(readAll))
  if (tables.encryption) scope.defer(tables.encryption.onChange(readAll))
  const onRangeUse = tables.host?.rangesInUse.onChange(({ keys }) => {
    if (anyPrefixOverlaps(keys, sync.ownRanges)) readAll()
  })
  if (onRangeUse) scope.defer(onRangeUse)
  let wasComplete = sync.isComplete
  scope.defer(
    peers.onChange(({ keys }) => {
      sync.markDirty(keys)
      const hasLoaded = sync.isComplete !== wasComplete
      if (hasLoaded && sync.hasDeferredChanges) readAll()
      else if (hasLoaded || sync.hasOtherPaths) readLinks()
      else loop.wake()
      wasComplete = sync.isComplete
    }),
  )
  onNodeIpChange(ctx, nodeIp, readAll)
  loop.start(scope)
  const probe = new PathProbe(
    { clock, random, log },
    {
      peers: () => [...peers.snapshot.rows.values()].filter(({ node }) => sync.isReachable(node)),
      isAnswering: (address) => isHostReachable({ address, port: probePort }, LATE_ANSWER_MS),
      checksumOffload: kernel.checksumOffload,
    },
  )
  // Test the tunnels only if they are in the daemon's own network namespace, because the test
  // connections are opened from there.
  if (namespacePath === undefined) {
    probe.start(ctx)
    kernel.watchFirewalls(() => probe.onFirewallChange())
  }
  metrics.gauges.peers = () => peers.snapshot.rows.size
  metrics.gauges.unreachablePeers = () => probe.unreachable.size
  health.watch('TUNNEL_BLOCKED', () =>
    [...probe.unreachable]
      .flatMap((node) => peers.snapshot.rows.get(node)?.nodeIp ?? [])
      .map((address) => `${address} answers, but not through the tunnel`),
  )
  health.watch('OVERLAY_DEGRADED', () =>
    [...peers.snapshot.rows.values()]
      .filter(({ node }) => sync.isReachable(node) === false)
      .map(
        (peer) =>
          new NavstarError('PEER_UNREACHABLE', { attempt: `reach ${peer.node} at ${peer.nodeIp}` }),
      ),
  )
  return {
    status: () => loop.status,
    preview: async () => (await sync.preview()).map(formatTunnelChange),
    isProgrammed: (node) => loop.status.isInSync && sync.isReachable(node) === true,
  }
}
