/**
 * Reads the links, addresses, routes, rules, neighbours and FDB entries of the VXLAN tunnels from
 * the kernel, and computes the changes that bring them to the desired state. Only
 * `readTunnelsFromKernel` performs I/O.
 */
import type { TableRowDiff } from '../../base/entry-cache.ts'
import type { NetworkNamespaceHandle } from '../../kernel/namespace.ts'
import type { Link, VxlanParameters } from '../../kernel/routes.ts'
import type { Ip } from '../../model/ip.ts'
import type { DesiredLink } from './desired-state.ts'
import {
  ENCRYPTED_VXLAN_DEVICE,
  NAVSTAR_INTERFACE_ALIAS,
  OVERLAY_ROUTE_PROTOCOL_ID,
  PLAINTEXT_VXLAN_DEVICE,
} from './devices.ts'
import {
  formatRoutingEntry,
  type IfindexByLinkName,
  linkAddressToEntryForDiffing,
  neighbourToEntryForDiffing,
  type RoutingEntryForDiffing,
  routeToEntryForDiffing,
  routingRuleToEntryForDiffing,
} from './entries.ts'

/**
 * One change to a link, address, route, rule, neighbour or FDB entry of the VXLAN tunnels. The
 * `kind` values are also used as Prometheus metric labels.
 */
export type TunnelConfigChange =
  /**
   * Creates a VXLAN device or bridge. If a link with the same name but the wrong type or settings
   * exists, `replaces` holds its ifindex, and it is deleted first.
   */
  | { readonly kind: 'makeLink'; readonly link: DesiredLink; readonly replaces?: number }
  | {
      readonly kind: 'changeLink'
      readonly link: DesiredLink
      readonly index: number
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
      readonly entry: RoutingEntryForDiffing & { readonly before?: RoutingEntryForDiffing }
    }
  | { readonly kind: 'remove'; readonly entry: RoutingEntryForDiffing }

