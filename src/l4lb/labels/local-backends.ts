/**
 * Derives this node's backends from its tasks. A task's port becomes a backend if it has a VIP
 * label such as `/web:80`. `readiness.ts` decides whether the backend has weight 0.
 * The same code explains to operators why a port is not a backend.
 *
 * **Source:** dcos-net `apps/dcos_l4lb/src/dcos_l4lb_mesos_poller.erl`
 */

import type { DaemonContext } from '../../base/context.ts'
import { ERROR_CODES } from '../../base/error-codes.ts'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import { Table } from '../../base/table.ts'
import {
  type BackendRecord,
  type BackendRecordKey,
  backendRecordKeyOf,
  type VipKey,
  vipKeyOf,
} from '../../model/backend.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import {
  LARGE_TASK_QUOTA_SHARE,
  LARGE_TASK_SIZE,
  MAX_BACKENDS_PER_NODE,
  MAX_VIPS_PER_NODE,
} from '../../model/limits.ts'
import type { LocalityZone } from '../../model/node.ts'
import type { Task, TaskKey, TaskPort, VipBinding, VipLabel } from '../../model/task.ts'
import { parseTaskKey } from '../../model/task.ts'
import {
  type DrainReason,
  describeDrainReason,
  formatEndpoint,
  lastResortRankOf,
  type VipOptions,
} from '../../model/vip.ts'
import type { AddressPolicy } from '../vips/address-policy.ts'
import type { ListenWatcher, PortEndpoints } from './listen-watcher.ts'
import { dependsOnSockets, drainReasonOf, selectFamilies } from './readiness.ts'

/** The backend records of one task, and an error for each label or option that is unusable. */
export interface TaskBackends {
  readonly records: readonly BackendRecord[]
  readonly problems: readonly NavstarError[]
}

/**
 * The address and port at which a task is reached. If the port is mapped to a host port, `local`
 * holds the container's own address and port.
 */
type Endpoint = Pick<BackendRecord, 'address' | 'port' | 'local' | 'isHostLocal'>

/** This node's availability zone, and the policy for the IP addresses allowed in VIP labels. */
export interface BackendPolicy {
  readonly zone?: LocalityZone | undefined
  readonly rules: Pick<AddressPolicy, 'refusalOf' | 'backendRefusalOf'>
  readonly sockets?: Pick<ListenWatcher, 'stateOf'> | undefined
}

/** Returns the backend records of a task. A task has none unless it is running or being killed. */
export function buildTaskBackends(task: Task, policy: BackendPolicy): TaskBackends {
  if (task.phase === 'other') return { records: [], problems: [] }
  const records = new Map<string, BackendRecord>()
  const problems = (task.exceededLimits ?? []).map((cause) => quotaExceeded(task, cause))
  for (const { port, binding } of listBindings(task)) {
    const { options, faults = [] } = binding
    problems.push(...faults.map(({ code, ...fault }) => new NavstarError(code, fault)))
    try {
      for (const record of bindPort(task, port, binding, policy)) {
        const refusal = checkBackendAddresses(task, record, policy.rules)
        if (refusal === undefined)
          records.set(record.key, withSettings(record, options, policy.zone))
        else problems.push(refusal)
      }
    } catch (error) {
      if (!(error instanceof NavstarError)) throw error
      problems.push(error)
    }
  }
  return { records: [...records.values()], problems }
}

/** @throws NavstarError `VIP_ADDRESS_REFUSED`, or as {@link buildRecords} */
function bindPort(
  task: Task,
  port: TaskPort,
  { label, target, options }: VipBinding,
  { rules, sockets }: BackendPolicy,
): readonly BackendRecord[] {
  if (target === undefined) return []
  assertAddressAllowed(label, target, rules)
  const socketsOf = (each: TaskPort) =>
    isWatched(task, each) ? sockets?.stateOf(task.key, findListenEndpoints(task, each)) : undefined
  const found = socketsOf(port)
  const state = dependsOnSockets(task) ? found?.state : undefined
  // Most ports listen already, so peers are spared a record that would change at once. A container
  // has only just started, and its VIP's name must not wait.
  if (state === 'unread' && task.source !== 'docker') return []
  const isUnused = port.isOptional && state !== undefined && state !== 'open'
  if (isUnused && task.ports.some((each) => socketsOf(each)?.state === 'open')) return []
  const drainReason = drainReasonOf(task, state, options)
  const records = buildRecords(task, port, { label, ...target }, drainReason)
  const families = found && selectFamilies(found, drainReason)
  const selected = records.filter(({ address }) => families?.includes(familyOf(address)))
  return selected.length > 0 ? selected : records
}

