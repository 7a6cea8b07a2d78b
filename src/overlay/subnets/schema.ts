/**
 * The paths and values that subnet allocation uses in the shared store, and the events and actions
 * of its state machine. Daemons of different versions share the store, so paths and JSON keys must
 * not change.
 *
 * - `vteps/5` and `blocks/<network id>/5` are claims on a VTEP index and a subnet index. The value
 *   is `{"node":"<node id>"}`, or `{}` once released.
 * - `nodes/<node id>` is the node's lease, renewed by rewriting it. It lists the indexes that the
 *   node has claimed, is claiming or is releasing:
 *   `{"life":"…","holds":{"vteps":[5],"blocks/<id>":[7]},"frees":{"blocks/<id>":[9]}}`. A peer adds
 *   `"isLapsed":true` when the lease has expired.
 */
import * as v from 'valibot'
import { parseJson } from '../../base/schema.ts'
import type { Network, NetworkId, SubnetKey } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import type { KeyValueStore, VersionedValue } from '../store/store.ts'
import type { SubnetAddressUsage } from './demand.ts'

/** The path, in the cluster's database, of the JSON value that defines all overlay networks. */
export const NETWORK_DEFINITIONS_STORE_PATH = 'networks'
/**
 * The path in the cluster's database under which each node keeps the lease on its subnets and VTEP
 * address.
 */
export const NODE_LEASES_STORE_PATH = 'nodes'
/** The path in the cluster's database under which the owner of each VTEP address is recorded. */
export const VTEP_OWNERS_STORE_PATH = 'vteps'

/**
 * The path in the cluster's database under which the owner of each subnet is recorded, as
 * `blocks/<network id>/<subnet index>`.
 */
export const SUBNET_OWNERS_STORE_PATH = 'blocks'

/**
 * Returns the path in the cluster's database under which the owners of one network's subnets are
 * recorded.
 */
export function buildSubnetOwnersStorePath(network: NetworkId): string {
  return `${SUBNET_OWNERS_STORE_PATH}/${network}`
}

/**
 * The value that replaces the owner's node id in the cluster's database when a subnet or VTEP
 * address is released.
 */
export const RELEASED_ALLOCATION_MARKER = '{}'

/** Encodes the stored value that marks a node as the owner of a subnet or VTEP address. */
export function encodeAllocationOwner(node: NodeId): string {
  return JSON.stringify({ node })
}

const claimSchema = v.object({ node: v.string() })

/**
 * Returns the id of the node that owns a subnet or VTEP address, or undefined if it is released. An
 * unparsable value is returned as is, so that it counts as owned by an unknown node.
 */
export function parseAllocationOwner(value: string): string | undefined {
  if (value === RELEASED_ALLOCATION_MARKER) return undefined
  return parseJson(claimSchema, value)?.node ?? value
}

/**
 * Lists subnets and VTEP addresses by their index within their address range. The map key is
 * `vteps` for VTEP addresses, or `blocks/<network id>` for subnets. For example, `vteps` → [5] is
 * the fifth VTEP address.
 */
type IndexesByPool = ReadonlyMap<string, readonly number[]>

/**
 * A node's lease. The subnets and VTEP address that it lists stay allocated to the node for as long
 * as the node renews it.
 */
export interface NodeSubnetLease {
  /**
   * A random id that changes at each boot. An unexpected value reveals that another host, such as a
   * cloned VM, uses the same node id.
   */
  readonly instanceId: string
  readonly holds: IndexesByPool
  /**
   * The subnets and VTEP addresses that the node is about to release. It lists them here before
   * releasing them, so that a daemon that restarts midway finishes the release instead of using
   * them again. Listing them also changes the lease, which shows a restarted daemon that its copy
   * on disk is outdated.
   */
  readonly frees: IndexesByPool
  /**
   * True once a peer has marked the lease as expired. The node's subnets and VTEP address may then
   * be released.
   */
  readonly isExpired: boolean
}

