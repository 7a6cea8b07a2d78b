/** Stands in for the overlay subsystems that feed the policy reconciler on one host. */
import { Table } from '../../../../src/base/table.ts'
import {
  type Attachment,
  type AttachmentKey,
  attachmentKeyOf,
  type PortMapping,
} from '../../../../src/model/attachment.ts'
import type { Ip } from '../../../../src/model/ip.ts'
import { deriveVtepMac } from '../../../../src/model/mac.ts'
import type { Network, NetworkName } from '../../../../src/model/network.ts'
import type { NodeId } from '../../../../src/model/node.ts'
import type { Port, Protocol } from '../../../../src/model/port.ts'
import type { OverlayPeer } from '../../../../src/overlay/peers/peer.ts'
import type { PolicyInputs } from '../../../../src/overlay/policy/model.ts'
import { cidr, peerOf, tableOfBlocks, tableOfNetworks } from '../../../overlay/cluster.ts'
import {
  addressOf,
  attachedAt,
  blockOn,
  type FixtureHostName,
  type FixtureNetworkName,
  NETWORKS,
  networkNamed,
  PORT,
  type Site,
} from './network.ts'

/** The policy inputs of one host. All tables are complete. */
export class HostTables {
  readonly host: FixtureHostName
  readonly inputs: PolicyInputs
  nodeIp: Ip

  constructor(host: FixtureHostName) {
    this.host = host
    this.nodeIp = addressOf(host, 4) as Ip
    const networks = tableOfNetworks(NETWORKS.map(networkNamed))
    const leases = tableOfBlocks(NETWORKS.map((network) => blockOn(host, network)))
    const peers = new Table<NodeId, OverlayPeer>()
    const attachments = new Table<AttachmentKey, Attachment>()
    const other = peerOf(host === 'h1' ? 2 : 1, NETWORKS.map(networkNamed))
    peers.replace(new Map([[other.node, other]]))
    attachments.replace(new Map())
    const tunnels = ['44.128.0.0/20', 'fd01:a::/64'].map(cidr)
    const reserved = ['11.0.0.0/8', 'fd01:c::/64'].map(cidr)
    this.inputs = {
      networks,
      ownSubnets: leases,
      peers,
      attachments,
      vtepRanges: tunnels,
      reserved,
      nodeIp: () => this.nodeIp,
    }
  }

  /** Resets a network to its default definition with these fields overridden. */
  setNetwork(name: FixtureNetworkName, fields: Partial<Network>): void {
    this.inputs.networks.update([[name as NetworkName, { ...networkNamed(name), ...fields }]])
  }

  /** Sets the port mappings of this host's container in a network. */
  mapPorts(network: FixtureNetworkName, portMappings: readonly PortMapping[]): void {
    const attachment = attachmentOf(`${network}-${this.host}`, portMappings)
    this.inputs.attachments.update([[attachmentKeyOf(attachment), attachment]])
  }
}

function attachmentOf(container: Site, portMappings: readonly PortMapping[]): Attachment {
  return {
    network: container.split('-')[0] as NetworkName,
    containerId: container,
    interfaceName: 'eth0',
    runtime: 'cni',
    addresses: [],
    portMappings,
    attached: attachedAt(container),
    mac: deriveVtepMac('00' as NodeId),
  }
}

/** Maps a host port to the port that every container serves. */
export function mapping(protocol: Protocol, hostPort: number): PortMapping[] {
  return [{ protocol, hostPort: hostPort as Port, containerPort: PORT as Port }]
}
