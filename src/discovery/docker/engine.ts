/**
 * Mirrors the containers of one engine, Docker or Podman.
 *
 * An event makes the mirror inspect the container that it names, which is the fast path. Events get
 * lost, though, and Podman omits some. The mirror therefore also compares the engine's lists of
 * containers and networks with its own state: after connecting, after each event that may concern
 * other containers, and periodically. It inspects only containers that can be tasks, so a container
 * on which the engine hangs does not affect the others.
 */
import { networkInterfaces } from 'node:os'
import { AsyncWakeupSignal, timeToNextPeriodMs } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { type Cidr, parseCidr } from '../../model/cidr.ts'
import type { Ip } from '../../model/ip.ts'
import type { TaskWithoutAgentIp } from '../../model/task.ts'
import {
  type DockerContainer,
  type DockerContainerSummary,
  type DockerEvent,
  type DockerNetwork,
  type EngineConnection,
  type EngineFacts,
  inspectContainer,
  isEngineDown,
  listContainers,
  listNetworks,
  readEngineFacts,
  subscribeToEvents,
} from './api.ts'
import {
  BRIDGE_NAME_OPTION,
  containerToTask,
  hasVipLabels,
  isOverlayNetwork,
  isRunning,
  isStopSignal,
  networkOwnerOf,
} from './container.ts'
import { hasProcessEnded, identifyContainerProcess, type ProcessIdentity } from './processes.ts'

/** A container as a task. The extra fields are saved with it, for use while its engine is down. */
export interface ContainerTask extends TaskWithoutAgentIp {
  /** The engine's socket. The previous version does not save it. */
  readonly engine?: string
  readonly process?: ProcessIdentity
}

/** A running engine, as of its latest comparison. */
export interface EngineSnapshot {
  readonly connection: EngineConnection
  readonly facts: EngineFacts
  readonly networks: readonly DockerNetwork[]
  /** The containers that are on an overlay network and on at least one other network. */
  readonly multihomed: readonly { readonly pid: number; readonly addresses: readonly Ip[] }[]
}

/** The receivers of a mirror's results. */
export interface EngineListeners {
  /** `problem` is set while a container cannot be inspected. Its last known state remains in use. */
  onTasks(tasks: readonly ContainerTask[], problem: NavstarError | undefined): void
  onCompared(snapshot: EngineSnapshot): void
}

interface MirroredContainer {
  readonly container: DockerContainer
  readonly isStopping: boolean
  readonly process: ProcessIdentity | undefined
  /** The container's row in the list when it was inspected. Undefined after an event. */
  readonly fingerprint: string | undefined
}

/** The events of one container that have not been processed yet. */
interface PendingEvents {
  readonly hasDied: boolean
  readonly signals: ReadonlySet<string>
}

const COMPARISON_INTERVAL_MS = 10_000
/** The bridges of container engines, libvirt, LXC and Incus, which have the same addresses on every host. */
const PRIVATE_BRIDGE = /^(docker|podman|cni|cni-podman|virbr|lxcbr|lxdbr|incusbr)\d/

/** The state of one engine. It outlives connections, so that a stopping container keeps draining. */
export class EngineMirror {
  readonly #ctx: Pick<DaemonContext, 'clock'>
  readonly #listeners: EngineListeners
  readonly #containers = new Map<string, MirroredContainer>()
  readonly #pending = new Map<string, PendingEvents>()
  readonly #problems = new Map<string, NavstarError>()
  #networks: ReadonlyMap<string, DockerNetwork> = new Map()
  #hostLocalSubnets: readonly Cidr[] = []
  #isComparisonDue = true
  #wakeup = new AsyncWakeupSignal()

  constructor(ctx: Pick<DaemonContext, 'clock'>, listeners: EngineListeners) {
    this.#ctx = ctx
    this.#listeners = listeners
  }