/** Encodes a lease deterministically, so that leases can be compared as strings. */
export function encodeLease({ instanceId, holds, frees, isExpired }: NodeSubnetLease): string {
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
export function parseLease(value: string): NodeSubnetLease {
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
export type KeyValueStoreRequest =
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
export async function executeKeyValueStoreRequest(
  request: KeyValueStoreRequest,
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
export type KeyValueStoreResponse =
  | { readonly kind: 'done'; readonly claim: VersionedValue | undefined }
  | { readonly kind: 'failed'; readonly retryMs: number }

/** A point in time on both the monotonic clock (`nowMs`) and the wall clock, which can jump. */
export interface MonotonicAndWallTime {
  readonly nowMs: number
  /** Milliseconds since the Unix epoch. */
  readonly wallMs: number
}

/**
 * Returns the time elapsed between two instants, according to the monotonic clock or the wall
 * clock, whichever shows more. The wall clock is needed because the monotonic clock stops while a
 * machine is suspended.
 */
export function computeElapsedMs(
  since: MonotonicAndWallTime,
  { nowMs, wallMs }: MonotonicAndWallTime,
): number {
  return Math.max(nowMs - since.nowMs, wallMs - since.wallMs)
}

/**
 * A request to the cluster's key-value store, with the time at which it was sent. For a lease
 * renewal, the lease duration is counted from that time.
 */
export interface TimestampedKeyValueRequest {
  readonly request: KeyValueStoreRequest
  readonly sentAt: MonotonicAndWallTime
}

/**
 * This node's last successful write of its subnet lease: the value written and the time. It is
 * saved in `overlay-claims.json`, so its field names must not change.
 */
export interface LastLeaseRenewal {
  readonly claim: VersionedValue
  /**
   * The time at which this node sent its last lease renewal. The lease duration is counted from
   * sending, not from the response, so that this node never considers its lease valid for longer
   * than other nodes do.
   */
  readonly since: MonotonicAndWallTime
}

/**
 * Identifies a subnet or VTEP address by its address range (`pool`) and its position in that range
 * (`index`).
 */
export interface SubnetOrVtepId {
  /**
   * The path in the cluster's database that stands for the address range: `vteps` for VTEP
   * addresses, or `blocks/<network id>` for the subnets of an overlay network.
   */
  readonly pool: string
  readonly index: number
}

/** A subnet or VTEP address that this node owns, as saved in `overlay-claims.json`. */
export interface SavedSubnetOrVtepAllocation extends SubnetOrVtepId {
  readonly version: number
}

/**
 * This node's lease, subnets and VTEP address as saved on disk. A restarted daemon can use them
 * without contacting the store, unless the host has rebooted.
 */
export interface SavedLeaseAndAllocations {
  readonly lease: LastLeaseRenewal
  readonly held: readonly SavedSubnetOrVtepAllocation[]
}

/** Another node's gossip advertisement of a subnet or VTEP address. */
export interface PeerAdvertisement {
  readonly node: string
  /** True if the subnet has containers. A VTEP address counts as used if any subnet has. */
  readonly isUsed: boolean
}

/** The gossip data with which a node detects that the store's claims are outdated. */
export interface PeerClaims {
  /** Lists the nodes on other hosts that advertise a subnet or VTEP address. */
  advertisersOf(id: SubnetOrVtepId): readonly PeerAdvertisement[]
  /** Returns true if the node id is an earlier identity of this host or of its underlay address. */
  isPredecessor(node: string): boolean
}

/** A subnet or VTEP address that is configured in this host's kernel. */
export interface SubnetOrVtepInKernel extends SubnetOrVtepId {
  /** True if containers depend on it. */
  readonly isUsed: boolean
}

/** An event that the subnet allocation state machine processes. */
export type SubnetAllocatorEvent =
  /**
   * A timer fired or the address usage of a subnet changed. The event carries the current usage of
   * all subnets.
   */
  | { readonly kind: 'tick'; readonly usage: ReadonlyMap<SubnetKey, SubnetAddressUsage> }
  /**
   * This event carries the allocations that were saved to disk before the daemon restarted. It must
   * precede all other events.
   */
  | { readonly kind: 'restored'; readonly saved: SavedLeaseAndAllocations }
  /**
   * This event carries the current list of all overlay networks. The first one also lists the
   * allocations that were found in the kernel.
   */
  | {
      readonly kind: 'networks'
      readonly networks: readonly Network[]
      readonly inKernel?: readonly SubnetOrVtepInKernel[]
    }
  /** Gossip has had time to load. No claim is made or checked before this event. */
  | { readonly kind: 'peers'; readonly peers: PeerClaims }
  /** The store may have been replaced, for example because a new session has begun. */
  | { readonly kind: 'verify' }
  /** This event answers a `list` action with the value of each claim, by index. */
  | {
      readonly kind: 'listed'
      readonly pool: string
      readonly claims: ReadonlyMap<string, VersionedValue>
    }
  | {
      readonly kind: 'response'
      readonly request: KeyValueStoreRequest
      readonly response: KeyValueStoreResponse
    }

/**
 * An action that the subnet allocation state machine asks its caller to perform. Actions must be
 * performed in order.
 */
export type SubnetAllocatorAction =
  /**
   * This action saves the node's subnets and VTEP address in `overlay-claims.json`, or deletes that
   * file if `saved` is undefined. It must finish before the next action starts.
   */
  | { readonly kind: 'save'; readonly saved: SavedLeaseAndAllocations | undefined }
  /**
   * This action sends a request to the shared database. Only one request is in flight at a time.
   */
  | { readonly kind: 'request'; readonly request: KeyValueStoreRequest }
  /** This action reports that a subnet or VTEP address of this node now belongs to another node. */
  | { readonly kind: 'lost'; readonly number: SubnetOrVtepId }
  /** This action reads all claims of a pool. It is retried until a `listed` event answers it. */
  | { readonly kind: 'list'; readonly pool: string }
  /** This action reports that the node has written a claim that the store had lost. */
  | { readonly kind: 'repaired'; readonly path: string }
  /** This action reports that all subnets of a network, or all VTEP addresses, are taken. */
  | { readonly kind: 'full'; readonly pool: string }
