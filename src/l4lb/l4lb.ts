/**
 * The entry file of the layer 4 load balancer. `startL4lb` connects its stages:
 *
 * 1. `labels/` turns the VIP labels of this node's tasks into backend records.
 * 2. `backends/` publishes those records by gossip and merges them with the records of all peers.
 * 3. `vips/` gives each named VIP an address on which all nodes agree.
 * 4. `balancer/` computes services and weights, and `health/` ejects backends that fail.
 * 5. `dataplane/` programs the services into the kernel.
 */

import type { DaemonContext } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import type { HostLink } from '../kernel/host-links.ts'
import { NamespaceListeners } from '../kernel/namespace-listeners.ts'
import type { BackendRecord, BackendRecordKey } from '../model/backend.ts'
import type { Endpoint } from '../model/endpoint.ts'
import type { Alias } from '../model/ingress.ts'
import type { Ip } from '../model/ip.ts'
import { listProjects, type Network, type NetworkName } from '../model/network.ts'
import type { NodeId } from '../model/node.ts'
import { RECORD_KINDS } from '../model/record.ts'
import type { Task, TaskKey } from '../model/task.ts'
import { formatEndpoint, parseServiceKey, type ServiceKey } from '../model/vip.ts'
import { parseBackends } from './backends/codec.ts'
import { BackendPublisher } from './backends/publisher.ts'
import { BackendRegistry, type L4lbGossip, type TunnelAddresses } from './backends/registry.ts'
import { type Balancer, startBalancer } from './balancer/balancer.ts'
import { dryRunBackends, dryRunServices } from './balancer/dry-run.ts'
import { InheritedServices, type IsLocalBackend } from './balancer/inherited-services.ts'
import { IsolatedBalancer } from './balancer/isolated-namespaces.ts'
import type { L4lbOptions } from './config.ts'
import { findL4lbObjects } from './dataplane/cleanup.ts'
import type { Dataplane } from './dataplane/dataplane.ts'
import { openDataplane } from './dataplane/open.ts'
import {
  listUsable,
  removeUnusedDataplanes,
  type StartupChoice,
  selectDataplane,
} from './dataplane/select.ts'
import { StandbyDataplane } from './dataplane/standby.ts'
import { FailureReports } from './health/failure-reports.ts'
import { acceptsTcpConnection } from './health/monitor.ts'
import { pingUdpHosts } from './health/udp-paths.ts'
import { ListenWatcher } from './labels/listen-watcher.ts'
import { explainPort, type LocalBackendInputs, LocalBackends } from './labels/local-backends.ts'
import { watchProblems } from './problems.ts'
import { AddressPolicy } from './vips/address-policy.ts'
import { openQuarantine } from './vips/address-quarantine.ts'
import { cidrToVipRange } from './vips/address-space.ts'
import { VipAllocator } from './vips/allocator.ts'
import { openClaimFile } from './vips/claims.ts'
import {
  createLocalAddressTest,
  indexReserved,
  type ReservedState,
  readReserved,
  toReservedRange,
} from './vips/host-addresses.ts'
import { openVipNameSeniority, VipNameOwners } from './vips/name-owners.ts'
import { watchReserved } from './vips/reserved-addresses.ts'

export type { SyncStatus } from './balancer/balancer.ts'
export type { BackendStats, DataplaneKind } from './dataplane/dataplane.ts'
export type { StartupChoice } from './dataplane/select.ts'
export type { PortExplanation } from './labels/local-backends.ts'

export {
  AddressPolicy,
  dryRunBackends,
  dryRunServices,
  explainPort,
  findL4lbObjects,
  indexReserved,
  openDataplane,
  parseBackends,
  readReserved,
  selectDataplane,
  toReservedRange,
  watchReserved,
}

type BackendTable = Table<BackendRecordKey, BackendRecord>
type LocalAddressTest = ReturnType<typeof createLocalAddressTest>

/** A `Balancer` without `run` and `close`, for callers that do not control its lifetime. */
export type RunningBalancer = Omit<Balancer, 'run' | 'close'>

