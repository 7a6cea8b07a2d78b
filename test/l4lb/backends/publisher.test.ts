import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { BackendPublisher } from '../../../src/l4lb/backends/publisher.ts'
import {
  decodeVipClaim,
  encodeVipClaim,
  VipAllocator,
  type VipClaim,
} from '../../../src/l4lb/vips/allocator.ts'
import type { SavedVipClaims } from '../../../src/l4lb/vips/claims.ts'
import { openClaimFile } from '../../../src/l4lb/vips/claims.ts'
import type { BackendRecord } from '../../../src/model/backend.ts'
import { type LocalRecordId, localIdOf, RECORD_KINDS } from '../../../src/model/record.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { ip, nodeId, port, record, vip } from '../records.ts'
import { FakeNode, settled } from '../vips/cluster-nodes.ts'

const RANGES = [
  { first: ip('11.0.0.0'), last: ip('11.0.0.255') },
  { first: ip('fd01:c::'), last: ip('fd01:c::ff') },
]
const COOL_DOWN_MS = 60_000

let clock: VirtualClock
let node: FakeNode

beforeEach(() => {
  clock = new VirtualClock()
})
afterEach(() => node.close())

async function start(saved?: SavedVipClaims): Promise<void> {
  const fields = { number: 1, ranges: RANGES, clock, coolDownMs: COOL_DOWN_MS }
  node = await FakeNode.start(saved ? { ...fields, saved } : fields)
}

/** Starts a node that has these backends and a complete view of the cluster. */
async function serve(...backends: readonly BackendRecord[]): Promise<void> {
  for (const backend of backends) node.set(backend, true)
  node.complete()
  await settled()
}

/** Returns the ids of the published records, for example `6/4/web.marathon`. */
function toldIds(): string[] {
  return [...node.published.keys()].sort()
}

/** Returns the published claim for `web.marathon`. */
function webClaim(): VipClaim | undefined {
  const record = node.published.get(`${RECORD_KINDS.addressClaim}/4/web.marathon` as LocalRecordId)
  return record && decodeVipClaim({ ...record, node: node.id }).claim
}

/** Adds or removes a local backend. */
async function change(backend: BackendRecord, isPresent: boolean): Promise<void> {
  node.set(backend, isPresent)
  await settled()
}

/** Replaces all claims of a peer. */
async function hearClaims(claims: Readonly<Record<string, VipClaim>>): Promise<void> {
  const records = Object.entries(claims).map((claim) => encodeVipClaim(...claim))
  node.gossip.receiveRecords(nodeId(2), new Map(records.map((each) => [localIdOf(each), each])))
  await settled()
}

describe('a node publishes', () => {
  test('one record per VIP, and updates only the record of the VIP that changed', async () => {
    await start()
    await serve(record(), record({ port: port(8081) }), record({ vip: vip('/api') }))
    expect(toldIds()).toEqual([
      '1/tcp/named:/api@marathon:80',
      '1/tcp/named:/web@marathon:80',
      '6/4/api.marathon',
      '6/4/web.marathon',
    ])
    const changes: string[][] = []
    node.publisher?.records.onChange(({ keys }) => changes.push([...keys]))
    await change(record({ port: port(8081) }), false)
    await change({ ...record() }, true) // A different object with equal content.
    expect(changes).toEqual([['1/tcp/named:/web@marathon:80']])
  })

  test('backends immediately, and claims once those of its peers are known', async () => {
    await start()
    node.set(record(), true)
    node.own.update([], true)
    await settled()
    expect(toldIds()).toEqual(['1/tcp/named:/web@marathon:80'])
    expect(node.publisher?.records.snapshot.isComplete).toBe(false)
    node.gossip.records.update([], true)
    await settled()
    expect(toldIds()).toContain('6/4/web.marathon')
    expect(node.publisher?.records.snapshot.isComplete).toBe(true)
  })

  test('no claim for a literal VIP, and one claim per family for a named VIP', async () => {
    await start()
    await serve(record({ vip: vip('10.1.2.3') }), record({ address: ip('fd00::1') }))
    expect(toldIds().filter((id) => id.startsWith('6/'))).toEqual(['6/6/web.marathon'])
  })
})

