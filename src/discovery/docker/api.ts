/**
 * A client for the parts of the Docker Engine API that navstar uses. Podman serves the same API.
 * Request paths carry no API version, because new engines reject old versions and the fields used
 * here are the same in all of them.
 *
 * **Source:** Docker Engine API 1.41 to 1.51
 */
import type { IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'
import * as v from 'valibot'
import { openResponse } from '../../base/http.ts'
import { DOCKER_SOCKET, PODMAN_SOCKET } from '../config.ts'

/** The path of an engine's API socket, and a signal that aborts all requests to it. */
export interface EngineConnection {
  readonly socketPath: string
  readonly signal: AbortSignal
}

/** Returns the sockets to read for a value of `docker-host`. The default includes Podman's. */
export function listEngineSockets(dockerHost: string): readonly string[] {
  return dockerHost === DOCKER_SOCKET ? [dockerHost, PODMAN_SOCKET] : [dockerHost]
}

/** True if a request failed because no engine listens on the socket. */
export function isEngineDown(error: unknown): boolean {
  return ['ENOENT', 'ECONNREFUSED'].includes((error as NodeJS.ErrnoException).code ?? '')
}

const stringsSchema = v.record(v.string(), v.string())
const optionalText = v.nullish(v.string())
/** Podman omits the algorithm in some responses. */
const imageIdSchema = v.optional(
  v.pipe(
    v.string(),
    v.transform((id) => id.replace('sha256:', '')),
  ),
)

/** A host address and port on which a container port is published. */
const bindingSchema = v.object({
  HostIp: v.optional(v.string(), ''),
  HostPort: v.optional(v.string(), ''),
})

/** A container's interfaces, by the name of their network. */
const endpointsSchema = v.nullish(
  v.record(
    v.string(),
    v.nullable(
      v.object({
        EndpointID: optionalText,
        IPAddress: optionalText,
        GlobalIPv6Address: optionalText,
        GwPriority: v.nullish(v.number()),
        Aliases: v.nullish(v.array(v.string())),
      }),
    ),
  ),
)

const containerSchema = v.object({
  Id: v.string(),
  /** The container's name, with a leading slash, as in `/web-1`. */
  Name: v.string(),
  Image: imageIdSchema,
  State: v.object({
    Status: v.string(),
    Pid: v.nullish(v.number()),
    StartedAt: optionalText,
    Health: v.nullish(v.object({ Status: optionalText })),
  }),
  Config: v.object({
    Labels: v.nullish(stringsSchema),
    Hostname: optionalText,
    Env: v.nullish(v.array(v.string())),
    /** Keyed by container port, such as `80/tcp`. */
    ExposedPorts: v.nullish(v.record(v.string(), v.unknown())),
    /** A signal name or number, such as `SIGQUIT`, `QUIT` or `3`. */
    StopSignal: v.nullish(v.union([v.string(), v.pipe(v.number(), v.transform(String))])),
  }),
  HostConfig: v.object({ NetworkMode: optionalText }),
  NetworkSettings: v.object({
    /** Keyed by container port, such as `80/tcp`. Null means exposed but not published. */
    Ports: v.nullish(v.record(v.string(), v.nullable(v.array(bindingSchema)))),
    Networks: endpointsSchema,
  }),
})

const containerSummarySchema = v.object({
  Id: v.string(),
  Names: v.nullish(v.array(v.string())),
  ImageID: imageIdSchema,
  State: optionalText,
  /** A text such as `Up 2 hours (healthy)`. */
  Status: optionalText,
  Labels: v.nullish(stringsSchema),
  HostConfig: v.nullish(v.object({ NetworkMode: optionalText })),
  NetworkSettings: v.nullish(v.object({ Networks: endpointsSchema })),
  Ports: v.nullish(
    v.array(
      v.object({
        Type: v.optional(v.string(), 'tcp'),
        PrivatePort: v.optional(v.number()),
        PublicPort: v.nullish(v.number()),
        IP: optionalText,
      }),
    ),
  ),
})

const networkSchema = v.object({
  Id: v.optional(v.string(), ''),
  Name: v.string(),
  Driver: v.string(),
  Internal: v.nullish(v.boolean()),
  Options: v.nullish(stringsSchema),
  Labels: v.nullish(stringsSchema),
  IPAM: v.nullish(
    v.object({
      Driver: optionalText,
      Config: v.nullish(v.array(v.object({ Subnet: optionalText, IPRange: optionalText }))),
    }),
  ),
  /** The network's endpoints. The list of networks omits them. Addresses have a prefix length. */
  Containers: v.nullish(
    v.record(
      v.string(),
      v.object({
        Name: optionalText,
        EndpointID: optionalText,
        MacAddress: optionalText,
        IPv4Address: optionalText,
        IPv6Address: optionalText,
      }),
    ),
  ),
})

const eventSchema = v.object({
  Type: optionalText,
  Action: v.string(),
  /** `Attributes` holds a container's labels and, for a `kill` event, the signal. */
  Actor: v.object({ ID: v.string(), Attributes: v.nullish(stringsSchema, {}) }),
})

const versionSchema = v.object({
  Version: v.optional(v.string(), ''),
  Components: v.nullish(v.array(v.object({ Name: v.string() })), []),
})

const infoSchema = v.object({ SecurityOptions: v.nullish(v.array(v.string()), []) })

export type DockerLabels = v.InferOutput<typeof stringsSchema>
/** The fields of `docker inspect` that discovery uses. */
export type DockerContainer = v.InferOutput<typeof containerSchema> & {
  /** The labels of its image that the mirror has removed from `Config`. */
  readonly ignoredLabels?: DockerLabels
}
/** A row of `docker ps`. */
export type ContainerSummary = v.InferOutput<typeof containerSummarySchema>
export type DockerNetwork = v.InferOutput<typeof networkSchema>
export type DockerPort = v.InferOutput<typeof bindingSchema>
export type DockerEvent = v.InferOutput<typeof eventSchema>

/** The properties of an engine that change only when it restarts. */
export interface EngineFacts {
  readonly isPodman: boolean
  readonly majorVersion: number
  /** A rootless engine keeps its bridges in a namespace of its own, which the host cannot reach. */
  readonly isRootless: boolean
}

export async function readEngineFacts(engine: EngineConnection): Promise<EngineFacts> {
  const { Version, Components } = await getJson(engine, '/version', versionSchema)
  const { SecurityOptions } = await getJson(engine, '/info', infoSchema)
  return {
    isPodman: Components.some(({ Name }) => Name.includes('Podman')),
    // A build from source has no version number, and counts as the latest.
    majorVersion: Number.parseInt(Version, 10) || Number.POSITIVE_INFINITY,
    isRootless: SecurityOptions.includes('name=rootless'),
  }
}

/** Lists the running containers, and with `isAll` the stopped ones too. */
export function listContainers(
  engine: EngineConnection,
  isAll = false,
): Promise<ContainerSummary[]> {
  return getJson(
    engine,
    `/containers/json${isAll ? '?all=1' : ''}`,
    v.array(containerSummarySchema),
  )
}

/** Returns undefined if the container has been removed. */
export function inspectContainer(
  engine: EngineConnection,
  id: string,
): Promise<DockerContainer | undefined> {
  return findJson(engine, `/containers/${encodeURIComponent(id)}/json`, containerSchema)
}

const imageSchema = v.object({ Config: v.nullish(v.object({ Labels: v.nullish(stringsSchema) })) })

/** An image that was deleted under its container has no labels, so that the container keeps its VIPs. */
export async function readImageLabels(engine: EngineConnection, id: string): Promise<DockerLabels> {
  return (await findJson(engine, `/images/${id}/json`, imageSchema))?.Config?.Labels ?? {}
}

export function listNetworks(engine: EngineConnection): Promise<DockerNetwork[]> {
  return getJson(engine, '/networks', v.array(networkSchema))
}

/** Returns a network with its endpoints, or undefined if it has been removed. */
export function inspectNetwork(
  engine: EngineConnection,
  id: string,
): Promise<DockerNetwork | undefined> {
  return findJson(engine, `/networks/${id}`, networkSchema)
}

export async function createNetwork(engine: EngineConnection, body: object): Promise<void> {
  await readBody(await send(engine, 'POST', '/networks/create', body))
}

const stoppedContainersSchema = v.array(
  v.object({
    Id: v.string(),
    NetworkSettings: v.nullish(v.object({ Networks: endpointsSchema })),
  }),
)

/** The settings of an endpoint that its container's owner has chosen. */
const endpointSettingsSchema = v.object({
  NetworkSettings: v.object({
    Networks: v.record(
      v.string(),
      v.object({
        IPAMConfig: v.optional(v.unknown()),
        Links: v.optional(v.unknown()),
        Aliases: v.optional(v.unknown()),
        DriverOpts: v.optional(v.unknown()),
        GwPriority: v.optional(v.unknown()),
      }),
    ),
  }),
})

/**
 * Connects the stopped containers of an earlier network to its successor of the same name. Docker
 * stores the network's id in them, so they could not start again. A container whose fixed address
 * does not fit the new subnet stays as it is.
 */
export async function reconnectStoppedContainers(
  engine: EngineConnection,
  name: string,
): Promise<void> {
  const query = new URLSearchParams({ all: '1', filters: '{"status":["exited","created"]}' })
  const stopped = await getJson(engine, `/containers/json?${query}`, stoppedContainersSchema)
  for (const { Id } of stopped.filter(({ NetworkSettings }) => NetworkSettings?.Networks?.[name])) {
    const body = { Container: Id, EndpointConfig: await readEndpointSettings(engine, Id, name) }
    if (body.EndpointConfig)
      (await send(engine, 'POST', `/networks/${name}/connect`, body)).resume()
  }
}

/** Returns the `EndpointConfig` that would connect a container again, or undefined if it is gone. */
export async function readEndpointSettings(
  engine: EngineConnection,
  container: string,
  network: string,
): Promise<object | undefined> {
  const found = await findJson(engine, `/containers/${container}/json`, endpointSettingsSchema)
  return found?.NetworkSettings.Networks[network]
}

/** Connects a container to a network or disconnects it. Returns false if either does not exist. */
export async function changeEndpoint(
  engine: EngineConnection,
  action: 'connect' | 'disconnect',
  { network, id, settings }: { network: string; id: string; settings?: unknown },
): Promise<boolean> {
  const body = { Container: id, EndpointConfig: settings }
  const response = await send(engine, 'POST', `/networks/${network}/${action}`, body)
  if (response.statusCode === 404) response.resume()
  else await readBody(response)
  return response.statusCode !== 404
}

/** Succeeds if the network is already gone. */
export async function removeNetwork(engine: EngineConnection, id: string): Promise<void> {
  const response = await send(engine, 'DELETE', `/networks/${id}`)
  if (response.statusCode === 404) response.resume()
  else await readBody(response)
}

/** Podman's filter needs `died` and `remove` where Docker's needs `die` and `destroy`. */
const EVENT_FILTERS = JSON.stringify({
  type: ['container', 'network'],
  event: [
    ...['start', 'restart', 'kill', 'die', 'died', 'pause', 'unpause', 'rename', 'health_status'],
    ...['create', 'destroy', 'remove', 'connect', 'disconnect'],
  ],
})

/** Subscribes to container and network events. They queue in the socket until they are read. */
export async function watchEvents(
  engine: EngineConnection,
  sinceWallMs: number,
): Promise<AsyncIterable<DockerEvent>> {
  // Docker sends the response header before the subscription is active. The `since` parameter
  // replays any events from that gap.
  const since = (sinceWallMs / 1000).toFixed(3)
  const query = new URLSearchParams({ filters: EVENT_FILTERS, since })
  const response = await send(engine, 'GET', `/events?${query}`)
  if (response.statusCode !== 200) await readBody(response)
  response.setTimeout(0)
  return readEvents(response)
}

async function* readEvents(response: IncomingMessage): AsyncGenerator<DockerEvent> {
  let rest = ''
  for await (const chunk of response.setEncoding('utf8')) {
    const lines = `${rest}${chunk}`.split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) yield v.parse(eventSchema, JSON.parse(line))
  }
}

