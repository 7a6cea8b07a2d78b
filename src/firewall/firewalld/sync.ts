/**
 * Keeps navstar's accept rules in firewalld, which allows no other process to change its table.
 *
 * The rules match addresses. A zone for the tunnel would close the ports that the operator has opened,
 * and Docker binds the bridges to its own zone.
 * `client-filter.ts` checks the links instead. firewalld accepts replies and translated connections.
 */
import { existsSync } from 'node:fs'
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import { isDeepStrictEqual } from 'node:util'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { createReconciler, type Reconcilable } from '../../base/reconciler.ts'
import { type HostLink, isContainerLink, listSubnets } from '../../kernel/host-links.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import type { NftablesApi } from '../../kernel/nftables.ts'
import { hasNftables } from '../../kernel/owned.ts'
import {
  addressBitsOf,
  type Cidr,
  formatCidr,
  subtractCidrs,
  toHostPrefix,
} from '../../model/cidr.ts'
import { familyOf } from '../../model/ip.ts'
import { VXLAN_PORT, WIREGUARD_LINK } from '../../model/network.ts'
import type { ServiceAddress } from '../../model/vip.ts'
import { parseServiceKey } from '../../model/vip.ts'
import {
  type FirewallInputs,
  listOverlayPrefixes,
  type Traffic,
  type TunnelProbes,
  watchTraffic,
} from '../rules.ts'
import { listPolicyFiles, type PolicyRules, supportsPolicies, writePolicies } from './policies.ts'

/** **Source:** `packaging/units/navstar-firewalld.socket` */
const SOCKET_PATH = '/run/navstar-firewalld.sock'
const TABLE_NAME = 'firewalld'
/** Matches the rules of the policies and the jumps to the zone, which other zones do not affect. */
const OWN_RULE = /_navstar-\w+_allow"|"filter_IN_navstar"/
/** firewalld has this chain only with `StrictForwardPorts=yes`. No policy takes precedence over it. */
const STRICT_CHAIN = 'filter_FORWARD_dnat'
const MAX_BACKOFF_MS = 30_000
/** firewalld commits each rule separately, and every commit causes a read of its whole table. */
const PAUSE_MS = 200

/** @param beforeWrite makes the client filter check links; no rule is written if it rejects */
export async function startFirewalldSync(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'scope'>,
  kernel: Pick<NetNamespace, 'nftables' | 'watchTables'>,
  inputs: FirewallInputs,
  beforeWrite: () => Promise<void>,
): Promise<void> {
  const target = new FirewalldSync(
    kernel.nftables,
    () => buildPolicyRules(inputs, traffic()),
    (rules) => beforeWrite().then(() => sendRules(rules, ctx.scope.signal)),
  )
  const loop = createReconciler(ctx, target, {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'FIREWALLD_SYNC_FAILED',
    onApplied: () =>
      ctx.log.info('updated accept rules in host firewall', { firewall: 'firewalld' }),
  })
  ctx.health.watch('FIREWALLD_STRICT', () => {
    const usesDnat =
      inputs.usesDnat || inputs.routedClients?.length || inputs.published?.snapshot.rows.size
    return [target.isStrict && Boolean(usesDnat) && 'StrictForwardPorts is on']
  })
  const wake = () => target.isRunning && loop.wake()
  const traffic = watchTraffic(ctx.scope, inputs, wake)
  for (const table of [
    inputs.backends,
    inputs.links,
    inputs.rangesInUse,
    inputs.published,
    inputs.entryHosts,
  ])
    if (table) ctx.scope.defer(table.onChange(wake))
  kernel.watchTables([TABLE_NAME], () => loop.refresh())
  // The first write reloads firewalld. A script's `navstar init` must not overtake it.
  const first = listPolicyFiles().length === 0 ? loop.waitForRound() : undefined
  loop.start(ctx.scope)
  await first
}

class FirewalldSync implements Reconcilable<PolicyRules> {
  isStrict = false
  readonly #nftables: NftablesApi
  readonly #desired: () => PolicyRules
  readonly #write: (rules: PolicyRules) => Promise<void>
  /** The kernel's rules for the policies and the zone. Undefined without firewalld. */
  #observed: readonly string[] | undefined
  /** The last rules that were written, and the kernel's rules that resulted from them. */
  #written: readonly [PolicyRules, readonly string[] | undefined] | undefined

  constructor(
    nftables: NftablesApi,
    desired: () => PolicyRules,
    write: (rules: PolicyRules) => Promise<void>,
  ) {
    this.#nftables = nftables
    this.#desired = desired
    this.#write = write
  }

  get isRunning(): boolean {
    return this.#observed !== undefined
  }

