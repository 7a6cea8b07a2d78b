/**
 * Service discovery: merges the tasks of Mesos, Nomad, Docker and the services file into one
 * table, determines the node IP, and watches the Mesos masters if they are configured.
 *
 * The tasks of Mesos, Nomad and Docker are saved in the state directory. If a source is down when the next
 * daemon starts, the saved tasks stand in for it, so its backends stay in service and the other
 * sources do not have to wait. If the saved tasks are lost too, the table stays incomplete.
 */

import * as v from 'valibot'
import { openStateFile } from '../base/state-files.ts'
import { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import type { Ip } from '../model/ip.ts'
import { RECORD_KINDS } from '../model/record.ts'
import {
  type ReportedTask,
  selectLabels,
  type Task,
  type TaskKey,
  type TaskSourceName,
} from '../model/task.ts'
import { parseTask } from '../model/vip-binding.ts'
import type { DiscoveryOptions } from './config.ts'
import { type DockerSource, watchDocker } from './docker/docker.ts'
import { withPortTargets } from './docker/published-ports.ts'
import { type FileSource, watchServicesFile } from './file/file.ts'
import type { AgentEvent } from './mesos/master/events.ts'
import { type LocalAgent, type MasterWatcher, watchAgent, watchLeader } from './mesos/mesos.ts'
import { Schedulers } from './mesos/schedulers.ts'
import { discoveryMetrics } from './metrics.ts'
import { watchNodeIp } from './node-ip.ts'
import { NomadSource } from './nomad/nomad.ts'
import { watchMasters, watchSource } from './problems.ts'
import type { SourceContext, TaskSource } from './source.ts'

// biome-ignore lint/performance/noBarrelFile: other folders may import only this entry file
export { changeEndpoint } from './docker/api.ts'
export { formatInputLine } from './docker/compose-files.ts'
export {
  type DockerNetworksView,
  dockerNetworksMarkerPath,
  isDockerEnabled,
  NetworkKeeper,
} from './docker/network-keeper.ts'
export {
  applyNetworkChange,
  isOwn,
  listOwnEndpoints,
  type NetworkChange,
  planDockerNetworks,
  readDocker,
  toConflictError,
} from './docker/networks.ts'
export { type ResolverUsers, readResolverUsers } from './docker/resolver-users.ts'
export { checkServicesFile } from './file/file.ts'
export { listMasterIps, parseUrlPort } from './mesos/addresses.ts'
export { findAgentUrl, readAgentFiles } from './mesos/agent/locate.ts'
export { forwardHints } from './mesos/hints.ts'
export type { AgentEvent } from './mesos/master/events.ts'
export type {
  LocalAgent,
  MasterStatus,
  MasterWatcher,
} from './mesos/mesos.ts'
export { pollDcosOverlay } from './mesos/mesos.ts'
export {
  AGENT_UNITS,
  cniDropInPath,
  findAgentUnit,
  isMesosInstalled,
} from './mesos/units.ts'

import { pollUntil } from '../base/clock.ts'
import type { LostState } from '../base/lost-state.ts'

export { findSourceAddress, runIpDetect } from './node-ip.ts'
export { readNomadCniDirectories } from './nomad/api.ts'
export type { SourceStatus, TaskSource } from './source.ts'

/** The tasks that run on this node, and their sources. */
interface LocalTaskSources {
  /** The merged tasks of all sources. The table is marked complete once all have been loaded. */
  readonly tasks: Table<TaskKey, Task>
  /** The four sources below. */
  readonly sources: readonly TaskSource[]
  readonly mesos: LocalAgent
  readonly nomad: NomadSource
  readonly docker: DockerSource
  readonly services: FileSource
  /** Returns this node's IP address, or undefined until it is known. It can change at run time. */
  readonly nodeIp: () => Ip | undefined
  /** True if the previous daemon ran before a reboot, so that the tasks that it published have ended. */
  readonly hasRebooted: boolean
}

/** The running service discovery: this node's tasks, and its view of the Mesos masters. */
export interface Discovery extends LocalTaskSources {
  readonly records: readonly RecordSource[]
  /** Tracks the leading Mesos master. Undefined if `--masters` is not set. */
  readonly masters: MasterWatcher | undefined
  readonly schedulers: Pick<Schedulers, 'list'>
  /**
   * Registers a listener for the Mesos master's events about agents. Past events are not replayed.
   */
  readonly onAgentEvent: (listener: (event: AgentEvent) => void) => void
}

export interface LossInputs {
  readonly lostState: LostState
  /** Returns the sources whose tasks the cluster lists for this host, or undefined until a peer has answered. */
  readonly listPublishedSources: () => ReadonlySet<TaskSourceName> | undefined
}

const LOSS_POLL_MS = 100

/**
 * Starts task discovery from all sources, until `ctx.scope` closes. If
 * `ctx.state` is absent, no state file is written.
 *
 * @param loss if absent, a source that cannot be read and has no saved tasks counts as empty
 */
export async function startDiscovery(
  ctx: SourceContext,
  options: DiscoveryOptions,
  loss?: LossInputs,
): Promise<Discovery> {
  const local = await startTaskSources(ctx, options, loss)
  const { sources } = local
  const listeners: ((event: AgentEvent) => void)[] = []
  const announce = (event: AgentEvent): void => {
    for (const listener of listeners) listener(event)
  }
  const schedulers = new Schedulers(ctx, { tasks: local.mesos.tasks, nodeIp: local.nodeIp })
  const masters = watchLeader(ctx, options.mesos, announce, () => schedulers.onFrameworkEvent())
  if (masters) schedulers.followMaster(options.mesos, () => masters.status().stream.leader)
  for (const source of sources) watchSource(ctx.health, source)
  if (masters) watchMasters(ctx.health, masters)
  discoveryMetrics(ctx.registry, { sources, masters, clock: ctx.clock })
  const onAgentEvent: Discovery['onAgentEvent'] = (listener) => void listeners.push(listener)
  const records = [{ kinds: [RECORD_KINDS.facts], records: local.mesos.records }]
  return { ...local, records, masters, schedulers, onAgentEvent }
}

async function startTaskSources(
  ctx: SourceContext,
  options: DiscoveryOptions,
  loss: LossInputs | undefined,
): Promise<LocalTaskSources> {
  const files = new Map(
    SAVED_SOURCES.map((name) => [name as TaskSourceName, openSavedTasks(ctx, name)]),
  )
  const hasRebooted = [...files.values()].every(({ file }) => file.status === 'expired')
  const pastOf = (name: TaskSourceName) => ({ savedTasks: files.get(name)?.tasks })
  let knownIp: Ip | undefined
  const readLinks = async () => options.readLinks?.(knownIp) ?? []
  const mesos = watchAgent(ctx, options.mesos, pastOf('mesos'))
  const nomad = new NomadSource(ctx, options.nomad, pastOf('nomad'))
  const docker = watchDocker(ctx, options.dockerSocketPath, {
    ...pastOf('docker'),
    readLinks,
  })
  const services = watchServicesFile(ctx, options.servicesFile, { vipRanges: options.vipRanges })
  const sources = [mesos, nomad, docker, services]
  const unsaved = sources.filter(({ name, isEnabled }) => isEnabled && !files.get(name)?.tasks)
  const isLost = loss
    ? watchLostTasks(loss, { sources, unsaved }, options.nodeIp.isStandalone)
    : () => false

  const tasks = new Table<TaskKey, Task>()
  const listKeys = () => sources.flatMap((source) => [...source.tasks.snapshot.rows.keys()])
  const findTask = (key: TaskKey): Task | undefined => {
    let found: ReportedTask | undefined
    for (const source of sources) found ??= source.tasks.snapshot.rows.get(key)
    if (found === undefined) return undefined
    const nodeIp = found.nodeIp ?? knownIp
    if (nodeIp === undefined || isReportedByNomad(found, nomad)) return undefined
    const task = withPortTargets(found, docker.publishedPorts.snapshot.rows)
    return parseTask(restrictLabels(task, options), nodeIp, options.sharedFrameworks)
  }
  const merge = (changed: Iterable<TaskKey> = []): void => {
    const address = nodeIp()
    const keys = address === knownIp ? [...changed] : [...new Set([...changed, ...listKeys()])]
    knownIp = address
    const isComplete = sources.every(
      ({ name, tasks: { snapshot } }) =>
        !isLost(name) && snapshot.isComplete && (address !== undefined || snapshot.rows.size === 0),
    )
    tasks.update(
      keys.map((key) => [key, findTask(key)] as const),
      isComplete,
    )
  }
  const save = ({ name, tasks: { snapshot } }: TaskSource): void => {
    if (snapshot.isComplete && !isLost(name))
      files
        .get(name)
        ?.file.saveSoon(() =>
          [...snapshot.rows.values()].map((task) => restrictLabels(task, options)),
        )
  }
  const nodeIp = await watchNodeIp(ctx, options.nodeIp, { mesos, readLinks, onPoll: merge })
  for (const source of sources) {
    save(source)
    const onChange = ({ keys }: { readonly keys: Iterable<TaskKey> }) => {
      merge(source === nomad ? [...keys, ...listNomadContainers(docker)] : keys)
      save(source)
    }
    ctx.scope.defer(source.tasks.onChange(onChange))
  }
  ctx.scope.defer(
    docker.publishedPorts.onChange(() => merge([mesos, nomad].flatMap(listDockerTasks))),
  )
  merge(listKeys())
  for (const source of unsaved.filter(({ name }) => isLost(name))) {
    ctx.scope.run(async (signal) => {
      await pollUntil(() => !isLost(source.name), {
        clock: ctx.clock,
        periodMs: LOSS_POLL_MS,
        signal,
      })
      merge()
      save(source)
    })
  }
  void loss?.lostState.whenReleased.then(() => merge())
  return { tasks, sources, mesos, nomad, docker, services, nodeIp, hasRebooted }
}

/**
 * Returns a test for the sources whose tasks are lost. A source that is down looks like one that the host
 * never had, so the peers' copy of this host's records decides. A standalone host has no such copy, and
 * assumes that its tasks come from the sources that have any.
 */
function watchLostTasks(
  { lostState, listPublishedSources }: LossInputs,
  { sources, unsaved }: Record<'sources' | 'unsaved', readonly TaskSource[]>,
  isStandalone: boolean,
): (name: TaskSourceName) => boolean {
  let published: ReadonlySet<TaskSourceName> | undefined
  const mayHaveHadTasks = ({ name, status }: TaskSource): boolean => {
    if (isStandalone)
      return (
        status.state !== 'absent' || sources.every(({ tasks }) => tasks.snapshot.rows.size === 0)
      )
    published ??= listPublishedSources()
    return published?.has(name) ?? true
  }
  const tests = new Map<TaskSourceName, () => boolean>()
  for (const source of unsaved) {
    let isMissing = true
    const update = () => (isMissing &&= source.isUnknown && mayHaveHadTasks(source))
    tests.set(source.name, lostState.watch(`the tasks of ${source.name}`, update))
    // A configured Mesos agent has no task list at all until it responds.
    void lostState.whenReleased.then((reason) => {
      if (reason === 'confirmed' && !source.tasks.snapshot.isComplete) source.replace([])
    })
  }
  return (name) => tests.get(name)?.() ?? false
}

/** Labels can hold secrets, so those that the operator has not listed are neither passed on nor saved. */
function restrictLabels(
  task: ReportedTask,
  { labelPrefixes = [] }: DiscoveryOptions,
): ReportedTask {
  if (task.labels === undefined) return task
  const { labels, ...rest } = task
  return { ...rest, ...selectLabels(Object.entries(labels), labelPrefixes) }
}

function listDockerTasks({ tasks }: TaskSource): TaskKey[] {
  const all = [...tasks.snapshot.rows.values()]
  return all.filter(({ runtime }) => runtime === 'docker').map(({ key }) => key)
}

function listNomadContainers({ tasks }: TaskSource): TaskKey[] {
  const containers = [...tasks.snapshot.rows.values()]
  return containers.filter(({ sandbox }) => sandbox?.parentId !== undefined).map(({ key }) => key)
}

/**
 * True for a Docker container that counts as a task of Nomad instead. A container's own VIP labels
 * stay in effect as long as its allocation has no VIP tags.
 */
function isReportedByNomad(container: ReportedTask, nomad: TaskSource): boolean {
  const id = container.sandbox?.parentId
  if (id === undefined) return false
  const hasVips = ({ ports }: ReportedTask) => ports.some(({ vips }) => vips.length > 0)
  return [...nomad.tasks.snapshot.rows.values()].some(
    (task) => task.sandbox?.id === id && (hasVips(task) || !hasVips(container)),
  )
}

/** The services file keeps a copy of its text instead. */
const SAVED_SOURCES = ['mesos', 'nomad', 'docker'] as const

/** `tasks` is empty if the host has rebooted, and undefined if there is no usable file. */
function openSavedTasks(ctx: SourceContext, name: (typeof SAVED_SOURCES)[number]) {
  // The tasks are not validated, because only the daemon writes this file.
  const file = openStateFile<ReportedTask[]>(ctx, `${name}-tasks.json`, v.array(v.any()))
  return { file, tasks: file.status === 'expired' ? [] : file.take() }
}
