/**
 * Mirrors the containers of one engine, Docker or Podman.
 *
 * An event makes the mirror inspect the container that it names, which is the fast path. Events get
 * lost, though, and Podman omits some. The mirror therefore also compares the engine's lists of
 * containers and networks with its own state: after connecting, after each event that may concern
 * other containers, and periodically.
 *
 * An inspection needs the container's lock in Docker, and can hang, for example if the container was
 * paused during its health check. Inspections therefore run side by side, and an event that states
 * the new state takes effect at once.
 */
import { timeToNextPeriodMs, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { type HostLink, listSubnets } from '../../kernel/host-links.ts'
import { routesLoopbackAddresses } from '../../kernel/procfs.ts'
import type { DockerEndpoint } from '../../model/attachment.ts'
import type { LocalContainer } from '../../model/caller.ts'
import { type Cidr, parseCidr } from '../../model/cidr.ts'
import type { PortUse } from '../../model/ingress.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import type { ReportedTask, TaskExit } from '../../model/task.ts'
import {
  type ContainerSummary,
  type DockerContainer,
  type DockerEvent,
  type DockerNetwork,
  type EngineConnection,
  type EngineFacts,
  inspectContainer,
  listContainers,
  listNetworks,
  readEngineFacts,
  watchEvents,
} from './api.ts'
import {
  BRIDGE_OPTION,
  type ContainerHost,
  containerToTask,
  hasVipLabels,
  isOverlayNetwork,
  isRunning,
  isStopSignal,
  networkOwnerOf,
  PROJECT_LABEL,
  toContainerKey,
} from './container.ts'
import { EndpointMirror } from './endpoints.ts'
import { ImageLabelCache } from './image-labels.ts'
import { LocalNames } from './local-names.ts'
import { hasProcessEnded, identifyContainerProcess, type ProcessId } from './processes.ts'
import { listHostPorts, listPublishedPorts, type PortTarget } from './published-ports.ts'

/** A container as a task. The extra fields are saved with it, for use while its engine is down. */
export interface ContainerTask extends ReportedTask {
  /** The engine's socket. */
  readonly engine?: string
  readonly process?: ProcessId
}

/** A running engine, as of its latest comparison. */
export interface EngineSnapshot {
  readonly connection: EngineConnection
  readonly facts: EngineFacts
  readonly networks: readonly DockerNetwork[]
  /** The containers that are on an overlay network and on at least one other network. */
  readonly multihomed: readonly MultihomedContainer[]
  readonly running?: readonly ContainerSummary[]
}

interface MultihomedContainer {
  readonly pid: number
  /** Its overlay addresses. Those on a project's network come first. */
  readonly addresses: readonly Ip[]
  readonly isOfProject: boolean
}

/** The receivers of a mirror's results. */
export interface EngineListeners {
  /**
   * @param problem set while a container cannot be inspected. Its last known state remains in use.
   * @param unreadIds the running containers that have never been inspected successfully
   */
  onTasks(
    tasks: readonly ContainerTask[],
    problem: NavstarError | undefined,
    unreadIds: readonly string[],
  ): void
  onCompared(snapshot: EngineSnapshot): void
  onEndpoints(): void
  onExit(exit: TaskExit): void
}

interface MirroredContainer {
  readonly container: DockerContainer
  readonly isStopping: boolean
  readonly process: ProcessId | undefined
  /** The container's row in the list when it was inspected. Undefined after an event. */
  readonly fingerprint: string | undefined
}

/** The running inspection of one container. */
interface Inspection {
  /** Set if an event has arrived since the request was sent. The request is then repeated. */
  isOutdated: boolean
  /** The signals that the container received before the mirror knew it. */
  readonly signals: Set<string>
  readonly done: Promise<void>
}

/** The state of one connection to the engine. */
interface Session {
  readonly connection: EngineConnection
  readonly facts: EngineFacts
  readonly inspections: Map<string, Inspection>
  /** The task keys by container id, until the `die` event. An inspection can show the exit earlier. */
  readonly taskKeys: Map<string, ReportedTask['key']>
  readonly comparisonWakeup: Wakeup
  /** False until the first comparison has ended. No tasks are reported before that. */
  isLoaded: boolean
}

/** A comparison waits this long for each inspection, and then lets it continue in the background. */
const INSPECTION_WAIT_MS = 250
const COMPARISON_INTERVAL_MS = 10_000

/** The state of one engine. It outlives connections, so that a stopping container keeps draining. */
export class EngineMirror {
  readonly localNames: LocalNames = new LocalNames()
  readonly #ctx: Pick<DaemonContext, 'clock'>
  readonly #readLinks: () => Promise<readonly HostLink[]>
  readonly #listeners: EngineListeners
  readonly #containers = new Map<string, MirroredContainer>()
  readonly #images = new ImageLabelCache()
  readonly #problems = new Map<string, NavstarError>()
  readonly #endpoints = new EndpointMirror(() => this.#listeners.onEndpoints())
  #networks: ReadonlyMap<string, DockerNetwork> = new Map()
  #hostLocalSubnets: readonly Cidr[] = []
  #isProxyOff = false
  #session: Session | undefined
  #listed: readonly ContainerSummary[] = []

  constructor(
    ctx: Pick<DaemonContext, 'clock'>,
    readLinks: () => Promise<readonly HostLink[]>,
    listeners: EngineListeners,
  ) {
    this.#readLinks = readLinks
    this.#ctx = ctx
    this.#listeners = listeners
  }

  /** All containers of the latest comparison, including those that are no tasks. */
  get running(): readonly LocalContainer[] {
    return this.#listed.map(({ Id: id, Names, NetworkSettings }) => ({
      id,
      name: Names?.[0]?.replace(/^\//, '') ?? id,
      addresses: Object.values(NetworkSettings?.Networks ?? {})
        .flatMap((endpoint) => [endpoint?.IPAddress, endpoint?.GlobalIPv6Address])
        .flatMap((text) => parseIp(text ?? '') ?? []),
    }))
  }

  /** The containers' interfaces on overlay bridges, by endpoint id. */
  get endpoints(): readonly (readonly [string, DockerEndpoint])[] {
    return this.#endpoints.all
  }

  /** The published ports of the containers in {@link running}. */
  get publishedPorts(): readonly (readonly [string, PortTarget])[] {
    return this.#listed.flatMap((summary) => listPublishedPorts(summary, this.#surroundings))
  }

  /** The ports of the host that those containers occupy. */
  get hostPorts(): readonly PortUse[] {
    return this.#listed.flatMap(listHostPorts)
  }

  get #surroundings(): ContainerHost {
    return {
      networks: this.#networks,
      hostLocalSubnets: this.#hostLocalSubnets,
      isProxyOff: this.#isProxyOff,
    }
  }

  /** Follows the engine until the connection fails or is aborted. */
  async follow(connection: EngineConnection): Promise<never> {
    const facts = await readEngineFacts(connection)
    const events = await watchEvents(connection, this.#ctx.clock.wallMs())
    const session: Session = {
      connection,
      facts,
      inspections: new Map(),
      taskKeys: new Map(),
      comparisonWakeup: new Wakeup(),
      isLoaded: false,
    }
    this.#session = session
    const read = async (): Promise<never> => {
      for await (const event of events) {
        if (event.Type === 'network') this.#handleNetworkEvent(session, event)
        else this.#handleContainerEvent(session, event)
      }
      throw Object.assign(new Error('the engine closed the event stream'), { code: 'ECONNRESET' })
    }
    return Promise.race([read(), this.#keepComparing(session)])
  }

  requestComparison(): void {
    this.#session?.comparisonWakeup.wake()
  }

  async #keepComparing(session: Session): Promise<never> {
    const { clock } = this.#ctx
    const { connection, facts, inspections, comparisonWakeup } = session
    for (;;) {
      const networks = await this.#compare(session)
      if (!session.isLoaded) await Promise.all([...inspections.values()].map(({ done }) => done))
      connection.signal.throwIfAborted()
      session.isLoaded = true
      this.#report(session)
      const multihomed = this.#listMultihomed()
      this.#listeners.onCompared({ connection, facts, networks, multihomed, running: this.#listed })
      const timeoutMs = timeToNextPeriodMs(clock, COMPARISON_INTERVAL_MS)
      await comparisonWakeup.wait({ signal: connection.signal, limit: { clock, timeoutMs } })
    }
  }

  #handleNetworkEvent(session: Session, { Actor }: DockerEvent): void {
    // Docker updates its list only after it has reported that a container has joined a network.
    const { container = '', name = '' } = Actor.Attributes
    const network = this.#networks.get(name)
    // The comparison that follows repeats a read that has failed.
    if (network) this.#endpoints.read(session.connection, network).catch(() => undefined)
    const isTask = this.#containers.has(container) || isOverlayNetwork(network)
    if (container === '' || !isTask) this.requestComparison()
    else void this.#inspect(session, container).done.then(() => this.requestComparison())
  }

  #handleContainerEvent(session: Session, event: DockerEvent): void {
    const { Action, Actor } = event
    const { ID: id, Attributes } = Actor
    if (['create', 'destroy', 'remove'].includes(Action)) return
    const [known, running] = [this.#containers.get(id), session.inspections.get(id)]
    if (['die', 'died'].includes(Action)) {
      this.#reportExit(session, event)
      this.#forget(id)
      if (running) this.#inspect(session, id).signals.clear()
    } else if (known === undefined && running === undefined && !hasVipLabels(Attributes)) {
      if (['start', 'restart'].includes(Action)) this.requestComparison()
    } else {
      const { signals } = this.#inspect(session, id)
      if (known) this.#containers.set(id, applyEvent(known, event))
      else if (Action === 'kill') signals.add(Attributes['signal'] ?? '')
    }
    if (known) this.#report(session)
  }

  #reportExit({ taskKeys }: Session, { Actor }: DockerEvent): void {
    const { ID, Attributes } = Actor
    // A container can exit before it has been inspected.
    const labelled = hasVipLabels(Attributes)
      ? toContainerKey(Attributes['name'] ?? '', ID)
      : undefined
    const key = taskKeys.get(ID) ?? labelled
    taskKeys.delete(ID)
    const code = Number(Attributes['exitCode'] ?? Attributes['containerExitCode'])
    if (key && code > 0) this.#listeners.onExit({ key, code, atMs: this.#ctx.clock.wallMs() })
  }

  /** Reads the engine's lists, and inspects the containers that differ from the mirror. */
  async #compare(session: Session): Promise<DockerNetwork[]> {
    const { connection, facts, inspections } = session
    const summaries = await listContainers(connection)
    const networks = await listNetworks(connection)
    this.#images.retain(new Set(summaries.map(({ ImageID }) => ImageID)))
    this.#listed = await this.#withOwnLabels(connection, summaries)
    this.#hostLocalSubnets = listHostLocalSubnets(networks, await this.#readLinks())
    this.#isProxyOff = isProxyOff(networks)
    this.#networks = facts.isRootless ? new Map() : indexNetworks(networks, facts)
    const known = session.isLoaded
      ? this.#listed
      : await this.#withOwnLabels(connection, await listContainers(connection, true))
    this.localNames.update({ running: this.#listed, known }, this.#networks)
    await this.#endpoints.compare(connection, [...this.#networks.values()], summaries)
    const relevant = selectRelevant(summaries, this.#networks)
    for (const id of new Set([...this.#containers.keys(), ...this.#problems.keys()]))
      if (!relevant.has(id)) await this.#recheckUnlisted(session, id)
    for (const [id, summary] of relevant) {
      const [known, fingerprint] = [this.#containers.get(id), fingerprintOf(summary)]
      // Podman's list does not show the result of a health check.
      const isUncertain =
        known?.isStopping ||
        this.#problems.has(id) ||
        hasProcessEnded(known?.process) ||
        (facts.isPodman && known?.container.State.Health?.Status)
      if (inspections.has(id) || (known?.fingerprint === fingerprint && !isUncertain)) continue
      await this.#inspectBriefly(session, id, fingerprint)
    }
    return networks
  }

  async #withOwnLabels(connection: EngineConnection, summaries: readonly ContainerSummary[]) {
    const result: ContainerSummary[] = []
    for (const summary of summaries) {
      // One unreadable image must not stop the comparison. If it is a task's, the inspection reports it.
      const labels = await this.#images
        .split(connection, summary.ImageID, summary.Labels)
        .catch(() => undefined)
      result.push({ ...summary, Labels: labels?.own })
    }
    return result
  }

  async #readContainer(
    connection: EngineConnection,
    id: string,
  ): Promise<DockerContainer | undefined> {
    const container = await inspectContainer(connection, id)
    if (container === undefined) return undefined
    const { Image, Config } = container
    const { own, ignored } = await this.#images.split(connection, Image, Config.Labels)
    return { ...container, Config: { ...Config, Labels: own }, ignoredLabels: ignored }
  }

  /** The list can lag behind an event, so it removes no task that an inspection confirms. */
  async #recheckUnlisted(session: Session, id: string): Promise<void> {
    const mirrored = this.#containers.get(id)
    if (!mirrored || !this.#toTask(mirrored) || this.#problems.has(id)) this.#forget(id)
    else if (!session.inspections.has(id)) await this.#inspectBriefly(session, id, '')
  }

  async #inspectBriefly(session: Session, id: string, fingerprint: string): Promise<void> {
    const { promise: timeout, resolve } = Promise.withResolvers<void>()
    const cancel = this.#ctx.clock.after(INSPECTION_WAIT_MS, resolve)
    await Promise.race([this.#inspect(session, id, fingerprint).done, timeout])
    cancel()
  }

  /** Starts an inspection of a container, or makes its running inspection start again. */
  #inspect(session: Session, id: string, fingerprint?: string): Inspection {
    const running = session.inspections.get(id)
    if (running) return Object.assign(running, { isOutdated: true })
    const { connection, facts, inspections } = session
    const state = { isOutdated: false, signals: new Set<string>() }
    const isForEvent = fingerprint === undefined
    const run = async () => {
      let result: DockerContainer | NavstarError | undefined
      do {
        state.isOutdated = false
        result = await this.#readContainer(connection, id).catch((cause: unknown) => {
          const attempt = `inspect container ${id.slice(0, 12)}`
          return new NavstarError('DOCKER_UNREACHABLE', { attempt, cause })
        })
      } while (state.isOutdated && !connection.signal.aborted)
      inspections.delete(id)
      if (connection.signal.aborted) return
      if (result instanceof NavstarError) this.#problems.set(id, result)
      else if (result === undefined || !isRunning(result)) this.#forget(id)
      else this.#store(result, state.signals, fingerprint)
      // A task on an unknown network would be converted wrongly. A comparison reads the network.
      if (isForEvent && this.#hasUnknownNetwork(id, facts)) this.requestComparison()
      else this.#report(session)
    }
    const inspection = Object.assign(state, { done: run() })
    inspections.set(id, inspection)
    return inspection
  }

  #store(container: DockerContainer, signals: ReadonlySet<string>, fingerprint?: string): void {
    const { Id: id, State } = container
    const known = this.#containers.get(id)
    const sameRun = known?.container.State.StartedAt === State.StartedAt ? known : undefined
    this.#problems.delete(id)
    this.#containers.set(id, {
      container,
      isStopping:
        !!sameRun?.isStopping || [...signals].some((each) => isStopSignal(container, each)),
      process: sameRun?.process ?? identifyContainerProcess(id, State.Pid ?? 0),
      fingerprint,
    })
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

  #toTask({ container, isStopping }: MirroredContainer): ReportedTask | undefined {
    return containerToTask(container, isStopping, {
      ...this.#surroundings,
      networkOwner: this.#findOwner(container),
    })
  }

  #listMultihomed(): EngineSnapshot['multihomed'] {
    return [...this.#containers.values()].flatMap(({ container, process }) => {
      const endpoints = Object.entries(container.NetworkSettings.Networks ?? {})
      if (endpoints.length < 2) return []
      const own = endpoints.filter(([name]) => this.#networks.get(name)?.Labels?.[PROJECT_LABEL])
      const addresses = [...new Set([...own, ...endpoints])]
        .filter(([name]) => isOverlayNetwork(this.#networks.get(name)))
        .flatMap(([, endpoint]) => [endpoint?.IPAddress, endpoint?.GlobalIPv6Address])
        .flatMap((text) => parseIp(text ?? '') ?? [])
      return process && addresses.length > 0
        ? { pid: process.pid, addresses, isOfProject: own.length > 0 }
        : []
    })
  }

  #report({ connection: { socketPath: engine, signal }, isLoaded, taskKeys }: Session): void {
    if (!isLoaded || signal.aborted) return
    const tasks = [...this.#containers.values()].flatMap((mirrored) => {
      const [task, { process }] = [this.#toTask(mirrored), mirrored]
      if (task) taskKeys.set(mirrored.container.Id, task.key)
      return task ? { ...task, engine, ...(process && { process }) } : []
    })
    const unreadIds = [...this.#problems.keys()].filter((id) => !this.#containers.has(id))
    this.#listeners.onTasks(tasks, this.#problems.values().next().value, unreadIds)
  }
}

