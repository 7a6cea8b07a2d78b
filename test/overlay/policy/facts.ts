/** Builders of policy snapshots, networks and attachments for tests. */
import type { Attachment, PortMapping } from '../../../src/model/attachment.ts'
import { deriveVtepMac } from '../../../src/model/mac.ts'
import type { Network, NetworkName } from '../../../src/model/network.ts'
import type { PolicySnapshot } from '../../../src/overlay/policy/model.ts'
import { ip } from '../../l4lb/records.ts'
import { networkOf, nodeIdOf } from '../cluster.ts'

/** Returns a snapshot with the single network 9.1.0.0/16, plus the given overrides. */
export function factsWith(given: Partial<PolicySnapshot> = {}): PolicySnapshot {
  return {
    networks: [network('one', '9.1.0.0/16')],
    ownSubnets: [],
    vtepRanges: [],
    peers: [],
    hasAllNodes: true,
    hostAddresses: [],
    tunnelAddresses: [],
    uplinks: new Map(),
    otherLinks: [],
    reserved: [],
    ports: [],
    problems: [],
    ...given,
  }
}

export function network(name: string, range: string, more: Partial<Network> = {}): Network {
  return { ...networkOf(name, [`${range} ${range.includes(':') ? 80 : 24}`]), ...more }
}

export function attachment(
  containerId: string,
  address: string,
  portMappings: readonly PortMapping[],
): Attachment {
  return {
    network: 'one' as NetworkName,
    runtime: 'cni',
    interfaceName: 'eth0',
    addresses: [],
    attached: [{ address: ip(address), prefixLength: 24, gateway: ip('9.1.1.1') }],
    mac: deriveVtepMac(nodeIdOf(0)),
    containerId,
    portMappings,
  }
}
