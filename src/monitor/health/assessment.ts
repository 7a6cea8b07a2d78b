/**
 * Evaluates the health of every backend, service and node from the state that gossip has already
 * delivered, without querying any peer. A backend's state combines its node's membership state, its
 * task's health, operator drains and the clients' failure reports. The failing backends then go to
 * the root cause analysis.
 */

import { setImmediate as nextEventLoopTurn } from 'node:timers/promises'
import { forEachYielding } from '../../base/time-slice.ts'
import { type BackendRecord, backendHostOf, isExternalBackend } from '../../model/backend.ts'
import type { NodeRow, RootCause, ServiceRow } from '../../model/cluster-view.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { type MemberState, type NodeId, visibilityOf } from '../../model/node.ts'
import { parseTaskKey } from '../../model/task.ts'
import { describeDrainReason, formatEndpoint, isUsableLastResort } from '../../model/vip.ts'
import type { MonitorGossip, MonitorL4lb, TaskNameLister } from '../inputs.ts'
import { serviceIdOfBackend, sortServiceIds } from '../service-id.ts'
import type { Inventory, ServiceBackendSet } from './inventory.ts'
import { explainMissingServices } from './missing-services.ts'
import { OUTAGE_PERCENT, type ServiceProber } from './probes.ts'
import { DEAD_HOST_RETENTION_MS, findRootCauses } from './root-cause.ts'
import {
  type BackendState,
  describeLostService,
  evaluateServiceHealth,
  mergeFamilies,
} from './service-health.ts'
import { isWholeHostDrained } from './timeline.ts'

interface AssessmentInputs {
  readonly inventory: Inventory
  readonly prober: ServiceProber
  readonly peers: MonitorGossip
  readonly l4lb: MonitorL4lb
  readonly listTaskNames: TaskNameLister
}

const STATE_RANK = { active: 0, draining: 1, inactive: 2 }

/** The health of the whole cluster at one moment. */
export interface Assessment extends Pick<HealthEvaluator, 'recordsOf' | 'backendsOf'> {
  /** The wall-clock time of the evaluation. */
  readonly atMs: number
  /** All services, sorted by health (worst first) and then by namespace and name. */
  readonly services: readonly ServiceRow[]
  /** All nodes, sorted by address, but with unreachable nodes and those with problems first. */
  readonly nodes: readonly NodeRow[]
  readonly listBypasses: Inventory['listBypasses']
  /** The likely root causes, with complete lists of the affected services and hosts. */
  readonly causes: readonly RootCause[]
}

/**
 * Evaluates the health of all services and nodes. It yields to the event loop as it works, so a
 * change during the evaluation may be reflected in only part of the result.
 */
export async function assessHealth(inputs: AssessmentInputs, nowMs: number): Promise<Assessment> {
  const { listTaskNames } = inputs
  const isIsolated = inputs.peers.isIsolated()
  const nodes = await buildNodeRows(inputs)
  const evaluator = new HealthEvaluator(inputs, nowMs)
  const backends: BackendState[] = []
  const services = await evaluator.services(backends)
  const failing: BackendState[] = []
  await forEachYielding(backends, (backend) => {
    if (backend.fault !== undefined) failing.push(backend)
  })
  if (failing.length > 0) await nextEventLoopTurn()
  return {
    atMs: nowMs,
    services,
    nodes,
    causes: [
      ...(await findRootCauses({ nowMs, isIsolated, nodes, backends, failing, listTaskNames })),
      ...explainMissingServices(inputs.inventory),
    ],
    listBypasses: (records) => inputs.inventory.listBypasses(records),
    recordsOf: (id) => evaluator.recordsOf(id),
    backendsOf: (id) => evaluator.backendsOf(id),
  }
}

/** Computes the health of backends and services. A new instance is used for each evaluation. */
class HealthEvaluator {
  readonly #inputs: AssessmentInputs
  readonly #nowMs: number
  /**
   * Services with a confirmed outage: a peer reports them as failing, and this node's probes fail
   * too. `sinceMs` is the time of the first report.
   */
  readonly #outages: ReadonlyMap<string, { readonly sinceMs: number }>

  constructor(inputs: AssessmentInputs, nowMs: number) {
    const { inventory } = inputs
    this.#inputs = inputs
    this.#nowMs = nowMs
    const confirmed = inventory.serviceReports().filter(({ service, host, percent }) => {
      const isOfOther = host !== inventory.hostOf() || inventory.nodes.size === 1
      return isOfOther && percent >= OUTAGE_PERCENT && inputs.prober.failed.has(service)
    })
    confirmed.sort((left, right) => right.sinceMs - left.sinceMs)
    this.#outages = new Map(confirmed.map((each) => [each.service, each]))
  }

