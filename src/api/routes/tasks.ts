/**
 * Lists the tasks of one node, and of the whole cluster. Gossip carries neither the ids of all tasks
 * nor containers without a task, so the cluster's list is collected from the nodes. In a large
 * cluster, the nodes whose gossip records match the search are asked first.
 */
import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import { TtlCache } from '../../base/ttl-cache.ts'
import { decodePayload } from '../../dns/dns.ts'
import type { Attachment } from '../../model/attachment.ts'
import { cidrContains } from '../../model/cidr.ts'
import type { TaskList, TaskRow } from '../../model/cluster-view.ts'
import type { Ip } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import { RECORD_KINDS } from '../../model/record.ts'
import { askNodes, type ClusterMonitor, serviceIdOfBackend } from '../../monitor/monitor.ts'
import type { Components } from '../components.ts'
import type { ApiRoutes } from '../route.ts'

const LOCAL_TASKS_PATH = '/v1/navstar/tasks'

const DEFAULT_LIMIT = 1000
const MAX_LIMIT = 10_000
const CACHE_MS = 2000
/** Up to this size, asking all nodes is cheaper than searching their gossip records. */
const SMALL_CLUSTER_NODES = 64

interface TaskFilter {
  /** In lower case. */
  readonly text: string
  readonly network: string | undefined
  readonly limit: number
}

/** @throws NavstarError `ADMIN_REQUEST_INVALID` */
function parseFilter(query: URLSearchParams): TaskFilter {
  const limit = Number(query.get('limit') ?? DEFAULT_LIMIT)
  if (!Number.isInteger(limit) || limit < 0 || limit > MAX_LIMIT) {
    const cause = `limit is a whole number up to ${MAX_LIMIT}`
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'list tasks', cause })
  }
  const text = (query.get('q') ?? '').trim().toLowerCase()
  return { text, network: query.get('network') ?? undefined, limit }
}

function matchesText(text: string, names: readonly string[]): boolean {
  return names.some((name) => name.toLowerCase().includes(text))
}

function sortAndCut(tasks: TaskRow[], limit: number): TaskRow[] {
  const keyOf = ({ framework, name, host, id }: TaskRow) => `${framework} ${name} ${host} ${id}`
  return tasks.sort((left, right) => (keyOf(left) < keyOf(right) ? -1 : 1)).slice(0, limit)
}

type LocalTaskInputs = Pick<Components, 'discovery' | 'l4lb' | 'overlay' | 'topology'>

/** Returns the route that lists this node's tasks. */
export function taskRoutes(components: LocalTaskInputs): ApiRoutes {
  return {
    [LOCAL_TASKS_PATH]: (query): TaskList => {
      const { text, network, limit } = parseFilter(query)
      const tasks = listLocalTasks(components).filter(
        ({ id, name, aliases = [], framework, addresses, networks }) =>
          (matchesText(text, [id, name, ...aliases, ...addresses]) ||
            [name, ...aliases].some((each) => `${each}.${framework}`.toLowerCase() === text)) &&
          (network === undefined || networks.includes(network)),
      )
      return { total: tasks.length, tasks: sortAndCut(tasks, limit), missing: [] }
    },
  }
}

function listLocalTasks(components: LocalTaskInputs): TaskRow[] {
  const { discovery, l4lb, overlay } = components
  const backends = Map.groupBy(l4lb.localBackends.snapshot.rows.values(), ({ taskKey }) => taskKey)
  const all = [...discovery.tasks.snapshot.rows.values()].filter(
    ({ source }) => source !== 'services',
  )
  const tasks = all.map((task): TaskRow => {
    const { key, id, name, namespace: framework, nodeIp: host, phase, health, addresses } = task
    const services = (backends.get(key) ?? []).map(serviceIdOfBackend)
    const networks = findNetworks(components, addresses)
    const row = { id, name, framework, host, phase, health, addresses, networks }
    return {
      ...row,
      source: task.source,
      aliases: task.compose?.names,
      services: [...new Set(services)].sort(),
    }
  })
  const known = new Set(tasks.flatMap(({ addresses }) => addresses))
  const others = [...(overlay?.addresses.attachments.snapshot.rows.values() ?? [])].filter(
    ({ attached }) => !attached.some(({ address }) => known.has(address)),
  )
  const containers = Map.groupBy(others, ({ containerId }) => containerId)
  const host = discovery.nodeIp() ?? ''
  return [...tasks, ...[...containers].map(([id, each]) => describeContainer(id, host, each))]
}

