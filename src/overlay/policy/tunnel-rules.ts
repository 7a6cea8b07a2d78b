/**
 * The part of table `navstar-overlay` that authenticates the tunnels (ADR 24). A VXLAN packet can
 * carry any inner source address, so a sender that reaches the VXLAN port bypasses isolation.
 *
 * - The receiver accepts VXLAN only from a node's address to its own node address.
 * - A node on a VPN or a private link does not accept VXLAN on its other links, unless they lead to the sender.
 * - The sender's host drops VXLAN that it would relay to a node for any other sender. Masquerading
 *   would otherwise give a container's packet the address of a node.
 * - A container on a bridge without port security, such as `docker0`, cannot use a node's address.
 *
 * Tunnel packets between nodes bypass conntrack, because each inner flow has its own outer source port
 * and would take two more entries. The set `untracked-ports` is empty if the host's firewall needs them
 * to be tracked (ADR 27).
 *
 * The rules see ports after port mappings and VIPs have been translated.
 */
import {
  type HostLink,
  listSubnets,
  matchContainerLinks,
  UPLINKS_SET,
} from '../../kernel/host-links.ts'
import type { NftExpression, NftSetSpec } from '../../kernel/nftables.ts'
import {
  ACCEPT,
  COUNT_AND_DROP,
  CT_STATUS,
  FIRST_REGISTER,
  gotoChain,
  ifnameToHex,
  jumpToChain,
  loadIp,
  lookupInSet,
  matchAnyCtBit,
  matchFamily,
  matchProtocol,
  NFT_DATA_TYPES,
  NFT_FAMILIES,
  type NftChain,
  type NftRule,
  prefilterHeader,
  uint32ToHex,
} from '../../kernel/nftables-expr.ts'
import { cidrContains } from '../../model/cidr.ts'
import type { Ip, IpFamily } from '../../model/ip.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'

const R0 = FIRST_REGISTER
const UDP = matchProtocol('11')

/** Tests for the protocol field of IPv4, and for the version field of IPv6. */
const MAY_BE_UDP = {
  4: prefilterHeader('network', 9, '11'),
  6: [...prefilterHeader('network', 0, '60000000', 'f0000000'), ...UDP],
} as const

/**
 * The sets of the tunnel rules, besides `nodes4` and `nodes6`. `local…` holds this node's end of
 * the tunnels.
 */
export const TUNNEL_SETS: Readonly<Record<string, NftSetSpec>> = {
  'tunnel-ports': { keyLength: 2, keyType: NFT_DATA_TYPES.port },
  'untracked-ports': { keyLength: 2, keyType: NFT_DATA_TYPES.port },
  uplinks: UPLINKS_SET,
  'other-links': UPLINKS_SET,
  ...Object.fromEntries(
    forBothFamilies((family) => {
      const { addressBytes: keyLength, addressType: keyType } = NFT_FAMILIES[family]
      return [[`local${family}`, { keyLength, keyType }]]
    }),
  ),
}

/**
 * Returns the elements of the set `other-links`: the external links outside the node's own network. It
 * is empty if the node's IP is on a loopback or dummy link, where routes are often asymmetric.
 */
export function listOtherLinks(links: readonly HostLink[], nodeIp: Ip | undefined): string[] {
  const external = links.filter(({ isExternal, role }) => isExternal && role !== 'overlay')
  const hasNodeIp = ({ addresses }: HostLink) => addresses.some(({ address }) => address === nodeIp)
  if (nodeIp === undefined || !external.some(hasNodeIp)) return []
  // A second NIC in the same subnet also answers ARP requests for the node's IP.
  const isInSubnet = (link: HostLink) =>
    listSubnets(link).some((each) => cidrContains(each, nodeIp))
  return external
    .filter((link) => !link.masterIndex && !hasNodeIp(link) && !isInSubnet(link))
    .map(({ name }) => ifnameToHex(name))
}

/**
 * Returns the rules for the table's base chains. `prerouting` and `rawOutput` must precede conntrack.
 * `input` and `postrouting` must follow all NAT.
 */
export function buildTunnelHookRules() {
  const toTunnelPort = [...matchPort('destination'), ...UDP]
  return {
    prerouting: forBothFamilies((family): NftRule[] => [
      [
        ...MAY_BE_UDP[family],
        ...matchAddress(family, 'source', 'nodes'),
        jumpToChain('from-node-address'),
      ],
    ]),
    input: [[...toTunnelPort, gotoChain('tunnel-sender')]],
    forward: [[...toTunnelPort, gotoChain('tunnel-transit')]],
    rawOutput: forBothFamilies((family): NftRule[] => [
      [
        ...matchPort('destination', 'untracked-ports'),
        ...UDP,
        ...matchEnds(family, 'local', 'nodes'),
        { expr: 'notrack' },
      ],
    ]),
    // IPVS relays packets through the output hook instead of the forward hook.
    output: [[...matchPort('destination'), gotoChain('to-tunnel-port')]],
    postrouting: [[...matchPort('source'), ...UDP, jumpToChain('from-tunnel-port')]],
  }
}

