/**
 * The policy reconciler. Each round updates the nftables table, then corrects the sysctls that
 * overlay networks need, and finally flushes the UDP conntrack entries that a changed port mapping
 * has made stale.
 */
import { type NavstarError, toNavstarError } from '../../base/errors.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import type { ConntrackFilter } from '../../kernel/conntrack.ts'
import { type HostLink, readLinks } from '../../kernel/host-links.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import {
  addressToHex,
  NFT_FAMILIES,
  type NftElements,
  type NftSetContents,
} from '../../kernel/nftables-sets.ts'
import { ManagedNftTable, type NftTableChange, planElements } from '../../kernel/nftables-table.ts'
import type { Link, RtnetlinkApi } from '../../kernel/routes.ts'
import type { SysctlApi } from '../../kernel/sysctls.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip, type IpFamily, readIp } from '../../model/ip.ts'
import { bridgeNameOf, type Network } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'
import { type BoundaryChange, BoundarySync } from './boundary.ts'
import { buildNodeElements, buildPolicySets } from './elements.ts'
import { FORWARDING_SYSCTLS, ForwardingGuard } from './forwarding.ts'
import { type PolicyInputs, type PolicySnapshot, snapshotPolicy } from './model.ts'
import { buildOverlayTable } from './ruleset.ts'

/**
 * One change to the kernel: an nftables update, a sysctl write or a conntrack flush. The `kind`
 * values are also metric labels.
 */
export type PolicyChange =
  | NftTableChange
  | BoundaryChange
  | { readonly kind: 'forwarding'; readonly change: NftTableChange }
  | { readonly kind: 'setting'; readonly setting: SysctlDrift }
  | { readonly kind: 'endFlows'; readonly flows: readonly ConntrackFilter[] }

type PolicyKernel = Pick<
  NetNamespace,
  'nftables' | 'routes' | 'sysctls' | 'conntrack' | 'pollSettings'
>

const SETTINGS_INTERVAL_MS = 600

/**
 * The protocol number of routes learned from IPv6 router advertisements (RTPROT_RA).
 *
 * **Source:** linux/rtnetlink.h
 */
const PROTOCOL_ROUTER_ADVERTISEMENT = 9

const MAX_PEERS_WITHOUT_PAUSE = 200
const MAX_PLANNING_SHARE = 0.02
const MAX_PAUSE_MS = 3000

/**
 * Keeps the overlay's nftables table and the required sysctls correct. It also deletes stale UDP
 * conntrack entries after a container's port mapping has changed.
 */
export class PolicySync implements Reconcilable<PolicyChange> {
  readonly #kernel: PolicyKernel
  readonly #inputs: PolicyInputs
  readonly #onSetting: () => void
  readonly #guard: ForwardingGuard
  readonly #boundary: BoundarySync | undefined
  #uplinks: readonly Link[] = []
  #poll: { readonly wanted: string; readonly end: () => void } | undefined
  readonly #table: ManagedNftTable
  /**
   * True if the overlay's nftables table may have changed in the kernel, so that this object's copy
   * of it must be read again.
   */
  #generation = -1
  #links: readonly HostLink[] | undefined
  /**
   * The nodes to which the VXLAN devices had tunnels when the nftables table was found missing or
   * outdated, as after an upgrade. Their packets stay accepted until the peers are fully loaded.
   */
  #inheritedNodes: NftElements = new Map()
  /** The new node IPs that {@link admitNodes} has not written yet. */
  readonly #nodesToAdmit: Ip[] = []
  #isAdmitting = false
  #advertised: ReadonlySet<number> = new Set()
  #wrongSettings: readonly SysctlDrift[] = []
  #facts: PolicySnapshot | undefined
  /**
   * The inputs from which the cached snapshot `#facts` was computed: networks, subnets, containers,
   * peers and host addresses. The snapshot is recomputed when one of them changes.
   */
  #sources: readonly unknown[] = []
  /**
   * The desired overlay policy that was last found to match the kernel's nftables table. The
   * comparison is skipped until the desired policy changes.
   */
  #settled: PolicySnapshot | undefined