function withSettings(
  record: BackendRecord,
  options?: VipOptions,
  zone?: LocalityZone,
): BackendRecord {
  return Object.assign(record, options && { options }, zone && { zone })
}

/** Uses loops, because `flatMap` is several times slower and this runs for every task. */
function listBindings({ ports }: Task): readonly { port: TaskPort; binding: VipBinding }[] {
  const bindings = []
  for (const port of ports) for (const binding of port.vips) bindings.push({ port, binding })
  return bindings
}

function quotaExceeded({ id }: Task, cause: string): NavstarError {
  return new NavstarError('QUOTA_EXCEEDED', { attempt: `serve task ${id}`, cause })
}

/** @throws NavstarError `VIP_ADDRESS_REFUSED` if the address policy forbids the label's address */
function assertAddressAllowed(
  label: string,
  { vip, port }: VipLabel,
  rules: BackendPolicy['rules'],
): void {
  const cause = vip.kind === 'address' ? rules.refusalOf(vip.address, port) : undefined
  if (cause === undefined) return
  throw new NavstarError('VIP_ADDRESS_REFUSED', { attempt: `serve VIP label '${label}'`, cause })
}

/**
 * Returns a `BACKEND_ADDRESS_REFUSED` error if the address policy forbids one of a backend's
 * addresses. The services file is exempt, because the operator writes it.
 */
function checkBackendAddresses(
  task: Task,
  { address, local }: Endpoint,
  rules: BackendPolicy['rules'],
): NavstarError | undefined {
  if (task.source === 'services') return undefined
  for (const each of local === undefined ? [address] : [address, local.address]) {
    const cause = rules.backendRefusalOf(each, task.nodeIp)
    const attempt = `use ${each} as the address of ${task.name}`
    if (cause !== undefined) return new NavstarError('BACKEND_ADDRESS_REFUSED', { attempt, cause })
  }
  return undefined
}

/** @throws NavstarError `BACKEND_UNREACHABLE`, `BACKEND_FAMILY_MISMATCH` */
function buildRecords(
  task: Task,
  port: TaskPort,
  { label, vip, port: vipPort }: VipLabel & { readonly label: string },
  drainReason: DrainReason | undefined,
): BackendRecord[] {
  if (port.whyUnreachable !== undefined) {
    const attempt = `serve VIP label '${label}' of ${task.name}`
    throw new NavstarError('BACKEND_UNREACHABLE', { attempt, cause: port.whyUnreachable })
  }
  // A VIP with a fixed address takes only backends of the same address family. A named VIP takes
  // both IPv4 and IPv6 backends.
  const endpoints = findEndpoints(task, port).filter(
    ({ address }) => vip.kind === 'named' || familyOf(vip.address) === familyOf(address),
  )
  if (endpoints.length === 0) {
    const attempt = `find an endpoint of task ${task.id} for VIP label '${label}'`
    const cause = 'no address of the task fits'
    throw new NavstarError('BACKEND_FAMILY_MISMATCH', { attempt, cause })
  }
  const { protocol } = port
  const { key: taskKey, nodeIp } = task
  const weight = drainReason === undefined ? 1 : 0
  return endpoints.map(({ address, port, local, isHostLocal }) => {
    const key = backendRecordKeyOf({ vip, vipPort, protocol, address, port, taskKey })
    // An object literal without spreads is built faster, and V8 stores its fields more compactly.
    const record = { key, vip, vipPort, protocol, address, port, weight, nodeIp, taskKey }
    if (isHostLocal) Object.assign(record, { isHostLocal })
    return Object.assign(record, local && { local }, drainReason && { drainReason })
  })
}

/** The services file can list other machines, whose sockets cannot be read. */
function isWatched(task: Task, port: TaskPort): boolean {
  const isLocal = task.source !== 'services' || task.addresses.includes(task.nodeIp)
  if (!isLocal || port.protocol !== 'tcp' || port.vips.length === 0) return false
  return dependsOnSockets(task) || (task.phase !== 'other' && findEndpoints(task, port).length > 1)
}

/** Returns where the task's own process listens. Docker's proxy on a host port always accepts. */
function findListenEndpoints(task: Task, port: TaskPort): PortEndpoints {
  return findEndpoints(task, port).map((each) => each.local ?? each)
}

