/**
 * Streams API responses as server-sent events. A client subscribes to a list of paths. It receives
 * the current response of each path, and then an event whenever that response changes. Changes are
 * detected by polling the routes within a CPU budget.
 *
 * **Source:** HTML Standard §9.2
 */
import type { ServerResponse } from 'node:http'
import { setImmediate as yieldToEventLoop } from 'node:timers/promises'
import type { Clock } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError, toNavstarError } from '../base/errors.ts'
import type { Log } from '../base/log.ts'
import { type ApiRoutes, findApiRoute, RawResponse } from './route.ts'

export const EVENTS_PATH = '/v1/navstar/events'

/**
 * The limit on open event streams. It is well below the HTTP server's connection limit, so that
 * Prometheus and CLI commands can still connect.
 */
const MAX_SUBSCRIBERS = 256
const MAX_PATHS_PER_SUBSCRIBER = 8
const HEARTBEAT_MS = 5_000
/** A client is disconnected once its socket's send buffer has been full for this long. */
const STALLED_MS = 60_000

/** Serves the open event streams, and sends a heartbeat on each of them every five seconds. */
export class EventServer {
  readonly #subscribers = new Set<Subscriber>()
  readonly #poller: ChangePoller
  readonly #clock: Clock
  #cancelHeartbeat: (() => void) | undefined

  constructor(ctx: Pick<DaemonContext, 'clock' | 'log'>, routes: ApiRoutes) {
    this.#clock = ctx.clock
    this.#poller = new ChangePoller(ctx, (path) => readJson(routes, path), threadCpuMs)
  }

  /**
   * Sends the responses of the API `paths` as server-sent events until the connection closes.
   *
   * @throws NavstarError `ADMIN_REQUEST_INVALID`, `ADMIN_BUSY`
   */
  serve(paths: readonly string[], response: ServerResponse): void {
    const attempt = 'open a stream of events'
    if (paths.length > MAX_PATHS_PER_SUBSCRIBER) {
      const cause = `a stream accepts at most ${MAX_PATHS_PER_SUBSCRIBER} paths`
      throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause })
    }
    if (this.#subscribers.size >= MAX_SUBSCRIBERS || !this.#poller.hasRoomFor(paths))
      throw new NavstarError('ADMIN_BUSY', { attempt })
    const { socket } = response.req
    if (socket.destroyed) return
    response.writeHead(200, { 'content-type': 'text/event-stream', 'x-accel-buffering': 'no' })
    const subscriber = new Subscriber(response, this.#clock)
    this.#subscribers.add(subscriber)
    subscriber.send(HEARTBEAT_KEY, this.#heartbeatEvent())
    const unsubscribes = paths.map((path) =>
      this.#poller.watch(path, subscriber.send.bind(subscriber)),
    )
    if (this.#subscribers.size === 1) this.#scheduleHeartbeat()
    socket.once('close', () => {
      for (const unsubscribe of unsubscribes) unsubscribe()
      this.#subscribers.delete(subscriber)
      if (this.#subscribers.size === 0) this.#cancelHeartbeat?.()
    })
  }

  #scheduleHeartbeat(): void {
    this.#cancelHeartbeat = this.#clock.after(HEARTBEAT_MS, () => {
      this.#scheduleHeartbeat()
      const event = this.#heartbeatEvent()
      for (const subscriber of this.#subscribers) subscriber.send(HEARTBEAT_KEY, event)
    })
  }

  #heartbeatEvent(): Buffer {
    return Buffer.from(`event: alive\ndata: {"nowMs":${this.#clock.wallMs()}}\n\n`)
  }
}

const HEARTBEAT_KEY = 'alive'

/**
 * One client's event stream. While the socket's send buffer is full, only the newest event of each
 * API path is queued.
 */
class Subscriber {
  readonly #queued = new Map<string, Buffer>()
  readonly #response: ServerResponse
  readonly #clock: Clock
  #fullSinceMs: number | undefined

  constructor(response: ServerResponse, clock: Clock) {
    this.#response = response
    this.#clock = clock
    response.on('drain', () => this.#flush())
  }

  send(path: string, event: Buffer): void {
    this.#queued.set(path, event)
    if (this.#fullSinceMs === undefined) this.#flush()
    else if (this.#clock.nowMs() - this.#fullSinceMs > STALLED_MS)
      this.#response.req.socket.destroy()
  }

  #flush(): void {
    this.#fullSinceMs = undefined
    for (const [path, event] of this.#queued) {
      this.#queued.delete(path)
      // Send the event immediately by corking and uncorking the socket. Node.js would otherwise
      // defer the write to the next tick. The CPU time of the write would then be missing from the
      // time that is measured for this event's API path.
      this.#response.socket?.cork()
      const hasRoom = this.#response.write(event)
      this.#response.socket?.uncork()
      if (hasRoom) continue
      this.#fullSinceMs = this.#clock.nowMs()
      return
    }
  }
}

async function readJson(routes: ApiRoutes, path: string): Promise<unknown> {
  const { get, query, pathname } = findApiRoute(routes, path)
  const attempt = `watch ${pathname}`
  if (get === undefined) throw new NavstarError('ADMIN_NOT_FOUND', { attempt })
  const result = await get(query, undefined)
  if (!(result instanceof RawResponse)) return result
  throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause: 'it cannot be watched' })
}

function threadCpuMs(): number {
  const { user, system } = process.threadCpuUsage()
  return (user + system) / 1000
}

const ROUND_MS = 500
/**
 * The daemon polls its own API routes every 500 ms to find changes for server-sent events. One
 * round of polling may use this much CPU time on average, which is 1 % of a core.
 */
