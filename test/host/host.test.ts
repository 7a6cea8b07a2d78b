import { expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import { toHostOptions } from '../../src/config/addresses.ts'
import { composeConfig } from '../../src/config/config.ts'
import { findRangeConflicts, listOwnRanges, reservePorts } from '../../src/host/host.ts'
import { L4LB_DEFAULTS } from '../../src/l4lb/config.ts'
import { AddressPolicy, removeServicesInHostNetworks } from '../../src/l4lb/vips/address-policy.ts'
import {
  type Cidr,
  formatCidr,
  listUnusedPrefixes,
  parseCidr,
  type RangeInUse,
} from '../../src/model/cidr.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { Service, ServiceKey } from '../../src/model/vip.ts'
import { OVERLAY_DEFAULTS } from '../../src/overlay/config.ts'
import { FakeSysctls } from '../../testbed/fakes/sysctls.ts'

const cidr = (text: string) => parseCidr(text) as Cidr

function used(kind: RangeInUse['kind'], text: string): RangeInUse {
  return { name: kind, kind, cidr: cidr(text) }
}

test.each([
  ['route', '11.64.0.0/10', ['11.0.0.0/10', '11.128.0.0/9']],
  ['route', '11.0.0.0/8', ['11.0.0.0/8']],
  ['bridge', '11.0.0.0/9', ['11.128.0.0/9']],
  ['uplink', '11.5.0.0/24', []],
  ['node', '11.5.0.1/32', []],
  ['server', 'fd01:c::1/128', ['11.0.0.0/8']],
] as const)('a %s at %s leaves %j of the VIP range to navstar', (kind, text, expected) => {
  expect(listUnusedPrefixes(cidr('11.0.0.0/8'), [used(kind, text)]).map(formatCidr)).toEqual(
    expected,
  )
})

test.each([
  ['server', 'fd01:c::53/128', [true]],
  ['node', '44.128.0.9/32', [false]],
  ['route', '44.128.1.0/24', [true]],
  ['uplink', '198.51.100.0/24', [false, false, false]],
  ['server', '198.51.100.1/32', []],
  ['route', '0.0.0.0/0', []],
  ['route', '44.128.0.0/16', [false]],
  ['route', 'fd01:a::/48', [false]],
  ['route', '44.0.0.0/8', []],
] as const)('a %s at %s gives conflicts that are excluded: %j', (kind, text, expected) => {
  const overlay = { ...OVERLAY_DEFAULTS, store: { kind: 'mesos' } } as const
  const ranges = listOwnRanges(
    toHostOptions({ ...composeConfig({ flags: {}, environment: {} }), overlay }),
    [],
  )
  const conflicts = findRangeConflicts(ranges, [used(kind, text)])
  expect(conflicts.map(({ isExcluded }) => isExcluded)).toEqual(expected)
})

test('a VIP inside a network of the host is not served, but one with a host route is', () => {
  const rangesInUse = new Table<string, RangeInUse>()
  const inUse = [used('uplink', '11.5.0.0/24'), used('route', '11.6.0.1/32')]
  rangesInUse.replace(new Map(inUse.map((each) => [formatCidr(each.cidr), each])))
  const policy = new AddressPolicy({ ...L4LB_DEFAULTS, rangesInUse }, new Table())
  const services = new Map(
    ['11.5.0.2', '11.6.0.1'].map((address) => [address as ServiceKey, { address } as Service]),
  )
  const errors = removeServicesInHostNetworks(services, policy)
  expect(errors.map(({ code }) => code)).toEqual(['RANGE_CONFLICT'])
  expect([...services.keys()]).toEqual(['11.6.0.1'])
  expect(policy.refusalOf('11.5.0.2' as Ip)).toContain('11.5.0.0/24')
})

test('reserves ports in addition to those of the operator', async () => {
  const name = 'ipv4/ip_local_reserved_ports'
  const sysctls = new FakeSysctls({ [name]: '8080,62000-62999' })
  await reservePorts(sysctls, [62_501, 0, 62_501, 64_000])
  expect((await sysctls.read([name])).get(name)).toBe('8080,62000-62999,64000')
})
