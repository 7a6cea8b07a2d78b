/**
 * Runs each daemon's VIP allocator on the output of its gossip engine: the claims of all nodes and
 * the names that have backends. Once the faults end, all daemons must assign the same VIP to each
 * name.
 */
import type { Effect, EngineInput } from '../../src/gossip/engine/effects.ts'
import { decodeVipClaim, VipAllocator } from '../../src/l4lb/vips/allocator.ts'
import { LocalVipClaims, type SavedVipClaims } from '../../src/l4lb/vips/claims.ts'
import type { Ip } from '../../src/model/ip.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecordId,
  RECORD_KINDS,
} from '../../src/model/record.ts'
import type { Host } from './host.ts'
import type { Simulation, Watcher } from './simulation.ts'

/** The range is small, so that names compete for addresses. */
const RANGES = [{ first: '11.0.0.0' as Ip, last: '11.0.0.12' as Ip }]
const NAMES: readonly string[] = Array.from({ length: 10 }, (_, index) => `web-${index}.marathon`)
const BEGIN_MS = 1_763_596_800_000
const COOL_DOWN_MS = 10_000
/** Changes within one iteration of the event loop are published together. */
const TURN_MS = 1

/** The VIP allocation state of one daemon. */
interface Allocation {
  readonly book: VipAllocator
  readonly claims: LocalVipClaims
  /** The VIP name of each backend record in the cluster. */
  readonly backends: Map<GossipRecordId, string>
  isComplete: boolean
  isScheduled: boolean
}

/** The VIP allocators of all simulated daemons. */
export class Addresses implements Watcher {
  readonly #simulation: Simulation
  readonly #allocations = new Map<Host, Allocation>()
  readonly #kept = new Map<Host, SavedVipClaims>()

  constructor(simulation: Simulation) {
    this.#simulation = simulation
  }

  /** Adds or removes a host's backend for the name with this index. */
  change(host: Host, index: number): void {
    const name = NAMES[index % NAMES.length] ?? ''
    const id = `${RECORD_KINDS.backends}/${name}` as LocalRecordId
    const isUp = !host.own.has(id)
    const record = {
      kind: RECORD_KINDS.backends,
      schema: 1,
      key: name,
      value: new Uint8Array(4),
    }
    this.#simulation.publish(host, [[id, isUp ? record : undefined]])
    this.#allocations.get(host)?.claims.count({ family: 4, name }, isUp ? 1 : -1)
    this.#schedule(host)
  }

  onStarted(host: Host): void {
    if (host.node === undefined) return
    const book = new VipAllocator(RANGES)
    const claims = new LocalVipClaims({
      self: host.node,
      addresses: book,
      coolDownMs: COOL_DOWN_MS,
      onMoved: () => {},
    })
    const kept = host.disk === undefined ? undefined : this.#kept.get(host)
    if (kept !== undefined) claims.restore(kept)
    this.#dropOldClaims(host)
    const allocation = { book, claims, backends: new Map(), isComplete: false, isScheduled: false }
    this.#allocations.set(host, allocation)
    book.onMoved((names) => {
      claims.markMoved(names)
      this.#schedule(host)
    })
    for (const { kind, key } of host.own.values()) {
      if (kind === RECORD_KINDS.backends) claims.count({ family: 4, name: key }, 1)
    }
  }

  /** Removes the old claims. They are published again once the peers' claims are known. */
  #dropOldClaims(host: Host): void {
    for (const [id, { kind }] of host.own) {
      if (kind === RECORD_KINDS.addressClaim) host.own.delete(id)
    }
  }

  onStopped(host: Host): void {
    const allocation = this.#allocations.get(host)
    if (allocation !== undefined) this.#kept.set(host, new Map(allocation.claims.claims))
    this.#allocations.delete(host)
  }

  onHandled(host: Host, _input: EngineInput, effects: readonly Effect[]): void {
    const allocation = this.#allocations.get(host)
    if (allocation === undefined) return
    for (const effect of effects) {
      if (effect.kind === 'records') this.#hear(host, allocation, effect.changes)
      if (effect.kind === 'complete') {
        allocation.isComplete = true
        allocation.claims.deferToPeers()
        this.#schedule(host)
      }
    }
  }

  #hear(
    host: Host,
    { book, backends }: Allocation,
    changes: readonly (readonly [GossipRecordId, ClusterRecord | undefined])[],
  ): void {
    const before = new Set(backends.values())
    for (const [id, record] of changes) {
      const kind = Number(id.slice(33).split('/', 1)[0])
      const key = id.slice(33 + String(kind).length + 1)
      if (kind === RECORD_KINDS.addressClaim && id.slice(0, 32) !== host.node) {
        this.#hearClaim(book, id, { key, record })
      }
      if (kind !== RECORD_KINDS.backends) continue
      if (record === undefined) backends.delete(id)
      else backends.set(id, key)
    }
    const after = new Set(backends.values())
    const family = 4
    book.want(
      [...after]
        .filter((name) => !before.has(name))
        .map((name) => ({ family, name, isWanted: true })),
    )
    book.want(
      [...before]
        .filter((name) => !after.has(name))
        .map((name) => ({ family, name, isWanted: false })),
    )
  }

  #hearClaim(
    book: VipAllocator,
    id: GossipRecordId,
    { key, record }: { readonly key: string; readonly record: ClusterRecord | undefined },
  ): void {
    const node = id.slice(0, 32) as ClusterRecord['node']
    const [, , name = ''] = /^([46])\/(.+)$/.exec(key) ?? []
    const claim = record && decodeVipClaim(record).claim
    book.claim([{ family: 4, name, node, claim }])
  }

  #schedule(host: Host): void {
    const allocation = this.#allocations.get(host)
    if (allocation === undefined || allocation.isScheduled) return
    allocation.isScheduled = true
    this.#simulation.at(this.#simulation.nowMs + TURN_MS, () => {
      allocation.isScheduled = false
      if (this.#allocations.get(host) === allocation && allocation.isComplete)
        this.#flush(host, allocation)
    })
  }

  #flush(host: Host, { claims }: Allocation): void {
    const wallMs = Math.floor(BEGIN_MS + this.#simulation.nowMs + host.dateOffsetMs)
    claims.flush({ wallMs, isOwnComplete: host.isPublished })
    const records = new Map(claims.records())
    const stale = [...host.own].filter(
      ([id, { kind }]) => kind === RECORD_KINDS.addressClaim && records.get(id) === undefined,
    )
    const gone = stale.map(([id]) => [id, undefined] as const)
    const fresh = [...records].filter(([id, record]) => {
      const own = host.own.get(id)
      return record !== undefined && (own === undefined || !areEqual(own.value, record.value))
    })
    if (gone.length + fresh.length > 0) this.#simulation.publish(host, [...gone, ...fresh])
  }

  /** Runs all allocators, so that expired cooldowns take effect. */
  tick(): void {
    for (const host of this.#allocations.keys()) this.#schedule(host)
  }

  /** Describes the names that have different addresses on different hosts. */
  disagreements(hosts: readonly Host[]): readonly string[] {
    const lines: string[] = []
    for (const name of NAMES) {
      const addresses = hosts.map((host) => this.#allocations.get(host)?.book.addressOf(name, 4))
      const distinct = new Set(addresses)
      if (distinct.size > 1) lines.push(`${name} is at ${[...distinct].join(' and ')}`)
    }
    return lines
  }
}

function areEqual(left: Uint8Array, right: Uint8Array): boolean {
  return Buffer.compare(left, right) === 0
}
