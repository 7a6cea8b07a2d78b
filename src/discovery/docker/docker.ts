/**
 * The task source for containers. It connects to Docker and Podman, whichever the host has, merges
 * their tasks, and reconnects as needed. While an engine is down, its tasks stay in service until
 * their processes end.
 */
import { existsSync, realpathSync, statSync } from 'node:fs'
import { pollUntil } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { syncRows, Table } from '../../base/table.ts'
import type { HostLink } from '../../kernel/host-links.ts'
import type { DockerEndpoint } from '../../model/attachment.ts'
import { toDnsName } from '../../model/dns-name.ts'
import { parseTaskKey, type TaskExit } from '../../model/task.ts'
import { DOCKER_SOCKET, PODMAN_SOCKET } from '../config.ts'
import { type SourcePast, TaskSource } from '../source.ts'
import { type DockerContainer, inspectContainer, isEngineDown, listEngineSockets } from './api.ts'
import { type ContainerTask, EngineMirror, type EngineSnapshot } from './engine.ts'
import {
  hasProcessEnded,
  identifyContainerProcess,
  identifyProcessInFile,
  type ProcessId,
} from './processes.ts'
import type { PortTarget } from './published-ports.ts'

type DockerContext = Pick<DaemonContext, 'clock' | 'log' | 'scope'>

const RECONNECT_MS = 2000
/** A stopping engine closes its API first, and then stops its containers within about this time. */
const SHUTDOWN_MS = 30_000
/** The interval at which the containers' processes are checked during that time. */
const SHUTDOWN_POLL_MS = 100
const FIND_TIMEOUT_MS = 1500
const MAX_EXITS = 8
const SHORT_ID_LENGTH = 12
const DOCKERD_PID_FILE = '/run/docker.pid'

/** The tasks of the container engines, and the state of Docker for the upkeep of its networks. */
export class DockerSource extends TaskSource {
  connectedSockets: readonly string[] = []
  /** Called after each comparison with an engine's state. */
  onCompared: ((snapshot: EngineSnapshot) => void) | undefined
  readonly mirrors: EngineMirror[] = []
  /** The published ports of all containers, including those of Mesos and Nomad. */
  readonly publishedPorts: Table<string, PortTarget> = new Table()
  /** The names that Docker's resolver answers on this host, by Compose project or other scope. */
  readonly localNames: Table<string, readonly string[]> = new Table()
  /** The interfaces of all containers on overlay bridges, by endpoint id. */
  readonly endpoints: Table<string, DockerEndpoint> = new Table()

  /** The latest containers that were tasks and failed, oldest first. */
  exits: readonly TaskExit[] = []