function findNetworks({ topology }: LocalTaskInputs, addresses: readonly Ip[]): string[] {
  const own = [...(topology?.leases.snapshot.rows.values() ?? [])].filter(({ subnets }) =>
    subnets.some((subnet) => addresses.some((address) => cidrContains(subnet, address))),
  )
  return [...new Set(own.map(({ network }) => network))]
}

function describeContainer(id: string, host: string, interfaces: readonly Attachment[]): TaskRow {
  return {
    id,
    name: id,
    framework: 'cni',
    host,
    phase: 'running',
    health: 'healthy',
    addresses: interfaces.flatMap(({ attached }) => attached.map(({ address }) => address)),
    networks: [...new Set(interfaces.map(({ network }) => network))],
    services: [],
  }
}

const textSchema = v.pipe(
  v.string(),
  v.transform((text) => text.slice(0, 300)),
)
const textsSchema = v.pipe(
  v.array(textSchema),
  v.transform((texts) => texts.slice(0, 256)),
)
const peerTasksSchema = v.object({
  total: v.pipe(v.number(), v.safeInteger(), v.minValue(0)),
  tasks: v.pipe(
    v.array(
      v.object({
        id: textSchema,
        name: textSchema,
        aliases: v.optional(textsSchema),
        source: v.optional(textSchema),
        framework: textSchema,
        phase: v.fallback(v.picklist(['running', 'killing', 'other']), 'other'),
        health: v.fallback(v.picklist(['healthy', 'unhealthy', 'unchecked']), 'unchecked'),
        addresses: textsSchema,
        networks: textsSchema,
        services: textsSchema,
      }),
    ),
    v.maxLength(MAX_LIMIT),
  ),
})

type GossipInputs = Pick<Components, 'gossip' | 'l4lb'>

/** Returns the route that lists the tasks of all nodes, or of the node that `?host=` names. */
export function clusterTaskRoutes(components: GossipInputs, monitor: ClusterMonitor): ApiRoutes {
  const cache = new TtlCache<Promise<TaskList>>(monitor.clock)
  const collect = async (query: URLSearchParams): Promise<TaskList> => {
    const { text, limit } = parseFilter(query)
    const host = query.get('host')
    const nodes =
      host === null ? rankNodesByTask(components, monitor, text) : [monitor.findNode(host)]
    let [total, tasks]: [number, TaskRow[]] = [0, []]
    const missing = await askNodes(monitor, nodes, {
      request: { kind: 'read', path: LOCAL_TASKS_PATH, query: String(query) },
      onAnswer: (node, answer) => {
        const found = v.parse(peerTasksSchema, answer)
        const at = monitor.inventory.hostOf(node)
        total += found.total
        tasks = sortAndCut([...tasks, ...found.tasks.map((row) => ({ ...row, host: at }))], limit)
      },
    })
    return { total, tasks, missing }
  }
  return {
    '/v1/navstar/cluster/tasks': (query) =>
      cache.get(String(query), CACHE_MS, () => collect(query)),
  }
}

/**
 * Lists the members in the order in which to search them for a task: this node, then those whose
 * gossip records match the lower-case `text`, then the rest.
 */
export function rankNodesByTask(
  { gossip, l4lb }: GossipInputs,
  { inventory }: ClusterMonitor,
  text: string,
): NodeId[] {
  const members = [...inventory.nodes].flatMap(([id, { state }]) => (state === 'left' ? [] : id))
  const ranked = new Set([gossip.self])
  if (members.length > SMALL_CLUSTER_NODES && text !== '') {
    for (const { node, taskKey } of l4lb.backends.snapshot.rows.values())
      if (node !== undefined && matchesText(text, [taskKey])) ranked.add(node)
    for (const record of gossip.records.snapshot.rows.values()) {
      const task = record.kind === RECORD_KINDS.names && decodePayload(record)
      if (
        task &&
        task.kind === 'task' &&
        matchesText(text, [`${task.name}.${task.namespace}`, ...task.addresses])
      )
        ranked.add(record.node)
    }
  }
  return [...new Set([...ranked, ...members])]
}
