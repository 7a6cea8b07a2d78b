/**
 * Wires the components together. This is the only file that knows all of them: components never
 * import each other, and each declares the small interface that it needs from another.
 */

import { existsSync } from 'node:fs'
import { hostname, networkInterfaces } from 'node:os'
import { join } from 'node:path'
import { Registry } from 'prom-client'
import type { Components } from '../api/components.ts'
import { describeStatus } from '../api/routes/status.ts'
import { apiRoutes, createPeerHandler } from '../api/routes.ts'
import { type ApiServer, bindApiServer } from '../api/server.ts'
import type { DaemonContext } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import { HealthRegistry } from '../base/health.ts'
import { LostState } from '../base/lost-state.ts'
import { VERSION } from '../base/paths.ts'
import { StateWriter } from '../base/state-dir.ts'
import { assertStateSupported } from '../base/state-files.ts'
import { Table } from '../base/table.ts'
import { listOwnPorts, listServers, toHostOptions } from '../config/addresses.ts'
import { digestSharedOptions } from '../config/cluster.ts'
import { type DaemonConfig, toDiscoveryOptions } from '../config/config.ts'
import { applyMigrationPhase } from '../config/migration.ts'
import {
  type Discovery,
  forwardHints,
  listMasterIps,
  parseUrlPort,
  startDiscovery,
} from '../discovery/discovery.ts'
import {
  type DnsComponent,
  listResolverEndpoints,
  type OwnNames,
  publishOwnNames,
  readDnsMigrationPhase,
  readServedVipNames,
  startDns,
  watchMasterAddresses,
} from '../dns/dns.ts'
import { startFirewall } from '../firewall/firewall.ts'
import { type Gossip, startGossip } from '../gossip/gossip.ts'
import { HostWatcher } from '../host/host.ts'
import { type Ingress, startIngress, watchEntryAddresses } from '../ingress/ingress.ts'
import { OVERLAY_PINS } from '../kernel/bpf.ts'
import { verifyEd25519InAddon } from '../kernel/ed25519.ts'
import { BRIDGE_PREFIXES, readOwnLinks } from '../kernel/host-links.ts'
import { createNftCheck } from '../kernel/nft-version.ts'
import { hasPermanentNeighbours } from '../kernel/procfs.ts'
import { hasWireguardLink } from '../kernel/wireguard.ts'
import {
  type DataplaneKind,
  type L4lbInputs,
  type LoadBalancer,
  openDataplane,
  readReserved,
  selectDataplane,
  startL4lb,
  watchReserved,
} from '../l4lb/l4lb.ts'
import { findMigrationState, Migration } from '../migration/migration.ts'
import type { Ip } from '../model/ip.ts'
import { describeMigration, isDcosNetExpected, isPassivePhase } from '../model/migration.ts'
import { DrainStore, startMonitor, toPathProbes } from '../monitor/monitor.ts'
import { widenVtepRange } from '../overlay/config.ts'
import { type RunningCatalog, startCatalog } from './catalog.ts'
import { toFailureSources } from './client-failures.ts'
import { isHeapLarge, releaseStartupGarbage } from './heap-growth.ts'
import { listPortUses } from './ingress.ts'
import { listPublishedSources, reportLostState } from './lost-state.ts'
import { daemonMetrics, describeFullConntrack, healthMetrics, registerProcess } from './metrics.ts'
import { toMigratingNode } from './migration.ts'
import type { Networking, NetworkingInputs } from './overlay.ts'
import { reapConnections } from './reaper.ts'
import { lockStateDirectory } from './state-lock.ts'
import { watchUdpRefusals } from './udp-refusals.ts'

/** The clock, random source, logger and shutdown scope that the process passes to the daemon. */
export type DaemonProcess = Pick<DaemonContext, 'clock' | 'random' | 'log' | 'scope'>

/**
 * The outcome of loading the configuration, which the API reports: the effective options, and the
 * error if the daemon had to fall back to its last working configuration.
 */
export type ConfigStatus = Pick<Components, 'settings' | 'lastReloadMs'> & {
  readonly refusedConfig?: () => NavstarError | undefined
  /** The options that a host receives when it joins with a token. */
  readonly sharedOptions?: Readonly<Record<string, string>>
}

