/**
 * Defines how subnet allocations are stored in the allocation store, and the events and actions
 * of the allocator's state machine. Daemons of different versions share the store, so paths and
 * JSON keys must not change.
 *
 * - `vteps/5` records the owner of VTEP address number 5. `subnets/<network id>/5` records the owner
 *   of a network's subnet number 5. The value is `{"node":"<node id>"}`, or `{}` after release.
 * - `nodes/<node id>` is a node's lease, which the node renews by rewriting it. Example:
 *   `{"life":"…","holds":{"vteps":[5],"subnets/<id>":[7]},"frees":{"subnets/<id>":[9]}}`. `holds`
 *   lists the numbers that the node owns or is acquiring, and `frees` those that it is releasing. A
 *   peer adds `"isLapsed":true` when the lease has expired.
 */

import * as v from 'valibot'
import { parseJson } from '../../base/schema.ts'
import type { RangeInUse } from '../../model/cidr.ts'
import type { Network, NetworkId, SubnetKey } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import type { KeyValueStore, VersionedValue } from '../store/store.ts'
import type { SubnetUsage } from './demand.ts'

/** The path, in the allocation store, of the JSON value that defines all overlay networks. */
export const MANIFEST_PATH = 'networks'
/**
 * The path in the allocation store under which each node keeps the lease on its subnets and VTEP
 * address.
 */
export const LEASES_PATH = 'nodes'
/** The path in the allocation store under which the owner of each VTEP address is recorded. */
export const VTEPS_PATH = 'vteps'

/**
 * The path in the allocation store under which the owner of each subnet is recorded, as
 * `subnets/<network id>/<subnet index>`.
 */
export const SUBNETS_PATH = 'subnets'

/** The store's root and its children. */
export const ROOT_PATHS: readonly string[] = [
  '',
  MANIFEST_PATH,
  LEASES_PATH,
  VTEPS_PATH,
  SUBNETS_PATH,
]

/**
 * Returns the store path `subnets/<network id>`. Each record below that path names the node that
 * owns one subnet of the overlay network.
 */
export function subnetsPathOf(network: NetworkId): string {
  return `${SUBNETS_PATH}/${network}`
}

/**
 * The value that replaces the owner's node id in the allocation store when a subnet or VTEP
 * address is released.
 */
export const RELEASED = '{}'

/** Encodes the stored value that marks a node as the owner of a subnet or VTEP address. */
export function encodeOwner(node: NodeId): string {
  return JSON.stringify({ node })
}

const claimSchema = v.object({ node: v.string() })

/**
 * Returns the id of the node that owns a subnet or VTEP address, or undefined if it is released. An
 * unparsable value is returned as is, so that it counts as owned by an unknown node.
 */
export function parseOwner(value: string): string | undefined {
  if (value === RELEASED) return undefined
  return parseJson(claimSchema, value)?.node ?? value
}

/**
 * A set of subnets and VTEP addresses, grouped by address pool. The key names the pool: `vteps` for
 * VTEP addresses, or `subnets/<network id>` for the subnets of one network. The value lists
 * positions within that pool. For example, `vteps` → [5] is the fifth VTEP address.
 */
type IndexesByPool = ReadonlyMap<string, readonly number[]>

/**
 * A node's lease. The subnets and VTEP address that it lists stay allocated to the node for as long
 * as the node renews it.
 */
export interface NodeLease {
  /**
   * A random id that changes each time the host boots. If a node finds an unexpected id in its own
   * lease, another host, such as a cloned VM, is using the same node id.
   */
  readonly instanceId: string
  readonly holds: IndexesByPool
  /**
   * The subnets and VTEP addresses that the node is about to release. If the daemon restarts during
   * the release, this list tells it to finish the release instead of using them again. Writing the
   * list also changes the lease in the store, so a restarted daemon can see that its copy on
   * disk is outdated.
   */
  readonly frees: IndexesByPool
  /**
   * True once a peer has marked the lease as expired. The node's subnets and VTEP address may then
   * be released.
   */
  readonly isExpired: boolean
}

/**
 * Encodes a node's subnet lease as JSON. Equal leases always produce the same string, so the
 * encoded forms can be compared directly.
 */
export function encodeLease({ instanceId, holds, frees, isExpired }: NodeLease): string {
  return JSON.stringify({
    life: instanceId,
    holds: sorted(holds),
    ...(frees.size > 0 ? { frees: sorted(frees) } : {}),
    ...(isExpired ? { isLapsed: true } : {}),
  })
}