  /** Finds a running container by its name or id, even one that is no task. An engine that fails has none. */
  async findContainer(
    name: string,
  ): Promise<{ readonly name: string; readonly pid: number } | undefined> {
    // An engine would also take a short name such as `db` for the prefix of an id.
    const isNamed = ({ Id, Name }: DockerContainer) =>
      Name.replace(/^\//, '') === name || (name.length >= SHORT_ID_LENGTH && Id.startsWith(name))
    if (!/^\w[\w.-]*$/.test(name)) return undefined
    for (const socketPath of this.connectedSockets) {
      const connection = { socketPath, signal: AbortSignal.timeout(FIND_TIMEOUT_MS) }
      // An engine that fails to answer is reported as a task source, and the next one may have the name.
      const found = await inspectContainer(connection, name).catch(() => undefined)
      const process =
        found && isNamed(found) && identifyContainerProcess(found.Id, found.State.Pid ?? 0)
      if (process) return { name: found.Name.replace(/^\//, ''), pid: process.pid }
    }
    return undefined
  }

  /** The VIPs whose short names Docker answers itself on this host, e.g. `web.blog`. */
  get shadowedVips(): readonly string[] {
    const all = [...this.tasks.snapshot.rows.values()].flatMap(({ namespace, shadowedVips = [] }) =>
      shadowedVips.map((name) => `${toDnsName(name)}.${toDnsName(namespace)}`),
    )
    return [...new Set(all)].sort()
  }

  override get origin(): string {
    return this.connectedSockets.join(' and ') || super.origin
  }

  /** Starts a comparison with each connected engine. */
  requestComparison(): void {
    for (const mirror of this.mirrors) mirror.requestComparison()
  }
}

/** The latest result of reading one engine. */
interface EngineState {
  readonly socketPath: string
  tasks: readonly ContainerTask[]
  /** Undefined until the first attempt has ended. */
  isConnected: boolean | undefined
  problem: NavstarError | undefined
}

/**
 * Watches the containers until `ctx.scope` closes. An undefined `dockerHost` disables this source.
 */
export function watchDocker(
  ctx: DockerContext,
  dockerHost: string | undefined,
  {
    savedTasks = [],
    readLinks = async () => [],
  }: SourcePast & Partial<Pick<FollowerDependencies, 'readLinks'>> = {},
): DockerSource {
  const source = new DockerSource(ctx, 'docker', dockerHost)
  if (dockerHost === undefined) return source.disable()
  const sockets = listEngineSockets(dockerHost)
  const socketOf = ({ engine = '' }: ContainerTask) =>
    sockets.includes(engine) ? engine : dockerHost
  const engines = sockets.map((socketPath): EngineState => {
    const tasks = savedTasks.filter((task) => socketOf(task) === socketPath)
    return { socketPath, tasks, isConnected: undefined, problem: undefined }
  })
  const publish = (): void => {
    if (engines.some(({ isConnected }) => isConnected === undefined)) return
    const ports = source.mirrors.flatMap(({ publishedPorts }) => publishedPorts)
    syncRows(source.publishedPorts, new Map(ports))
    syncRows(source.localNames, new Map(source.mirrors.flatMap(({ localNames }) => localNames.all)))
    source.replace(engines.flatMap(({ tasks }) => tasks))
    const connected = engines.filter(({ isConnected }) => isConnected)
    source.connectedSockets = connected.map(({ socketPath }) => socketPath)
    source.hasResponded ||= connected.length > 0
    const failed = engines.find(
      ({ problem, tasks }) => problem && (!isEngineDown(problem.cause) || tasks.length > 0),
    )
    if (failed?.problem) source.fail(failed.problem)
    else source.succeed(connected.length > 0 ? 'current' : 'absent')
  }
  for (const engine of engines) {
    const follower = new EngineFollower(ctx, engine, { source, publish, readLinks })
    ctx.scope.run((signal) => follower.run(signal))
  }
  return source
}

interface FollowerDependencies {
  readonly source: DockerSource
  /** Merges the states of all engines into the source. */
  readonly publish: () => void
  readonly readLinks: () => Promise<readonly HostLink[]>
}

/** Keeps an {@link EngineState} up to date, whether the engine runs or not. */
class EngineFollower {
  readonly #ctx: DockerContext
  readonly #state: EngineState
  readonly #deps: FollowerDependencies
  readonly #mirror: EngineMirror
  /** The dockerd that served the latest connection, if its pid file names it. */
  #dockerd: ProcessId | undefined
  /** Identifies the socket file of the latest connection. systemd keeps it while Docker is stopped. */
  #socketVersion: string | undefined
  #disconnectedMs = Number.NEGATIVE_INFINITY

  constructor(ctx: DockerContext, state: EngineState, deps: FollowerDependencies) {
    this.#ctx = ctx
    this.#state = state
    this.#deps = deps
    this.#mirror = new EngineMirror(ctx, deps.readLinks, {
      onTasks: (inspected, problem, unreadIds) => {
        const saved = state.tasks.filter(({ id }) => unreadIds.some((each) => each.startsWith(id)))
        const tasks = [...inspected, ...saved]
        if (!state.isConnected && state.socketPath === DOCKER_SOCKET) {
          this.#dockerd = identifyProcessInFile(DOCKERD_PID_FILE)
          this.#socketVersion = readFileVersion(state.socketPath)
        }
        Object.assign(state, { tasks, problem, isConnected: true })
        deps.publish()
      },
      onCompared: (snapshot) => deps.source.onCompared?.(snapshot),
      onExit: (exit) => {
        deps.source.exits = [...deps.source.exits, exit].slice(-MAX_EXITS)
        ctx.log.warn('container exited', { task: parseTaskKey(exit.key).name, code: exit.code })
      },
      onEndpoints: () => {
        const all = deps.source.mirrors.flatMap(({ endpoints }) => endpoints)
        syncRows(deps.source.endpoints, new Map(all))
      },
    })
    deps.source.mirrors.push(this.#mirror)
  }

  async run(signal: AbortSignal): Promise<void> {
    const { clock } = this.#ctx
    const state = this.#state
    for (;;) {
      const cause = await this.#follow(signal)
      if (state.isConnected) this.#disconnectedMs = clock.nowMs()
      state.isConnected = false
      state.tasks = state.tasks.filter(({ process }) => !hasProcessEnded(process))
      this.#fail(cause)
      await this.#waitForEngine(cause, signal)
    }
  }

  /** Returns the error that ended the connection. */
  async #follow(signal: AbortSignal): Promise<NodeJS.ErrnoException> {
    const { socketPath } = this.#state
    if (!this.#hasSocket()) return engineDown('the socket does not exist')
    const ended = new AbortController()
    const end = () => ended.abort()
    signal.addEventListener('abort', end)
    const cause = await this.#mirror
      .follow({ socketPath, signal: ended.signal })
      .catch((error: NodeJS.ErrnoException) => error)
    signal.removeEventListener('abort', end)
    end()
    signal.throwIfAborted()
    return cause
  }

  /** The package podman-docker links Docker's socket to Podman's, which is then read only once. */
  #hasSocket(): boolean {
    const { socketPath } = this.#state
    if (!existsSync(socketPath)) return false
    try {
      return socketPath !== DOCKER_SOCKET || realpathSync(socketPath) !== PODMAN_SOCKET
    } catch {
      return false // The socket has just been removed.
    }
  }

  /** Removes the tasks whose processes end, until it is time to connect again. */
  async #waitForEngine(cause: NodeJS.ErrnoException, signal: AbortSignal): Promise<void> {
    const { clock } = this.#ctx
    const state = this.#state
    const startMs = clock.nowMs()
    const isShuttingDown = () => clock.nowMs() - this.#disconnectedMs < SHUTDOWN_MS
    // A dockerd that times out or returns an error is still running.
    const wasClosed = cause.code === 'ECONNRESET'
    const isDue = (): boolean => {
      const running = state.tasks.filter(({ process }) => !hasProcessEnded(process))
      if (running.length < state.tasks.length) {
        state.tasks = running
        this.#deps.publish()
      }
      if (this.#isDockerdStopped(isShuttingDown() && wasClosed)) return false
      return cause.code !== 'ENOENT' || this.#hasSocket()
    }
    while (isShuttingDown() && state.tasks.length > 0) {
      await clock.sleep(SHUTDOWN_POLL_MS, { signal })
      if (isDue() && clock.nowMs() - startMs >= RECONNECT_MS) return
    }
    await pollUntil(isDue, { clock, periodMs: RECONNECT_MS, signal })
  }

  /**
   * Returns true while the dockerd of the latest connection is shutting down or has no successor. A
   * connection to `docker.socket` would make systemd start the Docker that an operator has stopped.
   */
  #isDockerdStopped(isShuttingDown: boolean): boolean {
    if (!this.#dockerd || readFileVersion(this.#state.socketPath) !== this.#socketVersion)
      return false
    const current = identifyProcessInFile(DOCKERD_PID_FILE)
    if (current !== undefined) return isShuttingDown && current.pid === this.#dockerd.pid
    if (!isEngineDown(this.#state.problem?.cause)) this.#fail(engineDown('dockerd has stopped'))
    return true
  }

  #fail(cause: Error): void {
    const attempt = `read ${this.#state.socketPath}`
    this.#state.problem = new NavstarError('DOCKER_UNREACHABLE', { attempt, cause })
    this.#deps.publish()
  }
}

function readFileVersion(path: string): string | undefined {
  const stats = statSync(path, { throwIfNoEntry: false })
  return stats && `${stats.ino} ${stats.mtimeMs}`
}

function engineDown(message: string): NodeJS.ErrnoException {
  return Object.assign(new Error(message), { code: 'ENOENT' })
}
