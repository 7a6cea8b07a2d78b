/**
 * Converts a task's labels to the entries of the catalog, a route for Traefik and a target for
 * Prometheus, and defines the gossip record with the entries of one node. It performs no I/O.
 */
import * as v from 'valibot'
import { countSchema, parsedString, parseJson } from '../base/schema.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import { MAX_CATALOG_BYTES_PER_NODE } from '../model/limits.ts'
import { type Port, parsePort, toPort } from '../model/port.ts'
import { type LocalRecord, RECORD_KINDS } from '../model/record.ts'
import type { Task, TaskLabels } from '../model/task.ts'
import { formatEndpoint } from '../model/vip.ts'

/** The `traefik.*` labels of a VIP's tasks. */
export interface Route {
  /** The VIP's name, e.g. `web.docker`. */
  readonly name: string
  /** The VIP's port for the Traefik services that name none. */
  readonly port: Port
  /** Sorted `key=value` pairs, whose ports are those of the VIP. */
  readonly tags: readonly string[]
  /** The number of healthy tasks with these labels. */
  readonly replicas: number
}

/** A task that Prometheus is to scrape. */
export interface Target {
  readonly endpoint: string
  readonly task: string
  readonly namespace: string
  readonly labels: TaskLabels
}

export interface NodeEntries {
  readonly routes: readonly Route[]
  readonly targets: readonly Target[]
}

/** Returns the reason why a task on the node `nodeIp` may not use an address, if there is one. */
export type AddressCheck = (address: Ip, nodeIp: Ip) => string | undefined

/** Matches a tag that names a server's port. The groups are its key, its protocol and the port. */
export const PORT_TAG =
  /^(traefik\.(http|tcp|udp)\.services\..+\.loadbalancer\.server\.port)=(.*)$/i
/** Matches a tag whose value can refer to an object of a provider, as in `auth@docker`. */
const REFERENCE_TAG = /^[^=]+\.(middlewares|service|serverstransport)(\[\d+\])?=/i

/** Returns undefined if the task asks for no route, and the reason if it cannot have one. */
export function buildRoute(task: Task, labels: TaskLabels): Route | string | undefined {
  const written = Object.entries(labels)
    .filter(([key]) => key.startsWith('traefik.'))
    .map(([key, value]) => `${key}=${value}`)
    .sort()
  if (written.length === 0 || labels['traefik.enable']?.toLowerCase() === 'false') return undefined
  // Like Traefik's Docker provider, this prefers the task's lowest port.
  const all = task.ports
    .flatMap(({ protocol, hostPort, port: own = hostPort, vips }) =>
      vips.flatMap(({ target }) =>
        target?.vip.kind === 'named'
          ? { name: target.vip.name, protocol, own, port: target.port }
          : [],
      ),
    )
    .sort(
      (left, right) =>
        left.protocol.localeCompare(right.protocol) || (left.own ?? 0) - (right.own ?? 0),
    )
  const find = (tag: string, ports: typeof all) => {
    const [, , kind, number] = PORT_TAG.exec(tag) ?? []
    const usable = ports.filter(({ protocol }) => protocol === (kind === 'udp' ? 'udp' : 'tcp'))
    return (
      usable.find(({ own }) => own === Number(number)) ??
      usable.find(({ port }) => port === Number(number))
    )
  }
  const portTags = written.filter((tag) => PORT_TAG.test(tag))
  const main = portTags.map((tag) => find(tag, all))[0] ?? all[0]
  if (main === undefined) return 'it has labels for Traefik, but no named VIP'
  const ports = all.filter(({ name }) => name === main.name)
  const unserved = portTags.find((tag) => find(tag, ports) === undefined)
  if (unserved) return `the VIP ${main.name} does not lead to the port in ${unserved.slice(0, 200)}`
  const tags = written.map((tag) => {
    if (PORT_TAG.test(tag)) return tag.replace(PORT_TAG, `$1=${find(tag, ports)?.port}`)
    return REFERENCE_TAG.test(tag) ? tag.replaceAll(/@(docker|swarm)(?=\s*(,|$))/g, '') : tag
  })
  const replicas = task.phase === 'running' && task.health === 'healthy' ? 1 : 0
  return { name: main.name, port: main.port, tags, replicas }
}

/** Identifies a route apart from its replicas. */
export function routeIdOf({ name, port, tags }: Route): string {
  return JSON.stringify([name, port, tags])
}

/** Adds a route by its id, or only its replicas if an equal route is present. */
export function addRoute(routes: Map<string, Route>, route: Route): void {
  const id = routeIdOf(route)
  routes.set(id, { ...route, replicas: route.replicas + (routes.get(id)?.replicas ?? 0) })
}

/** Returns undefined if the task is not to be scraped, and the reason if it cannot be. */
export function buildTarget(
  task: Task,
  labels: TaskLabels,
  checkAddress: AddressCheck,
): Target | string | undefined {
  if (labels['prometheus.io/scrape'] !== 'true') return undefined
  const ports = task.ports.filter(({ protocol }) => protocol === 'tcp')
  const written = labels['prometheus.io/port']
  const port = written === undefined ? (ports[0]?.port ?? ports[0]?.hostPort) : parsePort(written)
  if (port === undefined) return 'it needs a port number in the label prometheus.io/port'
  const { hostPort, hostIp = task.nodeIp } =
    ports.find((each) => (each.port ?? each.hostPort) === port) ?? {}
  const address = hostPort === undefined ? task.addresses[0] : hostIp
  if (address === undefined) return `Prometheus cannot reach its port ${port} from other hosts`
  // The operator writes the services file.
  const refusal = task.source === 'services' ? undefined : checkAddress(address, task.nodeIp)
  if (refusal !== undefined) return `Prometheus may not scrape ${address}: ${refusal}`
  return {
    endpoint: formatEndpoint({ address, port: hostPort ?? port }),
    task: task.name,
    namespace: task.namespace,
    labels: Object.fromEntries(
      Object.entries(labels).filter(([key]) => key.startsWith('prometheus.')),
    ),
  }
}

const SCHEMA = 1

export function encodeEntries(entries: NodeEntries): LocalRecord {
  const value = Buffer.from(JSON.stringify(entries))
  return { kind: RECORD_KINDS.catalog, schema: SCHEMA, key: '', value }
}

const entriesSchema = v.object({
  routes: v.array(
    v.object({
      name: v.string(),
      port: v.custom<Port>((value) => toPort(value) !== undefined),
      tags: v.array(v.string()),
      replicas: countSchema,
    }),
  ),
  targets: v.array(
    v.object({
      endpoint: parsedString((text) => parseEndpoint(text) && text),
      task: v.string(),
      namespace: v.string(),
      labels: v.record(v.string(), v.string()),
    }),
  ),
})

/** Returns undefined if the record is invalid or far beyond the quota. */
export function decodeEntries({ schema, value }: LocalRecord): NodeEntries | undefined {
  const isUsable = schema === SCHEMA && value.length <= 2 * MAX_CATALOG_BYTES_PER_NODE
  return isUsable ? parseJson(entriesSchema, value) : undefined
}
