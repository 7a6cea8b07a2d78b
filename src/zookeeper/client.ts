/**
 * Maintains a session with a ZooKeeper ensemble. When the connection to a server fails, the same
 * session is resumed on the next server. ZooKeeper then rejects requests that still arrive through
 * the old server, so a delayed write cannot take effect after the reconnect.
 *
 * **Source:** Apache ZooKeeper `Learner.java` and `PrepRequestProcessor.java` (a session belongs to
 * one server, and requests that arrive through its previous server are rejected)
 */

import { type Clock, raceWithAbort, withDeadline } from '../base/clock.ts'
import { ignoreAbort, NavstarError } from '../base/errors.ts'
import { type BackoffPolicy, nextBackoffMs, type Random } from '../base/random.ts'
import type { Closeable } from '../base/scope.ts'
import type { HostPort } from '../model/endpoint.ts'
import { ZooKeeperSession } from './session.ts'
import type { ZooKeeperUrl } from './url.ts'

/**
 * The servers and timeouts of a {@link ZooKeeperConnection}, and a callback for each new session.
 */
export interface ZooKeeperOptions {
  readonly place: ZooKeeperUrl
  readonly clock: Clock
  readonly random: Random
  readonly timing: ZooKeeperTiming
  /** Called with each new ZooKeeper session, before any caller of `session()` receives it. */
  readonly onSession: (session: ZooKeeperSession) => void
}

/** The timeouts and the reconnect backoff of a ZooKeeper connection. */
export interface ZooKeeperTiming {
  /** The requested session timeout. The server may negotiate a different one. */
  readonly sessionTimeoutMs: number
  readonly connectTimeoutMs: number
  /** The reconnect backoff, which applies only after every server of the ensemble has failed. */
  readonly backoff: BackoffPolicy
}

/** A connection to a ZooKeeper ensemble that reconnects until it is closed. */
export class ZooKeeperConnection implements Closeable {
  readonly #options: ZooKeeperOptions
  readonly #closed = new AbortController()
  #opened = Promise.withResolvers<ZooKeeperSession>()
  #session: ZooKeeperSession | undefined
  #lastError: NavstarError | undefined

  constructor(options: ZooKeeperOptions) {
    this.#options = options
    void this.#run()
  }

  /** The open session, or undefined while disconnected. */
  get current(): ZooKeeperSession | undefined {
    return this.#session?.signal.aborted === false ? this.#session : undefined
  }

  get isClosed(): boolean {
    return this.#closed.signal.aborted
  }

  /**
   * Returns the open session, and waits for one if necessary.
   *
   * @throws NavstarError `ZOOKEEPER_UNREACHABLE` with the last connection error after `timeoutMs`
   */
  async session(timeoutMs: number): Promise<ZooKeeperSession> {
    const { clock } = this.#options
    const { signal } = this.#closed
    signal.throwIfAborted()
    if (this.current !== undefined) return this.current
    try {
      return await withDeadline({ clock, timeoutMs, signal }, (within) =>
        raceWithAbort(this.#opened.promise, within),
      )
    } catch (error) {
      signal.throwIfAborted()
      throw this.#lastError ?? unreachable(error)
    }
  }

  close(): void {
    this.#closed.abort(unreachable('it is closed'))
    this.#session?.close()
  }

  async #run(): Promise<void> {
    const { place, clock, random, timing } = this.#options
    const { signal } = this.#closed
    const rotation = new ServerRotation(timing.backoff, random)
    while (!signal.aborted) {
      const wasStable = await this.#runSession(rotation.next(place.servers))
      await clock.sleep(rotation.waitMs(wasStable), { signal }).catch(ignoreAbort(signal))
    }
  }

  /**
   * Runs a session with one ZooKeeper server until it ends. Returns true if the session was stable,
   * that is, if it lasted longer than the maximum reconnect backoff.
   */
  async #runSession(server: HostPort): Promise<boolean> {
    const { place, clock, timing, onSession } = this.#options
    const { sessionTimeoutMs, connectTimeoutMs } = timing
    try {
      const session = await ZooKeeperSession.open({
        server,
        clock,
        signal: this.#closed.signal,
        sessionTimeoutMs,
        connectTimeoutMs,
        ...(place.digest !== undefined && { digest: place.digest }),
        ...(this.#session !== undefined && { resumes: this.#session.ticket }),
      })
      this.#session = session
      const openedMs = clock.nowMs()
      onSession(session)
      this.#opened.resolve(session)
      this.#opened = Promise.withResolvers()
      await ended(session.signal)
      this.#lastError = unreachable(session.signal.reason)
      return clock.nowMs() - openedMs > timing.backoff.maxMs
    } catch (error) {
      this.#lastError = unreachable(error)
      return false
    }
  }
}

function unreachable(cause: unknown): NavstarError {
  if (cause instanceof NavstarError) return cause
  return new NavstarError('ZOOKEEPER_UNREACHABLE', { attempt: 'use ZooKeeper', cause })
}

async function ended(signal: AbortSignal): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>()
  signal.addEventListener('abort', () => resolve(), { once: true })
  if (!signal.aborted) await promise
}

/**
 * The maximum delay before trying the next ZooKeeper server after a failure. Once every server has
 * failed, exponential backoff applies instead.
 */
const NEXT_SERVER_MS = 100

/** Picks the servers of an ensemble round-robin, and backs off after each round of failures. */
export class ServerRotation {
  readonly #backoff: BackoffPolicy
  readonly #random: Random
  /**
   * The index of the next server to try. It starts at a random value, to spread the nodes over the
   * servers.
   */
  #next: number
  #serverCount = 1
  #failures = 0

  constructor(backoff: BackoffPolicy, random: Random) {
    this.#backoff = backoff
    this.#random = random
    this.#next = Math.floor(random.next() * 1024)
  }

  /** Returns the next server to try. `servers` must not be empty, and may change between calls. */
  next(servers: readonly HostPort[]): HostPort {
    this.#serverCount = servers.length
    return servers[this.#next++ % servers.length] as HostPort
  }

  /**
   * Returns the delay before the next connection attempt. `wasStable` means that the last session
   * lasted long enough to reset the backoff.
   */
  waitMs(wasStable: boolean): number {
    this.#failures = wasStable ? 1 : this.#failures + 1
    const rounds = Math.floor(this.#failures / this.#serverCount)
    if (rounds === 0) return this.#random.next() * NEXT_SERVER_MS
    return nextBackoffMs(this.#backoff, rounds - 1, this.#random)
  }
}
