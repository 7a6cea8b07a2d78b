/**
 * The reconcile target of the WireGuard device: its link, its key and its peers. The routes through the
 * device belong to `../vxlan`.
 *
 * If the kernel lacks WireGuard, the daemon creates a file, for which `navstar-wireguard.path` starts
 * `wireguard-go`. That process thus runs outside the daemon's sandbox, and outlives the daemon.
 */
import { existsSync } from 'node:fs'
import { rm, writeFile } from 'node:fs/promises'
import type { DaemonContext } from '../../base/context.ts'
import { ignoreError, NavstarError } from '../../base/errors.ts'
import { PROGRAM_DIRECTORIES } from '../../base/exec.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import { type NetNamespace, openNamespace } from '../../kernel/namespace.ts'
import { assertApplied } from '../../kernel/operation.ts'
import { type OwnedObjects, toOwnedObject } from '../../kernel/owned.ts'
import { kernelHasIpv6 } from '../../kernel/procfs.ts'
import type { Link, LinkAddress, RouteOperation } from '../../kernel/routes.ts'
import type { WireguardDevice, WireguardPeer } from '../../kernel/wireguard.ts'
import { addressBitsOf, formatCidr } from '../../model/cidr.ts'
import { familyOf, type Ip, isIpv4 } from '../../model/ip.ts'
import {
  MIN_IPV6_MTU,
  TUNNEL_LINK,
  TUNNEL_LINKS,
  WIREGUARD_LINK,
  WIREGUARD_PORT,
} from '../../model/network.ts'
import { computeWireguardMtu } from '../vxlan/devices.ts'

/** **Source:** `packaging/units/navstar-wireguard.path` */
const REQUEST_PATH = '/run/navstar/wireguard-go'
const SOCKET_PATH = `/run/wireguard/${WIREGUARD_LINK}.sock`
const START = { attempts: 100, intervalMs: 50 } as const

const SYSCTLS = new Map([
  // An ICMP error quotes decrypted payload. With the VTEP address as its source, it returns through WireGuard.
  ['ipv4/icmp_errors_use_inbound_ifaddr', '1'],
  // A packet can arrive through one tunnel while the route to its sender uses the other, or the underlay.
  ...TUNNEL_LINKS.map((link) => [`ipv4/conf/${link}/rp_filter`, '2'] as const),
  [`ipv6/conf/${WIREGUARD_LINK}/disable_ipv6`, '0'],
])

export type Implementation = 'the kernel’s WireGuard' | 'wireguard-go'

/** Returns the WireGuard that this host would use, or undefined if it has none. */
export async function findWireguard(): Promise<Implementation | undefined> {
  const host = await openNamespace()
  if (await host.wireguard.isInKernel().finally(() => host.close())) return 'the kernel’s WireGuard'
  const isInstalled = PROGRAM_DIRECTORIES.some((each) => existsSync(`${each}/wireguard-go`))
  return isInstalled ? 'wireguard-go' : undefined
}

export interface DesiredPeers {
  readonly privateKey: string
  readonly peers: readonly WireguardPeer[]
  /** While this is false, no peer and no allowed IP is removed. */
  readonly hasAllPeers: boolean
}

interface DesiredDevice extends DesiredPeers {
  readonly nodeIp: Ip | undefined
  /** This node's VTEP addresses. The device has them too, so that its packets get them as their source. */
  readonly addresses: readonly Ip[] | undefined
}

export type DeviceChange =
  | { readonly kind: 'create' }
  | { readonly kind: 'sysctl'; readonly name: string; readonly value: string }
  | { readonly kind: 'link'; readonly operation: RouteOperation }
  | { readonly kind: 'configure'; readonly link: Link; readonly change: WireguardDevice }

/** Returns the settings and the peers that differ, or undefined if none do. */
export function diffDevice(
  { privateKey, peers, hasAllPeers }: DesiredPeers,
  observed: WireguardDevice,
): WireguardDevice | undefined {
  const others = new Map(observed.peers.map((peer) => [peer.publicKey, peer]))
  const changed = peers.flatMap((peer) => diffPeer(peer, others.get(peer.publicKey), hasAllPeers))
  for (const { publicKey } of peers) others.delete(publicKey)
  const removed = hasAllPeers ? [...others.keys()] : []
  const change = {
    ...(observed.privateKey !== privateKey && { privateKey }),
    ...(observed.port !== WIREGUARD_PORT && { port: WIREGUARD_PORT }),
    peers: [...removed.map((publicKey) => ({ publicKey, isRemoved: true })), ...changed],
  }
  return change.privateKey || change.port || change.peers.length > 0 ? change : undefined
}

function diffPeer(
  desired: WireguardPeer,
  observed: WireguardPeer | undefined,
  mayPrune: boolean,
): readonly WireguardPeer[] {
  const wanted = new Set(desired.allowedIps?.map(formatCidr))
  const present = new Set(observed?.allowedIps?.map(formatCidr))
  if (mayPrune && !present.isSubsetOf(wanted)) return [{ ...desired, replacesAllowedIps: true }]
  const isCurrent =
    desired.endpoint === observed?.endpoint &&
    desired.keepaliveSeconds === observed?.keepaliveSeconds &&
    wanted.isSubsetOf(present)
  return isCurrent ? [] : [desired]
}

/** The share of the time that a large cluster may spend on reading and comparing all peers. */
const MAX_BUSY_SHARE = 0.1
/** Each change causes another read, so a setting that the device does not keep must not cause a busy loop. */
const MIN_PAUSE_MS = 20

