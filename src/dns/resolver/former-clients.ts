/**
 * Keeps DNS working for running containers after navstar has been removed. Docker gives a container its
 * name servers only at its start, and its embedded resolver keeps them in memory. A table that outlives
 * the package therefore translates navstar's addresses to the host's own resolvers.
 */
import { openNamespace } from '../../kernel/namespace.ts'
import {
  addressToHex,
  buildDnat,
  FIRST_REGISTER,
  loadIp,
  matchFamily,
  matchProtocol,
  type NftRule,
} from '../../kernel/nftables-expr.ts'
import { ManagedNftTable } from '../../kernel/nftables-table.ts'
import { findOwnedTable } from '../../kernel/owned.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { type Ip, isIpv4, isLoopback } from '../../model/ip.ts'
import { DNS_PORT, type DnsOptions, RESOLVER_IPS } from '../config.ts'
import { isResolvedStub, readHostResolvers } from './resolv-conf.ts'

const TABLE = 'container-dns'
const DNAT_PRIORITY = -110

/**
 * Returns the command that removes the table, or undefined if the host has no suitable resolver.
 *
 * @throws NavstarError `KERNEL_OPERATION_FAILED`, `KERNEL_READ_FAILED`
 */
export async function forwardFormerClients(options: DnsOptions): Promise<string | undefined> {
  const { servers, bypassServers = [] } = await readHostResolvers(options)
  // The stub of systemd-resolved refuses other senders, and only dockerd reaches another local server.
  const upstreams = [...servers, ...bypassServers]
    .filter(({ address }) => isIpv4(address) && !isResolvedStub(address))
    .sort((left, right) => Number(isLoopback(left.address)) - Number(isLoopback(right.address)))
  if (upstreams.length === 0) return undefined
  const rules = RESOLVER_IPS.filter(isIpv4).flatMap((address, at) =>
    buildRules(address, upstreams[at % upstreams.length] as Endpoint),
  )
  const chains = (['prerouting', 'output'] as const).map((hook) => ({
    name: hook,
    hook: { type: 'nat', hook, priority: DNAT_PRIORITY, policy: 'accept' } as const,
    rules,
  }))
  const host = await openNamespace()
  try {
    const table = new ManagedNftTable(host.nftables, { name: TABLE, chains, sets: {} })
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

function buildRules(address: Ip, upstream: Endpoint): NftRule[] {
  const toHex = (port: number) => port.toString(16).padStart(4, '0')
  return (['06', '11'] as const).map((protocol) => [
    ...matchFamily(4),
    loadIp(4, 'destination'),
    { expr: 'cmp', op: 'eq', sreg: FIRST_REGISTER, bytes: addressToHex(address) },
    ...matchProtocol(protocol),
    { expr: 'payload', base: 'transport', offset: 2, length: 2, dreg: FIRST_REGISTER },
    { expr: 'cmp', op: 'eq', sreg: FIRST_REGISTER, bytes: toHex(DNS_PORT) },
    { expr: 'immediate', dreg: FIRST_REGISTER, bytes: addressToHex(upstream.address) },
    { expr: 'immediate', dreg: FIRST_REGISTER + 1, bytes: toHex(upstream.port) },
    buildDnat(4, FIRST_REGISTER),
  ])
}
