/**
 * The nftables helper rules of the IPVS dataplane, in table `inet navstar-ipvs`. They solve three
 * problems that IPVS does not handle itself.
 *
 * Chains `prerouting` and `output`: VIPs are local addresses, so third-party port mappings such as
 * Docker's would match them. DNATing a VIP to itself prevents any later chain from translating it.
 *
 * Chain `postrouting`: a balanced connection is masqueraded if the backend would otherwise reply
 * directly to the client and bypass IPVS; see `return-path.ts`.
 *
 * Chain `input`: a process that listens on all addresses would accept connections to VIPs that have
 * no service. This chain runs after IPVS and rejects packets that are still addressed to a VIP.
 *
 * **Source:** `net/netfilter/ipvs/ip_vs_core.c` (`ip_vs_ops4`: priorities 98 and 99 on input),
 * `net/netfilter/nf_nat_core.c` (`nf_nat_inet_fn`: the first translation counts)
 */

import { NavstarError } from '../../../base/errors.ts'
import type { NftablesApi, NftExpression, NftSetSpec, NftTable } from '../../../kernel/nftables.ts'
import {
  addressToHex,
  FIRST_REGISTER,
  loadIp,
  matchCidr,
  matchFamily,
  matchProtocol,
  NFT_DATA_TYPES,
  NFT_FAMILIES,
  type NftChain,
  type NftRule,
  REJECT_CODES,
} from '../../../kernel/nftables-expr.ts'
import { REJECTION_SETS, rejectionCounterRule } from '../../../kernel/nftables-rejections.ts'
import {
  diffNftTable,
  type NftElements,
  type NftSetContents,
  type NftTableDiff,
  type NftTableSpec,
  observeNftTable,
} from '../../../kernel/nftables-table.ts'
import type { Cidr } from '../../../model/cidr.ts'
import { familyOf, type Ip, type IpFamily } from '../../../model/ip.ts'
import {
  buildReturnPathElements,
  buildReturnPathRules,
  type HostTopology,
  RETURN_SETS,
} from '../return-path.ts'

/**
 * The name of the nftables table with the rules that IPVS needs. navstar owns all of its content.
 */
export const IPVS_TABLE = 'navstar-ipvs'

/** The sets of the table. `vips4` and `vips6` hold the VIPs that lie outside the VIP ranges. */
const HELPER_SETS: Readonly<Record<string, NftSetSpec>> = {
  ...RETURN_SETS,
  ...REJECTION_SETS,
  vips4: { keyLength: 4, keyType: NFT_DATA_TYPES.ipv4 },
  vips6: { keyLength: 16, keyType: NFT_DATA_TYPES.ipv6 },
}

/**
 * The netfilter priority of the IPVS dataplane's NAT chains. They must run before port mappings
 * such as Docker's (−100). They must run after navstar's nftables dataplane (−110), because both
 * exist while one dataplane replaces the other.
 */
const DNAT_PRIORITY = -109
const SNAT_PRIORITY = 100
const AFTER_IPVS_PRIORITY = 110

const R0 = FIRST_REGISTER

function buildChains(ranges: readonly Cidr[]): readonly NftChain[] {
  const vips = [...ranges.map(inRange), inLiterals(4), inLiterals(6)]
  return [
    ...(['prerouting', 'output'] as const).map((hook) => ({
      name: hook,
      hook: { type: 'nat', hook, priority: DNAT_PRIORITY, policy: 'accept' } as const,
      rules: vips.map((vip) => [...matchVip(vip), ...dnatToSelf(vip.family)]),
    })),
    {
      name: 'postrouting',
      hook: { type: 'nat', hook: 'postrouting', priority: SNAT_PRIORITY, policy: 'accept' },
      rules: buildReturnPathRules(vips.map(toConnectionMatch)),
    },
    {
      name: 'input',
      hook: { type: 'filter', hook: 'input', priority: AFTER_IPVS_PRIORITY, policy: 'accept' },
      rules: vips.flatMap((vip): NftRule[] => [
        [...matchVip(vip), ...rejectionCounterRule(vip.family, 'original')],
        [...matchVip(vip), ...matchProtocol('06'), { expr: 'reject', type: 'tcpReset' }],
        [
          ...matchVip(vip),
          ...matchProtocol('11'),
          { expr: 'reject', type: 'icmpx', code: REJECT_CODES.portUnreachable },
        ],
      ]),
    },
  ]
}

