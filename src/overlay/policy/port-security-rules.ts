/**
 * Builds the nftables table `bridge navstar-ports`, which lets a container send only from its own
 * MAC and IP addresses (ADR 24). Frames between containers on one bridge never reach the IP hooks,
 * so the table belongs to the bridge family.
 *
 * Only the bridge ports that the table lists are checked. An existing port is listed by its
 * ifindex, which the kernel does not reuse. The table is therefore harmless to new containers if it
 * is left behind by a rollback. A port is listed by its name only until `navstar-cni` has created
 * it, so that even its first frame is checked.
 *
 * **Source:** RFC 826 (ARP), RFC 4861 §4 (neighbour discovery), RFC 3810 §5.1 (MLD queries)
 */
import type { NftExpression, NftSetSpec } from '../../kernel/nftables.ts'
import {
  ACCEPT,
  addressToHex,
  COUNT_AND_DROP,
  concatNftTypes,
  FIRST_REGISTER,
  filterHook,
  gotoChain,
  IFNAME_BYTES,
  ifnameToHex,
  lookupInSet,
  matchProtocol,
  NFT_DATA_TYPES,
  type NftRule,
  uint32ToHex,
} from '../../kernel/nftables-expr.ts'
import type { NftElements, NftTableSpec } from '../../kernel/nftables-table.ts'
import { familyOf, type Ip, readIp } from '../../model/ip.ts'
import { linkLocalOf, type Mac } from '../../model/mac.ts'

/** The addresses from which the container behind one bridge port may send. */
export interface PortBinding {
  readonly name: string
  /** The port's ifindex, or undefined if the port does not exist yet. */
  readonly index: number | undefined
  readonly mac: Mac
  readonly addresses: readonly Ip[]
}

const R0 = FIRST_REGISTER

/** Runs before `br_netfilter` (0), which would pass a forged packet to conntrack. */
const PRIORITY = -300

/** The position of a header field: its header, offset and length in bytes. */
type Field = readonly [base: 'link' | 'network' | 'transport', offset: number, length: number]

const ETHERNET = {
  destinationPrefix: ['link', 0, 5],
  source: ['link', 6, 6],
  type: ['link', 12, 2],
} as const
const ARP = {
  format: ['network', 0, 6],
  senderMac: ['network', 8, 6],
  senderIp: ['network', 14, 4],
} as const
const IPV4_SOURCE = ['network', 12, 4] as const
const IPV6 = {
  payloadLength: ['network', 4, 2],
  hopLimit: ['network', 7, 1],
  source: ['network', 8, 16],
} as const
const ICMPV6 = {
  type: ['transport', 0, 1],
  target: ['transport', 8, 16],
  firstOption: ['transport', 24, 2],
  firstOptionMac: ['transport', 26, 6],
} as const

const ETHER_TYPES = { ipv4: '0800', arp: '0806', ipv6: '86dd' } as const
const ICMPV6_TYPES = {
  multicastQuery: '82',
  routerSolicitation: '85',
  routerAdvertisement: '86',
  neighbourSolicitation: '87',
  neighbourAdvertisement: '88',
  redirect: '89',
} as const

/** The start of an ARP packet for IPv4 over Ethernet: the types and lengths of its addresses. */
const ARP_ETHERNET_IPV4 = '000108000604'
/** The type and length of the neighbour discovery options that carry a MAC address. */
const MAC_OPTIONS = { source: '0101', target: '0201' } as const
/** The length of a neighbour solicitation or advertisement without options: 24 bytes. */
const LENGTH_WITHOUT_OPTIONS = '0018'
/** The start of the IEEE 802.1D link-local group addresses, which STP and LLDP use. */
const LINK_LOCAL_GROUP = '0180c20000'

const IS_IPV6 = matchField(ETHERNET.type, ETHER_TYPES.ipv6)

