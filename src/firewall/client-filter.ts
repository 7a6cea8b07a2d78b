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
  fromContainerLinks,
  type HostLink,
  isContainerLink,
  listSubnets,
  mayChangeLinks,
  readLinks,
  UPLINKS_SET,
} from '../kernel/host-links.ts'
import { MARK_AS_SERVICE } from '../kernel/marks.ts'
import type { NetNamespace } from '../kernel/namespace.ts'
import {
  addressToHex,
  encodeEndpoint,
  encodeInterval,
  type NftElements,
  type NftSets,
  nftSet,
  setsPerFamily,
} from '../kernel/nftables-sets.ts'
import {
  ManagedNftTable,
  type NftTableChange,
  type NftTableSpec,
} from '../kernel/nftables-table.ts'
import { matchPrefix, nft, perFamily } from '../kernel/nftables-text.ts'
import { hasNftables } from '../kernel/owned.ts'
import { type Cidr, cidrContains } from '../model/cidr.ts'
import { familyOf, type Ip } from '../model/ip.ts'
import { TUNNEL_LINKS } from '../model/network.ts'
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
    this.#table = new ManagedNftTable(kernel.nftables, declareClientFilter(inputs))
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
  return [range.base, encodeInterval(range)]
}

const SETS: NftSets = {
  uplinks: UPLINKS_SET,
  ...setsPerFamily(({ address, endpoint }) => ({
    ranges: nftSet(address, 'interval'),
    overlay: nftSet(address, 'interval'),
    host: nftSet(address),
    members: nftSet(address),
    vips: nftSet(endpoint),
    backends: nftSet(endpoint),
  })),
}

export function declareClientFilter({
  bridges,
  routedClients = [],
}: Pick<FirewallInputs, 'bridges' | 'routedClients'>): NftTableSpec {
  const chains = nft`
    # Before the dataplanes (-110). The host may have an address in a VIP range.
    chain prerouting {
      type nat hook prerouting priority -130; policy accept;
      ${perFamily(
        ({ v, ip, destination }) => nft`
      ${ip} daddr @ranges${v} ${ip} daddr != @host${v} goto clients
      ${destination} @vips${v} goto clients
      ${ip} saddr @overlay${v} goto members-only`,
      )}
    }

    # Before the overlay's filter (-11) and the host's firewall.
    chain forward {
      type filter hook forward priority -12; policy accept;
      ct state established,related accept
      ct status dnat accept
      # By name, so that a new network is closed from its first packet. "m-lan" may be an uplink.
      ${[...bridges, ...TUNNEL_LINKS].map((prefix) => nft`oifname "${prefix}*" oifname != @uplinks goto clients`)}
      ${perFamily(({ v, ip }) => nft`${ip} daddr @overlay${v} goto clients`)}
      # Members reach a backend on another bridge without the tunnel.
      ${perFamily(({ v, ip, destination }) => nft`${destination} @backends${v} ${ip} saddr != @members${v} goto clients`)}
    }

    chain clients {
      jump accept-members
      # The option routed-clients. The mark takes a connection through the host's firewall.
      ${routedClients.map((prefix) => nft`${matchPrefix('saddr', prefix)} ${MARK_AS_SERVICE} accept`)}
      counter drop
    }

    chain members-only {
      jump accept-members
      counter drop
    }

    chain accept-members {
      ${fromContainerLinks(nft`accept`)}
      # The table navstar-overlay lets only members send through the VXLAN device.
      ${TUNNEL_LINKS.map((link) => nft`iifname "${link}" accept`)}
      iifname "lo" accept
    }`
  return { name: CLIENTS_TABLE, sets: SETS, chains }
}
