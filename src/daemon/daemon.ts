/**
 * Wires the components together. This is the only file that knows all of them: components never
 * import each other, and each declares the small interface that it needs from another.
 */

import { existsSync } from 'node:fs'
import { hostname, networkInterfaces } from 'node:os'
import { join } from 'node:path'
import { Registry } from 'prom-client'
import type { DaemonComponents, OverlayTopology } from '../api/components.ts'
import { describeNodeStatus } from '../api/routes/status.ts'
import { createApiRoutes, createPeerApiRequestHandler } from '../api/routes.ts'
import { type ApiServer, bindApiServer } from '../api/server.ts'
import type { DaemonContext } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import { HealthRegistry } from '../base/health.ts'
import type { NameSeniority } from '../base/name-seniority.ts'
import { VERSION } from '../base/paths.ts'
import { StateFileWriter } from '../base/state-dir.ts'
import { assertStateSupported } from '../base/state-files.ts'
import { Table } from '../base/table.ts'
import { type DaemonConfig, toDiscoveryOptions } from '../config/config.ts'
import {
  type LocalMesosAgent,
  readTaskHistory,
  type ServiceDiscoveryComponent,
  startDiscovery,
  type TaskHistory,
} from '../discovery/discovery.ts'
import {
  type DnsComponent,
  decodeDnsGossipPayload,
  listResolverEndpoints,
  openTaskNameSeniority,
  publishDnsRecords,
  readDnsMigrationPhase,
  readServedVipNames,
  startDns,
} from '../dns/dns.ts'
import { startFirewall } from '../firewall/firewall.ts'
import { type Gossip, startGossip } from '../gossip/gossip.ts'
import { OVERLAY_PIN_SUBDIRECTORY } from '../kernel/bpf.ts'
import { verifyEd25519InAddon } from '../kernel/ed25519.ts'
import { BRIDGE_PREFIXES, readOwnLinks } from '../kernel/host-links.ts'
import {
  type DataplaneKind,
  decodeBackendsFromGossipRecord,
  type L4lbDependencies,
  type LoadBalancer,
  openDataplane,
  selectDataplane,
  startL4lb,
} from '../l4lb/l4lb.ts'
import { findMigrationState, Migration } from '../migration/migration.ts'
import type { Ip } from '../model/ip.ts'
import { describeMigration, isDcosNetExpected, isPassivePhase } from '../model/migration.ts'
import { GOSSIP_RECORD_KINDS } from '../model/record.ts'
import { DrainedBackendStore, startMonitor } from '../monitor/monitor.ts'
import { widenVtepRangeIfDefault } from '../overlay/config.ts'
import { toClientFailureSources } from './client-failures.ts'
import { toLocalDnsRecordSources } from './dns-records.ts'
import { isHeapLarge, releaseStartupGarbage } from './heap-growth.ts'
import { HostAddressWatcher } from './host-network.ts'
import { forwardMesosAgentEvents } from './mesos-hints.ts'
import { daemonMetrics, nodeHealthMetrics, registerProcessStatistics } from './metrics.ts'
import { applyMigrationPhase, toMigratingNode } from './migration.ts'
import type { OverlayNetworkingDependencies, OverlaySubsystemHandle } from './overlay.ts'
import { toPathProbes } from './path-probes.ts'
import { PeerStateDetector } from './peer-state.ts'
import { readReservedAddresses, watchAddressesForbiddenForVips } from './reserved-addresses.ts'
import { lockStateDirectory } from './state-lock.ts'
import { watchUdpRefusals } from './udp-refusals.ts'

/** The clock, random source, logger and shutdown scope that the process passes to the daemon. */
export type DaemonProcessDependencies = Pick<DaemonContext, 'clock' | 'random' | 'log' | 'scope'>

/**
 * The outcome of loading the configuration, which the API reports: the effective options, and the
 * error if the daemon had to fall back to its last working configuration.
 */
