/** The tasks of this node from its three sources: the Mesos agent, Docker and the services file. */
import type { Registry } from 'prom-client'
import type { StateWriter } from '../base/state-writer.ts'
import { Table } from '../base/table.ts'
import type { TaskSource } from '../base/task-source.ts'
import { startDocker } from '../docker/docker.ts'
import { type Mesos, startMesos } from '../mesos/mesos.ts'
import type { Ip } from '../model/ip.ts'
import type { HostTask, Task, TaskKey } from '../model/task.ts'
import { startServices } from '../services/services.ts'
import type { DaemonParts } from './compose.ts'
import { withLastTasks } from './last-tasks.ts'
import { followNodeAddress } from './node-address.ts'

/** The running sources. */
export interface NodeTasks {
  /** Of all sources; complete when each is. */
  readonly tasks: Table<TaskKey, Task>
  readonly mesos: Mesos
  readonly docker: TaskSource
  readonly services: TaskSource
  readonly nodeIp: () => Ip | undefined
}

/** Starts all sources; they end with the scope. Without `state` nothing is written. */
export async function startNodeTasks({
  config,
  ...parts
}: DaemonParts & {
  readonly registry: Registry
  readonly state?: StateWriter
}): Promise<NodeTasks> {
  const world = { ...parts, stateDirectory: config.gossip.stateDirectory }
  const mesos = await withLastTasks<Task, Mesos>('mesos-tasks.json', world, (lastTasks) =>
    startMesos({ ...world, options: config.mesos, lastTasks }),
  )
  const docker = await withLastTasks<HostTask, TaskSource>(
    'docker-tasks.json',
    world,
    (lastTasks) => startDocker(config.docker, { ...world, lastTasks }),
  )
  const services = startServices(config.services, world)
  const tables = [mesos.tasks, docker.tasks, services.tasks]
  const tasks = new Table<TaskKey, Task>()
  let agentIp: Ip | undefined
  const taskAt = (key: TaskKey): Task | undefined => {
    const task = docker.tasks.snapshot.rows.get(key) ?? services.tasks.snapshot.rows.get(key)
    return task ? agentIp && { ...task, agentIp } : mesos.tasks.snapshot.rows.get(key)
  }
  const join = (changed: Iterable<TaskKey> = []): void => {
    const address = nodeIp()
    const moved =
      address === agentIp ? [] : tables.flatMap(({ snapshot }) => [...snapshot.rows.keys()])
    agentIp = address
    const isComplete =
      tables.every(({ snapshot }) => snapshot.isComplete) &&
      (address !== undefined || tables.every(({ snapshot }) => snapshot.rows.size === 0))
    tasks.update(
      [...new Set([...changed, ...moved])].map((key) => [key, taskAt(key)]),
      isComplete,
    )
  }
  const nodeIp = await followNodeAddress(config, mesos, { ...parts, onLook: join })
  for (const table of tables) parts.scope.defer(table.onChange(({ keys }) => join(keys)))
  join()
  return { tasks, mesos, docker, services, nodeIp }
}
