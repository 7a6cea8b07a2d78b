/**
 * Remembers the services that have lost their last backend. The load balancer removes such a service
 * at once, whether its tasks crashed or were stopped on purpose. Only its clients show the
 * difference: the service is down while they still call it, and is otherwise never displayed.
 */
import type { TableChange } from '../../base/table.ts'
import type { BackendRecord } from '../../model/backend.ts'
import { parseTaskKey } from '../../model/task.ts'
import type { Service, ServiceKey } from '../../model/vip.ts'
import { formatServiceId } from '../../model/vip.ts'

/** A service without backends. */
export interface LostService {
  /** The VIP's DNS name without the zone. Absent for a literal VIP. */
  readonly name: string | undefined
  /** The keys of its last tasks, newest first. */
  readonly taskKeys: readonly string[]
  /** Their names. */
  readonly tasks: readonly string[]
  /** The wall time at which the last backend was removed. */
  readonly sinceMs: number
}

/** When a table is full, its oldest entry is dropped. */
const MAX_ENTRIES = 1000
const MAX_TASKS = 5
/** Tasks that ended this long before the last one are not among a service's last tasks. */
const LAST_TASKS_WINDOW_MS = 60_000

/** The most recently lost services, and the addresses that they had. */
export class LostServices {
  readonly byId: Map<string, LostService> = new Map()
  readonly idsByKey: Map<ServiceKey, string> = new Map()
  /** Called when a service is lost or returns. */
  onChange: (() => void) | undefined
  readonly #shrinking = new Map<string, LostService>()
  readonly #exits = new Map<string, { readonly text: string; readonly atMs: number }>()

  /** Records that a backend was removed. `isLast` is true if the service has no other. */
  removeBackend(id: string, { taskKey, vip }: BackendRecord, isLast: boolean, nowMs: number): void {
    const before = this.#shrinking.get(id)
    const earlier = before && nowMs - before.sinceMs < LAST_TASKS_WINDOW_MS ? before.taskKeys : []
    const taskKeys = [...new Set([taskKey, ...earlier])].slice(0, MAX_TASKS)
    const tasks = [...new Set(taskKeys.map((key) => parseTaskKey(key).name))]
    const entry = {
      name: vip.kind === 'named' ? vip.name : undefined,
      taskKeys,
      tasks,
      sinceMs: nowMs,
    }
    setNewest(isLast ? this.byId : this.#shrinking, id, entry)
    if (isLast) this.onChange?.()
  }

  /** Records how a task ended. That may become known before or after its backend is removed. */
  addExit(taskKey: string, text: string, atMs: number): void {
    setNewest(this.#exits, taskKey, { text, atMs })
  }

  /** Names a service's last tasks, each with its exit code if it failed. */
  describeTasks({ taskKeys, sinceMs }: LostService): string[] {
    return taskKeys.map((key) => {
      const exit = this.#exits.get(key)
      return exit && sinceMs - exit.atMs < LAST_TASKS_WINDOW_MS ? exit.text : parseTaskKey(key).name
    })
  }

  /** Records that a service has a backend. */
  restore(id: string): void {
    if (this.byId.delete(id)) this.onChange?.()
  }

  /** Remembers the addresses of the services that the load balancer removes. */
  followAddresses({ snapshot, keys, before }: TableChange<ServiceKey, Service>): void {
    for (const key of keys) {
      const old = before.get(key)
      if (snapshot.rows.has(key)) this.idsByKey.delete(key)
      else if (old !== undefined) setNewest(this.idsByKey, key, formatServiceId(old))
    }
  }
}

/** Sets an entry, and drops the oldest one if the map has more than 1,000. */
export function setNewest<Key, Value>(map: Map<Key, Value>, key: Key, value: Value): void {
  map.delete(key)
  map.set(key, value)
  const [oldest = key] = map.keys()
  if (map.size > MAX_ENTRIES) map.delete(oldest)
}
