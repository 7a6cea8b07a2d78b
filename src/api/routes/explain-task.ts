/**
 * The route behind `navstar tasks show`. For a task on this node, it reports why each port is
 * or is not a VIP backend. For any task in the cluster, it lists the VIP backends that nodes
 * publish for it.
 */

import { NavstarError } from '../../base/errors.ts'
import type { Table } from '../../base/table.ts'
import type { LocalAgent, TaskSource } from '../../discovery/discovery.ts'
import type { Gossip } from '../../gossip/gossip.ts'
import {
  type AddressPolicy,
  explainPort,
  type LoadBalancer,
  type PortExplanation,
} from '../../l4lb/l4lb.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import type { Task, TaskKey } from '../../model/task.ts'
import { parseTaskKey } from '../../model/task.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { ApiRoutes } from '../route.ts'
import { type DiscoveryView, describeSource } from './discovery.ts'

/** A task on this node, as reported by the Mesos agent, Docker or the static services file. */
export interface LocalTaskView
  extends Pick<Task, 'source' | 'name' | 'phase' | 'health' | 'runtime'> {
  readonly framework: string
  readonly nodeIp: string
  /** The IP addresses of the task's container, as opposed to the address of its host. */
  readonly addresses: readonly string[]
  readonly ports: readonly PortExplanation[]
}

/** A VIP backend that a node of the cluster publishes by gossip. */
export interface KnownBackend {
  /** The id of the node that publishes this backend. Absent if that is the local node. */
  readonly node?: string
  /** The IP address of the node that publishes this backend, e.g. `10.0.0.7`. */
  readonly address?: string
  /** The VIP, as `name:port` or `address:port`. */
  readonly vip: string
  readonly endpoint: string
  readonly weight: number
}

/**
 * The result of `navstar tasks show` for one task: its state on this node, and the VIP
 * backends that point to it.
 */
export interface TaskExplanation {
  /** The task's unique key, `<framework id>/<task id>`. */
  readonly key: string
  /** The task's state on this node. Absent if the task does not run here. */
  readonly agent?: LocalTaskView
  /** Describes what is ignored: invalid data from the Mesos agent, and the labels of an image. */
  readonly skipped: readonly string[]
  readonly published: readonly KnownBackend[]
}

/** The response of `/v1/navstar/mesos/tasks?task=…`. */
export interface ExplainTaskResponse {
  readonly sources: readonly DiscoveryView[]
  /**
   * Suggestions for an ambiguous search. If the requested id or name is a prefix of several tasks,
   * this lists up to 10 of them as `<framework id>/<task id>`.
   */
  readonly candidates: readonly string[]
  readonly tasks: readonly TaskExplanation[]
}

/** The components that `navstar tasks show` reads to diagnose a task. */
export interface ExplainInputs {
  readonly sources: readonly TaskSource[]
  readonly tasks: Table<TaskKey, Task>
  readonly mesos: Pick<LocalAgent, 'skipped'>
  readonly gossip: Pick<Gossip, 'members'>
  readonly rules: AddressPolicy
  readonly sockets?: LoadBalancer['sockets'] | undefined
  /** The VIP backends that all nodes publish by gossip. */
  readonly backends: Table<BackendRecordKey, BackendRecord>
}

export function explainRoutes(components: ExplainInputs): ApiRoutes {
  return {
    '/v1/navstar/mesos/tasks': (query) => {
      const task = query.get('task')
      if (task !== null && task !== '') return explainTask(task, components)
      const cause = 'which task? Add ?task=ID'
      throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'explain a task', cause })
    },
  }
}

/**
 * Reports why the matching tasks are or are not VIP backends. `query` is a task id,
 * `<framework id>/<task id>` or a task name, or a unique prefix of one of these. Names are known
 * only for the tasks on this node.
 */
export function explainTask(query: string, components: ExplainInputs): ExplainTaskResponse {
  const known = [...knownTasks(components)]
  const exact = findKeys(known, (name) => name === query)
  const similar = exact.length > 0 ? [] : findKeys(known, (name) => name.startsWith(query))
  const isClear = similar.length === 1
  const keys = isClear ? similar : exact
  return {
    sources: components.sources.map(describeSource),
    candidates: isClear ? [] : similar.slice(0, MAX_CANDIDATES),
    tasks: keys.map((key) => explain(key as TaskKey, components)),
  }
}

const MAX_CANDIDATES = 10

/**
 * Yields every task that runs on this node or is a VIP backend anywhere in the cluster, as
 * `<framework id>/<task id>` with its name or its backend's `address:port`. A task may appear more than once.
 */
function* knownTasks({ tasks, mesos, backends }: ExplainInputs): Generator<TaskName> {
  for (const { key, name } of tasks.snapshot.rows.values()) yield { key, name }
  for (const { owner: key } of mesos.skipped) yield { key }
  for (const record of backends.snapshot.rows.values())
    yield { key: record.taskKey, name: formatEndpoint(record) }
}

interface TaskName {
  readonly key: string
  readonly name?: string
}

function findKeys(
  known: Iterable<TaskName>,
  matches: (text: string) => boolean,
): readonly string[] {
  const keys = new Set<string>()
  for (const { key, name } of known) {
    const { id } = parseTaskKey(key)
    if (matches(key) || matches(id) || (name !== undefined && matches(name))) keys.add(key)
  }
  return [...keys].sort()
}

function explain(
  key: TaskKey,
  { tasks, mesos, gossip, backends, rules, sockets }: ExplainInputs,
): TaskExplanation {
  const task = tasks.snapshot.rows.get(key)
  const skipped = mesos.skipped.filter(({ owner }) => owner === key)
  const records = [...backends.snapshot.rows.values()].filter(({ taskKey }) => taskKey === key)
  return {
    key,
    ...(task && { agent: describeLocalTask(task, { rules, sockets }) }),
    skipped: [...skipped.map(({ detail }) => detail), ...describeIgnoredLabels(task)],
    published: records.map((record) => describePublishedBackend(record, gossip)),
  }
}

function describeLocalTask(
  task: Task,
  { rules, sockets }: Pick<ExplainInputs, 'rules' | 'sockets'>,
): LocalTaskView {
  const { source, name, phase, health, runtime, nodeIp, addresses, namespace: framework } = task
  const ports = explainPort(task, rules, sockets)
  return { source, name, framework, phase, health, runtime, nodeIp, addresses, ports }
}

function describePublishedBackend(
  { vip, vipPort, node, weight, ...endpoint }: BackendRecord,
  { members }: ExplainInputs['gossip'],
): KnownBackend {
  const at = node && members.snapshot.rows.get(node)?.endpoint.address
  const target =
    vip.kind === 'named'
      ? `${vip.name}:${vipPort}`
      : formatEndpoint({ address: vip.address, port: vipPort })
  return {
    ...(node !== undefined && { node }),
    ...(at !== undefined && { address: at }),
    vip: target,
    endpoint: formatEndpoint(endpoint),
    weight,
  }
}

function describeIgnoredLabels(task: Task | undefined): readonly string[] {
  if (task?.ignoredLabels === undefined) return []
  const keys = task.ignoredLabels.map((key) => JSON.stringify(key)).join(', ')
  return [`the labels ${keys}, because its image has them; set them only on the container`]
}
