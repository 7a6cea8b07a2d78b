/**
 * A session with a single ZooKeeper server, and the znode operations that use it.
 *
 * Any error ends the session, and the caller opens a new one on another server. This avoids several
 * defects of node-zookeeper-client: it does not detect an unresponsive server, reconnects forever,
 * cannot parse an IPv6 address, lets decoder exceptions escape, and leaks sockets if it is closed
 * while disconnected. {@link ConnectionInternals} lists the private members that this relies on.
 *
 * **Source:** Apache ZooKeeper programmer's guide (sessions, watches); `ClientCnxn.java` for the
 * timeouts: a ping after one third of the session timeout, and a disconnect after two thirds
 */
import type { Socket } from 'node:net'
import type { ACL, Client, Exception, Stat } from 'node-zookeeper-client'
import { type Clock, raceWithAbort, withDeadline } from '../base/clock.ts'
import { ignoreAbort, NavstarError } from '../base/errors.ts'
import type { Closeable } from '../base/scope.ts'
import { formatHostPort, type HostPort } from '../model/endpoint.ts'

/** The server, credentials and timeouts for opening a {@link ZooKeeperSession}. */
export interface SessionOptions {
  readonly server: HostPort
  /** Credentials for ZooKeeper's `digest` scheme, as `user:password`. */
  readonly digest?: string
  readonly clock: Clock
  readonly sessionTimeoutMs: number
  readonly connectTimeoutMs: number
  readonly signal: AbortSignal
  /**
   * The id and password of an earlier ZooKeeper session to continue on this server. ZooKeeper then
   * rejects any delayed requests that were sent through the session's previous server.
   */
  readonly resumes?: SessionTicket
}

/** The id and password with which a session can be resumed on another server. */
export interface SessionTicket {
  readonly id: Buffer
  readonly password: Buffer
}

/** The result of a ZooKeeper request, or one of the errors that callers are expected to handle. */
export type ZooKeeperResult<T> =
  | { readonly kind: 'done'; readonly result: T }
  /**
   * These outcomes are ZooKeeper errors: `absent` is NO_NODE, `exists` is NODE_EXISTS, `changed` is
   * BAD_VERSION, and `occupied` is NOT_EMPTY.
   */
  | { readonly kind: 'absent' | 'exists' | 'changed' | 'occupied' }

/** The completion callback of a node-zookeeper-client request. */
export type ZooKeeperRequestCallback<T> = (error: Error | Exception | null, result?: T) => void

/** Loads the client library on first use, because it takes memory and most hosts have no ZooKeeper. */
export async function loadZooKeeperLibrary() {
  return (await import('node-zookeeper-client')).default
}

/** **Source:** `KeeperException.Code` and `ZooDefs.Perms` in ZooKeeper's Java API */
const ERROR_CODES = {
  noNode: -101,
  noAuth: -102,
  badVersion: -103,
  nodeExists: -110,
  notEmpty: -111,
  authFailed: -115,
}
const PERMISSIONS = { read: 1, all: 31 }

const EXPECTED_ERRORS: ReadonlyMap<
  number,
  Exclude<ZooKeeperResult<never>['kind'], 'done'>
> = new Map([
  [ERROR_CODES.noNode, 'absent'],
  [ERROR_CODES.nodeExists, 'exists'],
  [ERROR_CODES.badVersion, 'changed'],
  [ERROR_CODES.notEmpty, 'occupied'],
])

/** Limits the receive buffer. ZooKeeper itself limits a znode or a list of children to 1 MiB. */
const MAX_PENDING_BYTES = 8 * 1024 * 1024

/** The private members of node-zookeeper-client's connection manager that this file accesses. */
interface ConnectionInternals {
  sessionId: Buffer
  sessionPassword: Buffer
  servers: { readonly host: string; readonly port: number }[]
  socket?: Socket
  pendingBuffer: Buffer | null
  /**
   * Starts a connection. node-zookeeper-client also calls this method whenever a connection ends.
   */
  connect(): void
  onSocketData(bytes: Buffer): void
  onSocketError(error: Error): void
}

/**
 * A session with one ZooKeeper server. It ends at the first connection error and never reconnects.
 */
export class ZooKeeperSession implements Closeable {
  readonly #options: SessionOptions
  readonly #client: Client
  readonly #internals: ConnectionInternals
  readonly #ended = new AbortController()
  #lastReceivedMs: number
  #socketError: Error | undefined
  #isExpired = false

