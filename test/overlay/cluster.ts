/** Builders of nodes, networks and subnets for the overlay's tests. */
import { createHash } from 'node:crypto'
import { Table } from '../../src/base/table.ts'
import type { AttachedAddress } from '../../src/model/attachment.ts'
import { type Cidr, parseCidr } from '../../src/model/cidr.ts'
import {
  familyOf,
  type Ip,
  type Ipv4,
  type Ipv6,
  ipFromBigint,
  ipToBigint,
} from '../../src/model/ip.ts'
import { deriveVtepMac } from '../../src/model/mac.ts'
import {
  type Network,
  type NetworkName,
  type NetworkRange,
  type NodeSubnet,
  parseNetworkId,
  parseNetworkName,
  type SubnetKey,
  subnetCidrsOf,
  subnetKeyOf,
} from '../../src/model/network.ts'
import { type Member, type MemberState, type NodeId, parseNodeId } from '../../src/model/node.ts'
import { Manifest } from '../../src/overlay/networks/registry.ts'
import type { OverlayPeer } from '../../src/overlay/peers/peer.ts'

/** Returns a deterministic node id for an index. */
export function nodeIdOf(index: number): NodeId {
  const id = parseNodeId(createHash('sha256').update(`node ${index}`).digest('hex').slice(0, 32))
  if (id === undefined) throw new Error('no node id')
  return id
}

/**
 * Builds a network from ranges such as `9.0.0.0/8 24`. `generation` gives networks of the same name
 * different ids.
 */
export function networkOf(name: string, ranges: readonly string[], generation = 0): Network {
  const parsed = parseNetworkName(name)
  const hash = createHash('sha256').update(`${name} ${generation}`).digest('hex')
  const id = parseNetworkId(hash.slice(0, 16))
  if (parsed === undefined || id === undefined) throw new Error(`${name} is no name`)
  return { id, name: parsed, ranges: ranges.map(rangeOf) }
}

function rangeOf(text: string): NetworkRange {
  const [block = '', length] = text.split(' ')
  return { cidr: cidr(block), blockLength: Number(length) }
}

/** Parses CIDR notation, and throws if it is invalid. */
export function cidr(text: string): Cidr {
  const found = parseCidr(text)
  if (found === undefined) throw new Error(`${text} is no range`)
  return found
}

/** A dual-stack network with the default ranges of DC/OS. */
export const DCOS: Network = networkOf('dcos', ['9.0.0.0/8 24', 'fd01:b::/64 80'])

/** Builds the network manifest that the store would contain for these networks. */
export function documentOf(networks: readonly Network[]): Manifest {
  return networks.reduce(
    (document, network) => document.with(network, network.id),
    Manifest.parse(undefined),
  )
}

/** Returns a table of these networks that is marked complete. */
export function tableOfNetworks(networks: readonly Network[]): Table<NetworkName, Network> {
  const table = new Table<NetworkName, Network>()
  table.replace(new Map(networks.map((network) => [network.name, network])))
  return table
}

/** Builds a subnet from which this node may assign addresses. */
export function blockOf(network: Network, index: number, version = 0): NodeSubnet {
  const { name, id: networkId } = network
  const subnets = subnetCidrsOf(network, index)
  return { network: name, networkId, index, version, subnets, isOpen: true }
}

/** Returns a table of these subnets that is marked complete. */
export function tableOfBlocks(leases: readonly NodeSubnet[]): Table<SubnetKey, NodeSubnet> {
  const table = new Table<SubnetKey, NodeSubnet>()
  table.replace(new Map(leases.map((block) => [subnetKeyOf(block), block])))
  return table
}

/** Returns the addresses of the n-th container in a subnet, counting from 1. */
export function attachedOf({ subnets }: NodeSubnet, number: number): readonly AttachedAddress[] {
  return subnets.map(({ base, prefixLength }) => {
    const at = (offset: number) => ipFromBigint(ipToBigint(base) + BigInt(offset), familyOf(base))
    return { address: at(1 + number), gateway: at(1), prefixLength }
  })
}

/** Builds the peer for node `number`, which leases the subnet with that index in each network. */
export function peerOf(
  number: number,
  networks: readonly Network[] = [DCOS],
  changes: Partial<OverlayPeer> = {},
): OverlayPeer {
  const node = nodeIdOf(number)
  const [high, low] = [number >> 8, number & 255]
  return {
    node,
    nodeIp: `10.99.${high}.${low}` as Ip,
    address: `44.128.${high}.${low}` as Ipv4,
    address6: `fd01:a::${number.toString(16)}` as Ipv6,
    mac: deriveVtepMac(node),
    leases: networks.map((network) => seenBlockOf(network, number)),
    ...changes,
  }
}

/** Builds a subnet as peers see it, without `isOpen`. */
export function seenBlockOf(network: Network, index: number, version = 1): NodeSubnet {
  const { isOpen: _, ...seen } = blockOf(network, index, version)
  return seen
}

/** Builds node `number` as a member at 192.0.2.`number`. Node 0 is the local node. */
export function memberOf(number: number, state: MemberState = 'alive'): Member {
  const endpoint = { address: `192.0.2.${number}` as Ip, port: 62501 }
  const counters = { incarnation: 1, replicatedVersion: 1, knownVersion: 1, recordCount: 1 }
  return { id: nodeIdOf(number), endpoint, state, isSelf: number === 0, ...counters }
}

/** Returns a table of these members that is marked complete. */
export function tableOfMembers(members: readonly Member[]): Table<NodeId, Member> {
  const table = new Table<NodeId, Member>()
  table.replace(new Map(members.map((member) => [member.id, member])))
  return table
}
