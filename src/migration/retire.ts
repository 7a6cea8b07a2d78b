/**
 * Retires the dataplane of dcos-net (ADR 39): open connections continue, and
 * each kernel object is swept once none depends on it. Every pass starts from the kernel's state, so a
 * restart of the daemon loses nothing. The link `minuteman` is deleted last, which marks the end.
 */

import { fallBack } from '../base/errors.ts'
import { COMMAND_FAILED, execCommand } from '../base/exec.ts'
import { readOptionalFile } from '../base/files.ts'
import { DCOS_LINKS } from '../kernel/host-links.ts'
import {
  formatIpvsEndpoint,
  type IpvsOperation,
  ipvsServiceKey,
  type ObservedIpvsService,
} from '../kernel/ipvs.ts'
import { listSocketAddresses } from '../kernel/listeners.ts'
import type { NetNamespace } from '../kernel/namespace.ts'
import { ManagedNftTable } from '../kernel/nftables-table.ts'
import { assertApplied } from '../kernel/operation.ts'
import { type Link, OWN_PROTOCOLS, type Route, type RouteOperation } from '../kernel/routes.ts'
import { type Cidr, cidrContains, parseCidr, subtractCidrs } from '../model/cidr.ts'
import { type Ip, isIpv4 } from '../model/ip.ts'
import { isPassivePhase, type MigrationPhase } from '../model/migration.ts'
import { buildFlowElements, buildFlowTable, type IpvsFlow, parseIpvsFlows } from './ipvs-flows.ts'

/** The VXLAN device, which navstar adopts. */
export const VTEP_LINK = 'vtep1024'
/** `RTPROT_BOOT`, the protocol of all routes of dcos-net. */
const PROTOCOL_BOOT = 3
const RULE_OF_DCOS_NET = { protocol: PROTOCOL_BOOT, priority: 32_765 } as const
const LOCAL_TABLE = 255
/** Routes the overlay networks' traffic to nodes. Each network has a rule that selects it. */
export const NODE_ROUTING_TABLE = 42
/** Matches the iptables rules for the IPVS services, by their comment or ipset. */
const IPTABLES_RULE = /Minuteman-IPVS-IPTables-masquerade-rule|--match-set dcos-l4lb(-ipv6)? /
const IPSETS = ['dcos-l4lb', 'dcos-l4lb-ipv6']

/** The kernel objects of dcos-net. All methods throw if the kernel cannot be read or changed. */
export class DcosNetDataplane {
  readonly #kernel: NetNamespace
  readonly #vipRanges: readonly Cidr[]

  constructor(kernel: NetNamespace, vipRanges: readonly Cidr[]) {
    this.#kernel = kernel
    this.#vipRanges = vipRanges
  }

  /** Lists the IPVS services of dcos-net, without those of other programs. */
  async readServices(): Promise<readonly ObservedIpvsService[]> {
    const { ipvs } = this.#kernel
    if ((await ipvs.version()) === undefined) return []
    const isVip = await this.#readVipTest()
    return (await ipvs.observe()).filter(
      ({ key, scheduler }) => scheduler === 'wlc' && isVip(key.address),
    )
  }

  async readFlows(): Promise<readonly IpvsFlow[]> {
    const flows = parseIpvsFlows((await readOptionalFile('/proc/net/ip_vs_conn')) ?? '')
    const isVip = await this.#readVipTest()
    return flows.filter(({ vip }) => isVip(vip.address))
  }