  async observe(): Promise<void> {
    const isSupported = await hasNftables(this.#nftables)
    const table = isSupported ? await this.#nftables.table(TABLE_NAME) : undefined
    const own = table?.rules
      .map((rule) => JSON.stringify(rule))
      .filter((rule) => OWN_RULE.test(rule))
    const chains = table?.chains.map(({ name }) => name) ?? []
    this.isStrict = chains.includes(STRICT_CHAIN)
    this.#observed = supportsPolicies(chains) ? own?.sort() : undefined
  }

  plan(): readonly PolicyRules[] {
    if (!this.isRunning) return []
    const rules = this.#desired()
    return isDeepStrictEqual(this.#written, [rules, this.#observed]) ? [] : [rules]
  }

  async apply(operations: readonly PolicyRules[]): Promise<readonly NavstarError[]> {
    for (const rules of operations) {
      this.#written = undefined
      await this.#write(rules)
      await this.observe()
      this.#written = [rules, this.#observed]
    }
    return []
  }

  pauseAfterRoundMs(): number {
    return this.isRunning ? PAUSE_MS : 0
  }
}

/** Writes through the package's service, or directly if the daemon runs without the package. */
async function sendRules(rules: PolicyRules, signal: AbortSignal): Promise<void> {
  try {
    if (!existsSync(SOCKET_PATH)) return await writePolicies(rules)
    const reply = await text(connect({ path: SOCKET_PATH, signal }).end(JSON.stringify(rules)))
    if (reply !== 'ok') throw new Error(reply || 'navstar-firewalld gave no answer')
  } catch (cause) {
    if (signal.aborted) return
    throw new NavstarError('FIREWALL_REFUSED', {
      attempt: 'change the policies of firewalld',
      cause,
      hint: 'Run: firewall-cmd --check-config; systemctl status firewalld navstar-firewalld.socket',
    })
  }
}

function buildPolicyRules(inputs: FirewallInputs, traffic: Traffic): PolicyRules {
  const { resolver, probes, routedClients = [] } = inputs
  const links = [...(inputs.links?.snapshot.rows.values() ?? [])]
  const own = links.flatMap(({ addresses }) => addresses.map(({ address }) => address))
  const isOwn = ({ address }: ServiceAddress) => own.includes(address)
  const subnetsOf = (some: readonly HostLink[]) => some.filter(isContainerLink).flatMap(listSubnets)
  // Docker, Podman and libvirt put their bridges into zones of their own.
  const containers = subnetsOf(links.filter(({ role }) => role === 'overlay'))
  const ownPrefixes = own.map((base) => ({ base, prefixLength: addressBitsOf(familyOf(base)) }))
  const vips = [
    ...traffic.vipRanges.flatMap((range) => subtractCidrs(range, ownPrefixes)),
    ...traffic.literalVips,
  ]
  const overlay = listOverlayPrefixes(inputs)
  const forward = [
    ...overlay.map((range) => `${ruleFor(range)} ${matchSource(range)} accept`),
    ...acceptTo([...overlay, ...traffic.routedBackends]),
  ]
  const onHost = [...inputs.backends.snapshot.rows.values()].filter(isOwn)
  const wireguard = links.find(({ name }) => name === WIREGUARD_LINK)
  const input = [
    ...acceptTo(resolver.untracked),
    ...acceptTo(resolver.tracked, subnetsOf(links)),
    ...acceptTo(onHost, containers),
    ...acceptEntryHosts(
      onHost.filter(({ options }) => options?.publish),
      inputs,
    ),
    ...(probes ? [acceptProbes(probes)] : []),
    ...(wireguard ? acceptFromWireguard(wireguard, onHost) : []),
    // IPVS receives connections on the input hook.
    ...acceptTo(vips, [...containers, ...routedClients]),
    ...(inputs.usesIpvs
      ? acceptTo([...(inputs.published?.snapshot.rows.keys() ?? [])].map(parseServiceKey))
      : []),
  ]
  return {
    forward: forward.sort(),
    input: input.sort(),
    subnets: containers.map(formatCidr).sort(),
    isComplete: traffic.isComplete,
  }
}

type Destination = Cidr | ServiceAddress

/** Without `sources`, the rules accept every client. **Source:** firewalld.richlanguage(5) */
function acceptTo(destinations: readonly Destination[], sources?: readonly Cidr[]): string[] {
  return destinations.flatMap((to) => {
    const rule = ruleFor(to)
    const match =
      'base' in to
        ? `destination address="${formatCidr(to)}"`
        : `destination address="${to.address}" port port="${to.port}" protocol="${to.protocol}"`
    if (sources === undefined) return `${rule} ${match} accept`
    const ofFamily = sources.filter((from) => ruleFor(from) === rule)
    return ofFamily.map((from) => `${rule} ${matchSource(from)} ${match} accept`)
  })
}

/** Outside clients have any address, so their rules match the entry host's VTEP instead. */
function acceptEntryHosts(
  backends: readonly ServiceAddress[],
  { entryHosts }: FirewallInputs,
): string[] {
  return [...(entryHosts?.snapshot.rows.values() ?? [])].flatMap(({ nodeIp, mac }) => [
    ...acceptTo(backends, [toHostPrefix(nodeIp)]),
    ...(mac ? acceptTo(backends) : []).map((rule) =>
      rule.replace(' destination', ` source mac="${mac?.toUpperCase()}"$&`),
    ),
  ])
}

/** A rich rule cannot name a link. The overlay's own rules restrict VXLAN and the VTEP addresses. */
function acceptFromWireguard(
  { addresses }: HostLink,
  backends: readonly ServiceAddress[],
): string[] {
  const atVtep = backends.flatMap((backend) =>
    addresses
      .filter(
        ({ address, scope }) => scope === 0 && familyOf(address) === familyOf(backend.address),
      )
      .map(({ address }) => ({ ...backend, address })),
  )
  return [`rule port port="${VXLAN_PORT}" protocol="udp" accept`, ...acceptTo(atVtep)]
}

function acceptProbes({ vtepRange, port }: TunnelProbes): string {
  const to = `destination address="${formatCidr(vtepRange)}" port port="${port}" protocol="tcp"`
  return `${ruleFor(vtepRange)} ${matchSource(vtepRange)} ${to} accept`
}

function ruleFor(end: Destination): string {
  return `rule family="ipv${familyOf('base' in end ? end.base : end.address)}"`
}

function matchSource(range: Cidr): string {
  return `source address="${formatCidr(range)}"`
}
