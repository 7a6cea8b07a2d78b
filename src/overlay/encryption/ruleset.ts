/**
 * The nftables table `inet navstar-encryption`. Routing rules send VXLAN through WireGuard; this table
 * does the same for the connections to backends at the addresses of nodes, whichever dataplane has
 * chosen them. All other traffic between the hosts, including gossip, stays on the underlay.
 *
 * - `classify` finds those connections by their destination after NAT, in the set `backends`.
 * - `from-tunnel` records in the conntrack mark that a connection's replies must be encrypted.
 * - `steer` turns the conntrack marks into the packet mark that selects the encrypted routes.
 * - `plain`, `postrouting`, `output` and `input` drop whatever would otherwise pass in plain text.
 */
import {
  ENCRYPTED_MARKS,
  ENTRY_MARKS,
  matchCtMark,
  SERVICE_MARK,
  setCtMark,
} from '../../kernel/marks.ts'
import type { NftExpression, NftHook } from '../../kernel/nftables.ts'
import {
  ACCEPT,
  addressToHex,
  COUNT_AND_DROP,
  CT_STATUS,
  clampMss,
  declareEndpointSet,
  FIRST_REGISTER,
  filterHook,
  gotoChain,
  ifnameToHex,
  jumpToChain,
  loadIp,
  loadServiceKey,
  lookupInSet,
  matchAnyCtBit,
  matchCidr,
  matchCtBits,
  matchFamily,
  matchIfname,
  matchIifPrefix,
  matchProtocol,
  NFT_FAMILIES,
  type NftChain,
  type NftRule,
  uint32ToHex,
} from '../../kernel/nftables-expr.ts'
import type { NftTableSpec } from '../../kernel/nftables-table.ts'
import type { Cidr } from '../../model/cidr.ts'
import { familyOf, type Ip, type IpFamily } from '../../model/ip.ts'
import { WIREGUARD_LINK, WIREGUARD_PORT } from '../../model/network.ts'
import type { EncryptionStage } from '../peers/peer.ts'
import { ENCRYPTED_MARK, VXLAN_DEVICE } from '../vxlan/devices.ts'

export const ENCRYPTION_TABLE = 'navstar-encryption'
/** Behind a 1:1 NAT, the sets list this node by its local address. */
export const BACKENDS_SET = 'backends'
export const NODES_SET = 'nodes'

const R0 = FIRST_REGISTER
/**
 * `arrivals` follows all destination NAT and the marks of ingress. The reverse path filter of firewalld
 * runs between it and `steer`. `source` precedes all masquerading.
 */
const PRIORITY = {
  raw: -310,
  translate: -95,
  arrivals: -80,
  steer: 20,
  source: 95,
  afterNat: 200,
} as const
/** With WireGuard's headers, a packet of this size fits every underlay with an MTU of 1360. */
const TCP_PACKET_BYTES = 1280

const FROM_TUNNEL = matchIfname('iifname', WIREGUARD_LINK)
const TO_TUNNEL = matchIfname('oifname', WIREGUARD_LINK)
const RETURN: NftExpression = { expr: 'verdict', code: 'return' }
const TO_VXLAN_PORT: NftRule = [
  ...matchProtocol('11'),
  ...matchTransport(2, VXLAN_DEVICE.port.toString(16)),
]
const BETWEEN_WIREGUARD_PORTS = matchTransport(0, WIREGUARD_PORT.toString(16).repeat(2))
/** The flags and the VNI. **Source:** RFC 7348 §5 */
const HAS_VXLAN_HEADER = matchTransport(
  8,
  `08000000${VXLAN_DEVICE.vni.toString(16).padStart(6, '0')}00`,
)

export interface RuleInputs {
  readonly stage: EncryptionStage
  readonly nodeIp: Ip
  /** The address into which a 1:1 NAT translates the node IP. Undefined if a link has the node IP. */
  readonly localIp: Ip | undefined
  /** The subnets of this host's bridges outside the overlay, such as `docker0`. */
  readonly containerSubnets: readonly Cidr[]
}