/** The chains and sets of the port security table. */
export const PORT_SECURITY_TABLE: NftTableSpec = {
  name: 'bridge navstar-ports',
  sets: {
    ports: { keyLength: 4, keyType: NFT_DATA_TYPES.interface },
    'future-ports': { keyLength: IFNAME_BYTES, keyType: NFT_DATA_TYPES.interfaceName },
    macs: defineSetByPort(8, NFT_DATA_TYPES.mac),
    addresses4: defineSetByPort(4, NFT_DATA_TYPES.ipv4),
    addresses6: defineSetByPort(16, NFT_DATA_TYPES.ipv6),
    senders4: defineSenderSet(4, NFT_DATA_TYPES.ipv4),
    senders6: defineSenderSet(16, NFT_DATA_TYPES.ipv6),
  },
  chains: [
    {
      name: 'prerouting',
      hook: filterHook('prerouting', PRIORITY),
      rules: [...knownSenderRules(), ...matchBoundPorts([gotoChain('frame')])],
    },
    {
      // Frames to a link-local group skip the prerouting hook, but the bridge still learns their
      // source address and passes them to the host. For LLDP, see `port-security.ts`.
      name: 'input',
      hook: filterHook('input', PRIORITY),
      rules: matchBoundPorts(COUNT_AND_DROP).map((rule) => [
        ...matchField(ETHERNET.destinationPrefix, LINK_LOCAL_GROUP),
        ...rule,
      ]),
    },
    { name: 'frame', rules: frameRules() },
    { name: 'icmpv6', rules: icmpv6Rules() },
  ],
}

/**
 * Accepts the usual frames of an existing port with one lookup. Chain `frame` would accept them too,
 * but needs three.
 */
function knownSenderRules(): NftRule[] {
  const acceptSender = ([base, offset, length]: Field, set: string): NftRule => [
    { expr: 'meta', key: 'iif', dreg: R0 },
    { expr: 'payload', base: 'link', offset: ETHERNET.source[1], length: 6, dreg: R0 + 1 },
    { expr: 'payload', base, offset, length, dreg: R0 + 3 },
    lookupInSet(set),
    ACCEPT,
  ]
  const isNotIcmpv6: NftRule = [
    { expr: 'meta', key: 'l4proto', dreg: R0 },
    { expr: 'cmp', op: 'neq', sreg: R0, bytes: '3a' },
  ]
  return [
    [...matchField(ETHERNET.type, ETHER_TYPES.ipv4), ...acceptSender(IPV4_SOURCE, 'senders4')],
    [...IS_IPV6, ...isNotIcmpv6, ...acceptSender(IPV6.source, 'senders6')],
  ]
}

/** Every other EtherType is dropped. That includes VLAN tags, which could hide a forged packet. */
function frameRules(): NftRule[] {
  const ownIpv6 = [...IS_IPV6, ...matchOwn(IPV6.source, 'addresses6')]
  return [
    [
      ...loadPortAnd(ETHERNET.source),
      { ...lookupInSet('macs'), isInverted: true },
      ...COUNT_AND_DROP,
    ],
    [
      ...matchField(ETHERNET.type, ETHER_TYPES.ipv4),
      ...matchOwn(IPV4_SOURCE, 'addresses4'),
      ACCEPT,
    ],
    [...ownIpv6, ...matchProtocol('3a'), gotoChain('icmpv6')],
    [...ownIpv6, ACCEPT],
    [
      ...matchField(ETHERNET.type, ETHER_TYPES.arp),
      ...matchField(ARP.format, ARP_ETHERNET_IPV4),
      ...matchOwn(ARP.senderMac, 'macs'),
      ...matchOwn(ARP.senderIp, 'addresses4'),
      ACCEPT,
    ],
    COUNT_AND_DROP,
  ]
}

/**
 * A container may resolve neighbours and advertise its own addresses, but may not act as a router.
 * Receivers use the first option of each type, and ignore neighbour discovery that is fragmented or
 * has a hop limit other than 255.
 */
