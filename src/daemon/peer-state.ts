/**
 * Decides whether this host holds state of other nodes that the daemon cannot explain. A node
 * without saved gossip state and without a reachable peer is either alone, or has lost its files
 * while its peers are down. In the second case the kernel or the DNS server still has entries of
 * those peers, and the node must not conclude that it is alone and delete them.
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
 * Calls `onNoPeerState` once the local tasks explain all backends in the kernel and all DNS
 * records, unless the host has tunnels to other nodes.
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
