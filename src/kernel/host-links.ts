/**
 * Classifies the host's links by where they lead (ADR 43), and lists the link names of other software.
 *
 * Packets from local containers are recognised by their input link, because a source address can be
 * forged. In nftables, every bridge and veth counts as a container link unless the set `uplinks`
 * lists it. A network that Docker creates is therefore recognised even while the daemon is down.
 */
import { addressBitsOf, type Cidr, parseCidr } from '../model/cidr.ts'
import { familyOf, type Ip } from '../model/ip.ts'
import { LINK_ALIAS, OVERLAY_LINK_NAME, WIREGUARD_LINK } from '../model/network.ts'
import { openNamespace } from './namespace.ts'
import { ifnameToHex, type NftSetContents, type NftSetSpec, nftSet } from './nftables-sets.ts'
import { type NftText, nft } from './nftables-text.ts'
import type { KernelEvent } from './operation.ts'
import type { Link, LinkAddress, RtnetlinkApi } from './routes.ts'

/** The links on which dcos-net configures its VIPs and DNS addresses. They outlive its process. */
export const DCOS_LINKS = { vips: 'minuteman', dns: 'spartan' } as const
/** For firewall rules that must match future bridges. A prefix can also match an uplink. */
export const BRIDGE_PREFIXES = {
  docker: ['docker', 'br-'],
  podman: ['podman'],
  overlay: ['m-', 'd-'],
} as const
/** The default names of the links that container runtimes and hypervisors create for their guests. */
const RUNTIME_NAME =
  /^((docker|podman|cni|cni-podman|mesos-cni|ucr-br|virbr|lxcbr|lxdbr|incusbr)\d|br-[\da-f]{12}|v[ez]-)/
/** The names of a veth's end inside a container, and of ZeroTier's tap devices. */
const NIC_NAME = /^((eth|en[ops]|host)\d|zt\w{8}$)/

/**
 * The veths of Docker and of navstar's CNI plugin. They are always bridge ports, so rules match their bridge.
 * Each causes about twenty events, so ignoring them keeps the start of a container cheap.
 */
const BRIDGE_PORT_NAME = /^(veth[\da-f]{7}|nv[\da-f]{13})$/

const CONTAINER_LINK_KINDS = ['bridge', 'veth']
/** The kinds of bridge ports that end on this host. Virtual machines use `tun`. */
const LOCAL_PORT_KINDS = ['veth', 'tun', 'dummy']
/** The kinds of links that are built on a NIC. A NIC itself has no kind. */
const NIC_KINDS = ['bond', 'team', 'vlan', 'macvlan', 'ipvlan', 'macsec', 'ipoib', 'dsa', 'vrf']
const SCOPE_UNIVERSE = 0

export interface HostLink extends Link {
  /**
   * - `uplink` leads to other machines directly.
   * - `tunnel` leads to them through a VPN. A link of an unknown kind also has this role.
   * - `container` leads only to containers and virtual machines of this host.
   * - `overlay` is a bridge, the VXLAN device or the WireGuard device of the overlay.
   * - `other` leads nowhere, like loopback and dummy links.
   */
  readonly role: 'uplink' | 'tunnel' | 'container' | 'overlay' | 'other'
  /** True if packets of other machines can arrive on the link, which must then not be trusted. */
  readonly isExternal: boolean
  readonly addresses: readonly LinkAddress[]
}

/** The kernel's state from which the roles are derived. */
interface LinkState {
  readonly links: readonly Link[]
  readonly addresses: readonly LinkAddress[]
  readonly defaultRouteLinks: readonly number[]
}

