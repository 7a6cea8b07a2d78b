/** Connects the reaper with gossip, the load balancer and the overlay. */
import type { DaemonContext } from '../base/context.ts'
import type { DaemonConfig } from '../config/config.ts'
import type { Gossip } from '../gossip/gossip.ts'
import type { LoadBalancer } from '../l4lb/l4lb.ts'
import { listPeerPrefixes } from '../overlay/overlay.ts'
import { startReaper } from '../reaper/reaper.ts'
import type { Networking } from './overlay.ts'

export function reapConnections(
  ctx: DaemonContext,
  config: DaemonConfig,
  { gossip, networking, l4lb }: { gossip: Gossip; networking: Networking; l4lb: LoadBalancer },
): ReturnType<typeof startReaper> {
  const { peers, topology, overlay } = networking
  return startReaper(ctx, {
    gossip,
    l4lb,
    tunnels: peers &&
      topology && {
        peers,
        prefixesOf: (peer: Parameters<typeof listPeerPrefixes>[0]) =>
          listPeerPrefixes(peer, {
            networks: topology.networks.snapshot.rows,
            ranges: config.overlay,
          }),
      },
    // In an encrypted cluster, peers reach a host port at the VTEP address.
    listHostPorts: () => {
      const vtep = topology?.vteps.snapshot.rows.get(gossip.self)?.address
      return [...l4lb.localBackends.snapshot.rows.values()].flatMap((backend) =>
        vtep ? [backend, { address: vtep, port: backend.port }] : backend,
      )
    },
    containers: overlay?.containers,
    cgroup: config.l4lb.cgroup,
  })
}
