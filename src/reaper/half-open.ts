/**
 * Aborts half-open connections (RFC 9293, section 3.5.1), whose other end no longer exists. A connection
 * is half-open if it has received nothing since before its peer's host booted or was removed, or since
 * before its peer's container ended. A node's statements count only for its own addresses.
 */
import { Wakeup } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { runLoop } from '../base/health.ts'
import type { Table } from '../base/table.ts'
import { RecordGuard } from '../cluster/foreign-records.ts'
import type { OpenConnection } from '../kernel/sockets.ts'
import { type Cidr, parseCidr } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId } from '../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  parseRecordId,
  RECORD_KINDS,
} from '../model/record.ts'
import type { TrackedConnection } from './connections.ts'
import { type DepartureAges, decodeNotice } from './departures.ts'

export interface HalfOpenInputs {
  readonly records: Table<GossipRecordId, ClusterRecord>
  readonly members: Table<NodeId, Member>
  /** Returns the subnets, the VTEP addresses and the node IP of a node. */
  readonly prefixesOf: (node: NodeId) => readonly Cidr[]
  /** Resolves to undefined if the node does not answer. */
  readonly ask: (node: NodeId) => Promise<DepartureAges | undefined>
  readonly listIdle: (minIdleMs: number) => Promise<readonly TrackedConnection[]>
  readonly abort: (connections: readonly OpenConnection[]) => Promise<number>
}

/** The wait after an event, in which most connections end by themselves. */
const SETTLE_MS = 3000
/** A search reads the sockets of every container, and may take this share of the time. */
const MAX_BUSY_SHARE = 0.005
const MAX_PAUSE_MS = 25_000
/** A paused virtual machine or a drifting clock makes a long uptime too short to be evidence. */
const MAX_UPTIME_MS = 3_600_000

interface Removal {
  /** Is called after a pause. Returns none if the node has not been removed after all. */
  readonly prefixes: () => readonly Cidr[]
  /** False for a connection that needs no tunnel, because the removed host may still be running. */
  readonly affects: (connection: TrackedConnection) => boolean
}

/** What has happened on a node since its connections were last checked. */
interface Doubt {
  readonly node: NodeId
  readonly atMs: number
  /** The containers that have ended. Absent if all of the node's addresses are in doubt. */
  readonly addresses?: ReadonlySet<Ip>
  /** Set if the node has lost its tunnel. */
  readonly removal?: Removal
}

type Context = Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope'>

export class HalfOpenConnections {
  readonly #ctx: Context
  readonly #inputs: HalfOpenInputs
  readonly #guard: RecordGuard
  readonly #doubts = new Set<Doubt>()
  readonly #wakeup = new Wakeup()
  #pauseMs = SETTLE_MS

  /** Runs until the scope closes. It starts with all nodes, which may have rebooted while no daemon ran. */
  constructor(ctx: Context, inputs: HalfOpenInputs) {
    this.#ctx = ctx
    this.#inputs = inputs
    this.#guard = RecordGuard.logging(ctx.log)
    for (const id of inputs.records.snapshot.rows.keys()) this.#onRecord(id, undefined)
    ctx.scope.defer(
      inputs.records.onChange(({ keys, before }) => {
        for (const id of keys) this.#onRecord(id, before.get(id))
      }),
    )
    ctx.scope.defer(inputs.members.onChange(() => this.#doubts.size > 0 && this.#wakeup.wake()))
    const pause = async (signal: AbortSignal, failures: number) => {
      if (this.#listCheckable().length + failures === 0) await this.#wakeup.wait({ signal })
      await ctx.clock.sleep(this.#pauseMs, { signal })
    }
    runLoop(ctx, { code: 'CONNECTION_CHECK_FAILED', subject: 'sockets', pause }, () =>
      this.#check(),
    )
  }

  onTunnelLost(node: NodeId, removal: Removal): void {
    this.#add({ node, removal })
  }

  #add(doubt: Omit<Doubt, 'atMs'>): void {
    this.#doubts.add({ ...doubt, atMs: this.#ctx.clock.nowMs() })
    this.#wakeup.wake()
  }

  #onRecord(id: GossipRecordId, before: ClusterRecord | undefined): void {
    const record = this.#inputs.records.snapshot.rows.get(id)
    if ((record ?? before)?.kind !== RECORD_KINDS.departures || parseRecordId(id).key !== '') return
    const [old, notice] = [
      before && decodeNotice(before),
      this.#guard.decode(id, record, decodeNotice),
    ]
    if (record === undefined || notice === undefined) return
    const known = new Map(old?.ended)
    const addresses = new Set(
      notice.ended.flatMap(([address, serial]) => (known.get(address) === serial ? [] : address)),
    )
    if (notice.boot !== old?.boot) this.#add({ node: record.node })
    else if (addresses.size > 0) this.#add({ node: record.node, addresses })
  }

  /** A node that is silent is asked once it is alive again. */
  #listCheckable(): readonly Doubt[] {
    return [...this.#doubts].filter(({ node, removal }) => {
      const state = this.#inputs.members.snapshot.rows.get(node)?.state ?? 'left'
      return removal !== undefined || state === 'alive' || state === 'left'
    })
  }

