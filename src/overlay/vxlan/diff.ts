/**
 * Reads the links, addresses, routes, rules, neighbours and FDB entries of the VXLAN tunnels from
 * the kernel, and computes the changes that bring them to the desired state. It also decides which
 * netlink events require a new read. Only `readTunnels` performs I/O.
 */
import type { TableRowDiff } from '../../base/entry-cache.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import type { KernelEvent } from '../../kernel/operation.ts'
import type { Link, RoutingRule, VxlanParameters } from '../../kernel/routes.ts'
import { OWN_PROTOCOLS, PROTOCOL_KERNEL } from '../../kernel/routes.ts'
import { cidrContains, parseCidr } from '../../model/cidr.ts'
import { type Ip, isIpv4 } from '../../model/ip.ts'
import { LINK_ALIAS, TUNNEL_LINK, WIREGUARD_LINK } from '../../model/network.ts'
import { type DesiredLink, listConnectedPrefixes, type TunnelConfig } from './desired-state.ts'
import {
  computeTunnelMtu,
  ETHERNET_MTU,
  LOCAL_ROUTING_TABLE,
  MAIN_ROUTING_TABLE,
  NODE_TABLE,
  OVERLAY_PROTOCOL,
  RULE_PRIORITY,
  WIREGUARD_TABLES,
} from './devices.ts'
import {
  addressToEntry,
  formatRoutingEntry,
  type LinkIndexes,
  neighbourToEntry,
  type RoutingEntry,
  routeToEntry,
  ruleToEntry,
  specToEntry,
} from './entries.ts'

/**
 * One change to a link, address, route, rule, neighbour or FDB entry of the VXLAN tunnels. The
 * `kind` values are also used as Prometheus metric labels.
 */
export type TunnelChange =
  /**
   * Creates a VXLAN device or bridge. If a link with the same name but the wrong type or settings
   * exists, `replaces` holds its ifindex, and it is deleted first.
   */
  | { readonly kind: 'makeLink'; readonly link: DesiredLink; readonly replaces?: number }
  | {
      readonly kind: 'changeLink'
      readonly link: DesiredLink
      readonly actual: Link
      /**
       * The link attributes that differ from the desired state, with their current values, e.g.
       * `mtu 1500`.
       */
      readonly found: readonly string[]
    }
  | { readonly kind: 'deleteLink'; readonly name: string; readonly index: number }
  /** Adds an address, route, rule, neighbour or FDB entry, or replaces the existing one. */
  | {
      readonly kind: 'put'
      readonly entry: RoutingEntry & { readonly before?: RoutingEntry }
    }
  | { readonly kind: 'remove'; readonly entry: RoutingEntry }

/** Describes an operation in one line, for previews and error messages. */
export function formatTunnelChange(operation: TunnelChange): string {
  switch (operation.kind) {
    case 'makeLink':
      return `make link ${formatLink(operation.link)}`
    case 'changeLink':
      return `change link ${formatLink(operation.link)}, which has ${operation.found.join(', ')}`
    case 'deleteLink':
      return `delete link ${operation.name}`
    case 'put':
      return `put ${formatRoutingEntry(operation.entry)}`
    case 'remove':
      return `remove ${formatRoutingEntry(operation.entry)}`
    default:
      return operation satisfies never
  }
}

/** Formats a link, e.g. `m-dcos: bridge, mtu 1450, MAC 02:5a:5a:5a:5a:5a`. */
function formatLink({ name, kind, mtu, mac, vxlan }: DesiredLink): string {
  const number = vxlan === undefined ? '' : ` ${vxlan.vni} on port ${vxlan.port}`
  return `${name}: ${kind}${number}, mtu ${mtu}, MAC ${mac}`
}

/**
 * Computes the operations that create or correct VXLAN devices and bridges. With `mayPrune`, it
 * also deletes navstar's links that are no longer needed.
 */
