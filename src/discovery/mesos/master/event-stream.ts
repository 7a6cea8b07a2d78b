/**
 * Subscribes to the event stream of the leading master (SUBSCRIBE in the operator API), and
 * resubscribes with backoff after a failover, an error or missing heartbeats.
 *
 * Only incremental events are used. The snapshot at the start of the stream, which is hundreds of
 * megabytes in a large cluster, is discarded as it arrives.
 */

import type { IncomingMessage } from 'node:http'
import type { Readable } from 'node:stream'
import { setImmediate as endOfTurn } from 'node:timers/promises'
import { type Clock, Wakeup, withDeadline } from '../../../base/clock.ts'
import type { DaemonContext } from '../../../base/context.ts'
import { NavstarError, toNavstarError } from '../../../base/errors.ts'
import { openResponse } from '../../../base/http.ts'
import { type BackoffPolicy, nextBackoffMs } from '../../../base/random.ts'
import type { MesosOptions } from '../../config.ts'
import type { StreamMetrics } from '../../metrics.ts'
import { classifyError, followRedirects, type ResponseHead } from '../client.ts'
import { type AgentEvent, type MasterEvent, parseMasterEvent, RecordioDecoder } from './events.ts'
import type { LeaderTracker } from './leader.ts'

/** The status of the subscription to the leading master's events. */
export interface StreamStatus {
  /**
   * The progress of the subscription to the Mesos master's events. `waiting`: no leader is known.
   * `connecting`: the request is being sent. `receiving`: the master is sending its initial
   * snapshot of the cluster. `current`: live events are arriving.
   */
  readonly state: 'waiting' | 'connecting' | 'receiving' | 'current'
  /** The master of the current or latest subscription attempt, e.g. `http://10.0.0.1:5050`. */
  readonly leader: string | undefined
  /**
   * True if a subscription to a Mesos master's events has been fully established at least once
   * since the daemon started.
   */
  readonly wasCurrent: boolean
  /** The Unix time since which there has been no working subscription. */
  readonly staleSinceWallMs: number | undefined
  /** The reason why the last subscription failed. It is cleared when a new one succeeds. */
  readonly lastError: NavstarError | undefined
  /** The Unix time of the last event. Undefined if none has arrived since startup. */
  readonly lastEventWallMs: number | undefined
}

type StreamContext = Pick<DaemonContext, 'clock' | 'random' | 'log'>
type StreamOptions = Pick<MesosOptions, 'credential' | 'caPem'>

interface StreamDependencies {
  readonly leader: Pick<LeaderTracker, 'current' | 'onChange' | 'refresh'>
  readonly metrics: StreamMetrics
  /**
   * Called for each Mesos master event that concerns an agent. Events that occur while this node is
   * resubscribing are lost.
   */
  readonly onAgentEvent: (agentEvent: AgentEvent) => void
  /** Called after each subscription, and when a framework is added, updated or removed. */
  readonly onFrameworkEvent?: (() => void) | undefined
}

const BACKOFF: BackoffPolicy = { baseMs: 500, maxMs: 15_000 }
/** A subscription that lasts this long counts as stable, which resets the reconnect backoff. */
const STABLE_MS = 60_000

/** Maintains a subscription to the events of the master that currently leads. */
export class MasterStream {
  readonly #ctx: StreamContext
  readonly #options: StreamOptions
  readonly #leader: StreamDependencies['leader']
  readonly #metrics: StreamMetrics
  readonly #onAgentEvent: StreamDependencies['onAgentEvent']
  readonly #onFrameworkEvent: StreamDependencies['onFrameworkEvent']
  readonly #leaderChanged = new Wakeup()
  #status: StreamStatus
  #failures = 0
  #lastGone: string | undefined