async function getJson<Schema extends v.GenericSchema>(
  engine: EngineConnection,
  path: string,
  schema: Schema,
): Promise<v.InferOutput<Schema>> {
  return v.parse(schema, JSON.parse(await readBody(await send(engine, 'GET', path))))
}

/** Reads an object of the engine. Returns undefined if it does not exist. */
export async function findJson<Schema extends v.GenericSchema>(
  engine: EngineConnection,
  path: string,
  schema: Schema,
): Promise<v.InferOutput<Schema> | undefined> {
  const response = await send(engine, 'GET', path)
  if (response.statusCode !== 404) return v.parse(schema, JSON.parse(await readBody(response)))
  response.resume()
  return undefined
}

const READ_TIMEOUT_MS = 10_000
const WRITE_TIMEOUT_MS = 60_000

function send(
  engine: EngineConnection,
  method: 'GET' | 'POST' | 'DELETE',
  path: string,
  body?: object,
): Promise<IncomingMessage> {
  const timeout = method === 'GET' ? READ_TIMEOUT_MS : WRITE_TIMEOUT_MS
  const headers = body && { 'content-type': 'application/json' }
  const options = { ...engine, method, path, timeout, headers, body: body && JSON.stringify(body) }
  return openResponse(new URL('http://localhost'), options)
}

/** @throws Error with the engine's message unless the status indicates success */
async function readBody(response: IncomingMessage): Promise<string> {
  const body = await text(response)
  if ((response.statusCode ?? 0) < 300) return body
  throw new Error(`HTTP ${response.statusCode}: ${body.trim().slice(0, 400)}`)
}
