import { Registry } from 'prom-client'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { withHealth } from '../../src/base/health.ts'
import { silentLog } from '../../src/base/log.ts'
import { seededRandom } from '../../src/base/random.ts'
import { Scope } from '../../src/base/scope.ts'
import { Table } from '../../src/base/table.ts'
import { startBalancer } from '../../src/l4lb/balancer/balancer.ts'
import { L4LB_DEFAULTS } from '../../src/l4lb/config.ts'
import type { RunningBalancer } from '../../src/l4lb/l4lb.ts'
import { AddressPolicy, type ReservedRanges } from '../../src/l4lb/vips/address-policy.ts'
import { cidrToVipRange } from '../../src/l4lb/vips/address-space.ts'
import { VipAllocator } from '../../src/l4lb/vips/allocator.ts'
import type { BackendRecord, BackendRecordKey } from '../../src/model/backend.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { ServiceKey } from '../../src/model/vip.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { FakeEbpf, RANGES } from './dataplane/fake-ebpf.ts'
import { ip, nodeId, RULES, record, vip } from './records.ts'

let clock: VirtualClock
let kernel: FakeEbpf
let records: Table<BackendRecordKey, BackendRecord>
let scope: Scope
let nodeIp: Ip | undefined

beforeEach(() => {
  clock = new VirtualClock()
  kernel = new FakeEbpf()
  records = new Table()
  nodeIp = ip('10.0.0.1')
  scope = new Scope((error) => {
    throw error
  })
})
afterEach(() => scope.close())

/** Starts a new balancer, as a restarted daemon does. */
async function start(
  addresses = new VipAllocator(RANGES.map(cidrToVipRange)),
  rules = RULES,
  dataplane = kernel.dataplane(),
): Promise<RunningBalancer> {
  const ctx = withHealth({
    clock,
    random: seededRandom(1),
    log: silentLog,
    scope,
    registry: new Registry(),
  })
  const l4lb = startBalancer(ctx, L4LB_DEFAULTS, {
    problems: () => [],
    dataplane,
    records,
    nodeIp: () => nodeIp,
    allocator: addresses,
    policy: rules,
    listProjects: () => new Set(['shop']),
  })
  await clock.advance(0)
  return l4lb
}

function put(...given: readonly BackendRecord[]): void {
  records.replace(new Map(given.map((each) => [each.key, each])))
}

function namesOf(l4lb: RunningBalancer): Record<string, readonly Ip[]> {
  const { rows } = l4lb.names.snapshot
  return Object.fromEntries([...rows.values()].map(({ name, addresses }) => [name, addresses]))
}

