/**
 * Names the task or container behind a client that a dataplane has counted.
 *
 * The cgroup is tried first, because it also identifies a task with host networking, and a tenant
 * cannot leave it. Runtimes put the id of the container or Nomad allocation into its path. A tenant
 * may name cgroups below its own, so the outermost known id counts. Otherwise the address decides.
 */
import type { ClientIdentity, LocalContainer } from '../../model/caller.ts'
import type { CallerRow } from '../../model/cluster-view.ts'
import type { Ip } from '../../model/ip.ts'
import type { Task, TaskKey } from '../../model/task.ts'

/** A caller on this node. */
export interface Caller extends Pick<CallerRow, 'kind' | 'name' | 'task'> {
  readonly taskKey?: TaskKey
}

/** This node's tasks and containers, and the addresses of the host itself. */
export interface LocalWorkloads {
  readonly tasks: Iterable<Task>
  readonly containers: readonly LocalContainer[]
  readonly hostAddresses: readonly string[]
}

/** The host's own processes, and every client that cannot be identified. Its name is the node's. */
export const HOST_CALLER: Caller = { kind: 'host', name: '' }

/** Matches the ids of Docker and Podman, and the UUIDs of Mesos and Nomad. */
const RUNTIME_ID = /[\da-f]{64}|[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}/g
/** The task of a container has the first characters of the container's id as its id. */
const SHORT_ID_LENGTH = 12

/** Returns a function that names clients, given the current workloads. */
export function createAttribution(workloads: LocalWorkloads): (client: ClientIdentity) => Caller {
  const { byId, byAddress } = indexWorkloads(workloads)
  return ({ cgroup, addresses }) => {
    const caller =
      findById(byId, cgroup) ?? addresses.map((each) => byAddress.get(each)).find(Boolean)
    const [address] = addresses
    return caller ?? (address === undefined ? HOST_CALLER : { kind: 'address', name: address })
  }
}

function findById(byId: ReadonlyMap<string, Caller>, text = ''): Caller | undefined {
  return (text.match(RUNTIME_ID) ?? []).map((id) => byId.get(id)).find(Boolean)
}

function indexWorkloads({ tasks, containers, hostAddresses }: LocalWorkloads) {
  const byId = new Map<string, Caller>()
  const byAddress = new Map<string, Caller>()
  const byTaskId = new Map<string, Caller>()
  // Of tasks that share a container or an address, the last one counts: a running one, and then a backend.
  const rankOf = ({ phase, ports }: Task) =>
    (phase === 'other' ? 0 : 2) + Number(ports.some(({ vips }) => vips.length > 0))
  for (const task of [...tasks].sort((left, right) => rankOf(left) - rankOf(right))) {
    const name = `${task.name}.${task.namespace}`
    const caller: Caller = { kind: 'task', name, task: task.id, taskKey: task.key }
    byTaskId.set(task.id, caller)
    const schedulerId = task.source === 'docker' ? task.sandbox?.parentId : task.sandbox?.id
    if (schedulerId) byId.set(schedulerId, caller)
    for (const address of addressesOf(task)) byAddress.set(address, caller)
    byAddress.set(task.nodeIp, HOST_CALLER)
  }
  for (const { id, name, addresses } of containers) {
    // Mesos and Nomad put their own id into the names of the containers that they launch.
    const caller = byTaskId.get(id.slice(0, SHORT_ID_LENGTH)) ??
      findById(byId, name) ?? { kind: 'container', name }
    byId.set(id, caller)
    for (const address of addresses) byAddress.set(address, caller)
  }
  for (const address of hostAddresses) byAddress.set(address, HOST_CALLER)
  return { byId, byAddress }
}

function addressesOf({ addresses, ports }: Task): readonly Ip[] {
  return [...addresses, ...ports.flatMap(({ localAddresses = [] }) => localAddresses)]
}
