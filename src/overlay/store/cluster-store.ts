/**
 * The allocation store that this node currently uses. It forwards requests to a file, to ZooKeeper
 * or to the embedded store, and switches when the store's placement changes. To its callers, a
 * switch looks like a reconnect: writes in flight fail, and all watches fire.
 *
 * It also runs the embedded store's server while this node is the holder, and carries out moves.
 * `docs/design/adr/0030-embedded-store.md` gives the reasons for this design.
 */
import { readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import * as v from 'valibot'
import { pollUntil, withDeadline } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { errorMessageOf, ignoreAbort, ignoreError, NavstarError } from '../../base/errors.ts'
import { syncRows, Table } from '../../base/table.ts'
import type { Member, NodeId, Rpc } from '../../model/node.ts'
import { type LocalRecord, type LocalRecordId, localIdOf } from '../../model/record.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { parseZooKeeperUrl } from '../../zookeeper/url.ts'
import type { StoreLocation } from '../config.ts'
import { type DissentingNode, followStoreId, StoreAgreement } from './agreement.ts'
import { dumpStore, restoreStore, type StoreContent } from './copy.ts'
import { type DirectoryGossip, StoreDirectory } from './directory.ts'
import { type HolderView, StoreClient } from './embedded-client.ts'
import { envelopeSchema, openSchema } from './embedded-protocol.ts'
import { StoreServer } from './embedded-server.ts'
import {
  encodeStoreRecord,
  formatStoreLocation,
  generateStoreId,
  holderOf,
  isNewerPlacement,
  locationOf,
  MAX_STORE_URL_LENGTH,
  type StorePlacement,
} from './placement.ts'
import { SqliteStore } from './sqlite.ts'
import { type KeyValueStore, StoreListeners, type VersionedValue } from './store.ts'
import { ZooKeeperStore } from './zookeeper.ts'

/** The parts of gossip that the store uses. */
export interface StoreGossip extends DirectoryGossip {
  readonly rpc: Rpc
  /** Resolves once the first attempt to join the cluster has ended. */
  readonly whenJoinSettled: Promise<void>
}

interface ClusterStoreDependencies {
  readonly gossip: StoreGossip
  /** Returns true if the text is a network manifest that this cluster has written. */
  readonly isOwnManifest: (text: string) => boolean
}

/** The store that a node uses, as `navstar cluster store show` shows it. It contains no credentials. */
export interface StoreStatus {
  readonly kind: 'node' | 'zookeeper' | 'file'
  /** The current location, e.g. `node://10.0.0.2`. */
  readonly location: string
  /** The value of the option `overlay-store`, which a move overrides. */
  readonly configured: string
  /** The number of times that operators have moved the store. */
  readonly moves: number
  /** True for a ZooKeeper URL without credentials. */
  readonly isUnprotected: boolean
  /** The node that holds an embedded store. `file` is the database, if that node is this one. */
  readonly holder?: { readonly id: string; readonly state: string; readonly file?: string }
  /** The number of running nodes that use this store, including this one. */
  readonly nodes: number
  /** The running nodes that use a different store. */
  readonly differing: readonly DissentingNode[]
}

/** The outcome of a move. */
export interface MoveResult {
  readonly location: string
  /**
   * `copied` if the old store was read, `rebuilt` if the nodes write their data to an empty store,
   * and `unchanged` if the store already was at that location.
   */
  readonly outcome: 'copied' | 'rebuilt' | 'unchanged'
  /** The number of members that are down or cut off. They follow when they return. */
  readonly pendingNodes: number
}

/** The store in use and the state that belongs to it. A new placement replaces all of it. */
interface Backend {
  readonly location: StoreLocation
  readonly store: KeyValueStore
  readonly server: StoreServer | undefined
  readonly closed: AbortController
  readonly watchedPaths: Set<string>
  id: string | undefined
}

const MOVE_ORDER = 'store-move'
const MOVE_TIMEOUT_MS = 60_000
/** How long a move waits for the running nodes to follow it. */
const FOLLOW_TIMEOUT_MS = 10_000
const FOLLOW_POLL_MS = 50
const DATABASE_FILE = /^store-([0-9a-f]{16})\.db/

const moveReplySchema = v.object({
  placement: v.object({ id: v.string(), moves: v.number(), generation: v.number() }),
  outcome: v.picklist(['copied', 'rebuilt', 'unchanged']),
})
type MoveReply = v.InferOutput<typeof moveReplySchema>

/** The cluster's allocation store, wherever it currently is. */
export class ClusterStore implements KeyValueStore {
  /** This node's gossip record about the store. */
  readonly records: Table<LocalRecordId, LocalRecord> = new Table()
  readonly #ctx: DaemonContext
  readonly #configured: StoreLocation
  readonly #deps: ClusterStoreDependencies
  readonly #directory: StoreDirectory
  readonly #agreement: StoreAgreement
  readonly #watches = new StoreListeners()
  #backend: Backend
  #hasJoinSettled = false
  /** The id of the placement that a move on this node is preparing. */
  #preparedId: string | undefined

  constructor(ctx: DaemonContext, configured: StoreLocation, deps: ClusterStoreDependencies) {
    const { gossip } = deps
    const { self, members, records, rpc } = gossip
    this.#ctx = { ...ctx, log: ctx.log.child('overlay') }
    this.#configured = configured
    this.#deps = deps
    ctx.health.watch('STORE_FAILED', () => this.problems())
    this.#directory = new StoreDirectory(this.#ctx, configured, gossip)
    const { advertisements } = this.#directory
    this.#agreement = new StoreAgreement(ctx.clock, { self, members, records, advertisements })
    this.#backend = this.#open(false)
    this.#publish()
    rpc.define('store-open', openSchema, ({ epoch }, { node }) =>
      this.#requireServer().open(node, epoch),
    )
    rpc.define('store', envelopeSchema, ({ token, request }, { node }) =>
      this.#requireServer().serve(node, token, request),
    )
    rpc.define(MOVE_ORDER, v.unknown(), () => this.#moveHere(), 'logged')
    this.#directory.start({
      onPlacement: (isOwn) => this.#switch(isOwn),
      onNodes: (nodes) => this.#onNodes([...nodes]),
    })
    void gossip.whenJoinSettled.then(() => {
      this.#hasJoinSettled = true
      if (!this.#backend.closed.signal.aborted) this.#backend.server?.recountSoon()
    })
  }

  /** The current location. A ZooKeeper location includes credentials. */
  get location(): StoreLocation {
    return this.#backend.location
  }

  read(path: string): Promise<VersionedValue | undefined> {
    return this.#forwardRead((store) => store.read(path))
  }

  readAll(path: string): Promise<ReadonlyMap<string, VersionedValue>> {
    return this.#forwardRead((store) => store.readAll(path))
  }

  create(path: string, value: string): Promise<VersionedValue | undefined> {
    return this.#forward((store) => store.create(path, value))
  }

  replace(path: string, value: string, version: number): Promise<VersionedValue | undefined> {
    return this.#forward((store) => store.replace(path, value, version))
  }

  remove(path: string, version: number): Promise<boolean> {
    return this.#forward((store) => store.remove(path, version))
  }

  watch(path: string, listener: () => void): () => void {
    const end = this.#watches.add(path, listener)
    this.#watchBackend(path)
    return end
  }

  close(): void {
    this.#watches.clear()
    this.#closeBackend()
  }

  /** Returns the current `STORE_MISMATCH` error, and `STORE_UNREACHABLE` for an embedded store. */
  problems(): readonly NavstarError[] {
    return [this.#agreement.problem, this.#client?.problem].filter((each) => each !== undefined)
  }

  status(): StoreStatus {
    const { placement } = this.#directory
    const { node, state = 'unknown', location, server } = this.#viewHolder(this.#backend)
    const file = server && placement && { file: this.#databasePathOf(placement.id) }
    return {
      kind: this.location.kind,
      location,
      configured: formatStoreLocation(this.#configured),
      moves: placement?.moves ?? 0,
      isUnprotected: this.location.kind === 'zookeeper' && this.location.digest === undefined,
      ...(node && { holder: { id: node, state, ...file } }),
      nodes: 1 + this.#listUsers().filter((member) => member.state === 'alive').length,
      differing: this.#agreement.listDissenters(),
    }
  }

  /**
   * Moves the store to a member or to a ZooKeeper URL, and waits for the running nodes to follow.
   *
   * @throws NavstarError `STORE_MOVE_FAILED`
   */
  async move(
    target: { readonly node: NodeId } | { readonly zooKeeper: string },
  ): Promise<MoveResult> {
    try {
      const { placement, outcome } = await ('node' in target
        ? this.#orderMove(target.node)
        : this.#moveToZooKeeper(target.zooKeeper))
      const pendingNodes = await this.#waitForFollowers(placement)
      return { location: this.#viewHolder(this.#backend).location, outcome, pendingNodes }
    } catch (cause) {
      if (cause instanceof NavstarError && cause.code === 'STORE_MOVE_FAILED') throw cause
      throw toMoveError(cause)
    }
  }

  async #forward<T>(request: (store: KeyValueStore) => Promise<T>): Promise<T> {
    const backend = this.#backend
    const result = await request(backend.store)
    if (backend === this.#backend) return result
    const cause = 'the store has moved'
    throw new NavstarError('STORE_UNREACHABLE', { attempt: 'finish a request', cause })
  }

  /** Repeats a read that a switch has interrupted, as happens on every node when it joins. */
  async #forwardRead<T>(read: (store: KeyValueStore) => Promise<T>): Promise<T> {
    const backend = this.#backend
    try {
      return await this.#forward(read)
    } catch (error) {
      if (backend === this.#backend) throw error
      return this.#forward(read)
    }
  }

  get #client(): StoreClient | undefined {
    const { store } = this.#backend
    return store instanceof StoreClient ? store : undefined
  }

  #open(isNew: boolean): Backend {
    const { clock, random, scope } = this.#ctx
    const { self, rpc } = this.#deps.gossip
    const { placement } = this.#directory
    const location = placement === undefined ? this.#configured : locationOf(placement)
    const common = { location, closed: new AbortController(), watchedPaths: new Set<string>() }
    this.#removeOldDatabases()
    if (location.kind === 'node') {
      const isHolder = placement !== undefined && holderOf(placement)?.node === self
      const server = isHolder ? this.#startServer(placement, isNew) : undefined
      const holder = () => this.#viewHolder({ server })
      const store = new StoreClient(this.#ctx, { rpc, holder })
      return { ...common, store, server, id: placement?.id ?? location.host }
    }
    const store =
      location.kind === 'file'
        ? new SqliteStore({ path: location.path, clock })
        : new ZooKeeperStore({ url: location, clock, random })
    const backend: Backend = { ...common, store, server: undefined, id: undefined }
    const onId = (id: string) => {
      backend.id = id
      this.#publish()
    }
    scope.run(async (stop) => {
      const signal = AbortSignal.any([stop, backend.closed.signal])
      const options = { replacesId: location.kind === 'file', onId }
      await followStoreId(this.#ctx, store, options, signal).catch(ignoreAbort(signal))
    })
    return backend
  }

  #startServer({ id }: StorePlacement, isNew: boolean): StoreServer {
    const { self, members } = this.#deps.gossip
    const hasStarted = () => this.#hasJoinSettled && members.snapshot.rows.has(self)
    return new StoreServer(this.#ctx, {
      path: this.#databasePathOf(id),
      isNew,
      listUsers: () => (hasStarted() ? this.#listUsers() : undefined),
      onChange: () => this.#publish(),
    })
  }

  #closeBackend(): void {
    const { closed, store, server } = this.#backend
    closed.abort()
    void store.close()
    server?.close()
  }

  #switch(isOwn: boolean): void {
    if (this.#ctx.scope.signal.aborted) return
    this.#closeBackend()
    this.#backend = this.#open(isOwn)
    for (const path of this.#watches.paths) this.#watchBackend(path)
    this.#publish()
    this.#watches.notifyAll()
  }

  #watchBackend(path: string): void {
    const { store, watchedPaths } = this.#backend
    if (!watchedPaths.has(path)) store.watch(path, () => this.#watches.notify(path))
    watchedPaths.add(path)
  }

  #publish(): void {
    const { location, id, server } = this.#backend
    const own = {
      kind: location.kind,
      location: formatStoreLocation(location),
      id,
      placement: this.#directory.placement,
      service: server?.service,
    }
    this.#agreement.setOwn(own)
    this.#client?.refresh()
    // This can run inside a listener of gossip's tables, which must not call back into gossip.
    queueMicrotask(() => {
      const record = encodeStoreRecord(own)
      if (this.#ctx.scope.signal.aborted) return
      syncRows(this.records, new Map([[localIdOf(record), record]]))
    })
  }

  #onNodes(nodes: readonly NodeId[]): void {
    const { server, closed } = this.#backend
    if (closed.signal.aborted) return
    const { rows } = this.#deps.gossip.members.snapshot
    this.#agreement.compare(nodes)
    for (const node of nodes) if (!rows.has(node)) server?.release(node)
    server?.recountSoon()
    const holder = holderOf(this.#directory.placement)
    if (holder !== undefined && nodes.includes(holder.node)) this.#client?.refresh()
  }

  #viewHolder({ server }: Pick<Backend, 'server'>): HolderView {
    const { placement, advertisements } = this.#directory
    const node = holderOf(placement)?.node
    const member = node && this.#deps.gossip.members.snapshot.rows.get(node)
    const theirs = node && advertisements.get(node)
    const service = theirs?.placement?.id === placement?.id ? theirs?.service : undefined
    const named = placement === undefined ? this.#configured : locationOf(placement)
    const location = member ? ({ kind: 'node', host: member.endpoint.address } as const) : named
    return {
      node,
      location: formatStoreLocation(location),
      state: member?.state,
      service: server?.service ?? service,
      server,
    }
  }

  /** Lists the other members that use the same store as this node, whether or not they run. */
  #listUsers(): readonly Member[] {
    const { id } = this.#backend
    if (id === undefined) return []
    return this.#listOverlayPeers().filter(
      (member) => this.#directory.advertisements.get(member.id)?.id === id,
    )
  }

  /** Omits a member whose endpoint now belongs to another one, because it can never answer again. */
  #listOverlayPeers(): readonly Member[] {
    const { advertisements } = this.#directory
    const members = [...this.#deps.gossip.members.snapshot.rows.values()]
    const running = members.filter(({ state }) => state === 'alive')
    const taken = new Set(running.map(({ endpoint }) => formatEndpoint(endpoint)))
    const absent = members.filter(
      ({ state, endpoint }) => state !== 'left' && !taken.has(formatEndpoint(endpoint)),
    )
    return [...running, ...absent].filter(({ id, isSelf }) => !isSelf && advertisements.has(id))
  }

  #requireServer(): StoreServer {
    const { server } = this.#backend
    if (server !== undefined) return server
    const cause = 'the node does not hold the store'
    throw new NavstarError('STORE_UNREACHABLE', { attempt: 'serve a store request', cause })
  }

  #databasePathOf(id: string): string {
    return join(this.#ctx.stateDirectory, `store-${id}.db`)
  }

  /** Deletes the databases of replaced placements, so that they can never be served again. */
  #removeOldDatabases(): void {
    const { stateDirectory, log } = this.#ctx
    const { placement } = this.#directory
    // Without a placement, `store.json` may merely be lost, and gossip may name this node again.
    if (placement === undefined) return
    try {
      for (const name of readdirSync(stateDirectory)) {
        const id = DATABASE_FILE.exec(name)?.[1]
        if (id !== undefined && id !== placement.id && id !== this.#preparedId)
          rmSync(join(stateDirectory, name), { force: true })
      }
    } catch (error) {
      log.warn('failed to delete the database of a former store', { error })
    }
  }

  async #orderMove(node: NodeId): Promise<MoveReply> {
    const { self, members, rpc } = this.#deps.gossip
    const member = members.snapshot.rows.get(node)
    const name = `node ${member?.endpoint.address ?? node}`
    if (member?.state !== 'alive') throw toMoveError(`the daemon of ${name} does not respond`)
    if (node !== self && !this.#directory.advertisements.has(node))
      throw toMoveError(`${name} has no overlay-store of its own`)
    return v.parse(moveReplySchema, await rpc.call(node, { kind: MOVE_ORDER }, MOVE_TIMEOUT_MS))
  }

  /** Makes this node the holder. On a fenced holder, it lifts the fence with a new placement. */
  async #moveHere(): Promise<MoveReply> {
    const { self, members } = this.#deps.gossip
    const { server } = this.#backend
    const { placement } = this.#directory
    const isServing = server !== undefined && server.fence === undefined
    if (isServing && placement !== undefined && this.#agreement.problem === undefined)
      return { placement, outcome: 'unchanged' }
    const address = members.snapshot.rows.get(self)?.endpoint.address
    if (address === undefined) throw toMoveError('the node does not know its address yet')
    return this.#moveTo({ node: self, address }, async (content, id) => {
      const database = new SqliteStore({ path: this.#databasePathOf(id), clock: this.#ctx.clock })
      await database.importAll(content).finally(() => database.close())
    })
  }

  async #moveToZooKeeper(url: string): Promise<MoveReply> {
    const { clock, random } = this.#ctx
    const parsed = parseZooKeeperUrl(url)
    if (parsed.kind === 'problem') throw toMoveError(parsed.problem)
    if (url.length > MAX_STORE_URL_LENGTH) throw toMoveError('the URL is too long')
    return this.#moveTo({ zooKeeper: url }, async (content) => {
      const store = new ZooKeeperStore({ url: parsed.place, clock, random })
      const { isOwnManifest } = this.#deps
      const currentId = this.location.kind === 'zookeeper' ? this.#backend.id : undefined
      await restoreStore(store, content, { isOwnManifest, currentId }).finally(() => store.close())
    })
  }

  /** Reads the old store if it answers or is on this node, fills the new one with `write`, and announces it. */
  async #moveTo(
    target: StorePlacement['target'],
    write: (content: StoreContent, id: string) => Promise<void>,
  ): Promise<MoveReply> {
    if (this.#preparedId !== undefined) throw toMoveError('another move is in progress')
    const id = generateStoreId()
    this.#preparedId = id
    try {
      await this.#deps.gossip.whenJoinSettled
      const before = this.#directory.placement
      const content = await dumpStore(this.#backend.server?.database ?? this).catch(
        (error: unknown) => {
          this.#ctx.log.warn('the old store is lost; the nodes will rebuild it', { error })
          return undefined
        },
      )
      await write(content ?? new Map(), id)
      const moves = before?.moves ?? 0
      const current = this.#directory.placement
      if (current !== before && current?.moves !== 0) throw toMoveError(CONCURRENT_MOVE)
      const placement = { id, moves: moves + 1, generation: 0 }
      await this.#directory.announce({ ...placement, target })
      return { placement, outcome: content === undefined ? 'rebuilt' : 'copied' }
    } finally {
      this.#preparedId = undefined
      this.#removeOldDatabases()
    }
  }

  /** Waits until all running nodes use a placement. Returns the number of members that do not. */
  async #waitForFollowers(placement: MoveReply['placement']): Promise<number> {
    const { id } = placement
    const { clock, scope } = this.#ctx
    const directory = this.#directory
    const listPending = () =>
      this.#listOverlayPeers().filter(
        (member) => directory.advertisements.get(member.id)?.placement?.id !== id,
      )
    const isSuperseded = () =>
      directory.placement !== undefined && isNewerPlacement(directory.placement, placement)
    const isFollowed = () =>
      directory.placement?.id === id &&
      this.#client?.problem === undefined &&
      listPending().every(({ state }) => state !== 'alive')
    await withDeadline({ clock, timeoutMs: FOLLOW_TIMEOUT_MS, signal: scope.signal }, (signal) =>
      pollUntil(() => isSuperseded() || isFollowed(), { clock, periodMs: FOLLOW_POLL_MS, signal }),
    ).catch(ignoreError('ETIMEDOUT')) // The result counts the nodes that have not followed in time.
    if (isSuperseded()) throw toMoveError(CONCURRENT_MOVE)
    if (directory.placement?.id !== id)
      throw toMoveError('the new placement has not reached this node')
    return listPending().length
  }
}

const CONCURRENT_MOVE = 'a concurrent move took precedence'

function toMoveError(cause: unknown): NavstarError {
  return new NavstarError('STORE_MOVE_FAILED', {
    attempt: 'move the store',
    cause: errorMessageOf(cause),
  })
}