export type ConfigLoadStatus = Pick<DaemonComponents, 'settings' | 'lastReloadMs'> & {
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
  processContext: DaemonProcessDependencies,
  configured: DaemonConfig,
  loadStatus: ConfigLoadStatus,
): Promise<DaemonComponents> {
  // Lock the state directory, bind the API, check the address ranges and probe the dataplanes first,
  // so that a daemon that cannot run fails before it changes anything.
  const ctx = await openContext(processContext, configured.gossip.stateDirectory)
  ctx.health.watch('CONFIG_REFUSED', () => loadStatus.refusedConfig?.())
  const { api, hostAddresses, config, selection, migration } = await examineHost(ctx, configured)

  // Load the dataplane before starting the overlay, so that a load failure stops the daemon before
  // the overlay has changed the host.
  const [cluster, opened] = await joinAndOpenDataplane(
    ctx,
    config,
    selection.choice.kind,
    loadStatus,
  )
  const { discovery, gossip, peerState, recoverLostTasks } = cluster
  const { tasks, mesos, docker, masters, nodeIp } = discovery
  const { links } = hostAddresses
  const reserved = await readReservedAddresses(config, links.snapshot.rows.values())
  const host = { rangesInUse: hostAddresses.inUse, trackingNeeds: new Table<'udp', boolean>() }
  const overlayInputs = {
    gossip,
    mesos,
    docker,
    masters,
    nodeIp,
    tenantPolicy: reserved.policy,
    host,
    isStandby: isDcosNetExpected(config.l4lb.migration),
  }
  const networking = await startOverlayIfNeeded(ctx, config, overlayInputs)
  const networks = networking.topology?.networks

  const inUse = { config, gossip, links, masters, networks, store: networking.overlay?.store }
  watchAddressesForbiddenForVips(ctx, reserved.ranges, inUse)
  hostAddresses.follow(ctx, { nodeIp, networks, reserved: reserved.ranges })
  const drains = new DrainedBackendStore(ctx)
  drains.followPeerDrains(gossip)
  const seniority = openTaskNameSeniority(ctx, gossip, config.dns.domain)
  const readServedNames = () => readServedVipNames(ctx, config.dns)
  const l4lbInputs = { tasks, gossip, nodeIp, reserved, drains, selection, opened, readServedNames }
  const l4lb = await startL4lb(ctx, config.l4lb, { ...l4lbInputs, links })
  // Do not wait for I/O between here and `publishGossipRecords`. The load balancer is already
  // running, and its gossip records should be published without delay.
  recoverLostTasks(l4lb)
  const dnsSources = {
    ...toLocalDnsRecordSources(discovery),
    addressPolicy: reserved.policy,
    domain: config.dns.domain,
  }
  const ownRecords = publishDnsRecords(ctx, dnsSources, seniority)
  publishGossipRecords(gossip, {
    dnsRecords: ownRecords,
    l4lb,
    mesos,
    drains,
    networking,
    migration,
  })

  await startHostFirewall(ctx, config, {
    l4lb,
    networks,
    nodeIp,
    links,
    members: gossip.members,
    trackingNeeds: host.trackingNeeds,
  })
  const dns = await startDnsAfterBalancer(ctx, config, {
    gossip,
    l4lb,
    ownRecords,
    seniority,
    nodeIp,
  })
  peerState.examineHost(ctx, { gossip, l4lb, dns })

  const started = { discovery, gossip, networking, reserved, l4lb, dns, hostAddresses }
  const running = toDaemonComponents(ctx, config, loadStatus, started)
  const components = {
    ...running,
    migration: migration?.start(toMigratingNode(running, configured, migration.hasNftables)),
  }
  startMonitorAndServeApi(ctx, api, { components, drains })
  ctx.log.info('navstar is running', { admin: api.address, dataplane: selection.choice.kind })
  return components
}

