/**
 * The options of the DNS component, their defaults, and the addresses on which every node serves
 * DNS.
 */
import type { Cidr } from '../model/cidr.ts'
import type { Endpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import type { MigrationPhase } from '../model/migration.ts'
import { formatEndpoint } from '../model/vip.ts'
import { VIP_DNS_ZONE } from './zones/records.ts'

/** The port of a listen address or upstream that does not specify one. */
export const DNS_PORT = 53

/** The operator's settings for the DNS component. */
export interface DnsOptions {
  /** The UDP and TCP listen addresses, e.g. `198.51.100.1:53` or `[fd01:d::c633:6401]:53`. */
  readonly listen: readonly string[]
  /** The clients that may query the resolver, besides this host and its containers. */
  readonly allowed?: readonly Cidr[]
  /** The catalog's TCP listener on a well-known address. Only this host and its containers may reach it. */
  readonly catalog?: Endpoint | undefined
  /** The DNS zone that holds the names of VIPs, without a trailing dot. */
  readonly zone: string
  /**
   * The forwarding rules for queries outside navstar's DNS zones. Each rule maps a domain to an
   * upstream DNS server. A query that matches no rule goes to the resolvers that the host used
   * before navstar. An empty list disables all forwarding.
   */
  readonly upstreams?: readonly DnsUpstream[]
  /**
   * The cluster's own domain, in lower case and without a trailing dot. If it is set, services also
   * have the names `NAME.<domain>` and `NAME` (ADR 32).
   */
  readonly domain?: string
  /** Additional CNAME records under `thisdcos.directory`. */
  readonly cnames: readonly Cname[]
  /**
   * The directory with the control socket of `navstar-dns`, if systemd runs that server as a
   * separate service. If absent, the daemon spawns `navstar-dns` itself.
   */
  readonly serviceDirectory?: string
  /** The file that lists the host's own resolvers. */
  readonly resolvConfPath?: string
  /** Set on a host that has or had dcos-net, which binds port 53 while it runs. */
  readonly migration?: MigrationPhase | undefined
}

/** A DNS server to which the queries for one domain are forwarded. */
export interface DnsUpstream {
  /** The upstream server's address, for example `10.0.0.2` or `[fd00::2]:5353`. */
  readonly server: string
  /**
   * The domain whose queries go to this upstream. The longest matching domain wins, and `.` matches
   * every name.
   */
  readonly below: string
}

/**
 * The well-known addresses on which every node serves DNS, as in DC/OS. The daemon adds them to the
 * host.
 */
export const RESOLVER_IPS: readonly Ip[] = [
  '198.51.100.1' as Ip,
  '198.51.100.2' as Ip,
  '198.51.100.3' as Ip,
  'fd01:d::c633:6401' as Ip,
]

/** A CNAME record. Both names are in lower case and have no trailing dot. */
export interface Cname {
  readonly name: string
  readonly target: string
}

/** The default DNS options. **Source:** dcos-net `dcos_dns` (listen addresses, zone) */
export const DNS_DEFAULTS: DnsOptions = Object.freeze({
  listen: Object.freeze(RESOLVER_IPS.map((address) => formatEndpoint({ address, port: DNS_PORT }))),
  zone: VIP_DNS_ZONE,
  cnames: Object.freeze([]),
  resolvConfPath: '/etc/resolv.conf',
})