/**
 * Starts all components in dependency order. Closing the context's `scope` stops them in reverse
 * order. Kernel state is left in place, so traffic keeps flowing while the daemon restarts.
 *
 * @throws NavstarError `STATE_IN_USE`, `DATAPLANE_UNAVAILABLE`, `ADMIN_BIND_FAILED`, `NATIVE_MISSING`,
 *   or an error of `startGossip`
 */
export async function startDaemon(
  processContext: DaemonProcess,
  configured: DaemonConfig,
  loadStatus: ConfigStatus,
): Promise<Components> {
  const ctx = await openContext(processContext, configured.gossip.stateDirectory)
  ctx.health.watch('CONFIG_REFUSED', () => loadStatus.refusedConfig?.())
  // Loaded rules work without `nft`, so its loss would otherwise show only when they need a repair.
  ctx.health.watch('NFT_UNAVAILABLE', createNftCheck())
  ctx.health.watch('CONNTRACK_FULL', describeFullConntrack)
  const { api, hostAddresses, config, selection, migration } = await examineHost(ctx, configured)
  const hadTunnels = hasOwnTunnels(config)
  const [{ discovery, gossip, lostState }, dataplane] = await startNode(
    ctx,
    config,
    selection.choice.kind,
    loadStatus,
  )
  const { tasks, nodeIp } = discovery

  const reserved = await readReservedAddresses(config, hostAddresses)
  const addressPolicy = reserved.policy
  const trackingNeeds = new Table<'udp', boolean>()
  const networking = await loadOverlay(ctx, config, {
    discovery,
    gossip,
    tenantPolicy: addressPolicy,
    host: {
      rangesInUse: hostAddresses.inUse,
      trackingNeeds,
      usesIpvs: selection.choice.kind === 'ipvs',
    },
    isStandby: isDcosNetExpected(config.l4lb.migration),
  })
  watchClusterAddresses(ctx, config, { discovery, gossip, networking, reserved, hostAddresses })

  const drains = new DrainStore(ctx)
  drains.followPeerDrains(gossip)
  const names = publishNames(ctx, config, { discovery, gossip, reserved })
  const l4lb = await startL4lb(ctx, config.l4lb, {
    tasks,
    gossip,
    nodeIp,
    reserved,
    drains,
    selection,
    dataplane,
    links: hostAddresses.links,
    networks: networking.overlay?.networks.table,
    tunnelAddresses: networking.overlay?.encryption?.tunnelAddresses,
    readServedNames: () => readServedVipNames(ctx, config.dns),
  })
  networking.overlay?.encryption?.serveHostPorts(l4lb.backends)
  const catalog = startCatalog(ctx, config.catalog, { tasks, addressPolicy })
  const ingress = await publishPorts(ctx, config, { discovery, gossip, networking, l4lb, drains })
  const reaper = reapConnections(ctx, config, { gossip, networking, l4lb })

  gossip.probeBackendsFrom((node) => l4lb.registry.publishedBy(node))
  // One call for all publishers: gossip deletes this node's old records of any kind that has none.
  const publishers = [
    discovery,
    networking,
    drains,
    names,
    l4lb,
    ingress,
    catalog,
    reaper,
    migration,
  ]
  gossip.publish(publishers.flatMap((each) => each?.records ?? []))
  if (!hadTunnels && !l4lb.hadServices) lostState.release('empty-host')

  await startHostFirewall(ctx, config, {
    discovery,
    gossip,
    networking,
    l4lb,
    ingress,
    hostAddresses,
    trackingNeeds,
  })
  const dns = await startResolver(ctx, config, { discovery, gossip, networking, l4lb, names })

  const running: Components = {
    clock: ctx.clock,
    state: ctx.state,
    health: ctx.health,
    config,
    settings: loadStatus.settings,
    lastReloadMs: loadStatus.lastReloadMs,
    lostState,
    discovery,
    gossip,
    l4lb,
    ingress,
    addressPolicy,
    rangeConflicts: () => hostAddresses.conflicts,
    isHostDrained: () => drains.isHostDrained,
    dns,
    zones: dns.zones,
    overlay: networking.overlay,
    topology: networking.topology,
    dockerNetworks: networking.dockerNetworks,
    cniFiles: networking.cniFiles,
  }
  // The migration compares all other components with dcos-net, so it starts last.
  const components = {
    ...running,
    migration: migration?.start(toMigratingNode(running, configured, migration.hasNftables)),
  }
  serveApi(ctx, api, { components, drains, catalog }, loadStatus)
  ctx.log.info('navstar is running', { admin: api.address, dataplane: selection.choice.kind })
  return components
}

