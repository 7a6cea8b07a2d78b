/** The load balancer's options and their defaults. */
import type { Table } from '../base/table.ts'
import type { Cidr, RangeInUse } from '../model/cidr.ts'
import { parseCidr } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import type { MigrationPhase } from '../model/migration.ts'
import type { LocalityZone } from '../model/node.ts'
import type { DataplaneKind } from './dataplane/dataplane.ts'

/** The entries of `vip-allow` that keep the default for the private addresses of one IP version. */
export const VIP_ALLOW_DEFAULTS = { 4: 'default-ipv4', 6: 'default-ipv6' } as const
type VipAllowKeyword = (typeof VIP_ALLOW_DEFAULTS)[keyof typeof VIP_ALLOW_DEFAULTS]

export interface L4lbOptions {
  /**
   * The dataplane that serves VIPs. `auto` keeps the one in the kernel, or else picks the first usable
   * one of ebpf, nftables and ipvs.
   */
  readonly dataplane: 'auto' | DataplaneKind
  /** The cgroup2 directory whose processes the `ebpf` dataplane serves. The default is the root. */
  readonly cgroup?: string
  /**
   * The network namespaces in which the `ebpf` dataplane translates sockets. With `host`, the
   * packets of containers keep the VIP as their destination until they reach the host.
   */
  readonly bpfNamespaces: 'all' | 'host'
  /** The directory in a BPF file system where the `ebpf` dataplane pins its maps and links. */
  readonly pinDirectory: string
  /**
   * The directory in which containers without a route to the host are registered, so that navstar
   * can serve VIPs inside their network namespaces. Each file holds the path of one container's
   * network namespace.
   */
  readonly namespaceDirectory: string
  /** The ranges from which named VIPs get their addresses, at most one per address family. */
  readonly ranges: readonly Cidr[]
  /** The addresses that this host needs for other purposes. The daemon keeps them up to date. */
  readonly rangesInUse?: Table<string, RangeInUse>
  /** On an entry host, a test for the addresses on which it publishes ports. */
  readonly isEntryAddress?: ((address: Ip) => boolean) | undefined
  /**
   * The address ranges in which a task's label may request a fixed IP address for a VIP. By
   * default, all private addresses are allowed and public addresses are not. Listing a public range
   * allows that range too. Listing a private range forbids all unlisted private addresses of the
   * same IP version, unless the list also has that version's keyword from `VIP_ALLOW_DEFAULTS`.
   */
  readonly allowed: readonly (Cidr | VipAllowKeyword)[]
  /**
   * How long this node keeps an IP address reserved for a named VIP after the VIP's last backend on
   * this node is removed. The VIP thus keeps its address across a redeployment or cluster restart.
   */
  readonly addressCoolDownMs: number
  /**
   * How long a named VIP is still served at its old address after an address change. This protects
   * open connections and cached DNS answers. The period ends early if another VIP needs the
   * address.
   */
  readonly addressDrainMs: number
  /** This node's availability zone, used by VIPs that prefer nearby backends. */
  readonly zone?: LocalityZone
  /** The phase of the migration, for as long as the host has IPVS services of dcos-net. */
  readonly migration?: MigrationPhase | undefined
}

/**
 * The ranges that DC/OS uses for named VIPs.
 *
 * **Source:** dcos-net `dcos_l4lb` min/max_named_ip(6)
 */
export const DEFAULT_VIP_RANGES: readonly string[] = ['11.0.0.0/8', 'fd01:c::/64']

export const L4LB_DEFAULTS: L4lbOptions = Object.freeze({
  dataplane: 'auto',
  bpfNamespaces: 'all',
  pinDirectory: '/sys/fs/bpf/navstar',
  namespaceDirectory: '/run/dcos/cni/l4lb',
  ranges: Object.freeze(DEFAULT_VIP_RANGES.map(parseCidr).filter((cidr) => cidr !== undefined)),
  allowed: Object.freeze([]),
  addressCoolDownMs: 600_000,
  addressDrainMs: 60_000,
})
