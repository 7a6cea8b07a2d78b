/**
 * Discovers the local Docker containers that have VIP labels and converts them to tasks.
 *
 * Each connection subscribes to Docker's events, lists all containers once, and then inspects a
 * container again whenever an event names it. Request paths carry no API version, because new
 * Docker daemons reject old versions and the fields used here are the same in all of them.
 *
 * **Source:** Docker Engine API 1.41 (SystemEvents, ContainerList, ContainerInspect)
 */
import { existsSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import { constants } from 'node:os'
import { text } from 'node:stream/consumers'
import * as v from 'valibot'
import { type Clock, pollUntil } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { http } from '../../base/net.ts'
import { isIpv4, isLoopback, isWildcard, parseIp } from '../../model/ip.ts'
import { parsePort, parseProtocol } from '../../model/port.ts'
import {
  type TaskHealth,
  type TaskPort,
  type TaskWithoutAgentIp,
  taskKeyOf,
} from '../../model/task.ts'
import { parseVipLabels, splitVipLabel } from '../../model/vip-label.ts'
import { TaskSource } from '../source.ts'

const RECONNECT_MS = 2000

/**
 * Watches Docker's containers until `ctx.scope` closes, and reconnects as needed. An undefined
 * `socketPath` disables Docker discovery.
 *
 * @param isExpected returns true if Docker is known to have had containers on this host, so that a
 * missing socket is a fault
 */
export function startDockerDiscovery(
  { clock, log, scope }: Pick<DaemonContext, 'clock' | 'log' | 'scope'>,
  socketPath: string | undefined,
  savedTasks: readonly TaskWithoutAgentIp[] = [],
  isExpected: () => boolean = () => false,
): TaskSource {
  const source = new TaskSource(clock, log.child('docker'))
  if (socketPath === undefined) return source.disable()
  scope.run(async (signal) => {
    for (;;) {
      const ended = new AbortController()
      const end = () => ended.abort()
      signal.addEventListener('abort', end)
      const cause = await watchContainers(
        { socketPath, signal: ended.signal },
        source,
        clock,
      ).catch((error: NodeJS.ErrnoException) => error)
      signal.removeEventListener('abort', end)
      end()
      signal.throwIfAborted()
      // If Docker has been unreachable since startup, use the tasks that the daemon's previous run
      // saved. With Docker's live-restore option, containers keep running while dockerd is down.
      if (!source.tasks.snapshot.isComplete) source.replace(savedTasks)
      const isDown = cause.code === 'ENOENT' || cause.code === 'ECONNREFUSED'
      if (isDown && source.tasks.snapshot.rows.size === 0 && !isExpected()) source.succeed('absent')
      else
        source.fail(
          new NavstarError('DOCKER_UNREACHABLE', { attempt: `read ${socketPath}`, cause }),
        )
      const wasExpected = isExpected()
      const isDue = () =>
        cause.code !== 'ENOENT' || existsSync(socketPath) || isExpected() !== wasExpected
      await pollUntil(isDue, { clock, periodMs: RECONNECT_MS, signal })
    }
  })
  return source
}

/** Keeps the tasks in `source` in sync with Docker's containers until the connection fails. */
async function watchContainers(
  docker: Connection,
  source: TaskSource,
  clock: Clock,
): Promise<never> {
  const tasks = new Map<string, TaskWithoutAgentIp>()
  const read = async (id: string, event?: ContainerEvent) => {
    const container = event?.Action === 'die' ? undefined : await inspect(docker, id)
    const isStopping =
      tasks.get(id)?.phase === 'killing' ||
      (event?.Action === 'kill' &&
        !!container &&
        isStopSignal(container, event.Actor.Attributes['signal']))
    const task = container && containerToTask(container, isStopping)
    if (task === undefined) tasks.delete(id)
    else tasks.set(id, task)
  }
  const events = await subscribe(docker, clock.wallMs())
  for (const { Id, Labels } of await listContainers(docker)) if (hasVips(Labels)) await read(Id)
  source.replace([...tasks.values()])
  source.succeed('current')
  for await (const event of events) {
    if (!hasVips(event.Actor.Attributes)) continue
    await read(event.Actor.ID, event)
    source.replace([...tasks.values()])
  }
  throw new Error('Docker closed the event stream')
}

const labelsSchema = v.record(v.string(), v.string())

/** A host address and port on which a container port is published. */
const bindingSchema = v.object({
  HostIp: v.optional(v.string(), ''),
  HostPort: v.optional(v.string(), ''),
})

const containerSchema = v.object({
  Id: v.string(),
  /** The container's name, with a leading slash, as in `/web-1`. */
  Name: v.string(),
  State: v.object({
    Status: v.string(),
    Health: v.nullish(v.object({ Status: v.nullish(v.string()) })),
  }),
  Config: v.object({
    Labels: v.nullish(labelsSchema),
    Env: v.nullish(v.array(v.string())),
    /** A signal name or number, such as `SIGQUIT`, `QUIT` or `3`. */
    StopSignal: v.nullish(v.union([v.string(), v.pipe(v.number(), v.transform(String))])),
  }),
  HostConfig: v.object({ NetworkMode: v.nullish(v.string()) }),
  NetworkSettings: v.object({
    /** Keyed by container port, such as `80/tcp`. Null means exposed but not published. */
    Ports: v.nullish(v.record(v.string(), v.nullable(v.array(bindingSchema)))),
  }),
})

const containerListSchema = v.array(v.object({ Id: v.string(), Labels: v.nullish(labelsSchema) }))

const eventSchema = v.object({
  Action: v.string(),
  /**
   * The container that the Docker event concerns. `Attributes` holds its labels and, for a `kill`
   * event, the signal.
   */
  Actor: v.object({ ID: v.string(), Attributes: v.nullish(labelsSchema, {}) }),
})

/** The labels of a Docker container, by key. */
export type DockerLabels = v.InferOutput<typeof labelsSchema>

/** The fields of `docker inspect` that discovery uses. */
export type DockerContainer = v.InferOutput<typeof containerSchema>

type Binding = v.InferOutput<typeof bindingSchema>
type ContainerEvent = v.InferOutput<typeof eventSchema>

/** The path of Docker's API socket, and a signal that aborts all requests to it. */
interface Connection {
  readonly socketPath: string
  readonly signal: AbortSignal
}

const TIMEOUT_MS = 10_000
const FILTERS = JSON.stringify({
  type: ['container'],
  event: ['start', 'kill', 'die', 'pause', 'unpause', 'rename', 'health_status'],
})

/**
 * Subscribes to Docker's container events. They queue in the socket until the caller reads them.
 */
async function subscribe(
  docker: Connection,
  sinceWallMs: number,
): Promise<AsyncIterable<ContainerEvent>> {
  // Docker sends the response header before the subscription is active. The `since` parameter
  // replays any events from that gap.
  const query = new URLSearchParams({ filters: FILTERS, since: (sinceWallMs / 1000).toFixed(3) })
  const response = await requireOk(await get(docker, `/events?${query}`))
  response.setTimeout(0)
  return readEvents(response)
}

async function listContainers(
  docker: Connection,
): Promise<v.InferOutput<typeof containerListSchema>> {
  const response = await requireOk(await get(docker, '/containers/json'))
  return v.parse(containerListSchema, JSON.parse(await text(response)))
}

/** Runs the equivalent of `docker inspect`. Returns undefined if the container has been removed. */
async function inspect(docker: Connection, id: string): Promise<DockerContainer | undefined> {
  const response = await get(docker, `/containers/${id}/json`)
  if (response.statusCode !== 404)
    return v.parse(containerSchema, JSON.parse(await text(await requireOk(response))))
  response.resume()
  return undefined
}

const resolverSettingsSchema = v.object({
  Name: v.string(),
  ResolvConfPath: v.optional(v.string(), ''),
  State: v.object({ StartedAt: v.string() }),
  HostConfig: v.object({
    NetworkMode: v.nullish(v.string()),
    Dns: v.nullish(v.array(v.string()), []),
  }),
})

const networkListSchema = v.array(v.object({ Name: v.string(), Driver: v.string() }))

/** The Docker objects that a change of the host's resolv.conf affects. */
export interface DockerResolverUsers {
  /** The running containers that have a network and took their name servers from the host. */
  readonly containers: readonly {
    readonly name: string
    readonly startedWallMs: number
    /** The container's resolv.conf, as a path on the host. */
    readonly resolvConfPath: string
  }[]
  /** The macvlan and ipvlan networks, whose containers cannot reach their host. */
  readonly detachedNetworks: readonly { readonly name: string; readonly driver: string }[]
}

/** Asks Docker for the containers and networks that depend on the host's resolv.conf. */
export async function readDockerResolverUsers(socketPath: string): Promise<DockerResolverUsers> {
  const docker = { socketPath, signal: new AbortController().signal }
  const containers: DockerResolverUsers['containers'][number][] = []
  for (const { Id } of await listContainers(docker)) {
    const body = await text(await get(docker, `/containers/${Id}/json`))
    const { success, output } = v.safeParse(resolverSettingsSchema, JSON.parse(body))
    // A container that was removed in the meantime yields an error object.
    if (!success || output.HostConfig.NetworkMode === 'none' || output.HostConfig.Dns.length > 0)
      continue
    containers.push({
      name: output.Name.replace(/^\//, ''),
      // biome-ignore lint/style/noRestrictedGlobals: this parses a timestamp, and reads no clock.
      startedWallMs: Date.parse(output.State.StartedAt),
      resolvConfPath: output.ResolvConfPath,
    })
  }
  const body = await text(await requireOk(await get(docker, '/networks')))
  const detachedNetworks = v
    .parse(networkListSchema, JSON.parse(body))
    .filter(({ Driver }) => Driver === 'macvlan' || Driver === 'ipvlan')
    .map(({ Name, Driver }) => ({ name: Name, driver: Driver }))
  return { containers, detachedNetworks }
}

async function* readEvents(response: IncomingMessage): AsyncGenerator<ContainerEvent> {
  let rest = ''
  for await (const chunk of response.setEncoding('utf8')) {
    const lines = `${rest}${chunk}`.split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) yield v.parse(eventSchema, JSON.parse(line))
  }
}

function get(docker: Connection, path: string): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    const request = http.get({ ...docker, path, agent: false, timeout: TIMEOUT_MS }, resolve)
    request.on('error', reject)
    request.on('timeout', () => request.destroy(new Error(`no response within ${TIMEOUT_MS} ms`)))
  })
}

