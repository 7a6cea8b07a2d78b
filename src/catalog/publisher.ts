/**
 * Publishes the routes and targets of this node's tasks as one gossip record. A route outlives its
 * last task, so that Traefik keeps it while the only replica is replaced, also on another host.
 */
import { isDeepStrictEqual } from 'node:util'
import type { DaemonContext } from '../base/context.ts'
import { summarizeCauses } from '../base/health.ts'
import { syncRows, Table } from '../base/table.ts'
import { MAX_CATALOG_BYTES_PER_NODE, MAX_CATALOG_BYTES_PER_TASK } from '../model/limits.ts'
import { type LocalRecord, type LocalRecordId, localIdOf } from '../model/record.ts'
import type { Task, TaskKey } from '../model/task.ts'
import {
  type AddressCheck,
  addRoute,
  buildRoute,
  buildTarget,
  encodeEntries,
  type Route,
  routeIdOf,
  type Target,
} from './entries.ts'

/** The longest retry time of a VIP. */
const LINGER_MS = 60_000

export interface PublisherInputs {
  readonly tasks: Table<TaskKey, Task>
  readonly addressPolicy: {
    readonly backendRefusalOf: AddressCheck
    onChange(listener: () => void): () => void
  }
}

/** The returned table stays incomplete until all tasks are known, so peers keep the previous record. */
export function publishEntries(
  { clock, health, scope }: Pick<DaemonContext, 'clock' | 'health' | 'scope'>,
  { tasks, addressPolicy }: PublisherInputs,
): Table<LocalRecordId, LocalRecord> {
  const records = new Table<LocalRecordId, LocalRecord>()
  const lingering = new Map<string, { readonly route: Route; readonly untilMs: number }>()
  let [routes, problems] = [new Map<string, Route>(), [] as readonly string[]]
  let cancelTimer: (() => void) | undefined
  const publish = (): void => {
    if (!tasks.snapshot.isComplete) return
    const now = collect(tasks.snapshot.rows.values(), addressPolicy)
    const nowMs = clock.nowMs()
    for (const [id, route] of routes)
      lingering.set(id, { route: { ...route, replicas: 0 }, untilMs: nowMs + LINGER_MS })
    // The labels of a running task replace the earlier ones of its VIP at once.
    const names = new Set([...now.routes.values()].map(({ name }) => name))
    let roomBytes = MAX_CATALOG_BYTES_PER_NODE - now.sizeBytes
    for (const [id, { route, untilMs }] of lingering) {
      const sizeBytes = sizeOf(route)
      if (untilMs <= nowMs || names.has(route.name) || sizeBytes > roomBytes) lingering.delete(id)
      else roomBytes -= sizeBytes
    }
    const ended = [...lingering.values()]
    const dueMs = Math.min(...ended.map(({ untilMs }) => untilMs))
    cancelTimer?.()
    cancelTimer = ended.length > 0 ? clock.after(dueMs - nowMs, publish) : undefined
    routes = now.routes
    const all = [...routes.values(), ...ended.map(({ route }) => route)]
    const record = encodeEntries({ routes: all, targets: now.targets })
    syncRows(
      records,
      new Map(all.length + now.targets.length > 0 ? [[localIdOf(record), record]] : []),
    )
    const hasChanged = !isDeepStrictEqual(problems, now.problems)
    problems = now.problems
    if (hasChanged) health.notify()
  }
  publish()
  scope.defer(
    tasks.onChange(({ keys, before, snapshot: { rows } }) => {
      const isLabelled = (key: TaskKey) => before.get(key)?.labels ?? rows.get(key)?.labels
      if (keys.size === 0 || !records.snapshot.isComplete || [...keys].some(isLabelled)) publish()
    }),
  )
  scope.defer(addressPolicy.onChange(publish))
  scope.defer(() => cancelTimer?.())
  health.watch('CATALOG_ENTRIES_OMITTED', () => summarizeCauses(problems))
  return records
}

/**
 * Builds the entries of the tasks, with one route for all replicas that have equal labels. A task is
 * listed with all its labels or not at all, because the missing one might require a password. The
 * smallest tasks are admitted first, so that a large one cannot displace them.
 */
function collect(tasks: Iterable<Task>, policy: PublisherInputs['addressPolicy']) {
  const [routes, targets, problems] = [new Map<string, Route>(), [] as Target[], [] as string[]]
  const labelled = [...tasks]
    .flatMap((task) =>
      task.labels && task.phase !== 'other'
        ? { task, labels: task.labels, size: sizeOf(task.labels) }
        : [],
    )
    .sort((left, right) => left.size - right.size)
  let sizeBytes = 0
  for (const { task, labels, size } of labelled) {
    const report = (cause: string) => void problems.push(`task '${task.name}': ${cause}`)
    if (size > MAX_CATALOG_BYTES_PER_TASK) {
      report(`its labels exceed ${MAX_CATALOG_BYTES_PER_TASK / 1024} KiB`)
      continue
    }
    const accept = <Entry>(entry: Entry | string) =>
      typeof entry === 'string' ? report(entry) : entry
    const route = accept(buildRoute(task, labels))
    const target = accept(buildTarget(task, labels, (...pair) => policy.backendRefusalOf(...pair)))
    const isNew = route && !routes.has(routeIdOf(route))
    const addedBytes = (isNew ? sizeOf(route) : 0) + (target ? sizeOf(target) : 0)
    if (sizeBytes + addedBytes > MAX_CATALOG_BYTES_PER_NODE) {
      report(`the labels of this host’s tasks exceed ${MAX_CATALOG_BYTES_PER_NODE / 1024} KiB`)
      continue
    }
    sizeBytes += addedBytes
    if (route) addRoute(routes, route)
    if (target) targets.push(target)
  }
  return { routes, targets, problems, sizeBytes }
}

function sizeOf(value: object): number {
  return Buffer.byteLength(JSON.stringify(value))
}
