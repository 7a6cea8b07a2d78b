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
import { VERSION } from '../base/paths.ts'
import { StateWriter } from '../base/state-dir.ts'
import { assertStateSupported } from '../base/state-files.ts'
import { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { listOwnPorts, listServers, toHostOptions } from '../config/addresses.ts'
import { digestSharedOptions } from '../config/cluster.ts'
import { type DaemonConfig, toDiscoveryOptions } from '../config/config.ts'
import { applyMigrationPhase } from '../config/migration.ts'
import {
  type Discovery,
  forwardHints,
  listMasterIps,
  parseUrlPort,
  readTaskHistory,
  startDiscovery,
  type TaskHistory,
} from '../discovery/discovery.ts'
import {
  type DnsComponent,
  decodePayload,
  listResolverEndpoints,
  type OwnNames,
  publishOwnNames,
  readDnsMigrationPhase,
  readServedVipNames,
  startDns,
  watchMasterAddresses,
} from '../dns/dns.ts'
import { startFirewall } from '../firewall/firewall.ts'
import { type Gossip, PeerStateDetector, startGossip } from '../gossip/gossip.ts'
import { HostWatcher } from '../host/host.ts'
import { type Ingress, startIngress, watchEntryAddresses } from '../ingress/ingress.ts'
import { OVERLAY_PINS } from '../kernel/bpf.ts'
import { verifyEd25519InAddon } from '../kernel/ed25519.ts'
import { BRIDGE_PREFIXES, readOwnLinks } from '../kernel/host-links.ts'
import { hasWireguardLink } from '../kernel/wireguard.ts'
import {
  type DataplaneKind,
  type L4lbInputs,
  type LoadBalancer,
  openDataplane,
  parseBackends,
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
import { daemonMetrics, healthMetrics, registerProcess } from './metrics.ts'
import { toMigratingNode } from './migration.ts'
import type { Networking, NetworkingInputs } from './overlay.ts'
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
  const { api, hostAddresses, config, selection, migration } = await examineHost(ctx, configured)
  const [cluster, opened] = await startNode(ctx, config, selection.choice.kind, loadStatus)
  const { discovery, gossip, peerState } = cluster
  const { tasks, nodeIp } = discovery
  const { links, inUse: rangesInUse } = hostAddresses
  const reserved = await readReservedAddresses(config, hostAddresses)
  const host = { rangesInUse, trackingNeeds: new Table<'udp', boolean>() }
  const networking = await loadOverlay(ctx, config, {
    ...discovery,
    gossip,
    tenantPolicy: reserved.policy,
    host,
    isStandby: isDcosNetExpected(config.l4lb.migration),
  })
  const base = { discovery, gossip, networking, reserved, hostAddresses }
  watchClusterAddresses(ctx, config, base)
  const drains = new DrainStore(ctx)
  drains.followPeerDrains(gossip)
  const names = publishNames(ctx, config, base)
  const readServedNames = () => readServedVipNames(ctx, config.dns)
  const l4lbInputs = {
    tasks,
    gossip,
    nodeIp,
    reserved,
    drains,
    selection,
    dataplane: opened,
    readServedNames,
  }
  const { networks: { table: networks } = {}, encryption } = networking.overlay ?? {}
  const l4lb = await startL4lb(ctx, config.l4lb, { ...l4lbInputs, links, networks, encryption })
  const catalog = startCatalog(ctx, config.catalog, { tasks, addressPolicy: reserved.policy })
  const ingress = await publishPorts(ctx, config, { ...base, l4lb }, drains)
  cluster.publish(l4lb, [discovery, networking, drains, names, l4lb, ingress, catalog, migration])
  await startHostFirewall(ctx, config, { ...base, l4lb, ingress }, host.trackingNeeds)
  const dns = await startResolver(ctx, config, { ...base, l4lb, ingress }, names)
  peerState.examineHost(ctx, { gossip, l4lb, dns })
  const running = toDaemonComponents(ctx, config, loadStatus, { ...base, l4lb, ingress, dns })
  const components = {
    ...running,
    migration: migration?.start(toMigratingNode(running, configured, migration.hasNftables)),
  }
  serveApi(ctx, api, { components, drains, catalog }, loadStatus)
  ctx.log.info('navstar is running', { admin: api.address, dataplane: selection.choice.kind })
  return components
}

function readReservedAddresses(config: DaemonConfig, { links }: HostWatcher) {
  const options = { ...config.l4lb, ownPorts: listOwnPorts(config) }
  return readReserved(options, config.gossip.listen.port, links.snapshot.rows.values())
}

/** Keeps the cluster's infrastructure out of reach of tenants and of navstar's own ranges. */
function watchClusterAddresses(
  ctx: DaemonContext,
  config: DaemonConfig,
  { discovery, gossip, networking, reserved, hostAddresses }: BaseComponents,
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
  }: BaseComponents,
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

/**
 * Starts discovery and gossip. The returned `publish` replaces the records of this node's previous
 * run, from which discovery first rebuilds the lost tasks of a source that is down.
 */
async function joinCluster(
  ctx: DaemonContext,
  config: DaemonConfig,
  { sharedOptions }: ConfigStatus,
) {
  const peerState = new PeerStateDetector(
    config.overlay.store?.kind === 'mesos' || isDcosNetExpected(config.l4lb.migration),
  )
  const hadTunnels = peerState.countTunnels() > 0
  const taskHistory = Promise.withResolvers<TaskHistory>()
  const options = { ...toDiscoveryOptions(config), readLinks: readOwnLinks }
  const discovery = await startDiscovery(ctx, options, taskHistory.promise)
  daemonMetrics(ctx.registry)
  const gossip = await startGossip(ctx, config.gossip, {
    nodeIp: discovery.nodeIp,
    whenHostHasNoPeerState: peerState.whenHostHasNoPeerState,
    unknownPeers: peerState,
    // Another member's option may have turned encryption on.
    sharedOptions: () => ({ ...sharedOptions, ...(hasWireguardLink() && { encrypt: 'on' }) }),
    verifySignature: verifyEd25519InAddon,
  })
  peerState.watchMembers(ctx, gossip)
  forwardHints(ctx, discovery, gossip)
  const publish = (l4lb: LoadBalancer, components: readonly (Publisher | undefined)[]): void => {
    const hadKernelState = hadTunnels || l4lb.inherited.hadServices
    const evidence = {
      decodeBackends: parseBackends,
      decodeNames: decodePayload,
      hasUnexplainedLocalBackends: () => l4lb.inherited.hasUnexplainedLocalBackends(),
    }
    void readTaskHistory(gossip, evidence, hadKernelState).then(taskHistory.resolve)
    gossip.probeBackendsFrom((node) => l4lb.registry.publishedBy(node))
    gossip.publish(components.flatMap((each) => each?.records ?? []))
  }
  return { discovery, gossip, peerState, publish }
}

interface Publisher {
  readonly records: readonly RecordSource[]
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
  { gossip, l4lb, networking, discovery: { nodeIp, docker } }: Omit<StartedComponents, 'dns'>,
  { ownRecords, seniority }: OwnNames,
): Promise<DnsComponent> {
  await l4lb.balancer.applied().catch(() => undefined) // The balancer logs its own failures.
  const { whenJoinSettled } = gossip
  const sources = {
    gossip,
    ownRecords,
    vips: l4lb.names,
    networks: networking.overlay?.networks.table,
    localNames: docker.localNames,
    seniority,
    clusterId,
    whenJoinSettled,
    nodeIp,
  }
  if (!isHeapLarge()) return startDns(ctx, dns, sources)
  releaseStartupGarbage()
  return startDns(ctx, dns, sources).finally(releaseStartupGarbage)
}

function publishPorts(
  ctx: DaemonContext,
  config: DaemonConfig,
  { discovery, gossip, networking, l4lb }: BaseComponents & { readonly l4lb: LoadBalancer },
  drains: DrainStore,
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
  { l4lb, ingress, networking, discovery, hostAddresses, gossip }: Omit<StartedComponents, 'dns'>,
  trackingNeeds: Table<'udp', boolean>,
): Promise<void> {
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

interface StartedComponents {
  readonly discovery: Discovery
  readonly gossip: Gossip
  readonly networking: Networking
  readonly reserved: L4lbInputs['reserved']
  readonly l4lb: LoadBalancer
  readonly ingress: Ingress
  readonly dns: DnsComponent
  readonly hostAddresses: HostWatcher
}

type BaseComponents = Omit<StartedComponents, 'l4lb' | 'ingress' | 'dns'>

/** Collects the running components and the configuration in the form that the API routes read. */
function toDaemonComponents(
  { clock, state, health }: DaemonContext,
  config: DaemonConfig,
  { settings, lastReloadMs }: ConfigStatus,
  { discovery, gossip, networking, reserved, l4lb, ingress, dns, hostAddresses }: StartedComponents,
): Components {
  return {
    clock,
    state,
    config,
    settings,
    health,
    lastReloadMs,
    discovery,
    gossip,
    l4lb,
    ingress,
    addressPolicy: reserved.policy,
    rangeConflicts: () => hostAddresses.conflicts,
    dns,
    zones: dns.zones,
    overlay: networking.overlay,
    topology: networking.topology,
    dockerNetworks: networking.dockerNetworks,
    cniFiles: networking.cniFiles,
  }
}

/** Starts the cluster monitor, and then serves the API routes on the socket that is already bound. */
function serveApi(
  ctx: DaemonContext,
  api: ApiServer,
  {
    components: started,
    drains,
    catalog,
  }: { components: Components; drains: DrainStore; catalog: RunningCatalog },
  { sharedOptions = {} }: ConfigStatus,
): void {
  const components = {
    ...started,
    isHostDrained: () => drains.isHostDrained,
  }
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