export function declareTable(inputs: RuleInputs): NftTableSpec {
  const { stage, nodeIp, localIp } = inputs
  const family = familyOf(nodeIp)
  const enforced = (rule: NftRule) => (stage === 'enforcing' ? [[...rule, ...COUNT_AND_DROP]] : [])
  // The reverse path of an IPv6 packet from the device is found only with the mark.
  const markForFilter = (mark: number) => (family === 6 ? setMark(mark) : [])
  const toBackend = [...loadServiceKey(family).key, lookupInSet(BACKENDS_SET)]
  const ifPlainBetweenNodes = (key: 'iifname' | 'oifname'): NftRule => [
    ...matchNode(family, 'source'),
    ...matchNode(family, 'destination'),
    ...[WIREGUARD_LINK, VXLAN_DEVICE.name, 'lo'].flatMap((link) => matchOutsideTunnel(key, link)),
    jumpToChain('plain'),
  ]
  const chains: NftChain[] = [
    // These drops are stateless and precede conntrack. A forged SYN and RST could otherwise make it forget
    // a connection and its mark, and the replies would leave in plain text.
    baseChain('raw-prerouting', filterHook('prerouting', PRIORITY.raw), [
      ifPlainBetweenNodes('iifname'),
      // Conntrack also knows a connection by the address of a container at either end.
      ...inputs.containerSubnets.flatMap((subnet) =>
        enforced([
          ...matchFamily(familyOf(subnet.base)),
          loadIp(familyOf(subnet.base), 'source'),
          ...matchCidr(subnet),
          ...matchOutsideTunnel('iifname', 'lo'),
          { expr: 'reversePath', dreg: R0 },
          { expr: 'cmp', op: 'eq', sreg: R0, bytes: uint32ToHex(0) },
        ]),
      ),
    ]),
    {
      name: 'plain',
      rules: [toBackend, matchBackendSource(family)].flatMap(enforced),
    },
    // A firewall that closes the port would otherwise admit a peer's packets as replies. The handshakes
    // would succeed, and the peer would be cut off after an idle minute.
    baseChain('raw-output', filterHook('output', PRIORITY.raw), [
      [...BETWEEN_WIREGUARD_PORTS, ...matchProtocol('11'), { expr: 'notrack' }],
    ]),
    baseChain('arrivals', filterHook('prerouting', PRIORITY.arrivals), [
      [...FROM_TUNNEL, gotoChain('from-tunnel')],
    ]),
    {
      name: 'from-tunnel',
      rules: [
        [
          ...markForFilter(ENCRYPTED_MARK),
          ...matchDirection('original'),
          ...setCtMark(ENCRYPTED_MARKS.reply),
        ],
        [...matchDirection('reply'), ...setCtMark(ENCRYPTED_MARKS.original)],
        // The host's firewall may have opened the backend's port only on the underlay's link.
        [...toBackend, ...setCtMark(SERVICE_MARK)],
      ],
    },
    baseChain('prerouting', filterHook('prerouting', PRIORITY.steer), [
      [...FROM_TUNNEL, ...markForFilter(0), ACCEPT],
      // Containers reach node IPs through VXLAN, except by way of a published port.
      [...matchIifPrefix('m-'), ...matchCtMark('eq', 0), gotoChain('steer')],
      [jumpToChain('classify')],
      [gotoChain('steer')],
    ]),
    baseChain('output', { ...filterHook('output', PRIORITY.steer), type: 'route' }, [
      ...enforced([...TO_VXLAN_PORT, ...HAS_VXLAN_HEADER, ...matchOutsideTunnel('oifname')]),
      [jumpToChain('classify')],
      [gotoChain('steer')],
    ]),
    { name: 'classify', rules: stage === 'preparing' ? [] : classificationRules(inputs) },
    {
      name: 'steer',
      rules: (['original', 'reply'] as const).map((direction) => [
        ...matchCtMark('neq', 0, ENCRYPTED_MARKS[direction]),
        ...matchDirection(direction),
        ...setMark(ENCRYPTED_MARK),
      ]),
    },
    baseChain('input', filterHook('input', PRIORITY.steer), [
      ...enforced([...TO_VXLAN_PORT, ...matchOutsideTunnel('iifname')]),
    ]),
    baseChain('postrouting', filterHook('postrouting', PRIORITY.afterNat), [
      ifPlainBetweenNodes('oifname'),
      [...TO_TUNNEL, ...clampMss(family, TCP_PACKET_BYTES)],
      // A masqueraded container would receive a peer's WireGuard packets as its replies.
      [
        ...BETWEEN_WIREGUARD_PORTS,
        ...matchAnyCtBit('status', CT_STATUS.sourceNat),
        { expr: 'meta', key: 'iif', dreg: R0 },
        { expr: 'cmp', op: 'neq', sreg: R0, bytes: uint32ToHex(0) },
        ...COUNT_AND_DROP,
      ],
      [
        { expr: 'meta', key: 'mark', dreg: R0 },
        { expr: 'cmp', op: 'eq', sreg: R0, bytes: uint32ToHex(ENCRYPTED_MARK) },
        ...matchOutsideTunnel('oifname'),
        ...COUNT_AND_DROP,
      ],
    ]),
    // The node IP is the only source address that the peers accept.
    baseChain('source', { ...filterHook('postrouting', PRIORITY.source), type: 'nat' }, [
      [...TO_TUNNEL, ...translate('snat', nodeIp)],
    ]),
    // A backend sees the same destination as if the connection had passed the NAT.
    baseChain(
      'translate',
      { ...filterHook('prerouting', PRIORITY.translate), type: 'nat' },
      localIp ? [[...FROM_TUNNEL, ...toBackend, ...translate('dnat', localIp)]] : [],
    ),
  ]
  const { addressBytes: keyLength, addressType: keyType } = NFT_FAMILIES[family]
  const sets = { [BACKENDS_SET]: declareEndpointSet(family), [NODES_SET]: { keyLength, keyType } }
  return { name: ENCRYPTION_TABLE, sets, chains }
}

