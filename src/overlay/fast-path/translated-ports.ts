/**
 * Keeps the source ports of translated and accelerated TCP connections apart. Conntrack does not know
 * accelerated connections, so destination NAT could give a second connection of the client the same
 * addresses and ports. Translated connections between containers therefore get a source port below
 * 32768, and the fast path accelerates only connections from higher ports.
 *
 * **Source:** `FIRST_CLIENT_PORT` in `native/bpf/src/overlay_flow.h`
 */
import {
  buildAddressLoadExpression,
  CT_STATUS,
  FIRST_NFT_REGISTER,
  lookupInSet,
  matchAnyCtBit,
  matchFamily,
  matchTransportProtocol,
  NFT_FAMILY_CONSTANTS,
  type NftChain,
  type NftRule,
} from '../../kernel/nftables-expr.ts'
import type { IpFamily } from '../../model/ip.ts'

const AFTER_ADDRESS = FIRST_NFT_REGISTER + 4

/**
 * The chain for the overlay's table, whose sets `accelerated4` and `accelerated6` hold the ranges that
 * may use the fast path. It follows the usual source NAT (100), so masquerading takes precedence.
 */
export const TRANSLATED_PORTS_CHAIN: NftChain = {
  name: 'translated-ports',
  hook: { type: 'nat', hook: 'postrouting', priority: 110, policy: 'accept' },
  rules: [...buildRules(4), ...buildRules(6)],
}

function buildRules(family: IpFamily): NftRule[] {
  const isAccelerated = lookupInSet(`accelerated${family}`)
  const key = NFT_FAMILY_CONSTANTS[family].originalDaddr
  // IPVS translates a connection without setting its NAT status.
  const isBalancedByIpvs: NftRule = [
    { expr: 'ct', key, direction: 'original', dreg: FIRST_NFT_REGISTER },
    { ...isAccelerated, isInverted: true },
  ]
  return [matchAnyCtBit('status', CT_STATUS.destinationNat), isBalancedByIpvs].map((match) => [
    ...matchFamily(family),
    buildAddressLoadExpression(family, 'destination'),
    isAccelerated,
    buildAddressLoadExpression(family, 'source'),
    isAccelerated,
    ...matchTransportProtocol('06'),
    ...match,
    buildAddressLoadExpression(family, 'source'),
    // The ports 1024 to 32767 outnumber the client's default range of ephemeral ports.
    { expr: 'immediate', dreg: AFTER_ADDRESS, bytes: '0400' },
    { expr: 'immediate', dreg: AFTER_ADDRESS + 1, bytes: '7fff' },
    {
      expr: 'nat',
      type: 'snat',
      family: family === 4 ? 'ip' : 'ip6',
      addressRegister: FIRST_NFT_REGISTER,
      portRegister: AFTER_ADDRESS,
      lastPortRegister: AFTER_ADDRESS + 1,
    },
  ])
}
