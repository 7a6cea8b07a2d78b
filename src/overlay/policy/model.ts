/**
 * Takes a snapshot of the overlay's networks, subnets, peers and containers. The snapshot is used
 * to build the nftables rules, and to explain to operators whether a packet would pass. This file
 * also expands each container port mapping into one mapping per host address.
 */
import { NavstarError } from '../../base/errors.ts'
import type { Table } from '../../base/table.ts'
import { buildUplinkElements, type HostLink } from '../../kernel/host-links.ts'
import type { NftSetContents } from '../../kernel/nftables-sets.ts'
import {
  type Attachment,
  type AttachmentKey,
  mappingAddressOf,
  type PortMapping,
} from '../../model/attachment.ts'
import { type Cidr, cidrContains, parseCidr, type RangeInUse } from '../../model/cidr.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { Network, NodeSubnet } from '../../model/network.ts'
import type { Protocol } from '../../model/port.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { OverlayTables } from '../context.ts'
import type { OverlayPeer } from '../peers/peer.ts'
import { listOtherLinks } from './tunnel-rules.ts'

/**
 * The overlay state and address ranges that determine the isolation, masquerading and port mapping
 * rules.
 */
export interface PolicyInputs extends Omit<OverlayTables, 'vteps'> {
  readonly attachments: Table<AttachmentKey, Attachment>
  /** The VTEP ranges, e.g. 44.128.0.0/20 and fd01:a::/64. */
  readonly vtepRanges: readonly Cidr[]
  /**
   * Address ranges on which container ports are never mapped: the VIP ranges and the addresses of
   * navstar's DNS server.
   */
  readonly reserved: readonly Cidr[]
  readonly vipRanges?: readonly Cidr[]
  /** True if the node's IP may be on no link. Otherwise, its absence means that its link is down. */
  readonly mayBeBehindNat?: boolean
  /** True if this node uses the eBPF fast path. */
  readonly hasFastPath?: boolean
}

/** A snapshot of the overlay state and host addresses that determine the nftables rules. */
export interface PolicySnapshot {
  readonly networks: readonly Network[]
  readonly ownSubnets: readonly NodeSubnet[]
  readonly vtepRanges: readonly Cidr[]
  readonly peers: readonly OverlayPeer[]
  /**
   * True once the list of cluster nodes is fully loaded. While it is false, node IPs that are
   * already in the nftables sets are kept, because they may belong to nodes that are not loaded
   * yet.
   */
  readonly hasAllNodes: boolean
  readonly hostAddresses: readonly Ip[]
  /**
   * This node's end of the tunnels: its node IP and, if no link has that address because the host is
   * behind NAT, all of the host's addresses.
   */
  readonly tunnelAddresses: readonly Ip[]
  /** The bridges and veths that lead to other machines, as nftables set elements. */
  readonly uplinks: NftSetContents
  /** The links on which tunnel packets must pass a reverse path check, as nftables set keys. */
  readonly otherLinks: readonly string[]
  /** Whether tunnel packets bypass conntrack. Undefined until the host's firewalls have been read. */
  readonly isTunnelUntracked?: boolean | undefined
  /** The addresses that the host needs for other purposes. */
  readonly rangesInUse?: readonly RangeInUse[]
  readonly reserved: readonly Cidr[]
  readonly vipRanges?: readonly Cidr[]
  readonly hasFastPath?: boolean
  readonly isEncrypted?: boolean
  readonly ports: readonly HostMapping[]
  /** One error for each port mapping that conflicts with a mapping of another container. */
  readonly problems: readonly NavstarError[]
}

/** True if the network's isolation also applies to published ports, which that of a project does not. */
export function isClosed(network: Network | undefined): boolean {
  return network?.isInternal === true || (network?.isIsolated === true && !network.project)
}

/**
 * Takes a snapshot of the state that determines the nftables rules. Returns undefined until
 * networks, subnets and container interfaces are fully loaded; the kernel must not be changed
 * before that.
 */