/**
 * The kernel forgets a masqueraded connection whose link changes. Until the node enforces encryption, an
 * existing connection therefore moves into the tunnel only if this host's own process has opened it.
 */
function classificationRules({ stage, nodeIp, localIp }: RuleInputs): NftRule[] {
  const family = familyOf(nodeIp)
  const matchAddress = (end: 'source' | 'destination', address: Ip): NftRule => [
    ...matchFamily(family),
    loadIp(family, end),
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: addressToHex(address) },
  ]
  const toBackend = [...loadServiceKey(family).key, lookupInSet(BACKENDS_SET)]
  const isEnforcing = stage === 'enforcing'
  const movable = isEnforcing
    ? matchDirection('original')
    : matchCtBits('status', CT_STATUS.confirmed, 0)
  // The backend of an older connection may send before its client does.
  const reply = [
    ...matchDirection('reply'),
    ...matchNode(family, 'destination'),
    ...matchOriginalBackend(family),
    ...setCtMark(ENCRYPTED_MARKS.reply),
  ]
  return [
    ...[nodeIp, ...(localIp ? [localIp] : [])].map((own) => [
      ...matchAddress('destination', own),
      RETURN,
    ]),
    [...matchCtMark('eq', ENTRY_MARKS.tunnelled), RETURN],
    [...movable, ...toBackend, ...setCtMark(ENCRYPTED_MARKS.original)],
    [...matchAddress('source', nodeIp), ...toBackend, ...setMark(ENCRYPTED_MARK)],
    ...(isEnforcing ? [reply] : []),
  ]
}

function matchNode(family: IpFamily, end: 'source' | 'destination'): NftRule {
  return [...matchFamily(family), loadIp(family, end), lookupInSet(NODES_SET)]
}

function matchBackendSource(family: IpFamily): NftRule {
  const protocol = R0 + NFT_FAMILIES[family].addressBytes / 4
  return [
    ...matchFamily(family),
    loadIp(family, 'source'),
    { expr: 'meta', key: 'l4proto', dreg: protocol },
    { expr: 'payload', base: 'transport', offset: 0, length: 2, dreg: protocol + 1 },
    lookupInSet(BACKENDS_SET),
  ]
}

/** Matches a connection whose destination was a backend before this host translated it. */
function matchOriginalBackend(family: IpFamily): NftRule {
  const { addressBytes, originalDaddr } = NFT_FAMILIES[family]
  const protocol = R0 + addressBytes / 4
  return [
    { expr: 'ct', key: originalDaddr, direction: 'original', dreg: R0 },
    { expr: 'meta', key: 'l4proto', dreg: protocol },
    { expr: 'ct', key: 'protoDst', direction: 'original', dreg: protocol + 1 },
    lookupInSet(BACKENDS_SET),
  ]
}

function baseChain(name: string, hook: NftHook, rules: readonly NftRule[]): NftChain {
  return { name, hook, rules }
}

function matchTransport(offset: number, bytes: string): NftRule {
  return [
    { expr: 'payload', base: 'transport', offset, length: bytes.length / 2, dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes },
  ]
}

function matchOutsideTunnel(key: 'iifname' | 'oifname', link: string = WIREGUARD_LINK): NftRule {
  return [
    { expr: 'meta', key, dreg: R0 },
    { expr: 'cmp', op: 'neq', sreg: R0, bytes: ifnameToHex(link) },
  ]
}

function matchDirection(direction: 'original' | 'reply'): NftRule {
  return [
    { expr: 'ct', key: 'direction', dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: direction === 'original' ? '00' : '01' },
  ]
}

function setMark(mark: number): NftRule {
  return [
    { expr: 'immediate', dreg: R0, bytes: uint32ToHex(mark) },
    { expr: 'metaSet', key: 'mark', sreg: R0 },
  ]
}

function translate(type: 'snat' | 'dnat', address: Ip): NftRule {
  const family = familyOf(address)
  return [
    ...matchFamily(family),
    { expr: 'immediate', dreg: R0, bytes: addressToHex(address) },
    { expr: 'nat', type, family: NFT_FAMILIES[family].dnat, addressRegister: R0 },
  ]
}