  /**
   * Connects to the server and opens or resumes a session.
   *
   * @throws NavstarError `ZOOKEEPER_UNREACHABLE`; the signal's reason when aborted
   */
  static async open(options: SessionOptions): Promise<ZooKeeperSession> {
    const { createClient } = await loadZooKeeperLibrary()
    const client = createClient('replaced', { sessionTimeout: options.sessionTimeoutMs })
    const session = new ZooKeeperSession(client, options)
    const { clock, connectTimeoutMs: timeoutMs, signal } = options
    try {
      await withDeadline({ clock, timeoutMs, signal }, (within) => session.#connect(within))
      return session
    } catch (error) {
      session.close()
      signal.throwIfAborted()
      const { resumes, ...afresh } = options
      // An expired session cannot be resumed, so a new one is opened. That is safe, because
      // requests of an expired session can no longer take effect.
      if (session.#isExpired && resumes !== undefined) return ZooKeeperSession.open(afresh)
      throw unreachable(options.server, error)
    }
  }

  private constructor(client: Client, options: SessionOptions) {
    this.#options = options
    this.#lastReceivedMs = options.clock.nowMs()
    this.#client = client
    this.#internals = (
      this.#client as unknown as { connectionManager: ConnectionInternals }
    ).connectionManager
    this.#internals.servers = [options.server]
    this.#guardDecoder()
    const dropTimer = this.#internals.onSocketError.bind(this.#internals)
    this.#internals.onSocketError = (error) => {
      this.#socketError = error
      dropTimer(error)
    }
    if (options.digest !== undefined)
      this.#client.addAuthInfo('digest', Buffer.from(options.digest))
    if (options.resumes !== undefined) {
      this.#internals.sessionId = options.resumes.id
      this.#internals.sessionPassword = options.resumes.password
    }
  }

  /** An abort signal that fires when the ZooKeeper session ends. Its reason is a NavstarError. */
  get signal(): AbortSignal {
    return this.#ended.signal
  }

  /**
   * The session's id and password. Pass them as the `resumes` option to continue the session on
   * another server.
   */
  get ticket(): SessionTicket {
    return { id: this.#client.getSessionId(), password: this.#client.getSessionPassword() }
  }

  async #connect(signal: AbortSignal): Promise<void> {
    const client = this.#client
    const { promise, resolve } = Promise.withResolvers<void>()
    const end = (reason: string) => () => this.#end(this.#socketError ?? new Error(reason))
    client.once('connected', resolve)
    client.once('expired', () => {
      this.#isExpired = true
      end('the session expired')()
    })
    client.once('authenticationFailed', end('the credentials were refused'))
    client.connect()
    // node-zookeeper-client emits no event if the first connection attempt fails, but it always
    // calls `connect` to retry. Overriding that method therefore detects every failure.
    this.#internals.connect = end('the server closed the connection')
    await raceWithAbort(promise, AbortSignal.any([this.signal, signal]))
    void this.#endOnTimeout()
  }

  /**
   * Closes the session and, if still connected, notifies the server. Pending requests fail with
   * `reason`.
   */
  close(reason = 'closed'): void {
    this.#end(new Error(reason))
  }

  #end(cause: unknown): void {
    if (this.signal.aborted) return
    this.#ended.abort(unreachable(this.#options.server, cause))
    const { socket } = this.#internals
    if (socket?.readyState === 'open') {
      this.#client.close()
      socket.destroySoon()
    } else {
      // node-zookeeper-client creates the socket one tick after `connect`. Destroying the socket
      // with an error also makes that library cancel its connect timer.
      process.nextTick(() => this.#internals.socket?.destroy(new Error('closed')))
    }
  }

