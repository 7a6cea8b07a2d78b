/**
 * Keeps Docker consistent with the overlay, after each comparison with Docker's state (ADR 33).
 *
 * - If `navstar setup --yes` has enabled it, each overlay network has a Docker network. That covers
 *   a Docker that is installed later, `docker network prune`, and a change of the node's subnet.
 * - An address that Docker no longer uses is released. Docker releases an address only once, and
 *   gives up if the daemon is down at that time.
 * - A container on several networks gets routes to the overlay (`container-routes.ts`).
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { type NavstarError, toNavstarError } from '../../base/errors.ts'
import { replaceFile } from '../../base/files.ts'
import type { Table } from '../../base/table.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { isUsablePrefix } from '../../kernel/procfs.ts'
import {
  type Attachment,
  type AttachmentKey,
  attachmentKeyOf,
  type ContainerIpam,
} from '../../model/attachment.ts'
import type { Cidr } from '../../model/cidr.ts'
import type { Ip } from '../../model/ip.ts'
import {
  bridgeNameOf,
  type Network,
  type NetworkName,
  type NodeSubnet,
  type SubnetKey,
} from '../../model/network.ts'
import { listNetworks as listDockerNetworks } from './api.ts'
import { routeOverlay } from './container-routes.ts'
import type { DockerSource } from './docker.ts'
import type { EngineSnapshot } from './engine.ts'
import {
  applyNetworkChange,
  isOwn,
  listDockerEndpointAddresses,
  type OverlayBridge,
  planDockerNetworks,
} from './networks.ts'

/** Returns the file whose presence tells the daemon to maintain the Docker networks. */
export function dockerNetworksMarkerPath(stateDirectory: string): string {
  return join(stateDirectory, 'docker-networks')
}

/** Makes the daemon maintain the Docker networks. */
export function writeDockerNetworksMarker(stateDirectory: string): Promise<void> {
  const text = 'While this file exists, navstar maintains its Docker networks.\n'
  return replaceFile(dockerNetworksMarkerPath(stateDirectory), text)
}

/** Adds the MTU of each network's bridge, and leaves out the prefixes that the kernel cannot use. */
export async function readOverlayBridges(
  networks: readonly Omit<OverlayBridge, 'mtu'>[],
): Promise<readonly OverlayBridge[]> {
  const host = await openNamespace()
  try {
    const mtus = new Map((await host.routes.links()).map(({ name, mtu }) => [name, mtu]))
    return networks.map(({ network, subnets }) => ({
      network,
      subnets: subnets.map((prefixes) => prefixes.filter(isUsablePrefix)),
      mtu: mtus.get(bridgeNameOf(network)),
    }))
  } finally {
    host.close()
  }
}

export interface KeeperInputs {
  readonly docker: Pick<DockerSource, 'onCompared' | 'requestComparison'>
  readonly networks: Table<NetworkName, Network>
  readonly ownSubnets: Table<SubnetKey, NodeSubnet>
  readonly vtepRanges: readonly Cidr[]
  /** True at the node's first start. If Docker then has navstar's networks, the marker was lost. */
  readonly isNewNode: boolean
  readonly addresses: Pick<ContainerIpam, 'detach'> & {
    readonly attachments: Table<AttachmentKey, Attachment>
  }
}

/** Docker lists an endpoint only some time after it has requested the endpoint's address. */
const NEW_ENDPOINT_GRACE_MS = 60_000

const MIN_CHANGE_INTERVAL_MS = 1000

type KeeperContext = Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope' | 'stateDirectory'>

/** Maintains the Docker networks and their address leases until the scope closes. */
export class NetworkKeeper {
  readonly #ctx: KeeperContext
  readonly #deps: KeeperInputs
  readonly #driver: string
  /** The time at which this daemon granted each lease. The leases of earlier daemons are absent. */
  readonly #grantedMs = new WeakMap<Attachment, number>()
  #latest: EngineSnapshot | undefined
  #mayLackMarker: boolean
  #problems: readonly NavstarError[] = []

  /** @param driver the name of navstar's IPAM driver, or undefined if it is disabled */
  constructor(ctx: KeeperContext, driver: string | undefined, deps: KeeperInputs) {
    const { clock, scope } = ctx
    const { docker, networks, ownSubnets, addresses } = deps
    this.#ctx = { ...ctx, log: ctx.log.child('docker') }
    this.#deps = deps
    this.#driver = driver ?? ''
    this.#mayLackMarker = deps.isNewNode
    if (driver === undefined) return
    const wakeup = new Wakeup()
    docker.onCompared = (snapshot) => {
      if (snapshot.facts.isPodman) return
      this.#latest = snapshot
      wakeup.wake()
    }
    scope.defer(
      addresses.attachments.onChange(({ keys, snapshot }) => {
        for (const key of keys) {
          const lease = snapshot.rows.get(key)
          if (lease !== undefined) this.#grantedMs.set(lease, clock.nowMs())
        }
      }),
    )
    for (const table of [networks, ownSubnets])
      scope.defer(table.onChange(() => docker.requestComparison()))
    docker.requestComparison()
    ctx.health.watch(
      'DOCKER_NETWORK_OUTDATED',
      () => !this.#latest?.connection.signal.aborted && this.#problems,
    )
    scope.run(async (signal) => {
      for (;;) {
        await wakeup.wait({ signal })
        if (this.#latest !== undefined) await this.#reconcile(this.#latest)
      }
    })
  }

  /**
   * Frees a fixed address for its next user. A starting Docker restarts its containers before it
   * opens its API, so only the kernel can show that the previous holder is gone.
   */
  async releaseIfAbandoned(address: Ip): Promise<void> {
    const lease = this.#listSettledLeases().find(({ attached }) =>
      attached.some((each) => each.address === address),
    )
    if (lease !== undefined && !(await isOnBridge(lease))) await this.#release(lease)
  }