function sorted(held: IndexesByPool): Readonly<Record<string, readonly number[]>> {
  const entries = [...held].sort(([left], [right]) => (left < right ? -1 : 1))
  return Object.fromEntries(
    entries.map(([path, numbers]) => [path, numbers.toSorted((a, b) => a - b)]),
  )
}

const indexListSchema = v.pipe(
  v.fallback(v.array(v.unknown()), []),
  v.transform((items) => items.filter((item): item is number => Number.isSafeInteger(item))),
)
const indexesByPoolSchema = v.fallback(v.record(v.string(), indexListSchema), {})

const leaseSchema = v.object({
  life: v.fallback(v.string(), ''),
  holds: indexesByPoolSchema,
  frees: indexesByPoolSchema,
  isLapsed: v.fallback(v.boolean(), false),
})

/** Parses a lease. It never fails: malformed fields and indexes are dropped. */
export function parseLease(value: string): NodeLease {
  const json = parseJson(leaseSchema, value) ?? v.parse(leaseSchema, {})
  return {
    instanceId: json.life,
    holds: new Map(Object.entries(json.holds)),
    frees: new Map(Object.entries(json.frees)),
    isExpired: json.isLapsed,
  }
}

/**
 * A read or write request to the key-value store (ZooKeeper or SQLite) in which nodes reserve
 * subnets and VTEP addresses. `replace` and `remove` succeed only if the stored value still has the
 * given version.
 */
export type StoreRequest =
  | { readonly kind: 'read'; readonly path: string }
  | { readonly kind: 'create'; readonly path: string; readonly value: string }
  | {
      readonly kind: 'replace'
      readonly path: string
      readonly value: string
      readonly version: number
    }
  | { readonly kind: 'remove'; readonly path: string; readonly version: number }

/**
 * Sends a request to the shared store and returns the resulting value. A `remove` request always
 * returns undefined.
 *
 * @throws NavstarError like {@link KeyValueStore}
 */
export async function executeRequest(
  request: StoreRequest,
  store: KeyValueStore,
): Promise<VersionedValue | undefined> {
  switch (request.kind) {
    case 'read':
      return store.read(request.path)
    case 'create':
      return store.create(request.path, request.value)
    case 'replace':
      return store.replace(request.path, request.value, request.version)
    case 'remove':
      await store.remove(request.path, request.version)
      return undefined
  }
}

/**
 * The outcome of a request to the cluster's key-value store. If it is `failed`, a write may or may
 * not have been applied.
 */
export type StoreResponse =
  | { readonly kind: 'done'; readonly claim: VersionedValue | undefined }
  | {
      readonly kind: 'failed'
      readonly retryMs: number
      /** True if the embedded store is down. The node then keeps using its subnets regardless of its lease. */
      readonly isOutage?: boolean
    }

/** A point in time on both the monotonic clock (`nowMs`) and the wall clock, which can jump. */
export interface Instant {
  readonly nowMs: number
  /** Milliseconds since the Unix epoch. */
  readonly wallMs: number
}

/**
 * Returns the time elapsed between two instants, according to the monotonic clock or the wall
 * clock, whichever shows more. The wall clock is needed because the monotonic clock stops while a
 * machine is suspended.
 */
export function elapsedMsBetween(since: Instant, { nowMs, wallMs }: Instant): number {
  return Math.max(nowMs - since.nowMs, wallMs - since.wallMs)
}

/**
 * A request to the cluster's key-value store, with the time at which it was sent. For a lease
 * renewal, the lease duration is counted from that time.
 */
export interface TimedRequest {
  readonly request: StoreRequest
  readonly sentAt: Instant
}

/**
 * This node's last successful write of its subnet lease: the value written and the time. It is
 * saved in `overlay-claims.json`, so its field names must not change.
 */
export interface Renewal {
  readonly claim: VersionedValue
  /**
   * The time at which this node sent its last lease renewal. The lease duration is counted from
   * sending, not from the response, so that this node never considers its lease valid for longer
   * than other nodes do.
   */
  readonly since: Instant
}

/**
 * Identifies a subnet or VTEP address by its address range (`pool`) and its position in that range
 * (`index`).
 */
export interface PoolPosition {
  /**
   * The path in the allocation store that stands for the address range: `vteps` for VTEP
   * addresses, or `subnets/<network id>` for the subnets of an overlay network.
   */
  readonly pool: string
  readonly index: number
}

/** A subnet or VTEP address that this node owns, as saved in `overlay-claims.json`. */
export interface SavedClaim extends PoolPosition {
  readonly version: number
}