/** Derives the role of each link from its kind, ports, addresses and routes. */
export function classifyLinks(state: LinkState, nodeIp?: Ip): readonly HostLink[] {
  const byIndex = new Map(state.links.map((link) => [link.index, link]))
  const addresses = Map.groupBy(state.addresses, ({ linkIndex }) => linkIndex)
  const withNic = new Set(
    state.links
      .filter(({ kind = '', name }) => !LOCAL_PORT_KINDS.includes(kind) || NIC_NAME.test(name))
      .map(({ masterIndex }) => masterIndex),
  )
  const isExternal = ({ index, name, kind = '', masterIndex = -1, isLoopback }: Link): boolean => {
    if (!CONTAINER_LINK_KINDS.includes(kind)) return !isLoopback && kind !== 'dummy'
    if (state.defaultRouteLinks.includes(index) || withNic.has(index)) return true
    const master = byIndex.get(masterIndex)
    if (master !== undefined && master.kind !== 'vrf') return isExternal(master)
    // Both ends of a veth look alike, so only names and addresses show which end this host has.
    const own = addresses.get(index) ?? []
    const isGuestEnd = kind === 'veth' && (NIC_NAME.test(name) || own.some(hasSubnet))
    return !RUNTIME_NAME.test(name) && (isGuestEnd || own.some(({ address }) => address === nodeIp))
  }
  return state.links.map((link) => ({
    ...link,
    role: roleOf(link, isExternal(link)),
    isExternal: isExternal(link),
    addresses: addresses.get(link.index) ?? [],
  }))
}

function roleOf({ name, kind, alias, isLoopback }: Link, isExternal: boolean): HostLink['role'] {
  if (isLoopback || kind === 'dummy') return 'other'
  if (name === WIREGUARD_LINK) return 'overlay'
  // The links of DC/OS have no alias, and an operator may name a bridge to the LAN `m-lan`.
  const mayBeOverlay = alias === LINK_ALIAS || kind === 'vxlan' || !isExternal
  if (mayBeOverlay && OVERLAY_LINK_NAME.test(name)) return 'overlay'
  if (kind === undefined || NIC_KINDS.includes(kind)) return 'uplink'
  if (!CONTAINER_LINK_KINDS.includes(kind)) return 'tunnel'
  return isExternal ? 'uplink' : 'container'
}

/**
 * Reads all links except the veths of Docker and `navstar-cni`.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readLinks(routes: RtnetlinkApi, nodeIp?: Ip): Promise<readonly HostLink[]> {
  const links = (await routes.links()).filter(({ name }) => !BRIDGE_PORT_NAME.test(name))
  const addresses = await routes.addresses()
  const defaultRouteLinks = await routes.defaultRouteLinks()
  return classifyLinks({ links, addresses, defaultRouteLinks }, nodeIp)
}

/** Like {@link readLinks}, for a caller that has no handle of this process's namespace. */
export async function readOwnLinks(nodeIp?: Ip): Promise<readonly HostLink[]> {
  const host = await openNamespace()
  return readLinks(host.routes, nodeIp).finally(() => host.close())
}

/** True if the links must be read again after this event. */
export function mayChangeLinks({ kind, subject }: KernelEvent): boolean {
  if (kind === 'link') return !BRIDGE_PORT_NAME.test(subject)
  // Every link has a link-local address, which affects no role.
  if (kind === 'address') return !subject.startsWith('fe80:')
  return kind === 'route' ? subject.includes('/0') : kind === 'overflow'
}

/** True for a global address whose prefix has room for neighbours. */
function hasSubnet({ address, prefixLength, scope }: LinkAddress): boolean {
  return scope === SCOPE_UNIVERSE && prefixLength < addressBitsOf(familyOf(address))
}

export function listSubnets({ addresses }: HostLink): readonly Cidr[] {
  return addresses
    .filter(hasSubnet)
    .flatMap(({ address, prefixLength }) => parseCidr(`${address}/${prefixLength}`) ?? [])
}

/** True if the link leads only to this host's containers, whether on an overlay network or not. */
export function isContainerLink({ role, isExternal }: HostLink): boolean {
  return role !== 'other' && !isExternal
}

/** The set `uplinks`, which a table needs for {@link fromContainerLinks}. */
export const UPLINKS_SET: NftSetSpec = nftSet('ifname')

/** Returns one rule per kind of container link. Each continues with `rest`. */
export function fromContainerLinks(rest: NftText): readonly NftText[] {
  return CONTAINER_LINK_KINDS.map((kind) => nft`meta iifkind "${kind}" iifname != @uplinks ${rest}`)
}

/** Computes the set `uplinks`: the bridges and veths that lead to other machines. */
export function buildUplinkElements(links: readonly HostLink[]): NftSetContents {
  const uplinks = links.filter(
    ({ kind = '', isExternal }) => isExternal && CONTAINER_LINK_KINDS.includes(kind),
  )
  return new Map(uplinks.map(({ name }) => [ifnameToHex(name), '']))
}