/** Applies the part of an event that needs no inspection. */
function applyEvent(known: MirroredContainer, { Action, Actor }: DockerEvent): MirroredContainer {
  const { container } = known
  const health = /^health_status: (\w+)/.exec(Action)?.[1]
  const State = {
    ...container.State,
    ...(Action === 'pause' && { Status: 'paused' }),
    ...(Action === 'unpause' && { Status: 'running' }),
    ...(health && { Health: { Status: health } }),
  }
  const isSignalled = Action === 'kill' && isStopSignal(container, Actor.Attributes['signal'])
  return {
    ...known,
    container: { ...container, State },
    isStopping: known.isStopping || isSignalled,
  }
}

/** Selects the containers that can be tasks, and those whose network such a container shares. */
function selectRelevant(
  summaries: readonly ContainerSummary[],
  networks: ReadonlyMap<string, DockerNetwork>,
): ReadonlyMap<string, ContainerSummary> {
  const relevant = new Map<string, ContainerSummary>()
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
function fingerprintOf({ Names, State, Status, NetworkSettings }: ContainerSummary): string {
  const health = /\(.*\)/.exec(Status ?? '')?.[0]
  return JSON.stringify([Names, State, health, NetworkSettings])
}

/**
 * Docker's API does not report its option `userland-proxy`. Without the proxy, Docker serves ports on
 * 127.0.0.1 by NAT, for which it sets `route_localnet` on its bridges.
 */
function isProxyOff(networks: readonly DockerNetwork[]): boolean {
  return networks
    .filter((each) => each.Driver === 'bridge' && !isOverlayNetwork(each))
    .some(({ Id, Options }) =>
      routesLoopbackAddresses(Options?.[BRIDGE_OPTION] ?? `br-${Id.slice(0, 12)}`),
    )
}

/** Podman lists its default network as `bridge`, but its containers name it `podman`. */
function indexNetworks(networks: readonly DockerNetwork[], { isPodman }: EngineFacts) {
  const byName = new Map(networks.map((network) => [network.Name, network]))
  const defaultNetwork = isPodman ? byName.get('bridge') : undefined
  return defaultNetwork ? new Map([['podman', defaultNetwork], ...byName]) : byName
}

/**
 * Returns the subnets of the host's bridges for containers and virtual machines. The engine's list
 * adds those of bridges that do not exist yet, but a network may also use the bridge to the LAN.
 */
function listHostLocalSubnets(networks: readonly DockerNetwork[], links: readonly HostLink[]) {
  const external = links.filter(({ isExternal }) => isExternal).map(({ name }) => name)
  const ofEngine = networks
    .filter((each) => each.Driver === 'bridge' && !isOverlayNetwork(each))
    .filter(({ Options }) => !external.includes(Options?.[BRIDGE_OPTION] ?? ''))
    .flatMap(
      ({ IPAM }) => IPAM?.Config?.flatMap(({ Subnet }) => parseCidr(Subnet ?? '') ?? []) ?? [],
    )
  return [...ofEngine, ...links.filter(({ role }) => role === 'container').flatMap(listSubnets)]
}
