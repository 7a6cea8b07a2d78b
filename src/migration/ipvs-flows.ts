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

import { addressToHex, type NftElements, nftSet, setsPerFamily } from '../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../kernel/nftables-table.ts'
import { nft, perFamily, setPort } from '../kernel/nftables-text.ts'
import type { Endpoint } from '../model/endpoint.ts'
import { familyOf, ipFromBigint } from '../model/ip.ts'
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

/** Both rule sets run after conntrack (-200), and before the nftables dataplane (-110) and IPVS. */
const SERVING = ['prerouting', 'output'].map(
  (hook) => nft`
  # Translating the VIP to itself keeps later NAT chains from translating it.
  chain keep-${hook} {
    type nat hook ${hook} priority -120; policy accept;
    ${perFamily(
      ({ v, ip }) => nft`
    ${ip} saddr . tcp sport . ${ip} daddr . tcp dport @flows${v} dnat ${ip} to ${ip} daddr`,
    )}
  }`,
)

const HANDOVER = nft`
  ${Object.entries({ prerouting: 'filter', output: 'route' }).map(
    ([hook, type]) => nft`
  chain bypass-${hook} {
    type ${type} hook ${hook} priority -120; policy accept;
    ${perFamily(({ v, ip }) => nft`${ip} saddr . th sport . ${ip} daddr . th dport @flows${v} goto to-backend`)}
  }`,
  )}

  chain to-backend {
    # Skips the first packet of a connection, and the connections that navstar translates.
    ct status & (confirmed | dnat) != confirmed accept
    ${perFamily(({ ip }) => nft`meta l4proto { tcp, udp } ${ip} daddr set ct reply ${ip} saddr`)}
    ${setPort('dport', nft`ct reply proto-src`)}
  }`

export function buildFlowTable(phase: MigrationPhase): NftTableSpec {
  const sets = setsPerFamily(({ address }) => ({
    flows: nftSet(`${address} . inet_service . ${address} . inet_service`),
  }))
  return { name: FLOW_TABLE, sets, chains: nft`${phase === 'serve' ? SERVING : HANDOVER}` }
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
