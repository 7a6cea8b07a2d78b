/**
 * Keeps machines outside the cluster from reaching VIPs and containers by routing to this host, unless
 * `routed-clients` lists them (ADR 42). A drop in the table `inet navstar-clients` is final, whatever
 * the host's firewall accepts.
 *
 * Members translate VIPs themselves and reach containers through the tunnel, so clients are told apart
 * by their input link. The chain `prerouting` has the type `nat` and sees only the first packet of a
 * connection, before any dataplane. The chain `forward` lets replies and published ports pass.
 *
 * The table also completes navstar's policies in firewalld, which accept the overlay's addresses on any
 * link. It therefore exists on such a host even without the option, but leaves the VIPs open.
 */
import type { DaemonContext } from '../base/context.ts'
import { onNodeIpChange } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import { createReconciler, POLL_INTERVAL_MS, type Reconcilable } from '../base/reconciler.ts'
import {
  buildUplinkElements,
  type HostLink,
  isContainerLink,
  listSubnets,
  matchContainerLinks,
  mayChangeLinks,
  readLinks,
  UPLINKS_SET,
} from '../kernel/host-links.ts'
import { SERVICE_MARK, setCtMark } from '../kernel/marks.ts'
import type { NetNamespace } from '../kernel/namespace.ts'
import type { NftSetSpec } from '../kernel/nftables.ts'
import {
  ACCEPT,
  addressToHex,
  COUNT_AND_DROP,
  CT_STATE,
  CT_STATUS,
  declareEndpointSet,
  encodeEndpoint,
  FIRST_REGISTER,
  filterHook,
  gotoChain,
  loadIp,
  loadServiceKey,
  lookupInSet,
  matchAnyCtBit,
  matchCidr,
  matchFamily,
  matchIfname,
  matchIifPrefix,
  NFT_FAMILIES,
  type NftRule,
} from '../kernel/nftables-expr.ts'
import {
  ManagedNftTable,
  type NftElements,
  type NftTableChange,
  type NftTableSpec,
} from '../kernel/nftables-table.ts'
import { hasNftables } from '../kernel/owned.ts'
import { type Cidr, cidrContains, lastAddressOf } from '../model/cidr.ts'
import { familyOf, type Ip, type IpFamily } from '../model/ip.ts'
import { TUNNEL_LINK, WIREGUARD_LINK } from '../model/network.ts'
import { listPolicyFiles } from './firewalld/policies.ts'
import {
  type FirewallInputs,
  listOverlayPrefixes,
  type Traffic,
  watchTraffic,
  watchUnusedVipPrefixes,
} from './rules.ts'

export const CLIENTS_TABLE = 'navstar-clients'

type Kernel = Pick<NetNamespace, 'routes' | 'nftables' | 'watch' | 'watchTables'>

const FAMILIES = [4, 6] as const
/** Before the dataplanes (-110), and before the overlay's filters (-11) and the host's firewall. */
const PRIORITY = { prerouting: -130, forward: -12 } as const
const MAX_BACKOFF_MS = 30_000
const MAX_PLANNING_SHARE = 0.1

export interface ClientFilter {
  /** Adds the checks that the policies in firewalld rely on, and waits until they are in force. */
  guardPolicies(): Promise<void>
}

/** Maintains the table until the scope closes. The table stays in place when the daemon stops. */
export function startClientFilter(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'scope'>,
  kernel: Kernel,
  inputs: FirewallInputs,
): ClientFilter {
  const target = new ClientFilterSync(kernel, inputs, {
    traffic: () => traffic(),
    vipPrefixes: () => vipPrefixes(),
  })
  const loop = createReconciler(ctx, target, {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'CLIENT_FILTER_SYNC_FAILED',
    driftMessage: 'the filter for other machines was changed externally',
  })
  const wake = () => target.isNeeded && loop.wake()
  const vipPrefixes = watchUnusedVipPrefixes(ctx.scope, inputs, wake)
  const traffic = watchTraffic(ctx.scope, inputs, wake)
  const { members, rangesInUse } = inputs
  if (members) ctx.scope.defer(members.onChange(() => target.listsMembers && wake()))
  if (rangesInUse) ctx.scope.defer(rangesInUse.onChange(wake))
  kernel.watch((event) => target.isNeeded && mayChangeLinks(event) && loop.refresh())
  kernel.watchTables([CLIENTS_TABLE], ({ kind, subject }) => loop.invalidate(`${kind} ${subject}`))
  onNodeIpChange(ctx, inputs.nodeIp, () => loop.refresh(), POLL_INTERVAL_MS)
  loop.start(ctx.scope)
  return {
    guardPolicies: async () => {
      if (ctx.scope.signal.aborted) return
      target.hasPolicies = true
      loop.refresh()
      await loop.waitUntilApplied()
    },
  }
}