/** Adapts the configuration to this host, binds the API and selects the dataplane. */
async function examineHost(ctx: DaemonContext, configured: DaemonConfig) {
  const state = await findMigrationState(ctx.stateDirectory, readDnsMigrationPhase)
  if (state?.phase === 'blocked') ctx.log.error(describeMigration(state))
  const inPhase = applyMigrationPhase(configured, state?.phase)
  const api = await bindApiServer(ctx, inPhase.api)
  const hostAddresses = await HostAddressWatcher.open(ctx, inPhase)
  const config = { ...inPhase, l4lb: { ...inPhase.l4lb, rangesInUse: hostAddresses.inUse } }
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
async function openContext(
  process: DaemonProcessDependencies,
  stateDirectory: string,
): Promise<DaemonContext> {
  const { clock, random, log, scope } = process
  await lockStateDirectory(process, stateDirectory)
  assertStateSupported(stateDirectory)
  const registry = new Registry()
  registerProcessStatistics(registry, clock.wallMs())
  const health = new HealthRegistry(process)
  const state = new StateFileWriter(process)
  health.watch('STATE_UNWRITABLE', () => state.problems())
  return { clock, random, log, health, scope, registry, stateDirectory, state }
}

/** Selects the dataplane (eBPF, nftables or IPVS) and logs the reason for the choice. */
async function chooseDataplane(ctx: DaemonContext, config: DaemonConfig) {
  const selection = await selectDataplane(config.l4lb, ctx)
  await selection.attachedPrograms.assertReachable(selection, config.l4lb)
  const { kind, reason, selectionReason, note } = selection.choice
  ctx.log.info('dataplane chosen', {
    dataplane: kind,
    reason,
    selectionReason,
    ...(note && { note }),
  })
  return selection
}

/**
 * Opens the dataplane while the node joins, because the kernel verifies BPF programs on another
 * thread. Opening attaches and programs nothing, so a failed join still leaves traffic unaffected.
 */
async function joinAndOpenDataplane(
  ctx: DaemonContext,
  config: DaemonConfig,
  kind: DataplaneKind,
  loadStatus: ConfigLoadStatus,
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
 * Starts discovery and gossip. If a task source is down and its saved tasks are lost, discovery
 * rebuilds them from this node's earlier gossip records and from the load balancer's state in the
 * kernel. Call the returned `recoverLostTasks` for that, once the load balancer has started.
 */
async function joinCluster(
  ctx: DaemonContext,
  config: DaemonConfig,
  { sharedOptions }: ConfigLoadStatus,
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
    sharedOptions,
    verifySignature: verifyEd25519InAddon,
  })
  peerState.watchMembers(ctx, gossip)
  forwardMesosAgentEvents(ctx, discovery, gossip)
  const recoverLostTasks = (l4lb: LoadBalancer): void => {
    const hadKernelState = hadTunnels || l4lb.inherited.hadServices
    const evidence = {
      decodeBackends: decodeBackendsFromGossipRecord,
      decodeNames: decodeDnsGossipPayload,
      hasUnexplainedLocalBackends: () => l4lb.inherited.hasUnexplainedLocalBackends(),
    }
    void readTaskHistory(gossip, evidence, hadKernelState).then(taskHistory.resolve)
  }
  return { discovery, gossip, peerState, recoverLostTasks }
}

/**
 * The overlay is a fifth of the code. It is loaded only if it is configured, or if it must remove
 * the fast path of an earlier daemon.
 */
async function startOverlayIfNeeded(
  ctx: DaemonContext,
  config: DaemonConfig,
  dependencies: OverlayNetworkingDependencies,
): Promise<OverlaySubsystemHandle> {
  const hasFastPath = existsSync(join(config.l4lb.pinDirectory, OVERLAY_PIN_SUBDIRECTORY))
  if (config.overlay.store === undefined && !hasFastPath) return { records: [] }
  const { startOverlayNetworking } = await import('./overlay.ts')
  return startOverlayNetworking(ctx, config, dependencies)
}

/**
 * Starts DNS once the load balancer has programmed the kernel for the first time. In a large
 * cluster, each of the two needs much temporary memory at its start.
 */
async function startDnsAfterBalancer(
  ctx: DaemonContext,
  { dns, gossip: { clusterId } }: DaemonConfig,
  {
    gossip,
    l4lb,
    ownRecords,
    seniority,
    nodeIp,
  }: {
    gossip: Gossip
    l4lb: LoadBalancer
    ownRecords: RecordSources['dnsRecords']
    seniority: NameSeniority
    nodeIp: () => Ip | undefined
  },
): Promise<DnsComponent> {
  await l4lb.balancer.applied().catch(() => undefined) // The balancer logs its own failures.
  const { whenJoinSettled } = gossip
  const sources = {
    gossip,
    ownRecords,
    vips: l4lb.names,
    seniority,
    clusterId,
    whenJoinSettled,
    nodeIp,
  }
  if (!isHeapLarge()) return startDns(ctx, dns, sources)
  releaseStartupGarbage()
  return startDns(ctx, dns, sources).finally(releaseStartupGarbage)
}