/** The collaborators that the steps of {@link startDaemon} pass to each other by name. */
interface Started {
  readonly hostAddresses: HostWatcher
  readonly discovery: Discovery
  readonly gossip: Gossip
  readonly reserved: L4lbInputs['reserved']
  readonly trackingNeeds: Table<'udp', boolean>
  readonly networking: Networking
  readonly drains: DrainStore
  readonly names: OwnNames
  readonly l4lb: LoadBalancer
  readonly ingress: Ingress
}

/** On DC/OS, the tunnels may be those of dcos-net. */
function hasOwnTunnels({ overlay, l4lb }: DaemonConfig): boolean {
  if (overlay.store?.kind === 'mesos' || isDcosNetExpected(l4lb.migration)) return false
  return hasPermanentNeighbours(/^vtep\d+$/)
}

function readReservedAddresses(config: DaemonConfig, { links }: HostWatcher) {
  const options = { ...config.l4lb, ownPorts: listOwnPorts(config) }
  return readReserved(options, config.gossip.listen.port, links.snapshot.rows.values())
}

/** Keeps the cluster's infrastructure out of reach of tenants and of navstar's own ranges. */
function watchClusterAddresses(
  ctx: DaemonContext,
  config: DaemonConfig,
  {
    discovery,
    gossip,
    networking,
    reserved,
    hostAddresses,
  }: Pick<Started, 'discovery' | 'gossip' | 'networking' | 'reserved' | 'hostAddresses'>,
): void {
  const { dns, overlay } = config
  const networks = networking.topology?.networks
  watchReserved(ctx, reserved.ranges, {
    members: gossip.members,
    links: hostAddresses.links,
    masters: watchMasterAddresses(ctx.scope, gossip.records),
    networks,
    vtepRanges: [widenVtepRange(overlay), overlay.vtepRange6],
    resolvers: [...dns.listen, ...(dns.upstreams ?? []).map(({ server }) => server)],
    listServers: () =>
      listServers(
        config,
        discovery.masters?.status().leader.leader,
        networking.overlay?.store.location,
      ),
  })
  hostAddresses.follow(ctx, { nodeIp: discovery.nodeIp, networks, reserved: reserved.ranges })
}

function publishNames(
  ctx: DaemonContext,
  config: DaemonConfig,
  {
    discovery: { tasks, nodeIp, mesos, masters, schedulers, hasRebooted },
    gossip,
    reserved,
  }: Pick<Started, 'discovery' | 'gossip' | 'reserved'>,
): OwnNames {
  return publishOwnNames(ctx, gossip, {
    tasks,
    nodeIp,
    hasRebooted,
    hostName: hostname(),
    agentPort: () => parseUrlPort(mesos.url),
    schedulers: () => schedulers.list(),
    masters: () => masters && listMasterIps(masters),
    addressPolicy: reserved.policy,
    domain: config.dns.domain,
  })
}

/**
 * Adapts the configuration to this host, binds the API and selects the dataplane. A daemon that cannot
 * run fails here, before it changes anything.
 */
async function examineHost(ctx: DaemonContext, configured: DaemonConfig) {
  const state = await findMigrationState(ctx.stateDirectory, readDnsMigrationPhase)
  if (state?.phase === 'blocked') ctx.log.error(describeMigration(state))
  const inPhase = applyMigrationPhase(configured, state?.phase)
  const api = await bindApiServer(ctx, inPhase.api)
  const hostAddresses = await HostWatcher.open(ctx, toHostOptions(inPhase))
  const isEntryAddress = watchEntryAddresses(ctx, inPhase.ingress, hostAddresses.links)
  const config = {
    ...inPhase,
    l4lb: { ...inPhase.l4lb, rangesInUse: hostAddresses.inUse, isEntryAddress },
  }
  const selection = await chooseDataplane(ctx, config)
  const hasNftables = selection.probes.some(({ kind, isUsable }) => kind === 'nftables' && isUsable)
  const migration =
    state && (await Migration.open(ctx, state, { vipRanges: config.l4lb.ranges, hasNftables }))
  return { api, hostAddresses, config, selection, migration }
}

