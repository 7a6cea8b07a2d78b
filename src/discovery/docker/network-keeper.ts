/**
 * Keeps Docker consistent with the overlay, after each comparison with Docker's state (ADR 33).
 *
 * - If `navstar setup --yes` has enabled it, each overlay network has a Docker network. That covers
 *   a Docker that is installed later, `docker network prune`, and a change of the node's subnet.
 * - A container on several networks gets routes to the overlay (`container-routes.ts`).
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { type NavstarError, toNavstarError } from '../../base/errors.ts'
import { replaceFile } from '../../base/files.ts'
import { runLoop, summarizeCauses } from '../../base/health.ts'
import { SerialQueue } from '../../base/state-dir.ts'
import type { Table } from '../../base/table.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { isUsablePrefix } from '../../kernel/procfs.ts'
import type { Link } from '../../kernel/routes.ts'
import type { Attachment, AttachmentKey } from '../../model/attachment.ts'
import type { Cidr } from '../../model/cidr.ts'
import { toDnsLabel } from '../../model/dns-name.ts'
import {
  bridgeNameOf,
  listProjects,
  type Network,
  type NetworkName,
  type NodeSubnet,
  type SubnetKey,
} from '../../model/network.ts'
import { type DockerNetwork, listNetworks } from './api.ts'
import { OverrideChecker } from './compose-files.ts'
import { findComposeProject } from './container.ts'
import { routeOverlay } from './container-routes.ts'
import type { DockerSource } from './docker.ts'
import type { EngineSnapshot } from './engine.ts'
import {
  applyNetworkChange,
  isOwn,
  type NetworkChange,
  planDockerNetworks,
  readDocker,
} from './networks.ts'

/** Returns the file whose presence tells the daemon to maintain the Docker networks. */
export function dockerNetworksMarkerPath(stateDirectory: string): string {
  return join(stateDirectory, 'docker-networks')
}

/** True if the daemon maintains the Docker networks. */
export function isDockerEnabled(stateDirectory: string): boolean {
  return existsSync(dockerNetworksMarkerPath(stateDirectory))
}

export interface KeeperInputs {
  readonly docker: Pick<DockerSource, 'onCompared' | 'requestComparison'>
  /** The value of `docker-host`. */
  readonly socketPath: string | undefined
  readonly networks: Table<NetworkName, Network>
  readonly ownSubnets: Table<SubnetKey, NodeSubnet>
  readonly vtepRanges: readonly Cidr[]
  /** The resolver and the VIP ranges, which recognize a project's container by its address. */
  readonly serviceRanges: readonly Cidr[]
  /** True at the node's first start. If Docker then has navstar's networks, the marker was lost. */
  readonly isNewNode: boolean
  readonly attachments: Table<AttachmentKey, Attachment>
  /** Defaults to reading the links of the process's network namespace. */
  readonly readLinks?: () => Promise<readonly Link[]>
}

/** The response of `/v1/navstar/docker/networks`. */
export interface DockerNetworksView {
  /** True once `navstar setup` has told the daemon to maintain the Docker networks. */
  readonly isEnabled: boolean
  readonly isDockerRunning: boolean
  /** Absent without Docker, and until the networks and this node's subnets have been read. */
  readonly changes?: readonly NetworkChange[]
}

const MIN_CHANGE_INTERVAL_MS = 1000
const OVERRIDE_POLL_MS = 10_000

type KeeperContext = Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope' | 'stateDirectory'>

/** Maintains the Docker networks until the scope closes. */
export class NetworkKeeper {
  readonly #ctx: KeeperContext
  readonly #deps: KeeperInputs
  readonly #serial = new SerialQueue()
  #latest: EngineSnapshot | undefined
  #mayLackMarker: boolean
  #problems: readonly NavstarError[] = []

