/**
 * A key-value store in ZooKeeper, with one znode per value below a root such as `/navstar`. Every
 * read is preceded by `sync`, so it reflects all earlier writes regardless of the server that
 * handles it.
 */
import type { ACL } from 'node-zookeeper-client'
import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { ZooKeeperConnection, type ZooKeeperTiming } from '../../zookeeper/client.ts'
import {
  createZnode,
  isWorldWritable,
  listChildren,
  loadZooKeeperLibrary,
  readZnode,
  removeZnodes,
  syncWithLeader,
  watchZnode,
  writeZnode,
  type Znode,
  type ZooKeeperSession,
} from '../../zookeeper/session.ts'
import type { ZooKeeperUrl } from '../../zookeeper/url.ts'
import { getParentPath, type KeyValueStore, StoreListeners, type VersionedValue } from './store.ts'

export interface ZooKeeperStoreOptions {
  /**
   * The ZooKeeper URL. Its path is the root znode of the store and is created if missing. If the
   * URL has digest credentials, only clients with the same credentials may write.
   */
  readonly url: ZooKeeperUrl
  readonly clock: Clock
  readonly random: Random
  readonly timing?: ZooKeeperStoreTiming
}

/**
 * The timeouts and reconnect backoff of a ZooKeeper connection, plus a timeout for each request.
 */
export interface ZooKeeperStoreTiming extends ZooKeeperTiming {
  readonly requestTimeoutMs: number
}

const TIMING: ZooKeeperStoreTiming = {
  sessionTimeoutMs: 10_000,
  connectTimeoutMs: 3_000,
  backoff: { baseMs: 250, maxMs: 5_000 },
  requestTimeoutMs: 10_000,
}

/**
 * The maximum number of znodes deleted in one transaction. A ZooKeeper request is limited to 1 MiB.
 */
const BATCH = 1_000

/** A key-value store in ZooKeeper. It reconnects after a failure and then restores its watches. */
export class ZooKeeperStore implements KeyValueStore {
  readonly #options: ZooKeeperStoreOptions
  readonly #timing: ZooKeeperStoreTiming
  readonly #connection: ZooKeeperConnection
  readonly #watches = new StoreListeners()
  readonly #armed = new Map<string, ZooKeeperWatch>()
  readonly #url: ZooKeeperUrl

  constructor(options: ZooKeeperStoreOptions) {
    this.#options = options
    this.#timing = options.timing ?? TIMING
    const { url, clock, random } = options
    this.#url = url
    const { requestTimeoutMs: _, ...timing } = this.#timing
    const onSession = (session: ZooKeeperSession) => {
      for (const watch of this.#armed.values()) watch.arm(session)
    }
    this.#connection = new ZooKeeperConnection({ place: url, clock, random, timing, onSession })
  }

  async read(path: string): Promise<VersionedValue | undefined> {
    return this.#syncedRead(`read ${path}`, async (session) => {
      const node = await readZnode(session, this.#absolutePath(path))
      return node && toVersionedValue(node)
    })
  }

  async readAll(path: string): Promise<ReadonlyMap<string, VersionedValue>> {
    return this.#syncedRead(`list ${path || 'the root'}`, async (session) => {
      const full = this.#absolutePath(path)
      const names = (await listChildren(session, full)) ?? []
      const nodes = await Promise.all(
        names.map(async (name) => [name, await readZnode(session, `${full}/${name}`)] as const),
      )
      return new Map(
        nodes.flatMap(([name, node]) =>
          node === undefined ? [] : [[name, toVersionedValue(node)]],
        ),
      )
    })
  }

  async create(path: string, value: string): Promise<VersionedValue | undefined> {
    return this.#request(`create ${path}`, async (session) => {
      const isApplied = await this.#createWithParents(
        session,
        this.#absolutePath(path),
        Buffer.from(value),
      )
      return isApplied ? { value, version: 0 } : undefined
    })
  }

  async replace(path: string, value: string, version: number): Promise<VersionedValue | undefined> {
    return this.#request(`replace ${path}`, async (session) => {
      const content = Buffer.from(value)
      const next = await writeZnode(session, this.#absolutePath(path), { content, version })
      return next === undefined ? undefined : { value, version: next }
    })
  }

  async remove(path: string, version: number): Promise<boolean> {
    return this.#request(`remove ${path}`, (session) =>
      removeTree(session, { path: this.#absolutePath(path), version }),
    )
  }

  watch(path: string, listener: () => void): () => void {
    const end = this.#watches.add(path, listener)
    if (!this.#armed.has(path)) {
      const watch = new ZooKeeperWatch(this.#absolutePath(path), () => this.#watches.notify(path))
      this.#armed.set(path, watch)
      const { current } = this.#connection
      if (current !== undefined) watch.arm(current)
    }
    return end
  }

  /** Returns the absolute paths of the given znodes that a client without credentials can change. */
  async findWorldWritable(paths: readonly string[]): Promise<readonly string[]> {
    const absolutePaths = paths.map((path) => this.#absolutePath(path))
    return this.#request('read the access rights', async (session) => {
      const isOpen = await Promise.all(absolutePaths.map((path) => isWorldWritable(session, path)))
      return absolutePaths.filter((_, index) => isOpen[index])
    })
  }

  close(): void {
    this.#watches.clear()
    this.#connection.close()
  }

  #absolutePath(path: string): string {
    const { path: root } = this.#options.url
    return path === '' ? root : `${root}/${path}`
  }

  /** Creates a znode and any missing ancestors. Returns false if it already exists. */
  async #createWithParents(
    session: ZooKeeperSession,
    path: string,
    content: Buffer,
  ): Promise<boolean> {
    for (;;) {
      const kind = await createZnode(session, path, { content, acls: await aclsFor(this.#url) })
      if (kind !== 'absent') return kind === 'done'
      await this.#createWithParents(session, getParentPath(path), Buffer.alloc(0))
    }
  }

  /**
   * Runs a read after a ZooKeeper `sync`, so that it sees all earlier writes. If the session is
   * lost, the read is retried on the next session until the request times out.
   */
  async #syncedRead<T>(
    attempt: string,
    read: (session: ZooKeeperSession) => Promise<T>,
  ): Promise<T> {
    const { clock } = this.#options
    const deadlineMs = clock.nowMs() + this.#timing.requestTimeoutMs
    for (;;) {
      try {
        return await this.#request(attempt, async (session) => {
          await syncWithLeader(session, this.#options.url.path)
          return read(session)
        })
      } catch (error) {
        const isLost = error instanceof NavstarError && error.code === 'STORE_UNREACHABLE'
        if (!isLost || this.#connection.isClosed || clock.nowMs() >= deadlineMs) throw error
      }
    }
  }

  /**
   * Runs one ZooKeeper request with a timeout.
   *
   * @throws NavstarError `STORE_UNREACHABLE`, `STORE_FORBIDDEN`
   */
  async #request<T>(
    attempt: string,
    request: (session: ZooKeeperSession) => Promise<T>,
  ): Promise<T> {
    const { clock } = this.#options
    const { requestTimeoutMs: timeoutMs } = this.#timing
    try {
      const session = await this.#connection.session(timeoutMs)
      // Close the session if the request times out, because a server can respond to pings and still
      // not process requests.
      const cancel = clock.after(timeoutMs, () => session.close(`no answer within ${timeoutMs} ms`))
      return await request(session).finally(cancel)
    } catch (cause) {
      const isForbidden = cause instanceof NavstarError && cause.code === 'ZOOKEEPER_FORBIDDEN'
      const code = isForbidden ? 'STORE_FORBIDDEN' : 'STORE_UNREACHABLE'
      throw new NavstarError(code, { attempt, cause })
    }
  }
}