/** Matches packets that are addressed to these VIPs. */
function matchVip({ family, match }: VipMatch): NftExpression[] {
  return [...matchFamily(family), loadIp(family, 'destination'), ...match]
}

/** Matches connections whose original destination is one of these VIPs. */
function toConnectionMatch({ family, match }: VipMatch): VipMatch {
  const key = NFT_FAMILIES[family].originalDaddr
  const load: NftExpression = { expr: 'ct', key, direction: 'original', dreg: R0 }
  return { family, match: [...matchFamily(family), load, ...match] }
}

function dnatToSelf(family: IpFamily): NftExpression[] {
  const { dnat } = NFT_FAMILIES[family]
  return [
    loadIp(family, 'destination'),
    { expr: 'nat', type: 'dnat', family: dnat, addressRegister: R0 },
  ]
}

interface VipMatch {
  readonly family: IpFamily
  /** Expressions that match if the address in nftables register R0 is a VIP. */
  readonly match: readonly NftExpression[]
}

function inRange(range: Cidr): VipMatch {
  return { family: familyOf(range.base), match: matchCidr(range) }
}

function inLiterals(family: IpFamily): VipMatch {
  return { family, match: [{ expr: 'lookup', set: `vips${family}`, sreg: R0 }] }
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
}

/** The IPVS limitations that are shown to operators if the kernel cannot run the nftables rules. */
export const LIMITS_WITHOUT_NFT: readonly string[] = [
  'hairpin connections, such as between containers on one bridge, fail',
  'port mappings on all host addresses, such as Docker’s, capture VIPs with the same port',
  'processes that listen on all addresses accept connections to unused addresses and ports in the VIP ranges',
]

/** Reads nftables table `navstar-ipvs`. Returns undefined if it or nftables itself is missing. */
async function readIpvsTable(nftables: NftablesApi): Promise<NftTable | undefined> {
  try {
    return await nftables.table(IPVS_TABLE)
  } catch (error) {
    if (error instanceof NavstarError && error.code === 'KERNEL_READ_FAILED') return undefined
    throw error
  }
}

/**
 * Checks that the kernel can run the nftables rules that accompany IPVS. Some kernels have nftables
 * but lack the `inet` family. The test creates the table `navstar-ipvs` and deletes it in the same
 * transaction; it is skipped if the table already exists.
 */
export async function probeIpvsTable(nftables: NftablesApi): Promise<boolean> {
  if ((await readIpvsTable(nftables)) !== undefined) return true
  const missing = { exists: false, isIntact: false, elements: new Map() }
  const results = await nftables.transaction([
    ...diffNftTable(buildStructure([]), new Map(), missing).operations,
    { kind: 'deleteTable', table: IPVS_TABLE },
  ])
  return results.every(({ errno }) => errno === 0)
}

/**
 * Reads nftables table `navstar-ipvs` and computes the changes that repair it.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function planIpvsTable(
  nftables: NftablesApi,
  inputs: IpvsRuleInputs,
): Promise<NftTableDiff> {
  const structure = buildStructure(inputs.ranges)
  return diffNftTable(structure, buildElements(inputs), await observeNftTable(nftables, structure))
}

function buildStructure(ranges: readonly Cidr[]): NftTableSpec {
  return { name: IPVS_TABLE, chains: buildChains(ranges), sets: HELPER_SETS }
}

function buildElements({ literals, host }: IpvsRuleInputs): NftElements {
  const literal = (family: 4 | 6) => literals.filter((address) => familyOf(address) === family)
  return new Map([
    ...buildReturnPathElements(host),
    ['vips4', toSetElements(literal(4).map(addressToHex))],
    ['vips6', toSetElements(literal(6).map(addressToHex))],
  ])
}

function toSetElements(keys: readonly string[]): NftSetContents {
  return new Map(keys.map((key) => [key, '']))
}