export function diffLinks(
  desired: readonly DesiredLink[],
  observed: ReadonlyMap<string, ObservedLink>,
  mayPrune: boolean,
): readonly TunnelChange[] {
  const names = new Set(desired.map(({ name }) => name))
  const surplus = [...observed.values()].filter(
    ({ name, alias }) => mayPrune && alias === LINK_ALIAS && !names.has(name),
  )
  const changes = desired.flatMap((link): readonly TunnelChange[] => {
    const actual = observed.get(link.name)
    if (actual === undefined) return [{ kind: 'makeLink', link }]
    const { index, kind } = actual
    const isOther = kind !== link.kind || !isSameDevice(link.vxlan, actual.vxlan)
    if (isOther) return [{ kind: 'makeLink', link, replaces: index }]
    const found = differences(link, actual)
    return found.length === 0 ? [] : [{ kind: 'changeLink', link, actual, found }]
  })
  const deletions = surplus.map(({ name, index }) => ({ kind: 'deleteLink', name, index }) as const)
  return [...deletions, ...changes]
}

/**
 * Returns true if a VXLAN device can get the desired settings without being recreated. A device
 * without a local address, such as that of dcos-net, is an IPv4 device and can be given one.
 */
function isSameDevice(
  desired: VxlanParameters | undefined,
  actual: VxlanParameters | undefined,
): boolean {
  if (desired === undefined || actual === undefined) return desired === actual
  return (
    desired.vni === actual.vni &&
    desired.port === actual.port &&
    (desired.local === undefined ||
      desired.local === actual.local ||
      (actual.local === undefined && isIpv4(desired.local)))
  )
}

function differences(link: DesiredLink, actual: ObservedLink): readonly string[] {
  return [
    actual.isUp ? undefined : 'link down',
    actual.mtu === link.mtu ? undefined : `mtu ${actual.mtu}`,
    actual.mac === link.mac ? undefined : `MAC ${actual.mac}`,
    actual.alias === LINK_ALIAS ? undefined : 'no navstar alias',
    actual.vxlan?.isLearning ? 'learning on' : undefined,
    link.vxlan?.local && !actual.vxlan?.local ? 'no local address' : undefined,
    actual.isIpv6Off ? 'IPv6 off' : undefined,
  ].filter((difference) => difference !== undefined)
}

/**
 * Converts a diff of addresses, routes, rules and neighbours to kernel operations. Deletions are
 * included only if `mayPrune` is true.
 */
export function toRouteChanges(
  { puts, drops }: TableRowDiff<RoutingEntry>,
  mayPrune: boolean,
): readonly TunnelChange[] {
  return [
    ...puts.map((entry) => ({ kind: 'put', entry }) as const),
    ...(mayPrune ? drops.map((entry) => ({ kind: 'remove', entry }) as const) : []),
  ]
}

/**
 * Computes the operations that restore missing connected routes, as after `ip route flush`. Removing and
 * adding the address would restore its route too, but would also flush the routes to all peers.
 */
export function diffConnectedRoutes(
  node: TunnelConfig,
  { entries, links, connectedRoutes }: TunnelSnapshot,
): readonly TunnelChange[] {
  return listConnectedPrefixes(node).flatMap(({ spec, destination }) => {
    const { address, link } = spec
    const isMissing = connectedRoutes?.has(`${destination} dev ${link}`) === false
    if (!isMissing || !links.get(link)?.isUp) return []
    const { key, value } = specToEntry(spec)
    if (!entries.some((each) => each.key === key && each.value === value)) return []
    const route = { destination, table: MAIN_ROUTING_TABLE, via: { link, source: address } }
    return { kind: 'put', entry: specToEntry({ kind: 'route', ...route, isConnected: true }) }
  })
}

/** The part of a network namespace's API that the VXLAN reconciler uses. */
export type VxlanKernelApi = Pick<NetNamespace, 'routes' | 'sysctls' | 'watch' | 'close'>

/** A network interface as read from the kernel, plus whether its `disable_ipv6` sysctl is set. */
export interface ObservedLink extends Link {
  readonly isIpv6Off: boolean
}

/** A snapshot of the tunnels' state in the kernel. */
export interface TunnelSnapshot {
  /**
   * The overlay's network interfaces, by name: the VXLAN and WireGuard devices, bridges (`m-*`), and
   * any other interface whose alias is `navstar`.
   */
  readonly links: ReadonlyMap<string, ObservedLink>
  readonly entries: readonly RoutingEntry[]
  /**
   * The kernel's own routes, as `10.0.0.0/24 dev eth0`. Undefined if this snapshot has only links and
   * addresses, and no routes, rules or neighbours.
   */
  readonly connectedRoutes: ReadonlySet<string> | undefined
  /** The link that has the node's IP address. */
  readonly underlay: Link | undefined
  /** The links that tunnel packets use, and the smallest MTU of those links and their routes. */
  readonly path: { readonly links: readonly string[]; readonly mtu: number | undefined }
  readonly rulePriorities: RulePriorities
}

