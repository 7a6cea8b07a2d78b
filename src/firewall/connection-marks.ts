/**
 * Marks the connections of local containers to services, so that the host's firewall can accept
 * exactly those. A firewall cannot recognize them by itself: the eBPF socket hooks replace the VIP
 * before the first packet exists, so the connection looks like a direct one to the backend.
 *
 * The table `inet navstar-firewall` exists only while a firewall drops by default and the host has
 * a container link. Its chain has the type `nat`, so it sees only the first packet of a connection.
 */
import type { DaemonContext } from '../base/context.ts'
import { onNodeIpChange } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import {
  createReconciler,
  POLL_INTERVAL_MS,
  type Reconcilable,
  type Reconciler,
} from '../base/reconciler.ts'
import {
  BRIDGE_PREFIXES,
  buildUplinkElements,
  fromContainerLinks,
  type HostLink,
  isContainerLink,
  mayChangeLinks,
  readLinks,
  UPLINKS_SET,
} from '../kernel/host-links.ts'
import { MARK_AS_SERVICE } from '../kernel/marks.ts'
import type { NetNamespace } from '../kernel/namespace.ts'
import type { NftOperation } from '../kernel/nftables.ts'
import {
  addressToHex,
  encodeEndpoint,
  type NftElements,
  nftSet,
  setsPerFamily,
  toIntervalSets,
} from '../kernel/nftables-sets.ts'
import {
  ManagedNftTable,
  type NftTableChange,
  type NftTableSpec,
} from '../kernel/nftables-table.ts'
import { nft, perFamily } from '../kernel/nftables-text.ts'
import { hasNftables } from '../kernel/owned.ts'
import { type Cidr, cidrContains } from '../model/cidr.ts'
import { familyOf, type Ip } from '../model/ip.ts'
import type { ServiceAddress } from '../model/vip.ts'
import type { FilterChain } from './host-table.ts'
import { type TrafficSources, watchUnusedVipPrefixes } from './rules.ts'

export const MARKS_TABLE = 'navstar-firewall'

/** The state from which the marked destinations are computed. */
export interface MarkInputs
  extends Pick<TrafficSources, 'services' | 'backends' | 'vipRanges' | 'rangesInUse' | 'bridges'> {
  readonly nodeIp: () => Ip | undefined
  /** The resolver's endpoints that conntrack sees. */
  readonly resolvers: readonly ServiceAddress[]
  /** Returns the roles of the chains that drop by default, or undefined if they are unknown. */
  readonly denyingRoles: () => ReadonlySet<FilterChain['role']> | undefined
}

type Kernel = Pick<NetNamespace, 'routes' | 'nftables' | 'watch'>

const MAX_BACKOFF_MS = 30_000
/** The share of the daemon's time that computing the set may take while backends keep changing. */
const MAX_PLANNING_SHARE = 0.1

/** Maintains the table until the scope closes. The caller wakes the loop when the firewalls change. */
export function startConnectionMarks(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'scope'>,
  kernel: Kernel,
  inputs: MarkInputs,
): Pick<Reconciler<NftOperation>, 'wake'> {
  const vipPrefixes = watchUnusedVipPrefixes(ctx.scope, inputs, () => loop.refresh())
  const target = new ConnectionMarkSync(kernel, inputs, vipPrefixes)
  const loop = createReconciler(ctx, target, {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'MARK_SYNC_FAILED',
    driftMessage: 'the connection marks for the host firewall were changed externally',
  })
  const hasFirewall = () => (inputs.denyingRoles()?.size ?? 0) > 0
  for (const table of [inputs.services, inputs.backends])
    ctx.scope.defer(table.onChange(() => hasFirewall() && loop.wake()))
  let hadFirewall = false
  kernel.watch((event) => {
    const { kind, subject } = event
    if (!hasFirewall()) return
    if (kind === 'nftables' || kind === 'chains') loop.invalidate(`${kind} ${subject}`)
    else if (mayChangeLinks(event)) loop.refresh()
  })
  onNodeIpChange(ctx, inputs.nodeIp, () => loop.refresh(), POLL_INTERVAL_MS)
  loop.start(ctx.scope)
  return {
    wake: () => {
      // Links are not watched without a firewall, so they are read again when one appears.
      if (hadFirewall === hasFirewall()) loop.wake()
      else loop.refresh()
      hadFirewall = hasFirewall()
    },
  }
}

class ConnectionMarkSync implements Reconcilable<NftTableChange> {
  hasLostObjects = false
  readonly #kernel: Kernel
  readonly #inputs: MarkInputs
  readonly #vipPrefixes: () => readonly Cidr[]
  readonly #table: ManagedNftTable
  #links: readonly HostLink[] = []
  #hasNftables = false