/**
 * The copy on local disk of this node's lease, subnets and VTEP address. A restarted daemon can use
 * this copy without contacting the allocation store, unless the host has rebooted.
 */
export interface SavedLease {
  readonly lease: Renewal
  readonly held: readonly SavedClaim[]
}

/** Another node's gossip advertisement of a subnet or VTEP address. */
export interface PeerClaim {
  readonly node: string
  /**
   * True if the advertised subnet has containers in it. For a VTEP address, true if any subnet of
   * the advertising node has containers.
   */
  readonly isUsed: boolean
}

/**
 * Looks up the subnets and VTEP addresses that other nodes announce by gossip. A node uses these
 * announcements to detect outdated ownership records in the allocation store.
 */
export interface PeerClaims {
  /**
   * Lists the nodes on other hosts that announce by gossip that they own the given subnet or VTEP
   * address.
   */
  advertisersOf(id: PoolPosition): readonly PeerClaim[]
  /**
   * Returns true if `node` is a former node id of this host, or the id of an unresponsive machine
   * that previously had this host's IP address.
   */
  isPredecessor(node: string): boolean
}

/** A subnet or VTEP address that is configured in this host's kernel. */
export interface KernelClaim extends PoolPosition {
  /** True if containers on this host depend on the subnet or VTEP address. */
  readonly isUsed: boolean
}

/** An event that the subnet allocation state machine processes. */
export type LeaseEvent =
  /** The address ranges that this host uses for other purposes. No new subnet may overlap them. */
  | { readonly kind: 'host'; readonly rangesInUse: readonly RangeInUse[] }
  /**
   * A timer fired or the address usage of a subnet changed. The event carries the current usage of
   * all subnets.
   */
  | { readonly kind: 'tick'; readonly usage: ReadonlyMap<SubnetKey, SubnetUsage> }
  /**
   * This event carries the allocations that were saved to disk before the daemon restarted. It must
   * precede all other events.
   */
  | { readonly kind: 'restored'; readonly saved: SavedLease }
  /**
   * This event carries the allocations that were saved before the host rebooted. They are used only
   * if the embedded store is down before it has answered once.
   */
  | { readonly kind: 'rebooted'; readonly held: readonly SavedClaim[] }
  /**
   * This event carries the current list of all overlay networks. In the first such event,
   * `inKernel` also lists the subnets and the VTEP address that are already configured in the
   * kernel.
   */
  | {
      readonly kind: 'networks'
      readonly networks: readonly Network[]
      readonly inKernel?: readonly KernelClaim[]
    }
  /**
   * This event signals that the node has waited long enough to learn its peers' subnets by gossip.
   * No subnet or VTEP address is reserved or verified before this event.
   */
  | { readonly kind: 'peers'; readonly peers: PeerClaims }
  /**
   * This node must check again that the allocation store still holds its lease and subnets. The
   * store may have been replaced, for example before a new ZooKeeper session began.
   */
  | { readonly kind: 'verify' }
  /**
   * The result of a `list` action, which reads the ownership records of all subnets or VTEP
   * addresses in one pool from the allocation store. `claims` maps the index of each subnet or
   * address to its record.
   */
  | {
      readonly kind: 'listed'
      readonly pool: string
      readonly claims: ReadonlyMap<string, VersionedValue>
    }
  | {
      readonly kind: 'response'
      readonly request: StoreRequest
      readonly response: StoreResponse
    }

/**
 * An action that the subnet allocation state machine asks its caller to perform. Actions must be
 * performed in order.
 */
export type LeaseAction =
  /**
   * This action saves the node's subnets and VTEP address in `overlay-claims.json`, or deletes that
   * file if `saved` is undefined. It must finish before the next action starts.
   */
  | { readonly kind: 'save'; readonly saved: SavedLease | undefined }
  /**
   * This action sends a request to the store. Only one request is in flight at a time.
   */
  | { readonly kind: 'request'; readonly request: StoreRequest }
  /** This action reports that a subnet or VTEP address of this node now belongs to another node. */
  | { readonly kind: 'lost'; readonly number: PoolPosition }
  /**
   * This action reads from the store which subnets of one network, or which VTEP addresses, are
   * reserved. The read is retried until it succeeds, and its result arrives as a `listed` event.
   */
  | { readonly kind: 'list'; readonly pool: string }
  /**
   * This action reports that the store had lost one of this node's subnet or VTEP address
   * claims, and that the node has written the claim back.
   */
  | { readonly kind: 'repaired'; readonly path: string }
  /** This action reports that all subnets of a network, or all VTEP addresses, are taken. */
  | { readonly kind: 'full'; readonly pool: string }
