/**
 * Service discovery: merges the tasks of the Mesos agent, Docker and the services file into one
 * table, determines the node IP, and watches the Mesos masters if they are configured.
 *
 * The tasks of Mesos and Docker are saved in the state directory. If a source is down when the next
 * daemon starts, the saved tasks stand in for it, so its backends stay in service and the other
 * sources do not have to wait. `lost-tasks.ts` handles the loss of the saved tasks.
 */

import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import * as v from 'valibot'
import { readStateFile, replaceFile } from '../base/files.ts'
import { Table } from '../base/table.ts'
import type { Ip } from '../model/ip.ts'
import { limitTask } from '../model/limits.ts'
import type { Task, TaskKey, TaskWithoutAgentIp } from '../model/task.ts'
import type { DiscoveryOptions } from './config.ts'
import { type ContainerTaskSource, startDockerDiscovery } from './docker/docker.ts'
import { watchServicesFile } from './file/file.ts'
import {
  LostTaskRecovery,
  type RecoverableSource,
  type TaskHistory,
  type TaskSourceName,
} from './lost-tasks.ts'
import type { AgentEvent } from './mesos/master/events.ts'
import {
  type LocalMesosAgent,
  type MasterWatcher,
  startMesosAgentPolling,
  watchLeadingMesosMaster,
} from './mesos/mesos.ts'
import { discoveryMetrics } from './metrics.ts'
import { watchNodeIp } from './node-ip.ts'
import type { DiscoveryContext, TaskSource } from './source.ts'

// biome-ignore lint/performance/noBarrelFile: other folders may import only this entry file
export { isEngineDown, listNetworks as listDockerNetworks } from './docker/api.ts'
export type { ContainerTaskSource } from './docker/docker.ts'
export type { EngineSnapshot } from './docker/engine.ts'
export {
  applyDockerNetworkChange,
  type DockerNetworkChange,
  listDockerEndpointAddresses,
  type OverlayBridge,
  planDockerNetworks,
  readEngineSnapshot,
} from './docker/networks.ts'
export { type DockerResolverUsers, readDockerResolverUsers } from './docker/resolver-users.ts'
export { checkServicesFile } from './file/file.ts'
export type { GossipedLocalTasksBySource, TaskHistory } from './lost-tasks.ts'
export { indexNodesByMesosAgentId } from './mesos/agent/agent-ids.ts'
export { findLocalAgentUrl, readMesosAgentConfigFiles } from './mesos/agent/locate.ts'
export type { AgentPollStatus } from './mesos/agent/poller.ts'
export {
  AGENT_SYSTEMD_UNIT_NAMES,
  findAgentSystemdUnit,
} from './mesos/agent/work-dir.ts'
export type { AgentEvent } from './mesos/master/events.ts'
export type {
  LocalMesosAgent,
  MasterWatcher,
  MesosMasterConnectionStatus,
} from './mesos/mesos.ts'
export { pollDcosOverlayAllocations } from './mesos/mesos.ts'
export { findDefaultSourceAddress, runIpDetectScript } from './node-ip.ts'
export type { TaskSourceStatus } from './source.ts'

/**
 * The tasks that run on this node, and their three sources: Mesos, Docker and the services file.
 */
export interface LocalTaskSources {
  /**
   * The merged tasks of Mesos, Docker and the services file. The table is marked complete once all
   * three have been loaded.
   */
  readonly tasks: Table<TaskKey, Task>
  /** The tasks of Mesos alone. Unlike `mesos.tasks`, they include tasks rebuilt from gossip. */
  readonly mesosTasks: Table<TaskKey, Task>
  readonly mesos: LocalMesosAgent
  readonly docker: ContainerTaskSource
  readonly services: TaskSource
  /** Returns this node's IP address, or undefined until it is known. It can change at run time. */
  readonly nodeIp: () => Ip | undefined
}

/** The running service discovery: this node's tasks, and its view of the Mesos masters. */
export interface ServiceDiscoveryComponent extends LocalTaskSources {
  /** Tracks the leading Mesos master. Undefined if `--masters` is not set. */
  readonly masters: MasterWatcher | undefined
  /**
   * Registers a listener for the Mesos master's events about agents. Past events are not replayed.
   */
  readonly onAgentEvent: (listener: (event: AgentEvent) => void) => void
}

