/**
 * The VXLAN reconciler. After a full read of the kernel it compares all links, addresses, routes,
 * rules, neighbours and FDB entries with the desired state. Between reads it handles only the peers
 * that changed, which is cheap even with thousands of peers. This file also applies the changes.
 */

import { isDeepStrictEqual } from 'node:util'
import { EntryCache } from '../../base/entry-cache.ts'
import { type ErrorDetails, NavstarError } from '../../base/errors.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import type { KernelEvent } from '../../kernel/operation.ts'
import { kernelHasIpv6 } from '../../kernel/procfs.ts'
import type { RouteOperation } from '../../kernel/routes.ts'
import { type Cidr, findUsedParts } from '../../model/cidr.ts'
import type { Ip } from '../../model/ip.ts'
import { LINK_ALIAS, WIREGUARD_LINK } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import { listVtepRanges, type VtepRanges } from '../config.ts'
import type { OverlayTables } from '../context.ts'
import type { OverlayPeer } from '../peers/peer.ts'
import {
  buildLinks,
  buildLocalRoutes,
  buildPeerRoutes,
  hasSameUnderlayFamily,
  isSendingEncrypted,
  listConnectedPrefixes,
  type TunnelConfig,
} from './desired-state.ts'
import {
  choosePathMtu,
  diffConnectedRoutes,
  diffLinks,
  findInvalidation,
  formatTunnelChange,
  type Invalidation,
  indexLinks,
  listLinkSysctls,
  readTunnels,
  type TunnelChange,
  type TunnelSnapshot,
  toRouteChanges,
  type VxlanKernelApi,
} from './diff.ts'
import {
  formatRoutingEntry,
  type LinkIndexes,
  type RoutingEntry,
  specToEntry,
  toNetlinkOperation,
} from './entries.ts'

/**
 * The input for computing the kernel's routing entries for one node. If `peer` is set, the result
 * is the routes, neighbour entries and FDB entries for reaching that peer. Otherwise, the result is
 * the local node's own addresses, rules and routes.
 */
interface EntryOwner {
  readonly here: TunnelConfig
  readonly peer?: OverlayPeer
}

type EntryOwnerKey = 'here' | NodeId

function createEntryCache(): EntryCache<EntryOwnerKey, EntryOwner, RoutingEntry> {
  return new EntryCache(({ here, peer }) => {
    return (peer === undefined ? buildLocalRoutes(here) : buildPeerRoutes(peer, here)).map(
      specToEntry,
    )
  })
}

/** The number of peers whose routes determine the MTU. A larger cluster rarely has further paths. */
const MAX_SAMPLED_PEERS = 256

/** Reconciles VXLAN devices, bridges, addresses, routes, rules, neighbours and FDB entries. */
export class VxlanSync implements Reconcilable<TunnelChange> {
  /** A read can see a change of the underlay before its netlink event arrives. */
  hasNewInputs = false
  readonly #kernel: VxlanKernelApi
  readonly #ranges: VtepRanges
  readonly #tables: OverlayTables
  /**
   * The tunnel state from the last full read of the kernel. It is cleared once it has been compared
   * with the desired state.
   */
  #observation: TunnelSnapshot | undefined
  #isFullDumpDue = true
  #indices: LinkIndexes = new Map()
  #underlay: TunnelSnapshot['underlay']
  #path: TunnelSnapshot['path'] = { links: [], mtu: undefined }
  /** The peers whose routes were looked up to find the path. */
  #sampledPeers: readonly Ip[] = []
  readonly #entries = createEntryCache()
  #hasDeferredChanges = false
  /**
   * The expected attributes of each address, route, rule and neighbour in the kernel, based on the
   * last dump and the changes made since.
   */
  #expected = new Map<string, string>()
  #connected: ReadonlySet<string> = new Set()
  #node: TunnelConfig | undefined
  readonly #dirty = new Set<NodeId>()

  constructor(kernel: VxlanKernelApi, ranges: VtepRanges, tables: OverlayTables) {
    this.#kernel = kernel
    this.#ranges = ranges
    this.#tables = tables
  }

