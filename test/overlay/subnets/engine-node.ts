import { expect } from 'vitest'
import type { Network, SubnetKey } from '../../../src/model/network.ts'
import type { SubnetUsage } from '../../../src/overlay/subnets/demand.ts'
import { LeaseEngine } from '../../../src/overlay/subnets/engine.ts'
import {
  encodeOwner,
  LEASES_PATH,
  type LeaseAction,
  type LeaseEvent,
  type PeerClaim,
  type PoolPosition,
  parseLease,
  type SavedLease,
  type StoreRequest,
  subnetsPathOf,
} from '../../../src/overlay/subnets/schema.ts'
import { documentOf, nodeIdOf } from '../cluster.ts'
import { MemoryTree } from '../memory-store.ts'

const SELF = nodeIdOf(0)

interface StartOptions {
  readonly tree?: MemoryTree
  readonly firstEvent?: LeaseEvent
  /** False if the peers' advertisements have not arrived yet. */
  readonly hasPeers?: boolean
}

/** An engine whose store requests are executed one at a time by the test. */
export class EngineNode {
  readonly tree: MemoryTree
  readonly engine: LeaseEngine = new LeaseEngine({
    node: SELF,
    instanceId: 'first',
    leaseMs: 86_400_000,
    surplusGraceMs: 600_000,
    vtepIndexes: [{ first: 1, count: 6 }],
  })
  #nowMs = 0
  #pending: StoreRequest | undefined
  /** Selects the paths for which store requests fail. */
  isRefused: (path: string) => boolean = () => false

  /** True if failed requests count as an outage of the embedded store. */
  isStoreEmbedded = false
  readonly actions: LeaseAction[] = []
  /** The peers that advertise each claim, by its path. */
  readonly advertisers: Map<string, readonly PeerClaim[]> = new Map()
  readonly usage: Map<SubnetKey, SubnetUsage> = new Map()
  predecessor: string | undefined

  constructor(
    networks: readonly Network[],
    { tree = new MemoryTree(), firstEvent, hasPeers = true }: StartOptions = {},
  ) {
    this.tree = tree
    this.tree.create('networks', documentOf(networks).text)
    if (firstEvent !== undefined) this.handle(firstEvent)
    if (hasPeers) this.loadPeers()
  }

  loadPeers(): void {
    const advertisersOf = (claim: PoolPosition) => this.advertisers.get(pathOf(claim)) ?? []
    const isPredecessor = (node: string) => node === this.predecessor
    this.handle({ kind: 'peers', peers: { advertisersOf, isPredecessor } })
  }

  /** The paths of the claims that the node uses. */
  get held(): string[] {
    return this.engine.claimedIndexes().map(pathOf).sort()
  }

  /** The paths of the claims that new containers may use. */
  get open(): string[] {
    return this.engine
      .claimedIndexes()
      .filter(({ isOpen }) => isOpen)
      .map(pathOf)
      .sort()
  }

  get lost(): string[] {
    return this.actions.flatMap((action) => (action.kind === 'lost' ? pathOf(action.number) : []))
  }

  /** The content of the node's state file. */
  get saved(): SavedLease | undefined {
    return this.actions.findLast((action) => action.kind === 'save')?.saved
  }

  get isFresh(): boolean {
    return this.engine.isFresh({ nowMs: this.#nowMs, wallMs: this.#nowMs })
  }

  /** Executes requests until the engine sends no more. */
  settle(): void {
    expect(this.respondUntil(() => this.#pending === undefined)).toBeLessThan(100)
  }

  /** Moves the time forward in one step, and executes the requests that are then due. */
  pass(durationMs: number): void {
    this.#nowMs += durationMs
    this.tick()
    this.settle()
  }

  /** Starts a new session with the store, in which the engine checks its lease and claims. */
  reconnect(): void {
    this.handle({ kind: 'verify' })
    this.settle()
  }

  /** Applies the request in flight, but reports a failure to the engine. */
  loseResponse(): void {
    const request = this.#pending
    if (request === undefined) throw new Error('no request is in flight')
    this.#pending = undefined
    this.tree.execute(request)
    this.handle({ kind: 'response', request, response: { kind: 'failed', retryMs: 100 } })
  }

  /** The path of the request in flight. */
  get pendingPath(): string {
    return this.#pending?.path ?? ''
  }

  handle(input: LeaseEvent): void {
    for (const effect of this.engine.handle(input, { nowMs: this.#nowMs, wallMs: this.#nowMs })) {
      this.actions.push(effect)
      if (effect.kind === 'request') this.#pending = effect.request
    }
  }

  setNetworks(...networks: readonly Network[]): void {
    this.handle({ kind: 'networks', networks })
  }

  tick(): void {
    this.handle({ kind: 'tick', usage: this.usage })
  }

  /**
   * Executes requests until `isDone` returns true. Returns their number, or `limit` if it never
   * does.
   */
  respondUntil(isDone: () => boolean, limit = 100): number {
    for (let count = 0; count < limit; count++) {
      if (isDone()) return count
      this.#respond()
    }
    return limit
  }

  /** Returns true if addresses of the network can be assigned. */
  hasBlockOf({ id }: Network): boolean {
    return this.engine
      .claimedIndexes()
      .some(({ pool, isOpen }) => isOpen && pool === subnetsPathOf(id))
  }

  subnetKeysOf({ id }: Network): SubnetKey[] {
    const claims = this.engine.claimedIndexes().filter(({ pool }) => pool === subnetsPathOf(id))
    return claims.map(({ index }): SubnetKey => `${id}/${index}`)
  }

  #respond(): void {
    const request = this.#pending
    this.#pending = undefined
    if (request === undefined) {
      this.#nowMs = Math.max(this.#nowMs, this.engine.nextDueMs)
      this.tick()
    } else if (this.isRefused(request.path)) {
      const response = { kind: 'failed', retryMs: 100, isOutage: this.isStoreEmbedded } as const
      this.handle({ kind: 'response', request, response })
    } else {
      this.#expectListed(request)
      const claim = this.tree.execute(request)
      this.handle({ kind: 'response', request, response: { kind: 'done', claim } })
    }
  }

  /** A claim must be listed in the lease before it is written. */
  #expectListed(request: StoreRequest): void {
    if (!('value' in request) || request.value !== encodeOwner(SELF)) return
    const lease = this.tree.read(`${LEASES_PATH}/${SELF}`)
    const [pool, index] = splitPath(request.path)
    expect(parseLease(lease?.value ?? '').holds.get(pool)).toContain(index)
  }
}

function splitPath(path: string): [pool: string, index: number] {
  const slash = path.lastIndexOf('/')
  return [path.slice(0, slash), Number(path.slice(slash + 1))]
}

function pathOf({ pool, index }: PoolPosition): string {
  return `${pool}/${index}`
}
