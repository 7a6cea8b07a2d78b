/** Derives from the configuration the addresses and ports that navstar claims, and the servers that it uses. */
import { DNS_PORT, RESOLVER_IPS } from '../dns/config.ts'
import { DNS_ROUTE_PROTOCOL, listHostResolvers } from '../dns/dns.ts'
import type { HostOptions, OwnRange } from '../host/config.ts'
import { type Cidr, MESOS_MASTER_NAME, toHostPrefix } from '../model/cidr.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import { isPassivePhase } from '../model/migration.ts'
import { VXLAN_PORT, WIREGUARD_PORT } from '../model/network.ts'
import type { Protocol } from '../model/port.ts'
import type { DaemonConfig } from './config.ts'

export function toHostOptions(config: DaemonConfig): HostOptions {
  const { l4lb, overlay, dns, gossip } = config
  const label = (kind: OwnRange['kind'], name: string, ranges: readonly Cidr[]) =>
    ranges.map((cidr) => ({ kind, name, cidr }))
  const isWellKnown = (address: Ip) => RESOLVER_IPS.includes(address)
  // DNS adds all of its well-known addresses to the host if it listens on one of them.
  const dnsAddresses = parseDnsAddresses(dns.listen).some(isWellKnown) ? RESOLVER_IPS : []
  const upstreams = parseDnsAddresses((dns.upstreams ?? []).map(({ server }) => server))
  const { tcp, udp } = listOwnPorts(config)
  return {
    ranges: [
      ...label('vip', 'the VIP range', l4lb.ranges),
      ...label(
        'vtep',
        'the VTEP range',
        overlay.store ? [overlay.vtepRange, overlay.vtepRange6] : [],
      ),
      ...label('dns', 'the DNS address', dnsAddresses.map(toHostPrefix)),
    ],
    networks: overlay.networks ?? [],
    servers: listServers(config),
    seeds: [
      ...gossip.seeds.map(({ address }) => address),
      ...(gossip.seedNames ?? []).map(({ host }) => host),
    ],
    ports: isPassivePhase(l4lb.migration) ? [] : [...tcp, ...udp],
    dnsRouteProtocol: DNS_ROUTE_PROTOCOL,
    readResolvers: async () =>
      [...upstreams, ...(await listHostResolvers(dns))].filter((each) => !isWellKnown(each)),
  }
}

/** Returns the addresses of DNS listeners or upstreams, without their ports. */
export function parseDnsAddresses(endpoints: readonly string[]): Ip[] {
  return endpoints.flatMap((text) => parseEndpoint(text, DNS_PORT)?.address ?? [])
}

/** Returns the ports that navstar needs on the host, for gossip, the API and the tunnels. */
export function listOwnPorts({
  gossip,
  api,
}: DaemonConfig): Readonly<Record<Protocol, readonly number[]>> {
  const apiPorts = [api.listen, api.tlsListen ?? ''].flatMap(
    (text) => parseEndpoint(text)?.port ?? [],
  )
  return {
    tcp: [gossip.listen.port, ...apiPorts],
    udp: [gossip.listen.port, VXLAN_PORT, WIREGUARD_PORT],
  }
}

/**
 * Lists the Mesos masters and the ZooKeeper servers, each by host name or address.
 *
 * @param leader the URL of the leading master
 * @param store the allocation store in use, which differs from the configured one after a move
 */
export function listServers(
  config: DaemonConfig,
  leader?: string,
  store: DaemonConfig['overlay']['store'] = config.overlay.store,
): HostOptions['servers'] {
  const { masters: source } = config.mesos
  const urls = [
    ...(source?.kind === 'addresses' ? source.masters : []),
    ...(leader === undefined ? [] : [leader]),
  ]
  const ensembles = [source, store].flatMap((url) => (url?.kind === 'zookeeper' ? url.servers : []))
  return [
    ...urls.map((url) => ({
      name: MESOS_MASTER_NAME,
      host: new URL(url).hostname.replace(/^\[|\]$/g, ''),
    })),
    ...ensembles.map(({ host }) => ({ name: 'a ZooKeeper server', host })),
  ]
}
