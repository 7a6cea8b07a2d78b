/**
 * The client of the embedded store. On the node that holds the store it calls the server directly.
 * On any other node it keeps a fencing token from the holder and sends one request at a time.
 *
 * Watches cost the holder nothing per client: its gossip record has a change counter for each
 * watched path. The listeners are also called when the store becomes available or unavailable.
 */
import * as v from 'valibot'
import { raceWithAbort, Wakeup, withDeadline } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { errorMessageOf, ignoreError, NavstarError } from '../../base/errors.ts'
import { type BackoffPolicy, nextBackoffMs } from '../../base/random.ts'
import { SerialQueue } from '../../base/state-dir.ts'
import type { MemberState, NodeId, Rpc } from '../../model/node.ts'
import { type EmbeddedRequest, type EmbeddedResponse, responseSchema } from './embedded-protocol.ts'
import type { StoreServer } from './embedded-server.ts'
import type { StoreService } from './placement.ts'
import { type KeyValueStore, StoreListeners, type VersionedValue } from './store.ts'

/** The holder of the store, as gossip currently shows it. */
export interface HolderView {
  /** Undefined while this node knows of no holder. */
  readonly node: NodeId | undefined
  /** The store's location for messages, e.g. `node://10.0.0.1`. */
  readonly location: string
  readonly state: MemberState | undefined
  readonly service: StoreService | undefined
  /** Set if this node is the holder. */
  readonly server: StoreServer | undefined
}

interface EmbeddedClientDependencies {
  readonly rpc: Rpc
  /** Call {@link StoreClient.refresh} whenever the result may have changed. */
  readonly holder: () => HolderView
}

interface Connection {
  readonly node: NodeId
  readonly epoch: string
  readonly token: string
}

const REQUEST_TIMEOUT_MS = 5000
/**
 * A request fails once the store has been unavailable for this long. It is well below the time for
 * which a container runtime waits, so that a rebooted node can fall back to its saved subnets.
 */
const GRACE_MS = 2500
/**
 * The holder ignores a joining node until gossip has introduced it, so the first attempt to
 * connect has a short timeout. Each further attempt doubles it.
 */
const FIRST_CONNECT_TIMEOUT_MS = 300
/** A failed request is reported until a write succeeds, or for longer than any caller's backoff. */
const FAILURE_REPORT_MS = 30_000
const RECONNECT: BackoffPolicy = { baseMs: 50, maxMs: 5000 }

const HINT =
  'Existing nodes keep assigning addresses; new nodes, further subnets and network changes wait. If the store’s node is up, run navstar doctor here and there to check the firewalls. Otherwise bring it and its peers back, or run navstar cluster store move NODE.'

