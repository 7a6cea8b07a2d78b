import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import {
  hashToOffset,
  toNumericRange,
  type VipRange,
} from '../../../src/l4lb/vips/address-space.ts'
import type { VipClaim } from '../../../src/l4lb/vips/allocator.ts'
import { FamilyAllocator } from '../../../src/l4lb/vips/allocator.ts'
import { familyOf, type Ip, ipFromBigint, ipToBigint } from '../../../src/model/ip.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { ip, nodeId } from '../records.ts'

interface Claim {
  readonly name: string
  readonly node: NodeId
  readonly claim: VipClaim | undefined
}

type Step = Claim | { readonly name: string; readonly isWanted: boolean }

/** The current claims, and the names that need an address. */
interface Model {
  /** By name and node. */
  readonly claims: Map<string, Claim & { readonly claim: VipClaim }>
  readonly wanted: Set<string>
}

function rangeOf(first: Ip, size: number): VipRange {
  return { first, last: addressAt(first, size) }
}

function addressAt(first: Ip, offset: number): Ip {
  return ipFromBigint(ipToBigint(first) + BigInt(offset), familyOf(first))
}

const anyName = fc.nat(11).map((number) => `name-${number}.marathon`)
const anyWish = fc.record({ name: anyName, isWanted: fc.boolean() })

/** Generates a small range and a list of steps. One claimed address lies outside every range. */
const anyCourse = fc
  .tuple(fc.constantFrom(ip('11.0.0.0'), ip('fd01:c::')), fc.nat(9))
  .chain(([first, size]) => {
    const anyClaim: fc.Arbitrary<VipClaim> = fc.record({
      address: fc.nat(10).map((offset) => addressAt(first, offset)),
      claimedAtMs: fc.nat(4),
    })
    const claim = fc.option(anyClaim, { nil: undefined, freq: 4 })
    const anyStep: fc.Arbitrary<Step> = fc.oneof(
      { weight: 1, arbitrary: anyWish },
      { weight: 2, arbitrary: fc.record({ name: anyName, node: fc.nat(3).map(nodeId), claim }) },
    )
    const batches = fc.array(fc.array(anyStep, { maxLength: 4 }), { maxLength: 40 })
    return fc.record({ range: fc.constant(rangeOf(first, size)), batches })
  })

/** Applies a step to both the model and the allocator. */
function take(step: Step, { claims, wanted }: Model, planner: FamilyAllocator): void {
  if ('isWanted' in step) {
    planner.want(step.name, step.isWanted)
    if (step.isWanted) wanted.add(step.name)
    else wanted.delete(step.name)
    return
  }
  const { name, node, claim } = step
  planner.claim(name, node, claim)
  if (claim === undefined) claims.delete(`${name} ${node}`)
  else claims.set(`${name} ${node}`, { ...step, claim })
}

/** Returns the earliest valid claim of each name, in order of priority. */
function bidsOf({ claims }: Model, { first, last }: VipRange): readonly Claim[] {
  const isInside = (address: Ip) =>
    ipToBigint(address) >= ipToBigint(first) && ipToBigint(address) <= ipToBigint(last)
  const valid = [...claims.values()].filter(({ claim }) => isInside(claim.address))
  const rank = ({ name, node, claim }: Claim) => `${claim?.claimedAtMs} ${name} ${node}`
  const sorted = valid.sort((left, right) => (rank(left) < rank(right) ? -1 : 1))
  return sorted.filter((bid, at) => sorted.findIndex(({ name }) => name === bid.name) === at)
}

/** A naive reference implementation. A name without an address maps to undefined. */
function oracle(model: Model, range: VipRange): Map<string, Ip | undefined> {
  const plan = new Map<string, Ip | undefined>()
  const taken = new Set<Ip>()
  const bids = bidsOf(model, range)
  for (const { name, claim } of bids) {
    if (claim === undefined || taken.has(claim.address)) continue
    plan.set(name, claim.address)
    taken.add(claim.address)
  }
  const bidders = bids.map(({ name }) => name)
  const others = [...model.wanted].filter((name) => !bidders.includes(name)).sort()
  const space = toNumericRange(range)
  for (const name of [...bidders, ...others].filter((each) => !plan.has(each))) {
    const candidate = Number(hashToOffset(name, space))
    const size = Number(space.size)
    const addresses = Array.from({ length: size }, (_, probe) =>
      addressAt(range.first, (candidate + probe) % size),
    )
    const free = addresses.find((address) => !taken.has(address))
    plan.set(name, free)
    if (free !== undefined) taken.add(free)
  }
  return plan
}

function hash({ name, node }: Claim, seed: number): number {
  let mixed = seed
  for (const letter of name + node) mixed = Math.imul(mixed ^ letter.charCodeAt(0), 0x01000193)
  return mixed
}

describe('the VIP allocation', () => {
  test('matches the reference implementation after any changes, even in full ranges', () => {
    fc.assert(
      fc.property(anyCourse, ({ range, batches }) => {
        const planner = new FamilyAllocator(range)
        const model: Model = { claims: new Map(), wanted: new Set() }
        let before = new Map<string, Ip | undefined>()
        for (const batch of batches) {
          for (const step of batch) take(step, model, planner)
          const moved = planner.settle()
          const expected = oracle(model, range)
          const names = [...new Set([...before.keys(), ...expected.keys()])]
          for (const name of names) expect(planner.addressOf(name)).toBe(expected.get(name))
          const changed = names.filter((name) => before.get(name) !== expected.get(name))
          expect([...moved].sort()).toEqual(changed.sort())
          const unallocated = [...expected.keys()].filter(
            (name) => expected.get(name) === undefined,
          )
          expect([...planner.unallocated].sort()).toEqual(unallocated.sort())
          before = expected
        }
      }),
      { numRuns: 400 },
    )
  })

  test('is stable when nodes claim their allocated addresses in any order', () => {
    fc.assert(
      fc.property(anyCourse, fc.integer(), ({ range, batches }, seed) => {
        const planner = new FamilyAllocator(range)
        const model: Model = { claims: new Map(), wanted: new Set() }
        for (const step of batches.flat()) take(step, model, planner)
        planner.settle()
        const claim = (name: string, node: NodeId, claimedAtMs: number) => {
          const address = planner.addressOf(name)
          if (address !== undefined) planner.claim(name, node, { address, claimedAtMs })
          expect(planner.settle()).toEqual([])
        }
        const claims = [...model.claims.values()]
        claims.sort((left, right) => hash(left, seed) - hash(right, seed))
        for (const { name, node } of claims) {
          const claimedAtMs = planner.claimOf(name)?.claimedAtMs
          if (claimedAtMs !== undefined) claim(name, node, claimedAtMs)
        }
        const unclaimed = [...model.wanted].filter((name) => planner.claimOf(name) === undefined)
        for (const name of unclaimed) claim(name, nodeId(9), 1000)
      }),
      { numRuns: 200 },
    )
  })

  test('stays within the largest possible range', () => {
    const planner = new FamilyAllocator({
      first: ip('0.0.0.0'),
      last: ip('255.255.255.255'),
    })
    const names = Array.from({ length: 2000 }, (_, index) => `n${index}`)
    for (const name of names) planner.want(name, true)
    expect(planner.settle()).toHaveLength(2000)
    expect(new Set(names.map((name) => planner.addressOf(name))).size).toBe(2000)
    expect(planner.unallocated).toEqual([])
  })
})
