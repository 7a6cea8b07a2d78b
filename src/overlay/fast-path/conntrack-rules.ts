/**
 * The rules of the overlay's nftables table that make up for conntrack not knowing accelerated TCP
 * connections. The sets `accelerated4` and `accelerated6` hold the ranges that may use the fast path.
 */
import {
  CT_STATUS,
  FIRST_REGISTER,
  gotoChain,
  loadIp,
  lookupInSet,
  matchAnyCtBit,
  matchFamily,
  matchProtocol,
  NFT_FAMILIES,
  type NftChain,
  type NftRule,
  prefilterHeader,
} from '../../kernel/nftables-expr.ts'
import type { IpFamily } from '../../model/ip.ts'

const AFTER_ADDRESS = FIRST_REGISTER + 4
const TCP_FLAGS_OFFSET = 13
/** The ports 1024 to 32767. **Source:** `FIRST_CLIENT_PORT` in `native/bpf/src/overlay_flow.h` */
const TRANSLATED_PORTS = { first: '0400', last: '7fff' } as const

export const FAST_PATH_CHAINS: readonly NftChain[] = [
  // Destination NAT could give a second connection the addresses and ports of an accelerated one, so
  // translated connections get source ports that are never accelerated. Masquerading (100) comes first.
  {
    name: 'translated-ports',
    hook: { type: 'nat', hook: 'postrouting', priority: 110, policy: 'accept' },
    rules: [...buildPortRules(4), ...buildPortRules(6)],
  },
  {
    name: 'connection-ends',
    rules: [
      // Neither port is 32768 or higher, so the connection was never accelerated.
      [
        ...prefilterHeader('transport', 0, '00000000', '80008000'),
        { expr: 'verdict', code: 'return' },
      ],
      // FIN or RST, with ACK and without SYN.
      [...prefilterHeader('transport', TCP_FLAGS_OFFSET, '11', '13'), { expr: 'notrack' }],
      [...prefilterHeader('transport', TCP_FLAGS_OFFSET, '14', '16'), { expr: 'notrack' }],
    ],
  },
]

/**
 * Returns rules for invalid packets. Conntrack adopts an unknown connection at any segment but its
 * FIN or reset, and rejects ICMP errors about it. The rules mark those packets as untracked, so that
 * a firewall that drops invalid packets lets them pass.
 */
export function buildUnknownConnectionRules(family: IpFamily): NftRule[] {
  const icmp = matchProtocol(family === 4 ? '01' : '3a')
  return [
    [...matchSource(family, 'accelerated'), ...icmp, { expr: 'notrack' }],
    [...matchSource(family, 'tunnels'), ...icmp, { expr: 'notrack' }],
    [...matchSource(family, 'accelerated'), ...matchProtocol('06'), gotoChain('connection-ends')],
  ]
}

/** Matches packets from an address in the given set to an accelerated range. */
function matchSource(family: IpFamily, set: 'accelerated' | 'tunnels'): NftRule {
  return [
    ...matchFamily(family),
    loadIp(family, 'destination'),
    lookupInSet(`accelerated${family}`),
    loadIp(family, 'source'),
    lookupInSet(`${set}${family}`),
  ]
}

function buildPortRules(family: IpFamily): NftRule[] {
  const key = NFT_FAMILIES[family].originalDaddr
  // IPVS translates a connection without setting its NAT status.
  const isBalancedByIpvs: NftRule = [
    { expr: 'ct', key, direction: 'original', dreg: FIRST_REGISTER },
    { ...lookupInSet(`accelerated${family}`), isInverted: true },
  ]
  return [matchAnyCtBit('status', CT_STATUS.destinationNat), isBalancedByIpvs].map((match) => [
    ...matchSource(family, 'accelerated'),
    ...matchProtocol('06'),
    ...match,
    // Servers such as NFS trust privileged ports, so those stay as they are.
    { expr: 'payload', base: 'transport', offset: 0, length: 2, dreg: FIRST_REGISTER },
    {
      expr: 'bitwise',
      sreg: FIRST_REGISTER,
      dreg: FIRST_REGISTER,
      mask: 'fc00',
      xor: '0000',
    },
    { expr: 'cmp', op: 'neq', sreg: FIRST_REGISTER, bytes: '0000' },
    loadIp(family, 'source'),
    { expr: 'immediate', dreg: AFTER_ADDRESS, bytes: TRANSLATED_PORTS.first },
    { expr: 'immediate', dreg: AFTER_ADDRESS + 1, bytes: TRANSLATED_PORTS.last },
    {
      expr: 'nat',
      type: 'snat',
      family: family === 4 ? 'ip' : 'ip6',
      addressRegister: FIRST_REGISTER,
      portRegister: AFTER_ADDRESS,
      lastPortRegister: AFTER_ADDRESS + 1,
    },
  ])
}
