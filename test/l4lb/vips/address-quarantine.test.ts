import { describe, expect, test } from 'vitest'
import { DesiredState } from '../../../src/l4lb/balancer/desired-state.ts'
import {
  openQuarantine,
  QUARANTINE_MS,
  VipQuarantine,
} from '../../../src/l4lb/vips/address-quarantine.ts'
import { VipAllocator } from '../../../src/l4lb/vips/allocator.ts'
import type { BackendRecord } from '../../../src/model/backend.ts'
import type { Port } from '../../../src/model/port.ts'
import type { Service } from '../../../src/model/vip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../../context.ts'
import { ip, record, vip } from '../records.ts'

describe.each([
  { address: '11.0.0.1', host: '10.0.0.1', protocol: 'tcp' },
  { address: '11.0.0.1', host: '10.0.0.1', protocol: 'udp' },
  { address: 'fd01:c::1', host: 'fd00::1', protocol: 'tcp' },
  { address: 'fd01:c::1', host: 'fd00::1', protocol: 'udp' },
] as const)('the only address $address with $protocol', ({ address, host, protocol }) => {
  const backendOf = (label: string) => record({ vip: vip(label), address: ip(host), protocol })
  const [web, api, literal] = [backendOf('/web'), backendOf('/api'), backendOf(address)]

  /** Returns a function that applies changes and returns the VIP that takes connections. */
  function open(quarantine = new VipQuarantine()) {
    const allocator = new VipAllocator([{ first: ip(address), last: ip(address) }])
    const policy = { refusalOf: () => undefined }
    const calculator = new DesiredState(allocator, policy, 60_000, quarantine)
    let service: Service | undefined
    return (nowMs: number, changes: [BackendRecord, boolean][] = [], isComplete = true) => {
      const changed = calculator.update(changes, { nodeIp: undefined, nowMs, isComplete })
      for (const each of changed.values()) service = each
      return service?.backends.length ? (service.name ?? 'literal') : 'refused'
    }
  }

  test.each([
    [api, 'api.marathon'],
    [literal, 'literal'],
  ])('refuses connections between two VIPs', (next, name) => {
    const update = open()
    expect(update(0, [[web, true]])).toBe('web.marathon')
    expect(
      update(100, [
        [next, true],
        [web, false],
      ]),
    ).toBe('refused')
    expect(update(99 + QUARANTINE_MS)).toBe('refused')
    expect(update(100 + QUARANTINE_MS)).toBe(name)
  })

  test.each(['before', 'after'])(
    'serves no other port for a literal VIP that starts %s the name',
    (order) => {
      const allocator = new VipAllocator([{ first: ip(address), last: ip(address) }])
      const policy = { refusalOf: () => undefined }
      const calculator = new DesiredState(allocator, policy, 0, new VipQuarantine())
      const otherPort = { ...literal, vipPort: 443 as Port }
      const services = new Map<string, Service | undefined>()
      for (const record of order === 'before' ? [otherPort, web] : [web, otherPort]) {
        for (const change of calculator.update([[record, true]], { nodeIp: undefined }))
          services.set(...change)
      }
      const served = [...services.values()].filter((service) => service?.backends.length)
      expect(served).toMatchObject([{ name: 'web.marathon' }])
      expect(calculator.problems).toMatchObject([{ code: 'VIP_ADDRESS_COLLISION' }])
    },
  )

  test('returns to its last name without a delay', () => {
    const update = open()
    update(0, [[web, true]])
    update(1, [[web, false]])
    expect(update(2, [[web, true]])).toBe('web.marathon')
  })

  test('stays with its saved owner until the period after a completed restart has passed', () => {
    const update = open(new VipQuarantine([[ip(address), 'web.marathon']]))
    expect(update(0, [[api, true]], false)).toBe('refused')
    expect(update(60_000, [], false)).toBe('refused')
    expect(update(70_000)).toBe('refused')
    expect(update(70_000 + QUARANTINE_MS)).toBe('api.marathon')
  })
})

test('the DNS server supplies the owners of addresses if their file is lost', async () => {
  const ctx = { ...testContext(new VirtualClock()), stateDirectory: testDirectory() }
  const address = ip('11.0.0.1')
  const served = new Map([[address, 'web.marathon']])
  const quarantine = await openQuarantine(ctx, () => Promise.resolve(served))
  expect(quarantine.allows(address, 'api.marathon')).toBe(false)
  expect(quarantine.allows(address, 'web.marathon')).toBe(true)
  await ctx.scope.close()
})

test('a quarantine lasts 7 s, and does not end for an address that its name has taken back', () => {
  const [early, late, free] = [ip('11.0.0.1'), ip('11.0.0.2'), ip('11.0.0.3')]
  const quarantine = new VipQuarantine([early, late, free].map((each) => [each, 'web']))
  quarantine.acquire(early, 'web')
  quarantine.startPeriods(0)
  quarantine.acquire(late, 'web')
  expect([6999, 7000, 60_000].map((nowMs) => quarantine.expire(nowMs))).toEqual([[], [free], []])
})

test('the owners of addresses survive a restart', async () => {
  const before = testContext()
  const quarantine = await openQuarantine(before)
  quarantine.acquire(ip('11.0.0.1'), 'web')
  await before.scope.close()
  const after = await openQuarantine({ ...testContext(), stateDirectory: before.stateDirectory })
  expect([...after.owners]).toEqual([['11.0.0.1', 'web']])
})
