/**
 * Tracks the store's placement and the store that each peer uses.
 *
 * A node adopts the newest placement in any member's signed record, saves it and republishes it. A
 * move therefore reaches nodes that were down or join later, even if the moving node is gone. Only
 * two placements need no operator: the node at `node://ADDRESS` creates the first one, and a host
 * that returns with a new node id takes over the store of its previous id.
 */
import { lookup } from 'node:dns/promises'
import { networkInterfaces } from 'node:os'
import * as v from 'valibot'
import { raceWithAbort } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { nextBackoffMs } from '../../base/random.ts'
import { openStateFile, type StateFile } from '../../base/state-files.ts'
import type { Table } from '../../base/table.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import { isSameEndpoint } from '../../model/endpoint.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import type { Member, NodeId } from '../../model/node.ts'
import { type ClusterRecord, type GossipRecordId, RECORD_KINDS } from '../../model/record.ts'
import type { StoreLocation } from '../config.ts'
import {
  decodeStoreRecord,
  formatStoreLocation,
  generateStoreId,
  hasPlausibleCounters,
  holderOf,
  isNewerPlacement,
  placementSchema,
  type StoreAdvertisement,
  type StorePlacement,
} from './placement.ts'

/** The parts of gossip from which a node learns the store's placement. */
export interface DirectoryGossip {
  readonly self: NodeId
  /** Undefined on a standalone node. */
  readonly clusterId: string | undefined
  readonly members: Table<NodeId, Member>
  readonly records: Table<GossipRecordId, ClusterRecord>
}

interface DirectoryListeners {
  /** `isOwn` is true if this node has just created the placement. */
  onPlacement(isOwn: boolean): void
  /** Called with the nodes whose state or advertisement has changed. */
  onNodes(nodes: Iterable<NodeId>): void
}

const fileSchema = v.object({
  clusterId: v.optional(v.string()),
  configured: v.string(),
  placement: placementSchema,
})
const NODE_ID_LENGTH = 32
const RECORD_ID_SUFFIX = `/${RECORD_KINDS.store}/`
const RESOLVE_RETRY = { baseMs: 500, maxMs: 10_000 }

/** The store's current placement, and the advertisements of all members. */
export class StoreDirectory {
  /** Undefined while the option `overlay-store` alone names the store. */
  placement: StorePlacement | undefined
  /** The advertisement of each node, including this one. Equal advertisements share one object. */
  readonly advertisements: Map<NodeId, StoreAdvertisement> = new Map()
  readonly #ctx: DaemonContext
  readonly #file: StateFile<v.InferOutput<typeof fileSchema>>
  readonly #configured: StoreLocation
  readonly #gossip: DirectoryGossip
  readonly #guard: RecordGuard
  #listeners: DirectoryListeners | undefined
  #lastDecoded: { readonly value: Buffer; readonly result: StoreAdvertisement } | undefined
  /** The addresses to which `ADDRESS` of the configured `node://ADDRESS` resolves. */
  #configuredAddresses: readonly Ip[] = []
  #isConfiguredLocal = false
  #saved: Promise<unknown> = Promise.resolve()

  constructor(ctx: DaemonContext, configured: StoreLocation, gossip: DirectoryGossip) {
    this.#ctx = ctx
    this.#configured = configured
    this.#gossip = gossip
    this.#guard = RecordGuard.logging(ctx.log)
    this.#file = openStateFile(ctx, 'store.json', fileSchema)
    const saved = this.#file.take()
    if (saved === undefined || saved.clusterId !== gossip.clusterId) return
    // Until the first move, an edit of `overlay-store` selects another store.
    const { placement } = saved
    if (placement.moves > 0 || saved.configured === formatStoreLocation(configured))
      this.placement = placement
  }