/**
 * Starts task discovery from Mesos, Docker and the services file, until `ctx.scope` closes. If
 * `ctx.state` is absent, no state file is written.
 *
 * @param history the evidence of this host's earlier tasks. Without it, a source that cannot be read
 * and has no saved tasks counts as empty.
 */
export async function startDiscovery(
  ctx: DiscoveryContext,
  options: DiscoveryOptions,
  history?: Promise<TaskHistory>,
): Promise<ServiceDiscoveryComponent> {
  const sources = await startTaskSources(ctx, options, history)
  const { tasks, mesosTasks, mesos, docker, services, nodeIp } = sources
  const listeners: ((event: AgentEvent) => void)[] = []
  const masters = watchLeadingMesosMaster(ctx, options.mesos, (event) => {
    for (const listener of listeners) listener(event)
  })
  discoveryMetrics(ctx.registry, { mesos, masters, clock: ctx.clock })
  const onAgentEvent: ServiceDiscoveryComponent['onAgentEvent'] = (listener) =>
    void listeners.push(listener)
  return { tasks, mesosTasks, mesos, docker, services, nodeIp, masters, onAgentEvent }
}

async function startTaskSources(
  ctx: DiscoveryContext,
  options: DiscoveryOptions,
  history: Promise<TaskHistory> | undefined,
): Promise<LocalTaskSources> {
  const recovery = new LostTaskRecovery()
  const mesosFile = await openSavedTasks<Task>(ctx, 'mesos-tasks.json')
  const dockerFile = await openSavedTasks<TaskWithoutAgentIp>(ctx, 'docker-tasks.json')
  const mesos = startMesosAgentPolling(ctx, options.mesos, {
    savedTasks: mesosFile.tasks,
    isExpected: () => recovery.isExpected('mesos'),
  })
  const docker = startDockerDiscovery(ctx, options.dockerSocketPath, dockerFile.tasks, () =>
    recovery.isExpected('docker'),
  )
  const services = watchServicesFile(ctx, options.servicesFile)
  if (history !== undefined) {
    if (options.mesos.agentUrl !== undefined && !mesosFile.tasks) recovery.suspend('mesos')
    if (options.dockerSocketPath !== undefined && !dockerFile.tasks) recovery.suspend('docker')
    if (options.servicesFile !== undefined) recovery.suspend('services')
  }
  const savers = [
    mesosFile.keepSaved(mesos.tasks, () => recovery.isResolved('mesos')),
    dockerFile.keepSaved(docker.tasks, () => recovery.isResolved('docker')),
  ]
  const mesosTasks = new Table<TaskKey, Task>()
  const findMesosTask = (key: TaskKey) =>
    mesos.tasks.snapshot.rows.get(key) ?? recovery.standInFor(key, 'mesos')
  const tables = [mesos.tasks, docker.tasks, services.tasks]
  const tasks = new Table<TaskKey, Task>()
  let agentIp: Ip | undefined
  // Tasks from Docker and the services file need this node's IP as their host address. They are
  // left out of the merged task list until that IP is known.
  const findTask = (key: TaskKey): Task | undefined => {
    const task = docker.tasks.snapshot.rows.get(key) ?? services.tasks.snapshot.rows.get(key)
    if (task !== undefined) return agentIp && { ...task, agentIp }
    return (
      findMesosTask(key) ??
      recovery.standInFor(key, 'docker') ??
      recovery.standInFor(key, 'services')
    )
  }
  const merge = (changed: Iterable<TaskKey> = []): void => {
    const address = nodeIp()
    const readdressed =
      address === agentIp ? [] : tables.flatMap(({ snapshot }) => [...snapshot.rows.keys()])
    agentIp = address
    const keys = readdressed.length > 0 ? [...new Set([...changed, ...readdressed])] : [...changed]
    mesosTasks.update(
      keys.map((key) => [key, withinLimits(findMesosTask(key))]),
      mesos.tasks.snapshot.isComplete && recovery.isDecided('mesos'),
    )
    const isComplete =
      (['mesos', 'docker', 'services'] as const).every((name) => recovery.isDecided(name)) &&
      tables.every(({ snapshot }) => snapshot.isComplete) &&
      (address !== undefined || tables.every(({ snapshot }) => snapshot.rows.size === 0))
    tasks.update(
      keys.map((key) => [key, withinLimits(findTask(key))]),
      isComplete,
    )
  }
  const nodeIp = await watchNodeIp(ctx, options.nodeIp, { mesos, onPoll: merge })
  for (const table of tables) ctx.scope.defer(table.onChange(({ keys }) => merge(keys)))
  merge(tables.flatMap(({ snapshot }) => [...snapshot.rows.keys()]))
  const onChange = (keys: readonly TaskKey[]) => {
    merge(keys)
    for (const save of savers) save()
  }
  if (history !== undefined)
    recovery.start(ctx, toRecoverableSources(mesos, docker, services), { history, onChange })
  return { tasks, mesosTasks, mesos, docker, services, nodeIp }
}