  /**
   * Returns a service's backend records. Backends on a dead node are included for 15 minutes, or
   * for as long as the service has no other backends.
   */
  recordsOf(id: string): readonly BackendRecord[] {
    const { services, nodes, startMs } = this.#inputs.inventory
    const all = [...(services.get(id)?.records ?? [])]
    const current = all.filter(({ node, reachability }) => {
      const { state, sinceMs = startMs } = (node && nodes.get(node)) ?? {}
      return state !== 'dead' || !reachability || this.#nowMs - sinceMs < DEAD_HOST_RETENTION_MS
    })
    const hasOthers = current.some(({ reachability }) => reachability !== 'dead')
    return hasOthers ? current : all
  }

  /**
   * Returns a service's backends with their health. If several nodes publish the same address and
   * port, the healthiest state is used.
   */
  backendsOf(id: string): BackendState[] {
    const all = this.recordsOf(id).map((record) => this.#evaluate(id, record))
    all.sort((left, right) => STATE_RANK[right.state] - STATE_RANK[left.state])
    return [...new Map(all.map((each) => [each.address, each])).values()]
  }

  /**
   * Returns the health of each service. It also appends the backends of all unhealthy services to
   * `troubled`, as input for root cause analysis.
   */
  async services(troubled: BackendState[]): Promise<ServiceRow[]> {
    const { inventory } = this.#inputs
    const reports = Map.groupBy(inventory.serviceReports(), ({ service }) => service)
    const reported = new Set(
      [...inventory.failureReports.keys()].map((key) => parseEndpoint(key.slice(4))?.address),
    )
    const rowOf = (id: string): ServiceRow | undefined => {
      const count = reports.has(id)
        ? undefined
        : countHealthyEndpoints(inventory.services.get(id), reported)
      if (count)
        return { id, health: 'healthy', backends: { active: count, draining: 0, inactive: 0 } }
      const backends = this.backendsOf(id)
      if (backends.length === 0) return undefined // The service was deleted during the assessment.
      const row = evaluateServiceHealth(id, backends, reports.get(id) ?? [])
      if (row.health !== 'healthy')
        for (const backend of mergeFamilies(backends)) troubled.push(backend)
      return row
    }
    const rows: Record<ServiceRow['health'], ServiceRow[]> = { down: [], degraded: [], healthy: [] }
    for (const [id, own] of reports) {
      const lost = inventory.lost.byId.get(id)
      if (lost !== undefined)
        rows.down.push(describeLostService(id, lost, inventory.lost.describeTasks(lost), own))
    }
    await forEachYielding(sortServiceIds(inventory.services.keys()), (id) => {
      const row = rowOf(id)
      if (row !== undefined) rows[row.health].push(row)
    })
    return [...rows.down, ...rows.degraded, ...rows.healthy]
  }

  #evaluate(service: string, record: BackendRecord): BackendState {
    const { inventory } = this.#inputs
    const host = backendHostOf(record)
    const node = inventory.nodeRunning(record)
    const zone = isExternalBackend(record)
      ? node && inventory.summaries.get(node)?.zone
      : record.zone
    const { addedMs, changedMs: sinceMs } = inventory.times.get(record) ?? {}
    const task = parseTaskKey(record.taskKey).name
    const address = formatEndpoint(record)
    return { service, address, host, zone, task, addedMs, sinceMs, ...this.#verdict(record) }
  }

  #drainKindOf(record: BackendRecord): 'host' | 'backend' {
    const { inventory, peers } = this.#inputs
    const node = inventory.nodeRunning(record) ?? record.node ?? peers.self
    return isWholeHostDrained(inventory.summaries.get(node)) ? 'host' : 'backend'
  }