  /** `onSetting` is called repeatedly while a required sysctl has the wrong value. */
  constructor(kernel: PolicyKernel, inputs: PolicyInputs, onSetting: () => void) {
    this.#onSetting = onSetting
    this.#kernel = kernel
    this.#inputs = inputs
    const usesIpvs = inputs.host?.usesIpvs ?? false
    this.#table = new ManagedNftTable(kernel.nftables, buildOverlayTable({ usesIpvs }))
    this.#guard = new ForwardingGuard(kernel)
    this.#boundary =
      inputs.host?.boundary && new BoundarySync(kernel.nftables, inputs.host.boundary)
  }

  /**
   * The current snapshot of networks, subnets, containers and peers. It is undefined while they are
   * loading, and the kernel must not be changed during that time.
   */
  get facts(): PolicySnapshot | undefined {
    const { networks, ownSubnets, attachments, peers } = this.#inputs
    const snapshots = [networks, ownSubnets, attachments, peers].map(({ snapshot }) => snapshot)
    const { rangesInUse, trackingNeeds } = this.#inputs.host ?? {}
    const sources = [
      ...snapshots,
      rangesInUse?.snapshot,
      trackingNeeds?.snapshot,
      this.#inputs.encryption?.snapshot,
      this.#links,
      this.#inputs.nodeIp(),
    ]
    if (sources.some((source, index) => source !== this.#sources[index])) {
      this.#sources = sources
      this.#facts = this.#links && snapshotPolicy(this.#inputs, this.#links)
    }
    return this.#facts
  }

  /** Forces a new dump of the nftables table, after a possible external change. */
  invalidateTable(): void {
    this.#table.isStale = true
  }

  async observe(): Promise<void> {
    const { nftables, routes } = this.#kernel
    if (this.#table.isStale) {
      // Read the nftables generation counter before the table, so that the next periodic check
      // detects a change made while the table was being read.
      this.#generation = await nftables.generation()
      await this.#guard.readTable()
      await this.#table.read()
      await this.#boundary?.read()
    }
    const links = await readLinks(routes, this.#inputs.nodeIp())
    const needsInheritedNodes = !this.#table.isIntact && !this.#inputs.peers.snapshot.isComplete
    this.#inheritedNodes = buildNodeElements(
      needsInheritedNodes ? await listTunnelPeers(routes, links) : [],
    )
    this.#links = links
    this.#uplinks = links.filter(({ role }) => role === 'uplink')
    const learned = await routes.routes(PROTOCOL_ROUTER_ADVERTISEMENT)
    this.#advertised = new Set(learned.flatMap(({ linkIndex }) => linkIndex ?? []))
    await this.#readSettings()
  }

  plan(): readonly PolicyChange[] {
    const { facts } = this
    if (facts === undefined) return []
    // Forwarding is restricted before it is enabled.
    const settings = [
      ...this.#guard.plan(this.#uplinks).map((change) => ({ kind: 'forwarding', change }) as const),
      ...this.#wrongSettings.map((setting) => ({ kind: 'setting', setting }) as const),
    ]
    if (facts === this.#settled) return settings
    const programmed = this.#table.isIntact
      ? this.#table.elements
      : new Map([...this.#table.elements, ...this.#inheritedNodes])
    // If there are no overlay networks, the nftables table is deleted, so that the host does not
    // need conntrack.
    const isNeeded = facts.networks.length > 0
    const elements = isNeeded
      ? addStaleFlows(buildPolicySets(facts, programmed), programmed)
      : undefined
    // A missing boundary is the most urgent. One from the boot isolates the networks until it is replaced.
    const { first = [], last = [] } = Object.groupBy(
      this.#boundary?.plan(facts, this.#links ?? []) ?? [],
      ({ table }) => (table.exists ? 'last' : 'first'),
    )
    const changes = [...first, ...this.#table.plan(elements), ...last]
    const flows = staleFlowFilters(elements ?? new Map())
    if (changes.length === 0 && flows.length === 0) this.#settled = facts
    return [
      ...changes,
      ...settings,
      ...(flows.length > 0 ? [{ kind: 'endFlows', flows } as const] : []),
    ]
  }

  /**
   * Returns how long to pause before the next update of the nftables rules. Computing an update is
   * expensive in a large cluster, because it compares the addresses of all nodes. The pause limits
   * the CPU usage while many nodes join or leave.
   */
  pauseAfterRoundMs({ planMs }: { readonly planMs: number }): number {
    return this.#isLargeCluster ? Math.min(planMs / MAX_PLANNING_SHARE, MAX_PAUSE_MS) : 0
  }

  get #isLargeCluster(): boolean {
    return this.#inputs.peers.snapshot.rows.size > MAX_PEERS_WITHOUT_PAUSE
  }

  /**
   * Accepts VXLAN from these peers at once, without waiting for the pause between rounds to end.
   * Routes to a new node are installed immediately, and its replies would be dropped meanwhile.
   */
  async admitNodes(changed: Iterable<NodeId>): Promise<void> {
    if (!this.#isLargeCluster || !this.#table.isIntact) return
    const { rows } = this.#inputs.peers.snapshot
    for (const node of changed) {
      const nodeIp = rows.get(node)?.nodeIp
      if (nodeIp === undefined) continue
      const admitted = this.#table.elements.get(`nodes${familyOf(nodeIp)}`)
      if (!admitted?.has(addressToHex(nodeIp))) this.#nodesToAdmit.push(nodeIp)
    }
    if (this.#isAdmitting) return
    this.#isAdmitting = true
    while (this.#nodesToAdmit.length > 0) {
      const elements = buildNodeElements(this.#nodesToAdmit.splice(0))
      // The next round adds the same elements again, and reports the error if that fails too.
      await this.#kernel.nftables
        .transaction(planElements(this.#table.declaration, new Map(), elements))
        .catch(() => undefined)
    }
    this.#isAdmitting = false
  }

  async apply(operations: readonly PolicyChange[]): Promise<readonly NavstarError[]> {
    const errors: NavstarError[] = []
    for (const operation of operations) {
      try {
        await this.#run(operation)
      } catch (error) {
        errors.push(toNavstarError(error, `change ${operation.kind} of overlay networks`))
        this.#table.isStale = true
        // If the nftables update failed, skip the sysctls: `route_localnet` must not be enabled
        // without the rule that keeps containers from reaching 127.0.0.1, nor forwarding without
        // its restriction.
        if (operation.kind === 'table' || operation.kind === 'forwarding') break
      }
    }
    return errors
  }

  /**
   * Returns true if the nftables table and the sysctls are still correct. Links and addresses are
   * not checked, because netlink reports their changes.
   */
  async audit(): Promise<boolean> {
    if (this.#generation !== (await this.#kernel.nftables.generation())) {
      this.#table.isStale = true
      await this.observe()
      return this.plan().length === 0
    }
    await this.#readSettings()
    return this.#wrongSettings.length === 0
  }

  async #run(operation: PolicyChange): Promise<void> {
    const { sysctls, conntrack } = this.#kernel
    switch (operation.kind) {
      case 'table': {
        await this.#table.commit(operation)
        return
      }
      case 'boundary': {
        await operation.table.commit(operation.change)
        return
      }
      case 'forwarding': {
        await this.#guard.apply(operation.change)
        return
      }
      case 'setting': {
        const { name, value } = operation.setting
        await sysctls.write(name, value)
        this.#wrongSettings = this.#wrongSettings.filter((each) => each.name !== name)
        return
      }
      case 'endFlows': {
        await conntrack.delete(operation.flows)
        const elements = new Map(
          [...this.#table.elements].filter(([set]) => !set.startsWith('ended')),
        )
        await this.#table.commit(...this.#table.plan(elements))
        return
      }
      default:
        operation satisfies never
    }
  }

  async #readSettings(): Promise<void> {
    const networks = this.facts?.networks ?? []
    const families = ([4, 6] as const).filter((family) =>
      networks.some((network) => hasFamily(network, family)),
    )
    for (const family of families) await this.#guard.guardIfDisabled(family, this.#uplinks)
    const autoconfigured = families.includes(6) ? await this.#listAutoconfiguredLinks() : []
    const desired = listRequiredSysctls(networks, this.#links ?? [], new Set(autoconfigured))
    const mismatched = await findMismatchedSysctls(this.#kernel.sysctls, desired)
    // Forwarding that was disabled a moment ago is left for the next round, which restricts it first.
    const unguarded = families.filter((family) => !this.#guard.isGuarding(family))
    this.#wrongSettings = mismatched.filter(({ name }) =>
      unguarded.every((family) => FORWARDING_SYSCTLS[family] !== name),
    )
    await this.#pollSettings(Object.fromEntries(desired.map(({ name, value }) => [name, value])))
  }

  /**
   * Returns the ifindex of each link that would accept router advertisements if navstar did not
   * need forwarding. `accept_ra=0` is kept, because a network manager then handles them itself.
   */
  async #listAutoconfiguredLinks(): Promise<number[]> {
    const external = new Set(this.#guard.isGuarding(6) ? this.#uplinks : [])
    const links = (this.#links ?? []).filter(
      (link) => external.has(link) || this.#advertised.has(link.index),
    )
    const sysctlOf = ({ name }: Link) => `ipv6/conf/${name}/accept_ra`
    const values = await this.#kernel.sysctls.read(links.map(sysctlOf))
    return links.filter((link) => values.get(sysctlOf(link)) !== '0').map(({ index }) => index)
  }

  /** Polls the sysctls, because the kernel sends no notification for most of them. */
  async #pollSettings(settings: Readonly<Record<string, string>>): Promise<void> {
    const wanted = JSON.stringify(settings)
    if (wanted === (this.#poll?.wanted ?? '{}')) return
    this.#poll?.end()
    this.#poll = undefined
    if (wanted === '{}') return
    const poll = { intervalMs: SETTINGS_INTERVAL_MS, listener: this.#onSetting }
    this.#poll = { wanted, end: await this.#kernel.pollSettings(settings, poll) }
  }
}

/** Returns the remote addresses in the FDB entries of navstar's VXLAN device. */
async function listTunnelPeers(routes: RtnetlinkApi, links: readonly Link[]): Promise<Ip[]> {
  const devices = links.filter(({ name }) => name === VXLAN_DEVICE.name).map(({ index }) => index)
  const entries = devices.length > 0 ? await routes.neighbours(devices) : []
  return entries.flatMap(({ isForwarding, address }) => (isForwarding && address ? [address] : []))
}

/** A required sysctl value, with the reason that is logged when navstar sets it. */
export interface RequiredSysctl {
  /** The path relative to `/proc/sys/net`. */
  readonly name: string
  readonly value: string
  readonly reason: string
}

/**
 * Returns the sysctl values that the overlay networks need, such as IP forwarding, in the order in
 * which they must be written. `bridge-nf-call-iptables` is not included, because the overlay works
 * with either value.
 *
 * **Source:** `Documentation/networking/ip-sysctl.rst`
 *
 * @param autoconfigured the ifindex of each link that must keep accepting router advertisements
 */
export function listRequiredSysctls(
  networks: readonly Network[],
  links: readonly Link[],
  autoconfigured: ReadonlySet<number>,
): RequiredSysctl[] {
  const bridges = networks.flatMap((network) => {
    const bridge = links.find(({ name }) => name === bridgeNameOf(network.name))
    return bridge === undefined ? [] : [{ name: bridge.name, network }]
  })
  const settings: RequiredSysctl[] = []
  if (networks.some((network) => hasFamily(network, 4))) {
    const reason = 'the host must forward container traffic'
    settings.push({ name: FORWARDING_SYSCTLS[4], value: '1', reason })
  }
  if (networks.some((network) => hasFamily(network, 6))) {
    for (const { name } of links.filter(({ index }) => autoconfigured.has(index))) {
      const reason = 'a host that forwards IPv6 would drop the routes that its routers advertise'
      settings.push({ name: `ipv6/conf/${name}/accept_ra`, value: '2', reason })
    }
    const reason = 'the host must forward container traffic'
    settings.push({ name: FORWARDING_SYSCTLS[6], value: '1', reason })
  }
  for (const { name, network } of bridges) {
    if (hasFamily(network, 4)) {
      const reason =
        'port mappings must work on 127.0.0.1; table navstar-overlay blocks containers from that address'
      settings.push({ name: `ipv4/conf/${name}/route_localnet`, value: '1', reason })
    }
    if (hasFamily(network, 6)) {
      const reason = 'containers must not become the host’s router by sending router advertisements'
      settings.push({ name: `ipv6/conf/${name}/accept_ra`, value: '0', reason })
    }
  }
  return settings
}

function hasFamily(network: Network, family: IpFamily): boolean {
  return network.ranges.some(({ cidr }) => familyOf(cidr.base) === family)
}

/** A sysctl whose current value, `found`, differs from the required one. */
export interface SysctlDrift extends RequiredSysctl {
  readonly found: string
}

/**
 * Returns the sysctls that have the wrong value. Those that this kernel lacks are skipped.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
async function findMismatchedSysctls(
  sysctls: SysctlApi,
  desired: readonly RequiredSysctl[],
): Promise<SysctlDrift[]> {
  const texts = await sysctls.read(desired.map(({ name }) => name))
  return desired.flatMap((setting) => {
    const found = texts.get(setting.name)
    return found === undefined || found === setting.value ? [] : [{ ...setting, found }]
  })
}

const NONE: NftSetContents = new Map()
const UDP = '11'

/**
 * Adds the nftables sets `ended4` and `ended6` to the desired set elements. They list the UDP flows
 * whose conntrack entries must be deleted.
 *
 * When a port mapping is added, changed or removed, conntrack keeps sending existing UDP flows to
 * the old destination. No rule uses the two sets. They keep the list in the kernel, so that a
 * daemon that crashes before deleting the entries can do so after its restart.
 */
export function addStaleFlows(wanted: NftElements, programmed: NftElements): NftElements {
  const ended = ([4, 6] as const).map((family): [string, NftSetContents] => [
    `ended${family}`,
    new Map(staleFlowKeys(family, wanted, programmed).map((key) => [key, ''])),
  ])
  return new Map([...wanted, ...ended])
}

/**
 * Lists the UDP flows that conntrack may still send to an old destination after a port mapping has
 * changed. Each flow is returned as an nftables set key that contains the host address, the host
 * port and that old destination.
 */
function staleFlowKeys(family: IpFamily, wanted: NftElements, programmed: NftElements): string[] {
  const ports = wanted.get(`ports${family}`) ?? NONE
  const before = programmed.get(`ports${family}`) ?? NONE
  const changed = [...new Set([...before.keys(), ...ports.keys()])].filter(
    (port) => isUdp(port, family) && before.get(port) !== ports.get(port),
  )
  const left = changed.flatMap((port) => {
    const container = before.get(port)
    const toHost = port + untranslated(port, family)
    return container === undefined ? [toHost] : [port + container, toHost]
  })
  const undone = [...(programmed.get(`ended${family}`) ?? NONE).keys()]
  const portLength = 2 * (NFT_FAMILIES[family].addressBytes + 8)
  const leadsThere = (key: string) => ports.get(key.slice(0, portLength)) === key.slice(portLength)
  return [...left, ...undone].filter((key) => !leadsThere(key))
}

/**
 * Builds the conntrack filters for deleting stale UDP flows. The flows are listed in the nftables
 * sets `ended4` (IPv4) and `ended6` (IPv6).
 */
export function staleFlowFilters(elements: NftElements): ConntrackFilter[] {
  return ([4, 6] as const).flatMap((family) =>
    [...(elements.get(`ended${family}`) ?? NONE).keys()].map((key) => {
      const bytes = Buffer.from(key, 'hex')
      const { addressBytes } = NFT_FAMILIES[family]
      return {
        protocol: 'udp',
        originalDestination: endpointAt(bytes, [0, addressBytes + 4], family),
        replySource: endpointAt(bytes, [addressBytes + 8, 2 * addressBytes + 8], family),
      } as const
    }),
  )
}

function isUdp(key: string, family: IpFamily): boolean {
  return key.startsWith(UDP, 2 * NFT_FAMILIES[family].addressBytes)
}

/**
 * Removes the protocol from a port mapping's nftables key, which leaves the host address and port.
 * The result is the destination of a UDP flow that was sent to the mapped port but was not DNATed.
 */
function untranslated(key: string, family: IpFamily): string {
  const end = 2 * NFT_FAMILIES[family].addressBytes
  return key.slice(0, end) + key.slice(end + 8)
}

function endpointAt(
  bytes: Buffer,
  [address, port]: readonly [number, number],
  family: IpFamily,
): Endpoint {
  const { addressBytes } = NFT_FAMILIES[family]
  return { address: readIp(bytes, address, addressBytes), port: bytes.readUInt16BE(port) }
}