  async #check(): Promise<void> {
    const { clock } = this.#ctx
    const startMs = clock.nowMs()
    const due = this.#listCheckable().filter(({ atMs }) => startMs - atMs >= SETTLE_MS / 2)
    if (due.length === 0) return
    const byPeer = Map.groupBy(
      await this.#inputs.listIdle(SETTLE_MS / 2),
      ({ inbound }) => inbound.source.address,
    )
    const listedMs = clock.nowMs()
    this.#pauseMs = Math.min(
      MAX_PAUSE_MS,
      Math.max(SETTLE_MS, (listedMs - startMs) / MAX_BUSY_SHARE),
    )
    const index = new AddressIndex(byPeer.keys())
    const checks = [...Map.groupBy(due, ({ node }) => node)].map(async ([node, doubts]) => {
      const deadlines = await this.#findDepartures(node, doubts, index)
      if (deadlines === undefined) return
      const halfOpen = [...deadlines].flatMap(([peer, departedMs]) =>
        (byPeer.get(peer) ?? []).filter(({ idleMs }) => listedMs - idleMs < departedMs),
      )
      const connections = await this.#inputs.abort(
        halfOpen.filter((each) => doubts.every(({ removal }) => removal?.affects(each) ?? true)),
      )
      if (connections > 0)
        this.#ctx.log.info('aborted half-open connections', { node, connections })
      for (const doubt of doubts) this.#doubts.delete(doubt)
    })
    await Promise.all(checks)
  }

  /**
   * Returns for each doubtful peer the earliest local time at which it can have lost its connections, or
   * undefined if its node does not answer.
   */
  async #findDepartures(
    node: NodeId,
    doubts: readonly Doubt[],
    peers: AddressIndex,
  ): Promise<ReadonlyMap<Ip, number> | undefined> {
    const lost = doubts.flatMap(({ removal, atMs }) =>
      peers.within(removal?.prefixes() ?? []).map((peer) => [peer, atMs + SETTLE_MS] as const),
    )
    if (lost.length > 0) return new Map(lost)
    const askedMs = this.#ctx.clock.nowMs()
    const doubtful = peers
      .within(this.#inputs.prefixesOf(node))
      .filter((peer) => doubts.some(({ addresses }) => addresses?.has(peer) ?? true))
    if (doubtful.length === 0) return new Map()
    const ages = await this.#inputs.ask(node)
    if (ages === undefined) return undefined
    const ended = new Map(ages.ended)
    const uptimeMs = ages.uptimeMs < MAX_UPTIME_MS ? ages.uptimeMs : Number.POSITIVE_INFINITY
    return new Map(doubtful.map((peer) => [peer, askedMs - (ended.get(peer) ?? uptimeMs)]))
  }
}

/** Finds addresses by prefix, without comparing each with the subnets of thousands of nodes. */
class AddressIndex {
  readonly #addresses: readonly Ip[]
  readonly #byLength = new Map<number, ReadonlyMap<Ip | undefined, readonly Ip[]>>()

  constructor(addresses: Iterable<Ip>) {
    this.#addresses = [...addresses]
  }

  within(prefixes: readonly Cidr[]): readonly Ip[] {
    return prefixes.flatMap(({ base, prefixLength }) => {
      const groups =
        this.#byLength.get(prefixLength) ??
        Map.groupBy(this.#addresses, (address) => parseCidr(`${address}/${prefixLength}`)?.base)
      this.#byLength.set(prefixLength, groups)
      return groups.get(base) ?? []
    })
  }
}
