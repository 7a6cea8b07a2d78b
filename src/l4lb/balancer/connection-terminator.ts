/**
 * Terminates open connections to backends that were removed or whose drain time has expired.
 *
 * A UDP flow is always deleted shortly after its backend is removed, because it would otherwise
 * last as long as the client keeps sending. A TCP connection is terminated only if the service's
 * `drain` option requests it, and after the delay in that option.
 *
 * After a restart, the daemon does not know which backends were removed while it was down. It
 * therefore scans each service for flows that lead to no current backend. The same scan runs when a
 * service is deleted or gets its first active backend.
 */
import type { Clock } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { errorMessageOf } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import {
  type Backend,
  formatEndpoint,
  hasActiveBackend,
  parseServiceKey,
  type Service,
  type ServiceKey,
} from '../../model/vip.ts'
import type { Dataplane, ServiceBackend } from '../dataplane/dataplane.ts'

type TerminatingDataplane = Pick<Dataplane, 'terminateConnections' | 'terminateStaleFlows'>

/**
 * The minimum delay between removing a backend and deleting its UDP flows, so that responses in
 * flight still arrive. It must stay short: all flows must be gone within 100 ms of the removal.
 */
const UDP_GRACE_MS = 30
/**
 * The delay before a backend's connections are terminated a second time. The repetition is needed
 * because a packet in flight during the first attempt may have created a new flow.
 */
const SECOND_PASS_MS = 30
const RETRY_MS = 1_000
const MAX_ATTEMPTS = 10

/**
 * A scheduled job that terminates connections. If `of` names a backend, the job ends all
 * connections to that backend. If it names only a service, the job ends that service's flows to
 * backends that no longer exist.
 */
interface Termination {
  readonly of: ServiceBackend | ServiceKey
  readonly dueMs: number
  readonly isRepeated?: true
  readonly failures: number
}

/** Terminates connections to removed or drained backends when due, and retries after a failure. */
export class ConnectionTerminator {
  readonly #clock: Clock
  readonly #log: Log
  readonly #dataplane: TerminatingDataplane
  readonly #programmed = new Map<ServiceKey, Service>()
  readonly #scheduled = new Map<string, Termination>()
  #cancelTimer: (() => void) | undefined
  #timerDueMs = Number.POSITIVE_INFINITY
  #isRunning = false
  #isPaused = false
  #isClosed = false

  constructor(ctx: Pick<DaemonContext, 'clock' | 'log'>, dataplane: TerminatingDataplane) {
    this.#clock = ctx.clock
    this.#log = ctx.log
    this.#dataplane = dataplane
  }

  /**
   * Schedules the termination of connections to a service's removed or draining backends. Call it
   * after each change of the service in the kernel, with `undefined` if the service was deleted.
   */
  onProgrammed(key: ServiceKey, service: Service | undefined): void {
    const before = this.#programmed.get(key)
    if (service === undefined) this.#programmed.delete(key)
    else this.#programmed.set(key, service)
    if (before === service && before !== undefined) return
    const drainMs = drainTimeoutMs(service ?? before)
    const removalDelayMs = key.startsWith('udp') ? 0 : drainMs
    if (drainMs !== undefined || this.#scheduled.size > 0)
      this.#scheduleDraining(key, service, drainMs)
    if (removalDelayMs === undefined) {
      this.#scheduled.delete(key)
      return
    }
    if (mayHaveStaleFlows(before, service)) this.#schedule(key, removalDelayMs)
    for (const removed of findRemovedBackends(key, before, service))
      this.#schedule(removed, removalDelayMs)
  }

  #scheduleDraining(key: ServiceKey, service: Service | undefined, drainMs?: number): void {
    for (const { isDraining, ...entry } of listBackends(key, service)) {
      if (!isDraining || drainMs === undefined) this.#scheduled.delete(formatKey(entry))
      else this.#schedule(entry, drainMs)
    }
  }

  /**
   * Runs `change`, which updates the kernel, and postpones connection terminations until it ends.
   * Otherwise a backend that was removed and added again could lose its new connections.
   */
  async pauseDuring<T>(change: () => Promise<T>): Promise<T> {
    this.#isPaused = true
    this.#cancelTimer?.()
    this.#timerDueMs = Number.POSITIVE_INFINITY
    try {
      return await change()
    } finally {
      this.#isPaused = false
      this.#arm()
    }
  }

  /**
   * Stops the timer at shutdown. Connections that were about to be terminated are terminated now,
   * because the schedule does not survive a daemon restart.
   */
  async close(): Promise<void> {
    this.#isClosed = true
    this.#cancelTimer?.()
    const soonMs = this.#clock.nowMs() + UDP_GRACE_MS + SECOND_PASS_MS
    const due = [...this.#scheduled.values()].filter(({ dueMs }) => dueMs <= soonMs)
    await this.#terminate(due).catch((error: unknown) => this.#warn(error))
  }

  #schedule(of: Termination['of'], delayMs: number): void {
    const dueMs = this.#clock.nowMs() + Math.max(delayMs, UDP_GRACE_MS)
    const known = this.#scheduled.get(formatKey(of))
    if (known !== undefined && known.dueMs <= dueMs) return
    this.#scheduled.set(formatKey(of), { of, dueMs, failures: 0 })
    this.#armFor(dueMs)
  }