/** A key-value store on one node of the cluster. */
export class StoreClient implements KeyValueStore {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'random' | 'log'>
  readonly #deps: EmbeddedClientDependencies
  readonly #watches = new StoreListeners()
  readonly #queue = new SerialQueue()
  readonly #closed = new AbortController()
  readonly #reconnect = new Wakeup()
  #refreshed = Promise.withResolvers<void>()
  #connection: Connection | undefined
  #connectionFailure = 'it is not connected yet'
  /** The number of attempts to connect since the last successful request. */
  #attempts = 0
  #holderState: MemberState | undefined
  /** The last request that the holder could not execute, for example because its disk is full. */
  #lastFailure: { readonly cause: string; readonly untilMs: number } | undefined
  #service: StoreService | undefined
  /** The time at which the store became unavailable, or undefined while it is available. */
  #unavailableSinceMs: number | undefined

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'random' | 'log'>,
    deps: EmbeddedClientDependencies,
  ) {
    this.#ctx = ctx
    this.#deps = deps
    this.#unavailableSinceMs = ctx.clock.nowMs()
    const { signal } = this.#closed
    this.#keepConnected(signal).catch((error: unknown) => {
      if (!signal.aborted) ctx.log.error('stopped connecting to the allocation store', { error })
    })
  }

  /** Returns a `STORE_UNREACHABLE` error while requests cannot be served. */
  get problem(): NavstarError | undefined {
    const failure = this.#lastFailure
    const isRecent = failure !== undefined && this.#ctx.clock.nowMs() < failure.untilMs
    const cause = this.#findObstacle() ?? (isRecent ? failure.cause : undefined)
    return cause === undefined ? undefined : this.#toError('reach', cause)
  }

  async read(path: string): Promise<VersionedValue | undefined> {
    return (await this.#request({ kind: 'read', path })).stored
  }

  async readAll(path: string): Promise<ReadonlyMap<string, VersionedValue>> {
    const all = new Map<string, VersionedValue>()
    for (let after = ''; ; ) {
      const { children = [], hasMore } = await this.#request({ kind: 'list', path, after })
      for (const [name, value, version] of children) all.set(name, { value, version })
      const last = children.at(-1)?.[0] ?? ''
      if (hasMore !== true || last <= after) return all
      after = last
    }
  }

  async create(path: string, value: string): Promise<VersionedValue | undefined> {
    const { version } = await this.#request({ kind: 'create', path, value })
    return version === undefined ? undefined : { value, version }
  }

  async replace(path: string, value: string, version: number): Promise<VersionedValue | undefined> {
    const { version: next } = await this.#request({ kind: 'replace', path, value, version })
    return next === undefined ? undefined : { value, version: next }
  }

  async remove(path: string, version: number): Promise<boolean> {
    return (await this.#request({ kind: 'remove', path, version })).version !== undefined
  }

  watch(path: string, listener: () => void): () => void {
    const end = this.#watches.add(path, listener)
    this.#registerWatch(path)
    return end
  }

  /** Reacts to a change of the holder, its state or its gossip record. */
  refresh(): void {
    const { service, state } = this.#deps.holder()
    const before = this.#service
    this.#service = service
    if (service?.epoch !== this.#connection?.epoch) this.#connection = undefined
    if (service?.epoch !== before?.epoch || state !== this.#holderState) {
      this.#holderState = state
      this.#attempts = 0
      this.#reconnect.wake()
    }
    this.#notifyWatchers((path) => service?.changes[path] !== before?.changes[path])
    this.#refreshed.resolve()
    this.#refreshed = Promise.withResolvers()
  }

  /** Notifies the watchers of the changed paths, or all of them if the availability has changed. */
  #notifyWatchers(hasChanged: (path: string) => boolean): void {
    const { paths } = this.#watches
    const isAvailable = this.#findObstacle() === undefined
    const wasAvailable = this.#unavailableSinceMs === undefined
    if (isAvailable === wasAvailable) {
      if (isAvailable) for (const path of paths.filter(hasChanged)) this.#watches.notify(path)
      return
    }
    this.#unavailableSinceMs = isAvailable ? undefined : this.#ctx.clock.nowMs()
    this.#lastFailure = undefined
    if (isAvailable) for (const path of paths) this.#registerWatch(path)
    this.#watches.notifyAll()
  }

  close(): void {
    this.#closed.abort(new Error('the store has moved or the daemon is stopping'))
    this.#watches.clear()
  }

  /** The holder always watches the root. A failure is repaired when the store is available again. */
  #registerWatch(path: string): void {
    if (path === '') return
    const notify = () => this.#watches.notify(path)
    this.#request({ kind: 'watch', path }).then(notify, () => undefined)
  }

  /** Returns the reason why the store cannot serve a request now, or undefined if it can. */
  #findObstacle(): string | undefined {
    const { node, state, service, server } = this.#deps.holder()
    if (server !== undefined) return server.fence && `the store is fenced: ${server.fence}`
    if (node === undefined) return 'no member holds the store; the node at that address must start'
    if (state === undefined) return 'its node is not a member of the cluster'
    if (state === 'unmanaged') return 'the daemon of its node is down'
    if (state === 'dead' || state === 'left')
      return `its node ${state === 'dead' ? 'is dead' : 'has left'}`
    if (service === undefined) return 'its node does not serve it'
    if (!service.isServing) return 'the store is fenced, because its node reaches too few peers'
    return this.#connection === undefined ? this.#connectionFailure : undefined
  }

  async #request(request: EmbeddedRequest): Promise<EmbeddedResponse> {
    try {
      const response = await this.#queue.run(async () => {
        await this.#waitUntilAvailable()
        const { server } = this.#deps.holder()
        return server === undefined ? this.#send(request) : server.execute(request)
      })
      if (response.failure === undefined) {
        if ('value' in request) this.#lastFailure = undefined
        return response
      }
      const untilMs = this.#ctx.clock.nowMs() + FAILURE_REPORT_MS
      this.#lastFailure = { cause: response.failure, untilMs }
      throw new Error(response.failure)
    } catch (cause) {
      throw this.#toError(`${request.kind} ${request.path || 'the root'} at`, cause)
    }
  }

  async #waitUntilAvailable(): Promise<void> {
    const { clock } = this.#ctx
    const { signal } = this.#closed
    for (;;) {
      signal.throwIfAborted()
      const obstacle = this.#findObstacle()
      if (obstacle === undefined) return
      const timeoutMs = (this.#unavailableSinceMs ?? -GRACE_MS) + GRACE_MS - clock.nowMs()
      if (timeoutMs <= 0) throw new Error(obstacle)
      await withDeadline({ clock, timeoutMs, signal }, (limit) =>
        raceWithAbort(this.#refreshed.promise, limit),
      ).catch(ignoreError('ETIMEDOUT')) // The next iteration throws the reason.
    }
  }

  /** Sends a request with the current token, and discards the token if that fails. */
  async #send(request: EmbeddedRequest): Promise<EmbeddedResponse> {
    const connection = this.#connection
    if (connection === undefined) throw new Error(this.#connectionFailure)
    const message = { kind: 'store', token: connection.token, request }
    try {
      const call = this.#deps.rpc.call(connection.node, message, REQUEST_TIMEOUT_MS)
      const response = v.parse(responseSchema, await raceWithAbort(call, this.#closed.signal), {
        abortEarly: true,
      })
      this.#attempts = 0
      return response
    } catch (error) {
      if (this.#connection === connection) {
        this.#connection = undefined
        this.#connectionFailure = errorMessageOf(error)
        this.refresh()
        const { clock, random } = this.#ctx
        const delayMs = nextBackoffMs(RECONNECT, this.#attempts, random)
        clock.sleep(delayMs, { signal: this.#closed.signal }).then(
          () => this.#reconnect.wake(),
          () => undefined, // The client has been closed.
        )
      }
      throw error
    }
  }

  /** Obtains a token whenever there is none, also from a fenced holder, which counts the tokens. */
  async #keepConnected(signal: AbortSignal): Promise<void> {
    const { clock, random } = this.#ctx
    for (;;) {
      const { node, state, service, server } = this.#deps.holder()
      const isWanted = server === undefined && this.#connection === undefined && state === 'alive'
      if (!isWanted || node === undefined || service === undefined) {
        await this.#reconnect.wait({ signal })
        continue
      }
      await this.#connect(node, service.epoch)
      const timeoutMs = nextBackoffMs(RECONNECT, this.#attempts++, random)
      await this.#reconnect.wait({ signal, limit: { clock, timeoutMs } })
      signal.throwIfAborted()
    }
  }

  async #connect(node: NodeId, epoch: string): Promise<void> {
    const timeoutMs = Math.min(FIRST_CONNECT_TIMEOUT_MS * 2 ** this.#attempts, REQUEST_TIMEOUT_MS)
    try {
      const token = await this.#deps.rpc.call(node, { kind: 'store-open', epoch }, timeoutMs)
      this.#connection = { node, epoch, token: String(token) }
    } catch (error) {
      this.#connectionFailure = errorMessageOf(error)
      this.#ctx.log.debug('failed to connect to the store, will retry', { error })
    }
    if (!this.#closed.signal.aborted) this.refresh()
  }

  #toError(verb: string, cause: unknown): NavstarError {
    const attempt = `${verb} ${this.#deps.holder().location}`
    return new NavstarError('STORE_UNREACHABLE', { attempt, cause, hint: HINT })
  }
}
