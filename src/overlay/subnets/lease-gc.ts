/**
 * Releases the subnets and VTEP addresses of nodes that are gone, and the subnets of removed
 * networks.
 *
 * Each node holds its subnets and VTEP address under a lease, which it renews in the allocation
 * store. An abandoned lease is cleaned up in two steps:
 *
 * - If a node is unreachable and has not renewed its lease for the whole lease duration, another
 *   node marks the lease as expired.
 * - A quarter of the lease duration later, the subnets and VTEP address are released.
 *
 * Every write is a compare-and-set. If the node comes back during the clean-up, it can therefore
 * keep any subnet or address that has not been released yet.
 */

import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { runLoop } from '../../base/health.ts'
import type { Log } from '../../base/log.ts'
import { type BackoffPolicy, nextBackoffMs } from '../../base/random.ts'
import type { Table } from '../../base/table.ts'
import type { Network, NetworkName } from '../../model/network.ts'
import type { Member, NodeId } from '../../model/node.ts'
import type { OverlayOptions } from '../config.ts'
import { deleteOrphanSubnets } from '../networks/networks.ts'
import type { KeyValueStore, VersionedValue } from '../store/store.ts'
import {
  encodeLease,
  executeRequest,
  LEASES_PATH,
  parseLease,
  parseOwner,
  RELEASED,
  type StoreRequest,
} from './schema.ts'

/**
 * The number of nodes that scan for expired leases. It is small, because reading thousands of
 * leases puts load on the store.
 */
const COLLECTOR_COUNT = 3
/**
 * The backoff between attempts to delete the subnet records of a removed overlay network. Deletion
 * must wait until every node has released its subnets. For a failed node, that takes until its
 * lease expires.
 */
const SWEEP_WAIT: BackoffPolicy = { baseMs: 500, maxMs: 300_000 }

const RETRY_MS = 2000

interface CollectorDependencies {
  readonly self: NodeId
  readonly members: Table<NodeId, Member>
  readonly store: KeyValueStore
  readonly networks: Table<NetworkName, Network>
}

/**
 * Releases the subnets and VTEP addresses of nodes whose lease has expired, and deletes the subnet
 * records of removed networks. Every node runs this class, but it is active only on the three
 * running nodes with the lowest node ids.
 */
export class LeaseCollector {
  readonly #ctx: DaemonContext
  readonly #deps: CollectorDependencies
  readonly #log: Log
  readonly #expiry: LeaseExpiry

  constructor(ctx: DaemonContext, { leaseMs }: OverlayOptions, deps: CollectorDependencies) {
    this.#ctx = ctx
    this.#deps = deps
    this.#log = ctx.log.child('overlay')
    this.#expiry = new LeaseExpiry(deps.self, leaseMs)
  }

  start(): void {
    const { clock } = this.#ctx
    const pause = (signal: AbortSignal, failures: number) =>
      clock.sleep(
        Math.min(this.#expiry.scanIntervalMs, failures > 0 ? RETRY_MS : Number.POSITIVE_INFINITY),
        { signal },
      )
    runLoop(
      this.#ctx,
      { code: 'LEASE_CLEANUP_FAILED', subject: 'lost nodes', pause, isDeferred: true },
      () => this.#isCollector() && this.#expireLeases(),
    )
    this.#sweepNetworks()
  }

  /**
   * Periodically checks whether all nodes have released their subnets of a removed overlay network.
   * If so, it deletes the network's subnet records, which makes its address range reusable.
   */
  #sweepNetworks(): void {
    const { clock, random, scope } = this.#ctx
    const { store, networks } = this.#deps
    const wakeup = new Wakeup()
    let tries = 0
    scope.defer(
      networks.onChange(() => {
        tries = 0
        wakeup.wake()
      }),
    )
    const pause = (signal: AbortSignal, failures: number) => {
      const timeoutMs = failures > 0 ? RETRY_MS : nextBackoffMs(SWEEP_WAIT, tries++, random)
      return wakeup.wait({ signal, limit: { clock, timeoutMs } })
    }
    runLoop(
      this.#ctx,
      { code: 'LEASE_CLEANUP_FAILED', subject: 'removed networks', pause, isDeferred: true },
      () => this.#isCollector() && deleteOrphanSubnets(store),
    )
  }

  /**
   * Returns true if this node is responsible for cleaning up expired subnet leases. Only the three
   * running nodes with the lowest node ids do this.
   */
  #isCollector(): boolean {
    const { self, members } = this.#deps
    const before = [...members.snapshot.rows.values()].filter(({ id, state }) => {
      return state === 'alive' && id < self
    })
    return before.length < COLLECTOR_COUNT
  }

  async #expireLeases(): Promise<void> {
    const { store, members } = this.#deps
    const leases = await store.readAll(LEASES_PATH)
    const isReachable = (node: NodeId) => {
      const state = members.snapshot.rows.get(node)?.state
      return state === 'alive' || state === 'unmanaged' || state === 'suspect'
    }
    const transactions = this.#expiry.scan({ leases, isReachable }, this.#ctx.clock.nowMs())
    for (const transaction of transactions) await this.#execute(transaction)
  }

  async #execute(transaction: CleanupSteps): Promise<void> {
    for (let step = transaction.next(); step.done !== true; ) {
      const { value: request } = step
      const stored = await executeRequest(request, this.#deps.store)
      if (request.kind !== 'read')
        this.#log.info('released a claim of a lost node', { path: request.path })
      step = transaction.next(stored)
    }
  }
}

