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
import type { Link, RouteOperation } from '../../kernel/routes.ts'
import type { WireguardDevice, WireguardPeer } from '../../kernel/wireguard.ts'
import type { Ipv4 } from '../../model/ip.ts'
import { WIREGUARD_LINK, WIREGUARD_PORT } from '../../model/network.ts'

/** **Source:** `packaging/units/navstar-wireguard.path` */
const REQUEST_PATH = '/run/navstar/wireguard-go'
const SOCKET_PATH = `/run/wireguard/${WIREGUARD_LINK}.sock`
const START = { attempts: 100, intervalMs: 50 } as const

/**
 * The VXLAN device and the clamped MSS make packets fit. The large MTU lets the others pass as well, such
 * as those of connections that are older than the encryption, and the underlay fragments them.
 */
const MTU = 16_384
/**
 * Packets from a node IP arrive on this link, although the route to that address uses another. The loose
 * reverse path filter accepts that only on a link with an address. **Source:** RFC 7600 §4.8
 */
const DUMMY_ADDRESS = { address: '192.0.0.8' as Ipv4, prefixLength: 32, scope: 254 } as const
const RP_FILTER = `ipv4/conf/${WIREGUARD_LINK}/rp_filter`

export type Implementation = 'the kernel’s WireGuard' | 'wireguard-go'

/** Returns the WireGuard that this host would use, or undefined if it has none. */
export async function findWireguard(): Promise<Implementation | undefined> {
  const host = await openNamespace()
  if (await host.wireguard.isInKernel().finally(() => host.close())) return 'the kernel’s WireGuard'
  const isInstalled = PROGRAM_DIRECTORIES.some((each) => existsSync(`${each}/wireguard-go`))
  return isInstalled ? 'wireguard-go' : undefined
}

export interface DesiredDevice {
  readonly privateKey: string
  readonly peers: readonly WireguardPeer[]
  /** While this is false, no peer is removed. */
  readonly hasAllPeers: boolean
}

export type DeviceChange =
  | { readonly kind: 'create' }
  | { readonly kind: 'link'; readonly link: Link }
  | { readonly kind: 'configure'; readonly link: Link; readonly change: WireguardDevice }

/** Returns the settings and the peers that differ, or undefined if none do. */
export function diffDevice(
  { privateKey, peers, hasAllPeers }: DesiredDevice,
  observed: WireguardDevice,
): WireguardDevice | undefined {
  const describe = ({ endpoint, addresses, keepaliveSeconds }: WireguardPeer) =>
    [endpoint, addresses, keepaliveSeconds].join()
  const others = new Map(observed.peers.map((peer) => [peer.publicKey, describe(peer)]))
  const changed = peers.filter((peer) => others.get(peer.publicKey) !== describe(peer))
  for (const { publicKey } of peers) others.delete(publicKey)
  const removed = hasAllPeers ? [...others.keys()] : []
  const change = {
    ...(observed.privateKey !== privateKey && { privateKey }),
    ...(observed.port !== WIREGUARD_PORT && { port: WIREGUARD_PORT }),
    peers: [...removed.map((publicKey) => ({ publicKey, isRemoved: true })), ...changed],
  }
  return change.privateKey || change.port || change.peers.length > 0 ? change : undefined
}

/** The share of the time that a large cluster may spend on reading and comparing all peers. */
const MAX_BUSY_SHARE = 0.1
/** Each change causes another read, so a setting that the device does not keep must not cause a busy loop. */
const MIN_PAUSE_MS = 20

export class DeviceSync implements Reconcilable<DeviceChange> {
  /** As last read. It is empty while the link is not ready. */
  observed: WireguardDevice = { peers: [] }
  readonly #ctx: Pick<DaemonContext, 'clock' | 'scope'>
  readonly #kernel: NetNamespace
  readonly #desired: () => DesiredDevice
  #link: Link | undefined
  #isLinkReady = false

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
    const link = await findLink(this.#kernel)
    const hasAddress = (await routes.addresses()).some(
      ({ linkIndex, address }) => linkIndex === link?.index && address === DUMMY_ADDRESS.address,
    )
    const isLoose = (await sysctls.read([RP_FILTER])).get(RP_FILTER) === '2'
    this.#link = link
    this.#isLinkReady = link?.isUp === true && link.mtu === MTU && hasAddress && isLoose
    this.observed = link && this.#isLinkReady ? await wireguard.read(link) : { peers: [] }
  }

  plan(): readonly DeviceChange[] {
    const link = this.#link
    if (link === undefined) return [{ kind: 'create' }]
    const change = diffDevice(this.#desired(), this.observed)
    return [
      ...(change ? [{ kind: 'configure', link, change } as const] : []),
      ...(this.#isLinkReady ? [] : [{ kind: 'link', link } as const]),
    ]
  }

  /** The caller must read the device again afterwards. */
  async apply(changes: readonly DeviceChange[]): Promise<readonly NavstarError[]> {
    for (const each of changes) {
      if (each.kind === 'create') await this.#create()
      else if (each.kind === 'link') await this.#prepare(each.link)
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

  async #prepare({ index }: Link): Promise<void> {
    const { routes, sysctls } = this.#kernel
    await sysctls.write(RP_FILTER, '2')
    // The address may exist already. If it is still missing, the next round finds that.
    await routes.applyRoutes([
      { kind: 'addAddress', address: { linkIndex: index, ...DUMMY_ADDRESS } },
    ])
    await this.#change({ kind: 'setLink', index, mtu: MTU, isUp: true })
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