  /**
   * Sends one request and waits for its result.
   *
   * @param attempt describes the request in errors, e.g. `read /mesos`
   * @throws NavstarError `ZOOKEEPER_FORBIDDEN`, or `ZOOKEEPER_UNREACHABLE`, in which case the
   *   request may or may not have been applied
   */
  request<T>(
    attempt: string,
    send: (client: Client, reply: ZooKeeperRequestCallback<T>) => void,
  ): Promise<ZooKeeperResult<T>> {
    this.signal.throwIfAborted()
    const { promise, resolve, reject } = Promise.withResolvers<ZooKeeperResult<T>>()
    send(this.#client, (error, result) => {
      const kind = EXPECTED_ERRORS.get(errorCode(error) ?? 0)
      if (kind !== undefined) resolve({ kind })
      else if (error)
        reject(toRequestError(error, `${attempt} at ${formatHostPort(this.#options.server)}`))
      else resolve({ kind: 'done', result: result as T })
    })
    return raceWithAbort(promise, this.signal)
  }

  /**
   * Wraps node-zookeeper-client's packet decoder. The wrapper records when data last arrived. It
   * also catches decoder exceptions, which then end the session instead of crashing the daemon.
   */
  #guardDecoder(): void {
    const internals = this.#internals
    const decode = internals.onSocketData.bind(internals)
    internals.onSocketData = (bytes) => {
      this.#lastReceivedMs = this.#options.clock.nowMs()
      if (this.signal.aborted) return
      try {
        decode(bytes)
      } catch (error) {
        this.#end(error)
      }
      if ((internals.pendingBuffer?.length ?? 0) > MAX_PENDING_BYTES)
        this.#end(new Error(`more than ${MAX_PENDING_BYTES} bytes in one response`))
    }
  }

  async #endOnTimeout(): Promise<void> {
    const { clock } = this.#options
    const thirdMs = this.#client.getSessionTimeout() / 3
    while (!this.signal.aborted) {
      await clock.sleep(thirdMs / 2, { signal: this.signal }).catch(ignoreAbort(this.signal))
      const idleMs = clock.nowMs() - this.#lastReceivedMs
      if (idleMs > 2 * thirdMs) this.#end(new Error(`no data for ${Math.round(idleMs)} ms`))
    }
  }
}

function errorCode(error: Error | Exception | null | undefined): number | undefined {
  return error && 'getCode' in error ? error.getCode() : undefined
}

function toRequestError(error: Error | Exception, attempt: string): NavstarError {
  const code = errorCode(error)
  const isForbidden = code === ERROR_CODES.noAuth || code === ERROR_CODES.authFailed
  const cause = error instanceof Error ? error : new Error(error.toString())
  return new NavstarError(isForbidden ? 'ZOOKEEPER_FORBIDDEN' : 'ZOOKEEPER_UNREACHABLE', {
    attempt,
    cause,
  })
}

function unreachable(server: HostPort, cause: unknown): NavstarError {
  if (cause instanceof NavstarError) return cause
  const attempt = `connect to ZooKeeper at ${formatHostPort(server)}`
  return new NavstarError('ZOOKEEPER_UNREACHABLE', { attempt, cause })
}

type Failure = Error | Exception | null

/** The data and version of a znode. */
export interface Znode {
  readonly content: Buffer
  /** The znode's data version, which ZooKeeper increases by one with each write. */
  readonly version: number
}

/** Reads a znode, or returns undefined if it does not exist. `onChange` sets a one-shot watch. */
export async function readZnode(
  session: ZooKeeperSession,
  path: string,
  onChange?: () => void,
): Promise<Znode | undefined> {
  const response = await session.request<Znode>(`read ${path}`, (client, reply) => {
    const onData = (error: Failure, content: Buffer | undefined, stat: Stat) =>
      reply(
        error,
        error ? undefined : { content: content ?? Buffer.alloc(0), version: stat.version },
      )
    if (onChange === undefined) client.getData(path, onData)
    else client.getData(path, onChange, onData)
  })
  return response.kind === 'done' ? response.result : undefined
}

/** Returns true if a znode exists and its ACL grants `world:anyone` more than read access. */
export async function isWorldWritable(session: ZooKeeperSession, path: string): Promise<boolean> {
  const response = await session.request<readonly ACL[]>(
    `read the ACL of ${path}`,
    (client, reply) => client.getACL(path, (error, acls) => reply(error, acls)),
  )
  // The client names the field `permission`, although its type declarations call it `perms`.
  const isOpen = ({ id, permission = PERMISSIONS.all }: ACL & { permission?: number }) =>
    id.scheme === 'world' && permission > PERMISSIONS.read
  return response.kind === 'done' && response.result.some(isOpen)
}

/**
 * Lists the names of a znode's children.
 *
 * @param onChange sets a one-shot watch on the children, or on the creation of a missing znode
 * @returns undefined if the znode does not exist
 */