  constructor(
    ctx: StreamContext,
    options: StreamOptions,
    { leader, metrics, onAgentEvent, onFrameworkEvent }: StreamDependencies,
  ) {
    this.#ctx = ctx
    this.#options = options
    this.#leader = leader
    this.#metrics = metrics
    this.#onAgentEvent = onAgentEvent
    this.#onFrameworkEvent = onFrameworkEvent
    this.#status = {
      state: 'waiting',
      leader: undefined,
      wasCurrent: false,
      staleSinceWallMs: ctx.clock.wallMs(),
      lastError: undefined,
      lastEventWallMs: undefined,
    }
  }

  get status(): StreamStatus {
    return this.#status
  }

  /** Subscribes and resubscribes until the signal aborts. */
  async run(signal: AbortSignal): Promise<void> {
    const { clock } = this.#ctx
    const leader = this.#leader
    const unsubscribe = leader.onChange(() => this.#leaderChanged.wake())
    try {
      for (;;) {
        const master = leader.current
        if (master === undefined) {
          this.#status = { ...this.#status, state: 'waiting', leader: undefined }
          await this.#leaderChanged.wait({ signal })
          continue
        }
        const startMs = clock.nowMs()
        const error = await this.#readStream(master, signal)
        signal.throwIfAborted()
        this.#onStreamEnd(error)
        leader.refresh()
        this.#failures = clock.nowMs() - startMs >= STABLE_MS ? 0 : this.#failures
        await this.#pause(master, signal)
      }
    } finally {
      unsubscribe()
    }
  }

  /**
   * Waits for the backoff delay before resubscribing. If a new Mesos master is elected, the wait is
   * cut to a brief delay.
   */
  async #pause(master: string, signal: AbortSignal): Promise<void> {
    const { clock, random } = this.#ctx
    const leader = this.#leader
    const endMs = clock.nowMs() + nextBackoffMs(BACKOFF, this.#failures++, random)
    while (leader.current === master && clock.nowMs() < endMs) {
      const timeoutMs = endMs - clock.nowMs()
      await this.#leaderChanged.wait({ signal, limit: { clock, timeoutMs } })
    }
    if (leader.current === master) return
    this.#failures = 0
    await clock.sleep(BACKOFF.baseMs * random.next(), { signal })
  }

  /**
   * Subscribes to a Mesos master's events and reads them until the stream ends. Returns the error
   * that ended it, or undefined if another master became the leader.
   */
  async #readStream(master: string, outer: AbortSignal): Promise<NavstarError | undefined> {
    const { clock } = this.#ctx
    const leader = this.#leader
    const superseded = new AbortController()
    const unsubscribe = leader.onChange((next) => {
      // Abort the subscription only if a different Mesos master became the leader. While no leader
      // is known, keep reading from the current master.
      if (next !== undefined && next !== master) superseded.abort()
    })
    const signal = AbortSignal.any([outer, superseded.signal])
    this.#status = { ...this.#status, state: 'connecting', leader: master }
    try {
      const stream = await subscribe(master, this.#options, clock, signal)
      this.#status = { ...this.#status, state: 'receiving' }
      let hasSkipped = false
      for await (const event of readEvents(stream, master, clock)) {
        if (event instanceof NavstarError) {
          this.#skip(event, hasSkipped)
          hasSkipped = true
        } else if (this.#status.state === 'receiving') this.#onSubscribed()
        else this.#onEvent(event)
      }
      return undefined
    } catch (error) {
      return signal.aborted ? undefined : toNavstarError(error, 'read the master event stream')
    } finally {
      unsubscribe()
    }
  }

  #onStreamEnd(error: NavstarError | undefined): void {
    const { log, clock } = this.#ctx
    const { leader, lastError, staleSinceWallMs } = this.#status
    if (error === undefined) log.info('leading master changed, resubscribing', { leader })
    else if (lastError?.code !== error.code) {
      log.warn('lost master event stream', { leader, error })
    } else log.debug('master event stream is still down', { leader, error })
    this.#metrics.onStreamEnd(error?.code ?? 'superseded')
    this.#status = {
      ...this.#status,
      state: 'connecting',
      staleSinceWallMs: staleSinceWallMs ?? clock.wallMs(),
      lastError: error ?? lastError,
    }
  }

  #onSubscribed(): void {
    const { log } = this.#ctx
    log.info('subscribed to master event stream', { leader: this.#status.leader })
    const cleared = { staleSinceWallMs: undefined, lastError: undefined, wasCurrent: true }
    this.#status = { ...this.#status, ...cleared, state: 'current' }
    this.#metrics.onSubscribed()
    this.#onFrameworkEvent?.()
  }

  #skip(error: NavstarError, hasSkipped: boolean): void {
    const { log } = this.#ctx
    if (!hasSkipped) log.warn('skipped invalid master event', { error })
    this.#metrics.onSkipped()
  }

  #onEvent({ kind, agentEvent }: MasterEvent): void {
    const { clock } = this.#ctx
    this.#status = { ...this.#status, lastEventWallMs: clock.wallMs() }
    this.#metrics.onEvent(kind)
    if (kind.startsWith('FRAMEWORK_')) this.#onFrameworkEvent?.()
    if (agentEvent === undefined) return
    // Ignore repeated reports that a Mesos agent was removed. Mesos sends one report for each task
    // of the agent. Ignoring them is safe, because agent ids are never reused.
    if (agentEvent.isGone && agentEvent.agentId === this.#lastGone) return
    if (agentEvent.isGone) {
      this.#lastGone = agentEvent.agentId
      this.#metrics.onAgentGone()
    }
    this.#onAgentEvent(agentEvent)
  }
}