  /** Follows the engine until the connection fails or is aborted. */
  async follow(connection: EngineConnection): Promise<never> {
    const { clock } = this.#ctx
    const events = await subscribeToEvents(connection, clock.wallMs())
    const wakeup = new AsyncWakeupSignal()
    this.#wakeup = wakeup
    const read = async (): Promise<never> => {
      for await (const event of events) if (this.#note(event)) wakeup.wake()
      throw Object.assign(new Error('the engine closed the event stream'), { code: 'ECONNRESET' })
    }
    return Promise.race([read(), this.#synchronize(connection, wakeup)])
  }

  requestComparison(): void {
    this.#isComparisonDue = true
    this.#wakeup.wake()
  }

  async #synchronize(connection: EngineConnection, wakeup: AsyncWakeupSignal): Promise<never> {
    const { clock } = this.#ctx
    const facts = await readEngineFacts(connection)
    let dueMs = 0
    for (;;) {
      if (this.#isComparisonDue || clock.nowMs() >= dueMs) {
        this.#isComparisonDue = false
        dueMs = clock.nowMs() + timeToNextPeriodMs(clock, COMPARISON_INTERVAL_MS)
        const networks = await this.#compare(connection, facts)
        this.#report(connection)
        const multihomed = this.#listMultihomed()
        this.#listeners.onCompared({ connection, facts, networks, multihomed })
      }
      const timeoutMs = Math.max(0, dueMs - clock.nowMs())
      await wakeup.wait({ signal: connection.signal, limit: { clock, timeoutMs } })
      for (const [id, events] of this.#pending) {
        this.#pending.delete(id)
        if (events.hasDied) this.#containers.delete(id)
        else await this.#inspect(connection, id, { signals: events.signals })
        // A task on an unknown network would be converted wrongly, so compare first.
        if (this.#hasUnknownNetwork(id, facts)) this.#isComparisonDue = true
        else this.#report(connection)
      }
    }
  }

  /** Records an event. Returns false if it cannot affect any task. */
  #note({ Type, Action, Actor: { ID: id, Attributes } }: DockerEvent): boolean {
    if (Type === 'network') {
      this.#isComparisonDue = true
      // Docker updates its list only after it has reported that a container has joined a network.
      const { container = '', name = '' } = Attributes
      const isTask = this.#containers.has(container) || isOverlayNetwork(this.#networks.get(name))
      if (container !== '' && isTask && !this.#pending.has(container))
        this.#pending.set(container, { hasDied: false, signals: new Set() })
      return true
    }
    if (['create', 'destroy', 'remove'].includes(Action)) return false
    if (!this.#containers.has(id) && !this.#pending.has(id) && !hasVipLabels(Attributes)) {
      const mayBeTask = ['start', 'restart', 'die', 'died', 'connect'].includes(Action)
      this.#isComparisonDue ||= mayBeTask
      return mayBeTask
    }
    const hasDied = ['die', 'died'].includes(Action)
    const before = this.#pending.get(id)
    const signals = new Set(hasDied ? [] : before?.signals)
    if (Action === 'kill' && !before?.hasDied) signals.add(Attributes['signal'] ?? '')
    this.#pending.set(id, { hasDied, signals })
    return true
  }

  /** Reads the engine's lists, and inspects the containers that differ from the mirror. */
  async #compare(connection: EngineConnection, facts: EngineFacts): Promise<DockerNetwork[]> {
    const summaries = await listContainers(connection)
    const networks = await listNetworks(connection)
    this.#networks = facts.isRootless ? new Map() : indexNetworks(networks, facts)
    this.#hostLocalSubnets = await listHostLocalSubnets(networks)
    const relevant = selectRelevant(summaries, this.#networks)
    for (const id of new Set([...this.#containers.keys(), ...this.#problems.keys()])) {
      if (relevant.has(id)) continue
      // The list can lag behind an event, so only an inspection removes a task.
      if (this.#containers.has(id)) await this.#inspect(connection, id, {})
      const mirrored = this.#containers.get(id)
      if (!mirrored || !this.#toTask(mirrored) || this.#problems.has(id)) this.#forget(id)
    }
    for (const [id, summary] of relevant) {
      const [known, fingerprint] = [this.#containers.get(id), fingerprintOf(summary)]
      // Podman's list does not show the result of a health check.
      const isUncertain =
        known?.isStopping ||
        hasProcessEnded(known?.process) ||
        (facts.isPodman && known?.container.State.Health?.Status)
      if (known?.fingerprint !== fingerprint || isUncertain)
        await this.#inspect(connection, id, { fingerprint })
    }
    return networks
  }

  async #inspect(
    connection: EngineConnection,
    id: string,
    { signals, fingerprint }: { signals?: ReadonlySet<string>; fingerprint?: string },
  ): Promise<void> {
    try {
      const container = await inspectContainer(connection, id)
      const known = this.#containers.get(id)
      this.#problems.delete(id)
      if (container === undefined || !isRunning(container)) return this.#forget(id)
      const isSameRun = known?.container.State.StartedAt === container.State.StartedAt
      const isSignalled = [...(signals ?? [])].some((each) => isStopSignal(container, each))
      this.#containers.set(id, {
        container,
        isStopping: (known === undefined || isSameRun) && (isSignalled || !!known?.isStopping),
        process:
          (isSameRun ? known?.process : undefined) ??
          identifyContainerProcess(id, container.State.Pid ?? 0),
        fingerprint,
      })
    } catch (cause) {
      if (isEngineDown(cause) || connection.signal.aborted) throw cause
      const attempt = `inspect container ${id.slice(0, 12)}`
      this.#problems.set(id, new NavstarError('DOCKER_UNREACHABLE', { attempt, cause }))
    }
  }

  #forget(id: string): void {
    this.#containers.delete(id)
    this.#problems.delete(id)
  }

  /** True if a container uses a network, or another container's network, that the mirror lacks. */
  #hasUnknownNetwork(id: string, { isRootless }: EngineFacts): boolean {
    const container = this.#containers.get(id)?.container
    if (container === undefined) return false
    if (networkOwnerOf(container.HostConfig.NetworkMode)) return !this.#findOwner(container)
    const names = Object.keys(container.NetworkSettings.Networks ?? {})
    return !isRootless && names.some((name) => !this.#networks.has(name))
  }

  #findOwner({ HostConfig }: DockerContainer): DockerContainer | undefined {
    const reference = networkOwnerOf(HostConfig.NetworkMode)
    if (reference === undefined) return undefined
    const all = [...this.#containers.values()].map(({ container }) => container)
    return all.find(({ Id, Name }) => refersTo(reference, Id, [Name]))
  }

  #toTask({ container, isStopping }: MirroredContainer): TaskWithoutAgentIp | undefined {
    return containerToTask(container, isStopping, {
      networks: this.#networks,
      hostLocalSubnets: this.#hostLocalSubnets,
      networkOwner: this.#findOwner(container),
    })
  }

  #listMultihomed(): EngineSnapshot['multihomed'] {
    return [...this.#containers.values()].flatMap((mirrored) => {
      const { container, process } = mirrored
      if (Object.keys(container.NetworkSettings.Networks ?? {}).length < 2) return []
      const addresses = this.#toTask(mirrored)?.addresses ?? []
      return process && addresses.length > 0 ? { pid: process.pid, addresses } : []
    })
  }

  #report({ socketPath: engine, signal }: EngineConnection): void {
    signal.throwIfAborted()
    const tasks = [...this.#containers.values()].flatMap((mirrored) => {
      const [task, { process }] = [this.#toTask(mirrored), mirrored]
      return task ? { ...task, engine, ...(process && { process }) } : []
    })
    this.#listeners.onTasks(tasks, this.#problems.values().next().value)
  }
}