export function snapshotPolicy(
  inputs: PolicyInputs,
  links: readonly HostLink[],
): PolicySnapshot | undefined {
  const { vtepRanges, reserved, vipRanges = [], hasFastPath = false } = inputs
  const networks = inputs.networks.snapshot
  const ownSubnets = inputs.ownSubnets.snapshot
  const attachments = inputs.attachments.snapshot
  const peers = inputs.peers.snapshot
  if (!networks.isComplete || !ownSubnets.isComplete || !attachments.isComplete) return undefined
  const hostAddresses = links.flatMap(({ addresses }) => addresses.map(({ address }) => address))
  const nodeIp = inputs.nodeIp()
  const isBehindNat = inputs.mayBeBehindNat && hostAddresses.every((each) => each !== nodeIp)
  const needsTracking = inputs.host?.trackingNeeds.snapshot.rows.get('udp')
  const rangesInUse = [...(inputs.host?.rangesInUse.snapshot.rows.values() ?? [])]
  // The host's real addresses get port mappings even if they lie in a VIP range.
  const real = rangesInUse.filter(({ kind }) => kind !== 'server' && kind !== 'route')
  const mapped = hostAddresses.filter(
    (address) =>
      real.some(({ cidr }) => cidrContains(cidr, address)) ||
      [...reserved, ...UNMAPPED].every((range) => !cidrContains(range, address)),
  )
  const { maps, problems } = expandMappings(attachments.rows.values(), mapped)
  return {
    networks: [...networks.rows.values()],
    ownSubnets: [...ownSubnets.rows.values()],
    vtepRanges,
    peers: [...peers.rows.values()],
    hasAllNodes: peers.isComplete,
    hostAddresses,
    tunnelAddresses: nodeIp ? [nodeIp, ...(isBehindNat ? hostAddresses : [])] : hostAddresses,
    uplinks: buildUplinkElements(links),
    otherLinks: listOtherLinks(links, nodeIp),
    isTunnelUntracked: needsTracking === undefined ? undefined : !needsTracking,
    rangesInUse,
    reserved,
    vipRanges,
    hasFastPath,
    isEncrypted: Boolean(inputs.encryption?.snapshot.rows.size),
    ports: maps,
    problems,
  }
}

/**
 * Host addresses on which container ports are never mapped. Link-local addresses would need an
 * interface name. A mapping on ::1 cannot work, because IPv6 has no equivalent of the
 * `route_localnet` sysctl. Clients of `localhost` fall back to 127.0.0.1.
 */
const UNMAPPED = ['fe80::/10', '::1/128'].map(parseCidr).filter((range) => range !== undefined)

/** A container's port mapping, bound to one specific address of the host. */
export interface HostMapping {
  readonly protocol: Protocol
  readonly host: Endpoint
  readonly container: Endpoint
  readonly attachment: Attachment
}

/**
 * Expands each container port mapping into one mapping per host address. Host addresses are skipped
 * if the container has no address of the same IP family. If two containers need the same host
 * address and port, the first gets it and an error is returned for the second.
 *
 * @param hostAddresses the host's addresses, including loopback
 */
export function expandMappings(
  attachments: Iterable<Attachment>,
  hostAddresses: readonly Ip[],
): {
  readonly maps: readonly HostMapping[]
  readonly problems: readonly NavstarError[]
} {
  const maps = new Map<string, HostMapping>()
  const problems: NavstarError[] = []
  for (const attachment of attachments) {
    for (const mapping of attachment.portMappings) {
      const wanted = expandPortMapping(attachment, mapping, hostAddresses)
      const holder = wanted.map((map) => maps.get(keyOf(map))).find((map) => map !== undefined)
      if (holder === undefined) for (const map of wanted) maps.set(keyOf(map), map)
      else problems.push(portTakenError(attachment, mapping, holder))
    }
  }
  return { maps: [...maps.values()], problems }
}

function expandPortMapping(
  attachment: Attachment,
  mapping: PortMapping,
  hostAddresses: readonly Ip[],
): HostMapping[] {
  const { protocol, hostPort, containerPort } = mapping
  const only = mappingAddressOf(mapping)
  const addresses = only === undefined ? hostAddresses : [only]
  return addresses.flatMap((address) => {
    const target = attachment.attached.find((each) => familyOf(each.address) === familyOf(address))
    if (target === undefined) return []
    const host = { address, port: hostPort }
    const container = { address: target.address, port: containerPort }
    return [{ protocol, host, container, attachment }]
  })
}

function keyOf({ protocol, host }: Pick<HostMapping, 'protocol' | 'host'>): string {
  return `${protocol} ${formatEndpoint(host)}`
}

function portTakenError(
  { containerId }: Attachment,
  { protocol, hostPort }: PortMapping,
  { attachment: holder }: HostMapping,
): NavstarError {
  const attempt = `map ${protocol} port ${hostPort} of the host to container ${containerId}`
  return new NavstarError('PORT_TAKEN', {
    attempt,
    cause: `it is already mapped to container ${holder.containerId}`,
  })
}
