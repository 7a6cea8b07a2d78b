/**
 * Keeps a host from becoming a router when navstar enables IP forwarding for containers (ADR 27).
 *
 * The table `inet navstar-forwarding` drops new connections from one external link to another, or
 * into the tunnel, unless destination NAT has translated them. It exists only if navstar found
 * forwarding disabled, and it is also the record of that fact: it outlives the daemon, but not a
 * reboot. Only uplinks count as external. Packets from containers and VPNs cost at most one lookup.
 */
import type { NetNamespace } from '../../kernel/namespace.ts'
import {
  ifnameToHex,
  NFT_FAMILIES,
  type NftSetContents,
  nftSet,
} from '../../kernel/nftables-sets.ts'
import {
  ManagedNftTable,
  type NftTableChange,
  type NftTableSpec,
} from '../../kernel/nftables-table.ts'
import { nft } from '../../kernel/nftables-text.ts'
import type { Link } from '../../kernel/routes.ts'
import type { IpFamily } from '../../model/ip.ts'
import { TUNNEL_LINKS } from '../../model/network.ts'

/** The name of the nftables table that restricts forwarding between external links. */
export const FORWARDING_TABLE = 'navstar-forwarding'

/** The sysctl that enables forwarding for each IP family. */
export const FORWARDING_SYSCTLS = { 4: 'ipv4/ip_forward', 6: 'ipv6/conf/all/forwarding' } as const

/** The sets that record the host's state before navstar changed it. */
const RECORD_SETS = {
  // The IP families for which navstar enabled forwarding.
  families: nftSet('nf_proto'),
  // The links on which the operator had enabled forwarding individually.
  routed: nftSet('ifname . nf_proto'),
}

export const FORWARDING_GUARD: NftTableSpec = {
  name: FORWARDING_TABLE,
  sets: { ...RECORD_SETS, external: nftSet('ifname'), bridged: nftSet('ifname . ifname') },
  chains: nft`
    # navstar enabled forwarding for its containers, which must not make the host a router.
    chain transit {
      type filter hook forward priority -10; policy accept;
      ct state established,related accept
      iifname != @external accept
      ct status dnat accept
      # The host has forwarded these before.
      meta nfproto != @families accept
      iifname . meta nfproto @routed accept
      # With br_netfilter, frames that stay on one bridge also pass this hook.
      iifname . oifname @bridged accept
      oifname @external counter drop
      ${TUNNEL_LINKS.map((link) => nft`oifname "${link}" counter drop`)}
    }`,
}

/** Records the IP families for which navstar enabled forwarding, and maintains their table. */
export class ForwardingGuard {
  readonly #kernel: Pick<NetNamespace, 'nftables' | 'sysctls'>
  /** Copies of the recording sets, from which a flushed ruleset is restored. */
  readonly #record = { families: new Map<string, string>(), routed: new Map<string, string>() }
  readonly #table: ManagedNftTable

  constructor(kernel: Pick<NetNamespace, 'nftables' | 'sysctls'>) {
    this.#kernel = kernel
    this.#table = new ManagedNftTable(kernel.nftables, FORWARDING_GUARD)
  }

  /** True if the host would not forward this IP family without navstar. */
  isGuarding(family: IpFamily): boolean {
    return this.#record.families.has(NFT_FAMILIES[family].nfproto)
  }

  /** Reads the table, including the record of an earlier daemon. */
  async readTable(): Promise<void> {
    await this.#table.read()
    for (const [set, copy] of Object.entries(this.#record))
      for (const key of this.#table.elements.get(set)?.keys() ?? []) copy.set(key, '')
  }

  /** Starts to guard an IP family if its forwarding is disabled. Call it before enabling that. */
  async guardIfDisabled(family: IpFamily, external: readonly Link[]): Promise<void> {
    const { sysctls } = this.#kernel
    const global = FORWARDING_SYSCTLS[family]
    if ((await sysctls.read([global])).get(global) !== '0') return
    const sysctlOf = ({ name }: Link) =>
      family === 4 ? `ipv4/conf/${name}/forwarding` : `ipv6/conf/${name}/force_forwarding`
    // The global value is read again, last, because enabling it also changes every link.
    const values = await sysctls.read([...external.map(sysctlOf), global])
    if (values.get(global) !== '0') return
    const { nfproto } = NFT_FAMILIES[family]
    this.#record.families.set(nfproto, '')
    for (const link of external.filter((each) => values.get(sysctlOf(each)) === '1'))
      this.#record.routed.set(`${ifnameToHex(link.name)}${nfproto}000000`, '')
  }

  /** Returns the change that the table needs for these external links. */
  plan(external: readonly Link[]): readonly NftTableChange[] {
    const namesOf = (links: readonly Link[], copies: number): NftSetContents =>
      new Map(links.map(({ name }) => [ifnameToHex(name).repeat(copies), '']))
    const bridges = external.filter(({ kind }) => kind === 'bridge')
    const wanted = new Map<string, NftSetContents>([
      ...Object.entries(structuredClone(this.#record)),
      ['external', namesOf(external, 1)],
      ['bridged', namesOf(bridges, 2)],
    ])
    const isNeeded = this.#record.families.size > 0
    return this.#table.plan(isNeeded ? wanted : undefined)
  }

  /** Applies a change that {@link plan} returned. @throws NavstarError `KERNEL_OPERATION_FAILED` */
  apply(change: NftTableChange): Promise<void> {
    return this.#table.commit(change)
  }
}
