import { describe, expect, test } from 'vitest'
import type { LinkAddress, Route } from '../../../src/kernel/routes.ts'
import {
  buildVipRangeRoutes,
  createUnroutedVipTest,
  planVipRoutes,
} from '../../../src/l4lb/dataplane/nftables/vip-routes.ts'
import { FakeRouteTables } from '../../../testbed/fakes/routes.ts'
import { hostLinks } from '../../kernel/links.ts'
import { ip } from '../records.ts'
import { RANGES } from './fake-ebpf.ts'

function address(linkIndex: number, text: string, scope = 0): LinkAddress {
  return { linkIndex, address: ip(text), prefixLength: 24, scope }
}

const FOUR = address(2, '10.0.0.1')
const SIX = address(2, 'fd0a::1')
const LINK_LOCAL = address(2, 'fe80::1', 253)
const OTHER_LINK = address(3, 'fd0b::1')

const LINKS = hostLinks({ name: 'lo', isLoopback: true }, { name: 'eth0' }, { name: 'eth1' })

function host(addresses: readonly LinkAddress[], nodeIp: string, routes: readonly Route[] = []) {
  return { links: LINKS, addresses, routes, nodeIp: ip(nodeIp) }
}

/** Host addresses, the node IP, and the expected routes as `destination via link from source`. */
const CASES: readonly (readonly [string, readonly LinkAddress[], string, readonly string[]])[] = [
  ['one family', [FOUR], '10.0.0.1', ['11.0.0.0/8 2 10.0.0.1']],
  ['both families', [FOUR, SIX], '10.0.0.1', ['11.0.0.0/8 2 10.0.0.1', 'fd01:c::/64 2 fd0a::1']],
  ['a node on IPv6', [FOUR, SIX], 'fd0a::1', ['11.0.0.0/8 2 10.0.0.1', 'fd01:c::/64 2 fd0a::1']],
  ['only a link-local address', [FOUR, LINK_LOCAL], '10.0.0.1', ['11.0.0.0/8 2 10.0.0.1']],
  [
    'IPv6 on another link',
    [FOUR, OTHER_LINK],
    '10.0.0.1',
    ['11.0.0.0/8 2 10.0.0.1', 'fd01:c::/64 3 fd0b::1'],
  ],
  ['a node behind NAT', [FOUR], '10.0.0.9', ['11.0.0.0/8 2 10.0.0.1']],
  ['the node IP on lo', [address(1, 'fd0c::1'), LINK_LOCAL], 'fd0c::1', ['fd01:c::/64 2 fd0c::1']],
]

test.each(CASES)('routes with %s', (...[, addresses, nodeIp, expected]) => {
  const routes = buildVipRangeRoutes(RANGES, host(addresses, nodeIp))
  expect(
    routes.map((route) => `${route.destination} ${route.linkIndex} ${route.preferredSource}`),
  ).toEqual(expected)
})

test('a literal VIP needs a route only if the host has no usable one', () => {
  const route = (destination: string, type = 1): Route => ({
    destination,
    type,
    table: 254,
    protocol: 4,
    scope: 0,
  })
  const findUnrouted = (...routes: Route[]) => {
    const isUnrouted = createUnroutedVipTest(RANGES, host([FOUR], FOUR.address, routes))
    return ['10.0.0.7', '10.200.0.1', '11.0.0.1'].filter((vip) => isUnrouted?.(ip(vip)))
  }
  const [connected, fallback] = [route('10.0.0.0/24'), route('0.0.0.0/0')]
  expect(findUnrouted(connected, fallback)).toEqual([])
  expect(findUnrouted(connected)).toEqual(['10.200.0.1'])
  expect(findUnrouted(connected, fallback, route('10.0.0.0/8', 6))).toEqual(['10.200.0.1'])
})

describe('planning VIP routes', () => {
  const link = { isUp: true, isLoopback: false, mtu: 1500 }
  const links = [
    { ...link, index: 2, name: 'eth0' },
    { ...link, index: 3, name: 'eth1' },
  ]
  const desired = buildVipRangeRoutes(RANGES, host([FOUR, SIX], FOUR.address))

  async function repair(tables: FakeRouteTables): Promise<readonly string[]> {
    const { operations } = planVipRoutes(desired, await tables.routes())
    return (await tables.applyRoutes(operations)).map(({ name }) => name)
  }

  test('creates, moves and keeps our routes', async () => {
    const tables = new FakeRouteTables({ links, addresses: [FOUR, SIX], routes: [] })
    expect(await repair(tables)).toEqual(['OK', 'OK'])
    expect(await repair(tables)).toEqual([])
    const moved = (await tables.routes()).map((route) => ({ ...route, linkIndex: 3 }))
    tables.edit({ routes: moved })
    expect(await repair(tables)).toEqual(['OK', 'OK', 'OK', 'OK'])
    expect(await tables.routes()).toEqual(desired)
  })

  test('accepts a third-party route to the same range and does not modify it', async () => {
    const foreign: Route = {
      destination: '11.0.0.0/8',
      linkIndex: 3,
      table: 254,
      protocol: 4,
      scope: 253,
      type: 1,
    }
    const tables = new FakeRouteTables({ links, addresses: [FOUR, SIX], routes: [foreign] })
    expect(await repair(tables)).toEqual(['OK'])
    expect(await tables.routes()).toContainEqual(foreign)
    expect(planVipRoutes(desired, await tables.routes()).defects).toEqual([])
  })

  test('recreates a route that lost its source when the address was removed', async () => {
    const tables = new FakeRouteTables({ links, addresses: [FOUR, SIX], routes: [] })
    await repair(tables)
    for (const kind of ['deleteAddress', 'addAddress'] as const) {
      await tables.applyRoutes([FOUR, SIX].map((each) => ({ kind, address: each })))
    }
    expect(await repair(tables)).toEqual(['OK', 'OK', 'OK'])
    expect(planVipRoutes(desired, await tables.routes()).defects).toEqual([])
  })
})