/** The priorities of the rules that match on a network as the source, and as the destination. */
export interface RulePriorities {
  readonly source: number
  readonly destination: number
}

const DEFAULT_ROUTING_TABLE = 253

/**
 * Chooses priorities just ahead of the host's own rules, which could otherwise send overlay traffic to
 * a table with a default route. The rules for destinations stay behind the rule for local addresses.
 * Priority 0 is not used by default, because `ip rule add` would then give it to every new rule.
 */
export function chooseRulePriorities(rules: readonly RoutingRule[]): RulePriorities {
  const standard = [LOCAL_ROUTING_TABLE, MAIN_ROUTING_TABLE, DEFAULT_ROUTING_TABLE]
  const foreign = rules.filter(
    ({ protocol = 0, table }) => !OWN_PROTOCOLS.includes(protocol) && !standard.includes(table),
  )
  const first = Math.min(RULE_PRIORITY + 1, ...foreign.map(({ priority }) => priority))
  const source = Math.max(0, first - 1)
  const localRules = rules.filter(({ table }) => table === LOCAL_ROUTING_TABLE)
  const local = Math.max(0, ...localRules.map(({ priority }) => priority))
  // Going first saves traffic between containers two vain lookups in the table of node IPs.
  return { source, destination: source - 1 > local ? source - 1 : Math.max(source, local) }
}

/** Returns the path of a link's `disable_ipv6` sysctl, relative to `/proc/sys/net`. */
function disableIpv6Sysctl(link: string): string {
  return `ipv6/conf/${link.replaceAll('.', '/')}/disable_ipv6`
}

/**
 * Returns the sysctls to set before a link is changed, with their values. The link announces a new
 * MAC, because Docker can create a bridge and start containers on it before the daemon runs.
 */
export function listLinkSysctls(link: string): readonly (readonly [string, string])[] {
  const directory = link.replaceAll('.', '/')
  return [
    [disableIpv6Sysctl(link), '0'],
    [`ipv4/conf/${directory}/arp_notify`, '1'],
    [`ipv6/conf/${directory}/ndisc_notify`, '1'],
  ]
}

/**
 * Reads links and addresses and, with `isFullDump`, also routes, rules, neighbours and FDB entries.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readTunnels(
  { routes, sysctls }: VxlanKernelApi,
  { nodeIp, peerIps }: { readonly nodeIp: Ip | undefined; readonly peerIps: readonly Ip[] },
  isFullDump: boolean,
): Promise<TunnelSnapshot> {
  const [all, addresses, rules] = await Promise.all([
    routes.links(),
    routes.addresses(),
    routes.rules(),
  ])
  const ours = all.filter(({ name, alias }) => {
    return alias === LINK_ALIAS || DEVICES.includes(name) || name.startsWith('m-')
  })
  const settings = await sysctls.read(ours.map(({ name }) => disableIpv6Sysctl(name)))
  const links = ours.map((link): readonly [string, ObservedLink] => {
    const isIpv6Off = settings.get(disableIpv6Sysctl(link.name)) === '1'
    return [link.name, { ...link, isIpv6Off }]
  })
  const underlayIndex = addresses.find(({ address }) => address === nodeIp)?.linkIndex
  const names = new Map(all.map(({ index, name }) => [index, name]))
  const own = new Map(ours.map(({ index, name }) => [index, name]))
  const found = addresses.flatMap((address) => {
    const link = own.get(address.linkIndex)
    return link === undefined ? [] : (addressToEntry(address, link) ?? [])
  })
  const ownRules = rules.filter(({ protocol }) => protocol === OVERLAY_PROTOCOL)
  const more = isFullDump ? await readTables(routes, names, ownRules) : []
  const underlay = all.find(({ index }) => index === underlayIndex)
  const carriers = all.filter(
    ({ index, isLoopback, kind }) => !own.has(index) && !isLoopback && kind !== 'dummy',
  )
  const path = await readPath(routes, carriers, { underlay, nodeIp, peerIps })
  const rulePriorities = chooseRulePriorities(rules)
  return {
    links: new Map(links),
    entries: [...found, ...more],
    connectedRoutes: isFullDump ? await readConnectedRoutes(routes, names) : undefined,
    underlay,
    path,
    rulePriorities,
  }
}

/**
 * Finds the smallest MTU of the routes to the peers and of the link that has the node's IP address.
 * Without either, the default routes are used.
 *
 * @param carriers the links that can carry tunnel packets, which excludes loopback and dummy links
 */
