/**
 * Detects members that use a different store than this node. They would hand out the same subnets,
 * or define the same network under different ids, so their containers could not reach each other.
 *
 * Locations cannot be compared: one path names a different file on each host, and one ZooKeeper
 * ensemble has many spellings. A file or ZooKeeper store therefore holds a random id, which each
 * node publishes by gossip. For an embedded store, the id of the placement serves this purpose.
 */
import { type Clock, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { type BackoffPolicy, nextBackoffMs } from '../../base/random.ts'
import type { Table } from '../../base/table.ts'
import type { Member, NodeId } from '../../model/node.ts'
import { type ClusterRecord, type GossipRecordId, RECORD_KINDS } from '../../model/record.ts'
import { generateStoreId, holderOf, type StoreAdvertisement } from './placement.ts'
import type { KeyValueStore } from './store.ts'

export const STORE_ID_PATH = 'id'
const RETRY: BackoffPolicy = { baseMs: 250, maxMs: 10_000 }
/** A difference is reported after this time, because nodes follow a change one after the other. */
const GRACE_MS = 2000
/** After ZooKeeper has been emptied, nodes need this long to reconnect and read its new id. */
const ZOOKEEPER_GRACE_MS = 15_000

/**
 * Reports the id of a file or ZooKeeper store whenever it changes, until the signal aborts.
 *
 * @param replacesId if true, a new id is written first. Daemons that share a file follow that
 * change, whereas copies of one file, as in a cloned disk, end up with different ids.
 */
export async function followStoreId(
  { clock, random }: Pick<DaemonContext, 'clock' | 'random'>,
  store: KeyValueStore,
  { replacesId, onId }: { readonly replacesId: boolean; readonly onId: (id: string) => void },
  signal: AbortSignal,
): Promise<void> {
  const wakeup = new Wakeup()
  store.watch('', () => wakeup.wake())
  let isOutdated = replacesId
  const readId = async (): Promise<string | undefined> => {
    const stored = await store.read(STORE_ID_PATH)
    if (stored === undefined) return (await store.create(STORE_ID_PATH, generateStoreId()))?.value
    if (!isOutdated) return stored.value
    return (await store.replace(STORE_ID_PATH, generateStoreId(), stored.version))?.value
  }
  for (let failures = 0; !signal.aborted; ) {
    // The network registry reports a store that fails.
    const id = await readId().catch(() => undefined)
    if (id === undefined) {
      const timeoutMs = nextBackoffMs(RETRY, failures++, random)
      await wakeup.wait({ signal, limit: { clock, timeoutMs } })
      continue
    }
    failures = 0
    isOutdated = false
    if (!signal.aborted) onId(id.slice(0, 16))
    await wakeup.wait({ signal })
  }
}

interface AgreementSources {
  readonly self: NodeId
  readonly members: Table<NodeId, Member>
  readonly records: Table<GossipRecordId, ClusterRecord>
  readonly advertisements: ReadonlyMap<NodeId, StoreAdvertisement>
}

/** A running member that uses a different store than this node. */
export interface DissentingNode {
  readonly id: NodeId
  readonly address: string
  readonly location: string
}

/** Tracks the running members whose store differs from this node's. */
export class StoreAgreement {
  readonly #clock: Clock
  readonly #sources: AgreementSources
  /** The time since which each such member has differed. */
  readonly #differsSinceMs = new Map<NodeId, number>()
  #own: StoreAdvertisement | undefined

  constructor(clock: Clock, sources: AgreementSources) {
    this.#clock = clock
    this.#sources = sources
  }

  /** Sets this node's advertisement. If its store has changed, all members are compared again. */
  setOwn(own: StoreAdvertisement): void {
    const isSame = own.kind === this.#own?.kind && own.id === this.#own.id
    this.#own = own
    if (isSame) return
    this.#differsSinceMs.clear()
    this.compare(this.#sources.advertisements.keys())
  }

  compare(nodes: Iterable<NodeId>): void {
    const { self, members, advertisements } = this.#sources
    for (const node of nodes) {
      const isRunning = node !== self && members.snapshot.rows.get(node)?.state === 'alive'
      if (!isRunning || !areDifferent(this.#own, advertisements.get(node)))
        this.#differsSinceMs.delete(node)
      else if (!this.#differsSinceMs.has(node)) this.#differsSinceMs.set(node, this.#clock.nowMs())
    }
  }

  /** Lists the members that have used a different store for longer than the grace period. */
  listDissenters(): readonly DissentingNode[] {
    const { members, records, advertisements } = this.#sources
    // Records that were restored from disk may name the store of an earlier time.
    if (!records.snapshot.isComplete) return []
    const differing = [...this.#differsSinceMs].flatMap(([id, sinceMs]) => {
      const [member, theirs] = [members.snapshot.rows.get(id), advertisements.get(id)]
      if (member === undefined || theirs === undefined) return []
      const areBothZooKeeper = theirs.kind === 'zookeeper' && this.#own?.kind === 'zookeeper'
      const graceMs = areBothZooKeeper ? ZOOKEEPER_GRACE_MS : GRACE_MS
      if (this.#clock.nowMs() - sinceMs < graceMs) return []
      return [{ id, address: member.endpoint.address, location: theirs.location }]
    })
    return this.#own?.placement === undefined
      ? differing
      : [...differing, ...this.#listUnableToFollow()]
  }

  /**
   * Lists the running members that have a VTEP but advertise no store. They run the previous
   * version or use DC/OS' allocator, so they know neither the embedded store nor any move.
   */
  #listUnableToFollow(): readonly DissentingNode[] {
    const { members, records, advertisements } = this.#sources
    if (advertisements.size === members.snapshot.rows.size) return []
    const hasVtep = (id: NodeId) =>
      records.snapshot.rows.has(`${id}/${RECORD_KINDS.vtep}/node` as GossipRecordId)
    const location = 'the store in its own configuration, and cannot follow a move'
    return [...members.snapshot.rows.values()]
      .filter(
        ({ id, isSelf, state }) =>
          !isSelf && state === 'alive' && !advertisements.has(id) && hasVtep(id),
      )
      .map(({ id, endpoint }) => ({ id, address: endpoint.address, location }))
  }

  /** Returns a `STORE_MISMATCH` error while any running member uses a different store. */
  get problem(): NavstarError | undefined {
    const [first, ...rest] = this.listDissenters()
    if (first === undefined || this.#own === undefined) return undefined
    const { location, kind } = this.#own
    const noun = kind === 'file' ? 'file' : 'store'
    const theirs = `${first.location === location ? `a separate ${noun} at ` : ''}${first.location}`
    const more = rest.length > 0 ? `, and ${rest.length} more nodes differ` : ''
    const cause = `node ${first.address} uses ${theirs}${more}`
    return new NavstarError('STORE_MISMATCH', { attempt: `use ${location}`, cause })
  }
}

/** True for a node that awaits the placement of its embedded store, and has not received this one yet. */
function willAdopt(node: StoreAdvertisement, { placement }: StoreAdvertisement): boolean {
  if (node.kind !== 'node' || node.placement !== undefined || placement === undefined) return false
  return placement.moves > 0 || [placement.origin, holderOf(placement)?.address].includes(node.id)
}

function areDifferent(
  own: StoreAdvertisement | undefined,
  theirs: StoreAdvertisement | undefined,
): boolean {
  if (own === undefined || theirs === undefined) return false
  if (willAdopt(own, theirs) || willAdopt(theirs, own)) return false
  if (own.kind !== theirs.kind) return true
  return own.id !== undefined && theirs.id !== undefined && own.id !== theirs.id
}