  #verdict(record: BackendRecord): Verdict {
    const { inventory, peers } = this.#inputs
    const { node = peers.self, weight, drainReason } = record
    if (weight === 0 && drainReason === undefined) {
      const drained = this.#drainKindOf(record)
      const reason =
        drained === 'host' ? 'an operator drained its host' : describeDrainReason(record)
      return { state: 'draining', reason, drained }
    }
    const isAnswering = isExternalBackend(record) && record.reachability === undefined
    const { state = 'alive', sinceMs, host } = inventory.nodes.get(node) ?? {}
    if (visibilityOf(peers.members.snapshot.rows.get(node)) !== 'shown' && host && !isAnswering) {
      const reason = UNREACHABLE_REASONS[state]
      return { state: 'inactive', reason, sinceMs, fault: 'unreachable', host }
    }
    if (record.reachability !== undefined) {
      const finding = record.reachability === 'closed' ? 'its port was closed' : 'it failed probes'
      const reason = `${finding} while the daemon of its host was down`
      return { state: 'inactive', reason, fault: 'unanswered' }
    }
    if (weight > 0) return this.#verdictOfClients(record)
    const reason = describeDrainReason(record)
    if (drainReason === 'unhealthy' || drainReason === 'stalled')
      return { state: 'inactive', reason, fault: 'unhealthy' }
    const isStarting = drainReason === 'unchecked' || drainReason === 'unbound'
    return { state: 'draining', reason, isLastResort: isUsableLastResort(record), isStarting }
  }

  /**
   * Decides whether clients fail to reach a backend. The decision uses two inputs: connection
   * failures that other nodes have reported, and this node's own test connections.
   */
  #verdictOfClients(record: BackendRecord): Verdict {
    const { inventory, l4lb } = this.#inputs
    if (this.#outages.size + inventory.failureReports.size === 0) return HEALTHY
    const outage = this.#outages.get(serviceIdOfBackend(record))
    if (outage !== undefined) {
      const reason = `its service answers neither its clients nor host ${inventory.hostOf()}`
      return { state: 'inactive', reason, fault: 'unanswered', sinceMs: outage.sinceMs }
    }
    const keys = [record, record.local ?? record].map(
      (each) => `${record.protocol}/${formatEndpoint(each)}`,
    )
    const report = keys
      .map((key) => inventory.failureReports.get(key))
      .find((each) => each !== undefined)
    const isAlive = (node: NodeId) => inventory.nodes.get(node)?.state === 'alive'
    const clients = [...(report?.nodes ?? [])].filter(isAlive).map((node) => inventory.hostOf(node))
    if (clients.length === 0) return HEALTHY
    const clientsText =
      clients.length === 1 ? `host ${clients[0]}` : `${clients.length} client hosts`
    const found = { fault: 'unanswered', clients, sinceMs: report?.sinceMs } as const
    return keys.some((key) => l4lb.isEjected(key))
      ? { ...found, state: 'inactive', reason: `it does not answer ${clientsText}` }
      : {
          ...found,
          state: 'active',
          reason: clients.includes(inventory.hostOf())
            ? `it answers probes, but not the clients on ${clientsText}`
            : `it answers host ${inventory.hostOf()}, but not ${clientsText}`,
        }
  }
}

type Verdict = Pick<BackendState, 'state' | 'reason'> & Partial<BackendState>

/**
 * For each gossip state of a host, the message that tells operators why a backend on that host is
 * not used.
 */
const UNREACHABLE_REASONS: Readonly<Record<MemberState, string>> = {
  alive: 'this node cannot reach its host',
  unmanaged: 'this node cannot reach its host',
  suspect: 'its host is suspect',
  dead: 'its host is dead',
  left: 'its host left the cluster',
}

const HEALTHY: Verdict = { state: 'active', reason: 'it is healthy' }

/**
 * A fast path for healthy services: returns the number of distinct backend addresses and ports.
 * Returns undefined if any backend may be unhealthy, in which case each must be evaluated.
 */
function countHealthyEndpoints(
  service: ServiceBackendSet | undefined,
  reported: ReadonlySet<string | undefined>,
): number | undefined {
  if (service === undefined) return undefined
  const mayBeReported = ({ address, local }: BackendRecord) => local || reported.has(address)
  if (reported.size > 0 && [...service.records].some(mayBeReported)) return undefined
  if (service.healthyEndpoints === undefined) {
    const records = [...service.records]
    const isHealthy = records.every(({ weight, reachability }) => weight > 0 && !reachability)
    if (isHealthy) service.healthyEndpoints = countBackends(records)
  }
  return service.healthyEndpoints
}

/** Counts distinct backends. The IPv4 and IPv6 address of a task's port count as one. */
function countBackends(records: readonly BackendRecord[]): number {
  const distinct = new Map(records.map((each) => [formatEndpoint(each), each])).values()
  return new Set([...distinct].map((each) => `${backendHostOf(each)} ${each.taskKey} ${each.port}`))
    .size
}

async function buildNodeRows({ inventory, peers }: AssessmentInputs): Promise<NodeRow[]> {
  const rows: NodeRow[] = []
  await forEachYielding([...inventory.nodes], ([id, node]) => {
    const summary = inventory.summaries.get(id)
    const { hostname, zone, version, dataplane, problems = [] } = summary ?? {}
    rows.push({
      id,
      ...node,
      hostname,
      zone,
      version,
      dataplane,
      problems: node.state === 'left' ? [] : problems,
      isSelf: id === peers.self,
      isDrained: isWholeHostDrained(summary),
      backends: inventory.countBackendsOf(id),
    })
  })
  const keys = new Map(rows.map((row) => [row, `${rankOf(row)} ${toSortKey(row.host)}`]))
  return rows.sort((left, right) => ((keys.get(left) ?? '') < (keys.get(right) ?? '') ? -1 : 1))
}

function rankOf({ state, problems }: NodeRow): number {
  if (state === 'alive') return problems.length > 0 ? 1 : 2
  return state === 'left' ? 3 : 0
}

/** Pads the numbers in an address, so that 10.0.0.9 sorts before 10.0.0.10. */
export function toSortKey(address: string): string {
  return address.replaceAll(/\d+/g, (digits) => digits.padStart(5, '0'))
}
