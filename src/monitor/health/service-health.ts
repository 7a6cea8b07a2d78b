/**
 * Derives a service's health from its backends and its clients' reports. A service is down if no
 * backend takes connections, degraded if some backends or connections fail, and otherwise healthy.
 */

import { formatCount, formatList, formatToBe } from '../../base/text.ts'
import type { BackendRow, ServiceRow } from '../../model/cluster-view.ts'
import { describeFailing } from '../node-summary.ts'
import type { LostService } from './lost-services.ts'

/** A backend with its state and, if it is failing, the kind of failure. */
export interface BackendState extends Omit<BackendRow, 'traffic'> {
  readonly service: string
  /**
   * Why the backend is failing. `unreachable`: its node is down or partitioned. `unhealthy`: its
   * health check fails. `unanswered`: clients cannot connect to it.
   */
  readonly fault?: 'unreachable' | 'unhealthy' | 'unanswered'
  /** The client hosts that report the backend as failing. */
  readonly clients?: readonly string[]
  /**
   * True if the backend accepts new connections, but gets them only if its service has no active backend.
   */
  readonly isLastResort?: boolean
  /** True until its port listens or its health check has a result. */
  readonly isStarting?: boolean
  /** When the backend was added. Absent if that was before this daemon started. */
  readonly addedMs?: number | undefined
}

/** A host's report that at least `percent` of its connections to a service fail. */
export interface FailureReport {
  readonly service: string
  readonly host: string
  readonly percent: number
  readonly failures?: number | undefined
  readonly isWaiting?: true
  readonly sinceMs: number
}

/** Returns a service's health. For an unhealthy service, the result includes why and since when. */
export function evaluateServiceHealth(
  id: string,
  all: readonly BackendState[],
  reports: readonly FailureReport[],
): ServiceRow {
  const backends = { active: 0, draining: 0, inactive: 0 }
  for (const state of listTaskStates(all)) backends[state]++
  const total = backends.active + backends.draining + backends.inactive
  if (reports.length === 0 && all.every(({ isStarting }) => isStarting))
    return { id, backends, health: 'healthy', reason: 'it is starting, and has no clients yet' }
  if (backends.active === 0 && !all.some(({ isLastResort }) => isLastResort)) {
    const reasons = [...new Set(all.map(({ reason }) => reason))].slice(0, 2).join('; ')
    const waiting = reports.filter(({ isWaiting }) => isWaiting)
    const clients = waiting.length > 0 ? `; ${formatReports(waiting)}` : ''
    const reason = `no backend takes connections (${reasons})${clients}`
    return { id, backends, health: 'down', reason, sinceMs: listStartTimes(all).at(-1) }
  }
  const failing = all.filter(({ fault }) => fault !== undefined)
  const partly = listTaskStates(failing).length - backends.inactive
  const ofAll = `of ${formatCount(total, 'backend')}`
  const reasons = [
    ...(backends.inactive > 0
      ? [`${backends.inactive} ${ofAll} ${formatToBe(backends.inactive)} inactive`]
      : []),
    ...(partly > 0 ? [`some clients cannot reach ${partly} ${ofAll}`] : []),
    ...(reports.length > 0 ? [formatReports(reports)] : []),
  ]
  if (reasons.length === 0) return { id, backends, health: 'healthy' }
  const [sinceMs] = listStartTimes([...failing, ...reports])
  return { id, backends, health: 'degraded', reason: reasons.join('; '), sinceMs }
}

/**
 * Returns one state per backend, where the IPv4 and IPv6 address of a task's port count as one. The
 * worse state counts, because a family that no client uses always appears to work.
 */
function listTaskStates(all: readonly BackendState[]): BackendRow['state'][] {
  const byTask = Map.groupBy(all, taskPortOf)
  const worstFirst = ['inactive', 'draining'] as const
  return [...byTask.values()].map(
    (own) => worstFirst.find((state) => own.some((each) => each.state === state)) ?? 'active',
  )
}

/** Keeps one backend for the IPv4 and IPv6 address of a task's port. A failing one is preferred. */
export function mergeFamilies(all: readonly BackendState[]): BackendState[] {
  const byTask = Map.groupBy(all, taskPortOf)
  return [...byTask.values()].flatMap((own) => own.find(({ fault }) => fault) ?? own.slice(0, 1))
}

function taskPortOf({ host, task, address }: BackendState): string {
  return `${host} ${task} ${address.split(':').at(-1)}`
}

/** Returns the health of a service that has lost its last backend while clients still call it. */
export function describeLostService(
  id: string,
  { tasks, sinceMs }: LostService,
  endings: readonly string[],
  reports: readonly FailureReport[],
): ServiceRow {
  const refused = reports.reduce(
    (sum, { failures = 0, isWaiting }) => sum + (isWaiting ? 0 : failures),
    0,
  )
  const clients = reports.every(({ isWaiting }) => isWaiting)
    ? formatReports(reports)
    : `at least ${formatCount(refused, 'connection')} refused`
  return {
    id,
    health: 'down',
    reason: `its last tasks have ended (${formatList(endings)}); ${clients}`,
    sinceMs,
    backends: { active: 0, draining: 0, inactive: 0 },
    lastTasks: tasks,
    refusedConnections: refused,
  }
}

function formatReports(reports: readonly FailureReport[]): string {
  const minPercent = Math.min(...reports.map(({ percent }) => percent))
  const hosts = reports.length === 1 ? `host ${reports[0]?.host}` : `${reports.length} hosts`
  return `at least ${minPercent} % of the connections from ${hosts} ${describeFailing(reports.every(({ isWaiting }) => isWaiting))}`
}

/** Returns the `sinceMs` timestamps of the given items, earliest first, skipping undefined ones. */
export function listStartTimes(
  items: readonly { readonly sinceMs?: number | undefined }[],
): number[] {
  return items.flatMap(({ sinceMs }) => sinceMs ?? []).sort((left, right) => left - right)
}
