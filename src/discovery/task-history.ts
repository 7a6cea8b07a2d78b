/**
 * Rebuilds this host's tasks from the gossip records that an earlier daemon published here. Service
 * discovery uses them if a task source is down and its saved tasks are lost.
 *
 * The records come from the cluster journal or from a peer. If the node's identity was lost too,
 * they belong to its predecessor, which is the member at the same IP address.
 */

import { isDeepStrictEqual } from 'node:util'
import type { Table } from '../base/table.ts'
import type { BackendRecord } from '../model/backend.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId } from '../model/node.ts'
import { type ClusterRecord, type GossipRecordId, RECORD_KINDS } from '../model/record.ts'
import {
  type ReportedPort,
  sourceOfTaskKey,
  type Task,
  type TaskSourceName,
  taskKeyOf,
  type VipBinding,
} from '../model/task.ts'
import { formatEndpoint } from '../model/vip.ts'
import { bindVips } from '../model/vip-binding.ts'
import type { TaskHistory } from './lost-tasks.ts'

interface Gossip {
  readonly self: NodeId
  readonly clusterId: string | undefined
  readonly whenJoinSettled: Promise<void>
  readonly members: Table<NodeId, Member>
  readonly records: Table<GossipRecordId, ClusterRecord>
}

type NameRecord =
  | (Pick<Task, 'namespace' | 'name' | 'nodeIp' | 'addresses' | 'compose'> & {
      readonly kind: 'task'
      readonly suffix: string
      readonly isUnhealthy: boolean
      readonly ports: readonly ReportedPort[]
    })
  | {
      readonly kind: 'node'
      readonly schedulers: readonly { readonly address: Ip; readonly namespace: string }[]
    }
  | { readonly kind: 'masters' }

/** The decoders of the components that own the records. */
export interface RecordDecoders {
  decodeBackends(record: ClusterRecord): { readonly backends: readonly BackendRecord[] }
  decodeNames(record: ClusterRecord): NameRecord | undefined
}

/**
 * Collects the evidence of this host's earlier tasks. Call it before the node publishes records.
 *
 * @param hasKernelState false if the kernel had no service and no tunnel at start-up. The host is
 * then new or has rebooted, so tasks in old records no longer run.
 */
export async function readTaskHistory(
  gossip: Gossip,
  deps: RecordDecoders & Pick<TaskHistory, 'hasUnexplainedLocalBackends'>,
  hasKernelState: boolean,
): Promise<TaskHistory> {
  const { hasUnexplainedLocalBackends } = deps
  if (!hasKernelState) return { publishedTasks: () => [], hasUnexplainedLocalBackends }
  await gossip.whenJoinSettled
  const records = findRecordsOfThisHost(gossip)
  let tasks = records.length > 0 ? rebuildTasks(records, deps) : undefined
  const publishedTasks = () => {
    if (gossip.clusterId !== undefined && gossip.records.snapshot.isComplete)
      tasks ??= rebuildTasks(findRecordsOfThisHost(gossip), deps)
    return tasks
  }
  return { publishedTasks, hasUnexplainedLocalBackends }
}

function findRecordsOfThisHost({ self, members, records }: Gossip): readonly ClusterRecord[] {
  const { rows } = members.snapshot
  const address = rows.get(self)?.endpoint.address
  const port = rows.get(self)?.endpoint.port
  return [...records.snapshot.rows.values()].filter(({ node }) => {
    const endpoint = rows.get(node)?.endpoint
    return node === self || (endpoint && endpoint.address === address && endpoint.port === port)
  })
}

/**
 * Converts a node's gossip records back to tasks. Each running task of Mesos, Nomad or Docker has a DNS
 * record. A backend without one came from the services file.
 */
export function rebuildTasks(
  records: readonly ClusterRecord[],
  { decodeBackends, decodeNames }: RecordDecoders,
): readonly Task[] {
  const ofKind = (kind: number) => records.filter((record) => record.kind === kind)
  const backends = ofKind(RECORD_KINDS.backends).flatMap(
    (record) => decodeBackends(record).backends,
  )
  const payloads = ofKind(RECORD_KINDS.names).flatMap((record) => {
    const payload = decodeNames(record)
    return payload ? { ...payload, source: sourceOfTaskKey(record.key.replace('task/', '')) } : []
  })
  const unmatched = new Set(backends.filter(({ drainReason }) => drainReason !== 'killing'))
  const named = payloads.flatMap((payload): Task[] => {
    if (payload.kind !== 'task') return []
    const { source, suffix, namespace, name, nodeIp, addresses } = payload
    const ports = bindVips(payload).map((port) => {
      const candidates = port.hostPort === undefined ? addresses : [nodeIp]
      // The services file can list a task's address and port as a backend of another VIP.
      const atPort = backends.filter(
        (each) =>
          each.protocol === port.protocol &&
          each.port === (port.hostPort ?? port.port) &&
          candidates.includes(each.address),
      )
      const vips = port.vips.map((binding) => {
        const served = atPort.filter((backend) => isBoundTo(binding, backend))
        for (const backend of served) unmatched.delete(backend)
        return { ...binding, ...(served[0]?.options && { options: served[0].options }) }
      })
      return { ...port, vips }
    })
    return [
      {
        ...identify(source, `${name}-${suffix}.${namespace}`),
        dnsSuffix: suffix,
        ...(payload.compose && { compose: payload.compose }),
        namespace,
        name,
        health: payload.isUnhealthy ? 'unhealthy' : 'healthy',
        runtime: source === 'docker' ? 'docker' : 'mesos',
        nodeIp,
        addresses,
        ports,
      },
    ]
  })
  return [...named, ...[...unmatched].flatMap(backendToTask)]
}

function identify(source: TaskSourceName, id: string) {
  return { key: taskKeyOf(source, id), id, source, phase: 'running' } as const
}

function isBoundTo({ target }: VipBinding, { vip, vipPort }: BackendRecord): boolean {
  return isDeepStrictEqual(target, { vip, port: vipPort })
}

const HEALTH_BY_REASON: Partial<Record<string, Task['health']>> = {
  unhealthy: 'unhealthy',
  standby: 'unhealthy',
  unchecked: 'unchecked',
  starting: 'unchecked',
}

function backendToTask(backend: BackendRecord): Task | [] {
  const { vip, vipPort, protocol, address, port, drainReason, options } = backend
  const source = sourceOfTaskKey(backend.taskKey)
  if (source === 'mesos') return [] // A running task of Mesos always has a DNS record.
  const [namespace, label] =
    vip.kind === 'named'
      ? [vip.framework, `${vip.rawLabel}:${vipPort}`]
      : [source, formatEndpoint({ address: vip.address, port: vipPort })]
  const binding = { label, namespace, target: { vip, port: vipPort }, ...(options && { options }) }
  return {
    ...identify(source, `${namespace}:${label}/${protocol}@${formatEndpoint(backend)}`),
    namespace,
    name: label,
    isNameless: true,
    health: HEALTH_BY_REASON[drainReason ?? ''] ?? 'healthy',
    runtime: 'unknown',
    nodeIp: backend.nodeIp,
    addresses: [address],
    ports: [{ protocol, port, vips: [binding] }],
  }
}
