/**
 * Examines a backend on its own node. A client sees only that a connection is refused or times out.
 * The backend's node can see on which addresses and ports the task listens, and whether the task
 * answers when no network lies in between.
 */
import * as v from 'valibot'
import { ignoreError } from '../base/errors.ts'
import { listListeners } from '../kernel/listeners.ts'
import { PROCESS_UNAVAILABLE } from '../kernel/procfs.ts'
import { isLoopback, parseIp } from '../model/ip.ts'
import type { Task } from '../model/task.ts'
import type { ConnectInputs, Destination, LocalWorkloads } from './inputs.ts'
import {
  findNamespaceWithAddress,
  findTaskNamespace,
  HOST_NAMESPACE,
  listOwnAddresses,
  type Namespace,
} from './namespaces.ts'
import { listTaskSockets } from './task-sockets.ts'

const LOCAL_PROBE_TIMEOUT_MS = 700
const MAX_LISTENERS = 32

const ipSchema = v.pipe(
  v.string(),
  v.rawTransform(({ dataset, addIssue, NEVER }) => {
    const address = parseIp(dataset.value)
    if (address === undefined) addIssue({ message: 'not an IP address' })
    return address ?? NEVER
  }),
)
const portSchema = v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(65_535))

/** The request of kind `inspect-backend`. */
export const destinationSchema = v.object({
  address: ipSchema,
  port: portSchema,
  protocol: v.picklist(['tcp', 'udp']),
})

/** The answer to that request. */
export const inspectionSchema = v.object({
  /** The port inside the task's namespace, which differs from the backend's if it is mapped. */
  port: portSchema,
  hasNamespace: v.boolean(),
  /** The task's sockets. Absent if its namespace was not found or cannot be read. */
  listeners: v.optional(
    v.pipe(
      v.array(v.object({ address: ipSchema, port: portSchema, pendingConnections: v.number() })),
      v.maxLength(MAX_LISTENERS),
    ),
  ),
  /** The task's own addresses, or the host's if it uses host networking. */
  addresses: v.array(ipSchema),
  /** Whether a TCP connection from the backend's host succeeds. Absent for UDP. */
  isReachableLocally: v.optional(v.boolean()),
})

export type Inspection = v.InferOutput<typeof inspectionSchema>

/**
 * Examines the task, container or host that has the destination address.
 *
 * @returns undefined if the address does not belong to this node
 */
export async function inspectBackend(
  { local, probe }: Pick<ConnectInputs, 'local' | 'probe'>,
  destination: Destination,
): Promise<Inspection | undefined> {
  const owner = await findOwner(local, destination)
  if (owner === undefined) return undefined
  const { task, namespace } = owner
  const { address, protocol } = destination
  const own = task === undefined ? [] : listOwnAddresses(task)
  const ports = task?.ports.filter((each) => each.protocol === protocol) ?? []
  const mapping = ports.find(({ hostPort }) => hostPort === destination.port)
  const mapped = own.includes(address) ? undefined : (mapping?.localPort ?? mapping?.port)
  const port = mapped ?? destination.port
  const listeners = namespace && (await readListeners({ task, namespace }, { port, protocol }))
  const result =
    protocol === 'tcp'
      ? await probe(undefined, { ...destination, kind: 'tcp', timeoutMs: LOCAL_PROBE_TIMEOUT_MS })
      : undefined
  return {
    port,
    hasNamespace: namespace !== undefined,
    listeners: listeners?.slice(0, MAX_LISTENERS),
    addresses: mapped !== undefined && own.length > 0 ? own : [address],
    isReachableLocally: result && result.error === undefined,
  }
}

/** Lists the task's sockets, starting with those on the expected port. */
async function readListeners(
  {
    task,
    namespace: { path, pid },
  }: { readonly task: Task | undefined; readonly namespace: Namespace },
  { port, protocol }: Pick<Destination, 'port' | 'protocol'>,
): Promise<Inspection['listeners']> {
  if (path !== undefined && pid === undefined) return [] // No process is left in the namespace.
  const sockets = await listListeners(protocol, pid).catch(ignoreError(...PROCESS_UNAVAILABLE))
  if (sockets === undefined) return undefined
  const expected = sockets.filter((each) => each.port === port)
  let others = sockets.filter((each) => each.port !== port)
  if (path === undefined) {
    // In the host's namespace, most sockets belong to other programs.
    const own = task && expected.length === 0 ? await listTaskSockets(task) : undefined
    const declared = task?.ports.filter((each) => each.protocol === protocol) ?? []
    others = others.filter(
      (each) =>
        own?.has(each.inode) ||
        declared.some((known) => (known.port ?? known.hostPort) === each.port),
    )
  }
  return [...expected, ...others].map((each) => ({
    address: each.address,
    port: each.port,
    pendingConnections: protocol === 'tcp' ? each.queueLength : 0,
  }))
}

async function findOwner(
  local: LocalWorkloads,
  { address, port, protocol }: Destination,
): Promise<{ readonly task?: Task; readonly namespace: Namespace | undefined } | undefined> {
  const record = [...local.backends()].find(
    (each) =>
      each.protocol === protocol &&
      [each, each.local].some((at) => at?.address === address && at.port === port),
  )
  const isHost = address === local.nodeIp() || isLoopback(address)
  const tasks = [...local.tasks()].filter(({ source }) => source !== 'services')
  const task =
    tasks.find(({ key }) => key === record?.taskKey) ??
    tasks.find((each) =>
      isHost
        ? each.ports.some((known) => known.hostPort === port && known.protocol === protocol)
        : listOwnAddresses(each).includes(address),
    )
  if (task !== undefined) return { task, namespace: await findTaskNamespace(local, task) }
  if (isHost) return { namespace: HOST_NAMESPACE }
  const isAttached = [...local.attachments()].some(({ attached }) =>
    attached.some((each) => each.address === address),
  )
  return isAttached ? { namespace: await findNamespaceWithAddress(local, [address]) } : undefined
}