/** The producers of the records that this node publishes by gossip. */
interface RecordSources {
  readonly dnsRecords: ReturnType<typeof publishDnsRecords>
  readonly l4lb: LoadBalancer
  readonly mesos: LocalMesosAgent
  readonly drains: DrainedBackendStore
  readonly migration: Migration | undefined
  readonly networking: OverlaySubsystemHandle
}

/**
 * Publishes the records of all components. This must be a single call, because `gossip.publish`
 * deletes this node's records of every kind that it is not given.
 */
function publishGossipRecords(
  gossip: Gossip,
  { dnsRecords, l4lb, mesos, drains, networking, migration }: RecordSources,
): void {
  gossip.probeBackendsFrom((node) => l4lb.registry.publishedBy(node))
  gossip.publish([
    { kinds: [GOSSIP_RECORD_KINDS.names], records: dnsRecords },
    ...l4lb.records,
    { kinds: [GOSSIP_RECORD_KINDS.facts], records: mesos.records },
    { kinds: [GOSSIP_RECORD_KINDS.summary], records: drains.summary.records },
    ...networking.records,
    ...(migration ? [{ kinds: [GOSSIP_RECORD_KINDS.migration], records: migration.records }] : []),
  ])
}

/** Maintains the rules that let VIP and overlay traffic pass the host's firewall. */
async function startHostFirewall(
  ctx: DaemonContext,
  config: DaemonConfig,
  {
    l4lb,
    networks,
    nodeIp,
    links,
    members,
    trackingNeeds,
  }: {
    members: Gossip['members']
    l4lb: LoadBalancer
    networks: OverlayTopology['networks'] | undefined
    nodeIp: () => Ip | undefined
    links: HostAddressWatcher['links']
    trackingNeeds: Table<'udp', boolean>
  },
): Promise<void> {
  if (isPassivePhase(config.l4lb.migration)) return
  await startFirewall(ctx, {
    nodeIp,
    links,
    members,
    probes: networks && {
      vtepRange: widenVtepRangeIfDefault(config.overlay),
      port: config.gossip.listen.port,
    },
    routedClients: config.routedClients,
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
  readonly discovery: ServiceDiscoveryComponent
  readonly gossip: Gossip
  readonly networking: OverlaySubsystemHandle
  readonly reserved: L4lbDependencies['reserved']
  readonly l4lb: LoadBalancer
  readonly dns: DnsComponent
  readonly hostAddresses: HostAddressWatcher
}

/** Collects the running components and the configuration in the form that the API routes read. */
function toDaemonComponents(
  { clock, state, health }: DaemonContext,
  config: DaemonConfig,
  { settings, lastReloadMs }: ConfigLoadStatus,
  { discovery, gossip, networking, reserved, l4lb, dns, hostAddresses }: StartedComponents,
): DaemonComponents {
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
    addressPolicy: reserved.policy,
    rangeConflicts: () => hostAddresses.conflicts,
    dns,
    zones: dns.zones,
    overlay: networking.overlay,
    topology: networking.topology,
  }
}

/** Starts the cluster monitor, and then serves the API routes on the socket that is already bound. */
function startMonitorAndServeApi(
  ctx: DaemonContext,
  api: ApiServer,
  { components: started, drains }: { components: DaemonComponents; drains: DrainedBackendStore },
): void {
  const components = {
    ...started,
    isHostDrained: () => drains.isHostDrained,
  }
  const { gossip, l4lb } = components
  watchUdpRefusals(ctx, components)
  const facts = () => ({
    hostname: hostname(),
    zone: components.config.l4lb.zone,
    version: VERSION,
    dataplane: l4lb.dataplane.kind,
  })
  const read = createPeerApiRequestHandler(components)
  const workloads = () => ({
    tasks: components.discovery.tasks.snapshot.rows.values(),
    containers: components.discovery.docker.mirrors.flatMap(({ running }) => running),
    hostAddresses: Object.values(networkInterfaces()).flatMap((all = []) =>
      all.map(({ address }) => address),
    ),
  })
  const failures = toClientFailureSources(components)
  const paths = toPathProbes(components)
  const monitor = startMonitor(ctx, {
    gossip,
    l4lb,
    drains,
    facts,
    failures,
    paths,
    workloads,
    read,
  })
  ctx.scope.defer(components.discovery.tasks.onChange(() => monitor.reporter.refresh()))
  nodeHealthMetrics(ctx.registry, () => describeNodeStatus(components))
  api.serve(createApiRoutes(components, monitor))
}
