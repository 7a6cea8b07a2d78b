/**
 * Entry point of overlay networking, which connects containers on different nodes over VXLAN.
 *
 * A shared store (`store/`) holds the network definitions (`networks/`) and each node's
 * claims on subnets and a VTEP address (`subnets/`). `ipam/` assigns container addresses from this
 * node's subnets, and `peers/` exchanges VTEPs and subnets by gossip. Three reconcilers program the
 * result into the kernel: `vxlan/` (devices, routes, FDB), `policy/` (nftables) and
 * `encryption/` (WireGuard). `fast-path/` puts eBPF in front of them. Stopping the daemon leaves the kernel's state in
 * place, so containers stay connected.
 */

import type { DaemonContext } from '../base/context.ts'
import { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { type NetNamespace, openNamespace } from '../kernel/namespace.ts'
import {
  findOwnedRoutes,
  findOwnedTable,
  type OwnedObjects,
  toOwnedObject,
} from '../kernel/owned.ts'
import type { Cidr, ReservedRange } from '../model/cidr.ts'
import type { Endpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import { LINK_ALIAS, type NodeAllocation, type SubnetKey, subnetKeyOf } from '../model/network.ts'
import type { SubkeyDeriver } from '../model/node.ts'
import { RECORD_KINDS } from '../model/record.ts'
import {
  type OverlayOptions,
  type StoreLocation,
  type VtepRanges,
  widenVtepRange,
} from './config.ts'
import { type OverlayTables, RepairLog, readBootClock } from './context.ts'
import { findWireguard, findWireguardDevice } from './encryption/device.ts'
import { type Encryption, startEncryption } from './encryption/encryption.ts'
import { ENCRYPTION_TABLE } from './encryption/ruleset.ts'
import {
  type FastPath,
  type FastPathOptions,
  findFastPathObstacle,
  findFastPathPins,
  removeFastPath,
  startFastPath,
} from './fast-path/fast-path.ts'
import { Ipam, type IpamSources } from './ipam/ipam.ts'
import { NetworkRegistry } from './networks/networks.ts'
import { listHostSubnets } from './networks/registry.ts'
import type { PeerGossip, ServerAddresses } from './peers/conflicts.ts'
import { arbitrateByStore } from './peers/ownership.ts'
import { describeAddressOwner, describeUsage } from './peers/peer.ts'
import {
  advertiseAgentVteps,
  exchangeVteps,
  startPeerTracker,
  type VtepGossip,
} from './peers/peers.ts'
import { BOUNDARY_TABLES } from './policy/boundary-rules.ts'
import { FORWARDING_TABLE } from './policy/forwarding.ts'
import { enforcePolicy, type PolicyEnforcer } from './policy/policy.ts'
import { type PortSecurity, startPortSecurity } from './policy/port-security.ts'
import { PORT_SECURITY_TABLE } from './policy/port-security-rules.ts'
import { POLICY_TABLE } from './policy/ruleset.ts'
import { observeOverlay } from './recovery.ts'
import { ClusterStore, type StoreGossip } from './store/cluster-store.ts'
import { findFileExposure } from './store/sqlite.ts'
import { ZooKeeperStore } from './store/zookeeper.ts'
import { SubnetAllocator } from './subnets/allocator.ts'
import type { SubnetUsage } from './subnets/demand.ts'
import { ROOT_PATHS } from './subnets/schema.ts'
import { listPeerPrefixes } from './vxlan/desired-state.ts'
import { OVERLAY_PROTOCOL } from './vxlan/devices.ts'
import { startVxlan, type VxlanTunnels } from './vxlan/vxlan.ts'

export type { HostConstraints, RepairSummary } from './context.ts'
export type { EncryptionStatus } from './encryption/encryption.ts'
export type { FastPathStatus } from './fast-path/fast-path.ts'
export type { ProjectNetwork, ProjectRequest } from './networks/projects.ts'
export type { PacketVerdict } from './policy/explain.ts'
export type { MoveResult, StoreStatus } from './store/cluster-store.ts'
export { findFastPathObstacle, findFastPathPins, findWireguard, listPeerPrefixes, removeFastPath }

interface NodeDependencies extends Pick<OverlayTables, 'nodeIp' | 'mayBeBehindNat' | 'host'> {
  readonly gossip: PeerGossip &
    StoreGossip & {
      /** The cluster keys, by key id. */
      readonly secrets: Table<string, SubkeyDeriver>
      /**
       * True while gossip checks whether another host, such as a cloned VM, is running with the same
       * node id.
       */
      readonly isCloneCheckPending: boolean
      /** The reason why this node has not joined the cluster, such as seeds that do not answer. */
      readonly joinBlocker: string | undefined
      readonly clusterId: string | undefined
      isIsolated(): boolean
      /** Returns undefined until gossip has bound the node's address. */
      endpoint(): Endpoint | undefined
    }
  /**
   * The TCP port of the gossip protocol. Health checks of the VXLAN tunnels connect to this port on
   * other nodes, because it is known to be open in every node's firewall.
   */
  readonly gossipPort: number
  /** The servers whose addresses no peer may claim as its node IP. */
  readonly servers?: ServerAddresses
}

interface OverlayDependencies
  extends NodeDependencies,
    Pick<IpamSources, 'portMappingRefusalOf' | 'docker'> {
  /** Address ranges reserved for VIPs, e.g. 11.0.0.0/8. */
  readonly vipRanges: readonly Cidr[]
  /**
   * The host addresses on which navstar itself listens, e.g. for DNS. Container port mappings never
   * apply to these addresses.
   */
  readonly listenAddresses: readonly Cidr[]
  /** The load balancer's options that also apply to the fast path. */
  readonly bpf: Omit<FastPathOptions, 'mode'>
}

/**
 * The components of overlay networking on this node: network definitions, subnet allocation, IPAM,
 * peers, tunnels and nftables rules. If DC/OS allocates the subnets, {@link DcosOverlay} is
 * used instead.
 */
export interface Overlay {
  readonly networks: Pick<NetworkRegistry, 'table' | 'add' | 'set' | 'remove' | 'setProject'>
  readonly store: Pick<ClusterStore, 'location' | 'status' | 'move'>
  readonly allocation: SubnetAllocator
  /** Assigns container addresses. The CNI server calls it. */
  readonly addresses: Ipam
  readonly peers: VtepGossip
  readonly tunnel: VxlanTunnels
  readonly encryption: Encryption
  readonly policy: PolicyEnforcer
  readonly fastPath: FastPath
  /** The containers on this host's bridges, by the name of their port. */
  readonly containers: PortSecurity['bindings']
  readonly records: readonly RecordSource[]
  readonly repairs: RepairLog
}

/**
 * Starts overlay networking on this node. It does not wait for the shared store (ZooKeeper or
 * SQLite). Until the store responds, the overlay uses the state saved in `ctx.stateDirectory`,
 * which must exist and be specific to this node id.
 *
 * @throws NavstarError `NATIVE_MISSING`
 */
export async function startOverlay(
  ctx: DaemonContext,
  options: OverlayOptions & { readonly store: StoreLocation },
  {
    gossip,
    nodeIp,
    host: constraints,
    gossipPort,
    mayBeBehindNat = false,
    servers,
    vipRanges,
    listenAddresses,
    portMappingRefusalOf,
    docker,
    bpf,
  }: OverlayDependencies,
): Promise<Overlay> {
  const isOwnManifest = (text: string): boolean => registry.isOwnManifest(text)
  const store = ctx.scope.own(new ClusterStore(ctx, options.store, { gossip, isOwnManifest }))
  const isStoreEmbedded = () => store.location.kind === 'node'
  // A host that is not on the network yet reaches no store, and its addresses can conflict with no peer's.
  const mayBridgeOutage = () =>
    isStoreEmbedded() || (gossip.clusterId !== undefined && gossip.endpoint() === undefined)
  if (store.location.kind === 'zookeeper' && store.location.digest === undefined)
    ctx.log.warn('the overlay store is unprotected', { cause: NO_CREDENTIALS })
  const boot = readBootClock()
  const vtepRanges = [widenVtepRange(options), options.vtepRange6]
  const host = ctx.scope.own(await openNamespace())
  const kernel = await observeOverlay(host)
  const repairs = new RepairLog(ctx)
  const tracker = startPeerTracker(ctx, gossip, { nodeIp, inheritedMac: kernel.vtep?.mac })
  await arbitrateByStore(ctx, options, { store, tracker })
  const peersLoaded = waitForPeers(ctx, tracker.peers)
  const currentPeers = () => tracker.peers.snapshot.rows.values()
  const registry = await NetworkRegistry.start(ctx, options.networks, {
    store,
    isStoreEmbedded,
    mayBridgeOutage,
    trust: {
      secrets: gossip.secrets,
      clusterId: gossip.clusterId,
      isMemberListCurrent: () =>
        gossip.records.snapshot.isComplete &&
        gossip.joinBlocker === undefined &&
        !gossip.isIsolated(),
      hasOverlayPeers: () => tracker.peers.snapshot.rows.size > 0,
    },
    reserved: () => [
      ...labelRanges('the VIP range', vipRanges),
      ...labelRanges('the VTEP range', vtepRanges),
      ...listHostSubnets(),
    ],
    describeUsers: (network) =>
      describeUsage(network, ipam.attachmentsOf(network.name).length, currentPeers()),
    peerSubnets: () => [...currentPeers()].flatMap(({ leases }) => leases),
    projectSpace: () => ({
      range: options.projectRange,
      nodeCount: tracker.peers.snapshot.rows.size + 1,
      inUse: [...(constraints?.rangesInUse.snapshot.rows.values() ?? [])],
    }),
    peersLoaded,
    bridgesInUse: kernel.bridges
      .filter(({ portCount }) => portCount > 0)
      .map(({ network }) => network),
    repairs,
  })
  const networks = registry.table
  tracker.checkAgainst(networks, { vtepRanges })
  if (servers) tracker.protectServers(servers)
  const usage = new Table<SubnetKey, SubnetUsage>()
  const allocator = new SubnetAllocator(ctx, options, {
    gossip,
    store,
    mayBridgeOutage,
    networks,
    usage,
    rangesInUse: constraints?.rangesInUse,
    boot,
    kernel,
    peers: tracker,
    peersLoaded,
    repairs,
  })
  const { ownSubnets, vteps } = allocator
  const ipam = new Ipam(ctx, {
    networks,
    ownSubnets: ownSubnets,
    usage,
    boot,
    kernel,
    observeKernel: () => observeOverlay(host),
    repairs,
    isFresh: () => allocator.isFresh(),
    portMappingRefusalOf,
    docker,
    describeOwner: (address) => describeAddressOwner(address, currentPeers()),
    // Respond to the container runtime only once the container is bound to its addresses and its
    // port mappings are installed.
    waitUntilProgrammed: async ({ portMappings }) => {
      await portSecurity.settled()
      if (portMappings.length > 0) await policy.applied()
    },
  })
  const portSecurity: PortSecurity = await startPortSecurity(ctx, ipam.attachments)
  const encryption = await startEncryption(ctx, options, {
    gossip,
    nodeIp,
    networks,
    vteps,
    peers: tracker.peers,
  })
  const peers: VtepGossip = exchangeVteps(ctx, {
    gossip,
    nodeIp,
    ownSubnets,
    vteps,
    usage,
    tracker,
    encryption: encryption.own,
  })
  const fastPathOptions = { ...bpf, mode: options.fastPath }
  const policy: PolicyEnforcer = await enforcePolicy(ctx, {
    networks,
    ownSubnets,
    peers: peers.peers,
    nodeIp,
    host: constraints,
    encryption: encryption.own,
    attachments: ipam.attachments,
    vtepRanges,
    reserved: [...vipRanges, ...listenAddresses],
    vipRanges,
    mayBeBehindNat,
    hasFastPath: (await findFastPathObstacle(fastPathOptions)) === undefined,
  })
  const tunnel = await startVxlan(
    ctx,
    { ranges: options, probePort: gossipPort },
    {
      networks,
      encryption: encryption.own,
      ownSubnets,
      vteps,
      peers: peers.peers,
      nodeIp,
      mayBeBehindNat,
      host: constraints,
    },
  )
  const fastPath = await startFastPath(ctx, fastPathOptions, {
    networks,
    ownSubnets,
    peers: peers.peers,
    nodeIp,
    host: constraints,
    encryption: encryption.own,
    bindings: portSecurity.bindings,
  })
  return {
    networks: registry,
    store,
    allocation: allocator,
    addresses: ipam,
    peers,
    tunnel,
    encryption,
    policy,
    fastPath,
    containers: portSecurity.bindings,
    repairs,
    records: [
      { kinds: [RECORD_KINDS.vtep], records: peers.records },
      { kinds: [RECORD_KINDS.store], records: store.records },
    ],
  }
}

/**
 * At startup, a node waits up to this long for its peers' gossip records before it reserves a new
 * subnet or VTEP address. After the timeout, it relies on the store alone. If gossip
 * later shows that a peer uses the same subnet or address, the conflict is resolved then.
 */
const PEER_WAIT_MS = 5000

function waitForPeers(
  { clock, scope }: DaemonContext,
  peers: OverlayTables['peers'],
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>()
  if (peers.snapshot.isComplete) resolve()
  scope.defer(peers.onChange(({ snapshot }) => snapshot.isComplete && resolve()))
  scope.defer(clock.after(PEER_WAIT_MS, resolve))
  return promise
}

interface DcosOverlayDependencies extends NodeDependencies {
  /**
   * This node's VTEP and subnets, as reported by the DC/OS overlay module in the local Mesos agent.
   * The table's key is the node's IP address.
   */
  readonly localAgent: Table<Ip, NodeAllocation>
  /**
   * The VTEPs and subnets of all Mesos agents, as reported by the leading Mesos master. Undefined
   * if this node does not query the master.
   */
  readonly allAgents: Table<Ip, NodeAllocation> | undefined
  /** True while dcos-net programs the tunnels. This node then only exchanges VTEPs by gossip. */
  readonly isStandby?: boolean
}

/**
 * The overlay's state (networks, subnets, VTEPs and peers) when the DC/OS Mesos modules allocate
 * the addresses.
 */
export interface DcosOverlay extends Omit<OverlayTables, 'nodeIp'> {
  /** Undefined while dcos-net programs the tunnels. */
  readonly tunnel: VxlanTunnels | undefined
  readonly records: readonly RecordSource[]
}

/**
 * Starts the overlay in a cluster where the DC/OS overlay modules of Mesos allocate the subnets.
 * navstar then only sets up VXLAN tunnels to all Mesos agents, including those that do not run
 * navstar. The Mesos modules manage bridges, container addresses and masquerading.
 *
 * @throws NavstarError `NATIVE_MISSING`
 */
export async function startDcosOverlay(
  ctx: DaemonContext,
  ranges: VtepRanges,
  {
    gossip,
    nodeIp,
    host,
    gossipPort,
    servers,
    localAgent,
    allAgents,
    isStandby,
  }: DcosOverlayDependencies,
): Promise<DcosOverlay> {
  const networks: OverlayTables['networks'] = new Table()
  const ownSubnets: OverlayTables['ownSubnets'] = new Table()
  const vteps: OverlayTables['vteps'] = new Table()
  const copyAllocation = (): void => {
    if (!localAgent.snapshot.isComplete) return
    const [node] = localAgent.snapshot.rows.values()
    networks.replace(new Map(node?.networks.map((network) => [network.name, network])))
    ownSubnets.replace(new Map(node?.leases.map((subnet) => [subnetKeyOf(subnet), subnet])))
    vteps.replace(new Map(node?.vtep && [[gossip.self, node.vtep]]))
  }
  ctx.scope.defer(localAgent.onChange(copyAllocation))
  copyAllocation()
  const tracker = startPeerTracker(ctx, gossip)
  tracker.checkAgainst(networks, {
    vtepRanges: [ranges.vtepRange, ranges.vtepRange6],
    hasIndependentFamilies: true,
  })
  if (servers) tracker.protectServers(servers)
  const navstarPeers = exchangeVteps(ctx, {
    gossip,
    nodeIp,
    ownSubnets,
    vteps,
    tracker,
  })
  const agents = advertiseAgentVteps(ctx, {
    gossip,
    nodeIp,
    peers: navstarPeers.peers,
    allAgents,
    mayRelay: (agent) => tracker.mayRelay(agent),
  })
  const { peers } = agents
  // Pass an empty table of local subnets, so that navstar creates no bridges. The DC/OS overlay
  // modules manage them.
  const noSubnets: OverlayTables['ownSubnets'] = new Table()
  noSubnets.replace(new Map())
  const maxTunnelMtu = () => [...networks.snapshot.rows.values()][0]?.mtu
  const tables = { networks, ownSubnets: noSubnets, vteps, peers, nodeIp, host, maxTunnelMtu }
  const options = { ranges, probePort: gossipPort }
  const tunnel = isStandby ? undefined : await startVxlan(ctx, options, tables)
  return {
    networks,
    ownSubnets,
    vteps,
    peers,
    tunnel,
    records: [
      { kinds: [RECORD_KINDS.vtep], records: navstarPeers.records },
      { kinds: [RECORD_KINDS.agentVtep], records: agents.records },
    ],
  }
}

/**
 * Finds out whether a client without credentials, or any local user, can write to the store.
 *
 * @returns a description of the exposure, or undefined if there is none
 * @throws NavstarError `STORE_UNREACHABLE`, `STORE_FORBIDDEN`
 */
export async function findStoreExposure(
  ctx: Pick<DaemonContext, 'clock' | 'random'>,
  location: StoreLocation,
): Promise<string | undefined> {
  if (location.kind === 'node') return undefined
  if (location.kind === 'file') return findFileExposure(location.path)
  if (location.digest === undefined) return NO_CREDENTIALS
  const store = new ZooKeeperStore({ url: location, clock: ctx.clock, random: ctx.random })
  try {
    const open = await store.findWorldWritable(ROOT_PATHS)
    return open.length === 0 ? undefined : `anyone can write to ${open.join(', ')}`
  } finally {
    store.close()
  }
}

const NO_CREDENTIALS = 'its URL has no credentials, so anyone who reaches ZooKeeper can write to it'

function labelRanges(name: string, ranges: readonly Cidr[]): ReservedRange[] {
  return ranges.map((cidr) => ({ name, cidr }))
}

/**
 * Matches the name of the host side of a container's veth pair.
 *
 * **Source:** `derive_host_veth_name` in `native/cni/src/call.rs`
 */
const CONTAINER_LINK = /^nv[0-9a-f]{13}$/

/**
 * Finds all kernel objects of the overlay, for `navstar host reset`. Links are removed first, so that
 * containers cannot send packets once routes, isolation and encryption are gone.
 */
export function findOverlayObjects(host: NetNamespace): OwnedObjects[] {
  return [
    findLinks(host),
    findWireguardDevice(host),
    findOwnedRoutes(host, OVERLAY_PROTOCOL),
    findOwnedTable(host, ENCRYPTION_TABLE),
    findOwnedTable(host, POLICY_TABLE),
    ...Object.values(BOUNDARY_TABLES).map((name) => findOwnedTable(host, name)),
    findOwnedTable(host, FORWARDING_TABLE),
    findOwnedTable(host, PORT_SECURITY_TABLE.name),
  ]
}

async function* findLinks(host: NetNamespace): OwnedObjects {
  for (const { name, index, kind, alias } of await host.routes.links()) {
    if (alias === LINK_ALIAS || (kind === 'veth' && CONTAINER_LINK.test(name)))
      yield toOwnedObject(host, `link ${name}`, [{ kind: 'deleteLink', index }])
  }
}