  start(listeners: DirectoryListeners): void {
    const { scope } = this.#ctx
    const { members, records } = this.#gossip
    this.#listeners = listeners
    scope.defer(records.onChange(({ keys }) => this.#onRecords(keys)))
    scope.defer(
      members.onChange(({ keys }) => {
        this.#claimIfEntitled()
        listeners.onNodes(keys)
      }),
    )
    const known = [...members.snapshot.rows.keys()]
    this.#onRecords(known.map((node) => `${node}${RECORD_ID_SUFFIX}` as GossipRecordId))
    const configured = this.#configured
    if (configured.kind === 'node') scope.run((signal) => this.#resolve(configured.host, signal))
  }

  /** Makes a placement that this node has created the current one, and waits until it is saved. */
  async announce(placement: StorePlacement): Promise<void> {
    this.#adopt(placement, undefined)
    await this.#saved
  }

  #onRecords(ids: Iterable<GossipRecordId>): void {
    const { rows } = this.#gossip.records.snapshot
    const nodes: NodeId[] = []
    for (const id of ids) {
      if (id.length !== NODE_ID_LENGTH + RECORD_ID_SUFFIX.length) continue
      if (!id.endsWith(RECORD_ID_SUFFIX)) continue
      const node = id.slice(0, NODE_ID_LENGTH) as NodeId
      const advertisement = this.#guard.decode(id, rows.get(id), (record) => this.#decode(record))
      if (advertisement === undefined) this.advertisements.delete(node)
      else this.advertisements.set(node, advertisement)
      nodes.push(node)
    }
    this.#adoptNewest(nodes)
    this.#claimIfEntitled()
    if (nodes.length > 0) this.#listeners?.onNodes(nodes)
  }

  /** Nearly all nodes publish the same bytes, so the last result is reused. */
  #decode(record: ClusterRecord): StoreAdvertisement | undefined {
    if (this.#lastDecoded?.value.equals(record.value)) return this.#lastDecoded.result
    const result = decodeStoreRecord(record)
    if (result !== undefined) this.#lastDecoded = { value: Buffer.from(record.value), result }
    return result
  }

  #adoptNewest(nodes: Iterable<NodeId>): void {
    let newest: { readonly placement: StorePlacement; readonly node: NodeId } | undefined
    for (const node of nodes) {
      const placement = this.advertisements.get(node)?.placement
      if (placement === undefined) continue
      const isNewer = isNewerPlacement(placement, newest?.placement ?? this.placement)
      if (isNewer && this.#isApplicable(placement)) newest = { placement, node }
    }
    if (newest !== undefined) this.#adopt(newest.placement, newest.node)
  }

  /** A move applies to every node. Any other placement applies only where the option names it. */
  #isApplicable(placement: StorePlacement): boolean {
    if (!hasPlausibleCounters(placement, this.#ctx.clock.wallMs())) return false
    if (placement.moves > 0) return true
    const holder = holderOf(placement)
    if (this.#configured.kind !== 'node' || holder === undefined) return false
    const address = this.#gossip.members.snapshot.rows.get(holder.node)?.endpoint.address
    return (
      placement.origin === this.#configured.host ||
      this.#configuredAddresses.some((each) => each === address || each === holder.address)
    )
  }

  /** @param publisher the member whose record had the placement, or undefined for this node */
  #adopt(placement: StorePlacement, publisher: NodeId | undefined): void {
    const { log } = this.#ctx
    this.placement = placement
    this.#saved = this.#file.save({
      clusterId: this.#gossip.clusterId,
      configured: formatStoreLocation(this.#configured),
      placement,
    })
    const { id, moves } = placement
    const holder = holderOf(placement)?.address ?? 'ZooKeeper'
    log.info('the allocation store has a new placement', { id, moves, holder, publisher })
    this.#listeners?.onPlacement(publisher === undefined)
  }

  /**
   * Creates a placement on this node if it is the configured holder and no placement exists, or if
   * it has replaced the holder at its address. It waits for the peers' records, which may show a move.
   */
  #claimIfEntitled(): void {
    const { self, members, records } = this.#gossip
    const own = members.snapshot.rows.get(self)?.endpoint
    if (own === undefined || !records.snapshot.isComplete) return
    const target = { node: self, address: own.address }
    const { placement } = this
    if (placement === undefined) {
      const isNamed = this.#isConfiguredLocal || this.#configuredAddresses.includes(own.address)
      if (this.#configured.kind !== 'node' || !isNamed) return
      const origin = this.#configured.host
      this.#adopt({ id: generateStoreId(), moves: 0, generation: 0, origin, target }, undefined)
      return
    }
    const holder = holderOf(placement)
    if (holder === undefined || holder.node === self) return
    const member = members.snapshot.rows.get(holder.node)
    const isReplaced =
      member === undefined
        ? holder.address === own.address
        : member.state !== 'alive' && isSameEndpoint(member.endpoint, own)
    if (!isReplaced) return
    const generation = placement.generation + 1
    this.#adopt({ ...placement, id: generateStoreId(), generation, target }, undefined)
  }

  /** Resolves the configured address until a placement is known. Peers need no DNS for that. */
  async #resolve(host: string, signal: AbortSignal): Promise<void> {
    const { clock, random } = this.#ctx
    for (let attempt = 0; this.placement === undefined; attempt++) {
      // The lookup is repeated, and the store counts as unreachable meanwhile.
      const lookedUp = lookup(host, { all: true }).catch(() => [])
      const found = await raceWithAbort(lookedUp, signal)
      this.#configuredAddresses = found.flatMap(({ address }) => parseIp(address) ?? [])
      this.#isConfiguredLocal = isLocalHost(host, this.#configuredAddresses)
      this.#adoptNewest(this.advertisements.keys())
      this.#claimIfEntitled()
      await clock.sleep(nextBackoffMs(RESOLVE_RETRY, attempt, random), { signal })
    }
  }
}

/** Returns true if one of the addresses to which `host` resolves belongs to this machine. */
function isLocalHost(host: string, addresses: readonly Ip[]): boolean {
  const local = Object.values(networkInterfaces()).flatMap((each = []) =>
    each.map(({ address }) => parseIp(address)),
  )
  // Debian resolves the host's own name to 127.0.1.1, which no interface lists.
  const isName = parseIp(host) === undefined
  return addresses.some((each) => local.includes(each) || (isName && each.startsWith('127.')))
}
