/** The rules that count each backend's SYNs and its answers to them. `handshakes.ts` reads the counters. */
import { type NftSets, nftSet, setsPerFamily } from '../../kernel/nftables-sets.ts'
import { type NftFamily, type NftText, nft, perFamily } from '../../kernel/nftables-text.ts'

/** A counter is deleted after this long without a packet. */
export const HANDSHAKE_IDLE_MS = 60_000

export const HANDSHAKE_SETS: NftSets = setsPerFamily(({ address, endpoint }) => {
  const counters = nftSet(`${endpoint} . ${address} . inet_service`, 'dynamic,timeout', 16_384)
  return { syns: counters, answers: counters }
})

/** The key of a counter per VIP and backend. An earlier match of the rule must name the protocol. */
export function vipAndBackend({ ip, originalDestination }: NftFamily): NftText {
  return nft`${originalDestination} . ct reply ${ip} saddr . ct reply proto-src`
}

export function countHandshake(set: 'syns' | 'answers'): readonly NftText[] {
  const match = set === 'syns' ? nft`tcp flags syn` : nft`meta l4proto tcp`
  return perFamily(
    (family) =>
      nft`${match} update @${set}${family.v} { ${vipAndBackend(family)} timeout ${HANDSHAKE_IDLE_MS / 1000}s counter }`,
  )
}
