/**
 * Recognises packets from the host's own containers and virtual machines by the link on which they
 * arrive, because a source address can be forged.
 *
 * Every bridge and veth counts as a container link, unless it is listed in the nftables set
 * `uplinks`. A network that Docker creates is therefore recognised at once, even while the daemon
 * is down.
 */
import type { Ip } from '../model/ip.ts'
import type { NftExpression, NftSetSpec } from './nftables.ts'
import {
  FIRST_NFT_REGISTER,
  INTERFACE_NAME_BYTES,
  interfaceNameToHex,
  lookupInSet,
  matchInterfaceName,
  NFT_DATA_TYPES,
  type NftRule,
} from './nftables-expr.ts'
import type { NftSetContents } from './nftables-table.ts'
import type { Link, LinkAddress } from './routes.ts'

const CONTAINER_LINK_KINDS: readonly string[] = ['bridge', 'veth']

/** The kinds of bridge ports that end on this host. Virtual machines use `tun`. */
export const LOCAL_PORT_KINDS: readonly string[] = ['veth', 'tun', 'dummy']

/** The definition of the set `uplinks`, which a table needs for {@link matchContainerLinks}. */
export const UPLINKS_NFT_SET: NftSetSpec = {
  keyLength: INTERFACE_NAME_BYTES,
  keyType: NFT_DATA_TYPES.interfaceName,
}

/** Returns one rule per kind of container link. Each continues with the expressions in `rest`. */
export function matchContainerLinks(rest: readonly NftExpression[]): NftRule[] {
  return CONTAINER_LINK_KINDS.map((kind) => [
    ...matchInterfaceName('iifkind', kind),
    { expr: 'meta', key: 'iifname', dreg: FIRST_NFT_REGISTER },
    { ...lookupInSet('uplinks'), isInverted: true },
    ...rest,
  ])
}

/** The state of the host's links from which its uplinks are determined. */
export interface HostLinks {
  readonly links: readonly Link[]
  readonly addresses: readonly LinkAddress[]
  readonly defaultRouteLinks: readonly number[]
}

/**
 * Computes the set `uplinks`: the bridges and veths that lead to other machines. These are links
 * with a default route, bridges with a port such as a NIC, and a veth that has the node's IP.
 */
export function buildUplinkElements(
  { links, addresses, defaultRouteLinks }: HostLinks,
  nodeIp: Ip | undefined,
): NftSetContents {
  const externalPorts = links.filter(({ kind = '' }) => !LOCAL_PORT_KINDS.includes(kind))
  const nodeLink = addresses.find(({ address }) => address === nodeIp)?.linkIndex
  const uplinks = links
    .filter(({ kind = '' }) => CONTAINER_LINK_KINDS.includes(kind))
    .filter(
      ({ index, kind }) =>
        defaultRouteLinks.includes(index) ||
        externalPorts.some(({ masterIndex }) => masterIndex === index) ||
        (kind === 'veth' && index === nodeLink),
    )
  return new Map(uplinks.map(({ name }) => [interfaceNameToHex(name), '']))
}

/** Lists the links on which {@link matchContainerLinks} can match. A bridge stands for its ports. */
export function listContainerLinks({ links }: HostLinks, uplinks: NftSetContents): readonly Link[] {
  return links.filter(
    ({ name, kind = '', masterIndex }) =>
      CONTAINER_LINK_KINDS.includes(kind) && !masterIndex && !uplinks.has(interfaceNameToHex(name)),
  )
}