const BUDGET_PER_ROUND_MS = 5
/**
 * The number of milliseconds by which polling an API path may exceed its CPU budget before the
 * polling pauses. The daemon polls API paths to find changes for server-sent events. This margin
 * allows a short burst of expensive polls, for example at the start of an outage.
 */
const MAX_DEBT_MS = 100
/**
 * The maximum CPU time attributed to an API route while it waits, for example for a response from
 * another node. CPU time is measured for the whole thread, so without this cap all unrelated work
 * during the wait would count against the route's CPU budget.
 */
const MAX_WAITING_COST_MS = 50
const MAX_PATHS = 256

/** A callback that receives an encoded server-sent event when an API path's response changes. */
type Listener = (path: string, event: Buffer) => void

interface Watch {
  readonly path: string
  readonly listeners: Set<Listener>
  debtMs: number
  isPolling: boolean
  last?: { readonly result: unknown; readonly event: Buffer }
}

/**
 * Polls each subscribed API path every 500 ms, however many clients subscribe to it.
 *
 * CPU use is limited by a leaky bucket per path: a poll adds its CPU time to the path's `debtMs`,
 * and each polling round subtracts an equal share of a fixed budget. A path whose bucket is full is
 * skipped, so expensive paths are polled less often while cheap paths keep the full rate.
 */
export class ChangePoller {
  readonly #watches = new Map<string, Watch>()
  readonly #read: (path: string) => unknown
  readonly #clock: Clock
  readonly #log: Log
  readonly #cpuMs: () => number
  /** The total CPU time that polls of all API paths have used so far. */
  #chargedMs = 0
  #cancelRound: (() => void) | undefined

  /** @param cpuMs returns the total CPU time that the current thread has used, in milliseconds */
  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log'>,
    read: (path: string) => unknown,
    cpuMs: () => number,
  ) {
    this.#read = read
    this.#clock = ctx.clock
    this.#log = ctx.log
    this.#cpuMs = cpuMs
  }

  hasRoomFor(paths: readonly string[]): boolean {
    return new Set([...this.#watches.keys(), ...paths]).size <= MAX_PATHS
  }

  /**
   * Calls `listener` with the current response of an API path, and again whenever the response
   * changes. Returns a function that unsubscribes.
   */
  watch(path: string, listener: Listener): () => void {
    const created: Watch = { path, listeners: new Set(), debtMs: 0, isPolling: false }
    const watch = this.#watches.get(path) ?? created
    this.#watches.set(path, watch)
    watch.listeners.add(listener)
    if (watch.last === undefined) void this.#poll(watch)
    else listener(path, watch.last.event)
    this.#cancelRound ??= this.#scheduleRound()
    return () => {
      watch.listeners.delete(listener)
      if (watch.listeners.size === 0) this.#watches.delete(path)
      if (this.#watches.size > 0) return
      this.#cancelRound?.()
      this.#cancelRound = undefined
    }
  }

  #scheduleRound(): () => void {
    return this.#clock.after(ROUND_MS, () => void this.#round())
  }

  async #round(): Promise<void> {
    this.#cancelRound = this.#scheduleRound()
    // Divide this polling round's CPU budget among the API paths that clients watch. The cheapest
    // paths come first, so that any budget they leave unused goes to the expensive paths.
    const watches = [...this.#watches.values()].sort((one, other) => one.debtMs - other.debtMs)
    let leftMs = BUDGET_PER_ROUND_MS
    for (const [index, watch] of watches.entries()) {
      const paidMs = Math.min(watch.debtMs, leftMs / (watches.length - index))
      watch.debtMs -= paidMs
      leftMs -= paidMs
      if (watch.debtMs > MAX_DEBT_MS || watch.listeners.size === 0) continue
      void this.#poll(watch)
      await yieldToEventLoop()
    }
  }

  async #poll(watch: Watch): Promise<void> {
    if (watch.isPolling) return
    watch.isPolling = true
    const attempt = `watch ${watch.path}`
    try {
      const result = await this.#readMetered(watch)
      if (watch.last === undefined || result !== watch.last.result) this.#publish(watch, result)
    } catch (thrown) {
      const error = toNavstarError(thrown, attempt)
      const isNew = this.#publish(watch, error)
      if (isNew && error.code === 'UNEXPECTED')
        this.#log.error('API request failed', { attempt, error })
    }
    watch.isPolling = false
  }

  async #readMetered(watch: Watch): Promise<unknown> {
    let charge = this.#startMeter(watch)
    try {
      const result = this.#read(watch.path)
      charge()
      charge = this.#startMeter(watch, MAX_WAITING_COST_MS)
      return await result
    } finally {
      charge()
    }
  }

  /** Sends an API response to its subscribers if it has changed. Returns true if it was sent. */
  #publish(watch: Watch, result: unknown): boolean {
    const charge = this.#startMeter(watch)
    const { path, last, listeners } = watch
    const content = result instanceof NavstarError ? { error: result } : { value: result ?? null }
    const event = Buffer.from(`data: ${JSON.stringify({ path, ...content })}\n\n`)
    const isNew = last === undefined || !last.event.equals(event)
    watch.last = { result, event: isNew ? event : last.event }
    if (isNew) for (const listener of listeners) listener(path, event)
    charge()
    return isNew
  }

  /**
   * Starts measuring the CPU time of one poll of an API path. The returned function stops the
   * measurement and counts the time against that path's CPU budget. Time spent meanwhile on polling
   * other paths is not counted.
   */
  #startMeter(watch: Watch, limitMs = Number.POSITIVE_INFINITY): () => void {
    const unchargedMs = () => this.#cpuMs() - this.#chargedMs
    const startMs = unchargedMs()
    return () => {
      const costMs = Math.min(Math.max(unchargedMs() - startMs, 0), limitMs)
      watch.debtMs += costMs
      this.#chargedMs += costMs
    }
  }
}
