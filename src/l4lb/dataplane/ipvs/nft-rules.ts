/**
 * The nftables helper rules of the IPVS dataplane, in table `inet navstar-ipvs`. They add what IPVS lacks:
 * masquerading, refusals, retries and the counters of handshakes.
 *
 * **Source:** `net/netfilter/ipvs/ip_vs_core.c` (`ip_vs_ops4`: priorities 98 and 99 on input),
 * `net/netfilter/nf_nat_core.c` (`nf_nat_inet_fn`: the first translation counts)
 */

import { fallBack, ignoreError } from '../../../base/errors.ts'
import { INGRESS_MARK } from '../../../kernel/marks.ts'
import type { NftablesApi } from '../../../kernel/nftables.ts'
import { countRejection, REJECTION_SETS } from '../../../kernel/nftables-rejections.ts'
import {
  addressToHex,
  encodeEndpoint,
  type NftElements,
  nftSet,
  setsPerFamily,
  toIntervalSets,
  toSetElements,
  uint32ToHex,
} from '../../../kernel/nftables-sets.ts'
import { checkTable, type NftTableSpec } from '../../../kernel/nftables-table.ts'
import { type NftText, nft, perFamily } from '../../../kernel/nftables-text.ts'
import type { Cidr } from '../../../model/cidr.ts'
import { familyOf, type Ip } from '../../../model/ip.ts'
import { parseServiceKey, type Service, type ServiceKey } from '../../../model/vip.ts'
import { countHandshake, HANDSHAKE_SETS } from '../handshake-rules.ts'
import { RETRY_CHAINS, RETRY_SETS, toRetryStep } from '../nftables/retry.ts'
import {
  buildReturnPathElements,
  type HostTopology,
  RETURN_PATH_CHAIN,
  RETURN_SETS,
} from '../return-path.ts'

/**
 * The name of the nftables table with the rules that IPVS needs. navstar owns all of its content.
 */
export const IPVS_TABLE = 'navstar-ipvs'

function ifToVip(verdict: NftText): readonly NftText[] {
  return perFamily(
    ({ v, ip }) => nft`
    ${ip} daddr @ranges${v} ${verdict}
    ${ip} daddr @vips${v} ${verdict}`,
  )
}

const TO_HANDSHAKE = nft`ct status & assured == 0 goto handshake`

export const IPVS_HELPER_TABLE: NftTableSpec = {
  name: IPVS_TABLE,
  sets: {
    // `vips4` and `vips6` hold the VIPs that lie outside the ranges.
    ...setsPerFamily(({ address }) => ({
      ranges: nftSet(address, 'interval'),
      vips: nftSet(address),
    })),
    ...HANDSHAKE_SETS,
    ...RETRY_SETS,
    ...RETURN_SETS,
    ...REJECTION_SETS,
  },
  chains: nft`
    # VIPs are local addresses, so port mappings such as Docker's (priority -100) would match them.
    ${['prerouting', 'output'].map(
      (hook) => nft`
    chain ${hook} {
      type nat hook ${hook} priority -109; policy accept;
      ${ifToVip(nft`goto keep-destination`)}
    }`,
    )}

    # Translating a VIP to itself keeps every later chain from translating it.
    chain keep-destination {
      ${perFamily(({ v, ip }) => nft`meta nfproto ipv${v} dnat ${ip} to ${ip} daddr`)}
    }

    chain postrouting {
      type nat hook postrouting priority 100; policy accept;
      ${perFamily(
        ({ v, ip }) => nft`
      ct original ${ip} daddr @ranges${v} goto return-path
      ct original ${ip} daddr @vips${v} goto return-path`,
      )}
    }

    ${RETURN_PATH_CHAIN}

    # After IPVS. A process that listens on all addresses would accept connections to unused VIPs.
    chain input {
      type filter hook input priority 110; policy accept;
      ${ifToVip(nft`goto no-service`)}
      ${TO_HANDSHAKE}
    }

    # These follow IPVS (100 on forward), which must see a refusal before a rule drops it. It then schedules the
    # repeated SYN again, because of conn_reuse_mode.
    ${['forward', 'output'].map(
      (hook) => nft`
    chain ${hook}-handshakes {
      type filter hook ${hook} priority 110; policy accept;
      ${TO_HANDSHAKE}
    }`,
    )}

    chain handshake {
      ct state related goto retry-icmp
      ${perFamily(
        ({ v, ip }) => nft`
      ct original ${ip} daddr @ranges${v} goto to-service
      ct original ${ip} daddr @vips${v} goto to-service`,
      )}
      ${INGRESS_MARK} != 0 goto to-service
    }

    chain to-service {
      ct status & confirmed == 0 goto count-syn
      # The answer of a local backend to a local client passes two hooks.
      ct direction reply tcp flags & (syn | rst) != 0 iif != 1 jump count-answer
      ct status dying tcp flags & (rst | ack) == rst | ack goto retry
    }

    chain count-syn {
      ${countHandshake('syns')}
    }

    chain count-answer {
      ${countHandshake('answers')}
    }

    ${RETRY_CHAINS}

    chain no-service {
      tcp flags & (syn | ack) == syn jump retry
      ${perFamily(
        ({ v, originalDestination }) => nft`
      meta l4proto { tcp, udp } ${countRejection(v, originalDestination)}`,
      )}
      meta l4proto tcp reject with tcp reset
      meta l4proto udp reject
    }`,
}

