/**
 * Service discovery: merges the tasks of Mesos, Nomad, Docker and the services file into one
 * table, determines the node IP, and watches the Mesos masters if they are configured.
 *
 * The tasks of Mesos, Nomad and Docker are saved in the state directory. If a source is down when the next
 * daemon starts, the saved tasks stand in for it, so its backends stay in service and the other
 * sources do not have to wait. `lost-tasks.ts` handles the loss of the saved tasks.
 */

import * as v from 'valibot'
import { openStateFile, type StateFileName } from '../base/state-files.ts'
import { Table } from '../base/table.ts'
import type { Ip } from '../model/ip.ts'
import { limitTask } from '../model/limits.ts'
import type { Task, TaskKey, TaskWithoutAgentIp } from '../model/task.ts'
import type { DiscoveryOptions } from './config.ts'
import { type ContainerTaskSource, startDockerDiscovery } from './docker/docker.ts'
import { withPortTargets } from './docker/published-ports.ts'
import { watchServicesFile } from './file/file.ts'
import {
  LostTaskRecovery,
  type RecoverableSource,
  TASK_SOURCE_NAMES,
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
import { NomadTaskSource } from './nomad/nomad.ts'
import { watchMasters, watchSources } from './problems.ts'
import { splitTaskByFramework } from './shared-vips.ts'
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
export { readNomadCniDirectories } from './nomad/api.ts'
export type { TaskSourceStatus } from './source.ts'

/** The tasks that run on this node, and their sources. */
export interface LocalTaskSources {
  /** The merged tasks of all sources. The table is marked complete once all have been loaded. */
  readonly tasks: Table<TaskKey, Task>
  readonly mesos: LocalMesosAgent
  readonly nomad: NomadTaskSource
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
 * Starts task discovery from all sources, until `ctx.scope` closes. If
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
  const { tasks, mesos, nomad, docker, services, nodeIp } = sources
  const listeners: ((event: AgentEvent) => void)[] = []
  const masters = watchLeadingMesosMaster(ctx, options.mesos, (event) => {
    for (const listener of listeners) listener(event)
  })
  watchSources(ctx.health, mesos, { docker, services, nomad })
  if (masters) watchMasters(ctx.health, masters)
  discoveryMetrics(ctx.registry, { mesos, masters, clock: ctx.clock })
  const onAgentEvent: ServiceDiscoveryComponent['onAgentEvent'] = (listener) =>
    void listeners.push(listener)
  return { tasks, mesos, nomad, docker, services, nodeIp, masters, onAgentEvent }
}

async function startTaskSources(
  ctx: DiscoveryContext,
  options: DiscoveryOptions,
  history: Promise<TaskHistory> | undefined,
): Promise<LocalTaskSources> {
  const recovery = new LostTaskRecovery()
  const mesosFile = openSavedTasks<Task>(ctx, 'mesos-tasks.json')
  const dockerFile = openSavedTasks<TaskWithoutAgentIp>(ctx, 'docker-tasks.json')
  const nomadFile = openSavedTasks<TaskWithoutAgentIp>(ctx, 'nomad-tasks.json')
  const mesos = startMesosAgentPolling(ctx, options.mesos, {
    savedTasks: mesosFile.tasks,
    isExpected: () => recovery.isExpected('mesos'),
  })
  let agentIp: Ip | undefined
  const docker = startDockerDiscovery(ctx, options.dockerSocketPath, dockerFile.tasks, {
    isExpected: () => recovery.isExpected('docker'),
    readLinks: async () => options.readLinks?.(agentIp) ?? [],
  })
  const nomad = new NomadTaskSource(ctx, options.nomad, {
    savedTasks: nomadFile.tasks ?? [],
    isExpected: () => recovery.isExpected('nomad'),
  })
  const services = watchServicesFile(ctx, options.servicesFile, { vipRanges: options.vipRanges })
  const isUnsaved = {
    mesos: options.mesos.agentUrl !== undefined && !mesosFile.tasks,
    nomad: options.nomad.url !== undefined && !nomadFile.tasks,
    docker: options.dockerSocketPath !== undefined && !dockerFile.tasks,
    services: options.servicesFile !== undefined,
  }
  for (const name of TASK_SOURCE_NAMES) if (history && isUnsaved[name]) recovery.suspend(name)
  const savers = [
    mesosFile.keepSaved(mesos.tasks, () => recovery.isResolved('mesos')),
    dockerFile.keepSaved(docker.tasks, () => recovery.isResolved('docker')),
    nomadFile.keepSaved(nomad.tasks, () => recovery.isResolved('nomad')),
  ]
  const tables = [mesos.tasks, nomad.tasks, docker.tasks, services.tasks]
  const merged = new MergedTasks(options.sharedFrameworks)
  // Only Mesos reports the address of its host. The tasks of the other sources are left out of the
  // merged table until this node's IP is known.
  const findTask = (key: TaskKey): Task | undefined => {
    const own = services.tasks.snapshot.rows.get(key) ?? docker.tasks.snapshot.rows.get(key)
    if (own) return isReportedByNomad(own, nomad) ? undefined : agentIp && { ...own, agentIp }
    const ofNomad = nomad.tasks.snapshot.rows.get(key)
    const task = ofNomad
      ? agentIp && { ...ofNomad, agentIp }
      : (mesos.tasks.snapshot.rows.get(key) ?? recovery.standInFor(key))
    return task && withPortTargets(task, docker.publishedPorts.snapshot.rows)
  }
  const merge = (changed: Iterable<TaskKey> = []): void => {
    const address = nodeIp()
    const readdressed =
      address === agentIp ? [] : tables.flatMap(({ snapshot }) => [...snapshot.rows.keys()])
    agentIp = address
    const keys = readdressed.length > 0 ? [...new Set([...changed, ...readdressed])] : [...changed]
    const isComplete =
      TASK_SOURCE_NAMES.every((name) => recovery.isDecided(name)) &&
      tables.every(({ snapshot }) => snapshot.isComplete) &&
      (address !== undefined || tables.every(({ snapshot }) => snapshot.rows.size === 0))
    merged.update(keys, findTask, isComplete)
  }
  const nodeIp = await watchNodeIp(ctx, options.nodeIp, { mesos, onPoll: merge })
  for (const table of [mesos.tasks, docker.tasks, services.tasks])
    ctx.scope.defer(table.onChange(({ keys }) => merge(keys)))
  ctx.scope.defer(
    nomad.tasks.onChange(({ keys }) => merge([...keys, ...listNomadContainers(docker)])),
  )
  ctx.scope.defer(docker.publishedPorts.onChange(() => merge(listDockerTasks({ mesos, nomad }))))
  merge(tables.flatMap(({ snapshot }) => [...snapshot.rows.keys()]))
  const onChange = (keys: readonly TaskKey[]) => {
    merge(keys)
    for (const save of savers) save()
  }
  const recoverable = toRecoverableSources({ mesos, nomad, docker, services })
  if (history !== undefined) recovery.start(ctx, recoverable, { history, onChange })
  return { tasks: merged.table, mesos, nomad, docker, services, nodeIp }
}

/** The merged table. A source's task has a further row for each other framework whose VIPs it serves. */
class MergedTasks {
  readonly table: Table<TaskKey, Task> = new Table()
  readonly #sharedFrameworks: readonly string[]
  /** The keys of all rows of each task that has a `FRAMEWORK` option. */
  readonly #rowKeys = new Map<TaskKey, readonly TaskKey[]>()

  constructor(sharedFrameworks: readonly string[]) {
    this.#sharedFrameworks = sharedFrameworks
  }

  update(
    keys: readonly TaskKey[],
    find: (key: TaskKey) => Task | undefined,
    isComplete: boolean,
  ): void {
    const changes = new Map<TaskKey, Task | undefined>()
    for (const key of keys) {
      for (const old of this.#rowKeys.get(key) ?? []) changes.set(old, undefined)
      this.#rowKeys.delete(key)
      const found = find(key)
      const task = found && limitTask(found)
      changes.set(key, task)
      const rows = task && splitTaskByFramework(task, this.#sharedFrameworks)
      if (rows === undefined) continue
      for (const row of rows) changes.set(row.key, row)
      this.#rowKeys.set(
        key,
        rows.map((row) => row.key),
      )
    }
    this.table.update(changes, isComplete)
  }
}

function listDockerTasks({ mesos, nomad }: Pick<LocalTaskSources, 'mesos' | 'nomad'>): TaskKey[] {
  const tasks = [...mesos.tasks.snapshot.rows.values(), ...nomad.tasks.snapshot.rows.values()]
  return tasks.filter(({ runtime }) => runtime === 'docker').map(({ key }) => key)
}

function listNomadContainers({ tasks }: TaskSource): TaskKey[] {
  const containers = [...tasks.snapshot.rows.values()]
  return containers.filter((each) => each.nomadAllocationId !== undefined).map(({ key }) => key)
}

/**
 * True for a Docker container that counts as a task of Nomad instead. A container's own VIP labels
 * stay in effect as long as its allocation has no VIP tags.
 */
function isReportedByNomad(container: TaskWithoutAgentIp, nomad: TaskSource): boolean {
  const { nomadAllocationId: id } = container
  if (id === undefined) return false
  const hasVips = ({ ports }: TaskWithoutAgentIp) => ports.some(({ vips }) => vips.length > 0)
  return [...nomad.tasks.snapshot.rows.values()].some(
    (task) => task.nomadAllocationId === id && (hasVips(task) || !hasVips(container)),
  )
}

function toRecoverableSources({
  mesos,
  nomad,
  docker,
  services,
}: Pick<LocalTaskSources, TaskSourceName>): Record<TaskSourceName, RecoverableSource> {
  const hasAgentResponded = () => mesos.status().lastSuccessMs !== undefined
  const describe = (source: TaskSource): RecoverableSource => ({
    isUnknown: () => !source.hasResponded,
    hasResponded: () => source.hasResponded,
    wasTried: () => source.tasks.snapshot.isComplete,
  })
  return {
    mesos: {
      isUnknown: () => !hasAgentResponded(),
      hasResponded: hasAgentResponded,
      wasTried: () => mesos.tasks.snapshot.isComplete,
    },
    nomad: describe(nomad),
    docker: describe(docker),
    services: {
      ...describe(services),
      isUnknown: () =>
        !services.tasks.snapshot.isComplete ||
        (services.isCopyMissing && !services.hasResponded && services.status.state === 'stale'),
    },
  }
}

/** The state file that holds the tasks of one source. */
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

function openSavedTasks<T>(ctx: DiscoveryContext, name: StateFileName): SavedTasksFile<T> {
  // The tasks are not validated, because only the daemon writes this file.
  const file = openStateFile<T[]>(ctx, name, v.array(v.any()))
  const keepSaved: SavedTasksFile<T>['keepSaved'] = (table, maySave) => {
    const save = () => {
      const { rows, isComplete } = table.snapshot
      if (isComplete && maySave()) file.saveSoon(() => [...rows.values()])
    }
    save()
    ctx.scope.defer(table.onChange(save))
    return save
  }
  return { tasks: file.status === 'expired' ? [] : file.take(), keepSaved }
}
