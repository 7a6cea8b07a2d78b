/**
 * Turns the nodes' tables of callers into the callers and dependencies of a service, and into the
 * service map. Each node groups its rows under keys that are JSON arrays of strings, and the traffic
 * query sums equal keys over all nodes. The keys are part of the wire format:
 *
 * - topic `callers`: `["caller", kind, name, task, host]` and `["dependency", service]`
 * - topic `map`: `[kind, name, service]`
 */
import type {
  CallerRow,
  CallTraffic,
  DependencyRow,
  ServiceMapNode,
  ServiceMapView,
  ServiceRow,
} from '../../model/cluster-view.ts'
import type { TaskKey } from '../../model/task.ts'
import type { MonitorL4lb } from '../inputs.ts'
import { coerceArray, sanitizeText } from '../json.ts'
import { serviceIdOfBackend } from '../service-id.ts'
import type { TrafficQuery } from './aggregate.ts'
import type { Call } from './callers.ts'
import { addCounts, type CounterMap, roundToThousandths, type TrafficCounts } from './counts.ts'

/** A node responds with at most this many keys, failing and busy ones first. */
const MAX_KEYS_PER_NODE = 250
/** The number of callers and of dependencies that a service's details list. */
const MAX_LISTED = 200
/** A task that backs more services than this appears in the map under its own name. */
const MAX_SERVICES_PER_TASK = 4
const MAX_NAME_LENGTH = 200
const CALLER_KINDS = ['task', 'container', 'address', 'host'] as const

/** This node's calls, its address, and the backends among which its own tasks are. */
export interface LocalCalls {
  readonly calls: readonly Call[]
  readonly host: string
  readonly backends: MonitorL4lb['backends']
}

/** Answers the topics `callers` and `map`. The subject is a service id, and may be empty for `map`. */
export function countLocalCalls(
  { calls, host, backends }: LocalCalls,
  { topic, subject }: TrafficQuery,
): CounterMap {
  const backed = calls.length === 0 ? undefined : indexBackedServices(backends)
  const totals: CounterMap = new Map()
  const keysOf = topic === 'callers' ? listDetailKeys : listMapKeys
  for (const { caller, service, counts } of calls) {
    const name = caller.kind === 'host' ? host : caller.name.slice(0, MAX_NAME_LENGTH)
    const task = caller.task?.slice(0, MAX_NAME_LENGTH) ?? ''
    const backs = (caller.taskKey && backed?.get(caller.taskKey)) || new Set<string>()
    for (const key of keysOf({ kind: caller.kind, name, task, host, backs }, service, subject))
      addCounts(totals, JSON.stringify(key), counts)
  }
  const ranked = [...totals].map(([key, counts]) => ({ key, counts, ...toCallTraffic(counts) }))
  const kept = ranked.sort(byImportance).slice(0, MAX_KEYS_PER_NODE)
  return new Map(kept.map(({ key, counts }) => [key, counts]))
}

interface Source extends Pick<CallerRow, 'kind' | 'name' | 'host'> {
  readonly task: string
  /** The ids of the services of which the caller is a backend. */
  readonly backs: ReadonlySet<string>
}

function listDetailKeys(source: Source, service: string, subject: string): string[][] {
  const { kind, name, task, host, backs } = source
  return [
    ...(service === subject ? [['caller', kind, name, task, host]] : []),
    ...(backs.has(subject) ? [['dependency', service]] : []),
  ]
}

function listMapKeys({ kind, name, backs }: Source, service: string, subject: string): string[][] {
  if (subject !== '' && service !== subject)
    return backs.has(subject) ? [['service', subject, service]] : []
  if (backs.size === 0 || backs.size > MAX_SERVICES_PER_TASK) return [[kind, name, service]]
  return [...backs].map((id) => ['service', id, service])
}

/** Returns the ids of the services that each task of this node backs. */
function indexBackedServices(backends: LocalCalls['backends']): Map<TaskKey, Set<string>> {
  const backed = new Map<TaskKey, Set<string>>()
  for (const record of backends.snapshot.rows.values()) {
    if (record.node !== undefined) continue
    const ids = backed.get(record.taskKey) ?? new Set()
    backed.set(record.taskKey, ids.add(serviceIdOfBackend(record)))
  }
  return backed
}

/** Builds the callers and dependencies of `service` from the cluster's totals of the topic `callers`. */
export function toServiceCalls(
  totals: CounterMap,
  service: ServiceRow,
  services: readonly ServiceRow[],
): { callers: CallerRow[]; dependencies: DependencyRow[] } {
  const [callers, dependencies]: [CallerRow[], DependencyRow[]] = [[], []]
  const healthOf = indexHealth(services)
  for (const [key, counts] of totals) {
    const [role, first = '', name = '', task, host = ''] = parseKey(key)
    const kind = CALLER_KINDS.find((each) => each === first)
    if (role === 'dependency') {
      const health = healthOf.get(first)
      dependencies.push({ service: first, health, ...toCallTraffic(counts, health) })
    } else if (role === 'caller' && kind !== undefined) {
      const traffic = toCallTraffic(counts, service.health)
      callers.push({ kind, name, task: task || undefined, host, ...traffic })
    }
  }
  return {
    callers: callers.sort(byImportance).slice(0, MAX_LISTED),
    dependencies: dependencies.sort(byImportance).slice(0, MAX_LISTED),
  }
}

/** Builds the service map from the cluster's totals of the topic `map`. */
export function toServiceMap(
  totals: CounterMap,
  services: readonly ServiceRow[],
  limit: number,
): Omit<ServiceMapView, 'missing'> {
  const healthOf = indexHealth(services)
  const toNode = (kind: ServiceMapNode['kind'], name: string): ServiceMapNode => {
    const health = kind === 'service' ? healthOf.get(name) : undefined
    return { id: `${kind} ${name}`, kind, name, health }
  }
  const all = [...totals].flatMap(([key, counts]) => {
    const [first, name = '', service = ''] = parseKey(key)
    const kind = (['service', ...CALLER_KINDS] as const).find((each) => each === first)
    if (kind === undefined) return []
    const [from, to] = [toNode(kind, name), toNode('service', service)]
    return { from, to, ...toCallTraffic(counts, to.health) }
  })
  const kept = all.sort(byImportance).slice(0, limit)
  const nodes = new Map(kept.flatMap(({ from, to }) => [from, to]).map((node) => [node.id, node]))
  return {
    total: all.length,
    failing: all.filter(({ isFailing }) => isFailing).length,
    nodes: [...nodes.values()],
    edges: kept.map((edge) => ({ ...edge, from: edge.from.id, to: edge.to.id })),
  }
}

function indexHealth(services: readonly ServiceRow[]): Map<string, ServiceRow['health']> {
  return new Map(services.map(({ id, health }) => [id, health]))
}

/** Keys come from peers. A malformed one yields no fields. */
function parseKey(key: string): readonly (string | undefined)[] {
  try {
    return coerceArray(JSON.parse(key)).map(sanitizeText)
  } catch {
    return []
  }
}

function toCallTraffic(
  { requests = 0, failures, total = 0 }: TrafficCounts,
  health?: ServiceRow['health'],
): CallTraffic {
  return {
    attemptsPerSecond: roundToThousandths(requests),
    failuresPerSecond: failures && roundToThousandths(failures),
    attempts: total,
    isFailing: Boolean(failures) || (health === 'down' && requests > 0),
  }
}

function byImportance(left: CallTraffic, right: CallTraffic): number {
  return Number(right.isFailing) - Number(left.isFailing) || right.attempts - left.attempts
}
