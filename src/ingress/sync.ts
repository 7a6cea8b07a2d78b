/**
 * Reconciles the table, the routes and the sysctls for published ports. A round ends by passing on what
 * the kernel now supports: the aliases to the load balancer, and this node's records to its peers. A port
 * is therefore never served before its restrictions are in force.
 */
import type { DaemonContext } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import type { Reconcilable } from '../base/reconciler.ts'
import { openStateFile, readBootId, type StateFile } from '../base/state-files.ts'
import { syncRows, Table } from '../base/table.ts'
import { buildUplinkElements, type HostLink, readLinks } from '../kernel/host-links.ts'
import { listListeners } from '../kernel/listeners.ts'
import type { NetNamespace } from '../kernel/namespace.ts'
import { ManagedNftTable, type NftTableChange } from '../kernel/nftables-table.ts'
import { assertApplied } from '../kernel/operation.ts'
import { hasNftables } from '../kernel/owned.ts'
import type { Route, RouteOperation } from '../kernel/routes.ts'
import type { BackendRecord, BackendRecordKey } from '../model/backend.ts'
import { type Cidr, toHostPrefix } from '../model/cidr.ts'
import type { Alias, EntrySource, PortUse } from '../model/ingress.ts'
import { familyOf, type Ip } from '../model/ip.ts'
import { type Network, type NetworkName, TUNNEL_LINK, type TunnelPeer } from '../model/network.ts'
import type { NodeId } from '../model/node.ts'
import type { Task, TaskKey } from '../model/task.ts'
import { parseServiceKey, type Service, type ServiceKey } from '../model/vip.ts'
import type { IngressOptions } from './config.ts'
import { formatClients } from './config.ts'
import { type FloatingAddresses, LOCAL_ROUTE_TYPE, planRelease } from './floating/floating.ts'
import { PATH_LINGER_MS, PathTracker } from './path-tracker.ts'
import {
  describeLocalBackends,
  type EntryPlan,
  type LocalBackends,
  listLinkAddresses,
  listOwnPrefixes,
  planEntry,
} from './plan.ts'
import { PortAssigner, savedPortsSchema } from './ports.ts'
import {
  type EntryRecord,
  type IngressGossip,
  type IngressRecords,
  MAX_RECORD_ITEMS,
} from './records.ts'
import {
  buildRouting,
  diffRouting,
  INGRESS_PROTOCOL,
  listFilterSysctls,
  numberEntryHosts,
  planReversePathFilters,
  type ReturnRoute,
  type Routing,
} from './routes.ts'
import { buildElements, declareTable, hasEndpoint } from './ruleset.ts'

export interface IngressInputs {
  readonly gossip: IngressGossip
  readonly tasks: Table<TaskKey, Task>
  readonly nodeIp: () => Ip | undefined
  readonly l4lb: {
    readonly services: Table<ServiceKey, Service>
    readonly localBackends: Table<BackendRecordKey, BackendRecord>
    /** The backends of all nodes. */
    readonly backends: Table<BackendRecordKey, BackendRecord>
    /** This component is the table's writer. */
    readonly aliases: Table<ServiceKey, Alias>
    readonly balancer: { readonly hasStarted: boolean; waitForRound(): Promise<void> }
  }
  /** Absent without overlay networks. */
  readonly tunnel?:
    | {
        readonly networks: Table<NetworkName, Network>
        readonly peers: Pick<
          Table<NodeId, TunnelPeer & { readonly hasUnverifiedNodeIp?: true }>,
          'snapshot' | 'onChange'
        >
        readonly vtepRanges: readonly Cidr[]
      }
    | undefined
  /** Lists navstar's own ports and the port mappings, which need no listening socket. */
  readonly listPortUses: () => readonly PortUse[]
  readonly isDrained: () => boolean
}

/** The state that the component keeps current between rounds. */
export interface Tracked {
  readonly records: IngressRecords
  /** The services, and the local backends, with the option `publish`. */
  readonly requests: ReadonlyMap<ServiceKey, Service>
  readonly backends: ReadonlyMap<BackendRecordKey, BackendRecord>
  readonly floating: FloatingAddresses | undefined
}

type Step =
  | NftTableChange
  | { readonly kind: 'routes'; readonly operations: readonly RouteOperation[] }
  | { readonly kind: 'sysctl'; readonly name: string; readonly value: string }