  /** Sets the timer for connection terminations to `dueMs`, unless it is set to fire earlier. */
  #armFor(dueMs: number): void {
    const isSuspended = this.#isClosed || this.#isRunning || this.#isPaused
    if (isSuspended || this.#timerDueMs <= dueMs) return
    this.#cancelTimer?.()
    this.#timerDueMs = dueMs
    const delayMs = Math.max(0, dueMs - this.#clock.nowMs())
    this.#cancelTimer = this.#clock.after(delayMs, () => void this.#run())
  }

  async #run(): Promise<void> {
    this.#isRunning = true
    const nowMs = this.#clock.nowMs()
    const due = [...this.#scheduled].filter(([, { dueMs }]) => dueMs <= nowMs)
    const error = await this.#terminate(due.map(([, termination]) => termination)).catch(
      (cause: unknown) => cause,
    )
    if (error !== undefined) this.#warn(error)
    for (const [name, termination] of due) {
      // Skip this connection termination if it was cancelled or rescheduled in the meantime.
      if (this.#scheduled.get(name) !== termination) continue
      const next = scheduleNext(termination, error !== undefined, this.#clock.nowMs())
      if (next === undefined) this.#scheduled.delete(name)
      else this.#scheduled.set(name, next)
    }
    this.#isRunning = false
    this.#arm()
  }

  #arm(): void {
    this.#timerDueMs = Number.POSITIVE_INFINITY
    for (const { dueMs } of this.#scheduled.values()) this.#armFor(dueMs)
  }

  async #terminate(due: readonly Termination[]): Promise<void> {
    const dataplane = this.#dataplane
    const entries = due.flatMap(({ of }) => (typeof of === 'string' ? [] : [of]))
    const keys = due.flatMap(({ of }) => (typeof of === 'string' ? [of] : []))
    // Terminate two groups of connections: those to specific backends, and those of whole services
    // that lead to no current backend. Both operations start together, so that no service can
    // change between them.
    await Promise.all([
      entries.length > 0 && dataplane.terminateConnections(entries),
      keys.length > 0 && dataplane.terminateStaleFlows(this.#withRemovedBackends(keys)),
    ])
  }

  /**
   * Returns the given services, including their removed backends that are still draining. Those
   * backends are listed with weight 0. Flows to unlisted backends get terminated, so listing them
   * protects their connections until the drain timeout.
   */
  #withRemovedBackends(keys: readonly ServiceKey[]): readonly Service[] {
    const entries = [...this.#scheduled.values()].flatMap(({ of }) =>
      typeof of === 'string' ? [] : [of],
    )
    const removedByService = Map.groupBy(entries, ({ key }) => key)
    return keys.map((key) => {
      const service = this.#programmed.get(key) ?? { ...parseServiceKey(key), backends: [] }
      const removed =
        removedByService.get(key)?.map(({ backend }) => ({ ...backend, weight: 0 })) ?? []
      return { ...service, backends: [...withPublishedPorts(service.backends), ...removed] }
    })
  }

  #warn(error: unknown): void {
    const cause = errorMessageOf(error)
    this.#log.warn('failed to terminate connections to removed backends', { cause })
  }
}

/**
 * Schedules the next attempt to terminate a backend's connections. A failed attempt is retried. A
 * successful one is repeated once, to catch flows created by packets in flight. Returns undefined
 * if no further attempt is needed.
 */
function scheduleNext(
  termination: Termination,
  hasFailed: boolean,
  nowMs: number,
): Termination | undefined {
  const { failures, isRepeated } = termination
  if (hasFailed) {
    const next = { ...termination, dueMs: nowMs + RETRY_MS, failures: failures + 1 }
    return next.failures < MAX_ATTEMPTS ? next : undefined
  }
  return isRepeated
    ? undefined
    : { ...termination, dueMs: nowMs + SECOND_PASS_MS, isRepeated: true }
}

/** Returns how long connections to a draining backend may last. Undefined means no limit. */
function drainTimeoutMs(service: Service | undefined): number | undefined {
  const { drain = 'graceful' } = service?.options ?? {}
  if (drain === 'graceful') return undefined
  return drain === 'reset' ? 0 : drain * 1_000
}

/** Adds the published ports of local containers, whose connections last as long as the backend's. */
function withPublishedPorts(backends: readonly Backend[]): readonly Backend[] {
  const ports = backends.flatMap((each) => (each.published ? [{ ...each, ...each.published }] : []))
  if (ports.length === 0) return backends
  const listed = new Set(backends.map(formatEndpoint))
  return [...backends, ...ports.filter((each) => !listed.has(formatEndpoint(each)))]
}

type ListedBackend = ServiceBackend & { readonly isDraining: boolean }

function listBackends(key: ServiceKey, service: Service | undefined): readonly ListedBackend[] {
  const backends = withPublishedPorts(service?.backends ?? [])
  // A backend on a node that is suspected of having failed has weight 0, but does not count as
  // draining. Its open connections may still work, so they must not be terminated.
  return backends.map(({ address, port, weight, drainReason }) => {
    const isDraining = weight === 0 && drainReason !== 'suspect' && drainReason !== 'starting'
    return { key, backend: { address, port }, isDraining }
  })
}

/**
 * True if conntrack may hold flows of this service that lead to no current backend. That is the
 * case if the service is new, was deleted, or has just gained its first active backend.
 */
function mayHaveStaleFlows(before: Service | undefined, after: Service | undefined): boolean {
  const isAddedOrDeleted = before === undefined || after === undefined
  return isAddedOrDeleted || (!hasActiveBackend(before) && hasActiveBackend(after))
}

function findRemovedBackends(
  key: ServiceKey,
  before: Service | undefined,
  after: Service | undefined,
): readonly ServiceBackend[] {
  if (before === undefined) return []
  const present = new Set(listBackends(key, after).map(formatKey))
  const gone = listBackends(key, before).filter((entry) => !present.has(formatKey(entry)))
  return gone.map(({ backend }) => ({ key, backend }))
}

function formatKey(of: Termination['of']): string {
  return typeof of === 'string' ? of : `${of.key} ${formatEndpoint(of.backend)}`
}
