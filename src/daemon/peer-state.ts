/**
 * Detects whether the kernel or the DNS server on this host still has entries for other nodes, such
 * as their backends or tunnels.
 *
 * This matters when the daemon starts with no saved gossip state and can reach no peer. Either the
 * node is alone, or it has lost its files while its peers are down. Entries for other nodes
 * indicate the second case. The daemon must then keep those entries, and must not conclude that it
 * is alone.
 */
import { pollUntil } from '../base/clock.ts'
import type { Context } from '../base/context.ts'
import type { DnsComponent } from '../dns/dns.ts'
import type { Gossip } from '../gossip/gossip.ts'
import { hasPermanentNeighbours } from '../kernel/procfs.ts'
import type { LoadBalancer } from '../l4lb/l4lb.ts'

const POLL_MS = 250
/** The names of the overlay's VXLAN devices, on which each peer has a permanent neighbour entry. */
const VTEP_NAME = /^vtep\d+$/

/**
 * Calls `onNoPeerState` once it is clear that this host has no leftover configuration for other
 * nodes. That is the case if all backends in the kernel and all DNS records belong to local tasks,
 * and the host has no VXLAN tunnels to other nodes.
 */
export function watchForPeerState(
  { clock, scope }: Pick<Context, 'clock' | 'scope'>,
  { gossip, l4lb, dns }: { gossip: Gossip; l4lb: LoadBalancer; dns: DnsComponent },
  onNoPeerState: () => void,
): void {
  const hasNoPeerState = () => !l4lb.hasUnexplainedBackends() && !dns.hasUnexplainedRecords()
  const isDecided = () => gossip.members.snapshot.rows.size > 1 || hasNoPeerState()
  scope.run(async (signal) => {
    if (gossip.clusterId === undefined || hasPermanentNeighbours(VTEP_NAME)) return
    const isDue = () => gossip.records.snapshot.isComplete || isDecided()
    if (!isDue()) await pollUntil(isDue, { clock, periodMs: POLL_MS, signal })
    if (hasNoPeerState()) onNoPeerState()
  })
}