/**
 * Locks the state directory and builds the daemon's context, with a metrics registry and a writer
 * for state files.
 */
async function openContext(process: DaemonProcess, stateDirectory: string): Promise<DaemonContext> {
  const { clock, random, log, scope } = process
  await lockStateDirectory(process, stateDirectory)
  assertStateSupported(stateDirectory)
  const registry = new Registry()
  registerProcess(registry, clock.wallMs())
  const health = new HealthRegistry(process)
  const state = new StateWriter(process)
  health.watch('STATE_UNWRITABLE', () => state.problems())
  return { clock, random, log, health, scope, registry, stateDirectory, state }
}

/** Selects the dataplane (eBPF, nftables or IPVS) and logs the reason for the choice. */
async function chooseDataplane(ctx: DaemonContext, config: DaemonConfig) {
  const selection = await selectDataplane(config.l4lb, ctx)
  await selection.attachedPrograms.assertReachable(selection, config.l4lb)
  const { kind, reason, selectionReason } = selection.choice
  ctx.log.info('dataplane chosen', {
    dataplane: kind,
    reason,
    selectionReason,
  })
  return selection
}

/**
 * Opens the dataplane while the node joins, because the kernel verifies BPF programs on another
 * thread. Opening attaches and programs nothing, so a failed join still leaves traffic unaffected.
 */
async function startNode(
  ctx: DaemonContext,
  config: DaemonConfig,
  kind: DataplaneKind,
  loadStatus: ConfigStatus,
) {
  let readNodeIp: (() => Ip | undefined) | undefined
  const options = { options: config.l4lb, nodeIp: () => readNodeIp?.(), log: ctx.log }
  const [joined, opened] = await Promise.allSettled([
    joinCluster(ctx, config, loadStatus),
    openDataplane(kind, options),
  ])
  if (joined.status === 'rejected') {
    if (opened.status === 'fulfilled') await opened.value.close()
    throw joined.reason
  }
  if (opened.status === 'rejected') throw opened.reason
  readNodeIp = joined.value.discovery.nodeIp
  return [joined.value, opened.value] as const
}

async function joinCluster(
  ctx: DaemonContext,
  config: DaemonConfig,
  { sharedOptions }: ConfigStatus,
) {
  const lostState = new LostState()
  // Gossip needs the node's address from discovery, which in turn may need the peers' records.
  let gossip: Gossip | undefined
  const options = { ...toDiscoveryOptions(config), readLinks: readOwnLinks }
  const discovery = await startDiscovery(ctx, options, {
    lostState,
    listPublishedSources: () => gossip && listPublishedSources(gossip),
  })
  daemonMetrics(ctx.registry)
  gossip = await startGossip(ctx, config.gossip, {
    nodeIp: discovery.nodeIp,
    lostState,
    // Another member's option may have turned encryption on.
    sharedOptions: () => ({ ...sharedOptions, ...(hasWireguardLink() && { encrypt: 'on' }) }),
    verifySignature: verifyEd25519InAddon,
  })
  reportLostState(ctx, lostState, gossip)
  forwardHints(ctx, discovery, gossip)
  return { discovery, gossip, lostState }
}

/**
 * The overlay is a fifth of the code. It is loaded only if it is configured, or if it must remove
 * the fast path of an earlier daemon.
 */
async function loadOverlay(
  ctx: DaemonContext,
  config: DaemonConfig,
  dependencies: NetworkingInputs,
): Promise<Networking> {
  const hasFastPath = existsSync(join(config.l4lb.pinDirectory, OVERLAY_PINS))
  if (config.overlay.store === undefined && !hasFastPath) return { records: [] }
  const { startNetworking } = await import('./overlay.ts')
  return startNetworking(ctx, config, dependencies)
}

/**
 * Starts DNS once the load balancer has programmed the kernel for the first time. In a large
 * cluster, each of the two needs much temporary memory at its start.
 */
async function startResolver(
  ctx: DaemonContext,
  { dns, gossip: { clusterId } }: DaemonConfig,
  {
    discovery,
    gossip,
    networking,
    l4lb,
    names,
  }: Pick<Started, 'discovery' | 'gossip' | 'networking' | 'l4lb' | 'names'>,
): Promise<DnsComponent> {
  await l4lb.balancer.waitForRound()
  const { whenJoinSettled } = gossip
  const sources = {
    gossip,
    ownRecords: names.ownRecords,
    vips: l4lb.names,
    networks: networking.overlay?.networks.table,
    localNames: discovery.docker.localNames,
    seniority: names.seniority,
    clusterId,
    whenJoinSettled,
    nodeIp: discovery.nodeIp,
  }
  if (!isHeapLarge()) return startDns(ctx, dns, sources)
  releaseStartupGarbage()
  return startDns(ctx, dns, sources).finally(releaseStartupGarbage)
}