async function requireOk(response: IncomingMessage): Promise<IncomingMessage> {
  if (response.statusCode === 200) return response
  throw new Error(`HTTP ${response.statusCode}: ${(await text(response)).trim().slice(0, 200)}`)
}

const FRAMEWORK = 'docker'

type PortTarget = Omit<TaskPort, 'vips' | 'vipOptions'>

function hasVips(labels: DockerLabels | null | undefined): boolean {
  return parseContainerVips(labels).vips.length > 0
}

/**
 * Returns true if `signal` is one that stops the container, unlike a reload signal such as SIGHUP.
 */
export function isStopSignal({ Config }: DockerContainer, signal: string | undefined): boolean {
  const stop = (Config.StopSignal || 'TERM').toUpperCase().replace(/^SIG/, '')
  const numbers: Readonly<Record<string, number>> = constants.signals
  return [numbers[`SIG${stop}`] ?? Number(stop), constants.signals.SIGKILL].includes(Number(signal))
}

/** Converts a container to a task. Returns undefined if it is not running or belongs to Mesos. */
export function containerToTask(
  container: DockerContainer,
  isStopping: boolean,
): TaskWithoutAgentIp | undefined {
  const { Id, Name, State, Config } = container
  // Skip containers that Mesos launched. Mesos sets `MESOS_CONTAINER_NAME` in each of them.
  // **Source:** Apache Mesos `src/docker/docker.cpp`
  const isOfMesos = Config.Env?.some((entry) => entry.startsWith('MESOS_CONTAINER_NAME='))
  if (isOfMesos || !['running', 'paused'].includes(State.Status)) return undefined
  const id = Id.slice(0, 12)
  return {
    key: taskKeyOf(FRAMEWORK, id),
    id,
    frameworkId: FRAMEWORK,
    frameworkName: FRAMEWORK,
    name: Name.replace(/^\//, ''),
    runtime: 'docker',
    addresses: [],
    phase: isStopping ? 'killing' : 'running',
    health: toTaskHealth(container),
    ports: buildVipPorts(container),
  }
}

function toTaskHealth({ State: { Status, Health } }: DockerContainer): TaskHealth {
  if (Status === 'paused' || Health?.Status === 'unhealthy') return 'unhealthy'
  return Health?.Status === 'starting' ? 'unchecked' : 'healthy'
}

function parseContainerVips(
  labels: DockerLabels | null | undefined,
): ReturnType<typeof parseVipLabels> {
  const pairs = Object.entries(labels ?? {}).map(([key, value]) => ({ key, value }))
  return parseVipLabels(pairs, () => undefined) // Docker's label values are always strings.
}

/**
 * Determines which container port each VIP label applies to. An extra label such as `VIP_0_PORT`
 * can name that port; otherwise {@link defaultTarget} chooses it.
 */
function buildVipPorts(container: DockerContainer): TaskPort[] {
  const { vips, vipOptions: all = [] } = parseContainerVips(container.Config.Labels)
  return [...new Set(vips)].flatMap((vip) => {
    const own = all.filter((label) => label.vip === vip)
    const named = own.filter(({ option }) => option.toUpperCase() === 'PORT')
    const vipOptions = own.filter((label) => !named.includes(label))
    const targets =
      named.length > 0 ? named.map(({ value }) => value) : [defaultTarget(container, vip)]
    return targets
      .flatMap((target) => resolvePort(container, target))
      .map((resolved) => ({
        ...resolved,
        vips: [vip],
        ...(vipOptions.length > 0 && { vipOptions }),
      }))
  })
}

/**
 * Chooses the container port that receives a VIP's traffic if the container's labels do not name
 * one. The default is the VIP's port, e.g. 80 for `/web:80`. If the container does not expose that
 * port and publishes exactly one port on the host, that container port is used instead.
 */
function defaultTarget({ NetworkSettings: { Ports } }: DockerContainer, vip: string): string {
  const own = splitVipLabel(vip).port
  const exposed = Object.keys(Ports ?? {})
  const numberOf = (key: string) => Number.parseInt(key, 10)
  const published = [...new Set(exposed.filter((key) => Ports?.[key]?.length).map(numberOf))]
  const isExposed = exposed.some((key) => numberOf(key) === own)
  return String(!isExposed && published.length === 1 ? published[0] : own)
}

/** Resolves a container port, such as `80` or `53/udp`, to its published host ports. */
function resolvePort(
  { HostConfig, NetworkSettings }: DockerContainer,
  target: string,
): PortTarget[] {
  const [number = '', named] = target.split('/')
  const [port, protocol] = [parsePort(number), parseProtocol(named ?? 'tcp')]
  if (port === undefined || protocol === undefined)
    return [{ protocol: 'tcp', whyUnreachable: `'${target}' is not a port such as 8080 or 53/udp` }]
  if (HostConfig.NetworkMode === 'host') return [{ protocol, port, hostPort: port }]
  const protocols = named === undefined ? (['tcp', 'udp'] as const) : [protocol]
  const targets = protocols.flatMap((protocol) => {
    const bindings = NetworkSettings.Ports?.[`${port}/${protocol}`] ?? []
    return bindings.length === 0 ? [] : { protocol, port, ...pickBinding(bindings) }
  })
  const whyUnreachable = `port ${target} is not published`
  return targets.length > 0 ? targets : [{ protocol, port, whyUnreachable }]
}

/**
 * Picks one of the host addresses and ports on which a container port is published. IPv4 is
 * preferred, because Docker may use a different host port for IPv6.
 */
function pickBinding(bindings: readonly Binding[]): Omit<PortTarget, 'protocol'> {
  const usable = bindings.flatMap(({ HostIp, HostPort }) => {
    const [hostIp, hostPort] = [parseIp(HostIp || '0.0.0.0'), parsePort(HostPort)]
    return hostIp && hostPort && !isLoopback(hostIp) && hostIp !== '::' ? { hostIp, hostPort } : []
  })
  const best = usable.find(({ hostIp }) => isIpv4(hostIp)) ?? usable[0]
  if (best !== undefined) return isWildcard(best.hostIp) ? { hostPort: best.hostPort } : best
  return {
    whyUnreachable: `it is published only on ${bindings.map(({ HostIp }) => HostIp).join(', ')}`,
  }
}
