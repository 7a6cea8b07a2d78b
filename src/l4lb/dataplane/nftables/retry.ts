import { destinationCounters } from '../../../kernel/nftables-rejections.ts'
import { type NftSets, nftSet, setsPerFamily } from '../../../kernel/nftables-sets.ts'
import { type NftText, nft, perFamily } from '../../../kernel/nftables-text.ts'
import { MAX_RETRY_SECONDS } from '../../../model/vip-options.ts'

/** A rule's timeout is a constant, so a connect's time is rounded up to one of these, in seconds. */
const STEPS = [2, 5, 10, 15, 20, 30, 45, MAX_RETRY_SECONDS]
/** Further connects are refused. */
const MAX_CONNECTS = 65_536

/** Returns the lower half of the value of a service's element in `retry4` or `retry6`. */
export function toRetryStep(seconds: number): number {
  return STEPS.find((step) => step >= seconds) ?? MAX_RETRY_SECONDS
}

export const RETRY_SETS: NftSets = {
  ...setsPerFamily(({ endpoint }) => ({
    retry: nftSet(`${endpoint} : classid`, 'timeout'),
    retried: destinationCounters(endpoint),
  })),
  'syns-refused': nftSet('inet_service . classid', 'dynamic,timeout', MAX_CONNECTS),
  'syns-waiting': nftSet('inet_service . classid', 'dynamic,timeout', MAX_CONNECTS),
}

/** nft accepts the ports of a connection in a key only after a match on the protocol. */
const REFUSAL = nft`meta l4proto { tcp, icmp, icmpv6 }`
/** The key of a connect, after the chain `load-sequence`. */
const CONNECT = nft`ct original proto-src . meta priority`

export const RETRY_CHAINS: NftText = nft`
  chain retry-icmp {
    ${perFamily(({ icmp }) => nft`ct protocol tcp ${icmp} type destination-unreachable goto retry`)}
  }

  # Drops a refusal if its connect may wait, so that the client repeats its SYN. Otherwise it returns.
  chain retry {
    ${perFamily(
      ({ v, originalDestination }) => nft`
    ${REFUSAL} meta priority set ${originalDestination} map @retry${v} goto retry-time`,
    )}
  }

  chain retry-time {
    ${STEPS.map((seconds) => nft`meta priority & 0:ffff == ${seconds} goto retry-for-${seconds}s`)}
  }

  ${STEPS.map(
    (seconds) => nft`
  chain retry-for-${seconds}s {
    jump load-sequence
    ${REFUSAL} ${CONNECT} != @syns-refused update @syns-waiting { ${CONNECT} timeout ${seconds}s }
    goto drop-if-waiting
  }`,
  )}

  chain drop-if-waiting {
    ${perFamily(
      ({ v, originalDestination }) => nft`
    ${REFUSAL} ${CONNECT} != @syns-refused update @retried${v} { ${originalDestination} timeout 1d counter }`,
    )}
    # Linux pauses for at most 64 s between two SYNs.
    ${REFUSAL} update @syns-refused { ${CONNECT} timeout 70s } ${CONNECT} @syns-waiting drop
    meta priority set 0
  }

  # Puts a hash of the upper half of the initial sequence number into "meta priority". Linux advances that half
  # every 4 ms (RFC 6528). The lower half differs in a reset, which acknowledges the number plus 1.
  chain load-sequence {
    tcp flags syn ${loadUpperHalf(nft`tcp sequence`)}
    tcp flags rst ${loadUpperHalf(nft`tcp ackseq`)}
    # An ICMP error quotes the SYN. The offsets are in bits, and skip the ICMP header, the IP header and the ports.
    meta l4proto icmp ${loadUpperHalf(nft`@th,256,32`)}
    meta l4proto icmpv6 ${loadUpperHalf(nft`@th,416,32`)}
  }`

/** nft 1.1 assigns a header field to the priority only by way of a hash. */
function loadUpperHalf(field: NftText): NftText {
  return nft`meta priority set jhash ${field} & 0xffff0000 mod ${2 ** 31} seed 1 return`
}
