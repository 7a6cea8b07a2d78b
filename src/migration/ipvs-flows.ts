/**
 * Keeps the connections that dcos-net's IPVS services carry working until they end. Table
 * `inet navstar-migration` lists them by addresses and ports, and has one of two rule sets.
 *
 * While the node serves, a TCP connection that IPVS remembers stays with IPVS, even if it has closed and
 * its source port is reused. When an IPVS entry expires, the kernel deletes the conntrack entry with the
 * same addresses and ports, which would break a connection that navstar had translated meanwhile.
 *
 * From the handover on, dcos-net may stop on other nodes. The local one then deletes their destinations,
 * and IPVS drops the packets to them. The rules therefore send each packet straight to the backend that
 * conntrack has recorded. IPVS still translates the replies, for which it needs no destination.
 *
 * **Source:** `net/netfilter/ipvs/ip_vs_nfct.c` (ip_vs_conn_drop_conntrack), `ip_vs_core.c` (ip_vs_in_hook)
 */
import {
  addressToHex,
  CT_STATUS,
  FIRST_REGISTER,
  flowSetSpec,
  loadFlow,
  loadIp,
  lookupInSet,
  matchCtBits,
  matchFamily,
  matchProtocol,
  NFT_FAMILIES,
  type NftChain,
  type NftRule,
} from '../kernel/nftables-expr.ts'
import type { NftElements, NftTableSpec } from '../kernel/nftables-table.ts'
import type { Endpoint } from '../model/endpoint.ts'
import { familyOf, type IpFamily, ipFromBigint } from '../model/ip.ts'
import type { MigrationPhase } from '../model/migration.ts'
import type { Protocol } from '../model/port.ts'

export const FLOW_TABLE = 'navstar-migration'

/** An entry of the IPVS connection table. */
export interface IpvsFlow {
  readonly protocol: Protocol
  readonly client: Endpoint
  readonly vip: Endpoint
  readonly backend: Endpoint
  readonly isClosed: boolean
}

/** Parses `/proc/net/ip_vs_conn`. **Source:** `ip_vs_conn.c` (ip_vs_conn_seq_show) */
export function parseIpvsFlows(text: string): readonly IpvsFlow[] {
  return text.split('\n').flatMap((line) => {
    const [name, ...fields] = line.split(/ +/)
    if (name !== 'TCP' && name !== 'UDP') return []
    const endpointAt = (at: number): Endpoint => {
      const hex = fields[at]?.replaceAll(':', '')
      const address = ipFromBigint(BigInt(`0x${hex}`), hex?.length === 8 ? 4 : 6)
      return { address, port: Number(`0x${fields[at + 1]}`) }
    }
    return {
      protocol: name === 'TCP' ? 'tcp' : 'udp',
      client: endpointAt(0),
      vip: endpointAt(2),
      backend: endpointAt(4),
      isClosed: fields[6] === 'TIME_WAIT' || fields[6] === 'CLOSE',
    }
  })
}

const FAMILIES = [4, 6] as const
const R0 = FIRST_REGISTER
/** After conntrack (-200), and before the nftables dataplane (-110) and IPVS. */
const PRIORITY = -120

export function buildFlowTable(phase: MigrationPhase): NftTableSpec {
  const chains = (['prerouting', 'output'] as const).map((hook): NftChain => {
    const perPacket = hook === 'output' ? 'route' : 'filter'
    const type = phase === 'serve' ? 'nat' : perPacket
    const rules =
      phase === 'serve' ? FAMILIES.map(buildKeepRule) : FAMILIES.flatMap(buildBypassRules)
    return { name: hook, hook: { type, hook, priority: PRIORITY, policy: 'accept' }, rules }
  })
  const sets = { flows4: flowSetSpec(4), flows6: flowSetSpec(6) }
  return { name: FLOW_TABLE, sets, chains }
}

export function buildFlowElements(flows: readonly IpvsFlow[]): NftElements {
  const toHex = ({ address, port }: Endpoint) =>
    `${addressToHex(address)}${port.toString(16).padStart(4, '0')}0000`
  const bySet = Map.groupBy(flows, ({ vip }) => `flows${familyOf(vip.address)}`)
  return new Map(
    [...bySet].map(([set, all]) => [
      set,
      new Map(all.map(({ client, vip }) => [toHex(client) + toHex(vip), ''])),
    ]),
  )
}

function matchFlow(family: IpFamily, protocol: '06' | '11'): NftRule {
  return [
    ...matchFamily(family),
    ...matchProtocol(protocol),
    ...loadFlow(family, ['source', 'destination']),
    lookupInSet(`flows${family}`),
  ]
}

/** Translates the VIP to itself, which keeps later NAT chains from translating it. */
function buildKeepRule(family: IpFamily): NftRule {
  return [
    ...matchFlow(family, '06'),
    loadIp(family, 'destination'),
    { expr: 'nat', type: 'dnat', family: NFT_FAMILIES[family].dnat, addressRegister: R0 },
  ]
}

/** The rules skip the first packet of a connection, and the connections that navstar translates. */
function buildBypassRules(family: IpFamily): NftRule[] {
  const { addressBytes, replySaddr } = NFT_FAMILIES[family]
  const { confirmed, destinationNat } = CT_STATUS
  return (['06', '11'] as const).map((protocol) => [
    ...matchFlow(family, protocol),
    ...matchCtBits('status', confirmed | destinationNat, confirmed),
    { expr: 'ct', key: replySaddr, direction: 'reply', dreg: R0 },
    { expr: 'setdestination', length: addressBytes, sreg: R0 },
    { expr: 'ct', key: 'protoSrc', direction: 'reply', dreg: R0 },
    { expr: 'setport', offset: 2, sreg: R0 },
  ])
}
