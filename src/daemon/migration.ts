/** Lets a migration from dcos-net read the components. */

import type { Components } from '../api/components.ts'
import type { DaemonConfig } from '../config/config.ts'
import { DNS_PORT, RESOLVER_IPS } from '../dns/config.ts'
import { decodeDnsRecords, listHostResolvers } from '../dns/dns.ts'
import type { MigratingNode } from '../migration/migration.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { type Ip, isIpv4, parseIp } from '../model/ip.ts'

/** Matches a name that navstar itself serves, in a URL or a list. */
const CLUSTER_NAME = /\.(zk|mesos|thisdcos\.directory)\.?([:,/]|$)/

/** @param configured the operator's configuration, before `applyMigrationPhase` */
export function toMigratingNode(
  components: Components,
  configured: DaemonConfig,
  hasNftables: boolean,
): MigratingNode {
  const { gossip, l4lb, zones, topology, discovery, addressPolicy } = components
  const { dns, overlay } = configured
  const listServers = (domain: string) =>
    (dns.upstreams ?? []).filter(({ below }) => below === domain).map(({ server }) => server)
  return {
    members: gossip.members,
    records: gossip.records,
    hasCluster: gossip.clusterId !== undefined,
    hasNftables,
    circularOptions: (components.settings ?? [])
      .filter(
        ({ name, value }) =>
          ['masters', 'gossip-seed'].includes(name) && CLUSTER_NAME.test(String(value)),
      )
      .map(({ name }) => name),
    vtepRanges:
      overlay.store?.kind === 'mesos' ? [overlay.vtepRange, overlay.vtepRange6] : undefined,
    nodeIp: discovery.nodeIp,
    vtepMac: () => topology?.vteps.snapshot.rows.get(gossip.self)?.mac,
    vips: () => ({
      backends: l4lb.backends.snapshot.rows.values(),
      services: l4lb.services.snapshot.rows.values(),
      refusalOf: (address, port) => addressPolicy.refusalOf(address, port),
    }),
    resolve: (name, type) => {
      const entry = zones.entries.snapshot.rows.get(`record ${name} ${type}`)
      if (entry === undefined)
        return name.endsWith('.mesos') && listServers('mesos').length > 0 ? undefined : []
      return decodeDnsRecords(entry).flatMap(
        (each) => ('data' in each && parseIp(String(each.data))) || [],
      )
    },
    listUpstreams: async (domain) => {
      if (domain !== '.') return listServers(domain.toLowerCase().replace(/\.$/, ''))
      if (listServers('.').length > 0) return listServers('.')
      const isOutside = (address: Ip) => !RESOLVER_IPS.includes(address)
      return (await listHostResolvers(dns)).filter(isOutside)
    },
    listensAt: (address) =>
      dns.listen.some((text) => {
        const endpoint = parseEndpoint(text, DNS_PORT)
        return (
          endpoint?.port === DNS_PORT &&
          [address, isIpv4(address) ? '0.0.0.0' : '::'].includes(endpoint.address)
        )
      }),
    dnsClients: dns.allowed ?? [],
    findPending: () => findPending(components, hasNftables),
  }
}

async function findPending(
  { config, l4lb, dns, zones, topology }: Components,
  hasNftables: boolean,
): Promise<string | undefined> {
  const phase = config.dns.migration
  if (phase === 'blocked') return undefined
  if (!l4lb.names.snapshot.isComplete || !zones.entries.snapshot.isComplete)
    return 'the services and names of the cluster are still loading; see navstar status'
  const tunnels = topology?.tunnel?.status()
  const error = [l4lb.balancer.status(), dns.status, tunnels].find(
    (each) => each?.lastError,
  )?.lastError
  if (error !== undefined) return error.message
  if (tunnels && (!tunnels.isInSync || topology?.vteps.snapshot.rows.size === 0))
    return 'the tunnels are not programmed yet; they need the overlay module of Mesos'
  if (config.dns.listen.length === 0 || (!hasNftables && phase !== 'finished')) return undefined
  const { addresses } = await dns.inspect()
  const unbound = addresses.find(({ state }) => state === 'failed' || state === 'starting')
  return unbound || addresses.length === 0
    ? `navstar-dns is not listening: ${unbound?.error ?? 'it is starting'}`
    : undefined
}