  /** Updates the table that protects these flows, and deletes it if there are none. */
  async protect(flows: readonly IpvsFlow[], phase: MigrationPhase): Promise<void> {
    const table = new ManagedNftTable(this.#kernel.nftables, buildFlowTable(phase))
    const elements =
      flows.length === 0 || isPassivePhase(phase) ? undefined : buildFlowElements(flows)
    await table.read()
    await table.commit(...table.plan(elements))
  }

  /**
   * Removes the objects that no connection needs. dcos-net must be stopped, and navstar must have
   * programmed its VIPs and tunnels.
   *
   * @param open the connections of IPVS that have not closed
   */
  async sweep(open: readonly IpvsFlow[], nodeIp: Ip): Promise<void> {
    const { ipvs, routes } = this.#kernel
    const idle = planIdleDeletions(await this.readServices(), open)
    if (idle.length > 0) assertApplied('remove idle IPVS services', await ipvs.apply(idle))
    const inUse = new Set([...open.map(({ vip }) => vip.address), ...(await listSocketAddresses())])
    const vipRoutes = await this.#readVipRoutes()
    const changes = [
      ...vipRoutes.flatMap((route) => planVipRouteRemoval(route, nodeIp, inUse)),
      ...(await this.#planTunnelDuplicates()),
    ]
    assertApplied('remove routes of dcos-net', await routes.applyRoutes(changes))
    const index = await this.#findLink(DCOS_LINKS.vips)
    if (open.length > 0 || index === undefined || (await this.#readVipRoutes()).length > 0) return
    await removeIptablesRules()
    // Without its mark on the device, navstar does not program the tunnels.
    const vtep = (await this.#findAdoptedVtep())?.index ?? -1
    const stale = planStaleTunnelRoutes(
      (await routes.routes(PROTOCOL_BOOT)).filter(({ linkIndex }) => linkIndex === vtep),
    )
    assertApplied(
      `remove ${DCOS_LINKS.vips}`,
      await routes.applyRoutes([...stale, { kind: 'deleteLink', index }]),
    )
  }

  /**
   * Takes navstar's mark off the VXLAN device and the rules for table 42, so that `navstar host reset`
   * leaves them to dcos-net. dcos-net adds a rule only at its start, and only if no such rule exists.
   */
  async releaseVtep(): Promise<void> {
    const { routes } = this.#kernel
    const link = await this.#findAdoptedVtep()
    if (link === undefined) return
    const rules = (await routes.rules()).filter(({ table }) => table === NODE_ROUTING_TABLE)
    const theirs = new Set(rules.filter((rule) => !isOwn(rule)).map(({ source }) => source))
    const changes = rules
      .filter(({ source }) => !theirs.has(source))
      .map((rule): RouteOperation => ({ kind: 'addRule', rule: { ...rule, ...RULE_OF_DCOS_NET } }))
      .concat({ kind: 'setLink', index: link.index, alias: 'dcos-net' })
    assertApplied(`release ${VTEP_LINK}`, await routes.applyRoutes(changes))
  }

  async #findAdoptedVtep(): Promise<Link | undefined> {
    const links = await this.#kernel.routes.links()
    return links.find(({ name, alias }) => name === VTEP_LINK && alias === 'navstar')
  }

  async #findLink(name: string): Promise<number | undefined> {
    return (await this.#kernel.routes.links()).find((link) => link.name === name)?.index
  }

  /** An IPv6 VIP has two routes: one on `minuteman`, and a local one on `lo`. */
  async #readVipRoutes(): Promise<readonly Route[]> {
    const index = await this.#findLink(DCOS_LINKS.vips)
    if (index === undefined) return []
    const all = await this.#kernel.routes.routes(PROTOCOL_BOOT)
    const vips = new Set(all.filter(({ linkIndex }) => linkIndex === index).map(addressOf))
    return all.filter(
      (route) =>
        route.linkIndex === index || (route.table === LOCAL_TABLE && vips.has(addressOf(route))),
    )
  }

  /** A service that ended while dcos-net was restarting stays in IPVS without a route. */
  async #readVipTest(): Promise<(address: Ip) => boolean> {
    const routed = new Set((await this.#readVipRoutes()).map(addressOf))
    return (address) =>
      routed.has(address) || this.#vipRanges.some((range) => cidrContains(range, address))
  }

  /** Plans the removal of the routes and rules of table 42 for which navstar has its own. */
  async #planTunnelDuplicates(): Promise<readonly RouteOperation[]> {
    const split = <T extends { table: number; protocol?: number }>(all: readonly T[]) => {
      const inTable = all.filter(({ table }) => table === NODE_ROUTING_TABLE)
      return [
        inTable.filter(isOwn),
        inTable.filter(({ protocol = 0 }) => protocol <= PROTOCOL_BOOT),
      ] as const
    }
    const [ownRoutes, theirRoutes] = split(await this.#kernel.routes.routes())
    const destinations = new Set(ownRoutes.map(({ destination }) => destination))
    const routes = theirRoutes.filter(({ destination }) => destinations.has(destination))
    // One rule of navstar can cover several networks.
    const [ownRules, theirRules] = split(await this.#kernel.routes.rules())
    const sources = ownRules.flatMap(({ source = '' }) => parseCidr(source) ?? [])
    const rules = theirRules.filter(({ source = '' }) => {
      const prefix = parseCidr(source)
      return prefix !== undefined && subtractCidrs(prefix, sources).length === 0
    })
    return [
      ...routes.map((route) => ({ kind: 'deleteRoute', route }) as const),
      ...rules.map((rule) => ({ kind: 'deleteRule', rule }) as const),
    ]
  }
}

function isOwn({ protocol = 0 }: { readonly protocol?: number }): boolean {
  return OWN_PROTOCOLS.includes(protocol)
}

/**
 * Plans the removal of the routes to nodes that only dcos-net remembers. In table 42, such a route would
 * take precedence over navstar's route to a new node with the same address.
 */
function planStaleTunnelRoutes(routes: readonly Route[]): RouteOperation[] {
  const vteps = new Set(
    routes.filter(({ table }) => table === NODE_ROUTING_TABLE).map(({ gateway }) => gateway),
  )
  return routes
    .filter(({ gateway }) => vteps.has(gateway))
    .map((route) => ({ kind: 'deleteRoute', route }))
}

function addressOf({ destination }: Route): Ip {
  return destination.slice(0, destination.indexOf('/')) as Ip
}

/** Plans the deletion of the services and destinations that have no open connection. */
function planIdleDeletions(
  services: readonly ObservedIpvsService[],
  open: readonly IpvsFlow[],
): readonly IpvsOperation[] {
  const byService = Map.groupBy(open, ({ protocol, vip }) => ipvsServiceKey({ protocol, ...vip }))
  return services.flatMap(({ key, destinations }): IpvsOperation[] => {
    const flows = byService.get(ipvsServiceKey(key))
    if (flows === undefined) return [{ kind: 'deleteService', key }]
    const used = new Set(flows.map(({ backend }) => formatIpvsEndpoint(backend)))
    return destinations
      .filter((each) => !used.has(formatIpvsEndpoint(each)))
      .map(({ address, port }) => ({ kind: 'deleteDestination', key, endpoint: { address, port } }))
  })
}

/**
 * With dcos-net's IPv4 route, the host's sockets use the VIP as their source address, and cannot send
 * without that route. It therefore first gets the node IP as its source, and is deleted in a later pass.
 */
function planVipRouteRemoval(route: Route, nodeIp: Ip, inUse: ReadonlySet<Ip>): RouteOperation[] {
  if (isIpv4(addressOf(route)) && route.preferredSource === undefined)
    return [{ kind: 'replaceRoute', route: { ...route, preferredSource: nodeIp } }]
  return inUse.has(addressOf(route)) ? [] : [{ kind: 'deleteRoute', route }]
}

/** A command that is missing, or a table that the kernel lacks, has no objects to remove. */
async function removeIptablesRules(): Promise<void> {
  for (const command of ['iptables', 'ip6tables']) {
    const saved = await execCommand(`${command}-save`, ['-t', 'nat']).catch(
      fallBack('', ...COMMAND_FAILED),
    )
    const deletions = saved
      .split('\n')
      .filter((line) => IPTABLES_RULE.test(line))
      .map((line) => line.replace('-A', '-D'))
    if (deletions.length > 0)
      await execCommand(
        `${command}-restore`,
        ['--noflush'],
        `*nat\n${deletions.join('\n')}\nCOMMIT\n`,
      )
  }
  const sets = (
    await execCommand('ipset', ['list', '-name']).catch(fallBack('', ...COMMAND_FAILED))
  ).split('\n')
  for (const name of IPSETS) if (sets.includes(name)) await execCommand('ipset', ['destroy', name])
}