  /**
   * True once networks, subnets and peers are fully loaded. Only then may unneeded kernel objects
   * be deleted.
   */
  get isComplete(): boolean {
    const { networks, ownSubnets, peers } = this.#tables
    return [networks, ownSubnets, peers].every(({ snapshot }) => snapshot.isComplete)
  }

  /**
   * True if a removal or replacement was held back because the desired state was still loading. Only
   * a full dump of the kernel's tables finds such an entry again.
   */
  get hasDeferredChanges(): boolean {
    return this.#hasDeferredChanges
  }

  /**
   * Returns true if a VXLAN tunnel to the peer is possible, which requires both nodes' underlay
   * addresses to be of the same IP family. Returns undefined if the peer's routes have not been
   * computed yet.
   */
  isReachable(node: NodeId): boolean | undefined {
    const { peer, here } = this.#entries.get(node) ?? {}
    return peer && here && hasSameUnderlayFamily(peer, here)
  }

  markDirty(nodes: Iterable<NodeId>): void {
    for (const node of nodes) this.#dirty.add(node)
  }

  /**
   * Decides whether a netlink event requires rereading the tunnel configuration from the kernel,
   * and how much of it. Returns undefined if the event can be ignored.
   */
  classifyEvent(event: KernelEvent): Invalidation | undefined {
    const underlay = [this.#underlay?.name, ...this.#path.links]
    const expected = {
      known: this.#expected,
      connected: this.#connected,
      indices: this.#indices,
      underlay,
    }
    return findInvalidation(event, expected, this.#sampledPeers)
  }

  /** True if the peers whose routes determine the MTU have changed since the last read. */
  get hasOtherPaths(): boolean {
    return this.#samplePeers().join() !== this.#sampledPeers.join()
  }

  /** The VTEP ranges and the ranges of all networks. */
  get ownRanges(): readonly Cidr[] {
    const networks = [...this.#tables.networks.snapshot.rows.values()]
    const containers = networks.flatMap(({ ranges }) => ranges.map(({ cidr }) => cidr))
    return [...listVtepRanges(this.#ranges), ...containers]
  }

  /** The seeds count as peers, so that a node's first containers already get the right MTU. */
  #samplePeers(): readonly Ip[] {
    const inUse = [...(this.#tables.host?.rangesInUse.snapshot.rows.values() ?? [])]
    const sample = inUse.filter(({ kind }) => kind === 'node').map(({ cidr }) => cidr.base)
    for (const { nodeIp } of this.#tables.peers.snapshot.rows.values())
      if (sample.push(nodeIp) >= MAX_SAMPLED_PEERS) break
    return sample
  }

  #readKernel(isFullDump: boolean): Promise<TunnelSnapshot> {
    const ends = { nodeIp: this.#tables.nodeIp(), peerIps: this.#samplePeers() }
    return readTunnels(this.#kernel, ends, isFullDump)
  }

  /**
   * Makes the next read of the kernel include routes, rules and neighbours in addition to links and
   * addresses.
   */
  invalidate(): void {
    this.#isFullDumpDue = true
  }

  /**
   * Reads the VXLAN tunnels' links and addresses from the kernel. If one of them differs from the
   * desired state, or if {@link invalidate} was called, it also reads the routes, rules and
   * neighbour entries.
   */
  async observe(): Promise<void> {
    const isFullDump = this.#isFullDumpDue
    this.#isFullDumpDue = false // A netlink event during the read can set this flag again.
    try {
      await this.#read(isFullDump)
    } catch (error) {
      this.#isFullDumpDue = true
      throw error
    }
  }

  async #read(isFullDump: boolean): Promise<void> {
    this.#sampledPeers = this.#samplePeers()
    let observation = await this.#readKernel(isFullDump)
    const isIntact = !isFullDump && this.#isIntact(observation)
    if (!isFullDump && !isIntact) observation = await this.#readKernel(true)
    this.#observation = isIntact ? undefined : observation
    this.#indices = indexLinks(observation.links.values())
    this.#underlay = observation.underlay ?? this.#underlay
    this.hasNewInputs =
      !isDeepStrictEqual(observation.path, this.#path) ||
      isWireguardUp(observation) !== (this.#node?.isWireguardUp ?? false)
    this.#path = observation.path
  }

  plan(): readonly TunnelChange[] {
    const observation = this.#observation
    this.#observation = undefined
    // The routes to a new peer wait for the read that a new stage of encryption has requested.
    if (observation === undefined)
      return this.#isFullDumpDue ? [] : this.#planPeers([...this.#dirty])
    const node = this.#thisNode(observation)
    if (node === undefined) return []
    this.#node = node
    this.#connected = new Set(listConnectedPrefixes(node).map(({ destination }) => destination))
    const { links, found } = this.#planLinks(observation, node)
    this.#entries.loadObserved(separateDuplicates(found))
    this.#expected = new Map()
    for (const { key, value } of found) this.#expected.set(key, value)
    const here = this.#change('here', { here: node })
    const planned = this.#planPeers(this.#tables.peers.snapshot.rows.keys())
    // While the list of peers is still loading, add missing routes and neighbour entries, but do
    // not overwrite existing ones. The list then comes from data saved before a restart, which may
    // be older than the kernel's entries.
    const { isComplete } = this.#tables.peers.snapshot
    const peers = planned.filter(
      (change) => isComplete || change.kind !== 'put' || change.entry.before === undefined,
    )
    const drops = this.#entries.takeOrphans()
    const left = toRouteChanges({ puts: [], drops }, this.isComplete)
    const isReplacementHeld = peers.length < planned.length
    if (!this.isComplete && (drops.length > 0 || isReplacementHeld)) this.#hasDeferredChanges = true
    return [...links, ...left, ...here, ...diffConnectedRoutes(node, observation), ...peers]
  }

  /**
   * Dry run: reads the full kernel state and returns the operations needed to correct it, without
   * applying them.
   */
  async preview(): Promise<readonly TunnelChange[]> {
    const other = new VxlanSync(this.#kernel, this.#ranges, this.#tables)
    other.#underlay = this.#underlay
    await other.observe()
    return other.plan()
  }

  async apply(operations: readonly TunnelChange[]): Promise<readonly NavstarError[]> {
    const { failures, indices } = await applyPlan(this.#kernel, operations, this.#indices)
    this.#indices = indices
    if (failures.length > 0) this.#isFullDumpDue = true
    return failures
  }

  async audit(): Promise<boolean> {
    const isIntact = (await this.#isAsProgrammed()) || (await this.preview()).length === 0
    if (!isIntact) this.#isFullDumpDue = true
    return isIntact
  }

  /**
   * Returns true if the kernel has exactly the devices and entries that this daemon last found or
   * wrote. In a large cluster, this check needs half the memory of {@link preview}.
   */
  async #isAsProgrammed(): Promise<boolean> {
    const observation = await this.#readKernel(true)
    const node = this.#thisNode(observation)
    if (node === undefined) return false
    const { links, found } = this.#planLinks(observation, node)
    return (
      links.length === 0 &&
      diffConnectedRoutes(node, observation).length === 0 &&
      isDeepStrictEqual(node.rulePriorities, this.#node?.rulePriorities) &&
      found.length === this.#expected.size &&
      new Set(found.map(({ key }) => key)).size === found.length &&
      found.every(({ key, value }) => this.#expected.get(key) === value)
    )
  }

  #isIntact(observation: TunnelSnapshot): boolean {
    const node = this.#thisNode(observation)
    if (node === undefined) return true
    const addresses = buildLocalRoutes(node).filter(({ kind }) => kind === 'address')
    const wanted = new Set(addresses.map((spec) => formatRoutingEntry(specToEntry(spec))))
    const { links, found } = this.#planLinks(observation, node)
    const isSame =
      found.length === wanted.size && found.every((each) => wanted.has(formatRoutingEntry(each)))
    return (
      links.length === 0 &&
      isSame &&
      isDeepStrictEqual(node.rulePriorities, this.#node?.rulePriorities)
    )
  }

  /**
   * Computes which VXLAN devices and bridges must be created, changed or deleted (`links`). It also
   * returns the addresses, routes and neighbours that were read from the kernel (`found`).
   * Addresses and neighbours on a link that will be deleted or recreated are omitted, because they
   * disappear with it.
   */
  #planLinks({ links: observed, entries }: TunnelSnapshot, node: TunnelConfig) {
    const wanted = buildLinks(node)
    const links = diffLinks(wanted, observed, this.isComplete)
    const lost = links.flatMap((change) => {
      if (change.kind === 'deleteLink') return [change.name]
      return change.kind === 'makeLink' ? [change.link.name] : []
    })
    const names = new Set(wanted.map(({ name }) => name))
    const found = entries.filter(({ key }) => {
      const link = / dev (\S+)$/.exec(key)?.[1]
      return link === undefined || (names.has(link) && !lost.includes(link))
    })
    return { links, found }
  }

  #planPeers(nodes: Iterable<NodeId>): readonly TunnelChange[] {
    const here = this.#node
    if (here === undefined) return []
    const { rows } = this.#tables.peers.snapshot
    const operations = [...nodes].flatMap((id) => {
      const peer = rows.get(id)
      return this.#change(id, peer && { here, peer })
    })
    this.#dirty.clear()
    return this.#keepTransferred(operations)
  }

  /**
   * Merges the removal and the addition of the same route, neighbour or FDB entry into one update.
   * Both occur when an entry moves from one peer to another, e.g. because a host got a new node id.
   * Removing the entry would interrupt traffic to the new peer.
   */
  #keepTransferred(operations: readonly TunnelChange[]): readonly TunnelChange[] {
    const removed = new Map<string, RoutingEntry>()
    for (const each of operations)
      if (each.kind === 'remove') removed.set(each.entry.key, each.entry)
    if (removed.size === 0) return operations
    const kept = operations.flatMap((operation): TunnelChange[] => {
      if (operation.kind !== 'put') return []
      const { entry } = operation
      const before = removed.get(entry.key)
      if (before === undefined) return [operation]
      removed.delete(entry.key)
      this.#expected.set(entry.key, entry.value)
      return before.value === entry.value ? [] : [{ kind: 'put', entry: { ...entry, before } }]
    })
    const removals = [...removed.values()].map((entry) => ({ kind: 'remove', entry }) as const)
    // A rule stays until the rule for its new, wider or narrower prefix exists.
    const rules = removals.filter(({ entry }) => entry.table === 'rule')
    return [...removals.filter(({ entry }) => entry.table !== 'rule'), ...kept, ...rules]
  }

  #change(key: EntryOwnerKey, owner: EntryOwner | undefined): readonly TunnelChange[] {
    const change = this.#entries.change(key, owner)
    if (change.drops.length > 0 && !this.isComplete) this.#hasDeferredChanges = true
    for (const entry of change.drops) this.#expected.delete(entry.key)
    for (const entry of change.puts) this.#expected.set(entry.key, entry.value)
    return toRouteChanges(change, this.isComplete)
  }

  /**
   * Returns the local settings from which the VXLAN tunnels are computed, such as this node's VTEP,
   * subnets and IP address. Returns undefined until the node has both a VTEP and an IP address. No
   * tunnel is configured until then.
   */
  #thisNode(observation: TunnelSnapshot): TunnelConfig | undefined {
    const { underlay = this.#underlay, rulePriorities } = observation
    const { vteps, ownSubnets } = this.#tables
    const ranges = this.#ranges
    const networks = this.#tables.networks.snapshot.rows
    const [vtep] = vteps.snapshot.rows.values()
    const nodeIp = this.#tables.nodeIp()
    if (vtep === undefined || nodeIp === undefined) return undefined
    const [{ stage } = { stage: undefined }] = this.#tables.encryption?.snapshot.rows.values() ?? []
    const leased = [...ownSubnets.snapshot.rows.values()]
    const inUse = [...(this.#tables.host?.rangesInUse.snapshot.rows.values() ?? [])]
    const rangesInUse = this.ownRanges.flatMap((range) => findUsedParts(range, inUse))
    const existingRoutes = new Set(
      rangesInUse.length > 0 ? observation.entries.map(({ key }) => key) : [],
    )
    const pathMtu = choosePathMtu(observation, nodeIp, {
      hasAllPeers: this.#tables.peers.snapshot.isComplete,
      isEncrypted: isSendingEncrypted(stage),
    })
    return {
      networks,
      ownSubnets: leased,
      vtep,
      ranges,
      nodeIp,
      hasIpv6: kernelHasIpv6(),
      underlay,
      stage,
      isWireguardUp: isWireguardUp(observation),
      mayBeBehindNat: this.#tables.mayBeBehindNat,
      pathMtu,
      maxTunnelMtu: this.#tables.maxTunnelMtu?.(),
      rulePriorities,
      rangesInUse,
      existingRoutes,
    }
  }
}

function isWireguardUp({ links }: TunnelSnapshot): boolean {
  return links.get(WIREGUARD_LINK)?.isUp === true
}

/**
 * Handles kernel objects that appear more than once, such as one address with two prefix lengths.
 * Each copy gets a unique key that matches no desired object. All copies are therefore deleted, and
 * the correct one is then recreated.
 */
function separateDuplicates(found: readonly RoutingEntry[]): readonly RoutingEntry[] {
  return [...Map.groupBy(found, ({ key }) => key).values()].flatMap((own) => {
    return own.length === 1 ? own : own.map((each) => ({ ...each, key: formatRoutingEntry(each) }))
  })
}

/**
 * The maximum number of netlink operations per call into the native addon. A larger batch would
 * block the event loop.
 */
const CHUNK = 1000
/** Errors that mean the object to delete is already gone, or the object to add already exists. */
const HARMLESS: Readonly<Partial<Record<TunnelChange['kind'], readonly string[]>>> = {
  remove: ['ENOENT', 'ESRCH', 'EADDRNOTAVAIL', 'ENODEV'],
  deleteLink: ['ENOENT', 'ESRCH', 'EADDRNOTAVAIL', 'ENODEV'],
  put: ['EEXIST'],
}

/**
 * A pair of a tunnel configuration change and one netlink request for it. One change can need
 * several requests.
 */
type Step = readonly [TunnelChange, RouteOperation]

/**
 * Applies operations to the kernel. Links are changed first, because addresses, routes and
 * neighbours refer to them by ifindex. Otherwise the given order is preserved.
 *
 * @returns the failures, and the ifindex of each link afterwards
 */
async function applyPlan(
  kernel: VxlanKernelApi,
  operations: readonly TunnelChange[],
  before: LinkIndexes,
): Promise<{ readonly failures: readonly NavstarError[]; readonly indices: LinkIndexes }> {
  const links = operations.filter(({ kind }) => kind !== 'put' && kind !== 'remove')
  const failures = links.length === 0 ? [] : await applyLinks(kernel, links)
  const indices = links.length === 0 ? before : indexLinks(await kernel.routes.links())
  const entries = operations.filter(({ kind }) => kind === 'put' || kind === 'remove')
  for (let start = 0; start < entries.length; start += CHUNK) {
    const steps = entries.slice(start, start + CHUNK).flatMap((each) => entrySteps(each, indices))
    failures.push(...(await run(kernel, steps)))
  }
  return { failures, indices }
}

async function applyLinks(
  kernel: VxlanKernelApi,
  operations: readonly TunnelChange[],
): Promise<NavstarError[]> {
  const { routes, sysctls } = kernel
  const failures = await run(kernel, operations.flatMap(linkCreationSteps))
  const indices = indexLinks(await routes.links())
  const wanted = operations.flatMap((operation) => ('link' in operation ? [operation.link] : []))
  const settings = new Map(wanted.flatMap(({ name }) => listLinkSysctls(name)))
  for (const [name, value] of await sysctls.read([...settings.keys()])) {
    const wantedValue = settings.get(name) ?? value
    if (value !== wantedValue) await sysctls.write(name, wantedValue)
  }
  const changes = operations.flatMap((operation): Step[] => {
    const index = 'link' in operation ? indices.get(operation.link.name) : undefined
    // Skip a link that has no ifindex because its creation failed. That failure is already
    // recorded.
    if (!('link' in operation) || index === undefined) return []
    const { mtu, mac, vxlan } = operation.link
    const actual = operation.kind === 'changeLink' ? operation.actual : undefined
    const change: RouteOperation = {
      kind: 'setLink',
      index,
      mtu,
      alias: LINK_ALIAS,
      isUp: true,
      ...(mac !== actual?.mac && { mac }),
    }
    const steps: Step[] = [[operation, change]]
    // A bridge returns to 1500 when its last port leaves, unless its MTU has been changed once.
    if (!actual && !vxlan) steps.unshift([operation, { kind: 'setLink', index, mtu: mtu + 1 }])
    // The kernel rejects a request that has both an MTU and VXLAN parameters.
    if (actual && vxlan && !isDeepStrictEqual(vxlan, actual.vxlan))
      steps.push([operation, { kind: 'setLink', index, vxlan }])
    return steps
  })
  return [...failures, ...(await run(kernel, changes))]
}

function linkCreationSteps(operation: TunnelChange): Step[] {
  if (operation.kind === 'deleteLink')
    return [[operation, { kind: 'deleteLink', index: operation.index }]]
  if (operation.kind !== 'makeLink') return []
  const { link, replaces } = operation
  const { name, kind: linkKind, mtu, mac, vxlan } = link
  const old: Step[] =
    replaces === undefined ? [] : [[operation, { kind: 'deleteLink', index: replaces }]]
  const addition = { kind: 'addLink', name, linkKind, mtu, mac, ...(vxlan && { vxlan }) } as const
  return [...old, [operation, addition]]
}

/**
 * Returns the netlink requests that add or remove an address, route, rule or neighbour. An existing
 * object with wrong attributes is deleted first, because the kernel could otherwise keep both
 * versions.
 */
function entrySteps(operation: TunnelChange, indices: LinkIndexes): Step[] {
  if (operation.kind !== 'put' && operation.kind !== 'remove') return []
  const { entry } = operation
  const { spec } = entry
  const removal = operation.kind === 'put' ? operation.entry.before?.removal : entry.removal
  const action = operation.kind === 'put' ? 'add' : 'delete'
  const change = spec && toNetlinkOperation(spec, indices, action)
  return [removal, change].flatMap((each) =>
    each === undefined ? [] : [[operation, each] as const],
  )
}

async function run({ routes }: VxlanKernelApi, steps: readonly Step[]): Promise<NavstarError[]> {
  const results = await routes.applyRoutes(steps.map(([, step]) => step))
  return steps.flatMap(([operation], index) => {
    const { errno = 0, name = '', message } = results[index] ?? {}
    if (errno === 0 || HARMLESS[operation.kind]?.includes(name)) return []
    const attempt = formatTunnelChange(operation)
    const cause = message === undefined ? name : `${name}: ${message}`
    const port = 'link' in operation ? operation.link.vxlan?.port : undefined
    const details = name === 'EADDRINUSE' && port ? describePortConflict(port) : { attempt, cause }
    return [new NavstarError('KERNEL_OPERATION_FAILED', details)]
  })
}

function describePortConflict(port: number): ErrorDetails {
  return {
    attempt: `open UDP port ${port} for the tunnel`,
    cause: 'EADDRINUSE: another program or tunnel uses the port',
    hint: `Find its owner with \`ss -ulpn sport = :${port}\`, and give that another port.`,
  }
}
