/**
 * Serves the embedded store, an SQLite file on this node, to the members of the cluster.
 *
 * An operator may have moved the store while this node was down or cut off, so the server fences
 * itself unless at least half of the nodes that use this store are alive. After a restart or a loss
 * of that quorum, the member list may be outdated. The server then waits until a majority has obtained
 * new tokens, which shows that those nodes know of no move.
 */
import { randomUUID } from 'node:crypto'
import type { DaemonContext } from '../../base/context.ts'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import type { Member, NodeId } from '../../model/node.ts'
import type { EmbeddedRequest, EmbeddedResponse } from './embedded-protocol.ts'
import type { StoreService } from './placement.ts'
import { SqliteStore } from './sqlite.ts'

interface EmbeddedServerDependencies {
  /** The path of the SQLite file. */
  readonly path: string
  /** True if this process has just created the placement, so that it cannot have missed a move. */
  readonly isNew: boolean
  /** Lists the other members that use this store, or returns undefined until gossip has started. */
  readonly listUsers: () => readonly Member[] | undefined
  /** Called when {@link StoreServer.service} has changed. */
  readonly onChange: () => void
}

/** A page of a listing ends after this many characters, to stay below the size limit of RPC. */
const PAGE_CHARACTERS = 200_000
const MAX_WATCHED_PATHS = 8
/** The amount by which one peer may grow the store per hour. A node needs a few kilobytes in all. */
const GROWTH_QUOTA_BYTES = 8 * 2 ** 20
const QUOTA_PERIOD_MS = 3_600_000
/** The space that is charged for each segment of a new path, in addition to the value. */
const ROW_BYTES = 256
/** Membership changes within this interval cause a single count of the quorum. */
const RECOUNT_DELAY_MS = 50

/** The store's database, its peers' fencing tokens and its fence. */
export class StoreServer {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'log'>
  readonly #deps: EmbeddedServerDependencies
  /** Direct access bypasses the fence. It is meant for copying the store during a move. */
  readonly database: SqliteStore
  readonly #tokens = new Map<NodeId, string>()
  readonly #changes = new Map<string, number>()
  readonly #growthBytes = new Map<NodeId, number>()
  #quotaEndsMs = 0
  #epoch = randomUUID()
  /** The reason why the store is fenced, or undefined while it is served. */
  fence: string | undefined
  #usersWhenFenced: ReadonlySet<NodeId> | undefined
  #cancelRecount: (() => void) | undefined

  constructor(ctx: Pick<DaemonContext, 'clock' | 'log'>, deps: EmbeddedServerDependencies) {
    this.#ctx = ctx
    this.#deps = deps
    this.database = new SqliteStore({ path: deps.path, clock: ctx.clock })
    this.fence = deps.isNew ? undefined : 'this node has not reached its peers yet'
    this.#watch('')
    this.recountSoon()
  }