  constructor(ctx: KeeperContext, deps: KeeperInputs) {
    const { scope } = ctx
    const { docker, networks, ownSubnets } = deps
    this.#ctx = { ...ctx, log: ctx.log.child('docker') }
    this.#deps = deps
    this.#mayLackMarker = deps.isNewNode
    const wakeup = new Wakeup()
    docker.onCompared = (snapshot) => {
      if (snapshot.facts.isPodman) return
      this.#latest = snapshot
      wakeup.wake()
    }
    for (const table of [networks, ownSubnets])
      scope.defer(table.onChange(() => docker.requestComparison()))
    docker.requestComparison()
    ctx.health.watch(
      'DOCKER_NETWORK_OUTDATED',
      () => !this.#latest?.connection.signal.aborted && this.#problems,
    )
    ctx.health.watch('CONTAINER_OUTSIDE_PROJECT', () => summarizeCauses(this.#findStrays()))
    this.#watchOverrides()
    scope.run(async (signal) => {
      for (;;) {
        await wakeup.wait({ signal })
        if (this.#latest !== undefined) await this.#reconcile(this.#latest)
      }
    })
  }

  /** Returns the changes that are due, as of the latest comparison with Docker. */
  async preview(): Promise<DockerNetworksView> {
    const engine = this.#latest?.connection.signal.aborted ? undefined : this.#latest
    return this.#toView(engine, engine && (await this.#plan(engine)))
  }

  /**
   * Maintains the Docker networks from now on, and applies the changes that are due. Returns them.
   *
   * @throws NavstarError `DOCKER_NETWORK_FAILED`, `DOCKER_UNREACHABLE`
   */
  async enable(): Promise<DockerNetworksView> {
    const { socketPath } = this.#deps
    return this.#serial.run(async () => {
      await this.#writeMarker()
      const engine = socketPath === undefined ? undefined : await readDocker(socketPath)
      const changes = engine && (await this.#plan(engine))
      const [error] = engine ? await this.#apply(engine, changes ?? []) : []
      if (error) throw error
      return this.#toView(engine, changes)
    })
  }

  /** This has a loop of its own, because a project may be on a file server that hangs. */
  #watchOverrides(): void {
    const checker = new OverrideChecker()
    const code = 'COMPOSE_OVERRIDE_OUTDATED'
    let edits: readonly string[] = []
    this.#ctx.health.watch(code, () => summarizeCauses(edits))
    runLoop(this.#ctx, { code, subject: 'files', pause: OVERRIDE_POLL_MS }, async () => {
      const prepared = listProjects(this.#deps.networks.snapshot.rows.values())
      const containers = (this.#latest?.running ?? []).filter(({ Labels }) =>
        prepared.has(toDnsLabel(findComposeProject(Labels) ?? '')),
      )
      edits = await checker.findEdits(containers)
    })
  }

  /** Describes the containers that Compose has started without their project's generated file. */
  #findStrays(): readonly string[] {
    const { running = [], networks = [], connection } = this.#latest ?? {}
    const prepared = listProjects(this.#deps.networks.snapshot.rows.values())
    const isPrepared = ({ Labels }: DockerNetwork) =>
      prepared.has(toDnsLabel(findComposeProject(Labels) ?? ''))
    const plain = networks.filter((each) => each.Driver === 'bridge' && isPrepared(each))
    return (connection?.signal.aborted ? [] : plain).flatMap(({ Name }) =>
      running
        .filter(({ NetworkSettings }) => NetworkSettings?.Networks?.[Name] !== undefined)
        .map(({ Names }) => `${Names?.[0]?.slice(1)} is on Docker’s own network ${Name}`),
    )
  }

  #toView(engine: EngineSnapshot | undefined, changes: DockerNetworksView['changes']) {
    const isEnabled = isDockerEnabled(this.#ctx.stateDirectory)
    return { isEnabled, isDockerRunning: engine !== undefined, ...(changes && { changes }) }
  }

  #writeMarker(): Promise<void> {
    const text = 'While this file exists, navstar maintains its Docker networks.\n'
    return replaceFile(dockerNetworksMarkerPath(this.#ctx.stateDirectory), text)
  }

  async #reconcile(engine: EngineSnapshot): Promise<void> {
    const { signal } = engine.connection
    await this.#routeContainers(engine)
    const errors = await this.#updateNetworks(engine).catch((error: unknown) => [error])
    // If Docker has stopped, its task source reports that.
    const problems = signal.aborted
      ? []
      : errors.map((each) => toNavstarError(each, 'update Docker'))
    for (const error of problems)
      if (!this.#problems.some(({ message }) => message === error.message))
        this.#ctx.log.warn('failed to update a Docker network', { error })
    this.#problems = problems
  }

  async #routeContainers({ multihomed }: EngineSnapshot): Promise<void> {
    const { networks, vtepRanges, serviceRanges } = this.#deps
    const overlayRanges = [...networks.snapshot.rows.values()].flatMap(({ ranges }) => ranges)
    const ranges = [...overlayRanges.map(({ cidr }) => cidr), ...vtepRanges]
    for (const { pid, addresses, isOfProject } of multihomed) {
      const routed = isOfProject ? [...ranges, ...serviceRanges] : ranges
      // The container may have just stopped. Otherwise the next comparison tries again.
      await routeOverlay(pid, addresses, routed).catch((error: unknown) =>
        this.#ctx.log.debug('failed to add routes in a container', { pid, error }),
      )
    }
  }

  async #updateNetworks(engine: EngineSnapshot): Promise<readonly unknown[]> {
    if (this.#mayLackMarker && engine.networks.some(isOwn)) await this.#writeMarker()
    this.#mayLackMarker = false
    if (!isDockerEnabled(this.#ctx.stateDirectory) || !(await this.#plan(engine))?.some(isDue))
      return []
    const errors = await this.#serial.run(async () => {
      // The snapshot may predate the changes of the previous round.
      const current = { ...engine, networks: await listNetworks(engine.connection) }
      return this.#apply(current, (await this.#plan(current)) ?? [])
    })
    // Each change causes an event, and with it another round.
    await this.#ctx.clock.sleep(MIN_CHANGE_INTERVAL_MS, { signal: engine.connection.signal })
    return errors
  }

  /** Returns undefined until the networks and this node's subnets have been read. */
  async #plan(engine: EngineSnapshot): Promise<DockerNetworksView['changes']> {
    const { networks, ownSubnets, attachments, readLinks = readHostLinks } = this.#deps
    if (!networks.snapshot.isComplete || !ownSubnets.snapshot.isComplete) return undefined
    const links = await readLinks()
    // A new bridge gets its MTU when it is brought up.
    const mtus = new Map(
      links.flatMap(({ name, mtu, isUp }) => (isUp ? [[name, mtu] as const] : [])),
    )
    const leases = Map.groupBy(ownSubnets.snapshot.rows.values(), ({ networkId }) => networkId)
    const taken = [...attachments.snapshot.rows.values()]
      .filter(({ runtime }) => runtime !== 'docker')
      .flatMap(({ attached }) => attached.map(({ address }) => address))
    const bridges = [...networks.snapshot.rows.values()].map(({ name, id, project }) => ({
      network: name,
      subnets: leases.get(id)?.map(({ subnets }) => subnets.filter(isUsablePrefix)) ?? [],
      mtu: mtus.get(bridgeNameOf(name)),
      project: project?.name,
      taken,
    }))
    return planDockerNetworks(engine, bridges)
  }

  /** Returns the errors of the changes that have failed. */
  async #apply(engine: EngineSnapshot, changes: readonly NetworkChange[]): Promise<unknown[]> {
    const { log, stateDirectory } = this.#ctx
    const errors: unknown[] = []
    for (const change of changes.filter(isDue)) {
      if (!isDockerEnabled(stateDirectory)) break
      await applyNetworkChange(engine, change).then(
        () => log.info('changed a Docker network', { network: change.name, change: change.kind }),
        (error: unknown) => errors.push(error),
      )
    }
    return errors
  }
}

async function readHostLinks(): Promise<readonly Link[]> {
  const host = await openNamespace()
  return host.routes.links().finally(() => host.close())
}

function isDue({ kind }: NetworkChange): boolean {
  return !['keep', 'wait', 'skip'].includes(kind)
}