export interface L4lbInputs {
  readonly tasks: Table<TaskKey, Task>
  /**
   * The cluster's gossip layer. The load balancer calls `report` when a backend on a peer fails, so
   * that gossip immediately checks whether that peer is down.
   */
  readonly gossip: L4lbGossip & { report(node: NodeId): void }
  /** Returns this node's IP address, or undefined while it is not yet known. */
  readonly nodeIp: () => Ip | undefined
  readonly reserved: ReservedState
  readonly links: Table<string, HostLink>
  /**
   * Applies operators' requests to drain backends. `apply` returns a live copy of the given backend
   * table in which drained backends have weight 0 and so get no new connections.
   */
  readonly drains: {
    apply(backends: BackendTable, readTest: () => LocalAddressTest): BackendTable
  }
  /**
   * The dataplane to use. The daemon selects it before joining the cluster, so that a host without
   * a usable dataplane fails early.
   */
  readonly selection: StartupChoice
  /**
   * The open dataplane, from `openDataplane`. The daemon opens it before it configures overlay
   * networks, so that a failure to load it leaves the host unchanged.
   */
  readonly dataplane: Dataplane
  readonly networks?: Table<NetworkName, Network> | undefined
  readonly tunnelAddresses?: TunnelAddresses | undefined
  /** Reads the VIP name that the DNS server currently gives for each address. */
  readonly readServedNames?: () => Promise<ReadonlyMap<Ip, string>>
}

/** The running load balancer, as the daemon's other components see it. */
export interface LoadBalancer extends Pick<RunningBalancer, 'services' | 'names' | 'dataplane'> {
  readonly balancer: RunningBalancer
  readonly selection: Pick<StartupChoice, 'choice' | 'probes'>
  /** The published ports of this host, which the ingress component writes. */
  readonly aliases: Table<ServiceKey, Alias>
  /** The backends of this node's tasks. Backends that an operator has drained have weight 0. */
  readonly localBackends: BackendTable
  /** Whether the ports of this node's new tasks listen. */
  readonly sockets: Pick<ListenWatcher, 'stateOf'>
  /** The backends of all nodes that are not dead, including this node. */
  readonly backends: BackendTable
  readonly registry: Pick<BackendRegistry, 'publishedBy' | 'countPublishedBy' | 'isStateChanging'>
  /**
   * The gossip records that the load balancer publishes from this node, such as its lists of local
   * backends. Each item has a table of records and the record kinds that the table contains.
   */
  readonly records: readonly RecordSource[]
  /**
   * Returns errors for invalid task labels, invalid records from peers, and an unreadable
   * `address-claims.json`.
   */
  problems(): readonly NavstarError[]
  /** True once all backends are known and all services are programmed. */
  isInSync(): boolean
  /** True if an earlier daemon had left services in the kernel, or if the kernel could not be read. */
  readonly hadServices: boolean
  /**
   * True if this node has stopped using a backend because connections to it fail. `backend` has the
   * form `tcp/10.0.0.1:8080`.
   */
  isEjected(backend: string): boolean
  /** Returns true if the endpoint accepts a TCP connection. */
  isAccepting(endpoint: Endpoint): Promise<boolean>
}

/**
 * Starts the load balancer, and returns without waiting for the first sync with the kernel. Closing
 * `ctx.scope` stops it and leaves the dataplane's state in place.
 */