/**
 * Returns the addresses and ports at which a task's port is reachable. A mapped port is reachable
 * at the Mesos agent's address.
 *
 * Clients on the same node use the container's own address instead. The mapping is a NAT rule, and a
 * packet cannot be translated by both the load balancer and that rule. For a Docker container whose
 * own address is not usable, they depend on Docker's userland proxy.
 */
function findEndpoints(task: Task, taskPort: TaskPort): Endpoint[] {
  const { addresses, nodeIp } = task
  const { port, hostPort, hostIp, localAddresses, localPort = port } = taskPort
  if (hostPort === undefined) {
    if (port === undefined) return []
    const hostLocal = localAddresses?.map((address) => ({
      address,
      port,
      isHostLocal: true as const,
    }))
    return hostLocal ?? addresses.map((address) => ({ address, port }))
  }
  const outside = { address: hostIp ?? nodeIp, port: hostPort }
  const candidates = localAddresses ?? addresses
  const address = candidates.find((each) => familyOf(each) === familyOf(outside.address))
  const isMapped = localPort !== undefined && address !== undefined && address !== nodeIp
  return isMapped ? [{ ...outside, local: { address, port: localPort } }] : [outside]
}

type BackendChanges = Map<BackendRecordKey, BackendRecord | undefined>

/** Counts this node's VIPs and backends, and admits the backends of tasks within the node's quotas. */
class NodeBackendQuota {
  readonly #backendsByVip = new Map<VipKey, number>()
  #backendCount = 0
  #backendCountOfLargeTasks = 0

  /** Counts a task's backends and returns true, or returns false if they do not all fit. */
  admit(records: readonly BackendRecord[]): boolean {
    this.#count(records, 1)
    const fits =
      this.#backendsByVip.size <= MAX_VIPS_PER_NODE &&
      this.#backendCount <= MAX_BACKENDS_PER_NODE &&
      this.#backendCountOfLargeTasks <= LARGE_TASK_QUOTA_SHARE * MAX_VIPS_PER_NODE
    if (!fits) this.release(records)
    return fits
  }

  /** Counts backends without a check, because they are already in service. */
  keep(records: readonly BackendRecord[]): void {
    this.#count(records, 1)
  }

  release(records: readonly BackendRecord[]): void {
    this.#count(records, -1)
  }

  #count(records: readonly BackendRecord[], change: 1 | -1): void {
    this.#backendCount += change * records.length
    if (records.length > LARGE_TASK_SIZE) this.#backendCountOfLargeTasks += change * records.length
    for (const vip of records.map(vipKeyOf)) {
      const count = (this.#backendsByVip.get(vip) ?? 0) + change
      if (count > 0) this.#backendsByVip.set(vip, count)
      else this.#backendsByVip.delete(vip)
    }
  }
}

export interface LocalBackendInputs {
  readonly tasks: Table<TaskKey, Task>
  readonly policy: AddressPolicy
  /** Without it, every port counts as listening. */
  readonly sockets?: ListenWatcher
}

/** Keeps this node's backend records up to date as its tasks and the address policy change. */
export class LocalBackends {
  /**
   * The backends of this node's tasks. `isComplete` on this table is true once all tasks are
   * loaded.
   */
  readonly records: Table<BackendRecordKey, BackendRecord> = new Table()
  readonly #log: Log
  readonly #tasks: Table<TaskKey, Task>
  readonly #node: BackendPolicy
  readonly #sockets: ListenWatcher | undefined
  readonly #byTask = new Map<TaskKey, TaskBackends>()
  readonly #withProblems = new Set<TaskKey>()
  readonly #quota = new NodeBackendQuota()
  /** The tasks that do not fit into the node's quotas. They are tried again when backends are removed. */
  readonly #waiting = new Set<TaskKey>()
  readonly #unsubscribers: readonly (() => void)[]

