/**
 * Keeps a host from becoming a router when navstar enables IP forwarding for containers (ADR 27).
 *
 * The table `inet navstar-forwarding` drops new connections from one external link to another, or
 * into the tunnel, unless destination NAT has translated them. It exists only if navstar found
 * forwarding disabled, and it is also the record of that fact: it outlives the daemon, but not a
 * reboot. Only uplinks count as external. Packets from containers and VPNs cost at most one lookup.
 */
import type { NetNamespace } from '../../kernel/namespace.ts'
import type { NftExpression } from '../../kernel/nftables.ts'
import {
  ACCEPT,
  COUNT_AND_DROP,
  CT_STATE,
  CT_STATUS,
  concatNftTypes,
  FIRST_REGISTER,
  filterHook,
  gotoChain,
  IFNAME_BYTES,
  ifnameToHex,
  lookupInSet,
  matchAnyCtBit,
  matchIfname,
  NFT_DATA_TYPES,
  NFT_FAMILIES,
} from '../../kernel/nftables-expr.ts'
import {
  ManagedNftTable,
  type NftSetContents,
  type NftTableChange,
  type NftTableSpec,
  readElements,
} from '../../kernel/nftables-table.ts'
import type { Link } from '../../kernel/routes.ts'
import type { IpFamily } from '../../model/ip.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'

/** The name of the nftables table that restricts forwarding between external links. */
export const FORWARDING_TABLE = 'navstar-forwarding'

/** The sysctl that enables forwarding for each IP family. */
export const FORWARDING_SYSCTLS = { 4: 'ipv4/ip_forward', 6: 'ipv6/conf/all/forwarding' } as const

const { interfaceName, family: familyType } = NFT_DATA_TYPES
const AFTER_NAME = FIRST_REGISTER + IFNAME_BYTES / 4

/** The sets that record the host's state before navstar changed it. */
const RECORD_SETS = {
  // The IP families for which navstar enabled forwarding.
  families: { keyLength: 1, keyType: familyType },
  // The links on which the operator had enabled forwarding individually.
  routed: {
    keyLength: IFNAME_BYTES + 4,
    keyType: concatNftTypes(interfaceName, familyType),
  },
}

function load(key: string, dreg = FIRST_REGISTER): NftExpression {
  return { expr: 'meta', key, dreg }
}

const STRUCTURE: NftTableSpec = {
  name: FORWARDING_TABLE,
  sets: {
    ...RECORD_SETS,
    external: { keyLength: IFNAME_BYTES, keyType: interfaceName },
    // With `br_netfilter`, frames that stay on one bridge also pass the forward hook.
    bridged: {
      keyLength: 2 * IFNAME_BYTES,
      keyType: concatNftTypes(interfaceName, interfaceName),
    },
  },
  specializedSets: ['external'],
  chains: [
    {
      name: 'transit',
      hook: filterHook('forward', -10),
      rules: [[load('iifname'), lookupInSet('external'), gotoChain('from-external')]],
    },
    {
      name: 'from-external',
      rules: [
        [...matchAnyCtBit('state', CT_STATE.established | CT_STATE.related), ACCEPT],
        [...matchAnyCtBit('status', CT_STATUS.destinationNat), ACCEPT],
        [load('nfproto'), { ...lookupInSet('families'), isInverted: true }, ACCEPT],
        [load('iifname'), load('nfproto', AFTER_NAME), lookupInSet('routed'), ACCEPT],
        [load('iifname'), load('oifname', AFTER_NAME), lookupInSet('bridged'), ACCEPT],
        [load('oifname'), lookupInSet('external'), ...COUNT_AND_DROP],
        [...matchIfname('oifname', VXLAN_DEVICE.name), ...COUNT_AND_DROP],
      ],
    },
  ],
}

/** Records the IP families for which navstar enabled forwarding, and maintains their table. */
export class ForwardingGuard {
  readonly #kernel: Pick<NetNamespace, 'nftables' | 'sysctls'>
  /** Copies of the recording sets, from which a flushed ruleset is restored. */
  readonly #record = { families: new Map<string, string>(), routed: new Map<string, string>() }
  readonly #table: ManagedNftTable

  constructor(kernel: Pick<NetNamespace, 'nftables' | 'sysctls'>) {
    this.#kernel = kernel
    this.#table = new ManagedNftTable(kernel.nftables, STRUCTURE)
  }

  /** True if the host would not forward this IP family without navstar. */
  isGuarding(family: IpFamily): boolean {
    return this.#record.families.has(NFT_FAMILIES[family].nfproto)
  }

  /** Reads the table, including the record of an earlier daemon. */
  async readTable(): Promise<void> {
    const { nftables } = this.#kernel
    await this.#table.read()
    if (!this.#table.exists) return
    // A damaged table may still have its record. If not, it is replaced or deleted.
    const found = await readElements(nftables, { ...STRUCTURE, sets: RECORD_SETS }).catch(
      () => this.#table.elements,
    )
    for (const [set, copy] of Object.entries(this.#record))
      for (const key of found.get(set)?.keys() ?? []) copy.set(key, '')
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