/** The return routes outlive the last backend, for its open connections and for its successor. */
const LINGER_MS = 600_000
/** How long a daemon leaves the rules of its predecessor alone while it loads the peers and the networks. */
const MAX_LOADING_MS = 30_000
const MAX_PLANNING_SHARE = 0.1
/** A plan that a busy CPU has delayed must not hold back the next record until its backend is masqueraded. */
const MAX_PAUSE_MS = 500

export class IngressSync implements Reconcilable<Step> {
  /** The entry hosts whose packets to published backends the host's firewall must accept. */
  readonly entryHosts: Table<NodeId, EntrySource> = new Table()
  conflicts: readonly string[] = []
  /** This host's latest record, if it is an entry host. */
  entry: EntryRecord | undefined
  /** The floating addresses whose ports the load balancer serves. */
  servedFloating: readonly Ip[] = []
  readonly #ctx: DaemonContext
  readonly #options: IngressOptions
  readonly #kernel: NetNamespace
  readonly #inputs: IngressInputs
  readonly #tracked: Tracked
  readonly #table: ManagedNftTable
  readonly #file: StateFile<ReturnType<PortAssigner['save']>> | undefined
  readonly #startMs: number
  /** The entry hosts by VTEP address, with the time at which each was last a tunnel peer. */
  readonly #entryPeers = new Map<Ip, { readonly peer: TunnelPeer; readonly seenMs: number }>()
  readonly #pathTracker = new PathTracker()
  #assigner: PortAssigner | undefined
  #links: readonly HostLink[] = []
  #routing: Routing = { rules: [], routes: [] }
  #floatingRoutes: readonly Route[] = []
  #returnRoutes: readonly ReturnRoute[] = []
  #sysctls: ReadonlyMap<string, string> = new Map()
  #listeners: readonly PortUse[] = []
  #lastBackendMs = Number.NEGATIVE_INFINITY
  #hasForeignMarks = false
  #isFirstRead = true
  /** Passes on the result of the latest plan. */
  #finish: (isApplied: boolean) => void = () => undefined
  #aliases: EntryPlan['aliases'] = new Map()

  constructor(
    ctx: DaemonContext,
    options: IngressOptions,
    { kernel, tracked }: { readonly kernel: NetNamespace; readonly tracked: Tracked },
    inputs: IngressInputs,
  ) {
    this.#ctx = ctx
    this.#options = options
    this.#kernel = kernel
    this.#tracked = tracked
    this.#inputs = inputs
    this.#startMs = ctx.clock.nowMs()
    this.#table = new ManagedNftTable(kernel.nftables, this.#declare())
    if (this.#isEntry) this.#file = openStateFile(ctx, 'published-ports.json', savedPortsSchema)
  }

  /** False on most hosts, which then ignore the changes of links and peers. */
  get isActive(): boolean {
    const { rules, routes } = this.#routing
    const hasRouting = rules.length + routes.length + this.#floatingRoutes.length > 0
    return this.#isEntry || this.#table.exists || hasRouting || this.#hasBackends
  }

  /** The names in the option `publish-links` that no link has. */
  get missingLinks(): readonly string[] {
    const listed = this.#links.length > 0 ? (this.#options.links ?? []) : []
    return listed.filter((name) => this.#links.every((link) => link.name !== name))
  }

  get #isEntry(): boolean {
    return this.#options.ports.length > 0
  }

  get #hasBackends(): boolean {
    return (
      this.#tracked.backends.size > 0 || this.#ctx.clock.nowMs() < this.#lastBackendMs + LINGER_MS
    )
  }

