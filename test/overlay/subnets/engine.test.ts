import { expect, test } from 'vitest'
import type { Network, SubnetKey } from '../../../src/model/network.ts'
import type { SubnetUsage } from '../../../src/overlay/subnets/demand.ts'
import { LeaseEngine } from '../../../src/overlay/subnets/engine.ts'
import type { LeaseEvent, StoreRequest } from '../../../src/overlay/subnets/schema.ts'
import {
  encodeOwner,
  LEASES_PATH,
  parseLease,
  RELEASED,
  subnetsPathOf,
} from '../../../src/overlay/subnets/schema.ts'
import { documentOf, networkOf, nodeIdOf } from '../cluster.ts'
import { MemoryTree } from '../memory-store.ts'

const SELF = nodeIdOf(0)
/** Each network has 256 subnets. */
const [FULL, ROOMY] = [
  networkOf('full', ['10.1.0.0/16 24']),
  networkOf('roomy', ['10.2.0.0/16 24']),
]

/** An engine whose store requests are executed one at a time by the test. */
class Node {
  readonly tree = new MemoryTree()
  readonly #engine = new LeaseEngine({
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

  constructor(networks: readonly Network[]) {
    this.tree.create('networks', documentOf(networks).text)
    this.handle({ kind: 'peers', peers: { advertisersOf: () => [], isPredecessor: () => false } })
  }

  /** The path of the request in flight. */
  get pendingPath(): string {
    return this.#pending?.path ?? ''
  }

  handle(input: LeaseEvent): void {
    for (const effect of this.#engine.handle(input, { nowMs: this.#nowMs, wallMs: this.#nowMs })) {
      if (effect.kind === 'request') this.#pending = effect.request
    }
  }

  setNetworks(...networks: readonly Network[]): void {
    this.handle({ kind: 'networks', networks })
  }

  tick(): void {
    this.handle({ kind: 'tick', usage: new Map() })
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
    return this.#engine
      .claimedIndexes()
      .some(({ pool, isOpen }) => isOpen && pool === subnetsPathOf(id))
  }

  subnetKeysOf({ id }: Network): SubnetKey[] {
    const claims = this.#engine.claimedIndexes().filter(({ pool }) => pool === subnetsPathOf(id))
    return claims.map(({ index }): SubnetKey => `${id}/${index}`)
  }

  #respond(): void {
    const request = this.#pending
    this.#pending = undefined
    if (request === undefined) {
      this.#nowMs = Math.max(this.#nowMs, this.#engine.nextDueMs)
      this.tick()
    } else if (this.isRefused(request.path)) {
      this.handle({ kind: 'response', request, response: { kind: 'failed', retryMs: 100 } })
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

test('a search in a full network does not delay another network', () => {
  const node = new Node([FULL, ROOMY])
  for (let index = 0; index < 256; index++) {
    node.tree.create(`${subnetsPathOf(FULL.id)}/${index}`, encodeOwner(nodeIdOf(1)))
  }
  node.setNetworks(FULL, ROOMY)
  expect(node.respondUntil(() => node.hasBlockOf(ROOMY))).toBeLessThan(20)
})

test('a peer’s advertisement alone does not make a node release its empty subnet', () => {
  const node = new Node([ROOMY])
  node.setNetworks(ROOMY)
  node.respondUntil(() => node.hasBlockOf(ROOMY))
  const advertisersOf = () => [{ node: nodeIdOf(9), isUsed: true }]
  node.handle({ kind: 'peers', peers: { advertisersOf, isPredecessor: () => false } })
  const empty = { used: 0, leaked: 0, free: 253 } as SubnetUsage
  const usage = new Map(node.subnetKeysOf(ROOMY).map((key) => [key, empty]))
  node.handle({ kind: 'tick', usage })
  expect(node.hasBlockOf(ROOMY)).toBe(true)
})

test('failing requests for one network do not block claims in another', () => {
  const node = new Node([FULL, ROOMY])
  node.isRefused = (path) => path.startsWith(subnetsPathOf(FULL.id))
  node.setNetworks(FULL, ROOMY)
  expect(node.respondUntil(() => node.hasBlockOf(ROOMY))).toBeLessThan(30)
  node.isRefused = () => false
  expect(node.respondUntil(() => node.hasBlockOf(FULL))).toBeLessThan(30)
})

test('releases an unconfirmed subnet of a removed network without using it', () => {
  const node = new Node([ROOMY])
  node.setNetworks(FULL, ROOMY)
  node.respondUntil(() => node.hasBlockOf(ROOMY))
  node.respondUntil(() => node.hasBlockOf(FULL), 50)
  expect(node.hasBlockOf(FULL)).toBe(false)
  const leases = [...node.tree.readAll(subnetsPathOf(FULL.id)).values()]
  expect(leases.map(({ value }) => value)).toEqual([RELEASED])
})

test('releases a subnet whose network is removed while the claim is in flight', () => {
  const node = new Node([ROOMY])
  const pool = subnetsPathOf(ROOMY.id)
  for (let index = 0; index < 256; index++) node.tree.create(`${pool}/${index}`, RELEASED)
  node.setNetworks(ROOMY)
  const isTaking = () =>
    node.pendingPath.startsWith(pool) && node.tree.read(node.pendingPath) !== undefined
  node.respondUntil(isTaking)
  node.respondUntil(() => false, 2) // The claim exists as released, so the next request replaces it.
  expect(node.pendingPath).toMatch(pool)
  node.setNetworks()
  node.tick()
  node.respondUntil(() => false, 20)
  const held = [...node.tree.readAll(pool).values()].filter(({ value }) => value !== RELEASED)
  expect(held).toEqual([])
})
