/**
 * Decides for which services the kernel turns a refusal into a retry (ADR 47). A TCP service with a retry
 * time does so while it has a backend, and for that time afterwards. It performs no I/O.
 */
import { isListening, type Service, type ServiceKey } from '../../model/vip.ts'
import type { ServiceChanges } from './desired-state.ts'

interface Window {
  /** The service without `retry`. It has no backends if it has been removed. */
  readonly service: Service
  readonly isRemoved: boolean
  /** When connects stop waiting. Undefined while the service has a backend. */
  readonly endMs: number | undefined
}

export class RetryWindows {
  readonly #windows = new Map<ServiceKey, Window>()
  readonly #waiting = new Map<ServiceKey, number>()

  /** The time at which {@link update} must be called even without changes, or Infinity. */
  get nextDueMs(): number {
    return Math.min(...this.#waiting.values())
  }

  /**
   * Sets `retry` on the changed services, keeps a removed one while its connects wait, and ends the
   * waits that are due.
   *
   * @param isStarted false while the daemon loads its services. Their outages are not new then.
   */
  update(changes: ServiceChanges, nowMs: number, isStarted: boolean): ServiceChanges {
    if (this.#windows.size === 0 && ![...changes.values()].some(hasRetryTime)) return changes
    const result = new Map(changes)
    for (const [key, endMs] of this.#waiting) {
      const window = this.#windows.get(key)
      if (window && endMs <= nowMs) result.set(key, this.#store(key, window, nowMs))
    }
    for (const [key, changed] of changes) {
      const window = toWindow(this.#windows.get(key), changed, nowMs, isStarted)
      this.#windows.delete(key)
      this.#waiting.delete(key)
      result.set(key, window ? this.#store(key, window, nowMs) : changed)
    }
    return result
  }

  #store(key: ServiceKey, window: Window, nowMs: number): Service | undefined {
    const { service, isRemoved, endMs } = window
    this.#windows.set(key, window)
    if (endMs === undefined) return { ...service, retry: 'ready' }
    if (endMs > nowMs) {
      this.#waiting.set(key, endMs)
      return { ...service, retry: 'waiting' }
    }
    this.#waiting.delete(key)
    if (isRemoved) this.#windows.delete(key)
    return isRemoved ? undefined : service
  }
}

function toWindow(
  before: Window | undefined,
  changed: Service | undefined,
  nowMs: number,
  isStarted: boolean,
): Window | undefined {
  const service = changed ?? (before && { ...before.service, backends: [] })
  if (service === undefined || !hasRetryTime(service)) return undefined
  const isRemoved = changed === undefined
  if (isRemoved && (service.isPrevious || service.aliasOf)) return undefined
  if (service.backends.some(isListening)) return { service, isRemoved, endMs: undefined }
  const durationMs = before || isStarted ? (service.options?.retrySeconds ?? 0) * 1000 : 0
  return { service, isRemoved, endMs: before?.endMs ?? nowMs + durationMs }
}

function hasRetryTime(service: Service | undefined): boolean {
  return service?.options?.retrySeconds !== undefined && service.protocol === 'tcp'
}