/**
 * Returns the ACLs for new znodes. If the ZooKeeper URL has credentials, any client may read, but
 * only clients with those credentials may write. Otherwise every client has full access.
 */
async function aclsFor({ digest }: ZooKeeperUrl): Promise<readonly ACL[]> {
  const { ACL, Id, Permission } = await loadZooKeeperLibrary()
  const anyone = new Id('world', 'anyone')
  if (digest === undefined) return [new ACL(Permission.ALL, anyone)]
  return [new ACL(Permission.ALL, new Id('auth', '')), new ACL(Permission.READ, anyone)]
}

function toVersionedValue({ content, version }: Znode): VersionedValue {
  return { value: content.toString(), version }
}

/**
 * Deletes a znode and its descendants if it has the given version, and returns true on success.
 * ZooKeeper deletes only leaves, so children go first. A tree of up to {@link BATCH} znodes is
 * deleted atomically, and a larger one in several transactions.
 */
async function removeTree(
  session: ZooKeeperSession,
  node: { readonly path: string; readonly version: number },
): Promise<boolean> {
  for (;;) {
    const below = await listBelow(session, node.path)
    const paths = [...below.reverse(), node.path]
    const kind = await removeZnodes(session, paths.slice(0, BATCH), node)
    if (kind === 'done' && paths.length <= BATCH) return true
    // Some znodes remain, either because there were too many for one transaction or because another
    // client changed them. Try again, unless the top znode of the subtree has been modified or
    // deleted in the meantime.
    const isLost = kind === 'changed' || (await listChildren(session, node.path)) === undefined
    if (isLost) return false
  }
}

/** Returns the paths of all descendants, parents before their children. */
async function listBelow(session: ZooKeeperSession, path: string): Promise<string[]> {
  const children = ((await listChildren(session, path)) ?? []).map((name) => `${path}/${name}`)
  const deeper = await Promise.all(children.map((child) => listBelow(session, child)))
  return [...children, ...deeper.flat()]
}

/**
 * Watches the direct children of a znode and their data. ZooKeeper watches fire only once, so each
 * is set again before the listener is called. A listener that then reads misses no change.
 */
export class ZooKeeperWatch {
  readonly #path: string
  readonly #notify: () => void
  #session: ZooKeeperSession | undefined
  /** The child znodes on which a data watch is set. */
  #children = new Set<string>()

  constructor(path: string, notify: () => void) {
    this.#path = path
    this.#notify = notify
  }

  /**
   * Sets the watches on a new ZooKeeper session and then calls the listener, because changes may
   * have been missed while disconnected.
   */
  arm(session: ZooKeeperSession): void {
    this.#session = session
    this.#children = new Set()
    this.#attempt(session, () => this.#watchAll(session))
  }

  async #watchAll(session: ZooKeeperSession): Promise<void> {
    const onChange = () => this.#attempt(session, () => this.#watchAll(session))
    const names = new Set(await listChildren(session, this.#path, onChange))
    for (const name of this.#children) if (!names.has(name)) this.#children.delete(name)
    const added = [...names].filter((name) => !this.#children.has(name))
    await Promise.all(added.map((name) => this.#watchChild(session, name)))
  }

  async #watchChild(session: ZooKeeperSession, name: string): Promise<void> {
    this.#children.add(name)
    const onChange = () => this.#attempt(session, () => this.#watchChild(session, name))
    const isThere = await watchZnode(session, `${this.#path}/${name}`, onChange)
    if (!isThere) this.#children.delete(name)
  }

  /**
   * Sets a ZooKeeper watch and ignores errors, because all watches are set again on the next
   * session.
   */
  #attempt(session: ZooKeeperSession, watch: () => Promise<void>): void {
    if (session !== this.#session) return
    watch().then(this.#notify, () => undefined)
  }
}