async function readPath(
  routes: VxlanKernelApi['routes'],
  carriers: readonly Link[],
  {
    underlay,
    nodeIp,
    peerIps,
  }: { underlay: Link | undefined; nodeIp: Ip | undefined; peerIps: readonly Ip[] },
): Promise<TunnelSnapshot['path']> {
  const paths = peerIps.length > 0 ? await routes.paths(peerIps, underlay && nodeIp) : []
  const select = (indexes: readonly (number | undefined)[]) =>
    carriers.filter(({ index }) => indexes.includes(index))
  const known = select([underlay?.index, ...paths.flatMap(({ linkIndexes }) => linkIndexes)])
  const links = known.length > 0 ? known : select(await routes.defaultRouteLinks())
  const mtus = [...links, ...paths].flatMap(({ mtu }) => mtu || [])
  return {
    links: links.map(({ name }) => name),
    mtu: mtus.length > 0 ? Math.min(...mtus) : undefined,
  }
}

/**
 * Returns the MTU from which that of the tunnels is derived. It does not rise while the peers are
 * loading, because a peer behind a narrow link may still be missing.
 */
export function choosePathMtu(
  { path, links }: TunnelSnapshot,
  nodeIp: Ip,
  { hasAllPeers, isEncrypted }: { hasAllPeers: boolean; isEncrypted: boolean },
): number {
  const device = links.get(TUNNEL_LINK)
  const overhead = ETHERNET_MTU - computeTunnelMtu(ETHERNET_MTU, nodeIp, isEncrypted)
  const current = device && device.mtu + overhead
  if (path.mtu === undefined) return current ?? ETHERNET_MTU
  return hasAllPeers ? path.mtu : Math.min(path.mtu, current ?? path.mtu)
}

async function readTables(
  routes: VxlanKernelApi['routes'],
  names: ReadonlyMap<number, string>,
  rules: readonly RoutingRule[],
): Promise<readonly RoutingEntry[]> {
  const devices = [...names].filter(([, name]) => name === TUNNEL_LINK).map(([index]) => index)
  const [actual, neighbours] = await Promise.all([
    routes.routes(OVERLAY_PROTOCOL),
    devices.length === 0 ? [] : routes.neighbours(devices),
  ])
  return [
    ...actual.map((route) => routeToEntry(route, names)),
    ...rules.map(ruleToEntry),
    ...neighbours.flatMap((each) => neighbourToEntry(each, names.get(each.linkIndex) ?? '') ?? []),
  ]
}

async function readConnectedRoutes(
  routes: VxlanKernelApi['routes'],
  names: ReadonlyMap<number, string>,
): Promise<ReadonlySet<string>> {
  const all = await routes.routes(PROTOCOL_KERNEL)
  return new Set(
    all.map(({ destination, linkIndex = 0 }) => `${destination} dev ${names.get(linkIndex)}`),
  )
}

/** Maps each link's name to its ifindex. */
export function indexLinks(links: Iterable<Pick<Link, 'name' | 'index'>>): LinkIndexes {
  return new Map([...links].map(({ name, index }) => [name, index]))
}

/**
 * The tunnel configuration that navstar expects the kernel to have. A netlink event that does not
 * match it was caused by another program.
 */
interface ExpectedState {
  /**
   * The IP addresses, routes, routing rules and neighbour entries that the kernel should have. The
   * map's values are their expected attributes, formatted as text.
   */
  readonly known: ReadonlyMap<string, string>
  /** The prefixes that should have a connected route on one of the overlay's links. */
  readonly connected: ReadonlySet<string>
  readonly indices: LinkIndexes
  /** The names of the link that has the node's IP address, and of the links to the peers. */
  readonly underlay: readonly (string | undefined)[]
}