/**
 * The subnet leases of all nodes, and a function that reports whether a node is reachable. A lease
 * expires only if it is not renewed and its node is unreachable.
 */
export interface LeaseView {
  /** The subnet lease of each node as read from the allocation store, by node id. */
  readonly leases: ReadonlyMap<string, VersionedValue>
  /** Returns true if gossip lists the node as alive or suspect. */
  readonly isReachable: (node: NodeId) => boolean
}

/**
 * A generator for the store requests that clean up one expired subnet lease. The caller executes
 * each yielded request and passes the response back in. The requests are not a transaction, and the
 * generator stops early if the lease's node returns.
 */
export type CleanupSteps = Generator<StoreRequest, void, VersionedValue | undefined>

/**
 * The subnet lease of an unreachable node, and the time since which that lease has not been
 * renewed.
 */
interface ObservedLease {
  readonly claim: VersionedValue
  readonly sinceMs: number
}

/**
 * Detects subnet leases that their nodes have stopped renewing. It measures on the local clock how
 * long each lease has stayed unchanged, so the nodes' clocks need not be synchronized.
 */
export class LeaseExpiry {
  readonly #self: NodeId
  readonly #leaseMs: number
  readonly #seen = new Map<string, ObservedLease>()
  #lastScanMs = Number.NEGATIVE_INFINITY

  constructor(self: NodeId, leaseMs: number) {
    this.#self = self
    this.#leaseMs = leaseMs
  }

  get scanIntervalMs(): number {
    return this.#leaseMs / 24
  }

  /**
   * Finds the subnet leases of unreachable nodes that have not been renewed for too long. Returns
   * the store requests that mark such a lease as expired, or that release its subnets if it is
   * already marked. `nowMs` must come from a monotonic clock.
   */
  scan({ leases, isReachable }: LeaseView, nowMs: number): readonly CleanupSteps[] {
    // If this node has not read the subnet leases for several scan intervals, restart the expiry
    // timer of every lease. The cause may have been a store outage, during which other nodes
    // could not renew their leases either.
    if (nowMs - this.#lastScanMs > 3 * this.scanIntervalMs) this.#seen.clear()
    this.#lastScanMs = nowMs
    for (const node of this.#seen.keys()) if (!leases.has(node)) this.#seen.delete(node)
    return [...leases].flatMap(([name, claim]) => {
      const node = name as NodeId
      const seen = this.#seen.get(node)
      const isQuiet = node !== this.#self && !isReachable(node) && isSame(claim, seen?.claim)
      if (seen === undefined || !isQuiet) {
        this.#seen.set(node, { claim, sinceMs: nowMs })
        return []
      }
      const ageMs = nowMs - seen.sinceMs
      if (parseLease(claim.value).isExpired)
        return ageMs < this.#leaseMs / 4 ? [] : freeClaims(node, claim)
      return ageMs < this.#leaseMs ? [] : markExpired(node, claim)
    })
  }
}

/**
 * Marks an unreachable node's subnet lease as expired in the allocation store. If that node
 * returns, its next renewal fails the compare-and-set, and it rechecks which subnets it still owns.
 */
function* markExpired(node: NodeId, { value, version }: VersionedValue): CleanupSteps {
  const expired = encodeLease({ ...parseLease(value), isExpired: true })
  yield { kind: 'replace', path: `${LEASES_PATH}/${node}`, value: expired, version }
}

/** Releases every subnet and VTEP address that an expired lease lists, then removes the lease. */
function* freeClaims(node: NodeId, lease: VersionedValue): CleanupSteps {
  const leasePath = `${LEASES_PATH}/${node}`
  const { holds, frees } = parseLease(lease.value)
  for (const [pool, numbers] of [...holds, ...frees]) {
    for (const number of numbers) {
      const path = `${pool}/${number}`
      const claim = yield { kind: 'read', path }
      if (claim === undefined || parseOwner(claim.value) !== node) continue
      // Reread the expired lease before each release of a subnet or VTEP address. A changed lease
      // means that its owner is running again, so stop.
      //
      // The owner could also return just after this check. If it then reserves the subnet again,
      // the compare-and-set below fails, and the owner keeps the subnet.
      if (!isSame(lease, yield { kind: 'read', path: leasePath })) return
      yield { kind: 'replace', path, value: RELEASED, version: claim.version }
    }
  }
  yield { kind: 'remove', path: leasePath, version: lease.version }
}

function isSame(left: VersionedValue, right: VersionedValue | undefined): boolean {
  return left.version === right?.version && left.value === right.value
}