function icmpv6Rules(): NftRule[] {
  const { multicastQuery, ...discovery } = ICMPV6_TYPES
  const matchType = (type: string, hopLimit = 'ff') => [
    ...IS_IPV6,
    ...matchField(IPV6.hopLimit, hopLimit),
    ...matchProtocol('3a'),
    ...matchField(ICMPV6.type, type),
  ]
  const acceptWithOwnMac = (message: NftRule, option: string): NftRule[] => [
    [...message, ...matchField(IPV6.payloadLength, LENGTH_WITHOUT_OPTIONS), ACCEPT],
    [
      ...message,
      ...matchField(ICMPV6.firstOption, option),
      ...matchOwn(ICMPV6.firstOptionMac, 'macs'),
      ACCEPT,
    ],
  ]
  return [
    ...acceptWithOwnMac(matchType(discovery.neighbourSolicitation), MAC_OPTIONS.source),
    ...acceptWithOwnMac(
      [...matchType(discovery.neighbourAdvertisement), ...matchOwn(ICMPV6.target, 'addresses6')],
      MAC_OPTIONS.target,
    ),
    ...Object.values(discovery).map((type) => [...matchType(type), ...COUNT_AND_DROP]),
    // A querier controls which ports receive neighbour solicitations.
    [...matchType(multicastQuery, '01'), ...COUNT_AND_DROP],
  ]
}

function matchBoundPorts(rest: NftRule): NftRule[] {
  return [
    [{ expr: 'meta', key: 'iif', dreg: R0 }, lookupInSet('ports'), ...rest],
    [{ expr: 'meta', key: 'iifname', dreg: R0 }, lookupInSet('future-ports'), ...rest],
  ]
}

function matchField([base, offset, length]: Field, bytes: string): NftExpression[] {
  return [
    { expr: 'payload', base, offset, length, dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes },
  ]
}

/** Matches if the field holds an address that is bound to the input port. */
function matchOwn(field: Field, set: 'macs' | 'addresses4' | 'addresses6'): NftExpression[] {
  return [...loadPortAnd(field), lookupInSet(set)]
}

function loadPortAnd([base, offset, length]: Field): NftExpression[] {
  return [
    { expr: 'meta', key: 'iifname', dreg: R0 },
    { expr: 'payload', base, offset, length, dreg: R0 + IFNAME_BYTES / 4 },
  ]
}

function defineSetByPort(paddedBytes: number, type: number): NftSetSpec {
  const keyType = concatNftTypes(NFT_DATA_TYPES.interfaceName, type)
  return { keyLength: IFNAME_BYTES + paddedBytes, keyType }
}

/** The key is a port's ifindex, its MAC address (padded to eight bytes) and one of its IP addresses. */
function defineSenderSet(addressBytes: number, type: number): NftSetSpec {
  const keyType = concatNftTypes(NFT_DATA_TYPES.interface, NFT_DATA_TYPES.mac, type)
  return { keyLength: 12 + addressBytes, keyType }
}

/** Computes the set elements for these ports. Each may also use its IPv6 link-local address. */
export function buildPortSecurityElements(bindings: readonly PortBinding[]): NftElements {
  const sets = new Map<string, Map<string, string>>()
  const add = (set: string, key: string) => sets.set(set, (sets.get(set) ?? new Map()).set(key, ''))
  for (const { name, index, mac, addresses } of bindings) {
    const port = ifnameToHex(name)
    if (index === undefined) add('future-ports', port)
    else add('ports', uint32ToHex(index))
    const paddedMac = `${mac.replaceAll(':', '')}0000`
    add('macs', port + paddedMac)
    for (const address of [...addresses, linkLocalOf(mac)]) {
      add(`addresses${familyOf(address)}`, port + addressToHex(address))
      if (index !== undefined)
        add(`senders${familyOf(address)}`, uint32ToHex(index) + paddedMac + addressToHex(address))
    }
  }
  return sets
}

/** Reads a port's binding back from the set elements. Returns undefined if the port has none. */
export function findPortBinding(
  elements: NftElements,
  { name, index }: { readonly name: string; readonly index: number },
): PortBinding | undefined {
  if (!elements.get('ports')?.has(uint32ToHex(index))) return undefined
  const port = ifnameToHex(name)
  const valuesIn = (set: string) =>
    [...(elements.get(set)?.keys() ?? [])]
      .filter((key) => key.startsWith(port))
      .map((key) => key.slice(port.length))
  const mac = valuesIn('macs')[0]?.match(/../g)?.slice(0, 6).join(':') as Mac | undefined
  const addresses = [...valuesIn('addresses4'), ...valuesIn('addresses6')].map((hex) =>
    readIp(Buffer.from(hex, 'hex'), 0, hex.length === 8 ? 4 : 16),
  )
  return mac && { name, index, mac, addresses }
}