/**
 * The VIP ranges, individual VIPs and network interfaces from which the nftables table
 * `navstar-ipvs` is built.
 */
export interface IpvsRuleInputs {
  readonly ranges: readonly Cidr[]
  /** The VIPs with an explicitly configured address that lies outside the VIP ranges. */
  readonly literals: readonly Ip[]
  readonly host: HostTopology
  /** The elements of `retry4` and `retry6`. */
  readonly retries?: NftElements
}

/** The IPVS limitations that are shown to operators if the kernel cannot run the nftables rules. */
export const LIMITS_WITHOUT_NFT: readonly string[] = [
  'hairpin connections, such as between containers on one bridge, fail',
  'port mappings on all host addresses, such as Docker’s, capture VIPs with the same port',
  'processes that listen on all addresses accept connections to unused addresses and ports in the VIP ranges',
]

/**
 * True if the table exists or can be loaded. Some kernels have nftables but lack the `inet` family, and
 * the host may lack `nft`.
 */
export async function probeIpvsTable(nftables: NftablesApi): Promise<boolean> {
  if (await nftables.table(IPVS_TABLE).catch(ignoreError('KERNEL_READ_FAILED'))) return true
  return checkTable(nftables, IPVS_HELPER_TABLE).then(() => true, fallBack(false, 'NFT_FAILED'))
}

export function buildHelperElements({
  ranges,
  literals,
  host,
  retries = new Map(),
}: IpvsRuleInputs): NftElements {
  const literal = (family: 4 | 6) => literals.filter((address) => familyOf(address) === family)
  return new Map([
    ...retries,
    ...buildReturnPathElements(host),
    ...toIntervalSets('ranges', ranges),
    ['vips4', toSetElements(literal(4).map(addressToHex))],
    ['vips6', toSetElements(literal(6).map(addressToHex))],
  ])
}

/**
 * Returns the elements of `retry4` and `retry6`.
 *
 * @param services has undefined for a service in the kernel that the daemon has not loaded yet, whose element stays
 */
export function buildRetryElements(
  services: Iterable<readonly [ServiceKey, Service | undefined]>,
  present: NftElements,
): NftElements {
  const elements = new Map(['retry4', 'retry6'].map((set) => [set, new Map<string, string>()]))
  for (const [serviceKey, service] of services) {
    if (service && !service.retry) continue
    const vip = parseServiceKey(serviceKey)
    const [set, key] = [`retry${familyOf(vip.address)}`, encodeEndpoint(vip)]
    const value = service
      ? uint32ToHex(toRetryStep(service.options?.retrySeconds ?? 0))
      : present.get(set)?.get(key)
    if (value !== undefined) elements.get(set)?.set(key, value)
  }
  return elements
}