export async function startL4lb(
  ctx: DaemonContext,
  options: L4lbOptions,
  dependencies: L4lbInputs,
): Promise<LoadBalancer> {
  const { tasks, gossip, nodeIp, reserved, links, drains, selection, dataplane } = dependencies
  const { scope, clock } = ctx
  const { policy } = reserved
  // The balancer repeats a read that fails, and then clears the problem.
  const defects = await ctx.health.attempt('DATAPLANE_SYNC_FAILED', () => dataplane.observe())
  const inKernel = InheritedServices.listObserved(dataplane)
  const quarantine = await openQuarantine(ctx, dependencies.readServedNames)
  const seniority = openVipNameSeniority(ctx, gossip)
  const sockets = new ListenWatcher(clock, new NamespaceListeners(), ctx.log.child('l4lb'))
  const taskBackends = watchTaskBackends(ctx, options, { tasks, policy, sockets })
  // The first records that peers see must already reflect the sockets.
  await sockets.poll()
  scope.run((signal) => sockets.run(signal))
  const readLocalAddressTest = () => createLocalAddressTest(links.snapshot.rows.values())
  const localBackends = drains.apply(taskBackends.records, readLocalAddressTest)

  const allocator = new VipAllocator(options.ranges.map(cidrToVipRange))
  const { tunnelAddresses } = dependencies
  const registry = scope.own(
    new BackendRegistry(ctx, { localBackends, gossip, allocator, tunnelAddresses }),
  )
  const nameOwners = scope.own(new VipNameOwners({ seniority, localBackends, registry, gossip }))
  const file = openClaimFile(ctx)
  const publisher = BackendPublisher.start(ctx, options, {
    localBackends,
    gossip,
    allocator,
    file,
    seniority,
  })
  const problems = () => [taskBackends, registry, publisher].flatMap((each) => each.problems())

  const failureReports = scope.own(
    new FailureReports(gossip, ctx.log.child('l4lb'), tunnelAddresses),
  )
  const inherited = new InheritedServices(
    inKernel.splice(0).filter(([key]) => !options.isEntryAddress?.(parseServiceKey(key).address)),
    [...localBackends.snapshot.rows.values()],
    createLocalBackendTest(gossip, nodeIp, readLocalAddressTest()),
  )
  const aliases = new Table<ServiceKey, Alias>()
  aliases.update([], options.isEntryAddress === undefined)
  const ping = (node: NodeId) => gossip.report(node)
  const balancer = startBalancer(ctx, options, {
    dataplane,
    records: registry.records,
    allocator,
    policy,
    problems,
    nodeIp,
    failureReports,
    quarantine,
    aliases,
    listProjects: () => listProjects(dependencies.networks?.snapshot.rows.values()),
    nameOwners,
    startup: {
      inherited,
      whenJoinSettled: gossip.whenJoinSettled,
      areLocalTasksKnown: () => localBackends.snapshot.isComplete,
      onLocalChange: (listener) => localBackends.onChange(listener),
    },
    onRemoteFailure: ping,
  })
  watchProblems(ctx.health, { balancer, taskBackends, others: [registry, publisher] })
  const { services, names } = balancer
  const udpPaths = { services, records: registry.records, dataplane, ping }
  scope.run((signal) => pingUdpHosts(ctx, udpPaths, signal))

  const namespaces = scope.own(new IsolatedBalancer(ctx, options, { services, dataplane }))
  scope.run((signal) => namespaces.run(signal))
  // The names are complete once all services are known and a round has written them.
  const isProgrammed = () => names.snapshot.isComplete && !balancer.status().lastError
  scope.run(() => removeUnusedDataplanes(ctx, options, selection, isProgrammed))
  const mayHaveTable =
    options.migration === 'observe' && listUsable(selection.probes).includes('nftables')
  if (dataplane instanceof StandbyDataplane && mayHaveTable)
    await dataplane.drainTable(ctx, services)

  return {
    balancer,
    services,
    names,
    dataplane,
    selection,
    aliases,
    localBackends,
    sockets,
    backends: registry.records,
    registry,
    records: [
      {
        kinds: [RECORD_KINDS.backends, RECORD_KINDS.addressClaim],
        records: publisher.records,
      },
      { kinds: [RECORD_KINDS.failureReport], records: failureReports.records },
    ],
    problems,
    isInSync: () => registry.records.snapshot.isComplete && balancer.status().isInSync,
    hadServices: inherited.hadServices || defects === undefined,
    isEjected: (backend) => balancer.health.hasFailed(backend),
    isAccepting: acceptsTcpConnection,
  }
}

/**
 * Returns a test for the backends that belong to this node. They have an address of this host or of
 * one of its container subnets, or this node published them before the daemon restarted.
 */
function createLocalBackendTest(
  { self, records, whenJoinSettled }: L4lbGossip,
  nodeIp: () => Ip | undefined,
  isLocalAddress: LocalAddressTest,
): IsLocalBackend {
  const published = new Set<string>()
  // The saved records have been loaded by this time, and the node has not replaced them yet.
  void whenJoinSettled?.then(() => {
    for (const record of records.snapshot.rows.values()) {
      if (record.node !== self || record.kind !== RECORD_KINDS.backends) continue
      const { backends } = parseBackends(record)
      for (const backend of backends) published.add(formatEndpoint(backend))
    }
  })
  return (backend) =>
    backend.address === nodeIp() ||
    published.has(formatEndpoint(backend)) ||
    isLocalAddress(backend.address, nodeIp())
}

/**
 * Derives this node's backend records from its tasks, and updates them until `ctx.scope` closes.
 */
export function watchTaskBackends(
  ctx: Pick<DaemonContext, 'log' | 'scope'>,
  options: Pick<L4lbOptions, 'zone'>,
  inputs: LocalBackendInputs,
): LocalBackends {
  return ctx.scope.own(new LocalBackends({ log: ctx.log.child('l4lb') }, options, inputs))
}
