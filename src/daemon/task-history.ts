/**
 * Rebuilds this host's tasks from the gossip records that an earlier daemon published here. Service
 * discovery uses them if a task source is down and its saved tasks are lost.
 *
 * The records come from the cluster journal or from a peer. If the node's identity was lost too,
 * they belong to its predecessor, which is the member at the same IP address.
 */
import type { GossipedLocalTasksBySource, TaskHistory } from '../discovery/discovery.ts'
import { decodeDnsGossipPayload, sourceOfTaskRecord } from '../dns/dns.ts'
import type { Gossip } from '../gossip/gossip.ts'
import { decodeBackendsFromGossipRecord, type LoadBalancer } from '../l4lb/l4lb.ts'
import type { BackendRecord } from '../model/backend.ts'
import { GOSSIP_RECORD_KINDS, type GossipRecordWithOrigin } from '../model/record.ts'
import { type Task, type TaskPort, taskKeyOf } from '../model/task.ts'
import { formatEndpoint } from '../model/vip.ts'
import { splitVipLabel } from '../model/vip-label.ts'

const NO_TASKS: GossipedLocalTasksBySource = { mesos: [], nomad: [], docker: [], services: [] }
/** The Mesos framework id of all rebuilt tasks. The gossip records do not contain the real one. */
const FRAMEWORK_ID = 'recovered'
const NON_MESOS_SOURCES: readonly unknown[] = ['nomad', 'docker', 'services']

/**
 * Collects the evidence of this host's earlier tasks. Call it before the node publishes records.
 *
 * @param hasKernelState false if the kernel had no service and no tunnel at start-up. The host is
 * then new or has rebooted, so tasks in old records no longer run.
 */
export async function readTaskHistory(
  gossip: Gossip,
  l4lb: Pick<LoadBalancer, 'inherited'>,
  hasKernelState: boolean,
): Promise<TaskHistory> {
  const hasUnexplainedLocalBackends = () => l4lb.inherited.hasUnexplainedLocalBackends()
  if (!hasKernelState) return { publishedTasks: () => NO_TASKS, hasUnexplainedLocalBackends }
  await gossip.whenJoinSettled
  const records = findRecordsOfThisHost(gossip)
  let tasks = records.length > 0 ? rebuildTasks(records) : undefined
  const publishedTasks = () => {
    if (gossip.clusterId !== undefined && gossip.records.snapshot.isComplete)
      tasks ??= rebuildTasks(findRecordsOfThisHost(gossip))
    return tasks
  }
  return { publishedTasks, hasUnexplainedLocalBackends }
}

function findRecordsOfThisHost({
  self,
  members,
  records,
}: Gossip): readonly GossipRecordWithOrigin[] {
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
  records: readonly GossipRecordWithOrigin[],
): GossipedLocalTasksBySource {
  const ofKind = (kind: number) => records.filter((record) => record.kind === kind)
  const backends: readonly BackendRecord[] = ofKind(GOSSIP_RECORD_KINDS.backends).flatMap(
    (record) => decodeBackendsFromGossipRecord(record).backends,
  )
  const payloads = ofKind(GOSSIP_RECORD_KINDS.names).flatMap((record) => {
    const payload = decodeDnsGossipPayload(record)
    return payload ? { ...payload, source: sourceOfTaskRecord(record.key) } : []
  })
  const schedulers = payloads.flatMap((each) => (each.kind === 'node' ? each.schedulers : []))
  const unmatched = new Set(backends.filter(({ drainReason }) => drainReason !== 'killing'))
  const named = payloads.flatMap((payload): Task[] => {
    if (payload.kind !== 'task') return []
    const { suffix, frameworkName, name, agentIp, addresses } = payload
    const ports = payload.ports.map((port) => {
      const served = backends.filter((backend) => isBackendOfPort(backend, port, payload))
      for (const backend of served) unmatched.delete(backend)
      return { ...port, vipOptions: served.flatMap(toOptionLabels) }
    })
    const scheduler = schedulers.find((each) => each.frameworkName === frameworkName)
    return [
      {
        ...identify(`${name}-${suffix}`, payload.source),
        dnsSuffix: suffix,
        ...(scheduler && { schedulerIp: scheduler.address }),
        frameworkName,
        name,
        health: payload.isUnhealthy ? 'unhealthy' : 'healthy',
        runtime: payload.source === 'docker' ? 'docker' : 'mesos',
        agentIp,
        addresses,
        ports,
      },
    ]
  })
  const tasks = [...named, ...[...unmatched].flatMap(backendToTask)]
  const from = (source: string) => tasks.filter(({ frameworkId }) => frameworkId === source)
  return {
    mesos: from(FRAMEWORK_ID),
    nomad: from('nomad'),
    docker: from('docker'),
    services: from('services'),
  }
}

function identify(id: string, frameworkId = FRAMEWORK_ID) {
  const key = taskKeyOf(frameworkId, id)
  return { key, id, frameworkId, phase: 'running' } as const
}

function isBackendOfPort(
  backend: BackendRecord,
  { protocol, port, hostPort, vips }: TaskPort,
  { addresses, agentIp, frameworkName }: Pick<Task, 'addresses' | 'agentIp' | 'frameworkName'>,
): boolean {
  // The services file can list a Mesos task's address and port as a backend of another VIP.
  const { vip } = backend
  const isRequested =
    vip.kind === 'named'
      ? vip.framework === frameworkName && vips.includes(toVipLabel(backend))
      : vips.some((label) => splitVipLabel(label).address === vip.address)
  const candidates = hostPort === undefined ? addresses : [agentIp]
  const isSamePort = backend.protocol === protocol && backend.port === (hostPort ?? port)
  return isRequested && isSamePort && candidates.includes(backend.address)
}

function backendToTask(backend: BackendRecord): Task | [] {
  const { vip, protocol, address, port, drainReason, taskKey } = backend
  const label = toVipLabel(backend)
  // The services file defines only named VIPs.
  const frameworkName = vip.kind === 'named' ? vip.framework : 'docker'
  // The VIP can belong to another framework than the task, so the task's key takes precedence.
  const source = [taskKey.split('/')[0], frameworkName].find((each) =>
    NON_MESOS_SOURCES.includes(each),
  )
  if (source === undefined) return []
  return {
    ...identify(`${frameworkName}:${label}/${protocol}@${formatEndpoint(backend)}`, source),
    frameworkName,
    name: label,
    isNameless: true,
    health: drainReason === 'unhealthy' || drainReason === 'unchecked' ? drainReason : 'healthy',
    runtime: 'unknown',
    agentIp: backend.nodeIp,
    addresses: [address],
    ports: [{ protocol, port, vips: [label], vipOptions: toOptionLabels(backend) }],
  }
}

function toVipLabel({ vip, vipPort }: BackendRecord): string {
  if (vip.kind === 'named') return `${vip.rawLabel}:${vipPort}`
  return formatEndpoint({ address: vip.address, port: vipPort })
}

/** Converts VIP options back to task labels, e.g. `slowStartSeconds` to `SLOW_START`. */
function toOptionLabels(backend: BackendRecord): NonNullable<TaskPort['vipOptions']> {
  return Object.entries(backend.options ?? {}).map(([name, value]) => ({
    vip: toVipLabel(backend),
    option: name
      .replace(/Seconds$/, '')
      .replace(/[A-Z]/g, '_$&')
      .toUpperCase(),
    value: String(value),
  }))
}