function withinLimits(task: Task | undefined): Task | undefined {
  return task && limitTask(task)
}

function toRecoverableSources(
  mesos: LocalMesosAgent,
  docker: TaskSource,
  services: TaskSource,
): Record<TaskSourceName, RecoverableSource> {
  const hasAgentResponded = () => mesos.status().lastSuccessMs !== undefined
  return {
    mesos: {
      isUnknown: () => !hasAgentResponded(),
      hasResponded: hasAgentResponded,
      wasTried: () => mesos.tasks.snapshot.isComplete,
    },
    docker: {
      isUnknown: () => !docker.hasResponded,
      hasResponded: () => docker.hasResponded,
      wasTried: () => docker.tasks.snapshot.isComplete,
    },
    services: {
      isUnknown: () =>
        !services.tasks.snapshot.isComplete ||
        (services.isCopyMissing && !services.hasResponded && services.status.state === 'stale'),
      hasResponded: () => services.hasResponded,
      wasTried: () => services.tasks.snapshot.isComplete,
    },
  }
}

const SAVED_TASKS_VERSION = 1

/**
 * The schema of the state file that preserves tasks across daemon restarts. The tasks in it are not
 * validated, because only the daemon writes this file.
 */
const savedTasksSchema = v.object({
  version: v.literal(SAVED_TASKS_VERSION),
  bootId: v.optional(v.unknown()),
  tasks: v.optional(v.unknown()),
})

/**
 * Builds the schema that reads tasks from a state file. It outputs an empty list if the host has
 * rebooted since the file was written, and null if the file has another format version.
 */
function tasksOfBootSchema(bootId: string) {
  const selectTasks = (saved: unknown) => {
    if (!v.is(savedTasksSchema, saved)) return null
    return saved.bootId === bootId ? (saved.tasks ?? undefined) : []
  }
  return v.pipe(v.unknown(), v.transform(selectTasks), v.nullable(v.array(v.any())))
}

/** The state file that holds the tasks of Mesos or Docker. */
interface SavedTasksFile<T> {
  /**
   * The tasks that the daemon's previous run saved. The list is empty if the host has rebooted
   * since, and undefined if there is no usable state file.
   */
  readonly tasks: readonly T[] | undefined
  /**
   * Saves a table after every change, provided that it is complete and `maySave` returns true.
   * Returns a function that saves it at once, under the same conditions.
   */
  keepSaved(table: Table<TaskKey, T>, maySave: () => boolean): () => void
}

async function openSavedTasks<T>(
  { stateDirectory, state, scope }: DiscoveryContext,
  fileName: string,
): Promise<SavedTasksFile<T>> {
  const path = join(stateDirectory, fileName)
  const bootId = (await readFile('/proc/sys/kernel/random/boot_id', 'utf8')).trim()
  const file = await readStateFile(path, tasksOfBootSchema(bootId))
  if (file.kind === 'invalid') state?.reportLoss(fileName, file.error)
  const keepSaved: SavedTasksFile<T>['keepSaved'] = (table, maySave) => {
    const save = () =>
      scope.run(async () => {
        const { rows, isComplete } = table.snapshot
        const encode = () =>
          JSON.stringify({ version: SAVED_TASKS_VERSION, bootId, tasks: [...rows.values()] })
        if (isComplete && maySave()) await state?.write(fileName, () => replaceFile(path, encode()))
      })
    save()
    scope.defer(table.onChange(save))
    return save
  }
  return { tasks: file.kind === 'valid' ? (file.value ?? undefined) : undefined, keepSaved }
}