  async #reconcile(engine: EngineSnapshot): Promise<void> {
    const problems: NavstarError[] = []
    const note = (error: unknown) => {
      // If Docker has stopped, its task source reports that.
      if (!engine.connection.signal.aborted) problems.push(toNavstarError(error, 'update Docker'))
    }
    await this.#routeContainers(engine)
    await this.#releaseLeakedAddresses(engine).catch(note)
    await this.#updateNetworks(engine, note).catch(note)
    for (const error of problems)
      if (!this.#problems.some(({ message }) => message === error.message))
        this.#ctx.log.warn('failed to update a Docker network', { error })
    this.#problems = problems
  }

  async #routeContainers({ multihomed }: EngineSnapshot): Promise<void> {
    const { networks, vtepRanges } = this.#deps
    const overlayRanges = [...networks.snapshot.rows.values()].flatMap(({ ranges }) => ranges)
    const ranges = [...overlayRanges.map(({ cidr }) => cidr), ...vtepRanges]
    for (const { pid, addresses } of multihomed) {
      // The container may have just stopped. Otherwise the next comparison tries again.
      await routeOverlay(pid, addresses, ranges).catch((error: unknown) =>
        this.#ctx.log.debug('failed to add routes in a container', { pid, error }),
      )
    }
  }

  async #updateNetworks(engine: EngineSnapshot, note: (error: unknown) => void): Promise<void> {
    const { log, stateDirectory } = this.#ctx
    const { networks, ownSubnets } = this.#deps
    if (this.#mayLackMarker && engine.networks.some(isOwn))
      await writeDockerNetworksMarker(stateDirectory)
    this.#mayLackMarker = false
    const isEnabled = () => existsSync(dockerNetworksMarkerPath(stateDirectory))
    if (!isEnabled() || !networks.snapshot.isComplete || !ownSubnets.snapshot.isComplete) return
    const leases = [...ownSubnets.snapshot.rows.values()]
    const bridges = await readOverlayBridges(
      [...networks.snapshot.rows.values()].map(({ name, id }) => ({
        network: name,
        subnets: leases.filter(({ networkId }) => networkId === id).map(({ subnets }) => subnets),
      })),
    )
    const plan = (snapshot: EngineSnapshot) =>
      planDockerNetworks(snapshot, bridges, this.#driver).filter(
        ({ kind }) => !['keep', 'wait', 'skip'].includes(kind),
      )
    if (plan(engine).length === 0) return
    // The snapshot may predate the changes of the previous round.
    const current = { ...engine, networks: await listDockerNetworks(engine.connection) }
    for (const change of plan(current)) {
      const { kind, name } = change
      if (!isEnabled()) return
      await applyNetworkChange(engine, change).then(
        () => log.info('changed a Docker network', { network: name, change: kind }),
        note,
      )
    }
    // Each change causes an event, and with it another round.
    await this.#ctx.clock.sleep(MIN_CHANGE_INTERVAL_MS, { signal: engine.connection.signal })
  }

  async #releaseLeakedAddresses(engine: EngineSnapshot): Promise<void> {
    const leases = this.#listSettledLeases()
    for (const [network, ofNetwork] of Map.groupBy(leases, (lease) => lease.network)) {
      const used = await listDockerEndpointAddresses(engine, network, this.#driver)
      for (const lease of ofNetwork)
        if (used !== undefined && !lease.attached.some(({ address }) => used.has(address)))
          await this.#release(lease)
    }
  }

  /** Lists Docker's leases, except those whose endpoints Docker may still be creating. */
  #listSettledLeases(): readonly Attachment[] {
    const cutoffMs = this.#ctx.clock.nowMs() - NEW_ENDPOINT_GRACE_MS
    return [...this.#deps.addresses.attachments.snapshot.rows.values()].filter(
      (lease) => lease.runtime === 'docker' && (this.#grantedMs.get(lease) ?? cutoffMs) <= cutoffMs,
    )
  }

  async #release(lease: Attachment): Promise<void> {
    const { addresses } = this.#deps
    const attachment = attachmentKeyOf(lease)
    // Docker may have requested the address again in the meantime.
    if (addresses.attachments.snapshot.rows.get(attachment) !== lease) return
    await addresses.detach(lease)
    this.#ctx.log.info('released addresses that Docker no longer uses', { attachment })
  }
}

/** True if a port of the network's bridge leads to an interface with the lease's MAC address. */
export async function isOnBridge({ network, containerId }: Attachment): Promise<boolean> {
  const host = await openNamespace()
  try {
    const links = await host.routes.links()
    const bridge = links.find(({ name }) => name === bridgeNameOf(network))
    for (const { index, kind, masterIndex } of links) {
      if (kind !== 'veth' || bridge === undefined || masterIndex !== bridge.index) continue
      // The IPAM driver derives the container id from the MAC address.
      const mac = await host.routes.vethPeerMac(index)
      if (mac !== undefined && containerId.endsWith(mac.replaceAll(':', ''))) return true
    }
    return false
  } finally {
    host.close()
  }
}
