/**
 * Publishes the gossip records from which every node builds the DNS names of this node: one record
 * per running task, one for the node itself, and one for the Mesos masters. Task records are
 * updated on each change. The node's address, the schedulers and the masters are polled.
 */

import { hash } from 'node:crypto'
import { pollUntil } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { Table } from '../../base/table.ts'
import {
  LAST_RANK_MS,
  type NameClaim,
  type NameSeniority,
  openSeniority,
} from '../../cluster/name-seniority.ts'
import { isHostDependentAddress } from '../../model/cidr.ts'
import { toDnsLabel } from '../../model/dns-name.ts'
import type { Ip } from '../../model/ip.ts'
import type { Port } from '../../model/port.ts'
import {
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { Task, TaskKey } from '../../model/task.ts'
import { sourceOfTaskKey, type VipBinding } from '../../model/task.ts'
import {
  type DnsPayload,
  decodePayload,
  encodePayload,
  type MasterReport,
  type NodeFields,
  type TaskPayload,
} from './codec.ts'
import type { DnsGossip } from './registry.ts'
import { listDatedTaskClaims } from './task-records.ts'

/** Distinguishes navstar's own addresses from those of the site. */
interface TaskAddressPolicy {
  isOverlayAddress(address: Ip): boolean
  /** Calls `listener` when the decision for some addresses may have changed. Returns a function that unsubscribes. */
  onChange(listener: (isAffected: (address: Ip) => boolean) => void): () => void
}

/** The local data from which this node's DNS records are generated. */
export interface NameSources {
  readonly tasks: Table<TaskKey, Task>
  readonly addressPolicy: TaskAddressPolicy
  /** Returns this node's address, or undefined until it is known. The address can change. */
  readonly nodeIp: () => Ip | undefined
  /** After a reboot, the previous daemon's records are withdrawn at once, even if a task source is slow to start. */
  readonly hasRebooted?: boolean
  readonly hostName: string
  /** The cluster's domain. If it is set, tasks also claim short names. */
  readonly domain?: string | undefined
  /** Returns the port of the local Mesos agent, or undefined if there is no agent. */
  readonly agentPort: () => Port | undefined
  /** Returns the address of each Mesos scheduler that this node knows, in a stable order. */
  readonly schedulers?: () => NodeFields['schedulers']
  /** Returns the current masters, or undefined if this node does not know them. */
  readonly masters: () => MasterReport | undefined
}

const POLL_MS = 1000

/** Restores the times of this node's claims on task names, and keeps them saved in `task-names.json`. */
export function openTaskNameSeniority(
  ctx: Pick<DaemonContext, 'clock' | 'scope' | 'state' | 'stateDirectory'>,
  gossip: DnsGossip['gossip'],
  domain?: string,
): NameSeniority {
  const kind = RECORD_KINDS.names
  return openSeniority(ctx, 'task-names.json', {
    gossip,
    kind,
    claimsIn: (record) => claimsIn(record, domain),
  })
}

function claimsIn(record: LocalRecord, domain: string | undefined) {
  const payload = decodePayload(record)
  return payload?.kind === 'task' ? listDatedTaskClaims(payload, domain) : []
}

type NamedTask = readonly [TaskKey, TaskPayload | undefined]

/** Tracks the DNS names that each local task claims, and adds the times of the claims to its record. */
class TaskNameClaims {
  readonly #seniority: NameSeniority
  readonly #domain: string | undefined
  readonly #byTask = new Map<TaskKey, readonly NameClaim[]>()

  constructor(seniority: NameSeniority, domain: string | undefined) {
    this.#domain = domain
    this.#seniority = seniority
  }

  /** Updates the claims of changed tasks, and returns those tasks with the times of their claims. */
  date(tasks: readonly NamedTask[], areTasksKnown: boolean): readonly NamedTask[] {
    const claimsOf = ([key]: NamedTask) => this.#byTask.get(key) ?? []
    const removed = tasks.flatMap(claimsOf)
    for (const [key, task] of tasks) {
      // Encoding cuts long names and lists, so derive the claims from the bytes that peers receive.
      if (task !== undefined)
        this.#byTask.set(key, claimsIn(encodePayload('task/', task), this.#domain))
      else this.#byTask.delete(key)
    }
    this.#seniority.update(tasks.flatMap(claimsOf), removed, areTasksKnown)
    const timeOf = (claim: NameClaim) => this.#seniority.sinceMsOf(claim) ?? LAST_RANK_MS
    return tasks.map((named) => {
      const [key, task] = named
      return [key, task && { ...task, claimTimesMs: claimsOf(named).map(timeOf) }]
    })
  }

  tasksClaiming(names: ReadonlySet<string>): readonly TaskKey[] {
    const matching = [...this.#byTask].filter(([, claims]) =>
      claims.some(({ name }) => names.has(name)),
    )
    return matching.map(([key]) => key)
  }
}

/**
 * Encodes the DNS data of this node, its tasks and the Mesos masters as gossip records, from which
 * all nodes build their DNS zones. The returned table is kept up to date until shutdown.
 *
 * @param seniority dates the tasks' claims on their names; without it, they are published undated
 */
export function publishDnsRecords(
  { clock, scope }: Pick<DaemonContext, 'clock' | 'scope'>,
  sources: NameSources,
  seniority?: NameSeniority,
): Table<LocalRecordId, LocalRecord> {
  const { tasks, addressPolicy } = sources
  const records = new Table<LocalRecordId, LocalRecord>()
  const slots = new RecordKeyPool()
  const split = new NamespaceSplitter()
  const claims = seniority && new TaskNameClaims(seniority, sources.domain)
  const poll = () =>
    JSON.stringify([
      sources.nodeIp(),
      sources.agentPort(),
      sources.schedulers?.(),
      sources.masters(),
    ])
  let published = ''
  // Publishes the DNS data of the given tasks by gossip. The same update also carries this node's
  // IP address and the list of Mesos masters. Peers therefore learn this node's address together
  // with its first tasks.
  const publish = (keys: Iterable<TaskKey>): void => {
    published = poll()
    const { rows, isComplete } = tasks.snapshot
    const undated = [...keys].flatMap((key) => split.update(key, rows.get(key), addressPolicy))
    const named = claims?.date(undated, isComplete) ?? undated
    const removed = named.filter(([, task]) => task === undefined)
    const updates: (readonly [string, DnsPayload | undefined])[] = [
      ...removed.flatMap(([key]) => slots.free(key)).map((slot) => [slot, undefined] as const),
      ...named.flatMap(([key, task]) => (task ? [[slots.take(key), task] as const] : [])),
      ['node', buildNodeSource(sources)],
      ['masters', sources.masters()],
    ]
    const changes = updates.map(([key, source]) => toRecordChange(records, key, source))
    records.update(changes, isComplete || sources.hasRebooted === true)
  }
  publish(tasks.snapshot.rows.keys())
  scope.defer(tasks.onChange(({ keys }) => publish(keys)))
  scope.defer(
    addressPolicy.onChange((isAffected) => {
      const affected = [...tasks.snapshot.rows].filter(([, task]) =>
        task.addresses.some(isAffected),
      )
      if (affected.length > 0) publish(affected.map(([key]) => key))
    }),
  )
  if (claims)
    scope.defer(seniority.onChange((names) => publish(split.tasksOf(claims.tasksClaiming(names)))))
  scope.run(async (signal) => {
    for (;;) {
      await pollUntil(() => poll() !== published, { clock, periodMs: POLL_MS, signal })
      publish([])
    }
  })
  return records
}

/**
 * Encodes a gossip record. If its bytes are unchanged, the previous object is reused, so that no
 * update is published.
 */
function toRecordChange(
  { snapshot }: Table<LocalRecordId, LocalRecord>,
  key: string,
  source: DnsPayload | undefined,
): readonly [LocalRecordId, LocalRecord | undefined] {
  const id = localIdOf({ kind: RECORD_KINDS.names, key })
  const record = source && encodePayload(key, source)
  const before = snapshot.rows.get(id)
  const isSame = record && before && Buffer.compare(record.value, before.value) === 0
  return [id, isSame ? before : record]
}

/**
 * Gives a task one record for its own namespace, and one for each other namespace whose VIPs it
 * serves. Such a record is the same as that of the namespace's own tasks, so the VIP keeps its SRV records.
 */
class NamespaceSplitter {
  /** The task of each record for another namespace. */
  readonly #owners = new Map<TaskKey, TaskKey>()
  readonly #extraKeys = new Map<TaskKey, readonly TaskKey[]>()

  /** Returns the task's current records, and undefined for those that it no longer has. */
  update(key: TaskKey, task: Task | undefined, policy: TaskAddressPolicy): readonly NamedTask[] {
    const rows = new Map([[key, task && buildTaskSource(task, task.namespace, policy)]])
    for (const old of this.#extraKeys.get(key) ?? []) {
      rows.set(old, undefined)
      this.#owners.delete(old)
    }
    const extraKeys: TaskKey[] = []
    for (const { namespace } of task?.ports.flatMap(({ vips }) => vips) ?? []) {
      const extra = `${key}@${namespace}` as TaskKey
      if (!task || namespace === task.namespace || extraKeys.includes(extra)) continue
      extraKeys.push(extra)
      rows.set(extra, buildTaskSource(task, namespace, policy))
      this.#owners.set(extra, key)
    }
    if (extraKeys.length > 0) this.#extraKeys.set(key, extraKeys)
    else this.#extraKeys.delete(key)
    return [...rows]
  }

  tasksOf(keys: readonly TaskKey[]): ReadonlySet<TaskKey> {
    return new Set(keys.map((key) => this.#owners.get(key) ?? key))
  }
}

/**
 * Assigns gossip record keys (`task/mesos/0`, `task/docker/0`, …) to tasks, and reuses the keys of finished
 * tasks. Reuse limits the number of tombstones: gossip keeps one for a day per deleted key, and
 * some nodes run thousands of short tasks per day. Each source has its own keys, so that after a
 * restart the first source to load does not overwrite the records of the others.
 */
class RecordKeyPool {
  readonly #used = new Map<TaskKey, string>()
  readonly #byPrefix = new Map<string, { issued: number; readonly free: string[] }>()

  take(key: TaskKey): string {
    const { prefix, pool } = this.#poolOf(key)
    const slot = this.#used.get(key) ?? pool.free.pop() ?? `${prefix}${pool.issued++}`
    this.#used.set(key, slot)
    return slot
  }

  /**
   * Releases the name (such as `task/3`) under which a finished task was published by gossip, so
   * that another task can reuse it. Returns that name, or nothing if the task was never published.
   */
  free(key: TaskKey): readonly string[] {
    const slot = this.#used.get(key)
    if (slot === undefined) return []
    this.#used.delete(key)
    this.#poolOf(key).pool.free.push(slot)
    return [slot]
  }

  #poolOf(key: TaskKey) {
    const prefix = `task/${sourceOfTaskKey(key)}/`
    const pool = this.#byPrefix.get(prefix) ?? { issued: 0, free: [] }
    this.#byPrefix.set(prefix, pool)
    return { prefix, pool }
  }
}

function buildNodeSource(sources: NameSources): NodeFields | undefined {
  const { hostName } = sources
  const [address, agentPort] = [sources.nodeIp(), sources.agentPort()]
  if (address === undefined) return undefined
  return {
    kind: 'node',
    address,
    hostName,
    ...(agentPort && { agentPort }),
    schedulers: sources.schedulers?.() ?? [],
  }
}

/**
 * Extracts the data for a task's DNS records. Returns undefined if the task is not running or is
 * being killed, and for the entries of the services file, which are backends without a name.
 *
 * Only an overlay address gets a PTR record. The reverse names of all others belong to the site.
 * A loopback or metadata address is left out entirely: it would lead each client to its own host.
 */
function buildTaskSource(
  task: Task,
  namespace: string,
  policy: TaskAddressPolicy,
): TaskPayload | undefined {
  if (task.phase !== 'running' || task.source === 'services') return undefined
  const isOwn = namespace === task.namespace
  if (isOwn && isNamedLikeMovedVip(task)) return undefined
  const { id, mesos: { agentId = '' } = {}, name, nodeIp, addresses, health } = task
  const all = task.ports.flatMap((port) => {
    const vips = port.vips.filter((each) => each.namespace === namespace).map(({ label }) => label)
    return isOwn || vips.length > 0 ? { ...port, vips } : []
  })
  // DNS must not lead other hosts to a port that they cannot reach, or to a task with only such ports.
  const ports = all.filter(
    ({ hostPort, localAddresses, whyUnreachable }) =>
      whyUnreachable === undefined && (hostPort !== undefined || localAddresses === undefined),
  )
  if (addresses.length + ports.length === 0 && all.length > 0) return undefined
  const usable = addresses.filter((each) => each === nodeIp || !isHostDependentAddress(each))
  const addressesWithoutPtr = usable.filter(
    (each) => each !== nodeIp && !policy.isOverlayAddress(each),
  )
  const agent = agentId.slice(agentId.lastIndexOf('-') + 1).toLowerCase()
  return {
    kind: 'task',
    isUnhealthy: health !== 'healthy',
    suffix: `${mesosDnsHash(id)}-${agent}`,
    namespace,
    name,
    nodeIp,
    addresses: usable,
    ...(addressesWithoutPtr.length > 0 && { addressesWithoutPtr }),
    ...(isOwn && task.compose && { compose: task.compose }),
    ports,
  }
}

/** In its own namespace, such a task would compete with its VIP for the short name, such as `web`. */
function isNamedLikeMovedVip({ name, namespace, ports }: Task): boolean {
  const isOwn = (binding: VipBinding) => binding.namespace === namespace
  if (ports.every(({ vips }) => vips.every(isOwn))) return false
  const namesakes = ports
    .flatMap(({ vips }) => vips)
    .filter(
      ({ target }) =>
        target?.vip.kind === 'named' && toDnsLabel(target.vip.rawLabel) === toDnsLabel(name),
    )
  return namesakes.length > 0 && !namesakes.some(isOwn)
}

/**
 * Returns the first 25 bits of the task id's SHA-1 in z-base-32.
 *
 * **Source:** Mesos-DNS `records/generator.go` (hashString)
 */
function mesosDnsHash(taskId: string): string {
  const bits = hash('sha1', taskId, 'buffer').readUInt32BE() >>> 7
  return [20, 15, 10, 5, 0].map((shift) => Z_BASE_32[(bits >>> shift) & 31]).join('')
}

const Z_BASE_32 = 'ybndrfg8ejkmcpqxot1uwisza345h769'