/** Selects the containers that can be tasks, and those whose network such a container shares. */
function selectRelevant(
  summaries: readonly DockerContainerSummary[],
  networks: ReadonlyMap<string, DockerNetwork>,
): ReadonlyMap<string, DockerContainerSummary> {
  const relevant = new Map<string, DockerContainerSummary>()
  for (const summary of summaries) {
    const reference = networkOwnerOf(summary.HostConfig?.NetworkMode)
    const owner = reference && summaries.find(({ Id, Names }) => refersTo(reference, Id, Names))
    const names = Object.keys((owner || summary).NetworkSettings?.Networks ?? {})
    const isOnOverlay = names.some((name) => isOverlayNetwork(networks.get(name)))
    if (!isOnOverlay && !hasVipLabels(summary.Labels)) continue
    relevant.set(summary.Id, summary)
    if (owner) relevant.set(owner.Id, owner)
  }
  return relevant
}

function refersTo(reference: string, id: string, names?: readonly string[] | null): boolean {
  return reference === id || !!names?.includes(`/${reference}`)
}

/** Summarises a container's row. A restart shows in it as a new endpoint id. */
function fingerprintOf({ Names, State, Status, NetworkSettings }: DockerContainerSummary): string {
  const health = /\(.*\)/.exec(Status ?? '')?.[0]
  return JSON.stringify([Names, State, health, NetworkSettings])
}

/** Podman lists its default network as `bridge`, but its containers name it `podman`. */
function indexNetworks(networks: readonly DockerNetwork[], { isPodman }: EngineFacts) {
  const byName = new Map(networks.map((network) => [network.Name, network]))
  const defaultNetwork = isPodman ? byName.get('bridge') : undefined
  return defaultNetwork ? new Map([['podman', defaultNetwork], ...byName]) : byName
}

/** Returns the subnets of the host's bridges for containers and virtual machines. */
async function listHostLocalSubnets(networks: readonly DockerNetwork[]): Promise<readonly Cidr[]> {
  const bridges = networks.filter((each) => each.Driver === 'bridge' && !isOverlayNetwork(each))
  const nameOf = ({ Options }: DockerNetwork) => Options?.[BRIDGE_NAME_OPTION] ?? ''
  const hasCustomName = bridges.map(nameOf).some((name) => name && !PRIVATE_BRIDGE.test(name))
  const uplinked = hasCustomName ? await listBridgesWithUplink() : []
  const ofEngine = bridges
    .filter((each) => !uplinked.includes(nameOf(each)))
    .flatMap(({ IPAM }) => IPAM?.Config?.map(({ Subnet }) => Subnet) ?? [])
  const ofHost = Object.entries(networkInterfaces()).flatMap(([link, addresses = []]) =>
    PRIVATE_BRIDGE.test(link) ? addresses.map(({ cidr }) => cidr) : [],
  )
  return [...ofEngine, ...ofHost].flatMap((text) => parseCidr(text ?? '') ?? [])
}

/** A Docker network with a bridge name of its own may use the bridge of the host's LAN. */
async function listBridgesWithUplink(): Promise<readonly string[]> {
  const host = await openNamespace()
  try {
    const links = await host.routes.links()
    const uplinks = links.filter(({ name }) => !name.startsWith('veth'))
    const masters = new Set(uplinks.map(({ masterIndex }) => masterIndex))
    return links.filter(({ index }) => masters.has(index)).map(({ name }) => name)
  } finally {
    host.close()
  }
}