/** The timeout for receiving the response headers. */
const HEAD_TIMEOUT_MS = 10_000
/** The idle time before TCP keep-alive probes start, which detect a half-open connection. */
const KEEP_ALIVE_MS = 15_000
/** The number of characters of an error response that are kept for the error message. */
const MAX_EXCERPT_LENGTH = 200
const CALL = '{"type":"SUBSCRIBE"}'
/**
 * The media type of the SUBSCRIBE request and its response. It must have no parameters, because
 * Mesos compares the entire header value.
 */
const TYPE = 'application/json'
const HEADERS = { 'content-type': TYPE, accept: TYPE, 'content-length': CALL.length }
const HINT = 'Check --masters, and that mesos-master runs there.'

/**
 * Sends SUBSCRIBE to a master, e.g. `http://10.0.0.1:5050`, and follows redirects.
 *
 * @throws NavstarError MESOS_UNREACHABLE, MESOS_UNAVAILABLE, MESOS_FORBIDDEN, MESOS_UNTRUSTED,
 *   MESOS_REDIRECT_LOOP, MESOS_RESPONSE_INVALID; the signal's reason when aborted
 */
async function subscribe(
  master: string,
  { credential, caPem }: StreamOptions,
  clock: Clock,
  signal: AbortSignal,
): Promise<IncomingMessage> {
  const initialUrl = new URL('/api/v1', master)
  const attempt = `subscribe at ${initialUrl.host}`
  const send = (url: URL, authorization: object) =>
    withDeadline({ clock, timeoutMs: HEAD_TIMEOUT_MS, signal }, async (within) => {
      const headers = { ...HEADERS, ...authorization }
      const options = { method: 'POST', headers, body: CALL, ca: caPem, signal: within }
      const response = await openResponse(url, options)
      response.socket.setKeepAlive(true, KEEP_ALIVE_MS)
      return readHead(response)
    })
  try {
    const { response } = await followRedirects({
      initialUrl,
      credential,
      attempt,
      send,
      hint: HINT,
    })
    signal.throwIfAborted()
    const type = response.headers['content-type'] ?? ''
    if (type.startsWith(TYPE)) return response
    response.destroy()
    const cause = new Error(`the content type is ${JSON.stringify(type)}`)
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt, cause, hint: HINT })
  } catch (cause) {
    signal.throwIfAborted()
    if (cause instanceof NavstarError) throw cause
    const code = classifyError(cause)
    const hint = code === 'MESOS_UNTRUSTED' ? {} : { hint: HINT }
    throw new NavstarError(code, { attempt, cause, ...hint })
  }
}

/** Returns the status and headers. For an error response, it also reads the start of the body. */
async function readHead(
  response: IncomingMessage,
): Promise<ResponseHead & { readonly response: IncomingMessage }> {
  const { statusCode: status = 0, headers } = response
  let excerpt = headers['www-authenticate'] ?? ''
  try {
    if (status !== 200) {
      for await (const chunk of response as AsyncIterable<Buffer>) {
        excerpt += chunk.toString('utf8')
        if (excerpt.length > MAX_EXCERPT_LENGTH) break
      }
    }
  } catch {
    // An unreadable error body is ignored, because the HTTP status is enough to report the error.
  }
  return {
    status,
    location: headers.location,
    response,
    excerpt: excerpt.slice(0, MAX_EXCERPT_LENGTH),
  }
}