  get #isLoading(): boolean {
    const { l4lb, tunnel } = this.#inputs
    if (!l4lb.balancer.hasStarted || this.#tracked.floating?.statuses.snapshot.isComplete === false)
      return true
    if (!tunnel || !this.#table.exists || this.#assigner !== undefined) return false
    const isLoaded = tunnel.peers.snapshot.isComplete && tunnel.networks.snapshot.isComplete
    return !isLoaded && this.#ctx.clock.nowMs() < this.#startMs + MAX_LOADING_MS
  }

  async observe(): Promise<void> {
    if (!this.isActive && !this.#isFirstRead) return
    const { routes, nftables, sysctls } = this.#kernel
    this.#links = await readLinks(routes, this.#inputs.nodeIp())
    const own = await routes.routes(INGRESS_PROTOCOL)
    const allRules = await routes.rules()
    const rules = allRules.filter(({ protocol }) => protocol === INGRESS_PROTOCOL)
    this.#hasForeignMarks = allRules.some(
      (rule) => rule.mark !== undefined && !rules.includes(rule),
    )
    this.#routing = { rules, routes: own.filter(({ type }) => type !== LOCAL_ROUTE_TYPE) }
    this.#floatingRoutes = own.filter(({ type }) => type === LOCAL_ROUTE_TYPE)
    const hadBackends = this.#isFirstRead && this.#routing.routes.length > 0
    if (hadBackends) this.#lastBackendMs = this.#ctx.clock.nowMs()
    this.#isFirstRead = false
    this.#returnRoutes = numberEntryHosts(this.#listEntryPeers(), this.#routing.routes)
    this.#sysctls = await sysctls.read(listFilterSysctls(this.#links))
    this.#listeners = this.#isEntry ? await readListeners(this.#tracked.requests.values()) : []
    this.#table.declaration = this.#declare()
    try {
      if (this.isActive || (await hasNftables(nftables))) await this.#table.read()
    } catch (error) {
      this.#setAliases(false)
      throw error
    }
  }

  plan(): readonly Step[] {
    const { tunnel, tasks } = this.#inputs
    if (this.#isLoading) return []
    if (this.#tracked.backends.size > 0) this.#lastBackendMs = this.#ctx.clock.nowMs()
    const networks = [...(tunnel?.networks.snapshot.rows.values() ?? [])]
    const host = { tasks: tasks.snapshot.rows, networks, links: this.#links }
    const local = describeLocalBackends(this.#tracked.backends.values(), host)
    const floating = this.#listUsableFloating()
    const entry = this.#planEntry(local, floating)
    this.#aliases = entry.aliases
    this.#finish = (isApplied) => {
      this.#setAliases(isApplied)
      this.servedFloating = isApplied ? floating : []
      if (isApplied) this.#publish(entry, local)
    }
    const steps = [
      ...this.#planTable(entry, local, floating, networks),
      ...this.#planRoutes(),
      ...this.#planSysctls(local),
    ]
    if (steps.length === 0) this.#finish(true)
    return steps
  }

  async apply(steps: readonly Step[]): Promise<readonly NavstarError[]> {
    const { routes, sysctls } = this.#kernel
    const { aliases, balancer } = this.#inputs.l4lb
    let isApplied = false
    try {
      const removed = [...aliases.snapshot.rows.keys()].filter((key) => !this.#aliases.has(key))
      aliases.update(removed.map((key) => [key, undefined]))
      if (removed.length > 0) await balancer.waitForRound()
      for (const step of steps) {
        if (step.kind === 'table') await this.#table.commit(step)
        else if (step.kind === 'sysctl') await sysctls.write(step.name, step.value)
        else assertApplied('route published ports', await routes.applyRoutes(step.operations))
      }
      isApplied = true
    } finally {
      this.#finish(isApplied)
    }
    if (steps.some(({ kind }) => kind !== 'table')) await this.observe()
    return []
  }

  pauseAfterRoundMs({ planMs }: { readonly planMs: number }): number {
    return Math.min(planMs / MAX_PLANNING_SHARE, MAX_PAUSE_MS)
  }

  #listEntryPeers(): readonly TunnelPeer[] {
    const peers = this.#inputs.tunnel?.peers.snapshot.rows
    if (!this.#hasBackends || this.#findTunnel() === undefined) return []
    const current = [...this.#tracked.records.entries.snapshot.rows.keys()].flatMap(
      (node) => peers?.get(node) ?? [],
    )
    const nowMs = this.#ctx.clock.nowMs()
    for (const peer of current) this.#entryPeers.set(peer.address, { peer, seenMs: nowMs })
    for (const [address, { seenMs }] of this.#entryPeers)
      if (nowMs - seenMs > PATH_LINGER_MS) this.#entryPeers.delete(address)
    return [...this.#entryPeers.values()].map(({ peer }) => peer)
  }

  #listEntrySources(): ReadonlyMap<NodeId, EntrySource> {
    const members = this.#inputs.gossip.members.snapshot.rows
    const nodes = this.#hasBackends ? [...this.#tracked.records.entries.snapshot.rows.keys()] : []
    const all = nodes.flatMap((node) => {
      const nodeIp = members.get(node)?.endpoint.address
      return nodeIp === undefined ? [] : [[node, { nodeIp }] as const]
    })
    const tunnelled = this.#returnRoutes.map(
      ({ peer: { node, nodeIp, mac } }) => [node, { nodeIp, mac }] as const,
    )
    return new Map<NodeId, EntrySource>([...all, ...tunnelled])
  }

  #findTunnel(): HostLink | undefined {
    const link = this.#links.find(({ name, isUp }) => name === TUNNEL_LINK && isUp)
    return this.#inputs.tunnel && link?.addresses.length ? link : undefined
  }

  #findNodeLink(): string | undefined {
    const nodeIp = this.#findTunnel() && this.#inputs.nodeIp()
    return this.#links.find(({ addresses }) => addresses.some(({ address }) => address === nodeIp))
      ?.name
  }

  #declare() {
    const tunnelMtu = this.#findTunnel()?.mtu
    return declareTable({ options: this.#options, returnRoutes: this.#returnRoutes, tunnelMtu })
  }

  #listAddresses(): readonly Ip[] {
    const own = listLinkAddresses(this.#options, this.#links)
    return [...own, ...this.#options.addresses].filter(
      (each) => !this.#options.floating.includes(each),
    )
  }

  /** An address is served once its link has shown that no other machine uses it. */
  #listUsableFloating(): readonly Ip[] {
    const statuses = [...(this.#tracked.floating?.statuses.snapshot.rows ?? [])]
    return statuses.filter(([, { problem }]) => problem === undefined).map(([address]) => address)
  }

  #planEntry(local: LocalBackends, floating: readonly Ip[]): EntryPlan {
    const { gossip, l4lb, tunnel, listPortUses } = this.#inputs
    const { clock } = this.#ctx
    const { records, requests } = this.#tracked
    const services = l4lb.services.snapshot.rows
    const assigner =
      this.#assigner ??
      new PortAssigner(this.#options.ports, this.#file?.take(), clock.nowMs(), readBootId())
    this.#assigner = assigner
    const assignments = assigner.assign({
      requests: [...requests.values()].filter(({ isPrevious }) => !isPrevious),
      exists: (key) => services.has(key),
      addresses: [...new Set([...floating, ...this.#listAddresses()])],
      floating,
      uses: this.#isEntry ? [...listPortUses(), ...this.#listeners] : [],
      isServed: (endpoint) => hasEndpoint(this.#table.elements, endpoint),
      peerClaims: [...records.entries.snapshot.rows]
        .filter(([node]) => gossip.members.snapshot.rows.get(node)?.state === 'alive')
        .flatMap(([, { claims }]) => claims),
      nowMs: clock.nowMs(),
      wallMs: Math.round(clock.wallMs()),
    })
    this.#file?.saveSoon(() => assigner.save())
    const conflicts = assignments.flatMap(({ conflict }) => conflict ?? [])
    const hasChanged = conflicts.join() !== this.conflicts.join()
    this.conflicts = conflicts
    if (hasChanged) this.#ctx.health.notify()
    const peers = this.#findTunnel() && tunnel?.peers.snapshot.rows
    return planEntry({
      mac: this.#findTunnel()?.mac,
      assignments,
      services,
      local,
      hosts: this.#isEntry ? records.backends.snapshot.rows : new Map(),
      findTunnel: (node) => (peers?.get(node)?.hasUnverifiedNodeIp ? undefined : peers?.get(node)),
      tracker: this.#pathTracker,
      nowMs: clock.nowMs(),
    })
  }

  #planTable(
    entry: EntryPlan,
    local: LocalBackends,
    floating: readonly Ip[],
    networks: readonly Network[],
  ) {
    const entries = [...this.#listEntrySources().values()].map(({ nodeIp }) => toHostPrefix(nodeIp))
    if (!this.#isEntry && entries.length === 0) return this.#table.plan(undefined)
    const overlay = [
      ...networks.flatMap(({ ranges }) => ranges.map(({ cidr }) => cidr)),
      ...(this.#inputs.tunnel?.vtepRanges ?? []),
    ]
    const hosts = this.#isEntry ? [...this.#tracked.records.backends.snapshot.rows.values()] : []
    const peers =
      entry.tunnelled.length > 0 ? this.#inputs.tunnel?.peers.snapshot.rows.values() : []
    const sets = {
      returnRoutes: this.#returnRoutes,
      published: [...entry.aliases.keys()].map(parseServiceKey),
      floating,
      routed: entry.routed,
      tunnelled: entry.tunnelled,
      ambiguous: [...overlay, ...hosts.flatMap(({ prefixes }) => prefixes)],
      cluster: overlay,
      entries,
      nodes: [...(peers ?? [])].map(({ nodeIp }) => toHostPrefix(nodeIp)),
      backends: [...local.paths.keys(), ...local.ownPaths.keys()].map(parseServiceKey),
    }
    const uplinks = buildUplinkElements(this.#links)
    return this.#table.plan(new Map([...buildElements(sets, this.#options), ['uplinks', uplinks]]))
  }

  #planRoutes(): readonly Step[] {
    const tunnel = this.#findTunnel()
    const desired = buildRouting({
      isEntry: this.#isEntry,
      returnRoutes: this.#returnRoutes,
      tunnelIndex: tunnel?.index,
      links: this.#links,
      families: [...new Set(tunnel?.addresses.map(({ address }) => familyOf(address)))],
    })
    const abandoned = this.#floatingRoutes.filter(({ destination }) =>
      this.#options.floating.every((address) => !destination.startsWith(`${address}/`)),
    )
    const operations = [
      ...abandoned.flatMap((route) => planRelease(route, this.#links)),
      ...diffRouting(desired, this.#routing),
    ]
    return operations.length > 0 ? [{ kind: 'routes', operations }] : []
  }

  #planSysctls({ asymmetricLinks }: LocalBackends): readonly Step[] {
    if (!this.#isEntry && this.#returnRoutes.length === 0) return []
    const settings = planReversePathFilters(this.#sysctls, {
      nodeLink: this.#isEntry && !this.#hasForeignMarks ? this.#findNodeLink() : undefined,
      asymmetricLinks,
    })
    return settings.map((setting) => ({ kind: 'sysctl', ...setting }))
  }

  /**
   * A failure must not keep the load balancer from removing other services or from using new backends, so
   * the table still completes, and the ports that are guarded admit all backends.
   */
  #setAliases(isApplied: boolean): void {
    const { aliases, backends } = this.#inputs.l4lb
    const guarded = () =>
      [...this.#aliases]
        .filter(
          ([key]) =>
            this.#table.hasChain('published') &&
            hasEndpoint(this.#table.elements, parseServiceKey(key)),
        )
        .map(([key, { source }]) => [key, { source }] as const)
    syncRows(
      aliases,
      isApplied ? this.#aliases : new Map(guarded()),
      aliases.snapshot.isComplete || backends.snapshot.isComplete,
    )
  }

  #publish({ claims }: EntryPlan, { paths }: LocalBackends): void {
    const { records, floating } = this.#tracked
    const statuses = [...(floating?.statuses.snapshot.rows ?? [])]
    const entry = {
      ports: this.#options.ports,
      addresses: this.#listAddresses().slice(0, MAX_RECORD_ITEMS),
      clients: formatClients(this.#options),
      claims,
      floating: statuses.map(([address, { state }]) => ({ address, state })),
      isEligible: !this.#inputs.isDrained(),
      macs: floating?.macs ?? [],
    }
    const backends = {
      returnsTo: this.#returnRoutes.map(({ peer }) => peer.mac),
      prefixes: listOwnPrefixes(this.#links),
      paths: [...paths].slice(0, MAX_RECORD_ITEMS),
    }
    this.entry = this.#isEntry ? entry : undefined
    records.publish(this.entry, this.#hasBackends ? backends : undefined)
    syncRows(this.entryHosts, this.#listEntrySources())
  }
}

async function readListeners(requests: Iterable<Service>): Promise<readonly PortUse[]> {
  const protocols = new Set([...requests].map(({ protocol }) => protocol))
  const reads = [...protocols].map(async (protocol) =>
    (await listListeners(protocol)).map(({ address, port, uid }) => ({
      protocol,
      address,
      port,
      owner: `a process of user ${uid}`,
    })),
  )
  return (await Promise.all(reads)).flat()
}