/** Describes an operation in one line, for previews and error messages. */
export function formatTunnelConfigChange(operation: TunnelConfigChange): string {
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
export function computeLinkChanges(
  desired: readonly DesiredLink[],
  observed: ReadonlyMap<string, ObservedLink>,
  mayPrune: boolean,
): readonly TunnelConfigChange[] {
  const names = new Set(desired.map(({ name }) => name))
  const surplus = [...observed.values()].filter(
    ({ name, alias }) => mayPrune && alias === NAVSTAR_INTERFACE_ALIAS && !names.has(name),
  )
  const changes = desired.flatMap((link): readonly TunnelConfigChange[] => {
    const actual = observed.get(link.name)
    if (actual === undefined) return [{ kind: 'makeLink', link }]
    const { index, kind } = actual
    const isOther = kind !== link.kind || !isSameDevice(link.vxlan, actual.vxlan)
    if (isOther) return [{ kind: 'makeLink', link, replaces: index }]
    const found = differences(link, actual)
    return found.length === 0 ? [] : [{ kind: 'changeLink', link, index, found }]
  })
  const deletions = surplus.map(({ name, index }) => ({ kind: 'deleteLink', name, index }) as const)
  return [...deletions, ...changes]
}

/**
 * Compares the desired and actual settings of a VXLAN device. If the desired settings have no local
 * address, any local address matches.
 */
function isSameDevice(
  desired: VxlanParameters | undefined,
  actual: VxlanParameters | undefined,
): boolean {
  if (desired === undefined || actual === undefined) return desired === actual
  return (
    desired.vni === actual.vni &&
    desired.port === actual.port &&
    desired.isLearning === actual.isLearning &&
    (desired.local ?? actual.local) === actual.local
  )
}

function differences(link: DesiredLink, actual: ObservedLink): readonly string[] {
  return [
    actual.isUp ? undefined : 'link down',
    actual.mtu === link.mtu ? undefined : `mtu ${actual.mtu}`,
    actual.mac === link.mac ? undefined : `MAC ${actual.mac}`,
    actual.alias === NAVSTAR_INTERFACE_ALIAS ? undefined : 'no navstar alias',
    actual.isIpv6Off ? 'IPv6 off' : undefined,
  ].filter((difference) => difference !== undefined)
}

/**
 * Converts a diff of addresses, routes, rules and neighbours to kernel operations. Deletions are
 * included only if `mayPrune` is true.
 */
export function convertRoutingDiffToChanges(
  { puts, drops }: TableRowDiff<RoutingEntryForDiffing>,
  mayPrune: boolean,
): readonly TunnelConfigChange[] {
  return [
    ...puts.map((entry) => ({ kind: 'put', entry }) as const),
    ...(mayPrune ? drops.map((entry) => ({ kind: 'remove', entry }) as const) : []),
  ]
}

/** The part of a network namespace's API that the VXLAN reconciler uses. */
export type VxlanKernelApi = Pick<NetworkNamespaceHandle, 'routes' | 'sysctls' | 'watch' | 'close'>

/** A network interface as read from the kernel, plus whether its `disable_ipv6` sysctl is set. */
export interface ObservedLink extends Link {
  readonly isIpv6Off: boolean
}

/** A snapshot of the tunnels' state in the kernel. */
export interface KernelTunnelSnapshot {
  /**
   * The overlay's network interfaces, by name: VXLAN devices, bridges (`m-*`), and any other
   * interface whose alias is `navstar`.
   */
  readonly links: ReadonlyMap<string, ObservedLink>
  readonly entries: readonly RoutingEntryForDiffing[]
  /**
   * True if this snapshot includes routes, rules and neighbours, and false if it has only links and
   * addresses.
   */
  readonly isFullDump: boolean
  /** The link that has the node's IP address. */
  readonly underlay: Link | undefined
}

/** Returns true if the interface name is that of one of the overlay's two VXLAN devices. */
export function isTunnelDevice(name: string): boolean {
  return name === PLAINTEXT_VXLAN_DEVICE.name || name === ENCRYPTED_VXLAN_DEVICE.name
}

/** Returns the path of a link's `disable_ipv6` sysctl, relative to `/proc/sys/net`. */
export function buildDisableIpv6SysctlPath(link: string): string {
  return `ipv6/conf/${link.replaceAll('.', '/')}/disable_ipv6`
}

/**
 * Reads links and addresses and, with `isFullDump`, also routes, rules, neighbours and FDB entries.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readTunnelsFromKernel(
  { routes, sysctls }: VxlanKernelApi,
  nodeIp: Ip | undefined,
  isFullDump: boolean,
): Promise<KernelTunnelSnapshot> {
  const [all, addresses] = await Promise.all([routes.links(), routes.addresses()])
  const ours = all.filter(({ name, alias }) => {
    return alias === NAVSTAR_INTERFACE_ALIAS || isTunnelDevice(name) || name.startsWith('m-')
  })
  const settings = await sysctls.read(ours.map(({ name }) => buildDisableIpv6SysctlPath(name)))
  const links = ours.map((link): readonly [string, ObservedLink] => {
    const isIpv6Off = settings.get(buildDisableIpv6SysctlPath(link.name)) === '1'
    return [link.name, { ...link, isIpv6Off }]
  })
  const underlayIndex = addresses.find(({ address }) => address === nodeIp)?.linkIndex
  const names = new Map(all.map(({ index, name }) => [index, name]))
  const own = new Map(ours.map(({ index, name }) => [index, name]))
  const found = addresses.flatMap((address) => {
    const link = own.get(address.linkIndex)
    return link === undefined ? [] : (linkAddressToEntryForDiffing(address, link) ?? [])
  })
  const more = isFullDump ? await readTables(routes, names) : []
  const underlay = all.find(({ index }) => index === underlayIndex)
  return { links: new Map(links), entries: [...found, ...more], isFullDump, underlay }
}

async function readTables(
  routes: VxlanKernelApi['routes'],
  names: ReadonlyMap<number, string>,
): Promise<readonly RoutingEntryForDiffing[]> {
  const devices = [...names].filter(([, name]) => isTunnelDevice(name)).map(([index]) => index)
  const [actual, rules, neighbours] = await Promise.all([
    routes.routes(OVERLAY_ROUTE_PROTOCOL_ID),
    routes.rules(),
    devices.length === 0 ? [] : routes.neighbours(devices),
  ])
  return [
    ...actual.map((route) => routeToEntryForDiffing(route, names)),
    ...rules
      .filter(({ protocol }) => protocol === OVERLAY_ROUTE_PROTOCOL_ID)
      .map(routingRuleToEntryForDiffing),
    ...neighbours.flatMap(
      (each) => neighbourToEntryForDiffing(each, names.get(each.linkIndex) ?? '') ?? [],
    ),
  ]
}

/** Maps each link's name to its ifindex. */
export function mapLinkNamesToIfindex(
  links: Iterable<Pick<Link, 'name' | 'index'>>,
): IfindexByLinkName {
  return new Map([...links].map(({ name, index }) => [name, index]))
}