/** Returns the chains that the rules of {@link buildTunnelHookRules} continue in. */
export function buildTunnelChains(): NftChain[] {
  return [
    { name: 'from-node-address', rules: [...nodeAddressRules(), ...arrivalNotrackRules()] },
    { name: 'to-tunnel-port', rules: departureRules() },
    { name: 'tunnel-sender', rules: senderRules('local') },
    {
      name: 'from-tunnel-port',
      rules: [masqueradedTunnelPortRule(4), masqueradedTunnelPortRule(6)],
    },
    {
      name: 'tunnel-transit',
      rules: forBothFamilies((family) => [
        [...matchAddress(family, 'destination', 'nodes'), gotoChain('tunnel-relay')],
      ]),
    },
    { name: 'tunnel-relay', rules: senderRules('nodes') },
  ]
}

/** Drops VXLAN to a node unless its source is this node's end of the tunnels. */
function departureRules(): NftRule[] {
  return forBothFamilies((family): NftRule[] => [
    [...matchAddress(family, 'source', 'local'), ACCEPT],
    [...UDP, ...matchAddress(family, 'destination', 'nodes'), ...COUNT_AND_DROP],
  ])
}

/**
 * Drops UDP from a container that forges a node's address. It applies to all ports, because a
 * service on the host, such as Docker's proxy, would send its reply to that node's VXLAN port. The
 * reverse path check lets a node pass that is a virtual machine behind a bridge of this host.
 * Also drops VXLAN from a machine on another link that forges a node's address.
 */
function nodeAddressRules(): NftRule[] {
  const dropIfForged: NftRule = [
    { expr: 'reversePath', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: uint32ToHex(0) },
    ...COUNT_AND_DROP,
  ]
  return [
    [
      { expr: 'meta', key: 'iifname', dreg: R0 },
      lookupInSet('other-links'),
      ...matchPort('destination'),
      ...dropIfForged,
    ],
    ...matchContainerLinks(dropIfForged),
  ]
}

/** Exempts UDP from another node to this node's VXLAN port from conntrack. */
function arrivalNotrackRules(): NftRule[] {
  return forBothFamilies((family): NftRule[] => [
    [
      ...matchPort('destination', 'untracked-ports'),
      ...matchAddress(family, 'destination', 'local'),
      { expr: 'notrack' },
    ],
  ])
}

/** Accepts a VXLAN packet only if a node has sent it directly to an address in `destinations`. */
function senderRules(destinations: 'local' | 'nodes'): NftRule[] {
  const outsideTunnels: NftRule = [
    { expr: 'meta', key: 'iifname', dreg: R0 },
    { expr: 'cmp', op: 'neq', sreg: R0, bytes: ifnameToHex(VXLAN_DEVICE.name) },
  ]
  return [
    [...matchAnyCtBit('status', CT_STATUS.destinationNat), ...COUNT_AND_DROP],
    ...forBothFamilies((family) => [
      [...matchEnds(family, 'nodes', destinations), ...outsideTunnels, ACCEPT],
    ]),
    COUNT_AND_DROP,
  ]
}

/**
 * Drops a packet to a node if masquerading has given it the VXLAN port as its source. Conntrack
 * would treat that node's tunnel packets as replies, and deliver them to the container.
 */
function masqueradedTunnelPortRule(family: IpFamily): NftRule {
  return [
    ...matchAddress(family, 'destination', 'nodes'),
    ...matchAnyCtBit('status', CT_STATUS.sourceNat),
    { expr: 'ct', key: family === 4 ? 'srcIp' : 'srcIp6', direction: 'original', dreg: R0 },
    { ...lookupInSet(`local${family}`), isInverted: true },
    ...COUNT_AND_DROP,
  ]
}

/** Matches a tunnel port in any protocol. The test is cheap, so it precedes the test for UDP. */
function matchPort(end: 'source' | 'destination', set = 'tunnel-ports'): NftExpression[] {
  const offset = end === 'source' ? 0 : 2
  return [{ expr: 'payload', base: 'transport', offset, length: 2, dreg: R0 }, lookupInSet(set)]
}

type AddressSet = 'nodes' | 'local'

function matchAddress(
  family: IpFamily,
  end: 'source' | 'destination',
  set: AddressSet,
): NftExpression[] {
  return [...matchFamily(family), loadIp(family, end), lookupInSet(`${set}${family}`)]
}

function matchEnds(family: IpFamily, source: AddressSet, destination: AddressSet): NftExpression[] {
  return [
    ...matchAddress(family, 'source', source),
    loadIp(family, 'destination'),
    lookupInSet(`${destination}${family}`),
  ]
}

function forBothFamilies<Item>(build: (family: IpFamily) => readonly Item[]): Item[] {
  return [...build(4), ...build(6)]
}
