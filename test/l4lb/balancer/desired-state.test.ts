import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import {
  buildServices,
  DesiredState,
  type ServiceChanges,
} from '../../../src/l4lb/balancer/desired-state.ts'
import { AddressPolicy } from '../../../src/l4lb/vips/address-policy.ts'
import { VipQuarantine } from '../../../src/l4lb/vips/address-quarantine.ts'
import type { VipRange } from '../../../src/l4lb/vips/address-space.ts'
import { VipAllocator } from '../../../src/l4lb/vips/allocator.ts'
import type { BackendRecord, BackendRecordKey } from '../../../src/model/backend.ts'
import { familyOf, type Ip } from '../../../src/model/ip.ts'
import { taskKeyOf } from '../../../src/model/task.ts'
import type { Service, ServiceKey, VipOptions } from '../../../src/model/vip.ts'
import { ip, nodeId, port, RULES, record, vip } from '../records.ts'

/** Ranges of three and two addresses, so that names collide and some get no address. */
const RANGES: readonly VipRange[] = [
  { first: ip('11.0.0.0'), last: ip('11.0.0.2') },
  { first: ip('fd01:c::'), last: ip('fd01:c::1') },
]

const anyRecord: fc.Arbitrary<BackendRecord> = fc
  .record({
    vip: fc.oneof(
      fc.constantFrom('/web', 'web', '/a/bc', '/ab/c', '/api', '/db').map((label) => vip(label)),
      fc.constantFrom('/web', '/api').map((label) => vip(label, 'Other')),
      fc.constantFrom('10.1.2.3', '11.0.0.1', 'fd01:c::1').map((label) => vip(label)),
    ),
    vipPort: fc.constantFrom(port(80), port(443)),
    protocol: fc.constantFrom('tcp' as const, 'udp' as const),
    family: fc.constantFrom(4, 4, 6),
    host: fc.integer({ min: 1, max: 3 }),
    weight: fc.constantFrom(1, 0),
    taskKey: fc.constantFrom('t1', 't2').map((id) => taskKeyOf('f', id)),
    isMapped: fc.boolean(),
  })
  .map(({ family, host, isMapped, ...fields }) => {
    const address = fields.vip.kind === 'address' ? familyOf(fields.vip.address) : family
    const nodeIp = ip(`10.0.0.${host}`)
    return record({
      ...fields,
      nodeIp,
      address: address === 4 ? nodeIp : ip(`fd00::${host}`),
      ...(isMapped && address === 4 && { local: { address: ip('9.0.1.5'), port: port(80) } }),
    })
  })

/** Adds or removes a record, or changes this node's address. */
type Step =
  | { readonly record: BackendRecord; readonly isPresent: boolean }
  | { readonly nodeIp: Ip | undefined }

const anyStep: fc.Arbitrary<Step> = fc.oneof(
  { weight: 9, arbitrary: fc.record({ record: anyRecord, isPresent: fc.boolean() }) },
  {
    weight: 1,
    arbitrary: fc.record({ nodeIp: fc.constantFrom(undefined, ip('10.0.0.1'), ip('10.0.0.2')) }),
  },
)

interface Model {
  readonly records: Map<BackendRecordKey, BackendRecord>
  nodeIp: Ip | undefined
}

/** Applies the steps, and returns the record changes among them. */
function apply(batch: readonly Step[], model: Model) {
  const changes: [BackendRecord, boolean][] = []
  for (const step of batch) {
    if ('nodeIp' in step) model.nodeIp = step.nodeIp
    else changes.push([step.record, step.isPresent])
  }
  for (const [each, isPresent] of changes) {
    if (isPresent) model.records.set(each.key, each)
    else model.records.delete(each.key)
  }
  return changes
}

/** Applies service changes, and asserts that none of them is redundant. */
function follow(held: Map<ServiceKey, Service>, changes: ServiceChanges): void {
  for (const [key, service] of changes) {
    expect(held.get(key)).not.toEqual(service)
    if (service === undefined) held.delete(key)
    else held.set(key, service)
  }
}

/** Computes all services from scratch, as a reference. */
function fromScratch(
  records: readonly BackendRecord[],
  nodeIp: Ip | undefined,
): Map<ServiceKey, Service> {
  const groups = Map.groupBy(records, ({ vip: each }) =>
    each.kind === 'named' ? `named:${each.name}` : `address:${each.address}`,
  )
  const services = new Map<ServiceKey, Service>()
  const book = planOf(records)
  // Named VIPs take precedence over literal VIPs.
  for (const group of [...groups.keys()].sort().reverse()) {
    const owned = ownedOf(groups.get(group) ?? [])
    const addressOf = (name: string, family: 4 | 6) => book.addressOf(name, family)
    for (const [key, service] of buildServices(owned, addressOf, { nodeIp })) {
      if (!services.has(key)) services.set(key, service)
    }
  }
  return services
}

