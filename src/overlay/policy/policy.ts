/**
 * Enforces overlay network policy with nftables: isolation between networks, masquerading of
 * traffic that leaves the overlay, and host port mappings. This file runs the reconciler and wakes
 * it when an input table or the kernel changes.
 */

import { onNodeIpChange } from '../../base/context.ts'
import { createReconciler, type Reconciler, type ReconcileStatus } from '../../base/reconciler.ts'
import { mayChangeLinks } from '../../kernel/host-links.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { readRejections } from '../../kernel/nftables-rejections.ts'
import type { RejectedDestination } from '../../model/vip.ts'
import type { OverlayContext } from '../context.ts'
import { overlayMetrics } from '../metrics.ts'
import { BOUNDARY_TABLES } from './boundary-rules.ts'
import { describeRule, explainPacket, type PacketQuery, type PacketVerdict } from './explain.ts'
import { FORWARDING_TABLE } from './forwarding.ts'
import type { PolicyInputs } from './model.ts'
import { POLICY_TABLE } from './ruleset.ts'
import { type PolicyChange, PolicySync } from './sync.ts'

/**
 * The running subsystem that maintains the nftables rules for isolation, masquerading and port
 * mappings.
 */
export interface PolicyEnforcer {
  status(): ReconcileStatus
  /** Reads the counters of the packets that isolation has rejected, by destination before NAT. */
  rejections(): Promise<readonly RejectedDestination[]>
  /**
   * Resolves once the nftables rules in the kernel reflect the current networks, containers and
   * peers.
   *
   * @throws NavstarError if the next attempt to update the rules fails; the update is still retried
   */
  applied(): Promise<void>
  /**
   * Explains whether the overlay's nftables rules would let a packet pass. Returns undefined while
   * the overlay's state is still loading.
   */
  explain(query: PacketQuery): (PacketVerdict & { readonly reason: string }) | undefined
}

const MAX_BACKOFF_MS = 10_000

/**
 * Starts maintaining the overlay's nftables rules for isolation, masquerading and port mappings.
 * The rules are first changed when the daemon has loaded its networks, subnets and containers. They
 * stay in the kernel when the daemon stops.
 *
 * @param namespacePath the host's network namespace; defaults to that of the process
 */
export async function enforcePolicy(
  ctx: OverlayContext,
  inputs: PolicyInputs,
  namespacePath?: string,
): Promise<PolicyEnforcer> {
  const { health, scope } = ctx
  const { networks, ownSubnets, peers, attachments } = inputs
  const log = ctx.log.child('policy')
  const kernel = scope.own(await openNamespace(namespacePath, POLICY_TABLE))
  const sync = new PolicySync(kernel, inputs, () => loop.invalidate('setting'))
  const metrics = overlayMetrics(ctx.registry)
  metrics.gauges.portMaps = () => {
    const { ports = [], problems = [] } = sync.facts ?? {}
    return { mapped: ports.length, refused: problems.length }
  }
  const loop: Reconciler<PolicyChange> = createReconciler({ ...ctx, log }, sync, {
    maxBackoffMs: MAX_BACKOFF_MS,
    metrics: metrics.policy,
    driftMessage: 'overlay nftables rules or sysctls were changed externally',
    code: 'POLICY_SYNC_FAILED',
    onApplied: (operations) => {
      for (const operation of operations) {
        if (operation.kind === 'table') {
          log.debug('updated overlay nftables rules', { defects: operation.defects })
        } else if (operation.kind === 'forwarding') {
          log.info('restricted forwarding between external links, because navstar enabled it', {
            defects: operation.change.defects,
            hint: 'To make this host a router, see "Forwarding" in docs/guides/firewalls.md.',
          })
        } else if (operation.kind === 'setting') {
          const { name, found, value, reason } = operation.setting
          log.info('changed a host sysctl', {
            setting: `net/${name}`,
            found,
            value,
            reason,
          })
        }
      }
    },
  })
  let nodeIp = inputs.nodeIp()
  for (const table of [networks, ownSubnets, peers, attachments] as const) {
    let wasComplete = table.snapshot.isComplete
    const onChange = (): void => {
      // Reread the kernel's state when the overlay networks change or when one of these tables
      // finishes loading. The required sysctls depend on the networks, and are recomputed only
      // during such a read. So are the links' roles, which depend on the node's IP.
      const hasLoaded = table.snapshot.isComplete !== wasComplete
      if (table === networks || hasLoaded || nodeIp !== inputs.nodeIp()) loop.refresh()
      else loop.wake()
      nodeIp = inputs.nodeIp()
      wasComplete = table.snapshot.isComplete
    }
    scope.defer(table.onChange(onChange))
  }
  for (const table of [inputs.host?.rangesInUse, inputs.host?.trackingNeeds, inputs.encryption])
    if (table) scope.defer(table.onChange(() => loop.wake()))
  scope.defer(peers.onChange(({ keys }) => void sync.admitNodes(keys)))
  // Waiting for a round ends the pause between rounds. The reconciler logs a failure.
  onNodeIpChange(ctx, inputs.nodeIp, () => void loop.waitForRound())
  kernel.watch((event) => {
    const { kind, subject } = event
    if (kind === 'nftables' || kind === 'chains' || kind === 'overflow') {
      sync.invalidateTable()
      loop.invalidate(`${kind} ${subject}`)
    } else if (mayChangeLinks(event)) loop.refresh()
  })
  kernel.watchTables([FORWARDING_TABLE, ...Object.values(BOUNDARY_TABLES)], ({ kind, subject }) => {
    sync.invalidateTable()
    loop.invalidate(`${kind} ${subject}`)
  })
  loop.start(scope)
  health.watch('OVERLAY_DEGRADED', () => sync.facts?.problems)
  return {
    status: () => loop.status,
    rejections: async () =>
      sync.facts?.networks.some(({ isIsolated }) => isIsolated)
        ? readRejections(kernel.nftables, POLICY_TABLE, 'isolation')
        : [],
    applied: () => loop.waitUntilApplied(),
    explain: (query) => {
      const { facts } = sync
      const verdict = facts && explainPacket(facts, query)
      return verdict && { ...verdict, reason: describeRule(verdict) }
    },
  }
}