interface Watched {
  readonly traffic: () => Traffic
  readonly vipPrefixes: () => readonly Cidr[]
}

class ClientFilterSync implements Reconcilable<NftTableChange> {
  /** Saved policies count too, because firewalld may start while the daemon is down. */
  hasPolicies = listPolicyFiles().length > 0
  listsMembers = false
  readonly #kernel: Kernel
  readonly #inputs: FirewallInputs
  readonly #watched: Watched
  readonly #table: ManagedNftTable
  #links: readonly HostLink[] = []

  constructor(kernel: Kernel, inputs: FirewallInputs, watched: Watched) {
    this.#kernel = kernel
    this.#inputs = inputs
    this.#watched = watched
    this.#table = new ManagedNftTable(kernel.nftables, declareTable(inputs))
  }

  get isNeeded(): boolean {
    return this.#inputs.routedClients !== undefined || this.hasPolicies
  }

  async observe(): Promise<void> {
    const { routes, nftables } = this.#kernel
    if (this.isNeeded) this.#links = await readLinks(routes, this.#inputs.nodeIp())
    else if (!(await hasNftables(nftables))) return
    await this.#table.read()
  }

  plan(): readonly NftTableChange[] {
    return this.#table.plan(this.isNeeded ? this.#buildElements() : undefined)
  }

  async apply(changes: readonly NftTableChange[]): Promise<readonly NavstarError[]> {
    await this.#table.commit(...changes)
    return []
  }

  pauseAfterRoundMs({ planMs }: { readonly planMs: number }): number {
    return planMs / MAX_PLANNING_SHARE
  }