  constructor(
    ctx: Pick<DaemonContext, 'log'>,
    { zone }: Pick<BackendPolicy, 'zone'>,
    { tasks, policy, sockets }: LocalBackendInputs,
  ) {
    this.#log = ctx.log
    this.#tasks = tasks
    this.#node = { zone, rules: policy, sockets }
    this.#sockets = sockets
    if (sockets) sockets.onChange = (keys) => this.#refreshTasks(keys)
    this.#unsubscribers = [
      tasks.onChange(({ keys }) => this.#refreshTasks(keys)),
      policy.onChange((isAffected) => this.#refreshTasks(this.#tasksAt(isAffected))),
    ]
    this.#refreshTasks(tasks.snapshot.rows.keys())
  }

  /** Returns an error for each VIP label of a local task that cannot be turned into a backend. */
  problems(): readonly NavstarError[] {
    return [...this.#withProblems].flatMap((key) => this.#byTask.get(key)?.problems ?? [])
  }

  /** Describes each of the {@link problems} together with the name of its task. */
  describeProblems(): readonly string[] {
    return [...this.#withProblems].flatMap((key) => {
      const { name = key } = this.#tasks.snapshot.rows.get(key) ?? {}
      return (this.#byTask.get(key)?.problems ?? []).map(
        ({ message }) => `task '${name}': ${message}`,
      )
    })
  }

  close(): void {
    for (const stop of this.#unsubscribers) stop()
  }

  /**
   * Returns the tasks that name an address for which `matches` returns true: as their own address,
   * or in a label value like `10.1.2.3:80`.
   */
  #tasksAt(matches: (address: Ip) => boolean): TaskKey[] {
    const tasks = [...this.#tasks.snapshot.rows.values()]
    const isNamed = ({ target }: VipBinding) =>
      target?.vip.kind === 'address' && matches(target.vip.address)
    const matching = tasks.filter(
      ({ addresses, ports }) =>
        addresses.some(matches) || ports.some(({ vips }) => vips.some(isNamed)),
    )
    return matching.map(({ key }) => key)
  }

  #refreshTasks(keys: Iterable<TaskKey>): void {
    const { rows, isComplete } = this.#tasks.snapshot
    const changes: BackendChanges = new Map()
    const applicants = new Map<TaskKey, TaskBackends>()
    let hasFreedQuota = false
    for (const key of keys) {
      const task = rows.get(key)
      this.#watchPorts(key, task)
      const before = this.#byTask.get(key)?.records ?? []
      for (const record of before) changes.set(record.key, undefined)
      this.#quota.release(before)
      this.#waiting.delete(key)
      const now = task && buildTaskBackends(task, this.#node)
      hasFreedQuota ||= before.length > (now?.records.length ?? 0)
      if (task === undefined || now === undefined) {
        this.#byTask.delete(key)
        this.#withProblems.delete(key)
      } else if (now.records.every((record) => changes.has(record.key))) {
        // A task that adds no backend keeps its place, for example when its health changes.
        this.#quota.keep(now.records)
        this.#store(task, now, changes)
      } else applicants.set(key, now)
    }
    if (hasFreedQuota) this.#addWaitingTasks(applicants)
    this.#admit(applicants, changes)
    this.records.update(changes, isComplete)
  }

  /** The tasks that the daemon finds at its start stay in service until their sockets are read. */
  #watchPorts(key: TaskKey, task: Task | undefined): void {
    const ports = task?.ports.flatMap((port) =>
      isWatched(task, port) ? [findListenEndpoints(task, port)] : [],
    )
    const [known] = this.#byTask.get(key)?.records ?? []
    const hasRestarted = known?.drainReason === 'killing' && task?.phase === 'running'
    if (hasRestarted) this.#sockets?.watch(key, [], undefined)
    const initial = known ? 'closed' : 'unread'
    this.#sockets?.watch(key, ports ?? [], this.records.snapshot.isComplete ? initial : undefined)
  }

  #addWaitingTasks(applicants: Map<TaskKey, TaskBackends>): void {
    for (const key of this.#waiting) {
      const task = this.#tasks.snapshot.rows.get(key)
      if (task !== undefined) applicants.set(key, buildTaskBackends(task, this.#node))
    }
  }

  /** Adds the backends of each task that fits into the node's quotas, smallest task first. */
  #admit(applicants: ReadonlyMap<TaskKey, TaskBackends>, changes: BackendChanges): void {
    const ordered = [...applicants].sort(
      ([, left], [, right]) => left.records.length - right.records.length,
    )
    for (const [key, backends] of ordered) {
      const task = this.#tasks.snapshot.rows.get(key)
      if (task === undefined) continue
      if (this.#quota.admit(backends.records)) {
        this.#waiting.delete(key)
        this.#store(task, backends, changes)
        continue
      }
      this.#waiting.add(key)
      const cause = `this node has no room for its ${backends.records.length} backends`
      const problems = [...backends.problems, quotaExceeded(task, cause)]
      this.#store(task, { records: [], problems }, changes)
    }
  }

  #store(task: Task, backends: TaskBackends, changes: BackendChanges): void {
    this.#report(task, backends.problems, this.#byTask.get(task.key)?.problems)
    this.#byTask.set(task.key, backends)
    if (backends.problems.length > 0) this.#withProblems.add(task.key)
    else this.#withProblems.delete(task.key)
    for (const record of backends.records) changes.set(record.key, record)
  }

