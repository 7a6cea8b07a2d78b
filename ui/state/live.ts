/**
 * Keeps the UI's data up to date through server-sent events from the daemon. Each browser tab opens
 * one connection that subscribes to all API paths in use, and reconnects when those paths change.
 * The connection is closed while the tab is hidden.
 */
import { type Signal, signal } from '@preact/signals'
import { useLayoutEffect, useState } from 'preact/hooks'
import { API_PREFIX, type ApiResult } from './api.ts'

/**
 * The state of the server-sent event connection to the daemon. The data on screen is up to date
 * only while it is `live`.
 */
export const eventStreamState: Signal<'connecting' | 'live' | 'lost'> = signal('connecting')
/**
 * The daemon's clock as of its last heartbeat. Times such as `4 min ago` are computed from it, so
 * that the browser's clock skew has no effect.
 */
export const daemonClockMs: Signal<number> = signal(Date.now())

/**
 * The connection to the daemon counts as lost after this long without a heartbeat. The daemon sends
 * one every 5 s, so one missed heartbeat is tolerated.
 */
const HEARTBEAT_TIMEOUT_MS = 12_000
const RETRY_MS = 1_000
/**
 * The server-sent event connection must be reopened whenever a component subscribes or
 * unsubscribes. Reopening is delayed by this long, so that several such changes cause only one
 * reconnect.
 */
const DEBOUNCE_MS = 40

/**
 * The components that receive live updates: each one's callback, and the API path that it watches.
 */
const subscribers = new Map<(result: ApiResult<never>) => void, string>()
let stream: EventSource | undefined
let reopenTimer: number | undefined
let heartbeatTimer: number | undefined

document.addEventListener('visibilitychange', reopen)

/**
 * A hook that returns the current value of an API path such as `cluster/nodes`, and renders again
 * when the daemon sends an update. After `path` changes, it returns the old path's value until the
 * new one arrives.
 */
export function useLiveApiResource<T>(path: string): ApiResult<T> {
  const [result, setResult] = useState<ApiResult<T>>({})
  useLayoutEffect(() => {
    subscribers.set(setResult, API_PREFIX + path)
    reopenIn(DEBOUNCE_MS)
    return () => {
      subscribers.delete(setResult)
      reopenIn(DEBOUNCE_MS)
    }
  }, [path])
  return result
}

function reopenIn(delayMs: number): void {
  if (reopenTimer !== undefined) return
  reopenTimer = window.setTimeout(() => {
    reopenTimer = undefined
    reopen()
  }, delayMs)
}

function reopen(): void {
  stream?.close()
  clearTimeout(heartbeatTimer)
  if (document.hidden) return
  const paths = [...new Set(subscribers.values())].map((path) => ['path', path])
  stream = new EventSource(`.${API_PREFIX}events?${new URLSearchParams(paths)}`)
  resetHeartbeatTimer()
  stream.addEventListener('error', onConnectionLost)
  stream.addEventListener('alive', ({ data }) => {
    resetHeartbeatTimer()
    eventStreamState.value = 'live'
    daemonClockMs.value = JSON.parse(data).nowMs
  })
  stream.addEventListener('message', ({ data }) => {
    const result = JSON.parse(data)
    for (const [subscriber, path] of subscribers) if (path === result.path) subscriber(result)
  })
}

function resetHeartbeatTimer(): void {
  clearTimeout(heartbeatTimer)
  heartbeatTimer = window.setTimeout(onConnectionLost, HEARTBEAT_TIMEOUT_MS)
}

function onConnectionLost(): void {
  eventStreamState.value = 'lost'
  reopenIn(RETRY_MS)
}