  constructor(kernel: Kernel, inputs: MarkInputs, vipPrefixes: () => readonly Cidr[]) {
    this.#kernel = kernel
    this.#inputs = inputs
    this.#vipPrefixes = vipPrefixes
    this.#table = new ManagedNftTable(kernel.nftables, CONNECTION_MARKS)
  }

  async observe(): Promise<void> {
    const { routes, nftables } = this.#kernel
    this.#links = await readLinks(routes, this.#inputs.nodeIp())
    this.#hasNftables ||= await hasNftables(nftables)
    const existed = this.#table.exists
    if (this.#hasNftables) await this.#table.read()
    // Every read of the firewalls wakes this loop, which must not excuse a deleted table.
    this.hasLostObjects = existed && !this.#table.exists
  }

  plan(): readonly NftTableChange[] {
    const roles = this.#inputs.denyingRoles()
    if (!this.#hasNftables || roles === undefined) return []
    return this.#table.plan(this.#buildElements(roles, this.#table.elements))
  }

  async apply(changes: readonly NftTableChange[]): Promise<readonly NavstarError[]> {
    await this.#table.commit(...changes)
    return []
  }

  pauseAfterRoundMs({ planMs }: { readonly planMs: number }): number {
    return planMs / MAX_PLANNING_SHARE
  }

  /** Returns undefined if the table is not needed. */
  #buildElements(
    roles: ReadonlySet<FilterChain['role']>,
    programmed: NftElements,
  ): NftElements | undefined {
    const { services, backends, bridges } = this.#inputs
    const uplinks = buildUplinkElements(this.#links)
    const links = this.#links.filter((link) => isContainerLink(link) && !link.masterIndex)
    if (roles.size === 0 || links.length === 0) return undefined
    const isComplete = services.snapshot.isComplete && backends.snapshot.isComplete
    const sets = new Map([['uplinks', new Map(uplinks)]])
    for (const family of [4, 6] as const) {
      const name = `services${family}`
      sets.set(name, new Map(isComplete ? [] : programmed.get(name)))
      sets.set(`host${family}`, new Map())
    }
    for (const { address } of this.#links.flatMap(({ addresses }) => addresses))
      sets.get(`host${familyOf(address)}`)?.set(addressToHex(address), '')
    // Listing every backend of the cluster is expensive, and only necessary for containers whose
    // outgoing traffic no other rule accepts. Docker accepts that of its own bridges.
    const accepted = [...bridges, ...BRIDGE_PREFIXES.docker]
    const hasBlockedLink = links.some(({ name }) => !accepted.some((each) => name.startsWith(each)))
    const inputs = { ...this.#inputs, vipRanges: this.#vipPrefixes() }
    for (const endpoint of listEndpoints(inputs, roles.has('forward') && hasBlockedLink))
      sets.get(`services${familyOf(endpoint.address)}`)?.set(encodeEndpoint(endpoint), '')
    return new Map([...sets, ...toIntervalSets('ranges', inputs.vipRanges)])
  }
}

/** Lists the destinations to mark, apart from the VIP ranges. */
function* listEndpoints(
  { services, backends, vipRanges, resolvers }: MarkInputs,
  includesRemoteBackends: boolean,
): Iterable<ServiceAddress> {
  yield* resolvers
  for (const backend of backends.snapshot.rows.values()) {
    yield backend
    if (backend.local) yield { ...backend.local, protocol: backend.protocol }
  }
  for (const service of services.snapshot.rows.values()) {
    const { protocol } = service
    if (!vipRanges.some((range) => cidrContains(range, service.address))) yield service
    if (!includesRemoteBackends) continue
    for (const { address, port } of service.backends) yield { address, port, protocol }
  }
}

export const CONNECTION_MARKS: NftTableSpec = {
  name: MARKS_TABLE,
  sets: {
    uplinks: UPLINKS_SET,
    ...setsPerFamily(({ address, endpoint }) => ({
      services: nftSet(endpoint),
      ranges: nftSet(address, 'interval'),
      host: nftSet(address),
    })),
  },
  chains: nft`
    # Before the dataplane translates VIPs (-110).
    chain prerouting {
      type nat hook prerouting priority -120; policy accept;
      ${fromContainerLinks(nft`goto from-container`)}
    }

    # The mark takes a connection through the host's firewall. The host may have an address in a VIP range.
    chain from-container {
      ${perFamily(
        ({ v, ip, destination }) => nft`
      ${destination} @services${v} ${MARK_AS_SERVICE}
      ${ip} daddr @ranges${v} ${ip} daddr != @host${v} ${MARK_AS_SERVICE}`,
      )}
    }`,
}