describe('an address claim', () => {
  test('adopts the address and time of the earliest known claim', async () => {
    await start()
    await hearClaims({ '4/web.marathon': { address: ip('11.0.0.9'), claimedAtMs: 5 } })
    await serve(record())
    expect(webClaim()).toMatchObject({ address: '11.0.0.9', claimedAtMs: 5 })
    await hearClaims({}) // The first claimant is gone, but the name keeps its priority.
    expect(webClaim()).toMatchObject({ address: '11.0.0.9', claimedAtMs: 5 })
  })

  test('moves after a conflict, keeps its time, and logs the move', async () => {
    await start()
    await serve(record())
    const from = node.addresses.addressOf('web.marathon', 4)
    await hearClaims({ '4/other.marathon': { address: ip(String(from)), claimedAtMs: 5 } })
    const to = node.addresses.addressOf('web.marathon', 4)
    expect(to).not.toBe(from)
    expect(node.logged).toEqual([['VIP address changed', { name: 'web.marathon', from, to }]])
    expect(webClaim()).toMatchObject({ address: to, claimedAtMs: clock.wallMs() })
  })

  test('is withdrawn after the cooldown that follows the last backend', async () => {
    await start()
    await serve(record())
    await change(record(), false)
    const releasedAtMs = clock.wallMs()
    expect(webClaim()).toMatchObject({ releasedAtMs })
    await clock.advance(COOL_DOWN_MS - 1)
    expect(toldIds()).toEqual(['6/4/web.marathon'])
    await clock.advance(10_001)
    expect(toldIds()).toEqual([])
    expect(node.saved.size).toBe(0)
  })

  test('becomes active again when a backend returns', async () => {
    await start()
    await serve(record())
    const before = webClaim()
    await change(record(), false)
    await clock.advance(COOL_DOWN_MS / 2)
    await change(record({ port: port(8081) }), true)
    expect(webClaim()).toEqual(before)
    await clock.advance(2 * COOL_DOWN_MS)
    expect(webClaim()).toEqual(before)
  })

  test('survives a restart and takes effect immediately', async () => {
    const address = ip('11.0.0.200')
    await start(new Map([['4/web.marathon', { address, claimedAtMs: 7 }]]))
    expect(node.addresses.addressOf('web.marathon', 4)).toBe(address)
    expect(toldIds()).toEqual([])
    await serve(record())
    expect(webClaim()).toMatchObject({ address, claimedAtMs: 7 })
    expect(node.logged).toEqual([])
  })

  test('from a previous run yields to the current claims of peers', async () => {
    const claims = [
      ['4/web.marathon', { address: ip('11.0.0.200'), claimedAtMs: 7 }],
      ['4/api.marathon', { address: ip('11.0.0.201'), claimedAtMs: 7 }],
    ] as const
    await start(new Map(claims))
    const moved = { address: ip('11.0.0.9'), claimedAtMs: 50 }
    const taken = { address: ip('11.0.0.201'), claimedAtMs: 60 }
    await hearClaims({ '4/web.marathon': moved, '4/db.marathon': taken })
    await serve(record(), record({ vip: vip('/api') }))
    expect(node.addresses.addressOf('web.marathon', 4)).toBe('11.0.0.9')
    expect(node.addresses.addressOf('db.marathon', 4)).toBe('11.0.0.201')
    expect(node.addresses.addressOf('api.marathon', 4)).not.toBe('11.0.0.201')
    expect(webClaim()).toMatchObject(moved)
  })
})

test.for([
  ['4/a.b', '11.0.0.1', 1, 'valid'],
  ['4/a.b', 'fd01:c::1', 1, 'damaged'],
  ['4/a.b', '11.0.0.1', -1, 'damaged'],
  ['4/A b', '11.0.0.1', 1, 'damaged'],
] as const)(
  'a saved claim of %s on %s at %d is %s',
  async ([key, address, claimedAtMs, status]) => {
    const ctx = testContext()
    await openClaimFile(ctx).save([[key, { address, claimedAtMs }]])
    expect(openClaimFile(ctx).status).toBe(status)
  },
)

test('a backend that only its own host can reach is not published, although its VIP is claimed', async () => {
  await start()
  await serve(record({ isHostLocal: true }))
  expect(toldIds()).toEqual([`${RECORD_KINDS.addressClaim}/4/web.marathon`])
  expect([...node.saved.keys()]).toEqual(['4/web.marathon'])
})

test('the records are incomplete while the local backends are, so that peers keep the old ones', async () => {
  await start()
  node.gossip.records.update([], true)
  await settled()
  expect(node.publisher?.records.snapshot.isComplete).toBe(false)
  await serve()
  expect(node.publisher?.records.snapshot.isComplete).toBe(true)
})

test('a node without its file or a peer publishes its backends at once, and then its earlier claims', async () => {
  await start()
  const own = encodeVipClaim('4/web.marathon', { address: ip('11.0.0.77'), claimedAtMs: 1 })
  node.gossip.receiveRecords(node.id, new Map([[localIdOf(own), own]]))
  await hearClaims({ '4/api.marathon': { address: ip('11.0.0.78'), claimedAtMs: 1 } })
  node.own.update([[record().key, record()]], true)
  const { records } = BackendPublisher.start(
    testContext(),
    { addressCoolDownMs: COOL_DOWN_MS },
    {
      localBackends: node.own,
      gossip: Object.assign(node.gossip, { whenJoinSettled: Promise.resolve() }),
      allocator: new VipAllocator(RANGES),
      file: { take: () => undefined, saveSoon: () => undefined },
    },
  )
  const [backends] = records.snapshot.rows.values()
  expect(backends?.kind).toBe(RECORD_KINDS.backends)
  await settled()
  expect([...records.snapshot.rows.values()]).toEqual([backends, own])
})
