/**
 * Keeps DNS working for running containers after navstar has been removed. Docker gives a container its
 * name servers only at its start, and its embedded resolver keeps them in memory. A table that outlives
 * the package therefore translates navstar's addresses to the host's own resolvers.
 */
import { openNamespace } from '../../kernel/namespace.ts'
import { ManagedNftTable, type NftTableSpec } from '../../kernel/nftables-table.ts'
import { nft } from '../../kernel/nftables-text.ts'
import { findOwnedTable } from '../../kernel/owned.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { isIpv4, isLoopback } from '../../model/ip.ts'
import { DNS_PORT, type DnsOptions, RESOLVER_IPS } from '../config.ts'
import { isResolvedStub, readHostResolvers } from './resolv-conf.ts'

const TABLE = 'container-dns'

/**
 * Returns the command that removes the table, or undefined if the host has no suitable resolver.
 *
 * @throws NavstarError `KERNEL_OPERATION_FAILED`, `KERNEL_READ_FAILED`, `NFT_FAILED`
 */
export async function forwardFormerClients(options: DnsOptions): Promise<string | undefined> {
  const { servers, bypassServers = [] } = await readHostResolvers(options)
  // The stub of systemd-resolved refuses other senders, and only dockerd reaches another local server.
  const upstreams = [...servers, ...bypassServers]
    .filter(({ address }) => isIpv4(address) && !isResolvedStub(address))
    .sort((left, right) => Number(isLoopback(left.address)) - Number(isLoopback(right.address)))
  if (upstreams.length === 0) return undefined
  const host = await openNamespace()
  try {
    const table = new ManagedNftTable(host.nftables, declareForwardingTable(upstreams))
    await table.read()
    await table.commit(...table.plan(new Map()))
  } finally {
    host.close()
  }
  return `nft delete table inet ${TABLE}`
}

/** Removes the table after a new installation, because it would keep queries from navstar. */
export async function removeForwarding(): Promise<void> {
  const host = await openNamespace()
  try {
    for await (const table of findOwnedTable(host, TABLE)) await table.remove()
  } finally {
    host.close()
  }
}

/** @param upstreams at least one IPv4 resolver */
export function declareForwardingTable(upstreams: readonly Endpoint[]): NftTableSpec {
  const rules = RESOLVER_IPS.filter(isIpv4).map((resolver, at) => {
    const { address, port } = upstreams[at % upstreams.length] as Endpoint
    return nft`ip daddr ${resolver} meta l4proto { tcp, udp } th dport ${DNS_PORT} dnat ip to ${address}:${port}`
  })
  const chains = ['prerouting', 'output'].map(
    (hook) => nft`
    chain ${hook} {
      type nat hook ${hook} priority -110; policy accept;
      ${rules}
    }`,
  )
  return { name: TABLE, sets: {}, chains: nft`${chains}` }
}