export class DeviceSync implements Reconcilable<DeviceChange> {
  /** As last read. It is empty while the link is down. */
  observed: WireguardDevice = { peers: [] }
  readonly #ctx: Pick<DaemonContext, 'clock' | 'scope'>
  readonly #kernel: NetNamespace
  readonly #desired: () => DesiredDevice
  #link: Link | undefined
  #tunnelMtu = MIN_IPV6_MTU
  #addresses: readonly LinkAddress[] = []
  #sysctls: ReadonlyMap<string, string> = new Map()

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'scope'>,
    kernel: NetNamespace,
    desired: () => DesiredDevice,
  ) {
    this.#ctx = ctx
    this.#kernel = kernel
    this.#desired = desired
  }

  get implementation(): Implementation | undefined {
    return this.#link && (this.#link.kind === 'tun' ? 'wireguard-go' : 'the kernel’s WireGuard')
  }

  async observe(): Promise<void> {
    const { routes, sysctls, wireguard } = this.#kernel
    const links = await routes.links()
    const link = links.find(({ name }) => name === WIREGUARD_LINK)
    this.#link = link
    this.#tunnelMtu = links.find(({ name }) => name === TUNNEL_LINK)?.mtu ?? MIN_IPV6_MTU
    this.#addresses = (await routes.addresses()).filter(
      ({ linkIndex, scope }) => linkIndex === link?.index && scope === 0,
    )
    this.#sysctls = await sysctls.read([...SYSCTLS.keys()])
    this.observed = link?.isUp ? await wireguard.read(link) : { peers: [] }
  }

  plan(): readonly DeviceChange[] {
    const link = this.#link
    if (link === undefined) return [{ kind: 'create' }]
    const desired = this.#desired()
    const change = diffDevice(desired, this.observed)
    const sysctls = [...SYSCTLS].filter(
      ([name, value]) => (this.#sysctls.get(name) ?? value) !== value,
    )
    return [
      ...(change ? [{ kind: 'configure', link, change } as const] : []),
      ...sysctls.map(([name, value]) => ({ kind: 'sysctl', name, value }) as const),
      ...this.#planLink(link, desired).map((operation) => ({ kind: 'link', operation }) as const),
    ]
  }

  #planLink(link: Link, desired: DesiredDevice): readonly RouteOperation[] {
    const present = this.#addresses.map(({ address }) => address)
    const { nodeIp, addresses = present } = desired
    const mtu = nodeIp ? computeWireguardMtu(this.#tunnelMtu, nodeIp) : link.mtu
    const missing = addresses
      .filter((address) => !present.includes(address) && (isIpv4(address) || kernelHasIpv6()))
      .map((address) => ({
        linkIndex: link.index,
        address,
        prefixLength: addressBitsOf(familyOf(address)),
        scope: 0,
      }))
    const surplus = this.#addresses.filter(({ address }) => !addresses.includes(address))
    return [
      ...missing.map((address) => ({ kind: 'addAddress', address }) as const),
      ...surplus.map((address) => ({ kind: 'deleteAddress', address }) as const),
      ...(link.isUp && link.mtu === mtu
        ? []
        : [{ kind: 'setLink', index: link.index, mtu, isUp: true } as const]),
    ]
  }

  /** The caller must read the device again afterwards. */
  async apply(changes: readonly DeviceChange[]): Promise<readonly NavstarError[]> {
    for (const each of changes) {
      if (each.kind === 'create') await this.#create()
      else if (each.kind === 'link') await this.#change(each.operation)
      else if (each.kind === 'sysctl') await this.#kernel.sysctls.write(each.name, each.value)
      else await this.#kernel.wireguard.change(each.link, each.change)
    }
    return []
  }

  pauseAfterRoundMs({ planMs }: { readonly planMs: number }): number {
    return Math.max(MIN_PAUSE_MS, planMs / MAX_BUSY_SHARE)
  }

  async #create(): Promise<void> {
    const { clock, scope } = this.#ctx
    const attempt = 'create the WireGuard device'
    const found = await findWireguard()
    if (found === undefined) throw new NavstarError('ENCRYPTION_UNSUPPORTED', { attempt })
    if (found !== 'wireguard-go')
      return this.#change({ kind: 'addLink', name: WIREGUARD_LINK, linkKind: 'wireguard' })
    // Without the package, the directory is missing, and the hint below applies.
    await writeFile(REQUEST_PATH, '').catch(ignoreError('ENOENT'))
    for (let count = 0; count < START.attempts; count++) {
      if (existsSync(SOCKET_PATH) && (await findLink(this.#kernel))) return
      await clock.sleep(START.intervalMs, { signal: scope.signal })
    }
    throw new NavstarError('ENCRYPTION_UNSUPPORTED', {
      attempt,
      cause: 'wireguard-go does not start',
      hint: `See journalctl -u navstar-wireguard. Without the package, run: wireguard-go ${WIREGUARD_LINK}`,
    })
  }

  async #change(operation: RouteOperation): Promise<void> {
    assertApplied(`set up ${WIREGUARD_LINK}`, await this.#kernel.routes.applyRoutes([operation]))
  }
}

async function findLink({ routes }: NetNamespace): Promise<Link | undefined> {
  return (await routes.links()).find(({ name }) => name === WIREGUARD_LINK)
}

/** Yields the device for `navstar host reset`. `wireguard-go` exits when its link is deleted. */
export async function* findWireguardDevice(host: NetNamespace): OwnedObjects {
  const link = await findLink(host)
  if (link === undefined) return
  const { name, remove } = toOwnedObject(host, `link ${link.name}`, [
    { kind: 'deleteLink', index: link.index },
  ])
  yield { name, remove: () => rm(REQUEST_PATH, { force: true }).then(remove) }
}