export async function listChildren(
  session: ZooKeeperSession,
  path: string,
  onChange?: () => void,
): Promise<readonly string[] | undefined> {
  const response = await session.request<string[]>(`list ${path}`, (client, reply) =>
    onChange === undefined
      ? client.getChildren(path, reply)
      : client.getChildren(path, onChange, reply),
  )
  if (response.kind === 'done') return response.result
  // The znode does not exist, so set a watch for its creation. If it has been created in the
  // meantime, list its children again, because that watch would not report changes to them.
  const isThere = onChange !== undefined && (await watchZnode(session, path, onChange))
  return isThere ? listChildren(session, path, onChange) : undefined
}

/** Sets a one-shot watch on a znode's creation, data and deletion. Returns whether it exists. */
export async function watchZnode(
  session: ZooKeeperSession,
  path: string,
  onChange: () => void,
): Promise<boolean> {
  const response = await session.request<boolean>(`watch ${path}`, (client, reply) =>
    client.exists(path, onChange, (error, stat) => reply(error, Boolean(stat))),
  )
  return response.kind === 'done' && response.result
}

/**
 * Creates a znode. Returns `absent` if its parent is missing, and `exists` if it already exists.
 */
export async function createZnode(
  session: ZooKeeperSession,
  path: string,
  { content, acls }: { readonly content: Buffer; readonly acls: readonly ACL[] },
): Promise<ZooKeeperResult<unknown>['kind']> {
  const response = await session.request(`create ${path}`, (client, reply) =>
    client.create(path, content, [...acls], reply),
  )
  return response.kind
}

/**
 * Writes a znode if its current version equals `version`. Returns the new version, or undefined if
 * the versions differ or the znode does not exist.
 */
export async function writeZnode(
  session: ZooKeeperSession,
  path: string,
  { content, version }: Znode,
): Promise<number | undefined> {
  const response = await session.request<number>(`write ${path}`, (client, reply) =>
    client.setData(path, content, version, (error, stat) => reply(error, stat?.version)),
  )
  return response.kind === 'done' ? response.result : undefined
}

/**
 * Deletes znodes in order in one transaction, provided that the znode named by `guard` still has
 * the expected version. Returns `absent` if a znode is missing, `changed` if that version differs,
 * and `occupied` if a znode has children.
 */
export async function removeZnodes(
  session: ZooKeeperSession,
  paths: readonly string[],
  guard: { readonly path: string; readonly version: number },
): Promise<ZooKeeperResult<unknown>['kind']> {
  const response = await session.request(`remove ${guard.path}`, (client, reply) => {
    const transaction = client.transaction().check(guard.path, guard.version)
    for (const path of paths) transaction.remove(path)
    // node-zookeeper-client replaces an expected version of 0 with "any version", so the intended
    // value is written back into its operation list.
    const { ops } = transaction as unknown as { readonly ops: { version: number }[] }
    for (const check of ops.slice(0, 1)) check.version = guard.version
    transaction.commit(reply)
  })
  return response.kind
}

/**
 * ZooKeeper opcodes. node-zookeeper-client does not implement the SYNC request. navstar sends it by
 * making the library treat it as a DELETE, because the library expects no response body for that
 * type.
 */
const DELETE = 2
const SYNC = 9

/**
 * Makes the connected ZooKeeper server catch up with the ensemble's leader, so that later reads see
 * all writes committed so far.
 *
 * **Source:** Apache ZooKeeper programmer's guide, "Consistency Guarantees"; `zookeeper.jute`
 * (SyncRequest)
 */
export async function syncWithLeader(session: ZooKeeperSession, path: string): Promise<void> {
  const header = { xid: 0, type: DELETE }
  const toBuffer = () => {
    const text = Buffer.from(path)
    const frame = Buffer.alloc(16 + text.length)
    for (const [index, field] of [12 + text.length, header.xid, SYNC, text.length].entries())
      frame.writeInt32BE(field, index * 4)
    text.copy(frame, 16)
    return frame
  }
  await session.request(`sync ${path}`, (client, reply) => {
    const { connectionManager } = client as unknown as ClientInternals
    connectionManager.queue({ header, payload: null, toBuffer }, reply)
  })
}

interface ClientInternals {
  readonly connectionManager: {
    queue(request: object, reply: (error: Error | null) => void): void
  }
}
