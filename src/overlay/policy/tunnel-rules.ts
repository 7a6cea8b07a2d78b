/**
 * The part of table `navstar-overlay` that authenticates the tunnels (ADR 24). A VXLAN packet can
 * carry any inner source address, so a sender that reaches the VXLAN port bypasses isolation.
 *
 * - The receiver accepts VXLAN only from a node's address to its own node address.
 * - The sender's host drops VXLAN that it would relay to a node for any other sender. Masquerading
 *   would otherwise give a container's packet the address of a node.
 * - A container on a bridge without port security, such as `docker0`, cannot use a node's address.
 * - Addresses of encrypted networks never pass the plaintext VXLAN device.
 *
 * Tunnel packets between nodes bypass conntrack, because each inner flow has its own outer source port
 * and would take two more entries. The set `untracked-ports` is empty if the host's firewall needs them
 * to be tracked (ADR 27).
 *
 * The rules see ports after port mappings and VIPs have been translated. They belong to the table
 * that older versions also manage, so that a rollback removes them before their list of nodes gets
 * out of date.
 */
import { matchContainerLinks, UPLINKS_NFT_SET } from '../../kernel/container-links.ts'
import type { NftExpression, NftSetSpec } from '../../kernel/nftables.ts'
import {
  ACCEPT,
  buildAddressLoadExpression,
  COUNT_AND_DROP,
  CT_STATUS,
  FIRST_NFT_REGISTER,
  filterHook,
  gotoChain,
  jumpToChain,
  lookupInSet,
  matchAnyCtBit,
  matchFamily,
  matchInputInterfacePrefix,
  matchInterfaceName,
  matchTransportProtocol,
  NFT_DATA_TYPES,
  NFT_FAMILY_CONSTANTS,
  type NftChain,
  type NftRule,
  uint32ToHex,
} from '../../kernel/nftables-expr.ts'
import type { IpFamily } from '../../model/ip.ts'
import { ENCRYPTED_VXLAN_DEVICE, PLAINTEXT_VXLAN_DEVICE } from '../vxlan/devices.ts'

const R0 = FIRST_NFT_REGISTER
const UDP = matchTransportProtocol('11')

/** `beforeNat` precedes all destination NAT. `afterNat` follows source NAT and IPVS (about 100). */
const PRIORITY = { beforeNat: -300, filter: -10, afterNat: 200 } as const

/**
 * The sets of the tunnel rules, besides `nodes4` and `nodes6`. `local…` holds this node's end of
 * the tunnels, and `encrypted…` the address ranges of encrypted networks.
 */
export const TUNNEL_NFT_SETS: Readonly<Record<string, NftSetSpec>> = {
  'tunnel-ports': { keyLength: 2, keyType: NFT_DATA_TYPES.port },
  'untracked-ports': { keyLength: 2, keyType: NFT_DATA_TYPES.port },
  uplinks: UPLINKS_NFT_SET,
  ...Object.fromEntries(
    forBothFamilies((family) => {
      const { addressBytes: keyLength, addressType: keyType } = NFT_FAMILY_CONSTANTS[family]
      return [
        [`local${family}`, { keyLength, keyType }],
        [`encrypted${family}`, { keyLength, keyType, isInterval: true }],
      ]
    }),
  ),
}

/** Returns the chains that authenticate the tunnels. */
export function buildTunnelChains(): NftChain[] {
  const toTunnelPort = matchTunnelPort('destination')
  return [
    {
      name: 'tunnel-prerouting',
      hook: filterHook('prerouting', PRIORITY.beforeNat),
      rules: arrivalRules(),
    },
    { name: 'from-node-address', rules: [...nodeAddressRules(), ...notrackRules('destination')] },
    {
      name: 'tunnel-notrack',
      hook: filterHook('output', PRIORITY.beforeNat),
      rules: [[...matchTunnelPort('destination', 'untracked-ports'), gotoChain('to-tunnel-port')]],
    },
    { name: 'to-tunnel-port', rules: notrackRules('source') },
    { name: 'from-encrypted-address', rules: encryptedAddressRules() },
    {
      name: 'tunnel-input',
      hook: filterHook('input', PRIORITY.afterNat),
      rules: forBothFamilies((family) => [
        [
          ...toTunnelPort,
          ...matchAddress(family, 'destination', 'local', 'outside'),
          ...COUNT_AND_DROP,
        ],
      ]).concat([[...toTunnelPort, gotoChain('tunnel-sender')]]),
    },
    {
      name: 'tunnel-forward',
      hook: filterHook('forward', PRIORITY.filter),
      rules: forBothFamilies((family) => [
        [
          ...toTunnelPort,
          ...matchAddress(family, 'destination', 'nodes'),
          gotoChain('tunnel-sender'),
        ],
      ]),
    },
    { name: 'tunnel-sender', rules: senderRules() },
    {
      // IPVS relays packets through the output hook instead of the forward hook.
      name: 'tunnel-output',
      hook: filterHook('output', PRIORITY.filter),
      rules: forBothFamilies((family) => [
        [
          ...toTunnelPort,
          ...matchAddress(family, 'destination', 'nodes'),
          ...matchAddress(family, 'source', 'local', 'outside'),
          ...COUNT_AND_DROP,
        ],
      ]),
    },
    {
      name: 'tunnel-postrouting',
      hook: filterHook('postrouting', PRIORITY.afterNat),
      rules: forBothFamilies((family) => [
        masqueradedTunnelPortRule(family),
        ...plaintextRules('oifname', family),
      ]),
    },
  ]
}