function publishPorts(
  ctx: DaemonContext,
  config: DaemonConfig,
  {
    discovery,
    gossip,
    networking,
    l4lb,
    drains,
  }: Pick<Started, 'discovery' | 'gossip' | 'networking' | 'l4lb' | 'drains'>,
): Promise<Ingress> {
  const { topology, peers } = networking
  const vtepRanges = [widenVtepRange(config.overlay), config.overlay.vtepRange6]
  return startIngress(ctx, config.ingress, {
    gossip,
    tasks: discovery.tasks,
    nodeIp: discovery.nodeIp,
    l4lb,
    tunnel: topology && peers && { networks: topology.networks, peers, vtepRanges },
    listPortUses: () => listPortUses(config, discovery, networking),
    isDrained: () => drains.isHostDrained,
  })
}

/** Maintains the rules that let VIP and overlay traffic pass the host's firewall. */
async function startHostFirewall(
  ctx: DaemonContext,
  config: DaemonConfig,
  started: Omit<Started, 'reserved' | 'drains' | 'names'>,
): Promise<void> {
  const { discovery, gossip, networking, l4lb, ingress, hostAddresses, trackingNeeds } = started
  if (isPassivePhase(config.l4lb.migration)) return
  const networks = networking.topology?.networks
  await startFirewall(ctx, {
    nodeIp: discovery.nodeIp,
    links: hostAddresses.links,
    members: gossip.members,
    probes: networks && {
      vtepRange: widenVtepRange(config.overlay),
      port: config.gossip.listen.port,
    },
    routedClients: config.routedClients,
    usesDnat: l4lb.dataplane.kind === 'nftables',
    usesIpvs: l4lb.dataplane.kind === 'ipvs',
    published: l4lb.aliases,
    entryHosts: ingress.entryHosts,
    resolver: listResolverEndpoints(config.dns),
    services: l4lb.services,
    backends: l4lb.localBackends,
    networks,
    trackingNeeds,
    vipRanges: config.l4lb.ranges,
    rangesInUse: config.l4lb.rangesInUse,
    bridges: config.overlay.store?.kind === 'mesos' ? BRIDGE_PREFIXES.overlay : ['m-'],
  })
}

/** Starts the cluster monitor, and then serves the API routes on the socket that is already bound. */
function serveApi(
  ctx: DaemonContext,
  api: ApiServer,
  {
    components,
    drains,
    catalog,
  }: { components: Components; drains: DrainStore; catalog: RunningCatalog },
  { sharedOptions = {} }: ConfigStatus,
): void {
  const { gossip, l4lb } = components
  watchUdpRefusals(ctx, components)
  const options = digestSharedOptions(sharedOptions)
  const facts = () => ({
    options,
    hostname: hostname(),
    zone: components.config.l4lb.zone,
    version: VERSION,
    dataplane: l4lb.dataplane.kind,
    exits: components.discovery.docker.exits,
    shadowedVips: components.discovery.docker.shadowedVips,
  })
  const read = createPeerHandler(components)
  const workloads = () => ({
    tasks: components.discovery.tasks.snapshot.rows.values(),
    containers: components.discovery.docker.mirrors.flatMap(({ running }) => running),
    hostAddresses: Object.values(networkInterfaces()).flatMap((all = []) =>
      all.map(({ address }) => address),
    ),
  })
  const failures = toFailureSources(components)
  const paths = toPathProbes(components.topology)
  const monitor = startMonitor(ctx, {
    gossip,
    l4lb,
    drains,
    facts,
    failures,
    paths,
    workloads,
    listTaskNames: components.zones.listTaskNames,
    read,
  })
  ctx.scope.defer(components.discovery.tasks.onChange(() => monitor.reporter.refresh()))
  healthMetrics(ctx.registry, () => describeStatus(components))
  api.serve(apiRoutes(components, monitor))
  catalog.serve(components, monitor)
}
