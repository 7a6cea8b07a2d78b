import type { Cidr } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import type { Network } from '../model/network.ts'

/** One of navstar's ranges, with a name for operators such as `the VIP range`. */
export interface OwnRange {
  readonly name: string
  readonly cidr: Cidr
  /** `vtep` and `dns` are claimed whole. The parts in use are excluded from the other kinds. */
  readonly kind: 'vip' | 'overlay' | 'vtep' | 'dns'
}

/** What navstar claims on a host, and the servers that the host must still reach. */
export interface HostOptions {
  /** The VIP and VTEP ranges and the DNS addresses. */
  readonly ranges: readonly OwnRange[]
  /** The configured overlay networks. A running daemon uses those of the store instead. */
  readonly networks: readonly Pick<Network, 'name' | 'ranges'>[]
  /** The masters and ZooKeeper servers, each by host name or address. */
  readonly servers: readonly { readonly name: string; readonly host: string }[]
  /** Host names or addresses. */
  readonly seeds: readonly string[]
  /** The ports to reserve against ephemeral use. */
  readonly ports: readonly number[]
  /** Marks the routes to the DNS addresses. */
  readonly dnsRouteProtocol: number
  readResolvers(): Promise<readonly Ip[]>
}