function arrivalRules(): NftRule[] {
  return forBothFamilies((family) => [
    [...UDP, ...matchAddress(family, 'source', 'nodes'), jumpToChain('from-node-address')],
    ...plaintextRules('iifname', family),
    [...matchAddress(family, 'source', 'encrypted'), gotoChain('from-encrypted-address')],
  ])
}

/**
 * Drops UDP from a container that forges a node's address. It applies to all ports, because a
 * service on the host, such as Docker's proxy, would send its reply to that node's VXLAN port. The
 * reverse path check lets a node pass that is a virtual machine behind a bridge of this host.
 */
function nodeAddressRules(): NftRule[] {
  return matchContainerLinks([
    { expr: 'reversePath', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: uint32ToHex(0) },
    ...COUNT_AND_DROP,
  ])
}

/** Exempts VXLAN between this node, which is at the end `here` of the packet, and another node. */
function notrackRules(here: 'source' | 'destination'): NftRule[] {
  return forBothFamilies((family): NftRule[] => [
    [
      ...matchTunnelPort('destination', 'untracked-ports'),
      ...matchAddress(family, here, 'local'),
      ...(here === 'source' ? matchAddress(family, 'destination', 'nodes') : []),
      { expr: 'notrack' },
    ],
  ])
}

/** A packet from an encrypted network is genuine only if it is local or has arrived in ESP. */
function encryptedAddressRules(): NftRule[] {
  return [
    [...matchInputInterfacePrefix('m-'), ACCEPT],
    [...matchInterfaceName('iifname', ENCRYPTED_VXLAN_DEVICE.name), ACCEPT],
    [...matchInterfaceName('iifname', 'lo'), ACCEPT],
    COUNT_AND_DROP,
  ]
}

/** Accepts a VXLAN packet only if a node has sent it directly to the VXLAN port. */
function senderRules(): NftRule[] {
  return [
    ...[PLAINTEXT_VXLAN_DEVICE, ENCRYPTED_VXLAN_DEVICE].map(({ name }) => [
      ...matchInterfaceName('iifname', name),
      ...COUNT_AND_DROP,
    ]),
    [...matchAnyCtBit('status', CT_STATUS.destinationNat), ...COUNT_AND_DROP],
    ...forBothFamilies((family) => [[...matchAddress(family, 'source', 'nodes'), ACCEPT]]),
    COUNT_AND_DROP,
  ]
}

/**
 * Drops a packet to a node if masquerading has given it the VXLAN port as its source. Conntrack
 * would treat that node's tunnel packets as replies, and deliver them to the container.
 */
function masqueradedTunnelPortRule(family: IpFamily): NftRule {
  return [
    ...matchTunnelPort('source'),
    ...matchAddress(family, 'destination', 'nodes'),
    ...matchAnyCtBit('status', CT_STATUS.sourceNat),
    { expr: 'ct', key: family === 4 ? 'srcIp' : 'srcIp6', direction: 'original', dreg: R0 },
    { ...lookupInSet(`local${family}`), isInverted: true },
    ...COUNT_AND_DROP,
  ]
}

function plaintextRules(link: 'iifname' | 'oifname', family: IpFamily): NftRule[] {
  return (['source', 'destination'] as const).map((end) => [
    ...matchInterfaceName(link, PLAINTEXT_VXLAN_DEVICE.name),
    ...matchAddress(family, end, 'encrypted'),
    ...COUNT_AND_DROP,
  ])
}

function matchTunnelPort(end: 'source' | 'destination', set = 'tunnel-ports'): NftExpression[] {
  const offset = end === 'source' ? 0 : 2
  return [
    ...UDP,
    { expr: 'payload', base: 'transport', offset, length: 2, dreg: R0 },
    lookupInSet(set),
  ]
}

function matchAddress(
  family: IpFamily,
  end: 'source' | 'destination',
  set: 'nodes' | 'local' | 'encrypted',
  side: 'inside' | 'outside' = 'inside',
): NftExpression[] {
  return [
    ...matchFamily(family),
    buildAddressLoadExpression(family, end),
    { ...lookupInSet(`${set}${family}`), ...(side === 'outside' && { isInverted: true }) },
  ]
}

function forBothFamilies<Item>(build: (family: IpFamily) => readonly Item[]): Item[] {
  return [...build(4), ...build(6)]
}
