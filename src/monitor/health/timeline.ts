/**
 * An in-memory history of recent cluster events, which the API shows. This file also has the
 * functions that turn changes of nodes and backends into such events.
 */
import type { BackendRecord } from '../../model/backend.ts'
import type { ClusterEvent } from '../../model/cluster-view.ts'
import type { MemberState } from '../../model/node.ts'
import { parseTaskKey, type TaskExit } from '../../model/task.ts'
import { describeDrainReason, formatEndpoint } from '../../model/vip.ts'
import { describeFailing, isSameProblem, type NodeSummary, WHOLE_HOST } from '../node-summary.ts'

/** When the timeline is full, the oldest event is dropped. */
const MAX_EVENTS = 1_000
const MAX_SHOWN = 50

/** The most recent events that this daemon has observed. */
export class Timeline {
  readonly #events: ClusterEvent[] = []

  add(event: ClusterEvent): void {
    if (this.#events.push(event) > MAX_EVENTS) this.#events.shift()
  }

  /** Removes a backend's newest event if it is a recovery after `sinceMs`, and returns whether it was. */
  retractRecovery(backend: string, sinceMs: number): boolean {
    const index = this.#events.findLastIndex((event) => event.backend === backend)
    const { atMs = 0, text } = this.#events[index] ?? {}
    if (atMs <= sinceMs || text !== describeRecovery(backend)) return false
    this.#events.splice(index, 1)
    return true
  }

  /** Returns up to 50 matching events, newest first. */
  newest(fits: (event: ClusterEvent) => boolean = () => true): readonly ClusterEvent[] {
    return this.#events.filter(fits).slice(-MAX_SHOWN).reverse()
  }
}

export function describeRecovery(backend: string): string {
  return `backend ${backend} is no longer reported as failing`
}

type Change = Omit<ClusterEvent, 'atMs'>

const STATE_TEXTS = {
  alive: 'is back',
  unmanaged: 'is unmanaged: its daemon does not respond, but its tasks stay in service',
  suspect: 'is suspect',
  dead: 'is dead',
  left: 'left the cluster',
}

/** Returns a timeline event for a change of a node's membership state, such as alive to dead. */
export function memberEvent(
  host: string,
  before: MemberState | undefined,
  now: MemberState,
): Change {
  const change = before === undefined && now === 'alive' ? 'joined the cluster' : STATE_TEXTS[now]
  return { text: `host ${host} ${change}`, host, isWarning: now !== 'alive' && now !== 'left' }
}

/**
 * Returns a timeline event for a backend that was added or removed, or whose weight or reason for
 * draining changed. Returns undefined for any other change.
 */
export function backendEvent(
  old: BackendRecord | undefined,
  now: BackendRecord | undefined,
): Change | undefined {
  const event = (record: BackendRecord, change: string): Change => ({
    text: `backend ${formatBackend(record)} ${change}`,
    isWarning: now?.drainReason === 'unhealthy' || now?.drainReason === 'stalled',
  })
  if (now === undefined) return old && event(old, 'was removed')
  if (old === undefined) return event(now, 'was added')
  if (old.weight === now.weight && old.drainReason === now.drainReason) return undefined
  if (now.weight > 0) return event(now, 'takes connections')
  return event(now, `takes no new connections: ${describeDrainReason(now)}`)
}

function formatBackend(record: BackendRecord): string {
  const { id, name } = parseTaskKey(record.taskKey)
  return id === name ? formatEndpoint(record) : `${name} at ${formatEndpoint(record)}`
}

/** Returns the exits that a node's previous status lacked, each with its timeline event. */
export function exitEvents(
  host: string,
  before: NodeSummary,
  now: NodeSummary,
): { key: string; event: Change }[] {
  const isNew = ({ key, atMs }: TaskExit) =>
    !before.exits?.some((each) => each.key === key && each.atMs === atMs)
  return (now.exits ?? []).filter(isNew).map(({ key, code }) => {
    const task = parseTaskKey(key).name
    const text = `${task} on ${now.hostname ?? host} exited with ${code}`
    return { key, event: { text, task, host, isWarning: true } }
  })
}

/**
 * Compares a node's previous and current gossiped status, and returns a timeline event for each
 * change, such as a new problem, a drain or an upgrade.
 */
export function statusEvents(host: string, before: NodeSummary, now: NodeSummary): Change[] {
  const event = (text: string, isWarning = false): Change => ({ text, host, isWarning })
  const onlyIn = (one: NodeSummary, other: NodeSummary) =>
    one.problems.filter((problem) => !other.problems.some((each) => isSameProblem(each, problem)))
  const fresh = now.failing.filter(
    ({ service }) => !before.failing.some((each) => each.service === service),
  )
  const events = [
    ...onlyIn(now, before).map(({ message }) => event(`host ${host}: ${message}`, true)),
    ...onlyIn(before, now).map(({ message }) => event(`resolved on host ${host}: ${message}`)),
    ...fresh.map(({ service, percent, isWaiting }) => ({
      ...event(
        `at least ${percent} % of the connections from host ${host} ${describeFailing(isWaiting)}`,
        true,
      ),
      service,
    })),
  ]
  if (now.repair && now.repair.atMs !== before.repair?.atMs)
    events.push(event(`repaired on host ${host}: ${now.repair.message}`))
  if (isWholeHostDrained(now) !== isWholeHostDrained(before)) {
    const { origin } = now.drains.find(({ target }) => target === WHOLE_HOST) ?? {}
    const state = isWholeHostDrained(now) ? 'drained' : 'no longer drained'
    events.push(event(`host ${host} is ${state}${origin === undefined ? '' : ` by ${origin}`}`))
  }
  for (const fact of ['version', 'dataplane'] as const) {
    if (before[fact] && now[fact] && before[fact] !== now[fact])
      events.push(event(`host ${host} has ${fact} ${now[fact]} now`))
  }
  return events
}

/** True if an operator has drained the whole host. */
export function isWholeHostDrained(summary: NodeSummary | undefined): boolean {
  return summary?.drains.some(({ target }) => target === WHOLE_HOST) === true
}