function ownedOf(records: readonly BackendRecord[]): readonly BackendRecord[] {
  const claimant = ({ vip: each }: BackendRecord) =>
    each.kind === 'named' ? `${each.rawLabel}@${each.framework}` : ''
  const [owner] = records.map(claimant).sort()
  return records.filter((each) => claimant(each) === owner)
}

/** Allocates addresses from scratch for all names with backends. */
function planOf(records: Iterable<BackendRecord>): VipAllocator {
  const book = new VipAllocator(RANGES)
  book.want(
    [...records].flatMap(({ vip: each, address }) =>
      each.kind === 'named' ? [{ name: each.name, family: familyOf(address), isWanted: true }] : [],
    ),
  )
  return book
}

function sorted<K, V>(entries: Iterable<readonly [K, V]>): Map<K, V> {
  return new Map([...entries].sort(([left], [right]) => (String(left) < String(right) ? -1 : 1)))
}

const SAYING_MOST: readonly (VipOptions | undefined)[] = [
  { algorithm: 'rr', drain: 5 },
  { algorithm: 'maglev', drain: 5 },
  { algorithm: 'maglev' },
  undefined,
]

describe('the desired services of changing records', () => {
  test.for<[string, readonly (VipOptions | undefined)[], VipOptions | undefined, string]>([
    ['no options where no backend has any', [undefined, {}], undefined, ''],
    ['what most use, per option', SAYING_MOST, { algorithm: 'maglev', drain: 5 }, 'algorithm'],
    [
      'the first in the text of what equally many say',
      [{ drain: 'reset' }, { drain: 30 }],
      { drain: 30 },
      'drain',
    ],
  ])('carry %s, and report conflicts while they last', ([, given, options, contested]) => {
    const records = given.map((each, index) =>
      record({ port: port(8000 + index), ...(each && { options: each }) }),
    )
    for (const inSomeOrder of [records, records.toReversed()]) {
      const { desired, change } = start(RANGES)
      expect(change(inSomeOrder, [])[0]?.options).toEqual(options)
      expect(desired.problems.map(({ code, message }) => [code, message])).toEqual(
        contested === '' ? [] : [['VIP_OPTION_CONFLICT', expect.stringContaining(contested)]],
      )
      change([], records.slice(1))
      expect(desired.problems).toEqual([])
    }
  })

  test('always equal the services computed from scratch', () => {
    fc.assert(
      fc.property(fc.array(fc.array(anyStep, { maxLength: 3 }), { maxLength: 25 }), (batches) => {
        const desired = new DesiredState(new VipAllocator(RANGES), RULES)
        const model: Model = { records: new Map(), nodeIp: undefined }
        const held = new Map<ServiceKey, Service>()
        for (const batch of batches) {
          const changes = apply(batch, model)
          follow(held, desired.update(changes, model))
          expect(sorted(held)).toEqual(
            sorted(fromScratch([...model.records.values()], model.nodeIp)),
          )
        }
      }),
      { numRuns: 80 },
    )
  })

  test('report colliding names while the collision lasts', () => {
    const { desired, put } = start(RANGES)
    const slash = record({ vip: vip('/web') })
    const bare = record({ vip: vip('web'), address: ip('10.0.0.2') })
    expect(put([slash, bare], [])).toEqual(['10.0.0.1'])
    expect(desired.problems).toMatchObject([{ code: 'LABEL_COLLISION' }])
    expect(desired.problems[0]?.message).toContain('/web@marathon owns the name')
    expect(put([], [slash])).toEqual(['10.0.0.2'])
    expect(desired.problems).toEqual([])
  })

  test('reject a peer’s literal VIP while its address is reserved', () => {
    const reasons = new Map([['10.1.2.3', 'it belongs to node 10.1.2.3']])
    const rules = { refusalOf: (address: Ip) => reasons.get(address) }
    const desired = new DesiredState(new VipAllocator(RANGES), rules)
    const literal = record({ vip: vip('10.1.2.3') })
    const here = { nodeIp: undefined }
    expect([...desired.update([[literal, true]], here).values()]).toEqual([])
    expect(desired.problems).toMatchObject([{ code: 'VIP_ADDRESS_REFUSED' }])
    reasons.clear()
    const isPolicyChanged = (address: Ip) => address === '10.1.2.3'
    expect([...desired.update([], { ...here, isPolicyChanged }).keys()]).toEqual([
      'tcp/10.1.2.3/80',
    ])
    expect(desired.problems).toEqual([])
  })

  test('reject a peer’s literal VIP on the gossip port, and serve its other ports', () => {
    const rules = new AddressPolicy({ ranges: [], allowed: [], gossipPort: 62501 }, new Table())
    const desired = new DesiredState(new VipAllocator(RANGES), rules)
    const changes = [80, 62501].map(
      (each) => [record({ vip: vip('10.1.2.3'), vipPort: port(each) }), true] as const,
    )
    expect([...desired.update(changes, { nodeIp: undefined }).keys()]).toEqual(['tcp/10.1.2.3/80'])
    expect(desired.problems).toMatchObject([{ message: expect.stringContaining('port 62501') }])
  })

  test('report names without an address', () => {
    const { desired, put } = start(RANGES)
    put(
      ['/a', '/b', '/c', '/d'].map((label) => record({ vip: vip(label) })),
      [],
    )
    expect(desired.problems).toMatchObject([{ code: 'ADDRESS_RANGE_FULL' }])
    expect(desired.problems[0]?.message).toContain('d.marathon')
  })

  test('reject and report a literal VIP at the address of a named VIP', () => {
    const { desired, put } = start([{ first: ip('11.0.0.0'), last: ip('11.0.0.0') }])
    const literal = record({ vip: vip('11.0.0.0'), address: ip('10.0.0.2') })
    expect(put([record()], [])).toEqual(['10.0.0.1'])
    expect(put([literal], [])).toEqual([])
    expect(desired.problems).toMatchObject([{ code: 'VIP_ADDRESS_COLLISION' }])
    expect(put([], [record()])).toEqual(['10.0.0.2'])
    expect(desired.problems).toEqual([])
  })
})