  /**
   * Logs a warning for each unusable VIP label or option of a task. Errors that are also in
   * `before` have already been logged, and are skipped.
   */
  #report({ key }: Task, now: readonly NavstarError[], before: readonly NavstarError[] = []): void {
    if (now.length === 0) return
    const known = new Set(before.map(({ message }) => message))
    for (const error of now.filter(({ message }) => !known.has(message))) {
      this.#log.warn('ignoring unusable VIP label or option of task', {
        task: parseTaskKey(key).name,
        error,
      })
    }
  }
}

/** Explains to an operator whether a task's port is a backend of a VIP, and why. */
export interface PortExplanation {
  /** The port as text, for example `tcp 80 (host port 31000, http)`. */
  readonly port: string
  /** The value of the port's VIP label, for example `/web:80`. */
  readonly vip?: string
  /** `draining` means that the port is a backend but gets no new connections. */
  readonly verdict: 'backend' | 'draining' | 'none'
  readonly reason: string
  /** The addresses and ports of the backend, for example `10.0.0.1:31000`. */
  readonly endpoints: readonly string[]
}

/** Explains whether each port of a task is a backend, with one result per port and VIP label. */
export function explainPort(
  task: Task,
  rules: BackendPolicy['rules'],
  sockets?: BackendPolicy['sockets'],
): readonly PortExplanation[] {
  return task.ports.flatMap((port): PortExplanation[] => {
    const text = formatPort(port)
    const reason = 'it has no VIP label'
    if (port.vips.length === 0) return [{ port: text, verdict: 'none', reason, endpoints: [] }]
    return port.vips.map((vip) => ({
      port: text,
      vip: vip.label,
      ...explainLabel({ ...task, ports: [{ ...port, vips: [vip] }] }, { rules, sockets }),
    }))
  })
}

const HOST_LOCAL_NOTE =
  'it serves only this host, because it has no overlay address and no port that is published to other hosts'

function explainLabel(
  task: Task,
  policy: BackendPolicy,
): Pick<PortExplanation, 'verdict' | 'reason' | 'endpoints'> {
  if (task.phase === 'other') {
    return { verdict: 'none', reason: 'the agent does not report it as running', endpoints: [] }
  }
  // Call the same function that builds the task's backends, so that the explanation is accurate.
  const { records, problems } = buildTaskBackends(task, policy)
  const notes = problems.map(formatProblem)
  if (records.length === 0) return { verdict: 'none', reason: notes.join('; '), endpoints: [] }
  const endpoints = records.map(formatEndpoint)
  const draining = records.find(({ weight }) => weight === 0)
  const summary = draining ? explainDraining(draining) : 'the task runs and is healthy'
  if (records.some(({ isHostLocal }) => isHostLocal)) notes.unshift(HOST_LOCAL_NOTE)
  const reason = [summary, ...notes].join('; ')
  return { verdict: draining ? 'draining' : 'backend', reason, endpoints }
}

/** Formats only an error's code and cause, because the caller already shows the port and label. */
function formatProblem({ code, cause }: NavstarError): string {
  const { summary } = ERROR_CODES[code]
  const text = summary.startsWith('VIP')
    ? summary
    : `${summary.charAt(0).toLowerCase()}${summary.slice(1)}`
  return cause === undefined ? text : `${text}: ${errorMessageOf(cause)}`
}

function explainDraining(record: BackendRecord): string {
  const isLastResort = Number.isFinite(lastResortRankOf(record))
  const note = isLastResort ? ', so it is used only if the service has no other backend' : ''
  return `${describeDrainReason(record)}${note}`
}

function formatPort({ protocol, port, hostPort, name }: TaskPort): string {
  const host = hostPort === undefined ? undefined : `host port ${hostPort}`
  const notes = [host, name].filter((note) => note !== undefined)
  const head = port === undefined ? protocol : `${protocol} ${port}`
  return notes.length === 0 ? head : `${head} (${notes.join(', ')})`
}