  #buildElements(): NftElements {
    const { routedClients, networks } = this.#inputs
    const traffic = this.#watched.traffic()
    const sets = new Map([['uplinks', buildUplinkElements(this.#links)]])
    const fill = (name: string, keys: readonly Key[], keepsOld = false) => {
      for (const family of FAMILIES) {
        const old = keepsOld ? this.#table.elements.get(`${name}${family}`) : undefined
        const own = keys.filter(([address]) => familyOf(address) === family)
        const added = own.map(([, key]) => [key, ''] as const)
        sets.set(`${name}${family}`, new Map([...(old ?? []), ...added]))
      }
    }
    if (this.hasPolicies) {
      const overlay = listOverlayPrefixes(this.#inputs).map(toInterval)
      fill('overlay', overlay, overlay.length === 0 && networks?.snapshot.isComplete === false)
    }
    if (routedClients === undefined) return sets
    const subnets = this.#links.filter(isContainerLink).flatMap(listSubnets)
    const backends = traffic.routedBackends.filter(({ address }) =>
      subnets.some((subnet) => cidrContains(subnet, address)),
    )
    this.listsMembers = backends.length > 0
    const members = this.listsMembers ? (this.#inputs.members?.snapshot.rows.values() ?? []) : []
    const present = [...members].filter(({ state }) => state !== 'left')
    fill('ranges', this.#watched.vipPrefixes().map(toInterval))
    fill('host', this.#links.flatMap(({ addresses }) => addresses).map(toAddress))
    // The dataplane still serves the previous daemon's entries while the tables are loading.
    const isLoading = !traffic.isComplete
    fill('vips', traffic.literalVips.map(toEndpoint), isLoading)
    fill('backends', backends.map(toEndpoint), isLoading)
    fill(
      'members',
      present.map(({ endpoint }) => toAddress(endpoint)),
      isLoading,
    )
    return sets
  }
}

/** A set element, after an address that selects the set of its IP version. */
type Key = readonly [Ip, string]

function toAddress({ address }: { readonly address: Ip }): Key {
  return [address, addressToHex(address)]
}

function toEndpoint(endpoint: Traffic['endpoints'][number]): Key {
  return [endpoint.address, encodeEndpoint(endpoint)]
}

function toInterval(range: Cidr): Key {
  return [range.base, addressToHex(range.base) + addressToHex(lastAddressOf(range))]
}

function declareTable({ bridges, routedClients = [] }: FirewallInputs): NftTableSpec {
  const check = gotoChain('clients')
  const sets = { uplinks: UPLINKS_SET, ...declareSets(4), ...declareSets(6) }
  const prerouting = FAMILIES.flatMap((family) => [
    // An address of the host may lie in a VIP range.
    [...loadAddress(family, 'destination'), isIn('ranges', family), isNotIn('host', family), check],
    [...loadEndpoint(family), isIn('vips', family), check],
    [...loadAddress(family, 'source'), isIn('overlay', family), gotoChain('members-only')],
  ])
  const forward = [
    [...matchAnyCtBit('state', CT_STATE.established | CT_STATE.related), ACCEPT],
    [...matchAnyCtBit('status', CT_STATUS.destinationNat), ACCEPT],
    // A peer takes whatever leaves through WireGuard for this node's own traffic.
    [...matchIfname('oifname', WIREGUARD_LINK), check],
    ...[...bridges, TUNNEL_LINK].map((prefix) => [...matchOverlayOutput(prefix), check]),
    ...FAMILIES.flatMap((family) => [
      [...loadAddress(family, 'destination'), isIn('overlay', family), check],
      // Members reach a backend on another bridge without the tunnel.
      [
        ...loadEndpoint(family),
        isIn('backends', family),
        loadIp(family, 'source'),
        isNotIn('members', family),
        check,
      ],
    ]),
  ]
  const members = [
    ...matchContainerLinks([ACCEPT]),
    // Only members can send through the VXLAN device; see `src/overlay/policy/tunnel-rules.ts`.
    [...matchIifPrefix(TUNNEL_LINK), ACCEPT],
    [...matchIfname('iifname', 'lo'), ACCEPT],
  ]
  const clients = [
    ...members,
    // The mark takes the connection through the host's firewall.
    ...routedClients.map((range) => [...matchSource(range), ...setCtMark(SERVICE_MARK), ACCEPT]),
    COUNT_AND_DROP,
  ]
  const natHook = { ...filterHook('prerouting', PRIORITY.prerouting), type: 'nat' } as const
  return {
    name: CLIENTS_TABLE,
    sets,
    chains: [
      { name: 'prerouting', hook: natHook, rules: prerouting },
      { name: 'forward', hook: filterHook('forward', PRIORITY.forward), rules: forward },
      { name: 'clients', rules: clients },
      { name: 'members-only', rules: [...members, COUNT_AND_DROP] },
    ],
  }
}

function declareSets(family: IpFamily): Record<string, NftSetSpec> {
  const { addressBytes, addressType } = NFT_FAMILIES[family]
  const addresses = { keyLength: addressBytes, keyType: addressType }
  return {
    [`ranges${family}`]: { ...addresses, isInterval: true },
    [`overlay${family}`]: { ...addresses, isInterval: true },
    [`host${family}`]: addresses,
    [`members${family}`]: addresses,
    [`vips${family}`]: declareEndpointSet(family),
    [`backends${family}`]: declareEndpointSet(family),
  }
}

function isIn(set: string, family: IpFamily) {
  return lookupInSet(`${set}${family}`)
}

function isNotIn(set: string, family: IpFamily) {
  return { ...isIn(set, family), isInverted: true } as const
}

function loadAddress(family: IpFamily, end: 'source' | 'destination'): NftRule {
  return [...matchFamily(family), loadIp(family, end)]
}

function loadEndpoint(family: IpFamily): NftRule {
  return loadServiceKey(family).key
}

function matchSource(range: Cidr): NftRule {
  const family = familyOf(range.base)
  if (range.prefixLength === 0) return matchFamily(family)
  return [...loadAddress(family, 'source'), ...matchCidr(range)]
}

/** Matches by name, so that a new network is closed from its first packet. `m-lan` may be an uplink. */
function matchOverlayOutput(prefix: string): NftRule {
  const register = FIRST_REGISTER
  return [
    { expr: 'meta', key: 'oifname', dreg: register },
    { expr: 'cmp', op: 'eq', sreg: register, bytes: Buffer.from(prefix).toString('hex') },
    { expr: 'meta', key: 'oifname', dreg: register },
    { ...lookupInSet('uplinks'), isInverted: true },
  ]
}
