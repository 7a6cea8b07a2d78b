/**
 * Starts overlay networking in the mode that `--overlay-store` selects. With a file or ZooKeeper
 * store, navstar allocates subnets and serves CNI and Docker. With `mesos`, the DC/OS
 * overlay modules allocate the subnets, and navstar only programs the VXLAN tunnels. Without a
 * store, overlay networking is disabled.
 */

import { existsSync } from 'node:fs'
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import type { OverlayTopology } from '../api/components.ts'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import { replaceFile } from '../base/files.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { CniFileWatcher, startCni } from '../cni/cni.ts'
import { parseDnsAddresses } from '../config/addresses.ts'
import type { DaemonConfig } from '../config/config.ts'
import {
  type Discovery,
  isDockerEnabled,
  NetworkKeeper,
  pollDcosOverlay,
} from '../discovery/discovery.ts'
import type { Gossip } from '../gossip/gossip.ts'
import type { AddressPolicy } from '../l4lb/l4lb.ts'
import { toHostPrefix } from '../model/cidr.ts'
import { widenVtepRange } from '../overlay/config.ts'
import {
  type HostConstraints,
  type Overlay,
  removeFastPath,
  startDcosOverlay,
  startOverlay,
} from '../overlay/overlay.ts'

export interface NetworkingInputs {
  readonly gossip: Gossip
  readonly discovery: Pick<Discovery, 'mesos' | 'nomad' | 'docker' | 'masters' | 'nodeIp'>
  readonly host: HostConstraints
  /** True while dcos-net runs on this host and owns the VXLAN device. */
  readonly isStandby: boolean
  readonly tenantPolicy: Pick<AddressPolicy, 'portMappingRefusalOf' | 'serverAt' | 'onChange'>
}

/** The result of starting overlay networking on this node, in any mode. */
export interface Networking {
  /**
   * The overlay network component. Absent if overlay networks are disabled, or if DC/OS' Mesos
   * modules allocate the subnets.
   */
  readonly overlay?: Overlay
  /**
   * The networks, subnets and VTEPs that the API shows. Absent if overlay networks are disabled.
   */
  readonly topology?: OverlayTopology
  /** The other ends of the tunnels. Present whenever `topology` is. */
  readonly peers?: Overlay['peers']['peers']
  /** Present whenever `overlay` is. */
  readonly dockerNetworks?: NetworkKeeper
  readonly cniFiles?: CniFileWatcher
  /** The overlay's gossip records, which the daemon must publish. */
  readonly records: readonly RecordSource[]
}

/**
 * Starts the overlay and, if navstar allocates addresses, the CNI server and the upkeep of Docker's networks.
 *
 * @throws NavstarError `CNI_BIND_FAILED`, `CONFIG_INVALID`, `NATIVE_MISSING`
 */
export async function startNetworking(
  ctx: DaemonContext,
  config: DaemonConfig,
  dependencies: NetworkingInputs,
): Promise<Networking> {
  const { discovery, gossip, tenantPolicy, host } = dependencies
  const { nodeIp, docker, mesos, nomad } = discovery
  const { store } = config.overlay
  if (dependencies.isStandby && store?.kind !== 'mesos') return { records: [] }
  if (store === undefined || store.kind === 'mesos')
    for (const error of await removeFastPath(config.l4lb.pinDirectory))
      ctx.log.warn('failed to remove the fast path of an earlier daemon', { error })
  if (store === undefined) return { records: [] }
  if (store.kind === 'mesos') return startWithDcosModules(ctx, config, dependencies)

  // The overlay's state directory is named after the node id. A host that starts from a copy of
  // this disk gets a new id, so it does not reuse this node's address allocations.
  const stateDirectory = join(ctx.stateDirectory, gossip.self)
  const isNewNode = !existsSync(stateDirectory)
  await ctx.state.write(gossip.self, () => mkdir(stateDirectory, { recursive: true, mode: 0o700 }))
  const overlay = await startOverlay(
    { ...ctx, stateDirectory },
    { ...config.overlay, store },
    {
      gossip,
      nodeIp,
      host: {
        ...host,
        boundary: {
          routedClients: config.routedClients,
          save: (script) => saveBoundary(ctx, script),
        },
      },
      gossipPort: config.gossip.listen.port,
      // Gossip binds the node's IP unless it has an address of its own.
      mayBeBehindNat: config.gossip.listen.address !== undefined,
      servers: tenantPolicy,
      portMappingRefusalOf: (mapping) => tenantPolicy.portMappingRefusalOf(mapping),
      docker: { endpoints: docker.endpoints, isEnabled: () => isDockerEnabled(ctx.stateDirectory) },
      bpf: config.l4lb,
      vipRanges: config.l4lb.ranges,
      listenAddresses: parseDnsAddresses(config.dns.listen).map(toHostPrefix),
    },
  )
  const { addresses, records } = overlay
  const { ownSubnets: leases, vteps } = overlay.allocation
  const dockerNetworks = new NetworkKeeper(ctx, {
    docker,
    socketPath: config.docker,
    networks: overlay.networks.table,
    ownSubnets: leases,
    vtepRanges: [widenVtepRange(config.overlay), config.overlay.vtepRange6],
    serviceRanges: [
      ...parseDnsAddresses(config.dns.listen).map(toHostPrefix),
      ...config.l4lb.ranges,
    ],
    isNewNode,
    attachments: addresses.attachments,
  })
  await startCni(ctx, config.cni, addresses)
  const cniFiles = new CniFileWatcher(ctx, config.cni, {
    networks: overlay.networks.table,
    runtimes: { mesos, nomad },
  })
  const others = () => overlay.peers.peers.snapshot.rows.values()
  const topology = {
    networks: overlay.networks.table,
    leases,
    vteps,
    others,
    tunnel: overlay.tunnel,
  }
  return { overlay, topology, peers: overlay.peers.peers, dockerNetworks, cniFiles, records }
}

/** **Source:** `packaging/units/navstar-boundary.service` */
const BOUNDARY_FILE = 'boundary.nft'

function saveBoundary({ state, stateDirectory }: DaemonContext, script: string): void {
  state.writeSoon(BOUNDARY_FILE, () => replaceFile(join(stateDirectory, BOUNDARY_FILE), script), 0)
}

/**
 * Starts the overlay for a cluster in which DC/OS' overlay modules allocate the subnets. No CNI
 * server is started, because Mesos then attaches containers with its own plugins.
 */
async function startWithDcosModules(
  ctx: DaemonContext,
  config: DaemonConfig,
  { discovery, gossip, tenantPolicy, host, isStandby }: NetworkingInputs,
): Promise<Networking> {
  const { mesos, masters, nodeIp } = discovery
  const { own, all } = pollDcosOverlay(ctx, config.mesos, { mesos, masters, nodeIp })
  if (own === undefined) {
    const cause = 'overlay-store mesos requires a Mesos agent or master: set mesos or masters'
    throw new NavstarError('CONFIG_INVALID', { attempt: 'watch the DC/OS overlay modules', cause })
  }
  const {
    networks,
    ownSubnets: leases,
    vteps,
    peers,
    tunnel,
    records,
  } = await startDcosOverlay(ctx, config.overlay, {
    gossip,
    nodeIp,
    host,
    gossipPort: config.gossip.listen.port,
    servers: tenantPolicy,
    localAgent: own,
    allAgents: all,
    isStandby,
  })
  const others = () => peers.snapshot.rows.values()
  return { topology: { networks, leases, vteps, others, tunnel }, peers, records }
}