/** Both return the changes: `change` as services, `put` as the first backend of each. */
function start(ranges: readonly VipRange[]) {
  const desired = new DesiredState(new VipAllocator(ranges), RULES)
  const change = (added: readonly BackendRecord[], removed: readonly BackendRecord[]) => {
    const changes = [
      ...added.map((each) => [each, true] as const),
      ...removed.map((each) => [each, false] as const),
    ]
    return [...desired.update(changes, { nodeIp: undefined }).values()]
  }
  const put = (...given: Parameters<typeof change>) =>
    change(...given).map((service) => service?.backends[0]?.address)
  return { desired, change, put }
}

test('a contested name keeps its senior label if the hosts of all labels seem dead', () => {
  const { desired, put } = start(RANGES)
  const senior = record({ reachability: 'dead' })
  const junior = record({ vip: vip('web'), address: ip('10.0.0.2'), reachability: 'dead' })
  expect(put([senior, junior], [])).toEqual(['10.0.0.1'])
  expect(desired.isContested('web.marathon')).toBe(true)
  put([], [junior])
  expect(desired.isContested('web.marathon')).toBe(false)
})

test('the backends of dead hosts have no vote on a VIP’s options', () => {
  const votes = [
    ...[1, 2].map((each) => record({ port: port(each), options: { drain: 9 } })),
    record({ port: port(3), options: { drain: 1 } }),
    ...[4, 5].map((each) =>
      record({ port: port(each), options: { drain: 1 }, reachability: 'dead' }),
    ),
  ]
  expect(start(RANGES).change(votes, [])[0]?.options).toEqual({ drain: 9 })
})

test('a backend on a suspect node is marked as such, which protects its connections', () => {
  const suspect = record({ address: ip('10.0.0.2'), reachability: 'suspect' })
  expect(start(RANGES).change([record(), suspect], [])[0]?.backends[1]).toMatchObject({
    weight: 0,
    drainReason: 'suspect',
  })
})

test.for([
  { owner: 'web.marathon', conflict: undefined, expected: ['11.0.0.1'] },
  { owner: 'api.marathon', conflict: undefined, expected: undefined },
  { owner: 'web.marathon', conflict: 'the LAN', expected: undefined },
])(
  'an idle VIP resolves only to an address that nothing else uses: %o',
  ({ owner, conflict, expected }) => {
    const [name, address, allocator] = ['web.marathon', ip('11.0.0.1'), new VipAllocator(RANGES)]
    const rules = { refusalOf: () => undefined, rangeConflictOf: () => conflict }
    const desired = new DesiredState(allocator, rules, 0, new VipQuarantine([[address, owner]]))
    allocator.claim([
      { name, family: 4, node: nodeId(2), claim: { address, claimedAtMs: 1, releasedAtMs: 2 } },
    ])
    desired.update([], { nodeIp: undefined, moved: [name] })
    expect(desired.idleAddresses.snapshot.rows.get(name)).toEqual(expected)
  },
)