  get service(): StoreService {
    return {
      epoch: this.#epoch,
      isServing: this.fence === undefined,
      changes: Object.fromEntries(this.#changes),
    }
  }

  /** Replaces a member's fencing token. @throws NavstarError `STORE_UNREACHABLE` for an earlier epoch */
  open(node: NodeId, epoch: string): string {
    if (epoch !== this.#epoch) {
      const cause = 'the store has restarted'
      throw new NavstarError('STORE_UNREACHABLE', { attempt: 'connect to the store', cause })
    }
    const token = randomUUID()
    this.#tokens.set(node, token)
    if (this.fence !== undefined) this.recountSoon()
    return token
  }

  /** Releases the token of a node that is no longer a member. */
  release(node: NodeId): void {
    this.#tokens.delete(node)
  }

  /** Executes the request of a peer. @throws NavstarError `STORE_UNREACHABLE` if its token was replaced */
  serve(node: NodeId, token: string, request: EmbeddedRequest): Promise<EmbeddedResponse> {
    if (token === this.#tokens.get(node)) return this.execute(request, node)
    const cause = 'its fencing token is outdated'
    throw new NavstarError('STORE_UNREACHABLE', { attempt: 'serve a store request', cause })
  }

  /** Executes a request of a peer, or of this node if `peer` is undefined. It never throws. */
  async execute(request: EmbeddedRequest, peer?: NodeId): Promise<EmbeddedResponse> {
    if (request.kind === 'watch') return this.#watch(request.path)
    if (this.fence !== undefined) return { failure: `the store is fenced: ${this.fence}` }
    try {
      if (peer !== undefined && !this.#hasQuota(peer))
        if ('value' in request) return { failure: 'this node has exceeded its hourly write quota' }
      return await this.#apply(request, peer)
    } catch (error) {
      return { failure: errorMessageOf(error).slice(0, 1000) }
    }
  }

  /** Schedules a count of the quorum. Call it when a member or its advertisement has changed. */
  recountSoon(): void {
    this.#cancelRecount ??= this.#ctx.clock.after(RECOUNT_DELAY_MS, () => {
      this.#cancelRecount = undefined
      this.#recount()
    })
  }

  close(): void {
    this.#cancelRecount?.()
    this.database.close()
  }

  async #apply(
    request: Exclude<EmbeddedRequest, { kind: 'watch' }>,
    peer: NodeId | undefined,
  ): Promise<EmbeddedResponse> {
    const { database } = this
    const { path } = request
    if (request.kind === 'read') return { stored: await database.read(path) }
    if (request.kind === 'list') return this.#list(path, request.after)
    if (request.kind === 'remove')
      return (await database.remove(path, request.version)) ? { version: request.version } : {}
    // Both calls start in the same turn, so that no later request of the peer overtakes the write.
    const [before, written] = await Promise.all([
      database.read(path),
      request.kind === 'create'
        ? database.create(path, request.value)
        : database.replace(path, request.value, request.version),
    ])
    if (written !== undefined && peer !== undefined) {
      const rowBytes = before === undefined ? ROW_BYTES * path.split('/').length : 0
      const growth = rowBytes + Math.max(0, written.value.length - (before?.value.length ?? 0))
      if (growth > 0) this.#growthBytes.set(peer, (this.#growthBytes.get(peer) ?? 0) + growth)
    }
    return { version: written?.version }
  }

  async #list(path: string, after: string): Promise<EmbeddedResponse> {
    const all = [...(await this.database.readAll(path))].filter(([name]) => name > after)
    all.sort(([left], [right]) => (left < right ? -1 : 1))
    const children: [string, string, number][] = []
    let characters = 0
    for (const [name, { value, version }] of all) {
      characters += name.length + value.length
      if (children.length > 0 && characters > PAGE_CHARACTERS) break
      children.push([name, value, version])
    }
    return { children, hasMore: children.length < all.length }
  }

  #watch(path: string): EmbeddedResponse {
    if (this.#changes.has(path)) return {}
    if (this.#changes.size >= MAX_WATCHED_PATHS) return { failure: 'too many paths are watched' }
    const countChange = () => {
      this.#changes.set(path, (this.#changes.get(path) ?? 0) + 1)
      this.#deps.onChange()
    }
    this.#changes.set(path, 0)
    this.database.watch(path, countChange)
    return {}
  }

  #hasQuota(peer: NodeId): boolean {
    const nowMs = this.#ctx.clock.nowMs()
    if (nowMs >= this.#quotaEndsMs) {
      this.#growthBytes.clear()
      this.#quotaEndsMs = nowMs + QUOTA_PERIOD_MS
    }
    return (this.#growthBytes.get(peer) ?? 0) < GROWTH_QUOTA_BYTES
  }

  #recount(): void {
    const users = this.#deps.listUsers()
    if (users === undefined) return
    const wasServing = this.fence === undefined
    // A node that joins a fenced store cannot know of a move, so it does not help to lift the fence.
    const electorate = this.#usersWhenFenced ?? new Set(users.map(({ id }) => id))
    const voters = users.filter(({ id }) => electorate.has(id))
    const present = voters.filter(({ id, state }) =>
      wasServing ? state === 'alive' : this.#tokens.has(id),
    ).length
    // Both counts include this node. Half is enough to keep serving, so that the store of a cluster
    // of two outlasts the failure of the other node.
    const surplus = 2 * (present + 1) - (voters.length + 1)
    const hasQuorum = wasServing ? surplus >= 0 : surplus > 0
    const count = `${present} of the ${voters.length} other nodes that use it`
    this.fence = hasQuorum
      ? undefined
      : `its node reaches only ${count}, and may have missed a move`
    this.#usersWhenFenced = hasQuorum ? undefined : electorate
    if (hasQuorum === wasServing) return
    if (hasQuorum) this.#ctx.log.info('serving the allocation store')
    else {
      this.#ctx.log.warn('fenced the allocation store', { cause: this.fence })
      this.#tokens.clear()
      this.#epoch = randomUUID()
    }
    this.#deps.onChange()
  }
}