describe('VIPs', () => {
  test('are in the kernel before their names are published', async () => {
    put(record())
    kernel.refusedProgram = 'connect4'
    const l4lb = await start()
    expect(namesOf(l4lb)).toEqual({})
    expect(l4lb.status()).toMatchObject({ isInSync: false, lastError: { code: 'BPF_LOAD_FAILED' } })
    kernel.refusedProgram = undefined
    await clock.advance(1000)
    const [key] = l4lb.services.snapshot.rows.keys()
    expect(namesOf(l4lb)).toEqual({ 'web.marathon': [key?.split('/')[1]] })
    expect(l4lb.names.snapshot.isComplete).toBe(true)
    expect(l4lb.statusOf(key as ServiceKey)).toMatchObject({ isServed: true })
  })

  test('of a Compose project have their names at once, because depends_on waits for no kernel', async () => {
    put(record({ vip: vip('/api', 'shop') }), record())
    kernel.refusedProgram = 'connect4'
    const l4lb = await start()
    expect(Object.keys(namesOf(l4lb))).toEqual(['api.shop'])
    expect(l4lb.names.snapshot.isComplete).toBe(false)
  })

  test('of a previous daemon stay until the records are complete', async () => {
    put(record(), record({ vip: vip('/old') }))
    const first = await start()
    expect(first.services.snapshot.rows.size).toBe(2)
    await scope.close()
    scope = new Scope(() => undefined)
    records = new Table()
    const l4lb = await start()
    expect(kernel.contents.vips.entries.size).toBe(2)
    expect(l4lb.names.snapshot.isComplete).toBe(false)
    const web = record()
    records.update([[web.key, web]])
    await clock.advance(0)
    expect(kernel.contents.vips.entries.size).toBe(2)
    records.update([], true)
    await clock.advance(0)
    expect(kernel.contents.vips.entries.size).toBe(1)
    expect(Object.keys(namesOf(l4lb))).toEqual(['web.marathon'])
  })

  test('are restored within five minutes after another program deletes them', async () => {
    put(record())
    const l4lb = await start()
    const before = new Map(kernel.contents.vips.entries)
    const [key = ''] = before.keys()
    kernel.contents.vips.edit(Buffer.from(key, 'hex'))
    await clock.advance(300_000)
    expect([...kernel.contents.vips.entries.keys()]).toEqual([key])
    expect(l4lb.status()).toMatchObject({ isInSync: true, drifts: 1 })
  })

  test.for([0, 1])(
    'count as drift during a deployment only if one was deleted: %i',
    async (drifts) => {
      put(record())
      const dataplane = kernel.dataplane()
      const onChange = vi.spyOn(dataplane, 'onChange')
      const l4lb = await start(undefined, undefined, dataplane)
      for (const map of drifts > 0 ? Object.values(kernel.contents) : [])
        for (const key of [...map.entries.keys()]) map.edit(Buffer.from(key, 'hex'))
      put(record(), record({ address: ip('10.0.0.77') }))
      onChange.mock.calls[0]?.[0]({ subject: 'table', isOwn: true })
      await clock.advance(100)
      expect(l4lb.status()).toMatchObject({ isInSync: true, drifts })
    },
  )

  test('keep their name while their last backend drains, and lose it with the record', async () => {
    const web = record()
    put(web)
    const l4lb = await start()
    put({ ...web, weight: 0 })
    await clock.advance(0)
    expect(Object.keys(namesOf(l4lb))).toEqual(['web.marathon'])
    put()
    await clock.advance(0)
    expect(namesOf(l4lb)).toEqual({})
    expect(kernel.contents.vips.entries.size).toBe(0)
    expect(kernel.contents.slots.entries.size).toBe(0)
    expect(kernel.contents.members.entries.size).toBe(0)
  })

  test('keep their name without backends for as long as their address is claimed', async () => {
    const addresses = new VipAllocator(RANGES.map(cidrToVipRange))
    const l4lb = await start(addresses)
    const claim = (name: string, change?: { releasedAtMs?: number }) => {
      const address = ip(name === 'web.marathon' ? '11.0.0.200' : '11.0.0.201')
      addresses.claim([
        {
          family: 4,
          name,
          node: nodeId(2),
          claim: change && { address, claimedAtMs: 1, ...change },
        },
      ])
    }
    claim('web.marathon', {})
    claim('db.marathon', {})
    put(record())
    await clock.advance(0)
    const published: string[] = []
    l4lb.names.onChange(() => published.push(String(namesOf(l4lb)['web.marathon'])))
    for (const backends of [[], [record()], []]) {
      put(...backends)
      await clock.advance(60_000)
    }
    expect(new Set(published)).toEqual(new Set(['11.0.0.200']))
    expect(kernel.contents.vips.entries.size).toBe(0)
    expect(Object.keys(namesOf(l4lb))).toEqual(['web.marathon'])
    claim('web.marathon')
    claim('db.marathon', { releasedAtMs: 2 })
    expect(namesOf(l4lb)).toEqual({ 'db.marathon': ['11.0.0.201'] })
  })

  test('are removed when their address becomes reserved', async () => {
    const taken: ReservedRanges = new Table()
    const l4lb = await start(undefined, new AddressPolicy(L4LB_DEFAULTS, taken))
    put(record({ vip: vip('10.1.2.3') }))
    await clock.advance(0)
    expect([...l4lb.services.snapshot.rows.keys()]).toEqual(['tcp/10.1.2.3/80'])
    const cidr = { base: ip('10.1.2.3'), prefixLength: 32 }
    taken.update([['10.1.2.3/32', { name: 'node 10.1.2.3', cidr }]])
    expect([...l4lb.services.snapshot.rows.keys()]).toEqual([])
    expect(l4lb.problems()).toMatchObject([{ code: 'VIP_ADDRESS_REFUSED' }])
  })

  test('move with the cluster’s claims, and stay at their previous address for the drain time', async () => {
    const addresses = new VipAllocator(RANGES.map(cidrToVipRange))
    const l4lb = await start(addresses)
    put(record())
    await clock.advance(0)
    const published: (readonly Ip[])[] = []
    l4lb.names.onChange(() => published.push(namesOf(l4lb)['web.marathon'] ?? []))
    const claim = { address: ip('11.0.0.200'), claimedAtMs: 1 }
    addresses.claim([{ family: 4, name: 'web.marathon', node: nodeId(2), claim }])
    await clock.advance(0)
    expect(kernel.contents.vips.entries.size).toBe(2)
    expect(published.every((each) => each.length === 1)).toBe(true)
    expect(namesOf(l4lb)).toEqual({ 'web.marathon': ['11.0.0.200'] })
    await clock.advance(L4LB_DEFAULTS.addressDrainMs - 1)
    expect(kernel.contents.vips.entries.size).toBe(2)
    await clock.advance(1)
    expect(kernel.contents.vips.entries.size).toBe(1)
    expect(namesOf(l4lb)).toEqual({ 'web.marathon': ['11.0.0.200'] })
  })
})