/** The size limit for one event from the Mesos master. A normal event has a few kilobytes. */
const MAX_EVENT_BYTES = 1024 * 1024

/**
 * Mesos masters send a heartbeat every 15 seconds. The subscription counts as dead after three are
 * missed.
 *
 * **Source:** Apache Mesos `src/master/constants.hpp` (DEFAULT_HEARTBEAT_INTERVAL); dcos-net
 * `dcos_net_mesos_listener.erl` gives up after three as well
 */
const HEARTBEAT_TIMEOUT_MS = 45_000

/**
 * Yields the events from a Mesos master's stream. The first is SUBSCRIBED, without its snapshot of
 * the cluster state. A malformed or oversized event is yielded as an error.
 *
 * @param master the master's URL, for error messages
 * @throws NavstarError with the reason why the stream ended
 */
async function* readEvents(
  stream: Readable,
  master: string,
  clock: Clock,
): AsyncGenerator<MasterEvent | NavstarError, never> {
  const attempt = `read the event stream of ${new URL(master).host}`
  const decoder = new RecordioDecoder(MAX_EVENT_BYTES)
  const activity = { atMs: clock.nowMs(), isSubscribed: false, hasHeartbeats: false }
  const ended = new AbortController()
  untilTimedOut(activity, clock, ended.signal).then(
    () => {
      const cause = new Error(`no data for ${HEARTBEAT_TIMEOUT_MS / 1000} s`)
      stream.destroy(new NavstarError('MASTER_TIMEOUT', { attempt, cause }))
    },
    () => undefined,
  )
  try {
    for await (const chunk of stream as AsyncIterable<Buffer>) {
      activity.atMs = clock.nowMs()
      for (const record of decoder.push(chunk)) {
        const event = activity.isSubscribed
          ? tryParseEvent(record)
          : ({ kind: 'SUBSCRIBED' } as const)
        activity.isSubscribed = true
        if (!(event instanceof Error) && event.kind === 'HEARTBEAT') activity.hasHeartbeats = true
        yield event
      }
    }
    throw new Error('the master ended the stream')
  } catch (cause) {
    if (cause instanceof NavstarError) throw cause
    const hint = 'navstar will resubscribe automatically.'
    throw new NavstarError('MESOS_UNREACHABLE', { attempt, cause, hint })
  } finally {
    ended.abort()
  }
}

function tryParseEvent(record: Buffer | undefined): MasterEvent | NavstarError {
  if (record === undefined) {
    const attempt = `read an event of at most ${MAX_EVENT_BYTES} bytes`
    return new NavstarError('MESOS_RESPONSE_TOO_LARGE', { attempt })
  }
  try {
    return parseMasterEvent(record)
  } catch (error) {
    return toNavstarError(error, 'read an event')
  }
}

/**
 * Resolves when the Mesos master's event stream has been silent for too long. Mesos 1.4 and older
 * send no heartbeats. With those versions, an established stream never times out and relies on TCP
 * keep-alive.
 */
async function untilTimedOut(
  activity: {
    readonly atMs: number
    readonly isSubscribed: boolean
    readonly hasHeartbeats: boolean
  },
  clock: Clock,
  signal: AbortSignal,
): Promise<void> {
  for (;;) {
    const isExpected = activity.hasHeartbeats || !activity.isSubscribed
    const leftMs = isExpected
      ? activity.atMs + HEARTBEAT_TIMEOUT_MS - clock.nowMs()
      : HEARTBEAT_TIMEOUT_MS
    if (leftMs <= 0) return
    await clock.sleep(leftMs, { signal })
    // Let the event loop process pending socket data before checking the timeout again. Otherwise,
    // a stall of this process would look like a silent master.
    await endOfTurn()
    await endOfTurn()
  }
}