/**
 * Specifies which kernel state to reread after a netlink event.
 *
 * - `tables`: links, addresses, routes, rules and neighbours.
 * - `links`: only links and addresses.
 * - `underlay`: the same as `links`, but used when the host's own links, addresses, routes or rules
 *   changed. Such an event is not reported as an external change to the tunnels.
 */
export type Invalidation = 'tables' | 'links' | 'underlay'

const DEVICES = [TUNNEL_LINK, WIREGUARD_LINK]
const TABLES = [MAIN_ROUTING_TABLE, NODE_TABLE, ...Object.values(WIREGUARD_TABLES)]

/**
 * Decides whether a netlink event requires rereading the tunnel configuration from the kernel, and
 * how much of it. Returns undefined for an event that does not concern the tunnels or that matches
 * the expected configuration.
 */
export function findInvalidation(
  event: KernelEvent,
  expected: ExpectedState,
  peerIps: readonly Ip[],
): Invalidation | undefined {
  const { kind, subject } = event
  switch (kind) {
    case 'overflow':
      return subject === 'nftables' ? undefined : 'tables'
    case 'link':
      return classifyLinkEvent(subject, expected)
    case 'address':
      if (isOurAddress(subject, expected)) return 'links'
      // Every link has a link-local address, which comes and goes with it.
      return subject.startsWith('fe80:') ? undefined : 'underlay'
    case 'route':
      if (isOurRoute(event, expected)) return 'tables'
      return isRouteToPeer(subject, peerIps) ? 'underlay' : undefined
    case 'rule':
      return isOurRule(subject) ? 'tables' : 'underlay'
    case 'neighbour':
      return isExpectedNeighbour(event, expected) ? undefined : 'tables'
    default:
      return undefined
  }
}

function classifyLinkEvent(name: string, { underlay }: ExpectedState): Invalidation | undefined {
  if (DEVICES.includes(name)) return 'tables'
  if (underlay.includes(name)) return 'underlay'
  return name.startsWith('m-') ? 'links' : undefined
}

function isOurAddress(prefix: string, { known, indices }: ExpectedState): boolean {
  const [address] = prefix.split('/')
  return [...indices.keys()].some((link) => known.has(`address ${address} dev ${link}`))
}

function isOurRoute(event: KernelEvent, { known, connected }: ExpectedState): boolean {
  const destination = event.subject
  if (event.isRemoval && connected.has(destination)) return true
  if (known.has(`local ${destination} table ${LOCAL_ROUTING_TABLE}`)) return true
  const places = TABLES.map((table) => `${destination} table ${table}`)
  return places.some((place) => known.has(`route ${place}`) || known.has(`reject ${place}`))
}

function isRouteToPeer(destination: string, peerIps: readonly Ip[]): boolean {
  const prefix = parseCidr(destination)
  return prefix?.prefixLength === 0 || peerIps.some((ip) => prefix && cidrContains(prefix, ip))
}

function isOurRule(subject: string): boolean {
  const [priority, table = 0] = subject.split(' ').map(Number)
  return priority === RULE_PRIORITY || TABLES.includes(table)
}

/**
 * Returns true if a netlink event about a neighbour or FDB entry can be ignored, because the
 * entries that navstar installed are still correct. For example, the kernel itself adds and removes
 * unresolved neighbours on the VXLAN devices.
 */
function isExpectedNeighbour(
  { subject, isRemoval }: KernelEvent,
  expected: ExpectedState,
): boolean {
  const { known, indices } = expected
  const [number, address, mac] = subject.split(' ')
  if (indices.get(TUNNEL_LINK) !== Number(number)) return true
  const neighbour = known.get(`neighbour ${address} dev ${TUNNEL_LINK}`)
  const isForwarding = known.get(`forwarding ${mac} dev ${TUNNEL_LINK}`) === `dst ${address}`
  if (isRemoval) return neighbour === undefined && !isForwarding
  if (mac === '-') return neighbour === undefined
  return isForwarding || neighbour === `lladdr ${mac}`
}
